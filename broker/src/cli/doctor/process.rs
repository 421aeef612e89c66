//! The process that `doctor` judges: a running broker, or else the command itself. Their limits, users and mounts differ.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringfence_engine::io::probe::{self, Finding, Needs};
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::advice::{Check, quote};
use super::host::Host;
use super::user::User;
use ringfence_server::sizing::Machine;

const PROCESS: Check = Check("process");
const MOUNTS: Check = Check("broker's mounts");

#[derive(Debug)]
pub(super) struct Process {
    pid: Option<u32>,
    /// `None` for the command's own.
    user: Option<User>,
    limits: Option<String>,
    machine: Machine,
}

impl Process {
    /// `None` if there is no process `pid`.
    pub(super) fn find(host: &Host, pid: Option<u32>, config: Option<&Path>) -> Option<Process> {
        let Some(pid) = pid else {
            // As a broker does. If that fails, the finding shows the lower limit.
            let _ = probe::raise_descriptor_limit();
            return Some(Process {
                pid: None,
                user: config.and_then(User::of_service),
                limits: None,
                machine: Machine::detect(),
            });
        };
        Some(Process {
            pid: Some(pid),
            user: User::of_process(&host.read(host.process_file("status"))?),
            limits: host.read(host.process_file("limits")),
            machine: Machine::of_process(pid, host.allowed_cpus()?.len()),
        })
    }

    /// Whether the broker is taken to run as this command does.
    pub(super) fn is_own(&self) -> bool {
        self.pid.is_none() && self.user.is_none()
    }

    pub(super) fn machine(&self) -> Machine {
        self.machine
    }

    /// Says what the findings are about.
    pub(super) fn describe(&self) -> Finding {
        PROCESS.ok(match (self.pid, &self.user) {
            (Some(pid), _) => format!(
                "limits, cgroups, user and mounts are those of process {pid}; io_uring and system calls are tried by this command"
            ),
            (None, Some(user)) => format!(
                "permissions are those of the service's user {}; limits, mounts and system calls are this command's, so check again with --pid once the broker runs",
                user.uid()
            ),
            (None, None) => "limits, user, mounts and system calls are this command's; for those of a service, add --pid".to_owned(),
        })
    }

    /// Replaces the findings about the command's own limits.
    pub(super) fn apply_limits(&self, findings: &mut [Finding], needs: Needs, shards: u16) {
        let Some(pid) = self.pid else { return };
        let limit = |name| soft_limit(self.limits.as_deref()?, name);
        let limits = limit("Max open files").zip(limit("Max locked memory"));
        let (files, memlock) = limits.unwrap_or_default();
        for theirs in probe::examine_limits(files, memlock, needs, shards) {
            if let Some(own) = findings.iter_mut().find(|it| it.name == theirs.name) {
                *own = match limits {
                    Some(_) => theirs,
                    None => Check(own.name).unreadable(format!("/proc/{pid}/limits")),
                };
            }
        }
    }

    /// Whether the broker may write to `dir`, and finds the same directory there.
    pub(super) fn examine(&self, dir: &Path) -> impl Iterator<Item = Finding> {
        let access = self.user.as_ref().map(|user| user.examine(dir));
        access
            .into_iter()
            .chain(self.pid.map(|pid| examine_mount(pid, dir)))
    }
}

/// In the text of `/proc/PID/limits`.
fn soft_limit(limits: &str, name: &str) -> Option<u64> {
    let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
    match line.split_whitespace().next()? {
        "unlimited" => Some(u64::MAX),
        number => number.parse().ok(),
    }
}

fn examine_mount(pid: u32, dir: &Path) -> Finding {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let theirs = PathBuf::from(format!("/proc/{pid}/root")).join(dir.strip_prefix("/").unwrap_or(&dir));
    let identity = |path: &Path| fs::metadata(path).map(|it| (it.dev(), it.ino()));
    let path = quote(&dir.to_string_lossy());
    match identity(&theirs) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            MOUNTS.unknown(format_args!("only root may look at those of process {pid}"))
        }
        found if found.as_ref().ok() != identity(&dir).as_ref().ok() => MOUNTS.warn(
            format!("process {pid} does not see this {path}, so the findings about it may not apply"),
            format!("sudo nsenter --target {pid} --mount ringfence doctor --data-dir {path}"),
        ),
        _ if statvfs(&theirs).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY)) => Finding::fail(
            MOUNTS.0,
            format!("{path} is read-only for process {pid}"),
            format!("mount it for writing; under systemd, also add ReadWritePaths={path} to the unit"),
        ),
        _ => MOUNTS.ok(format!("process {pid} sees the same {path}")),
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::io::probe::Verdict;

    use super::*;

    #[test]
    fn limits_are_the_soft_ones() {
        let limits = "Max open files            1024       524288     files\nMax locked memory   unlimited  unlimited  bytes";
        let read = ["Max open files", "Max locked memory", "Max nice"].map(|name| soft_limit(limits, name));
        assert_eq!(read, [Some(1024), Some(u64::MAX), None]);
    }

    #[test]
    fn a_process_without_the_directory_is_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(examine_mount(std::process::id(), dir.path()).verdict, Verdict::Ok);
        assert_eq!(examine_mount(0, dir.path()).verdict, Verdict::Warn);
    }
}
