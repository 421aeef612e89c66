//! Which protocol version each process speaks. In a third of the seeds, any start may be an upgrade or a downgrade.

use ringfence_engine::io::rng::Rng;
use ringfence_protocol::native::{NodeId, ProtocolVersion};

#[derive(Debug, Clone, Copy)]
pub(super) struct Versions {
    seed: u64,
    is_tiered: bool,
}

impl Versions {
    pub(super) fn new(seed: u64, is_tiered: bool) -> Versions {
        Versions { seed, is_tiered }
    }

    pub(super) fn of_broker(self, node: NodeId, generation: u64) -> ProtocolVersion {
        self.draw(u64::from(node.0) << 32 | generation)
    }

    pub(super) fn of_controller(self, term: u64) -> ProtocolVersion {
        self.draw(!term)
    }

    /// Between the controller of `term` and a broker. A heartbeat of version 1 lacks the start of a tiered log, so an election
    /// may undo its trim, as in 0.7.0. The judge forbids that, so tiered runs mix only replication and topic commands.
    pub(super) fn of_session(self, term: u64, node: NodeId, generation: u64) -> ProtocolVersion {
        let shared = self.of_controller(term).min(self.of_broker(node, generation));
        if self.is_tiered { ProtocolVersion::V2 } else { shared }
    }

    /// It takes nothing from the run's generator, so other choices stay as they are.
    fn draw(self, process: u64) -> ProtocolVersion {
        let is_old = self.seed.is_multiple_of(3) && Rng::new(self.seed.rotate_left(17) ^ process).odds(1, 2);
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
            let versions = Versions::new(seed, false);
            let brokers: BTreeSet<_> = (0..30)
                .map(|it| versions.of_broker(NodeId(it % 3), it.into()))
                .collect();
            let controllers: BTreeSet<_> = (0..30).map(|term| versions.of_controller(term)).collect();
            let expected = if seed % 3 == 0 { 2 } else { 1 };
            assert_eq!([brokers.len(), controllers.len()], [expected; 2], "seed {seed}");
        }
    }
}
