//! The bytes of a frame: a header, batches, the directory of its entries, and a copy of the previous frame's directory.
//!
//! `docs/internals/library.md` has the layout.

use smallvec::SmallVec;

use crate::formats::batch::{self, put_varint, varlong};
use crate::formats::codec::{Put, Reader};
use crate::types::{LeaderEpoch, Offset};

const MAGIC: u32 = u32::from_le_bytes(*b"RFlf");
pub(super) const HEADER_BYTES: usize = 80;
/// The most that an entry takes, besides a value.
pub(crate) const ENTRY_BYTES: usize = 40;
/// A larger value is stored like a batch, so that snapshots do not repeat it.
pub(crate) const SMALL_VALUE_BYTES: usize = 1 << 10;

pub(crate) type SmallValue = SmallVec<u8, 32>;

/// The number that the program has given a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogNumber(pub(crate) u32);

/// Names a journal file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FileNo(pub(super) u32);

/// Counts the uses of all journal files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Incarnation(pub(super) u64);

impl Incarnation {
    pub(super) fn next(self) -> Incarnation {
        Incarnation(self.0 + 1)
    }
}

/// A position in the journal. Later bytes have higher ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub(super) incarnation: Incarnation,
    pub(super) pos: u32,
}

impl Address {
    pub(super) fn plus(self, bytes: usize) -> Address {
        Address {
            pos: self.pos + bytes as u32,
            ..self
        }
    }

    pub(super) fn encode(self, out: &mut impl Put) {
        out.put_u64(self.incarnation.0);
        out.put_u32(self.pos);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Address> {
        Some(Address {
            incarnation: Incarnation(reader.u64()?),
            pos: reader.u32()?,
        })
    }
}

/// Identifies a frame, so that one from before a crash cannot follow the frame that has replaced its predecessor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) address: Address,
    /// The checksum of its header.
    pub(super) sum: u32,
}

impl Link {
    pub(super) fn encode(self, out: &mut impl Put) {
        self.address.encode(out);
        out.put_u32(self.sum);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Link> {
        Some(Link {
            address: Address::decode(reader)?,
            sum: reader.u32()?,
        })
    }
}

/// The length and checksum of some bytes. That of batches covers only their labels.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Digest {
    pub(super) len: u32,
    pub(super) sum: u32,
}

impl Digest {
    pub(super) fn of(bytes: &[u8]) -> Digest {
        Digest {
            len: bytes.len() as u32,
            sum: crc32fast::hash(bytes),
        }
    }

    /// Adds a batch of `len` bytes that begins with `head`.
    pub(super) fn with_batch(self, head: &[u8], len: usize) -> Digest {
        Digest {
            len: self.len + len as u32,
            sum: continued(self.sum, batch::label(head)),
        }
    }

    /// Adds whole batches. `None` if one is malformed.
    pub(super) fn with_batches(self, bytes: &[u8]) -> Option<Digest> {
        batch::batches(bytes).try_fold(self, |digest, found| {
            let (_, batch) = found.ok()?;
            Some(digest.with_batch(batch, batch.len()))
        })
    }

    /// Whether `bytes` begin where `before` ends, and complete these batches without a flaw.
    pub(super) fn is_completed_by(self, before: Digest, bytes: &[u8]) -> bool {
        before.with_batches(bytes) == Some(self)
            && batch::batches(bytes)
                .flatten()
                .all(|(_, it)| batch::verify_crc(it))
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_number(out, self.len.into());
        out.put_u32(self.sum);
    }

    pub(super) fn decode(input: &mut &[u8]) -> Option<Digest> {
        let len = small_number(input)?;
        let (sum, rest) = input.split_first_chunk()?;
        *input = rest;
        let sum = u32::from_le_bytes(*sum);
        Some(Digest { len, sum })
    }
}

pub(super) fn continued(sum: u32, bytes: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new_with_initial(sum);
    crc.update(bytes);
    crc.finalize()
}

pub(super) fn put_number(out: &mut Vec<u8>, number: u64) {
    put_varint(out, number as i64);
}

pub(super) fn number(input: &mut &[u8]) -> Option<u64> {
    varlong(input).ok().map(|it| it as u64)
}

pub(super) fn small_number(input: &mut &[u8]) -> Option<u32> {
    number(input)?.try_into().ok()
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(super) fn bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = small_number(input)?;
    input.split_off(..len as usize)
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) address: Address,
    /// With the padding.
    pub(super) len: u32,
    pub(super) body_bytes: u32,
    pub(super) directory: Digest,
    pub(super) previous: Link,
    pub(super) previous_directory: Digest,
    /// Everything below was durable when this frame was made.
    pub(super) durable: Address,
    /// Differs for each open of the directory.
    pub(super) nonce: u64,
}

impl Header {
    /// Returns the checksum. No record can pass for a header, because that begins with the directory's `secret`.
    pub(super) fn encode(&self, secret: u32, out: &mut [u8]) -> u32 {
        let (mut head, fields) = out[..HEADER_BYTES].split_at_mut(8);
        let mut rest = &mut *fields;
        self.address.encode(&mut rest);
        self.previous.encode(&mut rest);
        self.durable.encode(&mut rest);
        let [own, copy] = [self.directory, self.previous_directory];
        for field in [self.len, self.body_bytes, own.len, own.sum, copy.len, copy.sum] {
            rest.put_u32(field);
        }
        rest.put_u64(self.nonce);
        let sum = continued(secret, fields);
        head.put_u32(MAGIC);
        head.put_u32(sum);
        sum
    }

    /// The header and its checksum.
    pub(super) fn decode(secret: u32, bytes: &[u8]) -> Option<(Header, u32)> {
        let mut reader = Reader::new(bytes.get(..HEADER_BYTES)?);
        reader.u32().filter(|magic| *magic == MAGIC)?;
        let sum = reader.u32()?;
        if sum != continued(secret, reader.rest()) {
            return None;
        }
        let digest = |reader: &mut Reader<'_>| {
            let (len, sum) = (reader.u32()?, reader.u32()?);
            Some(Digest { len, sum })
        };
        let header = Header {
            address: Address::decode(&mut reader)?,
            previous: Link::decode(&mut reader)?,
            durable: Address::decode(&mut reader)?,
            len: reader.u32()?,
            body_bytes: reader.u32()?,
            directory: digest(&mut reader)?,
            previous_directory: digest(&mut reader)?,
            nonce: reader.u64()?,
        };
        Some((header, sum))
    }
}

/// What an entry does to its log. The batches of the entries follow each other in the frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Edit {
    Create,
    /// The records `base..next`. Without bytes, they are lost.
    Append {
        base: Offset,
        next: Offset,
        digest: Digest,
    },
    /// One more batch for the span of the previous batch in the frame. The digest is that of the whole span.
    Extend {
        next: Offset,
        digest: Digest,
    },
    /// A copy that replaces the spans of `base..next`.
    Move {
        base: Offset,
        next: Offset,
        digest: Digest,
    },
    Truncate(Offset),
    Trim(Offset),
    Reset(Offset),
    StartEpoch(LeaderEpoch),
    SetValue(SmallValue),
    /// The value is the record of a batch. Without bytes, it is lost.
    SetLargeValue(Digest),
    MoveValue(Digest),
    Delete,
    /// An earlier release has found the log inconsistent.
    Fence,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    Edit(LogNumber, Edit),
    /// The batches of the next entry were damaged before they were copied.
    Damaged,
    /// The journal continues in this file.
    Next(FileNo),
}

const NEXT: u8 = 1;
const DAMAGED: u8 = 2;
const CREATE: u8 = 3;
const APPEND: u8 = 4;
const EXTEND: u8 = 5;
const MOVE: u8 = 6;
const TRUNCATE: u8 = 7;
const TRIM: u8 = 8;
const RESET: u8 = 9;
const START_EPOCH: u8 = 10;
const SET_VALUE: u8 = 11;
const SET_LARGE_VALUE: u8 = 12;
const MOVE_VALUE: u8 = 13;
const DELETE: u8 = 14;
const FENCE: u8 = 15;

impl Edit {
    /// The digest of the span or value whose bytes it adds to the frame.
    pub(super) fn digest(&self) -> Option<Digest> {
        match self {
            Edit::Append { digest, .. }
            | Edit::Extend { digest, .. }
            | Edit::Move { digest, .. }
            | Edit::SetLargeValue(digest)
            | Edit::MoveValue(digest) => Some(*digest),
            _ => None,
        }
    }

    pub(super) fn encode(&self, log: LogNumber, out: &mut Vec<u8>) {
        let (kind, numbers): (u8, &[u64]) = match self {
            Edit::Create => (CREATE, &[]),
            Edit::Append { base, next, .. } => (APPEND, &[base.0, next.0 - base.0]),
            Edit::Extend { next, .. } => (EXTEND, &[next.0]),
            Edit::Move { base, next, .. } => (MOVE, &[base.0, next.0 - base.0]),
            Edit::Truncate(offset) => (TRUNCATE, &[offset.0]),
            Edit::Trim(offset) => (TRIM, &[offset.0]),
            Edit::Reset(offset) => (RESET, &[offset.0]),
            Edit::StartEpoch(epoch) => (START_EPOCH, &[epoch.0.into()]),
            Edit::SetValue(_) => (SET_VALUE, &[]),
            Edit::SetLargeValue(_) => (SET_LARGE_VALUE, &[]),
            Edit::MoveValue(_) => (MOVE_VALUE, &[]),
            Edit::Delete => (DELETE, &[]),
            Edit::Fence => (FENCE, &[]),
        };
        out.push(kind);
        put_number(out, log.0.into());
        numbers.iter().for_each(|it| put_number(out, *it));
        if let Edit::SetValue(value) = self {
            put_bytes(out, value);
        } else if let Some(digest) = self.digest() {
            digest.encode(out);
        }
    }

    fn decode(kind: u8, input: &mut &[u8]) -> Option<Edit> {
        let mut offset = || number(input).map(Offset);
        Some(match kind {
            CREATE => Edit::Create,
            APPEND | MOVE => {
                let base = offset()?;
                let next = Offset(base.0.checked_add(offset()?.0)?);
                match (kind, Digest::decode(input)?) {
                    (APPEND, digest) => Edit::Append { base, next, digest },
                    (_, digest) => Edit::Move { base, next, digest },
                }
            }
            EXTEND => Edit::Extend {
                next: offset()?,
                digest: Digest::decode(input)?,
            },
            TRUNCATE => Edit::Truncate(offset()?),
            TRIM => Edit::Trim(offset()?),
            RESET => Edit::Reset(offset()?),
            START_EPOCH => Edit::StartEpoch(LeaderEpoch(small_number(input)?)),
            SET_VALUE => Edit::SetValue(bytes(input)?.into()),
            SET_LARGE_VALUE => Edit::SetLargeValue(Digest::decode(input)?),
            MOVE_VALUE => Edit::MoveValue(Digest::decode(input)?),
            DELETE => Edit::Delete,
            FENCE => Edit::Fence,
            _ => return None,
        })
    }
}

impl Entry {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Entry::Edit(log, edit) => edit.encode(*log, out),
            Entry::Damaged => out.push(DAMAGED),
            Entry::Next(file) => {
                out.push(NEXT);
                put_number(out, file.0.into());
            }
        }
    }

    pub(super) fn decode_all(mut directory: &[u8]) -> Option<Vec<Entry>> {
        let (mut entries, input) = (Vec::new(), &mut directory);
        while let Some(&kind) = input.split_off_first() {
            entries.push(match kind {
                DAMAGED => Entry::Damaged,
                NEXT => Entry::Next(FileNo(small_number(input)?)),
                _ => Entry::Edit(LogNumber(small_number(input)?), Edit::decode(kind, input)?),
            });
        }
        Some(entries)
    }
}

/// Where in a frame the span or value of each entry begins.
#[derive(Debug, Default)]
pub(super) struct BodyCursor {
    /// Of the last span, counted from the start of the body.
    start: u32,
    digest: Digest,
}

impl BodyCursor {
    /// Passes an entry. Returns where its span begins, and what that had before.
    pub(super) fn pass(&mut self, edit: &Edit) -> (u32, Digest) {
        let Some(digest) = edit.digest() else {
            return (self.end(), Digest::default());
        };
        if !matches!(edit, Edit::Extend { .. }) {
            (self.start, self.digest) = (self.end(), Digest::default());
        }
        (self.start, std::mem::replace(&mut self.digest, digest))
    }

    pub(super) fn end(&self) -> u32 {
        self.start + self.digest.len
    }
}
