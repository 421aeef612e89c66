//! Carries a [`Member`]'s messages. Unlike on the server's connection, heartbeats and responses may be lost or reordered.

use std::sync::Arc;

use ringfence_core::control_thread::member::{DiskStatus, HeartbeatId, Identity, Member, Publisher, Timing};
use ringfence_core::controller::Settings;
use ringfence_core::host::clock::NodeClock;
use ringfence_core::limits::tuning::Tuning;
use ringfence_core::metadata::silence::Suspect;
use ringfence_core::security::registry::Mirror;
use ringfence_core::security::state::ListenersRecord;
use ringfence_core::stats::ShardStats;
use ringfence_core::wire::Heartbeat;
use ringfence_engine::types::Now;
use ringfence_protocol::native::NodeId;

use super::persisted::Admin;
use super::settings::NodeSettings;
use super::{MS, Plan, SESSION_MS};

/// A node sends another heartbeat when the response is this late.
const HEARTBEAT_RETRY_NS: u64 = 70 * MS;

pub(super) fn timing(plan: &Plan) -> Timing {
    let (session_ms, max_wait_ms) = if plan.has_default_timeouts() {
        (Settings::default().session_ms, Timing::MAX_WAIT_MS)
    } else {
        (SESSION_MS, 80)
    };
    Timing {
        session_ns: session_ms * MS,
        max_wait_ms,
        renewals: u64::MAX,
    }
}

/// Where the response to a heartbeat goes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sender {
    pub(super) node: NodeId,
    pub(super) generation: u64,
    pub(super) heartbeat: HeartbeatId,
    /// See [`BrokerSession::connection`].
    pub(super) connection: Option<u64>,
}

/// The session of one incarnation.
pub(super) struct BrokerSession {
    pub(super) member: Member,
    pub(super) publisher: Publisher,
    /// The store's revision and its number of restores, as of the last update that the node applied.
    pub(super) applied: (u64, u32),
    /// When to send a heartbeat although one may be in flight, because it may be lost.
    pub(super) retry_at: u64,
    retry_ns: u64,
    /// The controller that it has last told the store to be silent.
    pub(super) suspect: Option<Suspect>,
    /// The controller's term, if that runs on a broker. Messages do not outlast it.
    pub(super) connection: Option<u64>,
    /// The process comes from a snapshot.
    pub(super) is_resumed: bool,
}

impl BrokerSession {
    /// Switches the admin service to cluster mode, and opens its session.
    pub(super) fn join(
        identity: Identity,
        stats: Vec<Arc<ShardStats>>,
        admin: &mut Admin,
        settings: &NodeSettings,
        timing: Timing,
        tuning: Tuning,
    ) -> BrokerSession {
        admin.join().expect("it wrote the records itself");
        let mirror = Mirror::load(admin.store_mut(), &ListenersRecord::default())
            .expect("it wrote the records itself");
        let settings = Arc::new(settings.live(identity.broker.node));
        BrokerSession {
            member: Member::new(identity, timing, tuning, stats, admin, &settings),
            publisher: Publisher::new(mirror, settings),
            applied: (0, 0),
            retry_at: 0,
            retry_ns: u64::from(timing.max_wait_ms) * MS + HEARTBEAT_RETRY_NS,
            suspect: None,
            connection: None,
            is_resumed: false,
        }
    }

    /// Returns the next heartbeat, if one is due. `now` is the simulated time, and `own` the node's.
    pub(super) fn next_heartbeat(
        &mut self,
        now: u64,
        own: Now,
        clock: &mut NodeClock,
        admin: &mut Admin,
    ) -> Option<(Sender, Heartbeat)> {
        // The local store syncs at once. A slow sync is simulated by delaying the commands that follow it.
        if !self.member.poll(admin, &self.publisher, DiskStatus::default()) && now < self.retry_at {
            return None;
        }
        self.retry_at = now + self.retry_ns;
        let (id, heartbeat) = self.member.heartbeat(own, clock, admin, &self.publisher);
        let sender = Sender {
            node: heartbeat.broker.node,
            generation: heartbeat.broker.generation,
            heartbeat: id,
            connection: self.connection,
        };
        Some((sender, heartbeat))
    }
}
