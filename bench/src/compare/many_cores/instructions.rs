//! Counts the instructions that a running broker executes in user space.

use std::fs;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{self, Child, Command, Stdio};

use clap::ValueEnum;
use ringfence_harness::process::{Broker, Setup};
use serde::Serialize;

use crate::subject::Outcome;

/// In the order of preference. The report quotes the doc comments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::compare) enum Counter {
    /// perf stat, in user space
    Perf,
    /// callgrind, in user space: a separate run with the portable I/O driver, less the idle broker's
    Callgrind,
    /// not counted; that takes perf with hardware counters, or valgrind
    None,
}

impl Counter {
    pub(super) fn choose(wanted: Option<Counter>) -> Outcome<Counter> {
        let Some(counter) = wanted else {
            let mut all = Counter::value_variants().iter().copied();
            return Ok(all
                .find(|counter| counter.probe().is_ok())
                .unwrap_or(Counter::None));
        };
        counter
            .probe()
            .map_err(|error| format!("{error}; choose another --instructions"))?;
        Ok(counter)
    }

    fn probe(self) -> Outcome<()> {
        match self {
            Counter::Perf => Perf::attach(process::id())?.finish().map(drop),
            Counter::Callgrind => run(Command::new("valgrind").args(["--tool=callgrind", "--version"])),
            Counter::None => Ok(()),
        }
    }
}

/// `perf stat` counts while its command runs. That is `cat`, which ends with its input.
pub(super) struct Perf(Child);

impl Perf {
    pub(super) fn attach(pid: u32) -> Outcome<Perf> {
        let mut child = Command::new("perf")
            .args([
                "stat",
                "-x,",
                "-e",
                "instructions:u",
                "-p",
                &pid.to_string(),
                "--",
                "cat",
            ])
            .env("LC_ALL", "C")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot run perf: {error}"))?;
        // The echo shows that counting has begun. If perf has exited instead, `finish` tells why.
        let _ = child.stdin.as_mut().expect("it is piped").write_all(b"\n");
        let _ = child.stdout.as_mut().expect("it is piped").read_exact(&mut [0]);
        Ok(Perf(child))
    }

    pub(super) fn finish(self) -> Outcome<u64> {
        let output = self.0.wait_with_output()?;
        let printed = String::from_utf8_lossy(&output.stderr);
        Ok(
            parse_perf(&printed)
                .ok_or_else(|| format!("perf counted no instructions: {}", printed.trim()))?,
        )
    }
}

/// A processor with two kinds of cores has a line for each.
fn parse_perf(printed: &str) -> Option<u64> {
    let lines = printed.lines().filter(|line| line.contains("instructions"));
    let counts = lines.filter_map(|line| line.split(',').next()?.parse::<u64>().ok());
    Some(counts.sum()).filter(|sum| *sum > 0)
}

pub(super) struct Callgrind<'a> {
    broker: &'a Broker,
    dumps: u32,
}

impl Callgrind<'_> {
    /// The portable driver does not depend on what a version of valgrind knows of io_uring.
    pub(super) fn wrap(setup: Setup) -> Setup {
        let out = format!("--callgrind-out-file={}", profile(&setup).display());
        let pipes = pipes_option(&setup);
        setup
            .wrapper(&[
                "valgrind",
                "-q",
                "--tool=callgrind",
                "--instr-atstart=no",
                "--max-threads=4096",
                &out,
                &pipes,
            ])
            .args(&["--io-driver", "portable"])
    }

    /// The broker's setup must come from [`Callgrind::wrap`].
    pub(super) fn attach(broker: &Broker) -> Outcome<Callgrind<'_>> {
        let callgrind = Callgrind { broker, dumps: 0 };
        callgrind.command(&["instrumentation", "on"])?;
        Ok(callgrind)
    }

    /// The instructions since the previous call.
    pub(super) fn take(&mut self) -> Outcome<u64> {
        self.command(&["dump"])?;
        self.dumps += 1;
        let dump = fs::read_to_string(profile(&self.broker.setup).with_extension(self.dumps.to_string()))?;
        let total = dump
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("totals: ")?.parse().ok());
        Ok(total.ok_or("callgrind's profile has no total; choose another --instructions")?)
    }

    fn command(&self, words: &[&str]) -> Outcome<()> {
        run(Command::new("vgdb")
            .arg(pipes_option(&self.broker.setup))
            .arg(format!("--pid={}", self.broker.pid()))
            .args(words))
    }
}

fn profile(setup: &Setup) -> PathBuf {
    setup.data.with_file_name("callgrind")
}

/// A killed valgrind would leave its pipes in `/tmp`.
fn pipes_option(setup: &Setup) -> String {
    format!("--vgdb-prefix={}", setup.data.with_file_name("vgdb").display())
}

fn run(command: &mut Command) -> Outcome<()> {
    let output = command
        .output()
        .map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into())
    }
}

#[cfg(test)]
mod tests {
    use super::parse_perf;

    #[test]
    fn perf_without_counters_gives_no_count() {
        assert_eq!(parse_perf("<not supported>,,instructions:u,0,100.00,,\n"), None);
        assert_eq!(
            parse_perf("5,,cpu_core/instructions:u/,9,100.00,,\n7,,cpu_atom/instructions:u/,9,100.00,,\n"),
            Some(12)
        );
    }
}
