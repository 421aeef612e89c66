//! Messages between the threads of a process. They are delayed, and lost only with their process.

use ringfence_core::mailbox::control::ControlCommand;
use ringfence_core::mailbox::step::Event;
use ringfence_core::mailbox::{Message, Peer};
use ringfence_engine::types::ShardId;
use ringfence_protocol::native::NodeId;

use super::{Cluster, MS, SimEvent};

/// A message in flight.
pub(super) struct Delivery {
    from: Peer,
    to: Peer,
    message: Message,
}

impl Delivery {
    pub(super) fn command(to: ShardId, command: ControlCommand) -> Delivery {
        Delivery::from_control(to, Message::Command(command))
    }

    pub(super) fn from_control(to: ShardId, message: Message) -> Delivery {
        Delivery {
            from: Peer::Control,
            to: Peer::Shard(to),
            message,
        }
    }
}

impl Cluster {
    /// Schedules a message within the current incarnation of a node.
    pub(super) fn post(&mut self, delay: u64, node: NodeId, delivery: Delivery) {
        let generation = self.hosts[&node].generation;
        self.schedule(
            delay,
            SimEvent::Message {
                node,
                generation,
                delivery,
            },
        );
    }

    /// Hands a message to its thread.
    pub(super) fn dispatch(&mut self, node: NodeId, Delivery { from, to, message }: Delivery) {
        match (from, to, message) {
            (_, Peer::Shard(to), message) => self.step(node, to, Event::Message { from, message }),
            (Peer::Shard(from), Peer::Control, Message::ShardEvent(event)) => {
                self.on_shard_event(node, from, event);
            }
            (_, Peer::Control, message) => {
                panic!("the control thread gets only shard events, not {message:?}")
            }
        }
    }

    /// Sends everything that a shard has emitted.
    pub(super) fn flush(&mut self, node: NodeId, shard: ShardId) {
        let from = Peer::Shard(shard);
        while let Some(out) = self.process(node).and_then(|process| process.flush(shard)) {
            for (to, message) in out.messages {
                match message {
                    Message::Bucket(token, op) => super::tiering::submit(self, (node, shard), token, *op),
                    message => self.send_message(node, Delivery { from, to, message }),
                }
            }
            for op in out.net {
                self.on_net_op(node, shard, op);
            }
        }
    }

    fn send_message(&mut self, node: NodeId, delivery: Delivery) {
        let delay = match delivery.to {
            to if to == delivery.from => return self.dispatch(node, delivery),
            Peer::Control if self.plan.has_exact_control() => super::operations::LOCAL_NS,
            Peer::Control => self.jitter.between(50_000, 10 * MS),
            Peer::Shard(to) => self.shard_delay(node, to),
        };
        self.post(delay, node, delivery);
    }

    /// Draws the delay of a message between shards.
    fn shard_delay(&mut self, node: NodeId, to: ShardId) -> u64 {
        let at = self.now + self.jitter.between(1_000, 200_000);
        self.process(node)
            .map_or(at, |process| process.message_arrival(to, at))
            - self.now
    }
}
