//! A certificate authority whose files live in a temporary directory.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, SanType, date_time_ymd,
};
use tempfile::{NamedTempFile, TempDir};

/// What a certificate says about its holder.
#[derive(Debug, Clone)]
pub struct Subject(CertificateParams);

impl Subject {
    /// `CN=name`, without alternative names.
    #[must_use]
    pub fn named(name: &str) -> Subject {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        Subject(params)
    }

    /// Broker `node` at `host`, which is a name or an IP address.
    #[must_use]
    pub fn broker(node: u32, host: &str) -> Subject {
        let Subject(mut params) = Subject::named(&format!("broker-{node}"));
        let ascii = |text: &str| text.try_into().expect("an ASCII name");
        params.subject_alt_names = vec![
            host.parse()
                .map_or_else(|_| SanType::DnsName(ascii(host)), SanType::IpAddress),
            SanType::URI(ascii(&format!("urn:ringfence:broker:{node}"))),
        ];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        Subject(params)
    }

    /// Makes it broker `node` of the cluster with this `security.cluster.name` too.
    #[must_use]
    pub fn in_cluster(mut self, cluster: &str, node: u32) -> Subject {
        let uri = format!("urn:ringfence:broker:{cluster}:{node}");
        self.0
            .subject_alt_names
            .push(SanType::URI(uri.try_into().expect("an ASCII name")));
        self
    }

    /// Expires when `year` begins.
    #[must_use]
    pub fn until(mut self, year: i32) -> Subject {
        self.0.not_after = date_time_ymd(year, 1, 1);
        self
    }
}

/// Issues certificates. Its methods panic when they cannot write their files.
#[derive(Debug)]
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl Authority {
    /// A new root with the common name `name`.
    #[must_use]
    pub fn new(name: &str) -> Authority {
        let Subject(mut params) = Subject::named(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = Authority {
            issuer: CertifiedIssuer::self_signed(params, key()).expect("a root certificate"),
            dir: TempDir::new().expect("a temporary directory"),
        };
        fs::write(authority.truststore(), authority.issuer.pem()).expect("the directory is writable");
        authority
    }

    /// The PEM file of the root certificate.
    #[must_use]
    pub fn truststore(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// A new certificate and its key, as PEM.
    #[must_use]
    pub fn issue(&self, subject: &Subject) -> [String; 2] {
        let key = key();
        let certificate = subject.0.signed_by(&key, &self.issuer).expect("a certificate");
        [certificate.pem(), key.serialize_pem()]
    }

    /// A new file with a certificate and its key.
    #[must_use]
    pub fn keystore(&self, subject: &Subject) -> PathBuf {
        self.file(&self.issue(subject).concat())
    }

    /// A new file that is removed with the authority.
    #[must_use]
    pub fn file(&self, content: &str) -> PathBuf {
        let mut file = NamedTempFile::new_in(&self.dir).expect("the directory is writable");
        file.write_all(content.as_bytes()).expect("the file is writable");
        file.keep().expect("the file exists").1
    }

    /// Replaces one of its files atomically.
    pub fn replace(&self, path: &Path, content: &str) {
        fs::rename(self.file(content), path).expect("the directory is writable");
    }
}

fn key() -> KeyPair {
    // The usual curve; the default, P-384, costs many times as much.
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key")
}
