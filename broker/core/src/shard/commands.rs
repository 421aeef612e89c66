//! Dispatches the control thread's commands, and reports each once its effects are durable.

use ringfence_engine::error::CommandError;

use super::sweeps::{Job, Sweep};
use super::topic_updates::TopicUpdate;
use super::{Map, Shard};
use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::mailbox::step::Outbox;
use crate::{Canary, MonoTime, Now, PartitionId};

/// Control commands whose effects are not all durable yet, by token.
#[derive(Debug, Default)]
pub(super) struct PendingCommands(Map<u64, Progress>);

#[derive(Debug)]
struct Progress {
    left: usize,
    failed: Vec<(PartitionId, CommandError)>,
}

impl PendingCommands {
    pub(super) fn begin(&mut self, token: u64, effects: usize) {
        let (left, failed) = (effects, Vec::new());
        self.0.insert(token, Progress { left, failed });
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, token: u64) -> bool {
        self.0.contains_key(&token)
    }

    pub(super) fn add_effect(&mut self, token: u64) {
        if let Some(progress) = self.0.get_mut(&token) {
            progress.left += 1;
        }
    }

    /// Ends an effect that cannot fail, such as applying the command itself.
    pub(super) fn on_applied(&mut self, token: u64, out: &mut Outbox) {
        self.0.entry(token).and_modify(|it| it.left -= 1);
        self.report_if_done(token, out);
    }

    /// Ignores a command that has been reported: a retry can outlive it.
    pub(super) fn finish_effect(&mut self, token: u64, id: PartitionId, result: Result<(), CommandError>) {
        if let Some(progress) = self.0.get_mut(&token) {
            progress.left -= 1;
            progress.failed.extend(result.err().map(|error| (id, error)));
        }
    }

    /// Reports a command to the control thread if each of its effects is durable or has failed.
    pub(super) fn report_if_done(&mut self, token: u64, out: &mut Outbox) {
        if self.0.get(&token).is_some_and(|progress| progress.left == 0)
            && let Some(Progress { failed, .. }) = self.0.remove(&token)
        {
            out.send_event(ShardEvent::CommandDone { token, failed });
        }
    }
}

impl Shard {
    pub(super) fn on_command(&mut self, now: Now, command: ControlCommand, out: &mut Outbox) {
        self.roles_changed |= matches!(command, ControlCommand::Drop { .. } | ControlCommand::Stop);
        match command {
            ControlCommand::Topics { token, epoch, topics } => {
                self.commands.begin(token, 1);
                self.apply_topic_metadata(
                    now,
                    TopicUpdate {
                        token,
                        epoch,
                        topics: topics.into(),
                        current: None,
                    },
                    out,
                );
            }
            ControlCommand::Drop {
                token,
                topic,
                partitions,
                forget,
            } => {
                let purges = forget && !partitions.is_empty() && self.purge_bucket(token, topic);
                self.commands.begin(token, purges.into());
                if forget {
                    self.forget_topic(now, topic, out);
                }
                self.drop_partitions(now, token, (topic, &partitions), forget, out);
            }
            ControlCommand::ReportLogEnds(requests) => self.on_log_ends_request(now, &requests, out),
            ControlCommand::Term(term) => self.tier.on_term(term),
            ControlCommand::Brokers { brokers, controller } => {
                self.metadata.set_controller(controller);
                self.metadata.set_fenced_brokers(now, brokers.fenced);
                self.on_brokers(now, brokers.live, out);
            }
            ControlCommand::Throttle(granted) => self.throttle(granted),
            ControlCommand::Handovers(listed) => {
                self.metadata.set_successors(now.instant(), &listed);
                self.on_handovers(now, &listed);
            }
            ControlCommand::EndHandovers => self.handovers.on_updated(&self.metadata),
            ControlCommand::FailedDrives(drives) => self.metadata.set_failed_drives(drives),
            ControlCommand::SlowBroker(slow) => self.metadata.set_slow_broker(slow),
            ControlCommand::Lifetimes(lifetimes) => {
                self.metadata.set_lifetimes(lifetimes);
                self.store.set_producer_expiry(self.metadata.producer_expiry_ms());
            }
            ControlCommand::Unreached(brokers) => {
                self.stats
                    .unreached
                    .set(brokers.contains(self.metadata.node().node).into());
                self.metadata.set_unreached(brokers);
            }
            ControlCommand::InSession { until } => {
                self.session_expires_at = Some(until);
                // 0 precedes the first session, when there are no settings that could be outdated.
                if until > MonoTime::ZERO && !Canary::RetentionOutlivesSession.is_on() {
                    self.store.lease_settings(now, until.0);
                }
                self.metadata.set_clustered();
            }
            ControlCommand::DirectClock { offset_ms } => {
                self.store.direct_clock(now, offset_ms);
                self.groups.direct_clock(now, offset_ms);
                self.transactions.direct_clock(now, offset_ms);
            }
            ControlCommand::Dialed { node, shard, socket } if self.peers.is_dialing(node, shard) => {
                self.peers.on_dialed(now, (node, shard), socket, out);
            }
            ControlCommand::Dialed { node, shard, socket } => {
                self.fetcher.on_dialed(now, node, shard, socket, out);
            }
            ControlCommand::ProducerIds(ids) => self.frontend.grant_producer_ids(Some(ids), out),
            ControlCommand::NoProducerIds => self.frontend.grant_producer_ids(None, out),
            ControlCommand::AdminResponse { call, response } => self.frontend.admin_done(call, *response),
            ControlCommand::Report { token } => {
                self.publish(now, out);
                let job = Job::Report {
                    token,
                    partitions: Vec::new(),
                };
                self.sweep(now, Sweep::new(job, self.partitions.keys().copied()), out);
            }
            ControlCommand::ControlledShutdown => self.in_controlled_shutdown = true,
            ControlCommand::Stop => {
                while let Some(sweep) = self.sweeps.pop() {
                    self.sweep(now, sweep, out);
                }
                self.begin_stop(now, out);
            }
        }
    }
}
