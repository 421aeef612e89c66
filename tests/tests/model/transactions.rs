//! Every state of two transactions of one producer in one partition, while coordinators and leaders fail over and
//! messages are late. The shortcuts of a commit hold when each transaction has its own epoch, and not otherwise.

use stateright::{Checker, HasDiscoveries, Model, Property};

const TRANSACTIONS: usize = 2;
const NO_ABORTED_READ: &str = "only committed records are visible";
const NO_LOST_WRITE: &str = "no record of a commit is hidden once it was acknowledged or read";
const NO_HANG: &str = "without further faults every transaction ends";
const OVERLAP: &str = "a transaction begins before the last one's marker is committed";
const ORPHAN: &str = "a batch outlives its registration";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    AcksBeforeRegistration,
    AppendsToOtherEpoch,
    MarkerEndsEarlierEpoch,
    MarkerEndsLaterEpoch,
    MarkersOutOfOrder,
    ForgetsUncommittedMarker,
    NeverInquires,
    NeverAdopts,
    DeposedCoordinatorResolves,
    AnyMarkerIsFinal,
}

#[derive(Debug, Clone, Copy)]
struct Protocol {
    /// KIP-890, with provisional admissions. Otherwise all transactions have one epoch, and stamps discard late messages.
    bumps_epoch: bool,
    reads_early: bool,
    overlaps: bool,
    /// The partition has one replica, so a leader that fails is gone.
    is_alone: bool,
    flaw: Option<Flaw>,
}

const MODERN: Protocol = Protocol {
    bumps_epoch: true,
    reads_early: true,
    overlaps: true,
    is_alone: false,
    flaw: None,
};
const OLDER: Protocol = Protocol {
    bumps_epoch: false,
    reads_early: false,
    overlaps: false,
    is_alone: false,
    flaw: None,
};

/// What a coordinator knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Record {
    /// The transactions below this one are decided.
    current: usize,
    is_registered: bool,
    is_commit: [bool; TRANSACTIONS],
    owes_marker: [bool; TRANSACTIONS],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Marker {
    of: usize,
    is_commit: bool,
    /// Readers pass it before it is committed.
    is_final: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Batch {
    Data(usize),
    Marker(Marker),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Log {
    batches: Vec<Batch>,
    high_watermark: usize,
}

impl Log {
    fn open(&self) -> Option<usize> {
        match self.batches.last()? {
            Batch::Data(transaction) => Some(*transaction),
            Batch::Marker(_) => None,
        }
    }

    fn committed(&self) -> &[Batch] {
        &self.batches[..self.high_watermark]
    }

    /// Whether a committed read returns or skips the transaction's batch; `None` if it stops before.
    fn shows(&self, transaction: usize) -> Option<bool> {
        let first = self
            .committed()
            .iter()
            .position(|it| *it == Batch::Data(transaction))?;
        let (at, marker) = (first..self.batches.len()).find_map(|at| match self.batches[at] {
            Batch::Marker(marker) => Some((at, marker)),
            Batch::Data(_) => None,
        })?;
        (at < self.high_watermark || marker.is_final).then_some(marker.is_commit)
    }
}

/// Whether the batches have the transaction's marker, or anything of a later one.
fn is_past(batches: &[Batch], transaction: usize) -> bool {
    batches.iter().any(|batch| match batch {
        Batch::Data(other) => *other > transaction,
        Batch::Marker(marker) => marker.of >= transaction,
    })
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct State {
    memory: Record,
    stored: Record,
    /// It responds from memory, but commits nothing.
    deposed_coordinator: Option<Record>,
    log: Log,
    /// It takes markers and serves reads, but commits nothing.
    deposed_leader: Option<Log>,
    /// Responses on their way to the leader.
    admission: Option<usize>,
    resolution: Option<Marker>,
    /// Copies of a marker may arrive at any later time.
    is_marker_sent: [bool; TRANSACTIONS],
    is_acknowledged_or_read: [bool; TRANSACTIONS],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Admit,
    AdmitDeposed,
    Append,
    Acknowledge,
    End { is_commit: bool },
    Store,
    Deliver(usize),
    DeliverToDeposed(usize),
    Complete(usize),
    Inquire,
    Resolve,
    Replicate,
    FailCoordinator,
    FailLeader { keeps: usize },
}

/// What brokers do without clients and faults. An abort stands for the timeout.
const RECOVERY: [Action; 11] = [
    Action::End { is_commit: false },
    Action::Store,
    Action::Deliver(0),
    Action::Replicate,
    Action::Complete(0),
    Action::Deliver(1),
    Action::Replicate,
    Action::Complete(1),
    Action::Inquire,
    Action::Resolve,
    Action::Replicate,
];

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Protocol {
    fn has(self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn admit(self, state: &mut State) -> Option<()> {
        let current = state.stored.current;
        require(current < TRANSACTIONS && state.memory.current == current)?;
        require(self.overlaps || !state.memory.owes_marker.contains(&true))?;
        state.memory.is_registered = true;
        if self.bumps_epoch || state.stored.is_registered {
            state.admission = Some(current);
        }
        Some(())
    }

    fn append(self, state: &mut State) -> Option<()> {
        let (own, log) = (state.admission.take()?, &mut state.log);
        let is_clear = log.open().is_none() || self.has(Flaw::AppendsToOtherEpoch);
        if is_clear && !is_past(&log.batches, own) && !log.batches.contains(&Batch::Data(own)) {
            log.batches.push(Batch::Data(own));
        }
        Some(())
    }

    fn end(self, state: &mut State, is_commit: bool) -> Option<()> {
        let (current, memory) = (state.stored.current, &mut state.memory);
        require(current < TRANSACTIONS && memory.current == current)?;
        require(self.overlaps || !memory.owes_marker.contains(&true))?;
        memory.is_commit[current] = is_commit;
        memory.owes_marker[current] = std::mem::take(&mut memory.is_registered);
        memory.current += 1;
        Some(())
    }

    fn send_marker(self, state: &mut State, of: usize) -> Option<Marker> {
        let owed = state.memory.owes_marker;
        let is_next = !owed[..of].contains(&true) || self.has(Flaw::MarkersOutOfOrder);
        let is_due = of < state.stored.current && owed[of] && is_next;
        require(is_due || (self.bumps_epoch && state.is_marker_sent[of]))?;
        state.is_marker_sent[of] = true;
        let is_commit = state.stored.is_commit[of];
        Some(Marker {
            of,
            is_commit,
            is_final: self.reads_early && is_commit,
        })
    }

    fn write(self, log: &mut Log, mut marker: Marker) {
        match log.open() {
            None if is_past(&log.batches, marker.of) => return,
            _ if !self.bumps_epoch => {}
            Some(open) if open > marker.of && !self.has(Flaw::MarkerEndsLaterEpoch) => return,
            Some(open) if open < marker.of && !self.has(Flaw::MarkerEndsEarlierEpoch) => {
                (marker.is_commit, marker.is_final) = (false, self.has(Flaw::AnyMarkerIsFinal));
            }
            _ => {}
        }
        log.batches.push(Batch::Marker(marker));
    }

    fn inquire(self, state: &mut State) -> Option<()> {
        let of = state.log.open().filter(|_| !self.has(Flaw::NeverInquires))?;
        let deposed = state
            .deposed_coordinator
            .filter(|_| self.has(Flaw::DeposedCoordinatorResolves));
        let record = deposed.unwrap_or(state.memory);
        require(!record.owes_marker[of])?;
        if of == record.current && (record.is_registered || !self.has(Flaw::NeverAdopts)) {
            return self.admit(state);
        }
        state.stored = state.memory;
        let is_last = of + 1 == record.current && !record.is_registered;
        let is_commit = self.bumps_epoch && is_last && record.is_commit[of];
        state.resolution = Some(Marker {
            of,
            is_commit,
            is_final: false,
        });
        Some(())
    }

    fn apply(self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Admit => self.admit(state)?,
            Action::AdmitDeposed => {
                let current = state.deposed_coordinator?.current;
                require(self.bumps_epoch && current < TRANSACTIONS && current <= state.stored.current)?;
                state.admission = Some(current);
            }
            Action::Append => self.append(state)?,
            Action::Acknowledge => {
                require(state.log.committed().contains(&Batch::Data(state.stored.current)))?;
                require(state.stored.is_registered || self.has(Flaw::AcksBeforeRegistration))?;
                state.is_acknowledged_or_read[state.stored.current] = true;
            }
            Action::End { is_commit } => self.end(state, is_commit)?,
            Action::Store => state.stored = state.memory,
            Action::Deliver(of) => {
                let marker = self.send_marker(state, of)?;
                self.write(&mut state.log, marker);
            }
            Action::DeliverToDeposed(of) => {
                let marker = self.send_marker(state, of)?;
                self.write(state.deposed_leader.as_mut()?, marker);
            }
            Action::Complete(of) => {
                let is_hasty = self.has(Flaw::ForgetsUncommittedMarker);
                let batches = if is_hasty { &state.log.batches } else { state.log.committed() };
                require(state.is_marker_sent[of] && is_past(batches, of))?;
                state.memory.owes_marker[of] = false;
            }
            Action::Inquire => self.inquire(state)?,
            Action::Resolve => {
                let marker = state.resolution.take()?;
                self.write(&mut state.log, marker);
            }
            Action::Replicate => {
                require(state.log.high_watermark < state.log.batches.len())?;
                state.log.high_watermark += 1;
            }
            Action::FailCoordinator => {
                state.deposed_coordinator = Some(std::mem::replace(&mut state.memory, state.stored));
            }
            Action::FailLeader { keeps } => {
                require(state.deposed_leader.is_none())?;
                state.deposed_leader = (!self.is_alone).then(|| state.log.clone());
                state.log.batches.truncate(keeps);
                (state.admission, state.resolution) = (None, None);
            }
        }
        Some(())
    }

    fn recovers(&self, state: &State) -> bool {
        let mut state = state.clone();
        RECOVERY.iter().cycle().take(5 * RECOVERY.len()).any(|action| {
            self.apply(&mut state, *action);
            state.log.open().is_none() && state.log.high_watermark == state.log.batches.len()
        })
    }
}

impl State {
    /// The transactions that either leader shows, or hides.
    fn read_as(&self, is_visible: bool) -> impl Iterator<Item = usize> {
        let logs = || self.deposed_leader.iter().chain([&self.log]);
        (0..TRANSACTIONS).filter(move |of| logs().any(|log| log.shows(*of) == Some(is_visible)))
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(RECOVERY);
        actions.extend([
            Action::Admit,
            Action::AdmitDeposed,
            Action::Append,
            Action::Acknowledge,
        ]);
        actions.extend([Action::End { is_commit: true }, Action::FailCoordinator]);
        actions.extend((0..TRANSACTIONS).map(Action::DeliverToDeposed));
        let kept = state.log.high_watermark..=state.log.batches.len();
        actions.extend(kept.map(|keeps| Action::FailLeader { keeps }));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        state
            .read_as(true)
            .for_each(|of| next.is_acknowledged_or_read[of] = true);
        self.apply(&mut next, action).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_ABORTED_READ, |_, it: &State| {
                it.read_as(true).all(|of| it.stored.is_commit[of])
            }),
            Property::always(NO_LOST_WRITE, |_, it: &State| {
                !it.read_as(false)
                    .any(|of| it.stored.is_commit[of] && it.is_acknowledged_or_read[of])
            }),
            Property::always(NO_HANG, Protocol::recovers),
            Property::sometimes(OVERLAP, |_, it: &State| {
                it.log.open() == Some(1) && it.memory.owes_marker[0]
            }),
            Property::sometimes(ORPHAN, |_, it: &State| it.resolution.is_some()),
        ]
    }
}

fn holds(protocol: Protocol, seen: &[&'static str]) {
    let checker = protocol
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!("{protocol:?}: {} states", checker.unique_state_count());
    for name in [NO_ABORTED_READ, NO_LOST_WRITE, NO_HANG] {
        let steps = checker.discovery(name).map(|path| path.into_actions());
        assert!(steps.is_none(), "it does not hold that {name}: {steps:?}");
    }
    for name in seen {
        assert!(checker.discovery(name).is_some(), "it never happens that {name}");
    }
}

fn breaks(protocol: Protocol, name: &'static str) {
    let checker = protocol
        .checker()
        .finish_when(HasDiscoveries::AllOf([name].into()));
    let path = checker.spawn_bfs().join().discovery(name);
    let path = path.unwrap_or_else(|| panic!("with {protocol:?} it still holds that {name}"));
    println!("{protocol:?}: {:?}", path.into_actions());
}

#[test]
fn transactions_are_atomic_and_none_hangs() {
    holds(MODERN, &[OVERLAP, ORPHAN]);
    holds(OLDER, &[]);
    holds(
        Protocol {
            reads_early: true,
            is_alone: true,
            ..OLDER
        },
        &[],
    );
}

#[test]
fn the_shortcuts_need_an_epoch_per_transaction() {
    breaks(
        Protocol {
            reads_early: true,
            ..OLDER
        },
        NO_ABORTED_READ,
    );
    breaks(
        Protocol {
            overlaps: true,
            ..OLDER
        },
        NO_ABORTED_READ,
    );
}

#[test]
fn each_rule_is_needed() {
    for (flaw, name) in [
        (Flaw::AcksBeforeRegistration, NO_LOST_WRITE),
        (Flaw::AppendsToOtherEpoch, NO_ABORTED_READ),
        (Flaw::MarkerEndsEarlierEpoch, NO_ABORTED_READ),
        (Flaw::MarkerEndsLaterEpoch, NO_ABORTED_READ),
        (Flaw::MarkersOutOfOrder, NO_LOST_WRITE),
        (Flaw::ForgetsUncommittedMarker, NO_LOST_WRITE),
        (Flaw::NeverInquires, NO_HANG),
        (Flaw::NeverAdopts, NO_LOST_WRITE),
        (Flaw::DeposedCoordinatorResolves, NO_LOST_WRITE),
        (Flaw::AnyMarkerIsFinal, NO_LOST_WRITE),
    ] {
        breaks(
            Protocol {
                flaw: Some(flaw),
                ..MODERN
            },
            name,
        );
    }
}
