//! Canaries: deliberate bugs, each of which breaks one rule of the store, to test that the tests notice.
//!
//! They exist only with the cargo feature `canary`, which no default enables and which the broker refuses to be built
//! with; without it every hook is a constant `false`. `docs/internals/fault-coverage.md` has the table: canary, rule, timeline, and what
//! catches it.

use std::fmt;
use std::str::FromStr;

/// Whether this build can have deliberate bugs. A program that keeps anybody's data must refuse to be built then.
pub const BUILT_IN: bool = cfg!(feature = "canary");

/// A deliberate bug, named after what is missing or wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Canary {
    /// The journal is written without O_DSYNC, so records are acknowledged from the kernel's cache.
    AckBeforeSync,
    /// Journal files do not count their lives, so that frames of an earlier one can pass for this one's.
    NoIncarnation,
    /// A start goes on in the term of the life before it.
    NoNewTerm,
    /// A snapshot is written without waiting for the segments that it refers to.
    CheckpointBeforeSync,
    /// A snapshot is written while what it refers to may still be in the device's cache.
    CheckpointBeforeFlush,
    /// A cut lets a running checkpoint go on without the records that both need until the cut is durable.
    CutIgnoresCheckpoint,
    /// Journal files are freed below the newer snapshot, so the older one finds no journal.
    FreedBelowNewer,
    /// The journal's grain is 4096 bytes on a disk with larger physical blocks: frames share a block.
    SmallGrain,
    /// The `Truncate` record does not carry the bytes of the cut block.
    TruncateWithoutPrefix,
    /// A retry is answered as if the original were durable.
    DuplicateBeforeDurable,
    /// A partition's directory is named after its topic, not after the topic's id.
    DropByName,
    /// Nothing promises the last frame before a quiet time.
    NoMark,
    /// The names of a new journal's files are not synced.
    NoDirectorySync,
    /// Recovery reads the journal without syncing it first.
    TrustedCache,
    /// The entries of a snapshot are not tied to its number.
    UnnumberedSnapshot,
    /// The record of a batch that goes straight to its segment does not wait for its blocks.
    ExtentBeforeWritten,
    /// Batches go straight to a segment whose name a power cut may take.
    ExtentWithoutName,
    /// What a cut takes away stays known of its producers: their retries pass for duplicates.
    ProducersOutliveCut,
    /// Snapshots leave out what a full disk has no place for.
    DisplacedLeftOut,
}

impl Canary {
    /// All of them.
    pub const ALL: [Canary; 19] = [
        Canary::AckBeforeSync,
        Canary::NoIncarnation,
        Canary::NoNewTerm,
        Canary::CheckpointBeforeSync,
        Canary::CheckpointBeforeFlush,
        Canary::CutIgnoresCheckpoint,
        Canary::FreedBelowNewer,
        Canary::SmallGrain,
        Canary::TruncateWithoutPrefix,
        Canary::DuplicateBeforeDurable,
        Canary::DropByName,
        Canary::NoMark,
        Canary::NoDirectorySync,
        Canary::TrustedCache,
        Canary::UnnumberedSnapshot,
        Canary::ExtentBeforeWritten,
        Canary::ExtentWithoutName,
        Canary::ProducersOutliveCut,
        Canary::DisplacedLeftOut,
    ];
}

impl fmt::Display for Canary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl FromStr for Canary {
    type Err = String;

    fn from_str(text: &str) -> Result<Canary, String> {
        let found = Canary::ALL.into_iter().find(|canary| canary.to_string() == text);
        found.ok_or_else(|| format!("unknown canary {text}: one of {:?}", Canary::ALL))
    }
}

/// The canaries that [`Canary`] cannot take: it is exhaustive, so a new variant would break its users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mutant {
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
    /// A checkpoint does not wait for the deletions that wait for their turn, so a crash leaves their directories behind.
    CheckpointAheadOfDrops,
    /// Records above the high watermark supersede committed ones.
    CleansUncommitted,
    /// A record that survives compaction gets another offset.
    CleanerRenumbers,
    /// A cleaned segment gets its name before its bytes are synced.
    SwapBeforeSync,
    /// A cleaned segment replaces segments that replay may still write to.
    SwapBeforeCheckpoints,
    /// The cleaner takes a damaged range for an empty one.
    CleanerSkipsDamage,
    /// A truncation keeps a cleaned log, although it removes the records that justified the cleaning.
    TruncatesBelowHorizon,
    /// Repair mixes the batches of replicas whatever tombstones they have purged.
    SpliceIgnoresHorizon,
    /// A follower refuses a batch that is larger than its journal's frames.
    JournalLimitsCopies,
    /// Timers go by the host's clock, however it steps.
    TrustsWallClock,
    /// Extents are written without `RWF_DSYNC`.
    ExtentWithoutFlush,
    /// A completed run also releases the records of batches that came after it was issued.
    RunCoversLaterBatches,
}

#[cfg(any(test, feature = "canary"))]
thread_local! {
    static MUTANT: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

impl Mutant {
    /// Gives all code on this thread the bug, or takes it away.
    #[cfg(any(test, feature = "canary"))]
    pub fn set(mutant: Option<Mutant>) {
        MUTANT.set(mutant);
    }

    /// Whether this bug is switched on; never without the feature `canary`.
    #[inline(always)]
    #[must_use]
    pub fn is_on(self) -> bool {
        #[cfg(any(test, feature = "canary"))]
        return MUTANT.get() == Some(self);
        #[cfg(not(any(test, feature = "canary")))]
        false
    }
}
