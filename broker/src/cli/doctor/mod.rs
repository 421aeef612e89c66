//! `ringfence doctor`: what the host offers, what is missing, how to fix it.

mod advice;
mod bucket;
mod cgroups;
mod configuration;
mod cpus;
mod dependencies;
mod devices;
mod drives;
mod host;
mod interrupts;
mod mounts;
mod process;
mod queues;
mod resources;
mod tcp;
#[cfg(test)]
mod tests;
mod tuning;
mod user;

use std::path::{Path, PathBuf};

use clap::Args;
use ringfence_core::settings::{Config, Exposure, MetadataChoice};
use ringfence_engine::io::probe::{self, Finding, Needs, Verdict};
use ringfence_engine::io::uring::Driver;
use serde_json::{Value, json};

use super::output::{self, CliError, line};
use configuration::{checked, existing};
use host::Host;
use process::Process;
use ringfence_server::datadir::drives::find_home;
use ringfence_server::datadir::{self, layout};
use ringfence_server::protection::ProtectionGate;
use ringfence_server::runtime::{check_sizes, examine_host, needed_descriptors};
use ringfence_server::sizing::default_shards;
use ringfence_server::tls::Certificates;
use tuning::{Chosen, Directory};

/// Files and connections that a broker of ordinary size has open.
const DESCRIPTORS: u64 = 65_536;

/// Check kernel, limits, file system, device and tuning of this host
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence doctor --data-dir /var/lib/ringfence
  ringfence doctor --data-dir /var/lib/ringfence --pid 4242
  ringfence doctor --config /etc/ringfence/ringfence.toml --json

No setting is changed: each tuning warning prints the command that fixes it.
Exit status 1 means that a broker cannot run like this; warnings leave it at 0.")]
pub(super) struct Doctor {
    /// The data directory to check, or several, separated by commas; they must exist [default: log.dirs, or else the current directory]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Also check a directory that the journal is to move to; it must exist
    #[arg(long, value_name = "DIR")]
    journal_dir: Option<PathBuf>,
    /// Check the settings, directories, listeners, certificates, etcd, bucket and token keys of the broker with this configuration file
    #[arg(long, value_name = "FILE", env = "RINGFENCE_CONFIG")]
    config: Option<PathBuf>,
    /// Check the limits, cgroups, user and mounts of this running broker instead of this command's own
    #[arg(long, value_name = "PID")]
    pid: Option<u32>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Doctor {
    /// Those of `--data-dir`.
    fn data_dirs(&self) -> Vec<PathBuf> {
        let list = self.data_dir.as_deref().filter(|dir| !dir.is_dir());
        match list.and_then(Path::to_str) {
            Some(list) => list.split(',').map(|dir| dir.trim().into()).collect(),
            None => Vec::from_iter(self.data_dir.clone()),
        }
    }

    pub(super) fn run(&self) -> Result<(), CliError> {
        let dirs = self.data_dirs();
        for dir in &dirs {
            if !datadir::is_dir(dir).map_err(|error| CliError::failed(error.to_string()))? {
                return Err(CliError::failed(format!(
                    "{} is not a directory; create it, or name another with --data-dir",
                    dir.display()
                )));
            }
        }
        let host = Host::new(Path::new("/"), self.pid);
        let process = Process::find(&host, self.pid, self.config.as_deref()).ok_or_else(|| {
            CliError::failed(format!(
                "process {} does not exist or is hidden from this user; `pidof ringfence` lists running brokers",
                self.pid.unwrap_or_default()
            ))
        })?;
        let mut findings = vec![process.describe()];
        let config = checked(&mut findings, || configuration::read(self));
        findings.extend(self.examine_machine(&host, &process, config.as_ref(), dirs));
        if let Some(config) = &config {
            let certificates = Certificates::load(config);
            findings.extend(dependencies::examine(
                config,
                self.config.as_deref(),
                certificates.as_ref().ok(),
            ));
            match certificates {
                Ok(certificates) => findings.extend(self.examine_security(config, &certificates)),
                Err(error) => findings.push(Finding::fail("configuration", error, "")),
            }
        }
        if self.json {
            output::json(&findings.iter().map(object).collect::<Vec<_>>())?;
        } else {
            findings.iter().try_for_each(print)?;
        }
        match probe::worst(&findings) {
            Verdict::Ok | Verdict::Warn => Ok(()),
            Verdict::Fail => Err(CliError::failed(
                "a broker cannot run on this host as it is; the failed checks above say what to change",
            )),
        }
    }

    /// `config` is `None` if the settings are invalid. Then only `named` directories are known.
    fn examine_machine(
        &self,
        host: &Host,
        process: &Process,
        config: Option<&Config>,
        named: Vec<PathBuf>,
    ) -> Vec<Finding> {
        let (settings, mut findings) = (config.cloned().unwrap_or_default(), Vec::new());
        let dirs = if named.is_empty() { settings.data_dirs } else { named };
        let mut locate = |key, dir: &PathBuf| checked(&mut findings, || existing(key, dir));
        let probed: Vec<_> = dirs.iter().filter_map(|dir| locate("log.dirs", dir)).collect();
        let journal =
            (self.journal_dir.clone()).or_else(|| locate("log.journal.dir", settings.journal_dir.as_ref()?));
        let metadata = settings
            .metadata_dir
            .as_ref()
            .and_then(|dir| locate("metadata.log.dir", dir));
        let Some((first, others)) = probed.split_first() else {
            return findings;
        };
        let machine = process.machine();
        // Without a file, the broker's cores and sizes are in flags that are unknown here.
        let complete = config.filter(|_| self.config.is_some() && probed.len() == dirs.len());
        let count = complete.and_then(|it| checked(&mut findings, || check_sizes(it, machine, &probed)));
        let shards = count.map(|it| it.shards);
        let needs = Needs {
            descriptors: config.map_or(DESCRIPTORS, descriptors),
        };
        let mut chosen = config
            .map(|it| Chosen::of(it, self.config.as_deref(), shards))
            .unwrap_or_default();
        chosen.memory = complete.and_then(|it| resources::memory_for_setting(it, machine, &probed));
        let shards = shards.unwrap_or(default_shards(machine));
        findings.extend(examine_host(first, needs, shards, settings.io_driver));
        process.apply_limits(&mut findings, needs, shards);
        let written = probed.iter().chain(&journal).chain(&metadata);
        // systemd creates its state directory, and any other missing one has a finding already.
        let named = |dir: &&PathBuf| dirs.contains(dir) || !probed.contains(dir);
        findings.extend(written.filter(named).flat_map(|dir| process.examine(dir)));
        findings.extend(journal_writes(
            journal.as_ref().unwrap_or(first),
            settings.io_driver,
        ));
        findings.push(resources::examine(machine, count, settings.memory_bytes));
        findings.push(write_budget(settings.journal_writes_per_second));
        findings.extend(
            others
                .iter()
                .chain(&journal)
                .chain(&metadata)
                .flat_map(|dir| layout::examine(dir)),
        );
        findings.extend(journal.as_deref().and_then(free_space));
        findings.extend(
            dirs.iter()
                .filter(|dir| dir.is_dir())
                .flat_map(|dir| examine_layout(dir)),
        );
        findings.extend(examine_drives(config, &dirs, settings.metadata_dir.as_deref()));
        let own = config.filter(|_| process.is_own());
        findings.extend(own.and_then(|it| drives::examine_state_directory(it, &dirs)));
        let tuned = probed.iter().flat_map(|dir| file_systems(dir)).chain(journal);
        let tuned: Vec<_> = tuned.filter_map(|dir| Directory::at(&dir)).collect();
        findings.extend(tuning::examine(host, &tuned, &chosen));
        findings
    }

    fn examine_security(&self, config: &Config, certificates: &Certificates) -> Vec<Finding> {
        let (verdict, found, fix) = match config.plaintext_warning() {
            _ if certificates.has_expired() => (
                Verdict::Fail,
                "a certificate has expired".to_owned(),
                "replace it",
            ),
            Some(warning) => (
                Verdict::Warn,
                warning,
                "use SSL or SASL_SSL in listener.security.protocol.map",
            ),
            None => (
                Verdict::Ok,
                "no plaintext listener is open to other hosts".to_owned(),
                "",
            ),
        };
        let summary = (verdict != Verdict::Ok || self.config.is_some())
            .then(|| Finding::new("security", verdict, found, fix));
        let exposures = config
            .exposures()
            .into_iter()
            .map(|Exposure { found, fix }| Finding::warn("exposure", found, fix));
        // Without a file, the security settings may be in flags that are unknown here.
        let home = self.config.as_ref().and_then(|_| find_home(config));
        let refusal = home.and_then(|home| ProtectionGate::open(&home, config).err());
        let refusal = refusal.map(|it| Finding::fail("security", it, ""));
        refusal.or(summary).into_iter().chain(exposures).collect()
    }
}

/// With its own `max.connections`, a broker needs only what its start asks for.
fn descriptors(config: &Config) -> u64 {
    if config.given.contains_key("max.connections") {
        needed_descriptors(config)
    } else {
        DESCRIPTORS.max(needed_descriptors(config))
    }
}

fn examine_drives(config: Option<&Config>, dirs: &[PathBuf], metadata_dir: Option<&Path>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if dirs.len() > 1 {
        let is_member = config.is_some_and(|it| matches!(it.metadata, MetadataChoice::Etcd(_)));
        findings.extend(drives::examine(dirs, metadata_dir, is_member));
    } else if let Some(config) = config {
        findings.extend(drives::examine_single(config, &dirs[0]));
    }
    findings.extend(
        config
            .into_iter()
            .flat_map(|config| drives::examine_durability(config, dirs)),
    );
    findings
}

/// The data directory and its parts on other file systems. A broken layout has its own finding.
fn file_systems(data: &Path) -> Vec<PathBuf> {
    let others = layout::other_file_systems(data, layout::inspect(data).unwrap_or_default());
    [data.to_owned()].into_iter().chain(others).collect()
}

/// The links and mounts in the data directory, and each further file system.
fn examine_layout(data: &Path) -> Vec<Finding> {
    let external = match layout::inspect(data) {
        Ok(external) => external,
        Err(error) => return vec![Finding::fail("layout", error, "")],
    };
    let found = format!("{} linked or mounted directories", external.len());
    let others = layout::other_file_systems(data, external);
    let mut findings = vec![Finding::ok("layout", found)];
    findings.extend(free_space(data));
    for dir in &others {
        findings.extend(layout::examine(dir));
        findings.extend(free_space(dir));
    }
    findings
}

/// XFS cannot update a file's time without blocking, so io_uring hands the write to a worker thread.
fn journal_writes(dir: &Path, driver: Driver) -> Option<Finding> {
    let found = "on XFS, most go through an io_uring worker thread, which adds a wake-up; for the lowest latency, put the \
                 journal on ext4";
    let is_xfs = probe::file_system_name(dir).is_ok_and(|name| name == "xfs");
    (is_xfs && !matches!(driver, Driver::Portable)).then(|| Finding::ok("journal writes", found))
}

fn write_budget(per_second: u64) -> Finding {
    let terabytes = (per_second * 4096 * 86_400) as f64 / 1e12;
    let found = format!(
        "up to {per_second} small journal writes per second and drive, whose padding adds up to {terabytes:.1} TB a day; on a cloud volume, set \
         log.journal.writes.per.second to half of its IOPS"
    );
    Finding::ok("write budget", found)
}

fn free_space(dir: &Path) -> Option<Finding> {
    let (total, free) = layout::space(dir)?;
    let found = format!("{}: {} of {} MiB", dir.display(), free >> 20, total >> 20);
    Some(Finding::ok("free space", found))
}

fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Ok => "ok",
        Verdict::Warn => "warn",
        Verdict::Fail => "FAIL",
    }
}

fn print(finding: &Finding) -> Result<(), CliError> {
    line(&format!(
        "{:<5} {}: {}",
        word(finding.verdict),
        finding.name,
        finding.found
    ))?;
    if finding.fix.is_empty() {
        return Ok(());
    }
    line(&format!("      -> {}", finding.fix))
}

fn object(finding: &Finding) -> Value {
    json!({
        "check": finding.name,
        "verdict": word(finding.verdict).to_ascii_lowercase(),
        "found": finding.found,
        "fix": if finding.fix.is_empty() { Value::Null } else { json!(finding.fix) },
    })
}
