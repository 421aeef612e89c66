//! Shards that have all they can do, so that the cores are short for everything else: control threads, etcd, clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringfence_engine::types::PartitionId;
use ringfence_harness::members::Members;
use ringfence_protocol::native::Acks;

use crate::batches::batch;
use crate::load::generator::{self, Load};
use crate::load::schedule::{Length, Pace};
use crate::subject::Outcome;

/// Small batches: they cost the shards more than the device.
const BYTES: usize = 4 << 10;
/// The load looks so often whether it is over.
const TURN: Duration = Duration::from_millis(500);

/// Writes to each broker as fast as it can take them, until this is dropped. Brokers may die meanwhile.
pub(super) struct Busy {
    over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Busy {
    /// Begins with a topic of one partition for each broker, without copies.
    pub(super) fn start(cluster: &Members) -> Outcome<Busy> {
        let count = cluster.brokers.len() as u32;
        let settings = [("retention.bytes", "268435456"), ("segment.bytes", "67108864")];
        let topic = cluster.create_copied("busy", count, 1, &settings);
        let mut busy = Busy {
            over: Arc::default(),
            threads: Vec::new(),
        };
        for index in 0..count {
            let partition = PartitionId { topic, index };
            let leader = cluster.wait_other_leader(partition, 0);
            let address = cluster.brokers[leader as usize - 1].setup.native;
            let over = Arc::clone(&busy.over);
            let load = load(address, partition);
            busy.threads.push(thread::spawn(move || keep_busy(&load, &over)));
        }
        Ok(busy)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A load that broke has said so.
            let _ = thread.join();
        }
    }
}

fn load(address: SocketAddr, partition: PartitionId) -> Load {
    Load {
        address,
        targets: vec![(partition, partition.shard(1))],
        producers: 1,
        pace: Pace::Window(16),
        length: Length::Time(TURN),
        acks: Acks::Leader,
        batch: batch(BYTES, BYTES, 0),
        timeline: false,
        kafka: false,
    }
}

fn keep_busy(load: &Load, over: &AtomicBool) {
    while !over.load(Ordering::Relaxed) {
        if generator::run(load).is_err() {
            // Its broker is dead for the moment.
            thread::sleep(Duration::from_millis(20));
        }
    }
}
