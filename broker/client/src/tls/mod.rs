//! Certificates and rustls configurations from `ssl.*` settings, for brokers and clients.

mod certificate;
mod constraints;
mod encoding;
mod encrypted;
mod files;
mod holder;
mod identity;
mod java_store;
mod key;
mod name;
mod outside;
mod path;
mod principal;
mod revocation;
mod signatures;
#[cfg(test)]
mod tests;
mod trust;
mod violation;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringfence_protocol::connection::security::{CRL, ClientAuth, EtcdTls, NONE, Settings, list};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ServerConfig, SupportedCipherSuite,
    SupportedProtocolVersion,
};
use x509_cert::certificate::TbsCertificate;
use x509_cert::der::Decode;
use x509_cert::time::Time;

use certificate::Certificate;
use files::Source;
pub use identity::BrokerNames;
pub(crate) use outside::with_host_authorities;
use revocation::Revocations;
pub use trust::Truststore;
use violation::Violation;

/// How often certificate files are checked for changes.
pub const RELOAD_EVERY: Duration = Duration::from_secs(1);
/// The first bytes of a TLS handshake. No valid frame of the plaintext protocols begins with them.
pub const HANDSHAKE_START: [u8; 3] = [0x16, 3, 1];
/// A fatal `protocol_version` alert, by which a plaintext client can tell what the port speaks.
pub const NOT_TLS_ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 70];
pub const PLAINTEXT_ON_TLS: &str = "this port requires TLS, but the client sent plaintext; set security.protocol=SSL or SASL_SSL in the client";
pub const TLS_ON_PLAINTEXT: &str =
    "this port is plaintext, but the client began a TLS handshake; check its security.protocol";

/// Whether `start` begins a TLS handshake. The third byte is the minor version, which varies between clients.
pub fn is_handshake(start: &[u8]) -> bool {
    matches!(start, [0x16, 3, 1..=4, ..])
}

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {path}: {cause}")]
    File { path: String, cause: String },
    #[error("{path} has no {what} in PEM or PKCS#12 format")]
    Missing { path: String, what: &'static str },
    #[error(
        "the private key is {0}, but must be RSA of 2048, 3072 or 4096 bits, P-256, P-384, P-521 or Ed25519; make a new one with \
         `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384` or `keytool -genkeypair -keyalg EC`, and a certificate for it"
    )]
    UnsupportedKey(&'static str),
    #[error(
        "the certificate and the key do not belong together; check ssl.certificate.location and ssl.key.location"
    )]
    Mismatch,
    #[error("the TLS settings cannot be used: {0}")]
    Rustls(#[from] rustls::Error),
    #[error("{0}")]
    Violation(#[from] Violation),
    #[error(
        "a revocation list is not supported ({0}); put the complete lists of each CA into ssl.crl.location, not delta or indirect ones"
    )]
    UnsupportedList(webpki::Error),
    #[error("a revocation list cannot be read; it must be a CRL of version 2: {0}")]
    Revocation(x509_cert::der::Error),
    #[error("{0}")]
    Setting(String),
}

impl TlsError {
    pub fn file(path: &Path, cause: impl ToString) -> TlsError {
        TlsError::File {
            path: path.display().to_string(),
            cause: cause.to_string(),
        }
    }
}

/// An expiry time, in seconds since 1970, after which an operator has to act.
#[derive(Debug)]
pub struct Deadline {
    at: u64,
    pub warning: String,
}

impl Deadline {
    pub fn has_passed(&self) -> bool {
        self.at < UnixTime::now().as_secs()
    }
}

fn seconds(time: Time) -> u64 {
    time.to_unix_duration().as_secs()
}

fn parse(der: &CertificateDer<'_>) -> Option<TbsCertificate> {
    Some(
        x509_cert::Certificate::from_der(der)
            .ok()?
            .tbs_certificate()
            .clone(),
    )
}

/// The first of these settings that is set.
fn location<'a>(settings: &'a Settings, keys: &[&str]) -> Option<&'a Path> {
    keys.iter().find_map(|key| settings.get(*key)).map(Path::new)
}

/// The file with the private key.
pub fn key_location(settings: &Settings) -> Option<&Path> {
    location(
        settings,
        &[
            "ssl.key.location",
            "ssl.certificate.location",
            "ssl.keystore.location",
        ],
    )
}

/// Changes with the files that settings name. It is far cheaper than decrypting them.
pub fn digest_of_files(settings: &Settings) -> Vec<u8> {
    let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
    for (_, path) in settings.iter().filter(|(key, _)| key.ends_with(".location")) {
        let bytes = zeroize::Zeroizing::new(std::fs::read(path).unwrap_or_default());
        digest.update(&bytes.len().to_be_bytes());
        digest.update(&bytes);
    }
    digest.finish().as_ref().to_vec()
}

/// The contents of the files that settings name.
#[derive(PartialEq)]
pub struct Material {
    chain: Vec<CertificateDer<'static>>,
    key: Option<PrivateKeyDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
    revoked: Vec<CertificateRevocationListDer<'static>>,
    versions: Vec<&'static SupportedProtocolVersion>,
    suites: Vec<SupportedCipherSuite>,
}

pub fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "it lacks post-quantum key exchange, but is the provider that etcd-client links"
    )]
    let mut provider = rustls::crypto::ring::default_provider();
    // Prefer AES-128-GCM, which is the cheapest per byte.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider.signature_verification_algorithms =
        signatures::with_p521(provider.signature_verification_algorithms);
    Arc::new(provider)
}

/// The cipher suites whose IANA names are listed in `names`; all of them if it is empty.
fn suites(names: &str) -> Result<Vec<SupportedCipherSuite>, TlsError> {
    let name_of = |suite: &SupportedCipherSuite| format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
    let all = provider().cipher_suites.clone();
    let is_named =
        |suite: &&SupportedCipherSuite| names.is_empty() || list(names).any(|name| name == name_of(suite));
    match all.iter().filter(is_named).copied().collect::<Vec<_>>() {
        chosen if chosen.is_empty() => Err(TlsError::Setting(format!(
            "ssl.cipher.suites must have one of {}",
            all.iter().map(name_of).collect::<Vec<_>>().join(", ")
        ))),
        chosen => Ok(chosen),
    }
}

impl Material {
    pub fn read(settings: &Settings) -> Result<Material, TlsError> {
        let is_enabled = |name| {
            settings
                .get("ssl.enabled.protocols")
                .is_none_or(|names| names.contains(name))
        };
        let versions = [
            ("TLSv1.3", &rustls::version::TLS13),
            ("TLSv1.2", &rustls::version::TLS12),
        ];
        let source = |path| Source::new(path, Some(settings));
        let files = Material::of_files(
            location(settings, &["ssl.certificate.location", "ssl.keystore.location"]).map(source),
            key_location(settings).map(source),
            location(settings, &["ssl.truststore.location", "ssl.ca.location"]).map(source),
        )?;
        let lists = location(settings, &[CRL])
            .filter(|path| *path != Path::new(NONE))
            .map(source);
        Ok(Material {
            revoked: lists.map_or(Ok(Vec::new()), Source::revocation_lists)?,
            versions: versions
                .into_iter()
                .filter(|(name, _)| is_enabled(*name))
                .map(|(_, version)| version)
                .collect(),
            suites: suites(settings.get("ssl.cipher.suites").map_or("", String::as_str))?,
            ..files
        })
    }

    pub fn of_etcd(files: &EtcdTls) -> Result<Material, TlsError> {
        let (chain, key) = files
            .identity
            .as_ref()
            .map(|(chain, key)| (Source::new(chain, None), Source::new(key, None)))
            .unzip();
        let material = Material::of_files(chain, key, Some(Source::new(&files.ca, None)))?;
        // etcd's client loads the key itself, with ring alone.
        let load = |key: &PrivateKeyDer<'static>| provider().key_provider.load_private_key(key.clone_key());
        match material.key.as_ref().map(load) {
            Some(Err(_)) => Err(TlsError::Setting(
                "the key for etcd must not be P-521; use P-256, P-384, RSA or Ed25519".to_owned(),
            )),
            _ => Ok(material),
        }
    }

    /// The chain and the key, for a library that takes only PEM.
    pub fn identity_as_pem(&self) -> Option<(String, String)> {
        let key = self.key.as_ref()?;
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let to_pem = |label: &str, der: &[u8]| pem::encode(&pem::Pem::new(label, der));
        let chain = self.chain.iter().map(|der| to_pem("CERTIFICATE", der));
        Some((chain.collect(), to_pem(label, key.secret_der())))
    }

    fn of_files(
        chain: Option<Source<'_>>,
        key: Option<Source<'_>>,
        trusted: Option<Source<'_>>,
    ) -> Result<Material, TlsError> {
        let bundle = chain.map_or(Ok(Vec::new()), Source::certificates)?;
        let key = key.map(Source::key).transpose()?;
        let key = key.map(|it| key::completed(it, &bundle));
        Ok(Material {
            chain: match &key {
                Some(key) => holder::sorted_chain(bundle, key)?,
                None => bundle,
            },
            key,
            authorities: trusted.map_or(Ok(Vec::new()), Source::trusted)?,
            revoked: Vec::new(),
            versions: rustls::ALL_VERSIONS.to_vec(),
            suites: suites("")?,
        })
    }

    fn entries(&self) -> Vec<Certificate> {
        self.authorities.iter().filter_map(Certificate::parse).collect()
    }

    pub fn truststore(&self) -> Result<Truststore, TlsError> {
        let entries = self.entries();
        let revocations = Revocations::new(&self.revoked, &entries)?;
        Truststore::new(entries, revocations)
    }

    fn provider(&self) -> Arc<CryptoProvider> {
        Arc::new(CryptoProvider {
            cipher_suites: self.suites.clone(),
            ..Arc::unwrap_or_clone(provider())
        })
    }

    fn resolver(&self, key: &PrivateKeyDer<'static>) -> Result<Arc<SingleCertAndKey>, TlsError> {
        Ok(Arc::new(holder::certified(&self.chain, key)?.into()))
    }

    pub fn server(&self, auth: ClientAuth) -> Result<Arc<ServerConfig>, TlsError> {
        let verifier = match auth {
            ClientAuth::None => WebPkiClientVerifier::no_client_auth(),
            ClientAuth::Requested => Arc::new(self.truststore()?.allow_anonymous()),
            ClientAuth::Required => Arc::new(self.truststore()?),
        };
        let key = self
            .key
            .as_ref()
            .ok_or_else(|| TlsError::Setting("set ssl.keystore.location".to_owned()))?;
        let builder =
            ServerConfig::builder_with_provider(self.provider()).with_protocol_versions(&self.versions)?;
        let mut config = builder
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(self.resolver(key)?);
        // A resumed session would outlive the expiry of its certificate.
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    pub fn client(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let builder = ClientConfig::builder_with_provider(self.provider())
            .with_protocol_versions(&self.versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.truststore()?));
        Ok(Arc::new(match &self.key {
            Some(key) => builder.with_client_cert_resolver(self.resolver(key)?),
            None => builder.with_no_client_auth(),
        }))
    }

    /// When the first certificate of the chain expires, in seconds since 1970.
    pub fn expiry(&self) -> Option<u64> {
        let parsed = self.chain.iter().filter_map(parse);
        parsed
            .map(|certificate| seconds(certificate.validity().not_after))
            .min()
    }

    /// Whether a certificate of the chain is in its last two weeks. A short-lived one must also be in the last tenth of its life.
    pub fn expires_soon(&self) -> bool {
        const NOTICE_SECONDS: u64 = 14 * 86_400;
        self.chain.iter().filter_map(parse).any(|it| {
            let [from, until] = [it.validity().not_before, it.validity().not_after].map(seconds);
            until < UnixTime::now().as_secs() + NOTICE_SECONDS.min(until.saturating_sub(from) / 10)
        })
    }

    pub fn is_expired(&self) -> bool {
        self.expiry()
            .is_some_and(|expiry| expiry < UnixTime::now().as_secs())
    }

    pub fn may_replace(&self, old: &Material) -> Result<(), TlsError> {
        if self.is_expired() && !old.is_expired() {
            Err(TlsError::Setting("the new certificate has expired".to_owned()))
        } else {
            Ok(())
        }
    }

    /// An immediate warning if our own certificate may not sign handshakes. Some peers accept it nevertheless.
    fn unfit_leaf(&self) -> Option<Deadline> {
        let violation = Certificate::parse(self.chain.first()?)?
            .check_handshake_use()
            .err()?;
        Some(Deadline {
            at: 0,
            warning: format!("peers may refuse this broker: {violation}"),
        })
    }

    /// The expiry times of the chain, the truststore and the revocation lists.
    pub fn deadlines(&self) -> Result<Vec<Deadline>, TlsError> {
        let expiry = |der, consequence| match parse(der) {
            Some(certificate) => Deadline {
                at: seconds(certificate.validity().not_after),
                warning: format!(
                    "the certificate {} has expired, {consequence}",
                    certificate.subject()
                ),
            },
            None => Deadline {
                at: 0,
                warning: "a certificate does not conform to RFC 5280, and is not trusted; reissue it"
                    .to_owned(),
            },
        };
        let own = (self.chain.iter()).map(|der| expiry(der, "so peers will refuse it; replace the file"));
        let trusted = (self.authorities.iter())
            .map(|der| expiry(der, "but is in the truststore; replace or remove it"));
        Ok(own
            .chain(trusted)
            .chain(self.unfit_leaf())
            .chain(Revocations::new(&self.revoked, &self.entries())?.deadlines())
            .collect())
    }
}

/// Describes a TLS error and the next step. Returns `None` for other I/O errors.
pub fn explain(error: &std::io::Error) -> Option<String> {
    use AlertDescription as Alert;
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage, NoCertificatesPresented};
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    let advice = match error {
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "its issuer is an unknown CA; check ssl.truststore.location, where an issuer needs CA:TRUE"
        }
        InvalidCertificate(CertificateError::Other(cause)) if cause.0.is::<Violation>() => {
            return Some(format!("TLS failed: {}", cause.0));
        }
        InvalidCertificate(CertificateError::Revoked) => "it is in ssl.crl.location; issue a new one",
        InvalidCertificate(CertificateError::ExpiredContext { .. }) => "renew it, or check the clock",
        InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
            "connect by a host name that it has, or reissue it"
        }
        AlertReceived(Alert::CertificateExpired) => {
            "the peer says that our certificate has expired; renew it"
        }
        AlertReceived(
            Alert::UnknownCA | Alert::BadCertificate | Alert::CertificateUnknown | Alert::DecryptError,
        ) => {
            "the peer does not trust our certificate; check its names, that it does not have CA:TRUE, and the peer's truststore"
        }
        AlertReceived(Alert::CertificateRequired) | NoCertificatesPresented => {
            "this port requires a client certificate; set ssl.keystore.location in the client"
        }
        InvalidMessage(_) => "the peer seems to speak plaintext; check security.protocol",
        _ => "check the ssl.* settings of both ends",
    };
    Some(format!("TLS failed: {error}; {advice}"))
}
