//! CPU, memory and device traffic of broker processes, from `/proc`.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use ringfence_harness::process::cpu_time;
use serde::{Deserialize, Serialize};

/// Rates are sums over the brokers; memory is that of the largest.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) cpu_cores: f64,
    /// The part of `cpu_cores` that went to JIT compilation.
    pub(super) jit_cores: f64,
    pub(super) peak_rss_bytes: u64,
    pub(super) device_read_mb_per_s: f64,
    pub(super) device_write_mb_per_s: f64,
    /// Cores that the hypervisor gave to somebody else while this machine wanted them.
    #[serde(default)]
    pub(super) stolen_cores: f64,
    /// Cores of the machine that had nothing to run, whether or not I/O was pending.
    #[serde(default)]
    pub(super) idle_cores: f64,
    /// All writes to the block device, the file system's own included.
    #[serde(default)]
    block_write_mb_per_s: Option<f64>,
}

impl Usage {
    /// As the block device counts it, or else as the processes do.
    pub(super) fn written_mb_per_s(&self) -> f64 {
        self.block_write_mb_per_s.unwrap_or(self.device_write_mb_per_s)
    }
}

/// Like [`during`], with the writes to the device of `dir`. Those during `settle` count too, but not its time.
pub(super) fn during_on<T>(
    pids: &[u32],
    dir: &Path,
    work: impl FnOnce() -> T,
    settle: impl FnOnce() -> io::Result<()>,
) -> io::Result<(T, Usage)> {
    let (start, before) = (Instant::now(), written_sectors(dir));
    let (result, mut usage) = during(pids, work)?;
    let seconds = start.elapsed().as_secs_f64();
    settle()?;
    let sectors = before
        .zip(written_sectors(dir))
        .map(|(before, after)| after - before);
    usage.block_write_mb_per_s = sectors.map(|sectors| sectors * 512.0 / 1e6 / seconds);
    Ok((result, usage))
}

fn written_sectors(dir: &Path) -> Option<f64> {
    let device = fs::metadata(dir).ok()?.dev();
    let path = format!(
        "/sys/dev/block/{}:{}/stat",
        libc::major(device),
        libc::minor(device)
    );
    fs::read_to_string(path)
        .ok()?
        .split_whitespace()
        .nth(6)?
        .parse()
        .ok()
}

/// What the processes use while `work` runs.
pub(super) fn during<T>(pids: &[u32], work: impl FnOnce() -> T) -> io::Result<(T, Usage)> {
    for pid in pids {
        // Resets the peak RSS.
        fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    }
    let (start, before) = (Instant::now(), counters(pids)?);
    let result = work();
    let (seconds, after) = (start.elapsed().as_secs_f64(), counters(pids)?);
    let [
        cpu_cores,
        device_read_mb_per_s,
        device_write_mb_per_s,
        jit_cores,
        stolen_cores,
        idle_cores,
    ] = [0, 1, 2, 3, 4, 5].map(|i| (after[i] - before[i]).max(0.0) / seconds);
    let peak_rss_bytes = pids.iter().try_fold(0, |peak, pid| {
        field(*pid, "status", "VmHWM:").map(|kib| (kib << 10).max(peak))
    })?;
    Ok((
        result,
        Usage {
            cpu_cores,
            jit_cores,
            peak_rss_bytes,
            device_read_mb_per_s,
            device_write_mb_per_s,
            stolen_cores,
            idle_cores,
            block_write_mb_per_s: None,
        },
    ))
}

pub(super) fn written_bytes(pid: u32) -> io::Result<u64> {
    field(pid, "io", "write_bytes:")
}

/// Voluntary context switches by thread, so that one that exits does not lower the sum.
pub(super) struct WakeUps(BTreeMap<PathBuf, u64>);

impl WakeUps {
    pub(super) fn since(&self, earlier: &WakeUps) -> u64 {
        self.0
            .iter()
            .map(|(thread, count)| count.saturating_sub(*earlier.0.get(thread).unwrap_or(&0)))
            .sum()
    }
}

/// Leaves out the threads that only wait for the disk, whose share depends on the file system.
pub(super) fn wake_ups(pid: u32) -> io::Result<WakeUps> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.filter_map(|thread| {
        let path = thread.ok()?.path();
        let status = fs::read_to_string(path.join("status")).ok()?;
        let is_disk = status.starts_with("Name:\tiou-") || status.starts_with("Name:\tdisk-");
        (!is_disk).then_some((path, value_of(&status, "voluntary_ctxt_switches:")?))
    });
    Ok(WakeUps(threads.collect()))
}

/// Waits up to ten seconds for write-back, compilation and garbage collection to end.
pub(super) fn wait_until_idle(pids: &[u32]) -> io::Result<()> {
    for _ in 0..100 {
        let ((), usage) = during(pids, || std::thread::sleep(Duration::from_millis(100)))?;
        if usage.cpu_cores < 0.25 && usage.device_write_mb_per_s < 2.0 {
            return Ok(());
        }
    }
    eprintln!("  warning: the brokers are still busy, which may slow the next run");
    Ok(())
}

/// CPU seconds, MB read, MB written, JIT seconds, and the machine's steal and idle time.
fn counters(pids: &[u32]) -> io::Result<[f64; 6]> {
    let (stolen, idle) = stolen_and_idle_seconds()?;
    let mut sums = [0.0, 0.0, 0.0, 0.0, stolen, idle];
    for &pid in pids {
        sums[0] += cpu_time(pid)?.as_secs_f64();
        sums[1] += field(pid, "io", "read_bytes:")? as f64 / 1e6;
        sums[2] += written_bytes(pid)? as f64 / 1e6;
        sums[3] += fs::read_dir(format!("/proc/{pid}/task"))?
            .filter_map(|thread| jit_seconds(&thread.ok()?.path()))
            .sum::<f64>();
    }
    Ok(sums)
}

fn stolen_and_idle_seconds() -> io::Result<(f64, f64)> {
    let stat = fs::read_to_string("/proc/stat")?;
    let ticks = stat
        .split_whitespace()
        .skip(1)
        .map_while(|ticks| ticks.parse::<f64>().ok());
    match Vec::from_iter(ticks)[..] {
        [_, _, _, idle, iowait, _, _, stolen, ..] => Ok((stolen / 100.0, (idle + iowait) / 100.0)),
        _ => Err(io::Error::other("/proc/stat has no steal time")),
    }
}

/// The CPU time of a thread, if it is one of HotSpot's compilers.
fn jit_seconds(thread: &Path) -> Option<f64> {
    let stat = fs::read_to_string(thread.join("stat")).ok()?;
    let user_and_system = stat.split_once(" CompilerThre) ")?.1.split(' ').skip(11).take(2);
    user_and_system
        .map(|ticks| Some(ticks.parse::<f64>().ok()? / 100.0))
        .sum()
}

fn value_of(text: &str, key: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok())
}

fn field(pid: u32, file: &str, key: &str) -> io::Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    value_of(&text, key).ok_or_else(|| io::Error::other(format!("broker process {pid} has exited")))
}
