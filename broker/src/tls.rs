//! Certificates and rustls configurations from `ssl.*` settings, for brokers and clients.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, CommonState, RootCertStore, ServerConfig,
    SupportedProtocolVersion,
};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use crate::config::security::{ClientAuth, Settings};
use crate::security::Identity;

const BROKER_URI: &str = "urn:ringfence:broker:";
/// How a TLS handshake begins. No frame of our plaintext protocols, within its limits, does.
pub(crate) const HANDSHAKE_START: [u8; 3] = [0x16, 3, 1];
/// A fatal `protocol_version` alert, by which a plaintext client can tell what the port speaks.
pub(crate) const NOT_TLS_ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 70];
pub(crate) const PLAINTEXT_ON_TLS: &str = "this port requires TLS, but the client sent plaintext; set security.protocol=SSL or SASL_SSL in the client";
pub(crate) const TLS_ON_PLAINTEXT: &str =
    "this port is plaintext, but the client began a TLS handshake; check its security.protocol";

/// The last byte is a minor version, of which clients send several.
pub(crate) fn is_handshake(start: &[u8]) -> bool {
    matches!(start, [0x16, 3, 1..=4, ..])
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("cannot read {path}: {cause}")]
    File { path: String, cause: String },
    #[error("{path} has no {what} in PEM format")]
    Missing { path: String, what: &'static str },
    #[error("the certificate and the key cannot be used; do they belong together? {0}")]
    Rustls(#[from] rustls::Error),
    #[error("the truststore or the revocation list cannot be used: {0}")]
    Verifier(#[from] rustls::client::VerifierBuilderError),
    #[error("{0}")]
    Setting(String),
}

fn read<T: PemObject>(path: Option<&String>, what: &'static str) -> Result<Vec<T>, TlsError> {
    let Some(path) = path else { return Ok(Vec::new()) };
    let failed = |cause| TlsError::File {
        path: path.clone(),
        cause,
    };
    let bytes = zeroize::Zeroizing::new(std::fs::read(path).map_err(|error| failed(error.to_string()))?);
    let items: Vec<T> = T::pem_slice_iter(&bytes)
        .collect::<Result<_, _>>()
        .map_err(|_| failed("it is not valid PEM".to_owned()))?;
    if items.is_empty() {
        Err(TlsError::Missing {
            path: path.clone(),
            what,
        })
    } else {
        Ok(items)
    }
}

/// The contents of the files that settings name.
#[derive(PartialEq, Eq)]
pub(crate) struct Material {
    chain: Vec<CertificateDer<'static>>,
    key: Option<PrivateKeyDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
    revoked: Vec<CertificateRevocationListDer<'static>>,
    versions: Vec<&'static SupportedProtocolVersion>,
}

fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "it lacks post-quantum key exchange, but is the provider that etcd-client links"
    )]
    let mut provider = rustls::crypto::ring::default_provider();
    // The cheapest per byte.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

impl Material {
    pub(crate) fn read(settings: &Settings) -> Result<Material, TlsError> {
        let chain = settings
            .get("ssl.certificate.location")
            .or(settings.get("ssl.keystore.location"));
        let is_enabled = |name| {
            settings
                .get("ssl.enabled.protocols")
                .is_none_or(|names| names.contains(name))
        };
        let versions = [
            ("TLSv1.3", &rustls::version::TLS13),
            ("TLSv1.2", &rustls::version::TLS12),
        ];
        Ok(Material {
            chain: read(chain, "certificate")?,
            key: read(
                settings.get("ssl.key.location").or(chain),
                "unencrypted private key",
            )?
            .pop(),
            authorities: read(
                settings
                    .get("ssl.truststore.location")
                    .or(settings.get("ssl.ca.location")),
                "certificate",
            )?,
            revoked: read(settings.get("ssl.crl.location"), "revocation list")?,
            versions: versions
                .into_iter()
                .filter(|(name, _)| is_enabled(*name))
                .map(|(_, version)| version)
                .collect(),
        })
    }

    fn roots(&self) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        match roots.add_parsable_certificates(self.authorities.iter().cloned()) {
            (0, _) => Err(TlsError::Setting(
                "set ssl.truststore.location to a PEM file with the CA of the brokers".to_owned(),
            )),
            _ => Ok(Arc::new(roots)),
        }
    }

    pub(crate) fn server(&self, auth: ClientAuth) -> Result<Arc<ServerConfig>, TlsError> {
        let verifier = || {
            Ok::<_, TlsError>(
                WebPkiClientVerifier::builder_with_provider(self.roots()?, provider())
                    .with_crls(self.revoked.clone())
                    .allow_unknown_revocation_status(),
            )
        };
        let verifier = match auth {
            ClientAuth::None => WebPkiClientVerifier::no_client_auth(),
            ClientAuth::Requested => verifier()?.allow_unauthenticated().build()?,
            ClientAuth::Required => verifier()?.build()?,
        };
        let key = self
            .key
            .as_ref()
            .ok_or_else(|| TlsError::Setting("set ssl.keystore.location".to_owned()))?;
        let builder =
            ServerConfig::builder_with_provider(provider()).with_protocol_versions(&self.versions)?;
        let mut config = builder
            .with_client_cert_verifier(verifier)
            .with_single_cert(self.chain.clone(), key.clone_key())?;
        // A resumed session would outlive the expiry of its certificate.
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    pub(crate) fn client(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let verifier = WebPkiServerVerifier::builder_with_provider(self.roots()?, provider())
            .with_crls(self.revoked.clone())
            .allow_unknown_revocation_status();
        let builder = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&self.versions)?
            .with_webpki_verifier(verifier.build()?);
        Ok(Arc::new(match &self.key {
            Some(key) => builder.with_client_auth_cert(self.chain.clone(), key.clone_key())?,
            None => builder.with_no_client_auth(),
        }))
    }

    /// When the first certificate of the chain expires, in seconds since 1970.
    pub(crate) fn expiry(&self) -> Option<u64> {
        let parsed = self.chain.iter().flat_map(|der| Certificate::from_der(der));
        parsed
            .map(|certificate| {
                certificate
                    .tbs_certificate
                    .validity
                    .not_after
                    .to_unix_duration()
                    .as_secs()
            })
            .min()
    }

    pub(crate) fn require_broker(&self, node: u32) -> Result<(), TlsError> {
        match identity_of(self.chain.first()).broker == Some(node) {
            true => Ok(()),
            false => Err(TlsError::Setting(format!(
                "the certificate of broker {node} needs the subject alternative name URI:{BROKER_URI}{node}"
            ))),
        }
    }
}

/// Of a session whose handshake is complete.
pub(crate) fn peer_identity(session: &CommonState) -> std::io::Result<Identity> {
    let identity = identity_of(session.peer_certificates().and_then(<[_]>::first));
    // As ANONYMOUS it would escape the denials of its subject.
    match identity.subject.is_none() && session.peer_certificates().is_some_and(|chain| !chain.is_empty()) {
        true => Err(std::io::Error::other(
            "the peer's certificate does not conform to RFC 5280; reissue it",
        )),
        false => Ok(identity),
    }
}

fn identity_of(der: Option<&CertificateDer<'_>>) -> Identity {
    let certificate = der
        .and_then(|der| Certificate::from_der(der).ok())
        .map(|whole| whole.tbs_certificate);
    let names = certificate
        .as_ref()
        .and_then(|certificate| certificate.get::<SubjectAltName>().ok()?);
    let broker = names
        .iter()
        .flat_map(|(_, names)| &names.0)
        .find_map(|name| match name {
            GeneralName::UniformResourceIdentifier(uri) => {
                uri.as_str().strip_prefix(BROKER_URI)?.parse().ok()
            }
            _ => None,
        });
    Identity {
        is_encrypted: true,
        subject: certificate.map(|certificate| certificate.subject.to_string()),
        broker,
    }
}

/// The cause and the next step; `None` unless TLS itself failed.
pub(crate) fn explain(error: &std::io::Error) -> Option<String> {
    use AlertDescription as Alert;
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage, NoCertificatesPresented};
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    let advice = match error {
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "its issuer is an unknown CA; check ssl.truststore.location"
        }
        InvalidCertificate(CertificateError::ExpiredContext { .. }) => "renew it, or check the clock",
        InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
            "connect by a host name that it has, or reissue it"
        }
        AlertReceived(Alert::CertificateExpired) => {
            "the peer says that our certificate has expired; renew it"
        }
        AlertReceived(
            Alert::UnknownCA | Alert::BadCertificate | Alert::CertificateUnknown | Alert::DecryptError,
        ) => "the peer does not trust our certificate; check its names, and the peer's truststore",
        AlertReceived(Alert::CertificateRequired) | NoCertificatesPresented => {
            "this port requires a client certificate; set ssl.keystore.location in the client"
        }
        InvalidMessage(_) => "the peer seems to speak plaintext; check security.protocol",
        _ => "check the ssl.* settings of both ends",
    };
    Some(format!("TLS failed: {error}; {advice}"))
}
