//! Decides which broker is [slow](crate::metadata::slowness), and takes its replicas out of the way.
//!
//! Only an outlier against *all* other brokers is slow, so load that slows several moves nothing. The verdict only triggers
//! ordinary elections and ISR changes, and is not stored.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::drives::Drives;
use ringfence_protocol::slow_broker::{SlowBroker, SlowPart};

use super::MS;
use super::brokers::Brokers;
use super::elections::rules::{elect_any, set_isr, without};
use super::overload::Overload;
use crate::metadata::records::PartitionRecord;
use crate::metadata::slowness::{Latencies, STALL_NS, WITNESSES, is_kept_out, is_outlier};
use crate::{Canary, MonoTime, NodeId, PartitionId};

/// Live brokers report several times within this.
pub(super) const REPORT_LIFETIME_NS: u64 = 1_000 * MS;
/// How long a broker must stay an outlier. By then the others have reported a stall that they share with it.
const CONFIRMATION_NS: u64 = 700 * MS;
/// Load has followed the leaderships to other brokers within this time.
const RELIEF_NS: u64 = 1_200 * MS;
/// How long a slow broker must be healthy. This doubles with each relapse.
const PROBATION_NS: u64 = 10_000 * MS;
/// A suspicion restarts the probation only if it is confirmed, or begins this soon after the last. Healthy brokers have hiccups too.
const FLICKER_NS: u64 = 1_000 * MS;
const MAX_DOUBLINGS: u32 = 5;
/// A broker that is slow again after this long starts over.
const RELAPSE_WINDOW_NS: u64 = 600_000 * MS;
/// How long the peers remember the late pings of a fault scenario.
const LOSS_MEMORY_NS: u64 = 30_000 * MS;

#[derive(Debug, Clone, Copy)]
struct Offense {
    last_slow_at: MonoTime,
    relapses: u32,
}

#[derive(Debug, Default)]
pub(super) struct SlowBrokers {
    /// By broker, with the time of arrival.
    reports: BTreeMap<NodeId, (MonoTime, Latencies)>,
    /// The outliers, and since when.
    suspects: Vec<(SlowBroker, MonoTime)>,
    offenses: BTreeMap<NodeId, Offense>,
    verdict: Option<SlowBroker>,
    /// Since when the slow broker's link has been worse than a full one.
    sick_since: Option<MonoTime>,
    /// By [`SlowPart`].
    overloads: [Overload; 2],
    ignores_losses_until: MonoTime,
    /// It outlasts their reports, because a starved broker sends none.
    spared: BTreeSet<NodeId>,
    /// Likewise.
    catching_up: BTreeSet<NodeId>,
}

impl SlowBrokers {
    /// `is_takeover` means that the previous controller's verdict still stands.
    pub(super) fn on_report(
        &mut self,
        now: MonoTime,
        node: NodeId,
        mut latencies: Latencies,
        is_takeover: bool,
    ) {
        if let Some(slow) = latencies
            .verdict
            .filter(|_| is_takeover && self.verdict.is_none())
        {
            self.convict(now, slow);
        }
        if latencies.is_cleared {
            self.verdict.take_if(|it| it.node == node);
            self.offenses.remove(&node);
            (self.overloads, self.ignores_losses_until) = (Default::default(), now + LOSS_MEMORY_NS);
            self.suspects.retain(|(it, _)| it.node != node);
        }
        if latencies.is_spared {
            self.spared.insert(node)
        } else {
            self.spared.remove(&node)
        };
        if latencies.is_catching_up {
            self.catching_up.insert(node)
        } else {
            self.catching_up.remove(&node)
        };
        if now < self.ignores_losses_until {
            latencies.lossy_peers.clear();
        }
        self.reports.insert(node, (now, latencies));
    }

    /// Whether silence would be a fault of this broker. Load can fill a link so that nothing passes for a while.
    pub(super) fn must_respond(&self, node: NodeId) -> bool {
        !(self.spared.contains(&node)
            || self.catching_up.contains(&node)
            || self.overloads[SlowPart::Link as usize].is_active())
    }

    /// The brokers that enough witnesses find [silent](crate::metadata::silence), each with the longest of their patiences.
    pub(super) fn unresponsive(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let mut accused: BTreeMap<NodeId, (usize, u64)> = BTreeMap::new();
        for peer in self.reports.values().filter_map(|(_, it)| it.silent_peer) {
            let (witnesses, patience_ns) = accused.entry(peer.node).or_default();
            (*witnesses, *patience_ns) = (*witnesses + 1, peer.patience_ns.max(*patience_ns));
        }
        accused.retain(|node, (witnesses, _)| *witnesses >= WITNESSES && self.must_respond(*node));
        accused
            .into_iter()
            .map(|(node, (_, patience_ns))| (node, patience_ns))
    }

    /// Returns the verdict. `may_be_slow` selects the brokers that it can apply to. The `silent` ones need no further evidence.
    pub(super) fn review(
        &mut self,
        now: MonoTime,
        silent: &[NodeId],
        may_be_slow: impl Fn(NodeId) -> bool,
    ) -> Option<SlowBroker> {
        self.reports.retain(|_, (at, _)| now < *at + REPORT_LIFETIME_NS);
        let spared = self.spared.clone();
        let may_be_slow = |node| may_be_slow(node) && !spared.contains(&node);
        if let Some(ended) = self.verdict.take_if(|it| !may_be_slow(it.node)) {
            self.overloads[ended.part as usize].forget_last();
            // A host that fails or stops looks like that first.
            if ended.part == SlowPart::Link {
                self.offenses.remove(&ended.node);
            }
        }
        let outliers = Vec::from_iter(self.outliers(now, silent).filter(|it| may_be_slow(it.node)));
        self.suspects = outliers
            .iter()
            .map(|it| (*it, self.suspected_since(*it).unwrap_or(now)))
            .collect::<Vec<_>>();
        let is_suspect = self.review_probation(now);
        let confirmed = self.confirm(now, silent);
        if let Some(verdict) = &mut self.verdict {
            let own = confirmed.iter().filter(|it| it.node == verdict.node);
            verdict.drives = own.map(|it| it.drives).fold(verdict.drives, Drives::union);
        }
        // Another slow broker cuts a long probation short.
        let doublings = if confirmed.is_empty() { MAX_DOUBLINGS } else { 0 };
        self.verdict = self.verdict.filter(|it| {
            let offense = self.offenses[&it.node];
            let until = offense.last_slow_at + (PROBATION_NS << offense.relapses.min(doublings));
            let shields_disk = it.part == SlowPart::Link
                && confirmed
                    .iter()
                    .any(|other| other.part == SlowPart::Disk && other.node != it.node);
            let is_void = shields_disk || self.overloads[it.part as usize].is_active();
            (now < until || is_suspect) && !is_void
        });
        let disk = confirmed.iter().find(|it| it.part == SlowPart::Disk);
        let worst = confirmed
            .iter()
            .find(|it| disk.is_none_or(|disk| disk.node == it.node));
        if let Some(slow) = worst.filter(|_| self.verdict.is_none()) {
            self.convict(now, *slow);
        }
        self.review_rack(now, &confirmed, silent);
        self.verdict
    }

    /// Gives up the slow broker's rack once load is ruled out.
    fn review_rack(&mut self, now: MonoTime, confirmed: &[SlowBroker], silent: &[NodeId]) {
        let Some(verdict) = &mut self.verdict else { return };
        let node = verdict.node;
        let is_slow = |part| confirmed.iter().any(|it| (it.node, it.part) == (node, part));
        let is_sick = is_slow(SlowPart::Link)
            && self
                .reports
                .values()
                .all(|(_, it)| !it.congested_peers.contains(&node));
        self.sick_since = is_sick.then(|| self.sick_since.unwrap_or(now));
        verdict.keeps_rack &= !silent.contains(&node)
            && !is_slow(SlowPart::Disk)
            && self.sick_since.is_none_or(|since| now < since + RELIEF_NS);
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.overloads.iter().any(Overload::is_active)
    }

    /// The lasting outliers that load does not explain.
    fn confirm(&mut self, now: MonoTime, silent: &[NodeId]) -> Vec<SlowBroker> {
        let lasting = self
            .suspects
            .iter()
            .filter(|(it, since)| now >= since + CONFIRMATION_NS || silent.contains(&it.node));
        let (mut lasting, evicted) = (
            Vec::from_iter(lasting.map(|(it, _)| *it)),
            self.verdict.map(|it| it.node),
        );
        for part in SlowPart::ALL {
            let slow = lasting
                .iter()
                .copied()
                .filter(|it| it.part == part)
                .min_by_key(|it| Some(it.node) != evicted);
            self.overloads[part as usize].review(now, slow, evicted);
        }
        lasting.retain(|it| !self.overloads[it.part as usize].is_active());
        lasting
    }

    /// Restarts the probation if its broker is still slow. Returns whether that is an outlier at all.
    fn review_probation(&mut self, now: MonoTime) -> bool {
        let Some(SlowBroker { node, .. }) = self.verdict else {
            return false;
        };
        let own = self.suspects.iter().filter(|(it, _)| it.node == node);
        let since = own.map(|(_, since)| *since).min();
        if let Some((since, offense)) = since.zip(self.offenses.get_mut(&node))
            && (now >= since + CONFIRMATION_NS || since <= offense.last_slow_at + FLICKER_NS)
        {
            offense.last_slow_at = now;
        }
        since.is_some()
    }

    /// A suspicion starts over when it spreads to other drives.
    fn suspected_since(&self, outlier: SlowBroker) -> Option<MonoTime> {
        let covers =
            |it: &SlowBroker| it.node == outlier.node && it.drives.union(outlier.drives) == it.drives;
        self.suspects
            .iter()
            .filter(|(it, _)| covers(it))
            .map(|(_, since)| *since)
            .min()
    }

    fn convict(&mut self, now: MonoTime, slow: SlowBroker) {
        tracing::debug!(node = slow.node.0, reports = ?self.reports, "the evidence against a slow broker");
        self.offenses
            .retain(|_, it| now < it.last_slow_at + RELAPSE_WINDOW_NS);
        let relapses = self.offenses.get(&slow.node).map_or(0, |it| it.relapses + 1);
        let last_slow_at = now;
        self.offenses.insert(
            slow.node,
            Offense {
                last_slow_at,
                relapses,
            },
        );
        self.overloads[slow.part as usize].on_eviction(now, slow.node);
        self.verdict = Some(SlowBroker {
            keeps_rack: slow.part == SlowPart::Link,
            ..slow
        });
        self.sick_since = None;
    }

    fn outliers(&self, now: MonoTime, silent: &[NodeId]) -> impl Iterator<Item = SlowBroker> {
        // Brokers that blame each other share a cause, such as the link between their zones.
        let blamed = self.blamed_without(&[]);
        let links = self.blamed_without(&blamed).into_iter().chain(
            self.end_of_slow_link()
                .filter(|_| blamed.iter().all(|it| !self.is_excused(*it))),
        );
        let links = links.filter(|node| !self.is_excused(*node));
        let links = (silent.iter().copied().chain(links)).map(|node| (node, SlowPart::Link, Drives::ALL));
        let disk = self.slow_disk().filter(|node| !self.has_busy_disk(now, *node));
        let disk = disk.and_then(|node| match &self.reports[&node].1 {
            report if report.lacks_cpu => {
                (!self.is_excused(node)).then_some((node, SlowPart::Link, Drives::ALL))
            }
            report => Some((node, SlowPart::Disk, report.slowest)),
        });
        links.chain(disk).map(|(node, part, drives)| SlowBroker {
            node,
            part,
            drives,
            keeps_rack: false,
        })
    }

    /// The brokers whose links enough witnesses blame, not counting these.
    fn blamed_without(&self, ignored: &[NodeId]) -> Vec<NodeId> {
        let mut blamed: BTreeMap<NodeId, usize> = BTreeMap::new();
        let reports = self.reports.iter().filter(|(node, _)| !ignored.contains(node));
        for node in reports.flat_map(|(_, (_, it))| it.slow_peers.union(&it.lossy_peers)) {
            *blamed.entry(*node).or_default() += 1;
        }
        blamed.retain(|_, witnesses| *witnesses >= WITNESSES);
        blamed.into_keys().collect()
    }

    /// Whether a broker fills its link or its CPUs by catching up. One that has fallen behind since its eviction has no such excuse.
    fn is_excused(&self, node: NodeId) -> bool {
        self.verdict.is_none_or(|it| it.node != node)
            && self.reports.get(&node).is_some_and(|(_, it)| it.is_catching_up)
            && !Canary::CatchingUpIsSlowness.is_on()
    }

    /// Whether a broker's start explains its slow writes. It explains neither a stall nor a relapse.
    fn has_busy_disk(&self, now: MonoTime, node: NodeId) -> bool {
        let (report, offense) = (&self.reports[&node].1, self.offenses.get(&node));
        report.is_rejoining
            && report.disk < Some(STALL_NS)
            && offense.is_none_or(|it| now >= it.last_slow_at + RELAPSE_WINDOW_NS)
            && !Canary::RejoiningIsSlowness.is_on()
    }

    /// One of the only two brokers that blame each other. Without either, no commit crosses their link.
    fn end_of_slow_link(&self) -> Option<NodeId> {
        let reports = self.reports.iter();
        let blames = reports.flat_map(|(node, (_, it))| it.slow_peers.iter().map(|peer| (*node, *peer)));
        let mut pairs = blames.filter(|(node, peer)| {
            node < peer && (self.reports.get(peer)).is_some_and(|(_, it)| it.slow_peers.contains(node))
        });
        let (lower, higher) = pairs.next().filter(|_| pairs.next().is_none())?;
        let is_convicted = self.verdict.is_some_and(|it| it.node == lower);
        Some(if is_convicted { lower } else { higher })
    }

    fn slow_disk(&self) -> Option<NodeId> {
        let disks = || (self.reports.iter()).filter_map(|(node, (_, it))| Some((it.disk?, *node)));
        let (slowest, node) = disks().max()?;
        let others = || {
            disks()
                .filter(|(_, other)| *other != node)
                .map(|(nanos, _)| nanos)
        };
        let reference = if Canary::SlowestBrokerIsSlow.is_on() { 0 } else { others().max()? };
        (others().count() >= WITNESSES && is_outlier(slowest, reference)).then_some(node)
    }
}

/// Moves leadership off a broker that is slow, or that the others do not reach.
pub(super) fn demote(record: &mut PartitionRecord, at: PartitionId, brokers: &Brokers, min_isr: u32) {
    if record
        .leader
        .is_some_and(|leader| brokers.is_slow(leader, at) || brokers.newcomers().is_overdue(leader))
    {
        let _ = elect_any(record, at, |node| brokers.may_relieve(node, at), min_isr)
            || elect_any(record, at, |node| brokers.may_take_over(node, at), min_isr);
    }
}

/// Removes the slow broker from the ISR, if that can do without it.
pub(super) fn evict(record: &mut PartitionRecord, at: PartitionId, brokers: &Brokers, min_isr: u32) {
    if let Some(slow) = brokers.slow().filter(|it| it.drives.holds(at))
        && record.isr.contains(&slow.node)
        && record.leader.is_some()
        && is_kept_out(slow, record, min_isr, |node| {
            brokers.get(node).map(|it| &it.info.rack)
        })
    {
        set_isr(record, without(&record.isr, &[slow.node]), min_isr);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::silence::SilentPeer;

    /// Brokers 1 to 3, in steps of 100 ms.
    #[derive(Default)]
    struct Rig {
        slow: SlowBrokers,
        now: u64,
    }

    impl Rig {
        fn run(&mut self, ms: u64, report: impl Fn(u32) -> Latencies) -> Option<(u32, SlowPart)> {
            let mut verdict = None;
            for _ in 0..ms / 100 {
                self.now += 100 * MS;
                (1..=3).for_each(|node| {
                    self.slow
                        .on_report(MonoTime(self.now), NodeId(node), report(node), false);
                });
                verdict = self.slow.review(MonoTime(self.now), &[], |_| true);
            }
            verdict.map(|it| (it.node.0, it.part))
        }

        fn disks(&mut self, ms: u64, latencies_ms: [u64; 3]) -> Option<u32> {
            let report = |node| Latencies {
                disk: Some(latencies_ms[node as usize - 1] * MS),
                ..Latencies::default()
            };
            self.run(ms, report).map(|(node, _)| node)
        }
    }

    #[test]
    fn a_broker_that_spends_its_cpus_on_catching_up_is_not_slow() {
        let verdict = |is_catching_up| {
            Rig::default().run(2_000, |node| Latencies {
                disk: Some(if node == 2 { 50 * MS } else { MS }),
                lacks_cpu: node == 2,
                is_catching_up: is_catching_up && node == 2,
                ..Latencies::default()
            })
        };
        assert_eq!([true, false].map(verdict), [None, Some((2, SlowPart::Link))]);
    }

    #[test]
    fn a_start_excuses_a_slow_disk_but_neither_a_stall_nor_a_relapse() {
        for (ms, was_slow, expected) in [(50, false, None), (400, false, Some(2)), (50, true, Some(2))] {
            let mut rig = Rig::default();
            rig.disks(1_000, [1, if was_slow { 50 } else { 1 }, 1]);
            assert_eq!(rig.slow.review(MonoTime(rig.now), &[], |_| false), None);
            let verdict = rig.run(2_000, |node| Latencies {
                disk: Some(if node == 2 { ms * MS } else { MS }),
                is_rejoining: node == 2,
                ..Latencies::default()
            });
            assert_eq!(verdict.map(|(node, _)| node), expected);
        }
    }

    #[test]
    fn silence_needs_two_witnesses_and_no_backlog() {
        let unresponsive = |witnesses: u32, is_catching_up| {
            let mut rig = Rig::default();
            rig.run(100, |node| Latencies {
                silent_peer: (node <= witnesses).then_some(SilentPeer {
                    node: NodeId(3),
                    patience_ns: node.into(),
                }),
                is_catching_up: is_catching_up && node == 3,
                ..Latencies::default()
            });
            Vec::from_iter(rig.slow.unresponsive())
        };
        assert_eq!(unresponsive(2, false), [(NodeId(3), 2)]);
        assert_eq!((unresponsive(1, false), unresponsive(2, true)), (vec![], vec![]));
    }

    #[test]
    fn a_disposable_broker_is_slow_only_while_a_fault_slows_it() {
        let mut rig = Rig::default();
        let mut verdict = |is_spared| {
            rig.run(2_000, |node| Latencies {
                disk: Some(if node == 2 { 50 * MS } else { MS }),
                is_spared,
                ..Latencies::default()
            })
        };
        assert_eq!(
            [true, false, true].map(&mut verdict),
            [None, Some((2, SlowPart::Disk)), None]
        );
    }

    #[test]
    fn only_a_lasting_outlier_is_slow() {
        assert_eq!(Rig::default().disks(1_000, [1, 50, 1]), Some(2));
        assert_eq!(Rig::default().disks(600, [1, 50, 1]), None);
        for alike in [[50, 50, 50], [1, 50, 20], [0, 4, 0]] {
            assert_eq!(Rig::default().disks(60_000, alike), None, "{alike:?}");
        }
    }

    #[test]
    fn a_broker_that_lacks_cpu_is_not_told_to_check_its_drive() {
        for (starved, advice) in [(2, "its CPU time"), (1, "its drive")] {
            let mut rig = Rig::default();
            rig.run(1_000, |node| {
                let shard = Latencies {
                    disk: Some(if node == 2 { 50 * MS } else { 6 * MS }),
                    lacks_cpu: node == starved,
                    ..Latencies::default()
                };
                Latencies::of_broker([Latencies::default(), shard], 1)
            });
            let text = rig.slow.verdict.unwrap().describe();
            assert!(text.starts_with("broker 2") && text.contains(advice), "{text}");
        }
    }

    #[test]
    fn a_link_needs_two_witnesses() {
        let blamed_by = |witnesses: &'static [u32]| {
            move |node| Latencies {
                slow_peers: witnesses
                    .contains(&node)
                    .then_some(NodeId(3))
                    .into_iter()
                    .collect(),
                ..Latencies::default()
            }
        };
        assert_eq!(Rig::default().run(5_000, blamed_by(&[1])), None);
        assert_eq!(
            Rig::default().run(1_000, blamed_by(&[1, 2])),
            Some((3, SlowPart::Link))
        );
    }

    #[test]
    fn a_single_slow_link_takes_out_one_of_its_ends() {
        let report = |node| Latencies {
            slow_peers: (node < 3).then(|| NodeId(3 - node)).into_iter().collect(),
            ..Latencies::default()
        };
        assert_eq!(Rig::default().run(1_000, report), Some((2, SlowPart::Link)));
        let with_late_ping = |node| report(if node == 3 { 2 } else { node });
        let mut rig = Rig::default();
        rig.run(400, report);
        rig.run(200, with_late_ping);
        assert_eq!(rig.run(400, report), Some((2, SlowPart::Link)));
        assert_eq!(
            Rig::default().run(1_000, with_late_ping),
            Some((1, SlowPart::Link))
        );
    }

    #[test]
    fn probation_doubles_with_each_relapse() {
        let mut rig = Rig::default();
        for probation_ms in [10_000, 20_000, 40_000] {
            assert_eq!(rig.disks(1_000, [1, 50, 1]), Some(2));
            assert_eq!(rig.disks(probation_ms - 100, [1, 1, 1]), Some(2));
            assert_eq!(rig.disks(100, [1, 1, 1]), None);
        }
        rig.disks(1_000, [1, 50, 1]);
        assert_eq!(rig.disks(9_000, [50, 1, 1]), Some(2));
        assert_eq!(rig.disks(1_000, [50, 1, 1]), Some(1));
    }

    #[test]
    fn a_hiccup_does_not_restart_the_probation() {
        for (healthy_ms, slow_ms, expected) in
            [(3_000, 300, None), (3_000, 900, Some(2)), (800, 300, Some(2))]
        {
            let mut rig = Rig::default();
            let mut verdict = rig.disks(1_000, [1, 50, 1]);
            for _ in 0..20 {
                rig.disks(slow_ms, [1, 50, 1]);
                verdict = verdict.and(rig.disks(healthy_ms, [1, 1, 1]));
            }
            assert_eq!(verdict, expected, "{slow_ms} ms after every {healthy_ms}");
        }
    }

    /// All others blame the link of `blamed`.
    fn blame(blamed: u32, disks_ms: [u64; 3]) -> impl Fn(u32) -> Latencies {
        move |node| Latencies {
            slow_peers: (node != blamed).then_some(NodeId(blamed)).into_iter().collect(),
            disk: Some(disks_ms[node as usize - 1] * MS),
            ..Latencies::default()
        }
    }

    #[test]
    fn neither_a_slow_link_nor_full_links_shield_a_slow_disk() {
        for next in [1, 2] {
            let mut rig = Rig::default();
            assert_eq!(rig.run(1_000, blame(1, [1; 3])), Some((1, SlowPart::Link)));
            assert_eq!(rig.run(1_000, blame(next, [1; 3])).is_none(), next == 2);
            assert_eq!(rig.slow.is_overloaded(), next == 2);
            assert_eq!(rig.run(1_000, blame(next, [1, 1, 50])), Some((3, SlowPart::Disk)));
        }
    }

    #[test]
    fn rotating_blame_suspends_eviction_until_it_has_stopped() {
        let mut rig = Rig::default();
        assert_eq!(rig.disks(20_000, [50, 1, 1]), Some(1));
        assert_eq!(rig.disks(20_000, [1, 50, 1]), Some(2));
        assert_eq!(rig.disks(20_000, [1, 1, 50]), None);
        rig.disks(601_000, [1; 3]);
        assert_eq!(rig.disks(1_000, [1, 1, 50]), Some(3));
    }

    #[test]
    fn a_new_controller_keeps_the_verdict() {
        let verdict = Some(SlowBroker {
            keeps_rack: false,
            node: NodeId(2),
            part: SlowPart::Disk,
            drives: Drives::ALL,
        });
        for (is_takeover, expected) in [(true, verdict), (false, None)] {
            let mut slow = SlowBrokers::default();
            let latencies = Latencies {
                verdict,
                ..Latencies::default()
            };
            slow.on_report(MonoTime(1), NodeId(1), latencies, is_takeover);
            assert_eq!(slow.review(MonoTime(2), &[], |_| true), expected);
        }
    }
}
