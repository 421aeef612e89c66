//! Connects the group coordinator to the shard's partitions and to the other shards.

use ringfence_engine::types::Now;

use super::Shard;
use crate::core::event::Outbox;
use crate::core::group::{self, GroupCall, Term, Ticket};
use crate::core::message::Message;

impl Shard {
    pub(super) fn on_group_call(&mut self, now: Now, ticket: Ticket, call: GroupCall) {
        self.publish_roles();
        match self.undisputed_leader(now, call.partition, None) {
            Some(_) => self.groups.handle(now, &self.metadata, ticket, call),
            None => self.groups.refuse(ticket),
        }
    }

    pub(super) fn send_group_responses(&mut self, now: Now, out: &mut Outbox) {
        for (ticket, result) in self.groups.take_responses() {
            let message = Message::GroupDone(ticket.call, Box::new(result));
            self.send_message(now, ticket.home, message, out);
        }
    }

    /// Polls the group coordinator. Its appends join this turn's journal frame.
    pub(super) fn drive_coordinator(&mut self, now: Now, out: &mut Outbox) {
        self.publish_roles();
        for (term, operation) in self.groups.poll(now, &self.metadata) {
            self.with_frontend(now, out, |frontend, cx| frontend.submit_log(cx, term, operation));
        }
        self.pump(now, out);
    }

    /// Tells the coordinator and the watches of changes in leadership.
    fn publish_roles(&mut self) {
        if !std::mem::take(&mut self.roles_changed) {
            return;
        }
        self.watches.touch_all();
        let offsets = self
            .metadata
            .named(group::topic::NAME)
            .filter(|_| !self.is_stopping());
        let owned = offsets
            .iter()
            .flat_map(|topic| self.owned(topic.id, 0..topic.partitions.len() as u32));
        let terms = owned.filter_map(|partition| {
            Some(Term {
                partition,
                epoch: self.leading(partition, None).ok()?.leader()?.epoch(),
            })
        });
        let terms: Vec<Term> = terms.collect();
        self.groups.lead(
            &terms,
            offsets.map_or(0, |topic| topic.settings.max_message_bytes),
        );
    }
}
