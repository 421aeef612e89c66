//! Measures a shard's longest turn from outside, as its CPU time between two responses to a second client.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io, thread};

use kafka_protocol::messages::ApiVersionsRequest;
use ringfence_harness::kafka::{Client, encode};
use ringfence_harness::process::Broker;

use crate::threads::join;

pub(super) struct Probe {
    client: Client,
    schedstat: PathBuf,
}

impl Probe {
    /// `broker` must have one shard.
    pub(super) fn attach(broker: &Broker) -> io::Result<Probe> {
        let shard = fs::read_dir(format!("/proc/{}/task", broker.pid()))?
            .filter_map(|thread| Some(thread.ok()?.path()))
            .find(|thread| fs::read_to_string(thread.join("comm")).is_ok_and(|name| name == "shard-0\n"))
            .ok_or_else(|| io::Error::other("the broker has no thread shard-0"))?;
        Ok(Probe {
            client: Client::connect(broker.setup.kafka)?,
            schedstat: shard.join("schedstat"),
        })
    }

    /// Runs `job`, and also returns the longest turn meanwhile.
    pub(super) fn during<T: Send>(
        &mut self,
        job: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<(T, Duration)> {
        let request = encode(0, 0, &ApiVersionsRequest::default())?;
        let (mut before, mut longest) = (self.cpu_time()?, Duration::ZERO);
        thread::scope(|scope| {
            let job = scope.spawn(job);
            loop {
                let is_last = job.is_finished();
                self.client.exchange(&request)?;
                let now = self.cpu_time()?;
                (before, longest) = (now, longest.max(now - before));
                if is_last {
                    return Ok((join(job)?, longest));
                }
            }
        })
    }

    fn cpu_time(&self) -> io::Result<Duration> {
        let text = fs::read_to_string(&self.schedstat)?;
        match text.split(' ').next().map(str::parse) {
            Some(Ok(nanos @ 1..)) => Ok(Duration::from_nanos(nanos)),
            _ => Err(io::Error::other(
                "this workload needs a kernel with CONFIG_SCHED_INFO",
            )),
        }
    }
}
