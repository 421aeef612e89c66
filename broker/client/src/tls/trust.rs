//! Which peers a truststore admits: the holder of each of its certificates, and the holders of certificates that its
//! CAs issued.
//!
//! webpki alone would treat every entry as a CA, and would not check the entries against the revocation lists.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_cert::der::Encode;

use super::TlsError;
use super::certificate::{Certificate, Role};
use super::path::PathSearch;
use super::revocation::Revocations;
use super::signatures::{algorithms, verifies};
use super::violation::Violation;

/// Removes revoked entries, and entries whose only issuer is revoked.
fn without_revoked(entries: Vec<Certificate>, revocations: &Revocations) -> Vec<Certificate> {
    let (mut revoked, mut kept): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|entry| revocations.contains(entry));
    while let Some(ca) = revoked.pop() {
        while let Some(orphan) = kept
            .iter()
            .position(|entry| entry.issuer == ca.subject && !kept.iter().any(|it| it.has_issued(entry)))
        {
            revoked.push(kept.remove(orphan));
        }
    }
    kept
}

/// The issuer of the certificates that an entry admits.
fn issuer_hint(entry: &Certificate) -> Option<DistinguishedName> {
    let name = if entry.is_authority() { entry.fields.subject() } else { entry.fields.issuer() };
    name.to_der().ok().map(Into::into)
}

/// `keytool -genkeypair` and `openssl req -x509` put the host into the common name alone. That counts only for a certificate that is
/// itself trusted, because a CA's name constraints do not cover it, and because it names users too.
pub(super) fn verify_name(
    presented: &CertificateDer<'_>,
    name: &ServerName<'_>,
    is_entry: bool,
) -> Result<ServerCertVerified, Error> {
    let has_name = || Certificate::parse(presented).is_some_and(|it| it.is_named_only(&name.to_str()));
    if !(is_entry && has_name()) {
        verify_server_name(&ParsedCertificate::try_from(presented)?, name)?;
    }
    Ok(ServerCertVerified::assertion())
}

/// Verifies the certificates of clients and of servers.
#[derive(Debug)]
pub struct Truststore {
    entries: Vec<Certificate>,
    revocations: Revocations,
    /// Clients pick their certificate by these.
    issuers: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    allows_anonymous: bool,
}

impl Truststore {
    pub(super) fn new(entries: Vec<Certificate>, revocations: Revocations) -> Result<Truststore, TlsError> {
        if entries.is_empty() {
            return Err(TlsError::Setting(
                "set ssl.truststore.location to a file with the CA of the brokers".to_owned(),
            ));
        }
        let entries = without_revoked(entries, &revocations);
        Ok(Truststore {
            issuers: entries.iter().filter_map(issuer_hint).collect(),
            entries,
            revocations,
            algorithms: algorithms(),
            allows_anonymous: false,
        })
    }

    pub(super) fn allow_anonymous(self) -> Truststore {
        Truststore {
            allows_anonymous: true,
            ..self
        }
    }

    /// `chain` begins with the client's own certificate.
    pub fn admits_client(&self, chain: &[CertificateDer<'_>], time: UnixTime) -> bool {
        chain
            .split_first()
            .is_some_and(|(own, issuers)| self.verify(own, issuers, Role::Client, time).is_ok())
    }

    fn verify(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let leaf = &Certificate::parse(presented).ok_or(Violation::Malformed)?;
        // One that cannot be parsed cannot be checked, so no path may use it.
        let intermediates = &intermediates
            .iter()
            .filter_map(Certificate::parse)
            .collect::<Vec<_>>();
        let (entries, revocations) = (&self.entries, &self.revocations);
        if intermediates
            .iter()
            .chain([leaf])
            .any(|it| revocations.contains(it))
        {
            return Err(CertificateError::Revoked);
        }
        leaf.check_as_leaf(role, now)?;
        if entries.iter().any(|entry| entry.der == leaf.der) {
            return Ok(());
        }
        let search = PathSearch {
            leaf,
            intermediates,
            entries,
            revocations,
            role,
            now,
        };
        search.run()
    }

    /// Verifies the handshake of a peer with a certificate of version 1. `None` for any other certificate.
    fn verify_version_1_handshake(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
        is_tls13: bool,
    ) -> Option<Result<HandshakeSignatureValid, Error>> {
        let certificate = Certificate::parse(certificate).filter(Certificate::is_version_1)?;
        let key = certificate.fields.subject_public_key_info();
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
        Some(if verifies(algorithms, key, message, signed.signature()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        })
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
        self.verify(presented, intermediates, Role::Client, now)?;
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
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(presented, intermediates, Role::Server, now)?;
        let is_entry = self.entries.iter().any(|entry| *entry.der == **presented);
        verify_name(presented, name, is_entry)
    }

    signature_methods!();
}
