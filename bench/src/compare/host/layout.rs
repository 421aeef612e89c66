//! Which cores and drives each broker gets.

use std::collections::BTreeSet;
use std::iter::successors;

use super::error::HostError;

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) broker: Vec<usize>,
    pub(super) generator: Vec<usize>,
    /// How many of the directories the broker uses, from the first.
    pub(super) drives: usize,
}

impl Layout {
    /// In rising order of cores.
    pub(super) fn all(wanted: &[u16], cores: &[usize], drives: usize) -> Result<Vec<Layout>, HostError> {
        let counts = match wanted {
            [] => default_counts(cores.len(), drives),
            _ => wanted.iter().copied().map(usize::from).collect(),
        };
        counts
            .into_iter()
            .map(|count| Layout::new(count, cores, drives))
            .collect()
    }

    fn new(count: usize, cores: &[usize], drives: usize) -> Result<Layout, HostError> {
        let (broker, rest) = cores
            .split_at_checked(count)
            .ok_or(HostError::Cores(count, cores.len()))?;
        // Fewer cores than this could not saturate the broker.
        let generator = if 2 * rest.len() >= count { rest } else { cores };
        Ok(Layout {
            broker: broker.to_vec(),
            generator: generator.to_vec(),
            drives: if count.is_multiple_of(drives) { drives } else { 1 },
        })
    }

    pub(super) fn shares_cores(&self) -> bool {
        self.generator.iter().any(|core| self.broker.contains(core))
    }

    pub(super) fn shards_on(&self, drive: usize) -> usize {
        if drive < self.drives {
            self.broker.len() / self.drives
        } else {
            0
        }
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
        let layouts = Layout::all(&[], &Vec::from_iter(0..cores), drives).unwrap();
        layouts
            .iter()
            .map(|layout| (layout.broker.len(), layout.drives, layout.generator.len()))
            .collect()
    }

    #[test]
    fn only_multiples_of_the_drives_use_them_all() {
        assert_eq!(shapes(1, 4), [(1, 1, 1)]);
        assert_eq!(shapes(4, 2), [(1, 1, 3), (2, 2, 2), (4, 2, 4)]);
        assert_eq!(shapes(10, 3), [(1, 1, 9), (2, 1, 8), (3, 3, 7), (6, 3, 4)]);
    }
}
