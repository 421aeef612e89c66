//! Which protocol version each process speaks. In a third of the seeds, any start may be an upgrade or a downgrade.

use ringfence_engine::io::rng::Rng;
use ringfence_protocol::native::{NodeId, ProtocolVersion};

#[derive(Debug, Clone, Copy)]
pub(super) struct Versions {
    seed: u64,
}

impl Versions {
    pub(super) fn new(seed: u64) -> Versions {
        Versions { seed }
    }

    pub(super) fn of_broker(self, node: NodeId, generation: u64) -> ProtocolVersion {
        self.draw(u64::from(node.0) << 32 | generation)
    }

    pub(super) fn of_controller(self, term: u64) -> ProtocolVersion {
        self.draw(!term)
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
            let versions = Versions::new(seed);
            let brokers: BTreeSet<_> = (0..30)
                .map(|it| versions.of_broker(NodeId(it % 3), it.into()))
                .collect();
            let controllers: BTreeSet<_> = (0..30).map(|term| versions.of_controller(term)).collect();
            let expected = if seed % 3 == 0 { 2 } else { 1 };
            assert_eq!([brokers.len(), controllers.len()], [expected; 2], "seed {seed}");
        }
    }
}
