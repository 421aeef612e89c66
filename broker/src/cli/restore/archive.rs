//! The topics in a bucket, and their move to another cluster.

use std::collections::BTreeSet;
use std::ops::Range;

use ringfence_engine::types::TopicId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::core::tier::register::{Progress, Register};
use crate::core::tier::{
    Descriptor, Entry, Index, LISTING_KEYS, Manifest, Op, Prefix, TierError, TopicPrefix,
};
use crate::protocol::native::ClusterId;
use crate::server::bucket::Bucket;

/// A leader of the old cluster may write at the same time.
const ATTEMPTS: usize = 10;

pub(super) struct ArchivedTopic {
    pub(super) prefix: TopicPrefix,
    pub(super) descriptor: Descriptor,
}

#[derive(Serialize)]
pub(super) struct ArchivedPartition {
    pub(super) partition: u32,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) bytes: u64,
    pub(super) max_timestamp: Option<i64>,
    /// Offsets whose objects are gone.
    pub(super) missing: Vec<Range<u64>>,
    #[serde(skip)]
    pub(super) epoch: u32,
}

pub(super) struct Archive(pub(super) Bucket);

impl Archive {
    async fn complete<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        register: &mut Register<T>,
        mut op: Op,
    ) -> Result<Option<T>, TierError> {
        loop {
            match register.on_reply(self.0.execute(op).await?)? {
                Progress::Next(next) => op = next,
                Progress::Loaded(found) => return Ok(found),
                Progress::Confirmed(value, _) => return Ok(Some(value)),
            }
        }
    }

    async fn load<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        register: &mut Register<T>,
    ) -> Result<Option<T>, TierError> {
        let op = register.load();
        self.complete(register, op).await
    }

    async fn change<T: Serialize + DeserializeOwned + PartialEq + Default>(
        &self,
        directory: String,
        edit: impl Fn(&mut T),
    ) -> Result<T, TierError> {
        let mut register = Register::new(directory);
        for _ in 0..ATTEMPTS {
            let mut value = self.load(&mut register).await?.unwrap_or_default();
            edit(&mut value);
            let op = register.write(value);
            match self.complete(&mut register, op).await {
                Err(TierError::Conflict) => {}
                result => return result.map(Option::unwrap_or_default),
            }
        }
        Err(TierError::Conflict)
    }

    async fn highest(&self, directory: &str) -> Result<Option<u32>, TierError> {
        Ok(self
            .0
            .directories(directory)
            .await?
            .iter()
            .filter_map(|it| it.parse().ok())
            .max())
    }

    pub(super) async fn topic_ids(&self) -> Result<Vec<TopicId>, TierError> {
        Ok(self
            .0
            .directories("")
            .await?
            .iter()
            .filter_map(|it| TopicId::parse(it))
            .collect())
    }

    /// `None` if it was deleted.
    pub(super) async fn topic(&self, topic: TopicId) -> Result<Option<ArchivedTopic>, TierError> {
        let Some(generation) = self.highest(&topic.to_string()).await? else {
            return Ok(None);
        };
        let prefix = TopicPrefix { topic, generation };
        let found: Option<Descriptor> = self.load(&mut Register::new(prefix.descriptors())).await?;
        if found.is_none() && !self.0.list(&prefix.partitions(), "").await?.is_empty() {
            return Err(TierError::Missing(prefix.descriptors()));
        }
        let Some(mut descriptor) = found.filter(|it| it.deleted_ms.is_none()) else {
            return Ok(None);
        };
        // A new partition can upload before the descriptor has it.
        let used = self
            .highest(&prefix.partitions())
            .await?
            .map_or(0, |it| it.saturating_add(1));
        descriptor.partitions = descriptor.partitions.max(used);
        Ok(Some(ArchivedTopic { prefix, descriptor }))
    }

    /// Afterwards the old cluster can neither add nor delete objects. It may be repeated.
    pub(super) async fn take_over(&self, topic: &ArchivedTopic, cluster: ClusterId) -> Result<(), TierError> {
        let owned = self
            .change(topic.prefix.descriptors(), |it: &mut Descriptor| {
                (it.cluster, it.restores) = (cluster.to_string(), it.restores + 1);
            })
            .await?;
        owned.check_owner(cluster)?;
        for index in 0..topic.descriptor.partitions {
            self.change(topic.prefix.partition(index).manifests(), |it: &mut Manifest| {
                it.writer.restores = owned.restores;
            })
            .await?;
        }
        Ok(())
    }

    pub(super) async fn partitions(
        &self,
        topic: &ArchivedTopic,
    ) -> Result<Vec<ArchivedPartition>, TierError> {
        let mut all = Vec::new();
        for partition in 0..topic.descriptor.partitions {
            let prefix = topic.prefix.partition(partition);
            let manifest: Manifest = self
                .load(&mut Register::new(prefix.manifests()))
                .await?
                .unwrap_or_default();
            all.push(ArchivedPartition {
                partition,
                start: manifest.start,
                end: manifest.end(),
                bytes: manifest.bytes(),
                max_timestamp: manifest.entries.iter().map(|it| it.max_timestamp).max(),
                epoch: manifest.writer.epoch,
                missing: self.missing(prefix, manifest).await?,
            });
        }
        Ok(all)
    }

    async fn missing(
        &self,
        prefix: Prefix,
        Manifest {
            start, mut entries, ..
        }: Manifest,
    ) -> Result<Vec<Range<u64>>, TierError> {
        let (keys, mut missing) = (self.keys(&prefix.objects()).await?, Vec::<Range<u64>>::new());
        while let Some(entry) = entries.pop().filter(|it| it.next > start) {
            let key = prefix.object(entry.first, entry.number);
            let is_there = keys.contains(&key)
                && (entry.level == 0
                    || self
                        .page(&key, &entry)
                        .await?
                        .map(|page| entries.extend(page))
                        .is_some());
            if !is_there {
                let end = missing
                    .pop_if(|later| later.start == entry.next)
                    .map_or(entry.next, |later| later.end);
                missing.push(entry.first.max(start)..end);
            }
        }
        missing.reverse();
        Ok(missing)
    }

    async fn page(&self, key: &str, entry: &Entry) -> Result<Option<Vec<Entry>>, TierError> {
        let bytes = self.0.get(key, None).await?;
        Ok(match serde_json::from_slice(&bytes) {
            Ok(Index::Page(entries)) if crc32fast::hash(&bytes) == entry.index_crc => Some(entries),
            _ => None,
        })
    }

    async fn keys(&self, directory: &str) -> Result<BTreeSet<String>, TierError> {
        let mut keys = BTreeSet::new();
        loop {
            let more = self
                .0
                .list(directory, keys.last().map_or("", String::as_str))
                .await?;
            let is_last = more.len() < LISTING_KEYS;
            keys.extend(more);
            if is_last {
                return Ok(keys);
            }
        }
    }
}
