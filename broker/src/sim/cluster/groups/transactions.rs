//! The beginning and the end of a run with transactions.

use super::ledger::{self, Reader};
use super::members::Member;
use super::writer::{STATE_ID, STATE_PARTITIONS, Writer};
use super::{Client, GroupRun};
use crate::core::coordinator::topic::creation;
use crate::protocol::native::{CreateTopic, Setting};
use crate::settings::TRANSACTIONS_TOPIC;
use crate::sim::Violation;
use crate::sim::cluster::CONVERGENCE_NS;

/// Every other seed compacts the ledger, and purges its markers at once.
const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "100"),
    ("min.cleanable.dirty.ratio", "0.01"),
];

impl GroupRun<'_> {
    pub(super) fn begin_transactions(&mut self) -> Result<(), Violation> {
        let state = CreateTopic {
            partitions: STATE_PARTITIONS,
            ..creation(TRANSACTIONS_TOPIC, 3)
        };
        self.create_topic(state, STATE_ID)?;
        let compacted = COMPACTED.into_iter().filter(|_| self.cluster.plan.seed % 4 >= 2);
        let settings = compacted.chain([("retention.ms", "-1"), ("segment.bytes", "4096")]);
        let settings = settings.map(|(key, value)| Setting {
            key: key.to_owned(),
            value: value.to_owned(),
        });
        let topic = CreateTopic {
            name: ledger::TOPIC.to_owned(),
            partitions: ledger::PARTITIONS,
            settings: settings.collect(),
            ..creation(ledger::TOPIC, 3)
        };
        self.create_topic(topic, ledger::TOPIC_ID)?;
        let members = Writer::all()
            .map(Member::Writer)
            .chain(Reader::all().map(Member::Reader));
        self.clients = members.map(Client::new).collect();
        Ok(())
    }

    /// Lets the writers finish. The readers, and new ones, must then reach the high watermark with every commit.
    pub(super) fn finish_transactions(&mut self) -> Result<(), Violation> {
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

    fn run_until(&mut self, what: &str, is_done: impl Fn(&Member) -> bool) -> Result<(), Violation> {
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
