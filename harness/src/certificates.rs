//! A certificate authority whose files live in a temporary directory.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, RevokedCertParams, SanType, date_time_ymd,
};
use tempfile::{NamedTempFile, TempDir};

/// The `security.cluster.name` of secured brokers.
pub const CLUSTER: &str = "tests";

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

    /// Broker `node` of [`CLUSTER`] and of a cluster without a name, at `host`, which is a name or an IP address.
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
        Subject(params).in_cluster(CLUSTER, node)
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

    /// The number by which a revocation list names it.
    #[must_use]
    pub fn with_serial(mut self, serial: u64) -> Subject {
        self.0.serial_number = Some(serial.into());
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

    /// A revocation list of these serial numbers, as PEM.
    #[must_use]
    pub fn revocation_list(&self, serials: &[u64]) -> String {
        let since = date_time_ymd(2020, 1, 1);
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: since,
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: since,
            next_update: date_time_ymd(2200, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer)
            .and_then(|it| it.pem())
            .expect("a revocation list")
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
