//! What the owner of a store does besides passing it requests and completions.
//!
//! An owner also bounds [open files](crate::config::StoreConfig::open_files) and [buffers](crate::io::buf::limit_memory).

use crate::store::Store;

/// From this much free space on, a partition's first writes need not wait for its files.
const AMPLE_BYTES: u64 = 512 << 20;
/// Below this, and below a tenth of the volume, every deleted block is freed.
const SCARCE_BYTES: u64 = 128 << 20;

/// Starts the background work on old files. Call it after recovery, before any partition is created.
pub fn begin(store: &mut Store) {
    store.check_files();
    store.watch_for_returned_files();
}

/// Call it every few seconds with the total and free bytes of the segments' volume, if they are known.
pub fn report_space(store: &mut Store, usage: Option<(u64, u64)>) {
    store.set_ample_space(usage.is_some_and(|(_, free)| free >= AMPLE_BYTES));
    store.reclaim_space(usage.is_some_and(|(total, free)| free < SCARCE_BYTES.min(total / 10)));
}
