//! A broker's session with the controller. Unlike the server's, it has no connection, so heartbeats and responses may be
//! lost or reordered.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::persisted::Admin;
use super::{MS, SESSION_MS};
use crate::core::metadata::boot::Boot;
use crate::core::metadata::records::FollowedRecord;
use crate::core::metadata::rollback::RollbackDetector;
use crate::core::security::SecurityState;
use crate::core::security::registry::Mirror;
use crate::core::security::state::ListenersRecord;
use crate::protocol::native::{
    BrokerInfo, ControllerEpoch, DiskId, IsrProposal, PartitionsDropped, ReplicaEnd, SessionRequest,
    SessionResponse,
};

/// A node sends another heartbeat after this long without a response.
const HEARTBEAT_RETRY_NS: u64 = 150 * MS;

/// Identifies a heartbeat by its sender's incarnation and its sequence number.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeartbeatId {
    pub(super) node: u32,
    pub(super) generation: u64,
    pub(super) sequence: u64,
}

/// The session of one incarnation.
#[derive(Default)]
pub(super) struct BrokerSession {
    /// See [`Boot`].
    rebooted: bool,
    lives: Vec<u64>,
    /// The controller epoch that the node had followed at its start, and the latest store revision that it has seen.
    followed: FollowedRecord,
    pub(super) is_copy_wanted: bool,
    pub(super) mirror: Mirror,
    /// The mirror's state as the shards have it.
    published: Arc<SecurityState>,
    /// The store's revision and its number of restores, as of the last update that the node applied.
    pub(super) applied: (u64, u32),
    epoch: ControllerEpoch,
    known: u64,
    sent_at: Option<u64>,
    /// The send time of each heartbeat without a response.
    in_flight: BTreeMap<u64, u64>,
    pub(super) wanted: Vec<IsrProposal>,
    last_sequence: u64,
    /// Completed replica deletions, each with the first heartbeat that reported it, or 0 if none has yet.
    dropped: Vec<(u64, PartitionsDropped)>,
    /// The log ends that the controller requested.
    pub(super) ends: Vec<ReplicaEnd>,
    /// The deadline of a controlled shutdown in progress.
    pub(super) shutdown_deadline: Option<u64>,
    /// `None` hides a rollback from the controller, as an earlier release does.
    pub(super) rollback: Option<RollbackDetector>,
    /// The process comes from a snapshot.
    pub(super) is_resumed: bool,
}

impl BrokerSession {
    /// Switches the admin service to cluster mode, and opens its session.
    pub(super) fn join(admin: &mut Admin, boot: &Boot) -> BrokerSession {
        admin.join().expect("it wrote the records itself");
        BrokerSession {
            rebooted: boot.rebooted,
            lives: boot.lives.clone(),
            rollback: Some(RollbackDetector::new(&boot.lives)),
            followed: admin.followed(),
            mirror: Mirror::load(admin.store_mut(), &ListenersRecord::default())
                .expect("it wrote the records itself"),
            ..BrokerSession::default()
        }
    }

    /// Returns the next heartbeat and its sequence number, if one is due.
    pub(super) fn next_heartbeat(
        &mut self,
        now: u64,
        broker: BrokerInfo,
        disk: u64,
        admin: &mut Admin,
    ) -> Option<(u64, Box<SessionRequest>)> {
        self.dropped
            .extend(admin.take_dropped().into_iter().map(|dropped| (0, dropped)));
        let is_waiting = self.sent_at.is_some_and(|at| now < at + HEARTBEAT_RETRY_NS);
        let all_reported = self.dropped.iter().all(|(sequence, _)| *sequence > 0);
        let has_applied = !admin.is_applying() && self.mirror.confirm();
        if is_waiting && !has_applied && self.wanted.is_empty() && all_reported && self.ends.is_empty() {
            return None;
        }
        self.last_sequence += 1;
        let unreported = self.dropped.iter_mut().filter(|(sequence, _)| *sequence == 0);
        unreported.for_each(|(sequence, _)| *sequence = self.last_sequence);
        self.sent_at = Some(now);
        self.in_flight.insert(self.last_sequence, now);
        let mut id = [0; 16];
        id[..8].copy_from_slice(&disk.to_be_bytes());
        let mut request = Box::new(SessionRequest {
            broker,
            disk: DiskId(id),
            followed: ControllerEpoch(self.followed.epoch).max(self.epoch),
            seen: self.followed.seen,
            controller_epoch: self.epoch,
            known: self.known,
            max_wait_ms: 80,
            leaving: self.shutdown_deadline.is_some(),
            fenced: admin.fenced().collect(),
            suspect: admin.suspects(),
            rebooted: self.rebooted && !admin.is_verified(),
            lives: self.lives.clone(),
            wanted: std::mem::take(&mut self.wanted),
            // Repeated in every heartbeat until one gets a response.
            dropped: self.dropped.iter().map(|(_, dropped)| dropped.clone()).collect(),
            ends: std::mem::take(&mut self.ends),
        });
        request
            .ends
            .extend(self.rollback.iter().flat_map(RollbackDetector::carriers));
        admin
            .copy()
            .borrow()
            .attach(&mut request, std::mem::take(&mut self.is_copy_wanted));
        self.mirror.report().attach(&mut request);
        Some((self.last_sequence, request))
    }

    /// Applies the registry's part of a metadata update. Returns the state for the shards if it has changed.
    pub(super) fn apply_registry(
        &mut self,
        response: &mut SessionResponse,
        admin: &mut Admin,
    ) -> Option<Arc<SecurityState>> {
        self.mirror
            .on_response(response, ControllerEpoch(admin.followed().epoch));
        self.mirror.save(admin.store_mut());
        let state = self.mirror.state().expect("valid records");
        let previous = std::mem::replace(&mut self.published, Arc::clone(state));
        (!Arc::ptr_eq(&previous, state)).then(|| Arc::clone(state))
    }

    /// Returns the time until which the session is valid, given that the controller received this heartbeat.
    pub(super) fn in_session(&mut self, to: HeartbeatId) -> Option<u64> {
        let sent = self.in_flight.remove(&to.sequence)?;
        self.in_flight = self.in_flight.split_off(&to.sequence);
        Some(sent + SESSION_MS * MS)
    }

    /// Handles a heartbeat response. Returns whether it has something for the admin service.
    pub(super) fn on_response(&mut self, to: HeartbeatId, response: &SessionResponse) -> bool {
        self.dropped
            .retain(|(sequence, _)| *sequence == 0 || *sequence > to.sequence);
        if response.controller_epoch < self.epoch || response.controller_epoch == ControllerEpoch(0) {
            self.sent_at = None;
            return false;
        }
        if response.controller_epoch > self.epoch || response.store > self.followed.seen {
            self.followed.seen = response.store;
        }
        let old = response.controller_epoch == self.epoch && response.revision < self.known;
        self.sent_at = None;
        if !old {
            (self.epoch, self.known) = (response.controller_epoch, response.revision);
        }
        let is_empty = response.topics.is_empty() && response.gone.is_empty() && response.asked.is_empty();
        !old && (response.anew || response.complete || !is_empty)
    }
}
