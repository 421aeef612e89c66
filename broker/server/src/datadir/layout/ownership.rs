//! Ties the linked and mounted parts of a data directory to it.
//!
//! Every start writes a new random token into a marker in each such part, and records token and parts in the data directory.
//! A recorded part without a marker is an empty mount point. A marker with another token belongs to another broker, or one
//! side was restored or cloned without the other. Starting on either would overwrite or hide acknowledged records.
//!
//! Order: the record accepts the new token beside the old ones; the markers get it; the record drops the old ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use ringfence_engine::names::{self, JOURNAL, LOGS};
use serde::{Deserialize, Serialize};

use super::location::{self, LOCATION};
use super::{LayoutError, Part, failed, names_in, remove_file, sync_dir};
use crate::control::random_id;
use crate::datadir::{self, read_if_present};

/// Name of the marker in a linked or mounted directory.
pub const MARKER: &str = "ringfence.owner";
/// Name of the record. A data directory that never had an external part has none.
const RECORD: &str = "layout.json";

#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    tokens: Vec<String>,
    external: BTreeSet<String>,
}

/// The external parts of a data directory, and this process's locks on them.
#[derive(Debug)]
pub struct Ownership {
    data: PathBuf,
    record: Record,
    /// The token of this start, once the record accepts it.
    token: Option<String>,
    locks: BTreeMap<PathBuf, File>,
}

/// Makes `dir` an ordinary directory again.
pub(super) fn unmark(dir: &Path) -> Result<(), LayoutError> {
    [LOCATION, MARKER]
        .iter()
        .try_for_each(|name| remove_file(&dir.join(name)))
}

impl Ownership {
    pub(super) fn read(data: &Path) -> Result<Ownership, LayoutError> {
        let path = data.join(RECORD);
        let record = match read_if_present(&path)? {
            Some(bytes) => serde_json::from_slice(&bytes)
                .map_err(|source| LayoutError::DamagedRecord { path, source })?,
            None => Record::default(),
        };
        Ok(Ownership {
            data: data.to_owned(),
            record,
            token: None,
            locks: BTreeMap::new(),
        })
    }

    /// The parts that are links or mounts.
    pub(crate) fn external(&self) -> impl Iterator<Item = PathBuf> {
        self.record.external.iter().map(|path| self.data.join(path))
    }

    pub(super) fn verify(&self, parts: &[Part]) -> Result<(), LayoutError> {
        // First, because the advice for other faults would hand a copy its original's records.
        for part in parts.iter().filter(|part| part.is_external) {
            self.refuse_foreign(&self.data.join(&part.path), &part.path)?;
        }
        // Partitions and generations get deleted; these two never do.
        let expected = [JOURNAL, LOGS]
            .into_iter()
            .chain(parts.iter().map(|part| part.path.as_str()));
        for part in expected.filter(|part| self.record.external.contains(*part)) {
            let path = self.data.join(part);
            // A linked partition may have been deleted and created again as a plain directory.
            if !self.is_marked(&path)? && names_in(&path, names::is_partition_file)?.is_empty() {
                return Err(LayoutError::NotMounted { path });
            }
        }
        Ok(())
    }

    /// Refuses `dir` as the part `name` if it is another data directory's.
    pub(super) fn refuse_foreign(&self, dir: &Path, name: &str) -> Result<(), LayoutError> {
        location::refuse_taken(dir, name, &self.data)?;
        if self.is_marked(dir)? && self.is_left_behind(dir)? {
            return Err(LayoutError::NotCopied { path: dir.to_owned() });
        }
        Ok(())
    }

    /// Whether the record was copied, but not `dir`, which does not name its owner: no start of 0.7.0 or later has used it.
    fn is_left_behind(&self, dir: &Path) -> Result<bool, LayoutError> {
        let marker = dir.join(MARKER);
        Ok(location::read(dir)?.is_none()
            && location::is_copy(&self.data.join(RECORD))
            && !location::is_copy(&marker)
            && marker.metadata().is_ok_and(|it| it.len() > 0))
    }

    /// Whether `dir` has a valid marker; another owner's is an error. An empty marker is valid: the operator consented,
    /// or its creation was interrupted.
    fn is_marked(&self, dir: &Path) -> Result<bool, LayoutError> {
        let Some(marker) = read_if_present(&dir.join(MARKER))? else {
            return Ok(false);
        };
        let is_blank = marker.iter().all(|byte| *byte == 0);
        if is_blank || self.record.tokens.iter().any(|token| token.as_bytes() == marker) {
            Ok(true)
        } else {
            Err(LayoutError::OtherOwner { path: dir.to_owned() })
        }
    }

    /// Locks the external parts: a copy of the data directory has its own lock file, but the same links.
    pub(super) fn lock_all(&mut self, parts: &[Part]) -> Result<(), LayoutError> {
        parts
            .iter()
            .filter(|part| part.is_external)
            .try_for_each(|part| self.lock(&self.data.join(&part.path)))
    }

    pub(super) fn lock(&mut self, dir: &Path) -> Result<(), LayoutError> {
        let path = dir.canonicalize().map_err(failed("cannot resolve", dir))?;
        if self.locks.contains_key(&path) {
            return Ok(());
        }
        let file = File::open(&path).map_err(failed("cannot open", &path))?;
        match datadir::try_lock(&file) {
            Ok(true) => {}
            Ok(false) => return Err(LayoutError::InUse { path }),
            // NFS cannot lock a directory.
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot lock; make sure that no other broker uses it");
            }
        }
        self.locks.insert(path, file);
        Ok(())
    }

    /// Writes this start's token into `dir`: in place and within one sector, so that a full disk or a crash does no harm.
    pub(super) fn mark(&mut self, dir: &Path) -> Result<(), LayoutError> {
        let (token, path) = (self.token()?, dir.join(MARKER));
        let write = || {
            let mut file = File::options()
                .create(true)
                .truncate(false)
                .write(true)
                .open(&path)?;
            file.write_all(token.as_bytes())?;
            file.sync_all()
        };
        write().map_err(failed("cannot write", &path))?;
        location::note(dir, &self.data);
        sync_dir(dir)
    }

    fn token(&mut self) -> Result<String, LayoutError> {
        if let Some(token) = &self.token {
            return Ok(token.clone());
        }
        let id = random_id().map_err(failed("cannot make a token for", &self.data))?;
        let token = format!("{:032x}", u128::from_be_bytes(id));
        self.record.tokens.push(token.clone());
        self.save()?;
        Ok(self.token.insert(token).clone())
    }

    /// Marks and records the parts that are external now.
    pub(super) fn renew(&mut self, parts: &[Part]) -> Result<(), LayoutError> {
        let (external, internal): (Vec<_>, Vec<_>) = parts.iter().partition(|part| part.is_external);
        if external.is_empty() && self.record.external.is_empty() {
            return Ok(());
        }
        for part in &external {
            self.mark(&self.data.join(&part.path))?;
        }
        let renewed = Record {
            tokens: self.token.iter().cloned().collect(),
            external: external.iter().map(|part| part.path.clone()).collect(),
        };
        let before = std::mem::replace(&mut self.record, renewed);
        self.save()?;
        // A lock on the journal's former directory would keep its disk from being unmounted.
        let in_use: BTreeSet<PathBuf> = self
            .external()
            .filter_map(|path| path.canonicalize().ok())
            .collect();
        self.locks.retain(|path, _| in_use.contains(path));
        let mut moved_back = internal
            .iter()
            .filter(|part| before.external.contains(&part.path));
        moved_back.try_for_each(|part| unmark(&self.data.join(&part.path)))
    }

    fn save(&self) -> Result<(), LayoutError> {
        let bytes = serde_json::to_vec_pretty(&self.record).expect("strings are valid JSON");
        Ok(datadir::replace(&self.data, RECORD, &bytes)?)
    }
}
