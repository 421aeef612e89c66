//! The table of a node's settings: name, meaning, how its text is read.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::{Cores, Draft, HostPort, MetadataChoice, topic};
use crate::metadata::etcd::CompactionMode;

/// One setting of a node.
#[derive(Debug)]
pub struct Key {
    /// Kafka's name where Kafka has the setting.
    pub name: &'static str,
    /// Meaning and unit, one line.
    pub doc: &'static str,
    /// Reads the text into the draft; the error says what is allowed.
    pub(super) set: fn(&mut Draft, &str) -> Result<(), String>,
}

macro_rules! keys {
    ($($name:literal, $doc:literal, $set:expr;)*) => {
        /// Every setting of a node.
        pub const KEYS: &[Key] = &[$(Key { name: $name, doc: $doc, set: $set }),*];
    };
}

keys! {
    "node.id", "Number of this node in its cluster.",
        |d, v| put(&mut d.config.node_id, number(v, 0, i32::MAX as u64)? as u32);
    "log.dirs", "The data directory.",
        |d, v| put(&mut d.data_dir, Some(directory(v)?));
    "log.journal.dir", "Directory of the journal, usually on a faster device. A start moves the journal there and links to it. Default: where it is.",
        |_, v| directory(v).map(drop);
    "shard.cores", "Cores that carry shards: a count (4) or a list (0,2-5 or 3-3). Default: as many as the CPU quota and the memory limit allow.",
        |d, v| put(&mut d.config.cores, cores(v)?);
    "listeners", "Addresses to listen on: NATIVE://HOST:PORT,KAFKA://HOST:PORT,ADMIN://HOST:PORT,CONTROLLER://HOST:PORT. KAFKA://off serves no Kafka clients. The last is for brokers of the same cluster.",
        set_listeners;
    "advertised.listeners", "Addresses others are told to dial: NATIVE://HOST:PORT,KAFKA://HOST:PORT,CONTROLLER://HOST:PORT.",
        set_advertised;
    "metadata.store", "Where cluster metadata live: embedded, for a node that is its own, or etcd://HOST:PORT[,HOST:PORT][/PREFIX].",
        |d, v| put(&mut d.config.metadata, metadata(v)?);
    "etcd.username", "User of etcd.",
        |d, v| put(&mut d.etcd_user.name, v.to_owned());
    "etcd.password", "Password of this user; rather in the file or the environment than on the command line.",
        |d, v| put(&mut d.etcd_user.password, v.to_owned());
    "etcd.ssl.ca", "PEM file with the certificates that vouch for etcd; with it the connection is encrypted.",
        |d, v| put(&mut d.etcd_tls[0], Some(PathBuf::from(v)));
    "etcd.ssl.certificate", "PEM file with our certificate, where etcd asks for one.",
        |d, v| put(&mut d.etcd_tls[1], Some(PathBuf::from(v)));
    "etcd.ssl.key", "PEM file with its key.",
        |d, v| put(&mut d.etcd_tls[2], Some(PathBuf::from(v)));
    "etcd.compaction", "Whether the controller discards etcd's history, that of its other users too: auto (only if etcd holds no other keys), always, never.",
        |_, v| v.parse::<CompactionMode>().map(drop);
    "broker.session.timeout.ms", "A broker that the controller does not hear of for so long is gone. The same on all brokers.",
        |d, v| put(&mut d.config.cluster.session_ms, number(v, 1_000, 60_000)?);
    "unclean.recovery.wait.ms", "With durability=memory: when all who were in sync started anew, the replica with most leads, once all are back or after this time. Also caps the wait for missing replicas (three session timeouts) before the logs of crashed ones are compared.",
        |d, v| put(&mut d.config.cluster.recovery_wait_ms, number(v, 0, 86_400_000)?);
    "broker.rack", "Where this broker stands: replicas of a partition go to different racks.",
        |d, v| put(&mut d.config.cluster.rack, v.to_owned());
    "default.replication.factor", "Replicas of a topic created without a number; 0 is three, or as many as there are brokers.",
        |d, v| put(&mut d.config.cluster.replication_factor, number(v, 0, 100)? as u16);
    "delete.topic.enable", "Whether topics of a cluster can be deleted.",
        |d, v| put(&mut d.config.cluster.deletion, truth(v)?);
    "auto.leader.rebalance.enable", "Whether preferred leaders get their partitions back by themselves.",
        |d, v| put(&mut d.config.cluster.rebalance, truth(v)?);
    "leader.imbalance.check.interval.seconds", "They have to be in sync for so long before.",
        |d, v| put(&mut d.config.cluster.rebalance_s, number(v, 1, 1_000_000)?);
    "controlled.shutdown.enable", "Whether other brokers take over before this one stops.",
        |d, v| put(&mut d.config.cluster.polite, truth(v)?);
    "auto.create.topics.enable", "Whether a topic that a Kafka client asks for is made when there is none.",
        |d, v| put(&mut d.config.creates_topics, truth(v)?);
    "num.partitions", "Partitions of a topic created without a count.",
        |d, v| put(&mut d.config.num_partitions, number(v, 1, 1_000_000)? as u32);
    "max.partitions.per.topic", "Most partitions one topic may have.",
        |d, v| put(&mut d.config.max_partitions_per_topic, number(v, 1, 1_000_000)? as u32);
    "log.segment.bytes", "Default of segment.bytes.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "segment.bytes", v);
    "log.roll.ms", "Default of segment.ms.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "segment.ms", v);
    "log.roll.hours", "Default of segment.ms, in hours.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "segment.ms", &times(v, 3_600_000)?);
    "log.retention.bytes", "Default of retention.bytes, per partition; -1 is unlimited.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "retention.bytes", v);
    "log.retention.ms", "Default of retention.ms; -1 is unlimited.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "retention.ms", v);
    "log.retention.minutes", "Default of retention.ms, in minutes.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "retention.ms", &times(v, 60_000)?);
    "log.retention.hours", "Default of retention.ms, in hours.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "retention.ms", &times(v, 3_600_000)?);
    "message.max.bytes", "Default of max.message.bytes: the largest record batch.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "max.message.bytes", v);
    "min.insync.replicas", "Default of the topic setting.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "min.insync.replicas", v);
    "log.validate.compressed.batches", "Whether compressed batches are decompressed to check their records; false trusts their headers. Default: true.",
        |_, v| truth(v).map(drop);
    "producer.id.expiration.ms", "A partition forgets an idempotent producer that has been silent for this long. Default: one day.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "max.producers.per.partition", "A partition that knows this many idempotent producers refuses new ones. Default: 1000000.",
        |_, v| number(v, 1, 10_000_000).map(drop);
    "log.message.timestamp.type", "Default of message.timestamp.type.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "message.timestamp.type", v);
    "log.message.timestamp.before.max.ms", "Default of message.timestamp.before.max.ms: records that are older by more are refused.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "message.timestamp.before.max.ms", v);
    "log.message.timestamp.after.max.ms", "Default of message.timestamp.after.max.ms: records from further in the future are refused.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "message.timestamp.after.max.ms", v);
    "unclean.leader.election.enable", "Default of the topic setting: whether a replica that lacks records may lead when none that has them comes back.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "unclean.leader.election.enable", v);
    "log.durability", "Default of durability: sync, or memory (acknowledged before it is synced).",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "durability", v);
    "log.journal.bytes", "Journal of one shard, in bytes. Default: 1 GiB, or half of log.memory.bytes where that is less, less on a small disk, but at least 64 MiB.",
        |d, v| put(&mut d.config.journal_bytes, Some(number(v, 4 << 20, 1 << 40)?));
    "log.memory.bytes", "Memory of one shard for records not yet in segments and for recent ones. Default: 1 GiB, and a quarter more in bursts; all shards take at most half of the memory limit.",
        |d, v| put(&mut d.config.memory_bytes, Some(number(v, 1 << 20, 1 << 40)?));
    "log.burst.bytes", "Bytes of large batches that take the journal before load counts as lasting. Default: chosen by the engine.",
        |d, v| put(&mut d.config.burst_bytes, Some(number(v, 0, 1 << 40)?));
    "log.extent.bytes", "While load lasts, batches of this size and more go straight to their segments.",
        |d, v| put(&mut d.config.extent_bytes, number(v, 0, 1 << 30)? as usize);
    "log.linger.us", "How long a journal frame may wait for company, in microseconds.",
        |d, v| put(&mut d.config.linger_us, number(v, 0, 1_000_000)?);
    "log.stall.limit.ms", "A disk that hangs for longer makes its shard refuse new records, retriably, until it answers; 0 is never.",
        |d, v| put(&mut d.config.stall_limit_ms, number(v, 0, 86_400_000)?);
    "log.scrub.bytes.per.second", "Bytes of segments that all shards together read again per second, to find rot; 0 is off.",
        |d, v| put(&mut d.config.scrub_bytes_per_second, number(v, 0, 1 << 40)?);
    "log.scrub.interval.ms", "A round of that over all partitions begins at most so often.",
        |d, v| put(&mut d.config.scrub_interval_ms, number(v, 1, i64::MAX as u64)?);
    "file.delete.delay.ms", "Time between a deletion and the removal of its files.",
        |d, v| put(&mut d.config.delete_delay_ms, number(v, 0, i64::MAX as u64)?);
    "leader.epoch.checkpoint.max.entries", "Leader epochs kept per partition in memory.",
        |d, v| put(&mut d.config.epoch_entries, number(v, 2, 10_000)? as usize);
    "max.connections", "Connections of the process.",
        |d, v| put(&mut d.config.limits.max_connections, number(v, 1, 10_000_000)? as usize);
    "socket.request.max.bytes", "Largest request frame.",
        |d, v| put(&mut d.config.limits.max_request_bytes, number(v, 4096, 1 << 30)? as usize);
    "connections.max.idle.ms", "Idle connections are closed after this.",
        |d, v| put(&mut d.config.limits.idle_ms, number(v, 1, i64::MAX as u64)?);
    "handshake.timeout.ms", "Time a new connection has for its Hello.",
        |d, v| put(&mut d.config.limits.handshake_ms, number(v, 1, i64::MAX as u64)?);
    "max.in.flight.requests.per.connection", "Requests of one connection worked on at once.",
        |d, v| put(&mut d.config.limits.max_in_flight, number(v, 1, 100_000)? as usize);
    "max.in.flight.bytes.per.connection", "Bytes of requests and unsent answers of one connection.",
        |d, v| put(&mut d.config.limits.max_connection_bytes, number(v, 4096, 1 << 40)? as usize);
    "queued.max.request.bytes", "Bytes of requests and unsent answers of one shard.",
        |d, v| put(&mut d.config.limits.max_shard_bytes, number(v, 4096, 1 << 40)? as usize);
    "queued.max.fetches", "Fetches that wait for records at one shard; beyond it the wait that ends next is cut short.",
        |d, v| put(&mut d.config.limits.max_fetches, number(v, 1, 100_000_000)? as usize);
    "queued.max.requests", "Other requests in work at one shard; beyond it clients are not read from.",
        |d, v| put(&mut d.config.limits.max_requests, number(v, 100, 100_000_000)? as usize);
    "forward.max.bytes", "Bytes of requests on their way from one shard to one other.",
        |d, v| put(&mut d.config.limits.max_forward_bytes, number(v, 4096, 1 << 40)? as usize);
    "fetch.max.wait.limit.ms", "Longest a fetch may be parked.",
        |d, v| put(&mut d.config.limits.max_fetch_wait_ms, number(v, 1, 86_400_000)?);
    "replica.lag.time.max.ms", "A follower that has lacked records for so long leaves the in-sync set.",
        |d, v| put(&mut d.config.limits.replica_lag_ms, number(v, 100, 86_400_000)?);
    "num.replica.fetchers", "Connections from each shard to each shard of another node that leads partitions of it.",
        |d, v| put(&mut d.config.limits.replica_fetchers, number(v, 1, 64)? as u16);
    "leader.replication.throttled.rate", "Bytes per second that this node sends to replicas outside the in-sync sets, shared by the shards that have any; 0 is unlimited.",
        |d, v| put(&mut d.config.limits.catch_up_rate, number(v, 0, 1 << 40)?);
    "fetch.max.bytes", "Most bytes one fetch is answered with.",
        |d, v| put(&mut d.config.limits.max_fetch_bytes, number(v, 1024, 1 << 30)? as usize);
    "request.timeout.limit.ms", "Longest a produce may wait for its acknowledgement, and a Kafka client for administration.",
        |d, v| put(&mut d.config.limits.max_request_timeout_ms, number(v, 1, 86_400_000)?);
}

/// Stores a value; the last step of every setting.
pub(super) fn put<T>(slot: &mut T, value: T) -> Result<(), String> {
    *slot = value;
    Ok(())
}

/// Reads a whole number within `least..=most`.
pub(super) fn number(text: &str, least: u64, most: u64) -> Result<u64, String> {
    let value = u64::from_str(text).map_err(|_| "expected a whole number".to_owned())?;
    if (least..=most).contains(&value) {
        Ok(value)
    } else {
        Err(format!("expected a number between {least} and {most}"))
    }
}

/// A count of a larger unit as text in the smaller one; -1 stays -1.
fn times(text: &str, factor: i64) -> Result<String, String> {
    let value = i64::from_str(text).map_err(|_| "expected a whole number".to_owned())?;
    if value == -1 {
        return Ok("-1".to_owned());
    }
    let scaled = value.checked_mul(factor).ok_or("the number is too large")?;
    Ok(scaled.to_string())
}

impl super::Config {
    /// `log.journal.dir`.
    pub(crate) fn journal_dir(&self) -> Option<&Path> {
        self.given.get("log.journal.dir").map(Path::new)
    }
}

fn directory(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() || text.contains(',') {
        return Err("expected one directory; several are not supported".to_owned());
    }
    Ok(PathBuf::from(text))
}

fn metadata(text: &str) -> Result<MetadataChoice, String> {
    match text {
        "embedded" => Ok(MetadataChoice::Embedded),
        _ => match text.parse() {
            Ok(etcd) => Ok(MetadataChoice::Etcd(etcd)),
            Err(error) => Err(format!("expected 'embedded' or the address of etcd: {error}")),
        },
    }
}

pub(super) fn truth(text: &str) -> Result<bool, String> {
    text.to_ascii_lowercase()
        .parse()
        .map_err(|_| "expected true or false".to_owned())
}

fn cores(text: &str) -> Result<Cores, String> {
    const MOST: u64 = 1023;
    if !text.contains([',', '-']) {
        return match number(text, 0, MOST)? {
            0 => Err("expected at least 1 core".to_owned()),
            count => Ok(Cores::Count(count as u16)),
        };
    }
    let mut list = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (number(first.trim(), 0, MOST)?, number(last.trim(), 0, MOST)?);
        if first > last {
            return Err(format!("'{part}' is not a range of cores"));
        }
        list.extend((first..=last).map(|core| core as u16));
    }
    let mut sorted = list.clone();
    sorted.sort_unstable();
    sorted.dedup();
    match list.len() {
        0 => Err("expected at least 1 core".to_owned()),
        n if n != sorted.len() => Err("a core is named twice".to_owned()),
        _ => Ok(Cores::List(list)),
    }
}

fn named_addresses(text: &str) -> Result<Vec<(String, &str)>, String> {
    text.split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(|part| {
            let (name, address) = part
                .split_once("://")
                .ok_or_else(|| format!("'{part}' is not NAME://HOST:PORT"))?;
            Ok((name.to_ascii_uppercase(), address))
        })
        .collect()
}

/// An address to listen on; names are not resolved here, but for `localhost`.
fn socket_address(text: &str) -> Result<SocketAddr, String> {
    let numeric = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    numeric
        .parse()
        .map_err(|_| format!("'{text}' is not HOST:PORT with an IP address or localhost"))
}

fn set_listeners(draft: &mut Draft, text: &str) -> Result<(), String> {
    let listeners = named_addresses(text)?;
    let mut seen = BTreeSet::new();
    if let Some((twice, _)) = listeners.iter().find(|(name, _)| !seen.insert(name.clone())) {
        return Err(format!("there can be one {twice} listener, not several"));
    }
    for (name, address) in listeners {
        if name == "KAFKA" && address == "off" {
            draft.config.kafka = None;
            continue;
        }
        let address = socket_address(address)?;
        match name.as_str() {
            "KAFKA" => draft.config.kafka = Some(address),
            "NATIVE" => draft.config.native = address,
            "ADMIN" => draft.config.admin = address,
            "CONTROLLER" => draft.config.cluster.control = address,
            _ => {
                return Err(format!(
                    "listener '{name}' is unknown; NATIVE, KAFKA, ADMIN and CONTROLLER are served"
                ));
            }
        }
    }
    Ok(())
}

fn set_advertised(draft: &mut Draft, text: &str) -> Result<(), String> {
    for (name, address) in named_addresses(text)? {
        let address = host_port(address)?;
        match name.as_str() {
            "NATIVE" => draft.config.advertised_native = Some(address),
            "KAFKA" => draft.config.advertised_kafka = Some(address),
            "CONTROLLER" => draft.config.cluster.advertised_control = Some(address),
            _ => {
                return Err(format!(
                    "listener '{name}' is unknown; NATIVE, KAFKA and CONTROLLER can be advertised"
                ));
            }
        }
    }
    Ok(())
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
