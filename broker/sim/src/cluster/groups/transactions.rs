//! The course of a run with transactions.

use ringfence_core::coordinator::topic::creation;
use ringfence_protocol::native::{CreateTopic, Setting};
use ringfence_protocol::topic_name::TRANSACTIONS_TOPIC;

use super::auditor::Auditor;
use super::ledger::{self, Reader};
use super::members::Member;
use super::writer::{STATE_ID, STATE_PARTITIONS, Writer};
use super::{Client, GroupRun, Transactions};
use crate::Violation;
use crate::cluster::{CONVERGENCE_NS, store, tiering};

/// A pass of the cleaner then ends after a few transactions, and inside some.
pub(in crate::cluster) const SMALL_CLEANER_BYTES: usize = 2_048;

/// Markers are purged at once.
const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "100"),
    ("min.cleanable.dirty.ratio", "0.01"),
];

/// With every other seed, the epochs run out during the run.
pub(in crate::cluster) fn first_producer_epoch(seed: u64) -> i16 {
    match seed % 2 {
        0 => 0,
        _ => i16::MAX - 2 - (seed % 31) as i16,
    }
}

impl GroupRun<'_> {
    pub(super) fn run_transactions(&mut self, scenario: Transactions) -> Result<(), Violation> {
        self.owners.ledger.has_rot = self.cluster.rotting.is_some();
        self.begin_transactions(scenario)?;
        for _ in 0..self.cluster.plan.faults {
            self.cluster.rng.next_fault();
            self.run_between(50, 600)?;
            store::act(self)?;
            self.inject(scenario)?;
        }
        self.cluster.heal();
        self.await_first_commit()?;
        self.finish_transactions()
    }

    /// Faults in quick succession may abort every transaction. The healed cluster must then commit one.
    pub(super) fn await_first_commit(&mut self) -> Result<(), Violation> {
        let deadline = self.cluster.now + CONVERGENCE_NS;
        while self.cluster.summary.acknowledged == 0 {
            if self.cluster.now > deadline {
                return Err(Violation(
                    "in the healed cluster, no transaction commits".to_owned(),
                ));
            }
            self.step()?;
        }
        Ok(())
    }

    pub(super) fn begin_transactions(&mut self, scenario: Transactions) -> Result<(), Violation> {
        let state = CreateTopic {
            partitions: STATE_PARTITIONS,
            ..creation(TRANSACTIONS_TOPIC, 3)
        };
        self.create_topic(state, STATE_ID)?;
        let compacts = self.cluster.plan.seed % 4 >= 2
            || matches!(scenario, Transactions::PurgedMarker | Transactions::Cleaning);
        let compacted = COMPACTED
            .into_iter()
            .filter(|_| compacts && !self.cluster.plan.is_tiered());
        let settings = compacted
            .chain([("retention.ms", "-1"), ("segment.bytes", "4096")])
            .chain(tiering::topic_settings(
                self.cluster.plan,
                ("local.retention.ms", "1000"),
            ));
        let settings = settings.map(|(key, value)| Setting {
            key: key.to_owned(),
            value: value.to_owned(),
        });
        // A lone replica lets readers pass a marker before it is synced.
        let is_alone = self.cluster.plan.seed % 8 == 7
            && matches!(
                scenario,
                Transactions::Failovers | Transactions::LateWrite | Transactions::LateMarker
            );
        let topic = CreateTopic {
            name: ledger::TOPIC.to_owned(),
            partitions: ledger::PARTITIONS,
            settings: settings.collect(),
            ..creation(ledger::TOPIC, if is_alone { 1 } else { 3 })
        };
        self.create_topic(topic, ledger::TOPIC_ID)?;
        let members = Writer::all(scenario)
            .map(Member::Writer)
            .chain([Member::Auditor(Auditor::default())])
            .chain(Reader::all().map(Member::Reader));
        self.clients = members.map(Client::new).collect();
        Ok(())
    }

    /// Lets the writers finish. The readers, and new ones, must then reach the high watermark with every commit.
    fn finish_transactions(&mut self) -> Result<(), Violation> {
        self.owners.ledger.is_closing = true;
        self.run_until(
            "finish",
            |member| !matches!(member, Member::Writer(own) if !own.is_done),
        )?;
        self.clients
            .extend(Reader::all().map(Member::Reader).map(Client::new));
        for number in 0..self.clients.len() {
            self.disconnect(number, 0);
            if let Member::Reader(reader) = &mut self.clients[number].member {
                reader.is_at_end = false;
            }
        }
        self.run_until(
            "get past a hanging transaction",
            |member| !matches!(member, Member::Reader(own) if !own.is_at_end),
        )?;
        self.clients.iter().try_for_each(|client| match &client.member {
            Member::Reader(reader) => reader.check_complete(&self.owners.ledger),
            _ => Ok(()),
        })
    }

    pub(super) fn run_until(
        &mut self,
        what: &str,
        is_done: impl Fn(&Member) -> bool,
    ) -> Result<(), Violation> {
        let deadline = self.cluster.now + CONVERGENCE_NS;
        while let Some(stuck) = self.clients.iter().find(|client| !is_done(&client.member)) {
            if self.cluster.now > deadline {
                return Err(Violation(format!(
                    "in the healed cluster, a client of {} does not {what}",
                    stuck.member.target()
                )));
            }
            self.step()?;
        }
        Ok(())
    }
}
