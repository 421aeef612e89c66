//! Divides a load among threads, and notices when one of them is the bottleneck.

use std::ops::Range;
use std::thread::{self, ScopedJoinHandle};
use std::time::Instant;
use std::{fmt, fs, io, panic};

use serde::{Deserialize, Serialize};

/// A thread that is runnable for this share of a run hardly ever waits for the broker.
const SATURATED: f64 = 0.9;

/// The connections or clients of one thread.
#[derive(Debug, Clone)]
pub(crate) struct Share {
    pub(crate) thread: usize,
    pub(crate) items: Range<usize>,
    pub(crate) total: usize,
}

impl Share {
    /// One share per thread, but no empty ones.
    pub(crate) fn split(total: usize, threads: usize) -> impl Iterator<Item = Share> {
        let threads = threads.max(1).min(total);
        (0..threads).map(move |thread| Share {
            thread,
            items: thread * total / threads..(thread + 1) * total / threads,
            total,
        })
    }

    pub(crate) fn of_rate(&self, rate: f64) -> f64 {
        rate * self.items.len() as f64 / self.total as f64
    }

    /// In whole requests of `unit` bytes, so that the number of threads does not change the sum.
    pub(crate) fn of_bytes(&self, bytes: u64, unit: u64) -> u64 {
        let before =
            |item: usize| (u128::from(bytes.div_ceil(unit)) * item as u128 / self.total as u128) as u64;
        (before(self.items.end) - before(self.items.start)).saturating_mul(unit)
    }
}

/// The cores that this thread may use, without those beyond a CPU quota.
pub(crate) fn usable_cores() -> io::Result<Vec<usize>> {
    let mut cores = allowed_cores()?;
    cores.truncate(thread::available_parallelism()?.get());
    Ok(cores)
}

fn allowed_cores() -> io::Result<Vec<usize>> {
    affinity::get_thread_affinity()
        .map_err(|error| io::Error::other(format!("cannot read the CPU affinity: {error}")))
}

/// Keeps this thread, and those that it starts, on some cores until dropped.
pub(crate) struct Pinned(Vec<usize>);

impl Pinned {
    pub(crate) fn to(cores: &[usize]) -> io::Result<Pinned> {
        let before = allowed_cores()?;
        affinity::set_thread_affinity(cores).map_err(|error| {
            io::Error::other(format!(
                "cannot run on cores {cores:?}: {error}; check the cpuset"
            ))
        })?;
        Ok(Pinned(before))
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        // This fails only if all those cores were taken away meanwhile.
        let _ = affinity::set_thread_affinity(&self.0);
    }
}

/// How busy the load generator was. The shares are those of its busiest thread.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct GeneratorUsage {
    pub(crate) threads: usize,
    pub(crate) running: f64,
    pub(crate) waiting_for_core: f64,
    pub(crate) was_limit: bool,
}

impl GeneratorUsage {
    fn of_thread(running: f64, waiting_for_core: f64) -> GeneratorUsage {
        GeneratorUsage {
            threads: 1,
            running,
            waiting_for_core,
            was_limit: running + waiting_for_core >= SATURATED,
        }
    }

    fn busy(self) -> f64 {
        self.running + self.waiting_for_core
    }

    pub(crate) fn and(self, other: GeneratorUsage) -> GeneratorUsage {
        let busiest = if other.busy() > self.busy() { other } else { self };
        GeneratorUsage {
            threads: self.threads + other.threads,
            ..busiest
        }
    }
}

impl fmt::Display for GeneratorUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "generator threads: {}; the busiest ran {:.0} % of the time and waited for a core {:.0} %",
            self.threads,
            self.running * 100.0,
            self.waiting_for_core * 100.0
        )?;
        let remedy = if self.waiting_for_core > 1.0 - SATURATED {
            "give it cores of its own"
        } else {
            "raise --threads and the number of clients"
        };
        if self.was_limit {
            write!(
                f,
                ". The generator was the limit: {remedy}, or load from more hosts"
            )
        } else {
            Ok(())
        }
    }
}

/// Runs `work` for each item at once, the first on this thread.
pub(crate) fn run_each<I: Send, T: Send, E: Send>(
    items: Vec<I>,
    work: impl Fn(I) -> Result<T, E> + Sync,
) -> Result<(Vec<T>, GeneratorUsage), E> {
    let run = &|item| observed(|| work(item));
    let mut items = items.into_iter();
    let first = items.next();
    thread::scope(|scope| {
        let others = Vec::from_iter(items.map(|item| scope.spawn(move || run(item))));
        let (mut results, mut total) = (Vec::new(), GeneratorUsage::default());
        for (result, usage) in first.map(run).into_iter().chain(others.into_iter().map(join)) {
            results.push(result?);
            total = total.and(usage);
        }
        Ok((results, total))
    })
}

pub(crate) fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|cause| panic::resume_unwind(cause))
}

fn observed<T>(work: impl FnOnce() -> T) -> (T, GeneratorUsage) {
    let seconds = || scheduler_seconds().or_else(cpu_seconds).unwrap_or_default();
    let (start, before) = (Instant::now(), seconds());
    let result = work();
    // The kernel counts in ticks, which say nothing about a shorter run.
    let (after, elapsed) = (seconds(), start.elapsed().as_secs_f64().max(0.1));
    let [running, waiting] = [0, 1].map(|index| ((after[index] - before[index]) / elapsed).clamp(0.0, 1.0));
    (result, GeneratorUsage::of_thread(running, waiting))
}

/// This thread's time on a core and in a run queue.
fn scheduler_seconds() -> Option<[f64; 2]> {
    let text = fs::read_to_string("/proc/thread-self/schedstat")
        .ok()
        .filter(|text| text.trim() != "0 0 0")?;
    let mut nanos = text.split(' ').flat_map(str::parse::<f64>);
    Some([nanos.next()? / 1e9, nanos.next()? / 1e9])
}

/// For kernels without scheduler statistics.
fn cpu_seconds() -> Option<[f64; 2]> {
    let stat = fs::read_to_string("/proc/thread-self/stat").ok()?;
    let user_and_system = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
    Some([
        user_and_system.flat_map(str::parse::<f64>).sum::<f64>() / 100.0,
        0.0,
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up_for_any_number_of_threads() {
        for threads in 0..10 {
            let shares = || Share::split(7, threads);
            assert_eq!(shares().count(), threads.clamp(1, 7));
            assert!(shares().flat_map(|share| share.items).eq(0..7));
            assert_eq!(shares().map(|share| share.of_bytes(1001, 100)).sum::<u64>(), 1100);
            assert_eq!(shares().map(|share| share.of_rate(70.0)).sum::<f64>(), 70.0);
        }
    }

    #[test]
    fn one_saturated_thread_makes_the_generator_the_limit() {
        let idle = GeneratorUsage::of_thread(0.1, 0.0);
        let verdict = |running, waiting| idle.and(GeneratorUsage::of_thread(running, waiting)).to_string();
        assert!(!verdict(0.6, 0.1).contains("limit"));
        assert!(verdict(0.95, 0.0).contains("raise --threads"));
        assert!(verdict(0.5, 0.45).contains("cores of its own"));
    }
}
