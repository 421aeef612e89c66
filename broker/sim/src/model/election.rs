//! The election by (accepted epoch, log end) of `docs/internals/controller.md`, as a model for exhaustive search.
//!
//! Unlike [the replication model](super), it runs none of the broker's code, and every step is durable at once. That leaves
//! room for more epochs, for `DeleteRecords`, and for one replica that is restored from an earlier snapshot of itself.
//!
//! The model does not track which nodes are up. The controller may remove any replica from the ISR at any time, and
//! compare any set of replicas that its rule allows, which covers every crash and timeout. Only the restored replica
//! has to be treated as unverified.
//!
//! With `min.insync.replicas=1`, a replica can acknowledge alone and then be restored, which no election can make up for. Such an
//! acknowledgement counts here from the moment that an intact replica is in the ISR.

use stateright::{Model, Property};

/// Every leader has every committed record.
pub const NOTHING_LOST: &str = "no committed record is lost";
/// No leader starts below what `DeleteRecords` acknowledged.
pub const STAYS_DELETED: &str = "no acknowledged deletion is undone";
/// Must hold in some state.
pub const OUTSIDER_WINS: &str = "a replica that is not a candidate wins";
/// Must hold in some state.
pub const START_ADOPTED: &str = "a winner raises its log start";
/// Must hold in some state.
pub const COMMITS_LOST_BY_RESTORE: &str = "the restored replica lacks a committed record";

const NODES: [usize; 3] = [0, 1, 2];
/// The replica that may be restored. Any replica can lead first, so the choice excludes nothing.
const RESTORED: usize = 0;
const MAX_RECORDS: usize = 3;

/// A set of replicas, one bit each.
type Nodes = u8;
const ALL: Nodes = 0b111;

fn members(set: Nodes) -> impl Iterator<Item = usize> {
    NODES.into_iter().filter(move |node| set & (1 << node) != 0)
}

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Flaw {
    /// Logs are ranked by the epoch of their last record.
    RanksByLastRecord,
    /// Truncation lowers the accepted epoch to that of the last record.
    TruncationLowersEpoch,
    /// A follower counts for the high watermark and the ISR before it has accepted the epoch.
    CountsBeforeAccepting,
    /// The winner keeps its own log start.
    NoStartAdoption,
    /// A replica that ties with the winner joins the ISR without the winner's log start.
    TieKeepsStart,
    /// The only candidate is compared with the replicas that are up.
    LoneCandidateLeads,
}

/// The limits of the search, which is exhaustive within them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bounds {
    /// `min.insync.replicas`.
    pub min_insync: u32,
    /// Longest log, at most 3.
    pub records: u8,
    /// Epochs in which a leader serves. The election after the last one is checked too.
    pub epochs: u8,
    /// Highest log start.
    pub deletions: u8,
}

impl Bounds {
    /// Two records and three epochs, which is enough for logs to diverge.
    pub const FORKS: Bounds = Bounds {
        min_insync: 2,
        records: 2,
        epochs: 3,
        deletions: 0,
    };

    setters! {
        with_min_insync(min_insync: u32);
        with_epochs(epochs: u8);
        with_deletions(deletions: u8);
    }
}

/// A replica's durable state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Log {
    /// The epoch of each record, then zeros. Records below `start` stay here so that logs can be compared.
    epochs: [u8; MAX_RECORDS],
    start: u8,
    /// The accepted epoch, or 0 for none.
    accepted: u8,
}

impl Log {
    fn end(&self) -> u8 {
        self.common(self)
    }

    /// The length of the common prefix.
    fn common(&self, other: &Log) -> u8 {
        // The hottest function of the search, and the development build does not inline iterators.
        let mut end = 0;
        while end < MAX_RECORDS && self.epochs[end] != 0 && self.epochs[end] == other.epochs[end] {
            end += 1;
        }
        end as u8
    }

    fn last_epoch(&self) -> u8 {
        self.epochs.into_iter().max().unwrap_or(0)
    }

    fn append(&mut self, epoch: u8) {
        self.epochs[usize::from(self.end())] = epoch;
        self.accepted = self.accepted.max(epoch);
    }

    /// The first `end` records, and nothing else.
    fn prefix(&self, end: u8) -> Log {
        let mut prefix = Log::default();
        prefix.epochs[..end.into()].copy_from_slice(&self.epochs[..end.into()]);
        prefix
    }

    /// Returns the log start that this log may adopt from `other`: only across records of epochs that `other` accepted.
    fn adoptable(&self, other: &Log) -> u8 {
        let below = self.epochs.iter().take(other.start.into());
        let known = below.take_while(|epoch| (1..=other.accepted).contains(*epoch));
        known.count() as u8
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Backup {
    NotTaken,
    Taken(Log),
    /// The replica was restored, and has since neither joined the ISR nor won a comparison.
    Unverified,
    Verified,
}

/// The replicas, the controller's record, and the acknowledgements that clients received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct State {
    logs: [Log; 3],
    backup: Backup,
    epoch: u8,
    leader: Option<u8>,
    isr: Nodes,
    eligible: Nodes,
    /// The committed records. Its `start` is the acknowledged deletion.
    promised: Log,
    /// What the last step did, if a property looks for it.
    event: Option<&'static str>,
}

impl State {
    fn candidates(&self) -> Nodes {
        self.isr | self.eligible
    }

    /// The leader, once it has accepted its epoch.
    fn serving(&self) -> Option<usize> {
        let leader = self.leader.map(usize::from);
        leader.filter(|node| self.logs[*node].accepted == self.epoch)
    }

    /// The log that the leader serves, or is about to.
    fn served(&self) -> Option<Log> {
        Some(self.logs[usize::from(self.leader?)])
    }

    fn has_all_records(&self, log: &Log) -> bool {
        log.common(&self.promised) == self.promised.end()
    }

    /// Returns whether the only candidate is the replica that may still be restored.
    fn relies_on_one_disk(&self) -> bool {
        self.candidates() == 1 << RESTORED && matches!(self.backup, Backup::NotTaken | Backup::Taken(_))
    }

    /// Replicas 1 and 2 are interchangeable, so only one of two mirrored states is searched.
    fn normalized(mut self) -> State {
        let key = |node: u8| {
            let place = (self.isr >> node & 1, self.eligible >> node & 1);
            (self.logs[usize::from(node)], place, self.leader == Some(node))
        };
        if key(1) > key(2) {
            let mirror = |set: Nodes| (set & 1) | (set & 2) << 1 | (set & 4) >> 1;
            self.logs.swap(1, 2);
            (self.isr, self.eligible) = (mirror(self.isr), mirror(self.eligible));
            self.leader = self.leader.map(|node| (3 - node) % 3);
        }
        self
    }
}

/// One step. Replicas 1 and 2 may be swapped after each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// The new leader accepts its epoch.
    Serve,
    /// The leader appends a record.
    Write,
    /// The leader deletes its first record.
    Delete,
    /// A follower truncates or copies one record, resyncs, or accepts an empty epoch.
    Fetch(usize),
    /// A follower takes the leader's log start.
    Trim(usize),
    /// A follower joins the ISR.
    Join(usize),
    /// These replicas leave the ISR.
    Remove(Nodes),
    /// A verified candidate is elected.
    Elect(usize),
    /// These replicas report their logs. The winner adopts the highest log start if it lacks it, and otherwise leads.
    Compare(Nodes, usize),
    /// The snapshot is taken.
    Snapshot,
    /// The replica restarts from it.
    Restore,
}

/// The model.
#[derive(Debug)]
pub struct Election {
    bounds: Bounds,
    flaw: Option<Flaw>,
}

impl Election {
    /// A model within `bounds`, with a flaw or none.
    #[must_use]
    pub fn new(bounds: Bounds, flaw: Option<Flaw>) -> Election {
        Election { bounds, flaw }
    }

    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn fetch(&self, own: &mut Log, leader: &Log) {
        let end = own.end();
        if own.common(leader) < own.start || (own.common(leader) == end && end < leader.start) {
            *own = leader.prefix(leader.start);
            own.start = leader.start;
        } else if own.common(leader) < end {
            own.epochs[usize::from(end - 1)] = 0;
            if self.has(Flaw::TruncationLowersEpoch) {
                own.accepted = own.last_epoch();
            }
        } else if end < leader.end() {
            own.append(leader.epochs[usize::from(end)]);
        } else {
            own.accepted = leader.accepted;
        }
    }

    /// Whether the leader may rely on a follower's log end.
    fn counts(&self, own: &Log, leader: &Log) -> bool {
        if !self.has(Flaw::CountsBeforeAccepting) {
            return own.accepted == leader.accepted;
        }
        let earlier = |epoch: &&u8| (1..leader.accepted).contains(*epoch);
        let epoch_start = leader.epochs.iter().filter(earlier).count() as u8;
        own.common(leader) == own.end() && own.end() >= epoch_start
    }

    /// Acknowledges records and deletions as early as the rules allow, which is the hardest case.
    fn acknowledge(&self, state: &mut State) {
        let serving = state.serving().filter(|_| !state.relies_on_one_disk());
        let Some(leader) = serving.map(|node| state.logs[node]) else {
            return;
        };
        let isr = || members(state.isr).map(|node| state.logs[node]);
        let starts = members(state.candidates()).map(|node| state.logs[node].start);
        let start = starts.min().unwrap_or(0).max(state.promised.start);
        if state.isr.count_ones() >= self.bounds.min_insync && isr().all(|log| self.counts(&log, &leader)) {
            let end = isr().map(|log| log.end()).min().unwrap_or(0);
            state.promised = leader.prefix(end.max(state.promised.end()));
        }
        state.promised.start = start;
    }

    fn set_isr(&self, state: &mut State, isr: Nodes) {
        let is_short = isr.count_ones() < self.bounds.min_insync;
        state.eligible = if is_short { state.candidates() & !isr } else { 0 };
        state.isr = isr;
        state.leader = state.leader.filter(|node| isr & (1 << node) != 0);
        if state.backup == Backup::Unverified && isr & (1 << RESTORED) != 0 {
            state.backup = Backup::Verified;
        }
    }

    fn lead(&self, state: &mut State, node: usize, isr: Nodes) {
        state.event = (state.candidates() & (1 << node) == 0).then_some(OUTSIDER_WINS);
        self.set_isr(state, isr);
        state.leader = Some(node as u8);
        state.epoch += 1;
    }

    fn may_compare(&self, state: &State, reporting: Nodes) -> bool {
        let present = (state.candidates() & reporting).count_ones();
        match state.candidates().count_ones() {
            1 if self.has(Flaw::LoneCandidateLeads) => present == 1,
            1 => reporting == ALL,
            _ => present >= 2,
        }
    }

    /// The reporting replicas with the greatest rank.
    fn best(&self, state: &State, reporting: Nodes) -> Nodes {
        let rank = |node: usize| match &state.logs[node] {
            log if self.has(Flaw::RanksByLastRecord) => (log.last_epoch(), log.end()),
            log => (log.accepted, log.end()),
        };
        let greatest = members(reporting).map(rank).max();
        let best = members(reporting).filter(|node| Some(rank(*node)) == greatest);
        best.map(|node| 1 << node).sum()
    }

    /// The log start that a replica must have to lead, if it lacks it.
    fn missing_start(&self, state: &State, reporting: Nodes, node: usize) -> Option<u8> {
        let own = &state.logs[node];
        let start = members(reporting)
            .map(|other| own.adoptable(&state.logs[other]))
            .max();
        start.filter(|start| *start > own.start && !self.has(Flaw::NoStartAdoption))
    }

    /// Of the best replicas, those that have the log start come first, then candidates.
    fn winners(&self, state: &State, reporting: Nodes) -> Nodes {
        let order = |node: usize| {
            let lacks_start = self.missing_start(state, reporting, node).is_some();
            (lacks_start, state.candidates() & (1 << node) == 0)
        };
        let best = || members(self.best(state, reporting));
        let first = best().map(order).min();
        best()
            .filter(|node| Some(order(*node)) == first)
            .map(|node| 1 << node)
            .sum()
    }

    fn compare(&self, state: &mut State, reporting: Nodes, winner: usize) {
        if let Some(start) = self.missing_start(state, reporting, winner) {
            (state.logs[winner].start, state.event) = (start, Some(START_ADOPTED));
        } else if self.has(Flaw::TieKeepsStart) {
            self.lead(state, winner, self.best(state, reporting));
        } else {
            self.lead(state, winner, self.winners(state, reporting));
        }
    }

    fn elections(&self, state: &State, actions: &mut Vec<Action>) {
        let is_verified = |node: &usize| *node != RESTORED || state.backup != Backup::Unverified;
        actions.extend(members(state.candidates()).filter(is_verified).map(Action::Elect));
        for reporting in (1..=ALL).filter(|set| self.may_compare(state, *set)) {
            let best = members(self.winners(state, reporting));
            actions.extend(best.map(|winner| Action::Compare(reporting, winner)));
        }
    }

    fn replication(&self, state: &State, leader: usize, actions: &mut Vec<Action>) {
        let log = &state.logs[leader];
        let committed = if state.relies_on_one_disk() { log.end() } else { state.promised.end() };
        actions.extend((log.end() < self.bounds.records).then_some(Action::Write));
        actions.extend((log.start < committed.min(self.bounds.deletions)).then_some(Action::Delete));
        for node in members(ALL & !(1 << leader)) {
            let own = &state.logs[node];
            let matches = own.common(log) == own.end();
            let has_start = own.start >= log.start;
            let caught_up = self.counts(own, log) && own.end() >= committed && has_start;
            actions.push(Action::Fetch(node));
            actions.extend((matches && !has_start && own.end() >= log.start).then_some(Action::Trim(node)));
            actions.extend((caught_up && state.isr & (1 << node) == 0).then_some(Action::Join(node)));
        }
    }

    fn apply(&self, state: &mut State, action: Action) -> Option<()> {
        let leader = state.leader.map(usize::from);
        let served = state.served();
        match action {
            Action::Serve => state.logs[leader?].accepted = state.epoch,
            Action::Write => state.logs[leader?].append(state.epoch),
            Action::Delete => state.logs[leader?].start += 1,
            Action::Fetch(node) => self.fetch(&mut state.logs[node], &served?),
            Action::Trim(node) => state.logs[node].start = served?.start,
            Action::Join(node) => self.set_isr(state, state.isr | 1 << node),
            Action::Remove(nodes) => self.set_isr(state, state.isr & !nodes),
            Action::Elect(node) => self.lead(state, node, state.isr | 1 << node),
            Action::Compare(reporting, winner) => self.compare(state, reporting, winner),
            Action::Snapshot => state.backup = Backup::Taken(state.logs[RESTORED]),
            Action::Restore => {
                let Backup::Taken(log) = state.backup else {
                    return None;
                };
                self.set_isr(state, state.isr & !(1 << RESTORED));
                (state.logs[RESTORED], state.backup) = (log, Backup::Unverified);
            }
        }
        Some(())
    }
}

impl Model for Election {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            logs: [Log::default(); 3],
            backup: Backup::NotTaken,
            epoch: 0,
            leader: None,
            isr: ALL,
            eligible: 0,
            promised: Log::default(),
            event: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.epoch > self.bounds.epochs {
            return;
        }
        match (state.leader, state.serving()) {
            (None, _) => self.elections(state, actions),
            (Some(_), None) => actions.push(Action::Serve),
            (_, Some(leader)) => self.replication(state, leader, actions),
        }
        actions.extend((1..=ALL).filter(|set| set & !state.isr == 0).map(Action::Remove));
        match state.backup {
            Backup::NotTaken => actions.push(Action::Snapshot),
            Backup::Taken(_) => actions.push(Action::Restore),
            Backup::Unverified | Backup::Verified => {}
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = State {
            event: None,
            ..*state
        };
        self.apply(&mut next, action)?;
        self.acknowledge(&mut next);
        (next != *state).then(|| next.normalized())
    }

    fn properties(&self) -> Vec<Property<Election>> {
        vec![
            Property::always(NOTHING_LOST, |_, state: &State| {
                state.served().is_none_or(|log| state.has_all_records(&log))
            }),
            Property::always(STAYS_DELETED, |_, state: &State| {
                state.served().is_none_or(|log| log.start >= state.promised.start)
            }),
            Property::sometimes(OUTSIDER_WINS, |_, state: &State| {
                state.event == Some(OUTSIDER_WINS)
            }),
            Property::sometimes(START_ADOPTED, |_, state: &State| {
                state.event == Some(START_ADOPTED)
            }),
            Property::sometimes(COMMITS_LOST_BY_RESTORE, |_, state: &State| {
                state.eligible & (1 << RESTORED) != 0 && !state.has_all_records(&state.logs[RESTORED])
            }),
        ]
    }
}
