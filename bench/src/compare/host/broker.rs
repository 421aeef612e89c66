//! Ringfence brokers on some of the host's cores and drives.

use std::ffi::OsStr;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use ringfence_harness::etcd::Etcd;
use ringfence_harness::process::{Broker, PATIENCE, Setup, http_get};
use tempfile::TempDir;

use super::error::HostError;
use super::layout::Layout;
use super::space::Workspace;
use crate::compare::cluster::{wait_for, wait_until_removed};
use crate::compare::tls::Tls;
use crate::compare::{files, usage};
use crate::interrupt;
use crate::kafka_load::admin::{Admin, Topic};
use crate::subject::Outcome;
use crate::threads::{Pinned, usable_cores};

pub(super) struct LocalCluster {
    pub(super) admin: Admin,
    pub(super) tls_admin: Option<Admin>,
    brokers: Vec<LocalBroker>,
    /// The cores that a broker's process inherits.
    usable: Vec<usize>,
    _etcd: Option<Etcd>,
}

impl LocalCluster {
    pub(super) fn start(
        program: &Path,
        layout: &Layout,
        workspaces: &[Workspace],
        memory_bytes: Option<u64>,
        tls: Tls<'_>,
    ) -> Outcome<LocalCluster> {
        let etcd = match layout.brokers.len() {
            1 => None,
            _ => Some(
                Etcd::start_in(tempfile::tempdir_in(&workspaces[0].dir)?, "host").ok_or(HostError::NoEtcd)?,
            ),
        };
        let mut brokers = Vec::new();
        for (node, cores) in (1..).zip(&layout.brokers) {
            let configure = |mut setup: Setup| {
                if let Some(bytes) = memory_bytes {
                    setup = setup.config("log.memory.bytes", &bytes.to_string());
                }
                if let Some(etcd) = &etcd {
                    setup = setup
                        .config("node.id", &node.to_string())
                        .text("metadata.store", format!("etcd://{}", etcd.address))
                        // A saturated host must neither move leaders nor leave two replicas to be measured.
                        .config("broker.session.timeout.ms", "60000")
                        .config("slow.broker.eviction.enable", "false");
                }
                tls.configure_ringfence(setup)
            };
            brokers.push(LocalBroker::spawn(
                program,
                cores,
                &workspaces[..layout.drives],
                configure,
            )?);
        }
        brokers.iter().try_for_each(LocalBroker::wait_ready)?;
        let first = &brokers[0].process.setup;
        let (admin, tls_admin) = (Admin::plaintext(first.kafka), tls.second_admin(first));
        wait_for("all brokers to register", || {
            Ok(admin.metadata(&[])?.brokers.len() == brokers.len())
        })?;
        Ok(LocalCluster {
            admin,
            tls_admin,
            brokers,
            usable: usable_cores()?,
            _etcd: etcd,
        })
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.brokers.iter().map(|broker| broker.process.pid()).collect()
    }

    pub(super) fn last_output(&self) -> String {
        self.brokers
            .iter()
            .map(LocalBroker::last_output)
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Restarts one broker after the other, which empties their caches.
    pub(super) fn restart(&mut self) -> Outcome<()> {
        let _unpinned = Pinned::to(&self.usable)?;
        for broker in &mut self.brokers {
            broker.process.stop();
            broker.process = broker.process.setup.spawn().map_err(HostError::Spawn)?;
            broker.wait_ready()?;
        }
        Ok(())
    }

    /// Frees the topic's space, and finishes the work that would slow the next run.
    pub(super) fn remove(&self, topic: &Topic) -> io::Result<()> {
        self.admin.delete(&topic.name)?;
        for dir in self.brokers.iter().flat_map(|broker| &broker.dirs) {
            wait_until_removed(dir.path(), topic)?;
            files::sync(dir.path())?;
        }
        usage::wait_until_idle(&self.pids())
    }
}

struct LocalBroker {
    process: Broker,
    /// Last, so that they outlive the process.
    dirs: Vec<TempDir>,
}

impl LocalBroker {
    fn spawn(
        program: &Path,
        cores: &[usize],
        workspaces: &[Workspace],
        configure: impl FnOnce(Setup) -> Setup,
    ) -> Outcome<LocalBroker> {
        let dirs = workspaces
            .iter()
            .map(|workspace| tempfile::tempdir_in(&workspace.dir));
        let dirs = dirs.collect::<io::Result<Vec<_>>>()?;
        let data: Vec<_> = dirs
            .iter()
            .map(|dir| dir.path().join("data").into_os_string())
            .collect();
        data.iter().try_for_each(fs::create_dir)?;
        // A lone number would be a count.
        let cores: Vec<_> = cores.iter().map(|core| format!("{core}-{core}")).collect();
        let mut setup = Setup::of(program.to_owned(), dirs[0].path())
            // RINGFENCE_* variables could name the journal or the etcd of the host's real broker.
            .wrapper(&["env", "-i"])
            .cores(&cores.join(","))
            .config("file.delete.delay.ms", "100");
        setup.data = data.join(OsStr::new(",")).into();
        Ok(LocalBroker {
            process: configure(setup).spawn().map_err(HostError::Spawn)?,
            dirs,
        })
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
    fn last_output(&self) -> String {
        let output = self.process.output();
        let lines: Vec<_> = output.lines().collect();
        lines[lines.len().saturating_sub(3)..].join("\n")
    }
}
