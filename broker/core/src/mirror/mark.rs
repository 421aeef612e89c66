//! What makes a topic a copy. The mark is set when the topic is created, and a promotion removes it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Drill, Report, Reversal, Stop, Tails};
use crate::Offset;

/// So that all kinds of stops fit into one setting.
const MAX_RUNS: usize = 5;
/// A copy is stale after so many reports' time.
pub const REPORTS_UNTIL_STALE: i64 = 4;

/// What a topic is a copy of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub cluster: String,
    /// Its id there.
    pub topic: String,
    /// Tells this copy from an earlier one of the same topic.
    pub created_ms: i64,
    /// For the commands that are given no address.
    pub bootstrap: String,
    /// Checksums of its brokers' addresses. A clone of the cluster has the same ids, but none of these.
    pub brokers: Vec<u32>,
    /// The copy may grow to so many.
    pub partitions: u32,
    /// The source's values of the [followed settings](crate::settings::mirrored), when they were last seen.
    pub settings: Vec<String>,
    /// A bit for each of these that is only the default of the source's cluster.
    #[serde(default)]
    pub defaults: u16,
    /// Nobody has chosen its `retention.ms`, not even as a default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub built_in: bool,
}

/// What the mirror last reported.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// That of [`Source`].
    pub created_ms: i64,
    /// The copy has all that a consumer could read at this time, or its first records were copied after it.
    pub since_ms: i64,
    /// The same with the records behind open transactions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_ms: Option<i64>,
    /// So many partitions have caught up at some time.
    pub caught_up: u32,
    /// From then on the copy counts as stale.
    pub due_ms: i64,
    /// It has not been up to date yet. That may take any time, so meanwhile `due_ms` follows the mirror's reports.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub catching_up: bool,
    pub stopped: Vec<Stopped>,
}

impl Progress {
    /// That of a new copy, whose mirror reports every `report_ms`.
    pub fn first(created_ms: i64, report_ms: i64) -> Progress {
        Progress {
            created_ms,
            since_ms: created_ms,
            due_ms: created_ms + REPORTS_UNTIL_STALE * report_ms,
            catching_up: true,
            ..Progress::default()
        }
    }

    /// Dates the report `new`. Returns this one again until the other is worth a write.
    #[must_use]
    pub fn followed_by(&self, mut new: Progress, now_ms: i64, report_ms: i64) -> Progress {
        // A long first pass ends with what the source had when it began.
        let is_current = new.caught_up > 0 && now_ms - new.since_ms < report_ms;
        new.catching_up = self.catching_up && !is_current;
        let complete_ms = new.complete_ms.unwrap_or(new.since_ms);
        let alive_ms = if new.catching_up { now_ms } else { complete_ms };
        new.due_ms = alive_ms + REPORTS_UNTIL_STALE * report_ms;
        let is_same = (&new.stopped, new.caught_up, new.catching_up)
            == (&self.stopped, self.caught_up, self.catching_up);
        let is_due = new.since_ms >= self.since_ms + report_ms || new.due_ms >= self.due_ms + report_ms;
        if is_same && !is_due { self.clone() } else { new }
    }
}

/// The partitions that have stopped for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stopped {
    pub stop: Stop,
    pub count: u32,
    /// Their first and last indexes. If there are many runs, the last one includes other partitions.
    runs: Vec<(u32, u32)>,
}

impl Stopped {
    /// `stops` are in the order of their partitions.
    pub fn of(stops: impl IntoIterator<Item = (u32, Stop)>) -> Vec<Stopped> {
        let mut all = BTreeMap::new();
        for (index, stop) in stops {
            let (count, runs) = (0, Vec::new());
            let stopped = all.entry(stop).or_insert(Stopped { stop, count, runs });
            stopped.count += 1;
            let is_full = stopped.runs.len() == MAX_RUNS;
            match stopped.runs.last_mut() {
                Some((_, last)) if *last + 1 == index || is_full => *last = index,
                _ => stopped.runs.push((index, index)),
            }
        }
        all.into_values().collect()
    }

    pub fn covers(&self, index: u32) -> bool {
        self.runs
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&index))
    }

    /// Such as `partitions 0-3, 7`.
    pub fn partitions(&self) -> String {
        let run = |&(first, last): &(u32, u32)| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        };
        let runs = self.runs.iter().map(run).collect::<Vec<_>>().join(", ");
        match self.count {
            1 => format!("partition {runs}"),
            count if count == self.runs.iter().map(|(a, b)| b - a + 1).sum::<u32>() => {
                format!("partitions {runs}")
            }
            count => format!("{count} of the partitions {runs}"),
        }
    }

    pub fn describe(&self, topic: &str) -> String {
        let (partitions, cause, advice) = (self.partitions(), self.stop.cause(), self.stop.advice());
        format!("copying has stopped for {partitions} of topic '{topic}', because {cause}; {advice}")
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub source: Source,
    pub progress: Progress,
    #[serde(default)]
    pub report: Report,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tails: Option<Tails>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reversal: Option<Reversal>,
}

impl Mark {
    /// When the copy was last known to be complete.
    pub fn complete_ms(&self) -> Option<i64> {
        let progress = &self.progress;
        (progress.caught_up > 0).then_some(progress.complete_ms.unwrap_or(progress.since_ms))
    }

    pub fn is_stale(&self, now_ms: i64) -> bool {
        now_ms > self.progress.due_ms
    }

    /// Whether the mirror has fallen silent. One of 0.7.0 makes no reports.
    pub fn is_report_overdue(&self, now_ms: i64) -> bool {
        now_ms > self.report.due_ms.max(self.progress.due_ms)
    }

    pub fn drill(&self) -> Option<&Drill> {
        self.tails.as_ref()?.drill.as_ref()
    }

    /// Where a partition's [tail](Tails) begins, if it may have one.
    pub fn tail(&self, index: u32) -> Option<Offset> {
        self.tails.as_ref()?.start(index)
    }

    /// The start and the end of the records that a partition had when the mirror was reversed.
    pub fn kept(&self, index: u32) -> (Offset, Offset) {
        let kept = self.reversal.as_ref().and_then(|it| it.kept.get(index as usize));
        let (start, end) = kept.copied().unwrap_or_default();
        (Offset(start), Offset(end))
    }
}
