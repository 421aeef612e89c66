//! What the clients of a workload did and saw, and its form as a line of text.

use std::fmt;
use std::str::{FromStr, Split};

/// One transaction of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    pub(super) producer: u32,
    pub(super) number: u64,
}

/// One record of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordId {
    pub(super) transaction: TransactionId,
    pub(super) index: usize,
}

/// What a producer knows about its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The commit was acknowledged.
    Committed,
    /// No commit was requested, or the broker reported an abort.
    Aborted,
    /// The commit has no definite response.
    Unknown,
}

/// One step of a history.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A transaction will write one record to each of these partitions.
    Begin(TransactionId, Vec<u32>),
    /// A record was acknowledged at this offset.
    Written(RecordId, i64),
    /// The commit is about to be requested.
    Commit(TransactionId),
    /// The producer is done with a transaction, with the text of its error, if any.
    End(TransactionId, Outcome, String),
    /// A committed read returned a record; `None` if no producer makes such a value.
    Read {
        reader: u32,
        partition: u32,
        offset: i64,
        record: Option<RecordId>,
    },
    /// With all producers stopped, a reader came this close to the high watermark `end`.
    Drained {
        reader: u32,
        partition: u32,
        position: i64,
        end: i64,
    },
}

impl TransactionId {
    /// The number of its producer.
    #[must_use]
    pub fn producer(self) -> u32 {
        self.producer
    }

    fn parse(text: &str) -> Option<TransactionId> {
        let (producer, number) = text.split_once('.')?;
        Some(TransactionId {
            producer: producer.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

impl RecordId {
    pub(super) fn parse(text: &str) -> Option<RecordId> {
        let (transaction, index) = text.rsplit_once('.')?;
        Some(RecordId {
            transaction: TransactionId::parse(transaction)?,
            index: index.parse().ok()?,
        })
    }
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Outcome::Committed => "committed",
            Outcome::Aborted => "aborted",
            Outcome::Unknown => "unknown",
        }
    }

    fn parse(text: &str) -> Option<Outcome> {
        let all = [Outcome::Committed, Outcome::Aborted, Outcome::Unknown];
        all.into_iter().find(|outcome| outcome.name() == text)
    }
}

fn number<T: FromStr>(words: &mut Split<'_, char>) -> Option<T> {
    words.next()?.parse().ok()
}

impl Event {
    /// The inverse of `to_string`.
    #[must_use]
    pub fn parse(line: &str) -> Option<Event> {
        let words = &mut line.split(' ');
        let (kind, subject) = (words.next()?, words.next()?);
        let transaction = TransactionId::parse(subject);
        let event = match kind {
            "begin" => Event::Begin(
                transaction?,
                words.map(|it| it.parse().ok()).collect::<Option<_>>()?,
            ),
            "written" => Event::Written(RecordId::parse(subject)?, number(words)?),
            "commit" => Event::Commit(transaction?),
            "read" => Event::Read {
                reader: subject.parse().ok()?,
                partition: number(words)?,
                offset: number(words)?,
                record: RecordId::parse(words.next()?),
            },
            "drained" => Event::Drained {
                reader: subject.parse().ok()?,
                partition: number(words)?,
                position: number(words)?,
                end: number(words)?,
            },
            _ => Event::End(
                transaction?,
                Outcome::parse(kind)?,
                words.collect::<Vec<_>>().join(" "),
            ),
        };
        words.next().is_none().then_some(event)
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.producer, self.number)
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.transaction, self.index)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Event::Begin(id, partitions) => {
                write!(f, "begin {id}")?;
                partitions
                    .iter()
                    .try_for_each(|partition| write!(f, " {partition}"))
            }
            Event::Written(record, offset) => write!(f, "written {record} {offset}"),
            Event::Commit(id) => write!(f, "commit {id}"),
            Event::End(id, outcome, error) if error.is_empty() => write!(f, "{} {id}", outcome.name()),
            Event::End(id, outcome, error) => write!(f, "{} {id} {error}", outcome.name()),
            Event::Read {
                reader,
                partition,
                offset,
                record,
            } => {
                let record = record.map_or_else(|| "foreign".to_owned(), |id| id.to_string());
                write!(f, "read {reader} {partition} {offset} {record}")
            }
            Event::Drained {
                reader,
                partition,
                position,
                end,
            } => write!(f, "drained {reader} {partition} {position} {end}"),
        }
    }
}
