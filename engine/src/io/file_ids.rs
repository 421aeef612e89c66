//! Allocates the ids by which the core refers to open files.

use super::FileId;

#[derive(Debug, Default)]
pub(crate) struct FileIds {
    next: u32,
    free: Vec<FileId>,
}

impl FileIds {
    pub(crate) fn take(&mut self) -> FileId {
        self.free.pop().unwrap_or_else(|| {
            self.next += 1;
            FileId(self.next - 1)
        })
    }

    /// Files that are open, or about to be.
    pub(crate) fn in_use(&self) -> usize {
        self.next as usize - self.free.len()
    }

    pub(crate) fn taken(&self) -> Vec<FileId> {
        let all = (0..self.next).map(FileId);
        all.filter(|it| !self.free.contains(it)).collect()
    }

    /// Call only after the file's close, or its failed open, has completed.
    pub(crate) fn release(&mut self, file: FileId) {
        self.free.push(file);
    }
}
