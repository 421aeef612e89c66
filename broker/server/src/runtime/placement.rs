//! Gives each new Kafka connection to the shard that has the fewest. The kernel spreads them by a hash, which leaves some shards idle.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use ringfence_core::shard::PUBLISH_INTERVAL_NS;
use ringfence_core::stats::ShardStats;
use ringfence_engine::types::ShardId;

#[derive(Debug)]
struct Load {
    stats: Arc<ShardStats>,
    open: AtomicUsize,
    /// Placed here, and not yet among the open ones.
    arriving: AtomicUsize,
}

#[derive(Debug)]
pub(super) struct Placement {
    shards: Vec<Load>,
    /// By listener: whether any shard may serve its connections.
    is_shared: Vec<bool>,
}

impl Placement {
    pub(super) fn new(stats: &[Arc<ShardStats>], is_shared: Vec<bool>) -> Placement {
        let load = |stats| Load {
            stats: Arc::clone(stats),
            open: 0.into(),
            arriving: 0.into(),
        };
        Placement {
            shards: stats.iter().map(load).collect(),
            is_shared,
        }
    }

    /// The shard for a connection that `acceptor` has taken, which keeps it unless another has fewer.
    pub(super) fn place(&self, now: u64, acceptor: ShardId, listener: u16) -> ShardId {
        let may_move = self.is_shared[usize::from(listener)];
        // Even an idle shard turns to publish its figures.
        let responds = |load: &Load| now < load.stats.turned_at.get() + 2 * PUBLISH_INTERVAL_NS;
        let (shard, load) = (0..)
            .map(ShardId)
            .zip(&self.shards)
            .filter(|(shard, load)| *shard == acceptor || (may_move && responds(load)))
            .min_by_key(|(shard, load)| {
                (
                    load.open.load(Relaxed) + load.arriving.load(Relaxed),
                    *shard != acceptor,
                )
            })
            .expect("the acceptor is a shard");
        load.arriving.fetch_add(1, Relaxed);
        shard
    }

    /// Publishes a shard's `open` connections, of which `arrived` were placed there since the last call.
    pub(super) fn update(&self, shard: ShardId, open: usize, arrived: usize) {
        let load = &self.shards[usize::from(shard.0)];
        if load.open.load(Relaxed) != open || arrived > 0 {
            load.open.store(open, Relaxed);
            load.arriving.fetch_sub(arrived, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_goes_to_the_responsive_shard_with_the_fewest() {
        let stats: Vec<_> = (0..4).map(|_| Arc::<ShardStats>::default()).collect();
        let (placement, now) = (
            Placement::new(&stats, vec![false, true]),
            10 * PUBLISH_INTERVAL_NS,
        );
        stats[..3].iter().for_each(|it| it.turned_at.set(now));
        let place = |listener| placement.place(now, ShardId(1), listener).0;
        assert_eq!([1; 6].map(place), [1, 0, 2, 1, 0, 2]);
        placement.update(ShardId(2), 0, 2);
        assert_eq!([0, 1, 1].map(place), [1, 2, 2]);
    }
}
