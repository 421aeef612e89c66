//! One run of one workload, the same for every system.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::broker::LocalCluster;
use crate::compare::cluster::wait_for;
use crate::compare::disturbance::fill;
use crate::compare::results::Run;
use crate::compare::workload::Workload;
use crate::compare::{files, usage};
use crate::kafka_load::admin::{Admin, Topic, temporary_name};
use crate::kafka_load::plan::{Backlog, Plan, Producers};
use crate::kafka_load::sink;
use crate::subject::Outcome;

const BACKLOG_PARTITIONS: u32 = 16;
const BACKLOG_BYTES: u64 = 1 << 30;

pub(super) struct Trial {
    pub(super) workload: Workload,
    pub(super) length: Duration,
    pub(super) scale: u16,
    pub(super) threads: usize,
    pub(super) max_bytes: u64,
}

impl Trial {
    /// The floor buffers nothing, so it needs no warm-up.
    pub(super) fn on_floor(&self, dir: &Path, replicas: u8) -> Outcome<Run> {
        let load = sink::run(&self.plan(None), dir, replicas.into())?;
        files::sync(dir)?;
        Ok(Run {
            load,
            ..Run::default()
        })
    }

    /// `admin` selects the listener.
    pub(super) fn on_local(&self, cluster: &mut LocalCluster, admin: &Admin) -> Outcome<Run> {
        self.attempt(cluster, admin).map_err(|error| {
            format!("{error}; the broker's log ends with:\n{}", cluster.last_output()).into()
        })
    }

    fn attempt(&self, cluster: &mut LocalCluster, admin: &Admin) -> Outcome<Run> {
        let backlog = self
            .workload
            .readers()
            .map(|_| self.cold_backlog(cluster, admin))
            .transpose()?;
        let pids = cluster.pids();
        let create = |_| admin.create(&temporary_name(), self.partitions(), pids.len() as i16, &[]);
        let topic = self.workload.partitions().map(create).transpose()?;
        let run = self.load(topic.as_ref(), backlog.as_ref(), &pids)?;
        topic
            .iter()
            .chain(&backlog)
            .try_for_each(|it| cluster.remove(it))?;
        Ok(run)
    }

    /// Ringfence keeps nothing that it has read from the drive, so the readers can go over a small backlog again and again.
    fn cold_backlog(&self, cluster: &mut LocalCluster, admin: &Admin) -> Outcome<Topic> {
        let topic = admin.create(
            &temporary_name(),
            BACKLOG_PARTITIONS,
            cluster.pids().len() as i16,
            &[],
        )?;
        let topic = fill(topic, Workload::Large, self.max_bytes.min(BACKLOG_BYTES))?;
        cluster.restart()?;
        wait_for("the backlog's leaders", || {
            Ok(admin.existing(&topic.name).is_ok())
        })?;
        Ok(admin.existing(&topic.name)?)
    }

    pub(super) fn on_cluster(&self, admin: &Admin, replicas: i16, configs: &[(&str, &str)]) -> Outcome<Run> {
        Ok(admin.with_topic(self.partitions(), replicas, configs, |topic| {
            self.load(Some(topic), None, &[])
        })?)
    }

    fn load(&self, topic: Option<&Topic>, backlog: Option<&Topic>, pids: &[u32]) -> io::Result<Run> {
        // A first write to each partition creates its files and waits for its followers.
        let first_bytes = u64::from(self.partitions()) * (32 << 10);
        topic
            .map(|it| fill(it.clone(), Workload::Batches, first_bytes))
            .transpose()?;
        let readers = backlog.zip(self.workload.readers());
        let plan = Plan {
            backlog: readers.map(|(topic, readers)| Backlog {
                topic,
                readers,
                once: false,
            }),
            ..self.plan(topic)
        };
        let mut warm_up = Plan {
            length: self.length / 2,
            ..plan
        };
        warm_up.producers.max_bytes = Some(self.max_bytes / 2);
        // A pause to connect would let the broker drain its buffers, but consumers must start after the warm-up's records.
        let connected = (plan.consumers == 0).then(|| plan.connect()).transpose()?;
        warm_up.run()?;
        let (load, usage) = usage::during(pids, connected.map_or_else(|| plan.connect(), Ok)?)?;
        Ok(Run {
            load: load?,
            usage,
            ..Run::default()
        })
    }

    /// A fixed rate needs no more clients on a larger host.
    fn factor(&self) -> u16 {
        self.workload.producers().rate.map_or(self.scale, |_| 1)
    }

    fn partitions(&self) -> u32 {
        self.workload.partitions().unwrap_or(1) * u32::from(self.factor())
    }

    fn plan<'a>(&self, topic: Option<&'a Topic>) -> Plan<'a> {
        let (producers, factor) = (self.workload.producers(), usize::from(self.factor()));
        Plan {
            topic,
            producers: Producers {
                connections: producers.connections * factor,
                max_bytes: Some(self.max_bytes),
                ..producers
            },
            consumers: self.workload.consumers() * factor,
            length: self.length,
            threads: self.threads,
            ..Plan::default()
        }
    }
}
