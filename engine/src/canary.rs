//! Canaries: deliberate bugs, each of which breaks one rule of the store, to test that the tests notice.
//!
//! They exist only with the cargo feature `canary`, which is off by default and prevents a release build of the broker. Without
//! it every hook is a constant `false`. `tests/README.md` says how to run them
//! and how to add one.

/// Whether this build can have deliberate bugs. A program that stores real data must refuse to compile if so.
pub const BUILT_IN: bool = cfg!(feature = "canary");

/// A deliberate bug, named after what is missing or wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Canary {
    /// The journal is written without O_DSYNC, so records are acknowledged from the kernel's cache.
    AckBeforeSync,
    /// Journal files have no incarnation, so frames from a file's previous use can be mistaken for current ones.
    NoIncarnation,
    /// A restart keeps the term of the previous run.
    NoNewTerm,
    /// A snapshot is written without waiting for the segments that it refers to.
    CheckpointBeforeSync,
    /// A snapshot is written while what it refers to may still be in the device's cache.
    CheckpointBeforeFlush,
    /// A truncation removes records that a running checkpoint relies on until the truncation is durable.
    CutIgnoresCheckpoint,
    /// Journal files are reused below the newer snapshot, so the older one cannot be replayed from.
    FreedBelowNewer,
    /// The journal's grain is 4096 bytes on a disk with larger physical blocks: frames share a block.
    SmallGrain,
    /// The `Truncate` record does not carry the surviving bytes of the last block.
    TruncateWithoutPrefix,
    /// A retried batch is acknowledged before the original is durable.
    DuplicateBeforeDurable,
    /// A partition's directory is named after its topic, not after the topic's id.
    DropByName,
    /// An idle journal writes no `Mark` frame to record that its last frame is durable.
    NoMark,
    /// The names of a new journal's files are not synced.
    NoDirectorySync,
    /// Recovery reads the journal without syncing it first.
    TrustedCache,
    /// The entries of a snapshot are not tied to its number.
    UnnumberedSnapshot,
    /// An extent's journal record is written before the extent's blocks are durable.
    ExtentBeforeWritten,
    /// Extents are written to a segment whose name is not durable yet.
    ExtentWithoutName,
    /// Truncation does not roll back producer state, so retries of truncated batches are mistaken for duplicates.
    ProducersOutliveCut,
    /// Snapshots omit accepted bytes that a full disk has no space for.
    DisplacedLeftOut,
    /// A full producer table evicts its quietest producer, whose retry is then stored twice.
    EvictProducers,
    /// Snapshots do not keep when segments were written, so retention starts over at each restart.
    ForgetAppendTimes,
    /// A checkpoint syncs only the file system of the data directory itself.
    SyncOneFileSystem,
    /// A checkpoint syncs every file system, but flushes only the device of the journal.
    FlushOneDevice,
    /// The embedded engine acknowledges an append when the store accepts it.
    EmbeddedAckBeforeSync,
    /// A checkpoint does not wait for queued partition deletions, so a crash leaves their directories behind.
    CheckpointAheadOfDrops,
    /// Records above the high watermark supersede committed ones.
    CleansUncommitted,
    /// A record that survives compaction gets another offset.
    CleanerRenumbers,
    /// A cleaned segment gets its name before its bytes are synced.
    SwapBeforeSync,
    /// A cleaned segment replaces segments that replay may still write to.
    SwapBeforeCheckpoints,
    /// The cleaner treats a damaged range as empty.
    CleanerSkipsDamage,
    /// A truncation keeps a cleaned log, although it removes the records that justified the cleaning.
    TruncatesBelowHorizon,
    /// Repair mixes batches from replicas regardless of which tombstones they have purged.
    SpliceIgnoresHorizon,
    /// A follower refuses a batch that is larger than its journal's frames.
    JournalLimitsCopies,
    /// Timers follow the host's clock, even when it steps.
    TrustsWallClock,
    /// Extents are written without `RWF_DSYNC`.
    ExtentWithoutFlush,
    /// A run takes further batches after its write was issued.
    RunCoversLaterBatches,
    /// Replay does not restore the block in which a truncation has cut a run.
    TruncationTearsRun,
    /// The record of a run enters a journal file that earlier releases would replay.
    RunInOldJournalFile,
    /// A transaction stays ended when its marker is truncated.
    TruncationKeepsMarker,
    /// The cleaner takes aborted batches for committed ones.
    CleanerKeepsAborted,
    /// The key of a marker supersedes records.
    CleanerMapsMarkers,
    /// A synced write that fails is treated as an error of its own file, although its flush may have failed.
    SyncedWriteFailsAlone,
    /// A pass that another replica's repair requested also compacts the records after the requested offset.
    RequestCleansWholeSegments,
    /// A cleaner pass goes on although the settings may be outdated.
    PassOutlivesLease,
    /// A cleaner pass goes on after its minimum lag or tombstone retention was raised.
    PassKeepsOldPolicy,
    /// A restart takes high watermarks only from the last checkpoint.
    ReplayForgetsWatermarks,
    /// Batches that are saved before a truncation are not synced.
    DivergedNotSynced,
    /// A checkpoint syncs without waiting for the write-back of the bytes that it has captured.
    CheckpointOvertakesWriteBack,
    /// A failed sync after a write-back fences only its partition.
    WriteBackSyncFailsAlone,
    /// A log counts as clean up to the `purged` of a repair that never replaced its segment.
    FailedSpliceCountsAsClean,
    /// A `.diverged` file expires when the log start passes its first record, not its last.
    DivergedExpiresEarly,
    /// The retry of a batch that was given up is acknowledged as a duplicate.
    GivenUpBatchIsDuplicate,
    /// Records that are appended after damage at the log end are not indexed.
    IndexEndsAtDamage,
    /// Retention deletes in every round of maintenance, however long its interval is.
    RetentionIgnoresInterval,
    /// New partitions accept more bytes without segment space than a snapshot can carry.
    FirstWritesOutgrowSnapshot,
    /// Files are removed only after their rename and two checkpoints, even if the disk is too full for those.
    RemovalNeedsSpace,
    /// Snapshots carry the bytes that lack a file only if the disk is full.
    CarriesOnlyOnFullDisk,
    /// A replay that lacks memory also writes the batches that a later record truncates.
    ReplayWritesTruncatedBytes,
    /// What a replay has written is not synced before new journals replace the old ones.
    ReplayWritesNotSynced,
    /// Retention deletes local records of a tiered log, and leaves its start below them.
    RetentionLeavesGap,
    /// A rebuilt producer table lacks the batches that were copied during its rebuild.
    RebuildSkipsCopies,
    /// A transaction table is rebuilt before its partition is opened, and waits for ever for its first read.
    RebuildPrecedesOpening,
    /// Deleted records keep their space until the rest of their segment is deleted too.
    DeletedPrefixKeepsSpace,
    /// The block in which the remaining records begin is freed with the deleted ones.
    FreesFirstLiveBlock,
    /// On a full disk, retention by size counts the bytes that it is about to delete among those that stay.
    RetentionCutsBelowLimit,
    /// A stand-in gets its segment's name although it lacks records, and so replaces the file that has returned.
    StandInReplacesReturnedFile,
    /// The library appends a batch at another offset than the expected one.
    ExpectedOffsetIsIgnored,
    /// The records of one change are not kept in one frame.
    ChangeSpansFrames,
    /// A snapshot holds a part of a change that is not durable yet.
    SnapshotOvertakesChange,
    /// A change follows one that has failed, although its caller could not know that.
    FailureCancelsNothing,
    /// The library serves any valid batch that it finds, also one from an earlier use of its file.
    StaleBatchIsServed,
    /// The library replays a frame although a crash has torn one of its batches.
    TornBatchIsReplayed,
    /// The library does not use its reserve files, so a full disk refuses trims.
    FullDiskHasNoReserve,
    /// A read of one record does not check its batch's piece table against the index.
    PieceTableIsTrusted,
    /// Pages of the cache are served although the kernel has reclaimed them.
    CacheIsTrusted,
    /// A start believes the host's clock, however far it is from the last run's time.
    TrustsClockAtStart,
    /// The built-in retention deletes a record that was just written with an old timestamp.
    DefaultRetentionTrustsTimestamps,
    /// Deleted records stay in the journal until it wraps.
    JournalKeepsDeleted,
    /// Erasure also zeroes journal files that recovery still needs.
    ErasesUsedJournalFile,
    /// Snapshots keep the deleted records in the last block of an active segment that has others too.
    SnapshotsKeepTrimmed,
}

#[cfg(any(test, feature = "canary"))]
thread_local! {
    static CANARY: std::cell::Cell<Option<Canary>> = const { std::cell::Cell::new(None) };
}

impl Canary {
    /// Enables a bug for all code on this thread, or disables it with `None`.
    #[cfg(any(test, feature = "canary"))]
    pub fn set(canary: Option<Canary>) {
        CANARY.set(canary);
    }

    /// Whether this bug is switched on; never without the feature `canary`.
    #[inline(always)]
    #[must_use]
    pub fn is_on(self) -> bool {
        #[cfg(any(test, feature = "canary"))]
        return CANARY.get() == Some(self);
        #[cfg(not(any(test, feature = "canary")))]
        false
    }
}
