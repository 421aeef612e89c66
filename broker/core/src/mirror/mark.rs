//! What makes a topic a copy. The mark is set when the topic is created, and a promotion removes it.

use std::collections::BTreeMap;

use ringfence_protocol::health::{Impact, Problem, Subject};
use serde::{Deserialize, Serialize};

use super::Stop;

/// So that all kinds of stops fit into one setting.
const MAX_RUNS: usize = 5;
const MAX_NAMED: usize = 10;
/// A copy is stale after so many reports' time.
const REPORTS_UNTIL_STALE: i64 = 4;
/// Health does not mention a first catch-up that is shorter.
const LONG_CATCH_UP_MS: i64 = 120_000;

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
    /// The copy has all that the source had at this time, or its first records were copied after it.
    pub since_ms: i64,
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
        let alive_ms = if new.catching_up { now_ms } else { new.since_ms };
        new.due_ms = alive_ms + REPORTS_UNTIL_STALE * report_ms;
        let is_same = (&new.stopped, new.caught_up, new.catching_up)
            == (&self.stopped, self.caught_up, self.catching_up);
        let is_due = new.since_ms >= self.since_ms + report_ms
            || (new.catching_up && new.due_ms >= self.due_ms + report_ms);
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
}

impl Mark {
    /// When the copy was last known to be complete.
    pub fn complete_ms(&self) -> Option<i64> {
        (self.progress.caught_up > 0).then_some(self.progress.since_ms)
    }

    pub fn is_stale(&self, now_ms: i64) -> bool {
        now_ms > self.progress.due_ms
    }

    fn catches_up_for_long(&self, now_ms: i64) -> bool {
        let is_going = self.progress.stopped.is_empty() && !self.is_stale(now_ms);
        is_going && self.progress.catching_up && now_ms - self.progress.since_ms > LONG_CATCH_UP_MS
    }
}

/// What health says of these copies, each with its name. It needs no running mirror.
pub fn problems(copies: &[(String, Mark)], now_ms: i64) -> Vec<Problem> {
    let stopped = copies.iter().flat_map(|(name, mark)| {
        let stopped = mark.progress.stopped.iter();
        stopped.map(move |it| it.describe(name))
    });
    let mut causes = Vec::from_iter(stopped.take(MAX_NAMED));
    causes.extend(those(copies, ["has", "have"], |it| it.is_stale(now_ms)).map(|which| format!(
        "{which} not been complete for minutes; check that `ringfence mirror run` is running, and see `ringfence mirror status`"
    )));
    let slow = those(copies, ["is", "are"], |it| it.catches_up_for_long(now_ms));
    causes.extend(
        slow.map(|which| format!("{which} still catching up; `ringfence mirror status` shows the lag")),
    );
    causes
        .iter()
        .map(|it| Problem::new(Subject::Mirror, Impact::Warning, it))
        .collect::<Vec<_>>()
}

/// The start of a sentence about the copies that match, if there are any.
fn those(
    copies: &[(String, Mark)],
    [one, many]: [&str; 2],
    matches: impl Fn(&Mark) -> bool,
) -> Option<String> {
    let mut found = copies.iter().filter(|(_, mark)| matches(mark));
    let (name, _) = found.next()?;
    Some(match found.count() {
        0 => format!("the copy '{name}' {one}"),
        more => format!("the copy '{name}' and {more} more {many}"),
    })
}
