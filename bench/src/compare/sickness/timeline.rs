//! A producer of 1 KB records at 1,000/s that follows its partition's leader, and the latency of each record.

use std::io;
use std::net::ToSocketAddrs;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use ringfence_harness::batch::{self, Producer};
use ringfence_harness::kafka::{Client, PRODUCE_VERSION, produce_request};

use crate::kafka_load::admin::{Admin, check};
use crate::subject::Outcome;

const RATE: f64 = 1_000.0;
const RECORD: [u8; 1_000] = [b'x'; 1_000];
const MAX_BATCH: usize = 500;
/// Kafka's `retry.backoff.ms`.
const BACKOFF: Duration = Duration::from_millis(100);
/// The resolution of [`Timeline::settles_at`], in seconds.
const WINDOW: f64 = 0.25;

/// Counts from the first record.
#[derive(Clone, Copy)]
pub(super) struct Clock(Instant);

impl Clock {
    pub(super) fn seconds(self) -> f64 {
        self.0.elapsed().as_secs_f64()
    }

    pub(super) fn sleep_until(self, seconds: f64) {
        thread::sleep(Duration::from_secs_f64((seconds - self.seconds()).max(0.0)));
    }
}

/// Milliseconds from the time at which each record was due until its acknowledgement.
pub(super) struct Timeline(Vec<f64>);

impl Timeline {
    /// Produces for as long as `script` runs.
    pub(super) fn record(
        admin: &Admin,
        topic: &str,
        script: impl FnOnce(Clock) -> Outcome<()>,
    ) -> Outcome<Timeline> {
        let (clock, is_over) = (Clock(Instant::now()), AtomicBool::new(false));
        thread::scope(|scope| {
            let producer = scope.spawn(|| produce(admin, topic, clock, &is_over));
            let result = script(clock);
            is_over.store(true, Ordering::Relaxed);
            result.map(|()| producer.join().expect("the producer does not panic"))
        })
    }

    /// Of the records that were due within these seconds.
    pub(super) fn percentile(&self, seconds: Range<f64>, percentile: f64) -> f64 {
        let index = |seconds: f64| ((seconds * RATE) as usize).min(self.0.len());
        let mut values = self.0[index(seconds.start)..index(seconds.end)].to_vec();
        values.sort_by(f64::total_cmp);
        let rank = (values.len() as f64 * percentile / 100.0).ceil() as usize;
        values
            .get(rank.saturating_sub(1))
            .copied()
            .unwrap_or(f64::INFINITY)
    }

    /// A percentile of each window, with the window's end.
    pub(super) fn windows(&self, seconds: Range<f64>, length: f64, percentile: f64) -> Vec<(f64, f64)> {
        let ends = (1..).map(|number| seconds.start + f64::from(number) * length);
        let ends = ends.take_while(|end| *end <= seconds.end + length / 2.0);
        ends.map(|end| (end, self.percentile(end - length..end, percentile)))
            .collect()
    }

    /// The end of the last window whose median exceeds the limit.
    pub(super) fn settles_at(&self, seconds: Range<f64>, limit_ms: f64) -> f64 {
        let windows = self.windows(seconds.clone(), WINDOW, 50.0);
        windows
            .iter()
            .rfind(|(_, ms)| *ms > limit_ms)
            .map_or(seconds.start, |(end, _)| *end)
    }
}

/// One request is in flight, with all records that are due. Those without an acknowledgement count until the end.
fn produce(admin: &Admin, topic: &str, clock: Clock, is_over: &AtomicBool) -> Timeline {
    let (mut latencies, mut leader) = (Vec::new(), None);
    let due = |done: usize| ((clock.seconds() * RATE) as usize + 1).saturating_sub(done);
    let finish = |latencies: &mut Vec<f64>, count: usize| {
        let (now, first) = (clock.seconds(), latencies.len());
        latencies.extend((first..first + count).map(|index| (now - index as f64 / RATE) * 1e3));
    };
    while !is_over.load(Ordering::Relaxed) {
        clock.sleep_until(latencies.len() as f64 / RATE);
        let count = due(latencies.len()).clamp(1, MAX_BATCH);
        match send(admin, topic, &mut leader, count) {
            Ok(()) => finish(&mut latencies, count),
            Err(_) => thread::sleep(BACKOFF),
        }
    }
    let count = due(latencies.len());
    finish(&mut latencies, count);
    Timeline(latencies)
}

/// Keeps the connection only after a success.
fn send(admin: &Admin, topic: &str, leader: &mut Option<Client>, count: usize) -> io::Result<()> {
    let mut client = leader.take().map_or_else(|| connect(admin, topic), Ok)?;
    let now_ms = SystemTime::UNIX_EPOCH
        .elapsed()
        .map_err(io::Error::other)?
        .as_millis() as i64;
    let batch = batch::build(&vec![&RECORD[..]; count], now_ms, Producer::NONE);
    let response = client.call(PRODUCE_VERSION, &produce_request(topic, 0, &batch))?;
    let mut partitions = response.responses.iter().flat_map(|it| &it.partition_responses);
    partitions.try_for_each(|it| check("produce", it.error_code))?;
    *leader = Some(client);
    Ok(())
}

fn connect(admin: &Admin, topic: &str) -> io::Result<Client> {
    let metadata = admin.metadata(&[topic])?;
    let leader = metadata
        .topics
        .iter()
        .flat_map(|it| &it.partitions)
        .map(|it| it.leader_id)
        .next();
    let broker = metadata.brokers.iter().find(|it| Some(it.node_id) == leader);
    let broker = broker.ok_or_else(|| io::Error::other("no leader"))?;
    let address = (broker.host.as_str(), broker.port as u16)
        .to_socket_addrs()?
        .next();
    Client::connect(address.ok_or_else(|| io::Error::other("the leader has no address"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_has_settled_only_after_its_last_relapse() {
        let spans = [(1.0, 1_000), (50.0, 500), (1.0, 500), (50.0, 250), (1.0, 750)];
        let timeline = Timeline(spans.iter().flat_map(|(ms, count)| vec![*ms; *count]).collect());
        let found = [
            timeline.settles_at(1.0..3.0, 2.0),
            timeline.settles_at(0.0..1.0, 2.0),
        ];
        assert_eq!(found.map(|seconds| (seconds * 1e3) as u32), [2_250, 0]);
        // No record was due there, which must not pass for a recovery.
        assert!(timeline.settles_at(1.0..4.0, 2.0) > 3.9);
    }
}
