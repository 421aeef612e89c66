//! A client that creates groups or transactional ids until the coordinator's memory budget refuses them.
//!
//! The budget must hold across failovers, and what was created must stay usable.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{InitProducerIdRequest, OffsetCommitRequest};
use ringfence_core::coordinator::topic::index_of;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::group_error::GroupError;

use super::members::{Member, Next, TOPIC, decode, encode, retry};
use super::writer::{STATE_ID, STATE_PARTITIONS};
use super::{Client, GroupRun, OFFSETS};
use crate::Violation;
use crate::kafka::{text, topic_name};

const ID_BYTES: usize = 1_400;
/// More do not fit into the budgets of [`super::SETTINGS`].
const MAX_CREATED: usize = 24;

#[derive(Debug, Clone, Copy)]
pub(super) enum Hoard {
    Groups,
    TransactionalIds,
}

#[derive(Debug)]
pub(super) struct Hoarder {
    hoard: Hoard,
    /// Its ids belong to the first of so many partitions.
    partitions: u32,
    created: usize,
    /// The number of the id in the last request.
    requested: usize,
    refusals: usize,
}

impl Hoarder {
    pub(super) fn target(&self) -> PartitionId {
        match self.hoard {
            Hoard::Groups => OFFSETS,
            Hoard::TransactionalIds => PartitionId {
                topic: STATE_ID,
                index: 0,
            },
        }
    }

    pub(super) fn request(&mut self, rng: &mut Rng) -> Vec<u8> {
        self.requested = if rng.odds(1, 3) { rng.index(self.created + 1) } else { self.created };
        let mut ids = ('a'..='z').map(|last| format!("{:x<ID_BYTES$}{last}", self.requested));
        let id = ids.find(|id| index_of(id, self.partitions) == 0);
        let id = text(&id.expect("there are fewer partitions than letters"));
        match self.hoard {
            Hoard::Groups => {
                let topic = OffsetCommitRequestTopic::default()
                    .with_name(topic_name(TOPIC))
                    .with_partitions(vec![OffsetCommitRequestPartition::default()]);
                let request = OffsetCommitRequest::default().with_group_id(id.into());
                encode(8, &request.with_topics(vec![topic]))
            }
            Hoard::TransactionalIds => {
                let request = InitProducerIdRequest::default().with_transactional_id(Some(id.into()));
                encode(1, &request.with_transaction_timeout_ms(1_000))
            }
        }
    }

    pub(super) fn receive(&mut self, frame: &[u8]) -> Result<Next, Violation> {
        let (error, refusal) = match self.hoard {
            Hoard::Groups => (
                decode::<OffsetCommitRequest>(8, frame)?.topics[0].partitions[0].error_code,
                GroupError::COMMIT_TOO_LARGE,
            ),
            Hoard::TransactionalIds => (
                decode::<InitProducerIdRequest>(1, frame)?.error_code,
                GroupError::INVALID_REQUEST,
            ),
        };
        let is_new = self.requested == self.created;
        match error {
            0 => self.created += usize::from(is_new),
            _ if error == refusal.code && is_new && self.created > 0 => self.refusals += 1,
            _ => return retry(error),
        }
        if self.created <= MAX_CREATED {
            Ok(Next::Served)
        } else {
            Err(Violation(format!("the memory budget does not stop {self:?}")))
        }
    }
}

impl GroupRun<'_> {
    /// Ends one run in four.
    pub(super) fn fill_budget(&mut self, hoard: Hoard) -> Result<(), Violation> {
        if self.cluster.plan.seed % 4 != 1 {
            return Ok(());
        }
        self.cluster.count("memory budget filled");
        let hoarder = Hoarder {
            hoard,
            partitions: self.cluster.plan.offsets_partitions().max(STATE_PARTITIONS),
            created: 0,
            requested: 0,
            refusals: 0,
        };
        let target = hoarder.target();
        (0..self.clients.len()).for_each(|number| self.disconnect(number, 0));
        self.clients = vec![Client::new(Member::Hoarder(hoarder))];
        self.await_refusals(3)?;
        if let Some(node) = self.leader(target) {
            self.cluster.crash(node, Crash::Power);
            self.cluster.start(node);
        }
        self.await_refusals(12)
    }

    fn await_refusals(&mut self, count: usize) -> Result<(), Violation> {
        self.run_until(
            "reach the memory budget",
            |member| matches!(member, Member::Hoarder(own) if own.refusals >= count),
        )
    }
}
