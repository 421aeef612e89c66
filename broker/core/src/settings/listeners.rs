//! `listeners` and `advertised.listeners`. Later layers replace entries by name.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};

use ringfence_protocol::connection::HostPort;

use super::security::Policy;
use super::shard_aware::is_shard_aware;
use super::{Config, Draft};

pub const NATIVE: &str = "NATIVE";
pub const CONTROLLER: &str = "CONTROLLER";
pub const ADMIN: &str = "ADMIN";
pub(super) const KAFKA: &str = "KAFKA";

#[derive(Debug, Clone)]
pub struct KafkaListener {
    pub name: String,
    pub address: SocketAddr,
    pub advertised: Option<HostPort>,
    pub is_shard_aware: bool,
}

/// The Kafka listeners that the layers have named so far.
#[derive(Debug, Clone, Default)]
pub(super) struct Named {
    addresses: Vec<(String, SocketAddr)>,
    advertised: BTreeMap<String, HostPort>,
}

/// PLAINTEXT is Kafka's name of the default listener.
pub(super) fn canonical(name: &str) -> String {
    match name.trim().to_ascii_uppercase() {
        name if name == "PLAINTEXT" => KAFKA.to_owned(),
        name => name,
    }
}

fn named_addresses(text: &str) -> Result<Vec<(String, &str)>, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts
        .map(|part| {
            let (name, address) = part
                .split_once("://")
                .ok_or_else(|| format!("'{part}' is not NAME://HOST:PORT"))?;
            Ok((canonical(name), address))
        })
        .collect()
}

/// An address to listen on. No host means all interfaces, as in Kafka; of a name's addresses IPv4 is preferred.
fn socket_address(text: &str) -> Result<SocketAddr, String> {
    let complete = match text.split_once(':') {
        Some(("", port)) => format!("0.0.0.0:{port}"),
        Some(("localhost", port)) => format!("127.0.0.1:{port}"),
        _ => text.to_owned(),
    };
    let found = complete
        .to_socket_addrs()
        .ok()
        .and_then(|all| all.min_by_key(SocketAddr::is_ipv6));
    found.ok_or_else(|| format!("'{text}' is not HOST:PORT with an IP address or a name that resolves"))
}

fn host_port(text: &str) -> Result<HostPort, String> {
    let wrong = || format!("'{text}' is not HOST:PORT");
    let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(wrong)?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() || host.len() > 255 {
        return Err(wrong());
    }
    Ok(HostPort {
        host: host.to_owned(),
        port,
    })
}

pub(super) fn set_listeners(draft: &mut Draft, text: &str) -> Result<(), String> {
    let listeners = named_addresses(text)?;
    for (at, (name, address)) in listeners.iter().enumerate() {
        if listeners[..at].iter().any(|(earlier, _)| earlier == name) {
            return Err(format!(
                "there can be one {name} listener; give each its own name"
            ));
        }
        set_listener(draft, name, address)?;
    }
    Ok(())
}

fn set_listener(draft: &mut Draft, name: &str, address: &str) -> Result<(), String> {
    draft.named.addresses.retain(|(other, _)| other != name);
    match (name, address) {
        (KAFKA, "off") => draft.config.kafka = None,
        (NATIVE, _) => draft.config.native = socket_address(address)?,
        (ADMIN, _) => draft.config.admin = socket_address(address)?,
        (CONTROLLER, _) => draft.config.cluster.control = socket_address(address)?,
        _ => draft
            .named
            .addresses
            .push((name.to_owned(), socket_address(address)?)),
    }
    Ok(())
}

/// The names in a valid list.
pub(super) fn names(text: &str) -> Vec<String> {
    named_addresses(text)
        .into_iter()
        .flatten()
        .map(|(name, _)| name)
        .collect()
}

/// The hosts that the broker listens on or advertises, as they were written.
pub fn hosts(given: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    let lists = ["listeners", "advertised.listeners"].map(|key| given.get(key));
    let entries = lists
        .into_iter()
        .flatten()
        .flat_map(|text| named_addresses(text).unwrap_or_default());
    entries.filter_map(|(_, address)| Some(address.rsplit_once(':')?.0))
}

/// Adds `default.listeners`, but no plaintext listener to a broker that has a secured one.
pub(super) fn apply_defaults(draft: &mut Draft) -> Result<(), String> {
    let given = draft.config.given.clone();
    let (Some(text), Some(flags)) = (given.get("default.listeners"), draft.history.only_flags()) else {
        return Ok(());
    };
    let is_secured = |name: &String| Policy::of(&given, name).protocol.is_secured();
    let has_secured = names(text).iter().chain(&flags).any(is_secured);
    for (name, address) in named_addresses(text)? {
        if flags.contains(&name) {
            continue;
        }
        if has_secured && !is_secured(&name) {
            tracing::warn!(
                "{name}://{address} of default.listeners is left out, because it is not secured; set listeners to have it"
            );
        } else {
            set_listener(draft, &name, address)?;
        }
    }
    Ok(())
}

pub(super) fn set_advertised(draft: &mut Draft, text: &str) -> Result<(), String> {
    for (name, address) in named_addresses(text)? {
        let address = host_port(address)?;
        match &*name {
            NATIVE => draft.config.advertised_native = Some(address),
            CONTROLLER => draft.config.cluster.advertised_control = Some(address),
            _ => drop(draft.named.advertised.insert(name, address)),
        }
    }
    Ok(())
}

impl Named {
    /// [`Config`] has fields for the first Kafka listener only, so the merged lists go into its `given`.
    pub(super) fn finish(mut self, config: &mut Config) -> Result<(), String> {
        self.addresses.sort_by_key(|(name, _)| name != KAFKA);
        let first = self.addresses.first().map_or(KAFKA, |(name, _)| name);
        let is_unknown =
            |name: &&String| *name != first && self.addresses.iter().all(|(known, _)| known != *name);
        if let Some(name) = self.advertised.keys().find(is_unknown) {
            return Err(format!(
                "advertised.listeners has {name}, which is not NATIVE, CONTROLLER or a Kafka listener in listeners"
            ));
        }
        config.kafka = self
            .addresses
            .first()
            .map(|(_, address)| *address)
            .or(config.kafka);
        config.advertised_kafka = self.advertised.get(first).cloned();
        if self.addresses.iter().any(|(name, _)| name != KAFKA) {
            let listed: Vec<_> = self
                .addresses
                .iter()
                .map(|(name, at)| format!("{name}://{at}"))
                .collect();
            let advertised: Vec<_> = self
                .advertised
                .iter()
                .map(|(name, at)| format!("{name}://{at}"))
                .collect();
            config.given.insert("listeners".to_owned(), listed.join(","));
            config
                .given
                .insert("advertised.listeners".to_owned(), advertised.join(","));
        }
        Ok(())
    }
}

fn entries<'a>(given: &'a BTreeMap<String, String>, key: &str) -> impl Iterator<Item = (String, &'a str)> {
    let all = given
        .get(key)
        .and_then(|text| named_addresses(text).ok())
        .unwrap_or_default();
    all.into_iter()
        .filter(|(name, _)| ![NATIVE, CONTROLLER, ADMIN].contains(&&**name))
}

/// The listeners of a shard, by index: the native one, then Kafka's.
pub(crate) fn shard_listener_names(given: &BTreeMap<String, String>) -> Vec<String> {
    let mut kafka = entries(given, "listeners").map(|(name, _)| name);
    [
        NATIVE.to_owned(),
        kafka.next().unwrap_or_else(|| KAFKA.to_owned()),
    ]
    .into_iter()
    .chain(kafka)
    .collect()
}

/// `given` holds only one layer's list, or only the Kafka listeners. Adds those that it lacks.
fn completed<const N: usize>(given: &str, all: [(&str, Option<String>); N]) -> String {
    let listed = names(given);
    let missing = all
        .into_iter()
        .filter(|(name, _)| listed.iter().all(|it| it != name));
    let missing = missing.filter_map(|(name, address)| Some(format!("{name}://{}", address?)));
    ringfence_protocol::connection::security::list(given)
        .map(str::to_owned)
        .chain(missing)
        .collect::<Vec<_>>()
        .join(",")
}

impl Config {
    /// `listeners` as all layers have set it together.
    pub(crate) fn merged_listeners(&self) -> Option<String> {
        let (usual, first) = (Config::blank(), shard_listener_names(&self.given).remove(1));
        let changed = |own: SocketAddr, usual: SocketAddr| (own != usual).then(|| own.to_string());
        let kafka = self.kafka.map_or_else(|| "off".to_owned(), |it| it.to_string());
        let all = [
            (&*first, (self.kafka != usual.kafka).then_some(kafka)),
            (NATIVE, changed(self.native, usual.native)),
            (CONTROLLER, changed(self.cluster.control, usual.cluster.control)),
            (ADMIN, changed(self.admin, usual.admin)),
        ];
        Some(completed(self.given.get("listeners")?, all))
    }

    /// The same for `advertised.listeners`.
    pub(crate) fn merged_advertised_listeners(&self) -> Option<String> {
        let first = shard_listener_names(&self.given).remove(1);
        let all = [
            (&*first, &self.advertised_kafka),
            (NATIVE, &self.advertised_native),
            (CONTROLLER, &self.cluster.advertised_control),
        ];
        let all = all.map(|(name, address)| (name, address.as_ref().map(HostPort::to_string)));
        Some(completed(self.given.get("advertised.listeners")?, all))
    }

    pub fn kafka_listeners(&self) -> Vec<KafkaListener> {
        let Some(address) = self.kafka else {
            return Vec::new();
        };
        let first = KafkaListener {
            name: shard_listener_names(&self.given).remove(1),
            address,
            advertised: self.advertised_kafka.clone(),
            is_shard_aware: false,
        };
        let others = entries(&self.given, "listeners")
            .skip(1)
            .filter_map(|(name, address)| {
                let advertised =
                    entries(&self.given, "advertised.listeners").find(|(other, _)| *other == name);
                Some(KafkaListener {
                    is_shard_aware: is_shard_aware(&self.given, &name),
                    name,
                    address: address.parse().ok()?,
                    advertised: advertised.and_then(|(_, at)| host_port(at).ok()),
                })
            });
        std::iter::once(first).chain(others).collect()
    }
}
