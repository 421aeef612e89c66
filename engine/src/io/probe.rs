//! Host checks of the kernel, resource limits and file system, with a fix for each problem.
//!
//! Where possible, a check exercises the feature itself: it sets up a ring, sends bytes through it, or writes a block
//! durably and reads it back. The checks leave nothing behind.

#![allow(unsafe_code)]

mod kernel;
mod seccomp;
mod storage;

use std::path::Path;

pub(crate) use kernel::descriptor_limit;
#[doc(hidden)]
pub use kernel::examine_limits;
pub(super) use kernel::page_size;
pub use kernel::{raise_descriptor_limit, release};
#[doc(hidden)]
pub use seccomp::refused_calls;
pub(super) use storage::directory_grain;
pub use storage::{BlockSizes, block_sizes, device_name, file_system_name};

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// No problem.
    Ok,
    /// The broker runs, but with reduced speed or safety.
    Warn,
    /// The broker cannot run like this.
    Fail,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The name of the check, which is the same in every report.
    pub name: &'static str,
    /// The severity.
    pub verdict: Verdict,
    /// What the check observed.
    pub found: String,
    /// The suggested fix; empty if none is needed.
    pub fix: String,
}

impl Finding {
    pub fn new(name: &'static str, verdict: Verdict, found: impl ToString, fix: impl ToString) -> Finding {
        Finding {
            name,
            verdict,
            found: found.to_string(),
            fix: fix.to_string(),
        }
    }

    pub fn ok(name: &'static str, found: impl ToString) -> Finding {
        Finding::new(name, Verdict::Ok, found, "")
    }

    pub fn warn(name: &'static str, found: impl ToString, fix: impl ToString) -> Finding {
        Finding::new(name, Verdict::Warn, found, fix)
    }

    pub fn fail(name: &'static str, found: impl ToString, fix: impl ToString) -> Finding {
        Finding::new(name, Verdict::Fail, found, fix)
    }
}

/// The resources that the broker needs from the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Needs {
    /// Files and connections open at once.
    pub descriptors: u64,
}

/// Checks the kernel, its limits, and the file system and device of `data_dir`. Takes a few milliseconds and writes a
/// few blocks to an anonymous file.
#[must_use]
#[cfg(test)]
pub(crate) fn examine(data_dir: &Path, needs: Needs) -> Vec<Finding> {
    examine_for_shards(data_dir, needs, 1)
}

/// Examines the host and the data directory, with the limits that `shards` shards need.
#[must_use]
pub fn examine_for_shards(data_dir: &Path, needs: Needs, shards: u16) -> Vec<Finding> {
    let mut findings = kernel::findings(data_dir, needs, shards);
    findings.extend(examine_storage(data_dir));
    findings
}

/// Checks only the file system and device of `dir`.
#[must_use]
pub fn examine_storage(dir: &Path) -> Vec<Finding> {
    storage::findings(dir)
}

/// The most severe verdict in `findings`.
#[must_use]
pub fn worst(findings: &[Finding]) -> Verdict {
    findings
        .iter()
        .map(|finding| finding.verdict)
        .max()
        .unwrap_or(Verdict::Ok)
}
