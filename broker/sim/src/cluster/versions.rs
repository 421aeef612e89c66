//! Which protocol version each process speaks. In a third of the seeds, any start may be an upgrade or a downgrade.

use ringfence_engine::io::rng::Rng;
use ringfence_protocol::native::{NodeId, ProtocolVersion};

use super::{Plan, unchosen};

#[derive(Debug, Clone, Copy)]
pub(super) struct Versions {
    seed: u64,
    has_old_sessions: bool,
}

impl Versions {
    /// The heartbeats of version 1 lack the start of a tiered log, and the longest lifetimes of all brokers. What rests on those
    /// holds only once all brokers are upgraded, so runs that check it mix only replication and topic commands.
    pub(super) fn of(plan: Plan) -> Versions {
        Versions {
            seed: plan.seed,
            has_old_sessions: !plan.is_tiered() && !unchosen::has_unequal_lifetimes(plan),
        }
    }

    pub(super) fn of_broker(self, node: NodeId, generation: u64) -> ProtocolVersion {
        self.draw(u64::from(node.0) << 32 | generation)
    }

    pub(super) fn of_controller(self, term: u64) -> ProtocolVersion {
        self.draw(!term)
    }

    /// Between the controller of `term` and a broker.
    pub(super) fn of_session(self, term: u64, node: NodeId, generation: u64) -> ProtocolVersion {
        let shared = self.of_controller(term).min(self.of_broker(node, generation));
        if self.has_old_sessions { shared } else { ProtocolVersion::V2 }
    }

    pub(super) fn are_mixed(self) -> bool {
        self.seed.is_multiple_of(3)
    }

    /// It takes nothing from the run's generator, so other choices stay as they are.
    fn draw(self, process: u64) -> ProtocolVersion {
        let is_old = self.are_mixed() && Rng::new(self.seed.rotate_left(17) ^ process).odds(1, 2);
        if is_old { ProtocolVersion::V1 } else { ProtocolVersion::V2 }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_third_seed_mixes_the_versions_of_brokers_and_of_controllers() {
        for seed in 0..30 {
            let versions = Versions::of(Plan::new(seed, 0));
            let brokers: BTreeSet<_> = (0..30)
                .map(|it| versions.of_broker(NodeId(it % 3), it.into()))
                .collect();
            let controllers: BTreeSet<_> = (0..30).map(|term| versions.of_controller(term)).collect();
            let expected = if seed % 3 == 0 { 2 } else { 1 };
            assert_eq!([brokers.len(), controllers.len()], [expected; 2], "seed {seed}");
        }
    }
}
