//! The records of the metadata store: keys, contents, encoding.
//!
//! Values are JSON with a format number, readable by people and by the next version; unknown fields are ignored.

use ringfence_engine::types::{LeaderEpoch, TopicId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{MetadataError, MetadataStore, Version};
use crate::canary::Mutant;
use crate::config::TopicConfig;

/// Partitions described by one record.
pub const CHUNK: u32 = 128;

/// Key of [`ClusterRecord`].
pub const CLUSTER: &str = "cluster";
/// Key of [`BootRecord`].
pub const BOOT: &str = "boot";
/// Key of [`CleanShutdownRecord`], in a broker's own store.
pub(super) const CLEAN_SHUTDOWN: &str = "clean-shutdown";
/// Key of [`ProducerIdRecord`].
pub const PRODUCER_IDS: &str = "producer-ids";
/// Key of who is the controller of a cluster: its own bytes, there while its lease lasts.
pub const CONTROLLER: &str = "controller";
/// Key of [`FollowedRecord`], in a broker's own store.
pub const FOLLOWED: &str = "followed";
/// Key of [`ControllerEpochRecord`].
pub const CONTROLLER_EPOCH: &str = "controller-epoch";
/// Key of [`RestoredRecord`]; there since etcd was restored for the first time.
pub const RESTORED: &str = "restored";
/// Key that every transaction of a controller writes: its version is the revision of the last one.
pub const LAST_WRITE: &str = "last-write";
/// Key of [`ThrottleRecord`]; there while a throttle is set.
pub const THROTTLE: &str = "throttle";
/// Prefix of the keys of [`TopicRecord`]s.
pub const TOPICS: &str = "topics/";
/// Prefix of the keys of [`Tombstone`]s.
pub const TOMBSTONES: &str = "tombstones/";

/// Prefix of the keys of [`BrokerRecord`]s.
pub const BROKERS: &str = "brokers/";
/// Prefix of the keys of [`PartitionChunk`]s of all topics.
pub const PARTITIONS: &str = "partitions/";

/// Key of a broker's record.
#[must_use]
pub fn broker_key(node: u32) -> String {
    format!("{BROKERS}{node}")
}

/// Key of the topic record under `name`.
#[must_use]
pub fn topic_key(name: &str) -> String {
    format!("{TOPICS}{name}")
}

/// Prefix of a topic's partition records.
#[must_use]
pub fn partitions_prefix(id: TopicId) -> String {
    format!("{PARTITIONS}{id}/")
}

/// Key of the record that describes partitions `chunk * CHUNK ..`.
#[must_use]
pub fn partitions_key(id: TopicId, chunk: u32) -> String {
    format!("{}{chunk:08}", partitions_prefix(id))
}

/// Key of a deleted topic's tombstone.
#[must_use]
pub fn tombstone_key(id: TopicId) -> String {
    format!("{TOMBSTONES}{id}")
}

/// Identity of the cluster; written once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// 32 hexadecimal digits.
    pub cluster_id: String,
    /// Milliseconds since 1970.
    pub created_ms: i64,
}

/// Starts of this node. On a single node the leader epoch of every partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootRecord {
    /// From 1; at most `i32::MAX`.
    pub starts: u32,
    /// The machine's run in which it started last, as its kernel names it.
    #[serde(default)]
    pub machine: String,
    /// It started without a clean shutdown since the cluster last verified its replicas, so they may lack acknowledged records.
    #[serde(default)]
    pub rebooted: bool,
    /// Random numbers of the last lives of a cluster's node, back to the last one that the cluster vouched for.
    #[serde(default)]
    pub lives: Vec<u64>,
}

/// Lives that are remembered when the cluster vouches for none of them.
const LIVES: usize = 1000;

impl BootRecord {
    /// A life begins; `life` is a random number, `machine` the machine's run, or empty when that is not known.
    ///
    /// What is in doubt stays so over any number of starts: *power goes everywhere; node 1 lacks record 9, starts, and is killed before it was
    /// compared with the others. It starts again in the same run of its machine, leads, and cuts them.*
    pub fn begin(&mut self, life: u64, machine: &str) {
        self.rebooted |= self.starts > 0 && (self.machine != machine || machine.is_empty());
        machine.clone_into(&mut self.machine);
        self.lives.drain(..self.lives.len().saturating_sub(LIVES));
        self.lives.push(life);
        self.starts += 1;
    }

    /// Like [`BootRecord::begin`], given whether the previous incarnation recorded a clean shutdown. Without one the directory may be a
    /// snapshot of that incarnation, whether or not the machine rebooted.
    pub fn restart(&mut self, life: u64, machine: &str, was_clean: bool) {
        let is_unverified = self.rebooted || (self.starts > 0 && !was_clean);
        self.begin(life, machine);
        if !Mutant::SnapshotTrusted.is_on() {
            self.rebooted = is_unverified;
        }
    }

    /// The cluster knows this life, and all that it has was compared or caught up.
    pub fn settle(&mut self) {
        self.rebooted = false;
        self.lives.drain(..self.lives.len().saturating_sub(1));
    }
}

/// The last clean shutdown of a broker in a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CleanShutdownRecord {
    /// [`BootRecord::starts`] of the incarnation that shut down.
    pub(super) starts: u32,
}

/// Producer ids given out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerIdRecord {
    /// First id never given to any block.
    pub next: i64,
}

/// What a broker followed last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowedRecord {
    /// The controller's epoch.
    pub epoch: u32,
    /// A revision of the store that it heard of.
    pub seen: u64,
}

/// Reigns of controllers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControllerEpochRecord {
    /// The last one; from 1, at most `i32::MAX`.
    pub epoch: u32,
}

/// The records were older than the cluster: etcd was restored from a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredRecord {
    /// What a partition's record says below this leader epoch counts no more; 0 when all of them are right again.
    pub floor: u32,
    /// The last controller epoch of the time that was forgotten.
    pub forgotten: u32,
}

/// What brokers may send to replicas outside the in-sync sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottleRecord {
    /// Of each broker.
    pub bytes_per_second: u64,
}

/// A topic: its name is in the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    from = "super::stored_topic::StoredTopic",
    into = "super::stored_topic::StoredTopic"
)]
pub struct TopicRecord {
    /// 32 hexadecimal digits.
    pub id: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Settings of its own.
    pub settings: TopicConfig,
    /// Milliseconds since 1970.
    pub created_ms: i64,
}

/// State of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionRecord {
    /// The leading node; `None` while there is none.
    pub leader: Option<u32>,
    /// Its epoch. On a single node the boot counter overrules it upwards.
    pub leader_epoch: u32,
    /// Version of leader and in-sync set.
    pub partition_epoch: u32,
    /// Assigned nodes, preferred leader first.
    pub replicas: Vec<u32>,
    /// Nodes in sync.
    pub isr: Vec<u32>,
    /// Nodes that left `isr` when it fell below the minimum: the watermark has stood since, so they have everything below it.
    #[serde(default)]
    pub eligible: Vec<u32>,
    /// The leader was elected although others may have had more: only then may a follower let go of what was committed.
    #[serde(default)]
    pub unclean: bool,
    /// Replicas that a reassignment adds; they are among `replicas`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adding: Vec<u32>,
    /// Replicas that it removes when those are in sync; among `replicas` until then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removing: Vec<u32>,
    /// The replicas before the move that is under way, in their order; nobody but the controller knows them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<u32>,
    /// Nodes that are replicas no more and have not deleted their copy yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropping: Vec<u32>,
}

impl PartitionRecord {
    /// How many replicas it shall have in the end; it may be on the move.
    #[must_use]
    pub fn copies(&self) -> u16 {
        self.replicas.len().saturating_sub(self.removing.len()) as u16
    }

    /// Whether nobody leads it, and nobody may without a loss.
    #[must_use]
    pub fn has_nobody(&self) -> bool {
        self.leader.is_none() && self.isr.is_empty() && self.eligible.is_empty()
    }

    /// A partition on one node, led from `epoch` on.
    #[must_use]
    pub fn single(node: u32, epoch: LeaderEpoch) -> PartitionRecord {
        PartitionRecord {
            leader: Some(node),
            leader_epoch: epoch.0,
            partition_epoch: 0,
            replicas: vec![node],
            isr: vec![node],
            eligible: Vec::new(),
            unclean: false,
            adding: Vec::new(),
            removing: Vec::new(),
            before: Vec::new(),
            dropping: Vec::new(),
        }
    }

    /// A partition that nobody has led yet; all its replicas are empty, so all are in sync.
    #[must_use]
    pub fn unled(replicas: Vec<u32>) -> PartitionRecord {
        PartitionRecord {
            leader: None,
            isr: replicas.clone(),
            replicas,
            ..PartitionRecord::single(0, LeaderEpoch(0))
        }
    }
}

/// States of up to [`CHUNK`] consecutive partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionChunk {
    /// By index, from `chunk * CHUNK`.
    pub partitions: Vec<PartitionRecord>,
}

/// A deleted topic whose files may still exist somewhere; its id is in the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The name it had.
    pub name: String,
    /// Number of partitions it had.
    pub partitions: u32,
    /// Milliseconds since 1970.
    pub deleted_ms: i64,
    /// Nodes that may have files of it; empty on a node that is its own.
    #[serde(default)]
    pub replicas: Vec<u32>,
}

/// A broker of a cluster, in the last life that the controller admitted; its number is in the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRecord {
    /// Boot generation of that life.
    pub generation: u64,
    /// Its random number.
    #[serde(default)]
    pub life: u64,
    /// Its data directory: 32 hexadecimal digits.
    pub disk: String,
    /// Where clients and other brokers reach it.
    pub host: String,
    /// The port there.
    pub port: u16,
    /// Its number of shards.
    pub shards: u16,
    /// Where it stands; may be empty.
    pub rack: String,
    /// Where Kafka clients reach it; empty when it does not serve them.
    #[serde(default)]
    pub kafka_host: String,
    /// The port there; 0 when it does not serve them.
    #[serde(default)]
    pub kafka_port: u16,
}

#[derive(Serialize)]
struct Envelope<T> {
    format: u32,
    #[serde(flatten)]
    record: T,
}

/// What every record says of itself.
#[derive(Deserialize)]
struct Label {
    format: u32,
}

/// Version of the encoding.
const FORMAT: u32 = 1;

/// The bytes of a record.
#[must_use]
pub fn encode<T: Serialize>(record: T) -> Vec<u8> {
    serde_json::to_vec(&Envelope {
        format: FORMAT,
        record,
    })
    .expect("records are plain structs of numbers, strings, lists and maps with string keys")
}

/// A record from its bytes.
///
/// # Errors
/// [`MetadataError::Damaged`] when the bytes are not a record of this kind and format.
pub fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, MetadataError> {
    let damaged = |reason: String| MetadataError::Damaged {
        key: key.to_owned(),
        reason,
    };
    // A list would pass for the fields in their order.
    if !bytes.trim_ascii_start().starts_with(b"{") {
        return Err(damaged("not a JSON object".to_owned()));
    }
    // In two passes: a flattened field would be kept as a tree first, which takes a new controller twice as long.
    let label: Label = serde_json::from_slice(bytes).map_err(|error| damaged(error.to_string()))?;
    if label.format != FORMAT {
        return Err(damaged(format!(
            "format {} is not known to this version, which writes {FORMAT}",
            label.format
        )));
    }
    serde_json::from_slice(bytes).map_err(|error| damaged(error.to_string()))
}

/// The record under `key` with its version, or `None`.
///
/// # Errors
/// When the store fails or the record is damaged.
pub fn fetch<T: DeserializeOwned>(
    store: &impl MetadataStore,
    key: &str,
) -> Result<Option<(T, Version)>, MetadataError> {
    match store.read(key)? {
        None => Ok(None),
        Some(found) => Ok(Some((decode(key, &found.value)?, found.version))),
    }
}

/// A topic id from its text in a record.
///
/// # Errors
/// [`MetadataError::Damaged`] when it is not 32 hexadecimal digits.
pub fn topic_id(key: &str, text: &str) -> Result<TopicId, MetadataError> {
    TopicId::parse(text).ok_or_else(|| MetadataError::Damaged {
        key: key.to_owned(),
        reason: format!("'{text}' is not a topic id"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubt_outlives_starts() {
        let mut record = BootRecord::default();
        record.begin(1, "a");
        assert!(!record.rebooted, "there was nothing to lose");
        record.begin(2, "a");
        assert!(!record.rebooted);
        record.begin(3, "b");
        record.begin(4, "b");
        assert!(record.rebooted, "nobody has looked at it since");
        assert_eq!(record.lives, [1, 2, 3, 4]);
        record.settle();
        record.begin(5, "b");
        assert!(!record.rebooted);
        assert_eq!(record.lives, [4, 5]);
        record.settle();
        record.begin(6, "");
        assert!(record.rebooted, "it is not known");
    }

    #[test]
    fn only_a_verified_directory_that_was_shut_down_cleanly_is_trusted() {
        let mut record = BootRecord::default();
        record.restart(1, "a", false);
        record.restart(2, "b", true);
        assert!(!record.rebooted);
        record.restart(3, "b", false);
        record.restart(4, "b", true);
        assert!(record.rebooted);
    }

    #[test]
    fn the_encoding_is_fixed() {
        let record = TopicRecord {
            id: "00112233445566778899aabbccddeeff".into(),
            partitions: 2,
            settings: TopicConfig::new([("retention.ms", "5")]).unwrap(),
            created_ms: 7,
        };
        let bytes = encode(&record);
        assert_eq!(
            std::str::from_utf8(&bytes).unwrap(),
            "{\"format\":1,\"id\":\"00112233445566778899aabbccddeeff\",\"partitions\":2,\
             \"settings\":{\"retention.ms\":\"5\"},\"created_ms\":7}"
        );
        assert_eq!(decode::<TopicRecord>("k", &bytes).unwrap(), record);
    }

    #[test]
    fn other_bytes_are_damage() {
        for bytes in [
            &b""[..],
            b"{}",
            b"{\"format\":2,\"starts\":1}",
            b"{\"format\":1}",
            b"[1]",
        ] {
            assert!(matches!(
                decode::<BootRecord>("boot", bytes),
                Err(MetadataError::Damaged { .. })
            ));
        }
    }
}
