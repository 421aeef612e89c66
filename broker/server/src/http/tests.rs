//! Tests of `/metrics`, `/livez` and `/readyz`.

use ringfence_core::controller::{ControllerMetrics, ElectionCause};
use ringfence_engine::io::FileClass;
use ringfence_engine::io::fault::Effect;
use ringfence_engine::store::Shortage;
use ringfence_engine::types::MonoTime;
use ringfence_protocol::broker_report::FollowerLag;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::NodeId;

use super::*;

#[test]
fn metrics_are_summed_over_shards() {
    let stats: Vec<Arc<ShardStats>> = (0..2).map(|_| Arc::default()).collect();
    stats[0].connections.set(3);
    stats[1].connections.set(4);
    stats[0].received_bytes.add(10);
    stats[1].error(WireError::DiskFull);
    stats[1].journal_write_latency.record(20_000);
    stats
        .iter()
        .for_each(|it| it.produce_stages.on_sent(MonoTime::ZERO, MonoTime(5)));
    stats[1].disk_stalled.set(1);
    let health = Health::new(stats, Arc::default(), Arc::default());
    let (status, _, text) = health.page("/metrics");
    assert_eq!(status, 200);
    for line in [
        "ringfence_connections 7",
        "ringfence_received_bytes_total 10",
        "ringfence_errors_total{error=\"DISK_FULL\"} 1",
        "ringfence_requests_total{api=\"Produce\"} 0",
        "ringfence_journal_write_seconds_count{shard=\"0\"} 0",
        "ringfence_journal_write_seconds_count{shard=\"1\"} 1",
        "ringfence_journal_write_seconds_bucket{le=\"+Inf\",shard=\"1\"} 1",
        "ringfence_produce_seconds_count 0",
        "ringfence_produce_stage_seconds_count{stage=\"response\"} 2",
        "ringfence_disk_stalls_total{shard=\"0\"} 0",
        "ringfence_disk_stalled{shard=\"1\"} 1",
    ] {
        assert!(
            text.lines().any(|found| found == line),
            "{line} is missing in\n{text}"
        );
    }
    assert!(text.ends_with("# EOF\n"));
}

#[test]
fn followers_are_reported_by_node_over_all_shards() {
    let stats: Vec<Arc<ShardStats>> = (0..2).map(|_| Arc::default()).collect();
    let lag = |node, max_ms, bytes| FollowerLag {
        node,
        partitions: 1,
        max_ms,
        bytes,
        ..FollowerLag::default()
    };
    stats[0]
        .followers
        .set([lag(NodeId(2), 30, 100), lag(NodeId(3), 0, 0)]);
    stats[1].followers.set([lag(NodeId(2), 20, 50)]);
    let text = Health::new(stats, Arc::default(), Arc::default())
        .page("/metrics")
        .2;
    for line in [
        "ringfence_follower_lag_bytes{node=\"2\"} 150",
        "ringfence_follower_max_lag_ms{node=\"2\"} 30",
        "ringfence_follower_lagging_partitions{node=\"3\"} 1",
    ] {
        assert!(
            text.lines().any(|found| found == line),
            "{line} is missing in\n{text}"
        );
    }
}

#[test]
fn controller_metrics_appear_only_on_the_active_controller() {
    let health = Health::new(Vec::new(), Arc::default(), Arc::default());
    let check = |lines: &[&str]| {
        let text = health.page("/metrics").2;
        for line in lines {
            assert!(
                text.lines().any(|found| found == *line),
                "{line} is missing in\n{text}"
            );
        }
    };
    check(&[
        "ringfence_controller_active 0",
        "ringfence_controller_queue_length 0",
    ]);
    let mut figures = ControllerMetrics {
        offline_partitions: 4,
        illegal_transitions: 1,
        returned_brokers: 2,
        ..ControllerMetrics::default()
    };
    figures.elections[ElectionCause::ControlledShutdown as usize] = 7;
    health.controller.publish(Some(figures));
    health.controller.queue.set(3);
    health.controller.event_time.record(20_000);
    check(&[
        "ringfence_controller_active 1",
        "ringfence_controller_queue_length 3",
        "ringfence_controller_elections_total{kind=\"controlled-shutdown\"} 7",
        "ringfence_controller_elections_total{kind=\"offline\"} 0",
        "ringfence_controller_returned_brokers_total 2",
        "ringfence_controller_event_seconds_count 1",
        "ringfence_controller_illegal_transitions_total 1",
        "ringfence_offline_partitions 4",
    ]);
    health.controller.publish(None);
    check(&[
        "ringfence_controller_active 0",
        "ringfence_controller_queue_length 0",
    ]);
}

#[test]
fn faults_are_reported_by_class_and_effect_when_there_is_a_plan() {
    use ringfence_engine::io::uring::Injector;

    let stats: Vec<Arc<ShardStats>> = (0..2).map(|_| Arc::default()).collect();
    let text = Health::new(stats.clone(), Arc::default(), Arc::default())
        .page("/metrics")
        .2;
    assert!(text.contains("ringfence_fault_injection 0") && !text.contains("ringfence_fault_hits"));
    stats
        .iter()
        .for_each(|stats| stats.publish_faults(&Injector::new(0, 1)));
    let columns = Effect::ALL.len();
    let row = |class| FileClass::ALL.iter().position(|known| *known == class).unwrap();
    let stall = Effect::ALL
        .iter()
        .position(|effect| *effect == Effect::Stall)
        .unwrap();
    stats[0].fault_hits[row(FileClass::Index) * columns + stall].set(3);
    stats[1].fault_hits[row(FileClass::Index) * columns + stall].set(4);
    stats[1].fault_hits[FileClass::ALL.len() * columns].set(1);
    let text = Health::new(stats, Arc::default(), Arc::default())
        .page("/metrics")
        .2;
    for line in [
        "ringfence_fault_injection 2",
        "ringfence_fault_hits_total{class=\"index\",effect=\"stall\"} 7",
        "ringfence_fault_hits_total{class=\"none\",effect=\"torn-write\"} 1",
        "ringfence_fault_hits_total{class=\"journal\",effect=\"eio\"} 0",
    ] {
        assert!(
            text.lines().any(|found| found == line),
            "{line} is missing in\n{text}"
        );
    }
}

#[test]
fn readiness_says_why_not() {
    let health = Health::new(Vec::new(), Arc::default(), Arc::default());
    assert_eq!(health.page("/readyz").0, 503);
    health.ready();
    assert_eq!(health.page("/readyz").0, 200);
    health.not_ready("shard 1 is fenced");
    assert_eq!(health.page("/readyz").2, "shard 1 is fenced\n");
    assert_eq!(health.page("/livez").0, 200);
    assert_eq!(health.page("/nope").0, 404);
}

#[test]
fn a_disk_that_hangs_is_reported_by_shard_until_it_recovers() {
    let stats: Vec<Arc<ShardStats>> = (0..2).map(|_| Arc::default()).collect();
    let health = Health::new(stats.clone(), Arc::default(), Arc::default());
    health.ready();
    stats[1].stalled_since.set(1);
    let (status, _, why) = health.page("/readyz");
    assert_eq!((status, why.lines().count()), (503, 1));
    assert!(why.contains("shard 1") && why.contains("DISK_STALLED"), "{why}");
    assert_eq!(health.page("/livez").0, 200);
    stats[1].stalled_since.set(0);
    assert_eq!(health.page("/readyz").2, "ok\n");
    // The node stays ready for readers, but the page shows the shortage.
    stats[0].set_shortage(Some(Shortage::Space));
    let (status, _, why) = health.page("/readyz");
    assert_eq!(status, 200);
    assert!(why.contains("shard 0") && why.contains("DISK_FULL"), "{why}");
}

#[test]
fn a_shard_without_progress_is_a_problem() {
    let stats: Vec<Arc<ShardStats>> = (0..2).map(|_| Arc::default()).collect();
    let health = Health::new(stats.clone(), Arc::default(), Arc::default());
    health.ready();
    let cause = || {
        health
            .problems
            .list()
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .concat()
    };
    stats[1].shard_locked.set(1);
    assert_eq!(health.page("/readyz").0, 503);
    assert!(cause().contains("shard 1 reads no requests"), "{}", cause());
    stats[1].shard_locked.set(0);
    assert_eq!(health.page("/readyz").2, "ok\n");
    let stuck_since = ringfence_engine::io::uring::now().mono - STUCK_AFTER.as_nanos() as u64 - 1;
    stats[0].turned_at.set(stuck_since);
    assert!(cause().contains("shard 0 is unresponsive"), "{}", cause());
    assert_eq!(Vec::from_iter(health.stalled_shards()), [ShardId(0)]);
}

#[test]
fn a_stuck_shard_fails_the_liveness_probe_unless_another_drive_works() {
    let stuck_since = ringfence_engine::io::uring::now().mono - STUCK_AFTER.as_nanos() as u64 - 1;
    for (drives, stuck, status) in [
        (1, &[1][..], 503),
        (2, &[1, 3], 200),
        (2, &[0, 3], 503),
        (2, &[4], 503),
    ] {
        let stats: Vec<Arc<ShardStats>> = (0..5).map(|_| Arc::default()).collect();
        stats[4].connection_shards.set(1);
        stuck
            .iter()
            .for_each(|shard| stats[*shard].turned_at.set(stuck_since));
        let space = DiskSpace::of(
            (0..drives)
                .map(|_| ringfence_core::host::space::Drive::default())
                .collect::<Vec<_>>(),
        );
        let health = Health::new(stats, Arc::new(space), Arc::default());
        assert_eq!(health.page("/livez").0, status, "{stuck:?} on {drives}");
    }
}
