//! The host and its drives, as the kernel and `ringfence doctor` describe them.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::devices::DeviceResult;
use super::error::HostError;
use super::space::Workspace;
use crate::host::{self, Host};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hardware {
    pub(super) name: String,
    pub(super) kernel: String,
    pub(super) cpu: String,
    pub(super) cpus: usize,
    pub(super) usable_cpus: usize,
    pub(super) memory_bytes: Option<u64>,
    pub(super) drives: Vec<Drive>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Drive {
    pub(super) directory: String,
    pub(super) device: String,
    pub(super) model: Option<String>,
    pub(super) file_system: String,
    pub(super) free_bytes: u64,
    pub(super) doctor: Vec<Finding>,
    pub(super) results: Vec<DeviceResult>,
}

/// An item of `ringfence doctor --json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Finding {
    pub(super) check: String,
    pub(super) verdict: String,
    pub(super) found: String,
    pub(super) fix: Option<String>,
}

impl Hardware {
    pub(super) fn new(usable_cpus: usize, drives: Vec<Drive>) -> Hardware {
        let Host {
            kernel, cpu, cpus, ..
        } = Host::of(Path::new("/"));
        Hardware {
            name: host::name(),
            kernel,
            cpu,
            cpus,
            usable_cpus,
            memory_bytes: memory_bytes(),
            drives,
        }
    }
}

impl Drive {
    pub(super) fn examine(workspace: &Workspace, program: &Path) -> Result<Drive, HostError> {
        let Host {
            device, file_system, ..
        } = Host::of(&workspace.parent);
        Ok(Drive {
            directory: workspace.parent.display().to_string(),
            device,
            model: model(workspace.device),
            file_system,
            free_bytes: workspace.free_bytes,
            doctor: doctor(workspace, program)
                .map_err(|error| HostError::Program(program.to_owned(), error))?,
            results: Vec::new(),
        })
    }
}

/// `doctor` writes test files, so it gets the temporary directory. Its advice is for the user's.
fn doctor(workspace: &Workspace, program: &Path) -> io::Result<Vec<Finding>> {
    let dir = workspace.dir.path();
    let output = Command::new(program)
        .env_clear()
        .args(["doctor", "--json", "--data-dir"])
        .arg(dir)
        .output()?;
    let suffix = format!("/{}", dir.file_name().unwrap_or_default().display());
    serde_json::from_str(&String::from_utf8_lossy(&output.stdout).replace(&suffix, "")).map_err(|_| {
        let stderr = String::from_utf8_lossy(&output.stderr);
        io::Error::other(format!(
            "doctor printed no findings ({}) {}",
            output.status,
            stderr.trim()
        ))
    })
}

pub(super) fn version(program: &Path) -> io::Result<String> {
    let output = Command::new(program).arg("--version").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Of a disk, or of a partition's disk.
fn model(device: u64) -> Option<String> {
    let block = format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device));
    let read = |disk| fs::read_to_string(format!("{block}/{disk}/device/model")).ok();
    Some([".", ".."].into_iter().find_map(read)?.trim().to_owned())
}

fn memory_bytes() -> Option<u64> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    let kib = info.strip_prefix("MemTotal:")?.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}
