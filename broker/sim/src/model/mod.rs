//! The replication rules (`docs/internals/replication.md`) as a model for exhaustive search: three replicas of one
//! partition, a controller, and every fault between them, in every order.
//!
//! The state contains the broker's own `replica::leader::Leader` and `replica::follower::Follower` and the engine's
//! `EpochTable`, and the steps call `replica::leader::divergence` and `controller::elections::rules::{elect, set_isr}`. The
//! model reimplements the shard's glue between them and the store (`replica`), the disk (`log`), and the
//! controller's compare-and-set (`controller`).
//!
//! There are no clocks. Any follower may lag, any session may expire, and any node may count as alive at any time,
//! which covers every timing, including impossible ones. A [`Flaw`] breaks one rule, to show that the search would
//! notice.
//!
//! A fetch, its response and the following append are one step, because neither side does anything in between that the
//! other could observe. Where it could (the follower learns of a new leader, restarts or reconnects), the request,
//! response or acknowledgement is a message that stays in flight for any length of time. A response carries at most
//! one record.
//!
//! Elections do not compare logs here ([`election`] covers that), and messages of one epoch do not affect another.
//! Anything that replicas of an old epoch do after the next epoch began could therefore have happened before it. Such
//! replicas pause until they receive the current partition record, and no node receives an outdated one. The separation
//! of epochs is itself checked: with [`Bounds::words`] above zero, old messages reach new leaders and followers, and
//! nodes fetch across epochs. Disks are never swapped or wiped, and no election is unclean.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringfence_core::replica::follower::Stage;
use ringfence_core::replica::leader::FollowerIdentity;
use ringfence_core::settings::TopicSettings;
use ringfence_engine::types::{LeaderEpoch, MonoTime, Offset};
use ringfence_protocol::native::NodeId;
use stateright::{Model, Path, Property};

use controller::Controller;
use replica::{FetchRequest, FetchResponse, Replica, Role};

/// The time at which leaders review their ISR, in nanoseconds. Everything else happens at 0, so every backoff has
/// expired.
const LATER: u64 = 3_600_000_000_000;

mod controller;
pub mod election;
mod log;
pub mod open_fetch;
pub mod quorum;
mod replica;
pub mod rules;

/// The replicas, preferred leader first.
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A rule that is broken on purpose; named like the canaries of `broker/core/src/canary.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Flaw {
    /// A new follower truncates its log to its own high watermark (KIP-101).
    CutToWatermark,
    /// The epochs of fetch requests and responses are not checked (KIP-279, KIP-320).
    UnfencedFetch,
    /// A follower's durable end counts, whatever its epoch and whether or not its log matches the leader's.
    UnmatchedAck,
    /// A follower joins the ISR at the high watermark, even if the epoch starts at a higher offset.
    JoinsBelowEpochStart,
    /// A proposed ISR stops counting when its request gets no response.
    ForgottenProposal,
    /// Unsynced records count as durable.
    AckBeforeSync,
}

/// The limits of the search, which is exhaustive within them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bounds {
    /// `min.insync.replicas`.
    pub min_insync: u32,
    /// Longest log.
    pub records: usize,
    /// Highest leader epoch.
    pub epochs: u32,
    /// Highest version of the partition's record; it begins at 1, and every change raises it by one.
    pub versions: u32,
    /// A record is synced and acknowledged to the leader in the step that appends it. Otherwise a journal write is a
    /// separate step, and a restart loses unsynced records.
    pub quick_disks: bool,
    /// Restarts, summed over all nodes.
    pub restarts: u64,
    /// ISR change requests pending at a time.
    pub wishes: usize,
    /// Delayed messages in flight at a time.
    pub words: usize,
    /// Connections lost.
    pub reconnects: u64,
}

impl Bounds {
    /// One record, two epochs and three changes, on disks that sync at once.
    pub const SMALL: Bounds = Bounds {
        min_insync: 2,
        records: 1,
        epochs: 2,
        versions: 4,
        wishes: 1,
        quick_disks: true,
        restarts: 0,
        words: 0,
        reconnects: 0,
    };

    setters! {
        with_min_insync(min_insync: u32);
        with_records(records: usize);
        with_epochs(epochs: u32);
        with_versions(versions: u32);
        with_quick_disks(quick_disks: bool);
        with_restarts(restarts: u64);
        with_wishes(wishes: usize);
        with_words(words: usize);
        with_reconnects(reconnects: u64);
    }
}

/// The model.
#[derive(Debug)]
pub struct Replication {
    bounds: Bounds,
    flaw: Option<Flaw>,
    settings: TopicSettings,
    /// Steps that are applied before the search begins.
    before: Vec<Action>,
    /// Whether, in some state, a follower truncated its log, and an ISR of one replica expanded.
    truncated: AtomicBool,
    grown: AtomicBool,
}

/// A message in flight, which arrives late or never.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Message {
    /// A follower's fetch request to a node.
    FetchRequest(FollowerIdentity, NodeId, FetchRequest),
    /// A node's response to a fetch at this offset.
    FetchResponse(FollowerIdentity, NodeId, Offset, FetchResponse),
    /// A follower in this epoch reports its durable end to a node.
    Ack(FollowerIdentity, NodeId, LeaderEpoch, Offset),
}

impl Hash for Message {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Message::FetchRequest(identity, to, request) => (0, identity, to, request).hash(state),
            Message::Ack(identity, to, epoch, durable) => (1, identity, to, epoch, durable).hash(state),
            Message::FetchResponse(identity, from, at, response) => {
                (2, identity, from, at).hash(state);
                hash_response(response, state);
            }
        }
    }
}

fn hash_response(response: &FetchResponse, state: &mut impl Hasher) {
    (response.error, response.epoch).hash(state);
    response
        .outcome
        .divergence()
        .map(|it| (it.epoch, it.end))
        .hash(state);
    (response.high_watermark, response.log_end, &response.records).hash(state);
}

/// The cluster at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    /// In the order of `NODES`.
    replicas: [Arc<Replica>; 3],
    /// The partition's record.
    controller: Arc<Controller>,
    /// The messages in flight.
    messages: Vec<Message>,
    /// The epochs of all records that were ever below a leader's high watermark, and so visible to consumers and
    /// acknowledged.
    committed: Vec<LeaderEpoch>,
    /// A leader began an epoch that some log already had.
    epoch_twice: bool,
}

/// A step.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// A leader appends a record.
    Write(NodeId),
    /// A journal write completes. A follower's acknowledgement arrives at once or is delayed.
    Sync(NodeId, Pace),
    /// A follower fetches. The whole exchange happens at once, or the request is delayed.
    Fetch(NodeId, Pace),
    /// A message arrives.
    Deliver(usize),
    /// A message is lost.
    Drop(usize),
    /// A follower's connection is lost.
    Reconnect(NodeId),
    /// A node applies the current partition record.
    Obey(NodeId),
    /// A leader reviews its ISR, with these followers lagging.
    Review(NodeId, Vec<NodeId>),
    /// The controller grants a pending ISR change.
    Grant(usize),
    /// Leadership moves to another replica, although the leader has not failed.
    Elect(NodeId),
    /// A node restarts. If it was the leader, or there was none, the second node may be elected.
    Restart(NodeId, NodeId),
    /// A node's session expires, though it may keep running. If it was the leader, the second node may be elected.
    Expire(NodeId, NodeId),
}

/// How fast a message travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Pace {
    /// It arrives within the step.
    Prompt,
    /// It stays in flight.
    Late,
}

impl Replication {
    /// A model within `bounds`, with a flaw or none.
    #[must_use]
    pub fn new(bounds: Bounds, flaw: Option<Flaw>) -> Replication {
        Replication {
            bounds,
            flaw,
            settings: replica::settings(bounds.min_insync, flaw),
            before: Vec::new(),
            truncated: AtomicBool::new(false),
            grown: AtomicBool::new(false),
        }
    }

    /// The search begins after these steps.
    #[must_use]
    pub fn after(self, before: &[Action]) -> Replication {
        let before = before.to_vec();
        Replication { before, ..self }
    }

    fn sync(&self, state: &mut State, node: NodeId, pace: Pace) {
        let replica = state.replica_mut(node);
        replica.sync();
        let identity = replica.identity;
        let durable = replica.log.durable_end();
        let target = replica
            .follower()
            .and_then(|own| Some((own.leader()?, own.epoch())));
        let Some((to, epoch)) = target else { return };
        let message = Message::Ack(identity, to, epoch, durable);
        match pace {
            Pace::Prompt => self.deliver(state, message),
            Pace::Late => state.messages.push(message),
        }
    }

    fn fetch(&self, state: &mut State, node: NodeId, pace: Pace) {
        let replica = state.replica_mut(node);
        let identity = replica.identity;
        let Some((to, request)) = replica.begin_fetch() else {
            return;
        };
        let at = request.offset;
        if pace == Pace::Late {
            state.messages.push(Message::FetchRequest(identity, to, request));
            return;
        }
        let response = state.replica_mut(to).handle_fetch(identity, &request, self.flaw);
        self.handle_response(state, node, to, response, at);
    }

    fn handle_response(
        &self,
        state: &mut State,
        node: NodeId,
        from: NodeId,
        response: FetchResponse,
        at: Offset,
    ) {
        let replica = state.replica_mut(node);
        if replica.handle_response(from, response, at, self.flaw) {
            self.truncated.store(true, Ordering::Relaxed);
        }
        if self.bounds.quick_disks && replica.log.durable_end() < replica.log.end() {
            self.sync(state, node, Pace::Prompt);
        }
    }

    fn deliver(&self, state: &mut State, message: Message) {
        match message {
            Message::FetchRequest(identity, to, request) => {
                let response = state.replica_mut(to).handle_fetch(identity, &request, self.flaw);
                // No response is sent on a closed connection.
                if state.replica(identity.node).identity == identity {
                    let response = Message::FetchResponse(identity, to, request.offset, response);
                    state.messages.push(response);
                }
            }
            Message::FetchResponse(identity, from, at, response) => {
                if state.replica(identity.node).identity == identity {
                    self.handle_response(state, identity.node, from, response, at);
                }
            }
            Message::Ack(identity, to, epoch, durable) => {
                let Role::Leading(leader) = &mut state.replica_mut(to).role else {
                    return;
                };
                if self.flaw == Some(Flaw::UnmatchedAck) {
                    leader.fetched(MonoTime::ZERO, identity, durable, durable);
                }
                leader.acked(MonoTime::ZERO, identity, epoch, durable);
            }
        }
    }

    fn review(&self, state: &mut State, node: NodeId, late: &[NodeId]) {
        let State {
            replicas, controller, ..
        } = state;
        let Role::Leading(leader) = &mut Arc::make_mut(&mut replicas[index(node)]).role else {
            return;
        };
        let wanted = match self.flaw {
            Some(Flaw::ForgottenProposal) => leader.clone().propose_isr_without(MonoTime(LATER), late),
            _ => leader.propose_isr_without(MonoTime(LATER), late),
        };
        if let Some(isr) = wanted {
            Arc::make_mut(controller).propose(node, leader.epoch(), leader.partition_epoch(), isr);
        }
    }

    fn apply_record(&self, state: &mut State, node: NodeId) {
        let record = state.controller.record.clone();
        let epoch = LeaderEpoch(record.leader_epoch);
        let leads = state
            .replica(node)
            .leader()
            .is_some_and(|leader| leader.epoch() == epoch);
        if record.leader == Some(node) && !leads {
            state.epoch_twice |= state.replicas.iter().any(|replica| replica.log.has(epoch));
        }
        state
            .replica_mut(node)
            .apply_record(&record, &self.settings, self.flaw);
    }

    fn apply(&self, state: &mut State, action: &Action) {
        let min_isr = self.bounds.min_insync;
        match action {
            Action::Write(node) => {
                let replica = state.replica_mut(*node);
                replica.write();
                if self.bounds.quick_disks {
                    replica.sync();
                }
            }
            Action::Sync(node, pace) => self.sync(state, *node, *pace),
            Action::Fetch(node, pace) => self.fetch(state, *node, *pace),
            Action::Deliver(at) => {
                let message = state.messages.remove(*at);
                self.deliver(state, message);
            }
            Action::Drop(at) => drop(state.messages.remove(*at)),
            Action::Reconnect(node) => state.replica_mut(*node).reconnect(),
            Action::Obey(node) => self.apply_record(state, *node),
            Action::Review(node, late) => self.review(state, *node, late),
            Action::Grant(at) => {
                let before = state.controller.record.isr.len();
                state.controller_mut().grant(*at, min_isr);
                if before == 1 && state.controller.record.isr.len() > 1 {
                    self.grown.store(true, Ordering::Relaxed);
                }
            }
            Action::Restart(node, next) => {
                state.controller_mut().register(*node, *next, min_isr);
                state.replica_mut(*node).restart();
            }
            Action::Elect(next) => state.controller_mut().prefer(*next, min_isr),
            Action::Expire(node, next) => state.controller_mut().expire(*node, *next, min_isr),
        }
    }

    fn is_within_bounds(&self, state: &State) -> bool {
        let record = &state.controller.record;
        record.leader_epoch <= self.bounds.epochs && record.partition_epoch <= self.bounds.versions
    }

    fn all_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for replica in &state.replicas {
            self.of_replica(state, replica, actions);
        }
        for at in 0..state.messages.len() {
            actions.extend([Action::Deliver(at), Action::Drop(at)]);
        }
        actions.extend((0..state.controller.proposals.len()).map(Action::Grant));
        self.faults(state, actions);
    }

    fn faults(&self, state: &State, actions: &mut Vec<Action>) {
        let restarts: u64 = state
            .replicas
            .iter()
            .map(|replica| replica.identity.generation - 1)
            .sum();
        let lost: u64 = state
            .replicas
            .iter()
            .map(|replica| replica.identity.session - 1)
            .sum();
        actions.extend(
            state
                .controller
                .record
                .isr
                .iter()
                .map(|next| Action::Elect(*next)),
        );
        for node in NODES {
            let record = &state.controller.record;
            let is_over = record.leader.is_none_or(|leader| leader == node);
            let candidates = if is_over { state.controller.candidates() } else { vec![node] };
            for next in candidates {
                if restarts < self.bounds.restarts {
                    actions.push(Action::Restart(node, next));
                }
                if record.isr.contains(&node) {
                    actions.push(Action::Expire(node, next));
                }
            }
            let asking = state.replica(node).follower().map(|own| own.stage());
            if lost < self.bounds.reconnects && matches!(asking, Some(Stage::Asking(_))) {
                actions.push(Action::Reconnect(node));
            }
        }
    }

    fn of_replica(&self, state: &State, replica: &Replica, actions: &mut Vec<Action>) {
        let node = replica.identity.node;
        let record = &state.controller.record;
        if replica.applied_version < record.partition_epoch {
            actions.push(Action::Obey(node));
        }
        let epoch = replica.epoch();
        if epoch < LeaderEpoch(record.leader_epoch) {
            // A replica of an old epoch only matters if it fetches from another epoch; see the module documentation.
            let followed = replica.follower().and_then(|own| own.leader());
            if followed.is_some_and(|leader| state.replica(leader).epoch() != epoch) {
                actions.push(Action::Fetch(node, Pace::Prompt));
            }
            return;
        }
        let paces: &[Pace] = if state.messages.len() < self.bounds.words {
            &[Pace::Prompt, Pace::Late]
        } else {
            &[Pace::Prompt]
        };
        match &replica.role {
            Role::Idle(_) => {}
            Role::Leading(leader) => {
                if replica.log.records().len() < self.bounds.records {
                    actions.push(Action::Write(node));
                }
                // An ISR change based on an older record is rejected, and until then only holds back the high
                // watermark.
                if leader.partition_epoch() == state.controller.record.partition_epoch
                    && state.controller.proposals.len() < self.bounds.wishes
                {
                    let [one, other] = others(node);
                    let late = [vec![], vec![one], vec![other], vec![one, other]];
                    actions.extend(late.map(|late| Action::Review(node, late)));
                }
            }
            Role::Following(_) => actions.extend(paces.iter().map(|pace| Action::Fetch(node, *pace))),
        }
        if replica.log.durable_end() < replica.log.end() {
            match replica.role {
                Role::Following(_) => actions.extend(paces.iter().map(|pace| Action::Sync(node, *pace))),
                _ => actions.push(Action::Sync(node, Pace::Prompt)),
            }
        }
    }
}

impl Model for Replication {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State {
            replicas: NODES.map(|node| Arc::new(Replica::new(node))),
            controller: Arc::new(Controller::new()),
            messages: Vec::new(),
            committed: Vec::new(),
            epoch_twice: false,
        };
        for node in NODES {
            self.apply_record(&mut state, node);
        }
        for action in &self.before {
            self.apply(&mut state, action);
            state.settle(self.bounds.words > 0);
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.all_actions(state, actions);
        if state.is_symmetric() {
            actions.retain(|action| !action.prefers_last());
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        self.apply(&mut state, &action);
        state.settle(self.bounds.words > 0);
        (self.is_within_bounds(&state) && state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Replication>> {
        rules::all()
    }
}

impl Action {
    /// Returns whether the action involves node 3 and has a mirror image with node 2.
    fn prefers_last(&self) -> bool {
        match self {
            Action::Sync(node, _)
            | Action::Fetch(node, _)
            | Action::Reconnect(node)
            | Action::Obey(node)
            | Action::Elect(node) => *node == NodeId(3),
            Action::Review(_, late) => late[..] == [NodeId(3)],
            Action::Restart(node, next) | Action::Expire(node, next) => {
                *node == NodeId(3) || *next == NodeId(3)
            }
            Action::Write(_) | Action::Deliver(_) | Action::Drop(_) | Action::Grant(_) => false,
        }
    }
}

impl State {
    /// The replica of a node.
    #[must_use]
    fn replica(&self, node: NodeId) -> &Replica {
        &self.replicas[index(node)]
    }

    fn replica_mut(&mut self, node: NodeId) -> &mut Replica {
        Arc::make_mut(&mut self.replicas[index(node)])
    }

    /// Returns whether nodes 2 and 3 are still interchangeable because neither has acted. The search then lets node 2
    /// act first.
    fn is_symmetric(&self) -> bool {
        let fresh = |node: NodeId| {
            let replica = self.replica(node);
            replica.identity == Replica::new(node).identity
                && replica.log.records().is_empty()
                && replica
                    .follower()
                    .is_some_and(|own| own.stage() == Stage::Ready && own.epoch() == LeaderEpoch(1))
        };
        let unheard = self
            .replica(NodeId(1))
            .leader()
            .is_some_and(|leader| leader.generation(NodeId(2)) + leader.generation(NodeId(3)) == 0);
        let record = &self.controller.record;
        record.partition_epoch == 1
            && self.controller.proposals.is_empty()
            && unheard
            && fresh(NodeId(2))
            && fresh(NodeId(3))
    }

    fn controller_mut(&mut self) -> &mut Controller {
        Arc::make_mut(&mut self.controller)
    }

    /// Records the newly committed records, and discards state that can no longer matter.
    fn settle(&mut self, keeps_role: bool) {
        for replica in &self.replicas {
            if let Some(leader) = replica.leader() {
                let visible = leader.high_watermark().0 as usize;
                let known = self.committed.len().min(visible);
                self.committed.extend(&replica.log.records()[known..visible]);
            }
        }
        let record = &self.controller.record;
        for replica in &mut self.replicas {
            let epoch = replica.epoch();
            if epoch < LeaderEpoch(record.leader_epoch) && replica.applied_version > 0 {
                Arc::make_mut(replica).retire(keeps_role);
            } else if replica.follower().is_some() && replica.applied_version < record.partition_epoch {
                Arc::make_mut(replica).update_follower(record);
            }
        }
        for node in NODES {
            let known =
                |replica: &Arc<Replica>| replica.leader().is_some_and(|leader| leader.generation(node) > 0);
            let identity = Replica::new(node).identity;
            if self.replica(node).identity != identity
                && self.messages.is_empty()
                && !self.replicas.iter().any(known)
            {
                self.replica_mut(node).identity = identity;
            }
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for replica in &self.replicas {
            writeln!(f, "      {replica}")?;
        }
        let record = &self.controller.record;
        let epochs: Vec<u32> = self.committed.iter().map(|epoch| epoch.0).collect();
        writeln!(
            f,
            "      record {}: epoch {}, leader {:?}, in sync {:?}, eligible {:?}; committed {epochs:?}",
            record.partition_epoch, record.leader_epoch, record.leader, record.isr, record.eligible
        )
    }
}

/// Formats a path for reading. A log is shown as the epochs of its records; those after `|` are not synced.
#[must_use]
pub fn format_path(path: Path<State, Action>) -> String {
    let mut text = String::new();
    for (step, (state, action)) in path.into_vec().into_iter().enumerate() {
        text += &format!("{state}");
        if let Some(action) = action {
            text += &format!("{:>3}. {action:?}\n", step + 1);
        }
    }
    text
}

fn index(node: NodeId) -> usize {
    node.0 as usize - 1
}

fn others(node: NodeId) -> [NodeId; 2] {
    match node {
        NodeId(1) => [2, 3].map(NodeId),
        NodeId(2) => [1, 3].map(NodeId),
        _ => [1, 2].map(NodeId),
    }
}
