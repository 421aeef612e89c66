//! The options of `load` that spread it over threads and hosts.

use std::io;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, value_parser};

use super::LoadArgs;
use crate::interrupt;
use crate::subject::broker_core;
use crate::threads::usable_cores;

const LONGEST_WAIT: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Threads and hosts")]
pub(crate) struct ScaleArgs {
    /// Threads that share the producers; consumers and readers each get as many. Default: the cores, without those
    /// of a broker that is started here.
    #[arg(long, value_parser = value_parser!(u16).range(1..=4096))]
    threads: Option<u16>,
    /// Shards of the broker that is started, on the cores from --broker-core on; default: 1. If the host has
    /// fewer cores, up to 256 are pretended.
    #[arg(long, value_parser = value_parser!(u16).range(1..), conflicts_with_all = ["bootstrap", "kafka"])]
    shards: Option<u16>,
    /// Connect, then start at this Unix time in seconds, so that several hosts load at once; see `merge`.
    #[arg(long, value_name = "TIME", value_parser = start_time, conflicts_with = "sweep")]
    start_at: Option<SystemTime>,
}

impl ScaleArgs {
    pub(super) fn broker_cores(&self) -> Range<usize> {
        broker_core()..broker_core() + usize::from(self.shards.unwrap_or(1))
    }

    /// The generator avoids the cores of a local broker, unless that leaves none.
    pub(super) fn generator_cores(&self, has_local_broker: bool) -> io::Result<Vec<usize>> {
        let all = usable_cores()?;
        let mut free = all.clone();
        free.retain(|core| !has_local_broker || !self.broker_cores().contains(core));
        Ok(if free.is_empty() { all } else { free })
    }

    pub(crate) fn threads(&self, has_local_broker: bool) -> io::Result<usize> {
        match self.threads {
            Some(threads) => Ok(threads.into()),
            None => Ok(self.generator_cores(has_local_broker)?.len()),
        }
    }

    pub(crate) fn warn_of_idle_threads(&self, load: &LoadArgs) {
        if let Some(threads) = self
            .threads
            .filter(|threads| (1..usize::from(*threads)).contains(&load.producers))
        {
            eprintln!(
                "warning: each of {threads} threads needs a producer; raise --producers to use them all"
            );
        }
    }

    pub(crate) fn wait_for_start(&self) -> io::Result<()> {
        let Some(start) = self.start_at else {
            return Ok(());
        };
        if let Ok(late) = start.elapsed() {
            eprintln!("warning: connected {late:.1?} after --start-at; choose a later time");
        }
        while let Ok(left) = start.duration_since(SystemTime::now()) {
            interrupt::check()?;
            std::thread::sleep(left.min(Duration::from_millis(100)));
        }
        Ok(())
    }
}

/// Brokers close connections that idle for much longer.
fn start_time(text: &str) -> Result<SystemTime, &'static str> {
    let now = SystemTime::now();
    text.parse()
        .ok()
        .and_then(|seconds| UNIX_EPOCH.checked_add(Duration::try_from_secs_f64(seconds).ok()?))
        .filter(|time| (now - LONGEST_WAIT..now + LONGEST_WAIT).contains(time))
        .ok_or("expected a Unix time within five minutes from now, such as that of: date +%s -d '30 seconds'")
}
