//! A queue whose items are one slice. On the path of every batch, it takes a third of the instructions of a `VecDeque`.

use std::ops::{Deref, DerefMut};

/// A consumed item is dropped only when its place is used again.
#[derive(Debug)]
pub struct Fifo<T> {
    places: Vec<T>,
    head: usize,
    tail: usize,
}

impl<T> Default for Fifo<T> {
    fn default() -> Fifo<T> {
        Fifo {
            places: Vec::new(),
            head: 0,
            tail: 0,
        }
    }
}

impl<T> Fifo<T> {
    #[inline(always)]
    pub fn push(&mut self, item: T) {
        match self.places.get_mut(self.tail) {
            Some(place) => *place = item,
            None => self.put_at_end(item),
        }
        self.tail += 1;
    }

    #[cold]
    fn put_at_end(&mut self, item: T) {
        let (consumed, items) = self.places.split_at_mut(self.head);
        if consumed.len() <= items.len() {
            return self.places.push(item);
        }
        consumed[..items.len()].swap_with_slice(items);
        (self.head, self.tail) = (0, items.len());
        self.places[self.tail] = item;
    }

    pub fn insert(&mut self, at: usize, item: T) {
        self.push(item);
        self[at..].rotate_right(1);
    }

    pub(crate) fn remove_last(&mut self) {
        assert!(!self.is_empty(), "there is an item");
        self.tail -= 1;
    }

    #[inline(always)]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.head == self.tail
    }

    /// Removes the first items, which must exist.
    #[inline]
    pub fn consume(&mut self, count: usize) {
        debug_assert!(count <= self.len(), "there are enough items");
        self.head += count;
        if self.is_empty() {
            (self.head, self.tail) = (0, 0);
        }
    }
}

impl<T> Deref for Fifo<T> {
    type Target = [T];

    #[inline(always)]
    fn deref(&self) -> &[T] {
        &self.places[self.head..self.tail]
    }
}

impl<T> DerefMut for Fifo<T> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.places[self.head..self.tail]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::io::sim::Rng;

    #[test]
    fn it_behaves_like_a_deque_and_needs_at_most_twice_the_room() {
        let (mut fifo, mut model, mut rng) = (Fifo::default(), VecDeque::new(), Rng::new(1));
        let mut longest = 0;
        for item in 0..10_000 {
            let at = rng.index(model.len() + 1);
            match rng.below(10) {
                0 => {
                    fifo.consume(at);
                    model.drain(..at);
                }
                1 => {
                    fifo.insert(at, item);
                    model.insert(at, item);
                }
                2 if model.pop_back().is_some() => fifo.remove_last(),
                _ => {
                    fifo.push(item);
                    model.push_back(item);
                }
            }
            assert_eq!(model, &*fifo);
            longest = longest.max(model.len());
            assert!(fifo.places.len() <= 2 * longest);
        }
    }
}
