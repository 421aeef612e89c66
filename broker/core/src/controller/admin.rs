//! Dispatch of admin requests, and what their handlers share.

use ringfence_protocol::native::{Refusal, Request, Response};

use super::{Controller, Outbox, StoredTopic, respond};
use crate::controller::planner::Availability;
use crate::metadata::assignment::Assignable;
use crate::metadata::topic::command::{AdminCommand, TopicCommand};
use crate::metadata::validation::TopicError;
use crate::{BufSlice, NodeId, Now, TopicId, WireError};

/// The immediate result of an admin request.
pub(super) enum Outcome {
    /// The response follows the commit.
    Started,
    /// The response is ready.
    Ready(Response<BufSlice>),
    /// A conflicting write is pending; the request is retried later.
    Busy,
}

pub(super) type Result<T> = std::result::Result<T, Refusal>;

pub(super) fn refuse(error: &TopicError) -> Refusal {
    error.refusal()
}

pub(super) fn nodes(usable_brokers: &[(NodeId, &str)]) -> Vec<NodeId> {
    usable_brokers.iter().map(|broker| broker.0).collect()
}

impl Controller {
    /// Handles an admin request.
    pub(super) fn on_admin_request(
        &mut self,
        now: Now,
        call: u64,
        request: AdminCommand,
        fresh: TopicId,
        out: &mut Outbox,
    ) {
        if !self.has_taken_over() {
            // The live brokers are not known yet. A topic created now would have all replicas on the first to report.
            return self.delayed.push((call, request, fresh));
        }
        let outcome = match &request {
            AdminCommand::Topic(TopicCommand::Create(it)) => self.create(now, call, it, fresh, out),
            AdminCommand::Topic(TopicCommand::Grow(it)) => self.grow(call, it, out),
            AdminCommand::Topic(TopicCommand::Alter(name, it)) => self.alter(call, name, it, out),
            AdminCommand::Topic(TopicCommand::Delete(it)) => self.delete(now, call, it, out),
            AdminCommand::Topic(TopicCommand::ReportTail(name, it)) => self.on_tail_report(name, it),
            AdminCommand::Other(Request::Elect(it)) => self.elect(call, it),
            AdminCommand::Other(Request::Reassign(it)) => self.reassign(call, it, out),
            AdminCommand::Other(Request::ListDeletions) => {
                let left = self.deletions_left();
                Ok(Outcome::Ready(Response::ListDeletions(left)))
            }
            AdminCommand::Other(Request::ForgetBroker(it)) => self.forget(call, it.node, out),
            AdminCommand::Other(Request::Throttle(it)) => {
                Ok(self.set_throttle(call, it.bytes_per_second, out))
            }
            AdminCommand::Other(other) => Err(Refusal::because(
                WireError::InvalidRequest,
                format!("{} is not served by the controller", other.api().name()),
            )),
        };
        match outcome {
            Ok(Outcome::Started) => {}
            Ok(Outcome::Ready(response)) => respond(call, response, out),
            Ok(Outcome::Busy) => self.delayed.push((call, request, fresh)),
            Err(refusal) => {
                tracing::info!(error = %refusal.message, "admin request refused");
                respond(call, Response::Refused(refusal), out);
            }
        }
    }

    pub(super) fn find(&self, name: &str) -> Result<&StoredTopic> {
        let id = self.names.get(name);
        let unknown = || refuse(&TopicError::Unknown(name.to_owned()));
        id.and_then(|id| self.topics.get(id)).ok_or_else(unknown)
    }

    fn stays(&self, node: NodeId) -> bool {
        self.brokers.availability(node) != Availability::Leaving
    }

    /// Brokers that can get replicas, with their racks.
    pub(super) fn usable_brokers(&self) -> Vec<(NodeId, &str)> {
        let live = self.brokers.live();
        let live = live.filter(|broker| self.brokers.availability(broker.info.node).takes_replicas());
        live.map(|broker| (broker.info.node, broker.info.rack.as_str()))
            .collect()
    }

    /// The brokers that an explicit assignment may name. It may choose one that refuses writes for now.
    pub(super) fn assignable(&self) -> Assignable {
        let running = self.brokers.live().map(|broker| broker.info.node);
        let live =
            Vec::from_iter(running.filter(|node| !self.brokers.is_shutting_down(*node) && self.stays(*node)));
        let absent = self
            .brokers
            .nodes()
            .filter(|node| !live.contains(node) && self.stays(*node))
            .collect();
        Assignable { live, absent }
    }

    /// Brokers that are unavailable but expected back. Without them, a topic created during a restart would lack a
    /// replica for good. A broker without replicas, while others have some, is taken to be decommissioned.
    pub(super) fn absent_brokers(&self) -> Vec<NodeId> {
        let usable_brokers = nodes(&self.usable_brokers());
        let mut absent_brokers: Vec<NodeId> = self
            .brokers
            .nodes()
            .filter(|node| !usable_brokers.contains(node) && self.stays(*node))
            .collect();
        let records = || self.topics().flat_map(|topic| &topic.partitions);
        absent_brokers
            .retain(|node| self.topics.is_empty() || records().any(|record| record.replicas.contains(node)));
        absent_brokers
    }

    /// How many brokers can get replicas of new partitions; 0 while none could lead them.
    pub(super) fn size(&self) -> u16 {
        match self.usable_brokers().len() {
            0 => 0,
            live => (live + self.absent_brokers().len()) as u16,
        }
    }
}
