//! The transactional ids of one partition in memory, and what each request does to them.

use std::collections::BTreeMap;
use std::rc::Rc;

use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_protocol::kafka::transactions::{DescribedTransaction, ListedTransaction};
use ringfence_protocol::native::transaction::{AdmissionRequest, InquiryRequest, MarkerRequest};
use ringfence_protocol::topic_name::TRANSACTIONS_TOPIC;

use super::entry::{Entry, Fate, NEEDS_ID};
use super::records::decode_key;
use super::request::NamedPartition;
use super::usage::{Footprint, Usage};
use super::{Context, Stamp, TransactionRequest, TransactionResponse, TransactionResult, UNAVAILABLE};
use crate::coordinator::{Producer, RecordError, Replay, Value};
use crate::limits::budget::Budget;
use crate::{GroupError, LeaderEpoch, Now, PartitionId, TopicId};

/// Transactional ids of one partition.
const MAX_IDS: usize = 100_000;
const TOO_MANY_IDS: GroupError = GroupError::INVALID_REQUEST.because(
    "the coordinator has too many transactional ids; reuse them, or lower transactional.id.expiration.ms",
);

#[derive(Debug)]
pub(super) struct Entries {
    by_id: BTreeMap<Rc<str>, Entry>,
    by_producer: BTreeMap<i64, Rc<str>>,
    usage: Usage,
    /// An unused producer id that names this partition.
    spare_id: Option<i64>,
    /// Of the next admissions.
    stamp: Stamp,
}

impl Replay for Entries {
    const TOPIC: &str = TRANSACTIONS_TOPIC;

    fn clear(&mut self) {
        self.by_id.clear();
    }

    fn replay(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), RecordError> {
        // An operator's abort can put a marker into any partition.
        for found in batch::records(batch)?.filter(|_| !header.is_marker()) {
            let found = found?;
            let id = decode_key(found.key.unwrap_or_default())?;
            match found.value {
                Some(value) => self
                    .by_id
                    .insert(id.into(), Entry::restore(Value::decode(value)?)?),
                None => self.by_id.remove(&*id),
            };
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), RecordError> {
        for (id, entry) in &self.by_id {
            self.by_producer
                .extend(entry.producer_ids().map(|own| (own, Rc::clone(id))));
            self.usage.replace(None, Some(Footprint::of(id, entry)));
        }
        self.usage.budget().on_loaded();
        Ok(())
    }
}

/// If this broker did not know the partition, it would skip its marker as for a deleted one.
fn known_partition(cx: &Context<'_>, topic: TopicId, index: i32) -> Result<NamedPartition, GroupError> {
    let at = PartitionId {
        topic,
        index: index.cast_unsigned(),
    };
    let topic = cx.metadata.partition(at).and(cx.metadata.topic(topic));
    Ok((topic.ok_or(UNAVAILABLE)?.name.clone(), index))
}

impl Entries {
    pub(super) fn new(epoch: LeaderEpoch, budget: &Budget) -> Entries {
        let stamp = Stamp {
            coordinator_epoch: epoch.0.cast_signed(),
            count: 0,
        };
        Entries::empty(stamp, budget)
    }

    fn empty(stamp: Stamp, budget: &Budget) -> Entries {
        Entries {
            by_id: BTreeMap::new(),
            by_producer: BTreeMap::new(),
            usage: Usage::new(budget),
            spare_id: None,
            stamp,
        }
    }

    /// For loading the log again in the same epoch.
    pub(super) fn emptied(&self) -> Entries {
        Entries::empty(self.stamp, self.usage.budget())
    }

    pub(super) fn usage(&self) -> &Usage {
        &self.usage
    }

    /// The one copy of an id that all indexes share, or a new one for an unknown id.
    pub(super) fn shared(&self, id: &str) -> Rc<str> {
        self.by_id
            .get_key_value(id)
            .map_or_else(|| id.into(), |(id, _)| Rc::clone(id))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Rc<str>, &Entry)> {
        self.by_id.iter()
    }

    pub(super) fn get(&self, id: &str) -> Option<&Entry> {
        self.by_id.get(id)
    }

    /// Not for changes to its producer ids or its [`Footprint`].
    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Entry> {
        self.by_id.get_mut(id)
    }

    pub(super) fn offer_id(&mut self, id: i64) {
        self.spare_id = Some(id);
    }

    /// A stamp above all earlier admissions, and below all later ones.
    pub(super) fn stamp_decision(&mut self) -> Stamp {
        self.stamp.count += 2;
        Stamp {
            count: self.stamp.count - 1,
            ..self.stamp
        }
    }

    /// The transactional id that a request is about; empty if there is none.
    pub(super) fn subject(&self, request: &TransactionRequest) -> Rc<str> {
        match request {
            TransactionRequest::Inquire(inquiry) => self
                .by_producer
                .get(&inquiry.producer_id)
                .cloned()
                .unwrap_or_default(),
            _ => self.shared(request.transactional_id()),
        }
    }

    /// Makes a change that may affect an entry's producer ids or its footprint.
    fn reindexed<T>(&mut self, id: &str, change: impl FnOnce(&mut Entries) -> T) -> T {
        let indexed = |entry: &Entry| (entry.producer_ids(), Footprint::of(id, entry));
        let (before, old_footprint) = self.get(id).map(indexed).unzip();
        let result = change(self);
        let (after, new_footprint) = self.get(id).map(indexed).unzip();
        self.usage.replace(old_footprint, new_footprint);
        if before != after {
            let id = self.shared(id);
            before
                .iter()
                .flatten()
                .for_each(|old| _ = self.by_producer.remove(old));
            self.by_producer
                .extend(after.iter().flatten().map(|new| (*new, Rc::clone(&id))));
        }
        result
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.reindexed(id, |entries| entries.by_id.remove(id));
    }

    /// Completes the entry's oldest decision, and returns whether that leaves it idle.
    pub(super) fn complete(&mut self, id: &str) -> bool {
        self.reindexed(id, |entries| entries.get_mut(id).map(Entry::complete));
        self.get(id).is_some_and(|entry| entry.state.is_idle())
    }

    /// `subject` is from [`Self::subject`].
    pub(super) fn apply(
        &mut self,
        cx: &Context<'_>,
        subject: &Rc<str>,
        request: &TransactionRequest,
    ) -> TransactionResult {
        self.reindexed(subject, |entries| entries.dispatch(cx, subject, request))
    }

    fn dispatch(
        &mut self,
        cx: &Context<'_>,
        subject: &Rc<str>,
        request: &TransactionRequest,
    ) -> TransactionResult {
        use TransactionResponse::{Done, Producer};
        match *request {
            TransactionRequest::Init {
                timeout_ms, current, ..
            } => self.init(cx, subject, timeout_ms, current).map(Producer),
            TransactionRequest::Add {
                ref id,
                producer,
                ref partitions,
            } => self
                .entry_with_room(cx, id, producer, partitions)?
                .add(producer, partitions, cx.now.wall_ms)
                .map(|()| Done),
            TransactionRequest::Admit(ref admission) => self.admit(cx, admission),
            TransactionRequest::Inquire(ref inquiry) => self.inquire(cx, inquiry),
            TransactionRequest::End {
                producer,
                is_commit,
                bumps_epoch,
                ..
            } => match self.by_id.get_mut(subject) {
                Some(entry) if bumps_epoch => entry.end_epoch(producer, is_commit, &mut self.spare_id),
                Some(entry) => entry.end(producer, is_commit),
                None => Err(GroupError::INVALID_PRODUCER_ID_MAPPING),
            }
            .map(Producer),
            TransactionRequest::Describe(ref id) => self.describe(id),
            TransactionRequest::List => Ok(self.list(cx.now)),
            TransactionRequest::Marker(_) => Err(GroupError::INVALID_REQUEST),
        }
    }

    fn entry_with_room(
        &mut self,
        cx: &Context<'_>,
        id: &str,
        producer: Producer,
        added: &[NamedPartition],
    ) -> Result<&mut Entry, GroupError> {
        let entry = (self.by_id.get_mut(id)).ok_or(GroupError::INVALID_PRODUCER_ID_MAPPING)?;
        // Any other producer adds nothing, and must learn that it is fenced.
        if producer == entry.producer {
            self.usage.admit_partitions(cx.now, entry, added)?;
        }
        Ok(entry)
    }

    fn init(
        &mut self,
        cx: &Context<'_>,
        id: &Rc<str>,
        timeout_ms: i32,
        current: Option<Producer>,
    ) -> Result<Producer, GroupError> {
        if let Some(entry) = self.by_id.get_mut(id) {
            return entry.init(timeout_ms, current, &mut self.spare_id);
        }
        TOO_MANY_IDS.unless(self.by_id.len() < MAX_IDS)?;
        self.usage.admit_id(cx.now, id)?;
        let producer = Producer {
            id: self.spare_id.take().ok_or(NEEDS_ID)?,
            epoch: cx.config.first_epoch,
        };
        let entry = Entry::new(producer, timeout_ms);
        Ok(self.by_id.entry(Rc::clone(id)).or_insert(entry).producer)
    }

    fn admit(&mut self, cx: &Context<'_>, admission: &AdmissionRequest) -> TransactionResult {
        let partition = known_partition(cx, admission.topic, admission.index)?;
        let producer = Producer {
            id: admission.producer_id,
            epoch: admission.producer_epoch,
        };
        let added = admission.adds.then_some(std::slice::from_ref(&partition));
        let entry = self.entry_with_room(
            cx,
            &admission.transactional_id,
            producer,
            added.unwrap_or_default(),
        )?;
        let owes_marker = entry
            .previous()
            .is_some_and(|it| it.partitions.contains(&partition));
        match admission.adds {
            _ if admission.awaits_markers && owes_marker => return Err(GroupError::CONCURRENT_TRANSACTIONS),
            true if admission.awaits_markers => entry.add(producer, &[partition], cx.now.wall_ms)?,
            true => entry.add_early(producer, partition, cx.now.wall_ms)?,
            false => entry.verify(producer, &partition)?,
        }
        Ok(TransactionResponse::Admitted(self.stamp))
    }

    fn inquire(&mut self, cx: &Context<'_>, inquiry: &InquiryRequest) -> TransactionResult {
        let partition = known_partition(cx, inquiry.topic, inquiry.index)?;
        let owner = Producer {
            id: inquiry.producer_id,
            epoch: inquiry.producer_epoch,
        };
        let mut fate = Fate::Orphaned { is_commit: false };
        if let Some(entry) = self
            .by_producer
            .get(&owner.id)
            .and_then(|id| self.by_id.get_mut(id))
        {
            if entry.fate(owner, &partition) == Fate::Unregistered {
                entry
                    .add_early(owner, partition.clone(), cx.now.wall_ms)
                    .or(Err(UNAVAILABLE))?;
            }
            if inquiry.aborts && entry.fate(owner, &partition) == Fate::Ongoing {
                entry.fence();
            }
            fate = entry.fate(owner, &partition);
        }
        let is_commit = match fate {
            Fate::Orphaned { is_commit } => is_commit,
            Fate::MarkerOwed { is_commit } if inquiry.aborts => is_commit,
            _ => return Ok(TransactionResponse::Done),
        };
        GroupError::INVALID_TXN_STATE.unless(!(inquiry.aborts && is_commit))?;
        Ok(TransactionResponse::Resolved(MarkerRequest {
            producer_id: owner.id,
            producer_epoch: owner.epoch,
            is_commit,
            batch_epoch: owner.epoch,
            stamp: self.stamp_decision(),
            ..MarkerRequest::default()
        }))
    }

    fn describe(&self, id: &str) -> TransactionResult {
        let entry = (self.by_id.get(id)).ok_or(GroupError::TRANSACTIONAL_ID_NOT_FOUND)?;
        Ok(TransactionResponse::Described(DescribedTransaction {
            error: 0,
            transactional_id: id.to_owned(),
            state: format!("{:?}", entry.state),
            timeout_ms: entry.timeout_ms,
            started_ms: entry.started_ms,
            producer_id: entry.producer.id,
            producer_epoch: entry.producer.epoch,
            topics: entry.topics(),
        }))
    }

    fn list(&self, now: Now) -> TransactionResponse {
        let listed = self.by_id.iter().map(|(id, entry)| {
            let listed = ListedTransaction {
                transactional_id: id.to_string(),
                producer_id: entry.producer.id,
                state: format!("{:?}", entry.state),
            };
            (listed, now.wall_ms.saturating_sub(entry.started_ms))
        });
        TransactionResponse::Listed(listed.collect())
    }
}
