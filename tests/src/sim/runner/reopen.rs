//! Checks a restarted node: everything that it serves is compared with the model.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::error::ReadError;
use ringfence_engine::partition::damage::Cause;
use ringfence_engine::store::ReadBytes;
use ringfence_engine::types::PartitionId;

use super::events::join;
use super::{Runner, TIMEOUT_NS, Waiting};
use crate::batch::{self, at};
use crate::sim::Violation;
use crate::sim::model::Observed;

/// Log starts of a partition around a restart.
#[derive(Clone, Copy)]
struct Starts {
    /// Reported before the restart.
    known: u64,
    /// Found right after the restart.
    first: u64,
}

impl Runner {
    /// Compares everything a reopened node serves with the model.
    pub(super) fn check_reopened(&mut self) -> Result<(), Violation> {
        self.summary.starts += 1;
        self.check_gone()?;
        let ids: Vec<PartitionId> = self.partitions.keys().copied().collect();
        for id in &ids {
            let partition = &self.partitions[id];
            let (id, name, settings) = (*id, partition.name.clone(), partition.settings.clone());
            if !partition.is_dropping() {
                self.node()?
                    .call(id, |store, _, _| store.create(id, &name, settings));
            }
        }
        // Capture both log starts before any time passes. A crash may undo a log start that was not durable, and
        // retention then raises and reports it again while other partitions are checked.
        let mut starts = BTreeMap::new();
        for id in &ids {
            let known = self.partitions[id].start_known;
            let view = self.node()?.store_of(*id).view(*id);
            let first = view.map_or(known, |view| view.log_start.0);
            starts.insert(*id, Starts { known, first });
        }
        for id in ids {
            if self.partitions[&id].is_dropping() {
                self.finish_drop(id)?;
            } else {
                self.check_partition(id, starts[&id])?;
            }
        }
        let ids: Vec<PartitionId> = self.partitions.keys().copied().collect();
        for id in ids {
            // As at every start of a node.
            self.begin_epoch(id)?;
            if self.partitions.len() > 64 {
                break;
            }
        }
        Ok(())
    }

    fn check_gone(&mut self) -> Result<(), Violation> {
        let known: Vec<PartitionId> = self
            .node()?
            .stores()
            .iter()
            .flat_map(|store| store.partitions().map(|(id, _)| id))
            .collect();
        match known.iter().find(|id| self.gone.contains(id)) {
            Some(id) => Err(Violation(format!("{id} was dropped and is back"))),
            None => Ok(()),
        }
    }

    /// Repeats a drop that did not complete, as the broker does for partitions that its metadata no longer lists.
    fn finish_drop(&mut self, id: PartitionId) -> Result<(), Violation> {
        let known = self
            .node()?
            .store_of(id)
            .partitions()
            .any(|(known, _)| known == id);
        if !known {
            self.partitions.remove(&id);
            self.gone.insert(id);
            return Ok(());
        }
        let token = self.token(Waiting::Command { what: "drop" })?;
        self.node()?
            .call(id, |store, now, out| store.drop_partition(now, token, id, out));
        self.take_events()
    }

    fn check_partition(&mut self, id: PartitionId, starts: Starts) -> Result<(), Violation> {
        let Some(view) = self.node()?.store_of(id).view(id) else {
            return self.partitions[&id].violation("not known after reopening".to_owned());
        };
        let fenced = view.fenced.is_some();
        if fenced && !self.plan.profile.may_fence() {
            return self.partitions[&id].violation(format!("fenced after reopening: {:?}", view.fenced));
        }
        let mut seen = Observed {
            first_start: starts.first,
            known_start: starts.known,
            log_start: view.log_start.0,
            log_end: view.log_end.0,
            epoch: view.epoch.0,
            fenced,
            may_forget_orders: self.has_rotted,
            ..Observed::default()
        };
        if view.durable_end != view.log_end && !fenced {
            let (durable, end) = (view.durable_end, view.log_end);
            return self.partitions[&id]
                .violation(format!("reopened with durable end {durable}, log end {end}"));
        }
        let losses = self.node()?.store_of(id).losses(id).into_iter();
        seen.given_up = losses
            .filter(|loss| loss.cause == Cause::GivenUp)
            .map(|loss| loss.offsets)
            .collect();
        self.read_everything(id, &mut seen)?;
        let lenient = self.plan.profile.may_damage();
        let wall_ms = self.node()?.now().wall_ms;
        let Some(partition) = self.partitions.get_mut(&id) else {
            return Ok(());
        };
        partition.fence_seen = fenced;
        partition.adopt(&seen, lenient, wall_ms)
    }

    fn read_everything(&mut self, id: PartitionId, seen: &mut Observed) -> Result<(), Violation> {
        let mut next = seen.log_start;
        let mut failures = 0;
        while next < seen.log_end {
            let max_bytes = *self.rng.pick(&[1, 30_000, 1 << 20]);
            let token = self.issue_read(id, next, seen.log_end, max_bytes)?;
            // The model does not know yet which state survived, so the result is not checked against it.
            self.waiting.remove(&token);
            match self.await_read(token)? {
                Ok(bytes) if bytes.batches.is_empty() => {
                    return self.partitions[&id]
                        .violation(format!("nothing served at {next} after reopening"));
                }
                Ok(bytes) => {
                    for batch in batch::split(&join(&bytes)) {
                        match batch::gap(batch) {
                            Some(gap) => seen.gaps.push(gap),
                            None => seen
                                .batches
                                .push((batch::i64_at(batch, at::BASE_OFFSET) as u64, Arc::from(batch))),
                        }
                    }
                    next = bytes.next.0;
                }
                Err(ReadError::Damaged { from, to }) if self.plan.profile.may_damage() => {
                    seen.refused.push((from.0.max(next), to.0));
                    next = to.0.max(next + 1);
                }
                Err(ReadError::Disk(_)) if self.plan.profile.may_fence() && failures < 10 => failures += 1,
                // Retention does not wait for the check.
                Err(ReadError::OutOfRange { log_start, .. }) if log_start.0 > next => {
                    seen.batches.clear();
                    seen.gaps.clear();
                    seen.log_start = log_start.0;
                    next = log_start.0;
                }
                Err(error) => {
                    return self.partitions[&id]
                        .violation(format!("read at {next} after reopening: {error}"));
                }
            }
        }
        Ok(())
    }

    fn await_read(&mut self, token: u64) -> Result<Result<ReadBytes, ReadError>, Violation> {
        let start = self.node()?.disk.now();
        loop {
            self.node()?.end_turn();
            self.take_events()?;
            if let Some((_, result)) = self.last_read.take_if(|(answered, _)| *answered == token) {
                return Ok(result);
            }
            let node = self.node()?;
            if node.disk.now() > start + TIMEOUT_NS || node.next_at().is_none() {
                return Err(Violation(format!("read {token} is never answered")));
            }
            node.turn(start + TIMEOUT_NS + 1);
        }
    }

    /// Checks that every partition accepts writes again on a healthy disk.
    pub(super) fn check_service_returned(&mut self) -> Result<(), Violation> {
        let ids: Vec<PartitionId> = self.partitions.keys().copied().collect();
        for id in ids {
            if self
                .partitions
                .get(&id)
                .is_some_and(|p| !p.is_dropping() && !p.fence_seen)
            {
                let before = self.summary.appended;
                self.append_values(id, &[vec![7; 300]], -1)?;
                self.drain()?;
                if self.summary.appended == before {
                    return self.partitions[&id].violation("no append is taken on a healthy disk".to_owned());
                }
            }
        }
        self.drain()
    }
}
