//! Feature levels: what every broker of a cluster has to support before the cluster uses it.
//!
//! A broker announces its level above the 48 random bits of its incarnation id. Every release sends that id with each
//! heartbeat and stores it unchanged in the broker's record, so the controller knows the level of absent brokers too,
//! and no format changes.

const RANDOM_BITS: u32 = 48;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(u64);

impl FeatureLevel {
    /// The broker coordinates groups and protects `__consumer_offsets`.
    pub(crate) const GROUPS: FeatureLevel = FeatureLevel(1);
    /// The broker compacts topics. An older broker would apply retention to them instead.
    pub(crate) const COMPACTION: FeatureLevel = FeatureLevel(2);
    /// The broker coordinates transactions. An older broker would serve aborted records as committed.
    pub(crate) const TRANSACTIONS: FeatureLevel = FeatureLevel(3);
    /// The broker applies stored topic defaults. An older broker would delete records by the retention in its file.
    pub(crate) const STORED_DEFAULTS: FeatureLevel = FeatureLevel(3);
    /// The broker knows voters. An older controller would elect one that lacks committed records.
    pub(crate) const QUORUM_COMMIT: FeatureLevel = FeatureLevel(4);
    /// The broker keeps a slow follower out of its ISRs. An older leader would keep proposing it.
    pub(crate) const SLOW_BROKERS: FeatureLevel = FeatureLevel(4);
    /// The broker knows drives. An older controller would overlook the replacement of one.
    pub(crate) const DRIVES: FeatureLevel = FeatureLevel(4);
    /// The broker serves share groups. An older coordinator could not load any group beside their records.
    pub(crate) const SHARE_GROUPS: FeatureLevel = FeatureLevel(5);
    /// The broker knows the bucket. An older leader would report its records as deleted, and delete others before their upload.
    pub(crate) const TIERING: FeatureLevel = FeatureLevel(6);
    /// The broker enforces `max.decompressed.message.bytes`. An older one would discard all settings of a topic that has it.
    pub(crate) const RECORD_LIMIT: FeatureLevel = FeatureLevel(7);
    /// The broker caps the minimum ISR at a partition's replicas. An older leader would commit nothing.
    pub(crate) const CAPPED_MIN_ISR: FeatureLevel = FeatureLevel(8);
    /// The broker knows `remote.storage.delete.delay.ms`. An older one would discard all settings of a topic that has it.
    pub(crate) const GRACE_SETTING: FeatureLevel = FeatureLevel(9);
    const CURRENT: FeatureLevel = FeatureLevel::GRACE_SETTING;

    pub fn of(incarnation: u64) -> FeatureLevel {
        FeatureLevel(incarnation >> RANDOM_BITS)
    }
}

pub(crate) const CAPPED_MIN_ISR: &str = "min.insync.replicas above the replication factor";

/// Why a feature cannot be used yet.
pub fn lacking(node: u32, feature: &str) -> String {
    format!(
        "broker {node} runs a release without {feature}; upgrade it, or remove it with `ringfence cluster forget`"
    )
}

/// An incarnation id that announces this build's feature level, from the low 48 bits of `random`.
#[must_use]
pub fn incarnation_id(random: u64) -> u64 {
    FeatureLevel::CURRENT.0 << RANDOM_BITS | random & ((1 << RANDOM_BITS) - 1)
}
