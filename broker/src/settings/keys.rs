//! The table of a node's settings: name, description and parser.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::listeners::{set_advertised, set_listeners};
use super::{Cores, Draft, MetadataChoice, compaction, security, topic};
use crate::core::security::sasl::Mechanism;
use crate::server::store::etcd::CompactionMode;

/// One setting of a node.
#[derive(Debug)]
pub struct Key {
    /// Kafka's name where Kafka has the setting.
    pub name: &'static str,
    /// Meaning and unit, one line.
    pub doc: &'static str,
    /// Parses a value into the draft; the error states the allowed values.
    pub(super) set: fn(&mut Draft, &str) -> Result<(), String>,
}

macro_rules! keys {
    ($($name:literal, $doc:literal, $set:expr;)*) => {
        /// Every setting of a node.
        pub const KEYS: &[Key] = &[$(Key { name: $name, doc: $doc, set: $set }),*];
    };
}

keys! {
    "node.id", "Id of this broker, unique in its cluster.",
        |d, v| put(&mut d.config.node_id, number(v, 0, i32::MAX as u64)? as u32);
    "log.dirs", "The data directory. Required.",
        |d, v| put(&mut d.data_dir, Some(directory(v)?));
    "log.journal.dir", "Directory for the journal, usually on a faster device. An existing journal is moved there at startup. Default: its current location.",
        |_, v| directory(v).map(drop);
    "shard.cores", "Cores that run a shard each: a count (4) or a list (0,2-5 or 3-3). Default: as many as the CPU quota and the memory limit allow.",
        |d, v| put(&mut d.config.cores, cores(v)?);
    "listeners", "Listen addresses, as comma-separated NAME://HOST:PORT with the names NATIVE, KAFKA (or PLAINTEXT), ADMIN and CONTROLLER. KAFKA://off disables the Kafka listener; other names are further Kafka listeners.",
        set_listeners;
    "default.listeners", "Listen addresses if neither the file nor the environment sets listeners; the container image sets it. Once a listener is secured, its plaintext entries are left out.",
        |_, v| set_listeners(&mut Draft::default(), v);
    "advertised.listeners", "Addresses given to clients and other brokers, in the same form, for all listeners but ADMIN. Default: the listen addresses.",
        set_advertised;
    "listener.security.protocol.map", "Protocol of each listener, as comma-separated NAME:PROTOCOL with PLAINTEXT (the default), SSL, SASL_SSL or SASL_PLAINTEXT.",
        |_, v| security::protocol_map(v).map(drop);
    "plaintext.allowed.listeners", "TLS listeners that also take unauthenticated plaintext, while a cluster moves to TLS.",
        |_, v| non_empty(v);
    "security.inter.broker.protocol", "How this broker connects to the others: PLAINTEXT or SSL. Default: SSL if the NATIVE listener has it.",
        |_, v| security::one_of(v, &["PLAINTEXT", "SSL"]);
    "security.cluster.name", "With it, only a certificate with the name urn:ringfence:broker:NAME:ID is a broker's. Set it if clusters share a CA.",
        |_, v| security::cluster_name(v);
    "admin.allowed.hosts", "Further host names under which the console's API serves anonymous plaintext requests, separated by commas; * allows any.",
        |_, _| Ok(());
    "ssl.keystore.type", "Only PEM is supported.",
        |_, v| security::pem_only(v);
    "ssl.keystore.location", "PEM file with the certificate chain and its unencrypted key.",
        |_, v| non_empty(v);
    "ssl.certificate.location", "PEM file with the certificate chain, instead of the keystore.",
        |_, v| non_empty(v);
    "ssl.key.location", "PEM file with the key of that certificate.",
        |_, v| non_empty(v);
    "ssl.truststore.type", "Only PEM is supported.",
        |_, v| security::pem_only(v);
    "ssl.truststore.location", "PEM file with the CAs of clients and other brokers. An entry that is not a CA admits only its own holder.",
        |_, v| non_empty(v);
    "ssl.crl.location", "PEM file with revocation lists for the certificates of clients and other brokers; the newest of each CA counts.",
        |_, v| non_empty(v);
    "ssl.client.auth", "Whether SSL listeners ask for a client certificate: none, requested or required.",
        |_, v| security::one_of(v, &["none", "requested", "required"]);
    "ssl.enabled.protocols", "TLS versions.",
        |_, v| security::list(v).try_for_each(|name| security::one_of(name, &["TLSv1.2", "TLSv1.3"]));
    "sasl.enabled.mechanisms", "Mechanisms of SASL listeners.",
        |_, v| security::list(v).try_for_each(|name| Mechanism::named(name).map(drop));
    "sasl.bootstrap.username", "A user that is created at startup if there is none. List it in super.users.",
        |_, v| non_empty(v);
    "sasl.bootstrap.password", "Its password. Set it in the file or the environment, not on the command line.",
        |_, v| non_empty(v).and(security::password(v));
    "authorizer.class.name", "StandardAuthorizer enforces ACLs.",
        |_, v| security::authorizer(v);
    "super.users", "Principals that are allowed everything, as User:NAME, separated by semicolons.",
        |_, v| security::principals(v);
    "allow.everyone.if.no.acl.found", "Whether a resource without any ACL is open to all.",
        |_, v| truth(v).map(drop);
    "max.connections.per.ip", "Maximum connections from one address. Default: half of max.connections, except from 127.0.0.1 and ::1.",
        |_, v| number(v, 0, i32::MAX as u64).map(drop);
    "max.connections.per.ip.overrides", "Other maxima, as comma-separated IP:COUNT.",
        |_, v| security::address_limits(v).map(drop);
    "max.handshakes.per.ip", "TLS handshakes, and password checks, of one address that may wait for a worker thread; further connections are closed.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "metadata.store", "Metadata store: embedded for a single node, or etcd://HOST:PORT[,HOST:PORT][/PREFIX] for a cluster.",
        |d, v| put(&mut d.config.metadata, metadata(v)?);
    "etcd.username", "User name for etcd.",
        |d, v| put(&mut d.etcd_user.name, v.to_owned());
    "etcd.password", "Password for etcd. Set it in the file or the environment, not on the command line.",
        |d, v| security::password(v).and(put(&mut d.etcd_user.password, v.to_owned()));
    "etcd.ssl.ca", "PEM file with the CA certificates for etcd; enables TLS.",
        |d, v| put(&mut d.etcd_tls[0], Some(PathBuf::from(v)));
    "etcd.ssl.certificate", "PEM file with the client certificate for etcd.",
        |d, v| put(&mut d.etcd_tls[1], Some(PathBuf::from(v)));
    "etcd.ssl.key", "PEM file with the key of the client certificate.",
        |d, v| put(&mut d.etcd_tls[2], Some(PathBuf::from(v)));
    "etcd.compaction", "Whether the controller compacts etcd's history, which affects all its users: auto (only if etcd holds no other keys), always or never.",
        |_, v| v.parse::<CompactionMode>().map(drop);
    "broker.session.timeout.ms", "Time without a heartbeat after which the controller declares a broker dead. Use the same value on all brokers.",
        |d, v| put(&mut d.config.cluster.session_ms, number(v, 1_000, 60_000)?);
    "unclean.recovery.wait.ms", "With durability=memory, after all ISR members restarted: how long to wait for all replicas before electing the longest log. Also caps the wait for missing replicas (three session timeouts) after a crash.",
        |d, v| put(&mut d.config.cluster.recovery_wait_ms, number(v, 0, 86_400_000)?);
    "broker.rack", "Rack of this broker. Replicas of a partition are spread over racks.",
        |d, v| put(&mut d.config.cluster.rack, v.to_owned());
    "default.replication.factor", "Default replication factor; 0 means three, of which those that lack a broker are added when it joins.",
        |d, v| put(&mut d.config.cluster.replication_factor, number(v, 0, 100)? as u16);
    "delete.topic.enable", "Whether topics of a cluster can be deleted.",
        |d, v| put(&mut d.config.cluster.deletion, truth(v)?);
    "auto.leader.rebalance.enable", "Whether leadership returns to preferred replicas automatically.",
        |d, v| put(&mut d.config.cluster.rebalance, truth(v)?);
    "leader.imbalance.check.interval.seconds", "How long a preferred replica must be in the ISR before leadership returns to it.",
        |d, v| put(&mut d.config.cluster.rebalance_s, number(v, 1, 1_000_000)?);
    "controlled.shutdown.enable", "Whether the broker hands over leadership before it stops.",
        |d, v| put(&mut d.config.cluster.polite, truth(v)?);
    "auto.create.topics.enable", "Whether a missing topic is created when a Kafka client requests its metadata.",
        |d, v| put(&mut d.config.creates_topics, truth(v)?);
    "num.partitions", "Default number of partitions of a new topic.",
        |d, v| put(&mut d.config.num_partitions, number(v, 1, 1_000_000)? as u32);
    "max.partitions.per.topic", "Maximum number of partitions of a topic.",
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
    "log.retention.check.interval.ms", "How often retention and the cleaner look at each partition; at least every 5 s.",
        |_, v| number(v, 1, i64::MAX as u64).map(drop);
    "log.cleaner.min.cleanable.ratio", "Default of min.cleanable.dirty.ratio.",
        |_, v| compaction::check(compaction::DIRTY_RATIO, v);
    "log.cleaner.min.compaction.lag.ms", "Default of min.compaction.lag.ms.",
        |_, v| compaction::check(compaction::MIN_LAG, v);
    "log.cleaner.max.compaction.lag.ms", "Default of max.compaction.lag.ms.",
        |_, v| compaction::check(compaction::MAX_LAG, v);
    "log.cleaner.delete.retention.ms", "Default of delete.retention.ms.",
        |_, v| compaction::check(compaction::DELETE_RETENTION, v);
    "log.cleaner.dedupe.buffer.size", "Memory for the cleaner's keys, over all shards. Default: an eighth of each shard's memory, up to 128 MiB.",
        |_, v| number(v, 1, i64::MAX as u64).map(drop);
    "message.max.bytes", "Default of max.message.bytes: the largest record batch.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "max.message.bytes", v);
    "min.insync.replicas", "Default of the topic setting.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "min.insync.replicas", v);
    "log.validate.compressed.batches", "Whether compressed batches are decompressed to check their records; false trusts their headers.",
        |_, v| truth(v).map(drop);
    "producer.id.expiration.ms", "Time without a write after which a partition forgets an idempotent producer.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "max.producers.per.partition", "Maximum idempotent producers per partition; new ones are refused beyond it.",
        |_, v| number(v, 1, 10_000_000).map(drop);
    "log.message.timestamp.type", "Default of message.timestamp.type.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "message.timestamp.type", v);
    "log.message.timestamp.before.max.ms", "Default of message.timestamp.before.max.ms.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "message.timestamp.before.max.ms", v);
    "log.message.timestamp.after.max.ms", "Default of message.timestamp.after.max.ms.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "message.timestamp.after.max.ms", v);
    "unclean.leader.election.enable", "Default of the topic setting: whether a replica that lacks committed records may become leader.",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "unclean.leader.election.enable", v);
    "log.durability", "Default of durability: sync, or memory (acknowledged before it is synced).",
        |d, v| topic::set_default(&mut d.config.topic_defaults, "durability", v);
    "log.journal.bytes", "Journal size per shard. Default: 1 GiB, or half of log.memory.bytes if that is less; less on a small disk, but at least 64 MiB.",
        |d, v| put(&mut d.config.journal_bytes, Some(number(v, 4 << 20, 1 << 40)?));
    "log.memory.bytes", "Memory per shard for unwritten and recently written records. Default: 1 GiB, and a quarter more in bursts; in total at most half of the memory limit.",
        |d, v| put(&mut d.config.memory_bytes, Some(number(v, 1 << 20, 1 << 40)?));
    "log.burst.bytes", "Bytes that go through the journal before load counts as sustained. Default: derived from journal and memory size.",
        |d, v| put(&mut d.config.burst_bytes, Some(number(v, 0, 1 << 40)?));
    "log.extent.bytes", "Under sustained load, a batch of this size is always written directly to its segment, and smaller ones if a quarter of this size queues for their partition, or less where that pays on this device.",
        |d, v| put(&mut d.config.extent_bytes, number(v, 0, 1 << 30)? as usize);
    "log.io.queue.bytes", "Background I/O of all shards that may be at the device ahead of a journal write. Set it to what the device reads in half a millisecond.",
        |_, v| number(v, 64 << 10, 1 << 30).map(drop);
    "log.linger.us", "How long a journal write may wait for more batches, in microseconds.",
        |d, v| put(&mut d.config.linger_us, number(v, 0, 1_000_000)?);
    "log.stall.limit.ms", "A shard whose disk stalls for longer refuses new records with a retriable error until it recovers; 0 disables this.",
        |d, v| put(&mut d.config.stall_limit_ms, number(v, 0, 86_400_000)?);
    "log.scrub.bytes.per.second", "Read rate of the background scrub, over all shards; 0 disables it.",
        |d, v| put(&mut d.config.scrub_bytes_per_second, number(v, 0, 1 << 40)?);
    "log.scrub.interval.ms", "Minimum time between the starts of two scrub rounds.",
        |d, v| put(&mut d.config.scrub_interval_ms, number(v, 1, i64::MAX as u64)?);
    "file.delete.delay.ms", "Time between a deletion and the removal of its files.",
        |d, v| put(&mut d.config.delete_delay_ms, number(v, 0, i64::MAX as u64)?);
    "leader.epoch.checkpoint.max.entries", "Leader epochs kept per partition in memory.",
        |d, v| put(&mut d.config.epoch_entries, number(v, 2, 10_000)? as usize);
    "group.min.session.timeout.ms", "Shortest session timeout that a member of a classic group may choose.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "group.max.session.timeout.ms", "Longest session timeout that a member of a classic group may choose.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "group.initial.rebalance.delay.ms", "How long an empty classic group waits for more members before its first rebalance.",
        |_, v| number(v, 0, i32::MAX as u64).map(drop);
    "group.consumer.session.timeout.ms", "Session timeout of members with group.protocol=consumer.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "group.consumer.heartbeat.interval.ms", "Heartbeat interval of members with group.protocol=consumer.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "group.lag.interval.ms", "How often the lag of groups is measured for /metrics; 0 turns it off.",
        |_, v| number(v, 0, i32::MAX as u64).map(drop);
    "group.max.size", "Most members of one group; more are refused.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "offset.metadata.max.bytes", "Largest metadata of a committed offset.",
        |_, v| number(v, 0, i32::MAX as u64).map(drop);
    "offsets.partition.max.groups", "Most groups in each of the 50 partitions of __consumer_offsets; new groups beyond it are refused.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "offsets.retention.minutes", "How long offsets are kept once no member of their group subscribes to their topic.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "offsets.retention.check.interval.ms", "How often expired offsets and empty groups are removed.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "offsets.commit.timeout.ms", "How long a commit may wait for replication before it fails with a retriable error.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "offsets.snapshot.min.bytes", "A partition of __consumer_offsets is rewritten when it exceeds this and four times its live records.",
        |_, v| number(v, 1, i32::MAX as u64).map(drop);
    "offsets.topic.replication.factor", "Replicas of __consumer_offsets; 0 means three, or default.replication.factor if that is higher, as far as there are brokers.",
        |_, v| number(v, 0, 100).map(drop);
    "max.incremental.fetch.session.partitions", "Most partitions in the fetch sessions of one shard; beyond it consumers get full fetches.",
        |_, v| number(v, 0, i32::MAX as u64).map(drop);
    "max.connections", "Maximum connections to this broker; Kafka clients may use 7/8 of them.",
        |d, v| put(&mut d.config.limits.max_connections, number(v, 1, 10_000_000)? as usize);
    "socket.request.max.bytes", "Maximum size of a request.",
        |d, v| put(&mut d.config.limits.max_request_bytes, number(v, 4096, 1 << 30)? as usize);
    "connections.max.idle.ms", "Time after which an idle connection is closed.",
        |d, v| put(&mut d.config.limits.idle_ms, number(v, 1, i64::MAX as u64)?);
    "handshake.timeout.ms", "Time that a connection has for TLS, the native Hello and its login.",
        |d, v| put(&mut d.config.limits.handshake_ms, number(v, 1, i64::MAX as u64)?);
    "max.in.flight.requests.per.connection", "Maximum requests in flight per connection.",
        |d, v| put(&mut d.config.limits.max_in_flight, number(v, 1, 100_000)? as usize);
    "max.in.flight.bytes.per.connection", "Maximum bytes of requests and unsent responses per connection.",
        |d, v| put(&mut d.config.limits.max_connection_bytes, number(v, 4096, 1 << 40)? as usize);
    "queued.max.request.bytes", "Maximum bytes of requests and unsent responses per shard.",
        |d, v| put(&mut d.config.limits.max_shard_bytes, number(v, 4096, 1 << 40)? as usize);
    "queued.max.fetches", "Maximum parked fetches per shard; beyond it, the next to expire completes early.",
        |d, v| put(&mut d.config.limits.max_fetches, number(v, 1, 100_000_000)? as usize);
    "queued.max.requests", "Maximum other requests in flight per shard; beyond it, reading from clients pauses.",
        |d, v| put(&mut d.config.limits.max_requests, number(v, 100, 100_000_000)? as usize);
    "forward.max.bytes", "Maximum bytes of requests in flight from one shard to another.",
        |d, v| put(&mut d.config.limits.max_forward_bytes, number(v, 4096, 1 << 40)? as usize);
    "fetch.max.wait.limit.ms", "Upper limit on the wait time of a fetch.",
        |d, v| put(&mut d.config.limits.max_fetch_wait_ms, number(v, 1, 86_400_000)?);
    "replica.lag.time.max.ms", "A follower that lags for this long is removed from the ISR.",
        |d, v| put(&mut d.config.limits.replica_lag_ms, number(v, 100, 86_400_000)?);
    "num.replica.fetchers", "Connections from each follower shard to each leader shard.",
        |d, v| put(&mut d.config.limits.replica_fetchers, number(v, 1, 64)? as u16);
    "leader.replication.throttled.rate", "Bytes per second that this broker sends to replicas outside the ISR; 0 is unlimited.",
        |d, v| put(&mut d.config.limits.catch_up_rate, number(v, 0, 1 << 40)?);
    "fetch.max.bytes", "Maximum bytes in a fetch response.",
        |d, v| put(&mut d.config.limits.max_fetch_bytes, number(v, 1024, 1 << 30)? as usize);
    "request.timeout.limit.ms", "Upper limit on the timeout of produce requests and Kafka admin requests.",
        |d, v| put(&mut d.config.limits.max_request_timeout_ms, number(v, 1, 86_400_000)?);
}

/// Stores a value; the last step of every setting.
pub(super) fn put<T>(slot: &mut T, value: T) -> Result<(), String> {
    *slot = value;
    Ok(())
}

/// Reads a whole number within `min..=max`.
pub(super) fn number(text: &str, min: u64, max: u64) -> Result<u64, String> {
    let value = u64::from_str(text).map_err(|_| "expected a whole number".to_owned())?;
    if (min..=max).contains(&value) {
        Ok(value)
    } else {
        Err(format!("expected a number between {min} and {max}"))
    }
}

/// Converts a number to a smaller unit; -1 stays -1.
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

fn non_empty(text: &str) -> Result<(), String> {
    (!text.is_empty())
        .then_some(())
        .ok_or_else(|| "expected a value; leave the setting out instead".to_owned())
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
    const MAX_CORE: u64 = 1023;
    if !text.contains([',', '-']) {
        return match number(text, 0, MAX_CORE)? {
            0 => Err("expected at least 1 core".to_owned()),
            count => Ok(Cores::Count(count as u16)),
        };
    }
    let mut list = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (
            number(first.trim(), 0, MAX_CORE)?,
            number(last.trim(), 0, MAX_CORE)?,
        );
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
