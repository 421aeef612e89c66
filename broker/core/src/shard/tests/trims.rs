//! DeleteRecords beside a replica that does not delete.

use ringfence_protocol::native::RecordDeletion;

use super::replicas::{Nodes, partition};
use super::rig::MS;
use crate::mailbox::control::ControlCommand;
use crate::settings::stored;
use crate::settings::tier::{ENABLE, GRACE};
use crate::wire::{LogRequest, RemoteStart};
use crate::work::{WorkKind, WorkResult};
use crate::{Offset, WireError};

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

/// Their bucket never responds. Node 1 leads, and has written five records.
fn tiered() -> Nodes {
    let mut nodes = Nodes::new(2);
    nodes
        .settings
        .extend([(ENABLE, "true"), (GRACE, "0"), (stored::TIER, "0:true")]);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    nodes.write(1, 5, 100);
    nodes.run(50 * MS);
    nodes
}

#[test]
fn a_leader_that_stops_does_not_acknowledge_a_trim_that_the_manifest_lacks() {
    let mut nodes = tiered();
    let deletion = RecordDeletion {
        partition: partition(),
        before: Some(Offset(3)),
    };
    nodes.begin(1, WorkKind::DeleteRecords(vec![(0, deletion)]));
    nodes.run(500 * MS);
    assert_eq!(nodes.store(2).durable_log_start(partition()), Some(Offset(3)));
    assert!(nodes.response().is_none());
    nodes.command(1, ControlCommand::Stop);
    nodes.run(400 * MS);
    match nodes.response() {
        Some(WorkResult::DeleteRecords(parts)) => {
            assert_eq!(parts[0].1.error, Some(WireError::NotLeaderOrFollower));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_winner_of_a_comparison_durably_deletes_what_it_has_missed_of_a_tiered_log() {
    let mut nodes = tiered();
    (nodes.record.leader, nodes.record.leader_epoch) = (None, 2);
    nodes.restart(2, |_| {});

    let remote_start = Some(RemoteStart {
        generation: 0,
        offset: Offset(3),
        is_inherited: false,
    });
    let demand = LogRequest {
        partition: partition(),
        start: Some(Offset(4)),
        remote_start,
    };
    nodes.command(2, ControlCommand::ReportLogEnds(vec![demand]));
    assert_eq!(nodes.log_reports, []);
    nodes.run_until("it reports", |it| !it.log_reports.is_empty());
    let report = &nodes.log_reports[0];
    assert_eq!(
        (report.remote_start, report.positions[0].1),
        (remote_start, Offset(4))
    );

    // Offset 3 has only left the other disk.
    nodes.restart(2, |_| {});
    let store = nodes.store(2);
    let starts = store.remote_span(partition()).zip(store.view(partition()));
    assert_eq!(
        starts.map(|(span, view)| [span.start, view.log_start]),
        Some([Offset(3); 2])
    );
}
