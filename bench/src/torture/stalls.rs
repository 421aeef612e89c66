//! Checks that every client proceeds within a limit while no fault is active.
//!
//! A client *waits* from its first unacknowledged write, or from the first acknowledged record that it has not read, until
//! it next proceeds. Each partition counts by itself. Time before the end of the last fault does not count.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ringfence_harness::transactions::{Event as Transactional, Outcome, TransactionId};
use serde::Serialize;

use super::event::{Event, Reader};
use super::history::Header;
use super::transactions;

/// Begins the note that turns the check on. Microseconds follow.
const LIMIT: &str = "recovery limit: ";
pub(super) const FAULT_BEGINS: &str = "fault begins";
pub(super) const FAULT_ENDS: &str = "fault ends";

pub(super) fn limit_note(limit: Duration) -> String {
    format!("{LIMIT}{}", limit.as_micros())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Client {
    /// A transaction waits for all its partitions.
    Transactional(u32),
    Producer {
        number: u32,
        partition: u32,
    },
    Consumer {
        number: u32,
        partition: u32,
    },
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Client::Transactional(number) => write!(f, "producer {number} ended no transaction"),
            Client::Producer { number, partition } => {
                write!(
                    f,
                    "producer {number} got no acknowledgement from partition {partition}"
                )
            }
            Client::Consumer { number, partition } => {
                write!(f, "consumer {number} got no record from partition {partition}")
            }
        }
    }
}

/// A line of the history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    at: u64,
    line: u64,
}

#[derive(Debug, Default)]
struct Backlog {
    /// Records that the client has yet to get through. A consumer can be ahead of the acknowledgements.
    records: i64,
    since: Option<Moment>,
}

/// The longest wait.
#[derive(Debug, Clone)]
pub(super) struct Wait {
    micros: u64,
    pub(super) partition: u32,
    pub(super) what: String,
    pub(super) lines: Vec<u64>,
}

/// The figures of the check.
#[derive(Debug, Serialize)]
pub(super) struct Recovery {
    limit_s: f64,
    faults: u64,
    longest_wait_s: f64,
}

impl Recovery {
    pub(super) fn text(&self) -> String {
        format!(
            "recovery {} faults; outside them a client waited at most {:.1} s, and the limit is {} s\n",
            self.faults, self.longest_wait_s, self.limit_s
        )
    }
}

#[derive(Debug, Default)]
pub(super) struct Stalls {
    limit: Option<u64>,
    /// The end of the last fault. `None` during a fault, and after the load.
    calm_since: Option<Moment>,
    is_over: bool,
    faults: u64,
    backlogs: BTreeMap<Client, Backlog>,
    transactions: BTreeMap<TransactionId, Vec<u32>>,
    longest: Option<Wait>,
    cases: u64,
}

impl Stalls {
    pub(super) fn take(&mut self, header: &Header, line: u64, event: &Event) {
        let now = Moment { at: event.at(), line };
        if let Event::Note { text, .. } = event
            && let Some(limit) = text.strip_prefix(LIMIT)
        {
            (self.limit, self.calm_since) = (limit.parse().ok(), Some(now));
        }
        if self.limit.is_none() || self.is_over {
            return;
        }
        let producer = |number, partition| Client::Producer { number, partition };
        match event {
            Event::Sent { label, .. } => self.owe(producer(label.producer, label.partition), now),
            Event::Acked { label, .. } => {
                self.proceed(producer(label.producer, label.partition), now);
                self.publish(header, label.partition, now);
            }
            // The wait goes on until a later record is acknowledged.
            Event::Unknown { label, .. } => {
                self.backlog(producer(label.producer, label.partition)).records -= 1;
            }
            &Event::Read {
                reader: Reader::Live(number),
                partition,
                ..
            } => self.proceed(Client::Consumer { number, partition }, now),
            Event::Stopped { .. } => {
                self.end_calm(now);
                self.is_over = true;
            }
            Event::Note { text, .. } if text == FAULT_BEGINS => self.end_calm(now),
            Event::Note { text, .. } if text == FAULT_ENDS => {
                (self.calm_since, self.faults) = (Some(now), self.faults + 1);
            }
            Event::Note { text, .. } => {
                if let Some(event) = transactions::parse_note(text) {
                    self.take_transactional(header, event, now);
                }
            }
            _ => {}
        }
    }

    fn take_transactional(&mut self, header: &Header, event: Transactional, now: Moment) {
        match event {
            Transactional::Begin(id, partitions) => {
                let backlog = self.backlog(Client::Transactional(id.producer()));
                (backlog.records, backlog.since) = (1, backlog.since.or(Some(now)));
                self.transactions.insert(id, partitions);
            }
            Transactional::End(id, outcome, error) => {
                if error.is_empty() {
                    self.proceed(Client::Transactional(id.producer()), now);
                }
                let partitions = self.transactions.remove(&id);
                for partition in partitions
                    .filter(|_| outcome == Outcome::Committed)
                    .unwrap_or_default()
                {
                    self.publish(header, partition, now);
                }
            }
            Transactional::Read {
                reader: number,
                partition,
                ..
            } => self.proceed(Client::Consumer { number, partition }, now),
            _ => {}
        }
    }

    fn backlog(&mut self, client: Client) -> &mut Backlog {
        self.backlogs.entry(client).or_default()
    }

    fn publish(&mut self, header: &Header, partition: u32, now: Moment) {
        for number in 0..header.consumers {
            self.owe(Client::Consumer { number, partition }, now);
        }
    }

    fn owe(&mut self, client: Client, now: Moment) {
        let backlog = self.backlog(client);
        backlog.records += 1;
        if backlog.records > 0 {
            backlog.since.get_or_insert(now);
        }
    }

    fn proceed(&mut self, client: Client, now: Moment) {
        let backlog = self.backlog(client);
        backlog.records -= 1;
        let since = std::mem::replace(&mut backlog.since, (backlog.records > 0).then_some(now));
        self.measure(client, since, now);
    }

    fn end_calm(&mut self, now: Moment) {
        let waiting: Vec<_> = self
            .backlogs
            .iter()
            .map(|(client, it)| (*client, it.since))
            .collect();
        for (client, since) in waiting {
            self.measure(client, since, now);
        }
        self.calm_since = None;
    }

    fn measure(&mut self, client: Client, since: Option<Moment>, now: Moment) {
        let Some((since, calm)) = since.zip(self.calm_since) else {
            return;
        };
        let micros = now.at.saturating_sub(since.max(calm).at);
        self.cases += u64::from(Some(micros) > self.limit);
        if self.longest.as_ref().is_none_or(|it| it.micros < micros) {
            let mut lines = vec![since.line, calm.line, now.line];
            lines.sort_unstable();
            self.longest = Some(Wait {
                micros,
                partition: match client {
                    Client::Transactional(_) => 0,
                    Client::Producer { partition, .. } | Client::Consumer { partition, .. } => partition,
                },
                what: format!("{client} for {:.1} s without a fault", micros as f64 / 1e6),
                lines,
            });
        }
    }

    /// How many waits exceeded the limit, and the longest.
    pub(super) fn violation(&self) -> Option<(u64, &Wait)> {
        (self.cases > 0).then_some((self.cases, self.longest.as_ref()?))
    }

    pub(super) fn recovery(&self) -> Option<Recovery> {
        Some(Recovery {
            limit_s: self.limit? as f64 / 1e6,
            faults: self.faults,
            longest_wait_s: self.longest.as_ref().map_or(0.0, |it| it.micros as f64 / 1e6),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lines of a history, with times in seconds and a limit of 10 s.
    fn violation(lines: &[&str]) -> Option<String> {
        let header: Header = serde_json::from_str(
            r#"{"run":1,"seed":1,"started_us":0,"bootstrap":[],"topic":"t","topic_id":"","topic_config":[],
                "partitions":2,"producers":1,"consumers":1}"#,
        )
        .unwrap();
        let mut stalls = Stalls::default();
        for (number, line) in (2..).zip(["N 0 recovery limit: 10000000"].iter().chain(lines)) {
            let mut words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            words[1] += "000000";
            stalls.take(&header, number, &Event::parse(&words.join(" ")).unwrap());
        }
        stalls.violation().map(|(_, wait)| wait.what.clone())
    }

    const SENT: &str = "S 1 0 1 0 00000000";
    const FAULT: [&str; 2] = ["N 2 fault begins", "N 30 fault ends"];

    #[test]
    fn a_wait_counts_from_the_end_of_the_fault() {
        assert_eq!(violation(&[SENT, FAULT[0], FAULT[1], "A 40 0 1 0 0 1"]), None);
        assert_eq!(
            violation(&[SENT, FAULT[0], FAULT[1], "A 41 0 1 0 0 1"]).unwrap(),
            "producer 0 got no acknowledgement from partition 1 for 11.0 s without a fault"
        );
    }

    #[test]
    fn a_wait_that_never_ends_is_found() {
        for end in ["N 12 fault begins", "W 12"] {
            assert!(violation(&[SENT, end]).is_some(), "{end}");
            assert!(violation(&[SENT, "U 3 0 1 0 timed out", end]).is_some(), "{end}");
        }
        assert_eq!(
            violation(&[SENT, "W 5", "N 6 fault ends", "A 99 0 1 0 0 1"]),
            None
        );
    }

    #[test]
    fn a_consumer_must_proceed_on_each_partition_that_has_records() {
        let read = |partition| format!("R 2 0 {partition} 0 0 0 00000000 1 0 0");
        let acked = "A 2 0 1 0 0 1";
        assert_eq!(violation(&[SENT, acked, &read(1), "W 60"]), None);
        assert_eq!(violation(&[SENT, &read(1), acked, "W 60"]), None);
        let stalled = violation(&[SENT, acked, &read(0), "W 60"]).unwrap();
        assert!(stalled.starts_with("consumer 0 got no record from partition 1"));
    }

    #[test]
    fn failed_transactions_are_no_progress() {
        let history = |second_end| {
            let failed = ["N 1 txn: begin 0.0 1", "N 6 txn: aborted 0.0 timed out"];
            violation(&[failed[0], failed[1], "N 6 txn: begin 0.1 1", second_end, "W 14"])
        };
        assert_eq!(history("N 9 txn: aborted 0.1"), None);
        assert!(history("N 9 txn: unknown 0.1 timed out").is_some());
        assert!(
            history("N 3 txn: committed 0.1")
                .unwrap()
                .starts_with("consumer 0")
        );
    }
}
