//! Calls about etcd itself: whether it accepts writes, its size, and compaction.

use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp};
use ringfence_core::metadata::Version;

use super::failure::{Failure, Rejection};
use super::{Etcd, end_of, revision, signed};

/// The key that the write probe names. It is never written.
const PROBE: &str = "probe";

/// The database of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DatabaseSize {
    /// Bytes of the file, which the quota applies to.
    pub(crate) allocated: u64,
    /// The same without free pages.
    pub(crate) in_use: u64,
    /// Reported since etcd 3.6.
    pub(crate) quota: Option<u64>,
}

impl Etcd {
    /// Checks that a write would succeed now, and returns the current revision.
    ///
    /// etcd checks quorum, permissions and quota for both branches of a transaction. A put behind a condition that
    /// never holds meets all of them and adds nothing to the history.
    pub async fn probe_write(&self) -> Result<Version, Failure> {
        let call = |mut client: Client| {
            let request = Txn::new()
                .when([Compare::version(self.key(PROBE), CompareOp::Less, 0)])
                .and_then([TxnOp::put(self.key(PROBE), "", None)]);
            async move { client.txn(request).await }
        };
        Ok(revision(self.members.call_with_retry(call).await?.header()))
    }

    /// Returns the database size of the current member; `None` if our user lacks the permission.
    pub(crate) async fn size(&self) -> Result<Option<DatabaseSize>, Failure> {
        let call = |mut client: Client| async move { if_permitted(client.status().await) };
        Ok(self
            .members
            .call_with_retry(call)
            .await?
            .map(|status| DatabaseSize {
                allocated: status.db_size().unsigned_abs(),
                in_use: status.raft_used_db_size().unsigned_abs(),
                quota: u64::try_from(status.db_size_quota())
                    .ok()
                    .filter(|quota| *quota > 0),
            }))
    }

    /// Whether etcd is known to hold no key outside our prefix.
    pub(super) async fn is_dedicated(&self) -> Result<bool, Failure> {
        let below = (vec![0], GetOptions::new().with_range(&*self.prefix));
        let above = (end_of(&self.prefix), GetOptions::new().with_from_key());
        for (from, range) in [below, above] {
            let call = |mut client: Client| {
                let (from, range) = (from.clone(), range.clone().with_count_only());
                async move { if_permitted(client.get(from, Some(range)).await) }
            };
            if self
                .members
                .call_with_retry(call)
                .await?
                .is_none_or(|found| found.count() > 0)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Discards the history of all keys before `revision`; false if our user may not.
    pub(super) async fn compact(&self, revision: Version) -> Result<bool, Failure> {
        let call = |mut client: Client| async move {
            match client.compact(signed(revision.0), None).await {
                Err(error) if Rejection::of(&error) == Some(Rejection::Compacted) => Ok(true),
                response => Ok(if_permitted(response)?.is_some()),
            }
        };
        self.members.call_with_retry(call).await
    }
}

/// A user that is confined to our prefix is normal, and no reason to try another member.
fn if_permitted<T>(response: Result<T, etcd_client::Error>) -> Result<Option<T>, etcd_client::Error> {
    match response {
        Err(error) if Rejection::of(&error) == Some(Rejection::PermissionDenied) => Ok(None),
        response => response.map(Some),
    }
}
