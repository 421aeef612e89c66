//! Has leaders upload their newest records before a command deletes them, so that the grace period covers those too.

use std::collections::BTreeMap;

use ringfence_engine::store::Store;

use super::context::{Env, Output};
use super::grace::{self, elapsed_ms};
use super::remote_log::RemoteLog;
use crate::metadata::closing::TailReport;
use crate::metadata::topic::Topic;
use crate::metadata_cache::MetadataCache;
use crate::settings::tier::ClosingId;
use crate::{Now, Offset, PartitionId, TopicId};

const REPORT_MS: u64 = 1_000;
/// A bucket that takes longer for an object counts as failing.
const SLOWEST_UPLOAD_MS: u64 = 30_000;
/// So many fit into the value of a setting.
const REPORTED_PARTITIONS: usize = 2_048;

/// The records of a partition below some offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tail {
    /// The bucket has them, or is not meant to get them.
    Settled,
    /// Both have the offset that is uploaded next.
    Uploading(Offset),
    /// The bucket fails, or a transaction is open.
    Stuck(Offset),
}

impl Tail {
    pub(super) fn of(log: &RemoteLog, store: &Store, metadata: &MetadataCache, end: Offset) -> Tail {
        let id = log.id();
        let (Some(topic), Some(view), Some(span)) =
            (metadata.topic(id.topic), store.view(id), store.remote_span(id))
        else {
            return Tail::Settled;
        };
        let confirmed = log.accepted().map_or(span.end, |it| Offset(it.end()));
        let next = confirmed.max(span.start).max(view.log_start);
        let is_wanted = !topic.config.tier().is_copy_disabled && grace::of_topic(metadata, topic) > 0;
        let stable = store.stable_offset(id, view.high_watermark).unwrap_or_default();
        match next < end && is_wanted && !log.is_shut_out() {
            false => Tail::Settled,
            true if log.has_failed() || stable <= next => Tail::Stuck(next),
            true => Tail::Uploading(next),
        }
    }

    pub(crate) fn next(self) -> Option<Offset> {
        match self {
            Tail::Settled => None,
            Tail::Uploading(next) | Tail::Stuck(next) => Some(next),
        }
    }
}

#[derive(Debug)]
struct Closed {
    id: ClosingId,
    /// The sum of the offsets that are uploaded next, and since when.
    position: Option<(u64, Now)>,
    /// The number of settled partitions in the last report, and its time.
    reported: Option<(usize, Now)>,
}

/// The topics that are [closed](crate::metadata::closing).
#[derive(Debug, Default)]
pub(super) struct ClosedTopics(BTreeMap<TopicId, Closed>);

impl ClosedTopics {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn on_topic_changed(&mut self, topic: &Topic) {
        self.forget(topic.id);
        self.0.extend(topic.config.closing.map(|id| {
            let (position, reported) = (None, None);
            (
                topic.id,
                Closed {
                    id,
                    position,
                    reported,
                },
            )
        }));
    }

    pub(super) fn forget(&mut self, topic: TopicId) {
        self.0.remove(&topic);
    }

    /// Has their logs upload all records, and returns the reports that are due. The first shard reports even without a log.
    pub(super) fn review(
        &mut self,
        env: &Env<'_>,
        logs: &mut BTreeMap<PartitionId, RemoteLog>,
        is_first_shard: bool,
    ) -> Vec<Output> {
        let mut reports = Vec::new();
        for (&topic, closed) in &mut self.0 {
            let [first, last] = [0, u32::MAX].map(|index| PartitionId { topic, index });
            let tails = Vec::from_iter(logs.range_mut(first..=last).filter_map(|(id, log)| {
                let end = env.replicas.final_end(*id, env.store)?;
                log.flush(end);
                Some((id.index, Tail::of(log, env.store, env.metadata, end)))
            }));
            if let Some(topic) = env
                .metadata
                .topic(topic)
                .filter(|_| is_first_shard || !tails.is_empty())
            {
                reports.extend(
                    closed
                        .reports(env.now, &tails)
                        .iter()
                        .map(|it| Output::tail(topic, it)),
                );
            }
        }
        reports
    }
}

impl Closed {
    fn reports(&mut self, now: Now, tails: &[(u32, Tail)]) -> Vec<TailReport> {
        let position = tails
            .iter()
            .filter_map(|(_, it)| it.next())
            .fold(0u64, |sum, it| sum.wrapping_add(it.0));
        let has_moved = self.position.take_if(|(known, _)| *known != position).is_some();
        let (_, moved_at) = *self.position.get_or_insert((position, now));
        let is_busy = tails.iter().any(|(_, it)| matches!(it, Tail::Uploading(_)));
        let settled = Vec::from_iter(
            tails
                .iter()
                .filter(|(_, it)| *it == Tail::Settled)
                .map(|(index, _)| *index),
        );
        let is_known = |(count, at)| count == settled.len() && elapsed_ms(at, now) < REPORT_MS;
        if !has_moved && self.reported.is_some_and(is_known) {
            return Vec::new();
        }
        self.reported = Some((settled.len(), now));
        let parts = settled
            .chunks(REPORTED_PARTITIONS)
            .chain(settled.is_empty().then_some(&[][..]));
        let report = |part: &[u32]| TailReport {
            closing: self.id,
            settled: part.to_vec(),
            is_uploading: has_moved || (is_busy && elapsed_ms(moved_at, now) < SLOWEST_UPLOAD_MS),
        };
        parts.map(report).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_holds_up_a_deletion_only_while_its_uploads_advance() {
        let mut closed = Closed {
            id: ClosingId::default(),
            position: None,
            reported: None,
        };
        for (seconds, tail, is_uploading) in [
            (0, Tail::Stuck(Offset(5)), false),
            (1, Tail::Uploading(Offset(5)), true),
            (29, Tail::Uploading(Offset(5)), true),
            (30, Tail::Uploading(Offset(5)), false),
            (31, Tail::Stuck(Offset(6)), true),
            (32, Tail::Stuck(Offset(6)), false),
        ] {
            let now = Now {
                mono: seconds * 1_000_000_000,
                wall_ms: 0,
            };
            let reports = closed.reports(now, &[(0, Tail::Settled), (1, tail)]);
            assert_eq!(
                (&reports[0].settled[..], reports[0].is_uploading),
                (&[0][..], is_uploading),
                "{seconds} s"
            );
        }
    }
}
