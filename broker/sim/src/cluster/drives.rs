//! A host's drives, and what a start makes of them. Its metadata is on a system disk.

pub(super) mod scenario;

use ringfence_core::host::drives::ShardStore;
use ringfence_core::host::drives::identity::{Assignment, Content, Directory, DriveSet};
use ringfence_core::host::space::{DiskSpace, Drive};
use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::{Crash, SimConfig, SimDisk};
use ringfence_engine::recovery::RecoverError;
use ringfence_engine::types::Now;
use ringfence_protocol::native::NodeId;

use super::{Cluster, Plan, process};

/// The directories of a host, by drive.
pub(super) struct HostDrives {
    rng: Rng,
    set: DriveSet,
    dirs: Vec<Directory>,
    /// The drive that the next start finds unmounted.
    unmounted: Option<u16>,
}

impl HostDrives {
    pub(super) fn new(plan: Plan, node: NodeId) -> HostDrives {
        let dir = |drive| Directory {
            path: format!("/drive-{drive}"),
            content: Content::Empty,
            replaces: false,
        };
        let dirs: Vec<_> = (0..plan.drives()).map(dir).collect();
        HostDrives {
            rng: Rng::new(plan.seed.rotate_left(17) ^ u64::from(node.0)),
            set: DriveSet::new(node, &dirs, node.0.into()).expect("they are empty"),
            dirs,
            unmounted: None,
        }
    }

    /// Returns the stores by shard.
    pub(super) fn open(
        &mut self,
        disks: &mut [&mut SimDisk],
        config: &StoreConfig,
        shards: u16,
        now: Now,
    ) -> Result<(Vec<ShardStore>, DiskSpace), RecoverError> {
        let count = disks.len() as u16;
        if count == 1 {
            return Ok((
                process::recover(disks[0], config, shards, (0, 1), now)?
                    .into_iter()
                    .map(ShardStore::from)
                    .collect(),
                DiskSpace::default(),
            ));
        }
        while self.rng.odds(1, 8) {
            self.interrupt_start(disks, config, now);
        }
        let (mut stores, mut drives) = (Vec::new(), Vec::new());
        for ((drive, disk), assignment) in (0..).zip(disks).zip(self.label(false)) {
            let state = Drive {
                id: self.set.id_of(drive.into()),
                ..Drive::default()
            };
            let own: Vec<ShardStore> = match assignment.label {
                Ok(_) => process::recover(disk, config, shards, (drive, count), now)?
                    .into_iter()
                    .map(ShardStore::from)
                    .collect(),
                Err(outage) => {
                    state.outage.get_or_init(|| outage.to_string());
                    (0..shards / count)
                        .map(|_| ShardStore::DriveOffline(config.clone()))
                        .collect()
                }
            };
            stores.push(own.into_iter());
            drives.push(state);
        }
        self.unmounted = None;
        self.dirs.iter_mut().for_each(|dir| dir.replaces = false);
        let stores = (0..shards).filter_map(|shard| stores[usize::from(shard % count)].next());
        Ok((stores.collect(), DiskSpace::of(drives)))
    }

    /// Presents the directories in a random order, and writes their labels: only some, if the power fails.
    fn label(&mut self, loses_power: bool) -> Vec<Assignment> {
        let mut seen = self.dirs.clone();
        if let Some(drive) = self.unmounted {
            seen[usize::from(drive)].content = Content::Empty;
        }
        seen.rotate_left(self.rng.index(self.dirs.len()));
        let assignments = self
            .set
            .assign(self.set.node(), &seen, self.rng.bits())
            .expect("its own drives");
        for (dir, assignment) in self.dirs.iter_mut().zip(&assignments) {
            assert_eq!(
                seen[assignment.directory].path, dir.path,
                "a drive keeps its number"
            );
            let Ok(label) = assignment.label else { continue };
            if !loses_power || self.rng.odds(1, 2) {
                dir.content = Content::Labelled(label);
            }
            if !loses_power {
                self.set.confirm(dir, label);
            }
        }
        assignments
    }

    /// The power fails among the labels, or while one drive switches to another number of shards.
    fn interrupt_start(&mut self, disks: &mut [&mut SimDisk], config: &StoreConfig, now: Now) {
        let (is_early, drive, count) = (
            self.rng.odds(1, 2),
            self.rng.index(disks.len()),
            disks.len() as u16,
        );
        if self.label(is_early)[drive].label.is_ok() && !is_early {
            let disk = &mut *disks[drive];
            disk.stop_at(Some(disk.boundaries() + self.rng.below(600)));
            let _interrupted = process::recover(disk, config, 3 * count, (drive as u16, count), now);
            *disk = disk.clone().crash(Crash::Power, self.rng.bits());
            disk.stop_at(None);
        }
    }
}

fn disk(cluster: &mut Cluster, node: NodeId, drive: u16) -> &mut SimDisk {
    let host = cluster.hosts.get_mut(&node).expect("a node of the cluster");
    let found = match &mut host.process {
        Some(process) => process.disks().nth(drive.into()),
        None => host
            .disk
            .iter_mut()
            .chain(&mut host.other_disks)
            .nth(drive.into()),
    };
    found.expect("a drive of the node")
}

fn host_drives(cluster: &mut Cluster, node: NodeId) -> &mut HostDrives {
    &mut cluster
        .hosts
        .get_mut(&node)
        .expect("a node of the cluster")
        .host_drives
}

/// Gives a node that is down an empty drive, which its next start is asked to use.
pub(super) fn replace(cluster: &mut Cluster, node: NodeId, drive: u16) {
    cluster.count("drive replaced");
    super::tiering::inherited::on_directory_replaced(cluster, node);
    *disk(cluster, node, drive) = SimDisk::new(cluster.rng.bits(), SimConfig::default());
    let host_drives = host_drives(cluster, node);
    // A start without the request, in case the last one had it.
    host_drives.label(false);
    let dir = &mut host_drives.dirs[usize::from(drive)];
    (dir.content, dir.replaces) = (Content::Empty, true);
}
