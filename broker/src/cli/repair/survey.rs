//! Collects what can be known about the transactions that cross lost ranges.

use std::collections::BTreeMap;
use std::ops::Range;

use ringfence_client::groups::{GroupClient, StoredPartition};
use ringfence_client::{Client, Topic, name_topic};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::kafka::transactions::ListTransactionsRequest;
use ringfence_protocol::native::{Inspection, Loss};

use super::crossing::{Crossing, Surroundings};
use super::scan::Scan;
use crate::cli::groups::connect;

const MAX_RANGES: usize = 16;

#[derive(Default)]
pub(super) struct Survey {
    /// Each with the range that it crosses.
    pub(super) crossings: Vec<(Range<u64>, Crossing)>,
    /// By producer id.
    pub(super) transactional_ids: BTreeMap<i64, String>,
    /// What could not be found out, and why. Empty only in a cluster without transactions.
    pub(super) unknown: Vec<String>,
}

impl Survey {
    /// Never fails, so that a partition which cannot be read can still be repaired.
    pub(super) async fn take(
        client: &Client,
        topic: &Topic,
        index: u32,
        lost: &[Range<u64>],
        log_end: u64,
    ) -> Survey {
        let (mut survey, mut coordinators) = (Survey::default(), connect(client));
        if coordinators.has_no_transactions().await {
            return survey;
        }
        survey
            .unknown
            .push("transactions that began and ended within the lost offsets".to_owned());
        let losses = survey.all_losses(client, topic.partition(index)).await;
        match StoredPartition::new(client, topic, index) {
            Ok(mut partition) => {
                for range in lost.iter().take(MAX_RANGES) {
                    survey.examine(&mut partition, range, &losses, log_end).await;
                }
            }
            Err(error) => {
                let why = name_topic(&error.to_string(), topic.id, &topic.name);
                survey
                    .unknown
                    .push(format!("all transactions of this partition: {why}"));
            }
        }
        if lost.len() > MAX_RANGES {
            survey.unknown.push(format!(
                "transactions of all but the first {MAX_RANGES} ranges; use --skip-range for the others"
            ));
        }
        if !survey.crossings.is_empty() {
            survey
                .unknown
                .push("which other partitions an ended transaction wrote to".to_owned());
            survey.name_producers(&mut coordinators).await;
        }
        survey
    }

    /// Names the ranges that were found only after the survey.
    pub(super) fn note_unexamined(&mut self, ranges: impl Iterator<Item = Range<u64>>) {
        let has_transactions = !self.unknown.is_empty();
        let notes = ranges
            .map(|range| format!("transactions that cross offsets {range:?}, which were found meanwhile"));
        self.unknown.extend(notes.filter(|_| has_transactions));
    }

    /// The damaged ranges, and those that were given up earlier.
    async fn all_losses(&mut self, client: &Client, partition: PartitionId) -> Vec<Loss> {
        let response = client.inspect(Inspection::Tell, 0, vec![partition]).await;
        let found = response
            .ok()
            .and_then(|mut all| all.pop())
            .filter(|found| found.error.is_none());
        if found
            .as_ref()
            .is_none_or(|found| found.ranges as usize > found.losses.len())
        {
            self.unknown
                .push("whether other lost ranges nearby held markers".to_owned());
        }
        found.map(|found| found.losses).unwrap_or_default()
    }

    async fn examine(
        &mut self,
        partition: &mut StoredPartition,
        lost: &Range<u64>,
        losses: &[Loss],
        log_end: u64,
    ) {
        let open = partition.open_transactions().await;
        // A transaction that has just ended has its marker beyond the log end of the report.
        let log = partition.fetch(log_end, 1).await.unwrap_or_default();
        let start = log.log_start.try_into().unwrap_or(0);
        let end = log_end.max(log.high_watermark.try_into().unwrap_or(0));
        let before = Scan::of(partition, losses).backwards(start..lost.start).await;
        let after = Scan::of(partition, losses).forwards(lost.end..end).await;
        let unknown = [
            open.as_ref()
                .err()
                .map(|error| format!("which transactions are open: {error}")),
            before
                .error
                .as_ref()
                .map(|error| format!("records and markers below offset {}: {error}", before.reached)),
            after
                .error
                .as_ref()
                .map(|error| format!("records and markers from offset {}: {error}", after.reached)),
        ];
        self.unknown.extend(
            unknown
                .into_iter()
                .flatten()
                .map(|what| format!("for {lost:?}, {what}")),
        );
        let surroundings = Surroundings {
            lost: lost.clone(),
            before: &before.batches,
            after: &after.batches,
            is_complete: open.is_ok() && after.error.is_none(),
            open: &open.unwrap_or_default(),
        };
        self.crossings
            .extend(std::iter::repeat(lost.clone()).zip(surroundings.crossings()));
    }

    async fn name_producers(&mut self, coordinators: &mut GroupClient) {
        let filter = ListTransactionsRequest {
            producer_ids: self
                .crossings
                .iter()
                .map(|(_, crossing)| crossing.producer_id)
                .collect(),
            ..ListTransactionsRequest::default()
        };
        let (listed, errors) = match coordinators.transactions(&filter).await {
            Ok(listing) => (listing.transactions, listing.errors),
            Err(error) => (Vec::new(), vec![error.to_string()]),
        };
        self.transactional_ids.extend(
            listed
                .into_iter()
                .map(|listed| (listed.producer_id, listed.transactional_id)),
        );
        if filter
            .producer_ids
            .iter()
            .any(|id| !self.transactional_ids.contains_key(id))
        {
            let cause = errors.first().map_or(
                "they have expired, have a new producer id, or need the right DESCRIBE",
                String::as_str,
            );
            self.unknown.push(format!("some transactional ids: {cause}"));
        }
    }
}
