//! The controller of a simulated cluster, and its metadata store.
//!
//! The controller is the real code. The store loses data only through the [operator](super::store), but commit
//! responses get lost and controllers crash. A new controller then starts from the store's contents.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use ringfence_core::controller::planner;
use ringfence_core::controller::{Controller, Effect, Event, Settings};
use ringfence_core::limits::tuning::Tuning;
use ringfence_core::metadata::copy::MetadataCopy;
use ringfence_core::metadata::memory::Memory;
use ringfence_core::metadata::records::{
    CONTROLLER_EPOCH, ControllerEpochRecord, LAST_WRITE, PartitionRecord, Tombstone, encode, fetch,
    tombstone_key,
};
use ringfence_core::metadata::silence::{SILENT_CONTROLLER, Step, Testimony};
use ringfence_core::metadata::topic::Topic;
use ringfence_core::metadata::topic::command::AdminCommand;
use ringfence_core::metadata::{Commit, MetadataError, MetadataStore, Transaction, Version};
use ringfence_core::security::registry::wire::Proposal;
use ringfence_core::settings::BalanceConfig;
use ringfence_core::wire::{ControllerRequest, Heartbeat, Update};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{Now, PartitionId, TopicId};
use ringfence_protocol::native::balance::{BalanceRequest, BalanceStatus};
use ringfence_protocol::native::{BrokerInfo, ControllerEpoch, NodeId, ProtocolVersion, Request, Response};

use super::SESSION_MS;
use super::broker_session::Sender;
use super::versions::Versions;

/// A message from the controller that the simulation must deliver.
pub(super) enum ControllerOutput {
    /// A heartbeat response to a node.
    Response { to: Sender, response: Box<Update> },
    /// The controller asks a node for its copy of the metadata.
    CopyWanted { node: NodeId },
    /// A transaction for the store.
    Commit {
        term: u64,
        write: u64,
        transaction: Transaction,
    },
    /// A check whether an incarnation of a node is still running.
    Probe { broker: BrokerInfo },
}

/// The end of an awaited request.
pub(super) enum Outcome {
    Acknowledged {
        live: Vec<BrokerInfo>,
    },
    /// It may have been applied, but no longer will be.
    Unknown,
}

pub(super) struct Control {
    /// How long a write to the store takes, in scenarios with exact delays.
    pub(super) write_ns: u64,
    /// For the controllers of later terms.
    pub(super) session_ms: u64,
    pub(super) lease_ns: u64,
    /// When the controller's host last reached the store.
    pub(super) renewed_at: u64,
    pub(super) versions: Versions,
    tuning: Tuning,
    store: Memory,
    /// The store's topics, decoded on demand while there is no controller.
    stored: OnceCell<Vec<Topic>>,
    epoch: ControllerEpoch,
    /// Identifies a controller's term. Unlike the epoch, it does not repeat after a restore.
    term: u64,
    /// The revision of the term's last write; `u64::MAX` once the store has lost that write.
    latest: Version,
    controller: Option<Controller>,
    /// The broker in whose process the last controller ran; `None` if controllers run apart.
    host: Option<NodeId>,
    awaited: Option<u64>,
    outcome: Option<Outcome>,
    calls: BTreeMap<u64, Sender>,
    next_call: u64,
    balance_config: BalanceConfig,
    /// Further settings of every controller's broker.
    given: BTreeMap<String, String>,
    /// The topic defaults of the next controller's own broker.
    pub(super) defaults: ringfence_core::settings::TopicSettings,
    /// Delivered at the next tick, so that it is stale like a real one.
    plan: Option<Vec<planner::Move>>,
    /// When the deletion of each topic was first requested.
    pub(super) requested_deletions: BTreeMap<TopicId, u64>,
    pub(super) out: Vec<ControllerOutput>,
}

fn settings() -> Settings {
    Settings {
        session_ms: SESSION_MS,
        rebalance_ms: 5_000,
        ..Settings::default()
    }
}

impl Control {
    pub(super) fn new(versions: Versions, tuning: Tuning, given: BTreeMap<String, String>) -> Control {
        Control {
            write_ns: super::operations::ETCD_WRITE_NS,
            session_ms: SESSION_MS,
            lease_ns: 0,
            renewed_at: 0,
            versions,
            tuning,
            given,
            store: Memory::default(),
            stored: OnceCell::new(),
            epoch: ControllerEpoch(0),
            term: 0,
            latest: Version(0),
            controller: None,
            host: None,
            awaited: None,
            outcome: None,
            calls: BTreeMap::new(),
            next_call: 0,
            balance_config: BalanceConfig::default(),
            defaults: settings().defaults,
            plan: None,
            requested_deletions: BTreeMap::new(),
            out: Vec::new(),
        }
    }

    pub(super) fn backup(&self) -> Memory {
        self.store.clone()
    }

    /// The revision of the last write of a controller.
    pub(super) fn last_write(&self) -> Version {
        let found = self.store.read(LAST_WRITE).expect("memory does not fail");
        found.map(|found| found.version).unwrap_or_default()
    }

    /// Notifies the controller, as its real driver does, if the store has lost writes of its term. Returns whether it
    /// has.
    pub(super) fn check_store(&mut self, now: Now) -> bool {
        let is_lost = self.last_write() < self.latest;
        if is_lost {
            self.latest = Version(u64::MAX);
            self.step(now, Event::Restored);
        }
        is_lost
    }

    /// Replaces the store with a backup whose revision is raised by `bump`. The controller survives if the backup has
    /// its epoch.
    pub(super) fn restore(&mut self, mut backup: Memory, bump: u64) {
        for _ in 0..bump {
            let _applied = backup.commit(Transaction::default());
        }
        let known =
            fetch::<ControllerEpochRecord>(&backup, CONTROLLER_EPOCH).expect("the store loses nothing");
        if known.is_none_or(|(record, _)| record.epoch != self.epoch.0) {
            (self.controller, self.term) = (None, self.term + 1);
        }
        (self.store, self.stored) = (backup, OnceCell::new());
    }

    /// Starts a new controller with the epoch after the last one in the store. It stands in for the server's campaign,
    /// which needs etcd's leases.
    pub(super) fn take_over(&mut self, now: Now, host: Option<NodeId>) {
        let last =
            fetch::<ControllerEpochRecord>(&self.store, CONTROLLER_EPOCH).expect("the store loses nothing");
        self.epoch.0 = last.map_or(0, |(record, _)| record.epoch) + 1;
        let mut transaction = Transaction::default();
        transaction.put(
            CONTROLLER_EPOCH,
            encode(ControllerEpochRecord { epoch: self.epoch.0 }),
        );
        let Ok(Commit::Applied(since)) = self.store.commit(transaction) else {
            panic!("nothing guards it");
        };
        self.calls.clear();
        if self.awaited.take().is_some() {
            self.outcome = Some(Outcome::Unknown);
        }
        (self.term, self.latest) = (self.term + 1, Version(0));
        let mut out = Vec::new();
        let records = self.store.snapshot();
        let settings = Settings {
            defaults: self.defaults.clone(),
            session_ms: self.session_ms,
            ..settings()
        };
        let controller =
            Controller::with_tuning(settings, self.tuning.clone(), self.epoch, records, now, &mut out);
        let mut controller = controller.expect("the store loses nothing");
        controller.set_start_revision(since);
        if let Some(host) = host {
            controller.set_lease(host, self.lease_ns);
        }
        if let Some(previous) = std::mem::replace(&mut self.host, host).filter(|it| Some(*it) != host) {
            controller.set_previous_controller(previous);
        }
        if !self.given.is_empty() {
            controller.set_given(&self.given);
        }
        controller.configure_balancer(self.balance_config);
        self.plan = None;
        self.controller = Some(controller);
        self.execute(out);
    }

    pub(super) fn controller(&self) -> Option<&Controller> {
        self.controller.as_ref()
    }

    /// Node 0, which is no broker, if controllers run apart.
    pub(super) fn host(&self) -> NodeId {
        self.host.unwrap_or_default()
    }

    /// See [`super::broker_session::BrokerSession::connection`].
    pub(super) fn connection(&self) -> Option<u64> {
        self.host.map(|_| self.term)
    }

    pub(super) fn is_there(&self) -> bool {
        self.controller.is_some()
    }

    /// Returns the number of brokers with a live session.
    pub(super) fn live(&self) -> usize {
        let controller = self.controller.as_ref();
        controller.map_or(0, |controller| controller.live().count())
    }

    /// Returns whether this incarnation of a broker has a live session.
    pub(super) fn is_live(&self, broker: &BrokerInfo) -> bool {
        self.controller
            .iter()
            .flat_map(Controller::live)
            .any(|live| live == broker)
    }

    pub(super) fn kill(&mut self) {
        self.controller = None;
    }

    /// The store takes a testimony at once. The time for that is part of the next election.
    pub(super) fn testify(&mut self, testimony: Testimony) {
        loop {
            let found = self.store.read(SILENT_CONTROLLER).expect("memory does not fail");
            match testimony.next_step(found.as_ref()) {
                Step::Commit(transaction) => _ = self.store.commit(transaction),
                Step::Depose if testimony.suspect.epoch == self.epoch => return self.kill(),
                Step::Depose | Step::Done => return,
            }
        }
    }

    pub(super) fn step(&mut self, now: Now, event: Event) {
        let mut out = Vec::new();
        if let Some(controller) = &mut self.controller {
            controller.handle(now, event, &mut out);
        }
        self.execute(out);
    }

    fn send_request(&mut self, now: Now, request: Request<BufSlice>, fresh: TopicId) {
        let call = self.next_call;
        match request.try_into() {
            Ok(ControllerRequest::Heartbeat(heartbeat)) => {
                self.step(now, Event::Heartbeat { call, heartbeat });
            }
            Ok(ControllerRequest::Admin(command)) => {
                if let Some(it) = command.deletion() {
                    self.requested_deletions.entry(it.id).or_insert(now.mono);
                }
                self.step(now, Event::Command { call, command, fresh });
            }
            Err(refusal) => panic!("the simulator has sent an invalid request: {refusal:?}"),
        }
    }

    /// The version between the controller and a broker.
    pub(super) fn protocol_with(&self, node: NodeId, generation: u64) -> ProtocolVersion {
        self.versions.of_session(self.term, node, generation)
    }

    pub(super) fn on_heartbeat(&mut self, now: Now, from: Sender, heartbeat: Heartbeat) {
        self.on_heartbeat_request(
            now,
            from,
            heartbeat.into_request(self.protocol_with(from.node, from.generation)),
        );
    }

    pub(super) fn on_heartbeat_request(&mut self, now: Now, from: Sender, request: Request<BufSlice>) {
        self.next_call += 1;
        self.calls.insert(self.next_call, from);
        self.send_request(now, request, TopicId::default());
    }

    /// A broker's own command, whose response it ignores.
    pub(super) fn forward(&mut self, now: Now, command: AdminCommand) {
        let request = match command {
            AdminCommand::Topic(command) => command.to_request(self.versions.of_controller(self.term)),
            AdminCommand::Other(request) => request,
        };
        self.administer(now, request, TopicId::default());
    }

    /// Sends an admin request and ignores the response.
    pub(super) fn administer(&mut self, now: Now, request: Request<BufSlice>, fresh: TopicId) {
        self.next_call += 1;
        self.send_request(now, request, fresh);
    }

    pub(super) fn stop_waiting_for_handovers(&mut self, now: Now) {
        if let Some(controller) = &mut self.controller {
            controller.stop_waiting_for_handovers();
        }
        self.step(now, Event::Tick);
    }

    pub(super) fn slow_broker(&self) -> Option<NodeId> {
        self.controller.as_ref()?.slow_broker()
    }

    pub(super) fn configure_balancer(&mut self, config: BalanceConfig) {
        self.balance_config = config;
        if let Some(controller) = &mut self.controller {
            controller.configure_balancer(config);
        }
    }

    /// Sends a request to the balancer and ignores the response.
    pub(super) fn balance(&mut self, now: Now, request: BalanceRequest) {
        self.next_call += 1;
        let call = self.next_call;
        self.step(now, Event::Balance { call, request });
    }

    /// Sends an admin request whose [outcome](Control::take_outcome) is awaited.
    pub(super) fn request(&mut self, now: Now, request: Request<BufSlice>) {
        self.open_awaited_call();
        self.send_request(now, request, TopicId::default());
    }

    /// The same for a change of the registry.
    pub(super) fn propose(&mut self, now: Now, proposal: Proposal) {
        let call = self.open_awaited_call();
        self.step(now, Event::Proposed { call, proposal });
    }

    /// Like [`Self::propose`], for a caller that does not read the outcome.
    pub(super) fn propose_unawaited(&mut self, now: Now, proposal: Proposal) {
        self.next_call += 1;
        let call = self.next_call;
        self.step(now, Event::Proposed { call, proposal });
    }

    fn open_awaited_call(&mut self) -> u64 {
        self.next_call += 1;
        *self.awaited.insert(self.next_call)
    }

    pub(super) fn take_outcome(&mut self) -> Option<Outcome> {
        self.outcome.take()
    }

    fn on_awaited_response(&mut self, response: &Response<BufSlice>) {
        let live = self
            .controller
            .iter()
            .flat_map(Controller::live)
            .cloned()
            .collect();
        self.awaited = None;
        self.outcome = Some(match response {
            // The store may have been restored between the commit and this response.
            Response::AlterTopic if self.last_write() >= self.latest => Outcome::Acknowledged { live },
            _ => Outcome::Unknown,
        });
    }

    pub(super) fn balance_status(&self) -> Option<BalanceStatus> {
        self.controller.as_ref().map(Controller::balance_status)
    }

    /// Simulated logs are too small to be worth exchanging, so the planner is given larger sizes.
    pub(super) fn run_planner(&mut self, now: Now) {
        if let Some(moves) = self.plan.take() {
            self.step(now, Event::Planned(moves));
        }
        let Some(controller) = &mut self.controller else {
            return;
        };
        self.plan = controller.take_layout().map(|mut layout| {
            for partition in &mut layout.partitions {
                partition.bytes = u64::from(partition.id.index) << 26;
            }
            planner::plan(&layout)
        });
    }

    fn execute(&mut self, out: Vec<Effect>) {
        for effect in out {
            match effect {
                Effect::Answer { call, response } if self.awaited == Some(call) => {
                    self.on_awaited_response(&response);
                }
                Effect::Answer { call, response } => match (self.calls.remove(&call), *response) {
                    (Some(to), Response::Refused(refusal)) if refusal.error == Some(MetadataCopy::WANTED) => {
                        self.out.push(ControllerOutput::CopyWanted { node: to.node });
                    }
                    _ => {}
                },
                Effect::Update { call, update } => {
                    let to = self.calls.remove(&call).expect("a broker has sent the heartbeat");
                    let sent = update.into_response::<BufSlice>(self.protocol_with(to.node, to.generation));
                    let response = Box::new(Update::of_response(sent).expect("it reads its own encoding"));
                    self.out.push(ControllerOutput::Response { to, response });
                }
                Effect::Commit { write, transaction } => self.out.push(ControllerOutput::Commit {
                    term: self.term,
                    write,
                    transaction,
                }),
                Effect::Probe { broker } => self.out.push(ControllerOutput::Probe { broker }),
                Effect::Resign { why } | Effect::StandBack { why } => {
                    tracing::debug!(why, "the controller resigns");
                    self.controller = None;
                }
            }
        }
    }

    /// Commits a transaction to the store. With `loss_rng`, the transaction or its response may be lost.
    pub(super) fn commit(
        &mut self,
        now: Now,
        term: u64,
        write: u64,
        transaction: Transaction,
        loss_rng: Option<&mut Rng>,
    ) {
        // The election fences writes: a late transaction of an earlier controller changes nothing.
        let is_marked = transaction.writes.iter().any(|(key, _)| key == LAST_WRITE);
        if term != self.term || (is_marked && self.check_store(now)) {
            return;
        }
        self.stored.take();
        let fate = loss_rng.map_or(0, |rng| rng.below(60));
        let lost = MetadataError::Storage("no answer".to_owned());
        let result = match fate {
            1 => Err(lost),
            2 => self.store.commit(transaction).and(Err(lost)),
            _ => self.store.commit(transaction),
        };
        if let Ok(Commit::Applied(revision)) = result {
            self.latest = self.latest.max(revision);
        }
        self.step(now, Event::Committed { write, result });
    }

    pub(super) fn record(&self, now: Now, at: PartitionId) -> Option<PartitionRecord> {
        match &self.controller {
            Some(controller) => controller.record(at).cloned(),
            None => {
                let topic = self.stored(now).iter().find(|topic| topic.id == at.topic)?;
                topic.partitions.get(at.index as usize).cloned()
            }
        }
    }

    /// Whether the store has the tombstone of a topic.
    pub(super) fn is_deleted(&self, topic: TopicId) -> bool {
        let found = fetch::<Tombstone>(&self.store, &tombstone_key(topic)).expect("the store loses nothing");
        found.is_some()
    }

    pub(super) fn topics(&self, now: Now) -> Vec<Topic> {
        match &self.controller {
            Some(controller) => controller.topics().cloned().collect(),
            None => self.stored(now).to_vec(),
        }
    }

    fn stored(&self, now: Now) -> &[Topic] {
        self.stored.get_or_init(|| {
            let (epoch, records) = (self.epoch, self.store.snapshot());
            let reader = Controller::new(settings(), epoch, records, now, &mut Vec::new());
            reader
                .expect("the records are valid after every transaction")
                .topics()
                .cloned()
                .collect()
        })
    }

    /// Returns the number of pending deletions, or 1 while there is no controller.
    pub(super) fn deletions(&self) -> u64 {
        let metrics = self.controller.as_ref().map(Controller::metrics);
        metrics.map_or(1, |metrics| metrics.deletions_pending)
    }

    /// Returns the number of illegal state transitions, each of which is a controller bug.
    pub(super) fn illegal(&self) -> u64 {
        let metrics = self.controller.as_ref().map(Controller::metrics);
        metrics.map_or(0, |metrics| metrics.illegal_transitions)
    }
}
