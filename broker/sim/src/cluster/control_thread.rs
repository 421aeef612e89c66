//! A broker's control thread. It connects the real admin service and member with the shards.
//!
//! The server's own wiring waits on tokio and sockets, so this repeats it. Decisions belong in the core, where both share them.

use ringfence_core::control_thread::admin::Commands;
use ringfence_core::control_thread::member::{Identity, Member, Published};
use ringfence_core::mailbox::control::{ControlCommand, ShardEvent};
use ringfence_core::mailbox::{Message, SecurityEvent};
use ringfence_core::metadata::boot::Boot;
use ringfence_core::wire::{Heartbeat, Update};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{MonoTime, ShardId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{DiskId, NodeId, Refusal, Response};

use super::broker_session::{BrokerSession, Sender, timing};
use super::mailbox::Delivery;
use super::persisted::Admin;
use super::{Cluster, MS, Process, SECOND, SimEvent, controller_host};
use crate::Violation;

/// The delay of a command to a shard. It is constant, so commands stay in order.
const COMMAND_DELAY_NS: u64 = 10_000;
/// How long a controlled shutdown waits for other replicas to take over leadership.
const SHUTDOWN_TIMEOUT_NS: u64 = 2 * SECOND;

impl Cluster {
    /// The session and the admin service of a node that has joined the cluster.
    pub(super) fn joined(&mut self, node: NodeId) -> Option<(&mut BrokerSession, &mut Admin)> {
        let host = self.hosts.get_mut(&node)?;
        Some((host.session.as_mut()?, &mut host.process.as_mut()?.admin))
    }

    pub(super) fn identity(&self, node: NodeId, boot: &Boot) -> Identity {
        let host = &self.hosts[&node];
        Identity {
            broker: self.info(node),
            disk: DiskId((u128::from(host.disk_id) << 64).to_be_bytes()),
            drives: host
                .process
                .as_ref()
                .map(|it| it.drive_ids.clone())
                .unwrap_or_default(),
            incarnations: boot.lives.clone(),
            is_unverified: boot.rebooted,
        }
    }

    /// Opens the session of a node whose shards have recovered.
    pub(super) fn join(&mut self, node: NodeId) {
        let identity = self.identity(
            node,
            &self.hosts[&node].process.as_ref().expect("it is running").boot,
        );
        let host = self.hosts.get_mut(&node).expect("it was started");
        let process = host.process.as_mut().expect("it is running");
        let session = host.session.insert(BrokerSession::join(
            identity,
            process.shared_stats(),
            &mut process.admin,
            &host.settings.within(&host.persisted.limits),
            timing(&self.plan),
            self.tuning.clone(),
        ));
        if !self.plan.reaches_peers() {
            session.member.assume_reached();
        }
        let damaged = ShardEvent::ReplicasFailed(process.failed_in_recovery.clone());
        self.command_now(node, Member::first_commands(self.all_shards(node).len() as u16));
        self.on_shard_event(node, ShardId(0), damaged);
    }

    fn command_delay(&self, node: NodeId) -> u64 {
        COMMAND_DELAY_NS + self.sickness.synced_at(node).saturating_sub(self.now)
    }

    fn send_commands(&mut self, node: NodeId, commands: Commands) {
        for (shard, command) in commands {
            self.post(self.command_delay(node), node, Delivery::command(shard, command));
        }
    }

    /// Runs commands without a delay.
    fn command_now(&mut self, node: NodeId, commands: Commands) {
        for (shard, command) in commands {
            self.dispatch(node, Delivery::command(shard, command));
        }
    }

    pub(super) fn on_shard_event(&mut self, node: NodeId, from: ShardId, event: ShardEvent) {
        match event {
            ShardEvent::Dial { node: peer, shard } => {
                let lookup = self
                    .network
                    .lookup(self.now, node, peer)
                    .filter(|_| self.is_up(peer));
                let socket = lookup.map(|_| self.dial(node, peer));
                let command = ControlCommand::Dialed {
                    node: peer,
                    shard,
                    socket,
                };
                let delay = self.jitter.between(100_000, 3 * MS) + lookup.unwrap_or(0);
                self.post(delay, node, Delivery::command(from, command));
            }
            ShardEvent::AlterIsr { .. }
            | ShardEvent::LogEnds(_)
            | ShardEvent::ReadyToHandOver(_)
            | ShardEvent::Silence(_) => {
                if let Some((session, _)) = self.joined(node) {
                    session.member.on_shard_event(from, event);
                    self.send_heartbeat(node);
                }
            }
            // Only share groups and tiering cause one. The controller's response is always lost.
            ShardEvent::AdminRequest { call, request, .. } => {
                self.control.forward(self.now_at(NodeId(0)), *request);
                let response = Box::new(Response::Refused(Refusal::of(WireError::RequestTimedOut)));
                self.post(
                    50 * MS,
                    node,
                    Delivery::command(from, ControlCommand::AdminResponse { call, response }),
                );
            }
            ShardEvent::Fenced(_) | ShardEvent::ReplicasFailed(_) => {
                self.notify_admin(node, from, event);
                self.send_heartbeat(node);
            }
            event => self.notify_admin(node, from, event),
        }
    }

    fn notify_admin(&mut self, node: NodeId, from: ShardId, event: ShardEvent) {
        // The host's generation is not restored with its directory.
        let random = Rng::new(self.hosts[&node].generation << 8 | u64::from(node.0)).bits();
        let (fresh_id, now_ms) = (u128::from(random).to_be_bytes(), self.now_at(node).wall_ms);
        let mut commands = Commands::new();
        let admin = &mut self.process(node).expect("its shard is running").admin;
        admin.on_shard_event(from, event, fresh_id, now_ms, &mut commands);
        self.send_commands(node, commands);
    }

    /// Sends the heartbeats that are due.
    pub(super) fn send_heartbeat(&mut self, node: NodeId) {
        self.reach_peers(node);
        controller_host::testify(self, node);
        while let Some((from, heartbeat)) = self.next_heartbeat(node) {
            if !self.isolated.contains(&node) && controller_host::is_linked(self, node) && !self.is_lost(20) {
                let (delay, heartbeat) = (self.jitter.between(50_000, 12 * MS), Box::new(heartbeat));
                let delay = self.control_delay(node).unwrap_or(delay);
                self.schedule(delay, SimEvent::Session { from, heartbeat });
            }
        }
    }

    fn next_heartbeat(&mut self, node: NodeId) -> Option<(Sender, Heartbeat)> {
        let (now, clock) = (self.now, self.now_at(node));
        let (connection, controller) = (self.control.connection(), self.control.host());
        let host = self.hosts.get_mut(&node)?;
        let (session, process) = (host.session.as_mut()?, host.process.as_mut()?);
        if let Some(recorded) = process.clock.poll_record(clock) {
            host.persisted.last_time = Some(recorded);
        }
        if std::mem::replace(&mut session.connection, connection) != connection {
            session.member.on_connected(controller);
        }
        session.next_heartbeat(now, clock, &mut process.clock, &mut process.admin)
    }

    fn reach_peers(&mut self, node: NodeId) {
        for peer in self
            .joined(node)
            .map(|(it, _)| it.member.peers_to_reach())
            .unwrap_or_default()
        {
            if self.is_up(peer.node)
                && self.network.lookup(self.now, node, peer.node).is_some()
                && let Some((session, _)) = self.joined(node)
            {
                session.member.on_peer_reached(peer);
            }
        }
    }

    pub(super) fn on_heartbeat_response(&mut self, to: Sender, update: Update) -> Result<(), Violation> {
        let (node, now) = (to.node, self.now_at(to.node));
        let running = self
            .hosts
            .get_mut(&node)
            .and_then(|it| it.session.as_mut().zip(it.process.as_mut()));
        let Some((session, process)) = running.filter(|(it, _)| it.connection == to.connection) else {
            return Ok(());
        };
        let retry_at = std::mem::take(&mut session.retry_at);
        match session
            .member
            .on_response(now, &mut process.clock, to.heartbeat, update)
        {
            Ok(accepted) => {
                self.send_commands(node, accepted.commands);
                if let Some(update) = accepted.update {
                    self.apply_update(node, update)?;
                }
                // As on the server, the next heartbeat follows at once. Otherwise it waits for the tick.
                if self.plan.has_exact_control() {
                    self.joined(node)
                        .into_iter()
                        .for_each(|(it, _)| it.retry_at = retry_at);
                    self.send_heartbeat(node);
                }
            }
            Err(error) => {
                assert!(session.is_resumed, "node {node} wrongly finds that {error}");
                self.count("rollback detected");
                self.crash(node, Crash::Kill);
                self.start(node);
            }
        }
        Ok(())
    }

    fn apply_update(&mut self, node: NodeId, update: Update) -> Result<(), Violation> {
        let is_complete = update.metadata.is_last;
        let _span = tracing::debug_span!("update", us = self.now / 1_000, node = node.0).entered();
        let applied = (update.metadata.store_revision, self.store_operator.restores());
        let controller = self.control.host();
        let (session, admin) = self.joined(node).expect("it has a response");
        let (published, commands) = session
            .member
            .apply(controller, update, admin, &mut session.publisher)
            .expect("memory does not fail");
        let is_report = |(_, it): &(_, ControlCommand)| matches!(it, ControlCommand::ReportLogEnds(_));
        if !is_complete && commands.iter().any(is_report) {
            return Err(Violation(format!(
                "node {node} reports logs that can still grow under its old roles"
            )));
        }
        // Incomplete updates are held back, and stale controllers ignored.
        if commands
            .iter()
            .any(|(_, command)| matches!(command, ControlCommand::Topics { .. }))
        {
            session.applied = applied;
        }
        published.settings.iter().for_each(|it| admin.configure(it));
        self.send_published(node, &published);
        self.summary.renewed += count_resyncs(node, &commands);
        self.send_commands(node, commands);
        Ok(())
    }

    fn send_published(&mut self, node: NodeId, published: &Published) {
        for shard in self.all_shards(node) {
            let security = published
                .security
                .clone()
                .map(|state| SecurityEvent::State(state).into());
            for message in security
                .into_iter()
                .chain(published.settings.clone().map(Message::Settings))
            {
                self.post(
                    self.command_delay(node),
                    node,
                    Delivery::from_control(shard, message),
                );
            }
        }
    }

    pub(super) fn begin_shutdown(&mut self, node: NodeId) {
        let deadline = self.now_at(node).mono + SHUTDOWN_TIMEOUT_NS;
        if let Some((session, _)) = self.joined(node).filter(|(it, _)| !it.member.is_leaving()) {
            let commands = session.member.leave(MonoTime(deadline));
            self.command_now(node, commands);
        }
    }

    /// Stops a node in controlled shutdown once its leaderships have moved or the timeout has expired.
    pub(super) fn finish_shutdown(&mut self, node: NodeId) {
        let clock = self.now_at(node).mono;
        if let Some((session, admin)) = self.joined(node)
            && session
                .member
                .has_left(MonoTime(clock), || admin.is_handover_complete())
        {
            self.command_now(
                node,
                self.all_shards(node)
                    .map(|shard| (shard, ControlCommand::Stop))
                    .collect(),
            );
        }
    }

    /// Cuts the power of a process that has stopped cleanly: everything that it accepted must be durable.
    pub(super) fn reap_if_stopped(&mut self, node: NodeId) {
        if self.hosts[&node]
            .process
            .as_ref()
            .is_some_and(Process::is_stopped)
        {
            self.crash(node, Crash::Power);
            let host = self.hosts.get_mut(&node).expect("it has just stopped");
            if self.restarts_nodes && (self.healed || host.crash_rng.odds(1, 2)) {
                self.start(node);
            }
        }
    }
}

/// Counts the replicas that an update deletes although they were not reassigned away. All shards get the same commands.
fn count_resyncs(node: NodeId, commands: &Commands) -> u64 {
    let (mut deleted, mut resyncs) = (Vec::new(), 0);
    for (_, command) in commands.iter().filter(|(shard, _)| *shard == ShardId(0)) {
        match command {
            ControlCommand::Drop {
                topic,
                partitions,
                forget: false,
                ..
            } => {
                deleted.extend(partitions.iter().map(|index| (*topic, *index as usize)));
            }
            // The topics follow the deletions.
            ControlCommand::Topics { topics, .. } => {
                for topic in topics {
                    let indexes = deleted.iter().filter(|(id, _)| *id == topic.id);
                    let records = indexes.map(|(_, index)| &topic.partitions[*index]);
                    resyncs += records.filter(|record| !record.dropping.contains(&node)).count();
                }
            }
            _ => {}
        }
    }
    resyncs as u64
}
