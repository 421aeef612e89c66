//! A `read_committed` consumer. Like Java's, it trusts the broker to stop at the last stable offset.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;

use kafka_protocol::messages::fetch_response::PartitionData;

use super::producer::TRANSACTIONAL;
use super::router::{Error, Router, Target, check, first};
use crate::batch::{self, at, i32_at, i64_at};
use crate::kafka::{EARLIEST, FETCH_VERSION, LATEST, fetch_request, list_offsets_request, text};

const CONTROL: i16 = 0x20;
/// The low byte of a marker's type, after five one-byte fields of its record and three bytes of its key.
const MARKER_TYPE: usize = at::RECORDS + 8;
const MAX_WAIT_MS: i32 = 10;

/// Reads the committed records of one topic.
#[derive(Debug)]
pub struct Consumer {
    router: Router,
    topic: String,
    rack: String,
    /// The follower to which a leader has sent this consumer, by partition. As in Java, only an error ends that.
    preferred: HashMap<u32, i32>,
}

impl Consumer {
    /// Sends nothing yet.
    #[must_use]
    pub fn new(router: Router, topic: &str) -> Consumer {
        Consumer {
            router,
            topic: topic.to_owned(),
            rack: String::new(),
            preferred: HashMap::new(),
        }
    }

    /// Sets `client.rack`. Its router must not retry, because the leader is asked only after an error.
    pub(super) fn set_rack(&mut self, rack: &str) {
        debug_assert!(self.router.retry_for.is_zero());
        rack.clone_into(&mut self.rack);
    }

    /// From the log start offset to the high watermark.
    ///
    /// # Errors
    /// When ListOffsets fails.
    pub fn offsets(&mut self, partition: u32) -> Result<Range<i64>, Error> {
        Ok(self.list_offset(partition, EARLIEST, 0)?..self.list_offset(partition, LATEST, 0)?)
    }

    /// The last stable offset.
    ///
    /// # Errors
    /// When ListOffsets fails.
    pub fn stable_offset(&mut self, partition: u32) -> Result<i64, Error> {
        self.list_offset(partition, LATEST, 1)
    }

    fn list_offset(&mut self, partition: u32, timestamp: i64, isolation: i8) -> Result<i64, Error> {
        let request = list_offsets_request(&self.topic, partition.cast_signed(), timestamp)
            .with_isolation_level(isolation);
        self.router
            .call(&self.leader(partition), 7, &request, |response| {
                let found = first(first(response.topics)?.partitions)?;
                check(found.error_code).map(|()| found.offset)
            })
    }

    /// Fetches once, advances `position`, and returns offsets and values. A corrupt batch yields one empty value.
    ///
    /// # Errors
    /// When Fetch fails.
    pub fn poll(&mut self, partition: u32, position: &mut i64) -> Result<Vec<(i64, String)>, Error> {
        let request = fetch_request(&self.topic, &[(partition.cast_signed(), *position)])
            .with_isolation_level(1)
            .with_min_bytes(1)
            .with_max_wait_ms(MAX_WAIT_MS)
            .with_rack_id(text(&self.rack));
        let follower = self.preferred.remove(&partition);
        let target = follower.map_or_else(|| self.leader(partition), Target::Broker);
        let data = self.router.call(&target, FETCH_VERSION, &request, |response| {
            check(response.error_code)?;
            let data = first(first(response.responses)?.partitions)?;
            check(data.error_code).map(|()| data)
        })?;
        let named = Some(data.preferred_read_replica.0).filter(|node| *node >= 0);
        self.preferred
            .extend(named.or(follower).map(|node| (partition, node)));
        Ok(committed(&data, position))
    }

    fn leader(&self, partition: u32) -> Target {
        Target::Leader(self.topic.clone(), partition)
    }
}

fn committed(data: &PartitionData, position: &mut i64) -> Vec<(i64, String)> {
    let listed = data.aborted_transactions.iter().flatten();
    let mut ahead = BTreeSet::from_iter(listed.map(|it| (it.first_offset, it.producer_id.0)));
    let (mut aborting, mut records) = (HashSet::new(), Vec::new());
    for bytes in batches(data.records.as_deref().unwrap_or_default()) {
        let last = i64_at(bytes, at::BASE_OFFSET) + i64::from(i32_at(bytes, at::LAST_OFFSET_DELTA));
        while ahead.first().is_some_and(|(offset, _)| *offset <= last) {
            aborting.extend(ahead.pop_first().map(|(_, producer)| producer));
        }
        let (producer, flags) = (
            i64_at(bytes, at::PRODUCER_ID),
            i16::from(bytes[at::ATTRIBUTES + 1]),
        );
        if !batch::are_whole(bytes) {
            records.push((last, String::new()));
        } else if flags & CONTROL != 0 {
            if bytes.get(MARKER_TYPE) == Some(&0) {
                aborting.remove(&producer);
            }
        } else if flags & TRANSACTIONAL == 0 || !aborting.contains(&producer) {
            for record in batch::records(bytes)
                .into_iter()
                .filter(|it| it.offset >= *position)
            {
                let value = record.value.unwrap_or_default();
                records.push((record.offset, String::from_utf8_lossy(&value).into_owned()));
            }
        }
        *position = last + 1;
    }
    records
}

/// A response may end with a part of a batch.
fn batches(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = usize::try_from(i32_at(bytes.get(..at::RECORDS)?, at::LENGTH)).ok()?;
        bytes
            .split_off(..at::LEADER_EPOCH + length)
            .filter(|batch| batch.len() >= at::RECORDS)
    })
}
