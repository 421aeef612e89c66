//! The records of the metadata store: keys, contents, encoding.
//!
//! Values are JSON with a format number, so that operators and later releases can read them. Unknown fields are
//! ignored.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::quorum::Quorum;
use super::{MetadataError, MetadataStore, Version};
use crate::settings::TopicConfig;
use crate::{Canary, LeaderEpoch, NodeId, TopicId};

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
/// Key that identifies the current controller. Its value is opaque here, and it exists while the controller's lease
/// lasts.
pub const CONTROLLER: &str = "controller";
/// Key of [`FollowedRecord`], in a broker's own store.
pub const FOLLOWED: &str = "followed";
/// Key of [`ControllerEpochRecord`].
pub const CONTROLLER_EPOCH: &str = "controller-epoch";
/// Key of [`RestoredRecord`]; exists from the first restore of etcd on.
pub const RESTORED: &str = "restored";
/// Key that every transaction of a controller writes: its version is the revision of the last one.
pub const LAST_WRITE: &str = "last-write";
/// Key of [`ThrottleRecord`]; exists while a throttle is set.
pub(crate) const THROTTLE: &str = "throttle";
/// Prefix of the keys of [`TopicRecord`]s.
pub const TOPICS: &str = "topics/";
/// Prefix of the keys of [`Tombstone`]s.
pub(crate) const TOMBSTONES: &str = "tombstones/";

/// Prefix of the keys of [`BrokerRecord`]s.
pub const BROKERS: &str = "brokers/";
/// Prefix of the keys of [`PartitionChunk`]s of all topics.
pub const PARTITIONS: &str = "partitions/";

/// Key of a broker's record.
#[must_use]
pub fn broker_key(node: NodeId) -> String {
    format!("{BROKERS}{node}")
}

/// Key of the topic record under `name`.
#[must_use]
pub fn topic_key(name: &str) -> String {
    format!("{TOPICS}{name}")
}

/// Prefix of a topic's partition records.
#[must_use]
pub(crate) fn partitions_prefix(id: TopicId) -> String {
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

/// The node's boot counter and incarnations. On a single node the counter is the leader epoch of every partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootRecord {
    /// The number of starts, from 1; at most `i32::MAX`.
    pub(crate) starts: u32,
    /// The kernel's boot id at the last start.
    #[serde(default)]
    pub(crate) machine: String,
    /// The node started without a clean shutdown since the cluster last verified its replicas, so they may lack
    /// acknowledged records.
    #[serde(default)]
    pub(crate) rebooted: bool,
    /// Random ids of the node's latest incarnations, back to the last one that the cluster verified.
    #[serde(default)]
    pub(crate) lives: Vec<u64>,
}

/// Earlier incarnations to remember while the cluster verifies none of them.
const MAX_INCARNATIONS: usize = 1000;

impl BootRecord {
    /// Starts an incarnation. `life` is its random id, and `machine` the kernel's boot id, or empty if unknown.
    ///
    /// Unverified replicas stay unverified across restarts. Otherwise a node that lost a record in a power failure, and
    /// was killed again before the log comparison, could restart with the same boot id, lead, and make the others
    /// truncate that record.
    pub(crate) fn begin(&mut self, life: u64, machine: &str) {
        self.rebooted |= self.starts > 0 && (self.machine != machine || machine.is_empty());
        machine.clone_into(&mut self.machine);
        self.lives
            .drain(..self.lives.len().saturating_sub(MAX_INCARNATIONS));
        self.lives.push(life);
        self.starts += 1;
    }

    /// Like [`BootRecord::begin`], given whether the previous incarnation recorded a clean shutdown. Without one the directory may be a
    /// snapshot of that incarnation, whether or not the machine rebooted.
    pub(crate) fn restart(&mut self, life: u64, machine: &str, was_clean: bool) {
        let is_unverified = self.rebooted || (self.starts > 0 && !was_clean);
        self.begin(life, machine);
        if !Canary::SnapshotTrusted.is_on() {
            self.rebooted = is_unverified;
        }
    }

    /// Records that the cluster knows this incarnation, and that all its replicas were compared or have caught up.
    pub(crate) fn mark_verified(&mut self) {
        self.rebooted = false;
        self.lives.drain(..self.lives.len().saturating_sub(1));
    }
}

/// The last clean shutdown of a broker in a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CleanShutdownRecord {
    /// [`BootRecord::starts`] of the incarnation that shut down.
    pub(super) starts: u32,
    /// Empty if a release before 0.3.0 wrote the record.
    #[serde(default)]
    pub(super) logs: super::shutdown::StoppedLogs,
}

/// The producer id counter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerIdRecord {
    /// The first id that is not in any allocated block.
    pub next: i64,
}

/// The newest controller state that a broker has followed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowedRecord {
    /// The controller's epoch.
    pub epoch: u32,
    /// The latest store revision that the broker has seen.
    pub(crate) seen: u64,
}

/// The controller epoch counter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControllerEpochRecord {
    /// The latest epoch; from 1, at most `i32::MAX`.
    pub epoch: u32,
}

/// Records that etcd was restored from a backup, and so was older than the brokers' state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestoredRecord {
    /// Partition records with a leader epoch below this are stale; 0 once all of them are current again.
    pub(crate) floor: u32,
    /// The last controller epoch of the history that the restore lost.
    pub(crate) forgotten: u32,
}

/// The cluster-wide throttle on replication to the new replicas of moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ThrottleRecord {
    /// The limit per broker.
    pub(crate) bytes_per_second: u64,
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
    /// The topic's config overrides.
    pub settings: TopicConfig,
    pub state: crate::settings::TopicState,
    /// Milliseconds since 1970.
    pub created_ms: i64,
}

/// State of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionRecord {
    /// The leader; `None` while there is none.
    pub leader: Option<NodeId>,
    /// The leader epoch. A single node uses its boot counter instead if that is higher.
    pub leader_epoch: u32,
    /// The version of the leader and ISR.
    pub partition_epoch: u32,
    /// Assigned nodes, preferred leader first.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
    /// Replicas whose removal took the ISR below `min.insync.replicas`. The high watermark has not advanced since, so
    /// they have every committed record.
    #[serde(default)]
    pub eligible: Vec<NodeId>,
    /// A chunk stores it beside its records.
    #[serde(skip)]
    pub quorum: Quorum,
    /// The leader won an unclean election, or some replica had not caught up with one when this epoch began. Followers
    /// may then truncate committed records.
    #[serde(default)]
    pub unclean: bool,
    /// That mark stands for the truncation of a [tail](crate::mirror::Tails), and no loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// Replicas that a reassignment adds; they are among `replicas`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adding: Vec<NodeId>,
    /// Replicas that the reassignment removes once `adding` are in the ISR. They stay in `replicas` until then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removing: Vec<NodeId>,
    /// The replicas before the ongoing reassignment, in order. They are not sent to brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<NodeId>,
    /// Former replicas that have not deleted their copy yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropping: Vec<NodeId>,
}

/// The replicas that a leaderless partition waits for: its missing candidates. If all of those run and none leads, their logs have to be
/// compared with those of the other replicas.
pub fn awaited_replicas<N: Copy>(candidates: &[N], replicas: &[N], is_running: impl Fn(N) -> bool) -> Vec<N> {
    let needed = if candidates.iter().all(|node| is_running(*node)) { replicas } else { candidates };
    needed.iter().copied().filter(|node| !is_running(*node)).collect()
}

/// Whether the lists of each pair are equal. `==` calls `memcmp`, which on some CPUs takes 100 ns for an empty vector's dangling pointer.
pub(crate) fn same_nodes<const N: usize>(pairs: [(&[NodeId], &[NodeId]); N]) -> bool {
    pairs
        .iter()
        .all(|(a, b)| a.len() == b.len() && (a.is_empty() || a == b))
}

impl PartitionRecord {
    /// Orders the records of one partition.
    pub(crate) fn version(&self) -> (u32, u32) {
        (self.leader_epoch, self.partition_epoch)
    }

    /// Like `==`, but fast enough for all partitions of a large topic.
    pub(crate) fn is_same(&self, other: &PartitionRecord) -> bool {
        let PartitionRecord {
            leader,
            leader_epoch: _,
            partition_epoch: _,
            replicas,
            isr,
            eligible,
            quorum,
            unclean,
            truncated,
            adding,
            removing,
            before,
            dropping,
        } = self;
        (self.version(), *leader, *unclean, *truncated, *quorum)
            == (
                other.version(),
                other.leader,
                other.unclean,
                other.truncated,
                other.quorum,
            )
            && same_nodes([
                (replicas, &other.replicas),
                (isr, &other.isr),
                (eligible, &other.eligible),
                (adding, &other.adding),
                (removing, &other.removing),
                (before, &other.before),
                (dropping, &other.dropping),
            ])
    }

    /// Whether the replica has to return to the ISR before its broker is in sync.
    ///
    /// A partition without a leader may need a broker that is started only once this one is ready. A replica that a move
    /// adds was never in the ISR, so no write depends on it.
    pub fn must_rejoin(&self, node: NodeId) -> bool {
        self.leader.is_some()
            && self.replicas.contains(&node)
            && !self.isr.contains(&node)
            && !self.adding.contains(&node)
    }

    /// The number of replicas that it has both before and after its reassignment.
    pub(crate) fn settled_replica_count(&self) -> u16 {
        ((self.replicas.len() - self.adding.len()) as u16).min(self.target_replica_count())
    }

    /// The replica count once any ongoing reassignment completes.
    #[must_use]
    pub(crate) fn target_replica_count(&self) -> u16 {
        self.replicas.len().saturating_sub(self.removing.len()) as u16
    }

    /// The most replicas that it has before or after its reassignment.
    pub(crate) fn full_replica_count(&self) -> u16 {
        let before = self.replicas.len().saturating_sub(self.adding.len()) as u16;
        before.max(self.target_replica_count()).max(1)
    }

    /// The smallest ISR that commits. As in Kafka, a partition with fewer replicas than the setting needs all of them.
    ///
    /// The end of a reassignment can lower it, but only to the number of replicas. No commit can then pass an eligible one.
    pub(crate) fn min_isr(&self, settings: &crate::settings::TopicSettings) -> u32 {
        settings.min_insync_replicas.min(self.full_replica_count().into())
    }

    /// Whether an unclean election may have lost committed records.
    pub fn may_have_lost(&self) -> bool {
        self.unclean && !self.truncated
    }

    /// Whether a reassignment is in progress.
    pub fn is_moving(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Whether the partition has no leader and no candidate for a clean election.
    #[must_use]
    pub fn has_no_candidate(&self) -> bool {
        self.leader.is_none() && self.isr.is_empty() && self.eligible.is_empty() && !self.has_voters()
    }

    /// A partition whose only replica is `node`, which leads it from `epoch` on.
    #[must_use]
    pub fn single(node: NodeId, epoch: LeaderEpoch) -> PartitionRecord {
        PartitionRecord {
            leader: Some(node),
            leader_epoch: epoch.0,
            partition_epoch: 0,
            replicas: vec![node],
            isr: vec![node],
            eligible: Vec::new(),
            quorum: Quorum::Off,
            unclean: false,
            truncated: false,
            adding: Vec::new(),
            removing: Vec::new(),
            before: Vec::new(),
            dropping: Vec::new(),
        }
    }

    /// A partition that has never had a leader. All its replicas are empty, so all are in the ISR.
    #[must_use]
    pub fn without_leader(replicas: Vec<NodeId>) -> PartitionRecord {
        PartitionRecord {
            leader: None,
            isr: replicas.clone(),
            replicas,
            ..PartitionRecord::single(NodeId(0), LeaderEpoch(0))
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
    /// The topic's name.
    pub name: String,
    /// The topic's partition count.
    pub partitions: u32,
    /// Milliseconds since 1970.
    pub deleted_ms: i64,
    /// Nodes that may still have its files; empty on a single node.
    #[serde(default)]
    pub replicas: Vec<NodeId>,
}

/// A broker's registration, as of the last incarnation that the controller admitted. The node id is in the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRecord {
    /// The boot generation of that incarnation.
    pub(crate) generation: u64,
    /// The random id of that incarnation.
    #[serde(default)]
    pub life: u64,
    /// The id of its data directory: 32 hexadecimal digits.
    pub(crate) disk: String,
    /// The advertised host of the native listener.
    pub host: String,
    /// The advertised native port.
    pub port: u16,
    /// Its number of shards.
    pub(crate) shards: u16,
    /// Its rack; may be empty.
    pub(crate) rack: String,
    /// The advertised host of the Kafka listener; empty if it has none.
    #[serde(default)]
    pub(crate) kafka_host: String,
    /// The advertised Kafka port; 0 if it has none.
    #[serde(default)]
    pub(crate) kafka_port: u16,
}

#[derive(Serialize)]
struct Envelope<T> {
    format: u32,
    #[serde(flatten)]
    record: T,
}

/// The field that every record has.
#[derive(Deserialize)]
struct Label {
    format: u32,
}

/// Version of the encoding.
const FORMAT: u32 = 1;
/// That of a chunk with voters, and of a broker with several drives.
const UPGRADED_FORMAT: u32 = 2;
/// That of the `cluster` record in a directory with topics. Formats 2 to 5 marked single features, and read the same.
pub(crate) const TOPICS_FORMAT: u32 = 6;
/// The same once a topic is a copy or has `remote.storage.delete.delay.ms`, for which 0.6.0 would discard all its settings.
pub(crate) const NEWER_SETTINGS_FORMAT: u32 = 7;
/// The same once a copy has had a tail, after which 0.7.0 would import.
pub(crate) const TAILS_FORMAT: u32 = 8;

/// The bytes of a record.
#[must_use]
pub fn encode<T: Serialize>(record: T) -> Vec<u8> {
    encode_as(FORMAT, record)
}

pub(crate) fn encode_upgraded<T: Serialize>(record: T) -> Vec<u8> {
    encode_as(UPGRADED_FORMAT, record)
}

/// A [`ClusterRecord`] in `format`, unless it has that or a later one.
pub(super) fn raise_cluster_format(bytes: &[u8], format: u32) -> Result<Option<Vec<u8>>, MetadataError> {
    let record: ClusterRecord = decode(CLUSTER, bytes)?;
    Ok((decode::<Label>(CLUSTER, bytes)?.format < format).then(|| encode_as(format, record)))
}

fn encode_as<T: Serialize>(format: u32, record: T) -> Vec<u8> {
    serde_json::to_vec(&Envelope { format, record })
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
    // serde would also accept an array of the fields in order.
    if !bytes.trim_ascii_start().starts_with(b"{") {
        return Err(damaged("not a JSON object".to_owned()));
    }
    // Two passes, because a flattened field is first buffered as a tree, which doubles a new controller's load time.
    let label: Label = serde_json::from_slice(bytes).map_err(|error| damaged(error.to_string()))?;
    let latest = match key {
        CLUSTER => TAILS_FORMAT,
        _ if key.starts_with(PARTITIONS) || key.starts_with(BROKERS) => UPGRADED_FORMAT,
        _ => FORMAT,
    };
    if !(FORMAT..=latest).contains(&label.format) {
        return Err(damaged(format!(
            "format {} is not known to this version; if a later release has used this data, run that release",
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
    use std::assert_matches;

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
        record.mark_verified();
        record.begin(5, "b");
        assert!(!record.rebooted);
        assert_eq!(record.lives, [4, 5]);
        record.mark_verified();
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
            state: Default::default(),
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
            assert_matches!(
                decode::<BootRecord>("boot", bytes),
                Err(MetadataError::Damaged { .. })
            );
        }
    }
}
