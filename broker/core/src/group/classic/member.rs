//! A member of a classic group.

use ringfence_protocol::kafka::groups::{JoinGroupRequest, JoinProtocol};
use ringfence_protocol::kafka::wire::Blob;

use crate::group::context::{Context, Env};
use crate::group::records::ClassicMemberValue;
use crate::group::{Client, Ticket, weight};
use crate::{GroupError, MonoTime};

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) instance: Option<String>,
    pub(super) client_id: String,
    pub(super) client_host: String,
    pub(super) rebalance_timeout_ms: i32,
    session_timeout_ms: i32,
    /// In order of preference.
    pub(super) protocols: Vec<JoinProtocol>,
    pub(super) assignment: Blob,
    /// Its JoinGroup while the group prepares a rebalance, its SyncGroup while the group completes one.
    pub(super) parked: Option<Ticket>,
    /// It is evicted unless it sends a SyncGroup by then, however it heartbeats.
    pub(super) sync_by: Option<MonoTime>,
    expires_at: MonoTime,
}

impl Member {
    pub(super) fn new(client: &Client, instance: Option<String>) -> Member {
        Member {
            instance,
            client_id: client.id.clone(),
            client_host: client.host.clone(),
            ..Member::default()
        }
    }

    pub(super) fn restore(value: ClassicMemberValue, protocol: &str) -> (String, Member) {
        let member = Member {
            instance: value.instance,
            client_id: value.client_id,
            client_host: value.client_host,
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            session_timeout_ms: value.session_timeout_ms,
            protocols: vec![JoinProtocol {
                name: protocol.to_owned(),
                metadata: value.subscription,
            }],
            assignment: value.assignment,
            ..Member::default()
        };
        (value.member, member)
    }

    pub(super) fn value(&self, id: &str, protocol: &str) -> ClassicMemberValue {
        ClassicMemberValue {
            member: id.to_owned(),
            instance: self.instance.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            session_timeout_ms: self.session_timeout_ms,
            subscription: self.metadata(protocol).cloned().unwrap_or_default(),
            assignment: self.assignment.clone(),
        }
    }

    /// Without its protocols and assignment.
    pub(super) fn weight(&self, id: &str) -> usize {
        weight::classic_member(id, self.instance.as_deref(), &self.client_id)
    }

    pub(super) fn update(&mut self, env: Env<'_>, request: JoinGroupRequest) {
        self.session_timeout_ms = request.session_timeout_ms;
        self.rebalance_timeout_ms = match request.rebalance_timeout_ms {
            ..0 => request.session_timeout_ms,
            timeout => timeout,
        };
        self.protocols = request.protocols;
        self.renew(env);
    }

    pub(super) fn metadata(&self, protocol: &str) -> Option<&Blob> {
        self.protocols
            .iter()
            .find(|own| own.name == protocol)
            .map(|own| &own.metadata)
    }

    pub(super) fn renew(&mut self, env: Env<'_>) {
        self.expires_at = env.after(self.session_timeout_ms);
    }

    /// A member whose request is parked cannot heartbeat, and does not expire.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.parked
            .is_none()
            .then(|| self.expires_at.min(self.sync_by.unwrap_or(MonoTime::MAX)))
    }

    pub(super) fn unpark(&mut self, env: Env<'_>) -> Option<Ticket> {
        self.parked.take().inspect(|_| self.renew(env))
    }

    pub(super) fn refuse_parked(&mut self, cx: &mut Context<'_>, error: GroupError) {
        if let Some(ticket) = self.unpark(cx.env) {
            cx.respond(ticket, Err(error));
        }
    }

    /// A request that it repeats replaces the earlier one.
    pub(super) fn park(&mut self, cx: &mut Context<'_>, ticket: Ticket) {
        self.refuse_parked(cx, GroupError::REBALANCE_IN_PROGRESS);
        self.parked = Some(ticket);
    }
}
