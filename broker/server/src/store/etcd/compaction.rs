//! Keeps etcd's history from filling its quota. By default etcd keeps every old value, and brokers need none.
//!
//! Growth triggers a compaction, not time: a few broker restarts write many times the size of the live records, and a
//! quiet cluster writes nothing.

use ringfence_core::metadata::Version;
use ringfence_core::settings::etcd::CompactionMode;

use super::Etcd;
use super::failure::Failure;

/// Less history than this is not worth a compaction.
const MIN_GROWTH_BYTES: u64 = 1 << 20;
/// The maximum number of revisions between compactions. etcd may not report its size, and counts freed pages only after
/// further writes.
const REVISIONS: u64 = 200;

/// Compacts during one controller term.
#[derive(Debug)]
pub(crate) struct Compactor {
    mode: CompactionMode,
    /// The smallest size since the last attempt: an estimate of the live records.
    live_bytes: u64,
    attempted_at: Version,
    warned: bool,
}

impl Compactor {
    pub(crate) fn new(mode: CompactionMode) -> Compactor {
        Compactor {
            mode,
            live_bytes: 0,
            attempted_at: Version(0),
            warned: false,
        }
    }

    /// Compacts up to `revision` if that is due and allowed. Returns whether it did.
    pub(crate) async fn step(
        &mut self,
        store: &Etcd,
        revision: Version,
        in_use: Option<u64>,
    ) -> Result<bool, Failure> {
        self.live_bytes = self.live_bytes.min(in_use.unwrap_or(u64::MAX));
        if !self.is_due(revision, in_use) {
            return Ok(false);
        }
        let allowed = match self.mode {
            CompactionMode::Auto => store.is_dedicated().await?,
            CompactionMode::Always => true,
            CompactionMode::Never => return Ok(false),
        };
        let compacted = allowed && store.compact(revision).await?;
        (self.live_bytes, self.attempted_at) = (in_use.unwrap_or(0), revision);
        if !compacted && !std::mem::replace(&mut self.warned, true) {
            let why = if allowed {
                "our etcd user may not compact"
            } else {
                "etcd may hold keys of others; etcd.compaction=always discards their history too"
            };
            tracing::warn!(
                why,
                "etcd's history is not compacted: run etcd with --auto-compaction-retention and set etcd.compaction=never"
            );
        }
        Ok(compacted)
    }

    /// A compaction visits every key, so the growth threshold is proportional to the live data.
    fn is_due(&self, revision: Version, in_use: Option<u64>) -> bool {
        let threshold = self.live_bytes + MIN_GROWTH_BYTES.max(self.live_bytes / 4);
        in_use.is_some_and(|bytes| bytes >= threshold) || revision.0 >= self.attempted_at.0 + REVISIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_makes_a_compaction_due() {
        let mut compactor = Compactor::new(CompactionMode::Auto);
        assert!(!compactor.is_due(Version(9), Some(500 << 10)));
        assert!(compactor.is_due(Version(9), Some(1 << 20)));
        (compactor.live_bytes, compactor.attempted_at) = (40 << 20, Version(1_000));
        assert!(!compactor.is_due(Version(1_001), Some(49 << 20)));
        assert!(compactor.is_due(Version(1_001), Some(50 << 20)));
        assert!(!compactor.is_due(Version(1_199), None));
        assert!(compactor.is_due(Version(1_200), None));
    }
}
