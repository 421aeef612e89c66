//! Makes a shard hand over the partitions that a scenario or rule names, and no others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfence_core::faults::scenario::{Armed, ArmedScenarios};
use ringfence_core::shard::Shard;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::scenario::Kind;

struct HandoverScenario {
    scenario: Arc<Armed>,
    /// The partitions that have yet to move, with the leader epoch at the scenario's start.
    left: Vec<(PartitionId, u32)>,
}

#[derive(Default)]
pub(super) struct LeaderScenarios {
    /// By the scenario's id.
    handovers: BTreeMap<u32, HandoverScenario>,
    /// Disk faults of one topic on this broker alone. They raise no shortage, which would move every partition.
    disk_faults: Vec<Arc<Armed>>,
    is_yielding: bool,
}

fn led<'a>(shard: &'a Shard, scenario: &'a Armed) -> impl Iterator<Item = (PartitionId, u32)> + 'a {
    let covered = shard.hosted().filter(|(at, _)| scenario.covers(*at));
    covered.filter_map(|(at, _)| match shard.leadership(at)? {
        (epoch, true) => Some((at, epoch)),
        (_, false) => None,
    })
}

impl LeaderScenarios {
    pub(super) fn set(&mut self, armed: &ArmedScenarios, shard: &Shard) {
        self.handovers.retain(|_, it| armed.has(&it.scenario));
        let handovers = armed.all.iter().filter(|it| it.kind() == Kind::Handover);
        for scenario in handovers.filter(|it| !it.has_fired_earlier()) {
            self.handovers
                .entry(scenario.id())
                .or_insert_with(|| HandoverScenario {
                    scenario: Arc::clone(scenario),
                    left: led(shard, scenario).collect(),
                });
        }
        let is_local = |it: &&Arc<Armed>| it.fails_topic() && it.scenario().broker.is_some();
        self.disk_faults = armed.all.iter().filter(is_local).cloned().collect();
    }

    /// `failing` has the partitions that a user's rule keeps from getting space.
    pub(super) fn turn(&mut self, shard: &mut Shard, drive: u16, failing: BTreeSet<PartitionId>) {
        let mut yielding = failing;
        yielding.retain(|at| matches!(shard.leadership(*at), Some((_, true))));
        for HandoverScenario { scenario, left } in self.handovers.values_mut() {
            left.retain(|(at, epoch)| {
                let leadership = shard.leadership(*at);
                scenario.count_faults(leadership.is_none().into());
                leadership.is_some_and(|(current, _)| current == *epoch)
            });
            yielding.extend(left.iter().map(|(at, _)| *at));
        }
        let is_met =
            |it: &&Arc<Armed>| it.fired() > 0 && it.scenario().drive.is_none_or(|only| only == drive);
        for scenario in self.disk_faults.iter().filter(is_met) {
            yielding.extend(led(shard, scenario).map(|(at, _)| at));
        }
        if self.is_yielding || !yielding.is_empty() {
            self.is_yielding = !yielding.is_empty();
            shard.set_yielding(yielding);
        }
    }
}
