//! Downloads that readers share, within a budget of bytes.
//!
//! A download is *protected* until it has been used up or has waited for a while. Surplus readers therefore queue, instead of
//! evicting what the others are about to read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::bucket::{Op, Prefix};
use crate::{MonoTime, Now, PartitionId};

const PROTECTION_MS: u64 = 2_000;
/// Read-ahead spares an unread download for longer, or slow readers would cause many downloads of each chunk.
const EXPECTATION_MS: u64 = 10_000;
/// A download that has failed is not repeated for this long.
const FAILURE_MS: u64 = 500;
const MAX_DOWNLOADS: usize = 64;
/// Small items count for more, which bounds the searches below.
const MAX_ITEMS: usize = 1_024;

/// A part of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    pub(super) prefix: Prefix,
    first: u64,
    number: u64,
    range: (u64, u64),
    pub(super) crc: u32,
}

impl Location {
    pub(super) fn new(prefix: Prefix, entry: &super::Entry, range: Range<u64>, crc: u32) -> Location {
        Location {
            prefix,
            first: entry.first,
            number: entry.number,
            range: (range.start, range.end),
            crc,
        }
    }

    pub(super) fn key(&self) -> String {
        self.prefix.object(self.first, self.number)
    }

    pub(super) fn download(&self) -> Op {
        Op::Get(self.key(), Some(self.range.0..self.range.1))
    }
}

/// Why something from the bucket is not at hand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Miss {
    /// The partition is woken when it may be.
    Pending,
    Failed,
}

#[derive(Debug)]
struct Item<T> {
    content: Result<T, Miss>,
    weight: usize,
    used_at: Now,
    /// For a failure: until when it stands.
    protected_until: MonoTime,
}

impl<T> Item<T> {
    fn is_protected(&self, now: Now) -> bool {
        now.instant() < self.protected_until
    }

    fn is_expected(&self, now: Now) -> bool {
        self.is_protected(now)
            || (self.protected_until > MonoTime::ZERO
                && self.content.is_ok()
                && now.instant() < self.used_at.instant().after_ms(EXPECTATION_MS))
    }
}

#[derive(Debug)]
pub(super) struct Cache<T> {
    items: BTreeMap<Location, Item<T>>,
    capacity: usize,
    bytes: usize,
    downloads: usize,
    wanted: Vec<Location>,
    /// The partitions that have found no room.
    starved: BTreeSet<PartitionId>,
}

impl<T: Clone> Cache<T> {
    pub(super) fn new(capacity: usize) -> Cache<T> {
        Cache {
            items: BTreeMap::new(),
            capacity,
            bytes: 0,
            downloads: 0,
            wanted: Vec::new(),
            starved: BTreeSet::new(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Starts the download of what is missing.
    pub(super) fn get(&mut self, now: Now, at: Location) -> Result<T, Miss> {
        if let Some(item) = self
            .items
            .get_mut(&at)
            .filter(|it| it.content.is_ok() || it.is_protected(now))
        {
            item.used_at = now;
            return item.content.clone();
        }
        self.remove(&at);
        if !self.begin(now, at, 1, Item::is_protected) {
            self.starved.insert(at.prefix.id());
        }
        Err(Miss::Pending)
    }

    /// Leaves half of the room to the reads that wait. Returns false if there is none.
    pub(super) fn prefetch(&mut self, now: Now, at: Location) -> bool {
        self.items.get_mut(&at).map(|it| it.used_at = now).is_some()
            || self.begin(now, at, 2, Item::is_expected)
    }

    /// Ends a download's protection.
    pub(super) fn release(&mut self, at: Location) {
        self.items
            .entry(at)
            .and_modify(|it| it.protected_until = MonoTime::ZERO);
    }

    fn begin(
        &mut self,
        now: Now,
        at: Location,
        divisor: usize,
        is_spared: fn(&Item<T>, Now) -> bool,
    ) -> bool {
        // Buffers come in powers of two.
        let weight = ((at.range.1 - at.range.0) as usize)
            .next_power_of_two()
            .max(self.capacity / MAX_ITEMS);
        let protected: usize = self
            .items
            .values()
            .filter(|it| is_spared(it, now))
            .map(|it| it.weight)
            .sum();
        // One batch is served however large it is.
        if self.downloads >= MAX_DOWNLOADS / divisor
            || (protected > 0 && protected + weight > self.capacity / divisor)
        {
            return false;
        }
        while self.bytes + weight > self.capacity
            && let Some((&oldest, _)) = self
                .items
                .iter()
                .filter(|(_, it)| !is_spared(it, now))
                .min_by_key(|(_, it)| (it.is_expected(now), it.used_at.instant()))
        {
            self.remove(&oldest);
        }
        self.items.insert(
            at,
            Item {
                content: Err(Miss::Pending),
                weight,
                used_at: now,
                protected_until: MonoTime::MAX,
            },
        );
        self.wanted.push(at);
        (self.bytes, self.downloads) = (self.bytes + weight, self.downloads + 1);
        debug_assert!(self.bytes <= self.capacity.max(weight));
        true
    }

    fn remove(&mut self, at: &Location) {
        self.bytes -= self.items.remove(at).map_or(0, |it| it.weight);
    }

    pub(super) fn take_wanted(&mut self) -> Vec<Location> {
        std::mem::take(&mut self.wanted)
    }

    pub(super) fn take_starved(&mut self) -> BTreeSet<PartitionId> {
        std::mem::take(&mut self.starved)
    }

    pub(super) fn on_downloaded(&mut self, now: Now, at: Location, content: Option<T>) {
        let item = self.items.get_mut(&at).expect("a download is protected");
        item.protected_until =
            now.instant()
                .after_ms(if content.is_some() { PROTECTION_MS } else { FAILURE_MS });
        item.content = content.ok_or(Miss::Failed);
        self.downloads -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tier::{Entry, TopicPrefix};

    #[test]
    fn surplus_readers_queue_and_nothing_is_downloaded_twice() {
        let prefix = TopicPrefix {
            topic: Default::default(),
            generation: 0,
        }
        .partition(0);
        let (mut cache, now, mut downloads) = (Cache::new(8 << 10), Now::default(), 0);
        let mut readers: Vec<_> = (0..100)
            .map(|at| Location::new(prefix, &Entry::default(), at..at + 1_000, 0))
            .collect();
        while !readers.is_empty() {
            readers.retain(|at| cache.get(now, *at).map(|()| cache.release(*at)).is_err());
            assert!(cache.bytes() <= 8 << 10);
            for at in cache.take_wanted() {
                cache.on_downloaded(now, at, Some(()));
                downloads += 1;
            }
        }
        assert_eq!(downloads, 100);
    }

    #[test]
    fn slow_readers_do_not_evict_what_was_read_ahead() {
        let prefix = TopicPrefix {
            topic: Default::default(),
            generation: 0,
        };
        let chunk =
            |reader, at| Location::new(prefix.partition(reader), &Entry::default(), at..at + 1_000, 0);
        let (mut cache, mut now, mut downloaded) = (Cache::new(16 << 10), Now::default(), BTreeSet::new());
        for (at, reader) in (0..20).flat_map(|at| (0..5).map(move |reader| (at, reader))) {
            now.mono = now.after_ms(1_000);
            let _ = cache.get(now, chunk(reader, at));
            let _ = (1..8).all(|ahead| cache.prefetch(now, chunk(reader, at + ahead)));
            for at in cache.take_wanted() {
                cache.on_downloaded(now, at, Some(()));
                assert!(downloaded.insert(at));
            }
            cache.release(chunk(reader, at));
        }
        assert!(downloaded.len() > 100);
    }
}
