//! A shard's thread: recovers its store, then drives the core with its ring and mailbox.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::mpsc::Sender;
use std::{io, thread};

use ringfence_core::faults::plan::Plan;
use ringfence_core::host::drives::ShardStore;
use ringfence_core::host::drives::identity::Outage;
use ringfence_core::host::space::DiskSpace;
use ringfence_core::mailbox::control::ShardEvent;
use ringfence_core::mailbox::step::{Event, Outbox};
use ringfence_core::mailbox::{Message, Peer};
use ringfence_core::metadata::shutdown::LastShutdown;
use ringfence_core::shard::{NodeResources, Shard};
use ringfence_core::stats::ShardStats;
use ringfence_engine::config::StoreConfig;
use ringfence_engine::error::Fatal;
use ringfence_engine::io::Socket;
use ringfence_engine::io::idle_memory::LazyPages;
use ringfence_engine::io::mailbox::Endpoint;
use ringfence_engine::io::uring::{Injector, IoEvent, Reactor, RingError, now};
use ringfence_engine::recovery::RecoveryReport;
use ringfence_engine::store::{Store, upkeep};
use ringfence_engine::types::ShardId;

use super::activity::Activity;
use super::cpu_wait::CpuWait;
use super::disk_scenarios::DiskScenarios;
use super::mailbox::{Outgoing, Post};
use super::net_scenarios::NetScenarios;
use super::placement::Placement;
use super::storage::{DriveSetup, set_offline};
use super::watchdog::Pulse;
use super::{ServeError, ThreadEvent};
use crate::bucket::Transfers;
use crate::control::faults::{FaultCommand, execute_fault_command, numbered};
use crate::socket_buffers::SocketBuffers;
use crate::tls::{Gateway, Input, TlsLayer};

/// Nanoseconds before a send to a full mailbox is retried.
const MAILBOX_RETRY_NS: u64 = 1_000_000;

/// How often a stopped shard looks whether the others have stopped too.
const STOP_POLL_NS: u64 = 5_000_000;

pub(super) struct ShardSetup {
    /// The shards that have not stopped.
    pub(super) running: Arc<AtomicU16>,
    pub(super) resources: NodeResources,
    pub(super) drive: DriveSetup,
    pub(super) gateway: Arc<Gateway>,
    pub(super) placement: Arc<Placement>,
    pub(super) pulse: Arc<Pulse>,
    pub(super) id: ShardId,
    /// The CPU affinity of the shard's thread.
    pub(super) cores: Vec<usize>,
    pub(super) io_driver: ringfence_engine::io::uring::Driver,
    pub(super) store: StoreConfig,
    pub(super) cache: Option<LazyPages>,
    pub(super) splice_bytes: usize,
    pub(super) last_shutdown: Arc<LastShutdown>,
    pub(super) endpoint: Endpoint<Post>,
    pub(super) stats: Arc<ShardStats>,
    pub(super) faults: Option<Plan>,
}

/// Creates a shard's fault injector with the startup rules.
fn injector(shard: ShardId, plan: &Plan) -> Injector {
    let mut injector = Injector::new(shard.0, plan.seed);
    let command = FaultCommand::Add {
        seed: None,
        faults: numbered(&plan.faults),
    };
    execute_fault_command(&mut injector, shard, &command);
    injector
}

fn open_reactor(setup: &ShardSetup) -> Result<Reactor, ServeError> {
    let mut reactor =
        Reactor::with_driver(&setup.drive.ring, setup.io_driver).map_err(|source| ServeError::Ring {
            shard: setup.id,
            source,
        })?;
    reactor.attach(&setup.endpoint);
    reactor.report_eof();
    reactor.allow_splices(setup.splice_bytes);
    reactor.hand_out_connections();
    if let Some(plan) = &setup.faults {
        reactor.inject(injector(setup.id, plan));
    }
    Ok(reactor)
}

/// On one of several drives, a failure leaves the shard without its partitions.
fn recover(setup: &ShardSetup, reactor: &mut Reactor) -> Result<(ShardStore, RecoveryReport), ServeError> {
    let (shard, space) = (setup.id, &setup.resources.node.space);
    if !setup.resources.node.is_owner(shard) {
        return Ok((ShardStore::Absent(setup.store.clone()), RecoveryReport::default()));
    }
    if let Some(set) = setup.drive.set {
        let config = StoreConfig {
            generation: set.generation,
            term: set.term,
            ..setup.store.clone()
        };
        match Store::recover(reactor, config, now()) {
            Err(error) if space.drive_count() > 1 => {
                set_offline(space, shard, &Outage::Failed(error.to_string()));
            }
            Err(source) => return Err(ServeError::Recover { shard, source }),
            Ok((store, report)) => return Ok((store.into(), report)),
        }
    }
    Ok((
        ShardStore::DriveOffline(setup.store.clone()),
        RecoveryReport::default(),
    ))
}

/// A shard's thread.
pub(super) fn run_shard(setup: ShardSetup, events: &Sender<ThreadEvent>) -> Result<(), ServeError> {
    let id = setup.id;
    let all_cores = affinity::get_thread_affinity().unwrap_or_default();
    affinity::set_thread_affinity(&setup.cores).map_err(|error| ServeError::Cores(error.to_string()))?;
    let mut reactor = open_reactor(&setup)?;
    let (mut store, report) = recover(&setup, &mut reactor)?;
    if let Some(queue) = &setup.drive.block_queue {
        reactor.share_block_queue(Arc::clone(queue));
    }
    let node = &setup.resources.node;
    let settings = Arc::clone(&node.config);
    let drive = id.0 % node.space.drive_count();
    let logs_changed = setup.last_shutdown.has_changed(&store, id, node.shards);
    if let Some(store) = store.recovered() {
        store.log_as(id);
        upkeep::begin(store);
        store.share_device(setup.drive.queue.clone());
        if let Some(pages) = setup.cache {
            store.use_idle_memory(Box::new(pages));
        }
    }
    let shards = setup.endpoint.endpoints() - 1;
    let mut driver = Driver {
        placement: setup.placement,
        arrived: 0,
        socket_buffers: SocketBuffers::accepted(&settings),
        pulse: setup.pulse,
        activity: Activity::default(),
        cpu_wait: CpuWait::default(),
        transfers: Transfers::new(
            settings.tier.clone(),
            node.shards,
            all_cores,
            setup.endpoint.waker(),
            Arc::clone(&setup.stats),
        ),
        drive: setup.drive,
        space: Arc::clone(&node.space),
        tls: TlsLayer::new(
            setup.gateway,
            &node.config.given,
            setup.endpoint.waker(),
            Arc::clone(&setup.stats),
        ),
        shard: Shard::new(id, store, Arc::clone(&setup.stats), setup.resources),
        id,
        stats: setup.stats,
        faults_published: 0,
        scenarios: DiskScenarios::on_drive(drive),
        net_scenarios: NetScenarios::default(),
        reactor,
        outgoing: Outgoing::default(),
        posts: Vec::new(),
        endpoint: setup.endpoint,
        control: shards,
        out: Outbox::default(),
    };
    driver.publish_faults();
    let failed = driver.shard.failed_replicas();
    if !failed.is_empty() {
        driver.out.send_event(ShardEvent::ReplicasFailed(failed));
    }
    if events
        .send(ThreadEvent::Recovered(id, report, logs_changed))
        .is_err()
    {
        return Ok(());
    }
    let result = driver.run(&setup.running);
    driver.send_ended();
    result.map_err(|error| Fatal::Ring(format!("shard {id}: {error}")).into())
}

/// Connects a shard's state machine to its ring and mailbox.
struct Driver {
    placement: Arc<Placement>,
    /// The connections that were placed here in this turn.
    arrived: usize,
    socket_buffers: SocketBuffers,
    pulse: Arc<Pulse>,
    activity: Activity,
    cpu_wait: CpuWait,
    transfers: Transfers,
    drive: DriveSetup,
    space: Arc<DiskSpace>,
    tls: TlsLayer,
    shard: Shard,
    id: ShardId,
    stats: Arc<ShardStats>,
    /// Number of injected faults when the metrics were last published.
    faults_published: u64,
    scenarios: DiskScenarios,
    net_scenarios: NetScenarios,
    reactor: Reactor,
    endpoint: Endpoint<Post>,
    outgoing: Outgoing,
    /// Empty between turns; kept for its capacity.
    posts: Vec<(usize, Post)>,
    /// The control thread's index in the mesh.
    control: usize,
    out: Outbox,
}

fn deliver_input(shard: &mut Shard, input: Input<'_>, out: &mut Outbox) {
    let event = match input {
        Input::Net(event) => Event::Net(event),
        Input::Security(event) => Event::Message {
            from: Peer::Control,
            message: event.into(),
        },
    };
    shard.step(now(), event, out);
}

impl Driver {
    fn run(&mut self, running: &AtomicU16) -> Result<(), RingError> {
        while !self.shard.is_stopped() {
            self.turn(self.shard.next_wake().map(|it| it.0))?;
        }
        // The others may still wait for this shard's part of a request.
        running.fetch_sub(1, Ordering::SeqCst);
        while running.load(Ordering::SeqCst) > 0 {
            self.turn(Some(now().mono + STOP_POLL_NS))?;
        }
        Ok(())
    }

    fn turn(&mut self, due: Option<u64>) -> Result<(), RingError> {
        let completions = self.reactor.stats().completions;
        let mut has_messages = false;
        let (shard, out) = (&mut self.shard, &mut self.out);
        let mut wake = if self.tls.is_busy() || self.activity.is_polling() { Some(0) } else { due };
        if self.outgoing.is_waiting() {
            let retry = now().mono.saturating_add(MAILBOX_RETRY_NS);
            wake = Some(wake.map_or(retry, |wake| wake.min(retry)));
        }
        self.net_scenarios.pause(now);
        let wake = self.net_scenarios.wake(wake, now);
        self.pulse.beat();
        self.reactor.turn(wake, &mut |event| match event {
            IoEvent::Disk(completion) => shard.step(now(), Event::Disk(completion), out),
            IoEvent::Net(event) => self
                .tls
                .on_event(event, &mut |input| deliver_input(shard, input, out)),
            IoEvent::Mail => has_messages = true,
        })?;
        self.pulse.beat();
        if has_messages {
            self.tls.poll(&mut |input| deliver_input(shard, input, out));
            self.read_mailbox();
            while let Some(result) = self.transfers.next_result() {
                self.deliver(Peer::Control, result);
            }
        }
        let now = now();
        self.place_connections(now.mono);
        if let Some(nanos) = self.cpu_wait.measure(now.mono) {
            self.shard.set_cpu_delay(nanos);
        }
        if self.shard.next_wake().is_some_and(|due| due <= now.instant()) {
            self.shard.step(now, Event::Tick, &mut self.out);
        }
        if let Some(injector) = self.reactor.injector() {
            self.scenarios.turn(now, &mut self.shard, injector, &mut self.out);
            let hits_reads = injector.rules().iter().any(|it| it.fault.may_hit_segment_reads());
            self.shard.store_mut().bypass_cache(hits_reads);
        }
        self.shard.turn_end(now, &mut self.out);
        // A shard without a drive does not know of the producers that it serves.
        let is_undisturbed = self.drive.set.is_some() && !self.shard.store_mut().has_producers();
        self.reactor.allow_long_sends(is_undisturbed);
        self.net_scenarios.filter(now, &self.shard, &mut self.out.net);
        self.flush();
        self.placement.update(
            self.id,
            self.reactor.connections(),
            std::mem::take(&mut self.arrived),
        );
        self.stats.publish_ring(&self.reactor.stats());
        if let Some(injector) = self.reactor.injector()
            && injector.total() != self.faults_published
        {
            self.publish_faults();
        }
        if self.activity.on_turn(
            now.mono,
            has_messages || self.reactor.stats().completions > completions,
            &self.stats,
        ) {
            self.review_drive();
        }
        Ok(())
    }

    fn place_connections(&mut self, now: u64) {
        while let Some((socket, listener, peer)) = self.reactor.next_accepted() {
            match self.placement.place(now, self.id, listener) {
                shard if shard == self.id => self.serve(socket, listener, peer),
                shard => self.outgoing.send(
                    &mut self.endpoint,
                    shard.0.into(),
                    Post::Accepted(socket, listener, peer),
                ),
            }
        }
    }

    fn serve(&mut self, socket: Socket, listener: u16, peer: SocketAddr) {
        self.tls.adopt_accepted(socket, listener, peer);
        self.arrived += 1;
    }

    fn listen(&mut self, address: SocketAddr) -> io::Result<()> {
        let (index, _) = self
            .reactor
            .listen_with(address, &|socket| self.socket_buffers.apply(socket))?;
        // Only a shard with a drive can be blocked by it.
        if self.drive.set.is_some() {
            self.pulse.add_listener(self.reactor.listener_socket(index)?);
        }
        Ok(())
    }

    fn review_drive(&mut self) {
        if self.drive.set.is_some() {
            self.stats.io_window_bytes.set(self.drive.queue.window_bytes());
        }
        upkeep::report_space(self.shard.store_mut(), self.space.usage_of(self.id));
        if self.id.0 < self.space.drive_count() {
            self.stats.file_system_syncs.set(self.drive.ring.syncs.count());
        }
    }

    /// Publishes the fault injection metrics.
    fn publish_faults(&mut self) {
        if let Some(injector) = self.reactor.injector() {
            self.faults_published = injector.total();
            self.stats.publish_faults(injector);
        }
    }

    /// Applies a command of the fault service, which sends none unless fault injection is enabled.
    fn change_faults(&mut self, token: u64, command: &FaultCommand) {
        let id = self.id;
        let counts = self
            .reactor
            .injector()
            .map_or_else(Vec::new, |injector| execute_fault_command(injector, id, command));
        self.publish_faults();
        let post = Post::FaultCounts { token, counts };
        self.outgoing.send(&mut self.endpoint, self.control, post);
    }

    fn read_mailbox(&mut self) {
        let mut posts = std::mem::take(&mut self.posts);
        self.endpoint.drain(|from, post| posts.push((from, post)));
        for (from, post) in posts.drain(..) {
            let from = if from == self.control { Peer::Control } else { Peer::Shard(ShardId(from as u16)) };
            match post {
                Post::Message(message) => self.deliver(from, message),
                Post::WithTls(message, state) => {
                    self.tls.attach(state);
                    self.deliver(from, *message);
                }
                Post::Listen(None) => self.reactor.skip_listener(),
                Post::Listen(Some(address)) => {
                    let result = self.listen(address);
                    let post = Post::Listening { address, result };
                    self.outgoing.send(&mut self.endpoint, self.control, post);
                }
                Post::StopListening => self.reactor.stop_listening(),
                Post::Fault { token, command } => self.change_faults(token, &command),
                Post::Scenarios(armed, receipt) => {
                    self.net_scenarios.set(&armed);
                    self.transfers.set_scenarios(&armed);
                    self.scenarios
                        .set(now(), (armed, receipt), &mut self.shard, &mut self.reactor);
                    // The rules of ended scenarios are gone.
                    self.publish_faults();
                }
                Post::Barrier(receipt) => drop(receipt),
                Post::Accepted(socket, listener, peer) => self.serve(socket, listener, peer),
                Post::Local(socket) => self.tls.adopt_local(socket),
                Post::Listening { .. } | Post::FaultCounts { .. } | Post::Ended(_) => {}
            }
        }
        self.posts = posts;
    }

    /// Submits the state machine's output to the ring and the mailboxes.
    fn flush(&mut self) {
        for (op, disk_op) in self.out.disk.ops.drain(..) {
            self.reactor.submit_disk(op, disk_op);
        }
        // Before the TLS layer is flushed, because a refused password check closes its connection.
        self.send_messages();
        self.out.net.drain(..).for_each(|op| self.tls.submit(op));
        for op in self.tls.flush() {
            self.reactor.submit_net(op);
        }
        self.tls.turn_end();
    }

    fn deliver(&mut self, from: Peer, message: Message) {
        if let Message::Settings(live) = &message {
            self.drive.configure(live);
            self.activity.set_poll_us(live.config().poll_us);
        }

        self.shard
            .step(now(), Event::Message { from, message }, &mut self.out);
    }

    fn send_messages(&mut self) {
        self.outgoing.flush(&mut self.endpoint);
        for (peer, message) in self.out.messages.drain(..) {
            let to = match peer {
                Peer::Shard(shard) => usize::from(shard.0),
                Peer::Control => self.control,
            };
            if let Message::Bucket(token, op) = message {
                self.transfers.submit(token, *op);
                continue;
            }
            if let Message::CheckLogin(call) = message {
                self.tls.check_login(*call);
                continue;
            }
            let tls = match &message {
                Message::ConnectionTransfer(handover) => self.tls.detach(&handover.socket),
                _ => None,
            };
            self.outgoing
                .send(&mut self.endpoint, to, Post::with_tls(message, tls));
        }
    }

    /// Notifies the control thread of this thread's exit, after all other messages.
    fn send_ended(&mut self) {
        self.outgoing.send(
            &mut self.endpoint,
            self.control,
            Post::Ended(self.shard.stopped_logs()),
        );
        while self.outgoing.is_waiting() {
            thread::yield_now();
            self.outgoing.flush(&mut self.endpoint);
        }
        // The wakeup is sent with the ring's next submission.
        let _ = self.reactor.turn(Some(0), &mut |_| {});
    }
}
