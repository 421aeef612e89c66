//! Compares a partition's manifest with its objects, and makes a new one from them.
//!
//! Numbers rise along a history. So where objects overlap, the one with the higher number counts, and the other is from a failed
//! upload or was given up. Like a reader's lookup, planning starts over once the objects that it asks for are downloaded.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringfence_engine::formats::batch;

use super::bucket::{LISTING_KEYS, Op, Prefix, parse_object};
use super::manifest::{Entry, Index, Manifest, Name, Origin, Trailer, Writer};
use super::upload::Staged;
use crate::limits::tuning::TierTuning;

/// The error has the objects to download first.
type Lookup<T> = Result<T, Vec<Name>>;

/// What a partition's leader remembers, as far as it has answered.
#[derive(Debug, Clone, Copy, Default)]
pub struct Remembered {
    pub epoch: u32,
    pub start: Option<u64>,
    pub local_start: Option<u64>,
    pub confirmed: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Goal {
    pub leader: Remembered,
    /// Objects from this offset on are left out.
    pub limit: Option<u64>,
    /// Deleted records from this offset on are brought back, as far as their objects still exist.
    pub revives_from: Option<u64>,
    pub stops_at_gap: bool,
    /// Otherwise the pages of a long history are read only if its listing is irregular.
    pub reads_all_pages: bool,
}

impl Goal {
    fn lower(&self, floor: u64) -> u64 {
        self.revives_from.map_or(floor, |it| it.min(floor))
    }
}

/// A partition's manifests.
#[derive(Debug, Default)]
pub struct Versions {
    pub highest: u64,
    /// The newest one that is readable, and its number. That is 0 if there is none.
    pub manifest: Manifest,
    pub number: u64,
}

/// What is wrong with a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    Sound,
    Missing,
    Corrupt,
    /// It disagrees with the objects, or with what the leader remembers.
    Stale,
}

#[derive(Debug)]
struct Records {
    entry: Entry,
    epochs: Vec<(u32, u64)>,
    origin: Option<Origin>,
}

#[derive(Debug)]
enum Content {
    /// With its CRC-32.
    Page(Vec<Entry>, u32),
    Records(Records),
    Unreadable,
}

impl Content {
    fn parse(name: Name, bytes: &[u8], now_ms: i64) -> Option<Content> {
        let mut batches = batch::batches(bytes).map_while(Result::ok).peekable();
        let base = batches.peek().map(|(header, _)| header.base_offset.0);
        let (mut length, mut epochs) = (0, Vec::new());
        for (header, _) in batches {
            length += header.size;
            epochs.extend(header.leader_epoch.map(|it| (it.0, header.base_offset.0)));
        }
        epochs.dedup_by(|later, earlier| later.0 <= earlier.0);
        epochs.shrink_to_fit();
        let (records, index) = bytes.split_at(length);
        let crc = crc32fast::hash(index);
        match serde_json::from_slice(index).ok()? {
            Index::Page(entries) => (entries.first()?.first == name.0
                && entries.is_sorted_by(|a, b| a.next == b.first))
            .then_some(Content::Page(entries, crc)),
            Index::Trailer(trailer) => {
                let entry = Entry {
                    index_bytes: index.len() as u64,
                    index_crc: crc,
                    ..trailer.entry(name, trailer.origin.map_or(now_ms, |it| it.uploaded_ms))
                };
                let is_valid = (base?..entry.next).contains(&name.0) && describes(&trailer, records);
                is_valid.then_some(Content::Records(Records {
                    entry,
                    epochs,
                    origin: trailer.origin,
                }))
            }
        }
    }
}

fn describes(trailer: &Trailer, records: &[u8]) -> bool {
    trailer.origin.is_none_or(|it| it.crc == trailer.checksum(it))
        && trailer.chunks.iter().all(|chunk| {
            let bytes = records
                .get(chunk.position as usize..)
                .and_then(|it| it.get(..chunk.bytes as usize));
            bytes.map(crc32fast::hash) == Some(chunk.crc)
        })
}

/// The history that a partition's objects make up.
#[derive(Debug)]
pub struct Plan {
    pub condition: Condition,
    /// The stored one if that is sound. Otherwise it still needs [`Plan::paginate`].
    pub manifest: Manifest,
    /// Offsets that the bucket is known to have had, and that no disk is known to have.
    pub missing: Vec<Range<u64>>,
    /// Objects beyond the end that fail their checksums.
    pub unreadable: Vec<Name>,
    /// Where the stored manifest or the last object ends.
    pub promised_end: u64,
    /// No object or manifest has a higher number.
    highest: u64,
}

impl Plan {
    /// Returns the creations of the new pages, the manifest, and its number.
    pub fn paginate(&self, prefix: Prefix) -> (Vec<Op>, Manifest, u64) {
        let (mut manifest, mut pages, mut last) = (self.manifest.clone(), Vec::new(), self.highest);
        for entry in std::mem::take(&mut manifest.entries) {
            manifest.entries.push(entry);
            while let Some(moved) = manifest.surplus(TierTuning::default().page_entries) {
                // Pages of one level differ in their offsets.
                let number = self.highest + 1 + u64::from(manifest.entries[moved.start].level);
                let staged = Staged::page(&manifest, moved, number);
                pages.push(Op::Create(
                    prefix.object(staged.entry.first, number),
                    staged.pieces,
                ));
                (manifest, last) = (staged.manifest, last.max(number));
            }
        }
        (pages, manifest, last + 1)
    }
}

/// What is known of one partition's directory.
#[derive(Debug, Default)]
pub struct Inventory {
    names: BTreeSet<Name>,
    contents: BTreeMap<Name, Content>,
    versions: Versions,
    /// The numbers of the uploads that were confirmed while the objects were listed.
    unlisted: Range<u64>,
    /// A leader has written a manifest since the first listing.
    is_active: bool,
}

impl Inventory {
    /// `before` is the highest manifest from before the listing, and `versions` are from after it.
    pub fn on_listed(&mut self, before: u64, keys: &[String], versions: Versions) {
        self.is_active |= before != versions.highest || ![0, before].contains(&self.versions.highest);
        self.names = keys.iter().filter_map(|it| parse_object(it)).collect();
        (self.unlisted, self.versions) = (before + 1..versions.highest + 1, versions);
    }

    /// An object that is gone has no bytes.
    pub fn on_downloaded(&mut self, name: Name, bytes: &[u8], now_ms: i64) {
        self.contents.insert(
            name,
            Content::parse(name, bytes, now_ms).unwrap_or(Content::Unreadable),
        );
    }

    /// Has the history from this offset on made from the objects alone, because newer ones were put in for it.
    pub fn reopen_from(&mut self, offset: u64) {
        let manifest = &mut self.versions.manifest;
        manifest.entries.retain(|it| it.next <= offset);
        manifest.epochs.retain(|(_, first)| *first < offset);
        manifest.start = manifest.start.min(offset);
    }

    /// No object or manifest has a higher number.
    pub fn highest(&self) -> u64 {
        self.names
            .iter()
            .map(|it| it.1)
            .fold(self.versions.highest, u64::max)
    }

    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    pub fn plan(&self, goal: &Goal) -> Lookup<Plan> {
        let (base, floor) = (&self.versions.manifest, goal.lower(self.floor(goal)));
        let kept = self.intact_entries(goal, floor)?;
        let from = kept.last().map(|it| it.next);
        let mut chain = self.chain(goal, from.unwrap_or(0))?;
        let origins: Vec<_> = chain.iter().filter_map(|it| self.records(it)?.origin).collect();
        let stated = origins.iter().map(|it| it.start).max();
        let deliberate = origins.iter().filter(|it| !it.is_start_inherited);
        let floor = goal.lower(deliberate.map(|it| it.start).fold(floor, u64::max));
        chain.retain(|it| floor < it.next);
        let kept = if from > Some(floor) { kept } else { &[] };
        let mut chain = with_gaps(kept.last().map(|it| it.next), chain);
        let promised_end = chain.last().map_or(0, |it| it.next).max(base.end());
        self.trim(goal, &mut chain, kept.is_empty());

        let mut manifest = self.assemble(kept, &chain, floor)?;
        let condition = self.condition(goal, &manifest, kept.len());
        if condition == Condition::Sound {
            manifest = base.clone();
        }
        let promised_start = stated.max((self.versions.number > 0).then_some(base.start));
        let promised = goal
            .leader
            .start
            .map(|it| it.max(floor))
            .or(promised_start.filter(|_| goal.revives_from.is_none()))
            .unwrap_or(manifest.start)
            ..goal.leader.local_start.or(goal.limit).unwrap_or(promised_end);
        let beyond = self.contents.range((manifest.end(), 0)..);
        Ok(Plan {
            condition,
            missing: self.missing(&manifest, &chain, promised),
            unreadable: beyond
                .filter(|(_, it)| matches!(it, Content::Unreadable))
                .map(|(name, _)| *name)
                .collect(),
            promised_end,
            highest: self.highest(),
            manifest,
        })
    }

    /// Records below this were deleted on purpose.
    fn floor(&self, goal: &Goal) -> u64 {
        let base = &self.versions.manifest;
        match self.versions.number {
            0 => goal.leader.start.unwrap_or(0),
            _ => base
                .deleted_below
                .filter(|_| base.is_rebuilt)
                .unwrap_or(base.start),
        }
    }

    fn has(&self, entry: &Entry) -> bool {
        (self.names.contains(&entry.name()) || self.unlisted.contains(&entry.number))
            && !matches!(self.contents.get(&entry.name()), Some(Content::Unreadable))
    }

    fn records(&self, entry: &Entry) -> Option<&Records> {
        match self.contents.get(&entry.name())? {
            Content::Records(records) => Some(records),
            _ => None,
        }
    }

    fn page(&self, entry: &Entry) -> Option<&[Entry]> {
        match self.contents.get(&entry.name())? {
            Content::Page(entries, crc) if *crc == entry.index_crc => Some(entries),
            _ => None,
        }
    }

    fn require(&self, mut names: Vec<Name>) -> Lookup<()> {
        names.retain(|it| !self.contents.contains_key(it));
        if names.is_empty() { Ok(()) } else { Err(names) }
    }

    /// Whether the listing has exactly the shape of a whole page: so many objects, and each page beside its first one.
    fn is_listed_whole(&self, page: &Entry) -> bool {
        let width = |level: u8| TierTuning::default().page_entries.saturating_pow(level.into());
        let names: Vec<_> = self
            .names
            .range((page.first, 0)..)
            .take_while(|it| it.0 < page.next)
            .filter(|it| it.1 <= page.number)
            .collect();
        let groups = || names.chunk_by(|a, b| a.0 == b.0);
        groups().count() == width(page.level)
            && groups().enumerate().all(|(at, group)| {
                group.len()
                    == (0..=page.level)
                        .filter(|level| at.is_multiple_of(width(*level)))
                        .count()
            })
    }

    /// Replaces pages by their entries, except those that are unreadable or that `stays` picks.
    fn flatten(&self, entries: &[Entry], stays: &dyn Fn(&Entry) -> bool) -> Vec<Entry> {
        let open = |it: &Entry| match self.page(it).filter(|_| !stays(it)) {
            Some(entries) => self.flatten(entries, stays),
            None => vec![*it],
        };
        entries.iter().flat_map(open).collect()
    }

    /// The manifest's leading entries that have all their objects.
    fn intact_entries(&self, goal: &Goal, floor: u64) -> Lookup<&[Entry]> {
        let base = &self.versions.manifest;
        let oldest = base.oldest();
        // A copy was completed after its rebuild, or released objects return.
        if floor < base.start && self.names.first().is_some_and(|it| it.0 < oldest) {
            return Ok(&[]);
        }
        let may_count = !goal.reads_all_pages && self.names.len() >= LISTING_KEYS;
        let is_intact = |it: &Entry| match it.level {
            0 => it.next <= floor || self.has(it),
            _ => may_count && self.has(it) && self.is_listed_whole(it),
        };
        let mut doubtful = self.flatten(&base.entries, &is_intact);
        doubtful.retain(|it| !is_intact(it));
        self.require(
            doubtful
                .iter()
                .filter(|it| it.level > 0 && self.has(it))
                .map(Entry::name)
                .collect(),
        )?;
        let end = doubtful
            .first()
            .map_or(u64::MAX, |it| it.first)
            .min(goal.limit.unwrap_or(u64::MAX));
        Ok(&base.entries[..base.entries.partition_point(|it| it.next <= end)])
    }

    /// Whether an object may belong to the history.
    fn admits(&self, goal: &Goal, (first, number): Name) -> bool {
        let Versions {
            manifest,
            number: stored,
            ..
        } = &self.versions;
        match goal.leader.confirmed {
            _ if goal.limit.is_some_and(|limit| limit <= first) => false,
            _ if first < manifest.end() || *stored == 0 => true,
            // The next number is that of an upload in flight.
            Some(confirmed) => first < confirmed || number > stored + 1,
            None => manifest.is_rebuilt || number > stored + u64::from(self.is_active),
        }
    }

    /// The objects of records that the manifest, the pages and the trailers describe.
    fn described(&self) -> BTreeMap<Name, Entry> {
        let mut all = BTreeMap::from_iter(self.versions.manifest.entries.iter().map(|it| (it.name(), *it)));
        let mut contents = Vec::from_iter(&self.contents);
        // A page follows the one that has its checksum.
        contents.sort_by_key(|(name, _)| Reverse(name.1));
        for (name, content) in contents {
            let entries = match content {
                Content::Page(entries, crc) if all.get(name).is_none_or(|it| it.index_crc == *crc) => entries,
                Content::Records(records) => std::slice::from_ref(&records.entry),
                _ => continue,
            };
            for entry in entries {
                all.entry(entry.name()).or_insert(*entry);
            }
        }
        all.retain(|_, it| it.level == 0 && !it.is_gap());
        all
    }

    /// The history's objects from an offset on, including those that are described but missing.
    fn chain(&self, goal: &Goal, from: u64) -> Lookup<Vec<Entry>> {
        let described = self.described();
        let unknown: Vec<_> = self
            .names
            .range((from, 0)..)
            .copied()
            .filter(|it| self.admits(goal, *it) && !described.contains_key(it))
            .collect();
        // A page has the offset of an earlier object, and saves the download of its objects.
        let may_be_page = |name: &Name| self.names.range((name.0, 0)..*name).next().is_some();
        self.require(unknown.iter().copied().filter(may_be_page).collect())?;
        self.require(unknown)?;
        let mut chain: Vec<_> = described
            .into_values()
            .filter(|it| from <= it.first && self.admits(goal, it.name()))
            .collect();
        chain.sort_by_key(|it| Reverse(it.number));
        chain.dedup_by(|older, newer| older.next > newer.first);
        chain.reverse();
        Ok(chain)
    }

    /// Missing objects at either end are left out, unless a leader needs their offsets. Others keep their place until they are back.
    fn trim(&self, goal: &Goal, chain: &mut Vec<Entry>, is_whole: bool) {
        let first = chain.iter().position(|it| self.has(it));
        let gap_from = |chain: &[Entry], offset| {
            chain
                .iter()
                .position(|it| offset <= it.first && !self.has(it))
                .unwrap_or(chain.len())
        };
        if let Some(local_start) = goal.leader.local_start {
            // The leader uploads the rest again.
            chain.truncate(gap_from(chain, local_start));
        } else if first.is_some() || !is_whole {
            chain.drain(..first.filter(|_| is_whole).unwrap_or(0));
            chain.truncate(if goal.stops_at_gap {
                gap_from(chain, 0)
            } else {
                chain
                    .iter()
                    .rposition(|it| self.has(it))
                    .map_or(0, |last| last + 1)
            });
        }
    }

    /// Epochs only rise, so a bisection finds the objects in which they begin.
    fn epochs(&self, chain: &[Entry]) -> Lookup<Vec<(u32, u64)>> {
        let base = &self.versions.manifest;
        let known = base.start..base.end();
        let new: Vec<_> = chain
            .iter()
            .filter(|it| self.has(it) && !known.contains(&(it.next - 1)))
            .collect();
        let read: Vec<_> = new
            .iter()
            .enumerate()
            .filter_map(|(at, it)| Some((at, &self.records(it)?.epochs)))
            .collect();
        let changes = read
            .windows(2)
            .filter(|pair| pair[0].1.last().map(|it| it.0) != pair[1].1.first().map(|it| it.0));
        let wanted = changes
            .map(|pair| pair[0].0.midpoint(pair[1].0))
            .chain([0, new.len().saturating_sub(1)]);
        self.require(wanted.filter_map(|at| Some(new.get(at)?.name())).collect())?;
        let mut epochs = base.epochs.clone();
        epochs.extend(
            chain
                .iter()
                .filter_map(|it| self.records(it))
                .flat_map(|it| &it.epochs),
        );
        epochs.sort_by_key(|(epoch, first)| (*first, *epoch));
        epochs.dedup_by(|later, earlier| later.0 <= earlier.0);
        Ok(epochs)
    }

    fn assemble(&self, kept: &[Entry], chain: &[Entry], floor: u64) -> Lookup<Manifest> {
        let base = &self.versions.manifest;
        let origin = chain.iter().rev().find_map(|it| self.records(it)?.origin);
        let mut manifest = Manifest {
            start: floor,
            entries: kept.to_vec(),
            epochs: self.epochs(chain)?,
            is_rebuilt: true,
            deleted_below: Some(floor),
            uploaded_ms: base.uploaded_ms.max(origin.map(|it| it.uploaded_ms)),
            ..base.clone()
        };
        for entry in chain {
            manifest.entries.push(Entry {
                position: manifest.end_position(),
                ..*entry
            });
        }
        let end = manifest.end();
        manifest.epochs.retain(|(_, first)| *first < end);
        let epoch = manifest.epochs.last().map_or(0, |(epoch, _)| *epoch);
        if self.versions.number == 0 || base.writer.epoch < epoch {
            manifest.writer = Writer::operator(base.writer.restores, epoch);
        }
        manifest.raise_start(manifest.entries.first().map_or(0, |it| it.first));
        manifest.revoke_releases();
        Ok(manifest)
    }

    fn condition(&self, goal: &Goal, rebuilt: &Manifest, kept: usize) -> Condition {
        let Versions {
            highest,
            manifest,
            number,
        } = &self.versions;
        let names = |of: &Manifest| {
            let rest = self.flatten(of.entries.get(kept..).unwrap_or_default(), &|_| false);
            rest.iter()
                .filter(|it| of.start < it.next)
                .map(Entry::name)
                .collect::<Vec<_>>()
        };
        // Only a rebuilt manifest makes a leader upload records again.
        let is_behind = !manifest.is_rebuilt && goal.leader.confirmed > Some(manifest.end());
        match (manifest.start, manifest.end(), names(manifest))
            == (rebuilt.start, rebuilt.end(), names(rebuilt))
        {
            _ if *highest == 0 => Condition::Missing,
            _ if number < highest => Condition::Corrupt,
            true if !is_behind => Condition::Sound,
            _ => Condition::Stale,
        }
    }

    fn missing(&self, manifest: &Manifest, chain: &[Entry], promised: Range<u64>) -> Vec<Range<u64>> {
        let holes = chain
            .iter()
            .filter(|it| !self.has(it))
            .map(|it| it.first..it.next);
        let mut missing = Vec::<Range<u64>>::new();
        for range in std::iter::once(0..manifest.start)
            .chain(holes)
            .chain(std::iter::once(manifest.end()..promised.end))
        {
            let start = missing
                .pop_if(|earlier| earlier.end == range.start && !range.is_empty())
                .map_or(range.start, |it| it.start);
            missing.extend(Some(start.max(promised.start)..range.end).filter(|it| !it.is_empty()));
        }
        missing
    }
}

/// Makes the entries contiguous, from an offset on.
fn with_gaps(mut end: Option<u64>, chain: Vec<Entry>) -> Vec<Entry> {
    let with_gap = |entry: Entry| {
        let gap = end.replace(entry.next).filter(|end| *end < entry.first);
        gap.map(|first| Entry::gap(first, &entry))
            .into_iter()
            .chain([entry])
    };
    chain.into_iter().flat_map(with_gap).collect()
}
