//! One partition's log in memory, and the rules that need nothing else.

pub(crate) mod append;
pub(crate) mod append_times;
pub(crate) mod checks;
pub mod compaction;
pub mod damage;
pub(crate) mod deleted_prefix;
pub(crate) mod excerpt;
pub(crate) mod first_batches;
pub(crate) mod index_load;
pub(crate) mod log;
pub(crate) mod old_epochs;
pub(crate) mod packed;
pub(crate) mod producer_rebuild;
pub mod repair;
pub(crate) mod requests;
pub(crate) mod returned;
mod salvage;
pub(crate) mod segment;
pub(crate) mod settings;
pub mod snapshot;
pub(crate) mod stand_in;
pub(crate) mod task;
pub(crate) mod tiering;
