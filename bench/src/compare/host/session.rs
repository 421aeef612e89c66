//! Checks all that can be checked first, then measures one system after the other.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringfence_harness::certificates::Authority;
use ringfence_harness::etcd::Etcd;
use rustix::process::{Resource, getrlimit, setrlimit};

use super::broker::LocalCluster;
use super::error::HostError;
use super::hardware::{self, Drive, Hardware};
use super::layout::Layout;
use super::progress::{Progress, default_seconds};
use super::remote::Remote;
use super::report::{Column, Kind, Report};
use super::space::{Workspace, run_limit};
use super::trial::Trial;
use super::{HostArgs, devices};
use crate::compare::results::Run;
use crate::compare::tls::Tls;
use crate::compare::workload::Workload;
use crate::interrupt;
use crate::load::pairs;
use crate::subject::{Outcome, program};
use crate::threads::{Pinned, usable_cores};

/// The unscaled workloads have enough connections and partitions for this many shards.
const CORES_PER_SCALE: usize = 4;

/// What is measured with `--data-dir`.
struct Local {
    program: PathBuf,
    workspaces: Vec<Workspace>,
    layouts: Vec<Layout>,
    /// Per run and drive, before replication.
    max_bytes: u64,
}

impl Local {
    fn prepare(args: &HostArgs, layouts: Vec<Layout>) -> Outcome<Local> {
        let program = args.ringfence.clone().map_or_else(program, Ok)?;
        if args.brokers > 1 && !Etcd::is_installed() {
            return Err(HostError::NoEtcd.into());
        }
        let workspaces = Workspace::create_all(&args.data_dir)?;
        Ok(Local {
            program: program
                .canonicalize()
                .map_err(|error| HostError::Program(program, error))?,
            max_bytes: run_limit(args, &workspaces, &layouts)? / u64::from(args.brokers),
            workspaces,
            layouts,
        })
    }
}

pub(super) struct Session<'a> {
    args: &'a HostArgs,
    local: Option<Local>,
    remotes: Vec<Remote>,
    topic_configs: Vec<(&'a str, &'a str)>,
    workloads: Vec<Workload>,
    cores: usize,
    length: Duration,
    progress: Progress,
    report: Report,
}

impl<'a> Session<'a> {
    pub(super) fn prepare(args: &'a HostArgs) -> Outcome<Session<'a>> {
        let (cores, drives) = (usable_cores()?, args.data_dir.len());
        let layouts = Layout::all(&args.cores, &cores, drives.max(1), args.brokers.into())?;
        let largest = layouts.last().map_or(1, Layout::cores);
        let scale = args.scale.unwrap_or(largest.div_ceil(CORES_PER_SCALE) as u16);
        let local = (drives > 0).then(|| Local::prepare(args, layouts)).transpose()?;
        let workloads = Workload::select(&args.only, 1);
        let brokers = local
            .as_ref()
            .map_or(0, |it| it.layouts.len() * (1 + usize::from(args.tls)));
        let others = args.cluster.len() + usize::from(local.is_some());
        let runs =
            brokers * workloads.len() + others * workloads.iter().filter(|it| it.readers().is_none()).count();
        let length = Duration::from_secs_f64(args.seconds.unwrap_or_else(|| default_seconds(drives + runs)));
        Ok(Session {
            args,
            topic_configs: pairs(&args.topic_config)?,
            remotes: Remote::connect_all(args)?,
            report: describe(local.as_ref(), cores.len(), scale)?,
            progress: Progress::new(drives + runs * usize::from(args.rounds), length),
            cores: cores.len(),
            local,
            workloads,
            length,
        })
    }

    pub(super) fn run(mut self, out: &Path) -> Report {
        raise_file_limit();
        if let Err(error) = self.measure_local(out).and_then(|()| self.measure_remotes(out)) {
            self.report.failures.push(format!("Stopped early: {error}"));
        }
        self.report
    }

    fn measure_local(&mut self, out: &Path) -> Outcome<()> {
        let Some(local) = self.local.take() else {
            return Ok(());
        };
        for (index, workspace) in local.workspaces.iter().enumerate() {
            let title = format!("Device of {}", workspace.parent.display());
            self.attempt(&title, out, |session| {
                session.progress.begin(&title);
                session.report.hosts[0].drives[index].results =
                    devices::measure(workspace.dir.path(), session.length)?;
                Ok(())
            })?;
        }
        self.measure_floor(&local, out)?;
        local
            .layouts
            .iter()
            .try_for_each(|layout| self.measure_broker(&local, layout, out))
    }

    fn measure_floor(&mut self, local: &Local, out: &Path) -> Outcome<()> {
        let Workspace { parent, dir, .. } = &local.workspaces[0];
        let kind = Kind::Floor {
            directory: parent.display().to_string(),
        };
        // The server takes one core.
        let (threads, replicas) = (self.cores - 1, self.args.brokers);
        self.attempt(&kind.title(), out, |session| {
            session.measure(kind, threads, local.max_bytes, |trial| {
                trial.on_floor(dir.path(), replicas)
            })
        })
    }

    fn measure_broker(&mut self, local: &Local, layout: &Layout, out: &Path) -> Outcome<()> {
        let memory_bytes = self
            .args
            .memory_bytes
            .or_else(|| layout.shared_memory_bytes(self.report.hosts[0].memory_bytes?));
        let version = hardware::version(&local.program)?;
        let kind = |tls| Kind::Ringfence {
            version: version.clone(),
            brokers: layout.brokers.len(),
            tls,
            cores: layout.cores(),
            drives: layout.drives,
            shares_cores: layout.shares_cores(),
            memory_bytes,
        };
        let ca = self.args.tls.then(|| Authority::new("bench"));
        let (title, tls) = (
            kind(false).title(),
            ca.as_ref().map_or(Tls::Off, Tls::SecondListener),
        );
        self.attempt(&title, out, |session| {
            eprintln!("starting {title}");
            let mut cluster =
                LocalCluster::start(&local.program, layout, &local.workspaces, memory_bytes, tls)?;
            let _pinned = Pinned::to(&layout.generator)?;
            let max_bytes = local.max_bytes * layout.drives as u64;
            let (admin, tls_admin) = (cluster.admin.clone(), cluster.tls_admin.clone());
            let mut measure = |admin, tls| {
                session.measure(kind(tls), layout.generator.len(), max_bytes, |trial| {
                    trial.on_local(&mut cluster, admin)
                })
            };
            measure(&admin, false)?;
            tls_admin.as_ref().map_or(Ok(()), |admin| measure(admin, true))
        })
    }

    fn measure_remotes(&mut self, out: &Path) -> Outcome<()> {
        let (replicas, configs) = (self.args.replicas, self.topic_configs.clone());
        for Remote {
            admin,
            kind,
            max_bytes,
        } in std::mem::take(&mut self.remotes)
        {
            self.attempt(&kind.title(), out, |session| {
                session.measure(kind, session.cores, max_bytes, |trial| {
                    trial.on_cluster(&admin, replicas, &configs)
                })
            })?;
        }
        Ok(())
    }

    /// Saves the results so far, and records a failure of `work`. Its own errors end the session.
    fn attempt(
        &mut self,
        title: &str,
        out: &Path,
        work: impl FnOnce(&mut Self) -> Outcome<()>,
    ) -> Outcome<()> {
        self.report.write(out)?;
        let result = work(self);
        interrupt::check()?;
        if let Err(error) = result {
            eprintln!("  failed: {error}");
            self.report.failures.push(format!("{title}: {error}"));
        }
        Ok(())
    }

    /// Stops at the first failure, which may have left a topic that takes the space of the next run.
    fn measure(
        &mut self,
        kind: Kind,
        threads: usize,
        max_bytes: u64,
        mut run: impl FnMut(&Trial) -> Outcome<Run>,
    ) -> Outcome<()> {
        let (length, scale) = (self.length, self.report.scale);
        let mut column = Column {
            title: kind.title(),
            kind,
            seconds: length.as_secs_f64(),
            runs: BTreeMap::new(),
        };
        let mut order = self.workloads.repeat(self.args.rounds.into());
        // Only a restart makes sure that a backlog is read from the drive.
        order.retain(|it| it.readers().is_none() || matches!(column.kind, Kind::Ringfence { .. }));
        let result = order.into_iter().try_for_each(|workload| {
            self.progress
                .begin(&format!("{}: {}", column.title, workload.title()));
            let trial = Trial {
                workload,
                length,
                scale,
                threads,
                max_bytes,
            };
            let run = run(&trial).map_err(|error| format!("{}: {error}", workload.title()))?;
            eprintln!("  {}", run.load);
            column.runs.entry(workload).or_default().push(run);
            Ok(())
        });
        self.report.systems.push(column);
        result
    }
}

/// A report without measurements.
fn describe(local: Option<&Local>, cores: usize, scale: u16) -> Result<Report, HostError> {
    let (mut drives, mut warnings) = (Vec::new(), Vec::new());
    if cfg!(debug_assertions) {
        warnings.push("This is a development build, which is much slower than a release.".to_owned());
    }
    if let Some(local) = local {
        for workspace in &local.workspaces {
            let drive = Drive::examine(workspace, &local.program)?;
            if workspace.sharers(&local.workspaces) > 1 {
                warnings.push(format!(
                    "{} shares a file system with another directory; is its drive mounted?",
                    drive.directory
                ));
            }
            drives.push(drive);
        }
    }
    warnings
        .iter()
        .for_each(|warning| eprintln!("warning: {warning}"));
    Ok(Report {
        scale,
        hosts: vec![Hardware::new(cores, drives)],
        warnings,
        ..Report::default()
    })
}

/// A shell's usual 1,024 files are too few for the connections of a large host.
fn raise_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // If it is refused, a connection fails with a clear error.
    let _ = setrlimit(Resource::Nofile, limit);
}
