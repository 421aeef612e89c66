//! Opens a node's directories: the one that holds everything, or a home for the metadata and several drives.
//!
//! A failure of the only directory refuses the start. One of several drives goes offline instead, unless it is new.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringfence_core::host::drives::identity::{Assignment, Label, Mismatch, Outage};
use ringfence_core::host::space::{DiskSpace, Drive};
use ringfence_core::settings::live::LiveSettings;
use ringfence_core::settings::{Config, MetadataChoice};
use ringfence_engine::config::StoreConfig;
use ringfence_engine::formats::meta::JournalSet;
use ringfence_engine::io::probe::{self, Verdict};
use ringfence_engine::io::scheduler::DeviceQueue;
use ringfence_engine::io::uring::{BlockQueue, Reactor, RingConfig, now};
use ringfence_engine::io::{Disk, blocks};
use ringfence_engine::recovery::open_drive_set;
use ringfence_engine::types::ShardId;

use super::{ServeError, random};
use crate::datadir::drives::{self, DrivesError, Survey};
use crate::datadir::layout::{self, Journals, LayoutError, Ownership};
use crate::datadir::mount_guard::MountGuard;
use crate::datadir::mount_memory::MountMemory;
use crate::datadir::volatile::{self, Volatile};
use crate::datadir::{DataDir, DataDirError};
use crate::sizing::JournalDisk;
use crate::sizing::device::BlockDevice;

/// A locked directory of journals and segments.
struct OpenDrive {
    data: Arc<DataDir>,
    /// As the settings name it.
    given: PathBuf,
    ownership: Ownership,
    journals: Journals,
    /// Of one of several.
    label: Option<Label>,
}

/// What the shards of a drive share.
#[derive(Clone)]
pub(super) struct DriveSetup {
    pub(super) ring: RingConfig,
    pub(super) queue: DeviceQueue,
    /// `None` without a drive.
    pub(super) block_queue: Option<Arc<BlockQueue>>,
    pub(super) stripe_width: u64,
    /// `None` if the drive is offline.
    pub(super) set: Option<JournalSet>,
}

impl DriveSetup {
    /// For a connection shard, whose ring only needs some directory.
    pub(super) fn none(home: &RingConfig) -> DriveSetup {
        DriveSetup {
            ring: home.clone(),
            queue: DeviceQueue::default(),
            block_queue: None,
            stripe_width: 1,
            set: None,
        }
    }

    pub(super) fn configure(&self, live: &LiveSettings) {
        let members = if live.config().given.contains_key("log.journal.writes.per.second") {
            1
        } else {
            self.stripe_width
        };
        self.queue
            .set_small_writes_per_second(live.config().journal_writes_per_second * members);
    }
}

pub(super) struct Storage {
    home: Arc<DataDir>,
    /// By drive; `None` if it is offline.
    drives: Vec<Option<OpenDrive>>,
    space: Arc<DiskSpace>,
    guard: Option<MountGuard>,
    /// `None` if the data may be lost.
    memory: Option<MountMemory>,
}

impl Storage {
    /// `check_host` is called with the home, before anything in it is changed. Unless it `is_guarded`, the data may be lost.
    pub(super) fn open(
        config: &Config,
        replacements: &[PathBuf],
        is_guarded: bool,
        check_host: impl FnOnce(&DataDir) -> Result<(), ServeError>,
    ) -> Result<Storage, ServeError> {
        if !is_guarded {
            return Storage::open_with(config, replacements, None, check_host);
        }
        volatile::check_settings(config).map_err(in_memory)?;
        let memory = MountMemory::new(config, replacements);
        let storage = Storage::open_with(config, replacements, Some(memory), check_host)?;
        for drive in storage.online() {
            let others = layout::other_file_systems(drive.data.path(), drive.ownership.external());
            others
                .iter()
                .try_for_each(|dir| volatile::check(dir))
                .map_err(in_memory)?;
        }
        Ok(storage)
    }

    fn open_with(
        config: &Config,
        replacements: &[PathBuf],
        memory: Option<MountMemory>,
        check_host: impl FnOnce(&DataDir) -> Result<(), ServeError>,
    ) -> Result<Storage, ServeError> {
        if let Some(memory) = &memory {
            config.data_dirs.iter().for_each(|dir| memory.forget_request(dir));
        }
        if config.data_dirs.len() > 1 {
            let survey = Survey::of(&config.data_dirs, config.metadata_dir.as_deref(), replacements)
                .map_err(refusal)?;
            // A refused start must leave nothing on an empty mount point.
            survey.record(config.node_id.0, 0).map_err(refusal)?;
            memory
                .iter()
                .try_for_each(|it| it.check(survey.unvouched()))
                .map_err(refusal)?;
            let home = DataDir::open(&survey.home)?;
            check_host(&home)?;
            layout::check_home(&home).map_err(bad_layout)?;
            return Storage::of_several(config, &survey, home, memory);
        }
        let (dir, metadata) = (&config.data_dir, config.metadata_dir.as_deref());
        drives::check_alone(dir, metadata).map_err(refusal)?;
        if replacements.is_empty() {
            MountGuard::forget_request(config.node_id, dir, metadata);
        }
        let guard = MountGuard::check(config.node_id, dir, metadata, replacements).map_err(refusal)?;
        memory
            .iter()
            .try_for_each(|it| it.check([dir.as_path()]))
            .map_err(refusal)?;
        let home = Arc::new(DataDir::open(&config.data_dir)?);
        check_host(&home)?;
        let drives = vec![Some(OpenDrive::of(Arc::clone(&home), dir, config)?)];
        Ok(Storage {
            home,
            drives,
            space: Arc::default(),
            guard,
            memory,
        })
    }

    fn of_several(
        config: &Config,
        survey: &Survey,
        home: DataDir,
        memory: Option<MountMemory>,
    ) -> Result<Storage, ServeError> {
        let token = u128::from_be_bytes(random("generating a token")?) as u64;
        let mut set = survey.record(config.node_id.0, token).map_err(refusal)?;
        if matches!(config.metadata, MetadataChoice::Etcd(_)) {
            set.readmit_replaced(&survey.dirs);
        }
        let assignments = set.assign(config.node_id, &survey.dirs, token).map_err(refusal)?;
        drives::write_record(home.path(), &set)?;
        let path = |it: &Assignment| survey.dirs[it.directory].path.clone();
        let results = drives::within_deadline(assignments.iter().map(|it| {
            let (path, label, config) = (PathBuf::from(path(it)), it.label.clone(), config.clone());
            move || label.map(|label| (label, OpenDrive::labelled(&path, label, &config)))
        }));
        let (mut opened, mut known) = (Vec::new(), Vec::new());
        for (number, (assignment, result)) in assignments.iter().zip(results).enumerate() {
            let (dir, result) = (&survey.dirs[assignment.directory], outcome(result)?);
            match &result {
                Ok((label, _)) => set.confirm(dir, *label),
                Err(outage) if assignment.is_new => {
                    return Err(refusal(Mismatch::Unusable {
                        path: dir.path.clone(),
                        reason: outage.to_string(),
                    }));
                }
                Err(_) => {}
            }
            known.push(Drive {
                path: dir.path.clone(),
                id: set.id_of(number),
                ..Drive::default()
            });
            opened.push(result.map(|(_, drive)| drive));
        }
        drives::write_record(home.path(), &set)?;
        // Only now does a copied record name the copied drives.
        layout::location::note(home.path(), home.path());
        let space = Arc::new(DiskSpace::of(known));
        let online = (0..).zip(opened).map(|(number, it)| {
            it.inspect_err(|outage| set_offline(&space, ShardId(number), outage))
                .ok()
        });
        let storage = Storage {
            home: Arc::new(home),
            drives: online.collect(),
            guard: None,
            memory,
            space,
        };
        storage.check_several().map(|()| storage)
    }

    fn check_several(&self) -> Result<(), ServeError> {
        if !self.home.has_identity() && self.online().any(|it| it.journals.complete.is_some()) {
            return Err(self.home.lost_metadata().into());
        }
        let devices =
            std::collections::BTreeSet::from_iter(self.online().map(|it| layout::device(it.data.path())));
        if devices.len() < self.online().count() {
            tracing::warn!(
                "some of log.dirs share a file system, so they fill and fail together; is every drive mounted?"
            );
        }
        Ok(())
    }

    fn online(&self) -> impl Iterator<Item = &OpenDrive> {
        self.drives.iter().flatten()
    }

    pub(super) fn home(&self) -> &DataDir {
        &self.home
    }

    pub(super) fn space(&self) -> Arc<DiskSpace> {
        Arc::clone(&self.space)
    }

    pub(super) fn journal_disk(&self) -> Result<JournalDisk, ServeError> {
        let disks = self
            .online()
            .map(|it| JournalDisk::of(it.data.path(), &it.journals));
        JournalDisk::deciding(disks, self.space.drive_count()).ok_or_else(|| {
            refusal(DrivesError::AllOffline(
                self.space.on_drive(ShardId(0), String::new()),
            ))
        })
    }

    /// Tells whether a core is on the NUMA node of a shard's drive.
    pub(super) fn nearness(&self) -> impl Fn(usize, usize) -> bool {
        let nodes_of =
            |drive: &Option<OpenDrive>| Some(BlockDevice::of(drive.as_ref()?.data.path())?.numa_nodes());
        let nodes: Vec<_> = self.drives.iter().map(nodes_of).collect();
        move |shard, core| {
            nodes[shard % nodes.len()]
                .iter()
                .flatten()
                .any(|node| Path::new(&format!("/sys/devices/system/cpu/cpu{core}/node{node}")).exists())
        }
    }

    /// The next start may find a full disk, or no mount.
    pub(super) fn prepare_next_start(&self) {
        self.guard.iter().for_each(MountGuard::arm);
        self.home.keep_reserve();
        drives::within_deadline(self.online().map(|drive| {
            let other = Some(Arc::clone(&drive.data)).filter(|it| !Arc::ptr_eq(it, &self.home));
            let (memory, given) = (self.memory.clone(), drive.given.clone());
            move || {
                memory.iter().for_each(|it| it.note(&given));
                other.iter().for_each(|it| it.keep_reserve());
            }
        }));
    }

    /// Durably raises each drive's journal term. If the number of shards has changed, everything moves to new journals first.
    /// `home` is the ring's configuration for the home's file system.
    pub(super) fn open_journals(
        &self,
        config: &Config,
        template: &StoreConfig,
        shards: u16,
        home: &RingConfig,
    ) -> Result<Vec<DriveSetup>, ServeError> {
        let count = self.space.drive_count();
        let mut devices = vec![(
            layout::device(self.home.path()),
            home.clone(),
            device_queue(config),
            block_queue(self.home.path()),
        )];
        let setups = (0..).map(ShardId).zip(&self.drives).map(|(first, drive)| {
            let set = match drive
                .as_ref()
                .map(|it| it.open_set(config, template, first, (shards / count, count)))
            {
                Some(Err(error)) if count > 1 => {
                    set_offline(&self.space, first, &Outage::Failed(error.to_string()));
                    None
                }
                result => result.transpose()?,
            };
            let path = drive
                .as_ref()
                .filter(|_| set.is_some())
                .map_or(self.home.path(), |it| it.data.path());
            // Directories on one file system share its queue, and the failure of a sync.
            let device = layout::device(path);
            let at = devices.iter().position(|it| it.0 == device).unwrap_or_else(|| {
                devices.push((
                    device,
                    RingConfig::new(path),
                    device_queue(config),
                    block_queue(path),
                ));
                devices.len() - 1
            });
            let (_, ring, queue, block_queue) = devices[at].clone();
            ring.syncs.gather_checkpoints_of(&queue);
            Ok(DriveSetup {
                stripe_width: BlockDevice::of(&layout::home_of(path, ringfence_engine::names::JOURNAL))
                    .map_or(1, |it| it.stripe_width()),
                ring: RingConfig {
                    data_dir: path.to_owned(),
                    ..ring
                },
                queue,
                block_queue: Some(block_queue),
                set,
            })
        });
        setups.collect()
    }
}

impl OpenDrive {
    fn of(data: Arc<DataDir>, given: &Path, config: &Config) -> Result<OpenDrive, ServeError> {
        let ownership = open_layout(&data, config)?;
        let journals = Journals::find(data.path()).map_err(bad_layout)?;
        Ok(OpenDrive {
            data,
            given: given.to_owned(),
            ownership,
            journals,
            label: None,
        })
    }

    fn labelled(path: &Path, label: Label, config: &Config) -> Result<OpenDrive, ServeError> {
        let data = DataDir::open(path)?;
        // Only once: the probe fails on a full disk, where a drive must still start.
        if !layout::holds_records(path)? {
            data.check_unused()?;
            super::check_findings(probe::examine_storage(path))?;
        }
        drives::write_label(path, label)?;
        Ok(OpenDrive {
            label: Some(label),
            ..OpenDrive::of(Arc::new(data), path, config)?
        })
    }

    fn open_set(
        &self,
        config: &Config,
        template: &StoreConfig,
        shard: ShardId,
        counts: (u16, u16),
    ) -> Result<JournalSet, ServeError> {
        let mut disk = Reactor::with_driver(&RingConfig::new(self.data.path()), config.io_driver)
            .map_err(|source| ServeError::Ring { shard, source })?;
        let grain = self.journals.grain.unwrap_or(disk.grain());
        let set = open_drive_set(&mut disk, template, counts, grain, now())
            .map_err(|source| ServeError::Recover { shard, source })?;
        for shard in 0..set.shards {
            blocks::own_journal(
                &self
                    .data
                    .path()
                    .join(ringfence_engine::recovery::journal_dir(set.generation, shard)),
            );
        }
        if let Some(mut label) = self.label.filter(|label| !label.has_journals) {
            label.has_journals = true;
            drives::write_label(self.data.path(), label)?;
        }
        Ok(set)
    }
}

/// The attempt to open a drive with its next label, unless it stays offline anyway.
type Attempt = Result<(Label, Result<OpenDrive, ServeError>), Outage>;

/// Only another process on the drive refuses the start. The outer error of `attempt` is a missed deadline.
fn outcome(attempt: Result<Attempt, String>) -> Result<Result<(Label, OpenDrive), Outage>, ServeError> {
    match attempt.unwrap_or_else(|reason| Err(Outage::Failed(reason))) {
        Ok((_, Err(error @ ServeError::DataDir(DataDirError::InUse { .. })))) => Err(error),
        Ok((_, Err(error))) => Ok(Err(Outage::Failed(error.to_string()))),
        Ok((label, Ok(drive))) => Ok(Ok((label, drive))),
        Err(outage) => Ok(Err(outage)),
    }
}

/// Keeps the first cause that any shard of the drive has met.
pub(super) fn set_offline(space: &DiskSpace, shard: ShardId, outage: &Outage) {
    if space
        .drive_of(shard)
        .is_some_and(|(_, drive)| drive.outage.set(outage.to_string()).is_ok())
    {
        tracing::error!("{}", space.on_drive(shard, String::new()));
    }
}

fn device_queue(config: &Config) -> DeviceQueue {
    config
        .io_queue_bytes
        .map_or_else(DeviceQueue::default, DeviceQueue::new)
}

fn block_queue(dir: &Path) -> Arc<BlockQueue> {
    let (depth, request_bytes) = BlockDevice::of(dir)
        .and_then(|it| it.queue())
        .unwrap_or((u64::MAX, u64::MAX));
    Arc::new(BlockQueue::new(depth, request_bytes))
}

fn refusal(error: impl Into<DrivesError>) -> ServeError {
    ServeError::Io {
        what: "log.dirs",
        source: io::Error::other(error.into()),
    }
}

fn in_memory(error: Volatile) -> ServeError {
    ServeError::Io {
        what: "not durable",
        source: io::Error::other(error),
    }
}

fn bad_layout(error: LayoutError) -> ServeError {
    match error {
        LayoutError::DataDir(error) => error.into(),
        other => ServeError::Io {
            what: "data directory",
            source: io::Error::other(other),
        },
    }
}

/// Checks and locks the linked and mounted parts of the data directory, and moves the journal to its configured
/// directory.
fn open_layout(data: &DataDir, config: &Config) -> Result<Ownership, ServeError> {
    if data.has_identity() {
        // Refuse another node's directory before anything is moved.
        data.identity(config.node_id.0)?;
    }
    let ownership = layout::open(data, config.journal_dir.as_deref()).map_err(bad_layout)?;
    for dir in layout::other_file_systems(data.path(), ownership.external()) {
        // Never fatal: the probe fails on a full disk, where a node must still start.
        for finding in layout::examine(&dir).filter(|finding| finding.verdict != Verdict::Ok) {
            tracing::warn!(what = finding.name, found = %finding.found, fix = %finding.fix, "host");
        }
    }
    Ok(ownership)
}
