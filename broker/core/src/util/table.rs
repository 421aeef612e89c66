//! A slab with generational ids: the slot is in the low half of an id, and the generation in the high half.

use std::collections::HashMap;

use foldhash::fast::FixedState;

/// A hash map whose iteration order depends only on the operations applied, which keeps the state machines
/// deterministic. Its hash is unkeyed, so do not use it for keys that clients choose.
pub(crate) type Map<K, V> = HashMap<K, V, FixedState>;

/// Items by id. The id of a removed item is not reused.
#[derive(Debug)]
pub(crate) struct Table<T> {
    slots: Vec<(u32, Option<T>)>,
    free: Vec<u32>,
}

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table {
            slots: Vec::new(),
            free: Vec::new(),
        }
    }
}

impl<T> Table<T> {
    /// Stores an item and returns its id.
    #[inline]
    pub(crate) fn insert(&mut self, item: T) -> u64 {
        self.insert_with(|_| item)
    }

    /// Stores an item that is made from its id.
    #[inline]
    pub(crate) fn insert_with(&mut self, item: impl FnOnce(u64) -> T) -> u64 {
        let slot = self.free.pop().unwrap_or_else(|| self.grow());
        let (generation, entry) = &mut self.slots[slot as usize];
        let key = number(slot, *generation);
        *entry = Some(item(key));
        key
    }

    /// The id that the next item gets, unless one is removed before.
    pub(crate) fn next_key(&self) -> u64 {
        match self.free.last() {
            Some(&slot) => number(slot, self.slots[slot as usize].0),
            None => self.slots.len() as u64,
        }
    }

    #[cold]
    fn grow(&mut self) -> u32 {
        self.slots.push((0, None));
        u32::try_from(self.slots.len() - 1).expect("requests are bounded far below 2^32 by memory limits")
    }

    #[inline]
    fn slot_of(&self, key: u64) -> Option<usize> {
        let slot = key as u32 as usize;
        (self.slots.get(slot)?.0 == (key >> 32) as u32).then_some(slot)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, key: u64) -> Option<&mut T> {
        let slot = self.slot_of(key)?;
        self.slots[slot].1.as_mut()
    }

    #[inline]
    pub(crate) fn get(&self, key: u64) -> Option<&T> {
        self.slots[self.slot_of(key)?].1.as_ref()
    }

    /// Removes an item and invalidates its id.
    #[inline]
    pub(crate) fn remove(&mut self, key: u64) -> Option<T> {
        let slot = self.slot_of(key)?;
        let (generation, entry) = &mut self.slots[slot];
        let item = entry.take()?;
        *generation = generation.wrapping_add(1);
        self.free.push(slot as u32);
        Some(item)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().filter_map(|(_, item)| item.as_mut())
    }

    /// Like [`Table::remove`], but drops the item where it is.
    #[inline]
    pub(crate) fn discard(&mut self, key: u64) {
        if let Some(slot) = self.slot_of(key)
            && let (generation, entry @ Some(_)) = &mut self.slots[slot]
        {
            *entry = None;
            *generation = generation.wrapping_add(1);
            self.free.push(slot as u32);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }
}

fn number(slot: u32, generation: u32) -> u64 {
    u64::from(slot) | u64::from(generation) << 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_number_finds_nothing() {
        let mut table = Table::default();
        let a = table.insert("a");
        let b = table.insert("b");
        assert_eq!(table.remove(a), Some("a"));
        assert_eq!(table.remove(a), None);
        let (next, c) = (table.next_key(), table.insert("c"));
        assert_eq!(next, c);
        assert_ne!(a, c);
        assert_eq!(table.get_mut(a), None);
        assert_eq!(table.get_mut(b), Some(&mut "b"));
        assert_eq!(table.get_mut(c), Some(&mut "c"));
        assert_eq!(table.len(), 2);
        for key in [a, b, b] {
            table.discard(key);
        }
        assert_eq!((table.get(b), table.get(c), table.len()), (None, Some(&"c"), 1));
        assert_eq!(table.next_key(), table.insert("d"));
    }
}
