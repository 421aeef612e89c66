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
mod storage;
mod user_rules;
mod watchdog;

use std::any::Any;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU16;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::{io, thread};

use ringfence_core::budget::Budgets;
use ringfence_core::clock::NodeClock;
use ringfence_core::controller;
use ringfence_core::fault::{self, Plan};
use ringfence_core::metadata::MetadataError;
use ringfence_core::metadata::boot::{Boot, Start, boot, cluster_id};
use ringfence_core::metadata::catalog::Catalog;
use ringfence_core::metadata::directory::Directory;
use ringfence_core::metadata::topic_memory::TopicBudget;
use ringfence_core::metadata::validation::TopicLimits;
use ringfence_core::metadata_cache::NodeInfo;
use ringfence_core::settings::live::{LiveSettings, StoredSettings};
use ringfence_core::settings::tier::CopyTag;
use ringfence_core::settings::{Config, MetadataChoice, durability};
use ringfence_core::shard::NodeResources;
use ringfence_core::stats::ShardStats;
use ringfence_core::tier::claim::{Claimant, Etcd, Site};
use ringfence_engine::config::StoreConfig;
use ringfence_engine::error::Fatal;
use ringfence_engine::formats::meta::NodeMeta;
use ringfence_engine::io::buf::limit_memory;
use ringfence_engine::io::mailbox::mesh;
use ringfence_engine::io::probe::{self, Finding, Needs, Verdict, raise_descriptor_limit};
use ringfence_engine::io::uring::{Driver, RingConfig, RingError, now};
use ringfence_engine::recovery::{RecoverError, RecoveryReport};
use ringfence_engine::types::ShardId;
use ringfence_protocol::connection::is_loopback;
use ringfence_protocol::native::{ClusterId, DiskId, NodeId};
use thiserror::Error;
use tokio::sync::oneshot;

use super::bucket::Bucket;
use super::control::entry::{OnEmptyEtcd, create_or_join_cluster};
use super::control::faults::numbered;
use super::control::{self, Membership, random_id};
use super::datadir::drives::has_run;
use super::datadir::last_time::LastTimeFile;
use super::datadir::layout::Journals;
use super::datadir::{DataDir, DataDirError};
use super::http::EarlyProbes;
use super::protection::{ProtectionGate, Unprotected};
use super::recovery;
use super::scenarios::Restart;
use super::sizing::journal::{self, JOURNAL_STEP, JournalLayout, largest_batch};
use super::sizing::{
    JournalDisk, Machine, Sizes, buffer_bytes, host_defaults, journal_for, request_limits, state_limits,
};
use super::tls::Gateway;
use crate::server::control::settings::{DefaultsGate, Host, SettingsService};
use crate::server::store::embedded::Embedded;
use cores::CorePlan;
use driver::{ShardSetup, run_shard};
use ports::{Binder, Ports, advertised};
use self_restart::SelfRestart;
use storage::{DriveSetup, Storage};

/// Nice value of the control thread: it gets nine times a shard's CPU share when they compete for a core.
const CONTROL_NICE: i32 = -10;

/// With a shorter one, `Mark` frames double the writes of a lightly loaded journal.
const MARK_DELAY_NS: u64 = 100_000_000;

/// File descriptors needed besides connections: segments, indexes, journals, rings.
const OTHER_DESCRIPTORS: u64 = 4096;

/// Minimum number of file descriptors kept for uses other than segments.
const MIN_OTHER_DESCRIPTORS: u64 = 256;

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
    pub(crate) fn exit_status(&self) -> u8 {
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
pub(crate) struct Options {
    pub(crate) faults: Option<Plan>,
    /// Whether to [recover](recovery) the cluster's metadata first.
    pub(crate) recovers: bool,
    /// The directories that take the place of lost drives.
    pub(crate) replacements: Vec<PathBuf>,
    pub(crate) host: Option<Box<dyn Host>>,
    /// It belongs to `ringfence dev`: the host is neither checked nor claimed.
    pub(crate) is_disposable: bool,
}

pub(crate) fn serve_with(config: &Config, options: Options) -> Result<(), ServeError> {
    let Options {
        faults,
        recovers,
        replacements,
        host,
        is_disposable,
    } = options;
    // Earlier releases ran with such a file, and their records must stay accessible.
    if let Some(why) = durability::refusal(config).filter(|_| !is_disposable && !has_run(config)) {
        return Err(ServeError::Cluster(why));
    }
    let mut restart = SelfRestart::new(faults.is_some() && host.is_some());
    let faults = faults.map(|plan| restart.plan(plan));
    restart.let_cluster_fail_over(config);
    let gateway = open_gateway(config)?;
    Bucket::check_settings(&config.tier).map_err(|error| ServeError::Io {
        what: "tiered storage",
        source: io::Error::other(error),
    })?;
    let descriptors = raise_descriptor_limit().map_err(|source| ServeError::Io {
        what: "raising the limit of open files",
        source,
    })?;
    let mut machine = Machine::detect();
    // Several brokers share a developer's machine with the application under test. `--cores` and `--pretend-cores` still apply.
    if is_disposable {
        machine.cpus = 1;
    }
    let drives = config.data_dirs.len().max(1) as u16;
    let plan = CorePlan::of(config, machine, drives)?;
    let shards = plan.shards();
    // Disposable data may lie on any file system, and needs no tuned host.
    // So may that of a broker within another program.
    let is_guarded = host.is_some() && !is_disposable && !config.is_disposable;
    let storage = Storage::open(config, &replacements, is_guarded, |home| match is_disposable {
        true => Ok(()),
        false => check_host(home, config, shards),
    })?;
    let (data, journal_disk) = (storage.home(), storage.journal_disk()?);
    let protection = ProtectionGate::open(data.path(), config)?;
    let owners = plan.owners_on(config, machine, &journal_disk);
    let cores = plan.assign(owners, storage.nearness());
    gateway.avoid_cores(&cores.concat());
    let sizes = choose_sizes(config, machine, owners, &journal_disk)?;
    let config = &Config {
        memory_bytes: sizes.memory,
        journal_bytes: Some(sizes.journal),
        limits: request_limits(config, machine, shards),
        ..config.clone()
    };
    let store = store_config(config, ShardId(0));
    let buffers = buffer_bytes(&store, owners, shards);
    let budgets = Budgets::new(state_limits(config, machine, shards, buffers));
    tracing::info!(requests_per_shard = config.limits.max_shard_bytes, state = ?budgets.limits(), "memory budgets");
    let admin = restart.admin_listener(config.admin)?;
    let mut binder = restart.binder();
    let ports = Ports::claim(config, owners, &mut binder)?;
    let advertised = ports.record(config.node_id)?;
    let probes = (recovers || !data.has_identity()).then(|| EarlyProbes::start(&admin, config, &gateway));
    let last_time = LastTimeFile::new(data.path());
    let clock = NodeClock::new(
        now(),
        last_time.open(),
        config.metadata != MetadataChoice::Embedded,
    );
    let (mut catalog, boot, disk) = open_metadata(data, config, recovers, restart.power_cuts())?;
    let gate = DefaultsGate::open(data.path(), config)?;
    let config = &gate.config();
    catalog.set_defaults(config.topic_defaults.clone());
    catalog.set_budget(TopicBudget::new(&budgets));
    if let (true, MetadataChoice::Etcd(etcd)) = (recovers, &config.metadata) {
        recovery::prepare(data.path(), etcd, config, &mut catalog, &boot)?;
    }
    drop(probes);
    let mut membership = membership(data, config, &catalog, (disk, &boot), &mut binder)?;
    if let Some(membership) = membership.as_mut().filter(|_| restart.is_down()) {
        membership.port = None;
    }
    let mut ring = RingConfig::new(data.path());
    ring.syncs = catalog.store_mut().syncs();
    // A drive that was offline may have missed a change of size.
    let template = StoreConfig {
        resize_journal: sizes.resize_journal || drives > 1,
        ..store.clone()
    };
    let drive_setups = storage.open_journals(config, &template, owners, &ring)?;
    let max_batch = opened_batch_limit(config, &drive_setups);
    warn_of_small_journals(config, max_batch);
    catalog.set_max_batch_bytes(max_batch);
    if let Some(membership) = &mut membership {
        membership.settings.limits.message_bytes = max_batch;
    }
    let node = NodeInfo {
        space: storage.space(),
        ..node_info(config, ports.native(), ports.first_kafka(), owners, &boot)
    };
    let directory = Directory::note_start(catalog.store_mut(), data.fingerprint())?;
    let claimant = Claimant::new(config.node_id, boot.lives.clone(), directory, site(config, &node));
    let mut endpoints =
        mesh(usize::from(shards) + 1, mailbox::capacity(shards)).map_err(|source| ServeError::Io {
            what: "creating the mailboxes",
            source,
        })?;
    let stats: Vec<Arc<ShardStats>> = cores.iter().map(|_| Arc::default()).collect();
    if let Some(plan) = faults.as_ref().filter(|_| !is_disposable) {
        announce_faults(plan);
    }
    let (to_main, events) = channel();
    let (recovered, await_recovery) = oneshot::channel();
    let last_shutdown = Arc::new(catalog.last_shutdown()?);
    let resources = NodeResources::new(node.clone(), config.limits.clone(), shards, budgets.clone())
        .with_claimant(claimant)
        .with_clock(&clock);
    let control = control::Setup {
        clock,
        last_time,
        catalog,
        budgets: budgets.clone(),
        node: node.clone(),
        epoch: boot.epoch,
        settings: SettingsService::new(
            LiveSettings::new(config.clone(), StoredSettings::default(), max_batch)
                .on_host(host_defaults(config, owners, &store, &budgets)),
            gate,
            host,
        ),
        endpoint: endpoints.pop().expect("the mesh has one corner more than shards"),
        stats: stats.clone(),
        listeners: (0..shards)
            .map(|shard| ports.of_shard(shard, shard < owners))
            .collect(),
        advertised,
        protection,
        gateway: Arc::clone(&gateway),
        admin,
        membership,
        faults: faults.clone(),
        scenarios: faults
            .is_some()
            .then(|| restart.scenario_setup(&to_main, is_disposable, drives)),
        recovered: await_recovery,
    };
    spawn("control".to_owned(), to_main.clone(), move || {
        raise_thread_priority();
        control::run(control)
    })?;
    limit_memory(usize::try_from(buffers).unwrap_or(usize::MAX));
    let placement = Arc::new(placement::Placement::new(&stats, ports.shared()));
    let mut watchdog = watchdog::Watchdog::new(config.stall_limit_ms);
    let running = Arc::new(AtomicU16::new(shards));
    for (((cores, endpoint), stats), shard) in cores.into_iter().zip(endpoints).zip(stats).zip(0..) {
        let id = ShardId(shard);
        let setup = ShardSetup {
            resources: resources.clone(),
            drive: match shard < owners {
                true => drive_setups[usize::from(shard % drives)].clone(),
                false => DriveSetup::none(&ring),
            },
            running: Arc::clone(&running),
            gateway: Arc::clone(&gateway),
            placement: Arc::clone(&placement),
            pulse: watchdog.watch(Arc::clone(&stats)),
            id,
            cores,
            io_driver: config.io_driver,
            store: StoreConfig {
                scrub_bytes_per_second: config.scrub_bytes_per_second.div_ceil((owners / drives).into()),
                open_files: open_files(descriptors, owners),
                ..store_config(config, ShardId(shard / drives))
            },
            last_shutdown: Arc::clone(&last_shutdown),
            endpoint,
            stats,
            faults: faults.clone(),
        };
        let sender = to_main.clone();
        spawn(format!("shard-{shard}"), to_main.clone(), move || {
            run_shard(setup, &sender)
        })?;
    }
    drop(to_main);
    let next = supervise(&events, shards, recovered, &storage, watchdog)?;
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

fn open_gateway(config: &Config) -> Result<Arc<Gateway>, ServeError> {
    if let Some(warning) = config.plaintext_warning() {
        tracing::warn!("{warning}; see listener.security.protocol.map");
    }
    Gateway::new(config)
        .map(Arc::new)
        .map_err(|error| ServeError::Io {
            what: "TLS",
            source: io::Error::other(error),
        })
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
pub(crate) fn examine_host(dir: &std::path::Path, needs: Needs, shards: u16, driver: Driver) -> Vec<Finding> {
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

pub(crate) fn needed_descriptors(config: &Config) -> u64 {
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
    match fatal.is_empty() {
        true => Ok(()),
        false => Err(ServeError::Host(fatal)),
    }
}

/// Makes a start's choice of shards and sizes for these existing drives, with its errors and warnings, and changes nothing.
/// Returns the number of shards.
pub(crate) fn check_sizes(config: &Config, machine: Machine, dirs: &[PathBuf]) -> Result<u16, ServeError> {
    let plan = CorePlan::of(config, machine, dirs.len() as u16)?;
    let disks = dirs
        .iter()
        .map(|dir| JournalDisk::of(dir, &Journals::find(dir).unwrap_or_default()));
    if let Some(mut disk) = JournalDisk::deciding(disks, dirs.len() as u16) {
        if let Some(dir) = config.journal_dir.clone() {
            disk = disk.moved_to(dir, &dirs[0]);
        }
        let owners = plan.owners_on(config, machine, &disk);
        let bytes = choose_sizes(config, machine, owners, &disk)?.journal;
        let layout = JournalLayout::of(bytes, config.topic_defaults.max_message_bytes);
        warn_of_small_journals(config, largest_batch(layout.file_bytes));
    }
    Ok(plan.shards())
}

/// The largest batch that every journal takes. One that was not replaced, as on a full disk, has its earlier layout.
fn opened_batch_limit(config: &Config, drives: &[DriveSetup]) -> usize {
    let configured = max_batch_bytes(config);
    let limits = drives.iter().filter(|drive| drive.set.is_some()).map(|drive| {
        let journals = Journals::find(&drive.ring.data_dir).unwrap_or_default();
        journals.file_bytes.map_or(configured, largest_batch)
    });
    limits.min().unwrap_or(configured)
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

/// Open files allowed per shard. An eighth of the process's `descriptors` is kept for connections and other uses.
fn open_files(descriptors: u64, shards: u16) -> usize {
    let others = (descriptors / 8).max(MIN_OTHER_DESCRIPTORS).min(descriptors / 2);
    usize::try_from((descriptors - others) / u64::from(shards)).unwrap_or(usize::MAX)
}

fn random(what: &'static str) -> Result<[u8; 16], ServeError> {
    random_id().map_err(|source| ServeError::Io { what, source })
}

/// Opens the metadata store, checks that it belongs to the directory, and increments the boot counter.
fn open_metadata(
    data: &DataDir,
    config: &Config,
    recovers: bool,
    power_cuts: u32,
) -> Result<(Catalog<Embedded>, Boot, DiskId), ServeError> {
    let identity = data.identity(config.node_id)?;
    if identity.is_some() && !Embedded::exists(&data.metadata()) {
        return Err(data.lost_metadata().into());
    }
    let mut store = Embedded::open(&data.metadata())?;
    store.postpone_reserve();
    match (&identity, cluster_id(&store)?) {
        (Some(meta), Some(cluster)) if meta.cluster_id != cluster => {
            return Err(data.foreign_metadata().into());
        }
        (Some(_), None) => return Err(data.lost_metadata().into()),
        _ => {}
    }
    if matches!(config.metadata, MetadataChoice::Embedded) {
        recovery::refuse_member(data.path(), &store)?;
    }
    store.keep_copy()?;
    let founding = if recovers {
        OnEmptyEtcd::Wait
    } else {
        OnEmptyEtcd::New
    };
    let fresh_id = match (&config.metadata, cluster_id(&store)?) {
        (MetadataChoice::Etcd(etcd), None) => {
            let found =
                create_or_join_cluster(etcd, founding, now().wall_ms).map_err(ServeError::NoCluster)?;
            CopyTag::swap(config.tier.copy, found).0
        }
        _ => random("generating a cluster id")?,
    };
    let [a, b, c, d, e, f, ..]: [u8; 16] = random("generating an incarnation id")?;
    let mut machine = std::fs::read_to_string(BOOT_ID_PATH).unwrap_or_default();
    if power_cuts > 0 {
        machine = format!("{}+{power_cuts}", machine.trim());
    }
    let start = Start {
        fresh_id,
        // 48 bits, so that every JSON parser reads the id exactly.
        life: ringfence_core::features::incarnation_id(u64::from_be_bytes([0, 0, a, b, c, d, e, f])),
        machine: machine.trim(),
        now_ms: now().wall_ms,
    };
    let boot = boot(&mut store, start)?;
    let identity = match identity {
        Some(known) => known,
        None => {
            let fresh = NodeMeta {
                cluster_id: boot.cluster_id,
                node_id: config.node_id,
                disk_id: random("generating a disk id")?,
            };
            data.set_identity(&fresh)?;
            fresh
        }
    };
    let catalog = Catalog::new(
        store,
        config.node_id,
        boot.epoch,
        config.topic_defaults.clone(),
        topic_limits(config),
    );
    Ok((catalog, boot, DiskId(identity.disk_id)))
}

/// The id of the machine's current boot (`random(4)`).
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// The node's cluster membership; `None` for a single node.
fn membership(
    data: &DataDir,
    config: &Config,
    catalog: &Catalog<Embedded>,
    (disk, boot): (DiskId, &Boot),
    binder: &mut Binder,
) -> Result<Option<Membership>, ServeError> {
    let MetadataChoice::Etcd(metadata) = config.metadata.clone() else {
        return Ok(None);
    };
    if !catalog.topics()?.is_empty() {
        return Err(ServeError::OwnTopics {
            path: data.path().to_path_buf(),
        });
    }
    let cluster = &config.cluster;
    let port = binder.listen(cluster.control)?;
    let own = port.local_addr().map_err(|source| ServeError::Listen {
        address: cluster.control,
        source,
    })?;
    Ok(Some(Membership {
        metadata,
        disk,
        rebooted: boot.rebooted,
        lives: boot.lives.clone(),
        port: Some(port),
        address: advertised(cluster.advertised_control.as_ref(), own),
        settings: controller::Settings {
            session_ms: cluster.session_ms,
            recovery_wait_ms: cluster.recovery_wait_ms,
            defaults: config.topic_defaults.clone(),
            partitions: config.num_partitions,
            limits: topic_limits(config),
            replication_factor: cluster.replication_factor,
            rebalance_ms: if cluster.rebalance {
                cluster.rebalance_s * 1000
            } else {
                0
            },
        },
        polite: cluster.polite,
    }))
}

fn site(config: &Config, node: &NodeInfo) -> Site {
    let (host_name, tier) = (ports::host_name(), &config.tier);
    let host = Some(&*node.host).filter(|it| *it != host_name);
    Site {
        address: format!("{}:{}", host.unwrap_or_default(), node.port),
        host_name,
        path: node.data_dir.clone(),
        etcd: Etcd::of(&config.metadata),
        url: tier.url.as_ref().map(|it| it.to_string()),
        copy: tier.copy,
    }
}

fn node_info(
    config: &Config,
    native: SocketAddr,
    kafka: Option<SocketAddr>,
    shards: u16,
    boot: &Boot,
) -> NodeInfo {
    let advertised = advertised(config.advertised_native.as_ref(), native);
    let kafka = kafka.map(|own| self::advertised(config.advertised_kafka.as_ref(), own));
    if let Some(kafka) = kafka.as_ref().filter(|kafka| is_loopback(&kafka.to_string()))
        && !is_loopback(&advertised.to_string())
    {
        tracing::warn!(%kafka, "the advertised Kafka address is loopback, which other hosts cannot reach; set --kafka or --advertised-kafka");
    }
    NodeInfo {
        cluster: CopyTag::swap(config.tier.copy, ClusterId(boot.cluster_id)),
        node: NodeId(config.node_id),
        generation: match config.metadata {
            MetadataChoice::Etcd(_) => boot.generation(),
            MetadataChoice::Embedded => u64::from(boot.epoch.0),
        },
        host: advertised.host,
        port: advertised.port,
        shards,
        kafka,
        rack: config.cluster.rack.clone(),
        creates_topics: config.creates_topics,
        data_dir: super::datadir::drives::absolute(&config.data_dir)
            .display()
            .to_string(),
        space: Arc::default(),
        config: Arc::new(config.clone()),
    }
}

/// The largest batch that fits into a new journal.
pub(crate) fn max_batch_bytes(config: &Config) -> usize {
    store_config(config, ShardId(0)).max_batch_bytes(JOURNAL_STEP as usize)
}

fn topic_limits(config: &Config) -> TopicLimits {
    TopicLimits {
        partitions: config.max_partitions_per_topic,
        message_bytes: max_batch_bytes(config),
        deletion: config.cluster.deletion,
    }
}

fn store_config(config: &Config, shard: ShardId) -> StoreConfig {
    let mut store = StoreConfig::new(config.node_id, shard);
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
        tracing::warn!(rule = number, fault = %fault::sentence(&planned.rule), "fault rule loaded at startup");
    }
}
