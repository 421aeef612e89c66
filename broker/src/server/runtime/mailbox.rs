//! What the mailboxes between threads carry, and the queue in front of a full one.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

use ringfence_engine::io::Socket;
use ringfence_engine::io::mailbox::{Endpoint, Full};

use crate::core::message::Message;
use crate::server::control::faults::{FaultCommand, RuleCount};
use crate::server::tls::TlsState;

/// The content of a mailbox: a [`Message`], or a driver's own operation, which no state machine sees.
#[derive(Debug)]
pub(crate) enum Post {
    Message(Message),
    /// To a shard: a message that carries a socket, and the TLS state of that socket.
    WithTls(Box<Message>, TlsState),
    /// To a shard: listen on this address.
    Listen(SocketAddr),
    /// To control: the result of `Listen`.
    Listening {
        address: SocketAddr,
        result: io::Result<()>,
    },
    /// To a shard: a connection from this process itself.
    Local(Socket),
    /// To a shard: stop accepting connections.
    StopListening,
    /// To a shard's driver: change the injected disk faults.
    Fault {
        token: u64,
        command: FaultCommand,
    },
    /// To control: the fault command was applied; carries the counts per rule.
    FaultCounts {
        token: u64,
        counts: Vec<RuleCount>,
    },
    /// To control: the sender's thread is exiting.
    Ended,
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
pub(crate) struct Outgoing(Vec<VecDeque<Post>>);

impl Outgoing {
    pub(crate) fn new(endpoints: usize) -> Outgoing {
        Outgoing((0..endpoints).map(|_| VecDeque::new()).collect())
    }

    pub(crate) fn send(&mut self, endpoint: &mut Endpoint<Post>, to: usize, post: Post) {
        if !self.0[to].is_empty() {
            self.0[to].push_back(post);
        } else if let Err(Full(post)) = endpoint.send(to, post) {
            self.0[to].push_back(post);
        }
    }

    /// Retries the waiting messages.
    pub(crate) fn flush(&mut self, endpoint: &mut Endpoint<Post>) {
        for (to, queue) in self.0.iter_mut().enumerate() {
            while let Some(post) = queue.pop_front() {
                if let Err(Full(post)) = endpoint.send(to, post) {
                    queue.push_front(post);
                    break;
                }
            }
        }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.0.iter().any(|queue| !queue.is_empty())
    }
}
