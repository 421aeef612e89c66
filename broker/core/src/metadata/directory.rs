//! What a data directory remembers about its last run, so that a copy of it is recognized.

use serde::{Deserialize, Serialize};

use super::records::{BOOT, BootRecord, encode, fetch};
use super::{MetadataError, MetadataStore, Transaction};

const KEY: &str = "directory";

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct DirectoryRecord {
    fingerprint: u64,
    /// [`BootRecord::starts`] of the run that last stopped cleanly.
    stopped: u32,
}

/// A data directory as a start finds it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Directory {
    /// Differs between a directory and a copy of its files; 0 if it is unknown.
    pub(crate) fingerprint: u64,
    /// This is the first start since its files were copied.
    pub(crate) is_new_copy: bool,
    /// The previous run has stopped cleanly, so this is no snapshot of a running broker.
    pub(crate) was_stopped: bool,
}

impl Directory {
    /// Call it after the boot counter was raised.
    pub fn note_start(store: &mut impl MetadataStore, fingerprint: u64) -> Result<Directory, MetadataError> {
        let (record, _) = fetch::<DirectoryRecord>(store, KEY)?.unwrap_or_default();
        if record.fingerprint != fingerprint {
            put(
                store,
                DirectoryRecord {
                    fingerprint,
                    ..record
                },
            )?;
        }
        Ok(Directory {
            fingerprint,
            is_new_copy: ![0, fingerprint].contains(&record.fingerprint),
            was_stopped: record.stopped + 1 == starts(store)?,
        })
    }

    pub fn note_stop(store: &mut impl MetadataStore) -> Result<(), MetadataError> {
        let (record, _) = fetch::<DirectoryRecord>(store, KEY)?.unwrap_or_default();
        let stopped = starts(store)?;
        put(store, DirectoryRecord { stopped, ..record })
    }
}

fn starts(store: &impl MetadataStore) -> Result<u32, MetadataError> {
    Ok(fetch::<BootRecord>(store, BOOT)?.map_or(0, |(record, _)| record.starts))
}

fn put(store: &mut impl MetadataStore, record: DirectoryRecord) -> Result<(), MetadataError> {
    let mut transaction = Transaction::default();
    transaction.put(KEY, encode(record));
    store.commit(transaction).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::boot::{Start, boot};
    use crate::metadata::memory::Memory;

    #[test]
    fn a_start_knows_a_copy_and_a_clean_stop() {
        let mut store = Memory::default();
        let mut start = |fingerprint, stops| {
            boot(&mut store, Start::default()).unwrap();
            let found = Directory::note_start(&mut store, fingerprint).unwrap();
            if stops {
                Directory::note_stop(&mut store).unwrap();
            }
            (found.is_new_copy, found.was_stopped)
        };
        assert!(!start(7, true).0);
        assert_eq!(start(7, false), (false, true));
        assert_eq!(start(8, false), (true, false));
        assert_eq!(start(8, false), (false, false));
    }
}
