//! Figures of a history: counts, latencies, and how long nothing was acknowledged around each mark.

use std::collections::BTreeMap;
use std::time::Duration;

use super::event::{Event, Reader};
use crate::latency::Latencies;

/// A mark, or the start of the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mark {
    /// Microseconds since the start.
    pub(crate) at: u64,
    /// Line of the history; 1 for the start.
    pub(crate) line: u64,
    /// What was done.
    pub(crate) text: String,
    /// Longest time without an acknowledgement, in microseconds. One that contains the mark counts whole, one that
    /// begins after it up to the next mark.
    pub(crate) silence: u64,
    /// The same in the partition that has the longest.
    pub(crate) partition_silence: u64,
    /// That partition.
    pub(crate) partition: u32,
}

impl Mark {
    fn silent(&mut self, length: u64, partition: Option<u32>) {
        match partition {
            None => self.silence = self.silence.max(length),
            Some(partition) if length > self.partition_silence => {
                (self.partition_silence, self.partition) = (length, partition);
            }
            Some(_) => {}
        }
    }
}

/// What a first look at a history tells: enough to judge it in bounded memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Survey {
    /// Records sent, by partition.
    pub(crate) sent: Vec<u64>,
    /// The start and every mark, by time.
    pub(crate) marks: Vec<Mark>,
    /// Texts of notes that begin with `problem: `, without that.
    pub(crate) problems: Vec<String>,
    /// When the load ended: the last fate told, or the moment it was stopped.
    pub(crate) ended: u64,
}

/// Begins the text of a note about something that keeps the run from proving anything.
pub(crate) const PROBLEM: &str = "problem: ";

impl Survey {
    /// Nothing seen yet.
    #[must_use]
    pub(crate) fn new(partitions: u32) -> Survey {
        let mut survey = Survey {
            sent: vec![0; partitions as usize],
            ..Survey::default()
        };
        survey.mark(0, 1, "the start");
        survey
    }

    /// Takes the next event.
    pub(crate) fn take(&mut self, line: u64, event: &Event) {
        match event {
            Event::Sent { label, .. } => {
                if let Some(count) = self.sent.get_mut(label.partition as usize) {
                    *count += 1;
                }
            }
            Event::Acked { at, .. } | Event::Unknown { at, .. } | Event::Stopped { at } => {
                self.ended = self.ended.max(*at);
            }
            Event::Mark { at, text } => self.mark(*at, line, text),
            Event::Note { text, .. } => {
                let problem = text.strip_prefix(PROBLEM).map(ToOwned::to_owned);
                self.problems.extend(problem);
            }
            Event::Read { .. } | Event::Refused { .. } | Event::End { .. } => {}
        }
    }

    fn mark(&mut self, at: u64, line: u64, text: &str) {
        // A mark carries the time of the command that made it, which may be a little before the line above it.
        let place = self.marks.partition_point(|mark| mark.at <= at);
        let mark = Mark {
            at,
            line,
            text: text.to_owned(),
            silence: 0,
            partition_silence: 0,
            partition: 0,
        };
        self.marks.insert(place, mark);
    }
}

/// Reasons told apart at most; more count as [`OTHER`].
const REASONS: usize = 12;
const OTHER: &str = "other reasons";

/// Counts and latencies.
#[derive(Debug, Clone, Default)]
pub(crate) struct Summary {
    pub(crate) sent: u64,
    pub(crate) acknowledged: u64,
    /// Records whose fate is unknown because a failure was told, by what was told.
    pub(crate) unknown: BTreeMap<String, u64>,
    pub(crate) live_reads: u64,
    pub(crate) final_reads: u64,
    /// From handing a record to the client library to its acknowledgement.
    pub(crate) latencies: Latencies,
}

/// Adds up a history, given what the survey saw.
#[derive(Debug)]
pub(crate) struct Adder {
    summary: Summary,
    marks: Vec<Mark>,
    /// Last acknowledgement in any partition, and by partition.
    last: u64,
    last_in: Vec<u64>,
    ended: u64,
}

impl Adder {
    /// Begins with the marks of a survey.
    #[must_use]
    pub(crate) fn new(survey: &Survey) -> Adder {
        Adder {
            summary: Summary::default(),
            marks: survey.marks.clone(),
            last: 0,
            last_in: vec![0; survey.sent.len()],
            ended: survey.ended,
        }
    }

    /// Takes the next event.
    pub(crate) fn take(&mut self, event: &Event) {
        match event {
            Event::Sent { .. } => self.summary.sent += 1,
            Event::Acked {
                at, label, latency, ..
            } => self.acknowledge(*at, label.partition, *latency),
            Event::Unknown { why, .. } => {
                let reasons = &mut self.summary.unknown;
                let known = reasons.len() < REASONS || reasons.contains_key(why);
                let why = if known { why.as_str() } else { OTHER };
                *reasons.entry(why.to_owned()).or_default() += 1;
            }
            Event::Read { reader, .. } => match reader {
                Reader::Live(_) => self.summary.live_reads += 1,
                Reader::Final => self.summary.final_reads += 1,
            },
            _ => {}
        }
    }

    pub(super) fn acknowledge(&mut self, at: u64, partition: u32, latency: u64) {
        self.summary.acknowledged += 1;
        self.summary.latencies.record(Duration::from_micros(latency));
        let last = std::mem::replace(&mut self.last, at);
        self.silent(last, at, None);
        if let Some(last) = self.last_in.get_mut(partition as usize) {
            let last = std::mem::replace(last, at);
            self.silent(last, at, Some(partition));
        }
    }

    /// Nothing was acknowledged between two times: counts whole for the marks within, and up to the first of them for
    /// the mark before. The start is a mark.
    fn silent(&mut self, from: u64, to: u64, partition: Option<u32>) {
        let first = self.marks.partition_point(|mark| mark.at < from);
        let behind = self.marks.partition_point(|mark| mark.at < to).max(first);
        let next = self.marks.get(first).map_or(to, |mark| mark.at.min(to));
        if let Some(before) = first.checked_sub(1) {
            self.marks[before].silent(next.saturating_sub(from), partition);
        }
        for mark in &mut self.marks[first..behind] {
            mark.silent(to - from, partition);
        }
    }

    /// The sums, and the marks with their silences.
    #[must_use]
    pub(crate) fn finish(mut self) -> (Summary, Vec<Mark>) {
        let ended = self.ended;
        self.silent(self.last, ended, None);
        for partition in 0..self.last_in.len() {
            let last = self.last_in[partition];
            self.silent(last, ended, Some(partition as u32));
        }
        (self.summary, self.marks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(lines: &[&str]) -> (Summary, Vec<Mark>) {
        let events: Vec<Event> = lines.iter().map(|line| Event::parse(line).unwrap()).collect();
        let mut survey = Survey::new(2);
        for (at, event) in events.iter().enumerate() {
            survey.take(at as u64 + 2, event);
        }
        let mut adder = Adder::new(&survey);
        events.iter().for_each(|event| adder.take(event));
        adder.finish()
    }

    #[test]
    fn silences_belong_to_the_marks_within_them() {
        let (summary, marks) = add(&[
            "S 5 0 0 0 aa",
            "S 5 0 1 0 aa",
            "S 5 0 0 1 aa",
            "A 10 0 0 0 0 5",
            "A 20 0 1 0 0 15",
            "A 100 0 0 1 1 95",
            "M 30 plug",
            "M 95 back",
            "W 110",
        ]);
        assert_eq!((summary.sent, summary.acknowledged), (3, 3));
        let silences: Vec<_> = marks
            .iter()
            .map(|mark| {
                (
                    mark.text.as_str(),
                    mark.silence,
                    mark.partition_silence,
                    mark.partition,
                )
            })
            .collect();
        // Of partition 0 nothing came from 10 to 100, of both from 20 to 100.
        assert_eq!(
            silences,
            [("the start", 10, 20, 1), ("plug", 80, 90, 0), ("back", 80, 90, 0)]
        );
    }

    #[test]
    fn reasons_are_counted_up_to_a_bound() {
        let events: Vec<Event> = (0..100)
            .map(|number| Event::Unknown {
                at: 1,
                label: crate::torture::record::Label {
                    producer: 0,
                    partition: 0,
                    number,
                },
                why: format!("reason {}", number % 50),
            })
            .collect();
        let mut adder = Adder::new(&Survey::new(1));
        events.iter().for_each(|event| adder.take(event));
        let (summary, _) = adder.finish();
        assert_eq!(summary.unknown["reason 3"], 2);
        assert_eq!(summary.unknown[OTHER], 100 - 2 * REASONS as u64);
        assert_eq!(summary.unknown.len(), REASONS + 1);
    }

    #[test]
    fn a_silence_that_never_ended_counts_to_the_end() {
        let (_, marks) = add(&[
            "S 5 0 0 0 aa",
            "S 5 0 0 1 aa",
            "A 10 0 0 0 0 5",
            "M 50 plug",
            "U 900 0 0 1 x",
        ]);
        assert_eq!((marks[1].silence, marks[1].partition_silence), (890, 900));
        assert_eq!(marks[1].partition, 1);
    }
}
