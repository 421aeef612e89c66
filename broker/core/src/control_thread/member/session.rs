//! The heartbeats in flight, how long the session lasts, and which responses are news.

use std::collections::BTreeMap;

use ringfence_protocol::native::ControllerEpoch;

use crate::controller::SHORT_SESSION_NS;
use crate::metadata::handovers::{Phase, SPARE_HEARTBEATS};
use crate::metadata::records::FollowedRecord;
use crate::wire::Update;
use crate::{Canary, MonoTime};

/// Numbers the heartbeats of one incarnation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeartbeatId(u64);

#[derive(Debug, Clone, Copy)]
pub struct Timing {
    pub session_ns: u64,
    /// How long the controller may park a heartbeat, and so the heartbeat interval.
    pub max_wait_ms: u32,
    /// The shards get a new deadline at most this often in one session timeout.
    pub renewals: u64,
}

impl Timing {
    /// The server's. It is shorter than any gap that counts as [silence](crate::metadata::silence).
    pub const MAX_WAIT_MS: u32 = 300;
}

/// A controller epoch, and a revision of that controller's metadata.
type Revision = (ControllerEpoch, u64);

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// A new deadline for the shards.
    pub(super) deadline: Option<MonoTime>,
    pub(super) is_news: bool,
    /// When the heartbeat was sent, if its response leaves nothing to fetch.
    pub(super) current_as_of: Option<MonoTime>,
}

#[derive(Debug)]
pub(super) struct Session {
    timing: Timing,
    /// The controller runs in this process.
    is_controller_local: bool,
    last_sent: HeartbeatId,
    /// With the monotonic time at which each was sent.
    in_flight: BTreeMap<HeartbeatId, MonoTime>,
    /// The responses up to this one precede the request for a full update, or a page that was applied.
    outdated_until: HeartbeatId,
    deadline: MonoTime,
    /// While the session is expired: when the heartbeat was sent whose response is being applied.
    resumes_from: Option<MonoTime>,
    followed: FollowedRecord,
    known: Revision,
    /// The last page on this connection. A restored etcd issues epochs again, so another connection may go back.
    newest: Revision,
    /// The last page has listed a handover whose leader is not ready.
    keeps_spares: bool,
}

impl Session {
    pub(super) fn new(timing: Timing, followed: FollowedRecord) -> Session {
        Session {
            timing,
            is_controller_local: false,
            last_sent: HeartbeatId::default(),
            in_flight: BTreeMap::new(),
            outdated_until: HeartbeatId::default(),
            deadline: MonoTime::ZERO,
            resumes_from: None,
            followed,
            known: Revision::default(),
            newest: Revision::default(),
            keeps_spares: false,
        }
    }

    fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(super) fn keeps_spares(&self) -> bool {
        self.keeps_spares
    }

    /// The controller parks only the latest heartbeat, and its spares.
    fn parked(&self) -> usize {
        1 + if self.keeps_spares { SPARE_HEARTBEATS } else { 0 }
    }

    pub(super) fn lacks_heartbeat(&self) -> bool {
        self.in_flight.len() < self.parked()
    }

    pub(super) fn is_response_due(&self) -> bool {
        self.in_flight.len() > self.parked()
    }

    pub(super) fn known(&self) -> Revision {
        self.known
    }

    pub(super) fn followed(&self) -> FollowedRecord {
        self.followed
    }

    #[cfg(feature = "sim")]
    pub(super) fn deadline(&self) -> MonoTime {
        self.deadline
    }

    /// The short session of the controller's own broker must not lapse between two responses.
    pub(super) fn max_wait_ms(&self) -> u32 {
        self.timing.max_wait_ms / if self.is_controller_local { 3 } else { 1 }
    }

    pub(super) fn on_connected(&mut self, is_controller_local: bool) {
        (self.is_controller_local, self.newest) = (is_controller_local, Revision::default());
        self.in_flight.clear();
        self.keeps_spares = false;
    }

    pub(super) fn request_full_update(&mut self) {
        (self.known, self.outdated_until) = (Revision::default(), self.last_sent);
    }

    pub(super) fn on_send(&mut self, now: MonoTime) -> HeartbeatId {
        self.last_sent.0 += 1;
        self.in_flight.insert(self.last_sent, now);
        self.last_sent
    }

    pub(super) fn on_response(&mut self, now: MonoTime, id: HeartbeatId, update: &Update) -> Progress {
        let sent_at = self.in_flight.get(&id).copied();
        self.in_flight.retain(|other, _| sent_at.is_none() || *other > id);
        // Others may have been elected since, so the session resumes only with current roles. Before the first one, there are no roles.
        let is_expired =
            (MonoTime(1)..now).contains(&self.deadline) && !Canary::SessionResumesWithOldRoles.is_on();
        self.resumes_from = sent_at.filter(|_| is_expired);
        let mut deadline = sent_at.filter(|_| !is_expired).and_then(|at| self.extend(at));
        let page = &update.metadata;
        let (epoch, revision) = (page.controller_epoch, (page.controller_epoch, page.revision));
        // Epoch 0 only acknowledges the heartbeat.
        if epoch == ControllerEpoch(0) || epoch < self.newest.0 || id <= self.outdated_until {
            return Progress {
                deadline,
                ..Progress::default()
            };
        }
        // A new controller may use a restored etcd, whose revisions are lower.
        if epoch > self.known.0 || page.store_revision > self.followed.seen {
            self.followed.seen = page.store_revision;
        }
        // The earlier pages of a full update go back by design.
        let is_news = !(update.is_empty() || (page.is_last && revision < self.newest));
        if is_news {
            if epoch != self.newest.0 {
                tracing::info!(epoch = epoch.0, "session with the controller established");
            }
            (self.known, self.newest, self.outdated_until) = (revision, revision, id);
            self.keeps_spares =
                !self.is_controller_local && page.handovers.iter().any(|it| it.phase != Phase::Ready);
            self.followed.epoch = self.followed.epoch.max(epoch.0);
        }
        // A later heartbeat ends this one even if there are changes.
        let is_current = page.is_last || (update.is_empty() && self.is_idle());
        if is_expired && is_current && update.is_empty() {
            deadline = self.resume();
        }
        Progress {
            deadline,
            is_news,
            current_as_of: sent_at.filter(|_| is_current),
        }
    }

    /// The last response has made the broker's roles current. Returns the new deadline of an expired session.
    pub(super) fn resume(&mut self) -> Option<MonoTime> {
        self.resumes_from.take().and_then(|at| self.extend(at))
    }

    /// The session counts from when the heartbeat was sent, so it expires here no later than at the controller.
    fn extend(&mut self, sent_at: MonoTime) -> Option<MonoTime> {
        // A controller that is cut off still responds to its own broker, for which its successor waits only this long.
        let session_ns = if self.is_controller_local && !Canary::ControllersBrokerHasFullSession.is_on() {
            self.timing.session_ns.min(SHORT_SESSION_NS)
        } else {
            self.timing.session_ns
        };
        let until = sent_at + session_ns;
        (until >= self.deadline + session_ns / self.timing.renewals).then(|| {
            self.deadline = until;
            until
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn session() -> Session {
        Session::new(
            Timing {
                session_ns: 3_000 * MS,
                max_wait_ms: 300,
                renewals: 8,
            },
            FollowedRecord::default(),
        )
    }

    /// `is_last` is `None` for a response without a page.
    fn update(epoch: u32, revision: u64, is_last: Option<bool>) -> Update {
        let mut update = Update::default();
        (update.metadata.controller_epoch, update.metadata.revision) = (ControllerEpoch(epoch), revision);
        update.metadata.notice = is_last.map(|_| Default::default());
        update.metadata.is_last = is_last == Some(true);
        update
    }

    fn exchange(session: &mut Session, sent_at: u64, update: &Update) -> Progress {
        let id = session.on_send(MonoTime(sent_at));
        session.on_response(MonoTime(sent_at), id, update)
    }

    #[test]
    fn an_expired_session_resumes_only_with_current_roles() {
        let mut session = session();
        let mut renews = |ms, update| exchange(&mut session, ms * MS, &update).deadline.is_some();
        assert!(renews(0, update(1, 1, Some(true))));
        assert!(renews(2_000, update(1, 2, Some(false))), "it has not expired");
        assert!(!renews(6_000, Update::default()));
        assert!(!renews(6_001, update(1, 3, Some(false))));
        assert!(!renews(6_002, update(1, 4, Some(true))), "it is not applied yet");
        assert_eq!(session.resume(), Some(MonoTime(9_002 * MS)));
        let unchanged = exchange(&mut session, 10_000 * MS, &update(1, 4, None));
        assert_eq!(unchanged.deadline, Some(MonoTime(13_000 * MS)));
    }

    #[test]
    fn a_page_that_a_later_response_has_overtaken_is_no_news() {
        let mut session = session();
        let (earlier, later) = (session.on_send(MonoTime::ZERO), session.on_send(MonoTime::ZERO));
        assert!(
            session
                .on_response(MonoTime::ZERO, later, &update(1, 7, Some(true)))
                .is_news
        );
        assert!(
            !session
                .on_response(MonoTime::ZERO, earlier, &update(1, 6, Some(false)))
                .is_news
        );
    }

    #[test]
    fn the_session_counts_from_the_send_and_is_short_beside_the_controller() {
        for (is_local, expected) in [
            (false, [Some(3_000), None, Some(3_400)]),
            (true, [Some(500), Some(600), Some(900)]),
        ] {
            let mut session = session();
            session.on_connected(is_local);
            let deadlines =
                [0, 100, 400].map(|ms| exchange(&mut session, ms * MS, &Update::default()).deadline);
            assert_eq!(deadlines.map(|it| it.map(|nanos| nanos.0 / MS)), expected);
        }
    }

    #[test]
    fn only_a_response_that_leaves_nothing_to_fetch_makes_the_metadata_current() {
        for (is_last, is_latest, expected) in [
            (Some(false), true, None),
            (None, false, None),
            (None, true, Some(7)),
            (Some(true), false, Some(7)),
        ] {
            let mut session = session();
            let id = session.on_send(MonoTime(7));
            if !is_latest {
                session.on_send(MonoTime(8));
            }
            assert_eq!(
                session
                    .on_response(MonoTime(9), id, &update(1, 1, is_last))
                    .current_as_of,
                expected.map(MonoTime)
            );
        }
    }

    #[test]
    fn metadata_goes_back_only_in_a_full_update_or_on_a_new_connection() {
        let mut session = session();
        for (epoch, revision, is_last, is_news) in [
            (2, 9, true, true),
            (2, 8, true, false),
            (1, 10, true, false),
            (2, 3, false, true),
            (2, 9, true, true),
        ] {
            assert_eq!(
                exchange(&mut session, 0, &update(epoch, revision, Some(is_last))).is_news,
                is_news
            );
        }
        session.on_connected(false);
        assert!(exchange(&mut session, 0, &update(2, 1, Some(true))).is_news);
    }

    #[test]
    fn topics_that_were_requested_with_other_defaults_are_ignored() {
        let (mut session, page) = (session(), update(2, 9, Some(true)));
        exchange(&mut session, 0, &page);
        let earlier = session.on_send(MonoTime::ZERO);
        session.request_full_update();
        assert!(!session.on_response(MonoTime::ZERO, earlier, &page).is_news);
        assert_eq!(
            (session.known(), session.followed().epoch),
            (Revision::default(), 2)
        );
        assert!(exchange(&mut session, 0, &page).is_news);
    }
}
