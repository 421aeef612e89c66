//! Sorts and B-trees that compile quickly.
//!
//! The standard library's stable sort is 7 KB of machine code for each closure, and `collect` into a B-tree has a sort of its own.
//! The results here are the same. On the path of a request, the standard sorts are faster.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

pub trait Tree<T>: Default + Extend<T> {
    /// Like `from_iter`.
    fn from_items(items: impl IntoIterator<Item = T>) -> Self {
        let mut tree = Self::default();
        tree.extend(items);
        tree
    }
}

impl<T: Ord> Tree<T> for BTreeSet<T> {}
impl<K: Ord, V> Tree<(K, V)> for BTreeMap<K, V> {}

pub trait CollectTree: Iterator + Sized {
    fn collect_tree<C: Tree<Self::Item>>(self) -> C {
        C::from_items(self)
    }
}

impl<I: Iterator> CollectTree for I {}

/// Stable sorts, which all share one instance of the algorithm.
pub trait SharedSort<T> {
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }

    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }
}

impl<T> SharedSort<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let swaps = sorting_swaps(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        swaps.into_iter().enumerate().for_each(|(a, b)| self.swap(a, b));
    }
}

/// For each position in turn, the one to swap it with.
fn sorting_swaps(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources = Vec::from_iter(0..len);
    sources.sort_by(|a, b| compare(*a, *b));
    for at in 0..len {
        // An earlier swap has moved the item on.
        while sources[at] < at {
            sources[at] = sources[sources[at]];
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_results_are_those_of_the_standard_library(items in prop::collection::vec((0..9u8, any::<u8>()), 0..99)) {
            prop_assert_eq!(BTreeMap::from_items(items.clone()), BTreeMap::from_iter(items.clone()));
            let (mut ours, mut theirs) = (items.clone(), items);
            ours.order_by_key(|it| it.0);
            theirs.sort_by_key(|it| it.0);
            prop_assert_eq!(ours, theirs);
        }
    }
}
