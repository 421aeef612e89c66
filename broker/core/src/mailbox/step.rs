//! The input and output of a shard's state machine.

use ringfence_engine::io::{Completion, NetEvent, NetOp};
use ringfence_engine::store;

use crate::ShardId;
use crate::mailbox::control::ShardEvent;
use crate::mailbox::{Message, Peer};

/// An input to a shard.
#[derive(Debug)]
pub enum Event<'a> {
    /// A network event.
    Net(NetEvent<'a>),
    /// A disk operation completed.
    Disk(Completion),
    /// A message arrived.
    Message { from: Peer, message: Message },
    /// Time has passed; the shard checks its deadlines.
    Tick,
}

/// What the driver must do after a step.
#[derive(Debug, Default)]
pub struct Outbox {
    /// The store's disk operations, in order. The store's events are consumed within the step.
    pub disk: store::Outbox,
    /// Operations on connections, in order.
    pub net: Vec<NetOp>,
    /// Messages and their receivers, in order.
    pub messages: Vec<(Peer, Message)>,
}

impl Outbox {
    /// Queues a message to another shard.
    pub(crate) fn send(&mut self, to: ShardId, message: Message) {
        self.messages.push((Peer::Shard(to), message));
    }

    /// Queues a message to the control thread.
    pub(crate) fn send_to_control(&mut self, message: Message) {
        self.messages.push((Peer::Control, message));
    }

    /// Queues an event for the control thread.
    pub fn send_event(&mut self, event: ShardEvent) {
        self.send_to_control(Message::ShardEvent(event));
    }
}
