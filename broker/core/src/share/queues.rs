//! The queues of the partitions that one shard leads, their timers, and the fetches that visit them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfence_protocol::native::share::StateResponse;

use super::acknowledgements::Acknowledgements;
use super::context::{Context, LogView, Purpose};
use super::message::{Interest, OwnerMessage, SessionEvent, SessionKey, Visited};
use super::pace::Pace;
use super::queue::{Identity, Offer, Queue};
use crate::limits::budget::Budget;
use crate::listener::call::CallRef;
use crate::settings::share::ShareSettings;
use crate::util::table::Table;
use crate::work::FetchResult;
use crate::{GroupError, MonoTime, PartitionId, WireError};

/// A fetch on its way through this shard's partitions.
#[derive(Debug)]
struct Visit {
    interest: Arc<Interest>,
    settings: ShareSettings,
    /// The index of the current partition, and the offset that it has reached there.
    position: (usize, u64),
    pace: Pace,
    found: Visited,
}

impl Visit {
    fn next_partition(&mut self) {
        self.position.0 += 1;
        self.begin_partition();
    }

    fn begin_partition(&mut self) {
        (self.position.1, self.pace) = (0, Pace::default());
    }
}

#[derive(Debug)]
pub(super) struct Queues {
    /// Each with its entry in `timers`.
    queues: Table<(Queue, MonoTime)>,
    ids: BTreeMap<PartitionId, BTreeMap<Arc<str>, u64>>,
    timers: BTreeSet<(MonoTime, u64)>,
    /// The visits that wait for a read, each with the id of its queue.
    reading: Table<(Visit, u64)>,
    budget: Budget,
}

impl Queues {
    pub(super) fn new(budget: Budget) -> Queues {
        Queues {
            queues: Table::default(),
            ids: BTreeMap::new(),
            timers: BTreeSet::new(),
            reading: Table::default(),
            budget,
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(super) fn touch(&mut self, at: Option<PartitionId>) {
        let partitions = at.map_or_else(|| self.ids.range(..), |at| self.ids.range(at..=at));
        for id in partitions
            .flat_map(|(_, groups)| groups.values().copied())
            .collect::<Vec<_>>()
        {
            self.schedule(id, MonoTime::ZERO);
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        for (_, id) in self
            .timers
            .range(..=(cx.now.instant(), u64::MAX))
            .copied()
            .collect::<Vec<_>>()
        {
            if self.update(cx, id, |queue, cx, log| queue.poll(cx, id, log)) == Some(false) {
                self.close(cx, id, WireError::NotLeaderOrFollower);
            }
        }
    }

    pub(super) fn on_state(&mut self, cx: &mut Context<'_>, id: u64, response: StateResponse) {
        if self.update(cx, id, |queue, cx, _| queue.on_state(cx.now, response)) == Some(false) {
            self.close(cx, id, WireError::NotLeaderOrFollower);
        }
    }

    pub(super) fn on_message(&mut self, cx: &mut Context<'_>, message: OwnerMessage) {
        match message {
            OwnerMessage::Acknowledge(request, key, at, all) => {
                if let Err(error) = self.acknowledge(cx, request, (&key, at), &all) {
                    cx.tell_session(request, SessionEvent::Acknowledged(at, Some(error)));
                }
            }
            OwnerMessage::Visit(interest, allowance) => {
                let visit = Visit {
                    settings: cx.metadata.share_settings(&interest.key.group),
                    interest,
                    position: (0, 0),
                    pace: Pace::default(),
                    found: Visited {
                        allowance,
                        ..Visited::default()
                    },
                };
                self.proceed(cx, visit);
            }
            OwnerMessage::Leave(interest) => {
                for at in &interest.partitions {
                    if let Some(id) = self.find(*at, &interest.key.group) {
                        self.update(cx, id, |queue, _, _| queue.leave(interest.request));
                    }
                }
            }
            OwnerMessage::Release(key) => self.release(cx, &key),
        }
    }

    fn acknowledge(
        &mut self,
        cx: &mut Context<'_>,
        request: CallRef,
        (key, at): (&SessionKey, PartitionId),
        all: &Acknowledgements,
    ) -> Result<(), GroupError> {
        cx.logs.view(at, false)?;
        let result = self.find(at, &key.group).and_then(|id| {
            self.update(cx, id, |queue, cx, _| {
                queue.on_use(cx.now, cx.metadata.share_settings(&key.group));
                queue.acknowledge(cx, request, &key.member, all)
            })
        });
        result.unwrap_or(Err(GroupError::INVALID_RECORD_STATE))
    }

    fn release(&mut self, cx: &mut Context<'_>, key: &SessionKey) {
        for (visit, _) in self
            .reading
            .values_mut()
            .filter(|(it, _)| it.interest.key == *key)
        {
            visit.found.allowance.records = 0;
        }
        for id in self
            .ids
            .values()
            .filter_map(|groups| groups.get(&key.group).copied())
            .collect::<Vec<_>>()
        {
            self.update(cx, id, |queue, _, _| queue.release(&key.member));
        }
    }

    /// Goes on until it has to read. It sees every partition even with a spent allowance, so that all get a start offset.
    fn proceed(&mut self, cx: &mut Context<'_>, mut visit: Visit) {
        while let Some(&at) = visit.interest.partitions.get(visit.position.0) {
            match self.offer(cx, at, &visit) {
                Ok((id, Offer::Read(from, read))) => {
                    visit.position.1 = from;
                    return cx.submit(Purpose::Visit(self.reading.insert((visit, id))), read);
                }
                Ok((_, Offer::Loading)) => visit.found.loading.push(at),
                Ok((_, Offer::Nothing)) => {}
                Err(error) => visit.found.outcomes.entry(at).or_default().error = Some(error),
            }
            visit.next_partition();
        }
        (visit.found.outcomes).retain(|_, it| it.error.is_some() || !it.acquired.is_empty());
        cx.tell_session(visit.interest.request, SessionEvent::Visited(visit.found));
    }

    fn offer(
        &mut self,
        cx: &mut Context<'_>,
        at: PartitionId,
        visit: &Visit,
    ) -> Result<(u64, Offer), GroupError> {
        loop {
            let id = self.open(cx, at, &visit.interest.key.group)?;
            if let Some((queue, _)) = self.queues.get_mut(id) {
                queue.on_use(cx.now, visit.settings);
            }
            let wanted = (visit.position.1, visit.found.allowance);
            // Otherwise the queue was of an earlier epoch, and is closed now.
            if let Some(offer) = self.update(cx, id, |queue, cx, log| {
                queue.offer(cx, log, &visit.interest, wanted)
            }) {
                return Ok((id, offer?));
            }
        }
    }

    pub(super) fn on_read(&mut self, cx: &mut Context<'_>, visit: u64, read: FetchResult) {
        let Some((mut visit, id)) = self.reading.remove(visit) else {
            return;
        };
        let Visited {
            allowance, outcomes, ..
        } = &mut visit.found;
        let (reader, outcome) = (
            (&visit.interest.key.member, visit.position.1),
            outcomes.entry(read.fetched.partition).or_default(),
        );
        match self.update(cx, id, |queue, cx, _| {
            queue.on_read(cx.now, reader, &read, (&mut visit.pace, allowance, outcome))
        }) {
            Some(Some(next)) => visit.position.1 = next,
            Some(None) => visit.next_partition(),
            // The locks of earlier reads have ended with the queue.
            None => {
                outcomes.remove(&read.fetched.partition);
                visit.begin_partition();
            }
        }
        self.proceed(cx, visit);
    }

    #[cfg(feature = "sim")]
    pub(super) fn token(
        &self,
        at: PartitionId,
        group: &str,
    ) -> Option<ringfence_protocol::native::transaction::Stamp> {
        self.queues.get(self.find(at, group)?)?.0.token()
    }

    fn find(&self, at: PartitionId, group: &str) -> Option<u64> {
        self.ids.get(&at)?.get(group).copied()
    }

    fn open(
        &mut self,
        cx: &Context<'_>,
        partition: PartitionId,
        group: &Arc<str>,
    ) -> Result<u64, GroupError> {
        if let Some(id) = self.find(partition, group) {
            return Ok(id);
        }
        let identity = Identity {
            partition,
            group: Arc::clone(group),
            epoch: cx.logs.view(partition, false)?.epoch,
        };
        let id = self
            .queues
            .insert((Queue::new(cx.now, identity, &self.budget)?, MonoTime::MAX));
        self.ids
            .entry(partition)
            .or_default()
            .insert(Arc::clone(group), id);
        Ok(id)
    }

    /// Lets a queue handle an event, unless it has ended.
    fn update<T>(
        &mut self,
        cx: &mut Context<'_>,
        id: u64,
        event: impl FnOnce(&mut Queue, &mut Context<'_>, LogView) -> T,
    ) -> Option<T> {
        let (queue, _) = self.queues.get_mut(id)?;
        match queue.refresh(cx) {
            Ok(log) => {
                let (result, due) = (event(queue, cx, log), queue.review(cx, log));
                self.schedule(id, due);
                Some(result)
            }
            Err(error) => {
                self.close(cx, id, error);
                None
            }
        }
    }

    fn schedule(&mut self, id: u64, due: MonoTime) {
        if let Some((_, timer)) = self.queues.get_mut(id).filter(|(_, timer)| *timer != due) {
            self.timers.remove(&(std::mem::replace(timer, due), id));
            self.timers.insert((due, id));
        }
    }

    fn close(&mut self, cx: &mut Context<'_>, id: u64, error: WireError) {
        let Some((queue, timer)) = self.queues.remove(id) else {
            return;
        };
        self.timers.remove(&(timer, id));
        let Identity { partition, group, .. } = queue.identity();
        if let Some(groups) = self.ids.get_mut(partition)
            && groups.remove(group).is_some()
            && groups.is_empty()
        {
            self.ids.remove(partition);
        }
        queue.close(cx, error);
    }
}
