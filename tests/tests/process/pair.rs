//! A partition on two of three brokers. The third is the controller, and survives whatever happens to the replicas.

use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;
use ringfence_tests::members::Members;
use ringfence_tests::process::wait_until;

use super::log_start::{patient, reassign};
use super::{partition, values_of};

/// The topic `t`, with lines 0 to 9 on both replicas.
pub(super) struct Pair {
    pub(super) cluster: Members,
    pub(super) at: PartitionId,
    pub(super) leader: u32,
    pub(super) follower: u32,
    pub(super) third: u32,
}

impl Pair {
    pub(super) fn start(test: &str) -> Option<Pair> {
        Pair::with_grace(test, "30000")
    }

    pub(super) fn with_grace(test: &str, grace_ms: &'static str) -> Option<Pair> {
        let cluster = Members::start(test, 3, |setup| {
            patient(setup).config("unclean.recovery.wait.ms", grace_ms)
        })?;
        let at = partition(
            cluster.create_copied("t", 1, 2, &[("min.insync.replicas", "1")]),
            0,
        );
        let third = controller(&cluster);
        let replicas = [third % 3 + 1, (third + 1) % 3 + 1];
        reassign(&cluster, "t", &replicas);
        cluster.produce(third, "t", 0..10);
        let leader = cluster.wait_other_leader(at, 0);
        Some(Pair {
            cluster,
            at,
            leader,
            follower: replicas[usize::from(replicas[0] == leader)],
            third,
        })
    }

    #[track_caller]
    pub(super) fn wait_isr(&self, nodes: &[u32]) {
        wait_until(&format!("an ISR of {nodes:?}"), || {
            self.cluster.record(self.at).is_some_and(|record| {
                record.isr.len() == nodes.len()
                    && nodes.iter().all(|node| record.isr.contains(&NodeId(*node)))
            })
        });
    }

    /// Waits for both replicas, and checks that lines 0 to 19 survived.
    pub(super) fn assert_twenty_lines(&self) {
        self.wait_isr(&[self.leader, self.follower]);
        // Its acknowledgement shows that the high watermark has caught up.
        self.cluster.produce(self.third, "t", 20..21);
        assert_eq!(lines(&self.cluster, self.at), Vec::from_iter(0..21));
    }
}

/// Waits for a controller, and returns its node.
pub(super) fn controller(cluster: &Members) -> u32 {
    let found = std::cell::Cell::new(None);
    wait_until("a controller", || {
        found.set(cluster.controller());
        found.get().is_some()
    });
    found.get().expect("it was found")
}

/// The numbers of the lines that [`Members::produce`] wrote to a partition.
pub(super) fn lines(cluster: &Members, at: PartitionId) -> Vec<u32> {
    let number = |value: Vec<u8>| String::from_utf8(value).ok()?.strip_prefix("line ")?.parse().ok();
    values_of(&cluster.read(at))
        .into_iter()
        .filter_map(number)
        .collect()
}
