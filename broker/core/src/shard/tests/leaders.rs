//! Leaders with too few in-sync replicas, newly elected leaders, and deposed leaders.

use ringfence_engine::io::FileClass;
use ringfence_engine::io::sim::{Fault, FaultKind, OpKind, When};
use ringfence_protocol::native::{Acks, FetchPartition, ProduceBatch};

use super::replicas::{Nodes, partition};
use super::rig::{MS, batch_of};
use crate::work::{WorkKind, WorkResult};
use crate::{Offset, WireError};

fn produce(acks: Acks) -> WorkKind {
    let batch = ProduceBatch {
        partition: partition(),
        epoch: None,
        records: batch_of(10, None),
    };
    WorkKind::produce(acks, vec![(0, batch)])
}

fn error(result: &WorkResult) -> Option<WireError> {
    match result {
        WorkResult::Produce(parts) => parts[0].1.error,
        other => panic!("{other:?} was not asked for"),
    }
}

/// A leader of two replicas with `min.insync.replicas=2`, and a batch that it cannot acknowledge.
fn with_a_batch_that_waits(prepare: impl FnOnce(&mut Nodes)) -> Nodes {
    let mut nodes = Nodes::new(2);
    nodes.settings[0] = ("min.insync.replicas", "2");
    nodes.lead(1, 1, &[1, 2], &[1]);
    prepare(&mut nodes);
    nodes.begin(1, produce(Acks::All));
    nodes.run(5 * MS);
    assert!(nodes.response().is_none());
    nodes
}

/// Removes node 2 from the ISR, and checks that the produce fails well before its timeout.
fn check_too_few(mut nodes: Nodes) {
    nodes.lead(1, 1, &[1], &[1]);
    nodes.run(200 * MS);
    let response = nodes.response().expect("it is told at once");
    assert_eq!(error(&response), Some(WireError::NotEnoughReplicasAfterAppend));
    assert_eq!(nodes.log_end(1), Offset(1), "the batch stays");
    assert_eq!(nodes.stats(1).parked_produces.get(), 0);
}

#[test]
fn too_small_an_isr_fails_produces_that_wait_for_followers() {
    let nodes = with_a_batch_that_waits(|_| ());
    assert_eq!(nodes.stats(1).parked_produces.get(), 1);
    check_too_few(nodes);
}

/// The ISR shrinks while the store allocates space for the batch, so the append comes after the shrink.
#[test]
fn too_small_an_isr_fails_produces_that_waited_for_admission() {
    let nodes = with_a_batch_that_waits(|nodes| {
        let slow = Fault::new(FaultKind::Stall(50 * MS), When::From(0));
        let slow = slow.class(FileClass::Segment).kind(OpKind::Allocate);
        nodes.disk(1).add_fault(slow);
    });
    assert_eq!(nodes.stats(1).parked_produces.get(), 0);
    check_too_few(nodes);
}

/// All nodes learn of the new leader at once, so the followers fetch before its epoch is durable. An acknowledgement
/// waits for their retry.
#[test]
fn a_new_leader_acknowledges_as_soon_as_its_epoch_is_durable() {
    const SLOW: u64 = 5;
    let mut nodes = Nodes::new(3);
    nodes.settings[0] = ("min.insync.replicas", "2");
    nodes.lead(1, 1, &[1, 2, 3], &[1, 2, 3]);
    nodes.write(1, 3, 10);
    nodes.run_until("all have it", |n| {
        (2..=3).all(|node| n.log_end(node) == Offset(3))
    });
    // Let the other journal writes finish.
    nodes.run(50 * MS);
    let slow = Fault::new(FaultKind::Stall(SLOW * MS), When::From(0)).at_most(1);
    let slow = slow.class(FileClass::Journal).kind(OpKind::Write);
    nodes.disk(2).add_fault(slow);
    let began = nodes.now().mono;
    nodes.lead(2, 2, &[2, 3], &[3, 1, 2]);
    loop {
        nodes.begin(2, produce(Acks::All));
        let response = loop {
            match nodes.response() {
                Some(response) => break error(&response),
                None => nodes.run(MS / 10),
            }
        };
        match response {
            None => break,
            Some(WireError::LeaderNotAvailable) => nodes.run(MS),
            other => panic!("{other:?}"),
        }
    }
    let took = (nodes.now().mono - began) / MS;
    assert!((SLOW..4 * SLOW).contains(&took), "{took} ms");
}

/// A parked produce and a parked consumer fetch both fail at once when another node becomes the leader.
#[test]
fn parked_requests_learn_of_a_new_leader() {
    let mut nodes = with_a_batch_that_waits(|_| ());
    nodes.lead(2, 2, &[1, 2], &[1]);
    let response = nodes.response().expect("it is told at once");
    assert_eq!(error(&response), Some(WireError::NotLeaderOrFollower));
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    let wanted = FetchPartition {
        partition: partition(),
        epoch: None,
        offset: Offset(0),
        max_bytes: 1 << 20,
        last_fetched_epoch: None,
        durable_end: None,
    };
    nodes.begin(
        1,
        WorkKind::Fetch {
            reader: Default::default(),
            min_bytes: 1,
            max_bytes: 1 << 20,
            parts: vec![(0, wanted)],
        },
    );
    nodes.run(5 * MS);
    assert!(nodes.response().is_none(), "there is nothing to read yet");
    nodes.lead(2, 2, &[1, 2], &[1]);
    match nodes.response() {
        Some(WorkResult::Fetch(parts)) => {
            assert_eq!(parts[0].1.fetched.error, Some(WireError::NotLeaderOrFollower));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_followers_lag_is_reported() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    nodes.run(1_100 * MS);
    assert_eq!(nodes.stats(1).followers.get()[0].partitions, 0);
    // Node 2 believes that it leads a later epoch, so it does not fetch.
    nodes.lead(2, 2, &[1, 2], &[2]);
    nodes.write(1, 7, 1_000);
    nodes.run(1_100 * MS);
    let lag = nodes.stats(1).followers.get()[0];
    assert_eq!((lag.node.0, lag.partitions, lag.max_records), (2, 1, 7));
    assert!(
        (7_000..8_000).contains(&lag.bytes) && lag.max_bytes == lag.bytes,
        "{lag:?}"
    );
    assert!((500..2_000).contains(&lag.max_ms), "{lag:?}");
}

#[test]
fn a_deletion_that_has_begun_fails_only_with_a_retriable_error() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    let deletion = ringfence_protocol::native::RecordDeletion {
        partition: partition(),
        before: None,
    };
    nodes.begin(1, WorkKind::DeleteRecords(vec![(0, deletion)]));
    nodes.lead(2, 2, &[1, 2], &[1]);
    nodes.run(200 * MS);
    match nodes.response() {
        Some(WorkResult::DeleteRecords(parts)) => assert!(parts[0].1.error.is_some_and(WireError::retriable)),
        other => panic!("{other:?}"),
    }
}
