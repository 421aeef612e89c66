//! The followers' parked fetches, by partition, and the queues in which they wait.

use std::collections::VecDeque;

use ringfence_protocol::native::push::{PartHeader, Registration};

use super::session::{BufferedBytes, Session};
use crate::shard::fetch::FetchPart;
use crate::shard::partitions::Slot;
use crate::{MonoTime, Offset};

/// Identifies a parked fetch by its session and its partition.
pub(super) type FetchKey = (u64, Slot);

/// A fetch is checked again in every state but the last two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchState {
    /// Waits for the partition to change.
    Parked,
    /// Has only a high watermark to report, which waits for records until this monotonic time.
    Lingering(MonoTime),
    Throttled,
    /// The response or the window has no room for its records.
    NoRoom,
    /// A read with this store token is in flight.
    Reading(u64),
    Ready,
}

/// How a fetch's next part travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// That ends the fetch.
    Response,
    FirstPush,
    /// Only a push names its fetch, so an open one gets no response.
    FurtherPush,
}

#[derive(Debug)]
pub(super) struct ParkedFetch {
    key: FetchKey,
    state: FetchState,
    is_woken: bool,
    /// Its share of the session's buffered bytes.
    buffered: BufferedBytes,
    /// `None` if it cannot stay open.
    registration: Option<Registration>,
    delivery: Delivery,
    /// Where the next part begins.
    sent: Offset,
    /// A part has asked for the follower's log starts.
    pub(super) awaits_starts: bool,
    pub(super) part: FetchPart,
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    /// Fetches that need another check.
    pub(super) woken: VecDeque<FetchKey>,
    pub(super) throttled: VecDeque<FetchKey>,
    /// Ordered by deadline. An entry counts only while its fetch lingers until that time.
    pub(super) lingering: VecDeque<(MonoTime, FetchKey)>,
}

impl ParkedFetch {
    pub(super) fn state(&self) -> FetchState {
        self.state
    }

    #[inline]
    pub(super) fn wake(&mut self, queues: &mut Queues) {
        if !std::mem::replace(&mut self.is_woken, true) {
            queues.woken.push_back(self.key);
        }
    }

    /// Returns whether the fetch still waits for something to report.
    pub(super) fn begin_check(&mut self) -> bool {
        self.is_woken = false;
        !matches!(self.state, FetchState::Reading(_) | FetchState::Ready)
    }

    /// Whether it waits for a request, only to tell the follower that there are no records.
    #[inline]
    pub(super) fn is_empty_response(&self) -> bool {
        (self.state, self.delivery) == (FetchState::Ready, Delivery::Response)
            && self.part.records.is_empty()
            && self.part.error.is_none()
    }

    /// Takes it out of the next response.
    #[cold]
    pub(super) fn withdraw(&mut self, session: &mut Session) {
        session.ready.retain(|other| *other != self.key.1);
        self.state = FetchState::Parked;
    }

    pub(super) fn is_registered_as(&self, registration: Registration) -> bool {
        self.registration == Some(registration)
    }

    /// Decides whether the next part is pushed, and returns that.
    #[inline]
    pub(super) fn choose_delivery(&mut self, may_stream: impl FnOnce() -> bool) -> bool {
        self.delivery = match self.delivery {
            Delivery::FurtherPush => return true,
            _ if self.registration.is_some() && may_stream() => Delivery::FirstPush,
            _ => Delivery::Response,
        };
        self.delivery == Delivery::FirstPush
    }

    /// Parks the fetch behind the part that is being pushed, and returns that part's place.
    #[inline]
    pub(super) fn advance(&mut self) -> PartHeader {
        debug_assert!(self.state == FetchState::Ready && self.delivery != Delivery::Response);
        (self.state, self.delivery) = (FetchState::Parked, Delivery::FurtherPush);
        PartHeader {
            registration: self.registration.unwrap_or_default(),
            first: std::mem::replace(&mut self.sent, self.part.next),
            next: self.part.next,
            ..PartHeader::default()
        }
    }

    /// Moves to `state` and joins its queue.
    #[inline]
    pub(super) fn enter(&mut self, state: FetchState, session: &mut Session, queues: &mut Queues) {
        if std::mem::replace(&mut self.state, state) == state {
            return;
        }
        match state {
            FetchState::Ready if self.delivery == Delivery::Response => session.ready.push_back(self.key.1),
            FetchState::Ready => session.ready_to_push.push_back(self.key.1),
            FetchState::NoRoom => session.no_room.push(self.key.1),
            FetchState::Throttled => queues.throttled.push_back(self.key),
            FetchState::Lingering(until) => queues.lingering.push_back((until, self.key)),
            FetchState::Parked | FetchState::Reading(_) => {}
        }
    }

    /// Replaces its share of the session's bytes, and returns the previous one.
    #[inline]
    pub(super) fn set_buffered(&mut self, bytes: BufferedBytes, session: &mut Session) -> BufferedBytes {
        session.buffered.sub(self.buffered);
        session.buffered.add(bytes);
        std::mem::replace(&mut self.buffered, bytes)
    }
}

/// Indexed by slot. A partition has about one fetch per follower.
#[derive(Debug, Default)]
pub(super) struct ParkedFetches(Vec<Vec<ParkedFetch>>);

impl ParkedFetches {
    #[inline]
    pub(super) fn get_mut(&mut self, key: FetchKey) -> Option<&mut ParkedFetch> {
        self.0
            .get_mut(key.1.index())?
            .iter_mut()
            .find(|fetch| fetch.key == key)
    }

    #[inline]
    pub(super) fn park(
        &mut self,
        key: FetchKey,
        part: FetchPart,
        registration: Option<Registration>,
        queues: &mut Queues,
    ) {
        let index = key.1.index();
        if self.0.len() <= index {
            self.0.resize_with(index + 1, Vec::new);
        }
        let fetches = &mut self.0[index];
        fetches.reserve_exact(1);
        fetches.push(ParkedFetch {
            key,
            state: FetchState::Parked,
            is_woken: true,
            buffered: BufferedBytes::default(),
            registration,
            delivery: Delivery::Response,
            sent: part.next,
            awaits_starts: false,
            part,
        });
        queues.woken.push_back(key);
    }

    #[inline]
    pub(super) fn remove(&mut self, key: FetchKey) {
        if let Some(fetches) = self.0.get_mut(key.1.index())
            && let Some(at) = fetches.iter().position(|fetch| fetch.key == key)
        {
            fetches.swap_remove(at);
        }
    }

    /// Removes a fetch in any state.
    #[inline]
    pub(super) fn cancel(&mut self, session: &mut Session, slot: Slot) {
        let key = (session.id(), slot);
        let Some(fetch) = self.get_mut(key) else { return };
        fetch.set_buffered(BufferedBytes::default(), session);
        if fetch.state == FetchState::Ready {
            session.ready.retain(|other| *other != slot);
            session.ready_to_push.retain(|other| *other != slot);
        }
        self.remove(key);
    }

    pub(super) fn remove_session(&mut self, session: u64) {
        for fetches in &mut self.0 {
            fetches.retain(|fetch| fetch.key.0 != session);
        }
    }

    #[inline]
    pub(super) fn wake(&mut self, slot: Slot, queues: &mut Queues) {
        if let Some(fetches) = self.0.get_mut(slot.index()) {
            fetches.iter_mut().for_each(|fetch| fetch.wake(queues));
        }
    }

    /// Schedules another check of the session's fetches that had no room.
    #[inline]
    pub(super) fn make_room(&mut self, session: &mut Session, queues: &mut Queues) {
        for slot in &session.no_room {
            if let Some(fetch) = self.get_mut((session.id(), *slot))
                && fetch.state == FetchState::NoRoom
            {
                fetch.state = FetchState::Parked;
                fetch.wake(queues);
            }
        }
        session.no_room.clear();
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::PartitionId;
    use ringfence_protocol::error::WireError;
    use ringfence_protocol::native::FetchPartition;
    use ringfence_protocol::native::NodeId;

    use super::*;
    use crate::replica::leader::FollowerIdentity;

    /// While the follower is frozen, every append checks its parked fetch again.
    #[test]
    fn a_fetch_without_room_is_remembered_once() {
        let follower_id = FollowerIdentity {
            node: NodeId(2),
            generation: 1,
            session: 9,
        };
        let requested = FetchPartition {
            partition: PartitionId::default(),
            epoch: None,
            offset: Offset(0),
            max_bytes: 1,
            last_fetched_epoch: None,
            durable_end: None,
        };

        let (mut session, mut queues) = (Session::new(follower_id), Queues::default());
        let (mut parked, slots) = (ParkedFetches::default(), [3, 1].map(Slot::at));
        for slot in slots {
            parked.park(
                (9, slot),
                FetchPart::failed(&requested, WireError::OffsetOutOfRange),
                None,
                &mut queues,
            );
        }
        for _ in 0..2 {
            for _ in 0..100 {
                slots.iter().for_each(|slot| parked.wake(*slot, &mut queues));
                while let Some(key) = queues.woken.pop_front() {
                    let fetch = parked.get_mut(key).unwrap();
                    assert!(fetch.begin_check());
                    fetch.enter(FetchState::NoRoom, &mut session, &mut queues);
                }
            }
            assert_eq!(session.no_room, slots);
            parked.make_room(&mut session, &mut queues);
            assert!(session.no_room.is_empty());
            assert_eq!(queues.woken, slots.map(|slot| (9, slot)));
        }
    }
}
