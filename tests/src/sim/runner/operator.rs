//! The operator's actions: requesting scrubs, and giving up lost records.

use ringfence_engine::error::FenceReason;
use ringfence_engine::io::FileClass;
use ringfence_engine::partition::damage::Cause;
use ringfence_engine::types::PartitionId;

use super::{Runner, Waiting};
use crate::sim::Violation;
use crate::sim::model::Change;

impl Runner {
    /// Flips a bit of a segment while the node runs, if scrubbing is enabled. Half of the time it also requests a
    /// scrub.
    pub(super) fn rot_in_a_segment(&mut self) -> Result<(), Violation> {
        if self.config.scrub_bytes_per_second == 0 {
            return Ok(());
        }
        let hit = self.node()?.disk.flip_random_bit(FileClass::Segment);
        let flips = self.summary.faults.entry("Segment".to_owned()).or_default();
        *flips += u64::from(hit.is_some());
        if self.rng.odds(1, 2) {
            let ids: Vec<PartitionId> = self.partitions.keys().copied().collect();
            ids.into_iter().try_for_each(|id| self.ask_for_scrub(id))?;
            self.pass_time(50_000_000)?;
        }
        Ok(())
    }

    fn ask_for_scrub(&mut self, id: PartitionId) -> Result<(), Violation> {
        let since = self.node()?.now().wall_ms;
        self.node()?.call(id, |store, _, _| {
            store.scrub(id, since);
        });
        self.after_call()
    }

    /// Occasionally requests a scrub or gives up damage, if scrubbing is enabled.
    pub(super) fn operate(&mut self) -> Result<(), Violation> {
        if self.config.scrub_bytes_per_second == 0 || self.plan.script.is_some() {
            return Ok(());
        }
        match (self.rng.below(24), self.some_partition()) {
            (0, Some(id)) => self.ask_for_scrub(id),
            (1..4, Some(id)) if self.plan.profile.may_damage() => self.give_up_damage(id),
            _ => Ok(()),
        }
    }

    /// Gives up one damaged range of a partition, or accepts a loss whose extent recovery could not determine.
    pub(in crate::sim) fn give_up_damage(&mut self, id: PartitionId) -> Result<(), Violation> {
        let store = self.node()?.store_of(id);
        let Some(view) = store.view(id) else {
            return Ok(());
        };
        let damaged = store.losses(id).into_iter();
        let damaged: Vec<_> = damaged.filter(|loss| loss.cause != Cause::GivenUp).collect();
        if view.fenced == Some(FenceReason::Damaged) {
            let token = self.token(Waiting::Command { what: "accept_loss" })?;
            let (end, epoch) = (view.log_end.0, view.epoch.0);
            self.change(id, Change::AcceptLoss { end, epoch }, token);
            self.node()?
                .call(id, |store, now, out| store.accept_loss(now, token, id, out));
        } else if !damaged.is_empty() {
            let offsets = self.rng.pick(&damaged).offsets.clone();
            let token = self.token(Waiting::Command { what: "give_up" })?;
            let (from, to) = (offsets.start, offsets.end);
            self.change(id, Change::GiveUp { from, to }, token);
            self.node()?
                .call(id, |store, now, out| store.give_up(now, token, id, offsets, out));
        }
        self.after_call()
    }
}
