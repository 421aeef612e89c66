//! `serve`: starts the threads of a node and supervises them until shutdown.
//!
//! Startup order: lock, host checks, layout, sizes, identity, metadata, boot counter, journal term. Then each shard
//! recovers on its own pinned thread and loads its topics. Shards listen only once every new leader epoch is durable. A
//! failure before that aborts startup with a message. A later failure of a shard ends the whole process with a distinct
//! exit status, so a broker is never half alive.

mod activity;
mod cores;
mod cpu_wait;
mod disk_scenarios;
mod driver;
mod leader_scenarios;
pub(super) mod mailbox;
mod net_scenarios;
mod placement;
mod ports;
mod self_restart;
mod startup;
mod storage;
mod user_rules;
mod watchdog;

use std::any::Any;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::{io, thread};

use ringfence_core::faults::plan::{self, Plan};
use ringfence_core::metadata::MetadataError;
use ringfence_core::metadata::validation::TopicLimits;
use ringfence_core::settings::{Config, durability};
use ringfence_engine::config::StoreConfig;
use ringfence_engine::error::Fatal;
use ringfence_engine::io::probe::{self, Finding, Needs, Verdict};
use ringfence_engine::io::uring::{Driver, RingError};
use ringfence_engine::recovery::{RecoverError, RecoveryReport};
use ringfence_engine::types::ShardId;
use thiserror::Error;
use tokio::sync::oneshot;

use super::control::faults::numbered;
use super::control::random_id;
use super::datadir::drives::has_run;
use super::datadir::layout::Journals;
use super::datadir::{DataDir, DataDirError};
use super::protection::Unprotected;
use super::scenarios::Restart;
use super::sizing::journal::{self, JOURNAL_STEP, JournalLayout, largest_batch};
use super::sizing::{JournalDisk, Machine, ShardCount, Sizes, journal_for};
use crate::control::settings::Host;
use cores::CorePlan;
use ports::Ports;
use self_restart::SelfRestart;
use startup::{ClaimedHost, Launch, OpenNode};
use storage::Storage;

/// Nice value of the control thread: it gets nine times a shard's CPU share when they compete for a core.
const CONTROL_NICE: i32 = -10;

/// With a shorter one, `Mark` frames double the writes of a lightly loaded journal.
const MARK_DELAY_NS: u64 = 100_000_000;

/// File descriptors needed besides connections: segments, indexes, journals, rings.
const OTHER_DESCRIPTORS: u64 = 4096;

/// Why the node failed to start or stopped.
#[derive(Debug, Error)]
pub enum ServeError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error("this host cannot run ringfence:{}", list(.0))]
    Host(Vec<Finding>),
    #[error(transparent)]
    Unprotected(#[from] Unprotected),
    #[error("cores: {0}")]
    Cores(String),
    #[error("cannot listen on {address}: {source}; is another process using the address?")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("shard {shard} cannot start: {source}")]
    Ring { shard: ShardId, source: RingError },
    #[error("shard {shard} cannot recover: {source}")]
    Recover { shard: ShardId, source: RecoverError },
    #[error("cannot read the cluster id from etcd: {0}; start it, or check --metadata")]
    NoCluster(MetadataError),
    #[error("{0}")]
    Cluster(String),
    #[error("the cluster rejected this broker: {0}")]
    Expelled(String),
    #[error(
        "{path} holds topics of a single node, which cannot join a cluster: name another --data-dir, omit --metadata, or \
         move them into a new cluster with --recover-metadata and an empty etcd"
    )]
    OwnTopics { path: PathBuf },
    #[error("{what}: {source}")]
    Io { what: &'static str, source: io::Error },
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

impl ServeError {
    /// Exit status of the process: 1 for a refused start, 70 and above for a fatal error or a rejection by the cluster.
    #[must_use]
    pub fn exit_status(&self) -> u8 {
        match self {
            ServeError::Fatal(Fatal::Ring(_)) => 70,
            ServeError::Fatal(Fatal::Panic(_)) => 71,
            ServeError::Fatal(Fatal::Identity(_))
            | ServeError::Recover {
                source: RecoverError::Damaged { .. },
                ..
            } => 72,
            ServeError::Expelled(_) => 73,
            _ => 1,
        }
    }
}

fn list(findings: &[Finding]) -> String {
    findings
        .iter()
        .map(|finding| format!("\n  {}: {}; {}", finding.name, finding.found, finding.fix))
        .collect()
}

/// A thread's report to the main thread.
enum ThreadEvent {
    /// With whether a log has changed since a clean shutdown.
    Recovered(ShardId, RecoveryReport, bool),
    Ended(String, Result<(), ServeError>),
    Restart(Restart),
}

/// Runs a node until SIGTERM or SIGINT. `faults` enables fault injection: the node damages its own data according to
/// the plan, from shard recovery on, and accepts changes to the plan at run time.
///
/// # Errors
/// When startup fails or a fatal error occurs; see [`ServeError::exit_status`].
pub fn serve(config: &Config, faults: Option<Plan>) -> Result<(), ServeError> {
    serve_with(
        config,
        Options {
            faults,
            ..Options::default()
        },
    )
}

/// How a node is run, besides its settings.
#[derive(Default)]
pub struct Options {
    pub faults: Option<Plan>,
    /// Whether to recover the cluster's metadata first.
    pub recovers: bool,
    /// The directories that take the place of lost drives.
    pub replacements: Vec<PathBuf>,
    pub host: Option<Box<dyn Host>>,
    /// It belongs to `ringfence dev`: the host is neither checked nor claimed.
    pub is_disposable: bool,
}

pub fn serve_with(config: &Config, mut options: Options) -> Result<(), ServeError> {
    // Records that were stored under such a file must stay accessible.
    if let Some(why) = durability::refusal(config).filter(|_| !options.is_disposable && !has_run(config)) {
        return Err(ServeError::Cluster(why));
    }
    let mut restart = SelfRestart::new(options.faults.is_some() && options.host.is_some());
    options.faults = options.faults.map(|plan| restart.plan(plan));
    restart.let_cluster_fail_over(config);
    let host = ClaimedHost::claim(config, &options)?;
    let admin = restart.admin_listener(config.admin)?;
    let mut binder = restart.binder();
    let ports = Ports::claim(&host.config, host.owners, &mut binder)?;
    let mut node = OpenNode::open(&host, options.recovers, &admin, &restart, &mut binder)?;
    let journals = node.open_journals(&host)?;
    if let Some(plan) = options.faults.as_ref().filter(|_| !options.is_disposable) {
        announce_faults(plan);
    }
    let (to_main, events) = channel();
    let (recovered, await_recovery) = oneshot::channel();
    let launch = Launch {
        scenarios: (options.faults.is_some())
            .then(|| restart.scenario_setup(&to_main, options.is_disposable, host.drives)),
        host: &host,
        journals,
        ports,
        admin,
        options,
        to_main,
        recovered: await_recovery,
    };
    let watchdog = launch.spawn_threads(node)?;
    let next = supervise(&events, host.shards, recovered, &host.storage, watchdog)?;
    next.map_or(Ok(()), |next| Err(restart.exec(next, &binder)))
}

/// Waits for all threads to exit, or for a restart. The first failure stops the node.
fn supervise(
    events: &Receiver<ThreadEvent>,
    shards: u16,
    recovered: oneshot::Sender<bool>,
    storage: &Storage,
    mut watchdog: watchdog::Watchdog,
) -> Result<Option<Restart>, ServeError> {
    let (mut left, mut any_changed) = (shards, false);
    let mut recovered = Some(recovered);
    loop {
        let item = match events.recv_timeout(watchdog::INTERVAL) {
            Ok(item) => item,
            Err(RecvTimeoutError::Timeout) => {
                watchdog.check();
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(None),
        };
        match item {
            ThreadEvent::Recovered(shard, report, logs_changed) => {
                any_changed |= logs_changed;
                tracing::info!(shard = shard.0, ?report, "shard recovered");
                left -= 1;
                if left == 0
                    && let Some(sender) = recovered.take()
                {
                    // Before the node serves, so that no client's records take the space.
                    storage.prepare_next_start();
                    // The send fails only if the control thread failed, which that thread reports itself.
                    let _ = sender.send(any_changed);
                }
            }
            ThreadEvent::Ended(name, result) => {
                tracing::info!(thread = %name, ok = result.is_ok(), "thread ended");
                result?;
            }
            ThreadEvent::Restart(restart) => return Ok(Some(restart)),
        }
    }
}

fn choose_sizes(
    config: &Config,
    machine: Machine,
    shards: u16,
    disk: &JournalDisk,
) -> Result<Sizes, ServeError> {
    let sizes = Sizes::choose(config, machine, shards, disk).map_err(|error| ServeError::Io {
        what: "no space for the journals",
        source: io::Error::new(io::ErrorKind::StorageFull, error),
    })?;
    tracing::info!(
        shards,
        journal_bytes = sizes.journal,
        memory_bytes = sizes.memory,
        ?machine,
        "sizes per shard"
    );
    Ok(sizes)
}

/// The portable driver must not touch io_uring, because a seccomp filter may end the process for that.
pub fn examine_host(dir: &std::path::Path, needs: Needs, shards: u16, driver: Driver) -> Vec<Finding> {
    let mut findings = match driver {
        Driver::Portable => probe::examine_storage(dir),
        _ => probe::examine_for_shards(dir, needs, shards),
    };
    findings.extend(probe::refused_calls());
    for finding in findings
        .iter_mut()
        .filter(|it| it.name == "io_uring" && it.verdict == Verdict::Fail)
    {
        finding.fix += ", or serve with --io-driver portable, which is slower";
    }
    findings
}

pub fn needed_descriptors(config: &Config) -> u64 {
    config.limits.max_connections as u64 + OTHER_DESCRIPTORS
}

fn check_host(data: &DataDir, config: &Config, shards: u16) -> Result<(), ServeError> {
    let needs = Needs {
        descriptors: needed_descriptors(config),
    };
    check_findings(examine_host(data.path(), needs, shards, config.io_driver))
}

fn check_findings(findings: Vec<Finding>) -> Result<(), ServeError> {
    for finding in findings.iter().filter(|finding| finding.verdict == Verdict::Warn) {
        tracing::warn!(what = finding.name, found = %finding.found, fix = %finding.fix, "host");
    }
    let fatal: Vec<Finding> = findings
        .into_iter()
        .filter(|finding| finding.verdict == Verdict::Fail)
        .collect();
    if fatal.is_empty() { Ok(()) } else { Err(ServeError::Host(fatal)) }
}

/// Makes a start's choice of shards and sizes for these existing drives, with its errors and warnings, and changes nothing.
pub fn check_sizes(config: &Config, machine: Machine, dirs: &[PathBuf]) -> Result<ShardCount, ServeError> {
    let plan = CorePlan::of(config, machine, dirs.len() as u16)?;
    let mut owners = plan.shards();
    let disks = dirs
        .iter()
        .map(|dir| JournalDisk::of(dir, &Journals::find(dir).unwrap_or_default()));
    if let Some(mut disk) = JournalDisk::deciding(disks, dirs.len() as u16) {
        if let Some(dir) = config.journal_dir.clone() {
            disk = disk.moved_to(dir, &dirs[0]);
        }
        owners = plan.owners_on(config, machine, &disk);
        let bytes = choose_sizes(config, machine, owners, &disk)?.journal;
        let layout = JournalLayout::of(bytes, config.topic_defaults.max_message_bytes);
        warn_of_small_journals(config, largest_batch(layout.file_bytes));
    }
    Ok(ShardCount {
        shards: plan.shards(),
        owners,
    })
}

/// Not an error, because a broker on a full disk must start.
fn warn_of_small_journals(config: &Config, most: usize) {
    let wanted = config.topic_defaults.max_message_bytes;
    if most < wanted {
        tracing::warn!(
            "message.max.bytes is {wanted}, but the journal is too small for batches above {most} bytes, so those are \
             refused; set log.journal.bytes to at least {}, with that much free space for each shard",
            journal::bytes_for(wanted)
        );
    }
}

/// The largest batch that fits into a new journal.
pub fn max_batch_bytes(config: &Config) -> usize {
    store_config(config, ShardId(0)).max_batch_bytes(JOURNAL_STEP as usize)
}

fn topic_limits(config: &Config) -> TopicLimits {
    TopicLimits {
        partitions: config.max_partitions_per_topic,
        message_bytes: max_batch_bytes(config),
        deletion: config.cluster.deletion,
    }
}

fn random(what: &'static str) -> Result<[u8; 16], ServeError> {
    random_id().map_err(|source| ServeError::Io { what, source })
}

fn store_config(config: &Config, shard: ShardId) -> StoreConfig {
    let mut store = StoreConfig::new(config.node_id.0, shard);
    store.mark_ns = MARK_DELAY_NS;
    store.linger_ns = config.linger_us.saturating_mul(1000);
    store.stall_ns = config.stall_limit_ms.saturating_mul(1_000_000);
    store.delete_delay_ms = config.delete_delay_ms;
    store.producers = config.max_producers;
    store.producer_expiry_ms = config.producer_expiry_ms;
    store.retention_check_ms = config.retention_check_ms;
    store.epoch_entries = config.epoch_entries;
    store.scrub_interval_ms = config.scrub_interval_ms;
    let bytes = config
        .journal_bytes
        .unwrap_or_else(|| journal_for(config.memory_bytes));
    let layout = JournalLayout::of(bytes, config.topic_defaults.max_message_bytes);
    (store.journal_files, store.journal_file_bytes) = (layout.files, layout.file_bytes);
    store.checkpoint_bytes = store.checkpoint_bytes.min(bytes / 4);
    if let Some(bytes) = config.memory_bytes {
        // Code, receive buffers and requests in flight count too.
        let bytes = bytes - (bytes / 4).min(64 << 20);
        store.memory_bytes = bytes;
        store.dirty_bytes = bytes / 8 * 3;
    }
    // Beyond this, the journal absorbs a burst no better than direct writes to segments.
    let burst = (store.dirty_bytes / 4 * 3).min(store.journal_capacity(JOURNAL_STEP as usize) / 2);
    store.burst_bytes = config.burst_bytes.unwrap_or(burst);
    store.extent_bytes = config.extent_bytes;
    store
}

/// Raises the control thread's priority. It has little work, but if shards starve it, this broker's session or its
/// controller's lease expires. Needs CAP_SYS_NICE or a limit that allows it (systemd's `LimitNICE=`).
fn raise_thread_priority() {
    // On Linux "this process" is the calling thread (setpriority(2), differences to POSIX).
    if let Err(error) = rustix::process::setpriority_process(None, CONTROL_NICE) {
        tracing::info!(%error, "cannot raise the control thread's priority, so busy shards may delay heartbeats; grant CAP_SYS_NICE or LimitNICE=-10");
    }
}

fn spawn(
    name: String,
    events: Sender<ThreadEvent>,
    body: impl FnOnce() -> Result<(), ServeError> + Send + 'static,
) -> Result<(), ServeError> {
    let thread = move || {
        let name = thread::current().name().unwrap_or_default().to_owned();
        let result = catch_unwind(AssertUnwindSafe(body))
            .unwrap_or_else(|panic| Err(Fatal::Panic(format!("{name}: {}", panic_text(&*panic))).into()));
        // The receiver is gone only when the process is already exiting.
        let _ = events.send(ThreadEvent::Ended(name, result));
    };
    thread::Builder::new()
        .name(name)
        .spawn(thread)
        .map(drop)
        .map_err(|source| ServeError::Io {
            what: "starting a thread",
            source,
        })
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

fn announce_faults(plan: &Plan) {
    let (seed, rules) = (plan.seed, plan.faults.len());
    tracing::warn!(
        seed,
        rules,
        "fault injection is on: this broker damages its own data as its fault plan says"
    );
    for (number, planned) in numbered(&plan.faults).iter() {
        tracing::warn!(rule = number, fault = %plan::sentence(&planned.rule), "fault rule loaded at startup");
    }
}
