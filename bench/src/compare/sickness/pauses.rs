//! A follower that is paused with SIGSTOP for 100 ms of every second, under each commit rule and on Kafka.

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::timeline::{Clock, Timeline};
use super::{BROKERS, Partition, Row};
use crate::compare::cluster::Cluster;
use crate::compare::{CompareArgs, chart, help, runner};
use crate::figure::{Figure, Target};
use crate::latency::median;
use crate::subject::Outcome;

/// Seconds in which the files are created and the quorum begins.
const LEAD_IN: f64 = 2.0;
const PAUSE: f64 = 0.1;
/// The chart shows the slowest record of each such window.
const WINDOW: f64 = 0.02;

struct Contender<'a> {
    title: &'static str,
    cluster: &'a Cluster,
    configs: &'static [(&'static str, &'static str)],
    target: Option<Target>,
    /// Each has `--seconds` without pauses, and then as long with them.
    rounds: Vec<Timeline>,
}

pub(super) fn measure(args: &CompareArgs, ringfence: &Cluster) -> Outcome<Vec<Figure>> {
    let has_kafka = args.systems.iter().any(|system| system.is_kafka());
    let kafka = has_kafka.then(|| warm_kafka(args)).transpose()?;
    let contender = |title, cluster, configs, target| Contender {
        title,
        cluster,
        configs,
        target,
        rounds: Vec::new(),
    };
    let mut all = vec![
        contender(
            "Ringfence, commit.rule=quorum",
            ringfence,
            &[("commit.rule", "quorum")],
            Some(Target::AtMost(10.0)),
        ),
        contender("Ringfence, commit.rule=isr", ringfence, &[], None),
    ];
    all.extend(
        kafka
            .as_ref()
            .map(|kafka| contender("Kafka, no sync", kafka, &[], None)),
    );
    for _ in 0..args.rounds {
        all.iter_mut().try_for_each(|it| it.run(args.seconds))?;
    }
    let series: Vec<_> = all.iter().map(|it| (it.title, it.points(args.seconds))).collect();
    let title = format!("{}, from second {}", help(&Row::PausedFollower), args.seconds);
    fs::write(
        args.out.join("paused-follower.svg"),
        chart::latency_over_time(&title, &series),
    )?;
    Ok(all.iter().map(|it| it.figure(args.seconds)).collect())
}

fn warm_kafka(args: &CompareArgs) -> Outcome<Cluster> {
    let mut cluster = Cluster::start(args, true, BROKERS)?;
    let length = Duration::try_from_secs_f64(args.jvm_warm_up * f64::from(BROKERS))?;
    runner::warm_up(&mut cluster, true, length)?;
    cluster.retain(|_| false)?;
    Ok(cluster)
}

fn pause_repeatedly(pid: Pid, clock: Clock, from: f64, seconds: f64) -> Outcome<()> {
    for start in (0..seconds.ceil() as u32).map(|second| from + f64::from(second)) {
        clock.sleep_until(start);
        kill_process(pid, Signal::STOP)?;
        clock.sleep_until(start + PAUSE);
        kill_process(pid, Signal::CONT)?;
    }
    clock.sleep_until(from + seconds);
    Ok(())
}

impl Contender<'_> {
    fn run(&mut self, seconds: f64) -> Outcome<()> {
        let partition = Partition::create(self.cluster, self.configs)?;
        let pid = self.cluster.pids()[usize::try_from(partition.follower - 1)?];
        let pid = Pid::from_raw(pid.try_into()?).ok_or("the follower has no process")?;
        let script = |clock| pause_repeatedly(pid, clock, LEAD_IN + seconds, seconds);
        self.rounds
            .push(Timeline::record(&self.cluster.admin, &partition.topic, script)?);
        self.cluster.admin.delete(&partition.topic)?;
        Ok(self.cluster.settle()?)
    }

    /// Of each round: undisturbed, and with pauses.
    fn p99s(&self, seconds: f64) -> [Vec<f64>; 2] {
        [LEAD_IN, LEAD_IN + seconds].map(|from| {
            let rounds = self.rounds.iter();
            rounds
                .map(|it| it.percentile(from..from + seconds, 99.0))
                .collect()
        })
    }

    /// Of the round with the median p99.
    fn points(&self, seconds: f64) -> Vec<(f64, f64)> {
        let [_, paused] = self.p99s(seconds);
        let mut rounds: Vec<_> = paused.iter().zip(&self.rounds).collect();
        rounds.sort_by(|a, b| a.0.total_cmp(b.0));
        let windows = rounds[rounds.len() / 2]
            .1
            .windows(LEAD_IN..LEAD_IN + 2.0 * seconds, WINDOW, 100.0);
        windows.into_iter().map(|(end, ms)| (end - LEAD_IN, ms)).collect()
    }

    fn figure(&self, seconds: f64) -> Figure {
        let [calm, paused] = self.p99s(seconds);
        let rounds = calm.iter().zip(&paused);
        Figure {
            name: format!(
                "{}: ms of p99 above undisturbed, {}",
                help(&Row::PausedFollower),
                self.title
            ),
            measured: format!("p99 {:.2} ms", median(&paused)),
            reference: format!("p99 {:.2} ms undisturbed", median(&calm)),
            value: median(&paused) - median(&calm),
            target: self.target,
            notes: rounds
                .map(|(calm, paused)| format!("{paused:.2} ms beside {calm:.2} ms"))
                .collect(),
        }
    }
}
