//! Background work on logs. Each job is a type with private state that decides; the store carries its tasks out.

pub(crate) mod cleaner;
pub(crate) mod erasure;
pub(crate) mod inventory;
pub(crate) mod prerequisites;
pub(crate) mod reclaim;
pub mod removal;
pub(crate) mod retention;
pub(crate) mod returns;
pub(crate) mod scrub;

mod context;

pub(crate) use context::{Conditions, Context};
