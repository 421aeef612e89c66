//! Checks one pass over a compacted log, by a consumer or over a replica's disk.
//!
//! Every record must be the one that was written at its offset, and every absent one needs a reason.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_protocol::records::{Record, RecordBatchDecoder};
use ringfence_engine::formats::batch::{self, BatchHeader, field};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::{History, Keyed, Written};
use crate::batch::crc;
use crate::cluster::MS;

/// When some batches were read, and in which leader epoch.
#[derive(Debug, Clone, Copy)]
pub(in crate::cluster) struct Reading {
    pub(in crate::cluster) requested_at: u64,
    pub(in crate::cluster) received_at: u64,
    pub(in crate::cluster) leader_epoch: Option<u32>,
    /// The node that served a consumer; `None` when the judge reads a disk.
    pub(in crate::cluster) server: Option<NodeId>,
    /// Offsets may lie between batches. Each still needs a reason to be absent.
    pub(in crate::cluster) has_gaps: bool,
}

#[derive(Debug, Default)]
pub(in crate::cluster) struct Scan {
    /// The offset that is expected next.
    pub(in crate::cluster) next: u64,
    /// The keys that have a value so far, with its offset.
    table: BTreeMap<String, (u64, Reading)>,
    /// The first record that was found although a complete cleaning removes it.
    pub(super) obsolete: Option<u64>,
    /// The offsets without a record.
    pub(super) removed: BTreeSet<u64>,
    /// The offsets at which the leader epoch changes.
    pub(super) epochs: BTreeMap<u64, u32>,
}

impl Scan {
    pub(in crate::cluster) fn starting_at(next: u64) -> Scan {
        Scan {
            next,
            ..Scan::default()
        }
    }

    /// Checks batches that continue the scan; the first may begin below its position. Returns the number of new
    /// records.
    pub(in crate::cluster) fn read(
        &mut self,
        keyed: &Keyed,
        id: PartitionId,
        batches: &[u8],
        reading: Reading,
    ) -> Result<u64, String> {
        let empty = History::default();
        let history = keyed.histories.get(&id).unwrap_or(&empty);
        let mut count = 0;
        for (index, parsed) in batch::batches(batches).enumerate() {
            let (header, bytes) = parsed.map_err(|error| format!("a batch at {}: {error}", self.next))?;
            while reading.has_gaps && self.next < header.base_offset.0 {
                self.absent(keyed, history, written_at(history, self.next)?, reading)?;
                self.next += 1;
            }
            self.check_header(&header, index == 0)?;
            let mut records = decode(&header, bytes)?.into_iter().peekable();
            for offset in header.base_offset.0..header.next_offset().0 {
                let found = records.next_if(|record| record.offset as u64 == offset);
                let written = written_at(history, offset)?;
                match found {
                    _ if offset < self.next => continue,
                    Some(found) => {
                        self.present(history, written, &found, reading)?;
                        count += 1;
                    }
                    None => self.absent(keyed, history, written, reading)?,
                }
                self.next += 1;
            }
            if let Some(record) = records.next() {
                return Err(format!(
                    "offsets changed: {} is out of order in {header:?}",
                    record.offset
                ));
            }
        }
        Ok(count)
    }

    fn check_header(&mut self, header: &BatchHeader, is_first: bool) -> Result<(), String> {
        let (base, next) = (header.base_offset.0, self.next);
        if base > next || (base < next && !is_first) {
            return Err(format!(
                "offsets changed: a batch begins at {base} instead of {next}"
            ));
        }
        if header.count == 0 && header.max_timestamp < 0 {
            return Err(format!("the batch at {base} reads as given up"));
        }
        let epoch = header
            .leader_epoch
            .ok_or_else(|| format!("the batch at {base} has no epoch"))?
            .0;
        match self.epochs.last_key_value() {
            Some((_, last)) if *last > epoch => {
                return Err(format!("the leader epoch falls from {last} to {epoch} at {base}"));
            }
            Some((_, last)) if *last == epoch => {}
            _ => drop(self.epochs.insert(next, epoch)),
        }
        Ok(())
    }

    fn present(
        &mut self,
        history: &History,
        written: &Written,
        found: &Record,
        reading: Reading,
    ) -> Result<(), String> {
        let offset = self.next;
        if !written.matches(found) {
            return Err(format!(
                "offsets changed: {offset} was written with key {:?} by {:?}, and holds another record with key {:?} by {:?}",
                written.key,
                written.producer,
                found.key,
                (found.producer_id, found.sequence)
            ));
        }
        if let Some(code) = history.refusal_of(found) {
            return Err(format!(
                "a refused write is stored: offset {offset} got error {code}"
            ));
        }
        if history.is_obsolete(offset) {
            self.obsolete.get_or_insert(offset);
        }
        match (&written.key, &written.value) {
            (Some(key), Some(_)) => drop(self.table.insert(key.clone(), (offset, reading))),
            (Some(key), None) => drop(self.table.remove(key)),
            (None, _) => {}
        }
        Ok(())
    }

    fn absent(
        &mut self,
        keyed: &Keyed,
        history: &History,
        written: &Written,
        reading: Reading,
    ) -> Result<(), String> {
        let offset = self.next;
        self.removed.insert(offset);
        if !keyed.is_compacted {
            return Err(format!(
                "offset {offset} is gone from a topic that is not compacted"
            ));
        }
        if !history.is_obsolete(offset) {
            return Err(format!(
                "the latest record of key {:?} is lost: offset {offset}, with {} committed",
                written.key,
                history.committed()
            ));
        }
        let Some(key) = written.key.as_ref().filter(|_| !history.is_superseded(offset)) else {
            return Ok(());
        };
        let age = reading.received_at - written.sent_at;
        if age + MS < keyed.retention_ns {
            return Err(format!(
                "the tombstone at {offset} is purged after only {} ms",
                age / MS
            ));
        }
        match self.table.remove(key) {
            Some((value, then)) if !may_miss_tombstone(keyed, then, reading) => Err(format!(
                "deleted key {key} returns: its value at {value} is there, and its tombstone at {offset} is not"
            )),
            _ => Ok(()),
        }
    }
}

fn written_at(history: &History, offset: u64) -> Result<&Written, String> {
    let written = history.get(offset);
    written.ok_or_else(|| format!("offset {offset} was never written"))
}

/// A reader that saw a value may miss its tombstone only if it takes longer than `delete.retention.ms` or switches to
/// another replica. A repair is such a switch: the damaged range may have held the last copy of the tombstone.
fn may_miss_tombstone(keyed: &Keyed, value: Reading, tombstone: Reading) -> bool {
    let is_slow = tombstone.received_at - value.requested_at > keyed.retention_ns;
    let is_settled = keyed.settled_at.is_some_and(|at| at <= value.requested_at);
    let is_repaired = tombstone.server.is_some_and(|node| {
        let meanwhile = (node, value.requested_at)..=(node, tombstone.received_at);
        keyed.repairs.range(meanwhile).next().is_some()
    });
    !is_settled && (is_slow || is_repaired || value.leader_epoch != tombstone.leader_epoch)
}

/// Decodes a batch with an implementation that is independent of the cleaner's.
fn decode(header: &BatchHeader, bytes: &[u8]) -> Result<Vec<Record>, String> {
    let unreadable = |error: String| format!("the batch at {} cannot be read: {error}", header.base_offset);
    if header.crc != crc(bytes) {
        return Err(unreadable("its CRC is wrong".to_owned()));
    }
    let plain = batch::plain(bytes, 1 << 20).map_err(|error| unreadable(error.to_string()))?;
    let mut plain = plain.into_owned();
    let plain_crc = crc(&plain);
    plain[field::CRC..field::ATTRIBUTES].copy_from_slice(&plain_crc.to_be_bytes());
    let decoded = RecordBatchDecoder::decode(&mut Bytes::from(plain));
    Ok(decoded.map_err(|error| unreadable(error.to_string()))?.records)
}
