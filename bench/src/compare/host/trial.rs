//! One run of one workload, the same for every system.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::broker::LocalCluster;
use crate::compare::disturbance::fill;
use crate::compare::results::Run;
use crate::compare::workload::Workload;
use crate::compare::{files, usage};
use crate::kafka_load::admin::{Admin, Topic, temporary_name};
use crate::kafka_load::plan::{Plan, Producers};
use crate::kafka_load::sink;
use crate::subject::Outcome;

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
    pub(super) fn on_local(&self, cluster: &LocalCluster, admin: &Admin) -> Outcome<Run> {
        let attempt = || {
            let pids = cluster.pids();
            let topic = admin.create(&temporary_name(), self.partitions(), pids.len() as i16, &[])?;
            let run = self.load(&topic, &pids)?;
            cluster.remove(&topic).map(|()| run)
        };
        attempt().map_err(|error| {
            format!("{error}; the broker's log ends with:\n{}", cluster.last_output()).into()
        })
    }

    pub(super) fn on_cluster(&self, admin: &Admin, replicas: i16, configs: &[(&str, &str)]) -> Outcome<Run> {
        Ok(admin.with_topic(self.partitions(), replicas, configs, |topic| {
            self.load(topic, &[])
        })?)
    }

    fn load(&self, topic: &Topic, pids: &[u32]) -> io::Result<Run> {
        // A first write to each partition creates its files and waits for its followers.
        fill(
            topic.clone(),
            Workload::Batches,
            u64::from(self.partitions()) * (32 << 10),
        )?;
        let plan = self.plan(Some(topic));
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
