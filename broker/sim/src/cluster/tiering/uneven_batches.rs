//! [`Scenario::UnevenBatches`](crate::cluster::Scenario::UnevenBatches).

use ringfence_core::settings::tier;

use super::TUNING;
use super::scenario::expect;
use crate::Violation;
use crate::cluster::load::{self, Load};
use crate::cluster::sickness::scenarios::ensure;
use crate::cluster::{Cluster, SECOND};

/// The retention is half an object.
const SETTINGS: [(&str, &str); 4] = [
    (tier::ENABLE, "true"),
    ("segment.bytes", "1000000"),
    ("retention.bytes", "15000"),
    ("retention.ms", "-1"),
];
const OBJECT_BYTES: usize = TUNING.object_bytes as usize;

pub(in crate::cluster) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.await_leader()?;
    cluster.clients.finish();
    let mut load = Load::new(cluster, load::topic("uneven", 1, &SETTINGS), OBJECT_BYTES)?;
    let id = load.first_partition();
    write(cluster, &mut load, 1, OBJECT_BYTES)?;
    expect(cluster, "the large batch is uploaded", |it| {
        it.tiering.bucket.end(id) > 0
    })?;
    write(cluster, &mut load, 20, 10)?;
    let has_expired = |it: &Cluster| it.tiering.bucket.start(id) > 0;
    ensure(
        !cluster.wait(6 * SECOND, has_expired)?,
        "retention keeps less than retention.bytes",
    )?;
    write(cluster, &mut load, 10, OBJECT_BYTES)?;
    expect(cluster, "retention deletes the first object", has_expired)?;
    load.delete(cluster)
}

fn write(cluster: &mut Cluster, load: &mut Load, batches: usize, bytes: usize) -> Result<(), Violation> {
    load.set_value_bytes(bytes);
    (0..batches).try_for_each(|_| load.send(cluster))?;
    load.finish(cluster).map(drop)
}
