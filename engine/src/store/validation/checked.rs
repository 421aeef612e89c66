//! The proof that a batch was checked, which is all that the append path accepts.

use super::Validated;
use crate::formats::batch::{self, BatchError, BatchHeader};
use crate::partition::requests::{AppendRequest, Waiting};
use crate::types::LeaderEpoch;

/// A request with the parsed header of its batch, for [`crate::store::Store::append_at`].
#[derive(Debug)]
pub struct Checked<'a> {
    pub(crate) request: &'a AppendRequest,
    pub(crate) header: BatchHeader,
    /// The batch is replicated from the leader and is stored unchanged.
    pub(crate) is_copy: bool,
    pub(crate) is_target_checked: bool,
}

impl<'a> Checked<'a> {
    #[inline]
    pub(crate) fn new(request: &'a AppendRequest, header: BatchHeader) -> Checked<'a> {
        Checked {
            request,
            header,
            is_copy: false,
            is_target_checked: false,
        }
    }

    /// A marker or a transactional batch that a coordinator has built. Its records are not validated.
    ///
    /// # Errors
    /// The header is malformed.
    pub fn from_coordinator(request: &'a AppendRequest) -> Result<Checked<'a>, BatchError> {
        Ok(Checked::new(request, BatchHeader::parse(&request.batch)?))
    }

    /// A batch of the leader's log, which keeps its offsets, epoch and timestamp. The request's epoch is ignored.
    ///
    /// # Errors
    /// See [`batch::validate_copy`].
    #[inline]
    pub fn from_leader(request: &'a AppendRequest) -> Result<Checked<'a>, BatchError> {
        Ok(Checked {
            request,
            header: batch::validate_copy(&request.batch)?,
            is_copy: true,
            is_target_checked: false,
        })
    }

    /// A batch of another cluster's log, which keeps its offsets and timestamp, and gets the request's epoch.
    ///
    /// # Errors
    /// It is damaged, or was not made by [`batch::import`].
    #[doc(hidden)]
    pub fn imported(request: &'a AppendRequest) -> Result<Checked<'a>, BatchError> {
        let header = BatchHeader {
            leader_epoch: Some(request.epoch),
            ..batch::import::validate(&request.batch)?
        };
        Ok(Checked {
            is_copy: true,
            ..Checked::new(request, header)
        })
    }

    /// Spares the append the checks of [`crate::store::Store::check_append_at`]. The store must not have changed since they passed.
    #[inline]
    pub fn skip_target_check(&mut self) {
        self.is_target_checked = true;
    }

    /// The header that the batch will be stored with, except for what the leader assigns.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The owned form of a producer's batch, for an append that has to wait for something else.
    #[must_use]
    pub fn to_validated(&self) -> Validated {
        debug_assert!(!self.is_copy, "a copy would be stamped again");
        Validated {
            request: self.request.clone(),
            header: self.header,
        }
    }

    /// The leader epoch that the batch will be stored with.
    #[inline]
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        if self.is_copy {
            self.header.leader_epoch.unwrap_or(self.request.epoch)
        } else {
            self.request.epoch
        }
    }

    pub(crate) fn from_waiting(waiting: &'a Waiting) -> Checked<'a> {
        Checked {
            request: &waiting.request,
            header: waiting.header,
            is_copy: waiting.copied,
            is_target_checked: false,
        }
    }

    pub(crate) fn to_waiting(&self, since: u64) -> Waiting {
        Waiting {
            request: self.request.clone(),
            copied: self.is_copy,
            header: self.header,
            since,
        }
    }
}
