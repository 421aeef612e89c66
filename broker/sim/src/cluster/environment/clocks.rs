//! Temporarily wrong wall clocks. The judge detects records, producers and offsets that expire because of them, and
//! tombstones that expire too early or never.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::Workload;
use crate::Violation;
use crate::cluster::{Cluster, MS};

const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
/// Also the default of `producer.id.expiration.ms`.
pub(super) const RETENTION_MS: i64 = 24 * HOUR_MS;
/// Across a restart, no broker can tell such a step from downtime.
const SMALL_STEP_MS: i64 = 5_000;
const STEPS_MS: [i64; 4] = [SMALL_STEP_MS, HOUR_MS, 30 * 24 * HOUR_MS, 20 * YEAR_MS];
const BOOT_ERRORS_MS: [i64; 3] = [6 * HOUR_MS, 30 * 24 * HOUR_MS, 20 * YEAR_MS];

struct Step {
    error_ms: i64,
    until: u64,
}

pub(in crate::cluster) struct Clocks {
    /// Node 0 is the controller.
    wrong: BTreeMap<NodeId, Step>,
    /// Those whose broker may go by a time that is seconds behind: after a small step back, or a start with a wrong clock.
    slightly_wrong: BTreeSet<NodeId>,
    /// Those that started behind, without an earlier time. Only a majority of right clocks can correct them.
    in_the_past: BTreeSet<NodeId>,
    /// There has been such a one. Other new brokers keep its time also after it has restarted.
    has_had_past: bool,
    boots_wrong: bool,
}

impl Clocks {
    pub(super) fn new(boots_wrong: bool) -> Clocks {
        Clocks {
            wrong: BTreeMap::new(),
            slightly_wrong: BTreeSet::new(),
            in_the_past: BTreeSet::new(),
            has_had_past: false,
            boots_wrong,
        }
    }

    pub(in crate::cluster) fn error_ms(&self, node: NodeId) -> i64 {
        self.wrong.get(&node).map_or(0, |step| step.error_ms)
    }

    pub(super) fn correct(&mut self, now: u64) {
        self.wrong.retain(|_, step| step.until > now);
    }
}

/// Steps every broker's clock by a month, ten times a second, for longer than the interval of any check for expiry.
pub(super) fn drill(workload: &mut impl Workload, at: PartitionId) -> Result<(), Violation> {
    workload.expect("records are committed", |cluster| cluster.high_watermark(at) > 0)?;
    for months in 1..=80 {
        let cluster = workload.cluster();
        let (error_ms, next) = (months * YEAR_MS / 12, cluster.now + 100 * MS);
        for node in cluster.nodes() {
            let until = next + 100 * MS;
            cluster
                .environment
                .clocks
                .wrong
                .insert(node, Step { error_ms, until });
        }
        workload.expect("the next step is due", |cluster| cluster.now >= next)?;
    }
    Ok(())
}

impl Cluster {
    /// Whether the broker cannot know that a producer's right timestamp is not in the future. Until most clocks have agreed,
    /// the brokers of a new cluster go by the earliest one.
    pub(in crate::cluster) fn is_in_the_past(&self, node: NodeId) -> bool {
        let clocks = &self.environment.clocks;
        let is_new = self.hosts[&node].persisted.last_time.is_none();
        (clocks.in_the_past.contains(&node) && clocks.error_ms(node) < 0) || (is_new && clocks.has_had_past)
    }

    pub(super) fn step_clock(&mut self, node: NodeId, until: u64) {
        let rng = &mut self.environment.rng;
        let error_ms = *rng.pick(&STEPS_MS) * *rng.pick(&[1, -1]);
        let clocks = &mut self.environment.clocks;
        clocks.wrong.insert(node, Step { error_ms, until });
        clocks
            .slightly_wrong
            .extend((error_ms == -SMALL_STEP_MS).then_some(node));
        self.count(if error_ms > 0 { "clock stepped forward" } else { "clock stepped back" });
    }

    /// Sets the clock of a node whose broker is about to start.
    pub(in crate::cluster) fn set_boot_clock(&mut self, node: NodeId) {
        if self.is_up(node) {
            return;
        }
        if self.environment.clocks.slightly_wrong.remove(&node)
            && let Some(keyed) = &mut self.judge.keyed
        {
            keyed.retention_ns = keyed
                .retention_ns
                .saturating_sub(SMALL_STEP_MS.unsigned_abs() * MS);
        }
        let (environment, is_new) = (
            &mut self.environment,
            self.hosts[&node].persisted.last_time.is_none(),
        );
        environment.clocks.in_the_past.remove(&node);
        environment
            .clocks
            .wrong
            .retain(|other, step| *other != node || step.until == u64::MAX);
        let has_faults = environment.next_fault_at < u64::MAX && !self.healed;
        // A new disk has no earlier time to go by, so another clock must be right.
        let is_detectable = !is_new || environment.clocks.wrong.is_empty();
        if !(has_faults && environment.clocks.boots_wrong && environment.rng.odds(1, 2) && is_detectable) {
            return;
        }
        // No two clocks are wrong by the same amount. They could be a majority.
        let size = *environment.rng.pick(&BOOT_ERRORS_MS) + i64::from(node.0) * HOUR_MS / 10;
        let step = Step {
            error_ms: size * *environment.rng.pick(&[1, -1]),
            until: self.now + environment.rng.between(100, 20_000) * MS,
        };
        let is_in_the_past = is_new && step.error_ms < 0;
        environment.clocks.has_had_past |= is_in_the_past;
        environment
            .clocks
            .in_the_past
            .extend(is_in_the_past.then_some(node));
        environment.clocks.wrong.insert(node, step);
        environment.clocks.slightly_wrong.insert(node);
        self.count("start with a wrong clock");
    }

    /// Sets or corrects a node's clock, also for its next starts.
    pub(in crate::cluster) fn set_clock_error(&mut self, node: NodeId, error_ms: Option<i64>) {
        let (wrong, until) = (&mut self.environment.clocks.wrong, u64::MAX);
        wrong.remove(&node);
        wrong.extend(error_ms.map(|error_ms| (node, Step { error_ms, until })));
    }
}
