//! Metadata of a cluster in etcd: records under a prefix, changed by one controller at a time.
//!
//! The version of a record is etcd's revision at its last write. The controller passes its [`Leadership`] with each
//! write, and etcd applies nothing after that term has ended, however late the request arrives. Reads are linearizable.
//!
//! Runs on a tokio runtime. Each request ends within the configured timeout. A snapshot and an election take several
//! requests, and stop at the first failure.
//!
//! A broker uses one member until it fails. Reads are retried on the others; a write is sent once. Listings are paged
//! at a single revision. Only the `controller` key is leased or watched. It is also polled every 400 ms, so that a
//! frozen member cannot hide a vacancy. Every 2 s each broker probes etcd with an empty transaction, a read and a
//! status call. A write that fails with NOSPACE is read back, because etcd may have applied it.

mod compaction;
mod connector;
mod failure;
mod leadership;
mod listing;
mod maintenance;
mod members;
mod outcome;
mod tls;
mod watch;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub(crate) use compaction::Compactor;
use etcd_client::{
    Compare, CompareOp, GetOptions, GetResponse, KeyValue, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
pub(crate) use failure::{Failure, FailureKind};
pub use leadership::{Campaign, Controller, Leadership, Renewal};
pub(crate) use maintenance::DatabaseSize;
use ringfence_core::metadata::records::{BROKERS, BrokerRecord, CONTROLLER, decode};
use ringfence_core::metadata::{Commit, MetadataError, Transaction, Version, Versioned};
use ringfence_core::settings::etcd::EtcdConfig;

use members::Members;
use outcome::Expected;

/// The maximum number of guards, and of writes, in a transaction (etcd's default limit). The controller's own guard
/// counts.
pub const MAX_OPERATIONS: usize = 128;
/// The maximum bytes of keys and values in a transaction. etcd's limit is 1.5 MiB including overhead.
pub const MAX_BYTES: usize = 1 << 20;

/// Attempts at a listing. One fails if etcd compacts its revision meanwhile.
const MAX_LISTING_ATTEMPTS: usize = 5;

/// A connection to the metadata of a cluster; clones share it.
#[derive(Clone)]
pub struct Etcd {
    members: Arc<Members>,
    prefix: Arc<str>,
}

/// All records at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot has every write up to this revision, and none after it.
    pub revision: Version,
    /// Sorted by key.
    pub records: Vec<(String, Versioned)>,
}

impl Etcd {
    /// Connects, and makes sure that records can be read.
    ///
    /// # Errors
    /// When no member responds in time or permits the read, or a TLS file cannot be read.
    pub async fn connect(config: &EtcdConfig) -> Result<Etcd, MetadataError> {
        let store = Etcd {
            members: Arc::new(Members::new(config)?),
            prefix: config.prefix.as_str().into(),
        };
        store.read(CONTROLLER).await?;
        Ok(store)
    }

    /// The record under `key`.
    ///
    /// # Errors
    /// When etcd does not respond.
    pub async fn read(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        let mut response = self.get(key).await?;
        Ok(response.take_kvs().pop().map(versioned))
    }

    /// Every record under the prefix, at one revision.
    ///
    /// # Errors
    /// When etcd does not respond, or a key is not UTF-8.
    pub async fn snapshot(&self) -> Result<Snapshot, MetadataError> {
        for _ in 0..MAX_LISTING_ATTEMPTS {
            if let Some(snapshot) = listing::list(self).await? {
                return Ok(snapshot);
            }
        }
        let reason = "etcd is compacted faster than its records can be listed";
        Err(MetadataError::Storage(reason.into()))
    }

    /// Applies `transaction` if its guards hold and the term of `leadership`, if given, has not ended.
    ///
    /// # Errors
    /// [`MetadataError::Storage`] leaves open whether it was applied, or still will be: only a later write to one of its
    /// guarded records settles that. Every other error means that it was not and will not be: [`MetadataError::Deposed`],
    /// [`MetadataError::TooLarge`], [`MetadataError::Full`].
    pub async fn commit(
        &self,
        transaction: Transaction,
        leadership: Option<&Leadership>,
    ) -> Result<Commit, MetadataError> {
        let Transaction { guards, writes } = transaction;
        check_size(&guards, &writes, leadership)?;
        let term_guard = leadership.map(|leadership| self.is_controller(leadership.create_revision));
        let versions = guards
            .iter()
            .map(|(key, version)| self.has_version(key, *version));
        let requested = leadership.map(|_| CONTROLLER).into_iter();
        let found = requested.chain(guards.iter().map(|(key, _)| key.as_str()));
        let found = found.map(|key| TxnOp::get(self.key(key), Some(GetOptions::new().with_keys_only())));
        // etcd allows only one write per key in a transaction, so the last one wins.
        let writes: BTreeMap<String, Option<Vec<u8>>> = writes.into_iter().collect();
        let expected = Expected::of(self, &guards, &writes).await?;
        let writes = writes.iter().map(|(key, value)| match value {
            Some(value) => TxnOp::put(self.key(key), value.as_slice(), None),
            None => TxnOp::delete(self.key(key), None),
        });
        let request = Txn::new()
            .when(term_guard.into_iter().chain(versions).collect::<Vec<_>>())
            .and_then(writes.collect::<Vec<_>>())
            .or_else(found.collect::<Vec<_>>());
        let response = match self.transact(request).await {
            Err(MetadataError::Full) => return expected.resolve(self, leadership).await,
            response => response?,
        };
        if response.succeeded() {
            return Ok(Commit::Applied(revision(response.header())));
        }
        refusal(&response, &guards, leadership)
    }

    /// A view of the records whose keys start with `prefix`, with that prefix stripped.
    pub(crate) fn below(&self, prefix: &str) -> Etcd {
        Etcd {
            members: Arc::clone(&self.members),
            prefix: self.key(prefix).into(),
        }
    }

    /// The registered brokers, whether they run or not.
    pub(crate) async fn brokers(&self) -> Result<BTreeMap<u32, BrokerRecord>, MetadataError> {
        let records = self.below(BROKERS).snapshot().await?.records;
        let parse =
            |(key, found): &(String, Versioned)| Some((key.parse().ok()?, decode(key, &found.value).ok()?));
        Ok(records.iter().filter_map(parse).collect())
    }

    async fn transact(&self, request: Txn) -> Result<TxnResponse, MetadataError> {
        let call = |mut client: etcd_client::Client| {
            let request = request.clone();
            async move { client.txn(request).await }
        };
        Ok(self.members.call_once_only(call).await?)
    }

    async fn get(&self, key: &str) -> Result<GetResponse, MetadataError> {
        let key = self.key(key);
        let call = |mut client: etcd_client::Client| {
            let key = key.clone();
            async move { client.get(key, None).await }
        };
        Ok(self.members.call_with_retry(call).await?)
    }

    fn key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    fn has_version(&self, key: &str, version: Version) -> Compare {
        Compare::mod_revision(self.key(key), CompareOp::Equal, signed(version.0))
    }

    /// Holds while the controller key has the create revision `created`; with 0, while there is no controller.
    fn is_controller(&self, created: Version) -> Compare {
        Compare::create_revision(self.key(CONTROLLER), CompareOp::Equal, signed(created.0))
    }
}

impl fmt::Debug for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Etcd")
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}

fn check_size(
    guards: &[(String, Version)],
    writes: &[(String, Option<Vec<u8>>)],
    leadership: Option<&Leadership>,
) -> Result<(), MetadataError> {
    let operations = writes.len().max(guards.len() + usize::from(leadership.is_some()));
    // A guard's key is sent twice: for the comparison, and for the read in the failure branch.
    let guarded: usize = guards.iter().map(|(key, _)| 2 * key.len()).sum();
    let size = |(key, value): &(String, Option<Vec<u8>>)| key.len() + value.as_ref().map_or(0, Vec::len);
    let bytes = guarded + writes.iter().map(size).sum::<usize>();
    if operations > MAX_OPERATIONS || bytes > MAX_BYTES {
        return Err(MetadataError::TooLarge { operations, bytes });
    }
    Ok(())
}

/// Determines why a transaction was not applied, from the versions that its failure branch read.
fn refusal(
    response: &TxnResponse,
    guards: &[(String, Version)],
    leadership: Option<&Leadership>,
) -> Result<Commit, MetadataError> {
    let mut found = response
        .op_responses()
        .into_iter()
        .map(|response| match response {
            TxnOpResponse::Get(found) => found.kvs().first().cloned(),
            _ => None,
        });
    if let Some(leadership) = leadership {
        let created = found.next().flatten().map_or(0, |kv| kv.create_revision());
        if created != signed(leadership.create_revision.0) {
            return Err(MetadataError::Deposed);
        }
    }
    for ((key, wanted), found) in guards.iter().zip(found) {
        if found.map_or(0, |kv| kv.mod_revision()) != signed(wanted.0) {
            return Ok(Commit::Conflict { key: key.clone() });
        }
    }
    let reason = "etcd refused a transaction whose guards hold";
    Err(MetadataError::Storage(reason.into()))
}

fn versioned(kv: KeyValue) -> Versioned {
    Versioned {
        version: version(kv.mod_revision()),
        value: kv.into_key_value().1,
    }
}

/// Revisions of etcd count up from 1.
fn version(revision: i64) -> Version {
    Version(revision.unsigned_abs())
}

fn revision(header: Option<&etcd_client::ResponseHeader>) -> Version {
    version(header.map_or(0, |header| header.revision()))
}

/// Converts to etcd's signed type. It saturates, to a value that etcd never issues.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The first key after all keys that begin with `prefix`.
fn end_of(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1; // UTF-8 never contains the byte 255.
    }
    end
}
