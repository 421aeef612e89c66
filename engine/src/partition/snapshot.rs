//! The byte layout of a checkpoint snapshot: one header block, then one entry per partition.
//!
//! A snapshot is valid only if header and body match their checksums. The header is written with the last bytes, so a
//! torn snapshot is invalid. For the layout, see `docs/internals/formats.md`, section "Snapshot".

use std::borrow::Cow;
use std::io::Read;
use std::sync::Arc;

use lz4_flex::frame::FrameDecoder;
use thiserror::Error;

use crate::canary::Canary;
use crate::config::StoreConfig;
use crate::error::FenceReason;
use crate::formats::codec::{Put, Reader};
use crate::formats::epochs::EpochTable;
use crate::formats::producers::ProducerTable;
use crate::formats::transactions::TransactionTable;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::limits::{BLOCK, SMALL_LOG_BYTES, format_version, owner_of_version};
pub use crate::names::SNAPSHOT_FILES;
use crate::partition::damage::{Cause, Damage, GivenUp};
use crate::partition::deleted_prefix::DeletedPrefix;
use crate::partition::log::Log;
use crate::partition::packed::{PackSpan, Packed};
use crate::partition::segment::{Segment, SegmentState};
use crate::types::{LeaderEpoch, Lsn, Offset, Owner, PartitionId, Pos, Term, TopicId};

const MAGIC: u32 = u32::from_le_bytes(*b"RFCP");
const HEADER_BYTES: usize = 96;
/// Minimum size of an entry; bounds the count before anything is allocated.
const MIN_ENTRY: u64 = 64;

/// Why bytes are not a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SnapshotError {
    #[error("not a snapshot (wrong magic)")]
    Magic,
    #[error("unknown snapshot format version {0}")]
    Version(u32),
    #[error("checksum of the {0} does not match")]
    Checksum(&'static str),
    #[error("a length or count of the {0} is out of range")]
    Length(&'static str),
}

/// Header of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// Stored as the version. Those of the old library have [`Extras`] in their entries, and a body that is one LZ4 frame.
    pub(crate) owner: Owner,
    pub node: u32,
    pub generation: u64,
    pub shard: u16,
    pub term: Term,
    /// Number of the checkpoint; of two valid snapshots the higher one is newer.
    pub number: u64,
    /// Replay begins here: the lowest applied LSN of the entries.
    pub lsn: Lsn,
    /// Number of entries.
    pub count: u32,
    /// Bytes of the body, which begins at the second block.
    pub body_bytes: u64,
    /// Checksum of the body.
    pub(crate) body_crc: u32,
    /// `None` if the journal or the snapshots may hold deleted records. Otherwise the wall time before which they hold no record at all.
    pub(crate) erased_before_ms: Option<i64>,
    pub(crate) pack: PackSpan,
}

impl SnapshotHeader {
    /// Encodes into one block.
    #[must_use]
    pub(crate) fn encode(&self) -> BufSlice {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_u32(MAGIC);
        bytes.put_u32(format_version(self.owner));
        bytes.put_u32(self.node);
        bytes.put_u32(u32::from(self.shard));
        bytes.put_u64(self.generation);
        bytes.put_u64(self.term.0);
        bytes.put_u64(self.number);
        bytes.put_u64(self.lsn.0);
        bytes.put_u64(self.body_bytes);
        bytes.put_u32(self.count);
        bytes.put_u32(self.body_crc);
        bytes.put_u32(self.erased_before_ms.is_some().into());
        bytes.put_i64(self.erased_before_ms.unwrap_or(0));
        bytes.put_u64(self.pack.generation);
        bytes.put_u64(self.pack.len);
        bytes.resize(HEADER_BYTES - 4, 0);
        let crc = crc32fast::hash(&bytes);
        bytes.put_u32(crc);
        let mut block = AppendBuf::with_capacity(BLOCK);
        block.append(&bytes);
        block.append_zeros(BLOCK - bytes.len());
        block.freeze()
    }

    /// Decodes the first block of a snapshot file of `file_bytes`.
    ///
    /// # Errors
    /// [`SnapshotError`] when there is no header.
    pub fn decode(bytes: &[u8], file_bytes: u64) -> Result<SnapshotHeader, SnapshotError> {
        let bytes = bytes.get(..HEADER_BYTES).ok_or(SnapshotError::Length("header"))?;
        let mut reader = Reader::new(bytes);
        if reader.u32() != Some(MAGIC) {
            return Err(SnapshotError::Magic);
        }
        let version = reader.u32().unwrap_or(0);
        let owner = owner_of_version(version).ok_or(SnapshotError::Version(version))?;
        let (content, crc) = bytes.split_at(HEADER_BYTES - 4);
        if crc32fast::hash(content).to_le_bytes() != crc {
            return Err(SnapshotError::Checksum("header"));
        }
        let header = SnapshotHeader::parse(owner, &mut reader).ok_or(SnapshotError::Length("header"))?;
        let fits = header
            .body_bytes
            .checked_add(BLOCK as u64)
            .is_some_and(|end| end <= file_bytes);
        if !fits || (owner == Owner::Broker && u64::from(header.count) * MIN_ENTRY > header.body_bytes) {
            return Err(SnapshotError::Length("body"));
        }
        Ok(header)
    }

    fn parse(owner: Owner, reader: &mut Reader<'_>) -> Option<SnapshotHeader> {
        let node = reader.u32()?;
        let shard = u16::try_from(reader.u32()?).ok()?;
        Some(SnapshotHeader {
            owner,
            node,
            shard,
            generation: reader.u64()?,
            term: Term(reader.u64()?),
            number: reader.u64()?,
            lsn: Lsn(reader.u64()?),
            body_bytes: reader.u64()?,
            count: reader.u32()?,
            body_crc: reader.u32()?,
            erased_before_ms: (reader.u32()? == 1).then_some(reader.i64()?),
            pack: PackSpan {
                generation: reader.u64()?,
                len: reader.u64()?,
            },
        })
    }
}

/// The seed of a checkpoint's entry checksums. It combines the number with the term, because the number of a checkpoint
/// that a crash interrupted is used again.
pub(crate) fn entry_seed(term: Term, number: u64) -> u64 {
    if Canary::UnnumberedSnapshot.is_on() { 0 } else { term.0.rotate_left(32) ^ number }
}

/// Checksum of an entry, seeded with the identity of its checkpoint.
///
/// The seed ties a body to its header. An entry followed by its unseeded checksum leaves a CRC in a state that does not
/// depend on the entry. So the body's checksum would not depend on the content, and an old body of the same length
/// would pass under a new header.
fn entry_crc(seed: u64, content: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&seed.to_le_bytes());
    crc.update(content);
    crc.finalize()
}

/// Appends the snapshot entry of `log`, checksummed with `seed` ([`entry_seed`]). The entry includes everything that
/// the log accepted before LSN `applied`, and possibly more, which replay skips. With `carry`, it also holds every byte
/// that is in no file yet. Otherwise the caller must write back all whole blocks before the
/// snapshot becomes valid.
pub(crate) fn encode_entry(log: &Log, seed: u64, applied: Lsn, carry: bool, out: &mut Vec<u8>) {
    let start = out.len();
    out.put_u32(0);
    out.put(log.id.topic.0);
    out.put_u32(log.id.index);
    // Earlier releases read only the lowest bit.
    out.put_u32(log.epochs.hidden_accepted().0 << 1 | u32::from(log.fenced == Some(FenceReason::Damaged)));
    out.put_u64(log.unnamed_loss);
    out.put_u64(applied.0);
    out.put_u64(log.log_start.0);
    out.put_u64(log.high_watermark.0);
    out.put_u64(log.oldest.0);
    log.epochs.encode_into(out);
    log.producers.encode_into(out);
    out.put_u32(log.trusted_producers.len() as u32);
    log.trusted_producers.iter().for_each(|base| out.put_u64(base.0));
    encode_damage(log, out);
    let open = open_segments(log, carry);
    let vouched = vouched_segments(log, &open);
    out.put_u32(vouched.len() as u32);
    vouched.iter().for_each(|base| out.put_u64(base.0));
    out.put_u32(open.len() as u32);
    for segment in open {
        encode_segment(segment, carry, out);
    }
    log.producers.transactions.encode_into(out);
    let len = (out.len() - start + 4) as u32;
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    let crc = entry_crc(seed, &out[start..]);
    out.put_u32(crc);
}

/// The live segments, if the directory may hold leftover files that look like segments. A fenced log's leftovers are
/// not removed before a snapshot, so the snapshot must tell the next listing which segments are live.
fn vouched_segments(log: &Log, open: &[&Segment]) -> Vec<Offset> {
    if !log.leftovers {
        return Vec::new();
    }
    let is_open = |base: Offset| open.iter().any(|s| s.base == base);
    let in_memory = log.segments.iter().map(|s| s.base).filter(|base| !is_open(*base));
    log.vouched.iter().copied().chain(in_memory).collect()
}

fn encode_damage(log: &Log, out: &mut Vec<u8>) {
    let deleted = log
        .deleted_prefix
        .filter(|it| it.segment >= log.oldest)
        .map(DeletedPrefix::as_damage);
    let mut kept: Vec<&Damage> = deleted
        .iter()
        .chain(&log.damage)
        .filter(|damage| damage.is_kept() && !log.is_bad_sector(damage))
        .collect();
    kept.extend(log.lost_in_missing_files());
    kept.sort_by_key(|damage| damage.offsets.start);
    out.put_u32(kept.len() as u32);
    for damage in kept {
        out.put_u64(damage.offsets.start);
        out.put_u64(damage.offsets.end);
        out.put_u64(damage.segment.0);
        out.put_u64(damage.bytes.start);
        out.put_u64(damage.bytes.end);
        out.put_i64(damage.since_ms);
        out.put_u32(u32::from(damage.cause == Cause::Rotten));
    }
    // Pending give-up commands precede `applied`, so they are durable by the time this snapshot is valid.
    let orders = log.giving_up.iter().map(|(_, range)| range);
    out.put_u32((log.given_up.len() + log.giving_up.len()) as u32);
    for range in log.given_up.iter().chain(orders) {
        out.put_u64(range.offsets.start);
        out.put_u64(range.offsets.end);
        out.put_i64(range.since_ms);
    }
}

fn decode_damage(reader: &mut Reader<'_>) -> Option<Damage> {
    let offsets = reader.u64()?..reader.u64()?;
    let segment = Offset(reader.u64()?);
    let bytes = reader.u64()?..reader.u64()?;
    let since_ms = reader.i64()?;
    let cause = match reader.u32()? {
        0 => Cause::Lost,
        1 => Cause::Rotten,
        _ => return None,
    };
    let damage = Damage {
        offsets,
        segment,
        bytes,
        cause,
        since_ms,
    };
    (damage.offsets.start <= damage.offsets.end).then_some(damage)
}

fn decode_given_up(reader: &mut Reader<'_>) -> Option<GivenUp> {
    let range = GivenUp {
        offsets: reader.u64()?..reader.u64()?,
        since_ms: reader.i64()?,
    };
    (range.offsets.start <= range.offsets.end).then_some(range)
}

/// The segments whose bytes are not all in their files when the checkpoint completes: the active one and, with `carry`,
/// the sealing ones.
fn open_segments(log: &Log, carry: bool) -> Vec<&Segment> {
    let last = log.segments.len() - 1;
    let unsealed = |s: &Segment| carry && s.state() != SegmentState::Sealed;
    log.segments
        .iter()
        .enumerate()
        .filter(|(i, s)| *i == last || unsealed(s))
        .map(|(_, s)| s)
        .collect()
}

fn encode_segment(segment: &Segment, carry: bool, out: &mut Vec<u8>) {
    let floor = segment.end().floor(BLOCK as u64);
    let from = if carry { segment.written.min(floor).max(segment.tail.start()) } else { floor };
    out.put_u64(segment.base.0);
    out.put_u64(segment.next.0);
    out.put_u64(segment.end().0);
    out.put_u64(segment.end().0 - from.0);
    segment
        .tail
        .views(from, segment.end())
        .for_each(|slice| out.extend_from_slice(&slice));
}

/// The fields that only the old library's entries have.
#[derive(Debug, Clone)]
pub(crate) struct Extras {
    pub(crate) value: Option<Arc<[u8]>>,
    /// The tail of the only segment has zeros for these bytes, until recovery has read the pack.
    pub(crate) packed: Option<Packed>,
}

impl Extras {
    fn decode(reader: &mut Reader<'_>) -> Option<Extras> {
        let value = match reader.u32()?.checked_sub(1) {
            Some(len) => Some(reader.bytes(len as usize)?.into()),
            None => None,
        };
        let _stale_files = decode_offsets(reader)?;
        let packed = match Some(u64::from(reader.u32()?)).filter(|end| *end <= SMALL_LOG_BYTES)? {
            0 => None,
            end => Some(Packed {
                end: Pos(end),
                key: reader.u32()?,
                crc: reader.u32()?,
                next: Offset(reader.u64()?),
            }),
        };
        Some(Extras { value, packed })
    }
}

/// A segment as stored in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentEntry {
    pub base: Offset,
    pub next: Offset,
    pub end: Pos,
    /// Bytes before `end` that are not (all) in the file.
    pub tail: Vec<u8>,
}

/// A partition as stored in a snapshot.
#[derive(Debug, Clone)]
pub struct Entry {
    pub id: PartitionId,
    /// The partition is fenced because recovery could not identify what was lost.
    pub(crate) damaged: bool,
    /// If `damaged`: the number of lost journal bytes that may have held records of this partition.
    pub(crate) unnamed_loss: u64,
    pub applied: Lsn,
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub(crate) oldest: Offset,
    pub(crate) extras: Option<Extras>,
    pub epochs: EpochTable,
    pub producers: ProducerTable,
    /// Base offsets of the segments whose `.producers` files are valid.
    pub(crate) trusted_producers: Vec<Offset>,
    /// Base offsets of the live segments, if the directory may also hold leftover files.
    pub(crate) vouched: Vec<Offset>,
    pub damage: Vec<Damage>,
    pub given_up: Vec<GivenUp>,
    pub segments: Vec<SegmentEntry>,
}

/// Verifies the checksums of a body and decodes its entries.
///
/// # Errors
/// [`SnapshotError`] when a checksum does not match or an entry is malformed.
pub fn decode_body(
    header: &SnapshotHeader,
    body: &[u8],
    cfg: &StoreConfig,
) -> Result<Vec<Entry>, SnapshotError> {
    decode_entries(header, &plain_body(header, body)?, cfg)
}

/// Verifies a body as it is stored, and returns its entries and sections.
pub(crate) fn plain_body<'a>(
    header: &SnapshotHeader,
    stored: &'a [u8],
) -> Result<Cow<'a, [u8]>, SnapshotError> {
    if crc32fast::hash(stored) != header.body_crc {
        return Err(SnapshotError::Checksum("body"));
    }
    if header.owner == Owner::Broker {
        return Ok(stored.into());
    }
    let mut plain = Vec::new();
    match FrameDecoder::new(stored).read_to_end(&mut plain) {
        Ok(len) if u64::from(header.count) * MIN_ENTRY <= len as u64 => Ok(plain.into()),
        _ => Err(SnapshotError::Length("body")),
    }
}

pub(crate) fn decode_entries(
    header: &SnapshotHeader,
    plain: &[u8],
    cfg: &StoreConfig,
) -> Result<Vec<Entry>, SnapshotError> {
    let mut rest = plain;
    let mut entries = Vec::with_capacity(header.count as usize);
    for _ in 0..header.count {
        let len = Reader::new(rest).u32().ok_or(SnapshotError::Length("entry"))? as usize;
        let (bytes, after) = rest.split_at_checked(len).ok_or(SnapshotError::Length("entry"))?;
        rest = after;
        let (content, crc) = len
            .checked_sub(4)
            .map(|at| bytes.split_at(at))
            .ok_or(SnapshotError::Length("entry"))?;
        if entry_crc(entry_seed(header.term, header.number), content).to_le_bytes() != crc {
            return Err(SnapshotError::Checksum("entry"));
        }
        entries.push(decode_entry(header, content, cfg).ok_or(SnapshotError::Length("entry"))?);
    }
    Ok(entries)
}

fn decode_entry(header: &SnapshotHeader, content: &[u8], cfg: &StoreConfig) -> Option<Entry> {
    let mut reader = Reader::new(content);
    let _len = reader.u32()?;
    let topic = TopicId(reader.array()?);
    let id = PartitionId {
        topic,
        index: reader.u32()?,
    };
    let flags = reader.u32()?;
    let damaged = flags & 1 != 0;
    let unnamed_loss = reader.u64()?;
    let applied = Lsn(reader.u64()?);
    let (log_start, high_watermark) = (Offset(reader.u64()?), Offset(reader.u64()?));
    let oldest = Offset(reader.u64()?);
    let extras = match header.owner {
        Owner::Broker | Owner::Library => None,
        Owner::OldLibrary => Some(Extras::decode(&mut reader)?),
    };
    let packed = extras.as_ref().and_then(|it| it.packed);
    let (mut epochs, rest) = EpochTable::decode(reader.rest(), cfg.epoch_entries)?;
    epochs.set_accepted(LeaderEpoch(flags >> 1));
    let (mut producers, rest) = ProducerTable::decode(rest, cfg.producers)?;
    let mut reader = Reader::new(rest);
    let trusted_producers = decode_offsets(&mut reader)?;
    let count = reader.count(52)?;
    let mut damage = Vec::with_capacity(count);
    for _ in 0..count {
        damage.push(decode_damage(&mut reader)?);
    }
    let count = reader.count(24)?;
    let mut given_up = Vec::with_capacity(count);
    for _ in 0..count {
        given_up.push(decode_given_up(&mut reader)?);
    }
    let vouched = decode_offsets(&mut reader)?;
    let count = reader.count(32)?;
    let mut segments = Vec::with_capacity(count);
    for _ in 0..count {
        segments.push(decode_segment(&mut reader, packed)?);
    }
    producers.transactions = TransactionTable::decode(reader.rest())?;
    (!segments.is_empty()).then_some(Entry {
        id,
        damaged,
        unnamed_loss,
        applied,
        log_start,
        high_watermark,
        oldest,
        extras,
        epochs,
        producers,
        trusted_producers,
        vouched,
        damage,
        given_up,
        segments,
    })
}

fn decode_offsets(reader: &mut Reader<'_>) -> Option<Vec<Offset>> {
    let count = reader.count(8)?;
    (0..count).map(|_| reader.u64().map(Offset)).collect()
}

fn decode_segment(reader: &mut Reader<'_>, packed: Option<Packed>) -> Option<SegmentEntry> {
    let (base, next) = (Offset(reader.u64()?), Offset(reader.u64()?));
    let end = Pos(reader.u64()?);
    let len = usize::try_from(reader.u64()?).ok()?;
    let mut tail = vec![0; packed.map_or(0, |it| it.end.0 as usize)];
    tail.extend_from_slice(reader.bytes(len)?);
    let starts_at_block = (end.0.checked_sub(tail.len() as u64)?).is_multiple_of(BLOCK as u64);
    (starts_at_block && base <= next).then_some(SegmentEntry {
        base,
        next,
        end,
        tail,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::settings::LogSettings;
    use crate::types::ShardId;

    fn snapshot(term: Term, number: u64, offset: u64, partitions: u32) -> (SnapshotHeader, Vec<u8>) {
        let mut body = Vec::new();
        for index in 0..partitions {
            let id = PartitionId {
                topic: TopicId([4; 16]),
                index,
            };
            let mut log = Log::new(
                id,
                "t",
                LogSettings::default(),
                EpochTable::new(4),
                ProducerTable::new(4),
            );
            log.segments[0].base = Offset(offset);
            log.segments[0].next = Offset(offset);
            let seed = entry_seed(term, number);
            encode_entry(&log, seed, Lsn(offset), false, &mut body);
        }
        let header = SnapshotHeader {
            owner: Owner::Broker,
            pack: PackSpan::default(),
            node: 1,
            generation: 1,
            shard: 0,
            term,
            number,
            lsn: Lsn(offset),
            count: partitions,
            body_bytes: body.len() as u64,
            body_crc: crc32fast::hash(&body),
            erased_before_ms: None,
        };
        (header, body)
    }

    #[test]
    fn an_older_body_does_not_pass_under_a_newer_header() {
        let cfg = StoreConfig::new(1, ShardId(0));
        // An earlier checkpoint, or one that a crash interrupted.
        let older = [(Term(1), 7), (Term(2), 7), (Term(1), 9)];
        for (partitions, (term, number)) in (1..4).flat_map(|count| older.map(|name| (count, name))) {
            let (old, old_body) = snapshot(term, number, 100, partitions);
            let (new, new_body) = snapshot(Term(2), 9, 200, partitions);
            assert_eq!(old_body.len(), new_body.len());
            assert!(decode_body(&old, &old_body, &cfg).is_ok());
            assert!(decode_body(&new, &new_body, &cfg).is_ok());
            assert!(
                decode_body(&new, &old_body, &cfg).is_err(),
                "{partitions} partitions"
            );
        }
    }
}
