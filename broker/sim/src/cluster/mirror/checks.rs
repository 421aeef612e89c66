//! The mirror's invariants, on the log of each replica of a copy.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_core::mirror::Stop;
use ringfence_engine::formats::batch;

use super::source::{Fate, Source, key_of, number_of, value_of};
use crate::cluster::recovered::Log;

/// What a replica has.
struct Contents {
    end: u64,
    numbers: Vec<u64>,
}

/// Every record is the source's at its offset, and is committed.
fn read(source: &Source, log: &Log) -> Result<Contents, String> {
    let (mut end, mut numbers) = (log.start, Vec::new());
    for (header, bytes) in batch::batches(&log.batches).flatten() {
        if header.producer_id != -1 || header.is_transactional() || !batch::verify_crc(bytes) {
            return Err(format!(
                "the copy has a producer's batch, or a damaged one: {header:?}"
            ));
        }
        end = header.next_offset().0;
        let plain = batch::plain(bytes, usize::MAX).map_err(|it| it.to_string())?;
        let records = batch::records(&plain).map_err(|it| it.to_string())?.flatten();
        for record in records.filter(|it| !header.is_marker() && it.offset.0 >= log.start) {
            if record.key.is_none() {
                return Err(format!(
                    "offset {} of the copy has a record that a client wrote here",
                    record.offset
                ));
            }
            let (number, offset) = (number_of(&record), record.offset.0);
            let (written, key) = (source.written.get(number as usize), key_of(number).to_be_bytes());
            let is_same = record.key == Some(&key)
                && record.value == value_of(number).as_deref()
                && record.headers.eq([(&b"h"[..], Some(&key[..]))]);
            match written.filter(|it| is_same && it.offset == offset) {
                None => {
                    return Err(format!(
                        "offset {offset} of the copy has a record that the source never had there"
                    ));
                }
                Some(it) if it.fate != Fate::Committed => {
                    return Err(format!("the copy has a record that is {:?}", it.fate));
                }
                Some(_) => numbers.push(number),
            }
        }
    }
    Ok(Contents { end, numbers })
}

/// The keys that have a value, with their records.
fn table(numbers: impl Iterator<Item = u64>) -> BTreeMap<u64, u64> {
    let mut table = BTreeMap::from_iter(numbers.map(|it| (key_of(it), it)));
    table.retain(|_, number| value_of(*number).is_some());
    table
}

/// `stops` has that of each mirror at the end. `may_start_at` is the highest offset below which the copy may have deleted.
pub(super) fn check(
    source: &Source,
    log: &Log,
    stops: &[Option<Stop>],
    may_start_at: u64,
) -> Result<(), String> {
    let Contents { end, numbers } = read(source, log)?;
    let offset_of = |number: &u64| source.written[*number as usize].offset;
    let truncated_before = numbers
        .iter()
        .filter_map(|it| source.written[*it as usize].truncated_before)
        .min();
    if truncated_before.is_some_and(|first| numbers.iter().any(|it| *it >= first)) {
        return Err("the copy mixes records from before and after a truncation of the source".to_owned());
    }
    if log.start > may_start_at {
        return Err(format!("the copy has deleted its records below {}", log.start));
    }
    let copied = BTreeSet::from_iter(&numbers);
    let mut expected = source
        .live()
        .filter(|it| (log.start..end).contains(&offset_of(it)));
    let is_diverged =
        stops.contains(&Some(Stop::Diverged)) || (source.has_truncated && stops.iter().all(Option::is_some));
    if let Some(lost) = expected.find(|it| !is_diverged && !copied.contains(it)) {
        return Err(format!("the copy hides a hole at offset {}", offset_of(&lost)));
    }
    for stop in stops {
        let is_true = match stop {
            None => end == source.end && truncated_before.is_none(),
            Some(Stop::Diverged) => source.has_truncated,
            Some(Stop::MissedRecords) => end < source.start,
            Some(Stop::MissedTombstones) => source.has_compacted,
            Some(_) => false,
        };
        if !is_true {
            return Err(format!(
                "the copy ends at {end} with the stop {stop:?}, and its source has {}..{}",
                source.start, source.end
            ));
        }
    }
    let is_comparable = stops.iter().all(Option::is_none) && source.has_compacted && !source.has_truncated;
    if is_comparable && table(numbers.into_iter()) != table(source.live()) {
        Err("the copy has missed a tombstone".to_owned())
    } else {
        Ok(())
    }
}

/// Two replicas have the same batches. One whose log starts inside a filler has only the rest of that.
pub(super) fn compare(one: &[u8], other: &[u8]) -> Result<(), String> {
    let [mut one, mut other] = [one, other].map(|log| {
        let mut batches = batch::batches(log).flatten().peekable();
        batches.next_if(|(header, _)| header.count == 0);
        batches
    });
    loop {
        match (one.next(), other.next()) {
            (None, None) => return Ok(()),
            (Some((_, one)), Some((_, other))) if one == other => {}
            (one, other) => {
                let headers = [one, other].map(|it| it.map(|(header, _)| header));
                return Err(format!("the replicas of the copy differ: {headers:?}"));
            }
        }
    }
}
