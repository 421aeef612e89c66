//! Fault injection: rules of the fault plan, added, listed and cleared at run time.
//!
//! A rule's effect, class and operation are names from the engine's tables (`io/fault.rs`). They are text on the wire,
//! so that a broker can name an unknown one in its error.

use ringfence_engine::types::ShardId;

use super::wire::layout;

layout! {
    /// One rule of a fault plan.
    pub struct FaultRule {
        /// What happens: torn-write, short-write, eio, enospc, lost-write, bit-flip, stall.
        pub effect: String,
        /// Class of file: journal, checkpoint, segment, index, epochs, metadata; empty is any.
        pub class: String,
        /// Operation: write, read, sync and so on; empty is every operation that the effect applies to.
        pub operation: String,
        /// Text that the path contains; empty is any path.
        pub path: String,
        /// The shard that the rule applies to; `None` is all.
        pub shard: Option<ShardId>,
        /// The number of matching operations to let through first, per shard.
        pub after: u64,
        /// The probability that each later operation is hit, in millionths: 1 to 1,000,000.
        pub per_million: u32,
        /// The maximum number of times that it fires per shard; 0 is unlimited.
        pub times: u64,
        /// Milliseconds of a stall; 0 with other effects.
        pub stall_ms: u32,
    }

    /// Appends rules to the plan, atomically.
    pub struct FaultAdd {
        /// Whether every shard's random stream restarts from `seed`.
        pub reseed: bool,
        /// The seed.
        pub seed: u64,
        /// The rules.
        pub rules: Vec<FaultRule>,
    }

    /// The rules are active on every shard.
    pub struct FaultAdded {
        /// The rule ids, in request order.
        pub ids: Vec<u32>,
    }

    /// Removes rules.
    pub struct FaultClear {
        /// The rule ids; empty means all.
        pub ids: Vec<u32>,
    }

    /// The rules are removed from every shard.
    pub struct FaultCleared {
        /// The number of rules removed.
        pub rules: u32,
    }

    /// The current fault plan.
    pub struct FaultPlanInfo {
        /// Seed of the random streams.
        pub seed: u64,
        /// The rules, in evaluation order.
        pub rules: Vec<FaultStatus>,
    }

    /// A rule and its counters.
    pub struct FaultStatus {
        /// The rule id.
        pub id: u32,
        /// The rule.
        pub rule: FaultRule,
        /// By shard.
        pub counts: Vec<FaultCount>,
    }

    /// A rule's counters on one shard.
    pub struct FaultCount {
        /// The shard.
        pub shard: ShardId,
        /// Operations that matched.
        pub seen: u64,
        /// Operations that a fault was injected into.
        pub fired: u64,
    }
}
