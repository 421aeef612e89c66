//! Joins the cluster, and connects the [`Member`] to its session and to the shards.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfence_client::executor::spawn_local;
use ringfence_core::control_thread::admin::{Commands, RequestOrigin};
use ringfence_core::control_thread::member::{DiskStatus, HeartbeatId, Identity, Member, Timing};
use ringfence_core::limits::tuning::Tuning;
use ringfence_core::mailbox::Message;
use ringfence_core::mailbox::control::{ControlCommand, ShardEvent};
use ringfence_core::metadata::topic_memory::TopicBudget;
use ringfence_core::metadata_cache::broker_info;
use ringfence_core::wire::Update;
use ringfence_engine::io::uring::now;
use ringfence_engine::types::ShardId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{NodeId, Refusal, Response};

use super::broker_session::{BrokerSession, SessionEvent, SessionSetup};
use super::candidate::ControllerCandidate;
use super::controller_watch::{ControllerIdentity, own_loopback};
use super::monitor::Monitor;
use super::port::Port;
use super::testimony::Testifier;
use super::{Control, Joined, Phase, controller_watch, listen, port};
use crate::runtime::ServeError;
use crate::runtime::mailbox::Post;
use crate::store::etcd::Etcd;

/// See [`Timing`].
const SESSION_RENEWALS: u64 = 8;

pub(super) const NO_ETCD: &str = "etcd does not respond yet; retry";

impl Control {
    /// Joins the cluster once etcd is connected: starts the control port, the controller candidate and the session.
    pub(super) fn enter(&mut self, store: Etcd) -> Result<(), ServeError> {
        self.scenarios
            .service()
            .inspect(|service| service.set_etcd(&store));
        let Some(membership) = self.membership.take_if(|it| it.port.is_some()) else {
            self.announce();
            return Ok(());
        };

        let controller_watch = controller_watch::follow(&store);
        let inbox = port::ControllerInbox::default();
        let port = Port {
            gateway: Arc::clone(&self.gateway),
            node: self.node.clone(),
            controller_watch: controller_watch.clone(),
            inbox: Rc::clone(&inbox),
        };
        if let Some(socket) = membership.port {
            spawn_local(port::serve(listen(socket)?, port));
        }
        let session_ms = membership.settings.session_ms;
        let last_response_at = Rc::new(Cell::new(Instant::now()));
        self.health.not_ready("waiting for the cluster");
        let session = Duration::from_millis(session_ms);
        spawn_local(Monitor::new(&store, &self.node, &self.health, &last_response_at, session).run());
        let candidate = ControllerCandidate {
            store: store.clone(),
            controller_watch: controller_watch.clone(),
            inbox,
            identity: ControllerIdentity {
                node: self.node.node.0,
                address: membership.address.to_string(),
                loopback: own_loopback(),
            },
            settings: membership.settings,
            topic_budget: TopicBudget::new(&self.budgets),
            live_settings: self.settings.subscribe(),
            own_broker: self.own_broker.clone(),
            cluster: self.node.cluster,
            metrics: Arc::clone(&self.health.controller),
            has_unacked_decisions: Rc::clone(&self.has_unacked_decisions),
            yielded_at: Rc::default(),
            stats: Arc::clone(&self.health.shard_stats()[0]),
            last_response_at: Rc::clone(&last_response_at),
        };
        spawn_local(candidate.run());
        let session_setup = SessionSetup {
            gateway: Arc::clone(&self.gateway),
            store,
            controller_watch,
            cluster: self.node.cluster,
            broker: broker_info(&self.node),
            session,
            last_response_at,
        };
        self.controlled_shutdown = membership.controlled_shutdown;
        let identity = Identity {
            broker: broker_info(&self.node),
            disk: membership.disk,
            drives: ringfence_core::metadata::drives::DriveIds::of(&self.node.space),
            incarnations: membership.lives,
            is_unverified: membership.rebooted,
        };
        self.join(identity, session_setup);
        Ok(())
    }

    pub(super) fn join(&mut self, identity: Identity, setup: SessionSetup) {
        let timing = Timing {
            session_ns: setup.session.as_nanos() as u64,
            max_wait_ms: Timing::MAX_WAIT_MS,
            renewals: SESSION_RENEWALS,
        };
        let stats = self.health.shard_stats().to_vec();
        let member = Member::new(
            identity,
            timing,
            Tuning::default(),
            stats,
            &mut self.admin_service,
            self.publisher.settings(),
        );
        let testifier = Testifier::start(setup.store.clone(), self.node.node);
        let session = BrokerSession::join(setup, self.session_events.0.clone());
        self.controller_link.get_or_init(|| session.link());
        self.joined = Some(Joined {
            member,
            session,
            testifier,
            heartbeats: None,
        });
    }

    pub(super) fn send_heartbeat_if_due(&mut self) {
        let Some(Joined {
            member,
            heartbeats: Some(heartbeats),
            ..
        }) = &mut self.joined
        else {
            return;
        };
        let without_metadata = (0..self.node.shards)
            .map(ShardId)
            .filter(|_| self.local_writes.is_stalled());
        let disks = DiskStatus {
            is_syncing: self.local_writes.is_writing(),
            stalled: self.health.stalled_shards().chain(without_metadata).collect(),
        };
        while !self.is_rolled_back && member.poll(&mut self.admin_service, &self.publisher, disks.clone()) {
            let (id, heartbeat) =
                member.heartbeat(now(), &mut self.clock, &self.admin_service, &self.publisher);
            heartbeats.send(id, heartbeat);
        }
    }

    pub(super) fn joined(&mut self) -> &mut Joined {
        self.joined.as_mut().expect("only its session sends such events")
    }

    fn on_heartbeat_response(&mut self, id: HeartbeatId, update: Update) -> Result<(), ServeError> {
        let joined = self.joined.as_mut().expect("only its session sends such events");
        let Ok(accepted) = joined.member.on_response(now(), &mut self.clock, id, update) else {
            self.is_rolled_back = true;
            self.stop_shards();
            return Ok(());
        };
        self.send(accepted.commands);
        self.record_time();
        if let Some(update) = accepted.update {
            self.apply_update(update)?;
        }
        if let Some(time) = accepted.current_as_of {
            self.joined().session.set_current_as_of(time.0);
        }
        Ok(())
    }

    fn apply_update(&mut self, update: Update) -> Result<(), ServeError> {
        let Some(Joined {
            member,
            session,
            heartbeats: Some(heartbeats),
            ..
        }) = &mut self.joined
        else {
            unreachable!("a response precedes the end of its connection");
        };
        session.set_brokers(&update.metadata.brokers);
        let (published, commands) = member.apply(
            heartbeats.controller(),
            update,
            &mut self.admin_service,
            &mut self.publisher,
        )?;
        session.reach(member.peers_to_reach());
        self.on_published(published);
        self.send(commands);
        if let Ok(topics) = self.admin_service.topics() {
            self.health.isr.update(self.node.node.0, topics);
        }
        Ok(())
    }

    /// Whether the node belongs to a cluster, even before it has joined. Such a node never creates topics in its local
    /// store.
    pub(super) fn is_in_cluster(&self) -> bool {
        self.membership.is_some() || self.joined.is_some()
    }

    /// Handles a shard event that concerns the cluster.
    pub(super) fn on_cluster_event(&mut self, from: ShardId, event: ShardEvent) {
        let Some(Joined { member, session, .. }) = &mut self.joined else {
            if let ShardEvent::AdminRequest { call, .. } = event {
                let refusal = Refusal::because(WireError::NotController, NO_ETCD);
                let response = Box::new(Response::Refused(refusal));
                self.send(vec![(from, ControlCommand::AdminResponse { call, response })]);
            }
            return;
        };
        match member.on_shard_event(from, event) {
            Some(ShardEvent::Dial { node, shard }) => session.dial(from, node.0, shard),
            Some(ShardEvent::AdminRequest {
                call,
                request,
                deadline,
            }) => {
                session.forward(
                    RequestOrigin { shard: from, call },
                    *request,
                    deadline.map(|it| it.0),
                );
            }
            _ => {}
        }
    }

    pub(super) fn on_session_event(&mut self, event: SessionEvent) -> Result<(), ServeError> {
        let mut commands = Commands::new();
        match event {
            SessionEvent::EtcdConnected(store) => {
                self.etcd = Some(store.map_err(ServeError::Cluster)?);
                self.start_security(self.etcd.clone());
            }
            SessionEvent::ForShard(shard, message) => self.send_message(shard, message),
            SessionEvent::Connected(heartbeats) => {
                self.joined().member.on_connected(heartbeats.controller());
                self.joined().heartbeats = Some(heartbeats);
            }
            SessionEvent::Reached(peer) => self.joined().member.on_peer_reached(peer),
            SessionEvent::Response(id, update) => self.on_heartbeat_response(id, *update)?,
            SessionEvent::Disconnected { is_copy_wanted } => {
                self.joined().heartbeats = None;
                self.admin_service.on_session_ended();
                if is_copy_wanted {
                    self.joined().member.on_copy_wanted();
                }
            }
            SessionEvent::Waiting(why) if self.phase == Phase::Joining => {
                self.health.not_ready(format!("waiting for the cluster: {why}"));
            }
            // A broker that is already serving stays ready.
            SessionEvent::Waiting(_) => {}
            SessionEvent::Expelled(why) => {
                tracing::error!(why, "the cluster rejected this broker; exiting");
                self.stop_shards();
                self.expelled = Some(why);
            }
            SessionEvent::Dialed {
                origin,
                node,
                shard,
                socket,
            } => {
                let (socket, state) = socket.unzip();
                let command = ControlCommand::Dialed {
                    node: NodeId(node),
                    shard,
                    socket,
                };
                let post = Post::with_tls(Message::Command(command), state);
                self.outgoing.send(&mut self.endpoint, origin.0.into(), post);
            }
            SessionEvent::ChangeOverdue(origin) => {
                self.admin_service.on_change_overdue(origin, &mut commands);
            }
            SessionEvent::AdminResponse {
                origin,
                response,
                change,
            } => {
                self.admin_service
                    .on_controller_response(origin, *response, change, &mut commands);
            }
        }
        self.send(commands);
        Ok(())
    }
}
