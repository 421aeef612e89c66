//! What the mailboxes between threads carry, and the queue in front of a full one.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;

use ringfence_core::mailbox::Message;
use ringfence_core::metadata::shutdown::StoppedLogs;
use ringfence_engine::io::Socket;
use ringfence_engine::io::mailbox::{Endpoint, Full};

use crate::control::faults::{FaultCommand, RuleCount};
use crate::tls::TlsState;

/// Messages that fit into the mailbox of each directed pair; more wait at the sender. There are as many pairs as shards
/// squared, but each carries less as they grow in number, so a shard's mailboxes together have a fixed size.
pub(super) fn capacity(shards: u16) -> usize {
    (4096 / usize::from(shards)).clamp(64, 1024)
}

/// Dropping it tells the sender of a post that it was carried out.
pub(crate) type Receipt = tokio::sync::mpsc::Sender<()>;

/// The content of a mailbox: a [`Message`], or a driver's own operation, which no state machine sees.
#[derive(Debug)]
pub(crate) enum Post {
    Message(Message),
    /// To a shard: a message that carries a socket, and the TLS state of that socket.
    WithTls(Box<Message>, TlsState),
    /// To a shard: the address of the next listener, if it serves that.
    Listen(Option<SocketAddr>),
    /// To control: the result of `Listen`.
    Listening {
        address: SocketAddr,
        result: io::Result<()>,
    },
    /// To a shard: a connection from this process itself.
    Local(Socket),
    /// To a shard: a connection that another has accepted, with its listener and its peer.
    Accepted(Socket, u16, SocketAddr),
    /// To a shard: stop accepting connections.
    StopListening,
    /// To a shard's driver: change the injected disk faults.
    Fault {
        token: u64,
        command: FaultCommand,
    },
    /// To a shard's driver: the fault scenarios from now on.
    Scenarios(
        std::sync::Arc<ringfence_core::faults::scenario::ArmedScenarios>,
        Receipt,
    ),
    /// To a shard's driver: drop this after all earlier posts.
    Barrier(Receipt),
    /// To control: the fault command was applied; carries the counts per rule.
    FaultCounts {
        token: u64,
        counts: Vec<RuleCount>,
    },
    /// To control: the sender's thread is exiting.
    Ended(StoppedLogs),
}

impl Post {
    pub(crate) fn with_tls(message: Message, tls: Option<TlsState>) -> Post {
        match tls {
            Some(state) => Post::WithTls(Box::new(message), state),
            None => Post::Message(message),
        }
    }
}

/// Messages waiting for a full mailbox, in order per receiver. Bounded by the state machines' limits on requests in
/// flight.
#[derive(Default)]
pub(crate) struct Outgoing(BTreeMap<usize, VecDeque<Post>>);

impl Outgoing {
    pub(crate) fn send(&mut self, endpoint: &mut Endpoint<Post>, to: usize, post: Post) {
        if let Some(queue) = self.0.get_mut(&to) {
            queue.push_back(post);
        } else if let Err(Full(post)) = endpoint.send(to, post) {
            self.0.insert(to, [post].into());
        }
    }

    /// Retries the waiting messages.
    pub(crate) fn flush(&mut self, endpoint: &mut Endpoint<Post>) {
        self.0.retain(|to, queue| {
            while let Some(post) = queue.pop_front() {
                if let Err(Full(post)) = endpoint.send(*to, post) {
                    queue.push_front(post);
                    break;
                }
            }
            !queue.is_empty()
        });
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::io::mailbox::mesh;

    use super::*;

    #[test]
    fn the_mailboxes_of_64_shards_take_under_1_mib_for_each() {
        assert!(65 * capacity(64) * size_of::<Post>() < 1 << 20);
    }

    #[test]
    fn messages_to_a_full_mailbox_keep_their_order() {
        let mut endpoints = mesh(2, 2).unwrap();
        let (mut outgoing, mut tokens) = (Outgoing::default(), Vec::new());
        for token in 0..7 {
            let counts = Vec::new();
            outgoing.send(&mut endpoints[0], 1, Post::FaultCounts { token, counts });
        }
        while tokens.len() < 7 {
            assert_eq!(outgoing.is_waiting(), tokens.len() + 2 < 7);
            endpoints[1].drain(|_, post| match post {
                Post::FaultCounts { token, .. } => tokens.push(token),
                other => panic!("{other:?}"),
            });
            outgoing.flush(&mut endpoints[0]);
        }
        assert_eq!(tokens, Vec::from_iter(0..7));
    }
}
