//! The partitions of a shard. A request resolves each id once, to a [`Slot`], and indexes by that afterwards.

use super::partition::Partition;
use crate::metadata::topic::Topic;
use crate::metadata_cache::MetadataCache;
use crate::util::table::{Map, Table};
use crate::{LeaderEpoch, PartitionId, WireError};

/// The handle of a replica. After the replica's deletion it finds nothing, even if the partition is assigned again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Slot(u64);

impl Slot {
    /// A small number that no other current replica has.
    #[inline]
    pub(super) fn index(self) -> usize {
        self.0 as u32 as usize
    }

    #[cfg(test)]
    pub(super) fn at(index: u32) -> Slot {
        Slot(index.into())
    }
}

/// Finds a partition: a [`Slot`] by indexing, an id by hashing.
pub(super) trait Key {
    fn slot(self, partitions: &Partitions) -> Option<Slot>;
}

impl Key for Slot {
    #[inline]
    fn slot(self, _: &Partitions) -> Option<Slot> {
        Some(self)
    }
}

impl Key for &PartitionId {
    #[inline]
    fn slot(self, partitions: &Partitions) -> Option<Slot> {
        partitions.slots.get(self).copied()
    }
}

#[derive(Debug, Default)]
pub(super) struct Partitions {
    states: Table<Partition>,
    slots: Map<PartitionId, Slot>,
    has_had_tiered: bool,
}

impl Partitions {
    /// Returns the partition's slot. An unknown partition is added first.
    pub(super) fn add(&mut self, id: PartitionId) -> Slot {
        let open = |key| Partition::opening(id, Slot(key));
        *self
            .slots
            .entry(id)
            .or_insert_with(|| Slot(self.states.insert_with(open)))
    }

    pub(super) fn set_tiered(&mut self, id: PartitionId, topic: &Topic) {
        self.has_had_tiered |= topic.config.tier().is_enabled;
        if let Some(state) = self.get_mut(&id) {
            state.set_tiered(topic.is_tiered());
            state.set_closed(topic.closing.is_some());
        }
    }

    /// Spares all other shards a look at each partition of a fetch.
    #[inline]
    pub(super) fn has_had_tiered(&self) -> bool {
        self.has_had_tiered
    }

    pub(super) fn remove(&mut self, id: &PartitionId) {
        if let Some(slot) = self.slots.remove(id) {
            self.states.remove(slot.0);
        }
    }

    #[inline]
    pub(super) fn get(&self, key: impl Key) -> Option<&Partition> {
        self.states.get(key.slot(self)?.0)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: impl Key) -> Option<&mut Partition> {
        let slot = key.slot(self)?;
        self.states.get_mut(slot.0)
    }

    /// Returns the partition if this shard leads it and the request's epoch, if any, is the current one.
    #[inline]
    pub(super) fn leading(
        &self,
        metadata: &MetadataCache,
        id: PartitionId,
        epoch: Option<LeaderEpoch>,
    ) -> Result<&Partition, WireError> {
        let partition = self.get(&id).ok_or_else(|| not_hosted(metadata, id))?;
        partition.leading(epoch)?;
        Ok(partition)
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &PartitionId> {
        self.slots.keys()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&PartitionId, &Partition)> {
        self.slots
            .iter()
            .filter_map(|(id, slot)| Some((id, self.get(*slot)?)))
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.states.values_mut()
    }
}

/// The error for a partition that has no replica on this shard.
#[cold]
pub(super) fn not_hosted(metadata: &MetadataCache, id: PartitionId) -> WireError {
    let me = metadata.node().node;
    let is_assigned = || metadata.partition(id).is_some_and(|it| it.replicas.contains(&me));
    match metadata.topic(id.topic) {
        Some(_) if metadata.is_on_failed_drive(me, id) && is_assigned() => WireError::StorageError,
        Some(_) => WireError::UnknownTopicOrPartition,
        None => WireError::UnknownTopicId,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_does_not_find_the_successor_of_its_replica() {
        let (mut partitions, id) = (Partitions::default(), PartitionId::default());
        let first = partitions.add(id);
        assert_eq!(partitions.add(id), first);
        partitions.remove(&id);
        let second = partitions.add(id);
        assert!(partitions.get(first).is_none());
        assert_eq!(partitions.get(&id).map(Partition::slot), Some(second));
    }
}
