//! The faults of a run with transactions. Most wait for the moment at which they can do harm.

use clap::ValueEnum;
use ringfence_core::coordinator::topic::creation;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::fault::{Fault, FaultKind, When};
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{CreateTopic, DeleteTopic, ElectRequest, ElectionKind, NodeId, Request};
use ringfence_protocol::topic_name::TRANSACTIONS_TOPIC;

use super::ledger::{self, Reader, SCRATCH};
use super::members::Member;
use super::writer::{STATE_ID, STATE_PARTITIONS, Writer};
use super::{Client, GroupRun, OFFSETS};
use crate::Violation;
use crate::cluster::{MS, SECOND};

/// What a run with transactions concentrates on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum Transactions {
    /// All of the others
    Random,
    /// Batches, offsets and admissions arrive after their transaction was aborted
    LateWrite,
    /// The coordinator dies between an admission and its registration, or is asked after it was deposed
    LostRegistration,
    /// Markers are late, repeated or overtaken, also while the epochs run out
    LateMarker,
    /// A delayed EndTxn meets the next transaction
    LateEnd,
    /// The coordinator dies among the markers, while partitions move or vanish
    InterruptedMarkers,
    /// Brokers and clients pause, crash or are isolated
    Failovers,
    /// Readers pass a marker that is then truncated
    TruncatedMarker,
    /// A replica is absent while markers are purged, and then leads
    PurgedMarker,
    /// The cleaner splits a transaction, meets a marker's key, or finds only aborted records
    Cleaning,
    /// The group coordinator dies with pending offsets, while clocks step and its log is compacted
    PendingOffsets,
    /// Batches and markers are damaged and repaired
    Repair,
}

impl Transactions {
    pub(super) fn includes(self, other: Transactions) -> bool {
        self == other || self == Transactions::Random
    }
}

/// How long a fault waits for its moment.
const PATIENCE_NS: u64 = SECOND / 2;
/// A reader for each partition starts again from the beginning, beside the one at the end.
const MAX_READERS: usize = 2 * ledger::PARTITIONS as usize;

impl GroupRun<'_> {
    pub(super) fn inject(&mut self, scenario: Transactions) -> Result<(), Violation> {
        let at = PartitionId {
            topic: ledger::TOPIC_ID,
            index: self.cluster.rng.below(ledger::PARTITIONS.into()) as u32,
        };
        match scenario {
            Transactions::Random if self.cluster.rng.odds(1, 2) => {
                let chosen = *self.cluster.rng.pick(Transactions::value_variants());
                self.inject(chosen)?;
            }
            Transactions::Random | Transactions::Failovers | Transactions::LateEnd => {
                let victim = self.cluster.rng.pick(&self.clients).member.target();
                self.inject_random_fault(victim);
            }
            Transactions::LateWrite => self.delay_coordinator(at, Writer::is_registering, false)?,
            Transactions::LateMarker => self.delay_coordinator(at, Writer::is_ending, true)?,
            Transactions::LostRegistration => self.lose_registration()?,
            Transactions::InterruptedMarkers => self.interrupt_markers()?,
            Transactions::TruncatedMarker => self.truncate_marker(at)?,
            Transactions::PurgedMarker => self.miss_markers(at)?,
            Transactions::Cleaning => self.read_again()?,
            Transactions::PendingOffsets => {
                if self.await_writer(Writer::is_ending)?.is_some()
                    && let Some(node) = self.leader(OFFSETS)
                {
                    self.restart(node, "crash with pending offsets");
                }
            }
            Transactions::Repair => self.damage(at)?,
        }
        Ok(())
    }

    /// Sometimes a writer's metadata is old, and names another replica as its coordinator.
    pub(super) fn misrouted(&mut self, at: PartitionId) -> Option<NodeId> {
        if at.topic != STATE_ID || !self.cluster.is_lost(4) {
            return None;
        }
        let replicas = self.cluster.record(at)?.replicas;
        let unaware = replicas.iter().find(|node| self.cluster.isolated.contains(node));
        Some(*unaware.unwrap_or(self.cluster.jitter.pick(&replicas))).filter(|node| self.cluster.is_up(*node))
    }

    pub(super) fn run_between(&mut self, least_ms: u64, most_ms: u64) -> Result<(), Violation> {
        let end = self.cluster.now + self.cluster.rng.between(least_ms, most_ms) * MS;
        while self.cluster.now < end {
            self.step()?;
        }
        Ok(())
    }

    fn await_moment<T>(&mut self, find: impl Fn(&Self) -> Option<T>) -> Result<Option<T>, Violation> {
        let deadline = self.cluster.now + PATIENCE_NS;
        while find(self).is_none() && self.cluster.now < deadline {
            self.step_for(MS / 2)?;
        }
        Ok(find(self))
    }

    /// Waits until a writer is about to send such a request, and returns the node of its coordinator.
    fn await_writer(&mut self, is_wanted: fn(&Writer) -> bool) -> Result<Option<NodeId>, Violation> {
        self.await_moment(|run| {
            run.clients.iter().find_map(|client| match &client.member {
                Member::Writer(own) if is_wanted(own) && !client.is_waiting => run.leader(own.coordinator()),
                _ => None,
            })
        })
    }

    fn restart(&mut self, node: NodeId, fault: &'static str) {
        self.cluster.count(fault);
        let kind = *self.cluster.rng.pick(&[Crash::Kill, Crash::Power]);
        self.cluster.crash(node, kind);
        self.cluster.start(node);
    }

    fn heal_links(&mut self) {
        self.cluster.network.heal(self.cluster.now);
        self.cluster.isolated.clear();
    }

    pub(super) fn administer(&mut self, request: Request<BufSlice>, fresh: TopicId) {
        self.cluster
            .control
            .administer(self.cluster.now_at(NodeId(0)), request, fresh);
        self.cluster.flush_controller();
    }

    fn elect_preferred(&mut self, topic: &str) {
        let request = ElectRequest {
            kind: ElectionKind::Preferred,
            topic: topic.to_owned(),
            partitions: Vec::new(),
        };
        self.administer(Request::Elect(request), TopicId::default());
    }

    /// Delays what a coordinator sends to a leader. Its successor sends the markers again.
    fn delay_coordinator(
        &mut self,
        at: PartitionId,
        moment: fn(&Writer) -> bool,
        is_replaced: bool,
    ) -> Result<(), Violation> {
        let Some((coordinator, leader)) = self.await_writer(moment)?.zip(self.leader(at)) else {
            return Ok(());
        };
        self.cluster.count("delayed coordinator");
        let delay = self.cluster.rng.between(5, 1_500) * MS;
        self.cluster.network.slow(coordinator, leader, delay);
        self.run_between(10, 60)?;
        self.heal_links();
        if is_replaced && self.await_writer(Writer::is_registering)?.is_some() {
            self.restart(coordinator, "coordinator crashed");
        }
        Ok(())
    }

    /// The coordinator still responds, but stores nothing more.
    fn lose_registration(&mut self) -> Result<(), Violation> {
        let Some(node) = self.await_writer(Writer::is_registering)? else {
            return Ok(());
        };
        let mut records = (0..STATE_PARTITIONS).filter_map(|index| {
            self.cluster.record(PartitionId {
                topic: STATE_ID,
                index,
            })
        });
        if records
            .any(|it| it.leader == Some(node) && it.replicas[0] != node && it.isr.contains(&it.replicas[0]))
        {
            self.cluster.count("coordinator deposed");
            self.cluster.isolated.insert(node);
            self.elect_preferred(TRANSACTIONS_TOPIC);
            self.run_between(500, 1_500)?;
            self.heal_links();
            return Ok(());
        }
        self.stall_journal(node);
        self.run_between(20, 200)?;
        self.restart(node, "crash before a registration");
        Ok(())
    }

    fn stall_journal(&mut self, node: NodeId) {
        let stall = Fault::new(FaultKind::Stall(300 * MS), When::From(0));
        self.cluster.inject_journal_fault(node, stall.at_most(1));
    }

    fn interrupt_markers(&mut self) -> Result<(), Violation> {
        match self.cluster.rng.below(3) {
            0 => self.replace_scratch(),
            kind => {
                self.cluster.count("partition moved");
                let topic = if kind == 1 { ledger::TOPIC } else { TRANSACTIONS_TOPIC };
                self.cluster.move_partition_of(topic.to_owned(), 3);
            }
        }
        if let Some(node) = self.await_writer(Writer::is_ending)? {
            self.run_between(0, 50)?;
            self.restart(node, "crash among markers");
        }
        Ok(())
    }

    /// Deletes the topic if it exists, and otherwise creates it.
    pub(super) fn replace_scratch(&mut self) {
        let name = SCRATCH.to_owned();
        let request = match self.cluster.topics().iter().find(|topic| topic.name == name) {
            Some(topic) => {
                self.cluster.count("topic deleted");
                Request::DeleteTopic(DeleteTopic { name, id: topic.id })
            }
            None => Request::CreateTopic(CreateTopic {
                partitions: 1,
                settings: Vec::new(),
                ..creation(&name, 3)
            }),
        };
        let fresh = TopicId((u128::MAX - u128::from(self.cluster.now)).to_be_bytes());
        self.administer(request, fresh);
    }

    /// Nothing more leaves the leader, but markers still reach it.
    fn truncate_marker(&mut self, at: PartitionId) -> Result<(), Violation> {
        let Some(node) = self.await_writer(Writer::is_ending)?.and(self.leader(at)) else {
            return Ok(());
        };
        for other in self.cluster.nodes() {
            self.cluster.network.fail_link(node, other);
        }
        self.cluster.isolated.insert(node);
        self.run_between(1_200, 1_800)?;
        let store = self.cluster.process(node).map(|process| process.store(at));
        if store
            .zip(store.and_then(|store| store.view(at)))
            .is_some_and(|(store, view)| {
                store.readable_offset(at, view.high_watermark) > store.stable_offset(at, view.high_watermark)
            })
        {
            self.cluster.count("readers past an uncommitted marker");
        }
        self.heal_links();
        self.run_between(200, 600)?;
        self.elect_preferred(ledger::TOPIC);
        Ok(())
    }

    fn miss_markers(&mut self, at: PartitionId) -> Result<(), Violation> {
        let Some(record) = self.await_writer(Writer::is_ending)?.and(self.cluster.record(at)) else {
            return Ok(());
        };
        self.cluster.count("long absence");
        self.cluster.crash(record.replicas[0], Crash::Kill);
        self.run_between(1_500, 4_000)?;
        self.cluster.start(record.replicas[0]);
        self.run_between(500, 1_000)?;
        self.read_again()
    }

    /// Has the preferred replicas lead, and reads their logs from the start.
    fn read_again(&mut self) -> Result<(), Violation> {
        self.cluster.count("ledger read again");
        self.elect_preferred(ledger::TOPIC);
        self.run_between(50, 100)?;
        let is_reader = |client: &&Client| matches!(client.member, Member::Reader(_));
        if self.clients.iter().filter(is_reader).count() == MAX_READERS {
            for _ in 0..ledger::PARTITIONS {
                let last = self.clients.iter().rposition(|it| is_reader(&it));
                let last = last.expect("there are more readers than partitions");
                self.disconnect(last, 0);
                self.clients.remove(last);
            }
        }
        self.clients
            .extend(Reader::all().map(Member::Reader).map(Client::new));
        Ok(())
    }

    fn damage(&mut self, at: PartitionId) -> Result<(), Violation> {
        let read = self.clients.iter().find_map(|client| match &client.member {
            Member::Reader(own) if own.target() == at => Some(own.offset()),
            _ => None,
        });
        if let Some((node, committed)) = self.cluster.rotting.zip(read) {
            self.cluster.rot_sealed_below(node, at, committed);
        }
        self.read_again()
    }
}
