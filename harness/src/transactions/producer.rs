//! A transactional producer with one request in flight.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, UNIX_EPOCH};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest};

use super::router::{Error, Router, Target, check, first};
use crate::batch::{self, at};
use crate::kafka::{produce_request, text, topic_name};

pub(super) const TRANSACTIONAL: i16 = 0x10;

/// Kafka's `transaction.version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    /// The producer adds its partitions, and keeps its epoch.
    V1,
    /// KIP-890 part 2: Produce adds the partition, and each transaction has a new epoch.
    V2,
}

/// A transactional producer. Call [`Producer::init`] first, and whenever [`Producer::needs_epoch`].
#[derive(Debug)]
pub struct Producer {
    /// Its connections.
    pub router: Router,
    /// The `acks` of its Produce requests.
    pub acks: i16,
    transactional_id: String,
    protocol: Protocol,
    id: i64,
    epoch: i16,
    sequences: HashMap<Target, i32>,
    added: HashSet<Target>,
    /// There is no epoch yet, or a transaction has not ended.
    is_unsettled: bool,
    /// A stray InitProducerId can fence this producer at any time.
    has_stray_init: bool,
    /// A stray request may have changed the coordinator's state between two attempts of the last EndTxn.
    is_end_ambiguous: bool,
}

impl Producer {
    /// Sends nothing yet.
    #[must_use]
    pub fn new(router: Router, transactional_id: &str, protocol: Protocol) -> Producer {
        Producer {
            router,
            acks: -1,
            transactional_id: transactional_id.to_owned(),
            protocol,
            id: -1,
            epoch: -1,
            sequences: HashMap::new(),
            added: HashSet::new(),
            is_unsettled: true,
            has_stray_init: false,
            is_end_ambiguous: false,
        }
    }

    /// The producer id.
    #[must_use]
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Whether the next transaction could otherwise be mixed up with the last one.
    #[must_use]
    pub fn needs_epoch(&self) -> bool {
        self.is_unsettled || self.has_stray_in_epoch()
    }

    /// Under the older protocol, such a request can join or end a later transaction.
    fn has_stray_in_epoch(&self) -> bool {
        self.protocol == Protocol::V1 && self.router.strays > 0
    }

    /// Starts a new epoch, which aborts an open transaction.
    ///
    /// # Errors
    /// When InitProducerId fails.
    pub fn init(&mut self, timeout: Duration) -> Result<(), Error> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(&self.transactional_id).into()))
            .with_transaction_timeout_ms(timeout.as_millis().try_into().unwrap_or(i32::MAX));
        (self.is_unsettled, self.router.strays) = (true, 0);
        let result = self.router.call(&self.coordinator(), 4, &request, |response| {
            check(response.error_code).map(|()| (response.producer_id.0, response.producer_epoch))
        });
        self.has_stray_init |= std::mem::take(&mut self.router.strays) > 0;
        (self.id, self.epoch) = result?;
        self.sequences.clear();
        self.settle();
        Ok(())
    }

    /// Adds partitions to the transaction in one request.
    ///
    /// # Errors
    /// With the error of the first partition.
    pub fn add_partitions(&mut self, topics: &[(&str, Vec<i32>)]) -> Result<(), Error> {
        let topics = topics.iter().map(|(name, partitions)| {
            AddPartitionsToTxnTopic::default()
                .with_name(topic_name(name))
                .with_partitions(partitions.clone())
        });
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(text(&self.transactional_id).into())
            .with_v3_and_below_producer_id(self.id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(topics.collect());
        self.is_unsettled = true;
        self.router.call(&self.coordinator(), 3, &request, |response| {
            let topic = first(response.results_by_topic_v3_and_below)?;
            check(first(topic.results_by_partition)?.partition_error_code)
        })
    }

    /// Writes one record, and returns its offset. The first one begins a transaction.
    ///
    /// # Errors
    /// When the record is not acknowledged. The transaction must not be committed then.
    pub fn send(&mut self, topic: &str, partition: u32, value: &str) -> Result<i64, Error> {
        let (leader, index) = (
            Target::Leader(topic.to_owned(), partition),
            partition.cast_signed(),
        );
        self.is_unsettled = true;
        if self.protocol == Protocol::V1 && !self.added.contains(&leader) {
            self.add_partitions(&[(topic, vec![index])])?;
            self.added.insert(leader.clone());
        }
        let sequence = self.sequences.get(&leader).copied().unwrap_or(0);
        let request = produce_request(topic, index, &self.batch(sequence, value))
            .with_acks(self.acks)
            .with_transactional_id(Some(text(&self.transactional_id).into()));
        let version = if self.protocol == Protocol::V1 { 11 } else { 12 };
        let offset = self.router.call(&leader, version, &request, |response| {
            let partition = first(first(response.responses)?.partition_responses)?;
            check(partition.error_code).map(|()| partition.base_offset)
        })?;
        self.sequences.insert(leader, sequence + 1);
        Ok(offset)
    }

    /// Commits the transaction.
    ///
    /// # Errors
    /// When EndTxn fails. The outcome is unknown unless [`Producer::reports_abort`].
    pub fn commit(&mut self) -> Result<(), Error> {
        self.end(true)
    }

    /// Aborts the transaction.
    ///
    /// # Errors
    /// When EndTxn fails.
    pub fn abort(&mut self) -> Result<(), Error> {
        self.end(false)
    }

    /// Whether this error of the last commit says that it did not happen. No other client may use the transactional id.
    #[must_use]
    pub fn reports_abort(&self, error: &Error) -> bool {
        use ResponseError::{InvalidProducerEpoch, InvalidTxnState, ProducerFenced, TransactionAbortable};
        match error {
            Error::Broker(TransactionAbortable) => true,
            Error::Broker(InvalidProducerEpoch | InvalidTxnState | ProducerFenced) => !self.is_end_ambiguous,
            _ => false,
        }
    }

    fn end(&mut self, is_commit: bool) -> Result<(), Error> {
        let request = EndTxnRequest::default()
            .with_transactional_id(text(&self.transactional_id).into())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(is_commit);
        self.is_end_ambiguous = self.has_stray_init || self.has_stray_in_epoch();
        let version = if self.protocol == Protocol::V1 { 3 } else { 5 };
        let next = self
            .router
            .call(&self.coordinator(), version, &request, |response| {
                check(response.error_code).map(|()| (response.producer_id.0, response.producer_epoch))
            })?;
        if self.protocol == Protocol::V2 {
            (self.id, self.epoch) = next;
            self.sequences.clear();
        }
        self.settle();
        Ok(())
    }

    fn settle(&mut self) {
        self.added.clear();
        self.is_unsettled = false;
    }

    fn coordinator(&self) -> Target {
        Target::Coordinator(self.transactional_id.clone())
    }

    fn batch(&self, sequence: i32, value: &str) -> Vec<u8> {
        let (id, epoch) = (self.id, self.epoch);
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        let mut bytes = batch::build(&[value.as_bytes()], now, batch::Producer { id, epoch, sequence });
        batch::put(&mut bytes, at::ATTRIBUTES, &TRANSACTIONAL.to_be_bytes());
        batch::seal(&mut bytes);
        bytes
    }
}
