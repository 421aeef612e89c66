//! The steps of a start: the host is claimed, the metadata and journals are opened, and the threads begin.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU16;
use std::sync::mpsc::Sender;

use ringfence_core::controller;
use ringfence_core::host::clock::{NodeClock, describe_downtime};
use ringfence_core::limits::budget::Budgets;
use ringfence_core::metadata::boot::{Boot, Start, boot, cluster_id};
use ringfence_core::metadata::catalog::Catalog;
use ringfence_core::metadata::directory::Directory;
use ringfence_core::metadata::topic_memory::TopicBudget;
use ringfence_core::metadata_cache::NodeInfo;
use ringfence_core::settings::live::{LiveSettings, StoredSettings};
use ringfence_core::settings::tier::CopyTag;
use ringfence_core::settings::{Config, MetadataChoice};
use ringfence_core::shard::NodeResources;
use ringfence_core::stats::ShardStats;
use ringfence_core::tier::claim::{Claimant, Etcd, Site};
use ringfence_engine::config::StoreConfig;
use ringfence_engine::formats::meta::NodeMeta;
use ringfence_engine::io::buf::limit_memory;
use ringfence_engine::io::idle_memory::LazyPages;
use ringfence_engine::io::mailbox::mesh;
use ringfence_engine::io::probe::raise_descriptor_limit;
use ringfence_engine::io::uring::{RingConfig, now};
use ringfence_engine::types::ShardId;
use ringfence_protocol::connection::is_loopback;
use ringfence_protocol::native::{ClusterId, DiskId};
use tokio::sync::oneshot;

use super::cores::CorePlan;
use super::driver::{ShardSetup, run_shard};
use super::ports::{Binder, Ports, advertised};
use super::self_restart::SelfRestart;
use super::storage::{DriveSetup, Storage};
use super::{
    Options, ServeError, ThreadEvent, check_host, choose_sizes, mailbox, max_batch_bytes, placement, ports,
    raise_thread_priority, random, spawn, store_config, topic_limits, warn_of_small_journals, watchdog,
};
use crate::bucket::Bucket;
use crate::control::entry::{OnEmptyEtcd, create_or_join_cluster};
use crate::control::settings::{DefaultsGate, SettingsService};
use crate::control::{self, Membership};
use crate::datadir::DataDir;
use crate::datadir::last_time::LastTimeFile;
use crate::datadir::layout::Journals;
use crate::http::EarlyProbes;
use crate::protection::ProtectionGate;
use crate::recovery;
use crate::scenarios::ScenarioSetup;
use crate::sizing::journal::largest_batch;
use crate::sizing::{
    Machine, buffer_bytes, cache_bytes, counts_mapped_memory, host_defaults, request_limits, splice_bytes,
    state_limits,
};
use crate::store::embedded::Embedded;
use crate::tls::Gateway;

/// Minimum number of file descriptors kept for uses other than segments.
const MIN_OTHER_DESCRIPTORS: u64 = 256;

/// The locked directories, and this broker's share of the cores and the memory.
pub(super) struct ClaimedHost {
    /// With the sizes that were chosen.
    pub(super) config: Config,
    pub(super) storage: Storage,
    pub(super) drives: u16,
    pub(super) shards: u16,
    pub(super) owners: u16,
    /// Of each shard.
    cores: Vec<Vec<usize>>,
    gateway: Arc<Gateway>,
    descriptors: u64,
    store: StoreConfig,
    buffer_bytes: u64,
    /// Of each owner.
    cache_bytes: u64,
    budgets: Budgets,
}

impl ClaimedHost {
    pub(super) fn claim(config: &Config, options: &Options) -> Result<ClaimedHost, ServeError> {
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
        if options.is_disposable {
            machine.cpus = 1;
        }
        let drives = config.data_dirs.len().max(1) as u16;
        let plan = CorePlan::of(config, machine, drives)?;
        let shards = plan.shards();
        // Disposable data may lie on any file system, and needs no tuned host.
        // So may that of a broker within another program.
        let is_guarded = options.host.is_some() && !options.is_disposable && !config.is_disposable;
        let storage = Storage::open(config, &options.replacements, is_guarded, |home| {
            if options.is_disposable { Ok(()) } else { check_host(home, config, shards) }
        })?;
        let journal_disk = storage.journal_disk()?;
        let owners = plan.owners_on(config, machine, &journal_disk);
        let cores = plan.assign(owners, storage.nearness());
        gateway.avoid_cores(&cores.concat());
        let sizes = choose_sizes(config, machine, owners, &journal_disk)?;
        let config = Config {
            memory_bytes: sizes.memory,
            journal_bytes: Some(sizes.journal),
            limits: request_limits(config, machine, shards),
            ..config.clone()
        };
        let store = StoreConfig {
            // A drive that was offline may have missed a change of size.
            resize_journal: sizes.resize_journal || drives > 1,
            ..store_config(&config, ShardId(0))
        };
        let buffer_bytes = buffer_bytes(&store, owners, shards);
        let budgets = Budgets::new(state_limits(&config, machine, shards, buffer_bytes));
        tracing::info!(requests_per_shard = config.limits.max_shard_bytes, state = ?budgets.limits(), "memory budgets");
        Ok(ClaimedHost {
            cache_bytes: if counts_mapped_memory() {
                0
            } else {
                cache_bytes(&config, machine, owners, buffer_bytes)
            },
            config,
            storage,
            drives,
            shards,
            owners,
            cores,
            gateway,
            descriptors,
            store,
            buffer_bytes,
            budgets,
        })
    }
}

/// A node whose metadata is open, and whose start is recorded there.
pub(super) struct OpenNode {
    /// With the limits that are kept from earlier starts.
    config: Config,
    gate: DefaultsGate,
    protection: ProtectionGate,
    last_time: LastTimeFile,
    clock: NodeClock,
    catalog: Catalog<Embedded>,
    boot: Boot,
    membership: Option<Membership>,
}

pub(super) struct OpenJournals {
    ring: RingConfig,
    drives: Vec<DriveSetup>,
    max_batch_bytes: usize,
}

impl OpenNode {
    pub(super) fn open(
        host: &ClaimedHost,
        recovers: bool,
        admin: &std::net::TcpListener,
        restart: &SelfRestart,
        binder: &mut Binder,
    ) -> Result<OpenNode, ServeError> {
        let (data, config) = (host.storage.home(), &host.config);
        let protection = ProtectionGate::open(data.path(), config)?;
        let probes =
            (recovers || !data.has_identity()).then(|| EarlyProbes::start(admin, config, &host.gateway));
        let last_time = LastTimeFile::new(data.path());
        let mut clock = NodeClock::new(now(), last_time.open(), config.is_clustered());
        if clock.is_after_downtime(now()) {
            tracing::info!("{}", describe_downtime(clock.gap_seconds(now())));
        }
        let (mut catalog, boot, disk) = open_metadata(data, config, recovers, restart.power_cuts())?;
        let gate = DefaultsGate::open(data.path(), config)?;
        let config = gate.config();
        catalog.set_defaults(config.topic_defaults.clone());
        catalog.set_budget(TopicBudget::new(&host.budgets));
        if let (true, MetadataChoice::Etcd(etcd)) = (recovers, &config.metadata) {
            recovery::prepare(data.path(), etcd, &config, &mut catalog, &boot)?;
        }
        drop(probes);
        let mut membership = membership(data, &config, &catalog, (disk, &boot), binder)?;
        if let Some(membership) = membership.as_mut().filter(|_| restart.is_down()) {
            membership.port = None;
        }
        Ok(OpenNode {
            config,
            gate,
            protection,
            last_time,
            clock,
            catalog,
            boot,
            membership,
        })
    }

    pub(super) fn open_journals(&mut self, host: &ClaimedHost) -> Result<OpenJournals, ServeError> {
        let mut ring = RingConfig::new(host.storage.home().path());
        ring.syncs = self.catalog.store_mut().syncs();
        let drives = host
            .storage
            .open_journals(&self.config, &host.store, host.owners, &ring)?;
        let max_batch_bytes = opened_batch_limit(&self.config, &drives);
        warn_of_small_journals(&self.config, max_batch_bytes);
        self.catalog.set_max_batch_bytes(max_batch_bytes);
        if let Some(membership) = &mut self.membership {
            membership.settings.limits.message_bytes = max_batch_bytes;
        }
        Ok(OpenJournals {
            ring,
            drives,
            max_batch_bytes,
        })
    }

    /// What all shards share.
    fn resources(&mut self, host: &ClaimedHost, ports: &Ports) -> Result<NodeResources, ServeError> {
        let config = &self.config;
        let node = NodeInfo {
            space: host.storage.space(),
            ..node_info(
                config,
                ports.native(),
                ports.first_kafka(),
                host.owners,
                &self.boot,
            )
        };
        let directory = Directory::note_start(self.catalog.store_mut(), host.storage.home().fingerprint())?;
        let claimant = Claimant::new(
            config.node_id,
            self.boot.lives.clone(),
            directory,
            site(config, &node),
        );
        let resources = NodeResources::new(node, config.limits.clone(), host.shards, host.budgets.clone());
        Ok(resources.with_claimant(claimant).with_clock(&self.clock))
    }
}

/// What the threads need besides an [`OpenNode`].
pub(super) struct Launch<'a> {
    pub(super) host: &'a ClaimedHost,
    pub(super) journals: OpenJournals,
    pub(super) ports: Ports,
    pub(super) admin: std::net::TcpListener,
    pub(super) options: Options,
    pub(super) scenarios: Option<ScenarioSetup>,
    pub(super) to_main: Sender<ThreadEvent>,
    pub(super) recovered: oneshot::Receiver<bool>,
}

impl Launch<'_> {
    /// Starts the control thread and the shards, which the returned watchdog watches.
    pub(super) fn spawn_threads(self, mut node: OpenNode) -> Result<watchdog::Watchdog, ServeError> {
        let (host, shards) = (self.host, self.host.shards);
        let advertised = self.ports.record(node.config.node_id.0)?;
        let resources = node.resources(host, &self.ports)?;
        let mut endpoints =
            mesh(usize::from(shards) + 1, mailbox::capacity(shards)).map_err(|source| ServeError::Io {
                what: "creating the mailboxes",
                source,
            })?;
        let endpoint = endpoints.pop().expect("the mesh has one corner more than shards");
        let stats: Vec<Arc<ShardStats>> = host.cores.iter().map(|_| Arc::default()).collect();
        let mut watchdog = watchdog::Watchdog::new(node.config.stall_limit_ms);
        let setups = self.shard_setups(&node, &resources, endpoints, &stats, &mut watchdog)?;
        let host_defaults = host_defaults(&node.config, host.owners, &host.store, &host.budgets);
        let live = LiveSettings::new(
            node.config,
            StoredSettings::default(),
            self.journals.max_batch_bytes,
        );
        let control = control::Setup {
            clock: node.clock,
            last_time: node.last_time,
            catalog: node.catalog,
            budgets: host.budgets.clone(),
            node: resources.node,
            epoch: node.boot.epoch,
            settings: SettingsService::new(live.on_host(host_defaults), node.gate, self.options.host),
            endpoint,
            stats,
            listeners: (0..shards)
                .map(|shard| self.ports.of_shard(shard, shard < host.owners))
                .collect(),
            advertised,
            protection: node.protection,
            gateway: Arc::clone(&host.gateway),
            admin: self.admin,
            membership: node.membership,
            faults: self.options.faults,
            scenarios: self.scenarios,
            recovered: self.recovered,
        };
        spawn("control".to_owned(), self.to_main.clone(), move || {
            raise_thread_priority();
            control::run(control)
        })?;
        limit_memory(usize::try_from(host.buffer_bytes).unwrap_or(usize::MAX));
        for setup in setups {
            let sender = self.to_main.clone();
            spawn(format!("shard-{}", setup.id.0), self.to_main.clone(), move || {
                run_shard(setup, &sender)
            })?;
        }
        Ok(watchdog)
    }

    fn shard_setups(
        &self,
        OpenNode { config, catalog, .. }: &OpenNode,
        resources: &NodeResources,
        endpoints: Vec<ringfence_engine::io::mailbox::Endpoint<mailbox::Post>>,
        stats: &[Arc<ShardStats>],
        watchdog: &mut watchdog::Watchdog,
    ) -> Result<Vec<ShardSetup>, ServeError> {
        let &ClaimedHost { owners, drives, .. } = self.host;
        let last_shutdown = Arc::new(catalog.last_shutdown()?);
        let placement = Arc::new(placement::Placement::new(stats, self.ports.shared()));
        let running = Arc::new(AtomicU16::new(self.host.shards));
        let shards = self.host.cores.iter().zip(endpoints).zip(stats).zip(0..);
        let setups = shards.map(|(((cores, endpoint), stats), shard)| ShardSetup {
            resources: resources.clone(),
            drive: if shard < owners {
                self.journals.drives[usize::from(shard % drives)].clone()
            } else {
                DriveSetup::none(&self.journals.ring)
            },
            cache: (shard < owners)
                .then(|| map_cache(self.host.cache_bytes))
                .flatten(),
            splice_bytes: splice_bytes(self.host.cache_bytes, owners, self.host.shards),
            running: Arc::clone(&running),
            gateway: Arc::clone(&self.host.gateway),
            placement: Arc::clone(&placement),
            pulse: watchdog.watch(Arc::clone(stats)),
            id: ShardId(shard),
            cores: cores.clone(),
            io_driver: config.io_driver,
            store: StoreConfig {
                scrub_bytes_per_second: config.scrub_bytes_per_second.div_ceil((owners / drives).into()),
                open_files: open_files(self.host.descriptors, owners),
                ..store_config(config, ShardId(shard / drives))
            },
            last_shutdown: Arc::clone(&last_shutdown),
            endpoint,
            stats: Arc::clone(stats),
            faults: self.options.faults.clone(),
        });
        Ok(setups.collect())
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

/// The largest batch that every journal takes. One that was not replaced, as on a full disk, has its earlier layout.
fn opened_batch_limit(config: &Config, drives: &[DriveSetup]) -> usize {
    let configured = max_batch_bytes(config);
    let limits = drives.iter().filter(|drive| drive.set.is_some()).map(|drive| {
        let journals = Journals::find(&drive.ring.data_dir).unwrap_or_default();
        journals.file_bytes.map_or(configured, largest_batch)
    });
    limits.min().unwrap_or(configured)
}

/// Open files allowed per shard. An eighth of the process's `descriptors` is kept for connections and other uses.
fn open_files(descriptors: u64, shards: u16) -> usize {
    let others = (descriptors / 8).max(MIN_OTHER_DESCRIPTORS).min(descriptors / 2);
    usize::try_from((descriptors - others) / u64::from(shards)).unwrap_or(usize::MAX)
}

/// Opens the metadata store, checks that it belongs to the directory, and increments the boot counter.
fn open_metadata(
    data: &DataDir,
    config: &Config,
    recovers: bool,
    power_cuts: u32,
) -> Result<(Catalog<Embedded>, Boot, DiskId), ServeError> {
    let identity = data.identity(config.node_id.0)?;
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
    let founding = if recovers { OnEmptyEtcd::Wait } else { OnEmptyEtcd::New };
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
        life: ringfence_core::metadata::features::incarnation_id(u64::from_be_bytes([
            0, 0, a, b, c, d, e, f,
        ])),
        machine: machine.trim(),
        now_ms: now().wall_ms,
    };
    let boot = boot(&mut store, start)?;
    let identity = match identity {
        Some(known) => known,
        None => {
            let fresh = NodeMeta {
                cluster_id: boot.cluster_id,
                node_id: config.node_id.0,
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

fn map_cache(bytes: u64) -> Option<LazyPages> {
    let pages = LazyPages::new(usize::try_from(bytes).ok().filter(|it| *it > 0)?);
    pages.inspect_err(|error| tracing::warn!(%error, "cannot use idle memory as a cache, so more reads go to the drive")).ok()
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
            handover_ms: ringfence_core::metadata::handovers::patience_ms(config.limits.replica_lag_ms),
            recovery_wait_ms: cluster.recovery_wait_ms,
            defaults: config.topic_defaults.clone(),
            partitions: config.num_partitions,
            limits: topic_limits(config),
            replication_factor: cluster.replication_factor,
            rebalance_ms: if cluster.rebalance { cluster.rebalance_s * 1000 } else { 0 },
        },
        controlled_shutdown: cluster.controlled_shutdown,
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
        node: config.node_id,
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
        data_dir: crate::datadir::drives::absolute(&config.data_dir)
            .display()
            .to_string(),
        space: Arc::default(),
        config: Arc::new(config.clone()),
        protocol: Default::default(),
    }
}
