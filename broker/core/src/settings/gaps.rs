//! Refuses settings that secure one way to the records, and leave another open by omission.
//!
//! A listener does not inherit another's protocol, because that would change it without a rolling move.

use std::net::SocketAddr;

use ringfence_protocol::connection::is_loopback;
use ringfence_protocol::connection::security::NONE;

use super::listeners::{CONTROLLER, KAFKA, NATIVE};
use super::security::{CLUSTER_NAME, MAP, Policy, has_authorizer, map_with, own_key, states_protocol};
use super::{Config, MetadataChoice};

/// `is_kafka_plaintext`: `listeners` calls the default listener PLAINTEXT, which states its protocol.
pub(super) fn check(config: &Config, is_kafka_plaintext: bool) -> Result<(), String> {
    let policies = config.policies();
    let gaps = [
        unstated_protocols(config, &policies, is_kafka_plaintext),
        anonymous_tls(config, &policies),
        unnamed_cluster(config),
        plaintext_etcd(config, &policies),
    ];
    match gaps.into_iter().flatten().collect::<Vec<_>>() {
        gaps if gaps.is_empty() => Ok(()),
        gaps => Err(gaps.join(". Also, ")),
    }
}

fn find(policies: &[(Policy, SocketAddr)], test: impl Fn(&Policy) -> bool) -> Option<&Policy> {
    policies.iter().map(|(policy, _)| policy).find(|it| test(it))
}

fn authenticates_clients(policy: &Policy) -> bool {
    policy.name != CONTROLLER && policy.authenticates()
}

/// Encryption alone gains nothing on loopback.
fn unstated_protocols(
    config: &Config,
    policies: &[(Policy, SocketAddr)],
    is_kafka_plaintext: bool,
) -> Option<String> {
    let guarded = find(policies, Policy::authenticates);
    let secured = guarded.or_else(|| find(policies, |it| it.protocol.tls))?;
    let is_stated =
        |name: &str| states_protocol(&config.given, name) || (name == KAFKA && is_kafka_plaintext);
    let open = policies
        .iter()
        .filter(|(policy, address)| {
            !is_stated(&policy.name) && (guarded.is_some() || !address.ip().is_loopback())
        })
        .map(|(policy, _)| policy.name.as_str());
    let open = Vec::from_iter(open);
    let entry = |name: &&str| match *name {
        CONTROLLER => format!("{name}:SSL"),
        // Brokers prove who they are by certificates only.
        NATIVE if config.is_clustered() && secured.protocol.sasl => format!("{name}:SASL_SSL"),
        _ => format!("{name}:{}", secured.protocol),
    };
    (!open.is_empty()).then(|| {
        format!(
            "listener {} is secured, but anybody could use {} in plaintext; set {MAP}={}, with PLAINTEXT for a listener that is meant to be open",
            secured.name,
            open.join(", "),
            map_with(&config.given, open.iter().map(entry))
        )
    })
}

/// `SSL` looks secured, but asks for no certificate by default.
fn anonymous_tls(config: &Config, policies: &[(Policy, SocketAddr)]) -> Option<String> {
    let guarded = find(policies, authenticates_clients)?;
    let key = |policy: &Policy| own_key(&policy.name, "ssl.client.auth");
    let open = policies.iter().map(|(policy, _)| policy).filter(|policy| {
        policy.protocol.tls && !policy.authenticates() && !config.given.contains_key(&key(policy))
    });
    let (names, lines): (Vec<_>, Vec<_>) = open
        .map(|policy| (policy.name.as_str(), format!("{}=required", key(policy))))
        .unzip();
    (!names.is_empty()).then(|| {
        format!(
            "clients must authenticate on {}, but need no certificate on {}; use SASL_SSL there, or set {}, with none or requested for a listener that is meant to be open",
            guarded.name,
            names.join(", "),
            lines.join(" and ")
        )
    })
}

fn unnamed_cluster(config: &Config) -> Option<String> {
    let has_tls = config.is_clustered() && Policy::of(&config.given, NATIVE).protocol.tls;
    (has_tls && !config.given.contains_key(CLUSTER_NAME)).then(|| {
        format!(
            "a broker of any cluster with the same CA would have every right here; set {CLUSTER_NAME}=NAME, with URI:urn:ringfence:broker:NAME:{} in this broker's certificate, or {CLUSTER_NAME}={NONE} if the CA serves this cluster alone",
            config.node_id
        )
    })
}

fn plaintext_etcd(config: &Config, policies: &[(Policy, SocketAddr)]) -> Option<String> {
    let MetadataChoice::Etcd(etcd) = &config.metadata else {
        return None;
    };
    let remote = etcd.endpoints.iter().find(|endpoint| !is_loopback(endpoint))?;
    let has_secrets = etcd.user.is_some()
        || has_authorizer(&config.given)
        || find(policies, authenticates_clients).is_some();
    (has_secrets && etcd.tls.is_none() && !config.allows_plaintext_etcd).then(|| {
        format!(
            "the network could read and change credentials and ACLs on their way to etcd at {remote}; set etcd.ssl.ca, or on a trusted network etcd.plaintext.allowed=true"
        )
    })
}
