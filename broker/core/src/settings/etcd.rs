//! The settings of a cluster's etcd: address, credentials and compaction.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use ringfence_protocol::connection::security::EtcdTls;
use thiserror::Error;

/// etcd's default client port.
const PORT: u16 = 2379;
/// The interval between keep-alive pings while a response is awaited; etcd refuses less than 5 s.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(6);

/// How to reach the metadata of a cluster. As text: `etcd://HOST[:PORT][,HOST[:PORT]...][/PREFIX]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdConfig {
    /// `HOST:PORT` of each member; at least one.
    pub endpoints: Vec<String>,
    /// The prefix of this cluster's keys; ends in `/`.
    pub prefix: String,
    /// Credentials, if etcd requires authentication.
    pub user: Option<EtcdUser>,
    /// Set when the members use TLS.
    pub tls: Option<EtcdTls>,
    /// The timeout of one request, including its retries on other members.
    pub timeout: Duration,
}

/// A user of etcd.
#[derive(Clone, PartialEq, Eq)]
pub struct EtcdUser {
    /// The name.
    pub name: String,
    /// The password; never printed.
    pub password: String,
}

/// Why an etcd address cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EtcdAddressError {
    /// It does not begin with `etcd://`.
    #[error("'{0}' is not of the form etcd://HOST:PORT[,HOST:PORT][/PREFIX]")]
    Scheme(String),
    /// One of the members is not `HOST` or `HOST:PORT`.
    #[error("'{0}' is not a host with a port, such as 10.0.0.1:2379")]
    Endpoint(String),
}

impl EtcdConfig {
    /// A configuration with the default prefix, and without TLS or credentials.
    #[must_use]
    pub fn new(endpoints: Vec<String>) -> EtcdConfig {
        EtcdConfig {
            endpoints,
            prefix: "ringfence/".into(),
            user: None,
            tls: None,
            timeout: Duration::from_secs(3),
        }
    }
}

impl fmt::Debug for EtcdUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdUser")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl FromStr for EtcdConfig {
    type Err = EtcdAddressError;

    fn from_str(text: &str) -> Result<EtcdConfig, EtcdAddressError> {
        let rest = text
            .strip_prefix("etcd://")
            .ok_or_else(|| EtcdAddressError::Scheme(text.into()))?;
        let (members, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let endpoints: Result<_, _> = members.split(',').map(endpoint).collect();
        let mut config = EtcdConfig::new(endpoints?);
        let prefix = prefix.trim_end_matches('/');
        if !prefix.is_empty() {
            config.prefix = format!("{prefix}/");
        }
        Ok(config)
    }
}

/// Normalizes `HOST[:PORT]` to `HOST:PORT`. An IPv6 address is in brackets.
fn endpoint(text: &str) -> Result<String, EtcdAddressError> {
    let wrong = || EtcdAddressError::Endpoint(text.into());
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().map_err(|_| wrong())?),
        _ => (text, PORT),
    };
    let inner = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let good = match inner {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            let of_a_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
            !host.is_empty() && host.chars().all(of_a_name)
        }
    };
    if good && port != 0 { Ok(format!("{host}:{port}")) } else { Err(wrong()) }
}

/// The setting `etcd.compaction`. Compaction is global: it discards the history of etcd's other users too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CompactionMode {
    /// Only while etcd holds no keys but this cluster's.
    #[default]
    Auto,
    Always,
    Never,
}

impl FromStr for CompactionMode {
    type Err = String;

    fn from_str(text: &str) -> Result<CompactionMode, String> {
        match text {
            "auto" => Ok(CompactionMode::Auto),
            "always" => Ok(CompactionMode::Always),
            "never" => Ok(CompactionMode::Never),
            _ => Err("expected auto, always or never".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_from_text() {
        let check = |text: &str, endpoints: &[&str], prefix: &str| {
            let config: EtcdConfig = text.parse().unwrap();
            assert_eq!(config.endpoints, endpoints, "{text}");
            assert_eq!(config.prefix, prefix, "{text}");
        };
        check("etcd://a:1", &["a:1"], "ringfence/");
        check("etcd://a,10.0.0.2:79/", &["a:2379", "10.0.0.2:79"], "ringfence/");
        check("etcd://[::1],[::1]:5/x/y", &["[::1]:2379", "[::1]:5"], "x/y/");
    }

    #[test]
    fn other_text_is_refused() {
        let check = |text: &str| text.parse::<EtcdConfig>().unwrap_err();
        assert_eq!(check("a:1"), EtcdAddressError::Scheme("a:1".into()));
        for member in ["", "a:", "a:0", "a:65536", ":1", "::1", "[a]:1", "u@a", "a?b"] {
            let error = check(&format!("etcd://b,{member}"));
            assert_eq!(error, EtcdAddressError::Endpoint(member.into()));
        }
    }

    #[test]
    fn a_password_is_not_printed() {
        let user = EtcdUser {
            name: "ann".into(),
            password: "hidden".into(),
        };
        assert!(!format!("{user:?}").contains("hidden"));
    }
}
