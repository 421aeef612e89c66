//! Which cores and drives each broker gets.

use std::collections::BTreeSet;
use std::iter::successors;

use super::error::HostError;

#[derive(Debug)]
pub(super) struct Layout {
    /// The cores of each broker. They overlap if the host has too few.
    pub(super) brokers: Vec<Vec<usize>>,
    pub(super) generator: Vec<usize>,
    /// How many of the directories the broker uses, from the first.
    pub(super) drives: usize,
}

impl Layout {
    /// In rising order of cores.
    pub(super) fn all(
        wanted: &[u16],
        cores: &[usize],
        drives: usize,
        brokers: usize,
    ) -> Result<Vec<Layout>, HostError> {
        let counts = match wanted {
            [] => default_counts((cores.len() / brokers).max(1), drives),
            _ => wanted.iter().copied().map(usize::from).collect(),
        };
        counts
            .into_iter()
            .map(|count| Layout::new(count, cores, drives, brokers))
            .collect()
    }

    fn new(count: usize, cores: &[usize], drives: usize, brokers: usize) -> Result<Layout, HostError> {
        if count > cores.len() {
            return Err(HostError::Cores(count, cores.len()));
        }
        let taken: Vec<_> = cores.iter().copied().cycle().take(count * brokers).collect();
        let rest = cores.get(taken.len()..).unwrap_or_default();
        // Fewer cores than this could not saturate the broker.
        let generator = if 2 * rest.len() >= taken.len() { rest } else { cores };
        Ok(Layout {
            brokers: taken.chunks(count).map(<[usize]>::to_vec).collect(),
            generator: generator.to_vec(),
            drives: if count.is_multiple_of(drives) { drives } else { 1 },
        })
    }

    /// Per broker.
    pub(super) fn cores(&self) -> usize {
        self.brokers[0].len()
    }

    /// Memory per shard if there are several brokers, since each would take up to half of the host's.
    pub(super) fn shared_memory_bytes(&self, host_bytes: u64) -> Option<u64> {
        let shards = (self.brokers.len() * self.cores()) as u64;
        (self.brokers.len() > 1).then(|| ((host_bytes >> 20) / 2 / shards).min(1024) << 20)
    }

    pub(super) fn shares_cores(&self) -> bool {
        self.brokers
            .iter()
            .flatten()
            .any(|core| self.generator.contains(core))
    }

    pub(super) fn shards_on(&self, drive: usize) -> usize {
        if drive < self.drives { self.brokers.len() * self.cores() / self.drives } else { 0 }
    }
}

/// Doubles from 1, and from the number of drives on, so that three or six drives are used too.
fn default_counts(cores: usize, drives: usize) -> BTreeSet<usize> {
    let doubling = |first: usize| successors(Some(first), |count| count.checked_mul(2));
    let few = doubling(1).take_while(|count| *count < drives);
    few.chain(doubling(drives))
        .take_while(|count| *count <= cores)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cores and drives of each broker, and the cores of its generator.
    fn shapes(cores: usize, drives: usize) -> Vec<(usize, usize, usize)> {
        let layouts = Layout::all(&[], &Vec::from_iter(0..cores), drives, 1).unwrap();
        layouts
            .iter()
            .map(|layout| (layout.cores(), layout.drives, layout.generator.len()))
            .collect()
    }

    #[test]
    fn brokers_share_cores_only_if_they_must() {
        let brokers = |cores| Layout::new(2, &Vec::from_iter(0..cores), 1, 3).unwrap().brokers;
        assert_eq!(brokers(8), [[0, 1], [2, 3], [4, 5]]);
        assert_eq!(brokers(4), [[0, 1], [2, 3], [0, 1]]);
    }

    #[test]
    fn only_multiples_of_the_drives_use_them_all() {
        assert_eq!(shapes(1, 4), [(1, 1, 1)]);
        assert_eq!(shapes(4, 2), [(1, 1, 3), (2, 2, 2), (4, 2, 4)]);
        assert_eq!(shapes(10, 3), [(1, 1, 9), (2, 1, 8), (3, 3, 7), (6, 3, 4)]);
    }
}
