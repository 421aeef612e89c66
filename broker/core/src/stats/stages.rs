//! Where the time of a produce request goes. Its stages follow each other without a gap.

use super::{Histogram, RecentLatency};
use crate::MonoTime;

/// The labels of the stages, in their order.
pub const STAGES: [&str; 4] = ["queue", "journal", "replication", "response"];

/// When the last of a request's batches on one shard reached each point, in monotonic nanoseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProduceTimes {
    pub(crate) appended: MonoTime,
    /// Not after `appended` if the request has waited for no sync of the leader.
    pub(crate) synced: MonoTime,
    pub(crate) acknowledged: MonoTime,
}

/// The histograms of the requests that arrive on one shard.
#[derive(Debug, Default)]
pub struct ProduceStages([Histogram; STAGES.len()]);

impl ProduceStages {
    /// Records all stages but the response.
    #[inline]
    pub(crate) fn on_acknowledged(&self, received: MonoTime, times: ProduceTimes) {
        let [queue, journal, replication, _] = &self.0;
        let synced = times.synced.max(times.appended);
        queue.record(times.appended.since(received));
        journal.record(synced - times.appended);
        replication.record(times.acknowledged.since(synced));
    }

    #[inline]
    pub fn on_sent(&self, acknowledged: MonoTime, now: MonoTime) {
        let [.., response] = &self.0;
        response.record(now.since(acknowledged));
    }

    pub fn histograms(&self) -> &[Histogram; STAGES.len()] {
        &self.0
    }
}

/// The names of a stage's recent mean and p99 in a shard's status.
pub fn figure_names(stage: &str) -> [String; 2] {
    ["mean", "p99"].map(|figure| format!("produce_{stage}_{figure}_us"))
}

/// The last few seconds of each stage, for the console.
#[derive(Debug, Default)]
pub(crate) struct RecentStages([(RecentLatency, (u64, u64)); STAGES.len()]);

impl RecentStages {
    pub(crate) fn update(&mut self, now: MonoTime, stages: &ProduceStages) {
        for ((recent, figures), histogram) in self.0.iter_mut().zip(&stages.0) {
            *figures = recent.update(now, histogram);
        }
    }

    /// Names and microseconds; none without recent requests.
    pub(crate) fn figures(&self) -> impl Iterator<Item = (String, u64)> {
        let stages = STAGES.into_iter().zip(self.0.iter().map(|(_, figures)| *figures));
        stages
            .filter(|(_, (_, p99))| *p99 > 0)
            .flat_map(|(stage, (mean, p99))| {
                // No p99 exceeds 100 times the mean, but the estimate for a stage without any wait would.
                figure_names(stage)
                    .into_iter()
                    .zip([mean / 1000, p99.min(100 * mean) / 1000])
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stages_add_up_to_the_time_of_the_request() {
        for (synced, expected) in [(13, [1, 2, 4, 8]), (17, [1, 6, 0, 8]), (0, [1, 0, 6, 8])] {
            let stages = ProduceStages::default();
            stages.on_acknowledged(
                MonoTime(10),
                ProduceTimes {
                    appended: MonoTime(11),
                    synced: MonoTime(synced),
                    acknowledged: MonoTime(17),
                },
            );
            stages.on_sent(MonoTime(17), MonoTime(25));
            assert_eq!(stages.0.each_ref().map(|it| it.read().1), expected);
        }
    }

    #[test]
    fn a_stage_without_a_wait_differs_from_one_without_requests() {
        let (stages, mut recent) = (ProduceStages::default(), RecentStages::default());
        stages.on_sent(MonoTime(5), MonoTime(5));
        recent.update(MonoTime::ZERO, &stages);
        assert_eq!(
            recent.figures().collect::<Vec<_>>(),
            figure_names("response").map(|name| (name, 0))
        );
    }
}
