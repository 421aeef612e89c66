//! Checks the events of a running store against the model.

use std::sync::Arc;

use ringfence_engine::error::{AppendError, CommandError, ReadError};
use ringfence_engine::formats::batch::TimestampType;
use ringfence_engine::store::{Appended, ReadBytes, StoreEvent};
use ringfence_engine::types::{Offset, PartitionId};

use super::{Runner, Waiting};
use crate::batch::{self, at};
use crate::sim::model::{Batch, Change, Partition, Sequence};
use crate::sim::{Profile, Violation};

impl Runner {
    pub(super) fn take_events(&mut self) -> Result<(), Violation> {
        let events = self.node()?.take_events();
        events.into_iter().try_for_each(|event| self.on_event(event))
    }

    pub(super) fn on_event(&mut self, event: StoreEvent) -> Result<(), Violation> {
        match event {
            StoreEvent::Appended {
                token,
                partition,
                result,
            } => self.on_appended(token, partition, result),
            StoreEvent::Read { token, result, .. } => match self.waiting.remove(&token) {
                Some((_, waiting)) => self.on_read(waiting, result),
                None => {
                    self.last_read = Some((token, result));
                    Ok(())
                }
            },
            StoreEvent::TimeFound { token, result, .. } => self.on_time(token, result),
            StoreEvent::Done {
                token,
                partition,
                result,
            } => self.on_done(token, partition, result),
            StoreEvent::Durable { partition, end } => {
                self.known(partition)?.durable_to(end.0)?;
                // With a single node, the durable end is the high watermark.
                self.node()?
                    .call(partition, |store, _, _| store.set_high_watermark(partition, end));
                Ok(())
            }
            StoreEvent::LogStart { partition, start } => {
                let wall_ms = self.node()?.now().wall_ms;
                self.summary.log_start_moves += 1;
                self.known(partition)?.log_start_moved(start.0, wall_ms)
            }
            StoreEvent::PartitionFenced { partition, reason } => {
                self.summary.fences += 1;
                if !self.plan.profile.may_fence() {
                    return Err(Violation(format!("{partition} was fenced: {reason}")));
                }
                if let Some(partition) = self.partitions.get_mut(&partition) {
                    partition.fence_seen = true;
                }
                Ok(())
            }
            StoreEvent::ShardFenced { reason } => {
                self.summary.fences += 1;
                self.shard_fenced = true;
                if self.plan.profile.may_fence() {
                    Ok(())
                } else {
                    Err(Violation(format!("the shard was fenced: {reason}")))
                }
            }
            StoreEvent::StallBegan(_) => {
                self.summary.stalls += 1;
                Ok(())
            }
            // The workload never reads epochs.
            StoreEvent::StallEnded { .. } | StoreEvent::EpochsRead { .. } => Ok(()),
        }
    }

    pub(super) fn known(&mut self, id: PartitionId) -> Result<&mut Partition, Violation> {
        let gone = self.gone.contains(&id);
        self.partitions
            .get_mut(&id)
            .ok_or_else(|| Violation(format!("news of {id}, which does not exist (dropped: {gone})")))
    }

    fn on_appended(
        &mut self,
        token: u64,
        id: PartitionId,
        result: Result<Appended, AppendError>,
    ) -> Result<(), Violation> {
        let Some((
            _,
            Waiting::Append {
                bytes,
                time,
                sequence,
                fresh,
                original,
                ..
            },
        )) = self.waiting.remove(&token)
        else {
            return Err(Violation(format!(
                "append {token} was answered twice or never asked"
            )));
        };
        let appended = match result {
            Ok(appended) => appended,
            Err(error) => return self.on_append_refused(id, &error, sequence, fresh, original.is_some()),
        };
        let partition = self.known(id)?;
        let settings = partition.settings.clone();
        // A batch that was built to follow a truncation that was then refused may duplicate the batch that stayed in
        // the log.
        let original = original.or_else(|| {
            let stayed = sequence.and_then(|sequence| partition.state.batch_of(sequence))?;
            Some((stayed.base, stayed.end))
        });
        if appended.duplicate || original.is_some() {
            let truncated = partition.state.truncated;
            let found = (appended.base.0, appended.end.0);
            if !appended.duplicate || original != Some(found) {
                return partition.violation(format!(
                    "retry of {original:?} (truncated before: {truncated}) was answered {appended:?}"
                ));
            }
            self.summary.duplicates += 1;
            return Ok(());
        }
        if appended.base.0 != partition.state.end {
            let end = partition.state.end;
            return partition.violation(format!("append got base {}, the end is {end}", appended.base));
        }
        let epoch = partition.state.epoch();
        let time = match settings.timestamp_type {
            TimestampType::CreateTime => time,
            TimestampType::LogAppendTime => appended.log_append_time,
        };
        let stamped = stamp(bytes, appended.base.0, epoch, settings.timestamp_type, time);
        let batch = Batch {
            base: appended.base.0,
            end: appended.end.0,
            bytes: Arc::from(stamped),
            time,
            sequence,
        };
        partition.accept(Change::Append(batch), None);
        self.summary.appended += 1;
        if settings.memory {
            // With `durability=memory`, consumers do not wait for the journal, and a crash may lose what they read.
            self.node()?
                .call(id, |store, _, _| store.set_high_watermark(id, appended.end));
        }
        Ok(())
    }

    fn on_append_refused(
        &mut self,
        id: PartitionId,
        error: &AppendError,
        sequence: Option<Sequence>,
        fresh: bool,
        retry: bool,
    ) -> Result<(), Violation> {
        self.summary.refused += 1;
        let profile = self.plan.profile;
        let forgot = matches!(
            error,
            AppendError::OutOfOrderSequence { .. }
                | AppendError::UnknownProducer { .. }
                | AppendError::InvalidProducerEpoch { .. }
        );
        if let (true, Some(sequence)) = (forgot, sequence) {
            self.forgotten.insert((id, sequence.id));
        }
        let (rotted, max_producers) = (self.has_rotted, self.config.producers);
        let partition = self.known(id)?;
        let allowed = match error {
            // Only a follower's append can fail this way.
            AppendError::NotNext { .. } => false,
            AppendError::NoSpace => profile.may_fill(),
            AppendError::Stalled => profile == Profile::Slow,
            AppendError::Place(_) | AppendError::Fenced(_) => profile.may_fence(),
            // The epoch changed, or a truncation or drop was in progress.
            AppendError::WrongEpoch { .. } | AppendError::Busy => true,
            AppendError::UnknownPartition(_) => partition.is_dropping(),
            AppendError::UnknownProducer {
                producer_id,
                full: true,
                ..
            } => partition.is_full_for(*producer_id, max_producers),
            AppendError::OutOfOrderSequence { .. }
            | AppendError::UnknownProducer { .. }
            | AppendError::InvalidProducerEpoch { .. } => sequence.is_some_and(|sequence| {
                // The sequence may be wrong because it assumed a truncation that was then refused.
                let is_next = retry || partition.is_next(sequence);
                !is_next || (!fresh && partition.may_forget(sequence.id, profile.may_damage(), rotted))
            }),
            AppendError::InvalidBatch(_) | AppendError::TooLarge { .. } => false,
        };
        if allowed { Ok(()) } else { partition.violation(format!("append was refused: {error}")) }
    }

    fn on_read(&mut self, waiting: Waiting, result: Result<ReadBytes, ReadError>) -> Result<(), Violation> {
        let Waiting::Read {
            partition: id,
            offset,
            limit,
        } = waiting
        else {
            return Err(Violation(format!("a read answers {waiting:?}")));
        };
        let profile = self.plan.profile;
        let Some(partition) = self.partitions.get(&id) else {
            return Ok(());
        };
        match result {
            Ok(bytes) => {
                self.summary.reads += 1;
                check_served(partition, offset, limit, &bytes)
            }
            Err(ReadError::OutOfRange { log_start, log_end }) => {
                // A truncation or a new log start may have overtaken the read.
                if offset < log_start.0 || offset > log_end.0 {
                    Ok(())
                } else {
                    partition.violation(format!("read at {offset} refused by {log_start}..{log_end}"))
                }
            }
            Err(ReadError::UnknownPartition(_)) if partition.is_dropping() => Ok(()),
            Err(ReadError::Busy) => Ok(()),
            Err(ReadError::Disk(_)) if profile.may_fence() => Ok(()),
            Err(ReadError::Damaged { .. }) if profile.may_damage() => self.check_listed(id, offset),
            Err(error) => partition.violation(format!("read at {offset} below {limit}: {error}")),
        }
    }

    /// Damage that is not listed can be neither repaired nor given up.
    fn check_listed(&mut self, id: PartitionId, offset: u64) -> Result<(), Violation> {
        let store = self.node()?.store_of(id);
        let is_in_log = store
            .view(id)
            .is_some_and(|it| (it.log_start.0..it.log_end.0).contains(&offset));
        let losses = store.losses(id);
        if is_in_log && !losses.iter().any(|loss| loss.offsets.contains(&offset)) {
            Err(Violation(format!(
                "{id}: offset {offset} is refused as damaged, but not listed in {losses:?}"
            )))
        } else {
            Ok(())
        }
    }

    fn on_time(
        &mut self,
        token: u64,
        result: Result<Option<(Offset, i64)>, ReadError>,
    ) -> Result<(), Violation> {
        let Some((
            _,
            Waiting::Time {
                partition: id,
                timestamp,
                limit,
            },
        )) = self.waiting.remove(&token)
        else {
            return Err(Violation(format!(
                "time lookup {token} was answered twice or never asked"
            )));
        };
        let profile = self.plan.profile;
        let Some(partition) = self.partitions.get(&id) else {
            return Ok(());
        };
        let found = match result {
            Ok(found) => found,
            Err(ReadError::Disk(_)) if profile.may_fence() => return Ok(()),
            Err(ReadError::Damaged { .. }) if profile.may_damage() => return Ok(()),
            Err(ReadError::Busy) => return Ok(()),
            Err(ReadError::UnknownPartition(_)) if partition.is_dropping() => return Ok(()),
            Err(ReadError::OutOfRange { .. }) => return Ok(()),
            Err(error) => return partition.violation(format!("lookup of time {timestamp}: {error}")),
        };
        self.summary.time_lookups += 1;
        // The log start may have moved since the request, so accept a result that matches any known start.
        let expect = |start: u64| {
            let batches = partition.state.batches.iter();
            let mut reachable = batches
                .filter(|b| b.end > start && b.base < limit && b.time >= timestamp)
                .filter(|b| partition.gap_at(b.base.max(start)).is_none());
            reachable.next().map(|batch| (batch.base.max(start), batch.time))
        };
        let found = found.map(|(offset, time)| (offset.0, time));
        let view = self.node.as_ref().and_then(|node| node.store_of(id).view(id));
        let start = view.map_or(0, |view| view.log_start.0);
        let was_truncated = !partition.truncated_batches.is_empty();
        let starts = [start, partition.start_known, partition.start_requested];
        // A log that is being deleted has no view. Its start may be any that retention or a request allows.
        let hidden = found
            .map(|it| it.0)
            .zip(self.node.as_ref())
            .filter(|(start, node)| {
                view.is_none()
                    && partition.is_dropping()
                    && partition.check_retention(*start, node.now().wall_ms).is_ok()
            });
        let mut starts = starts.into_iter().chain(hidden.map(|it| it.0));
        if starts.any(|start| expect(start) == found) || was_truncated {
            Ok(())
        } else {
            let expect = expect(start);
            partition.violation(format!(
                "first record at {timestamp} below {limit}: {found:?} instead of {expect:?}"
            ))
        }
    }

    fn on_done(
        &mut self,
        token: u64,
        id: PartitionId,
        result: Result<(), CommandError>,
    ) -> Result<(), Violation> {
        let Some((_, Waiting::Command { what, .. })) = self.waiting.remove(&token) else {
            return Err(Violation(format!(
                "command {token} was answered twice or never asked"
            )));
        };
        let may_fill = self.plan.profile.may_fill();
        let (may_fence, may_damage) = (self.plan.profile.may_fence(), self.plan.profile.may_damage());
        let store = self.node.as_ref().map(|node| node.store_of(id));
        let shard_fenced = store.is_some_and(|store| store.fenced().is_some());
        if result.is_ok() && self.awaiting_epoch.get(&id) == Some(&Some(token)) {
            self.awaiting_epoch.remove(&id);
        }
        let is_gone = self.gone.contains(&id) && !self.partitions.contains_key(&id);
        if what == "drop" && result.is_ok() && is_gone {
            // The drop was requested twice.
            return Ok(());
        }
        let partition = self.known(id)?;
        match result {
            Ok(()) if what == "drop" => {
                self.partitions.remove(&id);
                self.gone.insert(id);
                self.summary.drops += 1;
                Ok(())
            }
            Ok(()) => {
                partition.acknowledge(token);
                partition.fence_seen &= what != "accept_loss";
                self.summary.commands += 1;
                self.summary.given_up += u64::from(matches!(what, "give_up" | "accept_loss"));
                Ok(())
            }
            Err(CommandError::Busy) => {
                partition.refuse(token);
                Ok(())
            }
            Err(CommandError::Fenced(_)) if may_fence => {
                // If the whole shard is fenced, the command may still have reached the journal.
                if !shard_fenced {
                    partition.refuse(token);
                }
                Ok(())
            }
            Err(CommandError::NoSpace)
                if matches!(what, "truncate" | "begin_epoch" | "set_log_start") && may_fill =>
            {
                partition.refuse(token);
                Ok(())
            }
            Err(CommandError::Unreadable(ReadError::Disk(_))) if what == "truncate" && may_fence => {
                partition.refuse(token);
                Ok(())
            }
            Err(CommandError::Unreadable(ReadError::Damaged { .. })) if what == "truncate" && may_damage => {
                partition.refuse(token);
                Ok(())
            }
            Err(CommandError::UnknownPartition(_)) if partition.is_dropping() => {
                partition.refuse(token);
                Ok(())
            }
            Err(CommandError::OutOfRange { .. }) if what == "set_log_start" => Ok(()),
            Err(error) => partition.violation(format!("{what} was refused: {error}")),
        }
    }
}

pub(super) fn join(bytes: &ReadBytes) -> Vec<u8> {
    bytes
        .batches
        .iter()
        .map(|piece| &piece[..])
        .collect::<Vec<_>>()
        .concat()
}

fn check_served(partition: &Partition, offset: u64, limit: u64, bytes: &ReadBytes) -> Result<(), Violation> {
    let mut next = None;
    let whole = join(bytes);
    for served in batch::split(&whole) {
        let base = batch::i64_at(served, at::BASE_OFFSET) as u64;
        if let Some((from, to)) = batch::gap(served) {
            let is_one = partition.gap_at(from).is_some_and(|(_, end)| to <= end);
            let goes_on = next.map_or(from <= offset && offset < to, |next| next == from);
            if !is_one || !goes_on || to > limit {
                return partition.violation(format!(
                    "read at {offset} below {limit} served a gap {from}..{to}"
                ));
            }
            next = Some(to);
            continue;
        }
        let current = partition.state.batch_at(base);
        let mut candidates = current.into_iter().chain(&partition.truncated_batches);
        let Some(expect) = candidates.find(|b| b.base == base && *b.bytes == *served) else {
            return partition.violation(format!(
                "read at {offset}: the batch served at {base} is not the one written"
            ));
        };
        let first_holds_offset = next.is_some() || (expect.base <= offset && offset < expect.end);
        if !first_holds_offset || next.is_some_and(|next| next != base) || base >= limit {
            return partition.violation(format!(
                "read at {offset} below {limit} served {}..{} after {next:?}",
                expect.base, expect.end
            ));
        }
        next = Some(expect.end);
    }
    if bytes.next.0 != next.unwrap_or(offset) {
        return partition.violation(format!(
            "read at {offset} says next {}, served up to {next:?}",
            bytes.next
        ));
    }
    let reachable = match partition.gap_at(offset) {
        Some((_, end)) => end <= limit,
        None => partition.state.batch_at(offset).is_some_and(|b| b.base < limit),
    };
    if next.is_none() && reachable && offset < limit && partition.truncated_batches.is_empty() {
        return partition.violation(format!("read at {offset} below {limit} served nothing"));
    }
    Ok(())
}

/// The bytes that the leader must store.
fn stamp(mut bytes: Vec<u8>, base: u64, epoch: u32, kind: TimestampType, time: i64) -> Vec<u8> {
    batch::put(&mut bytes, at::BASE_OFFSET, &base.to_be_bytes());
    batch::put(&mut bytes, at::LEADER_EPOCH, &epoch.to_be_bytes());
    if kind == TimestampType::LogAppendTime {
        batch::put(&mut bytes, at::ATTRIBUTES, &8u16.to_be_bytes());
        batch::put(&mut bytes, at::MAX_TIMESTAMP, &time.to_be_bytes());
        batch::seal(&mut bytes);
    }
    bytes
}
