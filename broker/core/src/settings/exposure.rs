//! Security settings that protect less than they seem to. A setting with no effect at all fails startup.

use ringfence_protocol::connection::is_loopback;
use ringfence_protocol::connection::oauth::Endpoint;
use ringfence_protocol::connection::security::{CRL, NONE};

use super::Config;
use super::listeners::{CONTROLLER, NATIVE, canonical};
use super::security::{CLUSTER_NAME, MAP, Policy, REAUTH, has_authorizer, split_override};

/// A weakness that may be intended, and its remedy.
#[derive(Debug)]
pub struct Exposure {
    pub found: String,
    pub fix: String,
}

fn exposure(found: impl Into<String>, fix: impl Into<String>) -> Exposure {
    Exposure {
        found: found.into(),
        fix: fix.into(),
    }
}

/// The kind of listener on which a setting has its effect, and the test for it.
type Need = (&'static str, fn(&Policy) -> bool);

fn need_of(key: &str, value: &str, is_override: bool) -> Option<Need> {
    match (key, value) {
        (CRL, NONE) => None,
        // As in Kafka, SASL listeners do not inherit it.
        ("ssl.client.auth", "required") if !is_override => Some((
            "SSL (one with SASL_SSL needs listener.name.NAME.ssl.client.auth)",
            |policy| policy.protocol.tls && (!policy.protocol.sasl || policy.authenticates_by_certificate()),
        )),
        ("ssl.client.auth", "required") | ("ssl.keystore.location" | "ssl.certificate.location" | CRL, _) => {
            Some(("SSL or SASL_SSL", |policy| policy.protocol.tls))
        }
        ("sasl.enabled.mechanisms" | "sasl.bootstrap.username", _) => {
            Some(("SASL_SSL", |policy| policy.protocol.sasl))
        }
        ("sasl.oauthbearer.jwks.endpoint.url", _) => {
            Some(("SASL, and OAUTHBEARER in sasl.enabled.mechanisms", |policy| {
                policy.tokens().is_some()
            }))
        }
        (REAUTH, ms) if ms != "0" => Some(("SASL_SSL", |policy| policy.protocol.sasl)),
        _ => None,
    }
}

impl Config {
    pub(super) fn check_effects(&self) -> Result<(), String> {
        let (given, policies) = (&self.given, self.policies());
        for (name, value) in given {
            let (listener, key) =
                split_override(name).map_or((None, &**name), |(of, key)| (Some(canonical(of)), key));
            let mut affected = policies
                .iter()
                .filter(|(policy, _)| listener.as_ref().is_none_or(|name| *name == policy.name))
                .peekable();
            if let Some((protocol, fits)) = need_of(key, value, listener.is_some())
                && affected.peek().is_some()
                && !affected.any(|(policy, _)| fits(policy))
            {
                return Err(format!(
                    "{name} would have no effect: it needs a listener with {protocol}; change {MAP}, or remove the setting"
                ));
            }
        }
        let is = |key, wanted: &str| {
            given
                .get(key)
                .is_some_and(|value| value.eq_ignore_ascii_case(wanted))
        };
        let has = |key| given.get(key).is_some_and(|value| !value.is_empty());
        Err(
            if is("allow.everyone.if.no.acl.found", "false") && !has_authorizer(given) {
                "allow.everyone.if.no.acl.found=false would have no effect; set authorizer.class.name=StandardAuthorizer, or remove it".to_owned()
            } else if has("super.users") && !has_authorizer(given) {
                "super.users would have no effect, and every client all rights; set authorizer.class.name=StandardAuthorizer, or remove it".to_owned()
            } else if has("etcd.password") && !has("etcd.username") {
                "etcd.password would have no effect; set etcd.username too".to_owned()
            } else if self.cluster_name.is_some()
                && self.is_clustered()
                && !Policy::of(given, NATIVE).protocol.tls
            {
                format!("{CLUSTER_NAME} would have no effect; give {NATIVE} and {CONTROLLER} SSL in {MAP}")
            } else {
                return Ok(());
            },
        )
    }

    /// Whether a setting's default promises a protection that this broker lacks, so that it would be refused if it were set.
    pub(crate) fn has_idle_default(&self, key: &str) -> bool {
        match key {
            _ if self.given.contains_key(key) => false,
            "allow.everyone.if.no.acl.found" => !has_authorizer(&self.given),
            "sasl.enabled.mechanisms" => self.policies().iter().all(|(policy, _)| !policy.protocol.sasl),
            _ => false,
        }
    }

    /// The weaknesses to warn of at startup, apart from plaintext listeners.
    pub fn exposures(&self) -> Vec<Exposure> {
        let all = [
            self.unchecked_certificates(),
            self.plaintext_logins(),
            self.plaintext_keys(),
        ];
        all.into_iter().flatten().collect()
    }

    /// The names of the open listeners for which `test` holds.
    fn listeners_where(&self, test: impl Fn(&Policy) -> bool) -> Option<String> {
        let policies = self.policies().into_iter().map(|(policy, _)| policy);
        let names: Vec<String> = policies.filter(test).map(|policy| policy.name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    fn unchecked_certificates(&self) -> Option<Exposure> {
        self.given
            .get("ssl.client.auth")
            .filter(|value| *value == "required")?;
        let skipping = self.listeners_where(|policy| {
            policy.protocol.sasl && policy.name != CONTROLLER && !policy.ssl.contains_key("ssl.client.auth")
        })?;
        Some(exposure(
            format!("ssl.client.auth=required does not apply to the SASL listeners {skipping}"),
            "set listener.name.NAME.ssl.client.auth for each",
        ))
    }

    fn plaintext_logins(&self) -> Option<Exposure> {
        let (policy, _) = self.policies().into_iter().find(|(policy, address)| {
            policy.protocol.sasl && !policy.protocol.tls && !address.ip().is_loopback()
        })?;
        Some(exposure(
            format!(
                "the network can read passwords, tokens and records on listener {}",
                policy.name
            ),
            "use SASL_SSL",
        ))
    }

    fn plaintext_keys(&self) -> Option<Exposure> {
        let is_exposed = |keys: &Endpoint| matches!(keys, Endpoint::Http(uri) if uri.scheme_str() == Some("http") && !is_loopback(&format!("{}:80", uri.host().unwrap_or_default())));
        let names =
            self.listeners_where(|policy| matches!(policy.tokens(), Some(Ok(it)) if is_exposed(&it.keys)))?;
        Some(exposure(
            format!(
                "the network can replace the identity provider's keys, and then log in on {names} as anybody"
            ),
            "use https in sasl.oauthbearer.jwks.endpoint.url",
        ))
    }
}
