//! A bulk load on equal disks, which are its bottleneck. No broker may be evicted or leave an ISR.

use ringfence_engine::io::sim::Latency;

use crate::Violation;
use crate::cluster::load::{self, Load};
use crate::cluster::sickness::scenarios::ensure;
use crate::cluster::{Cluster, MS, SECOND};

const IN_FLIGHT: usize = 64;
const BATCH_BYTES: usize = 256 << 10;
/// Several times what an eviction takes.
const DURATION_NS: u64 = 3 * SECOND;

/// A write moves about 10 MB/s, so that few bytes saturate the disk.
pub(in crate::cluster) fn disk_latency() -> Latency {
    Latency {
        per_block: 300_000,
        ..Latency::default()
    }
}

pub(super) fn run(cluster: &mut Cluster, partitions: u32) -> Result<(), Violation> {
    let mut load = Load::new(cluster, load::topic("bulk", partitions, &[]), BATCH_BYTES)?;
    let end = cluster.now + DURATION_NS;
    // A verdict may also follow the end of the load.
    while cluster.now < end + 2 * SECOND {
        if cluster.now < end {
            (load.poll(cluster)?..IN_FLIGHT).try_for_each(|_| load.send(cluster))?;
        }
        cluster.run_for(5 * MS)?;
        if let Some(slow) = cluster.slow_broker() {
            return Err(Violation(slow.describe()));
        }
        ensure(cluster.has_in_sync(3), "a broker leaves an ISR")?;
    }
    let batches = load.finish(cluster)?.len();
    cluster.summary.faults.insert("bulk batch", batches as u64);
    ensure(batches > IN_FLIGHT, "the load stalls")?;
    load.delete(cluster)
}
