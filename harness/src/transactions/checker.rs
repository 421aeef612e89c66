//! Finds the anomalies in a history of transactions. Every reader starts at offset 0.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use super::event::{Event, Outcome, RecordId, TransactionId};

/// A kind of violation; see [`Anomaly::describe`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Anomaly {
    AbortedRead,
    DirtyRead,
    LostWrite,
    TornTransaction,
    Duplicate,
    Misplaced,
    Phantom,
    StuckStableOffset,
}

impl Anomaly {
    /// Its name and its meaning.
    #[must_use]
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Anomaly::AbortedRead => ("aborted-read", "records of aborted transactions were read"),
            Anomaly::DirtyRead => (
                "dirty-read",
                "records were read before their commit was requested",
            ),
            Anomaly::LostWrite => (
                "lost-write",
                "transactions that were committed or read are missing",
            ),
            Anomaly::TornTransaction => ("torn-transaction", "transactions were read in part"),
            Anomaly::Duplicate => ("duplicate", "records were read twice"),
            Anomaly::Misplaced => ("misplaced", "records are not at their acknowledged offsets"),
            Anomaly::Phantom => ("phantom", "records that nobody sent to their partition"),
            Anomaly::StuckStableOffset => (
                "stuck-stable-offset",
                "committed reads do not reach the high watermark",
            ),
        }
    }
}

/// The first case of an anomaly.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    pub anomaly: Anomaly,
    /// How many cases there are.
    pub cases: u64,
    pub partition: u32,
    /// The case in words.
    pub what: String,
    /// The lines that prove it, in order.
    pub lines: Vec<u64>,
}

/// Transactions, or their records, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    pub committed: u64,
    pub aborted: u64,
    pub unknown: u64,
    /// Those with an unknown outcome that were read.
    pub unknown_read: u64,
}

/// A producer's event names a transaction or record that never began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnknownTransaction(TransactionId);

impl fmt::Display for UnknownTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it does not match the beginning of transaction {}", self.0)
    }
}

impl std::error::Error for UnknownTransaction {}

#[derive(Debug, Clone, Default)]
struct Violations(BTreeMap<Anomaly, Violation>);

impl Violations {
    fn add(&mut self, anomaly: Anomaly, partition: u32, what: String, mut lines: Vec<u64>) {
        lines.sort_unstable();
        lines.dedup();
        let first = Violation {
            anomaly,
            cases: 0,
            partition,
            what,
            lines,
        };
        self.0.entry(anomaly).or_insert(first).cases += 1;
    }
}

/// An offset, and the line that names it.
#[derive(Debug, Clone, Copy)]
struct Seen {
    offset: i64,
    line: u64,
}

#[derive(Debug, Default)]
struct Record {
    partition: u32,
    written: Option<Seen>,
    /// With the reader.
    reads: Vec<(u32, Seen)>,
}

impl Record {
    fn read_by(&self, reader: u32) -> Option<Seen> {
        self.reads.iter().find(|read| read.0 == reader).map(|read| read.1)
    }
}

#[derive(Debug)]
struct Transaction {
    records: Vec<Record>,
    outcome: Outcome,
    begin_line: u64,
    commit_line: Option<u64>,
    outcome_line: u64,
}

impl Transaction {
    fn first_read(&self) -> Option<u64> {
        let reads = self.records.iter().filter_map(|record| record.reads.first());
        reads.map(|(_, read)| read.line).min()
    }

    fn proof(&self, record: &Record, more: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let own = [self.begin_line, self.outcome_line].into_iter();
        own.chain(record.written.map(|it| it.line)).chain(more).collect()
    }
}

/// How far one reader has come in one partition.
#[derive(Debug, Default)]
struct Progress {
    last: Option<Seen>,
    drained_line: Option<u64>,
}

impl Progress {
    /// The line by which the reader must have had this record, if its transaction is committed.
    fn passed(&self, transaction: &Transaction, record: &Record) -> Option<u64> {
        let beyond = self
            .last
            .filter(|last| record.written.is_some_and(|it| it.offset <= last.offset));
        let drained = self.drained_line.filter(|line| *line > transaction.outcome_line);
        drained.or(beyond.map(|last| last.line))
    }
}

/// Takes the events of a history in order.
#[derive(Debug, Default)]
pub struct Checker {
    transactions: BTreeMap<TransactionId, Transaction>,
    /// By partition and reader.
    progress: BTreeMap<(u32, u32), Progress>,
    /// Those that one event proves.
    violations: Violations,
}

impl Checker {
    /// Takes the next event. Line numbers must rise.
    ///
    /// # Errors
    /// When no workload can have produced it.
    pub fn take(&mut self, line: u64, event: &Event) -> Result<(), UnknownTransaction> {
        match *event {
            Event::Begin(id, ref partitions) => self.begin(line, id, partitions),
            Event::Written(id, offset) => {
                self.record(id).ok_or(UnknownTransaction(id.transaction))?.written =
                    Some(Seen { offset, line });
            }
            Event::Commit(id) => self.set_outcome(line, id, Outcome::Unknown)?.commit_line = Some(line),
            Event::End(id, outcome, _) => _ = self.set_outcome(line, id, outcome)?,
            Event::Read {
                reader,
                partition,
                offset,
                record,
            } => self.read(reader, partition, record, Seen { offset, line }),
            Event::Drained {
                partition,
                position,
                end,
                ..
            } if position < end => {
                let what = format!("reads stop at offset {position}, and the high watermark is {end}");
                self.violations
                    .add(Anomaly::StuckStableOffset, partition, what, vec![line]);
            }
            Event::Drained {
                reader, partition, ..
            } => {
                self.progress.entry((partition, reader)).or_default().drained_line = Some(line);
            }
        }
        Ok(())
    }

    fn begin(&mut self, line: u64, id: TransactionId, partitions: &[u32]) {
        let records = partitions.iter().map(|&partition| Record {
            partition,
            ..Record::default()
        });
        let transaction = Transaction {
            records: records.collect(),
            outcome: Outcome::Aborted,
            begin_line: line,
            commit_line: None,
            outcome_line: line,
        };
        self.transactions.insert(id, transaction);
    }

    fn set_outcome(
        &mut self,
        line: u64,
        id: TransactionId,
        outcome: Outcome,
    ) -> Result<&mut Transaction, UnknownTransaction> {
        let transaction = self.transactions.get_mut(&id).ok_or(UnknownTransaction(id))?;
        (transaction.outcome, transaction.outcome_line) = (outcome, line);
        Ok(transaction)
    }

    fn record(&mut self, id: RecordId) -> Option<&mut Record> {
        self.transactions
            .get_mut(&id.transaction)?
            .records
            .get_mut(id.index)
    }

    fn read(&mut self, reader: u32, partition: u32, id: Option<RecordId>, read: Seen) {
        self.progress.entry((partition, reader)).or_default().last = Some(read);
        match id.and_then(|id| self.record(id)) {
            Some(record) if record.partition == partition => record.reads.push((reader, read)),
            _ => {
                let what = format!("reader {reader} got one at offset {}", read.offset);
                self.violations
                    .add(Anomaly::Phantom, partition, what, vec![read.line]);
            }
        }
    }

    /// What the events so far prove.
    #[must_use]
    pub fn violations(&self) -> Vec<Violation> {
        let mut found = self.violations.clone();
        for (&id, transaction) in &self.transactions {
            // One read settles an unknown outcome.
            let is_committed = match transaction.outcome {
                Outcome::Unknown => transaction.first_read().is_some(),
                outcome => outcome == Outcome::Committed,
            };
            for index in 0..transaction.records.len() {
                let id = RecordId {
                    transaction: id,
                    index,
                };
                check_reads(id, transaction, &mut found);
                if is_committed {
                    self.check_omissions(id, transaction, &mut found);
                }
            }
        }
        found.0.into_values().collect()
    }

    fn check_omissions(&self, id: RecordId, transaction: &Transaction, found: &mut Violations) {
        let record = &transaction.records[id.index];
        let readers = self
            .progress
            .range((record.partition, 0)..=(record.partition, u32::MAX));
        for (&(partition, reader), progress) in readers {
            let (None, Some(passed)) = (record.read_by(reader), progress.passed(transaction, record)) else {
                continue;
            };
            let (anomaly, read) = match transaction.records.iter().find_map(|it| it.read_by(reader)) {
                Some(other) => (Anomaly::TornTransaction, Some(other.line)),
                None => (Anomaly::LostWrite, transaction.first_read()),
            };
            let lines = transaction.proof(record, read.into_iter().chain([passed]));
            found.add(
                anomaly,
                partition,
                format!("reader {reader} did not get record {id}"),
                lines,
            );
        }
    }

    /// The transactions so far. One that is open counts as aborted.
    #[must_use]
    pub fn transactions(&self) -> Counts {
        self.count(|_| 1)
    }

    /// The records that they planned to write.
    #[must_use]
    pub fn records(&self) -> Counts {
        self.count(|transaction| transaction.records.len() as u64)
    }

    fn count(&self, weight: impl Fn(&Transaction) -> u64) -> Counts {
        let of = |outcome| self.transactions.values().filter(move |it| it.outcome == outcome);
        Counts {
            committed: of(Outcome::Committed).map(&weight).sum(),
            aborted: of(Outcome::Aborted).map(&weight).sum(),
            unknown: of(Outcome::Unknown).map(&weight).sum(),
            unknown_read: of(Outcome::Unknown)
                .filter(|it| it.first_read().is_some())
                .map(&weight)
                .sum(),
        }
    }
}

fn check_reads(id: RecordId, transaction: &Transaction, found: &mut Violations) {
    let record = &transaction.records[id.index];
    for &(reader, read) in &record.reads {
        let first = record.read_by(reader).unwrap_or(read);
        let anomaly = if transaction.outcome == Outcome::Aborted {
            Anomaly::AbortedRead
        } else if transaction.commit_line.is_none_or(|line| read.line < line) {
            Anomaly::DirtyRead
        } else if first.line < read.line {
            Anomaly::Duplicate
        } else if record.written.is_some_and(|it| it.offset != read.offset) {
            Anomaly::Misplaced
        } else {
            continue;
        };
        let what = format!("reader {reader} got record {id} at offset {}", read.offset);
        let lines = [first.line, read.line].into_iter().chain(transaction.commit_line);
        found.add(anomaly, record.partition, what, transaction.proof(record, lines));
    }
}
