//! The groups of one partition, as its log builds them.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_protocol::topic_name::OFFSETS_TOPIC;

use crate::Canary;
use crate::coordinator::{RecordError, Replay};
use crate::group::entry::Group;
use crate::group::records::Key;

#[derive(Debug, Default)]
pub(super) struct Groups {
    pub(super) by_id: BTreeMap<String, Group>,
    /// By producer id, the groups for which its open transaction has offsets.
    in_transaction: BTreeMap<i64, BTreeSet<String>>,
}

impl Groups {
    pub(super) fn join_transaction(&mut self, producer_id: i64, group: &str) {
        (self.in_transaction.entry(producer_id).or_default()).insert(group.to_owned());
    }

    /// The groups to which the producer's marker applies.
    pub(super) fn leave_transaction(&mut self, producer_id: i64) -> BTreeSet<String> {
        self.in_transaction.remove(&producer_id).unwrap_or_default()
    }
}

impl Replay for Groups {
    const TOPIC: &str = OFFSETS_TOPIC;

    fn clear(&mut self) {
        *self = Groups::default();
    }

    fn replay(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), RecordError> {
        if let Some(marker) = Marker::parse(batch) {
            for id in self.leave_transaction(marker.producer_id) {
                (self.by_id.get_mut(&id).into_iter()).for_each(|group| group.end_transaction(&marker));
            }
            return Ok(());
        }
        let is_pending = header.is_transactional() && !Canary::GroupLoadIgnoresTransactions.is_on();
        let producer_id = is_pending.then_some(header.producer_id);
        for record in batch::records(batch)? {
            let record = record?;
            let (id, key) = Key::decode(record.key.unwrap_or_default())?;
            producer_id.inspect(|producer_id| self.join_transaction(*producer_id, &id));
            let place = self.by_id.entry(id.clone());
            let group = place.or_insert_with_key(|id| Group::new(id.clone()));
            group.replay(key, record.value, producer_id)?;
            // Until it is compacted, the log may have far more deleted groups than fit into memory.
            if !group.exists() {
                self.by_id.remove(&id);
            }
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), RecordError> {
        self.by_id.values_mut().try_for_each(Group::restore)
    }
}
