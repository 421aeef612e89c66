//! Faults that target the cleaner, mixed with the usual random faults.

use ringfence_engine::io::DiskError;
use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::files::{self, Sealed};
use crate::Violation;
use crate::cluster::operator::Operator;
use crate::cluster::{Cluster, MS, SECOND, environment, store};

/// Shorter than most disk operations.
const STEP_NS: u64 = 50_000;

impl Cluster {
    pub(super) fn break_cleaners(&mut self, faults: u64) -> Result<(), Violation> {
        let restores = !self.plan.is_scripted() && !self.plan.rots && !self.plan.plain;
        let mut operator = restores.then(|| Operator::new(self.plan.seed));
        for _ in 0..faults {
            self.rng.next_fault();
            self.set_policy_when_due();
            if let Some(operator) = &mut operator {
                operator.act(self)?;
            }
            store::act(&mut environment::Clients(self))?;
            crate::cluster::sickness::act(self);
            let nodes = self.nodes();
            let node = *self.rng.pick(&nodes);
            // While a wiped node is in the ISR, the others must stay able to lead.
            match self.rng.below(12) {
                0 | 1 if self.data_lost.is_empty() => self.crash_in_swap(node)?,
                2 if self.data_lost.is_empty() => self.fill_disk(node)?,
                3 => self.fail_output(node),
                _ => self.inject_random_fault(),
            }
            if let Some(node) = self.rotting.filter(|_| self.rng.odds(1, 2)) {
                self.rot_sealed(node);
            }
            let pause = self.rng.between(1, 800) * MS;
            self.run_for(pause)?;
        }
        Ok(())
    }

    pub(super) fn is_mid_swap(&self, node: NodeId) -> bool {
        let process = self.hosts[&node].process.as_ref();
        let swaps = |id| process.is_some_and(|process| files::mid_swap(&process.disk, id).is_some());
        self.partitions().into_iter().any(swaps)
    }

    /// Runs until a node writes cleaned segments, for at most a second; returns whether it does.
    pub(super) fn await_swap(&mut self, node: NodeId) -> Result<bool, Violation> {
        let deadline = self.now + SECOND;
        while self.is_up(node) && self.now < deadline {
            if self.is_mid_swap(node) {
                return Ok(true);
            }
            self.run_for(self.next_at().saturating_sub(self.now).clamp(STEP_NS, SECOND))?;
        }
        Ok(false)
    }

    fn crash_in_swap(&mut self, node: NodeId) -> Result<(), Violation> {
        if self.await_swap(node)? {
            let steps = self.rng.below(40);
            self.run_for(steps * STEP_NS)?;
            self.count("crash during a swap");
            let kind = *self.rng.pick(&[Crash::Kill, Crash::Power]);
            self.crash(node, kind);
            self.start(node);
        }
        Ok(())
    }

    /// Fills the disk for a while, often in the middle of a swap.
    pub(super) fn fill_disk(&mut self, node: NodeId) -> Result<(), Violation> {
        if self.rng.odds(1, 2) {
            self.await_swap(node)?;
        }
        let (room, lasts) = (self.rng.below(4) * 8_192, self.rng.between(100, 1_500) * MS);
        let Some(process) = self.process(node) else {
            return Ok(());
        };
        process.disk.set_capacity(Some(process.disk.used() + room));
        self.count("full disk");
        self.run_for(lasts)?;
        self.inspect_node(node)?;
        if let Some(disk) = self.disk_of(node) {
            disk.set_capacity(None);
        }
        Ok(())
    }

    /// Fails one operation on the cleaner's next output file.
    fn fail_output(&mut self, node: NodeId) {
        let operation = *self
            .rng
            .pick(&[OpKind::Open, OpKind::Write, OpKind::Sync, OpKind::Rename]);
        let error = *self.rng.pick(&[DiskError::NoSpace, DiskError::Io(5)]);
        let fault = Fault::new(FaultKind::Error(error), When::From(0));
        if let Some(process) = self.process(node) {
            process
                .disk
                .add_fault(fault.kind(operation).path(".cleaning").at_most(1));
            self.count("failed cleaner output");
        }
    }

    /// Keeps the cleaner from creating files until the node restarts.
    pub(super) fn stop_cleaner(&mut self, node: NodeId) {
        let fault = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
        if let Some(process) = self.process(node) {
            process.disk.add_fault(fault.kind(OpKind::Open).path(".cleaning"));
        }
    }

    /// Damages a sealed segment whose offsets another ISR member also has, cleaned or not.
    fn rot_sealed(&mut self, node: NodeId) {
        let partitions = self.partitions();
        let id = *self.rng.pick(&partitions);
        let committed = self.keyed().history(id).committed();
        self.rot_sealed_below(node, id, committed);
    }

    pub(in crate::cluster) fn rot_sealed_below(&mut self, node: NodeId, id: PartitionId, committed: u64) {
        let has_copy = self.record(id).is_some_and(|record| {
            let stays = |other: &NodeId| *other != node && !record.removing.contains(other);
            record.isr.iter().any(stays)
        });
        let candidates = self.sealed_below(node, id, committed);
        if has_copy && !candidates.is_empty() {
            let segment = self.rng.pick(&candidates).clone();
            self.damage(node, &segment);
        }
    }

    pub(super) fn committed_segments(&mut self, node: NodeId, id: PartitionId) -> Vec<Sealed> {
        let committed = self.keyed().history(id).committed();
        self.sealed_below(node, id, committed)
    }

    fn sealed_below(&mut self, node: NodeId, id: PartitionId, committed: u64) -> Vec<Sealed> {
        let mut sealed = self
            .disk_of(node)
            .map_or_else(Vec::new, |disk| files::sealed(disk, id));
        sealed.retain(|segment| segment.offsets.end <= committed);
        sealed
    }

    /// Flips a bit, makes a sector unreadable, or removes the whole file.
    pub(super) fn damage(&mut self, node: NodeId, segment: &Sealed) {
        let (is_up, kind, random) = (self.is_up(node), self.rng.below(4), self.rng.bits());
        let Some(disk) = self.disk_of(node) else { return };
        let headers = files::headers(disk, &segment.path);
        let bytes: u64 = headers.iter().map(|header| header.size as u64).sum();
        let Some(position) = random.checked_rem(bytes) else {
            return;
        };
        let fault = match kind {
            0 if is_up => {
                disk.spoil(&segment.path, position);
                "bad sector"
            }
            // Only while the node is down: a running process would keep the file open.
            0 => {
                disk.lose_file(&segment.path);
                "lost file"
            }
            _ => {
                disk.flip_bit(&segment.path, position, (random >> 61) as u8);
                "rotten range"
            }
        };
        tracing::debug!(node = node.0, segment.path, position, "damaged");
        self.count(fault);
    }
}
