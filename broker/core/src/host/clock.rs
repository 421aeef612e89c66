//! Which time a broker goes by when its host's clock may be wrong. The shards' [`Clock`]s do the rest.
//!
//! Each heartbeat carries a [`ClockVote`], and each response the time that most brokers agree on. A broker whose clock differs
//! from that stores and expires by the agreed time, however long the difference lasts.

use std::collections::BTreeMap;
use std::time::Duration;

use ringfence_engine::clock::{Clock, RESTART_MS, SETTLE_MS, mono_ms};
use serde::{Deserialize, Serialize};

use crate::{Canary, NodeId, Now};

/// Clocks that are this close agree. It also covers the delay of a heartbeat.
pub const AGREEMENT_MS: i64 = 30_000;
/// A clock that has stepped to within this of the agreed time was corrected.
const CORRECTED_MS: i64 = 2_000;
/// A broker records its time this often, so that the gap after a crash stays well within an ordinary restart's.
const RECORD_MS: i64 = RESTART_MS / 4;

/// The time of a start counts once this many later starts have confirmed it. One could be a second wrong clock.
const CONFIRMATIONS: usize = 2;

/// Without the seconds, a text stays the same while a step lasts.
fn rounded(seconds: u64) -> humantime::FormattedDuration {
    let seconds = if seconds < 120 { seconds } else { seconds / 60 * 60 };
    humantime::format_duration(Duration::from_secs(seconds))
}

/// Tells an operator that the host's clock is so many seconds from the steady time.
pub fn describe_step(seconds: u64) -> String {
    format!(
        "the host's clock is {} away from the broker's earlier time or from that of most brokers, so nothing expires by it; \
         correct it if it is wrong",
        rounded(seconds)
    )
}

/// Tells an operator why retention lags by so many seconds after a start.
pub fn describe_downtime(seconds: u64) -> String {
    format!(
        "retention does not count a downtime of {} yet, in case the clock is wrong; it catches up within {} minutes, or over the next starts",
        rounded(seconds),
        SETTLE_MS / 60_000
    )
}

/// What a broker records for its next start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedTime {
    /// The steady time.
    time_ms: i64,
    /// The host's time at the starts that followed a downtime, and whose runs ended before it counted. The oldest is first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unconfirmed_ms: Vec<i64>,
}

impl RecordedTime {
    pub fn at(time_ms: i64) -> RecordedTime {
        RecordedTime {
            time_ms,
            unconfirmed_ms: Vec::new(),
        }
    }

    /// Adds a start. It confirms the earlier ones if the host's clock has advanced by [`SETTLE_MS`] since, and refutes those that lie
    /// ahead of it. So a broker whose runs are all short follows its clock too, some starts behind.
    fn with_start(mut self, host_ms: i64) -> RecordedTime {
        let starts = &mut self.unconfirmed_ms;
        starts.retain(|start| *start <= host_ms);
        if let Some(last) = starts.last().filter(|_| Canary::RestartConfirmsClock.is_on()) {
            self.time_ms = *last;
        }
        if starts
            .last()
            .is_none_or(|last| host_ms.saturating_sub(*last) >= SETTLE_MS)
        {
            starts.push(host_ms);
        }
        if starts.len() > CONFIRMATIONS {
            self.time_ms = self.time_ms.max(starts.remove(0));
        }
        self
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockVote {
    host_ms: i64,
    /// The time that the broker goes by.
    steady_ms: i64,
    /// The host's clock has not jumped lately, also not across a restart.
    is_stable: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AgreedTime {
    /// Most of the registered brokers have this time, and one of those clocks is stable.
    Majority(i64),
    /// The clocks disagree without a majority, and no broker goes by an earlier time than this.
    Earliest(i64),
}

/// The controller's count of the votes. A broker that is down still counts.
#[derive(Debug, Default)]
pub(crate) struct ClockVotes {
    /// By broker, with times relative to the controller's monotonic one.
    offsets: BTreeMap<NodeId, ClockVote>,
}

impl ClockVotes {
    pub(crate) fn on_vote(&mut self, now_ms: i64, node: NodeId, vote: ClockVote) {
        let (host_ms, steady_ms) = (
            vote.host_ms.saturating_sub(now_ms),
            vote.steady_ms.saturating_sub(now_ms),
        );
        self.offsets.insert(
            node,
            ClockVote {
                host_ms,
                steady_ms,
                ..vote
            },
        );
    }

    /// `None` while the clocks that have voted agree, but are too few or unstable. `now_ms` is the controller's monotonic time.
    pub(crate) fn agreed(&self, now_ms: i64, registered: impl Iterator<Item = NodeId>) -> Option<AgreedTime> {
        let all = Vec::from_iter(registered.map(|node| self.offsets.get(&node).copied()));
        let mut votes: Vec<_> = all.iter().copied().flatten().collect();
        votes.sort_unstable_by_key(|it| it.host_ms);
        let mut stable = votes.iter().filter(|it| it.is_stable).map(|it| it.host_ms);
        let is_disputed = votes.last()?.host_ms.saturating_sub(votes[0].host_ms) > AGREEMENT_MS;
        let earliest = votes.iter().map(|it| it.steady_ms).min()?;
        let majority = stable.find_map(|offset| {
            let from = votes.partition_point(|it| it.host_ms < offset.saturating_sub(AGREEMENT_MS));
            let to = votes.partition_point(|it| it.host_ms <= offset.saturating_add(AGREEMENT_MS));
            (2 * (to - from) > all.len()).then(|| votes[from + (to - from - 1) / 2].host_ms)
        });
        match majority {
            Some(offset) => Some(AgreedTime::Majority(now_ms.saturating_add(offset))),
            None => is_disputed.then(|| AgreedTime::Earliest(now_ms.saturating_add(earliest))),
        }
    }
}

/// The control thread's copy of the shards' clock.
#[derive(Debug)]
pub struct NodeClock {
    clock: Clock,
    /// What the data directory has.
    recorded: Option<RecordedTime>,
    /// As in [`RecordedTime`], with this start.
    unconfirmed_ms: Vec<i64>,
    /// The steady time rests on more than this host's clock, or nothing else could support it.
    is_supported: bool,
    is_directed: bool,
}

impl NodeClock {
    /// `recorded` is from the last run.
    pub fn new(now: Now, recorded: Option<RecordedTime>, is_in_cluster: bool) -> NodeClock {
        let last = recorded.clone().map(|it| it.with_start(now.wall_ms));
        let mut clock = last
            .as_ref()
            .map_or_else(|| Clock::new(now), |it| Clock::after_run(now, it.time_ms));
        if is_in_cluster {
            clock.join_cluster();
        }
        NodeClock {
            clock,
            is_supported: recorded.is_some() || !is_in_cluster,
            recorded,
            unconfirmed_ms: last.map(|it| it.unconfirmed_ms).unwrap_or_default(),
            is_directed: false,
        }
    }

    /// The seconds between the host's clock and the steady time.
    pub fn gap_seconds(&mut self, now: Now) -> u64 {
        self.clock.read(now).step_ms().unsigned_abs() / 1000
    }

    /// Whether there is a gap that a downtime explains.
    pub fn is_after_downtime(&self, now: Now) -> bool {
        self.clock.after_downtime(now).is_some()
    }

    /// What each shard starts with.
    pub(crate) fn for_shard(&self) -> Clock {
        self.clock.clone()
    }

    pub(crate) fn vote(&mut self, now: Now) -> ClockVote {
        ClockVote {
            host_ms: now.wall_ms,
            steady_ms: self.clock.read(now).steady(),
            is_stable: self.clock.is_host_stable(now),
        }
    }

    /// Returns the offset to [direct](Clock::direct) the shards' clocks to, if that has changed.
    pub(crate) fn on_agreed(&mut self, now: Now, agreed: AgreedTime) -> Option<i64> {
        let (steady, is_stable) = (self.clock.read(now).steady(), self.clock.is_host_stable(now));
        let is_within = |time: i64, of: i64, ms: i64| time.abs_diff(of) <= ms.unsigned_abs();
        // The limits differ, so that a clock at one of them is not taken and dropped in turn.
        let host_limit = if is_stable { AGREEMENT_MS / 2 } else { CORRECTED_MS };
        let time = match agreed {
            _ if Canary::OwnClockOutvotesMajority.is_on() => now.wall_ms,
            AgreedTime::Majority(time) if is_within(now.wall_ms, time, host_limit) => now.wall_ms,
            AgreedTime::Majority(time) if is_within(steady, time, AGREEMENT_MS) => steady,
            AgreedTime::Majority(time) => time,
            AgreedTime::Earliest(time)
                if !self.is_supported && steady.saturating_sub(time) > AGREEMENT_MS =>
            {
                time
            }
            // Not even a full disk may take the jump for downtime.
            AgreedTime::Earliest(_) => steady,
        };
        self.is_supported |= matches!(agreed, AgreedTime::Majority(_));
        if std::mem::replace(&mut self.is_directed, true) && time == steady {
            return None;
        }
        let offset = time.saturating_sub(mono_ms(now));
        self.clock.direct(offset);
        self.clock.settle(now);
        Some(offset)
    }

    /// The time to record for the next start, if the recorded one is outdated.
    pub fn poll_record(&mut self, now: Now) -> Option<RecordedTime> {
        self.clock.settle(now);
        if !self.is_after_downtime(now) {
            self.unconfirmed_ms.clear();
        }
        let time_ms = self.clock.read(now).steady();
        let is_current = self.recorded.as_ref().is_some_and(|it| {
            (0..RECORD_MS).contains(&time_ms.saturating_sub(it.time_ms))
                && it.unconfirmed_ms == self.unconfirmed_ms
        });
        if is_current || !self.is_supported {
            return None;
        }
        self.recorded = Some(RecordedTime {
            time_ms,
            unconfirmed_ms: self.unconfirmed_ms.clone(),
        });
        self.recorded.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 1_700_000_000_000;
    const MONTH: i64 = 30 * 86_400_000;

    /// `ms` after the start, on a host whose clock is off by `error`.
    fn at(ms: i64, error: i64) -> Now {
        Now {
            mono: ms.cast_unsigned() * 1_000_000,
            wall_ms: START + ms + error,
        }
    }

    fn recorded(time_ms: i64) -> Option<RecordedTime> {
        Some(RecordedTime::at(time_ms))
    }

    fn agreed(registered: u32, votes: &[(i64, bool)]) -> Option<AgreedTime> {
        let mut count = ClockVotes::default();
        for (node, &(host_ms, is_stable)) in (0..).zip(votes) {
            let steady_ms = if is_stable { host_ms } else { 0 };
            count.on_vote(
                0,
                NodeId(node),
                ClockVote {
                    host_ms,
                    steady_ms,
                    is_stable,
                },
            );
        }
        count.agreed(7, (0..registered).map(NodeId))
    }

    #[test]
    fn a_time_needs_most_brokers_and_one_stable_clock() {
        use AgreedTime::{Earliest, Majority};
        for (registered, votes, expected) in [
            (3, &[(MONTH, true), (0, true), (900, true)][..], Some(Majority(7))),
            (3, &[(-MONTH, true), (0, true), (0, false)], Some(Majority(7))),
            (3, &[(MONTH, false), (MONTH, false), (0, true)], Some(Earliest(7))),
            (3, &[(MONTH, false), (MONTH, false), (MONTH, false)], None),
            (3, &[(MONTH, true)], None),
            (3, &[(MONTH, false), (0, false)], Some(Earliest(7))),
            (3, &[(MONTH, true), (0, true)], Some(Earliest(7))),
            (3, &[(MONTH, true), (2 * MONTH, false)], Some(Earliest(7))),
            (2, &[(MONTH, true), (0, true)], Some(Earliest(7))),
            (1, &[(0, true), (MONTH, true), (MONTH, true)], Some(Majority(7))),
        ] {
            assert_eq!(agreed(registered, votes), expected, "{votes:?}");
        }
    }

    #[test]
    fn a_clock_that_disagrees_is_never_followed_and_never_recorded() {
        for (last_ms, error) in [
            (Some(START), MONTH),
            (None, MONTH),
            (None, -MONTH),
            (Some(START), 300_000),
        ] {
            let mut clock = NodeClock::new(at(0, error), last_ms.map(RecordedTime::at), true);
            assert_eq!(
                clock.on_agreed(at(0, error), AgreedTime::Majority(START)),
                Some(START)
            );
            for ms in [1_000, 2 * SETTLE_MS, MONTH] {
                assert_eq!(
                    clock.on_agreed(at(ms, error), AgreedTime::Majority(START + ms)),
                    None
                );
            }
            assert_eq!(clock.poll_record(at(MONTH, error)), recorded(START + MONTH));
        }
    }

    #[test]
    fn a_right_clock_is_left_alone_however_late_the_responses_are() {
        let mut clock = NodeClock::new(at(0, 0), recorded(START - 60_000), true);
        assert_eq!(
            clock.on_agreed(at(0, 0), AgreedTime::Majority(START)),
            Some(START)
        );
        for (ms, delay) in (1..).zip([0, 14_000, 16_000, 29_000, 0]) {
            let time = AgreedTime::Majority(START + ms - delay);
            assert_eq!(clock.on_agreed(at(ms, 0), time), None);
            assert_eq!(clock.poll_record(at(ms, 0)), None);
        }
        assert_eq!(
            clock.on_agreed(at(9, 0), AgreedTime::Earliest(START - MONTH)),
            None
        );
    }

    #[test]
    fn a_broker_that_was_down_for_a_month_takes_the_time_at_once() {
        let mut clock = NodeClock::new(at(0, 0), recorded(START - MONTH), true);
        assert!(!clock.vote(at(0, 0)).is_stable);
        assert_eq!(
            clock.on_agreed(at(5, 0), AgreedTime::Majority(START)),
            Some(START)
        );
        assert!(clock.vote(at(6, 0)).is_stable);
    }

    #[test]
    fn a_new_broker_without_a_majority_goes_by_the_earliest_clock() {
        let mut clock = NodeClock::new(at(0, MONTH), None, true);
        assert_eq!(clock.poll_record(at(0, MONTH)), None);
        assert_eq!(
            clock.on_agreed(at(0, MONTH), AgreedTime::Earliest(START)),
            Some(START)
        );
    }

    #[test]
    fn a_single_node_records_a_jump_only_once_it_has_lasted() {
        let mut clock = NodeClock::new(at(0, MONTH), recorded(START), false);
        for ms in [0, RECORD_MS] {
            assert_eq!(clock.poll_record(at(ms, MONTH)).unwrap().time_ms, START + ms);
            assert_eq!(clock.poll_record(at(ms + 1, MONTH)), None);
            assert!(clock.is_after_downtime(at(ms, MONTH)));
        }
        assert_eq!(
            clock.poll_record(at(SETTLE_MS, MONTH)),
            recorded(START + SETTLE_MS + MONTH)
        );
    }

    /// The time that a broker goes by after runs of a second, which begin at these times of its host. All count from `START`.
    fn after_short_runs(starts: &[i64], is_in_cluster: bool) -> i64 {
        let (mut record, mut steady) = (recorded(START), START);
        for start in starts {
            let mut clock = NodeClock::new(at(0, *start), record.clone(), is_in_cluster);
            steady = clock.vote(at(0, *start)).steady_ms;
            record = clock.poll_record(at(0, *start)).or(record);
            assert_eq!(clock.poll_record(at(1_000, *start)), None);
        }
        steady - START
    }

    #[test]
    fn short_runs_follow_a_clock_that_later_starts_confirm() {
        const DAY: i64 = 86_400_000;
        let every = |ms: i64, count: i64| (0..count).map(|run| MONTH + run * ms).collect::<Vec<_>>();
        for (case, starts, expected) in [
            ("once a day", every(DAY, 6), MONTH + 3 * DAY),
            ("every minute", every(60_000, 91), MONTH + 90 * 60_000),
            ("a crash loop with a wrong clock", every(1_000, 3_000), 0),
            ("two wrong clocks", vec![MONTH, 12 * MONTH], 0),
            ("a corrected clock", vec![MONTH, MONTH + DAY, DAY, 2 * DAY], 0),
            (
                "a jump after short runs",
                vec![DAY, 2 * DAY, 3 * DAY, MONTH],
                2 * DAY,
            ),
        ] {
            for is_in_cluster in [false, true] {
                assert_eq!(after_short_runs(&starts, is_in_cluster), expected, "{case}");
            }
        }
    }

    #[test]
    fn a_start_that_other_clocks_dispute_is_no_downtime_and_is_never_confirmed() {
        let mut clock = NodeClock::new(at(0, MONTH), recorded(START), true);
        assert_ne!(clock.poll_record(at(0, MONTH)), recorded(START));
        clock.on_agreed(at(0, MONTH), AgreedTime::Earliest(START));
        assert!(!clock.is_after_downtime(at(0, MONTH)));
        assert_eq!(clock.poll_record(at(0, MONTH)), recorded(START));
    }

    #[test]
    fn the_record_of_0_7_0_is_read() {
        assert_eq!(
            serde_json::from_str(r#"{"format":1,"time_ms":5}"#).ok(),
            recorded(5)
        );
    }
}
