//! One run on one broker: fill a partition, seal it, compact it, and check what is left.

use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use kafka_protocol::messages::ProduceRequest;
use ringfence_engine::formats::batch;
use ringfence_harness::kafka::{Client, FETCH_VERSION, PRODUCE_VERSION, fetch_request, produce_request};

use super::IDLE_WAIT;
use super::dataset::{Dataset, Digest};
use super::progress::{self, Progress};
use crate::compare::cluster::Cluster;
use crate::compare::results::System;
use crate::compare::usage::{self, Usage};
use crate::compare::workload::Workload;
use crate::compare::{files, runner};
use crate::kafka_load::admin::{Topic, check};
use crate::kafka_load::measurement::Distribution;
use crate::kafka_load::plan::produce_until;
use crate::latency::Latencies;
use crate::subject::Outcome;

const IN_FLIGHT: usize = 32;
const PRODUCER_WARM_UP: Duration = Duration::from_millis(300);
/// The ratio lets a cleaner go on until nothing is dirty.
const COMPACT: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0"),
    ("segment.ms", "604800000"),
];

pub(super) struct Sample {
    pub(super) cleaning: Cleaning,
    pub(super) usage: Usage,
    /// The peak, less what was resident before.
    pub(super) rss_growth_bytes: u64,
    pub(super) latency: Option<Latency>,
}

pub(super) struct Cleaning {
    pub(super) progress: Progress,
    /// When the policy was changed.
    start: Instant,
    /// Until the cleaner was seen to be done.
    pub(super) wall: Duration,
}

pub(super) struct Latency {
    pub(super) undisturbed: Distribution,
    pub(super) cleaning: Distribution,
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Cleaning { progress, wall, .. }, usage) = (&self.cleaning, &self.usage);
        write!(
            f,
            "busy {:.2?}, wall {wall:.2?}, passes {}; CPU {:.2} (JIT {:.2}, stolen {:.2}), RSS +{} MiB",
            progress.busy,
            progress.passes,
            usage.cpu_cores,
            usage.jit_cores,
            usage.stolen_cores,
            self.rss_growth_bytes >> 20
        )?;
        match &self.latency {
            Some(latency) => write!(f, "; {}; undisturbed {}", latency.cleaning, latency.undisturbed),
            None => Ok(()),
        }
    }
}

pub(super) struct Trial<'a> {
    cluster: &'a mut Cluster,
    dataset: &'a Dataset,
    topic: Topic,
}

impl<'a> Trial<'a> {
    pub(super) fn prepare(cluster: &'a mut Cluster, dataset: &'a Dataset) -> Outcome<Trial<'a>> {
        let topic = cluster.topic("compaction", |cluster, name| {
            let topic = cluster.admin.create(name, 1, 1, &[("retention.ms", "-1")])?;
            produce(cluster, &topic, &dataset.batches)?;
            cluster.admin.alter(name, &[("segment.ms", "1")])?;
            // Ringfence measures a segment's age by its own clock.
            thread::sleep(Duration::from_millis(100));
            produce(cluster, &topic, std::slice::from_ref(&dataset.last_batch))?;
            Ok(topic)
        })?;
        if cluster.kafka.is_empty() {
            // Memory that the broker has cached or freed would hide what the cleaner takes.
            cluster.restart_ringfence()?;
            files::evict(cluster.dir())?;
            cluster.settle()?;
        }
        Ok(Trial {
            cluster,
            dataset,
            topic,
        })
    }

    /// With `baseline`, a producer writes to another topic for that long, and on until the cleaning ends.
    pub(super) fn run(self, baseline: Option<Duration>) -> Outcome<Sample> {
        let other = baseline
            .map(|_| runner::topic(self.cluster, System::Ringfence, 1))
            .transpose()?;
        let pids = self.cluster.pids();
        let rss_before = usage::rss_bytes(pids[0])?;
        let (measured, usage) = usage::during(&pids, || match other.zip(baseline) {
            Some((other, baseline)) => self.clean_beside_producer(&other, baseline),
            None => self.clean().map(|cleaning| (cleaning, None)),
        })?;
        let (cleaning, latency) = measured?;
        self.verify()?;
        self.cluster.retain(|_| false)?;
        Ok(Sample {
            cleaning,
            rss_growth_bytes: usage.peak_rss_bytes.saturating_sub(rss_before),
            usage,
            latency,
        })
    }

    fn clean(&self) -> io::Result<Cleaning> {
        let start = Instant::now();
        self.cluster.admin.alter(&self.topic.name, &COMPACT)?;
        let progress = progress::wait(self.cluster, &self.topic.name, self.dataset.shape.records())?;
        Ok(Cleaning {
            progress,
            start,
            wall: start.elapsed(),
        })
    }

    fn clean_beside_producer(
        &self,
        other: &Topic,
        baseline: Duration,
    ) -> io::Result<(Cleaning, Option<Latency>)> {
        let warm = Instant::now() + PRODUCER_WARM_UP;
        let (cleaning, requests) = thread::scope(|scope| {
            let cleaning = scope.spawn(|| {
                thread::sleep(PRODUCER_WARM_UP + baseline);
                self.clean()
            });
            let requests = produce_until(other, Workload::Light.producers(), || cleaning.is_finished());
            (cleaning.join().expect("the wait does not panic"), requests)
        });
        let (cleaning, requests) = (cleaning?, requests?);
        // Metrics lag by up to 0.5 s, and quiet time after the cleaning would improve its p99.
        let measured = warm..cleaning.start + cleaning.progress.busy + IDLE_WAIT * cleaning.progress.passes;
        let [mut undisturbed, mut disturbed] = [Latencies::new(), Latencies::new()];
        for (due, latency) in requests.into_iter().filter(|(due, _)| measured.contains(due)) {
            match due < cleaning.start {
                true => undisturbed.record(latency),
                false => disturbed.record(latency),
            }
        }
        let latency = Latency {
            undisturbed: Distribution::of(&undisturbed),
            cleaning: Distribution::of(&disturbed),
        };
        Ok((cleaning, Some(latency)))
    }

    fn verify(&self) -> Outcome<()> {
        let expected = self.dataset.survivors;
        let found = consume(self.cluster, &self.topic, self.dataset.shape.records() + 1)?;
        match found == expected {
            true => Ok(()),
            false => Err(format!(
                "the compacted log holds {found:?}, but the latest records are {expected:?}"
            )
            .into()),
        }
    }
}

fn produce(cluster: &Cluster, topic: &Topic, batches: &[Vec<u8>]) -> io::Result<()> {
    let mut client = Client::connect(cluster.admin.0.address)?;
    for step in 0..batches.len() + IN_FLIGHT {
        if let Some(batch) = batches.get(step) {
            client.send(PRODUCE_VERSION, &produce_request(&topic.name, 0, batch))?;
        }
        if step >= IN_FLIGHT {
            let (_, response) = client.receive::<ProduceRequest>(PRODUCE_VERSION)?;
            for partition in response
                .responses
                .iter()
                .flat_map(|topic| &topic.partition_responses)
            {
                check("Produce", partition.error_code)?;
            }
        }
    }
    Ok(())
}

fn consume(cluster: &Cluster, topic: &Topic, end: u64) -> Outcome<Digest> {
    let mut client = Client::connect(cluster.admin.0.address)?;
    let (mut digest, mut next) = (Digest::default(), 0);
    while next < end {
        let from = next;
        let response = client.call(FETCH_VERSION, &fetch_request(&topic.name, &[(0, from as i64)]))?;
        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            check("Fetch", partition.error_code)?;
            // Kafka may truncate the last batch.
            let whole =
                batch::batches(partition.records.as_deref().unwrap_or_default()).map_while(Result::ok);
            for (header, bytes) in whole {
                for record in batch::records(&batch::plain(bytes, usize::MAX)?)? {
                    let record = record?;
                    digest.add(
                        record.offset.0,
                        record.key.unwrap_or_default(),
                        record.value.unwrap_or_default(),
                    );
                }
                next = header.next_offset().0;
            }
        }
        if next <= from {
            return Err(format!("a fetch at offset {from} of {end} returned no batch").into());
        }
    }
    Ok(digest)
}
