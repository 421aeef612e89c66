//! Stands in for a store whose drive is unusable, so that its shard can still route requests.

use crate::config::StoreConfig;
use crate::error::FenceReason;
use crate::io::FileId;
use crate::journal::commit::{Commit, Content, Resume, RingFile, RingState};
use crate::limits::BLOCK;
use crate::names::SNAPSHOT_FILES;
use crate::store::checkpoint::Checkpointer;
use crate::store::{Ops, Store};
use crate::types::Lsn;

/// A store without files. As a whole it is fenced for [`FenceReason::FilesMissing`], which no other store is.
///
/// Create no partition in it: its empty log would pass for the real one.
#[doc(hidden)]
#[must_use]
pub fn offline_store(cfg: StoreConfig) -> Store {
    let (file, start) = (FileId(0), Lsn(0));
    let mut files = vec![
        RingFile {
            file,
            state: RingState::Free,
            content: Content::ZEROS,
        };
        cfg.journal_files
    ];
    files[0].state = RingState::Used {
        first: start,
        end: start,
    };
    let resume = Resume {
        files,
        current: 0,
        incarnation: 0,
        max_incarnation: 0,
        next_lsn: start,
        prev_lsn: start,
        directory: Default::default(),
        takes_runs: false,
        carried: 0,
        usable_bytes: cfg.journal_file_bytes,
        current_bytes: cfg.journal_file_bytes,
    };
    let commit = Commit::new(&cfg, BLOCK, start, resume);
    let checkpointer = Checkpointer::new(
        SNAPSHOT_FILES.map(|_| file),
        SNAPSHOT_FILES.map(|_| 0),
        0,
        0,
        start,
    );
    let mut store = Store::assemble(cfg, commit, Ops::default(), checkpointer, 0);
    store.fenced = Some(FenceReason::FilesMissing);
    store
}
