//! Has leaders upload their newest records before a command deletes them, so that the grace period covers those too.

use std::collections::BTreeMap;

use ringfence_engine::store::Store;

use super::context::{Env, Output};
use super::grace::{self, elapsed_ms};
use super::jobs::{Job, Jobs};
use super::remote_log::RemoteLog;
use crate::metadata::closing::TailReport;
use crate::metadata::topic::Topic;
use crate::metadata_cache::MetadataCache;
use crate::settings::tier::ClosingId;
use crate::{Canary, Now, Offset, PartitionId, TopicId};

const REPORT_MS: u64 = 1_000;
/// A limit on the traffic or a slow link can take minutes for an object. A failing bucket shows sooner, by its errors.
const SLOWEST_UPLOAD_MS: u64 = 600_000;
/// A transaction gets so long to end by itself, once nothing else is left to wait for.
const ABORT_AFTER_MS: u64 = 5_000;
/// Its coordinator may have to fail over.
const SLOWEST_ABORT_MS: u64 = 30_000;
/// So many fit into the value of a setting.
const REPORTED_PARTITIONS: usize = 2_048;

/// The records of a partition below some offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tail {
    /// The bucket has them, or is not meant to get them.
    Settled,
    /// This and the following have the offset that is uploaded next.
    Uploading(Offset),
    /// A transaction is open there.
    InTransaction(Offset),
    /// The bucket fails, or the records are not committed.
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
        if end <= next || !is_wanted || log.is_shut_out() {
            return Tail::Settled;
        }
        match store
            .stable_offset(id, view.high_watermark)
            .filter(|_| !log.has_failed())
        {
            Some(stable) if next < stable => Tail::Uploading(next),
            Some(_) if next < view.high_watermark => Tail::InTransaction(next),
            _ => Tail::Stuck(next),
        }
    }

    pub(crate) fn next(self) -> Option<Offset> {
        match self {
            Tail::Settled => None,
            Tail::Uploading(next) | Tail::InTransaction(next) | Tail::Stuck(next) => Some(next),
        }
    }

    /// For how long it may stand still, and yet count as an upload that is under way.
    fn patience_ms(self) -> u64 {
        match self {
            Tail::Uploading(_) => SLOWEST_UPLOAD_MS,
            Tail::InTransaction(_) => SLOWEST_ABORT_MS,
            Tail::Settled | Tail::Stuck(_) => 0,
        }
    }
}

#[derive(Debug)]
struct Closed {
    id: ClosingId,
    /// A sum that changes whenever the uploads advance, and since when it has this value.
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
        self.0.extend(topic.closing.map(|id| {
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

    /// Has their logs upload all records, and returns the reports and aborts that are due. The first shard reports even without a log.
    pub(super) fn review(
        &mut self,
        env: &Env<'_>,
        logs: &mut BTreeMap<PartitionId, RemoteLog>,
        jobs: &Jobs,
        is_first_shard: bool,
    ) -> Vec<Output> {
        let mut outputs = Vec::new();
        for (&topic, closed) in &mut self.0 {
            let [first, last] = [0, u32::MAX].map(|index| PartitionId { topic, index });
            let tails: Vec<_> = logs
                .range_mut(first..=last)
                .filter_map(|(id, log)| {
                    let end = env.replicas.final_end(*id, env.store)?;
                    log.flush(end);
                    Some((id.index, Tail::of(log, env.store, env.metadata, end)))
                })
                .collect();
            if let Some(topic) = env
                .metadata
                .topic(topic)
                .filter(|_| is_first_shard || !tails.is_empty())
            {
                let id = |index| PartitionId { index, ..first };
                let is_queued = tails.iter().any(|(index, tail)| {
                    matches!(tail, Tail::Uploading(_)) && jobs.awaits_room(Job::Log(id(*index)))
                });
                let others = if is_queued { env.stats.remote_uploaded_bytes.get() } else { 0 };
                let reports = closed.reports(env.now, &tails, others);
                if !reports.is_empty() {
                    let aborts = closed.aborts(env.now, &tails);
                    outputs.extend(aborts.map(id).map(Output::AbortTransactions));
                }
                outputs.extend(reports.into_iter().map(|it| Output::tail(topic, it)));
            }
        }
        outputs
    }
}

impl Closed {
    /// `others` grows with the uploads of other topics, behind which these wait for their turn.
    fn reports(&mut self, now: Now, tails: &[(u32, Tail)], others: u64) -> Vec<TailReport> {
        let position = tails
            .iter()
            .filter_map(|(_, it)| it.next())
            .fold(others, |sum, it| sum.wrapping_add(it.0));
        let has_moved = self.position.take_if(|(known, _)| *known != position).is_some();
        let (_, moved_at) = *self.position.get_or_insert((position, now));
        let is_busy = tails
            .iter()
            .any(|(_, it)| elapsed_ms(moved_at, now) < it.patience_ms());
        let settled: Vec<_> = tails
            .iter()
            .filter(|(_, it)| *it == Tail::Settled)
            .map(|(index, _)| *index)
            .collect();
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
            is_uploading: has_moved || is_busy,
        };
        parts.map(report).collect()
    }

    /// The partitions whose transactions have had their time.
    fn aborts(&self, now: Now, tails: &[(u32, Tail)]) -> impl Iterator<Item = u32> {
        let is_due = self
            .position
            .is_some_and(|(_, since)| ABORT_AFTER_MS <= elapsed_ms(since, now))
            && !Canary::DeletionLeavesTransactionOpen.is_on();
        let held = tails
            .iter()
            .filter(move |(_, it)| is_due && matches!(it, Tail::InTransaction(_)));
        held.map(|(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has its second, the tail, what other topics have uploaded, and whether the deletion waits and aborts.
    fn check(steps: &[(u64, Tail, u64, bool, bool)]) {
        let mut closed = Closed {
            id: ClosingId::default(),
            position: None,
            reported: None,
        };
        for &(seconds, tail, others, waits, aborts) in steps {
            let now = Now {
                mono: seconds * 1_000_000_000,
                wall_ms: 0,
            };
            let tails = [(0, Tail::Settled), (1, tail)];
            let reports = closed.reports(now, &tails, others);
            assert_eq!(
                (&reports[0].settled[..], reports[0].is_uploading),
                (&[0][..], waits),
                "{seconds} s"
            );
            assert!(closed.aborts(now, &tails).eq(aborts.then_some(1)), "{seconds} s");
        }
    }

    #[test]
    fn a_leader_holds_up_a_deletion_only_while_its_uploads_advance() {
        check(&[
            (0, Tail::Stuck(Offset(5)), 0, false, false),
            (1, Tail::Uploading(Offset(5)), 0, true, false),
            (599, Tail::Uploading(Offset(5)), 0, true, false),
            (600, Tail::Uploading(Offset(5)), 0, false, false),
            (601, Tail::Stuck(Offset(6)), 0, true, false),
            (602, Tail::Stuck(Offset(6)), 0, false, false),
        ]);
    }

    #[test]
    fn an_upload_may_wait_behind_those_of_other_topics() {
        check(&[
            (0, Tail::Uploading(Offset(5)), 1, true, false),
            (500, Tail::Uploading(Offset(5)), 2, true, false),
            (1_000, Tail::Uploading(Offset(5)), 2, true, false),
            (1_100, Tail::Uploading(Offset(5)), 2, false, false),
        ]);
    }

    #[test]
    fn a_transaction_is_aborted_only_once_it_alone_has_held_back_the_upload_for_a_while() {
        check(&[
            (0, Tail::Uploading(Offset(5)), 0, true, false),
            (20, Tail::InTransaction(Offset(9)), 0, true, false),
            (24, Tail::InTransaction(Offset(9)), 0, true, false),
            (25, Tail::InTransaction(Offset(9)), 0, true, true),
            (26, Tail::Stuck(Offset(9)), 0, false, false),
            (49, Tail::InTransaction(Offset(9)), 0, true, true),
            (50, Tail::InTransaction(Offset(9)), 0, false, true),
        ]);
    }
}
