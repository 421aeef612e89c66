//! Quorum commit (`docs/internals/replication.md`) as a model for exhaustive search, with three or four replicas.
//!
//! As in [the election model](super::election), no code of the broker runs, every step is durable at once, and any replica may
//! leave the ISR at any time. Here each node also has its own view of the partition record, which may be outdated for any
//! length of time, so a deposed leader goes on committing. A report takes any length of time too. One replica may be wiped,
//! or restored from a snapshot. `min.insync.replicas` is 2.

use stateright::{Model, Property};

/// Every leader that the controller elects has every committed record.
pub const NOTHING_LOST: &str = "no committed record is lost";
/// Must hold in some state.
pub const FOLLOWER_SKIPPED: &str = "a voter lacks a committed record";
/// Must hold in some state.
pub const DEPOSED_COMMITS: &str = "a deposed leader commits";
/// Must hold in some state.
pub const ENDS_AFTER_ELECTION: &str = "the quorum ends after an election among voters";

const MAX_REPLICAS: usize = 4;
const MAX_RECORDS: usize = 2;
const MIN_ISR: u32 = 2;
/// The replica that may be restored or wiped.
const RESTORED: usize = 0;

/// A set of replicas, one bit each.
type Nodes = u8;

fn members(set: Nodes) -> impl Iterator<Item = usize> {
    (0..MAX_REPLICAS).filter(move |node| set & (1 << node) != 0)
}

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Flaw {
    /// One voter's report is enough for an election.
    LoneReporter,
    /// Two reports are enough, although one is of a restored replica.
    UnverifiedPair,
    /// A voter reports while it still follows the old leader.
    ReportsBeforeFencing,
    /// The quorum ends once the ISR has reached the high watermark, which a new leader knows too little about.
    EndsBelowEpochStart,
    /// A commit skips a follower although the leader has asked to end the quorum.
    SkipsWhileEnding,
}

/// The limits of the search, which is exhaustive within them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bounds {
    /// 3 or 4.
    pub replicas: u8,
    /// Longest log, at most 2.
    pub records: u8,
    /// Leaders that serve. The election after the last one is checked too.
    pub leaders: u8,
}

impl Bounds {
    /// Enough for logs to diverge.
    pub const THREE: Bounds = Bounds {
        replicas: 3,
        records: 2,
        leaders: 2,
    };

    setters! {
        with_replicas(replicas: u8);
        with_records(records: u8);
        with_leaders(leaders: u8);
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Log {
    /// The epoch of each record, then zeros.
    epochs: [u8; MAX_RECORDS],
    accepted: u8,
}

impl Log {
    fn end(self) -> u8 {
        self.common(self)
    }

    fn common(self, other: Log) -> u8 {
        let mut end = 0;
        while end < MAX_RECORDS && self.epochs[end] != 0 && self.epochs[end] == other.epochs[end] {
            end += 1;
        }
        end as u8
    }

    fn has(self, other: Log) -> bool {
        self.common(other) == other.end()
    }

    fn append(&mut self, epoch: u8) {
        self.epochs[usize::from(self.end())] = epoch;
        self.accepted = self.accepted.max(epoch);
    }

    /// Truncates or copies one record, or accepts an empty epoch.
    fn fetch(&mut self, leader: Log) {
        let end = self.end();
        if !leader.has(*self) {
            self.epochs[usize::from(end - 1)] = 0;
        } else if end < leader.end() {
            self.append(leader.epochs[usize::from(end)]);
        } else {
            self.accepted = leader.accepted;
        }
    }
}

/// The partition record. Only leaders have epochs here: a leaderless record carries that of its last leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Record {
    epoch: u8,
    leader: Option<u8>,
    isr: Nodes,
    eligible: Nodes,
    has_voters: bool,
}

impl Record {
    fn candidates(self) -> Nodes {
        self.isr | self.eligible
    }

    fn set_isr(&mut self, isr: Nodes) {
        let stays_eligible = self.has_voters || isr.count_ones() < MIN_ISR;
        self.eligible = if stays_eligible { self.candidates() & !isr } else { 0 };
        self.isr = isr;
        self.leader = self.leader.filter(|node| isr & (1 << node) != 0);
    }
}

/// What a leader asks the controller for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Request {
    /// The ISR becomes the voters.
    Begin,
    /// There are no voters any more.
    End,
    /// A follower joins the ISR.
    Join(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Leadership {
    record: Record,
    /// The controller has not changed the record since, so it would grant a request.
    is_current: bool,
    request: Option<Request>,
    high_watermark: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Role {
    Fenced,
    /// Of the leader of this epoch.
    Follower(u8),
    Leader(Leadership),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Backup {
    NotTaken,
    Taken(Log),
    /// The replica was restored, and has since neither joined the ISR nor won a comparison.
    Unverified,
    Spent,
}

/// The replicas, the controller, and the acknowledgements that clients received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct State {
    logs: [Log; MAX_REPLICAS],
    roles: [Role; MAX_REPLICAS],
    /// The accepted epoch and the log end that each replica has reported since the last election.
    reports: [Option<(u8, u8)>; MAX_REPLICAS],
    record: Record,
    backup: Backup,
    promised: Log,
    /// What the last step did, if a property looks for it.
    event: Option<&'static str>,
}

impl State {
    fn leader_of(&self, epoch: u8) -> Option<usize> {
        (self.roles.iter()).position(|role| matches!(role, Role::Leader(it) if it.record.epoch == epoch))
    }

    fn is_verified(&self, node: usize) -> bool {
        node != RESTORED || self.backup != Backup::Unverified
    }

    /// A follower's end, as far as the leader may rely on it.
    fn counted(&self, node: usize, leadership: Leadership) -> u8 {
        let log = self.logs[node];
        if log.accepted == leadership.record.epoch { log.end() } else { 0 }
    }

    /// Whether a follower has accepted the epoch and reached the high watermark.
    fn is_caught_up(&self, node: usize, leadership: Leadership) -> bool {
        self.logs[node].accepted == leadership.record.epoch
            && self.logs[node].end() >= leadership.high_watermark
    }

    fn store(&mut self, record: Record) {
        if self.backup == Backup::Unverified && record.isr & (1 << RESTORED) != 0 {
            self.backup = Backup::Spent;
        }
        self.record = record;
        for role in &mut self.roles {
            if let Role::Leader(leadership) = role {
                leadership.is_current = false;
            }
        }
    }

    fn learn(&mut self, node: usize) {
        let record = self.record;
        self.roles[node] = match record.leader.map(usize::from) {
            None => Role::Fenced,
            Some(leader) if leader != node => Role::Follower(record.epoch),
            Some(_) => {
                self.logs[node].accepted = record.epoch;
                Role::Leader(Leadership {
                    record,
                    is_current: true,
                    request: None,
                    high_watermark: match self.roles[node] {
                        Role::Leader(old) if old.record.epoch == record.epoch => old.high_watermark,
                        _ => 0,
                    },
                })
            }
        };
    }

    fn grant(&mut self, request: Request) {
        let mut record = self.record;
        match request {
            Request::Begin => record.has_voters = true,
            Request::End => (record.has_voters, record.eligible) = (false, 0),
            Request::Join(node) => record.set_isr(record.isr | 1 << node),
        }
        self.event = (request == Request::End && record.epoch > 1).then_some(ENDS_AFTER_ELECTION);
        self.store(record);
    }

    fn elect(&mut self, node: usize) {
        let mut record = self.record;
        record.set_isr(record.isr | 1 << node);
        (record.leader, record.epoch) = (Some(node as u8), record.epoch + 1);
        self.reports = Default::default();
        self.store(record);
    }

    /// The controller learns of the restart at once. A wiped replica is no candidate.
    fn restart(&mut self, log: Option<Log>) {
        let mut record = self.record;
        record.set_isr(record.isr & !(1 << RESTORED));
        record.eligible &= !(Nodes::from(log.is_none()) << RESTORED);
        self.store(record);
        self.backup = log.map_or(Backup::Spent, |_| Backup::Unverified);
        (self.logs[RESTORED], self.roles[RESTORED]) = (log.unwrap_or_default(), Role::Fenced);
        self.reports[RESTORED] = None;
    }
}

/// One step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// A node receives the current record.
    Learn(usize),
    /// A leader appends a record.
    Write(usize),
    /// A follower takes one step towards its leader's log.
    Fetch(usize),
    /// A leader sends a request.
    Propose(usize, Request),
    /// The controller grants the current leader's request.
    Grant(Request),
    /// A replica leaves the ISR.
    Remove(usize),
    /// A replica reports its log.
    Report(usize),
    /// A replica becomes leader.
    Elect(usize),
    /// The snapshot is taken.
    Snapshot,
    /// The replica restarts from it.
    Restore,
    /// The replica restarts with an empty disk.
    Wipe,
}

/// The model.
#[derive(Debug)]
pub struct QuorumCommit {
    bounds: Bounds,
    flaw: Option<Flaw>,
}

impl QuorumCommit {
    /// A model within `bounds`, with a flaw or none.
    #[must_use]
    pub fn new(bounds: Bounds, flaw: Option<Flaw>) -> QuorumCommit {
        QuorumCommit { bounds, flaw }
    }

    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn all(&self) -> Nodes {
        (1 << self.bounds.replicas) - 1
    }

    fn committed_end(&self, state: &State, leader: usize, leadership: Leadership) -> u8 {
        let Leadership { record, request, .. } = leadership;
        let (proposed, is_steady) = match request {
            Some(Request::Join(node)) => (1 << node, true),
            Some(_) => (0, self.has(Flaw::SkipsWhileEnding)),
            None => (0, true),
        };
        let needed = if record.has_voters { record.candidates() } else { record.isr } | proposed;
        let end = |node: usize| state.counted(node, leadership);
        let may_skip =
            record.has_voters && is_steady && record.eligible == 0 && record.isr.count_ones() > MIN_ISR;
        let slowest = members(needed & !(1 << leader)).min_by_key(|node| end(*node));
        let ends = members(needed)
            .filter(|node| !may_skip || Some(*node) != slowest)
            .map(end);
        ends.min()
            .filter(|_| record.isr.count_ones() >= MIN_ISR)
            .unwrap_or(0)
    }

    /// Every leader commits as early as its view allows, which is the hardest case.
    fn acknowledge(&self, state: &mut State) {
        for node in members(self.all()) {
            let Role::Leader(mut leadership) = state.roles[node] else {
                continue;
            };
            let end = self.committed_end(state, node, leadership);
            if end <= leadership.high_watermark {
                continue;
            }
            leadership.high_watermark = end;
            state.roles[node] = Role::Leader(leadership);
            let mut committed = Log::default();
            committed.epochs[..end.into()].copy_from_slice(&state.logs[node].epochs[..end.into()]);
            if !state.promised.has(committed) {
                state.promised = committed;
                state.event = (state.record.leader != Some(node as u8)).then_some(DEPOSED_COMMITS);
            }
        }
    }

    fn requests(&self, state: &State, leadership: Leadership) -> impl Iterator<Item = Request> {
        let record = leadership.record;
        let may_end = |node: usize| {
            if self.has(Flaw::EndsBelowEpochStart) {
                state.counted(node, leadership) >= leadership.high_watermark
            } else {
                state.is_caught_up(node, leadership)
            }
        };
        let change = if record.has_voters {
            (record.isr.count_ones() >= MIN_ISR && members(record.isr).all(may_end)).then_some(Request::End)
        } else {
            (record.isr.count_ones() > MIN_ISR).then_some(Request::Begin)
        };
        let joining =
            members(self.all() & !record.isr).filter(move |node| state.is_caught_up(*node, leadership));
        joining.map(|node| Request::Join(node as u8)).chain(change)
    }

    fn is_enough(&self, state: &State) -> bool {
        let reporters = || members(state.record.candidates()).filter(|node| state.reports[*node].is_some());
        let verified = reporters().filter(|node| state.is_verified(*node) || self.has(Flaw::UnverifiedPair));
        let has_all = members(self.all()).all(|node| state.reports[node].is_some());
        verified.count() >= 2 - usize::from(self.has(Flaw::LoneReporter))
            || reporters().count() >= 3 - usize::from(has_all)
    }

    fn electable(&self, state: &State, node: usize) -> bool {
        if state.record.has_voters {
            self.is_enough(state) && state.reports.iter().all(|it| *it <= state.reports[node])
        } else {
            state.record.candidates() & (1 << node) != 0 && state.is_verified(node)
        }
    }

    fn node_actions(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        let (record, role) = (state.record, state.roles[node]);
        let is_leaderless = record.leader.is_none();
        actions.push(Action::Learn(node));
        actions.extend((record.isr & (1 << node) != 0).then_some(Action::Remove(node)));
        actions.extend((is_leaderless && self.electable(state, node)).then_some(Action::Elect(node)));
        let is_fenced = role == Role::Fenced || self.has(Flaw::ReportsBeforeFencing);
        let is_asked = is_leaderless && record.has_voters && state.reports[node].is_none();
        actions.extend((is_asked && is_fenced).then_some(Action::Report(node)));
        let Role::Leader(leadership) = role else {
            return actions.push(Action::Fetch(node));
        };
        actions.extend((state.logs[node].end() < self.bounds.records).then_some(Action::Write(node)));
        match leadership.request {
            Some(request) => actions.extend(leadership.is_current.then_some(Action::Grant(request))),
            // One that cannot be granted only makes the leader wait for more replicas.
            None if leadership.is_current => {
                actions.extend(
                    self.requests(state, leadership)
                        .map(|it| Action::Propose(node, it)),
                );
            }
            None => {}
        }
    }
}

fn apply(state: &mut State, action: Action) -> Option<()> {
    match action {
        Action::Learn(node) if matches!(state.roles[node], Role::Leader(it) if it.is_current) => return None,
        Action::Learn(node) => state.learn(node),
        Action::Write(node) => state.logs[node].append(state.logs[node].accepted),
        Action::Fetch(node) => {
            let Role::Follower(epoch) = state.roles[node] else {
                return None;
            };
            let leader = state.logs[state.leader_of(epoch)?];
            state.logs[node].fetch(leader);
        }
        Action::Propose(node, request) => {
            if let Role::Leader(leadership) = &mut state.roles[node] {
                leadership.request = Some(request);
            }
        }
        Action::Grant(request) => state.grant(request),
        Action::Remove(node) => {
            let mut record = state.record;
            record.set_isr(record.isr & !(1 << node));
            state.store(record);
        }
        Action::Report(node) => {
            state.reports[node] = Some((state.logs[node].accepted, state.logs[node].end()));
        }
        Action::Elect(node) => state.elect(node),
        Action::Snapshot => state.backup = Backup::Taken(state.logs[RESTORED]),
        Action::Restore => match state.backup {
            Backup::Taken(log) => state.restart(Some(log)),
            _ => return None,
        },
        Action::Wipe => state.restart(None),
    }
    Some(())
}

impl Model for QuorumCommit {
    type State = State;
    type Action = Action;

    /// The first leader is the replica that may be restored, or another.
    fn init_states(&self) -> Vec<State> {
        let led_by = |leader| State {
            logs: Default::default(),
            roles: [Role::Follower(1); MAX_REPLICAS],
            reports: Default::default(),
            record: Record {
                epoch: 1,
                leader: Some(leader),
                isr: self.all(),
                eligible: 0,
                has_voters: false,
            },
            backup: Backup::NotTaken,
            promised: Log::default(),
            event: None,
        };
        vec![led_by(0), led_by(1)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.record.epoch > self.bounds.leaders {
            return;
        }
        members(self.all()).for_each(|node| self.node_actions(state, node, actions));
        match state.backup {
            Backup::NotTaken => actions.extend([Action::Snapshot, Action::Wipe]),
            Backup::Taken(_) => actions.push(Action::Restore),
            Backup::Unverified | Backup::Spent => {}
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = State {
            event: None,
            ..*state
        };
        apply(&mut next, action)?;
        self.acknowledge(&mut next);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<QuorumCommit>> {
        vec![
            Property::always(NOTHING_LOST, |_, state: &State| {
                (state.record.leader).is_none_or(|node| state.logs[usize::from(node)].has(state.promised))
            }),
            Property::sometimes(FOLLOWER_SKIPPED, |_, state: &State| {
                members(state.record.isr).any(|node| !state.logs[node].has(state.promised))
            }),
            Property::sometimes(DEPOSED_COMMITS, |_, state: &State| {
                state.event == Some(DEPOSED_COMMITS)
            }),
            Property::sometimes(ENDS_AFTER_ELECTION, |_, state: &State| {
                state.event == Some(ENDS_AFTER_ELECTION)
            }),
        ]
    }
}
