//! Numbers for paths: what the kernel calls a file, and where it is now.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use fuser::INodeNo;

/// The numbers given out. A number is never used twice; a path has at most one.
#[derive(Debug)]
pub(super) struct Tree {
    paths: HashMap<INodeNo, PathBuf>,
    numbers: HashMap<PathBuf, INodeNo>,
    next: u64,
}

impl Tree {
    /// The directory `root` and nothing below it.
    pub(super) fn new(root: &Path) -> Tree {
        Tree {
            paths: HashMap::from([(INodeNo::ROOT, root.to_path_buf())]),
            numbers: HashMap::from([(root.to_path_buf(), INodeNo::ROOT)]),
            next: INodeNo::ROOT.0 + 1,
        }
    }

    /// Where a file is; `None` when it has no name any more.
    pub(super) fn path(&self, number: INodeNo) -> Option<PathBuf> {
        self.paths.get(&number).cloned()
    }

    /// Where `name` in a directory is or would be.
    pub(super) fn child(&self, parent: INodeNo, name: &OsStr) -> Option<PathBuf> {
        self.paths.get(&parent).map(|path| path.join(name))
    }

    /// The number of the file at `path`.
    pub(super) fn number(&mut self, path: &Path) -> INodeNo {
        if let Some(number) = self.numbers.get(path) {
            return *number;
        }
        let number = INodeNo(self.next);
        self.next += 1;
        self.paths.insert(number, path.to_path_buf());
        self.numbers.insert(path.to_path_buf(), number);
        number
    }

    /// A name is gone.
    pub(super) fn remove(&mut self, path: &Path) {
        if let Some(number) = self.numbers.remove(path) {
            self.paths.remove(&number);
        }
    }

    /// A file or directory with everything below it has another name; what had that name is gone.
    pub(super) fn rename(&mut self, from: &Path, to: &Path) {
        self.remove(to);
        for path in self.paths.values_mut() {
            let Ok(rest) = path.strip_prefix(from) else {
                continue;
            };
            let renamed = if rest.as_os_str().is_empty() { to.to_path_buf() } else { to.join(rest) };
            if let Some(number) = self.numbers.remove(path) {
                self.numbers.insert(renamed.clone(), number);
            }
            *path = renamed;
        }
    }
}
