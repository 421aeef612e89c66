//! Judges a history: a pure function of its events, in the order in which they were written down.
//!
//! That order is the order in which things happened at one client process, so it proves more than times would: a record
//! acknowledged on an earlier line than the one that sent another stands before it in the log.
//!
//! What is allowed: a record whose fate the producer was not told ([`Event::Unknown`]) or that is still on its way may
//! be stored or not, and when it is, it may stand behind later ones of the same producer. All else is in
//! [`Kind`].
//!
//! Memory: about [`BYTES_PER_RECORD`] per record of the partitions judged; a long history is judged a few partitions at
//! a time ([`Judge::new`]'s `mine`).

use std::collections::HashMap;
use std::mem::size_of;

use super::event::{Event, Found, Identity, Reader};
use super::record::{Foreign, Label};
use super::violation::{Kind, Violations};

/// What a record takes while its partition is judged.
pub(crate) const BYTES_PER_RECORD: u64 = (size_of::<Sent>() + size_of::<Slot>()) as u64;

/// An offset and the line that tells it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place {
    offset: u64,
    line: u64,
}

/// A record that was sent.
#[derive(Debug)]
struct Sent {
    line: u64,
    digest: u32,
    /// The highest offset acknowledged in its partition before it was sent.
    floor: Option<Place>,
    acked: Option<Place>,
    settled: bool,
    /// Where it was seen first.
    found: Option<Place>,
}

/// What was seen at an offset.
#[derive(Debug, Clone, Copy)]
struct Slot {
    content: Content,
    /// First line that saw it.
    line: u64,
    /// Line of the final read; 0 when it did not see it.
    last: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content {
    Record { producer: u32, number: u64, digest: u32 },
    Foreign(u32),
}

/// The last record of a producer id in the log.
#[derive(Debug, Clone, Copy)]
struct Tail {
    sequence: i32,
    number: u64,
    line: u64,
}

/// A record that stands behind a later one of its producer.
#[derive(Debug)]
struct Late {
    label: Label,
    line: u64,
    later_line: u64,
}

#[derive(Debug)]
struct Partition {
    index: u32,
    /// By producer and number.
    sent: Vec<Vec<Sent>>,
    /// All of them.
    count: usize,
    /// By offset.
    log: Vec<Option<Slot>>,
    readers: HashMap<Reader, Place>,
    /// Highest acknowledged offset.
    acked: Option<Place>,
    tails: HashMap<(i64, i16), Tail>,
    /// Whether offsets were left out, so that a sequence may begin anywhere.
    torn: bool,
    /// By producer: the highest number in the log so far, and its line.
    tops: HashMap<u32, (u64, u64)>,
    late: Vec<Late>,
    /// Refused ranges: first offset, offset after the last, line.
    refused: Vec<(u64, u64, u64)>,
    end: Option<(u64, u64)>,
}

/// What came of judging.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// Broken promises.
    pub(crate) violations: Violations,
    /// Records with an unknown fate that are stored.
    pub(crate) unknown_stored: u64,
    /// Partitions whose final read is not in the history, so that losses cannot be told.
    pub(crate) unread: Vec<u32>,
}

impl Verdict {
    /// Adds the verdict on other partitions.
    pub(crate) fn add(&mut self, other: Verdict) {
        self.violations.add_all(other.violations);
        self.unknown_stored += other.unknown_stored;
        self.unread.extend(other.unread);
        self.unread.sort_unstable();
    }
}

/// Judges the partitions it is given, one event after the other.
#[derive(Debug)]
pub(crate) struct Judge {
    /// By number; `None` for those of others.
    partitions: Vec<Option<Partition>>,
    violations: Violations,
}

impl Judge {
    /// A judge of the partitions for which `mine` is true.
    #[must_use]
    pub(crate) fn new(partitions: u32, producers: u32, mine: impl Fn(u32) -> bool) -> Judge {
        let partition = |index| {
            mine(index).then(|| Partition {
                index,
                sent: (0..producers).map(|_| Vec::new()).collect(),
                count: 0,
                log: Vec::new(),
                readers: HashMap::new(),
                acked: None,
                tails: HashMap::new(),
                torn: false,
                tops: HashMap::new(),
                late: Vec::new(),
                refused: Vec::new(),
                end: None,
            })
        };
        Judge {
            partitions: (0..partitions).map(partition).collect(),
            violations: Violations::default(),
        }
    }

    /// Takes the next event.
    ///
    /// # Errors
    /// When no run of torture writes such a line here; the history is then no evidence.
    pub(crate) fn take(&mut self, line: u64, event: &Event) -> Result<(), String> {
        let index = match event {
            Event::Sent { label, .. } | Event::Acked { label, .. } | Event::Unknown { label, .. } => {
                label.partition
            }
            Event::Read { partition, .. }
            | Event::Refused { partition, .. }
            | Event::End { partition, .. } => *partition,
            Event::Mark { .. } | Event::Note { .. } | Event::Stopped { .. } => return Ok(()),
        };
        let slot = self.partitions.get_mut(index as usize);
        let slot = slot.ok_or_else(|| format!("there is no partition {index}"))?;
        let Some(partition) = slot.as_mut() else {
            return Ok(());
        };
        match *event {
            Event::Sent { label, digest, .. } => partition.sent(line, label, digest),
            Event::Acked { label, offset, .. } => {
                partition.acked(Place { offset, line }, label, &mut self.violations)
            }
            Event::Unknown { label, .. } => partition.settle(label).map(|_| ()),
            Event::Read {
                reader,
                offset,
                ref found,
                ..
            } => {
                partition.read(Place { offset, line }, reader, found, &mut self.violations);
                Ok(())
            }
            Event::Refused { from, to, .. } => partition.refuse(line, from, to),
            Event::End { start, end, .. } => {
                partition.end = Some((end, line));
                // Read once, from the start the broker names to its end.
                (start <= end)
                    .then_some(())
                    .ok_or_else(|| "it ends before it starts".into())
            }
            Event::Mark { .. } | Event::Note { .. } | Event::Stopped { .. } => Ok(()),
        }
    }

    /// The verdict, when the history is at its end.
    #[must_use]
    pub(crate) fn finish(mut self) -> Verdict {
        let mut verdict = Verdict::default();
        for partition in self.partitions.into_iter().flatten() {
            verdict.unknown_stored += partition.unknown_stored();
            let index = partition.index;
            if !partition.finish(&mut self.violations) {
                verdict.unread.push(index);
            }
        }
        verdict.violations = self.violations;
        verdict
    }
}

impl Partition {
    fn sent(&mut self, line: u64, label: Label, digest: u32) -> Result<(), String> {
        let floor = self.acked;
        let records = self.sent.get_mut(label.producer as usize);
        let records = records.ok_or_else(|| format!("there is no producer {}", label.producer))?;
        if records.len() as u64 != label.number {
            return Err(format!("{label} is sent after {} others", records.len()));
        }
        records.push(Sent {
            line,
            digest,
            floor,
            acked: None,
            settled: false,
            found: None,
        });
        self.count += 1;
        Ok(())
    }

    fn record(&mut self, producer: u32, number: u64) -> Option<&mut Sent> {
        let number = usize::try_from(number).ok()?;
        self.sent.get_mut(producer as usize)?.get_mut(number)
    }

    /// A record's fate is told; once.
    fn settle(&mut self, label: Label) -> Result<&mut Sent, String> {
        let record = self.record(label.producer, label.number);
        let record = record.ok_or_else(|| format!("{label} was not sent"))?;
        if std::mem::replace(&mut record.settled, true) {
            return Err(format!("the outcome of {label} is recorded twice"));
        }
        Ok(record)
    }

    fn acked(&mut self, at: Place, label: Label, violations: &mut Violations) -> Result<(), String> {
        let record = self.settle(label)?;
        record.acked = Some(at);
        let (line, floor) = (record.line, record.floor);
        if let Some(floor) = floor.filter(|floor| floor.offset >= at.offset) {
            let what = format!(
                "{label} is stored at offset {}, not behind offset {}, which was acknowledged before it was sent",
                at.offset, floor.offset
            );
            violations.add(Kind::Reorder, self.index, what, &[floor.line, line, at.line]);
        }
        if self.acked.is_none_or(|highest| highest.offset < at.offset) {
            self.acked = Some(at);
        }
        Ok(())
    }

    fn refuse(&mut self, line: u64, from: u64, to: u64) -> Result<(), String> {
        if from >= to {
            return Err("the range is empty".into());
        }
        self.refused.push((from, to, line));
        self.torn = true;
        // The final read goes on behind the range.
        let last = Place { offset: to - 1, line };
        self.readers.insert(Reader::Final, last);
        Ok(())
    }

    fn read(&mut self, at: Place, reader: Reader, found: &Found, violations: &mut Violations) {
        self.step(at, reader, violations);
        let content = match *found {
            Found::Ours {
                producer,
                number,
                digest,
                ..
            } => Content::Record {
                producer,
                number,
                digest,
            },
            Found::Foreign { digest, .. } => Content::Foreign(digest),
        };
        let Some(known) = self.place(at.offset) else {
            // An offset so high that no memory holds what lies below it; the step to it is reported as a hole.
            return;
        };
        let last = if reader == Reader::Final { at.line } else { 0 };
        let Some(slot) = known else {
            *known = Some(Slot {
                content,
                line: at.line,
                last,
            });
            self.first_seen(at, found, violations);
            return;
        };
        slot.last = slot.last.max(last);
        if slot.content == content {
            return;
        }
        let lines = [slot.line, at.line];
        if reader == Reader::Final {
            slot.content = content;
        }
        let what = format!(
            "offset {} of partition {} held two records",
            at.offset, self.index
        );
        violations.add(Kind::Changed, self.index, what, &lines);
        if reader == Reader::Final {
            self.belongs(at, found, violations);
        }
    }

    /// The place for what was seen at an offset; `None` when the offset is out of all proportion to what was sent.
    fn place(&mut self, offset: u64) -> Option<&mut Option<Slot>> {
        // Duplicates could double the log and more; a bound keeps a mad offset from taking all memory.
        let bound = self.count.saturating_mul(4).saturating_add(1 << 20);
        let index = usize::try_from(offset).ok().filter(|index| *index < bound)?;
        if index >= self.log.len() {
            self.log.resize(index + 1, None);
        }
        self.log.get_mut(index)
    }

    /// A reader goes from offset to offset, from 0 on.
    fn step(&mut self, at: Place, reader: Reader, violations: &mut Violations) {
        let before = self.readers.insert(reader, at);
        let expected = before.map_or(0, |before| before.offset + 1);
        let lines = [before.map_or(at.line, |before| before.line), at.line];
        let partition = self.index;
        if at.offset < expected {
            let what = format!(
                "{reader} was given offset {} of partition {partition} where {expected} was next",
                at.offset
            );
            violations.add(Kind::Backwards, partition, what, &lines);
        } else if at.offset > expected {
            self.torn = true;
            let what = format!(
                "{reader} was given offset {} of partition {partition} where {expected} was next",
                at.offset
            );
            violations.add(Kind::Hole, partition, what, &lines);
        }
    }

    /// A record is seen at an offset that nobody has seen before.
    fn first_seen(&mut self, at: Place, found: &Found, violations: &mut Violations) {
        self.belongs(at, found, violations);
        let Found::Ours {
            producer,
            number,
            identity,
            ..
        } = *found
        else {
            return;
        };
        // What follows holds when the log grows record by record; the first reader at the end sees it so.
        if at.offset + 1 != self.log.len() as u64 {
            return;
        }
        self.follows(at, number, identity, violations);
        let top = self.tops.entry(producer).or_insert((number, at.line));
        if number > top.0 {
            *top = (number, at.line);
        } else if number < top.0 {
            let label = Label {
                producer,
                partition: self.index,
                number,
            };
            self.late.push(Late {
                label,
                line: at.line,
                later_line: top.1,
            });
        }
    }

    /// A record must be one that was sent, with its bytes, and be there once.
    fn belongs(&mut self, at: Place, found: &Found, violations: &mut Violations) {
        let partition = self.index;
        let (producer, number, digest) = match *found {
            Found::Ours {
                producer,
                number,
                digest,
                ..
            } => (producer, number, digest),
            Found::Foreign { why, .. } => {
                let kind = match why {
                    Foreign::Checksum => Kind::Corrupt,
                    Foreign::Format | Foreign::Run | Foreign::Partition => Kind::Phantom,
                };
                let what = format!(
                    "offset {} of partition {partition} holds no record of this run",
                    at.offset
                );
                violations.add(kind, partition, what, &[at.line]);
                return;
            }
        };
        let label = Label {
            producer,
            partition,
            number,
        };
        let Some(record) = self.record(producer, number) else {
            let what = format!("offset {} holds {label}, which was not sent", at.offset);
            violations.add(Kind::Phantom, partition, what, &[at.line]);
            return;
        };
        if record.digest != digest {
            let what = format!(
                "the bytes of {label} at offset {} are not those that were sent",
                at.offset
            );
            violations.add(Kind::Corrupt, partition, what, &[record.line, at.line]);
        }
        match record.found {
            None => record.found = Some(at),
            Some(first) if first.offset != at.offset => {
                let what = format!(
                    "{label} is at offset {} and at offset {}",
                    first.offset, at.offset
                );
                violations.add(Kind::Duplicate, partition, what, &[first.line, at.line]);
            }
            Some(_) => {}
        }
    }

    /// Within a producer id, sequences are contiguous from 0 and records in the order of sending.
    fn follows(&mut self, at: Place, number: u64, identity: Identity, violations: &mut Violations) {
        let partition = self.index;
        let tail = Tail {
            sequence: identity.sequence,
            number,
            line: at.line,
        };
        let before = self.tails.insert((identity.id, identity.epoch), tail);
        let expected = match before {
            // Sequences wrap from i32::MAX to 0.
            Some(before) => before.sequence.checked_add(1).unwrap_or(0),
            None => 0,
        };
        if identity.sequence != expected && !self.torn && identity.id >= 0 {
            let what = format!(
                "offset {} of partition {partition} has sequence {} of producer id {} where {expected} was next",
                at.offset, identity.sequence, identity.id
            );
            let lines = [before.map_or(at.line, |before| before.line), at.line];
            violations.add(Kind::Sequence, partition, what, &lines);
        }
        if let Some(before) = before.filter(|before| before.number > number) {
            let what = format!(
                "offset {} of partition {partition} holds record {number} of its producer behind record {}",
                at.offset, before.number
            );
            violations.add(Kind::Reorder, partition, what, &[before.line, at.line]);
        }
    }

    fn unknown_stored(&self) -> u64 {
        let records = self.sent.iter().flatten();
        records
            .filter(|record| record.acked.is_none() && record.found.is_some())
            .count() as u64
    }

    /// Judges what only the end tells; false when the final read is missing.
    fn finish(mut self, violations: &mut Violations) -> bool {
        for late in std::mem::take(&mut self.late) {
            self.judge_late(&late, violations);
        }
        let Some((end, end_line)) = self.end else {
            return false;
        };
        for (producer, records) in self.sent.iter().enumerate() {
            for (number, record) in records.iter().enumerate() {
                let label = Label {
                    producer: producer as u32,
                    partition: self.index,
                    number: number as u64,
                };
                if let Some(acked) = record.acked {
                    self.judge_acked(label, record, acked, (end, end_line), violations);
                }
            }
        }
        self.judge_seen(end_line, violations);
        true
    }

    /// A record behind a later one of its producer: allowed only when its fate is unknown.
    fn judge_late(&mut self, late: &Late, violations: &mut Violations) {
        let label = late.label;
        let acked = self
            .record(label.producer, label.number)
            .and_then(|record| record.acked);
        let Some(acked) = acked else {
            return;
        };
        let what = format!("{label} is stored after a record that its producer sent later");
        violations.add(
            Kind::Reorder,
            self.index,
            what,
            &[late.later_line, late.line, acked.line],
        );
    }

    fn judge_acked(
        &self,
        label: Label,
        record: &Sent,
        acked: Place,
        (end, end_line): (u64, u64),
        violations: &mut Violations,
    ) {
        let holds = |offset: u64| {
            let slot = usize::try_from(offset).ok().and_then(|index| self.log.get(index));
            slot.copied().flatten().filter(|slot| {
                let Content::Record { producer, number, .. } = slot.content else {
                    return false;
                };
                slot.last > 0 && (producer, number) == (label.producer, label.number)
            })
        };
        if holds(acked.offset).is_some() {
            return;
        }
        let covers = |range: &&(u64, u64, u64)| (range.0..range.1).contains(&acked.offset);
        if let Some(refused) = self.refused.iter().find(covers) {
            let what = format!("{label}, acknowledged at offset {}, is refused", acked.offset);
            violations.add(Kind::Unreadable, self.index, what, &[acked.line, refused.2]);
            return;
        }
        if let Some(elsewhere) = record.found.and_then(|found| holds(found.offset)) {
            let what = format!(
                "{label} is not at offset {}, where it was acknowledged",
                acked.offset
            );
            violations.add(Kind::Misplaced, self.index, what, &[acked.line, elsewhere.last]);
            return;
        }
        // What the final read saw there instead; else where the log ends.
        let slot = usize::try_from(acked.offset)
            .ok()
            .and_then(|index| self.log.get(index));
        let instead = slot.copied().flatten().map_or(0, |slot| slot.last);
        let (proof, seen) = match instead {
            0 => (end_line, format!("the log ends at {end}")),
            line => (line, "another one is there".into()),
        };
        let what = format!(
            "{label} was acknowledged at offset {} and is not there: {seen}",
            acked.offset
        );
        violations.add(Kind::LostAck, self.index, what, &[record.line, acked.line, proof]);
    }

    /// What a consumer was given must be there at the end.
    fn judge_seen(&self, end_line: u64, violations: &mut Violations) {
        for (offset, slot) in self.log.iter().enumerate() {
            let Some(slot) = slot.filter(|slot| slot.last == 0) else {
                continue;
            };
            let offset = offset as u64;
            if self
                .refused
                .iter()
                .any(|range| (range.0..range.1).contains(&offset))
            {
                continue;
            }
            let what = format!(
                "a consumer was given offset {offset} of partition {}, and it is not there any more",
                self.index
            );
            violations.add(Kind::LostRead, self.index, what, &[slot.line, end_line]);
        }
    }
}

#[cfg(test)]
mod tests;
