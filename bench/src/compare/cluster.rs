//! The brokers of one product, and the topics that the comparison keeps on them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use ringfence_harness::etcd::Etcd;
use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, Setup};
use tempfile::TempDir;

use super::kafka::Kafka;
use super::{CompareArgs, files, usage};
use crate::kafka_load::admin::{Admin, Topic, retry, temporary_name};
use crate::subject::Outcome;

pub(super) struct Cluster {
    pub(super) admin: Admin,
    pub(super) size: i16,
    /// Per broker; only Ringfence with --memory-bytes has one.
    pub(super) memory_limit: Option<u64>,
    /// Per broker; 0 for Kafka.
    pub(super) shards: u16,
    /// By purpose.
    topics: BTreeMap<String, Topic>,
    pub(super) ringfence: Vec<Broker>,
    pub(super) kafka: Vec<Kafka>,
    etcd: Option<Etcd>,
    /// Last, so that it outlives the processes.
    dir: TempDir,
}

impl Cluster {
    /// With `ca`, Kafka has TLS, and Ringfence has TLS, SASL and ACLs.
    pub(super) fn start(args: &CompareArgs, is_kafka: bool, size: i16) -> Outcome<Cluster> {
        let dir = tempfile::Builder::new()
            .prefix("ringfence-bench-")
            .tempdir_in(&args.data_dir)?;
        let program = args.program()?;
        let setups: Vec<_> = (1..=size)
            .map(|node| Setup::of(program.clone(), &dir.path().join(node.to_string())))
            .collect();
        let mut cluster = Cluster {
            admin: Admin::plaintext(setups[0].kafka),
            size,
            memory_limit: None,
            shards: 0,
            topics: BTreeMap::new(),
            ringfence: Vec::new(),
            kafka: Vec::new(),
            etcd: None,
            dir,
        };
        if is_kafka {
            cluster.start_kafka(args, &setups)?;
        } else {
            cluster.start_ringfence(args, &setups)?;
        }
        wait_for("all brokers to register", || {
            Ok(cluster.admin.metadata(&[])?.brokers.len() == setups.len())
        })?;
        Ok(cluster)
    }

    fn start_kafka(&mut self, args: &CompareArgs, setups: &[Setup]) -> Outcome<()> {
        for (node, setup) in (1..).zip(setups) {
            self.kafka
                .push(Kafka::spawn(&args.kafka_lib, node, setup, setups[0].control)?);
        }
        self.kafka.iter_mut().try_for_each(Kafka::wait_ready)
    }

    fn start_ringfence(&mut self, args: &CompareArgs, setups: &[Setup]) -> Outcome<()> {
        if self.size > 1 {
            self.etcd =
                Some(Etcd::start("compare").ok_or("a cluster needs etcd in PATH; use scripts/compare")?);
        }
        let store = self
            .etcd
            .as_ref()
            .map_or("embedded".into(), |etcd| format!("etcd://{}", etcd.address));
        for (node, setup) in (1..).zip(setups) {
            let setup = setup.clone()
                .cores(args.ringfence_cores.as_deref().unwrap_or_default())
                .config("node.id", &node.to_string())
                .config("metadata.store", &format!("{store:?}"))
                .config("broker.session.timeout.ms", "60000")
                // Deletion may not use the device during another system's run.
                .config("file.delete.delay.ms", "100");
            // A failover is measured with the default timeout.
            let setup = match args.sick_broker {
                None => setup,
                Some(_) => (setup
                    .without("broker.session.timeout.ms")
                    .without("log.stall.limit.ms"))
                .args(&["--enable-fault-injection"]),
            };
            let setup = match args.memory_bytes {
                Some(bytes) => setup.config("log.memory.bytes", &bytes.to_string()),
                None => setup,
            };
            self.ringfence.push(setup.spawn()?);
        }
        self.ringfence.iter_mut().for_each(Broker::wait_ready);
        let first = &self.ringfence[0].setup;
        self.shards = Native::connect_as(first.native, None, first.identity())?
            .hello
            .shards;
        self.memory_limit = args.memory_bytes.map(|it| it * u64::from(self.shards));
        Ok(())
    }

    pub(super) fn restart_ringfence(&mut self) -> Outcome<()> {
        for broker in &mut self.ringfence {
            if !broker.stop().success() {
                return Err(format!("Ringfence did not stop cleanly:\n{}", broker.output()).into());
            }
            *broker = broker.setup.start();
        }
        Ok(())
    }

    /// Ringfence's cache ends only with its process.
    pub(super) fn drop_caches(&mut self) -> Outcome<()> {
        self.restart_ringfence()?;
        self.settle()?;
        Ok(files::evict(self.dir())?)
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.ringfence
            .iter()
            .map(Broker::pid)
            .chain(self.kafka.iter().map(Kafka::pid))
            .collect()
    }

    /// The topic for `purpose`. On first use, `create` gets a new name.
    pub(super) fn topic(
        &mut self,
        purpose: &str,
        create: impl FnOnce(&Cluster, &str) -> io::Result<Topic>,
    ) -> io::Result<Topic> {
        if let Some(topic) = self.topics.get(purpose) {
            return retry(|| self.admin.existing(&topic.name));
        }
        let topic = create(self, &temporary_name())?;
        self.topics.insert(purpose.to_owned(), topic.clone());
        self.settle()?;
        Ok(topic)
    }

    /// Deletes the topics whose purpose is not to be kept.
    pub(super) fn retain(&mut self, keep: impl Fn(&str) -> bool) -> io::Result<()> {
        let unused: BTreeMap<_, _>;
        (self.topics, unused) = std::mem::take(&mut self.topics)
            .into_iter()
            .partition(|(purpose, _)| keep(purpose));
        unused
            .values()
            .try_for_each(|topic| self.admin.delete(&topic.name))?;
        unused
            .values()
            .try_for_each(|topic| wait_until_removed(self.dir(), topic))?;
        self.settle()
    }

    /// Finishes deferred work, so that it does not slow the next run.
    pub(super) fn settle(&self) -> io::Result<()> {
        files::sync(self.dir())?;
        usage::wait_until_idle(&self.pids())?;
        files::sync(self.dir())
    }
}

pub(super) fn wait_until_removed(dir: &Path, topic: &Topic) -> io::Result<()> {
    wait_for("the removal of a topic's files", || {
        Ok(!files::has_topic(dir, topic))
    })
}

pub(super) fn wait_for(what: &str, condition: impl Fn() -> io::Result<bool>) -> io::Result<()> {
    retry(|| {
        condition()?
            .then_some(())
            .ok_or_else(|| io::Error::other(format!("timed out waiting for {what}")))
    })
}
