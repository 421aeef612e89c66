//! Connects the coordinators to the shard's partitions and to the other shards.

use std::sync::Arc;

use ringfence_engine::types::Now;

use super::Shard;
use super::transactions::GatedWrite;
use crate::core::coordinator::{LogResult, Term, Ticket};
use crate::core::event::Outbox;
use crate::core::group::{GroupCall, GroupRequest, GroupResult};
use crate::core::message::Message;
use crate::core::transaction::{Applicant, Participation};
use crate::settings::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

impl Shard {
    pub(super) fn on_group_call(&mut self, now: Now, ticket: Ticket, call: GroupCall, out: &mut Outbox) {
        self.publish_roles();
        let Some(leader) = self.undisputed_leader(now, call.partition, None) else {
            return self.groups.refuse(ticket);
        };
        let GroupRequest::CommitInTransaction(request) = &call.request else {
            return self.groups.handle(now, &self.metadata, ticket, call);
        };
        let key = Participation {
            partition: call.partition,
            leader_epoch: leader.epoch(),
            producer_id: request.producer.id,
        };
        let applicant = Applicant {
            transaction: Arc::clone(&request.transaction),
            producer_epoch: request.producer.epoch,
            write: GatedWrite::Offsets(ticket, Box::new(call)),
        };
        self.seek_admission(now, key, applicant, out);
    }

    pub(super) fn on_log_done(&mut self, now: Now, term: Term, result: LogResult) {
        match self.metadata.topic(term.partition.topic) {
            Some(topic) if topic.name == TRANSACTIONS_TOPIC => {
                self.transactions.complete(now, &self.metadata, term, result);
            }
            _ => self.groups.complete(now, &self.metadata, term, result),
        }
    }

    pub(super) fn send_group_responses(&mut self, now: Now, out: &mut Outbox) {
        for (ticket, result) in self.groups.take_responses() {
            if let Some(result) = self.held_commits.on_response(ticket, result) {
                self.respond_group(now, ticket, result, out);
            }
        }
    }

    pub(super) fn respond_group(&mut self, now: Now, ticket: Ticket, result: GroupResult, out: &mut Outbox) {
        self.send_message(
            now,
            ticket.home,
            Message::GroupDone(ticket.call, Box::new(result)),
            out,
        );
    }

    /// Polls the coordinators. Their appends join this turn's journal frame.
    pub(super) fn drive_coordinator(&mut self, now: Now, out: &mut Outbox) {
        self.publish_roles();
        self.transactions.poll(now, &self.metadata);
        for (term, operation) in self.groups.poll(now, &self.metadata) {
            self.with_frontend(now, out, |frontend, cx| frontend.submit_log(cx, term, operation));
        }
        self.pump(now, out);
    }

    /// Tells the coordinators and the watches of changes in leadership.
    pub(super) fn publish_roles(&mut self) {
        if !std::mem::take(&mut self.roles_changed) {
            return;
        }
        self.watches.touch_all();
        let offsets = self.metadata.named(OFFSETS_TOPIC);
        let max_batch_bytes = offsets.map_or(0, |topic| topic.settings.max_message_bytes);
        self.groups.lead(&self.terms(OFFSETS_TOPIC), max_batch_bytes);
        self.transactions.lead(&self.terms(TRANSACTIONS_TOPIC));
    }

    /// The partitions of an internal topic that this shard coordinates.
    fn terms(&self, name: &str) -> Vec<Term> {
        let topic = self.metadata.named(name).filter(|_| !self.is_stopping());
        let owned = (topic.iter()).flat_map(|topic| self.owned(topic.id, 0..topic.partitions.len() as u32));
        let terms = owned.filter_map(|partition| {
            Some(Term {
                partition,
                epoch: self.leading(partition, None).ok()?.leader()?.epoch(),
            })
        });
        terms.collect()
    }
}
