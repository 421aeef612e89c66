//! A Ringfence broker on some of the host's cores and drives.

use std::ffi::OsStr;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use ringfence_broker::client::Credentials;
use ringfence_harness::process::{Broker, PATIENCE, Setup, http_get};
use tempfile::TempDir;

use super::error::HostError;
use super::layout::Layout;
use super::space::Workspace;
use crate::compare::cluster::wait_until_removed;
use crate::compare::{files, usage};
use crate::interrupt;
use crate::kafka_load::admin::{Admin, Topic};
use crate::kafka_load::endpoint::Endpoint;
use crate::subject::Outcome;

pub(super) struct LocalBroker {
    pub(super) admin: Admin,
    pub(super) process: Broker,
    /// Last, so that they outlive the process.
    dirs: Vec<TempDir>,
}

impl LocalBroker {
    pub(super) fn start(
        program: &Path,
        layout: &Layout,
        workspaces: &[Workspace],
        memory_bytes: Option<u64>,
    ) -> Outcome<LocalBroker> {
        let dirs = workspaces[..layout.drives]
            .iter()
            .map(|workspace| tempfile::tempdir_in(&workspace.dir));
        let dirs = dirs.collect::<io::Result<Vec<_>>>()?;
        let data = Vec::from_iter(dirs.iter().map(|dir| dir.path().join("data").into_os_string()));
        data.iter().try_for_each(fs::create_dir)?;
        // A lone number would be a count.
        let cores = Vec::from_iter(layout.broker.iter().map(|core| format!("{core}-{core}")));
        let mut setup = Setup::of(program.to_owned(), dirs[0].path())
            // RINGFENCE_* variables could name the journal or the etcd of the host's real broker.
            .wrapper(&["env", "-i"])
            .cores(&cores.join(","))
            .config("file.delete.delay.ms", "100");
        if let Some(bytes) = memory_bytes {
            setup = setup.config("log.memory.bytes", &bytes.to_string());
        }
        setup.data = data.join(OsStr::new(",")).into();
        let broker = LocalBroker {
            admin: Admin(Endpoint::new(setup.kafka, Credentials::default())),
            process: setup.spawn().map_err(HostError::Spawn)?,
            dirs,
        };
        broker.wait_ready()?;
        Ok(broker)
    }

    /// The harness's own wait panics, and cannot be interrupted.
    fn wait_ready(&self) -> Outcome<()> {
        let deadline = Instant::now() + PATIENCE;
        while !matches!(http_get(self.process.setup.admin, "/readyz"), Ok((200, _))) {
            interrupt::check()?;
            if self.has_exited() || Instant::now() > deadline {
                return Err(HostError::Start(self.last_output()).into());
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    fn has_exited(&self) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.pid()));
        status.ok().is_none_or(|status| status.contains("State:\tZ"))
    }

    /// The log goes with the directory, so errors quote its end.
    pub(super) fn last_output(&self) -> String {
        let output = self.process.output();
        let lines = Vec::from_iter(output.lines());
        lines[lines.len().saturating_sub(3)..].join("\n")
    }

    /// Frees the topic's space, and finishes the work that would slow the next run.
    pub(super) fn remove(&self, topic: &Topic) -> io::Result<()> {
        self.admin.delete(&topic.name)?;
        for dir in &self.dirs {
            wait_until_removed(dir.path(), topic)?;
            files::sync(dir.path())?;
        }
        usage::wait_until_idle(&[self.process.pid()])
    }
}
