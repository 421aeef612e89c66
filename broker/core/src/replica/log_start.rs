//! Log start offsets of a partition's replicas.
//!
//! Followers learn the leader's log start from fetch responses, and report their own once it is durable. The leader
//! needs the reports to acknowledge DeleteRecords, and to keep a replica that still has deleted records out of the ISR.

use std::collections::BTreeMap;

use ringfence_engine::formats::batch::BatchHeader;
use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::io::ConnId;

use super::leader::FollowerIdentity;
use crate::{Canary, MonoTime, NodeId, Offset};

/// A healthy follower has compared and truncated its log after fewer refused fetches.
const STUCK_REFUSALS: u8 = 16;
/// A follower that can delete needs a round trip and a sync for it.
const OUTSIDER_PATIENCE_MS: u64 = 2_000;

/// Whether a follower whose log start falls inside this batch restarts its log at the base offset. A filler batch is
/// clipped instead, because below the leader's log start it also covers records that were deleted rather than
/// superseded.
pub(crate) fn is_copied_whole(header: &BatchHeader) -> bool {
    header.count > 0 || header.producer_id >= 0
}

/// The log start that a follower last reported to its leader.
#[derive(Debug, Default)]
pub(crate) struct LastReport {
    start: Offset,
    /// The connection of the report. `None` if the leader may have dropped the report.
    conn: Option<ConnId>,
}

impl LastReport {
    /// Returns whether `start` must be reported on `conn`, and marks it as reported. A leader assumes 0 until it gets a
    /// report.
    pub(crate) fn update(&mut self, conn: ConnId, start: Offset) -> bool {
        let is_due = start != self.start || (start > Offset(0) && self.conn != Some(conn));
        (self.start, self.conn) = (start, Some(conn));
        is_due
    }

    pub(crate) fn invalidate(&mut self) {
        self.conn = None;
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct FollowerStart {
    session: u64,
    generation: u64,
    start: Offset,
    /// The highest log start reported in this session.
    highest: Offset,
    /// Fetches in a row that did not continue the leader's log.
    refusals: u8,
    /// Of a tiered log: the span that it was last sent, and the start that it has reported.
    span: Option<Box<RemoteSpan>>,
    remote_start: Offset,
}

/// The leader's view of its followers' log start offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogStarts {
    /// The minimum log start for joining the ISR, and that of a tiered log's span.
    required: Offset,
    required_remote: Offset,
    /// Of the session in which each follower has fetched last.
    followers: BTreeMap<NodeId, FollowerStart>,
    /// Of the session before that. It is the live one if that fetch was a late one, and its report would not be repeated.
    displaced: BTreeMap<NodeId, FollowerStart>,
    /// For replicas that no clean election can choose: the first start that each still owes, and until when deletions wait for it.
    owed: BTreeMap<NodeId, (Offset, MonoTime)>,
}

impl LogStarts {
    /// Returns the session's entry, or `None` if it is older than the current one and has not fetched lately.
    fn entry(&mut self, follower_id: FollowerIdentity) -> Option<&mut FollowerStart> {
        let FollowerIdentity { node, session, .. } = follower_id;
        if self.displaced.get(&node).is_some_and(|it| it.session == session) {
            return self.displaced.get_mut(&node);
        }
        if self.followers.get(&node).is_none_or(|it| it.session < session) {
            self.switch_to(follower_id);
        }
        self.followers.get_mut(&node).filter(|it| it.session == session)
    }

    #[cold]
    fn switch_to(&mut self, follower_id: FollowerIdentity) {
        let FollowerIdentity {
            node,
            generation,
            session,
        } = follower_id;
        let resumed = self.displaced.remove(&node).filter(|it| it.session == session);
        let known = resumed.unwrap_or(FollowerStart {
            session,
            generation,
            ..FollowerStart::default()
        });
        let before = self.followers.insert(node, known);
        self.displaced.extend(
            before
                .filter(|it| it.generation == generation)
                .map(|it| (node, it)),
        );
    }

    pub(crate) fn reported(&mut self, follower_id: FollowerIdentity, start: Offset) {
        if let Some(known) = self.entry(follower_id) {
            (known.start, known.highest) = (start, known.highest.max(start));
        }
    }

    pub(crate) fn reported_remote(&mut self, follower_id: FollowerIdentity, start: Offset) {
        if let Some(known) = self.entry(follower_id) {
            known.remote_start = start;
        }
    }

    pub(crate) fn lacks_span(&self, node: NodeId, span: RemoteSpan) -> bool {
        self.followers
            .get(&node)
            .is_none_or(|known| known.span.as_deref() != Some(&span) || known.remote_start < span.start)
    }

    pub(crate) fn sent_span(&mut self, follower_id: FollowerIdentity, span: RemoteSpan) {
        if let Some(known) = self.entry(follower_id) {
            known.span = Some(Box::new(span));
        }
    }

    /// The start of a follower's tiered log.
    pub(crate) fn remote_of(&self, node: NodeId) -> Option<Offset> {
        self.followers.get(&node).map(|known| known.remote_start)
    }

    /// Records a fetch from `offset`.
    pub(crate) fn fetched(&mut self, follower_id: FollowerIdentity, offset: Offset, is_valid: bool) {
        // A follower that learns a new number of shards for this broker moves to another connection, which may be older.
        let has_moved =
            |it: &FollowerStart| it.session != follower_id.session && it.generation <= follower_id.generation;
        if self.followers.get(&follower_id.node).is_some_and(has_moved) {
            self.switch_to(follower_id);
        }
        if let Some(known) = self.entry(follower_id) {
            known.refusals = if is_valid { 0 } else { known.refusals.saturating_add(1) };
            known.start = known.start.min(offset);
        }
    }

    /// Whether a follower cannot truncate its log, as with a full disk. It does not raise its start until it has.
    pub(super) fn is_stuck(&self, node: NodeId) -> bool {
        self.followers
            .get(&node)
            .is_some_and(|known| known.refusals >= STUCK_REFUSALS)
    }

    /// Whether the follower has fetched or reported anything in this epoch.
    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.followers.contains_key(&node)
    }

    /// Records that a follower was sent batches from `base` on. If its log starts inside the first batch, it restarts
    /// at `base`.
    pub(crate) fn shipped(&mut self, follower_id: FollowerIdentity, base: Offset) {
        if let Some(known) = self.entry(follower_id) {
            known.start = known.start.min(base);
        }
    }

    /// A lower bound on the follower's log start.
    pub(crate) fn of(&self, node: NodeId) -> Offset {
        self.followers.get(&node).map_or(Offset(0), |known| known.start)
    }

    /// The offset below which the follower has deleted its records at some point in this session. It may since have
    /// restarted at a batch's base offset, and must then raise its start again before it joins the ISR. With a full
    /// disk it repeats both steps indefinitely.
    pub(crate) fn deleted_by(&self, node: NodeId) -> Offset {
        let known = self.followers.get(&node);
        known.map_or(Offset(0), |known| known.start.max(known.highest))
    }

    /// Whether a deletion up to `target` counts a replica that no clean election can choose, and that has `reached` this start.
    /// The wait outlasts the request, so that neither a retry nor the next deletion begins it again.
    pub(crate) fn awaits_outsider(
        &mut self,
        now: MonoTime,
        node: NodeId,
        reached: Offset,
        target: Offset,
    ) -> bool {
        if self.owed.get(&node).is_some_and(|(owed, _)| reached >= *owed) {
            self.owed.remove(&node);
        }
        let fresh = (target, now.after_ms(OUTSIDER_PATIENCE_MS));
        reached >= target
            || now < self.owed.entry(node).or_insert(fresh).1
            || Canary::TrimAwaitsOutsider.is_on()
    }

    pub(crate) fn require(&mut self, start: Offset, span: Option<RemoteSpan>) {
        self.required = start;
        self.required_remote = span.unwrap_or_default().start;
    }

    pub(super) fn may_join(&self, node: NodeId) -> bool {
        let has_remote = self.remote_of(node).unwrap_or_default() >= self.required_remote;
        self.of(node) >= self.required && (has_remote || Canary::JoinsBelowRemoteStart.is_on())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(session: u64) -> FollowerIdentity {
        FollowerIdentity {
            node: NodeId(2),
            generation: 1,
            session,
        }
    }

    #[test]
    fn only_the_newest_connection_counts() {
        let mut starts = LogStarts::default();
        starts.reported(session(1), Offset(50));
        starts.fetched(session(2), Offset(100), true);
        starts.reported(session(1), Offset(60));
        assert_eq!(starts.of(NodeId(2)), Offset(0));
    }

    #[test]
    fn a_replica_that_moves_to_an_older_connection_is_heard_there() {
        let mut starts = LogStarts::default();
        starts.fetched(session(2), Offset(100), true);
        starts.reported(session(2), Offset(25));
        starts.fetched(session(1), Offset(100), true);
        assert_eq!(starts.of(NodeId(2)), Offset(0));
        starts.reported(session(1), Offset(42));
        assert_eq!(starts.of(NodeId(2)), Offset(42));
    }

    #[test]
    fn a_late_fetch_on_another_connection_costs_no_report() {
        for (live, late) in [(1, 2), (2, 1)] {
            let mut starts = LogStarts::default();
            starts.fetched(session(live), Offset(100), true);
            starts.fetched(session(late), Offset(7), true);
            starts.reported(session(live), Offset(50));
            starts.fetched(session(live), Offset(100), true);
            assert_eq!(starts.of(NodeId(2)), Offset(50));
        }
    }

    #[test]
    fn a_late_fetch_of_an_earlier_run_counts_for_nothing() {
        let mut starts = LogStarts::default();
        starts.reported(session(1), Offset(50));
        let restarted = FollowerIdentity {
            generation: 2,
            ..session(2)
        };
        starts.fetched(restarted, Offset(100), true);
        starts.fetched(session(1), Offset(100), true);
        starts.reported(session(1), Offset(60));
        assert_eq!(starts.of(NodeId(2)), Offset(0));
    }

    #[test]
    fn a_follower_is_stuck_only_while_its_fetches_keep_being_refused() {
        let mut starts = LogStarts::default();
        for (is_valid, count, expected) in [(false, 5, false), (false, 300, true), (true, 1, false)] {
            (0..count).for_each(|_| starts.fetched(session(1), Offset(1), is_valid));
            assert_eq!(starts.is_stuck(NodeId(2)), expected);
        }
    }

    #[test]
    fn a_follower_that_restarts_at_a_batch_reports_again_before_it_joins() {
        let mut starts = LogStarts::default();
        starts.require(Offset(50), None);
        starts.reported(session(1), Offset(50));
        starts.shipped(session(1), Offset(40));
        assert!(!starts.may_join(NodeId(2)));
        assert_eq!(
            starts.deleted_by(NodeId(2)),
            Offset(50),
            "it holds up no deletion"
        );
        starts.reported(session(1), Offset(50));
        assert!(starts.may_join(NodeId(2)));
    }

    #[test]
    fn a_replica_of_a_tiered_log_joins_only_with_both_starts() {
        let (mut starts, mut span) = (LogStarts::default(), RemoteSpan::default());
        span.delete_below(Offset(30));
        starts.require(Offset(50), Some(span));
        starts.reported(session(1), Offset(50));
        for (start, may_join) in [(29, false), (30, true)] {
            starts.reported_remote(session(1), Offset(start));
            assert_eq!(starts.may_join(NodeId(2)), may_join);
        }
    }

    #[test]
    fn a_replica_that_has_paid_its_debt_is_awaited_again() {
        let mut starts = LogStarts::default();
        let steps = [(0, 0, 5), (3, 0, 9), (4, 5, 9), (7, 5, 9)].map(|(seconds, reached, target)| {
            let now = MonoTime::ZERO.after_ms(seconds * 1_000);
            starts.awaits_outsider(now, NodeId(2), Offset(reached), Offset(target))
        });
        assert_eq!(steps, [true, false, true, false]);
    }
}
