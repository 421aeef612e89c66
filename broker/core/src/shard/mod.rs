//! The shard's state machine: connections, requests, partitions, one store.
//!
//! `step(now, event, outbox)` runs one event to completion and never blocks. A request is a *call* on its *home* shard,
//! which has the connection, and a *task* on each shard that owns one of its partitions; see [`crate::work`]. A task
//! that waits for a watermark or a deadline is parked, as in Kafka's purgatory. It costs only memory, and is looked up
//! by partition or deadline, never by a scan.
//!
//! Invariants: only [`Produces::release`] releases parked produces, based on the leader's offsets. Every task ends
//! in exactly one `WorkDone`, and every call in exactly one response (none for acks=0).

mod backlog;
mod busiest;
mod commands;
mod coordinator;
mod delete_records;
mod deletion;
mod epochs;
mod fetch;
mod fetcher;
mod follower_session;
mod handovers;
#[cfg(feature = "sim")]
mod invariants;
mod isr;
mod lag;
mod latencies;
mod link_id;
mod log_ends;
mod messages;
mod offsets;
mod parking;
mod partition;
mod partitions;
mod peer_reads;
mod peers;
mod pings;
mod preloads;
mod produce;
mod repair;
mod reporter;
mod resources;
mod retained;
mod roles;
mod session;
mod shares;
mod shutdown;
mod status;
mod store_events;
mod sweeps;
mod tasks;
#[cfg(test)]
pub(crate) mod tests;
mod tiering;
mod timeline;
mod topic_sizes;
mod topic_updates;
mod transactions;
mod waiting_calls;
mod watches;

use crate::shard::timeline::record_resync;
use std::collections::BTreeSet;
use std::sync::Arc;

use ringfence_engine::io::{ConnId, NetEvent};
use ringfence_engine::store::validation::Validator;
use ringfence_engine::store::{Store, StoreEvent};

use crate::frontend::{Action, Context, Frontend};
use crate::group::GroupCoordinator;
use crate::host::drives::{ShardKind, ShardStore};
use crate::limits::budget::Budgets;
use crate::limits::tuning::Threshold;
use crate::mailbox::Peer;
use crate::mailbox::step::{Event, Outbox};
use crate::metadata_cache::MetadataCache;
use crate::replica::moves::MoveProgress;
use crate::settings::Limits;
use crate::shard::peers::{PeerResult, Peers};
use crate::share::{ShareIoResult, Shares};
use crate::stats::stages::RecentStages;
use crate::stats::{RecentLatency, ShardStats};
use crate::tier::Tier;
use crate::transaction::TransactionCoordinator;
use crate::util::table::{Map, Table};
use crate::{LeaderEpoch, MonoTime, Now, PartitionId, ShardId};
use commands::PendingCommands;
use fetch::Fetches;
use fetcher::Fetcher;
use follower_session::{FollowerSessions, PendingRequest};
use handovers::Handovers;
use parking::Parking;
use partitions::{Partitions, Slot};
use peer_reads::PeerReads;
use produce::{ProducerMemory, Produces};
use repair::Repairs;
pub use resources::NodeResources;
use shutdown::RunState;
use store_events::StoreCall;
use tasks::Task;
use transactions::ShardTransactions;
use watches::Watches;

/// Nanoseconds between ISR checks.
const ISR_CHECK_INTERVAL_NS: u64 = 100_000_000;

/// Nanoseconds between publications of the store's metrics.
pub const PUBLISH_INTERVAL_NS: u64 = 500_000_000;

/// One shard.
#[derive(Debug)]
pub struct Shard {
    id: ShardId,
    kind: ShardKind,
    metadata: MetadataCache,
    limits: Limits,
    store: Store,
    partitions: Partitions,
    tasks: Table<Task>,
    fetches: Fetches,
    store_calls: Table<StoreCall>,
    /// (deadline, task).
    deadlines: BTreeSet<(MonoTime, u64)>,
    budgets: Budgets,
    produces: Produces,
    frontend: Frontend,
    groups: GroupCoordinator,
    transactions: ShardTransactions,
    succession: coordinator::Succession,
    shares: Shares,
    tier: Tier,
    peers: Peers,
    watches: Watches,
    /// Leadership may have changed since the coordinators and the watches were last updated.
    roles_changed: bool,
    /// Monotonic time at which the controller session expires. `None` on a standalone node.
    session_expires_at: Option<MonoTime>,
    /// See [`crate::mailbox::control::ControlCommand::ControlledShutdown`].
    in_controlled_shutdown: bool,
    follower_sessions: FollowerSessions,
    fetcher: Fetcher,
    handovers: Handovers,
    parking: Parking,
    latency_probe: latencies::LatencyProbe,
    repairs: Repairs,
    peer_reads: PeerReads,
    move_progress: MoveProgress,
    /// When the next ISR check is due.
    isr_check_at: MonoTime,
    /// When the next check of all partitions and of repairs is due, and the partitions whose ISR is checked sooner.
    full_isr_check_at: MonoTime,
    unstable_isrs: BTreeSet<PartitionId>,
    /// The partitions that a scenario makes it hand over.
    yielding: BTreeSet<PartitionId>,
    has_disk_rules: bool,
    commands: PendingCommands,
    topic_updates: topic_updates::TopicUpdates,
    sweeps: sweeps::Sweeps,
    /// Deletions to retry, because a truncation or another deletion of the partition was in progress.
    drops_to_retry: Vec<(deletion::ReplicaDeletion, PartitionId)>,
    /// Epoch starts to retry, with their command, because the former follower was still truncating or the journal was
    /// full.
    epochs_to_retry: Vec<(u64, LeaderEpoch, PartitionId)>,
    run_state: RunState,
    /// When shutdown aborts the connections that are still open.
    abort_at: MonoTime,
    publish_at: MonoTime,
    metrics_at: MonoTime,
    topic_sizes_at: MonoTime,
    sync_latency: RecentLatency,
    recent_stages: RecentStages,
    busiest: busiest::BusiestPartitions,
    events: Vec<StoreEvent>,
    stats: Arc<ShardStats>,
}

impl Shard {
    /// Wakes every consumer and follower fetch that is parked on a partition.
    fn wake(&mut self, slot: Slot) {
        self.fetches.wake(slot);
        self.follower_sessions.wake(slot);
        if self.shares.has_queues() {
            self.shares
                .touch(self.partitions.get(slot).map(partition::Partition::id));
        }
    }

    /// The shard leads no partition until the control thread assigns one.
    #[must_use]
    pub fn new(id: ShardId, store: ShardStore, stats: Arc<ShardStats>, resources: NodeResources) -> Shard {
        let NodeResources {
            node,
            limits,
            shard_count,
            budgets,
            connections,
            tuning,
            claimant,
            clock,
        } = resources;
        let (kind, mut store) = store.into_parts();
        if let Some(clock) = &clock {
            store.set_clock(clock.clone());
        }
        let is_owner = kind != ShardKind::Connections;
        debug_assert_eq!(is_owner, node.is_owner(id), "the owners have the lowest numbers");
        let settings = Arc::clone(&node.config);
        if let Some(bytes) = settings.cleaner_memory(node.shards) {
            store.set_cleaner_memory(bytes);
        }
        stats.connection_shards.set((!is_owner).into());
        stats
            .shard_fenced
            .set((is_owner && store.fenced().is_some()).into());
        let follower_sessions =
            FollowerSessions::new(follower_session::share_of(limits.catch_up_rate, node.shards));
        // Back-pressure keeps requests below this; only batches that outlive their request can reach it.
        let forwarded = limits.max_forward_bytes.saturating_mul(node.shards.into());
        let validator = Validator::new(limits.max_shard_bytes.saturating_add(forwarded));
        // Nobody retries acks=0, so all that the shards have read must be able to wait for a slow disk.
        store.set_waiting_limit(
            limits
                .max_shard_bytes
                .saturating_mul(usize::from(shard_count) + 1) as u64,
        );
        let metadata = MetadataCache::with_shards(node, shard_count, tuning);
        let mut frontend = Frontend::new(id, &metadata, &limits, &stats, &budgets);
        frontend.share_connection_quota(connections);
        Shard {
            id,
            kind,
            groups: GroupCoordinator::new(settings.groups.clone(), budgets.groups.clone())
                .with_clock(clock.clone()),
            transactions: ShardTransactions::new(
                TransactionCoordinator::new(settings.transactions, budgets.transactions.clone())
                    .with_clock(clock),
            ),
            succession: coordinator::Succession::default(),
            shares: Shares::new(&budgets),
            tier: Tier::new(&settings.tier, metadata.tuning().tier, (id, is_owner), claimant),
            peers: Peers::default(),
            watches: Watches::default(),
            roles_changed: false,
            frontend,
            produces: Produces::new(
                validator,
                settings.validates_compressed,
                ProducerMemory::new(&budgets, &store),
            ),
            budgets,
            session_expires_at: None,
            in_controlled_shutdown: false,
            metadata,
            fetcher: Fetcher::new(limits.replica_fetchers),
            latency_probe: latencies::LatencyProbe::new(),
            limits,
            store,
            partitions: Partitions::default(),
            tasks: Table::default(),
            fetches: Fetches::default(),
            store_calls: Table::default(),
            deadlines: BTreeSet::new(),
            follower_sessions,
            handovers: Handovers::default(),
            parking: Parking::default(),
            repairs: Repairs::default(),
            peer_reads: PeerReads::default(),
            move_progress: MoveProgress::default(),
            isr_check_at: MonoTime::ZERO,
            full_isr_check_at: MonoTime::ZERO,
            unstable_isrs: BTreeSet::new(),
            yielding: BTreeSet::new(),
            has_disk_rules: false,
            commands: PendingCommands::default(),
            topic_updates: topic_updates::TopicUpdates::default(),
            sweeps: sweeps::Sweeps::default(),
            drops_to_retry: Vec::new(),
            epochs_to_retry: Vec::new(),
            run_state: RunState::Running,
            abort_at: MonoTime::MAX,
            publish_at: MonoTime::ZERO,
            metrics_at: MonoTime::ZERO,
            topic_sizes_at: MonoTime::ZERO,
            sync_latency: RecentLatency::default(),
            recent_stages: RecentStages::default(),
            busiest: busiest::BusiestPartitions::default(),
            events: Vec::new(),
            stats,
        }
    }

    /// Otherwise it only serves connections, and its store is a stand-in.
    #[inline]
    fn is_owner(&self) -> bool {
        self.kind != ShardKind::Connections
    }

    /// When the next [`Event::Tick`] is due, in monotonic nanoseconds.
    #[must_use]
    pub fn next_wake(&self) -> Option<MonoTime> {
        let deadline = self.deadlines.first().map(|(deadline, _)| *deadline);
        [
            deadline,
            self.fetches.next_wake(),
            self.frontend.next_wake(),
            self.groups.next_wake(),
            self.succession.next_wake(),
            self.shares.next_wake(),
            self.transactions.coordinator().next_wake(),
            self.peers.next_wake(),
            (self.roles_changed
                || self.topic_updates.is_applying()
                || !self.sweeps.is_empty()
                || self.fetches.has_slices())
            .then_some(MonoTime::ZERO),
            self.store.next_wake().map(MonoTime),
            self.produces.next_wake(),
            Some(self.publish_at.min(self.tier.wake_at())),
            self.follower_sessions.next_wake(),
            self.fetcher.next_wake(),
            self.handovers.next_wake(),
            self.parking.next_wake(),
            (!self.metadata.brokers().is_empty() && self.is_owner()).then_some(self.isr_check_at),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub fn set_scenarios(&mut self, scenarios: Arc<crate::faults::scenario::ArmedScenarios>) {
        self.frontend.on_scenarios(&scenarios);
        self.metadata.set_scenarios(scenarios);
    }

    /// Its partitions, each with whether its topic is internal.
    pub fn hosted(&self) -> impl Iterator<Item = (PartitionId, bool)> {
        self.partitions.keys().filter_map(|id| {
            Some((
                *id,
                ringfence_protocol::topic_name::is_internal_topic(&self.metadata.topic(id.topic)?.name),
            ))
        })
    }

    /// Whether a connection leads to another broker.
    pub fn is_peer(&self, conn: ConnId) -> bool {
        self.fetcher.has(conn) || self.peers.has(conn) || self.frontend.is_from_broker(conn)
    }

    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Handles one event.
    pub fn step(&mut self, now: Now, event: Event<'_>, out: &mut Outbox) {
        self.frontend.begin_step(now);
        match event {
            Event::Net(event) => self.on_net(now, event, out),
            Event::Disk(completion) => self.store.handle(now, completion, &mut out.disk),
            Event::Message { from, message } => self.on_message(now, from, message, out),
            Event::Tick => self.on_tick(now, out),
        }
        self.pump(now, out);
    }

    /// Issues the I/O collected during a loop turn. Call it once per turn, after all events.
    pub fn turn_end(&mut self, now: Now, out: &mut Outbox) {
        self.frontend.begin_step(now);
        self.review_leader_changes(now, out);
        if self.shares.next_wake().is_some_and(|due| due <= now.instant()) {
            self.with_shares(now, Shares::poll);
            self.pump(now, out);
        }
        self.drive_coordinator(now, out);
        if self.produces.is_validating() {
            self.pump_validation(now, out);
        }
        self.store.turn_end(now, &mut out.disk);
        self.pump(now, out);
        self.pump_follower_sessions(now, out);
        // The turn's own work may have ended a wait, or parked a request.
        if self.review_leader_changes(now, out) {
            self.store.turn_end(now, &mut out.disk);
            self.pump(now, out);
            self.pump_follower_sessions(now, out);
        }
        self.with_fetcher(now, out, Fetcher::turn_end);
        self.peers
            .turn_end(now, |node| self.metadata.brokers().contains_key(&node), out);
        self.pump(now, out);
        self.frontend.turn_end(out);
        self.proceed_to_stop(now, out);
        self.stats.turned_at.set(now.mono);
        for nanos in self.store.take_journal_latencies() {
            self.stats.journal_write_latency.record(nanos);
            self.latency_probe.on_write(nanos);
        }
    }

    /// Processes internal events until none is left. Most calls find none, so the handlers stay out of line.
    fn pump(&mut self, now: Now, out: &mut Outbox) {
        loop {
            if !out.disk.events.is_empty() {
                self.on_store_events(now, out);
            } else if self.fetches.has_woken() {
                self.with_fetches(now, out, Fetches::serve_woken);
            } else if self.frontend.may_have_actions() && self.serve_frontend(now, out) {
                // What the action caused comes before the next one.
            } else if self.groups.has_responses() {
                self.send_group_responses(now, out);
            } else if self.transactions.coordinator().has_outputs() {
                for output in self.transactions.coordinator_mut().take_outputs() {
                    self.with_transactions(now, out, |it, cx| it.route(cx, output));
                }
            } else if self.peers.has_results() {
                self.on_peer_result(now, out);
            } else if self.shares.has_outputs() {
                self.serve_shares(now, out);
            } else if self.watches.is_touched() {
                self.fire_watches(now, out);
            } else {
                return;
            }
        }
    }

    #[inline(never)]
    fn on_peer_result(&mut self, now: Now, out: &mut Outbox) {
        match self.peers.next_result() {
            Some((token, PeerResult::Transaction(result))) => {
                self.with_transactions(now, out, |it, cx| it.on_result(cx, token, result));
            }
            Some((token, PeerResult::Share(response))) => self.with_shares(now, |it, env| {
                it.on_result(env, token, ShareIoResult::State(response));
            }),
            None => {}
        }
    }

    #[inline(never)]
    fn on_store_events(&mut self, now: Now, out: &mut Outbox) {
        let mut events = std::mem::replace(&mut out.disk.events, std::mem::take(&mut self.events));
        for event in events.drain(..) {
            self.on_store(now, event, out);
        }
        self.events = events;
    }

    /// Carries out the frontend's next action. Returns false if it has none.
    #[inline(never)]
    fn serve_frontend(&mut self, now: Now, out: &mut Outbox) -> bool {
        let Some(action) = self.with_frontend(now, out, Frontend::next_action) else {
            return false;
        };
        self.on_action(now, action, out);
        true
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
            Action::Work(work) => self.begin_work(now, work, out),
            Action::CompleteNow(call) => self.complete_fetch_now(now, call, out),
            Action::FollowerFetch {
                peer,
                call,
                registration,
                request,
            } => {
                let pending = PendingRequest {
                    call,
                    registration,
                    deadline: now.instant().after_ms(request.max_wait_ms.into()),
                    max_bytes: request.max_bytes as usize,
                };
                self.on_follower_fetch(now, peer, pending, &request.partitions, out);
            }
            Action::FollowerAck(peer, target, acks) => {
                self.follower_sessions.heard(now, peer);
                self.on_acks(now, peer, target, &acks, out);
            }
            Action::CatchUpCredit(peer, credit) => self.on_catch_up_credit(now, peer, credit),
            Action::FollowerGone(peer) => self.follower_sessions.close(peer.session),
            Action::Report(call, partition) => {
                let report = self.stats.events.report(&self.store, partition);
                self.with_frontend(now, out, |frontend, cx| {
                    frontend.respond_with_report(cx, call, &report);
                });
            }
            Action::Send(to, message) => self.send_message(now, to, message, out),
            Action::ShareIoDone(token, result) => {
                self.with_shares(now, |it, env| it.on_result(env, token, *result));
            }
            Action::LogDone(term, result) => self.on_log_done(now, term, result),
            Action::TransactionDone(token, result) => {
                self.with_transactions(now, out, |it, cx| it.on_result(cx, token, *result));
            }
        }
    }

    /// Connections to leaders belong to replication or to the peers, all others to the frontend.
    fn on_net(&mut self, now: Now, event: NetEvent<'_>, out: &mut Outbox) {
        if self.peers.owns(&event) {
            return self.peers.on_net(now, self.metadata.node(), &event, out);
        }
        if !self.fetcher.owns(&event) {
            return self.with_frontend(now, out, |frontend, cx| frontend.on_net(cx, event));
        }
        self.with_fetcher(now, out, |it, cx| it.on_net(cx, event));
        while let Some(event) = self.fetcher.next_event() {
            self.with_repairs(now, out, |it, cx| it.on_read_event(cx, event));
        }
    }

    #[inline]
    fn with_fetcher<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        call: impl FnOnce(&mut Fetcher, &mut fetcher::Context<'_>) -> T,
    ) -> T {
        let mut cx = fetcher::Context {
            now,
            tier: &mut self.tier,
            in_controlled_shutdown: self.in_controlled_shutdown,
            store: &mut self.store,
            store_calls: &mut self.store_calls,
            partitions: &mut self.partitions,
            reads: &mut self.peer_reads,
            fetches: &mut self.fetches,
            watches: &mut self.watches,
            latency_probe: &mut self.latency_probe,
            metadata: &self.metadata,
            limits: &self.limits,
            stats: &self.stats,
            out,
        };
        call(&mut self.fetcher, &mut cx)
    }

    /// Calls [`Repairs`], then acts on its outputs.
    #[cold]
    fn with_repairs<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        call: impl FnOnce(&mut Repairs, &mut repair::Context<'_>) -> T,
    ) -> T {
        let mut cx = repair::Context {
            now,
            store: &mut self.store,
            store_calls: &mut self.store_calls,
            partitions: &mut self.partitions,
            reads: &mut self.peer_reads,
            metadata: &self.metadata,
            stats: &self.stats,
            out,
        };
        let result = call(&mut self.repairs, &mut cx);
        self.serve_repairs(now, out);
        result
    }

    fn serve_repairs(&mut self, now: Now, out: &mut Outbox) {
        while let Some(output) = self.repairs.next_output() {
            match output {
                repair::Output::Finished(call, result) => self.finish(now, call, result, out),
                repair::Output::Delete(id, commands) => {
                    record_resync(&self.store, &self.partitions, &self.stats, now, id);
                    for command in commands {
                        self.begin_drop(now, command, id, out);
                    }
                }
                repair::Output::Keep(id, commands) => {
                    for command in commands {
                        self.commands.finish_effect(command, id, Ok(()));
                        self.commands.report_if_done(command, out);
                    }
                }
            }
        }
    }

    fn on_tick(&mut self, now: Now, out: &mut Outbox) {
        if let Some(update) = self.topic_updates.take_rest() {
            self.apply_topic_metadata(now, update, out);
            while let Some(message) = self.topic_updates.release() {
                self.pump(now, out);
                self.on_message(now, Peer::Control, message, out);
            }
        }
        if let Some(sweep) = self.sweeps.pop() {
            self.sweep(now, sweep, out);
        }
        if self.tier.wake_at() <= now.instant() {
            self.with_tier(now, out, Tier::poll);
        }
        self.with_frontend(now, out, Frontend::tick);
        self.resume_requests(now, out);
        if self.store.next_wake().is_some_and(|due| due <= now.mono) {
            self.store.tick(now, &mut out.disk);
        }
        while let Some((due, task)) = self
            .deadlines
            .first()
            .copied()
            .filter(|(due, _)| *due <= now.instant())
        {
            self.deadlines.remove(&(due, task));
            self.on_deadline(now, task, out);
        }
        while self.fetches.next_wake().is_some_and(|due| due <= now.instant()) {
            self.with_fetches(now, out, Fetches::expire_first);
        }
        self.with_produces(now, out, |produces, cx, _| produces.expire(cx));
        if self.abort_at <= now.instant() {
            self.abort_at = MonoTime::MAX;
            self.frontend.close_all(true, out);
        }
        if !self.metadata.brokers().is_empty() && self.is_owner() && self.isr_check_at <= now.instant() {
            // After a failover every ISR is changing. At a fixed rate the checks would crowd out all other work.
            let many = 1 + extra_intervals(&self.metadata, self.unstable_isrs.len());
            self.isr_check_at = now.instant().saturating_add(many * ISR_CHECK_INTERVAL_NS);
            self.check_isrs(now, out);
            self.measure_latencies(now, out);
        }
        if self.publish_at <= now.instant() {
            self.publish_at = now.instant().saturating_add(PUBLISH_INTERVAL_NS);
            self.roles_changed |= self.is_session_expired(now);
            self.transactions.sweep(now, &self.partitions);
            self.retry_drops(now, out);
            self.retry_epochs(now, out);
            self.publish_disk_health(now);
            if self.metrics_at <= now.instant() {
                let many = extra_intervals(&self.metadata, self.partitions.len());
                self.metrics_at = now.instant().saturating_add(many * PUBLISH_INTERVAL_NS);
                self.publish(now, out);
                for key in self.transactions.overdue(now, &self.partitions, &self.store) {
                    self.with_transactions(now, out, |it, cx| it.inquire_if_open(cx, key));
                }
            }
        }
    }
}

/// How much rarer a periodic job is that visits so many partitions.
fn extra_intervals(metadata: &MetadataCache, partitions: usize) -> u64 {
    metadata
        .tuning()
        .multiples(Threshold::PartitionsPerInterval, partitions)
}
