//! The outcome of a transaction that etcd failed with NOSPACE.
//!
//! etcd checks its quota before it proposes a transaction and again when it applies it. If only the second check fails,
//! it applies the transaction and still reports the error. Nothing is in flight by then, so the keys tell what happened.

use std::collections::BTreeMap;

use ringfence_core::metadata::{Commit, MetadataError, Version};

use super::{Etcd, Leadership, revision, versioned};

/// What a transaction leaves behind if it is applied.
pub(super) struct Expected<'a> {
    guards: &'a [(String, Version)],
    writes: &'a BTreeMap<String, Option<Vec<u8>>>,
    /// An equal value written at or before this revision is not this transaction's.
    after: Version,
}

impl<'a> Expected<'a> {
    /// Call it before the transaction is sent.
    pub(super) async fn of(
        store: &Etcd,
        guards: &'a [(String, Version)],
        writes: &'a BTreeMap<String, Option<Vec<u8>>>,
    ) -> Result<Expected<'a>, MetadataError> {
        let written = guards.iter().filter(|(key, _)| writes.contains_key(key));
        let after = match written.map(|(_, version)| *version).max() {
            Some(version) => version,
            None if writes.values().all(Option::is_none) => Version(0),
            None => store.controller_at().await?.1,
        };
        Ok(Expected {
            guards,
            writes,
            after,
        })
    }

    /// Reads the keys, one by one: a full etcd 3.4 refuses read-only transactions too.
    pub(super) async fn resolve(
        &self,
        store: &Etcd,
        leadership: Option<&Leadership>,
    ) -> Result<Commit, MetadataError> {
        let applied = self.applied_at(store).await?;
        // Checked last: only while the term lasts is it certain that no other controller wrote these keys.
        if let Some(leadership) = leadership {
            let term = store.controller().await?.map(|found| found.create_revision);
            if term != Some(leadership.create_revision) {
                return Err(unknown());
            }
        }
        applied.map(Commit::Applied).ok_or(MetadataError::Full)
    }

    async fn applied_at(&self, store: &Etcd) -> Result<Option<Version>, MetadataError> {
        let (mut put_at, mut read_at) = (None, None);
        for (key, value) in self.writes {
            let mut response = store.get(key).await?;
            read_at = Some(revision(response.header()));
            match (value, response.take_kvs().pop().map(versioned)) {
                (None, None) => {}
                (Some(value), Some(found)) if found.value == *value && found.version > self.after => {
                    put_at = Some(found.version);
                }
                (_, found) => {
                    let version = found.map_or(Version(0), |found| found.version);
                    let mut guards = self.guards.iter();
                    let overwritten = guards.any(|guard| guard.0 == *key && guard.1 != version);
                    return if overwritten { Err(unknown()) } else { Ok(None) };
                }
            }
        }
        Ok(put_at.or(read_at))
    }
}

fn unknown() -> MetadataError {
    MetadataError::Storage("etcd is out of space and may have applied the last change".into())
}
