//! A bucket that delays, fails and corrupts requests, and that checks each manifest against the one before.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{PartitionId, TopicId};

use crate::core::tier::memory::MemoryBucket;
use crate::core::tier::register::decode;
use crate::core::tier::{Index, Manifest, Op, Reply, TierError, TopicPrefix};
use crate::sim::Violation;
use crate::sim::cluster::{MS, Plan, SECOND, Scenario};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Served,
    Slow,
    Lost,
    /// It fails, and takes effect all the same.
    Late,
    /// One bit flips on the way.
    Corrupted,
}

pub(in crate::sim::cluster) struct Bucket {
    objects: MemoryBucket,
    /// The highest manifest of each partition, with its key.
    latest: BTreeMap<PartitionId, (String, Manifest)>,
    violation: Option<Violation>,
    rng: Rng,
    /// What happens to one request in so many, and until when.
    trouble: (Fate, u64),
    trouble_until: u64,
    stalled_until: u64,
    creations: u64,
}

fn partition_of_manifest(key: &str) -> Option<PartitionId> {
    let [topic, _, _, index, "manifests", _] = Vec::from_iter(key.split('/'))[..] else {
        return None;
    };
    Some(PartitionId {
        topic: TopicId::parse(topic)?,
        index: index.parse().ok()?,
    })
}

impl Bucket {
    pub(in crate::sim::cluster) fn new(plan: Plan) -> Bucket {
        Bucket {
            objects: MemoryBucket::default(),
            latest: BTreeMap::new(),
            violation: None,
            rng: Rng::new(plan.seed.rotate_left(41)),
            trouble: (Fate::Served, 1),
            trouble_until: if plan.scenario == Some(Scenario::Tiered) {
                u64::MAX
            } else {
                SECOND
            },
            stalled_until: 0,
            creations: 0,
        }
    }

    pub(super) fn stall(&mut self, until: u64) {
        self.stalled_until = until;
    }

    /// The fate and the delay of a new request.
    pub(super) fn draw(&mut self, now: u64, is_healed: bool) -> (Fate, u64) {
        if self.trouble_until <= now {
            self.trouble = (
                *self.rng.pick(&[
                    Fate::Served,
                    Fate::Served,
                    Fate::Slow,
                    Fate::Lost,
                    Fate::Late,
                    Fate::Corrupted,
                ]),
                *self.rng.pick(&[1, 5, 20]),
            );
            self.trouble_until = now + self.rng.between(100, 1_500) * MS;
        }
        let fate = if !is_healed && self.rng.odds(1, self.trouble.1) {
            self.trouble.0
        } else {
            Fate::Served
        };
        let longest = if matches!(fate, Fate::Slow | Fate::Late) {
            *self.rng.pick(&[100 * MS, 3 * SECOND])
        } else {
            10 * MS
        };
        (
            fate,
            self.stalled_until.saturating_sub(now) + self.rng.between(MS, longest),
        )
    }

    fn flip(&mut self, piece: &mut BufSlice) {
        let mut bytes = piece.to_vec();
        bytes[self.rng.index(piece.len())] ^= 1 << self.rng.below(8);
        *piece = BufSlice::copy_of(&bytes);
    }

    pub(super) fn apply(&mut self, mut op: Op, fate: Fate) -> Result<Reply, TierError> {
        if let (Op::Create(_, pieces), Fate::Corrupted) = (&mut op, fate) {
            self.flip(&mut pieces[0]);
        }
        let mut reply = self.objects.apply(&op)?;
        match (op, &mut reply) {
            (_, Reply::Bytes(bytes, crc)) if fate == Fate::Corrupted => {
                self.flip(bytes);
                *crc = crc32fast::hash(bytes);
            }
            (Op::Create(key, pieces), _) => self.on_created(key, &pieces[0]),
            (Op::Delete(keys), _) => self.latest.retain(|_, (key, _)| !keys.contains(key)),
            _ => {}
        }
        Ok(reply)
    }

    pub(super) fn creations(&self) -> u64 {
        self.creations
    }

    fn on_created(&mut self, key: String, bytes: &[u8]) {
        self.creations += 1;
        let Some(id) = partition_of_manifest(&key) else {
            return;
        };
        let new: Manifest = decode(&key, bytes).expect("one of its two lines is intact");
        let (latest, old) = self.latest.entry(id).or_default();
        if key < *latest {
            return;
        }
        if new.writer.epoch < old.writer.epoch
            || new.start < old.start
            || new.end() < old.end()
            || !new.entries.is_sorted_by(|a, b| a.next == b.first)
        {
            self.violation = Some(Violation(format!(
                "{key} does not continue the history: {new:?} follows {old:?}"
            )));
        }
        (*latest, *old) = (key, new);
    }

    pub(in crate::sim::cluster) fn verdict(&mut self) -> Result<(), Violation> {
        self.violation.take().map_or(Ok(()), Err)
    }

    /// The start of a replica's log together with the bucket, if that reaches up to it.
    pub(in crate::sim::cluster) fn visible_start(&self, id: PartitionId, local: u64) -> u64 {
        self.latest
            .get(&id)
            .filter(|(_, it)| it.end() >= local)
            .map_or(local, |(_, it)| it.start.min(local))
    }

    pub(in crate::sim::cluster) fn bytes(&self, id: PartitionId) -> u64 {
        self.latest.get(&id).map_or(0, |(_, it)| it.bytes())
    }

    /// All objects and pages that the latest manifest names, the newest first.
    fn named(&self, id: PartitionId) -> Result<Vec<(String, &[u8])>, Violation> {
        let (mut open, mut named) = (
            self.latest
                .get(&id)
                .map(|(_, it)| it.entries.clone())
                .unwrap_or_default(),
            Vec::new(),
        );
        while let Some(entry) = open.pop() {
            let key = TopicPrefix {
                topic: id.topic,
                generation: 0,
            }
            .partition(id.index)
            .object(entry.first, entry.number);
            let bytes = self
                .objects
                .get(&key)
                .map_err(|error| Violation(error.to_string()))?;
            let (records, index) = bytes.split_at(entry.index_range().start as usize);
            if crc32fast::hash(index) != entry.index_crc {
                return Err(Violation(format!("{key} is corrupt")));
            }
            if let Ok(Index::Page(entries)) = serde_json::from_slice(index) {
                open.extend(entries);
            }
            named.push((key, records));
        }
        Ok(named)
    }

    pub(super) fn records(&self, id: PartitionId) -> Result<Vec<u8>, Violation> {
        Ok(Vec::from_iter(self.named(id)?.into_iter().rev().map(|(_, records)| records)).concat())
    }

    /// An object that no manifest of the existing topics names.
    pub(super) fn orphan(
        &self,
        topics: &[TopicId],
        ignores_others: bool,
    ) -> Result<Option<String>, Violation> {
        let (own, mut named) = (
            Vec::from_iter(topics.iter().map(TopicId::to_string)),
            BTreeSet::new(),
        );
        for id in self.latest.keys().filter(|it| topics.contains(&it.topic)) {
            named.extend(self.named(*id)?.into_iter().map(|(key, _)| key));
        }
        let is_orphan = |key: &&String| match own.iter().any(|topic| key.starts_with(topic)) {
            true => key.contains("/objects/") && !named.contains(*key),
            false => key.contains("/partitions/") && !ignores_others,
        };
        Ok(self.objects.keys("").find(is_orphan).cloned())
    }
}
