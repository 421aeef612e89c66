//! The shard's state machine: connections, requests, partitions, one store.
//!
//! `step(now, event, outbox)` runs one event to completion and never blocks. A request is a *call* on its *home* shard,
//! which has the connection, and a *task* on each shard that owns one of its partitions; see [`crate::core::event`]. A task
//! that waits for a watermark or a deadline is parked, as in Kafka's purgatory. It costs only memory, and is looked up
//! by partition or deadline, never by a scan.
//!
//! Invariants: only [`Partition::acknowledge`] releases parked produces, based on the leader's offsets. Every task ends
//! in exactly one `WorkDone`, and every call in exactly one response (none for acks=0).

mod commands;
mod epochs;
mod fetch;
mod follower_session;
mod lag;
mod offsets;
mod partition;
mod produce;
mod repair;
mod replica_fetcher;
mod replica_repair;
mod session;
#[cfg(test)]
pub(crate) mod tests;
mod trim;
mod watches;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use ringfence_engine::compaction::{CompactionPolicy, Horizon};
use ringfence_engine::error::FenceReason;
use ringfence_engine::io::{NetEvent, NetOp};
use ringfence_engine::stall::Wait;
use ringfence_engine::store::{Store, StoreEvent};
use ringfence_engine::types::{LeaderEpoch, Now, PartitionId, ShardId};
use ringfence_engine::validation::Validator;

use crate::core::event::{
    CallRef, Event, Mail, Outbox, Peer, ShardEvent, Work, WorkDone, WorkKind, WorkResult,
};
pub use crate::core::frontend::KAFKA_LISTENER;
use crate::core::frontend::{Action, Context, Frontend};
use crate::core::group::{self, GroupConfig, GroupCoordinator, Term};
use crate::core::listener::ConnectionQuota;
pub use crate::core::message::Envelope;
use crate::core::message::{Message, Seen};
use crate::core::message::{SecurityCall, SecurityEvent};
use crate::core::metadata_cache::MetadataCache;
pub use crate::core::metadata_cache::NodeInfo;
use crate::core::replica::resync::ResyncGuard;
use crate::core::replica::unknown_producers::UnknownProducers;
use crate::core::stats::{RecentLatency, ShardStats};
use crate::core::table::{Map, Table};
use crate::core::timeline::Report;
use crate::protocol::error::WireError;
use crate::settings::produce::validates_compressed;
use crate::settings::{Limits, compaction};
use commands::PendingCommands;
use fetch::FetchTask;
use follower_session::{FollowerRead, FollowerSessions, PendingRequest};
use offsets::LookupTask;
use partition::{Partition, Role};
use produce::ProduceTask;
use repair::RepairTask;
use replica_fetcher::{LinkId, Links};
use replica_repair::ReplicaRepairs;
use trim::TrimTask;
use watches::Watches;

/// Milliseconds that clients get to read their last responses during shutdown.
const SHUTDOWN_TIMEOUT_MS: u64 = 5_000;

/// Nanoseconds between ISR checks.
const ISR_CHECK_INTERVAL_NS: u64 = 100_000_000;

/// Nanoseconds between publications of the store's metrics.
const PUBLISH_INTERVAL_NS: u64 = 500_000_000;

/// Each multiple of this many partitions adds one interval between metric updates or ISR checks, which visit all of
/// them.
const PARTITIONS_PER_INTERVAL: u64 = 3_000;

/// The purpose of a pending store operation, looked up by its token.
#[derive(Debug)]
enum StoreCall {
    /// An append for a part of a produce task, with the leader epoch at admission.
    Append {
        task: u64,
        part: u32,
        epoch: LeaderEpoch,
    },
    /// A read of a fetch task's part.
    Read { task: u64, part: u32 },
    /// A read for a follower.
    FollowerRead(FollowerRead),
    /// A time lookup of a lookup task's part.
    Time { task: u64, part: u32 },
    /// The start of a leader epoch, for a control command.
    Epoch { command: u64, epoch: LeaderEpoch },
    /// A replica deletion, for a control command.
    Drop { command: u64 },
    /// A read of a batch next to a damaged range, for a repair report.
    Neighbour(repair::NeighbourPosition),
    /// Giving up damaged records, for a part of a repair task.
    Repair { task: u64, part: u32 },
    /// A read of old epochs that are no longer in the epoch table.
    Epochs(epochs::EpochLookupWaiter),
    /// A repair read for another replica.
    RepairRead {
        call: CallRef,
        index: u32,
        horizon: Horizon,
    },
    /// A local read of a segment file that is being rewritten.
    OwnCopy,
    /// A write that replaces damaged records with a copy.
    Restore,
    /// A new log start, of a trim task's part.
    Trim { task: u64, part: u32 },
    /// An append of a batch replicated from the leader.
    Copy,
    /// A truncation, a log start or an epoch that a leader's response demands.
    LogChange,
    /// A log start that the controller demands before an election.
    AdoptStart,
}

/// The part of a request that runs on the shard that owns its partitions.
#[derive(Debug)]
enum Task {
    Produce(ProduceTask),
    Fetch(FetchTask),
    Lookup(LookupTask),
    Repair(RepairTask),
    Trim(TrimTask),
}

/// The shard's shutdown progress, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RunState {
    /// Serving.
    Running,
    /// New requests are rejected while those in progress finish.
    Draining,
    /// The store is finishing its work.
    Stopping,
}

/// One shard.
#[derive(Debug)]
pub struct Shard {
    id: ShardId,
    metadata: MetadataCache,
    limits: Limits,
    store: Store,
    partitions: Map<PartitionId, Partition>,
    /// The slot for the next new partition. Parked fetches refer to partitions by slot.
    next_slot: u32,
    tasks: Table<Task>,
    /// Fetch tasks by call, for `Hurry`.
    fetches: Map<CallRef, u64>,
    store_calls: Table<StoreCall>,
    /// (deadline, task).
    deadlines: BTreeSet<(u64, u64)>,
    unknown_producers: UnknownProducers,
    validator: Validator,
    validates_compressed: bool,
    compaction_defaults: CompactionPolicy,
    /// (partition slot, fetch task), of parked fetches.
    waiters: BTreeSet<(u32, u64)>,
    /// (fetch task, partition slot) to check again in this step.
    woken: VecDeque<(u64, u32)>,
    frontend: Frontend,
    groups: GroupCoordinator,
    watches: Watches,
    /// Leadership may have changed since the group coordinator and the watches were last updated.
    roles_changed: bool,
    envelopes: Vec<(ShardId, Envelope)>,
    /// Monotonic time at which the controller session expires. `None` on a standalone node.
    session_expires_at: Option<u64>,
    /// See [`crate::core::event::ControlCommand::Leave`].
    in_controlled_shutdown: bool,
    follower_sessions: FollowerSessions,
    links: Links,
    replica_repairs: ReplicaRepairs,
    resync_guard: ResyncGuard,
    /// When the next ISR check is due.
    isr_check_at: u64,
    /// When the next check of all partitions and of repairs is due, and the partitions whose ISR is checked sooner.
    full_isr_check_at: u64,
    unstable_isrs: BTreeSet<PartitionId>,
    /// Bytes that fetches hold or have reserved for reads in flight.
    fetch_bytes: usize,
    commands: PendingCommands,
    run_state: RunState,
    /// When shutdown aborts the connections that are still open.
    abort_at: u64,
    publish_at: u64,
    metrics_at: u64,
    sync_latency: RecentLatency,
    events: Vec<StoreEvent>,
    stats: Arc<ShardStats>,
}

/// Wakes every consumer and follower fetch that is parked on a partition.
fn wake(
    waiters: &BTreeSet<(u32, u64)>,
    woken: &mut VecDeque<(u64, u32)>,
    follower_sessions: &mut FollowerSessions,
    slot: u32,
) {
    let waiting = waiters.range((slot, 0)..=(slot, u64::MAX));
    woken.extend(waiting.map(|(_, task)| (*task, slot)));
    follower_sessions.moved(slot);
}

impl Shard {
    /// Wakes every consumer and follower fetch that is parked on a partition.
    fn wake(&mut self, slot: u32) {
        wake(&self.waiters, &mut self.woken, &mut self.follower_sessions, slot);
    }

    /// Creates a shard over a recovered store. It leads no partition until the control thread assigns one.
    #[must_use]
    pub fn new(
        id: ShardId,
        node: NodeInfo,
        limits: Limits,
        mut store: Store,
        stats: Arc<ShardStats>,
    ) -> Shard {
        if let Some(bytes) = compaction::cleaner_memory(&node.settings, node.shards) {
            store.set_cleaner_memory(bytes);
        }
        let follower_sessions =
            FollowerSessions::new(follower_session::share_of(limits.catch_up_rate, node.shards));
        Shard {
            id,
            groups: GroupCoordinator::new(GroupConfig::new(&node.settings)),
            watches: Watches::default(),
            roles_changed: false,
            envelopes: Vec::new(),
            frontend: Frontend::new(id, &node, &limits, &stats),
            // Back-pressure keeps requests below this; only batches that outlive their request can reach it.
            validator: Validator::new(
                limits
                    .max_shard_bytes
                    .saturating_add(limits.max_forward_bytes.saturating_mul(node.shards.into())),
            ),
            validates_compressed: validates_compressed(&node.settings),
            compaction_defaults: compaction::defaults(&node.settings),
            session_expires_at: None,
            in_controlled_shutdown: false,
            metadata: MetadataCache::new(node),
            limits,
            store,
            partitions: Map::default(),
            next_slot: 0,
            tasks: Table::default(),
            fetches: Map::default(),
            store_calls: Table::default(),
            deadlines: BTreeSet::new(),
            unknown_producers: UnknownProducers::default(),
            waiters: BTreeSet::new(),
            woken: VecDeque::new(),
            follower_sessions,
            links: Links::default(),
            replica_repairs: ReplicaRepairs::default(),
            resync_guard: ResyncGuard::default(),
            isr_check_at: 0,
            full_isr_check_at: 0,
            unstable_isrs: BTreeSet::new(),
            fetch_bytes: 0,
            commands: PendingCommands::default(),
            run_state: RunState::Running,
            abort_at: u64::MAX,
            publish_at: 0,
            metrics_at: 0,
            sync_latency: RecentLatency::default(),
            events: Vec::new(),
            stats,
        }
    }

    /// Counts connections together with the other shards.
    pub(crate) fn share_connection_quota(&mut self, quota: ConnectionQuota) {
        self.frontend.share_connection_quota(quota);
    }

    /// When the next [`Event::Tick`] is due, in monotonic nanoseconds.
    #[must_use]
    pub fn next_wake(&self) -> Option<u64> {
        let deadline = self.deadlines.first().map(|(deadline, _)| *deadline);
        [
            deadline,
            self.frontend.next_wake(),
            self.groups.next_wake(),
            self.roles_changed.then_some(0),
            self.store.next_wake(),
            (!self.validator.is_idle()).then_some(0),
            Some(self.publish_at),
            self.follower_sessions.next_wake(),
            self.links.next_wake(),
            (!self.metadata.brokers().is_empty()).then_some(self.isr_check_at),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Whether shutdown is complete: all accepted records are durable and all responses are sent.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.run_state == RunState::Stopping && self.store.is_stopped() && !self.frontend.has_connections()
    }

    /// Handles one event.
    pub fn step(&mut self, now: Now, event: Event<'_>, out: &mut Outbox) {
        match event {
            Event::Net(event) => self.on_net(now, event, out),
            Event::Disk(completion) => self.store.handle(now, completion, &mut out.disk),
            Event::Mail { from, mail } => self.on_mail(now, from, mail, out),
            Event::Tick => self.on_tick(now, out),
        }
        self.pump(now, out);
    }

    /// Handles a message from another shard's [`Shard::take_envelopes`].
    pub fn deliver(&mut self, now: Now, envelope: Envelope, out: &mut Outbox) {
        self.post(now, self.id, envelope.0, out);
        self.pump(now, out);
    }

    /// Takes the messages for other shards that are not in the outbox. Consumer groups and fetch sessions depend on
    /// their delivery.
    pub fn take_envelopes(&mut self) -> Vec<(ShardId, Envelope)> {
        std::mem::take(&mut self.envelopes)
    }

    pub(crate) fn take_security_calls(&mut self) -> Vec<SecurityCall> {
        self.frontend.take_security_calls()
    }

    /// Issues the I/O collected during a loop turn. Call it once per turn, after all events.
    pub fn turn_end(&mut self, now: Now, out: &mut Outbox) {
        self.drive_coordinator(now, out);
        self.pump_validation(now, out);
        self.store.turn_end(now, &mut out.disk);
        self.pump(now, out);
        self.pump_follower_sessions(now, out);
        self.pump_links(now, out);
        self.pump(now, out);
        self.frontend.turn_end(out);
        self.proceed_to_stop(now, out);
        self.stats.turned_at.set(now.mono);
        for nanos in self.store.take_journal_latencies() {
            self.stats.journal_write_latency.record(nanos);
        }
    }

    /// Processes internal events until none is left.
    fn pump(&mut self, now: Now, out: &mut Outbox) {
        loop {
            if !out.disk.events.is_empty() {
                std::mem::swap(&mut self.events, &mut out.disk.events);
                let mut events = std::mem::take(&mut self.events);
                for event in events.drain(..) {
                    self.on_store(now, event, out);
                }
                self.events = events;
            } else if let Some((task, slot)) = self.woken.pop_front() {
                self.pump_fetch(now, task, Some(slot), out);
            } else if let Some(action) = self.with_frontend(now, out, Frontend::next_action) {
                self.on_action(now, action, out);
            } else if self.groups.has_responses() {
                for (ticket, result) in self.groups.take_responses() {
                    self.post(
                        now,
                        ticket.home,
                        Message::GroupDone(ticket.call, Box::new(result)),
                        out,
                    );
                }
            } else if self.watches.is_touched() {
                self.fire_watches(now, out);
            } else {
                return;
            }
        }
    }

    fn with_frontend<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        call: impl FnOnce(&mut Frontend, &mut Context<'_>) -> T,
    ) -> T {
        let metadata = &self.metadata;
        call(&mut self.frontend, &mut Context { now, metadata, out })
    }

    fn on_action(&mut self, now: Now, action: Action, out: &mut Outbox) {
        match action {
            Action::Work(work) => self.begin(now, work, out),
            Action::Hurry(call) => self.on_hurry(now, call, out),
            Action::FollowerFetch { peer, call, request } => {
                let pending = PendingRequest {
                    call,
                    deadline: now.after_ms(request.max_wait_ms.into()),
                    max_bytes: request.max_bytes as usize,
                };
                self.on_follower_fetch(now, peer, pending, &request.partitions, out);
            }
            Action::FollowerAck(peer, acks) => {
                self.follower_sessions.heard(now, peer);
                self.on_acks(now, peer, acks, out);
            }
            Action::FollowerGone(peer) => self.follower_sessions.close(peer.session),
            Action::Report(call, partition) => {
                let report = Report::of(&self.store, &self.stats.private().events, partition);
                self.with_frontend(now, out, |frontend, cx| {
                    frontend.respond_with_report(cx, call, &report);
                });
            }
            Action::Send(to, message) => self.post(now, to, message, out),
            Action::LogDone(term, result) => self.groups.complete(now, &self.metadata, term, result),
        }
    }

    fn post(&mut self, now: Now, to: ShardId, message: Message, out: &mut Outbox) {
        match message {
            message if to != self.id => self.envelopes.push((to, Envelope(message))),
            Message::Group(ticket, call) => {
                self.publish_roles();
                match self.undisputed_leader(now, call.partition, None) {
                    Some(_) => self.groups.handle(now, &self.metadata, ticket, *call),
                    None => self.groups.refuse(ticket),
                }
            }
            Message::Security(event) => {
                if let SecurityEvent::State(state) = &*event {
                    self.metadata.set_security(Arc::clone(state));
                }
                self.with_frontend(now, out, |frontend, cx| frontend.on_security(cx, *event));
            }
            Message::GroupDone(call, result) => self.frontend.group_done(call, result),
            Message::Watch(watcher, partitions) => self.watches.watch(watcher, partitions),
            Message::Unwatch(watcher) => self.watches.unwatch(watcher),
            Message::Changed(conn, partitions) => self.with_frontend(now, out, |frontend, cx| {
                frontend.partitions_changed(cx, conn, &partitions);
            }),
        }
    }

    fn publish_roles(&mut self) {
        if !std::mem::take(&mut self.roles_changed) {
            return;
        }
        self.watches.touch_all();
        let offsets = self
            .metadata
            .named(group::topic::NAME)
            .filter(|_| !self.is_stopping());
        let owned = offsets
            .iter()
            .flat_map(|topic| self.owned(topic.id, 0..topic.partitions.len() as u32));
        let terms = owned.filter_map(|partition| {
            Some(Term {
                partition,
                epoch: self.leading(partition, None).ok()?.leader()?.epoch(),
            })
        });
        let terms: Vec<Term> = terms.collect();
        self.groups.lead(
            &terms,
            offsets.map_or(0, |topic| topic.settings.max_message_bytes),
        );
    }

    /// Polls the group coordinator. Its appends join this turn's journal frame.
    fn drive_coordinator(&mut self, now: Now, out: &mut Outbox) {
        self.publish_roles();
        for (term, operation) in self.groups.poll(now, &self.metadata) {
            self.with_frontend(now, out, |frontend, cx| frontend.submit_log(cx, term, operation));
        }
        self.pump(now, out);
    }

    fn fire_watches(&mut self, now: Now, out: &mut Outbox) {
        let mut watches = std::mem::take(&mut self.watches);
        let fired = watches.fire(|at, seen: &Seen| {
            let state = self
                .undisputed_leader(now, at, seen.epoch)
                .zip(self.store.view(at));
            state.is_some_and(|(leader, view)| {
                [leader.high_watermark(), view.log_start].map(|offset| offset.0.cast_signed())
                    == [seen.high_watermark, seen.log_start]
            })
        });
        self.watches = watches;
        for (watcher, partitions) in fired {
            self.post(
                now,
                watcher.shard,
                Message::Changed(watcher.conn, partitions),
                out,
            );
        }
    }

    /// Connections to leaders belong to replication, all others to the frontend.
    fn on_net(&mut self, now: Now, event: NetEvent<'_>, out: &mut Outbox) {
        if let NetEvent::Adopted { conn, tag } = event
            && let Some(link_id) = LinkId::of_tag(tag)
        {
            return self.on_link(now, conn, link_id, out);
        }
        match event {
            NetEvent::Received { conn, data: [] } if self.links.has(conn) => {
                out.net.push(NetOp::Close { conn, abort: true });
            }
            NetEvent::Received { conn, data } if self.links.has(conn) => {
                self.on_link_bytes(now, conn, data, out);
            }
            NetEvent::Filled { conn, buf } if self.links.has(conn) => {
                self.on_link_filled(now, conn, buf, out);
            }
            NetEvent::Sent { conn, .. } if self.links.has(conn) => {}
            NetEvent::Closed { conn } if self.links.has(conn) => self.on_link_closed(now, conn),
            event => self.with_frontend(now, out, |frontend, cx| frontend.on_net(cx, event)),
        }
    }

    fn on_mail(&mut self, now: Now, from: Peer, mail: Mail, out: &mut Outbox) {
        match mail {
            Mail::Connection(handover) => self.frontend.adopt(*handover, out),
            Mail::Work(work) => self.begin(now, *work, out),
            Mail::Hurry(call) => self.on_hurry(now, call, out),
            Mail::Done(done) => self.with_frontend(now, out, |frontend, cx| frontend.work_done(cx, *done)),
            Mail::Order(order) => self.on_command(now, order, out),
            // Only the control thread receives shard events, so this is a wiring bug.
            Mail::News(news) => tracing::error!(
                ?from,
                ?news,
                "a shard received an event meant for the control thread"
            ),
        }
    }

    fn on_store(&mut self, now: Now, event: StoreEvent, out: &mut Outbox) {
        match event {
            StoreEvent::Appended {
                token,
                partition,
                result,
            } => {
                self.on_appended(now, token, partition, result, out);
            }
            StoreEvent::Read {
                token,
                partition,
                result,
            } => self.on_read(now, token, partition, result, out),
            StoreEvent::TimeFound {
                token,
                partition,
                result,
            } => self.on_time_found(now, token, partition, result, out),
            StoreEvent::EpochsRead {
                token,
                partition,
                result,
            } => self.on_epochs_read(now, token, partition, result, out),
            StoreEvent::Done {
                token,
                partition,
                result,
            } => self.on_done(now, token, partition, result, out),
            StoreEvent::Durable { partition, end } => {
                if let Some(state) = self.partitions.get_mut(&partition) {
                    let moved = state.leader_mut().is_some_and(|leader| leader.durable(end));
                    self.advanced(now, partition, moved, out);
                }
                self.followed_is_durable(partition);
            }
            // Responses read the log start when they are built, so only watches and followers need waking.
            StoreEvent::LogStart { partition, .. } => {
                self.watches.touch(partition);
                if let Some(state) = self.partitions.get(&partition) {
                    self.follower_sessions.moved(state.slot());
                }
            }
            StoreEvent::PartitionFenced { partition, reason } => {
                tracing::error!(%partition, %reason, "partition fenced");
                out.mail
                    .push((Peer::Control, Mail::News(ShardEvent::Suspect(vec![partition]))));
                self.fail_parked(now, partition, WireError::from(reason), out);
            }
            StoreEvent::ShardFenced { reason } => self.on_shard_fenced(now, reason, out),
            StoreEvent::StallBegan(wait) => self.on_stall(now, wait),
            StoreEvent::StallEnded { lasted } => {
                let (shard, ms) = (self.id.0, lasted / 1_000_000);
                tracing::warn!(shard, ms, "disk stall ended");
                self.stats.publish_stalls(&self.store, now.mono);
            }
        }
    }

    /// Logs a disk stall. The store rejects new records; those in flight get a response when they are durable or time
    /// out.
    fn on_stall(&mut self, now: Now, wait: Wait) {
        let (shard, ms) = (self.id.0, wait.lasted(now.mono) / 1_000_000);
        tracing::warn!(shard, ms, cause = %wait.cause, "disk stalled: new records are refused until it recovers");
        self.stats.publish_stalls(&self.store, now.mono);
    }

    fn on_shard_fenced(&mut self, now: Now, reason: FenceReason, out: &mut Outbox) {
        tracing::error!(shard = self.id.0, %reason, "shard fenced: it refuses writes until the process restarts");
        self.stats.shard_fenced.set(1);
        out.mail
            .push((Peer::Control, Mail::News(ShardEvent::Fenced(reason))));
        let all: Vec<PartitionId> = self.partitions.keys().copied().collect();
        for partition in all {
            self.fail_parked(now, partition, WireError::from(reason), out);
        }
    }

    fn on_tick(&mut self, now: Now, out: &mut Outbox) {
        self.with_frontend(now, out, Frontend::tick);
        if self.store.next_wake().is_some_and(|due| due <= now.mono) {
            self.store.tick(now, &mut out.disk);
        }
        while let Some((due, task)) = self
            .deadlines
            .first()
            .copied()
            .filter(|(due, _)| *due <= now.mono)
        {
            self.deadlines.remove(&(due, task));
            self.on_deadline(now, task, out);
        }
        if self.abort_at <= now.mono {
            self.abort_at = u64::MAX;
            self.frontend.close_all(true, out);
        }
        if !self.metadata.brokers().is_empty() && self.isr_check_at <= now.mono {
            // After a failover every ISR is changing. At a fixed rate the checks would crowd out all other work.
            let many = 1 + self.unstable_isrs.len() as u64 / PARTITIONS_PER_INTERVAL;
            self.isr_check_at = now.mono.saturating_add(many * ISR_CHECK_INTERVAL_NS);
            self.check_isrs(now, out);
        }
        if self.publish_at <= now.mono {
            self.publish_at = now.mono.saturating_add(PUBLISH_INTERVAL_NS);
            self.roles_changed |= self.is_session_expired(now);
            self.retry_drops(now, out);
            self.retry_epochs(now, out);
            self.stats.publish_stalls(&self.store, now.mono);
            if self.metrics_at <= now.mono {
                let many = self.partitions.len() as u64 / PARTITIONS_PER_INTERVAL;
                self.metrics_at = now.mono.saturating_add(many * PUBLISH_INTERVAL_NS);
                self.publish(now);
            }
        }
    }

    fn on_deadline(&mut self, now: Now, key: u64, out: &mut Outbox) {
        match self.tasks.get_mut(key) {
            Some(Task::Produce(_)) => self.produce_timed_out(now, key, out),
            Some(Task::Fetch(task)) => {
                task.hurry();
                self.pump_fetch(now, key, None, out);
            }
            Some(Task::Trim(_)) => self.finish_trim(now, key, out),
            // These tasks wait only for the disk, which always completes.
            Some(Task::Lookup(_) | Task::Repair(_)) | None => {}
        }
    }

    /// Begins the part of a request that concerns this shard.
    fn begin(&mut self, now: Now, work: Work, out: &mut Outbox) {
        let Work { call, deadline, kind } = work;
        match kind {
            WorkKind::Produce { acks, batches } => {
                self.begin_produce(now, call, deadline, acks, batches, out);
            }
            WorkKind::Fetch {
                min_bytes,
                max_bytes,
                parts,
            } => {
                let task = FetchTask::new(call, deadline, min_bytes, max_bytes);
                self.begin_fetch(now, task, parts, out);
            }
            WorkKind::Lend(index, asked) => self.serve_repair_read(now, call, (index, &asked), out),
            WorkKind::EpochEnd(lookups) => {
                self.answer_epoch_ends(now, call, lookups, Vec::new(), out);
            }
            WorkKind::ListOffsets(lookups) => self.begin_lookup(now, call, lookups, out),
            WorkKind::Inspect {
                inspection,
                since_ms,
                parts,
            } => self.answer_inspection(now, call, inspection, since_ms, parts, out),
            WorkKind::Repair(commands) => self.begin_repair(now, call, commands, out),
            WorkKind::DeleteRecords(cuts) => self.begin_trim(now, call, deadline, cuts, out),
            WorkKind::Producers(partitions) => self.answer_producers(now, call, partitions, out),
        }
    }

    /// Sends a task's result to the request's home shard.
    fn finish(&mut self, now: Now, call: CallRef, result: WorkResult, out: &mut Outbox) {
        let done = WorkDone { call, result };
        if call.home == self.id {
            self.with_frontend(now, out, |frontend, cx| frontend.work_done(cx, done));
        } else {
            out.mail
                .push((Peer::Shard(call.home), Mail::Done(Box::new(done))));
        }
    }

    /// Returns the partition if this shard leads it and the request's epoch, if any, is the current one.
    fn leading(&self, id: PartitionId, epoch: Option<LeaderEpoch>) -> Result<&Partition, WireError> {
        let Some(partition) = self.partitions.get(&id) else {
            return Err(match self.metadata.topic(id.topic).is_some() {
                true => WireError::UnknownTopicOrPartition,
                false => WireError::UnknownTopicId,
            });
        };
        match partition.role() {
            Role::Leading => {}
            Role::Opening => return Err(WireError::LeaderNotAvailable),
            Role::Failed => return Err(WireError::StorageError),
            Role::Following => return Err(WireError::NotLeaderOrFollower),
            Role::Dropping => return Err(WireError::UnknownTopicId),
        }
        let leader = partition.leader().ok_or(WireError::LeaderNotAvailable)?;
        leader.check_epoch(epoch)?;
        Ok(partition)
    }

    /// Sends the acknowledgements that are due, and wakes parked fetches if the high watermark moved.
    fn advanced(&mut self, now: Now, id: PartitionId, watermark_moved: bool, out: &mut Outbox) {
        let Some(partition) = self.partitions.get_mut(&id) else {
            return;
        };
        let slot = partition.slot();
        if watermark_moved && let Some(leader) = partition.leader() {
            self.watches.touch(id);
            self.store.set_high_watermark(id, leader.high_watermark());
            wake(&self.waiters, &mut self.woken, &mut self.follower_sessions, slot);
        }
        for (task, part) in partition.acknowledge() {
            self.acknowledged(now, task, part, out);
        }
    }

    fn publish(&mut self, now: Now) {
        let gauges = self.store.gauges();
        self.publish_partitions(now);
        let step_ms = self.store.wall_time(now).step_ms().unsigned_abs();
        self.stats.private().clock_step_seconds.set(step_ms / 1000);
        self.stats.private().groups.set(self.groups.group_count() as u64);
        let (mean, p99) = self
            .sync_latency
            .update(now.mono, &self.stats.journal_write_latency);
        self.stats.private().journal_write_mean_us.set(mean / 1000);
        self.stats.private().journal_write_p99_us.set(p99 / 1000);
        self.stats.publish_store(&self.store, &gauges);
        self.stats.publish_stalls(&self.store, now.mono);
    }
}
