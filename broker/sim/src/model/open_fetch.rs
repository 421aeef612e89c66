//! The [replication model](super) with a fetch that stays open. Node 2 follows that way, and the others fetch as before.
//!
//! Node 2 has a connection to each other node. Both directions keep their order, and delay frames for any length of time. It may drop
//! its registration at any moment, which stands for every error of its store. A part that is held is still in flight here. Credit
//! only delays parts, so it is not modelled.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};

use ringfence_core::replica::follower::Stage;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::NodeId;
use ringfence_protocol::native::push::{PartHeader, Registration};
use stateright::{Expectation, Model, Property};

use super::replica::{FetchRequest, FetchResponse, Role};
use super::{Action, Bounds, Message, Replication, index, others, rules};

const FOLLOWER: NodeId = NodeId(2);

/// Every invariant in [`rules`].
pub const RULES_HOLD: &str = "RulesHold";
/// A record is appended at the offset that it has in the leader's log.
pub const RECORDS_IN_PLACE: &str = "RecordsInPlace";
/// A follower that waits with nothing in flight is registered at its log end.
pub const NEVER_STRANDED: &str = "NeverStranded";
/// Must hold in some state: a record is appended from a part that no fetch has asked for.
pub const PUSHED: &str = "a pushed record is appended";
/// Must hold in some state: a part arrives after its registration was replaced.
pub const REPLACED: &str = "a replaced part arrives";
/// Must hold in some state: node 2 truncates its log.
pub const TRUNCATED: &str = "the follower truncates";

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Flaw {
    /// A part's registration is not compared.
    ReplacedPartIsAppended,
    /// A part's first offset is not compared.
    GapIsAccepted,
    /// An acknowledgement from before a truncation is sent after the next fetch.
    AckOutlivesTruncation,
    /// The leader ends the current registration when an earlier one is dropped.
    DropEndsAnyRegistration,
}

/// The limits of node 2, beside the [`Bounds`].
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Fetch requests in all.
    pub fetches: u64,
    /// Frames in flight at a time.
    pub frames: usize,
}

/// A frame to a leader.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Request {
    Fetch(u64, FetchRequest),
    Synced(LeaderEpoch, Offset),
    Dropped(u64),
}

/// A frame from a leader.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Part {
    registration: u64,
    first: Offset,
    kind: PartKind,
    body: FetchResponse,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum PartKind {
    /// An ordinary response, after which no fetch stays open.
    Response,
    First,
    Further,
    Last,
}

impl Hash for Part {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.registration, self.first, self.kind).hash(state);
        super::hash_response(&self.body, state);
    }
}

/// A fetch that a leader keeps open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Parked {
    registration: u64,
    epoch: LeaderEpoch,
    next: Offset,
    sent_high_watermark: Option<Offset>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Link {
    requests: VecDeque<Request>,
    parts: VecDeque<Part>,
    parked: Option<Parked>,
}

impl Link {
    fn frames(&self) -> usize {
        self.requests.len() + self.parts.len()
    }

    /// Sends a part from the position of `fetch`, which stays open unless the part ends it.
    fn send(&mut self, fetch: Parked, kind: PartKind, body: FetchResponse) {
        self.parked = matches!(kind, PartKind::First | PartKind::Further).then_some(Parked {
            next: Offset(fetch.next.0 + body.records.len() as u64),
            sent_high_watermark: body.high_watermark,
            ..fetch
        });
        self.parts.push_back(Part {
            registration: fetch.registration,
            first: fetch.next,
            kind,
            body,
        });
    }
}

/// The cluster and the connections of node 2.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    cluster: super::State,
    /// By the node at the other end.
    links: [Link; 3],
    /// The number of the last fetch. It is the current registration while the follower is asking.
    fetches: u64,
    stale_ack: Option<Offset>,
    has_misplaced_record: bool,
}

/// A step. Each number is the node at the other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// A step of the replication model.
    Other(Action),
    /// Node 2 fetches.
    Fetch,
    /// Node 2 syncs, and sends its acknowledgement.
    Sync,
    /// Node 2 drops its registration.
    Abandon,
    /// The node handles its next frame.
    Serve(NodeId),
    /// The node sends a part for its open fetch.
    Push(NodeId),
    /// Node 2 handles its next frame.
    Receive(NodeId),
}

impl State {
    /// The leader for which the follower waits.
    fn awaited(&self) -> Option<NodeId> {
        let follower = self.cluster.replica(FOLLOWER).follower()?;
        follower
            .leader()
            .filter(|_| matches!(follower.stage(), Stage::Asking(_)))
    }

    fn log_end(&self) -> Offset {
        self.cluster.replica(FOLLOWER).log.end()
    }

    fn is_stranded(&self) -> bool {
        self.awaited().is_some_and(|node| {
            let link = &self.links[index(node)];
            link.frames() == 0
                && link.parked.map(|it| (it.registration, it.next)) != Some((self.fetches, self.log_end()))
        })
    }

    fn may_stream(&self, node: NodeId) -> bool {
        let identity = self.cluster.replica(FOLLOWER).identity;
        self.cluster
            .replica(node)
            .leader()
            .is_some_and(|leader| leader.may_stream(identity))
    }

    fn fetch(&mut self) -> Option<()> {
        let (node, request) = self.cluster.replica_mut(FOLLOWER).begin_fetch()?;
        let stale_ack = self
            .stale_ack
            .take()
            .map(|end| Request::Synced(request.epoch, end));
        self.fetches += 1;
        let requests = &mut self.links[index(node)].requests;
        requests.push_back(Request::Fetch(self.fetches, request));
        requests.extend(stale_ack);
        Some(())
    }

    fn sync(&mut self) {
        let replica = self.cluster.replica_mut(FOLLOWER);
        replica.sync();
        if let Some(node) = replica.follower().and_then(|it| it.leader()) {
            self.links[index(node)]
                .requests
                .push_back(Request::Synced(replica.epoch(), replica.log.end()));
        }
    }

    fn abandon(&mut self) {
        if let Role::Following(follower) = &mut self.cluster.replica_mut(FOLLOWER).role {
            follower.enter(Stage::Ready);
        }
    }

    /// Returns `None` if there is nothing to send.
    fn push(&mut self, node: NodeId) -> Option<()> {
        let fetch = self.links[index(node)].parked?;
        let (identity, may_stream) = (self.cluster.replica(FOLLOWER).identity, self.may_stream(node));
        let body = self
            .cluster
            .replica_mut(node)
            .continue_fetch(identity, fetch.epoch, fetch.next);
        let kind = if may_stream && body.is_some() { PartKind::Further } else { PartKind::Last };
        let body = body
            .unwrap_or_else(|| FetchResponse::failed(PartitionId::default(), WireError::NotLeaderOrFollower));
        let has_news = !body.records.is_empty() || body.high_watermark != fetch.sent_high_watermark;
        (has_news || kind == PartKind::Last).then(|| self.links[index(node)].send(fetch, kind, body))
    }
}

/// The model.
pub struct OpenFetch {
    base: Replication,
    rules: Vec<Property<Replication>>,
    before: Vec<Step>,
    limits: Limits,
    flaws: Vec<Flaw>,
    pushed: AtomicBool,
    replaced: AtomicBool,
    truncated: AtomicBool,
}

impl OpenFetch {
    /// A model whose search begins after the steps `before`.
    #[must_use]
    pub fn new(bounds: Bounds, limits: Limits, before: &[Step], flaws: &[Flaw]) -> OpenFetch {
        let mut rules = rules::all();
        rules.retain(|rule| rule.expectation == Expectation::Always);
        OpenFetch {
            base: Replication::new(bounds, None),
            before: before.to_vec(),
            rules,
            limits,
            flaws: flaws.to_vec(),
            pushed: AtomicBool::new(false),
            replaced: AtomicBool::new(false),
            truncated: AtomicBool::new(false),
        }
    }

    fn has(&self, flaw: Flaw) -> bool {
        self.flaws.contains(&flaw)
    }

    fn serve(&self, state: &mut State, node: NodeId) -> Option<()> {
        let identity = state.cluster.replica(FOLLOWER).identity;
        match state.links[index(node)].requests.pop_front()? {
            Request::Fetch(registration, request) => {
                let body = state
                    .cluster
                    .replica_mut(node)
                    .handle_fetch(identity, &request, None);
                let stays_open =
                    body.error.is_none() && body.outcome.divergence().is_none() && state.may_stream(node);
                let fetch = Parked {
                    registration,
                    epoch: request.epoch,
                    next: request.offset,
                    sent_high_watermark: None,
                };
                let kind = if stays_open { PartKind::First } else { PartKind::Response };
                state.links[index(node)].send(fetch, kind, body);
            }
            Request::Synced(epoch, end) => {
                self.base
                    .deliver(&mut state.cluster, Message::Ack(identity, node, epoch, end));
            }
            Request::Dropped(registration) => {
                let parked = &mut state.links[index(node)].parked;
                parked
                    .take_if(|it| it.registration == registration || self.has(Flaw::DropEndsAnyRegistration));
            }
        }
        Some(())
    }

    fn accepts(&self, state: &State, part: &Part) -> bool {
        if part.kind == PartKind::Response {
            return part.registration == state.fetches;
        }
        note(&self.replaced, part.registration != state.fetches);
        let header = PartHeader {
            registration: Registration(part.registration),
            first: part.first,
            next: Offset(part.first.0 + part.body.records.len() as u64),
            is_last: part.kind == PartKind::Last,
            ..PartHeader::default()
        };
        let registration =
            if self.has(Flaw::ReplacedPartIsAppended) { part.registration } else { state.fetches };
        let log_end = if self.has(Flaw::GapIsAccepted) { part.first } else { state.log_end() };
        ringfence_core::replica::parts::continues(&header, Registration(registration), log_end)
    }

    fn receive(&self, state: &mut State, node: NodeId) -> Option<()> {
        let part = state.links[index(node)].parts.pop_front()?;
        let is_awaited = state.awaited() == Some(node);
        if is_awaited && self.accepts(state, &part) {
            self.apply(state, node, part);
            return Some(());
        }
        if is_awaited && part.registration == state.fetches {
            state.abandon();
        }
        if matches!(part.kind, PartKind::First | PartKind::Further) {
            state.links[index(node)]
                .requests
                .push_back(Request::Dropped(part.registration));
        }
        Some(())
    }

    fn apply(&self, state: &mut State, node: NodeId, part: Part) {
        let replica = state.cluster.replica_mut(FOLLOWER);
        let (end, durable) = (replica.log.end(), replica.log.durable_end());
        let stays_open = matches!(part.kind, PartKind::First | PartKind::Further)
            && part.body.epoch == Some(replica.epoch());
        // The store's own check of the offset is left out, so that the rule for parts has to suffice.
        if replica.handle_response(node, part.body, end, None) {
            note(&self.truncated, true);
            state.stale_ack = self.has(Flaw::AckOutlivesTruncation).then_some(durable);
        } else if stays_open {
            // The follower asks again, but sends nothing.
            replica.begin_fetch();
        }
        if state.log_end() > end {
            state.has_misplaced_record |= part.first != end;
            note(&self.pushed, part.kind == PartKind::Further);
            if self.base.bounds.quick_disks {
                state.sync();
            }
        }
    }

    fn apply_other(&self, state: &mut State, action: &Action) {
        self.base.apply(&mut state.cluster, action);
        match *action {
            Action::Reconnect(FOLLOWER) | Action::Restart(FOLLOWER, _) => state.links = Default::default(),
            Action::Restart(node, _) => {
                state.links[index(node)] = Link::default();
                if state.awaited() == Some(node) {
                    state.abandon();
                }
            }
            _ => {}
        }
    }
}

fn note(flag: &AtomicBool, has_happened: bool) {
    flag.fetch_or(has_happened, Ordering::Relaxed);
}

impl Model for OpenFetch {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let state = |cluster| State {
            cluster,
            links: Default::default(),
            fetches: 0,
            stale_ack: None,
            has_misplaced_record: false,
        };
        let advance = |state, step: &Step| {
            self.next_state(&state, step.clone())
                .expect("the first steps are possible")
        };
        let states = self.base.init_states().into_iter().map(state);
        states.map(|it| self.before.iter().fold(it, advance)).collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let mut actions = Vec::new();
        self.base.all_actions(&state.cluster, &mut actions);
        steps.extend(actions.into_iter().map(|action| match action {
            Action::Fetch(FOLLOWER, _) => Step::Fetch,
            Action::Sync(FOLLOWER, _) => Step::Sync,
            other => Step::Other(other),
        }));
        steps.extend(state.awaited().map(|_| Step::Abandon));
        for node in others(FOLLOWER) {
            let link = &state.links[index(node)];
            steps.extend(link.requests.front().map(|_| Step::Serve(node)));
            steps.extend(link.parked.map(|_| Step::Push(node)));
            steps.extend(link.parts.front().map(|_| Step::Receive(node)));
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Other(action) => self.apply_other(&mut state, &action),
            Step::Fetch => state.fetch()?,
            Step::Sync => state.sync(),
            Step::Abandon => state.abandon(),
            Step::Serve(node) => self.serve(&mut state, node)?,
            Step::Push(node) => state.push(node)?,
            Step::Receive(node) => self.receive(&mut state, node)?,
        }
        let frames: usize = state.links.iter().map(Link::frames).sum();
        let is_within = frames <= self.limits.frames && state.fetches <= self.limits.fetches;
        (is_within && self.base.is_within_bounds(&state.cluster)).then(|| {
            state.cluster.settle(false);
            state
        })
    }

    fn properties(&self) -> Vec<Property<OpenFetch>> {
        vec![
            Property::always(RULES_HOLD, |model: &OpenFetch, state: &State| {
                model
                    .rules
                    .iter()
                    .all(|rule| (rule.condition)(&model.base, &state.cluster))
            }),
            Property::always(RECORDS_IN_PLACE, |_, state: &State| !state.has_misplaced_record),
            Property::always(NEVER_STRANDED, |_, state: &State| !state.is_stranded()),
            Property::sometimes(PUSHED, |model: &OpenFetch, _| {
                model.pushed.load(Ordering::Relaxed)
            }),
            Property::sometimes(REPLACED, |model: &OpenFetch, _| {
                model.replaced.load(Ordering::Relaxed)
            }),
            Property::sometimes(TRUNCATED, |model: &OpenFetch, _| {
                model.truncated.load(Ordering::Relaxed)
            }),
        ]
    }
}
