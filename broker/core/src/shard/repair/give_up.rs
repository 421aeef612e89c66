//! The operator's Inspect and Repair requests on the owning shard: report damage, and give up lost records.
//!
//! A repair first [checks the followers' copies](crate::replica::copy_check). It then reads the batches around each loss, so that
//! the operator sees which timestamps and producers are affected. Only a confirmed repair changes anything. The response is
//! sent once the change is durable, and the report is logged.

use std::collections::BTreeSet;
use std::ops::Range;

use ringfence_engine::error::{CommandError, FenceReason, ReadError};
use ringfence_engine::formats::batch;
use ringfence_engine::partition::damage::{Cause, Damage};
use ringfence_engine::store::{ReadBytes, ReadRequest, Store};
use ringfence_protocol::native::replication::ReadKind;
use ringfence_protocol::native::{
    FetchedPartition, Inspected, Inspection, Loss, LossReport, Neighbour, RepairCommand, RepairKind, Repaired,
};

use super::{Context, Output, Repairs};
use crate::listener::call::CallRef;
use crate::mailbox::control::ShardEvent;
use crate::metadata_cache::MetadataCache;
use crate::replica::copy_check::{Findings, Kept, Probe, Scope, Step};
use crate::shard::StoreCall;
use crate::shard::peer_reads::{PeerRead, Purpose};
use crate::work::WorkResult;
use crate::{BufSlice, Canary, MonoTime, Offset, PartitionId, WireError};

/// Maximum damaged ranges reported per partition.
const MAX_REPORTED_RANGES: usize = 1000;
/// Maximum ranges per repair whose neighbouring batches are read.
const MAX_RANGES_WITH_NEIGHBOURS: usize = 32;
/// How long a request waits for the followers to be asked for the damaged offsets.
const FOLLOWER_WAIT_MS: u64 = 3_000;

const REPEATED: &str = "the response would exceed queued.max.request.bytes; repeat this partition less often";

/// Bounds the losses and messages in the results for partitions that a request repeats. Clients match results by
/// position, so an item beyond the budget fails and is not dropped.
struct RepeatBudget {
    seen: BTreeSet<PartitionId>,
    bytes_left: usize,
}

impl RepeatBudget {
    fn new(metadata: &MetadataCache) -> RepeatBudget {
        RepeatBudget {
            seen: BTreeSet::new(),
            bytes_left: metadata.live_settings().config().limits.max_shard_bytes,
        }
    }

    /// Builds an item's result, unless it repeats a partition and the budget is spent.
    fn admit<T>(
        &mut self,
        partition: PartitionId,
        bytes: fn(&T) -> usize,
        build: impl FnOnce() -> T,
    ) -> Option<T> {
        if self.seen.insert(partition) {
            return Some(build());
        }
        let result = (self.bytes_left > 0).then(build)?;
        self.bytes_left = self.bytes_left.saturating_sub(bytes(&result));
        Some(result)
    }
}

/// A request that waits until it is known what the followers have.
#[derive(Debug)]
pub(super) struct WaitingRepair {
    call: CallRef,
    orders: Vec<(u32, RepairCommand)>,
    partitions: BTreeSet<PartitionId>,
    until: MonoTime,
}

/// The repairs of one request.
#[derive(Debug)]
pub(super) struct RepairTask {
    call: CallRef,
    /// Pending reads, and later pending store commands.
    left: usize,
    carried_out: bool,
    parts: Vec<(u32, RepairCommand, Repaired)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Before,
    /// The loss itself, which may date from an outage of the disk.
    Within(Offset),
    Behind,
}

/// Identifies a read at a loss.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct LossRead {
    task: u64,
    part: u32,
    loss: u32,
    side: Side,
}

impl Repairs {
    pub(in crate::shard) fn inspect_partitions(
        &mut self,
        cx: &mut Context<'_>,
        call: CallRef,
        inspection: Inspection,
        since_ms: i64,
        parts: Vec<(u32, PartitionId)>,
    ) {
        let since_ms = if since_ms < 0 { cx.store.wall_time(cx.now).steady() } else { since_ms };
        let mut budget = RepeatBudget::new(cx.metadata);
        let responses = parts
            .into_iter()
            .map(|(index, partition)| {
                let response = budget
                    .admit(partition, Inspected::heap_bytes, || {
                        self.inspect(cx, partition, inspection, since_ms)
                    })
                    .unwrap_or_else(|| Inspected::failed(partition, WireError::InvalidRequest));
                (index, response)
            })
            .collect();
        self.outputs
            .push_back(Output::Finished(call, WorkResult::Inspect(responses)));
    }

    fn inspect(
        &mut self,
        cx: &mut Context<'_>,
        partition: PartitionId,
        inspection: Inspection,
        since_ms: i64,
    ) -> Inspected {
        let view = match inspection {
            Inspection::Tell => cx.store.scrub_view(partition, since_ms),
            Inspection::Scrub => cx.store.scrub(partition, since_ms),
        };
        let Some(view) = view else {
            return Inspected::failed(partition, WireError::UnknownTopicOrPartition);
        };
        let losses = cx.store.losses(partition);
        Inspected {
            partition,
            error: None,
            since_ms,
            scrubbed: view.done,
            bytes: view.bytes,
            total: view.total,
            unnamed_bytes: cx.store.unnamed_loss(partition),
            ranges: losses.len() as u32,
            losses: losses.iter().take(MAX_REPORTED_RANGES).map(loss_of).collect(),
        }
    }

    pub(in crate::shard) fn begin_repair(
        &mut self,
        cx: &mut Context<'_>,
        call: CallRef,
        orders: Vec<(u32, RepairCommand)>,
    ) {
        let skips = orders
            .iter()
            .filter(|(_, command)| command.kind != RepairKind::LogEnd);
        let partitions = BTreeSet::from_iter(skips.map(|(_, command)| command.partition));
        partitions.iter().for_each(|id| self.copy_checks.restart(*id));
        self.waiting_repairs.push(WaitingRepair {
            call,
            partitions,
            orders,
            until: cx.now.instant().after_ms(FOLLOWER_WAIT_MS),
        });
        self.resume_repairs(cx);
    }

    /// Advances the copy checks, and continues the requests whose wait is over.
    pub(super) fn resume_repairs(&mut self, cx: &mut Context<'_>) {
        let all = std::mem::take(&mut self.waiting_repairs);
        let is_awaited = |id| all.iter().any(|waiting| waiting.partitions.contains(&id));
        for id in self.copy_checks.active(is_awaited) {
            self.check_copies(cx, id, is_awaited(id));
        }
        for waiting in all {
            let is_settled = |id: &PartitionId| self.copies(cx, *id).is_some_and(Findings::is_settled);
            if waiting.until <= cx.now.instant() || waiting.partitions.iter().all(is_settled) {
                self.prepare_repair(cx, waiting);
            } else {
                self.waiting_repairs.push(waiting);
            }
        }
        if !self.waiting_repairs.is_empty() {
            self.repair_from_replicas(cx);
        }
    }

    pub(super) fn on_copy_check(
        &mut self,
        cx: &mut Context<'_>,
        token: u64,
        part: &FetchedPartition<BufSlice>,
    ) {
        self.copy_checks.on_response(cx.now, token, part);
        if self.waiting_repairs.is_empty() {
            self.check_copies(cx, part.partition, false);
        } else {
            self.resume_repairs(cx);
        }
    }

    fn check_copies(&mut self, cx: &mut Context<'_>, id: PartitionId, is_awaited: bool) {
        if self.copy_checks.is_due(cx.now, id, is_awaited) {
            let scope = Scope {
                followers: cx.followers_to_ask(id),
                damaged: unresolved(cx.store, id).map(|loss| loss.offsets).collect(),
                stalls: self.restores.stalls(id),
            };
            self.copy_checks.begin_round(cx.now, id, scope, is_awaited);
        }
        match self
            .copy_checks
            .poll(cx.now, id, cx.reads.has_timed_out(cx.now, Purpose::CopyCheck, id))
        {
            Step::Wait => {}
            Step::Send { token, probe } => {
                let read = PeerRead {
                    node: probe.node,
                    partition: id,
                    kind: ReadKind::CopyCheck,
                    offset: probe.offset,
                    max_bytes: 1,
                    token: Some(token),
                };
                cx.reads.begin(cx.now, cx.metadata, read);
            }
            Step::Ended => {
                cx.reads.cancel(Purpose::CopyCheck, id);
                if is_awaited && !self.copies(cx, id).is_some_and(Findings::is_settled) {
                    self.restores.expedite(id, unresolved(cx.store, id).count());
                }
            }
        }
    }

    fn copies(&self, cx: &Context<'_>, id: PartitionId) -> Option<&Findings> {
        self.copy_checks.findings(id, &cx.followers_to_ask(id))
    }

    fn prepare_repair(&mut self, cx: &mut Context<'_>, WaitingRepair { call, orders, .. }: WaitingRepair) {
        let mut budget = RepeatBudget::new(cx.metadata);
        let parts = orders
            .into_iter()
            .map(|(index, command)| {
                let response = budget
                    .admit(command.partition, Repaired::heap_bytes, || {
                        self.to_be_repaired(cx, &command)
                    })
                    .unwrap_or_else(|| Repaired {
                        message: REPEATED.to_owned(),
                        ..Repaired::failed(command.partition, WireError::InvalidRequest)
                    });
                (index, command, response)
            })
            .collect();
        let key = self.tasks.insert(RepairTask {
            call,
            left: 0,
            carried_out: false,
            parts,
        });
        for (position, partition, offset) in self.loss_reads(cx, key) {
            let token = cx.store_calls.insert(StoreCall::LossRead(position));
            cx.store
                .read(cx.now, one_batch(token, partition, offset), &mut cx.out.disk);
        }
        self.advance_repair(cx, key);
    }

    /// Returns the records that the repair would give up, or the reason for rejecting it.
    fn to_be_repaired(&self, cx: &Context<'_>, command: &RepairCommand) -> Repaired {
        let partition = command.partition;
        let Some(view) = cx.store.view(partition) else {
            return Repaired::failed(partition, WireError::UnknownTopicOrPartition);
        };
        let follower = cx.partitions.get(&partition).and_then(|state| state.follower());
        if let Some(follower) = follower.filter(|_| !matches!(command.kind, RepairKind::LogEnd)) {
            let leader = follower
                .leader()
                .map_or("nobody".to_owned(), |node| format!("node {node}"));
            let message =
                format!("{leader} leads this partition: run the repair there, and followers will apply it");
            return Repaired {
                message,
                ..Repaired::failed(partition, WireError::NotLeaderOrFollower)
            };
        }
        let offsets = whole_range(cx.store, command, self.copies(cx, partition));
        let within = |d: &Damage| offsets.start <= d.offsets.start && d.offsets.end <= offsets.end;
        let requested = |d: Damage| {
            part_of(
                &d,
                d.offsets.start.max(command.first.0)..d.offsets.end.min(command.next.0),
            )
        };
        let damaged = unresolved(cx.store, partition);
        let (refused, losses): (Option<CommandError>, Vec<Damage>) = match command.kind {
            RepairKind::Range => (
                cx.store.check_give_up(partition, &offsets).err(),
                damaged.filter(within).map(requested).collect(),
            ),
            RepairKind::Damaged => {
                let damaged: Vec<Damage> = damaged.collect();
                let nothing = damaged.is_empty().then(|| CommandError::NotDamaged {
                    asked: view.log_start.0..view.log_end.0,
                    damaged: Vec::new(),
                });
                (nothing, damaged)
            }
            RepairKind::LogEnd => {
                let fenced = view.fenced == Some(FenceReason::Damaged);
                ((!fenced).then_some(CommandError::NotFenced), Vec::new())
            }
        };
        let mut losses = if refused.is_some() { Vec::new() } else { losses };
        let (error, message) = match refused {
            Some(error) => (Some(WireError::from(&error)), error.to_string()),
            None => self.spare_copies(cx, partition, &mut losses),
        };
        Repaired {
            partition,
            error,
            message,
            done: false,
            log_end: view.log_end,
            unnamed_bytes: cx.store.unnamed_loss(partition),
            losses: losses
                .iter()
                .map(|damage| LossReport {
                    loss: loss_of(damage),
                    before: Vec::new(),
                    behind: Vec::new(),
                })
                .collect(),
        }
    }

    /// Removes the offsets from `losses` that a live follower has, or may have. Returns the response's error and message.
    fn spare_copies(
        &self,
        cx: &Context<'_>,
        id: PartitionId,
        losses: &mut Vec<Damage>,
    ) -> (Option<WireError>, String) {
        let unasked = Findings::default();
        let copies = self.copies(cx, id).unwrap_or(&unasked);
        let Some(&node) = cx.followers_to_ask(id).first().or(copies.followers().first()) else {
            return (None, String::new());
        };
        let Some(offset) = losses
            .iter()
            .find_map(|loss| copies.first_kept(loss.offsets.clone()))
        else {
            return (None, String::new());
        };
        let kept = copies
            .kept(offset)
            .unwrap_or(Kept::Unknown(Probe { node, offset }));
        let holes = losses.iter().flat_map(|loss| {
            let holes = copies.holes(loss.offsets.clone());
            holes.map(|offsets| part_of(loss, offsets))
        });
        *losses = holes.collect();
        if losses.is_empty() {
            (
                Some(WireError::InvalidRequest),
                format!(
                    "{kept}; give up any other damage and wait. If that does not help, see 'Damaged data' in docs/troubleshooting.md"
                ),
            )
        } else {
            (None, kept.to_string())
        }
    }

    /// Builds the reads at and around a task's losses.
    fn loss_reads(&mut self, cx: &mut Context<'_>, key: u64) -> Vec<(LossRead, PartitionId, Offset)> {
        let Some(task) = self.tasks.get_mut(key) else {
            return Vec::new();
        };
        let mut reads = Vec::new();
        for (part, (_, command, response)) in (0u32..).zip(&task.parts) {
            let Some(view) = cx.store.view(command.partition) else {
                continue;
            };
            for (loss, report) in (0u32..).zip(&response.losses).take(MAX_REPORTED_RANGES) {
                let (first, next) = (report.loss.first, report.loss.next);
                let has_neighbours = (loss as usize) < MAX_RANGES_WITH_NEIGHBOURS;
                let sides = [
                    (
                        Side::Before,
                        first.0.checked_sub(1).map(Offset).filter(|_| has_neighbours),
                    ),
                    (Side::Within(first), Some(first)),
                    (Side::Behind, has_neighbours.then_some(next)),
                ];
                for (side, offset) in sides {
                    let in_log = |offset: &Offset| (view.log_start..view.log_end).contains(offset);
                    let Some(offset) = offset.filter(in_log) else {
                        continue;
                    };
                    let position = LossRead {
                        task: key,
                        part,
                        loss,
                        side,
                    };
                    reads.push((position, command.partition, offset));
                }
            }
        }
        task.left = reads.len();
        reads
    }

    pub(in crate::shard) fn on_loss_read(
        &mut self,
        cx: &mut Context<'_>,
        position: LossRead,
        result: Result<ReadBytes, ReadError>,
    ) {
        let Some(task) = self.tasks.get_mut(position.task) else {
            return;
        };
        task.left -= 1;
        if let Some((_, command, response)) = task.parts.get_mut(position.part as usize)
            && let Some(offset) = add_read(response, position, result)
        {
            task.left += 1;
            let position = LossRead {
                side: Side::Within(offset),
                ..position
            };
            let token = cx.store_calls.insert(StoreCall::LossRead(position));
            cx.store.read(
                cx.now,
                one_batch(token, command.partition, offset),
                &mut cx.out.disk,
            );
        }
        self.advance_repair(cx, position.task);
    }

    /// Advances a task that has nothing pending: first executes the confirmed repairs, then responds.
    fn advance_repair(&mut self, cx: &mut Context<'_>, key: u64) {
        let Some(task) = self.tasks.get_mut(key) else {
            return;
        };
        if task.left > 0 {
            return;
        }
        if !std::mem::replace(&mut task.carried_out, true) {
            let confirmed = (0u32..).zip(&task.parts);
            let confirmed: Vec<(u32, RepairKind, PartitionId, Vec<Range<u64>>)> = confirmed
                .filter(|(_, (_, command, response))| command.confirmed && response.error.is_none())
                .map(|(part, (_, command, response))| {
                    (part, command.kind, command.partition, ranges(command, response))
                })
                .collect();
            task.left = confirmed.iter().map(|(_, _, _, ranges)| ranges.len()).sum();
            if task.left > 0 {
                self.execute_repair(cx, key, confirmed);
                return;
            }
        }
        let Some(task) = self.tasks.remove(key) else {
            return;
        };
        let mut responses = Vec::with_capacity(task.parts.len());
        for (index, command, mut response) in task.parts {
            response.done = command.confirmed && response.error.is_none();
            if response.done {
                self.log_repair(cx, &response);
            }
            responses.push((index, response));
        }
        self.outputs
            .push_back(Output::Finished(task.call, WorkResult::Repair(responses)));
    }

    fn execute_repair(
        &mut self,
        cx: &mut Context<'_>,
        task: u64,
        confirmed: Vec<(u32, RepairKind, PartitionId, Vec<Range<u64>>)>,
    ) {
        for (part, kind, partition, ranges) in confirmed {
            for range in ranges {
                let token = cx.store_calls.insert(StoreCall::Repair { task, part });
                match kind {
                    RepairKind::LogEnd => cx.store.accept_loss(cx.now, token, partition, &mut cx.out.disk),
                    RepairKind::Range | RepairKind::Damaged => {
                        cx.store
                            .give_up_part(cx.now, token, partition, range, &mut cx.out.disk);
                    }
                }
            }
        }
    }

    pub(in crate::shard) fn on_repaired(
        &mut self,
        cx: &mut Context<'_>,
        key: u64,
        part: u32,
        result: Result<(), CommandError>,
    ) {
        let Some(task) = self.tasks.get_mut(key) else {
            return;
        };
        task.left -= 1;
        match (task.parts.get_mut(part as usize), result) {
            (Some((_, _, response)), Err(error)) => {
                response.error = Some(WireError::from(&error));
                response.message = error.to_string();
            }
            (Some((_, command, _)), Ok(())) if command.kind == RepairKind::LogEnd => {
                let event = ShardEvent::ReplicaRepaired(command.partition);
                cx.out.send_event(event);
            }
            (Some((_, command, _)), Ok(())) => self.restores.on_given_up(command.partition),
            (None, _) => {}
        }
        self.advance_repair(cx, key);
    }

    /// Logs the records that were given up.
    fn log_repair(&self, cx: &Context<'_>, response: &Repaired) {
        let topic = cx.metadata.topic(response.partition.topic);
        let topic = topic.map_or("", |topic| topic.name.as_str());
        let partition = response.partition.index;
        for report in &response.losses {
            let Loss {
                first,
                next,
                bytes,
                cause,
                ..
            } = &report.loss;
            let records = next.0 - first.0;
            let (before, behind) = (
                describe_neighbour(&report.before),
                describe_neighbour(&report.behind),
            );
            tracing::warn!(topic, partition, %first, %next, records, bytes, cause, before, behind,
                "offsets given up by the operator: permanently lost");
        }
        if response.losses.is_empty() {
            let (log_end, bytes) = (response.log_end, response.unnamed_bytes);
            tracing::warn!(topic, partition, %log_end, bytes,
                "the operator accepted the loss after the log end: the partition is writable again");
        }
    }
}

fn one_batch(token: u64, partition: PartitionId, offset: Offset) -> ReadRequest {
    ReadRequest {
        token,
        partition,
        offset,
        limit: Offset(u64::MAX),
        max_bytes: 1,
    }
}

/// The damaged ranges that are not given up.
fn unresolved(store: &Store, id: PartitionId) -> impl Iterator<Item = Damage> + use<> {
    store
        .losses(id)
        .into_iter()
        .filter(|loss| loss.cause != Cause::GivenUp)
}

/// The requested offsets. If they begin or end with a part that no follower has, as a report's do, also the rest of that damage.
fn whole_range(store: &Store, command: &RepairCommand, copies: Option<&Findings>) -> Range<u64> {
    let (first, next) = (command.first.0, command.next.0);
    let mut whole = first..next;
    let Some(copies) = copies.filter(|_| first < next) else {
        return whole;
    };
    for loss in unresolved(store, command.partition) {
        if copies.holes(loss.offsets.clone()).any(|hole| hole.start == first) {
            whole.start = loss.offsets.start;
        }
        if copies.holes(loss.offsets.clone()).any(|hole| hole.end == next) {
            whole.end = loss.offsets.end;
        }
    }
    whole
}

/// The part of a loss at `offsets`. Its bytes are those of the whole, as an upper bound.
fn part_of(loss: &Damage, offsets: Range<u64>) -> Damage {
    Damage {
        offsets,
        ..loss.clone()
    }
}

/// The ranges to give up, one for each store command.
fn ranges(command: &RepairCommand, response: &Repaired) -> Vec<Range<u64>> {
    let losses = response.losses.iter().map(|report| &report.loss);
    let losses = Vec::from_iter(losses.map(|loss| loss.first.0..loss.next.0));
    let requested = command.first.0..command.next.0;
    let is_whole = losses.iter().map(|it| it.end - it.start).sum::<u64>()
        == requested.end.saturating_sub(requested.start);
    match command.kind {
        RepairKind::LogEnd => vec![requested],
        RepairKind::Range if is_whole => vec![requested],
        RepairKind::Range | RepairKind::Damaged => losses,
    }
}

/// The last batch of a read before a loss, or the first of a read after it. `None` if that batch has no records.
fn neighbour(read: &ReadBytes, behind: bool) -> Option<Neighbour> {
    let bytes: Vec<u8> = read
        .batches
        .iter()
        .flat_map(|piece| piece.iter().copied())
        .collect();
    let mut headers = batch::batches(&bytes)
        .map_while(Result::ok)
        .map(|(header, _)| header);
    let header = if behind { headers.next() } else { headers.last() };
    header.filter(|header| header.count > 0).map(|header| Neighbour {
        first: header.base_offset,
        next: header.next_offset(),
        timestamp: header.max_timestamp,
        producer_id: header.producer_id,
        first_sequence: header.base_sequence.into(),
        last_sequence: header.last_sequence().into(),
    })
}

/// Formats a neighbouring batch for the log message.
fn describe_neighbour(side: &[Neighbour]) -> String {
    let Some(batch) = side.first() else {
        return "not known".to_owned();
    };
    let Neighbour {
        first,
        next,
        timestamp,
        producer_id,
        first_sequence,
        last_sequence,
    } = batch;
    let sent_by = match producer_id {
        0.. => format!(", producer {producer_id}, sequences {first_sequence} to {last_sequence}"),
        _ => String::new(),
    };
    format!("offsets {first}..{next}, time {timestamp}{sent_by}")
}

fn loss_of(damage: &Damage) -> Loss {
    Loss {
        first: Offset(damage.offsets.start),
        next: Offset(damage.offsets.end),
        bytes: damage.bytes.end.saturating_sub(damage.bytes.start),
        since_ms: damage.since_ms,
        given_up: damage.cause == Cause::GivenUp,
        cause: damage.cause.to_string(),
    }
}

/// Adds a read to the report. Returns the offset to read next, if known damage covers only a part of the loss.
fn add_read(
    repaired: &mut Repaired,
    position: LossRead,
    result: Result<ReadBytes, ReadError>,
) -> Option<Offset> {
    let report = repaired.losses.get_mut(position.loss as usize)?;
    match (position.side, result) {
        (Side::Before, Ok(read)) => report.before.extend(neighbour(&read, false)),
        (Side::Behind, Ok(read)) => report.behind.extend(neighbour(&read, true)),
        (Side::Within(offset), Ok(read)) => {
            neighbour(&read, true).filter(|_| !Canary::GivesUpOwnCopy.is_on())?;
            repaired.error = Some(WireError::NotDamaged);
            repaired.message = format!(
                "offset {offset} can be read again; run `ringfence scrub` to find what is still damaged"
            );
            repaired.losses.clear();
        }
        (Side::Within(offset), Err(ReadError::Damaged { to, .. })) => {
            return (offset < to && to < report.loss.next).then_some(to);
        }
        (Side::Within(offset), Err(error)) if WireError::from(&error) == WireError::Overloaded => {
            repaired.error = Some(WireError::Overloaded);
            repaired.message = format!("cannot check offset {offset} ({error}); run this again later");
            repaired.losses.clear();
        }
        // An unreadable neighbour is left out of the report.
        (_, Err(_)) => {}
    }
    None
}
