//! Canaries: deliberate bugs, each of which breaks one rule of replication, to test that the cluster simulator notices.
//!
//! They exist only with the cargo feature `canary`, which also builds the engine's and with which no `ringfence` is built;
//! without it every hook is a constant `false`. `docs/internals/fault-coverage.md` has the table: canary, rule, timeline.

use std::fmt;

/// A deliberate bug, named after what is missing or wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Canary {
    /// A new follower cuts its log to the watermark it knows, instead of asking its leader.
    CutToWatermark,
    /// Leader epochs of fetches and of their answers are not compared.
    UnfencedFetch,
    /// What a follower has synced counts, whatever its epoch and whether or not it is the same as the leader's.
    UnmatchedAck,
    /// Who has all below the watermark joins the in-sync set, though the epoch began further on.
    JoinsBelowEpochStart,
    /// An in-sync set that was asked for no longer counts when no answer came.
    ForgottenProposal,
    /// An offset beyond the leader's log is out of range before anybody looks where the logs part.
    RangeBeforeDivergence,
    /// Who left the in-sync set below the minimum may lead on, though the minimum was lowered since.
    EligibleBelowMinimum,
    /// A move that is taken back deletes what it had added, though only that is in sync.
    DropsNeededCopy,
    /// A copy that was dropped and begins anew on the same connection counts for what the last one had.
    DroppedCopyCounts,
    /// A follower that cuts its log still takes for committed what it knew to be beyond.
    WatermarkOutlivesCut,
    /// A producer that is not known begins with whatever comes first.
    StrangersAtOnce,
    /// When the newest records are lost everywhere, the last replica in sync to come back leads, whoever has more.
    LastBackLeads,
    /// After a power cut everywhere the first replica in sync leads, though its disk may have lost the last records.
    CutReplicaLeads,
    /// A copy that takes no records begins anew while its leader may remember how far it got.
    AnewWhereItSpoke,
    /// A controller in office decides on when its store was restored from a backup.
    BackupUnnoticed,
    /// A leader acknowledges what it took in its session, however long that is over.
    AckPastSession,
    /// A log that begins behind the place where it parts from its leader's goes on at its own start.
    GapBelowStart,
    /// A replica whose word counts lets go of more than it has to, where it cannot read its log.
    DeepCutInSync,
    /// A controller that is cut off from most brokers decides on.
    DecidesAlone,
}

impl Canary {
    /// All of them.
    pub const ALL: [Canary; 19] = [
        Canary::CutToWatermark,
        Canary::UnfencedFetch,
        Canary::UnmatchedAck,
        Canary::JoinsBelowEpochStart,
        Canary::ForgottenProposal,
        Canary::RangeBeforeDivergence,
        Canary::EligibleBelowMinimum,
        Canary::DropsNeededCopy,
        Canary::DroppedCopyCounts,
        Canary::WatermarkOutlivesCut,
        Canary::StrangersAtOnce,
        Canary::LastBackLeads,
        Canary::CutReplicaLeads,
        Canary::AnewWhereItSpoke,
        Canary::BackupUnnoticed,
        Canary::AckPastSession,
        Canary::GapBelowStart,
        Canary::DeepCutInSync,
        Canary::DecidesAlone,
    ];
}

impl fmt::Display for Canary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(feature = "canary")]
thread_local! {
    static PRESENT: std::cell::Cell<Option<Canary>> = const { std::cell::Cell::new(None) };
}

/// All shards on this thread have this bug from now on.
#[cfg(feature = "canary")]
pub fn set(canary: Option<Canary>) {
    PRESENT.set(canary);
}

/// Whether `canary` is switched on.
#[cfg(feature = "canary")]
pub(crate) fn has(canary: Canary) -> bool {
    PRESENT.get() == Some(canary)
}

/// Never: this build has no deliberate bugs.
#[cfg(not(feature = "canary"))]
#[inline(always)]
pub(crate) const fn has(_: Canary) -> bool {
    false
}

/// The canaries that [`Canary`] cannot take: it is exhaustive, so a new variant would break its users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mutant {
    /// Producer ids derive from the data directory alone, so a restored one repeats them.
    ProducerIdsFromDisk,
    /// A start without a clean shutdown is trusted unless the machine rebooted, though the directory may be a snapshot.
    SnapshotTrusted,
    /// A clone of a running broker's directory passes for a restart of that broker.
    CloneDisplacesOwner,
    /// DeleteRecords is acknowledged before the followers have moved their log starts.
    TrimAckedByLeaderAlone,
    /// An empty follower refuses the batch in which its leader's log starts.
    StartInsideBatchIgnored,
    /// A replica that cannot truncate below damage keeps its eligibility, and so never may.
    DamagedStaysEligible,
    /// Each broker applies its own topic defaults.
    BrokersKeepOwnDefaults,
    /// The group coordinator responds before its records are committed.
    GroupRespondsBeforeCommit,
    /// A new group coordinator loads only up to the high watermark that it knows.
    GroupLoadStopsAtWatermark,
    /// The offsets log is trimmed to the end of its snapshot, not its start.
    GroupTrimsSnapshot,
    /// A classic group's generations are not stored.
    GroupForgetsGeneration,
    /// A KIP-848 member gets a partition that another one has not released.
    GroupAssignsUnreleased,
    /// A follower keeps its log although its leader has purged tombstones that it never received.
    FollowerMissesTombstones,
    /// A leader whose disk is full keeps its partitions.
    ExhaustedLeaderStays,
    /// `max.message.bytes` of the offsets topic also applies to the stored records that a snapshot repeats.
    LimitAppliesToStoredGroups,
    /// Followers record only epochs that have records, and count without.
    FollowersSkipEmptyEpochs,
    /// A comparison takes the best candidate, though another replica has accepted a later epoch.
    CandidateBeatsLaterEpoch,
    /// The winner of a comparison keeps its own log start.
    WinnerKeepsLogStart,
    /// The only candidate is elected unverified while other replicas are down.
    LoneCandidateLeads,
    /// Restored metadata is used without the brokers' copies.
    RestoreIgnoresCopies,
    /// Retention and compaction go on while brokers are missing that may know newer settings.
    RetentionBeforeReconciliation,
}

#[cfg(feature = "canary")]
thread_local! {
    static MUTANT: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

impl Mutant {
    /// Gives all code on this thread the bug, or takes it away.
    #[cfg(feature = "canary")]
    pub fn set(mutant: Option<Mutant>) {
        MUTANT.set(mutant);
    }

    /// Whether this bug is switched on; never without the feature `canary`.
    #[inline(always)]
    #[must_use]
    pub fn is_on(self) -> bool {
        #[cfg(feature = "canary")]
        return MUTANT.get() == Some(self);
        #[cfg(not(feature = "canary"))]
        false
    }
}
