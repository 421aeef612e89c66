//! DeleteRecords beside a live replica that does not delete.

use ringfence_protocol::native::RecordDeletion;

use super::replicas::{Nodes, partition};
use super::rig::MS;
use crate::Offset;
use crate::work::{WorkKind, WorkResult};

/// Node 3 has copied five records, and then hears nothing more.
fn with_stalled_follower(isr: &[u32]) -> Nodes {
    let mut nodes = Nodes::new(3);
    nodes.settings = vec![("min.insync.replicas", "1"), ("retention.ms", "-1")];
    nodes.lead(1, 1, &[1, 2, 3], &[1, 2, 3]);
    nodes.write(1, 5, 100);
    nodes.run(50 * MS);
    nodes.stalled = Some(3);
    nodes.lead(1, 1, isr, &[1, 2]);
    nodes
}

/// How many of three requests time out after their second each, before one succeeds.
fn timeouts(nodes: &mut Nodes, before: u64) -> Option<usize> {
    let deletion = RecordDeletion {
        partition: partition(),
        before: Some(Offset(before)),
    };
    (0..3).position(|_| {
        nodes.begin(1, WorkKind::DeleteRecords(vec![(0, deletion.clone())]));
        nodes.wait(1);
        nodes.run(MS);
        match nodes.response() {
            Some(WorkResult::DeleteRecords(parts)) => parts[0].1.error.is_none(),
            other => panic!("{other:?}"),
        }
    })
}

#[test]
fn a_trim_waits_once_for_a_replica_outside_the_isr() {
    let mut nodes = with_stalled_follower(&[1, 2]);
    assert_eq!([2, 4].map(|it| timeouts(&mut nodes, it)), [Some(2), Some(0)]);
    nodes.stalled = None;
    nodes.run_until("it deletes too", |it| {
        it.store(3).durable_log_start(partition()) == Some(Offset(4))
    });
    #[cfg(feature = "canary")]
    {
        crate::Canary::set(Some(crate::Canary::TrimAwaitsOutsider));
        let mut nodes = with_stalled_follower(&[1, 2]);
        assert_eq!(timeouts(&mut nodes, 2), None, "the canary is caught");
    }
}

#[test]
fn a_trim_never_skips_a_member_of_the_isr() {
    assert_eq!(timeouts(&mut with_stalled_follower(&[1, 2, 3]), 2), None);
}
