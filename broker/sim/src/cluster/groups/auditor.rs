//! A consumer of the offsets topic, which checks that no refused TxnOffsetCommit is in it.
//!
//! OffsetFetch would not show one, because it is aborted or overwritten. Each attempt has its own commit metadata.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ringfence_engine::formats::batch;
use ringfence_protocol::topic_name::OFFSETS_TOPIC;

use super::members::{Next, decode, encode};
use crate::Violation;
use crate::kafka::topic_name;

const PREFIX: &str = "try-";
const LABEL_BYTES: usize = PREFIX.len() + 6;

pub(super) fn commit_label(writer: u8, attempt: u16) -> String {
    format!("{PREFIX}{writer:02x}{attempt:04x}")
}

/// The attempts by their labels. One may be read before its response arrives.
#[derive(Debug, Default)]
pub(super) struct Commits {
    refused: BTreeMap<String, i16>,
    stored: BTreeSet<String>,
}

impl Commits {
    pub(super) fn on_refused(&mut self, label: &str, code: i16) -> Result<(), Violation> {
        self.refused.insert(label.to_owned(), code);
        self.check(label)
    }

    fn on_stored(&mut self, label: &str) -> Result<(), Violation> {
        self.stored.insert(label.to_owned());
        self.check(label)
    }

    fn check(&self, label: &str) -> Result<(), Violation> {
        match self.refused.get(label).filter(|_| self.stored.contains(label)) {
            Some(code) => Err(Violation(format!(
                "a refused write is stored: offset commit {label} got error {code}"
            ))),
            None => Ok(()),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Auditor {
    offset: u64,
}

impl Auditor {
    pub(super) fn request(&self) -> Vec<u8> {
        let partition = FetchPartition::default()
            .with_fetch_offset(self.offset.cast_signed())
            .with_partition_max_bytes(64 << 10);
        let topic = FetchTopic::default()
            .with_topic(topic_name(OFFSETS_TOPIC))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_max_wait_ms(200)
            .with_min_bytes(4 << 10);
        encode(11, &request.with_topics(vec![topic]))
    }

    pub(super) fn receive(&mut self, frame: &[u8], commits: &mut Commits) -> Result<Next, Violation> {
        let response = decode::<FetchRequest>(11, frame)?;
        let part = &response.responses[0].partitions[0];
        if part.error_code != 0 {
            return Ok(Next::FindCoordinator);
        }
        for found in batch::batches(part.records.as_deref().unwrap_or_default()) {
            let (header, bytes) = found.map_err(|error| Violation(format!("a malformed batch: {error}")))?;
            for label in bytes
                .windows(LABEL_BYTES)
                .filter(|it| it.starts_with(PREFIX.as_bytes()))
            {
                commits.on_stored(&String::from_utf8_lossy(label))?;
            }
            self.offset = header.next_offset().0;
        }
        Ok(Next::Served)
    }
}
