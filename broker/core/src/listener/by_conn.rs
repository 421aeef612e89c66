//! A map by connection. A request looks its connection up many times in a row, and only the first time needs a hash.

use ringfence_engine::io::ConnId;

#[derive(Debug)]
pub(super) struct ByConn<T> {
    entries: Vec<(ConnId, T)>,
    positions: foldhash::HashMap<ConnId, usize>,
    /// The position of the last entry that was borrowed mutably. It is only a hint.
    recent: usize,
}

impl<T> ByConn<T> {
    pub(super) fn new() -> ByConn<T> {
        ByConn {
            entries: Vec::new(),
            positions: foldhash::HashMap::default(),
            recent: 0,
        }
    }

    #[inline]
    fn position(&self, id: ConnId) -> Option<usize> {
        match self.entries.get(self.recent) {
            Some((recent, _)) if *recent == id => Some(self.recent),
            _ => self.look_up(id),
        }
    }

    #[inline(never)]
    fn look_up(&self, id: ConnId) -> Option<usize> {
        self.positions.get(&id).copied()
    }

    #[inline]
    pub(super) fn get(&self, id: &ConnId) -> Option<&T> {
        Some(&self.entries[self.position(*id)?].1)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: &ConnId) -> Option<&mut T> {
        self.recent = self.position(*id)?;
        Some(&mut self.entries[self.recent].1)
    }

    pub(super) fn insert(&mut self, id: ConnId, value: T) {
        self.remove(&id);
        self.positions.insert(id, self.entries.len());
        self.entries.push((id, value));
    }

    pub(super) fn remove(&mut self, id: &ConnId) -> Option<T> {
        let at = self.positions.remove(id)?;
        let (_, value) = self.entries.swap_remove(at);
        if let Some((moved, _)) = self.entries.get(at) {
            self.positions.insert(*moved, at);
        }
        Some(value)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ConnId> {
        self.entries.iter().map(|(id, _)| id)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().map(|(_, value)| value)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&ConnId, &mut T)> {
        self.entries.iter_mut().map(|(id, value)| (&*id, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_hint_finds_no_other_connection() {
        let ids = [0, 1, 2].map(|generation| ConnId { slot: 0, generation });
        for removed in ids {
            let mut map = ByConn::new();
            ids.iter().for_each(|id| map.insert(*id, *id));
            assert_eq!(map.get_mut(&removed).copied(), map.remove(&removed));
            for id in ids {
                assert_eq!(map.get(&id), (id != removed).then_some(&id));
            }
        }
    }
}
