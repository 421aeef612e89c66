//! The key map of a pass: which keys occur in the uncleaned part of a log, and which record is the latest of each.
//!
//! Records are numbered in the order in which they are added. The second reading meets them in the same order, so it needs only a
//! bit per record, and can judge a whole batch without decompressing it.
use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::ops::Range;

use siphasher::sip128::SipHasher13;

/// Digest, record number and the table's control byte.
const SLOT_BYTES: usize = 17;
/// Keys are spread over small tables, so that growing one never stalls the shard.
const TABLE_SLOTS: usize = 4096;

/// The hash key. A client that knew it could craft a key collision, and so delete another key's record.
#[derive(Clone, Copy)]
pub(super) struct Secret(SipHasher13);

impl Secret {
    pub(super) fn new(bits: u128) -> Secret {
        Secret(SipHasher13::new_with_key(&bits.to_le_bytes()))
    }

    /// Derives a secret for one pass, and moves on.
    pub(super) fn next(&mut self) -> Secret {
        let for_pass = Secret::new(self.hash(b"pass"));
        *self = Secret::new(self.hash(b"next"));
        for_pass
    }

    fn hash(&self, bytes: &[u8]) -> u128 {
        self.0.hash(bytes).as_u128()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

/// 96 bits of a key's hash; 32 more choose its table. Two of 10 million keys collide with a probability below 10^-15.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Digest([u32; 3]);

impl Hash for Digest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(u64::from(self.0[0]) << 32 | u64::from(self.0[1]));
    }
}

/// A digest needs no second hashing.
#[derive(Debug, Default)]
struct Identity(u64);

impl Hasher for Identity {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a digest writes one u64");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The map has no room for another record; the pass ends before it.
#[derive(Debug)]
pub(super) struct Full;

#[derive(Debug)]
pub(super) struct KeyMap {
    tables: Vec<HashMap<Digest, u32, BuildHasherDefault<Identity>>>,
    secret: Secret,
    keys_per_table: usize,
    /// By record number: whether the record survives.
    live: Vec<u64>,
    records: u32,
    max_records: u32,
}

impl KeyMap {
    /// A map for at most `offsets` records that stays within `budget` bytes: an eighth for the bits, the rest for keys.
    pub(super) fn new(budget: usize, offsets: u64, secret: Secret) -> KeyMap {
        let slots = (budget / 8 * 7 / SLOT_BYTES).max(8);
        let per_table = TABLE_SLOTS.min(1 << slots.ilog2());
        let useful = usize::try_from(offsets).map_or(usize::MAX, |keys| keys / (per_table / 2) + 1);
        KeyMap {
            tables: vec![HashMap::default(); (slots / per_table).min(useful)],
            secret,
            keys_per_table: per_table / 8 * 7,
            live: Vec::new(),
            records: 0,
            max_records: u32::try_from(budget.max(64)).unwrap_or(u32::MAX),
        }
    }

    fn locate(&self, key: &[u8]) -> (usize, Digest) {
        let hash = self.secret.hash(key);
        let table = ((hash >> 96) as u64 * self.tables.len() as u64) >> 32;
        (
            table as usize,
            Digest([hash as u32, (hash >> 32) as u32, (hash >> 64) as u32]),
        )
    }

    /// Adds the next record, which supersedes the last one with its key.
    pub(super) fn add(&mut self, key: &[u8]) -> Result<(), Full> {
        if self.records == self.max_records {
            return Err(Full);
        }
        let (table, digest) = self.locate(key);
        let table = &mut self.tables[table];
        if let Some(latest) = table.get_mut(&digest) {
            let superseded = std::mem::replace(latest, self.records);
            self.live[superseded as usize / 64] &= !(1 << (superseded % 64));
        } else if table.len() < self.keys_per_table {
            table.insert(digest, self.records);
        } else {
            return Err(Full);
        }
        self.add_keyless(true)
    }

    /// Adds the next record, which supersedes nothing.
    pub(super) fn add_keyless(&mut self, survives: bool) -> Result<(), Full> {
        if self.records == self.max_records {
            return Err(Full);
        }
        let (word, bit) = (self.records as usize / 64, self.records % 64);
        if bit == 0 {
            self.live.push(0);
        }
        self.live[word] |= u64::from(survives) << bit;
        self.records += 1;
        Ok(())
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let (table, digest) = self.locate(key);
        self.tables[table].contains_key(&digest)
    }

    pub(super) fn records(&self) -> u32 {
        self.records
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub(super) fn survives(&self, record: u32) -> bool {
        self.live[record as usize / 64] >> (record % 64) & 1 == 1
    }

    pub(super) fn survivors(&self, records: Range<u32>) -> usize {
        records.filter(|record| self.survives(*record)).count()
    }

    pub(super) fn bytes(&self) -> u64 {
        let slots: usize = self.tables.iter().map(|table| table.capacity() * 8 / 7).sum();
        (slots * SLOT_BYTES + self.live.len() * 8) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_record_of_a_key_survives() {
        let mut map = KeyMap::new(1 << 20, 100, Secret::new(1));
        for key in ["a", "b", "a", ""] {
            map.add(key.as_bytes()).unwrap();
        }
        map.add_keyless(false).unwrap();
        let live: Vec<bool> = (0..5).map(|record| map.survives(record)).collect();
        assert_eq!(live, [false, true, true, true, false]);
        assert!(map.contains(b"") && map.contains(b"b") && !map.contains(b"c"));
    }

    #[test]
    fn keys_that_collide_in_xxh3_stay_apart() {
        let mut map = KeyMap::new(1 << 20, 100, Secret::new(1));
        map.add(b"customer:00000000000000000004711").unwrap();
        let twin = [
            b"\xb8\xfe\x6c\x39\x23\xa4\x4b\xbe\x78\xea\x48\x37\x34\x0f\xbb\x03",
            b"\xde\xd4\x6d\xe9\x83\x90\x97\xdb\x1b\x0a\x80\xbe\x61\xd3\x12\x2e",
        ];
        map.add(&twin.map(|half| *half).concat()).unwrap();
        assert_eq!(map.survivors(0..2), 2);
    }

    #[test]
    fn digests_differ_between_passes_and_stores() {
        let (mut one, mut other) = (Secret::new(1), Secret::new(2));
        let [a, b, c] = [one.next(), one.next(), other.next()]
            .map(|secret| KeyMap::new(1 << 10, 1, secret).locate(b"key").1);
        assert!(a != b && b != c && a != c);
    }

    #[test]
    fn a_full_map_is_within_its_budget_and_still_takes_known_keys() {
        for budget in [1 << 10, 100_000, 4 << 20] {
            let mut map = KeyMap::new(budget, u64::MAX, Secret::new(1));
            let keys = (0u64..)
                .take_while(|key| map.add(&key.to_le_bytes()).is_ok())
                .count();
            assert!(map.bytes() <= budget as u64, "{} of {budget}", map.bytes());
            assert!(keys >= budget / 48, "{keys} keys in {budget} bytes");
            map.add(&0u64.to_le_bytes()).unwrap();
            assert!(!map.survives(0));
        }
    }

    #[test]
    fn the_bits_are_bounded_too() {
        let mut map = KeyMap::new(1 << 10, u64::MAX, Secret::new(1));
        assert_eq!((0..).take_while(|_| map.add(b"same").is_ok()).count(), 1 << 10);
        assert_eq!(map.survivors(0..1 << 10), 1);
    }
}
