//! Repair of one log with batches from another replica: [in place](in_place), or into a new file.
//!
//! It lives here, not with the other maintenance jobs, because its state is a public part of `Log`.

pub mod in_place;
pub(crate) mod new_file;

use crate::io::FileIds;
use crate::partition::log::Log;
use crate::partition::task::Task;
use crate::stats::StoreStats;

/// One step of repair. It sees one log; everything else is a task for the store.
pub(crate) struct Repair<'a> {
    log: &'a mut Log,
    files: &'a mut FileIds,
    stats: &'a mut StoreStats,
    tasks: Vec<Task>,
}

impl<'a> Repair<'a> {
    pub(crate) fn new(log: &'a mut Log, files: &'a mut FileIds, stats: &'a mut StoreStats) -> Repair<'a> {
        Repair {
            log,
            files,
            stats,
            tasks: Vec::new(),
        }
    }

    pub(crate) fn into_tasks(self) -> Vec<Task> {
        self.tasks
    }
}
