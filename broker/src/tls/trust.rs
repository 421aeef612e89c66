//! Which peers a truststore admits: the holder of each of its certificates, and the holders of certificates that its
//! CAs issued.
//!
//! webpki alone would treat every entry as a CA, and would not check the entries against the revocation lists.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_cert::certificate::{Certificate, TbsCertificate, Version};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints};

use super::revocation::Revocations;
use super::signatures::{is_signed_by, verifies};
use super::{TlsError, parse, provider, seconds};

#[derive(Debug)]
struct Entry {
    der: CertificateDer<'static>,
    fields: TbsCertificate,
}

impl Entry {
    /// As in OpenSSL, an old root without basic constraints counts as a CA too.
    fn is_authority(&self) -> bool {
        let fields = &self.fields;
        let (Ok(constraints), Ok(usage)) = (fields.get::<BasicConstraints>(), fields.get::<KeyUsage>())
        else {
            return false;
        };
        let may_sign = usage.map(|(_, usage)| usage.key_cert_sign());
        match constraints {
            Some((_, constraints)) => constraints.ca && may_sign != Some(false),
            None => may_sign.unwrap_or(fields.version == Version::V1 && fields.subject == fields.issuer),
        }
    }
}

/// Whether its holder may use a certificate for `purpose` at `time`.
fn check_use(
    fields: &TbsCertificate,
    purpose: ObjectIdentifier,
    time: UnixTime,
) -> Result<(), CertificateError> {
    let [not_before, not_after] = [fields.validity.not_before, fields.validity.not_after]
        .map(|time| UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds(time))));
    match fields.get::<ExtendedKeyUsage>() {
        _ if time < not_before => Err(CertificateError::NotValidYetContext { time, not_before }),
        _ if time > not_after => Err(CertificateError::ExpiredContext { time, not_after }),
        Ok(usage) if usage.iter().all(|(_, usage)| usage.0.contains(&purpose)) => Ok(()),
        _ => Err(CertificateError::InvalidPurpose),
    }
}

fn version_1(der: &CertificateDer<'_>) -> Option<Certificate> {
    let is_version_1 = |fields: &TbsCertificate| fields.version == Version::V1 && fields.extensions.is_none();
    Certificate::from_der(der)
        .ok()
        .filter(|certificate| is_version_1(&certificate.tbs_certificate))
}

/// Removes revoked entries, and entries whose only issuer is revoked.
fn without_revoked(entries: Vec<Entry>, revocations: &Revocations) -> Vec<Entry> {
    let (mut revoked, mut kept): (Vec<_>, Vec<_>) = entries
        .into_iter()
        .partition(|entry| revocations.contains(&entry.fields));
    while let Some(Entry { fields, .. }) = revoked.pop() {
        if kept.iter().all(|entry| entry.fields.subject != fields.subject) {
            revoked.extend(kept.extract_if(.., |entry| entry.fields.issuer == fields.subject));
        }
    }
    kept
}

#[derive(Debug)]
struct Chains {
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl Chains {
    fn new(roots: Arc<RootCertStore>, revocations: &Revocations) -> Result<Chains, TlsError> {
        Ok(Chains {
            clients: WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
                .with_crls(revocations.lists())
                .allow_unknown_revocation_status()
                .build()?,
            servers: WebPkiServerVerifier::builder_with_provider(roots, provider())
                .with_crls(revocations.lists())
                .allow_unknown_revocation_status()
                .build()?,
        })
    }
}

/// Verifies the certificates of clients and of servers.
#[derive(Debug)]
pub(crate) struct Truststore {
    entries: Vec<Entry>,
    /// `None` if no entry is a CA.
    chains: Option<Chains>,
    revocations: Revocations,
    /// Clients pick their certificate by these.
    issuers: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    allows_anonymous: bool,
}

impl Truststore {
    pub(super) fn new(
        certificates: &[CertificateDer<'static>],
        revocations: Revocations,
    ) -> Result<Truststore, TlsError> {
        let entry = |der: &CertificateDer<'static>| {
            Some(Entry {
                fields: parse(der)?,
                der: der.clone(),
            })
        };
        let entries: Vec<Entry> = certificates.iter().filter_map(entry).collect();
        if entries.is_empty() {
            return Err(TlsError::Setting(
                "set ssl.truststore.location to a file with the CA of the brokers".to_owned(),
            ));
        }
        let entries = without_revoked(entries, &revocations);
        let (authorities, holders): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| entry.is_authority());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().map(|entry| entry.der.clone()));
        let mut issuers = roots.subjects();
        let of_holders = holders.iter().flat_map(|entry| entry.fields.issuer.to_der());
        issuers.extend(of_holders.map(DistinguishedName::from));
        Ok(Truststore {
            chains: (!roots.is_empty())
                .then(|| Chains::new(Arc::new(roots), &revocations))
                .transpose()?,
            entries,
            revocations,
            issuers,
            algorithms: provider().signature_verification_algorithms,
            allows_anonymous: false,
        })
    }

    pub(super) fn allow_anonymous(self) -> Truststore {
        Truststore {
            allows_anonymous: true,
            ..self
        }
    }

    /// Fails if the presented chain is revoked. Otherwise returns the entry that equals the peer's certificate, if any.
    fn look_up(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<Option<&Entry>, CertificateError> {
        let mut chain = intermediates.iter().chain([presented]).filter_map(parse);
        if !self.revocations.is_empty() && chain.any(|fields| self.revocations.contains(&fields)) {
            return Err(CertificateError::Revoked);
        }
        Ok(self.entries.iter().find(|entry| entry.der == *presented))
    }

    /// Verifies a client's certificate of version 1, which webpki refuses. It has no extensions to check, and its issuer
    /// must be an entry without constraints on names. `None` for any other certificate.
    fn verify_version_1(
        &self,
        presented: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Option<Result<(), CertificateError>> {
        let certificate = version_1(presented)?;
        let fields = &certificate.tbs_certificate;
        let is_issuer = |entry: &&Entry| {
            entry.is_authority()
                && entry.fields.subject == fields.issuer
                && matches!(entry.fields.get::<NameConstraints>(), Ok(None))
                && is_signed_by(
                    self.algorithms.all,
                    &certificate,
                    &entry.fields.subject_public_key_info,
                )
        };
        self.entries.iter().find(is_issuer)?;
        Some(check_use(fields, ID_KP_CLIENT_AUTH, now))
    }

    /// Verifies the handshake of a peer with a certificate of version 1. `None` for any other certificate.
    fn verify_version_1_handshake(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
        is_tls13: bool,
    ) -> Option<Result<HandshakeSignatureValid, Error>> {
        let key = version_1(certificate)?.tbs_certificate.subject_public_key_info;
        if is_tls13 {
            return Some(verify_tls13_signature_with_raw_key(
                message,
                &key.to_der().ok()?.into(),
                signed,
                &self.algorithms,
            ));
        }
        let schemes = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter().copied());
        Some(match verifies(algorithms, &key, message, signed.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        })
    }

    fn chains(&self) -> Result<&Chains, CertificateError> {
        self.chains.as_ref().ok_or(CertificateError::UnknownIssuer)
    }
}

/// The methods that both verifier traits have.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verify_version_1_handshake(message, certificate, signature, false)
                .unwrap_or_else(|| verify_tls12_signature(message, certificate, signature, &self.algorithms))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verify_version_1_handshake(message, certificate, signature, true)
                .unwrap_or_else(|| verify_tls13_signature(message, certificate, signature, &self.algorithms))
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for Truststore {
    fn client_auth_mandatory(&self) -> bool {
        !self.allows_anonymous
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(entry) = self.look_up(presented, intermediates)? else {
            if let Some(result) = self.verify_version_1(presented, now) {
                return result
                    .map(|()| ClientCertVerified::assertion())
                    .map_err(Into::into);
            }
            return self
                .chains()?
                .clients
                .verify_client_cert(presented, intermediates, now);
        };
        check_use(&entry.fields, ID_KP_CLIENT_AUTH, now)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

impl ServerCertVerifier for Truststore {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(entry) = self.look_up(presented, intermediates)? else {
            return self
                .chains()?
                .servers
                .verify_server_cert(presented, intermediates, name, ocsp, now);
        };
        check_use(&entry.fields, ID_KP_SERVER_AUTH, now)?;
        verify_server_name(&ParsedCertificate::try_from(presented)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}
