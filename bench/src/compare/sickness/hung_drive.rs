//! A producer on one drive of a single broker, while a producer on its other drive waits for a write that hangs.

use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_harness::process::{Broker, Setup};

use super::timeline::Timeline;
use super::{Cluster, CompareArgs, command};
use crate::figure::{Figure, Target};
use crate::kafka_load::admin::Admin;
use crate::latency::median;
use crate::subject::Outcome;

const WARM_UP: f64 = 1.0;
/// Of each phase, in seconds. Longer than `log.stall.limit.ms`.
const PHASE: f64 = 8.0;

pub(super) fn measure(args: &CompareArgs, cluster: &Cluster) -> Outcome<Figure> {
    let dir = tempfile::tempdir_in(&args.data_dir)?;
    let setup = Setup::of(cluster.ringfence[0].setup.program.clone(), dir.path());
    let mut setup = setup.cores("2").args(&["--enable-fault-injection"]);
    setup.data = format!("{0}/a,{0}/b", dir.path().display()).into();
    let broker = setup.start();
    let admin = Admin::new(&setup.kafka.to_string())?;
    let topics = [topic_on(&admin, 0)?, topic_on(&admin, 1)?];
    let rounds = (0..args.rounds)
        .map(|_| round(&broker, &admin, &topics))
        .collect::<Outcome<Vec<_>>>()?;
    let [before, during] = [0, 1].map(|phase| median(&rounds.iter().map(|it| it[phase]).collect::<Vec<_>>()));
    Ok(Figure {
        name: "p99 on the other drive while one hangs, to undisturbed".to_owned(),
        measured: format!("{during:.2} ms"),
        reference: format!("{before:.2} ms"),
        value: during / before,
        target: Some(Target::AtMost(2.0)),
        notes: rounds
            .iter()
            .map(|[before, during]| format!("{before:.2} ms, then {during:.2} ms"))
            .collect(),
    })
}

/// New topics begin at the shard with the fewest partitions, so the drives take turns.
fn topic_on(admin: &Admin, drive: u16) -> Outcome<String> {
    for attempt in 0..4 {
        let name = format!("drive-{drive}-{attempt}");
        admin.create(&name, 1, 1, &[])?;
        let topic = TopicId(admin.metadata(&[&name])?.topics[0].topic_id.into_bytes());
        if (PartitionId { topic, index: 0 }).shard(2).0 == drive {
            return Ok(name);
        }
    }
    Err(format!("no new topic is on drive {drive}").into())
}

/// The p99 on the healthy drive before and during the hang.
fn round(broker: &Broker, admin: &Admin, [healthy, hung]: &[String; 2]) -> Outcome<[f64; 2]> {
    let (start, end) = (WARM_UP + PHASE, WARM_UP + 2.0 * PHASE);
    let timeline = Timeline::record(admin, healthy, |_| {
        let other = Timeline::record(admin, hung, |clock| {
            clock.sleep_until(start);
            command(broker, "fault scenario slow-disk --drive 1 --delay-ms 30s")?;
            clock.sleep_until(end);
            command(broker, "fault clear")
        })?;
        if other.percentile(start..end, 50.0) > 1_000.0 {
            Ok(())
        } else {
            Err("the drive did not hang".into())
        }
    })?;
    Ok([WARM_UP..start, start..end].map(|seconds| timeline.percentile(seconds, 99.0)))
}
