//! The control thread: one tokio runtime for metadata, topic administration, admin HTTP and signals.
//!
//! It drives the [`AdminService`], which turns shard events into control commands. On a single node, a metadata commit blocks
//! the thread for the milliseconds of a synced write, which only admin requests wait for. In a cluster it is [deferred](local_writes).

pub(crate) mod broker_session;
mod candidate;
mod cluster;
mod controller_watch;
mod disk_watch;
pub(crate) mod entry;
pub(crate) mod faults;
mod local_writes;
mod monitor;
mod planning;
mod port;
mod reachability;
mod registry_watch;
mod scenarios;
mod security;
pub mod settings;
mod testimony;

use std::cell::{Cell, OnceCell};
use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfence_client::executor::spawn_local;
use ringfence_client::groups::GroupClient;
use ringfence_client::transport::Transport;
use ringfence_client::{LocalDialer, executor};
use ringfence_core::control_thread::admin::{AdminService, Commands, RequestOrigin};
use ringfence_core::control_thread::member::{Member, Published, Publisher};
use ringfence_core::controller;
use ringfence_core::faults::plan::Plan;
use ringfence_core::host::clock::NodeClock;
use ringfence_core::limits::budget::Budgets;
use ringfence_core::mailbox::control::{ControlCommand, ShardEvent};
use ringfence_core::mailbox::{JsonCall, JsonResult, Message, SecurityCall, SecurityEvent};
use ringfence_core::metadata::catalog::Catalog;
use ringfence_core::metadata::directory::Directory;
use ringfence_core::metadata::rollback::RolledBack;
use ringfence_core::metadata::shutdown::StoppedLogs;
use ringfence_core::metadata::topic::command::AdminCommand;
use ringfence_core::metadata_cache::{NodeInfo, broker_info};
use ringfence_core::security::registry::Mirror;
use ringfence_core::security::state::ListenersRecord;
use ringfence_core::settings::etcd::EtcdConfig;
use ringfence_core::stats::ShardStats;
use ringfence_engine::io::mailbox::Endpoint;
use ringfence_engine::io::uring::now;
use ringfence_engine::types::{LeaderEpoch, MonoTime, ShardId};
use ringfence_protocol::connection::HostPort;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::balance::BalanceRequest;
use ringfence_protocol::native::held::HeldDefaults;
use ringfence_protocol::native::{DiskId, Refusal};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, mpsc, oneshot};

use self::security::direct::{ClusterStore, DirectAccess};
use super::console::{Console, OwnBroker};
use super::datadir::last_time::LastTimeFile;
use super::http::{self, Health};
use super::runtime::ServeError;
use super::runtime::mailbox::{Outgoing, Post};
use super::tls::Gateway;
use crate::protection::ProtectionGate;
use crate::scenarios::ScenarioSetup;
use crate::store::embedded::{Embedded, Write};
use crate::store::etcd::Etcd;
use broker_session::{BrokerSession, ControllerLink, HeartbeatSender, SessionEvent};
use faults::{FaultEffect, FaultService};
use local_writes::LocalWrites;
use scenarios::Scenarios;
use security::{SecurityService, Task, WaitingCall};
use settings::SettingsService;

/// The retry interval for messages to a full mailbox.
const RETRY: Duration = Duration::from_millis(1);
/// The longest wait for a controlled shutdown.
const CONTROLLED_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a controlled shutdown checks whether it is complete.
const SHUTDOWN_POLL: Duration = Duration::from_millis(10);
/// Between attempts to replace a failed metadata file.
const RECOVER_EVERY: Duration = Duration::from_secs(1);
/// A single node notices a step of its clock this late at most.
const CHECK_CLOCK_EVERY: Duration = Duration::from_secs(10);

/// What the control thread starts with.
pub(crate) struct Setup {
    pub(crate) clock: NodeClock,
    pub(crate) last_time: LastTimeFile,
    pub(crate) catalog: Catalog<Embedded>,
    pub(crate) budgets: Budgets,
    pub(crate) node: NodeInfo,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) settings: SettingsService,
    pub(crate) endpoint: Endpoint<Post>,
    pub(crate) stats: Vec<Arc<ShardStats>>,
    /// Each shard's listen addresses: the native one, then Kafka's.
    pub(crate) listeners: Vec<Vec<Option<SocketAddr>>>,
    pub(crate) advertised: ListenersRecord,
    pub(crate) protection: ProtectionGate,
    pub(crate) gateway: Arc<Gateway>,
    /// Already bound.
    pub(crate) admin: std::net::TcpListener,
    /// `None` on a single node.
    pub(crate) membership: Option<Membership>,
    /// The fault plan that the shards started with; `None` without fault injection.
    pub(crate) faults: Option<Plan>,
    pub(crate) scenarios: Option<ScenarioSetup>,
    /// Completes when every shard has recovered, with whether a log has changed since a clean shutdown.
    pub(crate) recovered: oneshot::Receiver<bool>,
}

/// What a node needs to be in a cluster.
#[derive(Debug)]
pub(crate) struct Membership {
    pub(crate) metadata: EtcdConfig,
    pub(crate) disk: DiskId,
    /// See [`Boot`](ringfence_core::metadata::boot::Boot).
    pub(crate) rebooted: bool,
    pub(crate) lives: Vec<u64>,
    /// The control port, already bound, and its advertised address. A broker that is down has closed it.
    pub(crate) port: Option<std::net::TcpListener>,
    pub(crate) address: HostPort,
    /// Used if this node becomes the controller.
    pub(crate) settings: controller::Settings,
    /// Whether to hand over leadership before stopping.
    pub(crate) controlled_shutdown: bool,
}

/// Runs the control thread until every shard has ended.
///
/// # Errors
/// When the metadata cannot be read, a shard cannot listen, or the runtime's own set-up fails.
pub(crate) fn run(setup: Setup) -> Result<(), ServeError> {
    let ended = executor::run(Control::run(setup));
    ended.map_err(|source| ServeError::Io {
        what: "setting up the control thread",
        source,
    })?
}

/// The node's lifecycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Shards open their topics.
    Opening,
    /// Shards bind their listeners; this many are outstanding.
    Listening(usize),
    /// The node waits for its first metadata from the controller.
    Joining,
    /// Serving.
    Ready,
    /// A controlled shutdown.
    Leaving,
    /// Shards are stopping.
    Stopping,
}

/// A node that has reached its cluster's etcd.
struct Joined {
    member: Member,
    session: BrokerSession,
    testifier: testimony::Testifier,
    /// `None` without a connection to the controller.
    heartbeats: Option<HeartbeatSender>,
}

/// Connects other threads to shard 0.
fn local_dialer(tasks: UnboundedSender<Task>) -> LocalDialer {
    Arc::new(move || {
        let (own, other) = std::os::unix::net::UnixStream::pair()?;
        own.set_nonblocking(true)?;
        tasks
            .send(Task::Connect(other.into()))
            .map_err(|_| std::io::ErrorKind::BrokenPipe)?;
        Ok(own)
    })
}

fn own_broker(node: &NodeInfo, gateway: Arc<Gateway>, dialer: LocalDialer) -> OwnBroker {
    let address = ringfence_client::groups::address(&node.host, node.port.into());
    OwnBroker {
        node: node.node.0,
        address: address.clone(),
        credentials: Arc::new(move || {
            gateway
                .credentials(None)
                .with_local(address.clone(), Arc::clone(&dialer))
        }),
    }
}

fn io(what: &'static str) -> impl Fn(std::io::Error) -> ServeError {
    move |source| ServeError::Io { what, source }
}

/// What already runs while the shards recover: the admin port, and the watches on space and lag.
struct Services {
    health: Rc<Health>,
    guard: Rc<http::Guard>,
    scenarios: Scenarios,
    own_broker: OwnBroker,
    admin: SocketAddr,
}

impl Services {
    fn start(setup: &mut Setup, to_loop: &UnboundedSender<Task>) -> Result<Services, ServeError> {
        let certificates = &setup.gateway.certificates;
        spawn_local(Arc::clone(certificates).keep_fresh());
        let health = Rc::new(
            Health::new(
                setup.stats.clone(),
                Arc::clone(&setup.node.space),
                Arc::clone(&setup.gateway),
            )
            .with_collector(Arc::clone(certificates)),
        );
        let guard = Rc::new(http::Guard::new(&setup.node.config, Arc::clone(&setup.gateway)));
        let admin = setup
            .admin
            .local_addr()
            .map_err(io("asking for the admin address"))?;
        let listener = listen(
            setup
                .admin
                .try_clone()
                .map_err(io("listening on the admin port"))?,
        )?;
        let own = own_broker(
            &setup.node,
            Arc::clone(&setup.gateway),
            local_dialer(to_loop.clone()),
        );
        let own_broker = own.clone();
        let scenarios = Scenarios::new(setup.scenarios.take(), &own, &setup.stats, to_loop);
        let site = http::Site {
            scenarios: scenarios.service().cloned(),
            health: Rc::clone(&health),
            guard: Rc::clone(&guard),
            console: Console::new(own.clone()),
            is_on_loopback: admin.ip().to_canonical().is_loopback(),
        };
        spawn_local(http::serve(listener, site));
        spawn_local(disk_watch::watch_space(setup.node.clone()));
        let interval = Duration::from_millis(setup.node.config.group_lag_interval_ms);
        if !interval.is_zero() {
            let client =
                move || GroupClient::new(vec![own.address.clone()], Transport::new((own.credentials)()));
            health
                .measure_group_lag(client, interval)
                .map_err(io("starting a thread"))?;
        }
        Ok(Services {
            health,
            guard,
            scenarios,
            own_broker,
            admin,
        })
    }
}

struct Control {
    clock: NodeClock,
    last_time: LastTimeFile,
    gateway: Arc<Gateway>,
    guard: Rc<http::Guard>,
    /// Held until the ACLs are loaded.
    protection: Option<ProtectionGate>,
    /// Held until the metadata store is available.
    security: Option<(UnboundedSender<Task>, mpsc::Receiver<WaitingCall>)>,
    security_calls: mpsc::Sender<WaitingCall>,
    controller_link: Rc<OnceCell<ControllerLink>>,
    publisher: Publisher,
    settings: SettingsService,
    /// No topic is opened before the stored settings are loaded: they may keep records that the file's retention deletes.
    has_settings: bool,
    /// Held from the connection until then.
    etcd: Option<Etcd>,
    own_broker: OwnBroker,
    admin_service: AdminService<Embedded>,
    faults: FaultService,
    scenarios: Scenarios,
    membership: Option<Membership>,
    joined: Option<Joined>,
    session_events: (UnboundedSender<SessionEvent>, UnboundedReceiver<SessionEvent>),
    node: NodeInfo,
    listeners: Vec<Vec<Option<SocketAddr>>>,
    admin: SocketAddr,
    endpoint: Endpoint<Post>,
    outgoing: Outgoing,
    local_writes: LocalWrites,
    health: Rc<Health>,
    phase: Phase,
    /// Shards whose thread has not ended.
    alive: u16,
    stopped_logs: StoppedLogs,
    /// Whether to hand over leadership before stopping.
    controlled_shutdown: bool,
    /// Why the cluster rejected this process.
    expelled: Option<String>,
    is_rolled_back: bool,
    budgets: Budgets,
    /// See [`candidate::ControllerCandidate::has_unacked_decisions`].
    has_unacked_decisions: Rc<Cell<bool>>,
}

impl Control {
    async fn run(mut setup: Setup) -> Result<(), ServeError> {
        let terminate = signal(SignalKind::terminate()).map_err(io("waiting for SIGTERM"))?;
        let interrupt = signal(SignalKind::interrupt()).map_err(io("waiting for SIGINT"))?;
        let hangup = signal(SignalKind::hangup()).map_err(io("waiting for SIGHUP"))?;
        let (to_loop, tasks) = unbounded_channel();
        let services = Services::start(&mut setup, &to_loop)?;
        let rung = watch_bell(&setup.endpoint).map_err(io("watching the mailbox"))?;
        // A closed channel means that the process is shutting down.
        let Ok(logs_changed) = (&mut setup.recovered).await else {
            return Ok(());
        };
        setup.catalog.store_mut().keep_reserve();
        if let Some(membership) = setup.membership.as_mut().filter(|_| logs_changed) {
            setup.catalog.mark_unverified()?;
            membership.rebooted = true;
        }
        let mut control = Control::new(setup, services, to_loop)?;
        if control.scenarios.is_down() {
            // Only the native port stays, for requests about scenarios.
            control
                .listeners
                .iter_mut()
                .for_each(|addresses| addresses.truncate(1));
        }
        if control.is_in_cluster() {
            control.open_own_topics()?;
        } else {
            control.start_security(None);
        }
        control
            .serve(&rung, tasks, [terminate, interrupt, hangup])
            .await?;
        control.finish().await
    }

    fn new(
        mut setup: Setup,
        services: Services,
        to_loop: UnboundedSender<Task>,
    ) -> Result<Control, ServeError> {
        let Services {
            health,
            guard,
            scenarios,
            own_broker,
            admin,
        } = services;
        let (security_calls, calls) = mpsc::channel(security::MAX_WAITING_CALLS);
        let shards = setup.stats.len() as u16;
        let mirror = match setup.membership {
            Some(_) => Mirror::load(setup.catalog.store_mut(), &setup.advertised)?,
            None => Mirror::of_single_node(&setup.advertised),
        };
        Ok(Control {
            clock: setup.clock,
            last_time: setup.last_time,
            gateway: setup.gateway,
            guard,
            protection: Some(setup.protection),
            security: Some((to_loop, calls)),
            security_calls,
            controller_link: Rc::default(),
            publisher: Publisher::new(mirror, setup.settings.current()),
            admin_service: AdminService::new(
                setup.catalog,
                setup.node.clone(),
                setup.epoch,
                setup.settings.current().config().num_partitions,
            )
            .with_shard_count(shards),
            settings: setup.settings,
            own_broker,
            etcd: None,
            has_settings: false,
            membership: setup.membership,
            joined: None,
            session_events: unbounded_channel(),
            faults: FaultService::new(setup.faults.as_ref(), shards),
            scenarios,
            node: setup.node,
            listeners: setup.listeners,
            budgets: setup.budgets,
            admin,
            outgoing: Outgoing::default(),
            local_writes: LocalWrites::default(),
            endpoint: setup.endpoint,
            health,
            phase: Phase::Opening,
            alive: shards,
            stopped_logs: StoppedLogs::default(),
            controlled_shutdown: false,
            expelled: None,
            is_rolled_back: false,
            has_unacked_decisions: Rc::default(),
        })
    }

    /// Handles events until every shard has ended.
    async fn serve(
        &mut self,
        rung: &Notify,
        mut tasks: UnboundedReceiver<Task>,
        [mut terminate, mut interrupt, mut hangup]: [Signal; 3],
    ) -> Result<(), ServeError> {
        let mut recovery = tokio::time::interval(RECOVER_EVERY);
        recovery.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut clock_check = tokio::time::interval(CHECK_CLOCK_EVERY);
        clock_check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while self.alive > 0 {
            let store_failed = self.publish_store_health();
            if self.endpoint.begin_wait() {
                let (retry, is_writing) = (self.outgoing.is_waiting(), self.local_writes.is_writing());
                let is_reloading = self.settings.is_reloading();
                tokio::select! {
                    () = rung.notified() => {}
                    Some(event) = self.session_events.1.recv() => self.on_session_event(event)?,
                    Some(task) = tasks.recv() => self.on_task(task)?,
                    write = self.local_writes.next(), if is_writing => self.on_local_write(write)?,
                    _ = terminate.recv() => self.stop("SIGTERM"),
                    _ = interrupt.recv() => self.stop("SIGINT"),
                    _ = hangup.recv(), if !is_reloading => self.settings.begin_reload(),
                    is_taken = self.settings.end_reload(), if is_reloading => self.on_reloaded(is_taken),
                    _ = recovery.tick(), if store_failed => self.admin_service.store_mut().recover(),
                    _ = clock_check.tick() => self.record_time(),
                    () = tokio::time::sleep(RETRY), if retry => {}
                    () = tokio::time::sleep(SHUTDOWN_POLL), if self.phase == Phase::Leaving => {}
                }
            }
            self.endpoint.end_wait();
            while let Ok(task) = tasks.try_recv() {
                self.on_task(task)?;
            }
            self.turn()?;
            self.publish_topic_problems();
        }
        Ok(())
    }

    /// Records a clean shutdown.
    async fn finish(mut self) -> Result<(), ServeError> {
        // The next start would trust the logs after a clean shutdown.
        if self.is_rolled_back {
            return Err(ServeError::Cluster(RolledBack.to_string()));
        }
        self.admin_service.shut_down(self.stopped_logs);
        if let Err(error) = Directory::note_stop(self.admin_service.store_mut()) {
            tracing::warn!(%error, "cannot record the clean shutdown");
        }
        self.local_writes.finish(self.admin_service.store_mut()).await?;
        match self.expelled {
            Some(why) => Err(ServeError::Expelled(why)),
            None => Ok(()),
        }
    }

    /// The owners and the connection shards.
    fn shard_count(&self) -> u16 {
        self.listeners.len() as u16
    }

    /// On another thread: heartbeats must not wait for the disk.
    fn record_time(&mut self) {
        if let Some(time) = self.clock.poll_record(now()) {
            let file = self.last_time.clone();
            tokio::task::spawn_blocking(move || file.write(&time));
        }
    }

    /// Whether the node's own metadata store has failed.
    fn publish_store_health(&mut self) -> bool {
        let failure = self.admin_service.store_mut().failure();
        self.health.metadata.set_local_failure(failure.cloned());
        failure.is_some()
    }

    fn on_local_write(&mut self, write: Option<Write>) -> Result<(), ServeError> {
        if let Some(write) = write {
            for (to, post) in self.local_writes.end(self.admin_service.store_mut(), write)? {
                self.outgoing.send(&mut self.endpoint, to, post);
            }
        }
        Ok(())
    }

    fn turn(&mut self) -> Result<(), ServeError> {
        let mut posts = Vec::new();
        self.endpoint
            .drain(|from, post| posts.push((ShardId(from as u16), post)));
        let mut commands = Commands::new();
        for (shard, post) in posts {
            match post {
                Post::Message(Message::ShardEvent(event)) => {
                    self.on_shard_event(shard, event, &mut commands)?;
                }
                Post::Message(Message::SecurityAdmin(call)) => self.on_security_call(shard, *call),
                Post::Message(Message::JsonCall(call, request)) => match *request {
                    JsonCall::Balance(request) => self.on_balance_request(shard, call, request),
                    JsonCall::Scenario(request) => self.scenarios.on_request(shard, call, request),
                    JsonCall::HeldDefaults(decision) => self.on_decision(shard, call, decision),
                },
                Post::Message(message) => {
                    tracing::error!(received = ?message, "the control thread received a message meant for a shard");
                }
                Post::FaultCounts { token, counts } => {
                    if let Some(effect) = self.faults.on_counts(shard, token, &counts) {
                        self.on_fault_effect(effect);
                    }
                }
                Post::Listening { address, result } => self.on_listening(address, result)?,
                Post::Ended(logs) => {
                    self.stopped_logs.merge(logs);
                    self.alive -= 1;
                }
                Post::WithTls(..)
                | Post::Local(_)
                | Post::Accepted(..)
                | Post::Listen(_)
                | Post::StopListening
                | Post::Scenarios(..)
                | Post::Barrier(_)
                | Post::Fault { .. } => {}
            }
        }
        self.send(commands);
        if self.phase == Phase::Opening && self.admin_service.is_serving() {
            self.open_listeners();
        }
        if self.phase == Phase::Joining && self.admin_service.has_joined() {
            self.announce();
            self.phase = Phase::Ready;
        }
        self.local_writes.begin(self.admin_service.store_mut());
        self.send_heartbeat_if_due();
        if let Some(it) = &self.joined {
            it.testifier
                .set_suspect(it.member.silent_controller(now().instant()));
        }
        let has_left = |it: &Joined| {
            it.member
                .has_left(now().instant(), || self.is_handover_complete())
        };
        if self.phase == Phase::Leaving && self.joined.as_ref().is_some_and(has_left) {
            self.stop_shards();
        }
        if self.phase == Phase::Ready
            && let Some(why) = self.admin_service.unhealthy()
        {
            self.health.not_ready(why);
        }
        self.outgoing.flush(&mut self.endpoint);
        Ok(())
    }

    fn open_listeners(&mut self) {
        self.phase = Phase::Listening(self.listeners.iter().flatten().flatten().count());
        if self.membership.is_some() {
            self.send(Member::first_commands(self.shard_count()));
        }
        for (shard, addresses) in self.listeners.iter().enumerate() {
            for address in addresses {
                self.outgoing
                    .send(&mut self.endpoint, shard, Post::Listen(*address));
            }
        }
    }

    fn on_shard_event(
        &mut self,
        shard: ShardId,
        event: ShardEvent,
        commands: &mut Commands,
    ) -> Result<(), ServeError> {
        match event {
            ShardEvent::AdminRequest { call, request, .. } if FaultService::takes(&request) => {
                if let AdminCommand::Other(request) = *request {
                    let effect = self.faults.on_request(RequestOrigin { shard, call }, request);
                    self.on_fault_effect(effect);
                }
            }
            event if self.is_in_cluster() && BrokerSession::takes(&event) => {
                self.on_cluster_event(shard, event);
            }
            event => {
                let id = random_id().map_err(|source| ServeError::Io {
                    what: "reading random bytes",
                    source,
                })?;
                if matches!(event, ShardEvent::Report { .. }) {
                    self.publish_topic_problems();
                    self.admin_service.set_health(self.health.report());
                }
                self.admin_service
                    .on_shard_event(shard, event, id, now().wall_ms, commands);
            }
        }
        Ok(())
    }

    fn on_security_call(&mut self, shard: ShardId, call: SecurityCall) {
        if let Err(refused) = self.security_calls.try_send((shard, call, Instant::now())) {
            let (_, call, _) = refused.into_inner();
            self.send_message(shard, security::failure(&call));
        }
    }

    fn start_security(&mut self, etcd: Option<Etcd>) {
        if let Some((tasks, calls)) = self.security.take() {
            let (mirror, link) = (
                Rc::clone(self.publisher.mirror()),
                Rc::clone(&self.controller_link),
            );
            let (settings, budget) = (Arc::clone(&self.node.config), self.budgets.security.clone());
            let member = etcd.map(|etcd| ClusterStore {
                etcd,
                broker: broker_info(&self.node),
                has_run: self.admin_service.copy().exists(),
            });
            let direct = DirectAccess::new(member, tasks.clone(), Rc::clone(&mirror));
            let service = SecurityService::new(direct, tasks, settings, mirror, link, budget);
            spawn_local(service.run(calls));
        }
    }

    fn on_task(&mut self, task: Task) -> Result<(), ServeError> {
        match task {
            Task::Publish if self.publisher.mirror().borrow().state().is_err() => {}
            Task::Publish => {
                if let (Some(gate), Ok(state)) =
                    (self.protection.take(), self.publisher.mirror().borrow().state())
                {
                    gate.pass(self.settings.current().config(), state)?;
                }
                let mut published = self.publisher.publish(self.admin_service.store_mut());
                if !self.has_settings {
                    published.settings = Some(Arc::clone(self.publisher.settings()));
                }
                self.on_published(published);
                if !std::mem::replace(&mut self.has_settings, true) && self.phase != Phase::Stopping {
                    match self.etcd.take() {
                        Some(store) => self.enter(store)?,
                        None => self.open_own_topics()?,
                    }
                }
            }
            // A shard that has ended would never drop its receipt.
            Task::Barrier(_) if self.phase == Phase::Stopping => {}
            Task::Barrier(receipt) => {
                for shard in 0..usize::from(self.shard_count()) {
                    self.send_in_order(shard, Post::Barrier(receipt.clone()));
                }
            }
            Task::Respond(shard, response) => self.send_message(shard, response),
            Task::WithStore(work) => work(self.admin_service.store_mut()),
            Task::Post(shard, post) => self.outgoing.send(&mut self.endpoint, shard.0.into(), post),
            Task::Connect(socket) => self.outgoing.send(&mut self.endpoint, 0, Post::Local(socket)),
        }
        Ok(())
    }

    fn on_published(&mut self, published: Published) {
        if let Some(state) = published.security {
            self.guard.update(&state);
            for shard in (0..self.shard_count()).map(ShardId) {
                self.send_message(shard, SecurityEvent::State(Arc::clone(&state)).into());
            }
        }
        if let Some(settings) = published.settings {
            self.settings.publish(settings);
            self.apply_settings();
        }
    }

    fn open_own_topics(&mut self) -> Result<(), ServeError> {
        let mut commands = Commands::new();
        self.admin_service.start(&mut commands)?;
        self.send(commands);
        Ok(())
    }

    fn publish_topic_problems(&mut self) {
        if let Some(held) = self.admin_service.take_held() {
            self.health.problems.set_held_topics(held);
        }
        if let Some(warnings) = self.admin_service.take_thin_topics() {
            self.health.problems.set_thin_topics(warnings);
        }
        if let Some(copies) = self.admin_service.take_copies() {
            self.health.problems.set_copies(copies);
        }
    }

    fn on_reloaded(&mut self, is_taken: bool) {
        if is_taken {
            self.publisher.on_reloaded(self.settings.current());
            self.apply_settings();
        }
    }

    fn on_decision(&mut self, shard: ShardId, call: u64, decision: HeldDefaults) {
        let result = self.settings.decide(decision);
        self.on_reloaded(result.is_ok());
        let result = result.map_err(|why| Refusal::because(WireError::InvalidRequest, why));
        self.send_message(
            shard,
            Message::JsonDone(call, Box::new(JsonResult::HeldDefaults(result))),
        );
    }

    fn apply_settings(&mut self) {
        if self.settings.yield_to_stored() {
            self.publisher.on_reloaded(self.settings.current());
        }
        self.health.problems.set_held_defaults(self.settings.held());
        let (live, mut commands) = (self.settings.current(), Commands::new());
        for shard in (0..self.shard_count()).map(ShardId) {
            self.send_message(shard, Message::Settings(Arc::clone(&live)));
        }
        self.gateway.configure(&live);
        self.health.problems.configure(live.config());
        self.admin_service.configure(&live);
        if let Some(joined) = &mut self.joined {
            joined.member.configure(&live, &mut self.admin_service);
        }
        if !self.is_in_cluster() && self.phase != Phase::Stopping {
            self.admin_service
                .set_defaults(live.config().topic_defaults.clone(), &mut commands);
        }
        self.send(commands);
    }

    fn on_balance_request(&mut self, shard: ShardId, call: u64, request: BalanceRequest) {
        let refusal = match &self.joined {
            Some(joined) => return joined.session.forward_balance(shard, call, request),
            None if self.is_in_cluster() => Refusal::because(WireError::NotController, cluster::NO_ETCD),
            None => Refusal::because(
                WireError::InvalidRequest,
                "this broker is a single node; a cluster needs --metadata etcd://HOST:PORT",
            ),
        };
        self.send_message(
            shard,
            Message::JsonDone(call, Box::new(JsonResult::Balance(Err(refusal)))),
        );
    }

    fn send_message(&mut self, to: ShardId, message: Message) {
        self.send_in_order(to.0.into(), Post::Message(message));
    }

    /// Sends once the metadata commits so far are durable.
    fn send_in_order(&mut self, to: usize, post: Post) {
        if let Some(post) = self.local_writes.hold(self.admin_service.store_mut(), to, post) {
            self.outgoing.send(&mut self.endpoint, to, post);
        }
    }

    fn send(&mut self, commands: Commands) {
        for (shard, command) in commands {
            self.send_message(shard, Message::Command(command));
        }
    }

    fn on_fault_effect(&mut self, effect: FaultEffect) {
        match effect {
            FaultEffect::ControlCommand { token, order } => {
                for shard in 0..usize::from(self.shard_count()) {
                    let command = order.clone();
                    self.outgoing
                        .send(&mut self.endpoint, shard, Post::Fault { token, command });
                }
            }
            FaultEffect::Respond { origin, response } => {
                let RequestOrigin { shard, call } = origin;
                self.send(vec![(shard, ControlCommand::AdminResponse { call, response })]);
            }
        }
    }

    fn on_listening(&mut self, address: SocketAddr, result: std::io::Result<()>) -> Result<(), ServeError> {
        result.map_err(|source| ServeError::Listen { address, source })?;
        if let Phase::Listening(left) = self.phase {
            self.phase = match (left, &self.membership) {
                (1, None) => {
                    self.announce();
                    Phase::Ready
                }
                (1, Some(membership)) => {
                    // The listeners are bound, so followers can fetch from this broker.
                    self.admin_service.join()?;
                    self.admin_service.store_mut().defer_commits();
                    self.health.not_ready("waiting for the cluster");
                    let (metadata, cluster) = (membership.metadata.clone(), self.node.cluster);
                    let session_events = self.session_events.0.clone();
                    spawn_local(async move {
                        let entered = entry::enter(&metadata, cluster, |error| {
                            let _ = session_events.send(SessionEvent::Waiting(error.to_string()));
                        });
                        let entered = entered.await;
                        // Fails only while the thread shuts down.
                        let _ = session_events.send(SessionEvent::EtcdConnected(entered));
                    });
                    Phase::Joining
                }
                _ => Phase::Listening(left - 1),
            };
        }
        Ok(())
    }

    fn announce(&self) {
        self.scenarios.service().inspect(|service| service.set_ready());
        if self.scenarios.is_down() {
            return self
                .health
                .not_ready("down until its fault scenarios are cleared");
        }
        self.health.ready();
        // The reader of the first announcement may have exited.
        if self.scenarios.has_restarted() {
            return tracing::info!("ready again");
        }
        if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
            tracing::warn!(%error, "cannot notify systemd of readiness");
        }
        let (node, shards) = (self.node.node, self.node.shards);
        let addresses: Vec<_> = self.listeners[0].iter().flatten().collect();
        let (native, kafka, admin) = (addresses[0], addresses.get(1), self.admin);
        let others = match self.shard_count() - shards {
            0 => String::new(),
            count => format!(" and {count} for connections"),
        };
        let kafka = kafka.map_or_else(|| "off".to_owned(), ToString::to_string);
        tracing::info!(%node, shards, %native, kafka, %admin, "ready");
        let tls = self
            .gateway
            .certificates
            .server(ringfence_core::settings::listeners::ADMIN);
        let scheme = if tls.is_some() { "https" } else { "http" };
        println!(
            "ringfence node {node} is ready: native {native}, kafka {kafka}, admin {scheme}://{admin}, {shards} shard(s){others}"
        );
    }

    /// Whether a controlled shutdown has nothing left to wait for.
    fn is_handover_complete(&self) -> bool {
        self.admin_service.is_handover_complete() && !self.has_unacked_decisions.get()
    }

    fn stop(&mut self, why: &str) {
        match (self.phase, &self.joined) {
            (Phase::Stopping, _) => {}
            (Phase::Ready, Some(_)) if self.controlled_shutdown && !self.is_handover_complete() => {
                tracing::info!(why, "controlled shutdown: handing over leadership");
                self.health.not_ready("stopping");
                let deadline = now().mono + CONTROLLED_SHUTDOWN_TIMEOUT.as_nanos() as u64;
                let commands = self.joined().member.leave(MonoTime(deadline));
                self.send(commands);
                self.phase = Phase::Leaving;
            }
            // A second signal also cuts a controlled shutdown short.
            _ => {
                tracing::info!(why, "stopping");
                self.stop_shards();
            }
        }
    }

    fn stop_shards(&mut self) {
        if std::mem::replace(&mut self.phase, Phase::Stopping) == Phase::Stopping {
            return;
        }
        self.health.not_ready("stopping");
        for shard in 0..self.shard_count() {
            self.outgoing
                .send(&mut self.endpoint, shard.into(), Post::StopListening);
            self.send_message(ShardId(shard), Message::Command(ControlCommand::Stop));
        }
    }
}

/// Registers a listening socket with this thread's runtime.
fn listen(socket: std::net::TcpListener) -> Result<TcpListener, ServeError> {
    let listener = socket
        .set_nonblocking(true)
        .and_then(|()| TcpListener::from_std(socket));
    listener.map_err(|source| ServeError::Io {
        what: "listening on the control thread",
        source,
    })
}

/// Turns wakeups on the mailbox's event descriptor into notifications.
fn watch_bell(endpoint: &Endpoint<Post>) -> std::io::Result<Rc<Notify>> {
    let bell = File::from(endpoint.event().try_clone_to_owned()?);
    rustix::io::ioctl_fionbio(&bell, true)?;
    #[expect(
        deprecated,
        reason = "its successor is unsafe, for types that may lose their descriptor; a File does not"
    )]
    let bell = AsyncFd::with_interest(bell, Interest::READABLE)?;
    let rung = Rc::new(Notify::new());
    let notify = Rc::clone(&rung);
    spawn_local(async move {
        loop {
            let read = bell.async_io(Interest::READABLE, |mut bell| bell.read(&mut [0; 8]));
            if let Err(error) = read.await {
                tracing::error!(%error, "cannot read the control thread's wakeup descriptor");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            notify.notify_one();
        }
    });
    Ok(rung)
}

/// Sixteen random bytes from the kernel, never all zero.
pub fn random_id() -> std::io::Result<[u8; 16]> {
    let mut id = [0; 16];
    while id == [0; 16] {
        rustix::rand::getrandom(&mut id, rustix::rand::GetRandomFlags::empty())?;
    }
    Ok(id)
}
