//! The commands that a run sends to the node, chosen by the seed or by a script.

use ringfence_engine::formats::batch::TimestampType;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::{Fault, FaultKind, OpKind, Rng, When};
use ringfence_engine::io::{Disk, FileClass};
use ringfence_engine::store::{AppendRequest, LogSettings, ReadRequest};
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, TopicId};

use super::{Node, Runner, TIMEOUT_NS, Waiting};
use crate::batch::{self, Producer, at};
use crate::sim::Violation;
use crate::sim::model::{Batch, Change, Partition, Sequence};

impl Runner {
    /// Picks a random partition that is not being dropped.
    pub(super) fn some_partition(&mut self) -> Option<PartitionId> {
        let live = self.partitions.values().filter(|p| !p.is_dropping());
        let live: Vec<PartitionId> = live.map(|p| p.id).collect();
        (!live.is_empty()).then(|| *self.rng.pick(&live))
    }

    pub(super) fn has_waiting_append(&self, id: PartitionId) -> bool {
        let mut waiting = self.waiting.values();
        waiting.any(|(_, w)| matches!(w, Waiting::Append { partition, .. } if *partition == id))
    }

    pub(super) fn create(&mut self) -> Result<(), Violation> {
        if self.partitions.len() >= 8 {
            return Ok(());
        }
        let settings = self.settings();
        // Few names, so that a dropped topic's name comes back soon.
        let name = format!("topic-{}", self.rng.below(4));
        self.create_as(&name, settings).map(|_| ())
    }

    /// Creates a partition and begins its first epoch.
    pub(in crate::sim) fn create_as(
        &mut self,
        name: &str,
        settings: LogSettings,
    ) -> Result<PartitionId, Violation> {
        let mut topic = [0; 16];
        topic[..8].copy_from_slice(&self.rng.bits().to_be_bytes());
        topic[8..].copy_from_slice(&self.next_topic.to_be_bytes());
        self.next_topic += 1;
        let id = PartitionId {
            topic: TopicId(topic),
            index: self.rng.below(3) as u32,
        };
        let mut partition = Partition::new(id, name, settings.clone());
        partition.may_lose_times = self.plan.profile.may_damage();
        self.partitions.insert(id, partition);
        self.node()?
            .call(id, |store, _, _| store.create(id, name, settings));
        self.begin_epoch(id)?;
        Ok(id)
    }

    fn settings(&mut self) -> LogSettings {
        let rng = &mut self.rng;
        LogSettings {
            segment_bytes: *rng.pick(&[16 << 10, 40_000, 128 << 10, 1 << 20]),
            segment_ms: *rng.pick(&[u64::MAX, u64::MAX, 200, 3_600_000]),
            retention_bytes: *rng.pick(&[None, None, None, Some(0), Some(60_000), Some(300_000)]),
            retention_ms: *rng.pick(&[None, None, None, Some(500), Some(60_000)]),
            max_message_bytes: 1 << 20,
            ages_from_append: false,
            timestamp_type: *rng.pick(&[
                TimestampType::CreateTime,
                TimestampType::CreateTime,
                TimestampType::LogAppendTime,
            ]),
            memory: rng.odds(1, 6),
        }
    }

    pub(super) fn begin_epoch_somewhere(&mut self) -> Result<(), Violation> {
        match self.some_partition() {
            Some(id) => self.begin_epoch(id),
            None => Ok(()),
        }
    }

    pub(in crate::sim) fn begin_epoch(&mut self, id: PartitionId) -> Result<(), Violation> {
        let what = "begin_epoch";
        if self.has_waiting_append(id) {
            return Ok(());
        }
        let epoch = self.next_epoch;
        self.next_epoch += 1;
        let token = self.token(Waiting::Command { what })?;
        if let Some(asked) = self.awaiting_epoch.get_mut(&id) {
            *asked = Some(token);
        }
        self.change(id, Change::Epoch(epoch), token);
        self.node()?.call(id, |store, now, out| {
            store.begin_epoch(now, token, id, LeaderEpoch(epoch), out);
        });
        self.after_call()
    }

    pub(super) fn change(&mut self, id: PartitionId, change: Change, token: u64) {
        if let Some(partition) = self.partitions.get_mut(&id) {
            partition.accept(change, Some(token));
        }
    }

    pub(super) fn append_burst(&mut self) -> Result<(), Violation> {
        let Some(id) = self.some_partition() else {
            return Ok(());
        };
        for _ in 0..self.rng.between(1, 5) {
            if self.waiting.len() > 40 {
                break;
            }
            self.append(id)?;
        }
        self.after_call()
    }

    pub(super) fn append(&mut self, id: PartitionId) -> Result<(), Violation> {
        let grain = self.node()?.disk.grain();
        let max = self.config.max_batch_bytes(grain);
        let values = values(&mut self.rng, max.min(200_000));
        let producer = self.rng.below(4) as i64 - 1;
        self.append_values(id, &values, producer)
    }

    /// Appends one batch of `values` from the given producer; -1 means no producer id.
    pub(in crate::sim) fn append_values(
        &mut self,
        id: PartitionId,
        values: &[Vec<u8>],
        producer_id: i64,
    ) -> Result<(), Violation> {
        if self.awaiting_epoch.contains_key(&id) {
            return self.begin_epoch(id);
        }
        let Some(partition) = self.partitions.get(&id) else {
            return Ok(());
        };
        let epoch = partition.state.epoch();
        // A producer sends its next sequence. While it has a batch in flight, the new batch carries no producer id.
        let newest = partition.state.newest_of(producer_id);
        let under_way = self.waiting.values().any(|(_, waiting)| {
            matches!(waiting, Waiting::Append { partition, sequence: Some(s), .. }
                if *partition == id && s.id == producer_id)
        });
        let producer = match producer_id {
            0.. if !under_way => {
                let raise = self.rng.odds(1, 30) || self.forgotten.remove(&(id, producer_id));
                let used = self.epochs_used.get(&(id, producer_id)).copied();
                next_sequence(producer_id, newest, used.filter(|_| raise))
            }
            _ => Producer::NONE,
        };
        let now = self.node()?.now();
        let time = now.wall_ms - self.rng.below(2_000) as i64;
        let values: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
        let bytes = batch::build(&values, time, producer);
        let sequence = (producer.id >= 0).then(|| Sequence {
            id: producer.id,
            epoch: producer.epoch,
            first: producer.sequence,
            last: producer.sequence + values.len() as i32 - 1,
        });
        self.send(id, epoch, bytes, time, sequence, None)
    }

    /// Appends a record without a timestamp; the model ages it from now.
    pub(in crate::sim) fn append_untimed(&mut self, id: PartitionId) -> Result<(), Violation> {
        let Some(epoch) = self.partitions.get(&id).map(|p| p.state.epoch()) else {
            return Ok(());
        };
        let now = self.node()?.now();
        self.send(
            id,
            epoch,
            batch::build(&[b"untimed"], -1, Producer::NONE),
            now.wall_ms,
            None,
            None,
        )
    }

    /// Checks that retention has emptied the partition.
    pub(in crate::sim) fn check_expired(&mut self, id: PartitionId) -> Result<(), Violation> {
        // A crash may lower the high watermark, and retention stops there.
        let mut starts = 0;
        while starts != self.summary.starts {
            starts = self.summary.starts;
            let end = Offset(self.end_of(id));
            self.node()?
                .call(id, |store, _, _| store.set_high_watermark(id, end));
            self.pass_time(100_000_000)?;
        }
        match self.node()?.store_of(id).view(id) {
            Some(view) if view.log_start < view.log_end => Err(Violation(format!(
                "{id}: offset {} outlives retention.ms",
                view.log_start
            ))),
            _ => Ok(()),
        }
    }

    fn send(
        &mut self,
        id: PartitionId,
        epoch: u32,
        bytes: Vec<u8>,
        time: i64,
        sequence: Option<Sequence>,
        original: Option<(u64, u64)>,
    ) -> Result<(), Violation> {
        let batch = BufSlice::copy_of(&bytes);
        let fresh = sequence.is_some_and(|sequence| original.is_none() && self.begins_epoch(id, sequence));
        let token = self.token(Waiting::Append {
            partition: id,
            bytes,
            time,
            sequence,
            fresh,
            original,
        })?;
        let request = AppendRequest {
            token,
            partition: id,
            epoch: LeaderEpoch(epoch),
            batch,
            begins_anywhere: false,
            is_awaited: true,
        };
        self.node()?
            .call(id, |store, now, out| store.append(now, request, out));
        self.take_events()
    }

    /// Records a producer's epoch. Returns whether it is higher than any that the producer has used.
    fn begins_epoch(&mut self, id: PartitionId, sequence: Sequence) -> bool {
        let used = self.epochs_used.get(&(id, sequence.id)).copied();
        let is_new = used.is_none_or(|used| sequence.epoch > used);
        if is_new {
            self.epochs_used.insert((id, sequence.id), sequence.epoch);
        }
        is_new
    }

    /// Resends a batch that is already in the log, as if its response was lost.
    pub(super) fn retry_an_old_batch(&mut self) -> Result<(), Violation> {
        let Some(id) = self.some_partition() else {
            return Ok(());
        };
        if self.has_waiting_append(id) {
            return Ok(());
        }
        let Some(partition) = self.partitions.get(&id) else {
            return Ok(());
        };
        let producer_id = self.rng.below(3) as i64;
        let batches = partition.state.batches.iter().rev();
        let own = batches.filter(|b| b.sequence.is_some_and(|s| s.id == producer_id));
        let own: Vec<Batch> = own.take(5).cloned().collect();
        if own.is_empty() {
            return Ok(());
        }
        if partition.damaged || (self.has_rotted && !partition.holds_last_batches_of(producer_id)) {
            // The store may have forgotten the original.
            return Ok(());
        }
        let batch = self.rng.pick(&own).clone();
        let newest = own[0].sequence.map(|s| s.epoch);
        if batch.sequence.map(|s| s.epoch) == newest {
            self.send_again(id, &batch)
        } else {
            Ok(())
        }
    }

    pub(in crate::sim) fn retry_newest(&mut self, id: PartitionId) -> Result<(), Violation> {
        let partition = self.partitions.get(&id);
        match partition.and_then(|p| p.state.batches.last().cloned()) {
            Some(batch) => self.send_again(id, &batch),
            None => Ok(()),
        }
    }

    /// Truncates the newest batch and sends it again: it is no duplicate.
    pub(in crate::sim) fn retry_truncated(&mut self, id: PartitionId) -> Result<(), Violation> {
        let Some(batch) = self
            .partitions
            .get(&id)
            .and_then(|p| p.state.batches.last().cloned())
        else {
            return Ok(());
        };
        self.truncate_to(id, batch.base)?;
        self.drain()?;
        // A crash may have undone the truncation.
        let original = (self.end_of(id) > batch.base).then_some((batch.base, batch.end));
        self.resend(id, &batch, original)
    }

    pub(in crate::sim) fn retry_oldest(&mut self, id: PartitionId) -> Result<(), Violation> {
        let oldest = self
            .partitions
            .get(&id)
            .and_then(|p| p.state.batches.first().cloned());
        oldest.map_or(Ok(()), |batch| self.send_again(id, &batch))
    }

    fn send_again(&mut self, id: PartitionId, batch: &Batch) -> Result<(), Violation> {
        self.resend(id, batch, Some((batch.base, batch.end)))
    }

    /// Resends a batch. `original` is its offset range if the log still has it.
    fn resend(
        &mut self,
        id: PartitionId,
        batch: &Batch,
        original: Option<(u64, u64)>,
    ) -> Result<(), Violation> {
        let epoch = self.partitions.get(&id).map_or(0, |p| p.state.epoch());
        // As the producer sent it: without offset and epoch.
        let mut bytes = batch.bytes.to_vec();
        batch::put(&mut bytes, at::BASE_OFFSET, &[0; 8]);
        batch::put(&mut bytes, at::LEADER_EPOCH, &[0xff; 4]);
        batch::put(&mut bytes, at::ATTRIBUTES, &[0; 2]);
        let time = batch::i64_at(&bytes, at::BASE_TIMESTAMP);
        batch::put(&mut bytes, at::MAX_TIMESTAMP, &time.to_be_bytes());
        batch::seal(&mut bytes);
        self.send(id, epoch, bytes, batch.time, batch.sequence, original)?;
        self.after_call()
    }

    pub(super) fn read(&mut self) -> Result<(), Violation> {
        let Some(id) = self.some_partition() else {
            return Ok(());
        };
        let Some(view) = self.node()?.store_of(id).view(id) else {
            return Ok(());
        };
        let (start, end) = (view.log_start.0, view.log_end.0);
        let offset = match self.rng.below(10) {
            0 => end + self.rng.below(3),
            1 => start.saturating_sub(self.rng.below(3)),
            _ => self.rng.between(start, end),
        };
        let limit = if self.rng.odds(1, 3) { end } else { view.durable_end.0 };
        let max_bytes = *self.rng.pick(&[1, 5_000, 70_000, 1 << 20]);
        self.issue_read(id, offset, limit, max_bytes)?;
        self.after_call()
    }

    pub(super) fn issue_read(
        &mut self,
        id: PartitionId,
        offset: u64,
        limit: u64,
        max_bytes: usize,
    ) -> Result<u64, Violation> {
        let token = self.token(Waiting::Read {
            partition: id,
            offset,
            limit,
        })?;
        let request = ReadRequest {
            token,
            partition: id,
            offset: Offset(offset),
            limit: Offset(limit),
            max_bytes,
        };
        self.node()?
            .call(id, |store, now, out| store.read(now, request, out));
        Ok(token)
    }

    pub(super) fn seek_time(&mut self) -> Result<(), Violation> {
        let Some(id) = self.some_partition() else {
            return Ok(());
        };
        let Some(view) = self.node()?.store_of(id).view(id) else {
            return Ok(());
        };
        let now = self.node()?.now().wall_ms;
        let timestamp = now - self.rng.below(4_000) as i64 + 100;
        let limit = view.durable_end.0;
        let token = self.token(Waiting::Time {
            partition: id,
            timestamp,
            limit,
        })?;
        self.node()?.call(id, |store, now, out| {
            store.offset_for_time(now, token, id, timestamp, Offset(limit), out);
        });
        self.after_call()
    }

    pub(super) fn truncate(&mut self) -> Result<(), Violation> {
        let Some(id) = self.some_partition() else {
            return Ok(());
        };
        if self.has_waiting_append(id) {
            return Ok(());
        }
        let Some(view) = self.node()?.store_of(id).view(id) else {
            return Ok(());
        };
        // Truncate mostly near the end, and always at a batch boundary, where replicas diverge.
        let (start, end) = (view.log_start.0, view.log_end.0);
        let Some(partition) = self.partitions.get(&id) else {
            return Ok(());
        };
        let bases = partition.state.batches.iter().map(|batch| batch.base);
        let mut bases: Vec<u64> = bases.filter(|base| *base >= start).collect();
        bases.push(end);
        let back = if self.rng.odds(3, 4) {
            self.rng.index(bases.len().min(4))
        } else {
            self.rng.index(bases.len())
        };
        let offset = bases[bases.len() - 1 - back];
        self.truncate_to(id, offset)?;
        // A truncated replica usually begins a new leader epoch.
        if self.rng.odds(3, 4) && self.partitions.contains_key(&id) {
            self.begin_epoch(id)?;
        }
        Ok(())
    }

    pub(in crate::sim) fn truncate_to(&mut self, id: PartitionId, offset: u64) -> Result<(), Violation> {
        let token = self.token(Waiting::Command { what: "truncate" })?;
        if self.plan.profile.may_damage() {
            self.awaiting_epoch.insert(id, None);
        }
        self.change(id, Change::Truncate(offset), token);
        self.node()?.call(id, |store, now, out| {
            store.truncate(now, token, id, Offset(offset), out);
        });
        self.after_call()
    }

    pub(super) fn set_log_start(&mut self) -> Result<(), Violation> {
        let Some(id) = self.some_partition() else {
            return Ok(());
        };
        let Some(view) = self.node()?.store_of(id).view(id) else {
            return Ok(());
        };
        let memory = self.partitions.get(&id).is_some_and(|p| p.settings.memory);
        let most = if memory { view.log_end } else { view.durable_end };
        let offset = self.rng.between(view.log_start.0, most.max(view.log_start).0);
        self.raise_log_start(id, offset)
    }

    pub(in crate::sim) fn raise_log_start(&mut self, id: PartitionId, offset: u64) -> Result<(), Violation> {
        let token = self.token(Waiting::Command {
            what: "set_log_start",
        })?;
        if let Some(partition) = self.partitions.get_mut(&id) {
            partition.start_requested = partition.start_requested.max(offset);
        }
        self.node()?.call(id, |store, now, out| {
            store.set_log_start(now, token, id, Offset(offset), out);
        });
        self.after_call()
    }

    pub(super) fn drop_one(&mut self) -> Result<(), Violation> {
        match self.some_partition() {
            Some(id) if !self.has_waiting_append(id) => self.drop_partition(id),
            _ => Ok(()),
        }
    }

    pub(in crate::sim) fn drop_partition(&mut self, id: PartitionId) -> Result<(), Violation> {
        let token = self.token(Waiting::Command { what: "drop" })?;
        self.change(id, Change::Drop, token);
        self.node()?
            .call(id, |store, now, out| store.drop_partition(now, token, id, out));
        self.after_call()
    }

    pub(super) fn let_time_pass(&mut self) -> Result<(), Violation> {
        let wait = *self
            .rng
            .pick(&[3_000_000, 50_000_000, 1_000_000_000, 70_000_000_000]);
        self.pass_time(wait)
    }

    pub(in crate::sim) fn pass_time(&mut self, ns: u64) -> Result<(), Violation> {
        let until = self.node()?.disk.now() + ns;
        self.drive_until(until)
    }

    /// The end of a partition as the model has it; 0 when it does not exist.
    pub(in crate::sim) fn end_of(&self, id: PartitionId) -> u64 {
        self.partitions
            .get(&id)
            .map_or(0, |partition| partition.state.end)
    }

    fn drive_until(&mut self, until: u64) -> Result<(), Violation> {
        while self.node()?.disk.now() < until {
            self.node()?.turn(until);
            self.take_events()?;
            self.crash_if_due()?;
        }
        Ok(())
    }

    /// Ends the node's turn, which turns the pending group commit into a frame.
    pub(in crate::sim) fn end_turn(&mut self) -> Result<(), Violation> {
        self.node()?.end_turn();
        self.take_events()?;
        self.crash_if_due()
    }

    /// Runs until every store has completed a checkpoint that begins now.
    pub(in crate::sim) fn checkpoint(&mut self) -> Result<(), Violation> {
        let starts = self.summary.starts;
        let completed =
            |node: &Node| -> Vec<u64> { node.stores().iter().map(|s| s.stats().checkpoints).collect() };
        let before = completed(self.node()?);
        self.node()?.call_all(|store, _, _| store.request_checkpoint());
        let until = self.node()?.disk.now() + TIMEOUT_NS;
        while self.summary.starts == starts {
            let node = self.node()?;
            if completed(node)
                .iter()
                .zip(&before)
                .all(|(now, before)| now > before)
            {
                break;
            }
            if node.disk.now() >= until {
                return Err(Violation("a checkpoint does not end".to_owned()));
            }
            node.turn(until);
            self.take_events()?;
            self.crash_if_due()?;
        }
        Ok(())
    }

    /// Begins a checkpoint and runs two turns, so that it captures the current state.
    pub(in crate::sim) fn begin_checkpoint(&mut self) -> Result<(), Violation> {
        self.node()?.call_all(|store, _, _| store.request_checkpoint());
        self.end_turn()?;
        self.end_turn()
    }

    /// Returns how many journal files and frame bytes the first shard has used in this incarnation.
    pub(in crate::sim) fn journal(&mut self) -> Result<(u64, u64), Violation> {
        let stats = self.node()?.stores()[0].commit_stats();
        Ok((stats.files_taken, stats.bytes))
    }

    /// Delays journal writes by `ns`.
    pub(in crate::sim) fn stall_journal(&mut self, when: When, ns: u64) -> Result<(), Violation> {
        let stall = Fault::new(FaultKind::Stall(ns), when);
        let stall = stall.class(FileClass::Journal).kind(OpKind::Write);
        self.node()?.disk.add_fault(stall);
        Ok(())
    }

    pub(super) fn fill_or_free_disk(&mut self) -> Result<(), Violation> {
        if !self.plan.profile.may_fill() {
            return Ok(());
        }
        let room = self.rng.below(600_000);
        let fill = self.rng.odds(2, 3);
        let disk = &mut self.node()?.disk;
        let capacity = disk.used() + room;
        disk.set_capacity(fill.then_some(capacity));
        Ok(())
    }

    pub(super) fn crash_soon(&mut self) -> Result<(), Violation> {
        let ahead = *self.rng.pick(&[0, 1, 2, 3, 5, 8, 13, 30, 80]);
        let disk = &mut self.node()?.disk;
        let at = disk.boundaries() + ahead;
        disk.stop_at(Some(at));
        self.crash_if_due()
    }
}

/// Returns the identity of the batch that follows the producer's `newest` one. With `left`, the producer bumps that
/// epoch instead.
fn next_sequence(id: i64, newest: Option<Sequence>, left: Option<i16>) -> Producer {
    let (epoch, sequence) = match (left, newest) {
        (Some(left), _) => (left + 1, 0),
        (None, Some(newest)) => (newest.epoch, newest.last + 1),
        (None, None) => (0, 0),
    };
    Producer { id, epoch, sequence }
}

/// Draws the values of a batch: mostly small, sometimes many, sometimes larger than a block or 64 KiB; at most `max`
/// bytes in total.
fn values(rng: &mut Rng, max: usize) -> Vec<Vec<u8>> {
    let max = max.saturating_sub(1_000);
    let (count, size) = match rng.below(20) {
        0..10 => (rng.between(1, 3), rng.between(0, 200)),
        10..14 => (rng.between(5, 40), rng.between(0, 100)),
        14..18 => (rng.between(1, 4), rng.between(1_000, 6_000)),
        18 => (1, rng.between(8_000, 30_000)),
        _ => (1, rng.between(60_000, 150_000)),
    };
    let size = (size as usize).min(max / count as usize);
    let mut value = |_| {
        let word = rng.bits();
        let words = (0..size.div_ceil(8)).map(|i| (word ^ u64::from_le_bytes([i as u8; 8])).to_le_bytes());
        let mut value = words.collect::<Vec<_>>().into_flattened();
        value.truncate(size);
        value
    };
    (0..count).map(&mut value).collect()
}
