//! `ringfence dev` as a child process.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

/// The line that `--json` prints.
#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct Ready {
    pub kafka: SocketAddr,
    pub native: SocketAddr,
    pub admin: SocketAddr,
    pub directory: PathBuf,
    pub io_driver: String,
    pub brokers: Vec<Member>,
}

/// One of the brokers.
#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct Member {
    pub id: u32,
    pub pid: u32,
    pub kafka: SocketAddr,
    pub native: SocketAddr,
}

/// Stopped when it is dropped.
#[derive(Debug)]
pub struct Dev {
    pub ready: Ready,
    child: Child,
    log: PathBuf,
}

impl Dev {
    /// Runs `program` with its files below `scratch`, and waits until it is ready.
    ///
    /// # Errors
    /// With its message, if it ends instead.
    pub fn start(mut program: Command, options: &str, scratch: &Path) -> io::Result<Dev> {
        let log = scratch.join("dev.log");
        program
            .args(["dev", "--json"])
            .args(options.split_whitespace())
            .env("TMPDIR", scratch);
        let mut child = program
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?)
            .spawn()?;
        let line = child
            .stdout
            .take()
            .and_then(|output| BufReader::new(output).lines().next()?.ok());
        if let Ok(ready) = serde_json::from_str(&line.unwrap_or_default()) {
            return Ok(Dev { ready, child, log });
        }
        child.kill().and(child.wait())?;
        Err(io::Error::other(fs::read_to_string(log)?))
    }

    /// Its standard error so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// SIGTERM.
    ///
    /// # Errors
    /// When it cannot be signalled.
    pub fn stop(&mut self) -> io::Result<ExitStatus> {
        if self.child.try_wait()?.is_none() {
            kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        }
        self.child.wait()
    }

    /// SIGKILL.
    ///
    /// # Errors
    /// When it cannot be signalled.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        self.child.kill().and(self.child.wait())
    }

    /// Resident bytes of all its processes. Pages that they share count once for each.
    ///
    /// # Errors
    /// When one of them is gone.
    pub fn memory_bytes(&self) -> io::Result<u64> {
        let pids = self
            .ready
            .brokers
            .iter()
            .map(|it| it.pid)
            .chain([self.child.id()]);
        pids.map(|pid| crate::process::memory(pid, "VmRSS")).sum()
    }

    /// The space that its directory takes.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        allocated(&self.ready.directory)
    }
}

/// Files may vanish meanwhile.
fn allocated(path: &Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten();
    path.metadata().map_or(0, |it| it.blocks() * 512)
        + below.map(|entry| allocated(&entry.path())).sum::<u64>()
}

impl Drop for Dev {
    fn drop(&mut self) {
        if self.stop().is_err() || std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}
