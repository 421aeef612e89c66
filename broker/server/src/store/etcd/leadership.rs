//! Controller election: one key with a lease.
//!
//! The transaction that creates the key also raises the controller epoch, so no two terms share an epoch. The key is
//! never rewritten, and its create revision identifies the term.

use std::time::Duration;

use etcd_client::{Client, Error, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse};
use ringfence_core::metadata::records::{
    CONTROLLER, CONTROLLER_EPOCH, ControllerEpochRecord, decode, encode,
};
use ringfence_core::metadata::{MetadataError, Version};
use ringfence_protocol::native::ControllerEpoch;

use super::failure::Rejection;
use super::{Etcd, revision, version};

/// Election attempts. One fails if another broker's whole term fits between the read and the write.
const ATTEMPTS: usize = 10;

/// A controller's right to change records during its term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// The controller epoch of the term.
    pub epoch: ControllerEpoch,
    /// The revision at which the controller key was created, which identifies the term in etcd.
    pub create_revision: Version,
    /// The id of the key's lease.
    pub(crate) lease: i64,
    /// The lease's TTL, counted from just before the grant or the last renewal was sent. At least the requested TTL.
    pub ttl: Duration,
}

/// The current controller, as read from etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Controller {
    /// Identifies its term for [`Etcd::depose`].
    pub create_revision: Version,
    /// The value that it stored in the controller key.
    pub value: Vec<u8>,
}

/// The outcome of a controller election.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Campaign {
    /// This broker is the controller.
    Won(Leadership),
    /// Another broker is the controller.
    Lost(Controller),
}

/// The outcome of a lease renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Renewal {
    /// The lease has its full TTL again. The key may still be gone, if another broker has deposed this controller.
    Renewed,
    /// The lease has expired, which ends the term.
    Gone,
}

impl Etcd {
    /// Returns the current controller, if there is one.
    ///
    /// # Errors
    /// When etcd does not respond.
    pub async fn controller(&self) -> Result<Option<Controller>, MetadataError> {
        Ok(self.controller_at().await?.0)
    }

    /// Also returns the revision of the read, which covers everything committed before the call.
    pub(crate) async fn controller_at(&self) -> Result<(Option<Controller>, Version), MetadataError> {
        let response = self.get(CONTROLLER).await?;
        Ok((
            response.kvs().first().map(controller),
            revision(response.header()),
        ))
    }

    /// Tries to become the controller if there is none. `value` gives the other brokers its identity and address. `ttl`
    /// is the lease's TTL, rounded up to whole seconds (etcd has its own minimum, 2 s by default).
    ///
    /// # Errors
    /// When etcd does not respond. If the key was created anyway, it expires with its lease.
    pub async fn campaign(&self, ttl: Duration, value: &[u8]) -> Result<Campaign, MetadataError> {
        // Avoids granting a lease when there already is a controller.
        if let Some(present) = self.controller().await? {
            return Ok(Campaign::Lost(present));
        }
        let seconds = i64::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        let call = |mut client: Client| async move { client.lease_grant(seconds, None).await };
        let granted = self.members.call_once_only(call).await?;
        let ttl = Duration::from_secs(granted.ttl().unsigned_abs());
        let outcome = self.try_acquire(granted.id(), ttl, value).await;
        if !matches!(outcome, Ok(Campaign::Won(_)))
            && let Err(error) = self.revoke(granted.id()).await
        {
            tracing::debug!(%error, "cannot revoke the lease of a lost controller election; it will expire");
        }
        outcome
    }

    async fn try_acquire(&self, lease: i64, ttl: Duration, value: &[u8]) -> Result<Campaign, MetadataError> {
        for _ in 0..ATTEMPTS {
            let (epoch, held) = self.next_epoch().await?;
            let record = encode(ControllerEpochRecord { epoch: epoch.0 });
            let with_lease = PutOptions::new().with_lease(lease);
            let request = Txn::new()
                .when([
                    self.is_controller(Version(0)),
                    self.has_version(CONTROLLER_EPOCH, held),
                ])
                .and_then([
                    TxnOp::put(self.key(CONTROLLER), value, Some(with_lease)),
                    TxnOp::put(self.key(CONTROLLER_EPOCH), record, None),
                ])
                .or_else([TxnOp::get(self.key(CONTROLLER), None)]);
            let response = self.transact(request).await?;
            if response.succeeded() {
                return Ok(Campaign::Won(Leadership {
                    epoch,
                    create_revision: revision(response.header()),
                    lease,
                    ttl,
                }));
            }
            if let Some(TxnOpResponse::Get(found)) = response.op_responses().first()
                && let Some(other) = found.kvs().first()
            {
                return Ok(Campaign::Lost(controller(other)));
            }
        }
        let reason = format!("the controller changed {ATTEMPTS} times during a controller election");
        Err(MetadataError::Storage(reason))
    }

    /// Returns the next controller epoch, and the version of the record that holds the last one.
    async fn next_epoch(&self) -> Result<(ControllerEpoch, Version), MetadataError> {
        let Some(found) = self.read(CONTROLLER_EPOCH).await? else {
            return Ok((ControllerEpoch(1), Version(0)));
        };
        let last: ControllerEpochRecord = decode(CONTROLLER_EPOCH, &found.value)?;
        if last.epoch >= i32::MAX.unsigned_abs() {
            return Err(MetadataError::Damaged {
                key: CONTROLLER_EPOCH.into(),
                reason: format!("there is no epoch after {}", last.epoch),
            });
        }
        Ok((ControllerEpoch(last.epoch + 1), found.version))
    }

    /// Renews the lease for its full TTL. Call it several times per TTL, and retry after an error.
    ///
    /// # Errors
    /// When etcd does not respond. The TTL then still counts from the last renewal.
    pub async fn renew(&self, leadership: &Leadership) -> Result<Renewal, MetadataError> {
        let lease = leadership.lease;
        let call = |mut client: Client| async move {
            match client.lease_keep_alive(lease).await {
                Ok(_) => Ok(Renewal::Renewed),
                Err(Error::LeaseKeepAliveError(_)) => Ok(Renewal::Gone),
                Err(error) => Err(error),
            }
        };
        Ok(self.members.call_with_retry(call).await?)
    }

    /// Ends this controller's term, so that the other brokers need not wait for the lease to expire.
    ///
    /// # Errors
    /// When etcd does not respond. The term then ends when the lease expires.
    pub async fn resign(&self, leadership: Leadership) -> Result<(), MetadataError> {
        self.revoke(leadership.lease).await
    }

    /// Ends the term of `epoch`, and no later one. Unlike after [`Etcd::depose`], a controller that still runs cannot renew its lease.
    /// Returns whether that term was still current.
    ///
    /// # Errors
    /// When etcd does not respond. The term may or may not have ended.
    pub async fn end_lease(&self, epoch: ControllerEpoch) -> Result<bool, MetadataError> {
        let Some(lease) = self.get(CONTROLLER).await?.kvs().first().map(KeyValue::lease) else {
            return Ok(false);
        };
        // In this order, the key cannot be newer than the epoch.
        let is_current = self.next_epoch().await?.0.0 == epoch.0 + 1;
        if is_current {
            self.revoke(lease).await?;
        }
        Ok(is_current)
    }

    async fn revoke(&self, lease: i64) -> Result<(), MetadataError> {
        let call = |mut client: Client| async move {
            match client.lease_revoke(lease).await {
                Err(error) if Rejection::of(&error) == Some(Rejection::LeaseNotFound) => Ok(()),
                response => response.map(drop),
            }
        };
        Ok(self.members.call_with_retry(call).await?)
    }

    /// Ends the term that began at `create_revision`, and no other. Returns whether that term was still current.
    ///
    /// # Errors
    /// When etcd does not respond. The term may or may not have ended.
    pub async fn depose(&self, create_revision: Version) -> Result<bool, MetadataError> {
        let request = Txn::new()
            .when([self.is_controller(create_revision)])
            .and_then([TxnOp::delete(self.key(CONTROLLER), None)]);
        // The call is idempotent, so it is retried and an unresponsive member does not cost the whole timeout.
        let call = |mut client: Client| {
            let request = request.clone();
            async move { client.txn(request).await }
        };
        Ok(self.members.call_with_retry(call).await?.succeeded())
    }
}

pub(super) fn controller(kv: &KeyValue) -> Controller {
    Controller {
        create_revision: version(kv.create_revision()),
        value: kv.value().to_vec(),
    }
}
