//! The simulated directory tree: visible names, durable names, and the unsynced changes between them.
//!
//! A change of a name becomes durable with a sync of its directory (either directory of a rename) or of the file
//! system. After a power cut, each unsynced change independently survives or is lost; a rename is one change. Syncing a
//! file or directory does not make its own name durable, which is stricter than ext4 and XFS.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::{HashSet, HashSetExt};

use super::file::SimFile;
use super::mounts;
use crate::io::file_systems::Device;
use crate::io::rng::Rng;
use crate::io::{DirEntry, DiskError, FileClass};

/// Identifies a file or directory independently of its name.
pub(super) type Inode = u64;

const ROOT: Inode = 0;
const ENOTDIR: i32 = 20;
const EISDIR: i32 = 21;

#[derive(Debug, Clone, Default)]
struct Directory {
    visible: BTreeMap<String, Inode>,
    durable: BTreeMap<String, Inode>,
}

#[derive(Debug, Clone)]
enum Node {
    File(SimFile),
    Directory(Directory),
}

/// A name within a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Location {
    dir: Inode,
    name: String,
}

/// An unsynced change to the name of one inode.
#[derive(Debug, Clone)]
struct Change {
    seq: u64,
    inode: Inode,
    from: Option<Location>,
    to: Option<Location>,
}

impl Change {
    fn touches(&self, dir: Inode) -> bool {
        [&self.from, &self.to]
            .into_iter()
            .flatten()
            .any(|location| location.dir == dir)
    }
}

/// All names and files. Clones are cheap: nodes are shared until changed.
#[derive(Debug, Clone)]
pub(super) struct Tree {
    nodes: BTreeMap<Inode, Arc<Node>>,
    changes: Vec<Change>,
    /// The durable name of every inode that has one.
    durable_names: BTreeMap<Inode, Location>,
    /// The device of every inode that is not on that of the root.
    devices: BTreeMap<Inode, Device>,
    next: Inode,
    /// Names keep every inode alive, so a close frees nothing.
    is_all_named: bool,
}

impl Tree {
    pub(super) fn new() -> Tree {
        Tree {
            nodes: BTreeMap::from([(ROOT, Arc::new(Node::Directory(Directory::default())))]),
            changes: Vec::new(),
            durable_names: BTreeMap::new(),
            devices: BTreeMap::new(),
            next: ROOT + 1,
            is_all_named: true,
        }
    }

    fn directory(&self, inode: Inode) -> Result<&Directory, DiskError> {
        match self.nodes.get(&inode).map(Arc::as_ref) {
            Some(Node::Directory(directory)) => Ok(directory),
            Some(Node::File(_)) => Err(DiskError::Io(ENOTDIR)),
            None => Err(DiskError::NotFound),
        }
    }

    fn directory_mut(&mut self, inode: Inode) -> Option<&mut Directory> {
        match self.nodes.get_mut(&inode).map(Arc::make_mut) {
            Some(Node::Directory(directory)) => Some(directory),
            Some(Node::File(_)) | None => None,
        }
    }

    pub(super) fn file(&self, inode: Inode) -> &SimFile {
        match self.nodes.get(&inode).map(Arc::as_ref) {
            Some(Node::File(file)) => file,
            _ => panic!("inode {inode} is a file that is open or named"),
        }
    }

    pub(super) fn file_mut(&mut self, inode: Inode) -> &mut SimFile {
        match self.nodes.get_mut(&inode).map(Arc::make_mut) {
            Some(Node::File(file)) => file,
            _ => panic!("inode {inode} is a file that is open or named"),
        }
    }

    /// Inode of the directory at `path`; "" and "." are the root.
    fn resolve_dir(&self, path: &str) -> Result<Inode, DiskError> {
        let mut at = ROOT;
        for name in path.split('/').filter(|name| !name.is_empty() && *name != ".") {
            let inode = self.directory(at)?.visible.get(name);
            at = *inode.ok_or(DiskError::NotFound)?;
        }
        self.directory(at).map(|_| at)
    }

    fn location(&self, path: &str) -> Result<Location, DiskError> {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        assert!(
            !name.is_empty() && name != "." && name != "..",
            "a name in {path:?}"
        );
        Ok(Location {
            dir: self.resolve_dir(parent)?,
            name: name.to_owned(),
        })
    }

    fn lookup(&self, location: &Location) -> Option<Inode> {
        self.directory(location.dir)
            .ok()?
            .visible
            .get(&location.name)
            .copied()
    }

    /// Inode and class of the file at `path`, when there is one.
    pub(super) fn find(&self, path: &str) -> Option<(Inode, FileClass)> {
        let inode = self.lookup(&self.location(path).ok()?)?;
        match self.nodes.get(&inode).map(Arc::as_ref) {
            Some(Node::File(file)) => Some((inode, file.class)),
            _ => None,
        }
    }

    /// Inodes of all files of `class` that have a name.
    pub(super) fn files_of(&self, class: FileClass) -> Vec<Inode> {
        let mut named = BTreeSet::new();
        self.reach(ROOT, true, &mut named);
        named.retain(
            |inode| matches!(self.nodes.get(inode).map(Arc::as_ref), Some(Node::File(f)) if f.class == class),
        );
        named.into_iter().collect()
    }

    pub(super) fn device(&self, inode: Inode) -> Device {
        self.devices.get(&inode).copied().unwrap_or(mounts::ROOT)
    }

    fn add(&mut self, node: Node, device: Device) -> Inode {
        let inode = self.next;
        if device != mounts::ROOT {
            self.devices.insert(inode, device);
        }
        self.next += 1;
        self.nodes.insert(inode, Arc::new(node));
        inode
    }

    fn change(&mut self, seq: u64, inode: Inode, from: Option<Location>, to: Option<Location>) {
        let change = Change { seq, inode, from, to };
        self.apply(&change, true);
        self.changes.push(change);
    }

    fn apply(&mut self, change: &Change, visible: bool) {
        // Only a creation is sure to leave every inode reachable.
        self.is_all_named &= visible && change.from.is_none();
        // Without hard links an inode has one name, so a later change applies even if earlier ones were lost.
        let old = if visible { change.from.clone() } else { self.durable_names.remove(&change.inode) };
        if let Some(location) = old
            && let Some(directory) = self.directory_mut(location.dir)
        {
            let names = directory.names_mut(visible);
            if names.get(&location.name) == Some(&change.inode) {
                names.remove(&location.name);
            }
        }
        if let Some(to) = &change.to
            && let Some(directory) = self.directory_mut(to.dir)
        {
            let replaced = directory.names_mut(visible).insert(to.name.clone(), change.inode);
            if !visible {
                replaced.map(|inode| self.durable_names.remove(&inode));
                self.durable_names.insert(change.inode, to.clone());
            }
        }
    }

    /// Opens the file at `path`, making an empty one when it is missing and `create` is set.
    pub(super) fn open(
        &mut self,
        seq: u64,
        path: &str,
        class: FileClass,
        create: bool,
    ) -> Result<Inode, DiskError> {
        let location = self.location(path)?;
        match self.lookup(&location) {
            Some(inode) if self.directory(inode).is_ok() => Err(DiskError::Io(EISDIR)),
            Some(inode) => {
                self.file_mut(inode).class = class;
                Ok(inode)
            }
            None if create => {
                let inode = self.add(Node::File(SimFile::new(class)), self.device(location.dir));
                self.change(seq, inode, None, Some(location));
                Ok(inode)
            }
            None => Err(DiskError::NotFound),
        }
    }

    pub(super) fn make_dir(&mut self, seq: u64, path: &str, device: Device) -> Result<(), DiskError> {
        let location = self.location(path)?;
        if self.lookup(&location).is_some() {
            return Err(DiskError::Exists);
        }
        let inode = self.add(Node::Directory(Directory::default()), device);
        self.change(seq, inode, None, Some(location));
        Ok(())
    }

    pub(super) fn remove_dir(&mut self, seq: u64, path: &str) -> Result<(), DiskError> {
        let location = self.location(path)?;
        let inode = self.lookup(&location).ok_or(DiskError::NotFound)?;
        if !self.directory(inode)?.visible.is_empty() {
            return Err(DiskError::Exists);
        }
        self.change(seq, inode, Some(location), None);
        Ok(())
    }

    pub(super) fn unlink(&mut self, seq: u64, path: &str) -> Result<(), DiskError> {
        let location = self.location(path)?;
        let inode = self.lookup(&location).ok_or(DiskError::NotFound)?;
        if self.directory(inode).is_ok() {
            return Err(DiskError::Io(EISDIR));
        }
        self.change(seq, inode, Some(location), None);
        Ok(())
    }

    pub(super) fn rename(&mut self, seq: u64, from: &str, to: &str) -> Result<(), DiskError> {
        let (from, to) = (self.location(from)?, self.location(to)?);
        let inode = self.lookup(&from).ok_or(DiskError::NotFound)?;
        if from == to {
            return Ok(());
        }
        let moves_dir = self.directory(inode).is_ok();
        if let Some(target) = self.lookup(&to) {
            match (moves_dir, self.directory(target)) {
                (true, Ok(directory)) if !directory.visible.is_empty() => return Err(DiskError::Exists),
                (true, Err(_)) => return Err(DiskError::Io(ENOTDIR)),
                (false, Ok(_)) => return Err(DiskError::Io(EISDIR)),
                (true, Ok(_)) | (false, Err(_)) => {}
            }
        }
        self.change(seq, inode, Some(from), Some(to));
        Ok(())
    }

    /// Names in the directory at `path`, sorted.
    pub(super) fn list(&self, path: &str) -> Result<Vec<DirEntry>, DiskError> {
        let directory = self.directory(self.resolve_dir(path)?)?;
        let entry = |(name, inode): (&String, &Inode)| {
            let len = match self.nodes.get(inode).map(Arc::as_ref) {
                Some(Node::File(file)) => Some(file.len()),
                _ => None,
            };
            DirEntry {
                name: name.clone(),
                is_dir: len.is_none(),
                len: len.unwrap_or(0),
            }
        };
        Ok(directory.visible.iter().map(entry).collect())
    }

    pub(super) fn dir_exists(&self, path: &str) -> Result<(), DiskError> {
        self.resolve_dir(path).map(|_| ())
    }

    /// Makes the changes up to `upto` in one directory durable. Earlier changes to the same inodes become durable too,
    /// because no file system keeps a rename without the file that it moved.
    pub(super) fn sync_dir(&mut self, path: &str, upto: u64) -> Result<(), DiskError> {
        let dir = self.resolve_dir(path)?;
        let mut inodes = BTreeSet::new();
        let mut due = vec![false; self.changes.len()];
        for (due, change) in due.iter_mut().zip(&self.changes).rev() {
            *due = (change.seq <= upto && change.touches(dir)) || inodes.contains(&change.inode);
            if *due {
                inodes.insert(change.inode);
            }
        }
        let mut due = due.into_iter();
        self.commit(|_| due.next().unwrap_or(false));
        Ok(())
    }

    /// Makes all name changes on `device` up to `upto` durable.
    pub(super) fn sync_names(&mut self, device: Device, upto: u64) {
        let is_due = |change: &Change| {
            let mut locations = change.from.iter().chain(&change.to);
            change.seq <= upto && locations.any(|location| self.device(location.dir) == device)
        };
        let due: Vec<bool> = self.changes.iter().map(is_due).collect();
        let mut due = due.into_iter();
        self.commit(|_| due.next().unwrap_or(false));
    }

    /// Makes all file changes on `device` up to `upto` durable.
    pub(super) fn sync_files(&mut self, device: Device, upto: u64) {
        self.each_file(|on, file| {
            if on == device {
                file.sync(upto);
            }
        });
    }

    /// Applies a failed `SyncAll`; see [`SimFile::sync_failed`]. No name becomes durable.
    pub(super) fn sync_all_failed(&mut self, upto: u64, evict: bool, rng: &mut Rng) {
        self.each_file(|_, file| file.sync_failed(upto, evict, rng));
    }

    fn each_file(&mut self, mut f: impl FnMut(Device, &mut SimFile)) {
        for (inode, node) in &mut self.nodes {
            if matches!(node.as_ref(), Node::File(_))
                && let Node::File(file) = Arc::make_mut(node)
            {
                f(self.devices.get(inode).copied().unwrap_or(mounts::ROOT), file);
            }
        }
    }

    fn commit(&mut self, mut due: impl FnMut(&Change) -> bool) {
        let (now, later) = std::mem::take(&mut self.changes)
            .into_iter()
            .partition(|change| due(change));
        self.changes = later;
        let now: Vec<Change> = now;
        now.iter().for_each(|change| self.apply(change, false));
    }

    /// Applies a power cut. Each unsynced change and sector survives with a probability of `keep` in 4.
    pub(super) fn lose_power(&mut self, keep: u64, rng: &mut Rng) {
        self.commit(|_| rng.odds(keep, 4));
        self.changes.clear();
        self.is_all_named = false;
        for node in self.nodes.values_mut() {
            match Arc::make_mut(node) {
                Node::File(file) => file.lose_power(keep, rng),
                Node::Directory(directory) => directory.visible = directory.durable.clone(),
            }
        }
        self.collect(&BTreeSet::new());
    }

    /// Frees unreachable inodes.
    pub(super) fn collect(&mut self, open: &BTreeSet<Inode>) {
        if self.is_all_named {
            return;
        }
        let mut alive = self.set_of(&BTreeSet::from([ROOT]));
        self.reach(ROOT, true, &mut alive);
        self.reach(ROOT, false, &mut alive);
        for change in &self.changes {
            alive.insert(change.inode);
            self.reach(change.inode, true, &mut alive);
            self.reach(change.inode, false, &mut alive);
            let locations = [&change.from, &change.to];
            alive.extend(locations.into_iter().flatten().map(|location| location.dir));
        }
        self.is_all_named = open.iter().all(|inode| alive.contains(inode));
        alive.extend(open);
        self.nodes.retain(|inode, _| alive.contains(inode));
        self.devices.retain(|inode, _| alive.contains(inode));
        self.durable_names.retain(|inode, _| alive.contains(inode));
    }

    /// Hashed, because many closes fill one. Its order must not affect a result.
    fn set_of(&self, inodes: &BTreeSet<Inode>) -> HashSet<Inode> {
        let mut set = HashSet::with_capacity(self.nodes.len());
        set.extend(inodes);
        set
    }

    fn reach(&self, from: Inode, visible: bool, found: &mut impl Extend<Inode>) {
        let Ok(directory) = self.directory(from) else {
            return;
        };
        for inode in directory.names(visible).values() {
            found.extend([*inode]);
            self.reach(*inode, visible, found);
        }
    }

    /// The disk space used by named or open inodes, in bytes. A directory takes one block.
    pub(super) fn used(&self, open: &BTreeSet<Inode>) -> u64 {
        let mut alive = self.set_of(open);
        self.reach(ROOT, true, &mut alive);
        let size = |inode: &Inode| match self.nodes.get(inode).map(Arc::as_ref) {
            Some(Node::File(file)) => file.allocated(),
            Some(Node::Directory(_)) => crate::limits::BLOCK as u64,
            None => 0,
        };
        alive.iter().map(size).sum()
    }
}

impl Directory {
    fn names(&self, visible: bool) -> &BTreeMap<String, Inode> {
        if visible { &self.visible } else { &self.durable }
    }

    fn names_mut(&mut self, visible: bool) -> &mut BTreeMap<String, Inode> {
        if visible { &mut self.visible } else { &mut self.durable }
    }
}
