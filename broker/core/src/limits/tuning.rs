//! The amounts of work beyond which the core runs other code: it slices, defers or batches the work.
//!
//! They are no settings. A small simulated cluster lowers them to reach that code, and counts how often it did.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! thresholds {
    ($($(#[$doc:meta])* $name:ident = $default:expr, at least $smallest:expr;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Threshold {
            $($(#[$doc])* $name,)*
        }

        const COUNT: usize = [$(Threshold::$name),*].len();
        const DEFAULTS: [usize; COUNT] = [$($default),*];

        #[cfg(any(test, feature = "sim"))]
        impl Threshold {
            #[cfg(feature = "sim")]
            pub const ALL: [Threshold; COUNT] = [$(Threshold::$name),*];

            #[cfg(feature = "sim")]
            pub fn name(self) -> &'static str {
                [$(stringify!($name)),*][self as usize]
            }

            /// The lowest value at which the work still gets done.
            pub fn smallest(self) -> usize {
                [$($smallest),*][self as usize]
            }
        }
    };
}

thresholds! {
    /// The batches of a produce that their owner starts in one turn. The others queue.
    ProduceBatches = 1024, at least 0;
    /// The partitions of a fetch that their owner handles in one turn.
    FetchPartitions = 1024, at least 1;
    /// The items of a lookup that go to their owner in one turn.
    LookupItems = 1024, at least 1;
    /// The operations of a request about many groups or transactions that begin in one turn.
    RequestOperations = 256, at least 0;
    /// A slice of a response ends with the item that takes its estimated size beyond this.
    ResponseBytes = 64 << 10, at least 1;
    /// The compressed bytes for one owner that a connection shard expands. The owner expands the rest.
    InspectedBytes = 1 << 20, at least 0;
    /// The bytes of sparse batches that one turn decompresses and rewrites.
    RewrittenBytes = 512 << 10, at least 1 << 10;
    /// The changed partitions of a metadata update that one turn applies. Later commands are held meanwhile.
    UpdatePartitions = 2048, at least 1;
    /// The partitions that one turn of a sweep visits.
    SweepPartitions = 2048, at least 1;
    /// Each multiple of this many partitions adds one interval between two ISR checks or updates of the metrics.
    PartitionsPerInterval = 3000, at least 4;
    /// With more partitions of a link in a backoff or waiting for the store, fetches from outside the ISR are deferred.
    UnsettledPartitions = 8, at least 0;
    /// With more partitions in a backoff, probes would crowd out the fork checks that they wait for.
    RestingPartitions = 8, at least 0;
    /// With more local reads of fork checks in flight, the reads from a leader linger to share a request.
    ForkCheckReads = 8, at least 0;
    /// After so many groups, the other partitions of the offsets topic are swept in later turns.
    SweptGroups = 1024, at least 1;
    /// The steps of a group's assignment in one turn, which take a few milliseconds.
    AssignmentSteps = 20_000, at least 1;
    /// The jobs of tiered storage that advance in one turn.
    TierJobs = 256, at least 1;
    /// Each multiple of this many tiered partitions adds one interval between two reviews.
    LogsPerReview = 1000, at least 2;
    /// With more unanswered ISR changes, one more heartbeat may not be worth its response.
    IsrChanges = 16, at least 0;
    /// The metadata records in one response to a heartbeat: well within a frame.
    PageRecords = 5000, at least 1;
    /// The chunks that the controller decides in one step. Heartbeats and the lease wait meanwhile.
    DecidedChunks = 5000, at least 1;
    /// With more chunks in flight, what follows a commit is left to the next tick.
    BurstChunks = 1000, at least 0;
    /// The writes of one metadata transaction; etcd allows 128.
    TransactionWrites = 100, at least 1;
    /// The chunks that share a transaction with their topic's record.
    InlineChunks = 7, at least 0;
    /// The ISR expansions of a chunk wait while more of its partitions than this are expected to follow.
    Stragglers = 8, at least 0;
    /// The topics whose records follow a changed default at a time, so that elections do not queue behind them.
    InheritedRewrites = 64, at least 1;
    /// The bytes that a leader may push on one link before the follower returns credit.
    WindowBytes = 16 << 20, at least 2 << 10;
}

/// A value for each threshold. Clones count their crossings together.
#[derive(Debug, Clone)]
pub struct Tuning {
    limits: [usize; COUNT],
    crossings: Arc<[AtomicU64; COUNT]>,
    pub tier: TierTuning,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            limits: DEFAULTS,
            crossings: Arc::new([const { AtomicU64::new(0) }; COUNT]),
            tier: TierTuning::default(),
        }
    }
}

impl Tuning {
    #[inline]
    pub fn limit(&self, threshold: Threshold) -> usize {
        self.limits[threshold as usize]
    }

    /// How much of the waiting work one turn takes. A limit of 0 makes all work wait, but not for ever.
    #[inline]
    pub(crate) fn slice(&self, threshold: Threshold) -> usize {
        self.limit(threshold).max(1)
    }

    /// Ask this last in a condition, because it counts a crossing.
    #[inline]
    pub(crate) fn is_crossed(&self, threshold: Threshold, amount: usize) -> bool {
        let is_crossed = amount > self.limit(threshold);
        self.count_if(threshold, is_crossed);
        is_crossed
    }

    /// How many times `amount` holds the limit.
    pub(crate) fn multiples(&self, threshold: Threshold, amount: usize) -> u64 {
        let multiples = amount / self.slice(threshold);
        self.count_if(threshold, multiples > 0);
        multiples as u64
    }

    /// For work that learns only afterwards whether it had more than its limit.
    #[inline]
    pub(crate) fn count_if(&self, threshold: Threshold, is_crossed: bool) {
        if is_crossed {
            self.crossings[threshold as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    #[cfg(any(test, feature = "sim"))]
    pub fn with(mut self, threshold: Threshold, limit: usize) -> Tuning {
        assert!(limit >= threshold.smallest(), "{threshold:?} cannot be {limit}");
        self.limits[threshold as usize] = limit;
        self
    }

    #[cfg(feature = "sim")]
    pub fn crossings(&self, threshold: Threshold) -> u64 {
        self.crossings[threshold as usize].load(Ordering::Relaxed)
    }
}

/// The sizes and intervals of tiered storage.
#[derive(Debug, Clone, Copy)]
pub struct TierTuning {
    pub chunk_bytes: u64,
    pub object_bytes: u64,
    pub page_entries: usize,
    /// Between two searches for a partition's orphans.
    pub sweep_ms: u64,
    /// How long a deleted topic is watched for late uploads.
    pub mark_ms: u64,
    /// Between two searches for what deleted topics have left.
    pub purge_ms: u64,
    /// The requests of an earlier leader have usually ended after this long.
    pub settle_ms: u64,
}

impl TierTuning {
    /// How long a listing proves that the bucket is the cluster's to change.
    pub fn proof_ms(self) -> u64 {
        self.settle_ms / 3
    }
}

impl Default for TierTuning {
    fn default() -> TierTuning {
        TierTuning {
            chunk_bytes: 1 << 20,
            object_bytes: 16 << 20,
            page_entries: 32,
            sweep_ms: 86_400_000,
            mark_ms: 86_400_000,
            purge_ms: 3_600_000,
            settle_ms: 3_000,
        }
    }
}
