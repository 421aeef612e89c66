//! The released items of `fault`.

pub use crate::core::fault::{
    DEFAULT_SEED, MAX_RULES, MAX_STALL_MS, Plan, PlanError, PlannedFault, RuleError, bound, per_million,
    sentence,
};
