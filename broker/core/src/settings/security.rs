//! The security settings of listeners, and the rules between them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ringfence_protocol::connection::security::{ClientAuth, NONE, SecurityProtocol, Settings};
pub use ringfence_protocol::connection::security::{list, one_of};
use ringfence_protocol::sasl::Mechanism;

use super::listeners::{ADMIN, CONTROLLER, KAFKA, NATIVE, canonical, shard_listener_names};
use super::oauth::{self, TokenPolicy};
use super::principal_rules::PrincipalRules;
use super::{Config, MetadataChoice};

pub(super) const MAP: &str = "listener.security.protocol.map";
pub(super) const REAUTH: &str = "connections.max.reauth.ms";
pub(super) const CLUSTER_NAME: &str = "security.cluster.name";
pub(super) const AUTHORIZER: &str = "authorizer.class.name";

pub(super) fn protocol_map(text: &str) -> Result<Vec<(String, SecurityProtocol)>, String> {
    list(text)
        .map(|entry| {
            let (name, protocol) = entry
                .split_once(':')
                .ok_or("expected NAME:PROTOCOL, such as KAFKA:SSL")?;
            Ok((canonical(name), SecurityProtocol::named(protocol)?))
        })
        .collect()
}

pub(super) fn address_limits(text: &str) -> Result<BTreeMap<IpAddr, usize>, String> {
    let parse = |entry: &str| {
        let (address, count) = entry.rsplit_once(':')?;
        address
            .trim_matches(['[', ']'])
            .parse()
            .ok()
            .map(|address: IpAddr| address.to_canonical())
            .zip(count.parse().ok())
    };
    list(text)
        .map(|entry| parse(entry).ok_or_else(|| "expected IP:COUNT, such as 10.0.0.5:200".to_owned()))
        .collect()
}

pub(super) fn users(text: &str) -> BTreeSet<String> {
    text.split(';').map(|user| user.trim().to_owned()).collect()
}

pub(super) fn principals(text: &str) -> Result<(), String> {
    let is_valid =
        |user: &str| user.trim().is_empty() || (user.trim().starts_with("User:") && !user.contains(",User:"));
    text.split(';')
        .all(is_valid)
        .then_some(())
        .ok_or_else(|| "expected User:NAME, separated by semicolons".to_owned())
}

pub(super) fn cluster_name(name: &str) -> Result<Option<String>, String> {
    let is_valid = !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    is_valid
        .then(|| (name != NONE).then(|| name.to_owned()))
        .ok_or_else(|| "expected letters, digits, '.', '-' and '_'".to_owned())
}

/// Kafka would ask a config provider for `${provider:key}`. Taken literally, it is a password that anybody can guess.
pub(super) fn password(text: &str) -> Result<(), String> {
    if text.starts_with("${") && text.ends_with('}') {
        Err(
            "placeholders are not expanded; put the password itself into the file or the environment"
                .to_owned(),
        )
    } else {
        Ok(())
    }
}

pub(super) fn authorizer(class: &str) -> Result<(), String> {
    match class {
        ""
        | "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
        | "kafka.security.authorizer.AclAuthorizer" => Ok(()),
        other => one_of(other, &["StandardAuthorizer", NONE]),
    }
}

/// Splits `listener.name.NAME.KEY`, for keys that a listener can override.
pub(super) fn split_override(key: &str) -> Option<(&str, &str)> {
    let (listener, key) = key.strip_prefix("listener.name.")?.split_once('.')?;
    // Kafka allows the mechanism's name after the listener's.
    let key = key
        .strip_prefix("oauthbearer.")
        .filter(|key| key.starts_with(oauth::PREFIX) || *key == REAUTH)
        .unwrap_or(key);
    is_overridable(key).then_some((listener, key))
}

/// The name under which a listener's own value of `key` is kept.
pub(super) fn own_key(listener: &str, key: &str) -> String {
    format!("listener.name.{}.{key}", canonical(listener).to_lowercase())
}

pub(super) fn is_overridable(key: &str) -> bool {
    key.starts_with("ssl.")
        || key.starts_with(oauth::PREFIX)
        || key == "sasl.enabled.mechanisms"
        || key == REAUTH
}

pub(crate) fn has_authorizer(settings: &Settings) -> bool {
    settings
        .get(AUTHORIZER)
        .is_some_and(|class| !class.is_empty() && class != NONE)
}

/// Name and password.
pub fn bootstrap_user(settings: &Settings) -> Option<(&String, &String)> {
    settings
        .get("sasl.bootstrap.username")
        .zip(settings.get("sasl.bootstrap.password"))
}

/// Whether serving clients needs the users, ACLs or listener addresses in the metadata store.
pub(crate) fn needs_state(settings: &Settings) -> bool {
    let listeners = Policy::of_shards(settings);
    has_authorizer(settings)
        || listeners.len() > 2
        || listeners
            .iter()
            .chain([&Policy::of(settings, ADMIN)])
            .any(|policy| policy.protocol.sasl)
}

pub fn brokers_use_tls(settings: &Settings) -> bool {
    settings
        .get("security.inter.broker.protocol")
        .map_or(Policy::of(settings, NATIVE).protocol.tls, |name| {
            name != "PLAINTEXT"
        })
}

/// Whether the map, or a name such as `SSL`, gives the listener's protocol. Kafka's default entry is no choice.
pub(super) fn states_protocol(settings: &Settings, name: &str) -> bool {
    let entries = settings.get(MAP).into_iter().flat_map(|map| list(map));
    let mut chosen = entries.filter(|entry| !entry.eq_ignore_ascii_case("PLAINTEXT:PLAINTEXT"));
    chosen.any(|entry| entry.split_once(':').is_some_and(|(of, _)| canonical(of) == name))
        || SecurityProtocol::named(name).is_ok()
}

/// The protocol map with further entries, for messages.
pub(super) fn map_with(settings: &Settings, entries: impl Iterator<Item = String>) -> String {
    let given = settings.get(MAP).into_iter().flat_map(|map| list(map));
    given
        .map(str::to_owned)
        .chain(entries)
        .collect::<Vec<_>>()
        .join(",")
}

fn protocol_of(settings: &Settings, name: &str) -> Option<SecurityProtocol> {
    let map = settings
        .get(MAP)
        .and_then(|text| protocol_map(text).ok())
        .unwrap_or_default();
    // Kafka's default entry PLAINTEXT:PLAINTEXT must not undo KAFKA:SSL.
    let mapped = map
        .into_iter()
        .filter(|(other, _)| other == name)
        .map(|(_, protocol)| protocol)
        .max_by_key(|protocol| (protocol.tls, protocol.sasl));
    mapped.or_else(|| SecurityProtocol::named(name).ok()).or_else(|| {
        [KAFKA, NATIVE, CONTROLLER, ADMIN]
            .contains(&name)
            .then(SecurityProtocol::default)
    })
}

/// The security settings of one listener.
#[derive(Debug, Clone)]
pub struct Policy {
    pub name: String,
    pub protocol: SecurityProtocol,
    /// A TLS listener that takes anonymous plaintext too.
    pub is_migrating: bool,
    pub(crate) mechanisms: Vec<Mechanism>,
    /// How long a SASL login lasts (KIP-368); 0 is for ever.
    pub(crate) login_lifetime_ms: u64,
    pub client_auth: ClientAuth,
    /// The `ssl.*` keys.
    pub ssl: Settings,
    /// The `sasl.oauthbearer.*` keys.
    oauth: Settings,
}

impl Policy {
    pub fn of(settings: &Settings, name: &str) -> Policy {
        let protocol = protocol_of(settings, name).unwrap_or_default();
        // As in Kafka, a SASL listener asks for certificates only by a setting of its own.
        let is_inherited = |key: &str| is_overridable(key) && !(protocol.sasl && key == "ssl.client.auth");
        let inherited = settings
            .iter()
            .map(|(key, value)| (&**key, value))
            .filter(|(key, _)| is_inherited(key));
        let own = settings.iter().filter_map(|(key, value)| {
            Some((
                split_override(key).filter(|(of, _)| canonical(of) == name)?.1,
                value,
            ))
        });
        let has_keystore = own.clone().any(|(key, _)| key == "ssl.keystore.location");
        let (oauth, mut ssl): (Settings, Settings) = inherited
            .filter(|(key, _)| {
                !(has_keystore && matches!(*key, "ssl.certificate.location" | "ssl.key.location"))
            })
            .chain(own)
            .map(|(key, value)| (key.to_owned(), value.clone()))
            .partition(|(key, _)| key.starts_with(oauth::PREFIX));
        let mechanisms = ssl.remove("sasl.enabled.mechanisms");
        Policy {
            name: name.to_owned(),
            protocol,
            is_migrating: protocol.tls
                && settings
                    .get("plaintext.allowed.listeners")
                    .is_some_and(|names| list(names).any(|other| canonical(other) == name)),
            mechanisms: mechanisms.map_or(Mechanism::WITH_PASSWORD.into(), |names| {
                list(&names).flat_map(Mechanism::named).collect()
            }),
            login_lifetime_ms: ssl.remove(REAUTH).and_then(|ms| ms.parse().ok()).unwrap_or(0),
            client_auth: match (name, ssl.get("ssl.client.auth").map(String::as_str)) {
                (CONTROLLER, _) | (_, Some("required")) => ClientAuth::Required,
                (_, Some("requested")) => ClientAuth::Requested,
                (NATIVE, _) if ssl.contains_key("ssl.truststore.location") => ClientAuth::Requested,
                _ => ClientAuth::None,
            },
            ssl,
            oauth,
        }
    }

    pub fn of_shards(settings: &Settings) -> Vec<Policy> {
        shard_listener_names(settings)
            .iter()
            .map(|name| Policy::of(settings, name))
            .collect()
    }

    /// `None` unless the listener has OAUTHBEARER. The error names a missing setting.
    pub fn tokens(&self) -> Option<Result<TokenPolicy, String>> {
        (self.protocol.sasl && self.mechanisms.contains(&Mechanism::OAuthBearer))
            .then(|| TokenPolicy::of(&self.oauth))
    }

    /// With SASL the login names the user, so no rule applies.
    pub fn principal_rules(&self) -> Result<PrincipalRules, String> {
        self.ssl
            .get("ssl.principal.mapping.rules")
            .filter(|_| !self.protocol.sasl)
            .map_or_else(
                || Ok(PrincipalRules::default()),
                |text| PrincipalRules::parse(text),
            )
    }

    pub fn takes_plaintext(&self) -> bool {
        !self.protocol.tls || self.is_migrating
    }

    pub(super) fn authenticates_by_certificate(&self) -> bool {
        self.protocol.tls && self.client_auth == ClientAuth::Required
    }

    /// Whether clients must prove who they are, once a move to TLS is complete.
    pub fn authenticates(&self) -> bool {
        self.protocol.sasl || self.authenticates_by_certificate()
    }

    pub fn needs_login(&self, is_encrypted: bool) -> bool {
        self.protocol.sasl && (is_encrypted || !self.is_migrating)
    }
}

impl Config {
    pub fn is_clustered(&self) -> bool {
        self.metadata != MetadataChoice::Embedded
    }

    /// Every listener that is opened.
    pub fn policies(&self) -> Vec<(Policy, SocketAddr)> {
        let kafka = self.kafka_listeners();
        let fixed = [(NATIVE, self.native), (ADMIN, self.admin)]
            .into_iter()
            .chain(self.is_clustered().then_some((CONTROLLER, self.cluster.control)));
        let all = kafka
            .iter()
            .map(|listener| (&*listener.name, listener.address))
            .chain(fixed);
        all.map(|(name, address)| (Policy::of(&self.given, name), address))
            .collect()
    }

    /// A sentence about the listeners that other hosts can use in plaintext, if there are any.
    pub fn plaintext_warning(&self) -> Option<String> {
        let open = self.policies().into_iter().filter(|(policy, address)| {
            policy.takes_plaintext() && !policy.needs_login(false) && !address.ip().is_loopback()
        });
        let open: Vec<_> = open
            .map(|(policy, address)| format!("{}://{address}", policy.name))
            .collect();
        (!open.is_empty()).then(|| {
            format!(
                "other hosts can connect in plaintext, without authentication, to {}",
                open.join(", ")
            )
        })
    }

    pub(super) fn check_security(&self) -> Result<(), String> {
        let (given, policies) = (&self.given, self.policies());
        policies
            .iter()
            .try_for_each(|(policy, address)| check_listener(given, policy, *address))?;
        let is_unknown =
            |name: &str| name != CONTROLLER && policies.iter().all(|(policy, _)| policy.name != name);
        if let Some(key) = given
            .keys()
            .find(|key| split_override(key).is_some_and(|(name, _)| is_unknown(&canonical(name))))
        {
            return Err(format!("{key} names a listener that is not in listeners"));
        }
        // A misspelt name would leave its port open. Kafka's default entries map each protocol to itself.
        let mapped = given
            .get(MAP)
            .and_then(|text| protocol_map(text).ok())
            .unwrap_or_default();
        if let Some((name, _)) = mapped.iter().find(|(name, protocol)| {
            protocol.is_secured()
                && name != KAFKA
                && SecurityProtocol::named(name).is_err()
                && is_unknown(name)
        }) {
            return Err(format!(
                "{MAP} has {name}, which is not a listener; check its spelling"
            ));
        }
        if given.contains_key("sasl.bootstrap.username") != given.contains_key("sasl.bootstrap.password") {
            return Err(
                "sasl.bootstrap.username and sasl.bootstrap.password must be set together".to_owned(),
            );
        }
        if self.is_clustered() { check_cluster(given).map_err(str::to_owned) } else { Ok(()) }
    }
}

fn check_listener(given: &Settings, policy: &Policy, address: SocketAddr) -> Result<(), String> {
    let (Policy { name, protocol, .. }, has) = (policy, |key| policy.ssl.contains_key(key));
    Err(if protocol_of(given, name).is_none() {
        format!(
            "listeners has {name}, which is not NATIVE, KAFKA, ADMIN or CONTROLLER; for a further Kafka listener add {name}:SSL or {name}:PLAINTEXT to {MAP}"
        )
    } else if protocol.sasl
        && !protocol.tls
        && !address.ip().is_loopback()
        && !given
            .get("sasl.plaintext.allowed.listeners")
            .is_some_and(|names| list(names).any(|other| canonical(other) == *name))
    {
        format!(
            "SASL_PLAINTEXT on listener {name} would expose passwords and sessions; use SASL_SSL, or on a trusted network add {name} to sasl.plaintext.allowed.listeners"
        )
    } else if let Some(Err(missing)) = policy.tokens() {
        format!("listener {name} has OAUTHBEARER and needs {missing}")
    } else if protocol.tls && !has("ssl.keystore.location") && !has("ssl.certificate.location") {
        format!(
            "listener {name} uses SSL and needs ssl.keystore.location, or ssl.certificate.location and ssl.key.location"
        )
    } else if protocol.tls && policy.client_auth != ClientAuth::None && !has("ssl.truststore.location") {
        format!("listener {name} verifies client certificates and needs ssl.truststore.location")
    } else {
        return Ok(());
    })
}

fn check_cluster(given: &Settings) -> Result<(), &'static str> {
    let between = [NATIVE, CONTROLLER].map(|name| Policy::of(given, name));
    if brokers_use_tls(given) && !between.iter().all(|policy| policy.protocol.tls) {
        return Err(
            "TLS between brokers needs it on both NATIVE and CONTROLLER in listener.security.protocol.map",
        );
    }
    if !brokers_use_tls(given)
        && !between
            .iter()
            .all(|policy| policy.takes_plaintext() && !policy.needs_login(false))
    {
        return Err(
            "brokers connect in plaintext, which NATIVE or CONTROLLER refuses; use SSL on both and remove security.inter.broker.protocol, or set plaintext.allowed.listeners",
        );
    }
    if has_authorizer(given) && between.iter().any(Policy::takes_plaintext) {
        return Err(
            "in a cluster the authorizer needs TLS, and no plaintext, on NATIVE and CONTROLLER; otherwise anybody could act as a broker",
        );
    }
    Ok(())
}
