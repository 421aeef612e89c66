//! Follows a cleaner: Ringfence's by its metrics, Kafka's by its log.

use std::time::{Duration, Instant};
use std::{io, thread};

use ringfence_harness::process::Broker;

use crate::compare::cluster::Cluster;

const POLL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(900);

/// What a cleaner has reported so far.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Progress {
    pub(super) passes: u32,
    /// The sum of the passes' durations.
    pub(super) busy: Duration,
    /// Only Ringfence reports it.
    pub(super) map_bytes: u64,
    pub(super) is_done: bool,
}

/// Waits until the cleaner has cleaned `topic` up to the offset `end`.
pub(super) fn wait(cluster: &Cluster, topic: &str, end: u64) -> io::Result<Progress> {
    let (start, mut map_bytes) = (Instant::now(), 0);
    while start.elapsed() < TIMEOUT {
        thread::sleep(POLL);
        let progress = match cluster.kafka.first() {
            Some(kafka) => of_kafka(&kafka.output()?, topic, end)?,
            None => of_ringfence(&cluster.ringfence[0])?,
        };
        map_bytes = progress.map_bytes.max(map_bytes);
        if progress.is_done {
            return Ok(Progress {
                map_bytes,
                ..progress
            });
        }
    }
    Err(io::Error::other(format!(
        "the cleaner did not finish in {TIMEOUT:?}; try fewer --keys"
    )))
}

/// The broker was started for this run, so its counters began at 0.
fn of_ringfence(broker: &Broker) -> io::Result<Progress> {
    let page = broker.admin("/metrics");
    let metric = |name: &str| {
        let samples = page.lines().filter_map(|line| {
            let (key, value) = line.strip_prefix("ringfence_cleaner_")?.rsplit_once(' ')?;
            (key.split('{').next()? == name).then(|| value.parse::<f64>().ok())?
        });
        let missing = || io::Error::other(format!("no metric cleaner_{name}; check --ringfence"));
        samples.reduce(|a, b| a + b).ok_or_else(missing)
    };
    if metric("failures_total")? + metric("blocked_partitions")? > 0.0 {
        return Err(io::Error::other(format!(
            "Ringfence's cleaner failed:\n{}",
            broker.output()
        )));
    }
    let passes = metric("passes_total")? as u32;
    Ok(Progress {
        passes,
        busy: Duration::from_millis(metric("busy_ms_total")? as u64),
        map_bytes: metric("map_bytes")? as u64,
        is_done: passes > 0 && metric("backlog_bytes")? == 0.0,
    })
}

/// Uses the times of the log's entries, because the cleaner's own summary is rounded to 0.1 s.
pub(super) fn of_kafka(log: &str, topic: &str, end: u64) -> io::Result<Progress> {
    if log.contains("as uncleanable") {
        return Err(io::Error::other(format!("Kafka's cleaner failed:\n{log}")));
    }
    let beginning = format!("Beginning cleaning of log {topic}-0");
    let summary = format!("cleaned log {topic}-0 (dirty section = ");
    let (mut progress, mut now, mut began) = (Progress::default(), 0, 0);
    for line in log.lines() {
        // An entry may have several lines; its first starts with the time.
        now = line
            .split(' ')
            .next()
            .and_then(|ms| ms.parse().ok())
            .unwrap_or(now);
        if line.ends_with(&beginning) {
            began = now;
        } else if line.contains(&summary) {
            progress.passes += 1;
            progress.busy += Duration::from_millis(u64::saturating_sub(now, began));
            progress.is_done |= line.ends_with(&format!(", {end}])"));
        }
    }
    Ok(progress)
}
