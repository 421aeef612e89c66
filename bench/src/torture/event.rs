//! One line of a history: what a producer, a reader or the person at the plug did or saw.
//!
//! A line is a letter, the time in microseconds since the start, and fields between single blanks; free text is the
//! last field. `Display` is for people, [`Event::line`] for the file.

use std::fmt;

use super::record::{Foreign, Label};

/// Who read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Reader {
    /// A consumer that followed the log during the load.
    Live(u32),
    /// The read of everything at the end.
    Final,
}

/// The identity and sequence under which the broker stored a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Identity {
    /// Producer id; -1 for none.
    pub(crate) id: i64,
    /// Producer epoch.
    pub(crate) epoch: i16,
    /// Sequence of the record, not of its batch.
    pub(crate) sequence: i32,
}

/// What a reader found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    /// A record of this run; its partition is the one read.
    Ours {
        producer: u32,
        number: u64,
        digest: u32,
        identity: Identity,
    },
    /// Something else.
    Foreign { why: Foreign, digest: u32, bytes: u64 },
}

/// A line of a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    /// A record is handed to the client library.
    Sent { at: u64, label: Label, digest: u32 },
    /// The producer was told that it is stored; `latency` in microseconds.
    Acked {
        at: u64,
        label: Label,
        offset: u64,
        latency: u64,
    },
    /// The producer was told that it failed, or nothing: it may be stored or not.
    Unknown { at: u64, label: Label, why: String },
    /// A reader was given a record.
    Read {
        at: u64,
        reader: Reader,
        partition: u32,
        offset: u64,
        found: Found,
    },
    /// The final read was refused these offsets with a typed error, whatever it tried.
    Refused {
        at: u64,
        partition: u32,
        from: u64,
        to: u64,
        why: String,
    },
    /// The final read of a partition is complete; the offsets the broker says it has.
    End {
        at: u64,
        partition: u32,
        start: u64,
        end: u64,
    },
    /// A person or a command did something to the broker.
    Mark { at: u64, text: String },
    /// Something worth knowing for a person; no part of the verdict.
    Note { at: u64, text: String },
    /// Nothing is sent from here on.
    Stopped { at: u64 },
}

/// Free text as it goes into a line: without line breaks, and not endless.
fn one_line(text: &str) -> String {
    text.chars()
        .take(1_000)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

impl Event {
    /// When it was written down, microseconds since the start.
    #[must_use]
    pub(crate) fn at(&self) -> u64 {
        match self {
            Event::Sent { at, .. }
            | Event::Acked { at, .. }
            | Event::Unknown { at, .. }
            | Event::Read { at, .. }
            | Event::Refused { at, .. }
            | Event::End { at, .. }
            | Event::Mark { at, .. }
            | Event::Note { at, .. }
            | Event::Stopped { at } => *at,
        }
    }

    /// The line of the file, without its newline.
    #[must_use]
    pub(crate) fn line(&self) -> String {
        let at = self.at();
        match self {
            Event::Sent { label, digest, .. } => format!("S {at} {} {digest:08x}", fields(*label)),
            Event::Acked {
                label,
                offset,
                latency,
                ..
            } => format!("A {at} {} {offset} {latency}", fields(*label)),
            Event::Unknown { label, why, .. } => format!("U {at} {} {}", fields(*label), one_line(why)),
            Event::Read {
                reader,
                partition,
                offset,
                found,
                ..
            } => format!(
                "{} {partition} {offset} {}",
                read_head(at, *reader),
                found_fields(found)
            ),
            Event::Refused {
                partition,
                from,
                to,
                why,
                ..
            } => format!("X {at} {partition} {from} {to} {}", one_line(why)),
            Event::End {
                partition,
                start,
                end,
                ..
            } => format!("E {at} {partition} {start} {end}"),
            Event::Mark { text, .. } => format!("M {at} {}", one_line(text)),
            Event::Note { text, .. } => format!("N {at} {}", one_line(text)),
            Event::Stopped { .. } => format!("W {at}"),
        }
    }

    /// Reads a line back; `None` when it is malformed.
    #[must_use]
    pub(crate) fn parse(line: &str) -> Option<Event> {
        let mut fields = Fields(line);
        let kind = fields.word()?;
        let at = fields.number()?;
        let event = match kind {
            "S" => Event::Sent {
                at,
                label: fields.label()?,
                digest: fields.digest()?,
            },
            "A" => Event::Acked {
                at,
                label: fields.label()?,
                offset: fields.number()?,
                latency: fields.number()?,
            },
            "U" => Event::Unknown {
                at,
                label: fields.label()?,
                why: fields.rest(),
            },
            "R" => fields.read(at)?,
            "X" => Event::Refused {
                at,
                partition: fields.number()?,
                from: fields.number()?,
                to: fields.number()?,
                why: fields.rest(),
            },
            "E" => Event::End {
                at,
                partition: fields.number()?,
                start: fields.number()?,
                end: fields.number()?,
            },
            "M" => Event::Mark {
                at,
                text: fields.rest(),
            },
            "N" => Event::Note {
                at,
                text: fields.rest(),
            },
            "W" => Event::Stopped { at },
            _ => return None,
        };
        fields.0.is_empty().then_some(event)
    }
}

fn fields(label: Label) -> String {
    format!("{} {} {}", label.producer, label.partition, label.number)
}

fn read_head(at: u64, reader: Reader) -> String {
    match reader {
        Reader::Live(number) => format!("R {at} {number}"),
        Reader::Final => format!("R {at} final"),
    }
}

fn found_fields(found: &Found) -> String {
    match found {
        Found::Ours {
            producer,
            number,
            digest,
            identity: Identity { id, epoch, sequence },
        } => format!("{producer} {number} {digest:08x} {id} {epoch} {sequence}"),
        Found::Foreign { why, digest, bytes } => {
            let why = match why {
                Foreign::Format => "format",
                Foreign::Checksum => "checksum",
                Foreign::Run => "run",
                Foreign::Partition => "partition",
            };
            format!("foreign {why} {digest:08x} {bytes}")
        }
    }
}

/// The rest of a line.
struct Fields<'a>(&'a str);

impl<'a> Fields<'a> {
    fn word(&mut self) -> Option<&'a str> {
        if self.0.is_empty() {
            return None;
        }
        let (word, rest) = self.0.split_once(' ').unwrap_or((self.0, ""));
        self.0 = rest;
        Some(word)
    }

    fn number<T: std::str::FromStr>(&mut self) -> Option<T> {
        self.word()?.parse().ok()
    }

    fn digest(&mut self) -> Option<u32> {
        u32::from_str_radix(self.word()?, 16).ok()
    }

    fn label(&mut self) -> Option<Label> {
        Some(Label {
            producer: self.number()?,
            partition: self.number()?,
            number: self.number()?,
        })
    }

    fn rest(&mut self) -> String {
        std::mem::take(&mut self.0).to_owned()
    }

    fn read(&mut self, at: u64) -> Option<Event> {
        let reader = match self.word()? {
            "final" => Reader::Final,
            number => Reader::Live(number.parse().ok()?),
        };
        let (partition, offset) = (self.number()?, self.number()?);
        let first = self.word()?;
        let found = if first == "foreign" {
            Found::Foreign {
                why: match self.word()? {
                    "format" => Foreign::Format,
                    "checksum" => Foreign::Checksum,
                    "run" => Foreign::Run,
                    "partition" => Foreign::Partition,
                    _ => return None,
                },
                digest: self.digest()?,
                bytes: self.number()?,
            }
        } else {
            Found::Ours {
                producer: first.parse().ok()?,
                number: self.number()?,
                digest: self.digest()?,
                identity: Identity {
                    id: self.number()?,
                    epoch: self.number()?,
                    sequence: self.number()?,
                },
            }
        };
        Some(Event::Read {
            at,
            reader,
            partition,
            offset,
            found,
        })
    }
}

impl fmt::Display for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reader::Live(number) => write!(f, "consumer {number}"),
            Reader::Final => f.write_str("the final read"),
        }
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Label {
            producer,
            partition,
            number,
        } = self;
        write!(
            f,
            "record {number} of producer {producer} in partition {partition}"
        )
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6} s: ", self.at() as f64 / 1e6)?;
        match self {
            Event::Sent { label, digest, .. } => write!(f, "sent {label} (digest {digest:08x})"),
            Event::Acked { label, offset, .. } => write!(f, "acknowledged {label} at offset {offset}"),
            Event::Unknown { label, why, .. } => write!(f, "unknown {label}: {why}"),
            Event::Read {
                reader,
                partition,
                offset,
                found,
                ..
            } => {
                write!(f, "{reader} saw at offset {offset} of partition {partition} ")?;
                match found {
                    Found::Ours {
                        producer,
                        number,
                        digest,
                        identity: i,
                    } => write!(
                        f,
                        "record {number} of producer {producer} (digest {digest:08x}, producer id {} epoch {} \
                         sequence {})",
                        i.id, i.epoch, i.sequence
                    ),
                    Found::Foreign { why, digest, bytes } => write!(
                        f,
                        "{bytes} bytes that are no record of this run ({why:?}, digest {digest:08x})"
                    ),
                }
            }
            Event::Refused {
                partition,
                from,
                to,
                why,
                ..
            } => write!(
                f,
                "offsets {from} to {to} of partition {partition} were refused: {why}"
            ),
            Event::End {
                partition,
                start,
                end,
                ..
            } => write!(
                f,
                "the final read of partition {partition} is complete: offsets {start} to {end}"
            ),
            Event::Mark { text, .. } => write!(f, "MARK {text}"),
            Event::Note { text, .. } => write!(f, "note: {text}"),
            Event::Stopped { .. } => write!(f, "the load stopped"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_back_as_they_were_written() {
        let label = Label {
            producer: 1,
            partition: 2,
            number: 3,
        };
        let identity = Identity {
            id: 7,
            epoch: 0,
            sequence: i32::MAX,
        };
        let ours = Found::Ours {
            producer: 1,
            number: 3,
            digest: 0xab,
            identity,
        };
        let mut events = vec![
            Event::Sent {
                at: 1,
                label,
                digest: 0xff,
            },
            Event::Acked {
                at: 2,
                label,
                offset: 9,
                latency: 1,
            },
            Event::Unknown {
                at: 3,
                label,
                why: "gave up after 1 s: a b".into(),
            },
            Event::Refused {
                at: 4,
                partition: 0,
                from: 1,
                to: 2,
                why: "DAMAGED_RANGE: x".into(),
            },
            Event::End {
                at: 5,
                partition: 0,
                start: 0,
                end: u64::MAX,
            },
            Event::Mark {
                at: 6,
                text: "pulled the plug".into(),
            },
            Event::Note {
                at: 7,
                text: "x".into(),
            },
            Event::Stopped { at: 8 },
        ];
        let foreign = [
            Foreign::Format,
            Foreign::Checksum,
            Foreign::Run,
            Foreign::Partition,
        ];
        let foreign = foreign.map(|why| Found::Foreign {
            why,
            digest: 1,
            bytes: 10,
        });
        for reader in [Reader::Live(4), Reader::Final] {
            for found in foreign.into_iter().chain([ours]) {
                events.push(Event::Read {
                    at: 9,
                    reader,
                    partition: 2,
                    offset: 5,
                    found,
                });
            }
        }
        for event in events {
            assert_eq!(
                Event::parse(&event.line()),
                Some(event.clone()),
                "{}",
                event.line()
            );
        }
    }

    #[test]
    fn malformed_lines_are_refused_and_text_stays_on_its_line() {
        for line in [
            "",
            "S",
            "S 1",
            "S 1 2 3 4",
            "S 1 2 3 4 zz",
            "W 1 2",
            "Q 1",
            "A 1 2 3 4 5",
            "R 1 c 0 0 0 0 0 0 0 0",
        ] {
            assert_eq!(Event::parse(line), None, "{line}");
        }
        let mark = Event::Mark {
            at: 1,
            text: "a\nb".into(),
        };
        assert_eq!(mark.line(), "M 1 a b");
    }
}
