//! The settings of a secured connection, under Kafka's names.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

pub type Settings = BTreeMap<String, String>;

pub const CRL: &str = "ssl.crl.location";

/// The value that turns a protection off. An empty one could be an unset variable of a template.
pub const NONE: &str = "none";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SecurityProtocol {
    pub tls: bool,
    pub sasl: bool,
}

impl SecurityProtocol {
    pub fn named(name: &str) -> Result<SecurityProtocol, String> {
        let name = name.trim().to_ascii_uppercase();
        one_of(&name, &["PLAINTEXT", "SSL", "SASL_SSL", "SASL_PLAINTEXT"])?;
        Ok(SecurityProtocol {
            tls: name.ends_with("SSL"),
            sasl: name.starts_with("SASL"),
        })
    }

    pub fn is_secured(self) -> bool {
        self.tls || self.sasl
    }
}

impl fmt::Display for SecurityProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let login = if self.sasl { "SASL_" } else { "" };
        write!(f, "{login}{}", if self.tls { "SSL" } else { "PLAINTEXT" })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    Requested,
    Required,
}

pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub fn one_of(text: &str, allowed: &[&str]) -> Result<(), String> {
    allowed
        .contains(&text)
        .then_some(())
        .ok_or_else(|| format!("expected {}", allowed.join(" or ")))
}

/// JKS is Kafka's default, under which Java reads PKCS#12 too.
pub fn store_type(text: &str) -> Result<(), String> {
    one_of(&text.to_ascii_uppercase(), &["PEM", "PKCS12", "JKS"])
}

/// What the transport knows of a connection's peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Identity {
    pub is_encrypted: bool,
    /// The subject of a verified client certificate.
    pub subject: Option<String>,
    /// The same as earlier releases wrote it. ACLs in that form still match.
    pub former_subject: Option<String>,
    /// The node id that the peer has proven.
    pub broker: Option<u32>,
}

/// PEM files for TLS connections to etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdTls {
    /// The CA certificates that members are verified against.
    pub ca: PathBuf,
    /// The client certificate and its key, if etcd requires one.
    pub identity: Option<(PathBuf, PathBuf)>,
}
