//! Writes records outside transactions to one partition, so that the share group has work while those stall.

use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ApiVersionsRequest, ProduceRequest};
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::PartitionId;

use super::deliveries::Deliveries;
use crate::Violation;
use crate::cluster::EPOCH_MS;
use crate::cluster::groups::ledger::{TOPIC, TOPIC_ID};
use crate::cluster::groups::members::{Next, decode, encode};
use crate::kafka::topic_name;

#[derive(Debug, Default)]
pub(in crate::cluster::groups) struct Feeder {
    index: u32,
    /// Each record has a key of its own, so compaction keeps it.
    keys: u64,
    in_flight: i64,
    pub(super) is_done: bool,
}

impl Feeder {
    /// No transaction has this value.
    pub(in crate::cluster::groups) const VALUE: &[u8] = b"job";

    pub(super) fn new(index: u32) -> Feeder {
        Feeder {
            index,
            ..Feeder::default()
        }
    }

    pub(in crate::cluster::groups) fn target(&self) -> PartitionId {
        PartitionId {
            topic: TOPIC_ID,
            index: self.index,
        }
    }

    pub(in crate::cluster::groups) fn request(&mut self, rng: &mut Rng, seen: &Deliveries) -> Vec<u8> {
        self.is_done = seen.is_draining;
        if self.is_done {
            return encode(0, &ApiVersionsRequest::default());
        }
        self.in_flight = rng.between(1, 8).cast_signed();
        let mut batch = BatchBuilder::new();
        for _ in 0..self.in_flight {
            self.keys += 1;
            let record = NewRecord {
                timestamp: EPOCH_MS,
                key: Some(&self.keys.to_be_bytes()),
                value: Some(Feeder::VALUE),
                headers: &[],
            };
            batch.push(record).expect("the batch is small");
        }
        let part = PartitionProduceData::default()
            .with_index(self.index.cast_signed())
            .with_records(batch.finish().map(Into::into));
        let topic = TopicProduceData::default()
            .with_name(topic_name(TOPIC))
            .with_partition_data(vec![part]);
        encode(
            9,
            &ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(1_000)
                .with_topic_data(vec![topic]),
        )
    }

    pub(in crate::cluster::groups) fn receive(
        &mut self,
        frame: &[u8],
        seen: &mut Deliveries,
    ) -> Result<Next, Violation> {
        if self.is_done {
            return Ok(Next::Served);
        }
        let part = &decode::<ProduceRequest>(9, frame)?.responses[0].partition_responses[0];
        if part.error_code != 0 {
            return Ok(Next::FindCoordinator);
        }
        seen.fed
            .extend((0..self.in_flight).map(|delta| (self.index, part.base_offset + delta)));
        Ok(Next::Served)
    }
}
