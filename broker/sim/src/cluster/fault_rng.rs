//! The generator of faults. Nothing that happens between two faults changes what the second one draws.

use std::ops::{Deref, DerefMut};

use ringfence_engine::io::rng::Rng;

/// Each fault has a stream of its own, because the number of its draws may depend on the state that it meets.
pub(super) struct FaultRng {
    seeds: Rng,
    current: Rng,
}

impl FaultRng {
    pub(super) fn new(seed: u64) -> FaultRng {
        let mut seeds = Rng::new(seed);
        let current = seeds.fork();
        FaultRng { seeds, current }
    }

    pub(super) fn next_fault(&mut self) {
        self.current = self.seeds.fork();
    }
}

impl Deref for FaultRng {
    type Target = Rng;

    fn deref(&self) -> &Rng {
        &self.current
    }
}

impl DerefMut for FaultRng {
    fn deref_mut(&mut self) -> &mut Rng {
        &mut self.current
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Cluster, Plan};

    /// The faults of a seed that strike whatever the state of the cluster is, in their order.
    fn faults(jitter: u64) -> Vec<[u64; 3]> {
        let mut cluster = Cluster::boot(Plan::new(1, 0).with_plain(true)).unwrap();
        cluster.jitter = Rng::new(jitter);
        cluster.clients.finish();
        let inject = |_| {
            cluster.run_random_faults(1).unwrap();
            ["controller killed", "controller cut", "minimum changed"]
                .map(|it| cluster.summary.faults.get(it).copied().unwrap_or(0))
        };
        (0..40).map(inject).collect()
    }

    #[test]
    fn other_delays_and_losses_leave_the_faults_as_they_are() {
        let expected = faults(1);
        assert_ne!(expected.last(), Some(&[0; 3]));
        assert_eq!(faults(2), expected);
    }
}
