//! The start of a term: loading the records.

use std::collections::BTreeMap;

use super::balancer::{GOALS, Goals};
use super::changes::Item;
use super::deletion::Deletion;
use super::displaced::Displaced;
use super::kept_defaults::KEPT_DEFAULTS;
use super::move_history::MoveHistory;
use super::restored::RestoreState;
use super::stored_chunk::StoredChunk;
use super::writes::Write;
use super::{ChunkId, Controller, Outbox, StoredTopic};
use crate::metadata::records::{
    BROKERS, BrokerRecord, CHUNK, PARTITIONS, THROTTLE, TOMBSTONES, TOPICS, ThrottleRecord, Tombstone,
    TopicRecord, decode, topic_id,
};
use crate::metadata::silence::{SILENT_CONTROLLER, deposed_before};
use crate::metadata::topic::Topic;
use crate::metadata::{MetadataError, Version, Versioned};
use crate::{NodeId, Now, TopicId};

impl Controller {
    pub(super) fn load(
        &mut self,
        records: Vec<(String, Versioned)>,
        out: &mut Outbox,
    ) -> Result<(), MetadataError> {
        let mut chunks: BTreeMap<ChunkId, (Version, StoredChunk)> = BTreeMap::new();
        let mut first = self.lineage.transaction();
        self.restore = RestoreState::load(&records, &mut first)?;
        let mut goals = Goals::default();
        for (key, found) in &records {
            let value = &found.value;
            if let Some(node) = key.strip_prefix(BROKERS) {
                let record: BrokerRecord = decode(key, value)?;
                if let Ok(node) = node.parse() {
                    self.defaults.set(node, &record.disk, decode(key, value)?);
                    self.brokers
                        .load(node, (record, decode(key, value)?), found.version);
                }
            } else if let Some(id) = key.strip_prefix(TOMBSTONES) {
                let record: Tombstone = decode(key, value)?;
                self.deletions.insert(topic_id(key, id)?, Deletion::of(record));
            } else if let Some((id, chunk)) = key.strip_prefix(PARTITIONS).and_then(|at| at.split_once('/')) {
                let record: StoredChunk = decode(key, value)?;
                let at = (topic_id(key, id)?, chunk.parse().unwrap_or(u32::MAX));
                chunks.insert(at, (found.version, record));
            } else if key == GOALS {
                goals = decode(key, value)?;
            } else if key == SILENT_CONTROLLER {
                self.takeover.set_deposed(deposed_before(self.epoch, found));
            } else if key == THROTTLE {
                self.throttle = decode::<ThrottleRecord>(key, value)?.bytes_per_second;
            }
        }
        if let Some((key, found)) = records.iter().find(|(key, _)| key == KEPT_DEFAULTS) {
            self.defaults.load(decode(key, &found.value)?);
        }
        self.balancer.load(goals);
        self.balancer_throttle = self.balancer.throttle();
        self.brokers.set_goals(self.balancer.goals());
        self.registrar.set_drained(self.balancer.goals().drained.clone());
        self.exempt_former_members();
        for (key, found) in &records {
            if let Some(name) = key.strip_prefix(TOPICS) {
                self.load_topic(key, name, found, &mut chunks)?;
            }
        }
        let partitions = self.topics.values().flat_map(|stored| &stored.topic.partitions);
        self.restore.on_records_loaded(partitions.clone());
        self.takeover
            .set_candidates(partitions.flat_map(super::elections::comparison::candidates));
        self.changes.note(Item::Brokers);
        let gone: Vec<TopicId> = self.deletions.keys().copied().collect();
        gone.into_iter()
            .for_each(|id| self.changes.note(Item::Deleted(id)));
        // Chunks left by an interrupted topic creation or tombstone removal.
        let orphans = chunks
            .into_iter()
            .filter(|((id, _), _)| !self.deletions.contains_key(id));
        let then = Write::Lineage(orphans.map(|(at, _)| at).collect());
        self.writes.commit(first, then, out);
        Ok(())
    }

    fn load_topic(
        &mut self,
        key: &str,
        name: &str,
        found: &Versioned,
        chunks: &mut BTreeMap<ChunkId, (Version, StoredChunk)>,
    ) -> Result<(), MetadataError> {
        let record: TopicRecord = decode(key, &found.value)?;
        let id = topic_id(key, &record.id)?;
        let (mut versions, mut partitions) = (Vec::new(), Vec::new());
        let (mut moved, mut displaced) = (MoveHistory::default(), Displaced::default());
        for chunk in 0..record.partitions.div_ceil(CHUNK) {
            let (version, stored) = chunks.remove(&(id, chunk)).unwrap_or_default();
            versions.push(version);
            stored.load_into(&mut moved, &mut displaced);
            partitions.extend(stored.into_records());
        }
        if partitions.len() != record.partitions as usize {
            return Err(MetadataError::Damaged {
                key: key.to_owned(),
                reason: format!(
                    "{} partitions expected, {} found",
                    record.partitions,
                    partitions.len()
                ),
            });
        }
        self.add_topic(StoredTopic {
            created_ms: record.created_ms,
            topic: Topic::of_record(id, name.to_owned(), record, partitions),
            version: found.version,
            chunks: versions,
            moved,
            displaced,
            busy: false,
        });
        Ok(())
    }

    /// Starts the takeover's timeouts now, so that the time spent loading records does not count against the brokers.
    pub fn start_timeouts(&mut self, now: Now) {
        self.takeover.begin_at(now.instant());
        self.stepped_at = now.instant();
    }

    /// Names the previous controller's broker. It is probably dead, so the takeover waits only briefly for it.
    pub fn set_previous_controller(&mut self, node: NodeId) {
        self.takeover.set_previous_controller(node);
    }

    /// Names the broker that holds this term's lease, and the lease's length. Without that, silence does not depose this controller.
    pub fn set_lease(&mut self, holder: NodeId, nanos: u64) {
        self.holder = Some(holder);
        self.takeover.set_lease(nanos);
    }

    /// Sets the store's revision at the start of this term. A broker that saw a later one before this term reveals a
    /// restore.
    pub fn set_start_revision(&mut self, revision: Version) {
        self.restore.set_start_revision(revision);
        self.latest_revision = revision;
    }

    /// Whether the takeover is complete: every registered broker has sent a heartbeat, timed out, or is known to be silent.
    #[must_use]
    pub fn has_taken_over(&self) -> bool {
        self.takeover.is_complete()
    }
}
