//! Alternates the systems over a workload.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{io, thread};

use super::cluster::Cluster;
use super::disturbance::{BACKLOG, Disturbance, backlog, fill};
use super::results::{Metric, Results, Run, System};
use super::workload::Workload;
use super::{CompareArgs, files, floor, kafka, render, usage};
use crate::device::Device;
use crate::kafka_load::admin::Topic;
use crate::kafka_load::measurement::Measurement;
use crate::kafka_load::plan::{Backlog, Plan, Producers};
use crate::subject::Outcome;

/// Shares of a system's own saturation.
const SWEEP: [f64; 5] = [0.2, 0.4, 0.6, 0.8, 1.0];
/// `kafka-producer-perf-test` takes a count, not a time.
const PERF_TEST_RECORDS_PER_SECOND: f64 = 40_000.0;
/// Topics are slow to create, so rounds share them while this much disk is free per second of a run.
const RESERVE_BYTES: u64 = 3 << 30;
/// The default per shard.
pub(super) const JOURNAL_BYTES: f64 = (1u64 << 30) as f64;
/// More steal time than this decides a p99.
pub(super) const MAX_STOLEN_CORES: f64 = 0.01;

pub(super) struct Runner<'a> {
    args: &'a CompareArgs,
    replicas: i16,
    /// By [`System::brokers`].
    clusters: BTreeMap<System, Cluster>,
    /// The bytes of `--laps`, which are the same for all systems.
    lead_in_bytes: u64,
}

impl<'a> Runner<'a> {
    pub(super) fn start(args: &'a CompareArgs, replicas: i16) -> Outcome<Runner<'a>> {
        let mut clusters = BTreeMap::new();
        for system in BTreeSet::from_iter(args.contenders()?.into_iter().map(System::brokers)) {
            let (options, seconds) = match system {
                System::Before => (args.of_earlier_build(), args.jvm_warm_up / 5.0),
                System::Ringfence => (args.clone(), args.jvm_warm_up / 5.0),
                _ => (args.clone(), args.jvm_warm_up * f64::from(replicas)),
            };
            let mut cluster = Cluster::start(&options, system.is_kafka(), replicas)?;
            warm_up(
                &mut cluster,
                system.is_kafka(),
                Duration::try_from_secs_f64(seconds)?,
            )?;
            clusters.insert(system, cluster);
        }
        let shards = clusters.values().map(|cluster| cluster.shards.max(1)).max();
        let lead_in_bytes = (args.laps * JOURNAL_BYTES * f64::from(shards.unwrap_or(1))) as u64;
        Ok(Runner {
            args,
            replicas,
            clusters,
            lead_in_bytes,
        })
    }

    /// For the workloads that have no lead-in of their own.
    pub(super) fn lap_journals(&mut self) -> io::Result<()> {
        let journaled = self.clusters.iter_mut().filter(|(system, _)| !system.is_kafka());
        for (system, cluster) in journaled.filter(|_| self.lead_in_bytes > 0) {
            fill(
                topic(cluster, *system, 16)?,
                Workload::Batches,
                self.lead_in_bytes,
            )?;
        }
        Ok(())
    }

    pub(super) fn alternate(&mut self, workload: Workload, results: &mut Results) -> Outcome<()> {
        let (args, replicas) = (self.args, self.replicas);
        let mut order = args.contenders()?;
        self.delete_topics(workload)?;
        for round in 1..=args.rounds {
            for &system in &order {
                match self.quiet_run(workload, system, round, results) {
                    Ok(run) => results.add(workload, replicas, system, run),
                    Err(error) => {
                        eprintln!("failed: {error}");
                        results.failures.push(format!(
                            "Failed: {}, replicas {replicas}, {}: {error}",
                            workload.title(),
                            system.title()
                        ));
                    }
                }
                render::write(results, &args.out)?;
            }
            order.rotate_left(1);
        }
        Ok(())
    }

    /// Repeats a run from which the hypervisor took time. The attempt that lost least counts, whatever it measured.
    fn quiet_run(
        &mut self,
        workload: Workload,
        system: System,
        round: u16,
        earlier: &Results,
    ) -> Outcome<Run> {
        let args = self.args;
        let trial = Trial {
            args,
            workload,
            system,
            earlier,
            // No buffer absorbs what Kafka syncs at once.
            lead_in_bytes: Some(self.lead_in_bytes)
                .filter(|bytes| *bytes > 0 && workload.needs_lead_in() && system != System::KafkaSynced),
        };
        let (mut repeats, mut quietest) = (0..args.repeats, None::<Run>);
        loop {
            eprint!("  round {round} {:<26}", system.title());
            let cluster = self
                .clusters
                .get_mut(&system.brokers())
                .expect("every system is started");
            let run = trial.run(cluster);
            if files::free_bytes(&args.data_dir)?
                < RESERVE_BYTES * args.seconds.ceil() as u64 + 2 * self.lead_in_bytes
            {
                self.delete_topics(workload)?;
            } else {
                cluster.settle()?;
            }
            let run = run?;
            let usage = &run.usage;
            eprintln!(
                "{}; device {:.0} MB/s, CPU {:.2} (JIT {:.2}, stolen {:.2}), RSS {} MiB",
                run.load,
                usage.written_mb_per_s(),
                usage.cpu_cores,
                usage.jit_cores,
                usage.stolen_cores,
                usage.peak_rss_bytes >> 20
            );
            let run = quietest
                .filter(|earlier| earlier.usage.stolen_cores < usage.stolen_cores)
                .unwrap_or(run);
            if run.usage.stolen_cores <= MAX_STOLEN_CORES || repeats.next().is_none() {
                return Ok(run);
            }
            quietest = Some(run);
        }
    }

    fn delete_topics(&mut self, next: Workload) -> io::Result<()> {
        let keep = |purpose: &str| purpose == BACKLOG && next.readers().is_some();
        self.clusters
            .values_mut()
            .try_for_each(|cluster| cluster.retain(keep))
    }
}

/// Exercises the produce, fetch and flush paths. Small requests reach the JIT's thresholds soonest, and few
/// connections leave the compiler a core.
pub(super) fn warm_up(cluster: &mut Cluster, is_kafka: bool, length: Duration) -> io::Result<()> {
    let [plain, synced] =
        if is_kafka { [System::Kafka, System::KafkaSynced] } else { [System::Ringfence; 2] };
    for (system, workload, connections, consumers, tenths) in [
        (synced, Workload::Small, 200, 1, 1),
        (plain, Workload::Batches, 2, 1, 2),
        (plain, Workload::Small, 2, 1, 2),
        (plain, Workload::Keyed, 2, 1, 1),
        (plain, Workload::KeyedIdempotent, 2, 0, 1),
        (plain, Workload::Small, 2, 0, 2),
        (plain, Workload::Small, 200, 0, 1),
    ] {
        let topic = topic(cluster, system, 16)?;
        Plan {
            topic: Some(&topic),
            producers: Producers {
                connections,
                ..workload.producers()
            },
            consumers,
            length: length * tenths / 10,
            ..Plan::default()
        }
        .run()?;
    }
    Ok(())
}

/// A first write to each partition creates its files and waits for its followers.
pub(super) fn topic(cluster: &mut Cluster, system: System, partitions: u32) -> io::Result<Topic> {
    cluster.topic(&system.title(), |cluster, name| {
        let topic = cluster
            .admin
            .create(name, partitions, cluster.size, system.topic_configs())?;
        fill(topic, Workload::Batches, u64::from(partitions) * (32 << 10))
    })
}

/// One run of one system.
struct Trial<'a> {
    args: &'a CompareArgs,
    workload: Workload,
    system: System,
    earlier: &'a Results,
    lead_in_bytes: Option<u64>,
}

impl Trial<'_> {
    fn run(&self, cluster: &mut Cluster) -> Outcome<Run> {
        let Trial {
            args,
            workload,
            system,
            ..
        } = *self;
        let topic = workload
            .partitions()
            .map(|partitions| topic(cluster, system, partitions))
            .transpose()?;
        let backlog = workload
            .readers()
            .map(|_| backlog(cluster, args.shard_memory(), workload.is_cold()))
            .transpose()?;
        let disturbance = Disturbance::prepare(cluster, workload, args)?;
        let plan = self.plan(topic.as_ref(), backlog.as_ref(), cluster.size)?;
        let admin = &cluster.admin;
        // Connected first: a pause after the lead-in would start a new burst.
        let load = plan.connect()?;
        if let Some((topic, bytes)) = topic.clone().zip(self.lead_in_bytes) {
            fill(topic, workload, bytes)?;
        }
        // After a lead-in, a run inherits about as many deferred writes as it leaves.
        let settle = || match self.lead_in_bytes {
            Some(_) => Ok(()),
            None => cluster.settle(),
        };
        let (measured, catch_up) = thread::scope(|scope| {
            let background = scope.spawn(|| {
                thread::sleep(plan.warm_up);
                disturbance.run(admin)
            });
            (
                usage::during_on(
                    &cluster.pids(),
                    cluster.dir(),
                    || self.measure(cluster, plan, load),
                    settle,
                ),
                background.join(),
            )
        });
        let catch_up_seconds = catch_up.expect("a disturbance does not panic")?;
        disturbance.clean_up(cluster)?;
        let (run, usage) = measured?;
        let wants_device = (workload, system) == (Workload::Moderate, System::Ringfence);
        let device_p99_ms = wants_device.then(|| device_p99_ms(cluster, &plan)).transpose()?;
        let mut run = run?;
        if system == System::Ringfence && !args.no_floor {
            cluster.settle()?;
            run.floor = floor::measure(workload, &plan, cluster.dir(), cluster.size)?;
        }
        Ok(Run {
            usage,
            catch_up_seconds,
            device_p99_ms,
            memory_limit_bytes: cluster.memory_limit,
            ..run
        })
    }

    fn plan<'t>(
        &self,
        topic: Option<&'t Topic>,
        backlog: Option<&'t Topic>,
        replicas: i16,
    ) -> Outcome<Plan<'t>> {
        let mut producers = self.workload.producers();
        if self.workload == Workload::Moderate {
            producers.rate = Some(0.4 * self.saturation(&System::DEFAULT, replicas)?);
        }
        let length = Duration::try_from_secs_f64(self.args.seconds)?;
        let once = self.workload.is_cold();
        let backlog = backlog
            .zip(self.workload.readers())
            .map(|(topic, readers)| Backlog { topic, readers, once });
        Ok(Plan {
            topic,
            producers,
            consumers: self.workload.consumers(),
            backlog,
            // At saturation the lead-in has done that.
            warm_up: if self.lead_in_bytes.is_some() && producers.rate.is_none() {
                Duration::ZERO
            } else {
                length / 10
            },
            length: match (self.workload, self.system) {
                (Workload::KeyedSteady, System::Ringfence | System::Before) => {
                    Duration::try_from_secs_f64(self.args.steady_seconds())?
                }
                _ => length,
            },
            ..Plan::default()
        })
    }

    fn measure(
        &self,
        cluster: &Cluster,
        mut plan: Plan<'_>,
        load: impl FnOnce() -> io::Result<Measurement>,
    ) -> Outcome<Run> {
        let mut run = Run::default();
        match (self.workload, plan.topic) {
            (Workload::PerfTest, Some(topic)) => {
                let records = (self.args.seconds * PERF_TEST_RECORDS_PER_SECOND).ceil() as u64;
                run.load.produce = Some(kafka::perf_test(
                    &self.args.kafka_lib,
                    cluster.admin.0.address,
                    &topic.name,
                    records,
                )?);
            }
            (Workload::Sweep, _) => {
                (plan.warm_up, plan.length) = (plan.warm_up / 3, plan.length / 3);
                for share in SWEEP {
                    plan.producers.rate = Some(share * self.saturation(&[self.system], cluster.size)?);
                    run.load = plan.run()?;
                    run.sweep.extend(run.load.produce.clone());
                }
            }
            _ => run.load = load()?,
        }
        Ok(run)
    }

    /// Batches per second of the first of `systems` that was measured.
    fn saturation(&self, systems: &[System], replicas: i16) -> Outcome<f64> {
        let row = self.earlier.row(Workload::Batches, replicas);
        let rate = systems
            .iter()
            .find_map(|system| row?.median(*system, Metric::Batches));
        Ok(rate
            .filter(|rate| *rate > 0.0)
            .ok_or("no saturation rate, because the workload 'batches' failed")?)
    }
}

/// Synced writes at the plan's rate, each as large as all replicas of a batch.
fn device_p99_ms(cluster: &Cluster, plan: &Plan<'_>) -> Outcome<f64> {
    cluster.settle()?;
    let rate = plan.producers.rate.ok_or("the device baseline needs a rate")?;
    let count = (rate * plan.length.as_secs_f64()).ceil() as u64;
    let size = plan.producers.batch_bytes * cluster.size as usize;
    Ok(Device::open(cluster.dir(), 128 << 20)?
        .paced(size, rate, count)?
        .latency
        .p99_us
        / 1e3)
}
