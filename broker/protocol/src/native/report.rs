//! PartitionReport: a broker's epochs and recent events of one partition, as JSON in the frame's tail.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{PartitionId, TopicId};

use super::envelope::wrap_as;
use super::{Api, FLAG_RESPONSE};
use crate::timeline::Report;

pub fn request(partition: PartitionId) -> Vec<BufSlice> {
    let tail = [&partition.topic.0[..], &partition.index.to_le_bytes()].concat();
    wrap_as(Api::PartitionReport, 0, 0, vec![BufSlice::copy_of(&tail)])
}

pub fn requested_partition(tail: &[u8]) -> Option<PartitionId> {
    let (topic, index) = tail.split_first_chunk()?;
    Some(PartitionId {
        topic: TopicId(*topic),
        index: u32::from_le_bytes(index.try_into().ok()?),
    })
}

pub fn response(correlation: u64, report: &Report) -> Vec<BufSlice> {
    let json = serde_json::to_vec(report).expect("a report has only numbers, strings and lists");
    wrap_as(
        Api::PartitionReport,
        FLAG_RESPONSE,
        correlation,
        vec![BufSlice::copy_of(&json)],
    )
}
