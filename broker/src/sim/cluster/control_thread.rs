//! A broker's control thread. It connects the real admin service with the shards and the session, as the server does.

use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::ShardId;

use super::broker_session::{BrokerSession, HeartbeatId};
use super::mailbox::Delivery;
use super::persisted::Admin;
use super::{Cluster, MS, Process, SECOND, SimEvent};
use crate::core::admin::Commands;
use crate::core::command::{ControlCommand, ShardEvent};
use crate::core::message::SecurityEvent;
use crate::core::metadata::slowness::Latencies;
use crate::core::stats::ShardStats;
use crate::protocol::error::WireError;
use crate::protocol::native::{InSync, IsrProposal, NodeId, Refusal, Response, SessionResponse};

/// The delay of a command to a shard. It is constant, so commands stay in order.
const COMMAND_DELAY_NS: u64 = 10_000;
/// How long a controlled shutdown waits for other replicas to take over leadership.
const SHUTDOWN_TIMEOUT_NS: u64 = 2 * SECOND;

impl Cluster {
    /// The session and the admin service of a node that has joined the cluster.
    pub(super) fn joined(&mut self, node: u32) -> Option<(&mut BrokerSession, &mut Admin)> {
        let host = self.hosts.get_mut(&node)?;
        Some((host.session.as_mut()?, &mut host.process.as_mut()?.admin))
    }

    /// Opens the session of a node whose shards have recovered.
    pub(super) fn join(&mut self, node: u32) {
        let host = self.hosts.get_mut(&node).expect("it was started");
        let process = host.process.as_mut().expect("it is running");
        host.session = Some(BrokerSession::join(&mut process.admin, &process.boot));
        let damaged = ShardEvent::ReplicasFailed(process.failed_in_recovery.clone());
        self.on_shard_event(node, ShardId(0), damaged);
    }

    fn command_delay(&self, node: u32) -> u64 {
        COMMAND_DELAY_NS + self.sickness.synced_at(node).saturating_sub(self.now)
    }

    fn send_commands(&mut self, node: u32, commands: Commands) {
        for (shard, command) in commands {
            self.post(self.command_delay(node), node, Delivery::command(shard, command));
        }
    }

    /// Runs a command on every shard of a node, without a delay.
    fn command_now(&mut self, node: u32, command: impl Fn() -> ControlCommand) {
        for shard in self.shards(node) {
            self.dispatch(node, Delivery::command(shard, command()));
        }
    }

    pub(super) fn on_shard_event(&mut self, node: u32, from: ShardId, event: ShardEvent) {
        match event {
            ShardEvent::Dial { node: peer, shard } => {
                let is_reachable =
                    self.is_up(peer) && self.network.reaches(node, peer) && self.network.reaches(peer, node);
                let socket = is_reachable.then(|| self.dial(node, peer));
                let command = ControlCommand::Dialed {
                    node: peer,
                    shard,
                    socket,
                };
                let delay = self.rng.between(100_000, 3 * MS);
                self.post(delay, node, Delivery::command(from, command));
            }
            ShardEvent::AlterIsr {
                partition,
                leader_epoch,
                partition_epoch,
                isr,
            } => {
                let isr = isr.into_iter().map(|(node, generation)| InSync {
                    node: NodeId(node),
                    generation,
                });
                let proposal = IsrProposal {
                    partition,
                    leader_epoch,
                    partition_epoch,
                    isr: isr.collect(),
                };
                self.report(node, |session| session.wanted.push(proposal));
            }
            ShardEvent::LogEnds(ends) => self.report(node, |session| session.ends.extend(ends)),
            // Only share groups cause one. The controller's response is always lost.
            ShardEvent::AdminRequest { call, request } => {
                self.control
                    .administer(self.now_at(0), *request, Default::default());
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

    fn notify_admin(&mut self, node: u32, from: ShardId, event: ShardEvent) {
        // The host's generation is not restored with its directory.
        let random = Rng::new(self.hosts[&node].generation << 8 | u64::from(node)).bits();
        let (fresh_id, now_ms) = (u128::from(random).to_be_bytes(), self.now_at(node).wall_ms);
        let mut commands = Commands::new();
        let admin = &mut self.process(node).expect("its shard is running").admin;
        admin.on_shard_event(from, event, fresh_id, now_ms, &mut commands);
        self.send_commands(node, commands);
    }

    /// Adds a report to the next heartbeat, and sends that.
    fn report(&mut self, node: u32, add: impl FnOnce(&mut BrokerSession)) {
        if let Some((session, _)) = self.joined(node) {
            add(session);
            self.send_heartbeat(node);
        }
    }

    /// Sends a heartbeat if one is due.
    pub(super) fn send_heartbeat(&mut self, node: u32) {
        let (info, now, disk) = (self.info(node), self.now, self.hosts[&node].disk_id);
        let heartbeat = self
            .joined(node)
            .and_then(|(session, admin)| session.next_heartbeat(now, info, disk, admin));
        if let Some((sequence, mut request)) = heartbeat
            && !self.isolated.contains(&node)
            && !self.is_lost(20)
        {
            let delay = self.rng.between(50_000, 10 * MS);
            request
                .ends
                .extend_from_slice(&self.hosts[&node].settings.profile);
            let shards = self.hosts[&node].process.iter().flat_map(Process::stats);
            request.ends.extend(
                Latencies::of_broker(shards.map(ShardStats::latencies), self.plan.drives()).carriers(),
            );
            request.ends.extend(
                self.hosts[&node]
                    .process
                    .iter()
                    .flat_map(|it| it.drive_ids.carriers()),
            );
            request.fenced.extend(self.exhausted_shards(node));
            self.schedule(delay, SimEvent::Session { sequence, request });
        }
    }

    pub(super) fn on_heartbeat_response(&mut self, to: HeartbeatId, mut response: SessionResponse) {
        let node = to.node;
        let Some((session, _)) = self.joined(node) else {
            return;
        };
        if let Some(Err(error)) = session
            .rollback
            .as_mut()
            .map(|it| it.on_response(&mut response.gone))
        {
            assert!(session.is_resumed, "node {node} wrongly finds that {error}");
            self.count("rollback detected");
            self.crash(node, Crash::Kill);
            return self.start(node);
        }
        let (until, has_update) = (session.in_session(to), session.on_response(to, &response));
        if let Some(until) = until.map(|until| self.clock_of(node, until)) {
            let commands = self
                .shards(node)
                .map(|shard| (shard, ControlCommand::InSession { until }));
            self.send_commands(node, commands.collect());
        }
        if has_update {
            self.apply_update(node, response);
        }
    }

    fn apply_update(&mut self, node: u32, mut response: SessionResponse) {
        let applied = (response.store, self.store_operator.restores());
        let (session, admin) = self.joined(node).expect("it has a response");
        let state = session.apply_registry(&mut response, admin);
        let mut commands = Commands::new();
        admin
            .on_metadata_update(NodeId(0), response, &mut commands)
            .expect("memory does not fail");
        // The admin service holds back incomplete updates, and ignores stale controllers.
        if commands
            .iter()
            .any(|(_, command)| matches!(command, ControlCommand::Topics { .. }))
        {
            session.applied = applied;
        }
        for (shard, state) in self.shards(node).zip(state.into_iter().cycle()) {
            self.post(
                self.command_delay(node),
                node,
                Delivery::from_control(shard, SecurityEvent::State(state).into()),
            );
        }
        self.summary.renewed += count_resyncs(node, &commands);
        self.send_commands(node, commands);
    }

    pub(super) fn begin_shutdown(&mut self, node: u32) {
        let until = self.now + SHUTDOWN_TIMEOUT_NS;
        if let Some((session, _)) = self.joined(node)
            && session.shutdown_deadline.is_none()
        {
            session.shutdown_deadline = Some(until);
            self.command_now(node, || ControlCommand::ControlledShutdown);
        }
    }

    /// Stops a node in controlled shutdown once its leaderships have moved or the timeout has expired.
    pub(super) fn finish_shutdown(&mut self, node: u32) {
        let now = self.now;
        if let Some((session, admin)) = self.joined(node)
            && let Some(deadline) = session.shutdown_deadline
            && (now >= deadline || admin.is_handover_complete())
        {
            self.command_now(node, || ControlCommand::Stop);
        }
    }

    /// Cuts the power of a process that has stopped cleanly: everything that it accepted must be durable.
    pub(super) fn reap_if_stopped(&mut self, node: u32) {
        if self.hosts[&node]
            .process
            .as_ref()
            .is_some_and(Process::is_stopped)
        {
            self.crash(node, Crash::Power);
            if self.healed || self.rng.odds(1, 2) {
                self.start(node);
            }
        }
    }
}

/// Counts the replicas that an update deletes although they were not reassigned away. All shards get the same commands.
fn count_resyncs(node: u32, commands: &Commands) -> u64 {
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
