//! The control port, where brokers reach this node while it is the controller.
//!
//! Connections are few and their requests small, so they are served on the control thread. Requests of one connection are
//! answered in order; a broker may have several open.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfence_client::channel::Stream;
use ringfence_client::executor::spawn_local;
use ringfence_core::listener::address::PerAddress;
use ringfence_core::metadata::topic::command::AdminCommand;
use ringfence_core::metadata_cache::NodeInfo;
use ringfence_core::security::UNPROVEN_BROKER;
use ringfence_core::security::registry::wire::Proposal;
use ringfence_core::settings::listeners::CONTROLLER;
use ringfence_core::settings::security::Policy;
use ringfence_core::wire::{ControllerRequest, Heartbeat};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::ShardId;
use ringfence_protocol::connection::security::Identity;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::balance::BalanceRequest;
use ringfence_protocol::native::json::JsonRequest;
use ringfence_protocol::native::{
    Api, ApiVersions, DecodeError, Frame, HELLO_MAX_FRAME, Header, HelloRequest, HelloResponse,
    ProtocolVersion, Refusal, Request, Response, Role,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, oneshot};

use super::controller_watch::ControllerWatch;
use crate::tls::{Accepted, Chain, Gateway, REVOKED};

/// Connections served at once; more are closed.
const MAX_CONNECTIONS: usize = 1_000;
/// The largest request: ISR changes for many partitions.
const MAX_FRAME: usize = 32 << 20;
/// Requests of one connection that await a response.
const MAX_IN_FLIGHT: usize = 64;
/// Bytes per socket read.
const READ_CHUNK: usize = 16 << 10;
/// The timeout of the TLS handshake, and of the first request.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// An event from the control port for the controller.
#[derive(Debug)]
pub(super) enum PortEvent {
    /// A heartbeat, the version of its response, and the channel for that.
    Heartbeat {
        heartbeat: Box<Heartbeat>,
        protocol: ProtocolVersion,
        reply: oneshot::Sender<Response<BufSlice>>,
    },
    /// An admin request, and the channel for its response.
    Command {
        command: Box<AdminCommand>,
        reply: oneshot::Sender<Response<BufSlice>>,
    },
    /// The same for the balancer.
    Balance {
        request: BalanceRequest,
        reply: JsonReply<BalanceRequest>,
    },
    /// The same for a change of the registry.
    Proposal {
        proposal: Proposal,
        reply: JsonReply<Proposal>,
    },
    /// The connection of a broker's session ended.
    Disconnected { node: u32, generation: u64 },
}

pub(super) type JsonReply<R> = oneshot::Sender<Result<<R as JsonRequest>::Response, Refusal>>;

/// The channel to the controller, while this node is the controller.
pub(super) type ControllerInbox = Rc<RefCell<Option<mpsc::UnboundedSender<PortEvent>>>>;

/// State shared by all connections.
pub(super) struct Port {
    pub(super) gateway: Arc<Gateway>,
    pub(super) node: NodeInfo,
    pub(super) controller_watch: ControllerWatch,
    pub(super) inbox: ControllerInbox,
}

/// Accepts connections for as long as the thread lives.
pub(super) async fn serve(listener: TcpListener, port: Port) {
    let (port, addresses) = (Rc::new(port), PerAddress::default());
    loop {
        match listener.accept().await {
            Ok((stream, peer)) if Rc::strong_count(&port) <= MAX_CONNECTIONS => {
                let Some(permit) = addresses.admit_remote(peer.ip(), MAX_CONNECTIONS / 2) else {
                    continue;
                };
                let port = Rc::clone(&port);
                spawn_local(async move {
                    let _permit = permit;
                    if let Err(cause) = port.serve_connection(stream, peer).await {
                        tracing::debug!(cause, "a connection of the control port ended");
                    }
                });
            }
            Ok(_) => tracing::warn!("too many connections at the control port"),
            Err(error) => {
                tracing::warn!(%error, "the control port cannot accept");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

impl Port {
    async fn serve_connection(&self, stream: TcpStream, peer: std::net::SocketAddr) -> Result<(), String> {
        let text = |error: std::io::Error| error.to_string();
        stream.set_nodelay(true).map_err(text)?;
        let policy = Policy::of(&self.node.config.given, CONTROLLER);
        let accepted = tokio::time::timeout(
            HELLO_TIMEOUT,
            self.gateway
                .accept(&policy, stream, peer, &ringfence_client::tls::NOT_TLS_ALERT),
        )
        .await;
        let Accepted {
            stream,
            identity,
            chain,
        } = accepted
            .map_err(|_| "no TLS handshake".to_owned())?
            .map_err(text)?;
        let (reader, mut writer) = tokio::io::split(stream);
        let mut incoming = Incoming::new(reader);
        let first = tokio::time::timeout(HELLO_TIMEOUT, incoming.frame()).await;
        let Some(frame) = first.map_err(|_| "no Hello".to_owned())?? else {
            return Ok(());
        };
        let Request::Hello(hello) = decode(&frame)? else {
            return Err("the first request is not Hello".to_owned());
        };
        let response = self.on_hello(&hello, &identity);
        let refused = matches!(response, Response::Refused(_));
        write(&mut writer, encode(response, &frame.header)).await?;
        if refused {
            return Ok(());
        }
        incoming.limit = MAX_FRAME;
        let (responses, pending) = mpsc::channel(MAX_IN_FLIGHT);
        spawn_local(write_responses(writer, pending));
        let ended = tokio::select! {
            ended = self.forward_requests(&hello, &mut incoming, &responses) => ended,
            () = self.until_revoked(chain, peer) => Err(REVOKED.to_owned()),
        };
        if let (Role::Broker, Some(node), Some(inbox)) = (hello.role, hello.node, &*self.inbox.borrow()) {
            // Fails if the term has just ended.
            let _ = inbox.send(PortEvent::Disconnected {
                node: node.0,
                generation: hello.generation,
            });
        }
        ended
    }

    async fn until_revoked(&self, chain: Chain, peer: std::net::SocketAddr) {
        let revoked = Arc::new(Notify::new());
        let notify = Arc::clone(&revoked);
        let _watch = self
            .gateway
            .certificates
            .watch(CONTROLLER, chain, move || notify.notify_one());
        revoked.notified().await;
        self.gateway.report(peer, &std::io::Error::other(REVOKED));
    }

    fn on_hello(&self, hello: &HelloRequest, identity: &Identity) -> Response<BufSlice> {
        let is_proven = identity
            .broker
            .is_some_and(|proven| hello.node.is_none_or(|claimed| claimed.0 == proven));
        if identity.is_encrypted && !is_proven {
            return Response::Refused(Refusal::because(
                WireError::TopicAuthorizationFailed,
                UNPROVEN_BROKER,
            ));
        }
        if hello.cluster.0 != [0; 16] && hello.cluster != self.node.cluster {
            return Response::Refused(Refusal::of(WireError::InconsistentClusterId));
        }
        Response::Hello(HelloResponse {
            cluster: self.node.cluster,
            node: self.node.node,
            generation: self.node.generation,
            shard: ShardId(0),
            shards: self.node.shards,
            max_frame: MAX_FRAME as u32,
            max_in_flight: MAX_IN_FLIGHT as u16,
            apis: ApiVersions::of(self.node.protocol, |api| {
                api.has_layout() || matches!(api, Api::Balance | Api::Proposal)
            }),
            software: concat!("ringfence/", env!("CARGO_PKG_VERSION")).to_owned(),
        })
    }

    /// Hands requests to the controller until the connection ends.
    async fn forward_requests(
        &self,
        hello: &HelloRequest,
        incoming: &mut Incoming,
        responses: &mpsc::Sender<Pending>,
    ) -> Result<(), String> {
        while let Some(frame) = incoming.frame().await? {
            let pending = if frame.header.is(Api::Balance) {
                self.on_json_request::<BalanceRequest>(&frame, |request, reply| PortEvent::Balance {
                    request,
                    reply,
                })
            } else if frame.header.is(Api::Proposal) {
                self.on_json_request::<Proposal>(&frame, |proposal, reply| PortEvent::Proposal {
                    proposal,
                    reply,
                })
            } else {
                self.on_request(hello, &frame)?
            };
            if responses.send(pending).await.is_err() {
                return Err("cannot write responses".to_owned());
            }
        }
        Ok(())
    }

    fn on_request(&self, hello: &HelloRequest, frame: &Frame<BufSlice>) -> Result<Pending, String> {
        let (reply, receiver) = oneshot::channel();
        let (header, protocol) = (frame.header, frame.header.protocol());
        // It is the response unless the controller gives one.
        let fallback = Response::Refused(match decode(frame)?.try_into() {
            Ok(ControllerRequest::Heartbeat(heartbeat)) if is_impersonation(hello, &heartbeat) => {
                let why = "a heartbeat must come from the broker named in this connection's Hello";
                Refusal::because(WireError::InvalidRequest, why)
            }
            Ok(ControllerRequest::Heartbeat(heartbeat)) => {
                self.hand_over(PortEvent::Heartbeat {
                    heartbeat,
                    protocol,
                    reply,
                });
                self.not_controller()
            }
            Ok(ControllerRequest::Admin(command)) => {
                self.hand_over(PortEvent::Command { command, reply });
                self.fallback()
            }
            Err(refusal) => refusal,
        });
        Ok(Box::pin(async move {
            encode(receiver.await.unwrap_or(fallback), &header)
        }))
    }

    fn on_json_request<R: JsonRequest + 'static>(
        &self,
        frame: &Frame<BufSlice>,
        event: fn(R, JsonReply<R>) -> PortEvent,
    ) -> Pending {
        let (reply, receiver) = oneshot::channel();
        match R::decode(&frame.tail()) {
            Ok(request) => self.hand_over(event(request, reply)),
            Err(refusal) => _ = reply.send(Err(refusal)),
        }
        let (correlation, fallback) = (frame.header.correlation, Err(self.fallback()));
        Box::pin(async move {
            let pieces = R::encode_result(correlation, receiver.await.unwrap_or(fallback));
            pieces.iter().flat_map(|piece| piece.iter().copied()).collect()
        })
    }

    /// Passes a request to the controller. Without one on this node it is dropped, and gets its fallback response.
    fn hand_over(&self, event: PortEvent) {
        if let Some(inbox) = &*self.inbox.borrow() {
            let _ = inbox.send(event);
        }
    }

    /// The response to an admin request that gets none from a controller.
    fn fallback(&self) -> Refusal {
        match *self.inbox.borrow() {
            Some(_) => unconfirmed("the controller has resigned"),
            None => self.not_controller(),
        }
    }

    fn not_controller(&self) -> Refusal {
        let message = match &*self.controller_watch.borrow() {
            Some(active) if active.identity.node == self.node.node.0 => format!(
                "node {} is starting or resigning as controller, or cannot reach etcd; retry",
                active.identity.node
            ),
            Some(active) => format!(
                "the controller is node {} at {}",
                active.identity.node, active.identity.address
            ),
            None => "there is no controller at the moment; retry".to_owned(),
        };
        Refusal::because(WireError::NotController, message)
    }
}

/// The error for a request that a controller may have carried out. The code is Kafka's, on which clients retry.
pub(super) fn unconfirmed(cause: &str) -> Refusal {
    let message = format!("{cause}; the request may have been carried out, so check or repeat it");
    Refusal::because(WireError::NotController, message)
}

/// Whether a heartbeat names another broker than the connection's `Hello`. An impostor could otherwise shrink an ISR to
/// replicas that lack records, and have one of them elected.
fn is_impersonation(hello: &HelloRequest, heartbeat: &Heartbeat) -> bool {
    hello.role != Role::Broker
        || hello.node != Some(heartbeat.broker.node)
        || hello.generation != heartbeat.broker.generation
}

/// The frame of a response, once it is ready.
type Pending = std::pin::Pin<Box<dyn Future<Output = Vec<u8>>>>;

async fn write_responses(mut writer: WriteHalf<Box<dyn Stream>>, mut pending: mpsc::Receiver<Pending>) {
    while let Some(next) = pending.recv().await {
        if let Err(error) = write(&mut writer, next.await).await {
            // The reader notices too, from the socket or at its next request.
            tracing::debug!(error, "cannot send a response on the control port");
            return;
        }
    }
}

fn decode(frame: &Frame<BufSlice>) -> Result<Request<BufSlice>, String> {
    let text = |error: DecodeError| error.to_string();
    let api = frame.header.api().map_err(|error| error.to_string())?;
    Request::decode(api, frame).map_err(text)
}

fn encode(response: Response<BufSlice>, header: &Header) -> Vec<u8> {
    let api = header.api().unwrap_or(Api::Hello);
    response
        .encode_in(header.protocol(), api, header.correlation)
        .into_vec()
}

async fn write(writer: &mut WriteHalf<Box<dyn Stream>>, frame: Vec<u8>) -> Result<(), String> {
    let written = writer.write_all(&frame).await.and(writer.flush().await);
    written.map_err(|error| error.to_string())
}

/// Splits the incoming bytes into frames.
struct Incoming {
    reader: ReadHalf<Box<dyn Stream>>,
    bytes: Vec<u8>,
    /// The largest accepted frame.
    limit: usize,
}

impl Incoming {
    fn new(reader: ReadHalf<Box<dyn Stream>>) -> Incoming {
        Incoming {
            reader,
            bytes: Vec::new(),
            limit: HELLO_MAX_FRAME,
        }
    }

    /// The next frame; `None` when the connection ended between two.
    async fn frame(&mut self) -> Result<Option<Frame<BufSlice>>, String> {
        loop {
            let header = Header::peek(&self.bytes, self.limit).map_err(|error| error.to_string())?;
            if let Some(len) = header
                .map(|header| header.frame_len())
                .filter(|len| *len <= self.bytes.len())
            {
                let rest = self.bytes.split_off(len);
                let frame = BufSlice::copy_of(&std::mem::replace(&mut self.bytes, rest));
                let frame = Frame::open(frame, self.limit).map_err(|error| error.to_string())?;
                return Ok(Some(frame));
            }
            let filled = self.bytes.len();
            self.bytes.reserve(READ_CHUNK);
            let read = self.reader.read_buf(&mut self.bytes).await;
            match read.map_err(|error| error.to_string())? {
                0 if filled == 0 => return Ok(None),
                0 => return Err("the connection ended inside a request".to_owned()),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_client::{ClientConfig, ClientError, Connection};
    use ringfence_core::metadata::Version;
    use ringfence_engine::types::TopicId;
    use ringfence_protocol::native::{ClusterId, DeleteTopic, NodeId};
    use tokio::sync::watch;

    use super::super::controller_watch::{ActiveController, ControllerIdentity};
    use super::*;

    fn active(node: u32, address: &str) -> Option<ActiveController> {
        let address = address.to_owned();
        Some(ActiveController {
            identity: ControllerIdentity {
                node,
                address,
                loopback: String::new(),
            },
            term: Version(1),
        })
    }

    fn heartbeat(node: u32, generation: u64) -> Heartbeat {
        let mut heartbeat = Heartbeat::default();
        (heartbeat.broker.node, heartbeat.broker.generation) = (NodeId(node), generation);
        heartbeat
    }

    #[test]
    fn a_broker_speaks_for_itself_only() {
        let hello = |role, node, generation| HelloRequest {
            role,
            cluster: ClusterId([0; 16]),
            node,
            generation,
            shard: None,
            software: String::new(),
        };
        for (hello, is_refused) in [
            (hello(Role::Broker, Some(NodeId(2)), 7), false),
            (hello(Role::Client, Some(NodeId(2)), 7), true),
            (hello(Role::Broker, Some(NodeId(3)), 7), true),
            (hello(Role::Broker, Some(NodeId(2)), 6), true),
            (hello(Role::Broker, None, 7), true),
        ] {
            assert_eq!(
                is_impersonation(&hello, &heartbeat(2, 7)),
                is_refused,
                "{hello:?}"
            );
        }
    }

    #[test]
    fn a_broker_that_is_not_the_controller_redirects() {
        ringfence_client::executor::run(async {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            listener.set_nonblocking(true).unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let (announcer, controller_watch) = watch::channel(None);
            let node = NodeInfo {
                node: NodeId(1),
                ..NodeInfo::default()
            };
            let inbox = ControllerInbox::default();
            tokio::task::spawn_local(serve(
                TcpListener::from_std(listener).unwrap(),
                Port {
                    gateway: Arc::default(),
                    node,
                    controller_watch,
                    inbox: inbox.clone(),
                },
            ));
            let connection = Connection::open(&address, None, &ClientConfig::new(&address))
                .await
                .unwrap();
            // Refused at the port, whichever node is the controller.
            for protocol in [ProtocolVersion::V1, ProtocolVersion::V2] {
                match connection.request(&heartbeat(1, 0).into_request(protocol)).await {
                    Err(ClientError::Refused { error, .. }) => assert_eq!(error, WireError::InvalidRequest),
                    other => panic!("a client spoke for a broker: {other:?}"),
                }
            }
            let reported = [
                (None, "no controller at the moment"),
                (
                    active(2, "10.0.0.2:9193"),
                    "the controller is node 2 at 10.0.0.2:9193",
                ),
                // Each response names the current controller.
                (
                    active(3, "10.0.0.3:9193"),
                    "the controller is node 3 at 10.0.0.3:9193",
                ),
                (active(1, &address), "cannot reach etcd"),
            ];
            for (active, expected) in reported {
                announcer.send_replace(active);
                let request = Request::DeleteTopic(DeleteTopic {
                    name: "t".into(),
                    id: TopicId::default(),
                });
                let Err(ClientError::Refused { error, message }) = connection.request(&request).await else {
                    panic!("nobody here can delete a topic");
                };
                assert_eq!(error, WireError::NotController);
                assert!(message.contains(expected), "{message}");
            }
            // A controller takes the request and resigns.
            let (sender, mut events) = mpsc::unbounded_channel();
            *inbox.borrow_mut() = Some(sender);
            tokio::task::spawn_local(async move { drop(events.recv().await) });
            let request = Request::DeleteTopic(DeleteTopic {
                name: "t".into(),
                id: TopicId::default(),
            });
            let error = connection.request(&request).await.unwrap_err().to_string();
            assert!(error.contains("may have been carried out"), "{error}");
        })
        .unwrap();
    }
}
