//! The contents of a bucket. It checks each manifest against the one before.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_core::tier::memory::MemoryBucket;
use ringfence_core::tier::register::{Register, decode, numbers};
use ringfence_core::tier::{Descriptor, Entry, Index, Manifest, Op, Reply, TierError, TopicPrefix};
use ringfence_engine::types::{PartitionId, TopicId};

use crate::Violation;

/// A partition's highest manifest.
#[derive(Clone, Default)]
struct Latest {
    number: u64,
    manifest: Manifest,
    /// The end of the objects that were deleted while a manifest named them.
    freed: u64,
}

#[derive(Clone, Default)]
pub(super) struct Bucket {
    objects: MemoryBucket,
    latest: BTreeMap<PartitionId, Latest>,
    /// The end of each object of records that a latest manifest has named, by its first offset and number.
    history: BTreeMap<(PartitionId, u64, u64), u64>,
    /// The ends of those that were deleted since [`Bucket::take_removed`].
    removed: Vec<(PartitionId, u64)>,
    violation: Option<String>,
    creations: u64,
    partition_changes: u64,
}

enum Name {
    Manifest(u64),
    Object { first: u64, number: u64 },
}

fn parse(key: &str) -> Option<(PartitionId, Name)> {
    let [topic, _, "partitions", index, _, name] = key.split('/').collect::<Vec<_>>()[..] else {
        return None;
    };
    let name = match name.split_once('-') {
        Some((first, number)) => Name::Object {
            first: first.parse().ok()?,
            number: number.parse().ok()?,
        },
        None => Name::Manifest(name.parse().ok()?),
    };
    Some((
        PartitionId {
            topic: TopicId::parse(topic)?,
            index: index.parse().ok()?,
        },
        name,
    ))
}

fn key_of(id: PartitionId, entry: &Entry) -> String {
    let topic = TopicPrefix {
        topic: id.topic,
        generation: 0,
    };
    topic.partition(id.index).object(entry.first, entry.number)
}

impl Bucket {
    pub(super) fn apply(&mut self, op: &Op) -> Result<Reply, TierError> {
        if let Op::Delete(keys) = op {
            keys.iter()
                .filter_map(|key| parse(key))
                .for_each(|(id, name)| self.on_deleting(id, &name));
        }
        let reply = self.objects.apply(op)?;
        if let Op::Create(key, pieces) = op {
            self.on_created(key, &pieces[0]);
        }
        Ok(reply)
    }

    pub(super) fn without_manifests(mut self) -> Bucket {
        let keys = self.objects.keys("").filter(|key| key.contains("/manifests/"));
        let deletion = Op::Delete(keys.cloned().collect());
        self.apply(&deletion).expect("a deletion does not fail");
        self
    }

    pub(super) fn creations(&self) -> u64 {
        self.creations
    }

    /// How many manifests and objects were created or deleted.
    pub(super) fn partition_changes(&self) -> u64 {
        self.partition_changes
    }

    fn on_created(&mut self, key: &str, bytes: &[u8]) {
        self.creations += 1;
        let Some((id, name)) = parse(key) else { return };
        self.partition_changes += 1;
        let Name::Manifest(number) = name else { return };
        let new: Manifest = decode(key, bytes).expect("one of its two lines is intact");
        let latest = self.latest.entry(id).or_default();
        if number < latest.number {
            return;
        }
        let old = &latest.manifest;
        if new.writer.epoch < old.writer.epoch
            || new.start < old.start
            || new.end() < old.end()
            || !new.entries.is_sorted_by(|a, b| a.next == b.first)
        {
            self.violation = Some(format!(
                "{key} does not continue the history: {new:?} follows {old:?}"
            ));
        }
        let objects = new.entries.iter().filter(|it| it.level == 0);
        self.history
            .extend(objects.map(|it| ((id, it.first, it.number), it.next)));
        (latest.number, latest.manifest) = (number, new);
    }

    fn on_deleting(&mut self, id: PartitionId, name: &Name) {
        self.partition_changes += 1;
        match *name {
            Name::Manifest(number) => self.latest.retain(|at, it| (*at, it.number) != (id, number)),
            Name::Object { first, number } => {
                self.removed
                    .extend(self.history.remove(&(id, first, number)).map(|next| (id, next)));
                // A purge leaves manifests without their pages. The end of a run checks those of the other topics.
                let path = self
                    .named(id, &|it| (it.first..it.next).contains(&first))
                    .unwrap_or_default();
                if let Some((entry, _)) = path
                    .iter()
                    .find(|(it, _)| (it.first, it.number) == (first, number))
                {
                    let end = entry.next;
                    self.latest
                        .entry(id)
                        .and_modify(|it| it.freed = it.freed.max(end));
                }
            }
        }
    }

    pub(super) fn take_removed(&mut self) -> Vec<(PartitionId, u64)> {
        std::mem::take(&mut self.removed)
    }

    pub(super) fn partitions(&self) -> Vec<PartitionId> {
        self.latest.keys().copied().collect()
    }

    pub(super) fn has_objects_below(&self, id: PartitionId, offset: u64) -> bool {
        self.history
            .iter()
            .any(|(it, next)| it.0 == id && *next <= offset)
    }

    pub(super) fn has_record(&self, id: PartitionId, offset: u64) -> bool {
        let mut objects = self.history.iter();
        objects.any(|(&(at, first, _), &next)| at == id && (first..next).contains(&offset))
    }

    /// Returns the descriptor that a restore leaves.
    pub(super) fn remove_deletion_mark(&mut self, topic: TopicId) -> Result<Descriptor, Violation> {
        let directory = TopicPrefix { topic, generation: 0 }.descriptors();
        let keys: Vec<_> = self.objects.keys(&directory).cloned().collect();
        let found = keys
            .last()
            .and_then(|key| decode::<Descriptor>(key, self.objects.get(key).ok()?).ok());
        let mut descriptor = found
            .filter(|it| it.deleted_ms.is_some())
            .ok_or_else(|| Violation("the deleted topic has no mark".to_owned()))?;
        (descriptor.deleted_ms, descriptor.restores) = (None, descriptor.restores + 1);
        let highest = numbers(&keys).max().unwrap_or(0);
        let creation = Register::new(directory).skip_to(highest, highest + 1, descriptor.clone());
        self.apply(&creation).expect("the number is free");
        Ok(descriptor)
    }

    pub(super) fn verdict(&mut self) -> Result<(), Violation> {
        self.violation.take().map(Violation).map_or(Ok(()), Err)
    }

    pub(super) fn manifest(&self, id: PartitionId) -> Option<&Manifest> {
        self.latest.get(&id).map(|it| &it.manifest)
    }

    pub(super) fn start(&self, id: PartitionId) -> u64 {
        self.manifest(id).map_or(0, |it| it.start)
    }

    pub(super) fn end(&self, id: PartitionId) -> u64 {
        self.manifest(id).map_or(0, Manifest::end)
    }

    /// Records below this have left the bucket ahead of their manifest.
    pub(super) fn freed(&self, id: PartitionId) -> u64 {
        self.latest.get(&id).map_or(0, |it| it.freed)
    }

    /// The wanted objects and pages that the latest manifest names, with their records, the newest first.
    fn named(
        &self,
        id: PartitionId,
        is_wanted: &dyn Fn(&Entry) -> bool,
    ) -> Result<Vec<(Entry, &[u8])>, Violation> {
        let mut open = self.manifest(id).map(|it| it.entries.clone()).unwrap_or_default();
        let mut named = Vec::new();
        while let Some(entry) = open.pop() {
            if !is_wanted(&entry) {
                continue;
            }
            let key = key_of(id, &entry);
            let bytes = self
                .objects
                .get(&key)
                .map_err(|error| Violation(error.to_string()))?;
            let range = entry.index_range();
            let index = &bytes[range.start as usize..range.end as usize];
            if crc32fast::hash(index) != entry.index_crc {
                return Err(Violation(format!("{key} is corrupt")));
            }
            if let Ok(Index::Page(entries)) = serde_json::from_slice(index) {
                open.extend(entries);
            }
            named.push((entry, &bytes[..range.start as usize]));
        }
        Ok(named)
    }

    pub(super) fn records(&self, id: PartitionId) -> Result<Vec<u8>, Violation> {
        Ok(self
            .named(id, &|_| true)?
            .into_iter()
            .rev()
            .map(|(_, records)| records)
            .collect::<Vec<_>>()
            .concat())
    }

    /// Sweeps keep an object that a later manifest may add, or that may be all that is left of its records.
    fn is_kept(&self, key: &str, keeps_below: &dyn Fn(PartitionId, u64) -> bool) -> bool {
        let Some((id, Name::Object { first, number })) = parse(key) else {
            return false;
        };
        self.latest.get(&id).is_some_and(|latest| {
            let is_current = latest
                .manifest
                .entries
                .first()
                .is_some_and(|it| it.first <= first);
            let start = latest.manifest.start;
            latest.manifest.end() <= first
                || (latest.number < number && is_current)
                || (!is_current && first < start && keeps_below(id, start))
        })
    }

    /// An object that no manifest of the existing topics names.
    pub(super) fn orphan(
        &self,
        topics: &[TopicId],
        ignores_others: bool,
        keeps_below: &dyn Fn(PartitionId, u64) -> bool,
    ) -> Result<Option<String>, Violation> {
        let (own, mut named) = (
            topics.iter().map(TopicId::to_string).collect::<Vec<_>>(),
            BTreeSet::new(),
        );
        for id in self.latest.keys().filter(|it| topics.contains(&it.topic)) {
            named.extend(
                self.named(*id, &|_| true)?
                    .iter()
                    .map(|(entry, _)| key_of(*id, entry)),
            );
        }
        let is_orphan = |key: &&String| {
            if own.iter().any(|topic| key.starts_with(topic)) {
                key.contains("/objects/") && !named.contains(*key) && !self.is_kept(key, keeps_below)
            } else {
                key.contains("/partitions/") && !ignores_others
            }
        };
        Ok(self.objects.keys("").find(is_orphan).cloned())
    }
}
