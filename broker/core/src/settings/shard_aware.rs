//! `shard.aware.listeners`: Kafka listeners with a port for each shard.

use std::collections::BTreeMap;

use ringfence_protocol::connection::security::list;

use super::Config;
use super::listeners::canonical;

const KEY: &str = "shard.aware.listeners";

/// Shard `s` of a node has the broker id `node + s * SHARD_ID_STEP`.
pub(crate) const SHARD_ID_STEP: u32 = 1_000_000;

pub(super) fn is_shard_aware(given: &BTreeMap<String, String>, listener: &str) -> bool {
    given
        .get(KEY)
        .is_some_and(|names| list(names).any(|name| canonical(name) == listener))
}

/// The ports of the shards, of which the first is given.
pub fn shard_ports(listener: &str, first: u16, shards: u16) -> Result<Vec<u16>, String> {
    let ports: Option<Vec<u16>> = (0..shards).map(|shard| first.checked_add(shard)).collect();
    ports.ok_or_else(|| {
        format!("{listener} is shard-aware and needs {shards} ports from {first} on; choose a lower port")
    })
}

impl Config {
    pub(super) fn check_shard_aware(&self) -> Result<(), String> {
        let listeners = self.kafka_listeners();
        for name in self.given.get(KEY).into_iter().flat_map(|names| list(names)) {
            match listeners.iter().position(|known| known.name == canonical(name)) {
                None => {
                    return Err(format!(
                        "{KEY} has {name}, which is not a Kafka listener in listeners"
                    ));
                }
                Some(0) => {
                    return Err(format!(
                        "{KEY} has {name}, but the first Kafka listener shows admin tools the real brokers; add another one to \
                         listeners, such as SHARDS://:9100"
                    ));
                }
                Some(_) if self.node_id.0 >= SHARD_ID_STEP => {
                    return Err(format!(
                        "{KEY} needs a node.id below {SHARD_ID_STEP}, because higher ids name shards"
                    ));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}
