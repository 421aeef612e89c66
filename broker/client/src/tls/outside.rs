//! Verifies servers outside the cluster, such as an identity provider, by the host's CAs.

use std::sync::Arc;

use ringfence_protocol::connection::security::Settings;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::certificate::{Certificate, Role};
use super::signatures::algorithms;
use super::trust::verify_name;
use super::{Material, TlsError, provider};

/// Also trusts the truststore that `more` names, if any.
pub(crate) fn with_host_authorities(more: &Settings) -> Result<ClientConfig, TlsError> {
    let mut entries = rustls_native_certs::load_native_certs().certs;
    entries.extend(Material::read(more)?.authorities);
    Ok(ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(HostTrust::new(entries)))
        .with_no_client_auth())
}

#[derive(Debug)]
pub(super) struct HostTrust {
    roots: RootCertStore,
    entries: Vec<CertificateDer<'static>>,
}

impl HostTrust {
    pub(super) fn new(entries: Vec<CertificateDer<'static>>) -> HostTrust {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(entries.iter().cloned());
        HostTrust { roots, entries }
    }
}

impl ServerCertVerifier for HostTrust {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let entry = self.entries.iter().find(|it| ***it == **presented);
        // webpki refuses a server's certificate that is also a CA, as those of `openssl req -x509` are.
        match entry.and_then(Certificate::parse) {
            Some(entry) => entry.check_as_leaf(Role::Server, now)?,
            None => verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(presented)?,
                &self.roots,
                intermediates,
                now,
                algorithms().all,
            )?,
        }
        verify_name(presented, name, entry.is_some())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
