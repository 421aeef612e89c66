//! Load that slows all brokers alike must move nothing, and watching for a slow one must cost little.

use std::time::Duration;

use super::{BROKERS, Row, command};
use crate::compare::cluster::Cluster;
use crate::compare::workload::Workload;
use crate::compare::{CompareArgs, help};
use crate::figure::{Figure, Target};
use crate::kafka_load::admin::temporary_name;
use crate::kafka_load::plan::Plan;
use crate::latency::median;
use crate::subject::Outcome;

const WORKLOAD: Workload = Workload::Medium;
/// Per partition. With what waits for the next retention check, a replica of the topic takes about 10 GB.
const RETENTION: [(&str, &str); 2] = [("segment.bytes", "134217728"), ("retention.bytes", "268435456")];

/// One interval of `--seconds` runs with the setting off after so many with it on.
const INTERVALS_ON: usize = 6;

pub(super) fn measure(args: &CompareArgs, cluster: &Cluster) -> Outcome<Vec<Figure>> {
    let partitions = WORKLOAD.partitions().expect("the workload produces");
    let topic = cluster
        .admin
        .create(&temporary_name(), partitions, BROKERS, &RETENTION)?;
    let plan = Plan {
        topic: Some(&topic),
        producers: WORKLOAD.producers(),
        length: Duration::try_from_secs_f64(args.seconds)?,
        ..Plan::default()
    };
    let leader_epochs = || -> Outcome<i32> {
        let topics = cluster.admin.metadata(&[&topic.name])?.topics;
        Ok(topics
            .iter()
            .flat_map(|it| &it.partitions)
            .map(|it| it.leader_epoch)
            .sum())
    };
    let shrinks = || -> f64 {
        cluster
            .ringfence
            .iter()
            .map(|it| it.metric("ringfence_isr_shrinks_total"))
            .sum()
    };
    let (epochs_before, shrinks_before) = (leader_epochs()?, shrinks());
    let (mut on, mut off) = (Vec::new(), Vec::new());
    while (on.len() as f64) * args.seconds < args.saturation_minutes * 60.0 {
        for (is_on, rates, intervals) in [(false, &mut off, 1), (true, &mut on, INTERVALS_ON)] {
            command(
                &cluster.ringfence[0],
                &format!("config set slow.broker.eviction.enable={is_on}"),
            )?;
            for _ in 0..intervals {
                let produced = plan.run()?.produce.expect("the plan has a topic");
                eprintln!("  {is_on:<6}{produced}");
                rates.push(produced.mb_per_s);
            }
        }
    }
    let (changes, minutes) = (
        leader_epochs()? - epochs_before,
        on.len() as f64 * args.seconds / 60.0,
    );
    Ok(vec![
        Figure {
            name: format!("{}: leader changes", help(&Row::Saturation)),
            measured: format!("{changes} in {minutes:.1} minutes with it"),
            reference: String::new(),
            value: changes.into(),
            target: Some(Target::AtMost(0.0)),
            notes: vec![format!("{} ISR shrinks", shrinks() - shrinks_before)],
        },
        Figure {
            name: format!("{}: throughput", help(&Row::Saturation)),
            measured: format!(
                "{:.0} MB/s with it, the median of {} intervals",
                median(&on),
                on.len()
            ),
            reference: format!("{:.0} MB/s without, the median of {}", median(&off), off.len()),
            value: median(&on) / median(&off),
            target: Some(Target::AtLeast(0.9)),
            notes: Vec::new(),
        },
    ])
}
