//! Watches on the idle partitions of consumer fetch sessions, kept by the owning shard. A watch fires once, and costs
//! nothing until then.

use std::collections::{BTreeMap, BTreeSet};

use super::{Map, Shard};
use crate::mailbox::step::Outbox;
use crate::mailbox::{Message, Seen, Watcher};
use crate::{Now, PartitionId};

#[derive(Debug, Default)]
pub(super) struct Watches {
    by_partition: Map<PartitionId, BTreeMap<Watcher, Seen>>,
    by_watcher: BTreeMap<Watcher, BTreeSet<PartitionId>>,
    /// Watched partitions that may have changed.
    touched: Vec<PartitionId>,
}

impl Watches {
    pub(super) fn watch(&mut self, watcher: Watcher, partitions: Vec<(PartitionId, Seen)>) {
        for (at, seen) in partitions {
            self.by_partition.entry(at).or_default().insert(watcher, seen);
            self.by_watcher.entry(watcher).or_default().insert(at);
            // The partition may have changed while the message was in transit.
            self.touched.push(at);
        }
    }

    pub(super) fn unwatch(&mut self, watcher: Watcher) {
        for at in self.by_watcher.remove(&watcher).unwrap_or_default() {
            self.remove(watcher, at);
        }
    }

    fn remove(&mut self, watcher: Watcher, at: PartitionId) {
        if let Some(partitions) = self.by_watcher.get_mut(&watcher) {
            partitions.remove(&at);
        }
        if let Some(watchers) = self.by_partition.get_mut(&at)
            && watchers.remove(&watcher).is_some()
            && watchers.is_empty()
        {
            self.by_partition.remove(&at);
        }
    }

    pub(super) fn touch(&mut self, at: PartitionId) {
        if self.by_partition.contains_key(&at) {
            self.touched.push(at);
        }
    }

    pub(super) fn touch_all(&mut self) {
        self.touched = self.by_partition.keys().copied().collect();
    }

    pub(super) fn is_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Removes and returns the watches on touched partitions that have changed since the watcher saw them.
    fn fire(
        &mut self,
        is_as_seen: impl Fn(PartitionId, &Seen) -> bool,
    ) -> BTreeMap<Watcher, Vec<PartitionId>> {
        let mut fired: BTreeMap<Watcher, Vec<PartitionId>> = BTreeMap::new();
        for at in std::mem::take(&mut self.touched) {
            let stale = self
                .by_partition
                .get(&at)
                .into_iter()
                .flatten()
                .filter(|(_, seen)| !is_as_seen(at, seen));
            for watcher in stale.map(|(watcher, _)| *watcher).collect::<Vec<_>>() {
                self.remove(watcher, at);
                fired.entry(watcher).or_default().push(at);
            }
        }
        fired
    }
}

impl Shard {
    #[inline(never)]
    pub(super) fn fire_watches(&mut self, now: Now, out: &mut Outbox) {
        let mut watches = std::mem::take(&mut self.watches);
        let fired = watches.fire(|at, seen: &Seen| {
            let led = self
                .undisputed_leader(now, at, seen.epoch)
                .map(|leader| leader.high_watermark());
            // The epoch shows that it was a follower already when the consumer saw it.
            let served = led.or_else(|| self.follower_watermark(now, at, Some(seen.epoch?)).ok());
            served
                .zip(self.store.view(at))
                .is_some_and(|(high_watermark, view)| {
                    let start = self
                        .partitions
                        .get(&at)
                        .and_then(|it| it.visible_start(&self.tier, &self.store, view.log_start));
                    [Some(high_watermark), start].map(|offset| offset.map_or(-1, |it| it.0.cast_signed()))
                        == [seen.high_watermark, seen.log_start]
                })
        });
        self.watches = watches;
        for (watcher, partitions) in fired {
            self.send_message(
                now,
                watcher.shard,
                Message::Changed(watcher.conn, partitions),
                out,
            );
        }
    }
}
