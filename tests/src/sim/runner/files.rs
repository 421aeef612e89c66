//! Checks of segment files as an operator sees them: deleted records leave them, and a returned one is served again.

use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::io::{Disk, DiskOp};
use ringfence_engine::types::{Offset, PartitionId};

use super::Runner;
use crate::sim::Violation;

/// Usually enough for the delay of a deletion, a roll and two checkpoints.
const TENDING_NS: u64 = 1_500_000_000;
/// On an idle store, a checkpoint can take several of them.
const TENDING_ROUNDS: usize = 8;
const BLOCK: usize = 4096;

/// A rename in a partition's directory while the process is down.
#[derive(Debug, Clone)]
pub(super) struct Renaming {
    dir: String,
    from: String,
    to: String,
}

impl Renaming {
    fn of_first_segment(id: PartitionId, from: &str, to: &str) -> Renaming {
        let dir = format!("logs/{}", id.dir_name());
        let [from, to] = [from, to].map(|extension| format!("{dir}/{:020}.{extension}", 0));
        Renaming { dir, from, to }
    }

    /// Like `rsync --ignore-existing`, it replaces no file.
    fn is_possible(&self, disk: &SimDisk) -> bool {
        disk.peek(&self.from).is_some() && disk.peek(&self.to).is_none()
    }

    /// A planned crash may interrupt it.
    pub(super) fn apply(self, disk: &mut SimDisk) {
        let Renaming { dir, from, to } = self;
        if disk.run(vec![DiskOp::Rename { from, to }]).is_ok() {
            _ = disk.run(vec![DiskOp::SyncDir { path: dir }]);
        }
    }
}

impl Runner {
    pub(in crate::sim) fn take_first_segment(&mut self, id: PartitionId) -> Result<(), Violation> {
        self.restart_after(&Renaming::of_first_segment(id, "log", "away"))
    }

    /// Checks that no record stays lost. The second start reads them all.
    pub(in crate::sim) fn return_first_segment(&mut self, id: PartitionId) -> Result<(), Violation> {
        self.restart_after(&Renaming::of_first_segment(id, "away", "log"))?;
        self.let_files_be_tended()?;
        self.restart(Crash::Power, false)?;
        let store = self.node()?.store_of(id);
        match (store.losses(id), store.view(id).and_then(|view| view.fenced)) {
            (losses, None) if losses.is_empty() => Ok(()),
            found => Err(Violation(format!(
                "{id}: its file is back, but not its records: {found:?}"
            ))),
        }
    }

    fn restart_after(&mut self, renaming: &Renaming) -> Result<(), Violation> {
        while renaming.is_possible(&self.node()?.disk) {
            self.renaming = Some(renaming.clone());
            self.restart(Crash::Kill, false)?;
        }
        Ok(())
    }

    pub(in crate::sim) fn check_space_returned(&mut self) -> Result<(), Violation> {
        for _ in 0..TENDING_ROUNDS {
            self.let_files_be_tended()?;
            if self.check_blocks().is_ok() {
                break;
            }
        }
        self.check_blocks()
    }

    /// Checks that no file below `dir` has `bytes`, which were only at offset 0 of the partitions `ids`. A planned crash may have
    /// undone their deletion.
    pub(in crate::sim) fn check_erased(
        &mut self,
        ids: &[PartitionId],
        dir: &str,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        let mut files = Vec::new();
        for _ in 0..2 * TENDING_ROUNDS {
            self.let_files_be_tended()?;
            let node = self.node()?;
            let mut views = ids.iter().filter_map(|id| node.store_of(*id).view(*id));
            files = node.disk.files_with(dir, bytes);
            if files.is_empty() || views.any(|view| view.log_start == Offset(0) && view.log_end > Offset(0)) {
                return Ok(());
            }
        }
        Err(Violation(format!("deleted records are still in {files:?}")))
    }

    /// Checks that the files have no more blocks than the remaining records need. Each batch must fill an index interval.
    fn check_blocks(&self) -> Result<(), Violation> {
        let Some(node) = &self.node else { return Ok(()) };
        for (id, partition) in &self.partitions {
            let start = node.store_of(*id).view(*id).map_or(0, |view| view.log_start.0);
            let kept = partition.state.batches.iter().filter(|batch| batch.end > start);
            let needed: usize = kept.map(|batch| batch.bytes.len().div_ceil(BLOCK) + 1).sum();
            let used = blocks_with_records(&node.disk, *id);
            if used > needed {
                let files = node.disk.names(&format!("logs/{}", id.dir_name()));
                return partition.violation(format!(
                    "deleted records keep their space: {used} blocks instead of {needed}, from offset {start} in {files:?}"
                ));
            }
        }
        Ok(())
    }

    /// Lets time pass until no planned crash has intervened.
    fn let_files_be_tended(&mut self) -> Result<(), Violation> {
        loop {
            let starts = self.summary.starts;
            for id in self.partitions.keys().copied().collect::<Vec<_>>() {
                let end = Offset(self.end_of(id));
                self.node()?
                    .call(id, |store, _, _| store.set_high_watermark(id, end));
            }
            self.pass_time(TENDING_NS)?;
            if starts == self.summary.starts {
                return Ok(());
            }
        }
    }
}

fn blocks_with_records(disk: &SimDisk, id: PartitionId) -> usize {
    let dir = format!("logs/{}", id.dir_name());
    let names = disk.names(&dir).unwrap_or_default();
    let segments = names.iter().filter(|entry| entry.name.contains(".log"));
    let files = segments.filter_map(|entry| disk.peek(&format!("{dir}/{}", entry.name)));
    files
        .map(|bytes| bytes.chunks(BLOCK).filter(|block| *block != [0; BLOCK]).count())
        .sum()
}
