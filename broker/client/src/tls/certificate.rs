//! A parsed certificate, and the uses that RFC 5280 allows for it.

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::certificate::{TbsCertificate, Version};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::{rfc4519, rfc5280 as oid};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, KeyUsages, SubjectAltName};

use super::name::CanonicalName;
use super::signatures::is_signed_by;
use super::violation::Violation;
use super::{constraints, parse, principal};

/// The extensions that may be critical. Those about policies need no check, because every policy is acceptable here.
const SUPPORTED_EXTENSIONS: [ObjectIdentifier; 9] = [
    oid::ID_CE_BASIC_CONSTRAINTS,
    oid::ID_CE_CERTIFICATE_POLICIES,
    oid::ID_CE_CRL_DISTRIBUTION_POINTS,
    oid::ID_CE_EXT_KEY_USAGE,
    oid::ID_CE_INHIBIT_ANY_POLICY,
    oid::ID_CE_KEY_USAGE,
    oid::ID_CE_NAME_CONSTRAINTS,
    oid::ID_CE_POLICY_MAPPINGS,
    oid::ID_CE_SUBJECT_ALT_NAME,
];

/// The peer's side of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Server,
}

impl Role {
    fn purpose(self) -> ObjectIdentifier {
        match self {
            Role::Client => oid::ID_KP_CLIENT_AUTH,
            Role::Server => oid::ID_KP_SERVER_AUTH,
        }
    }
}

#[derive(Debug)]
pub(super) struct Certificate {
    pub(super) der: CertificateDer<'static>,
    pub(super) fields: TbsCertificate,
    pub(super) subject: CanonicalName,
    pub(super) issuer: CanonicalName,
}

impl Certificate {
    pub(super) fn parse(der: &CertificateDer<'_>) -> Option<Certificate> {
        let fields = parse(der)?;
        Some(Certificate {
            der: der.clone().into_owned(),
            subject: CanonicalName::of(fields.subject()),
            issuer: CanonicalName::of(fields.issuer()),
            fields,
        })
    }

    /// The subject, for messages.
    pub(super) fn name(&self) -> String {
        self.fields.subject().to_string()
    }

    /// Whether it has this common name, and no alternative names.
    pub(super) fn is_named_only(&self, host: &str) -> bool {
        let attributes = self.fields.subject().iter();
        let mut names = attributes
            .filter(|it| it.oid == rfc4519::CN)
            .filter_map(|it| principal::text(&it.value));
        matches!(self.fields.get_extension::<SubjectAltName>(), Ok(None))
            && names.any(|it| it.eq_ignore_ascii_case(host))
    }

    pub(super) fn is_version_1(&self) -> bool {
        self.fields.version() == Version::V1 && self.fields.extensions().is_none()
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    /// As in OpenSSL, an old root without basic constraints counts as a CA too.
    pub(super) fn is_authority(&self) -> bool {
        let has_usage = matches!(self.fields.get_extension::<KeyUsage>(), Ok(Some(_)));
        let is_marked = match self.fields.get_extension::<BasicConstraints>() {
            Ok(Some((_, constraints))) => constraints.ca,
            Ok(None) => has_usage || (self.is_version_1() && self.is_self_issued()),
            Err(_) => false,
        };
        is_marked && self.allows(KeyUsages::KeyCertSign)
    }

    pub(super) fn has_issued(&self, other: &Certificate) -> bool {
        self.subject == other.issuer
            && self.is_authority()
            && is_signed_by(
                &other.der,
                other.fields.signature(),
                self.fields.subject_public_key_info(),
            )
    }

    /// A certificate without a key usage allows all uses; one with a malformed key usage allows none.
    pub(super) fn allows(&self, wanted: KeyUsages) -> bool {
        let usage = self.fields.get_extension::<KeyUsage>();
        usage.is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.0.contains(wanted)))
    }

    /// Checks the peer's own certificate.
    pub(super) fn check_as_leaf(&self, role: Role, now: UnixTime) -> Result<(), CertificateError> {
        self.check_validity(now)?;
        if role == Role::Client {
            self.check_as_login()?;
        }
        self.check_handshake_use()?;
        Ok(self.check_purpose(&[role.purpose()])?)
    }

    /// `openssl req -x509` makes a CA by default. Whoever trusts it for one client must notice that it admits every name.
    pub(super) fn check_as_login(&self) -> Result<(), Violation> {
        if self.is_authority() {
            return Err(Violation::AuthorityAsClient(self.name()));
        }
        Ok(())
    }

    /// The rules for a leaf that depend on neither role nor time. In all our cipher suites, its key signs the handshake.
    pub(super) fn check_handshake_use(&self) -> Result<(), Violation> {
        if !self.allows(KeyUsages::DigitalSignature) {
            return Err(Violation::KeyUsage(self.name(), "digitalSignature"));
        }
        self.check_extensions()
    }

    /// Checks a CA of a path, given the certificates below it, leaf first.
    pub(super) fn check_as_issuer(
        &self,
        below: &[&Certificate],
        role: Role,
        now: UnixTime,
    ) -> Result<(), Violation> {
        // A root's dates are not part of path validation (6.1.1), and Java ignores them too.
        if !self.is_self_issued() && self.check_validity(now).is_err() {
            return Err(Violation::IssuerValidity(self.name()));
        }
        if !self.allows(KeyUsages::KeyCertSign) {
            return Err(Violation::KeyUsage(self.name(), "keyCertSign"));
        }
        self.check_extensions()?;
        self.check_purpose(&[role.purpose(), oid::ANY_EXTENDED_KEY_USAGE])?;
        constraints::check(self, below)
    }

    fn check_validity(&self, time: UnixTime) -> Result<(), CertificateError> {
        let validity = self.fields.validity();
        let [not_before, not_after] = [validity.not_before, validity.not_after]
            .map(|time| UnixTime::since_unix_epoch(time.to_unix_duration()));
        if time < not_before {
            return Err(CertificateError::NotValidYetContext { time, not_before });
        }
        if time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after });
        }
        Ok(())
    }

    fn check_purpose(&self, accepted: &[ObjectIdentifier]) -> Result<(), Violation> {
        match self.fields.get_extension::<ExtendedKeyUsage>() {
            Ok(None) => Ok(()),
            Ok(Some((_, usage))) if usage.0.iter().any(|it| accepted.contains(it)) => Ok(()),
            _ => Err(Violation::Purpose(self.name())),
        }
    }

    fn check_extensions(&self) -> Result<(), Violation> {
        let mut extensions = self.fields.extensions().into_iter().flatten();
        match extensions.find(|it| it.critical && !SUPPORTED_EXTENSIONS.contains(&it.extn_id)) {
            Some(unknown) => Err(Violation::CriticalExtension(self.name(), unknown.extn_id)),
            None => Ok(()),
        }
    }
}
