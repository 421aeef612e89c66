//! A native load on several threads.

use std::time::{Duration, Instant};

use ringfence_engine::io::buf::BufSlice;

use super::generator::{Generator, Load, Sent};
use super::options::ScaleArgs;
use super::schedule::{Length, Pace};
use crate::subject::Outcome;
use crate::threads::{GeneratorUsage, Share, run_each};
use crate::timers::PreciseTimers;

pub(super) fn run(load: &Load, threads: usize, scale: &ScaleArgs) -> Outcome<(Sent, GeneratorUsage)> {
    let _timers = PreciseTimers::enable();
    let parts = Vec::from_iter(Share::split(load.producers, threads).map(|share| part(load, &share)));
    let generators = parts
        .iter()
        .map(Generator::connect)
        .collect::<Result<Vec<_>, _>>()?;
    scale.wait_for_start()?;
    // The threads take turns, or an even rate would arrive in bursts.
    let stagger = match load.pace {
        Pace::PerSecond(rate) => Duration::from_secs_f64(1.0 / rate),
        Pace::Window(_) => Duration::ZERO,
    };
    let start = Instant::now();
    let (sent, usage) = run_each((0u32..).zip(generators).collect(), |(thread, generator)| {
        generator.run(start, stagger * thread)
    })?;
    Ok((
        sent.into_iter().reduce(sum).ok_or("a load needs a producer")?,
        usage,
    ))
}

fn part(load: &Load, share: &Share) -> Load {
    let mut targets = load.targets.clone();
    targets.rotate_left(share.items.start * load.targets.len() / share.total);
    Load {
        targets,
        producers: share.items.len(),
        pace: match load.pace {
            Pace::PerSecond(rate) => Pace::PerSecond(share.of_rate(rate)),
            window => window,
        },
        length: match load.length {
            Length::Bytes(bytes) => Length::Bytes(share.of_bytes(bytes, load.batch.len() as u64)),
            time => time,
        },
        // Threads would contend for the reference count of a shared batch.
        batch: BufSlice::copy_of(&load.batch),
        ..*load
    }
}

fn sum(mut total: Sent, other: Sent) -> Sent {
    total.batches += other.batches;
    total.bytes += other.bytes;
    total.retries += other.retries;
    total.elapsed = total.elapsed.max(other.elapsed);
    total.latencies.add(&other.latencies);
    total
}
