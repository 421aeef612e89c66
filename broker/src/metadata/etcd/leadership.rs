//! Who is the controller: one key with a lease.
//!
//! The transaction that takes the key also raises the controller epoch, so no two reigns have the same one. A reign is
//! known by the revision at which its key was made; the key is never written again.

use std::time::Duration;

use etcd_client::{Client, Error, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse};

use super::failure::says;
use super::{Etcd, revision, version};
use crate::metadata::records::{CONTROLLER, CONTROLLER_EPOCH, ControllerEpochRecord, decode, encode};
use crate::metadata::{ControllerEpoch, MetadataError, Version};

/// Attempts at an election. One fails when a whole reign of somebody else fits between a read and a write.
const ATTEMPTS: usize = 10;

/// The right to change records, until somebody else has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// Number of the reign.
    pub epoch: ControllerEpoch,
    /// Revision at which the controller key was made: the name of the reign in etcd.
    pub create_revision: Version,
    /// The lease that keeps the key.
    pub lease: i64,
    /// How long it lasts, counted from the moment before it was asked for or last renewed. At least what was wished.
    pub ttl: Duration,
}

/// A controller as others see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Controller {
    /// The name of its reign, to depose it.
    pub create_revision: Version,
    /// What it said about itself when it took the key.
    pub value: Vec<u8>,
}

/// How an election ended.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Campaign {
    /// We are the controller.
    Won(Leadership),
    /// This one is.
    Lost(Controller),
}

/// What became of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Renewal {
    /// It lasts its full time again. The key may be gone nevertheless: somebody may have deposed us.
    Renewed,
    /// It ended, and the reign with it.
    Gone,
}

impl Etcd {
    /// Who is the controller.
    ///
    /// # Errors
    /// When etcd does not answer.
    pub async fn controller(&self) -> Result<Option<Controller>, MetadataError> {
        Ok(self.controller_at().await?.0)
    }

    /// The same, with the revision at which it is so: that of all that was committed before this was asked, or a later one.
    pub(crate) async fn controller_at(&self) -> Result<(Option<Controller>, Version), MetadataError> {
        let answer = self.get(CONTROLLER).await?;
        Ok((answer.kvs().first().map(controller), revision(answer.header())))
    }

    /// Becomes the controller if there is none. `value` tells the others who and where it is; `ttl` is how long it stays
    /// without being renewed, in whole seconds (etcd has a least time of its own, 2 s by default).
    ///
    /// # Errors
    /// When etcd does not answer. Should the key have been taken all the same, it goes with its lease.
    pub async fn campaign(&self, ttl: Duration, value: &[u8]) -> Result<Campaign, MetadataError> {
        // Spares etcd the lease.
        if let Some(present) = self.controller().await? {
            return Ok(Campaign::Lost(present));
        }
        let seconds = i64::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        let call = |mut client: Client| async move { client.lease_grant(seconds, None).await };
        let granted = self.members.order(call).await?;
        let ttl = Duration::from_secs(granted.ttl().unsigned_abs());
        let outcome = self.stand(granted.id(), ttl, value).await;
        if !matches!(outcome, Ok(Campaign::Won(_)))
            && let Err(error) = self.revoke(granted.id()).await
        {
            tracing::debug!(%error, "cannot revoke the lease of a lost controller election; it will expire");
        }
        outcome
    }

    async fn stand(&self, lease: i64, ttl: Duration, value: &[u8]) -> Result<Campaign, MetadataError> {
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
            let answer = self.transact(request).await?;
            if answer.succeeded() {
                return Ok(Campaign::Won(Leadership {
                    epoch,
                    create_revision: revision(answer.header()),
                    lease,
                    ttl,
                }));
            }
            if let Some(TxnOpResponse::Get(found)) = answer.op_responses().first()
                && let Some(other) = found.kvs().first()
            {
                return Ok(Campaign::Lost(controller(other)));
            }
        }
        let reason = format!("the controller changed {ATTEMPTS} times during a controller election");
        Err(MetadataError::Storage(reason))
    }

    /// The epoch of the next reign, and the version of the record that holds the last one.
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

    /// Keeps the lease for another full time. Call it several times in that; after an error, again.
    ///
    /// # Errors
    /// When etcd does not answer: the lease runs on from the last renewal.
    pub async fn renew(&self, leadership: &Leadership) -> Result<Renewal, MetadataError> {
        let lease = leadership.lease;
        let call = |mut client: Client| async move {
            match client.lease_keep_alive(lease).await {
                Ok(_) => Ok(Renewal::Renewed),
                Err(Error::LeaseKeepAliveError(_)) => Ok(Renewal::Gone),
                Err(error) => Err(error),
            }
        };
        Ok(self.members.ask(call).await?)
    }

    /// Ends our own reign, so that others need not wait for the lease.
    ///
    /// # Errors
    /// When etcd does not answer; then the reign ends with the lease.
    pub async fn resign(&self, leadership: Leadership) -> Result<(), MetadataError> {
        self.revoke(leadership.lease).await
    }

    async fn revoke(&self, lease: i64) -> Result<(), MetadataError> {
        let call = |mut client: Client| async move {
            match client.lease_revoke(lease).await {
                Err(error) if says(&error, "lease not found") => Ok(()),
                answer => answer.map(drop),
            }
        };
        Ok(self.members.ask(call).await?)
    }

    /// Ends the reign that began at `create_revision`, and no other. Whether it was still on.
    ///
    /// # Errors
    /// When etcd does not answer; then it may or may not have ended.
    pub async fn depose(&self, create_revision: Version) -> Result<bool, MetadataError> {
        let request = Txn::new()
            .when([self.is_controller(create_revision)])
            .and_then([TxnOp::delete(self.key(CONTROLLER), None)]);
        // Safe to repeat, so a silent member does not cost the whole timeout.
        let call = |mut client: Client| {
            let request = request.clone();
            async move { client.txn(request).await }
        };
        Ok(self.members.ask(call).await?.succeeded())
    }
}

pub(super) fn controller(kv: &KeyValue) -> Controller {
    Controller {
        create_revision: version(kv.create_revision()),
        value: kv.value().to_vec(),
    }
}
