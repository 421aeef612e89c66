//! The host names under which the admin port serves anonymous plaintext requests.
//!
//! A web page can point its own name at this broker (DNS rebinding), and then read whatever is served under that name.

use std::net::IpAddr;

use hyper::HeaderMap;
use hyper::header::HOST;
use hyper::http::uri::Authority;
use ringfence_core::settings::{Config, listeners};

pub(super) const ALLOWED_HOSTS: &str = "admin.allowed.hosts";

/// The host that a request asks for, in lower case and without port, brackets or final dot.
pub(super) fn requested(headers: &HeaderMap) -> Option<String> {
    let authority = Authority::try_from(headers.get(HOST)?.as_bytes()).ok()?;
    Some(normal(authority.host()))
}

fn normal(host: &str) -> String {
    host.trim_matches(['[', ']'])
        .trim_end_matches('.')
        .to_ascii_lowercase()
}

pub(super) struct KnownHosts(Vec<String>);

impl KnownHosts {
    pub(super) fn new(config: &Config) -> KnownHosts {
        let allowed = config.admin_hosts.iter().map(String::as_str);
        KnownHosts(
            allowed
                .chain(listeners::hosts(&config.given))
                .map(normal)
                .collect(),
        )
    }

    /// Whether the settings name this host. A wildcard address stands for every host that is [allowed](Self::allow).
    pub(super) fn is_configured(&self, headers: &HeaderMap) -> bool {
        let is_wildcard =
            |known: &str| known == "*" || known.parse().is_ok_and(|it: IpAddr| it.is_unspecified());
        self.allow(headers)
            && requested(headers)
                .is_some_and(|host| self.0.iter().any(|known| *known == host || is_wildcard(known)))
    }

    pub(super) fn allow(&self, headers: &HeaderMap) -> bool {
        let Some(host) = requested(headers) else {
            // Browsers always send one.
            return !headers.contains_key(HOST);
        };
        // An IP address or a name without a dot cannot be registered in public DNS.
        host.parse::<IpAddr>().is_ok()
            || !host.contains('.')
            || self.0.iter().any(|known| *known == host || known == "*")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_listener_has_every_address_and_local_name() {
        for (bound, host, expected) in [
            ("0.0.0.0", "kafka", true),
            ("[::]", "192.0.2.1", true),
            ("0.0.0.0", "stranger.example", false),
            ("127.0.0.1", "kafka", false),
        ] {
            let known = KnownHosts::new(&Config::of(
                &[("listeners".into(), format!("KAFKA://{bound}:1"))].into(),
            ));
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            assert_eq!(known.is_configured(&headers), expected, "{bound} {host}");
        }
    }

    #[test]
    fn only_names_that_no_third_party_can_own_are_known() {
        let settings = [
            (ALLOWED_HOSTS, "Console.example"),
            ("advertised.listeners", "KAFKA://broker.example:9092"),
        ];
        let known = KnownHosts::new(&Config::of(
            &settings.map(|(key, value)| (key.into(), value.into())).into(),
        ));
        for (host, expected) in [
            ("console.example:9644", true),
            ("BROKER.example.", true),
            ("192.0.2.1:9644", true),
            ("[::1]:9644", true),
            ("broker1", true),
            ("stranger.example", false),
            ("broker.example.stranger.example", false),
            ("127.0.0.1.stranger.example", false),
            ("not a host", false),
        ] {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            assert_eq!(known.allow(&headers), expected, "{host}");
        }
    }
}
