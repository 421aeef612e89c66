//! One partition's log in memory, and the rules that need nothing else.

pub(crate) mod append_times;
pub(crate) mod checks;
pub mod damage;
pub mod log;
pub(crate) mod old_epochs;
pub(crate) mod repair;
pub mod segment;
pub mod snapshot;
