//! One TCP connection to one shard, with pipelined requests.
//!
//! One task writes the queued requests, coalesced; another reads. Responses arrive in request order, so the pending
//! requests form a queue. When the connection closes, each of them fails with [`ClientError::Disconnected`], and the
//! connection is never reused.
//!
//! A login that nears its end is renewed on the connection, ahead of the queued requests, so that none is lost or reordered.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BufMut;
use ringfence_engine::types::ShardId;
use ringfence_protocol::native::{
    Acks, Api, Frame, Header, HelloRequest, HelloResponse, ProtocolVersion, Request, Response, envelope,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;

use super::channel::{Channel, Stream, concat};
use super::login::LoginExchange;
use super::{Bytes, ClientConfig, ClientError, Credentials};
use crate::executor::spawn_local;

/// Read size for small responses.
const READ_CHUNK: usize = 64 << 10;

/// Called once with the response or an error.
pub(crate) type OnResponse = Box<dyn FnOnce(Result<Response<Bytes>, ClientError>)>;

/// Called once, when the kernel has taken a request or the connection has ended.
pub(super) type OnWritten = Box<dyn FnOnce(Result<(), ClientError>)>;

/// A connection; dropping it closes the socket.
pub struct Connection {
    link: Rc<Link>,
    hello: HelloResponse,
}

struct PendingRequest {
    correlation: u64,
    api: Api,
    done: OnResponse,
}

/// State shared between the connection and its two tasks.
struct Link {
    address: String,
    /// The reader and writer tasks; the socket closes when both have ended.
    tasks: RefCell<Vec<AbortHandle>>,
    max_frame: usize,
    protocol: ProtocolVersion,
    /// Frames not handed to the kernel yet.
    outgoing: RefCell<Vec<u8>>,
    written: Notify,
    waiting: RefCell<VecDeque<PendingRequest>>,
    /// Requests that get no response, until they are written.
    unwritten: RefCell<VecDeque<OnWritten>>,
    /// Takes the response to a step of a login's renewal.
    login_step: Cell<Option<oneshot::Sender<Bytes>>>,
    next_correlation: Cell<u64>,
    /// When data last arrived, or when the first pending request was queued if that is later.
    quiet_since: Cell<Instant>,
    ended: RefCell<Option<ClientError>>,
}

impl Connection {
    /// Connects to `address` and sends a Hello that asks for `shard`.
    pub async fn open(
        address: &str,
        shard: Option<ShardId>,
        config: &ClientConfig,
    ) -> Result<Connection, ClientError> {
        Connection::open_with(
            address,
            HelloRequest::of_client(shard, &config.software),
            config,
            &Credentials::process_default(),
        )
        .await
    }

    /// Connects to `address` with `credentials` and sends `hello`.
    pub async fn open_with(
        address: &str,
        hello: HelloRequest,
        config: &ClientConfig,
        credentials: &Credentials,
    ) -> Result<Connection, ClientError> {
        let failed = |cause: String| ClientError::Connect {
            address: address.to_owned(),
            cause,
        };
        Channel::resolve(address, credentials).await?;
        match tokio::time::timeout(
            config.connect_timeout,
            Self::establish(address, hello, config, credentials),
        )
        .await
        {
            Ok(Err(ClientError::Disconnected { cause, .. })) => Err(failed(cause)),
            Ok(result) => result,
            Err(_) => Err(failed(format!("no response within {:?}", config.connect_timeout))),
        }
    }

    async fn establish(
        address: &str,
        hello: HelloRequest,
        config: &ClientConfig,
        credentials: &Credentials,
    ) -> Result<Connection, ClientError> {
        let (channel, hello) = Channel::open(address, hello, config.max_frame, credentials).await?;
        let link = Rc::new(Link {
            address: address.to_owned(),
            tasks: RefCell::default(),
            max_frame: config.max_frame,
            protocol: hello.protocol(),
            outgoing: RefCell::default(),
            written: Notify::new(),
            waiting: RefCell::default(),
            unwritten: RefCell::default(),
            login_step: Cell::default(),
            next_correlation: Cell::new(2),
            quiet_since: Cell::new(Instant::now()),
            ended: RefCell::default(),
        });
        let connection = Connection { hello, link };
        let login = KeptLogin {
            credentials: credentials.clone(),
            renewal_time: channel.renewal_time,
        };
        let (reader, writer) = tokio::io::split(channel.into_stream());
        let reads = spawn_local(read_loop(Rc::clone(&connection.link), reader));
        let writes = spawn_local(write_loop(Rc::clone(&connection.link), writer, login));
        *connection.link.tasks.borrow_mut() = vec![reads.abort_handle(), writes.abort_handle()];
        Ok(connection)
    }

    /// The broker's Hello response.
    #[must_use]
    pub fn hello(&self) -> &HelloResponse {
        &self.hello
    }

    /// The broker's address.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.link.address
    }

    /// Whether requests can still be sent.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.link.ended.borrow().is_none()
    }

    /// Whether a request is pending and no byte has arrived for longer than `limit`.
    pub(super) fn is_silent(&self, limit: Duration) -> bool {
        let link = &self.link;
        self.is_open() && !link.waiting.borrow().is_empty() && link.quiet_since.get().elapsed() > limit
    }

    /// Closes the connection. Pending requests fail as if the broker had closed it.
    pub(super) fn end(&self, cause: &str) {
        self.link.end(cause.to_owned());
    }

    /// Sends a request and waits for its response. A refusal is an error.
    pub async fn request(&self, request: &Request<Bytes>) -> Result<Response<Bytes>, ClientError> {
        let (sender, receiver) = oneshot::channel();
        self.send(
            request,
            Box::new(move |response| {
                // The caller may have been cancelled.
                let _ = sender.send(response);
            }),
        );
        match receiver.await {
            Ok(Ok(Response::Refused(refusal))) => Err(refusal.into()),
            Ok(response) => response,
            Err(_) => Err(self.link.ended_error()),
        }
    }

    /// Queues a request; `done` is called with its response. For a Produce with acks=0, use
    /// [`Connection::send_without_response`].
    pub fn send(&self, request: &Request<Bytes>, done: OnResponse) {
        debug_assert!(!matches!(request, Request::Produce(produce) if produce.acks == Acks::None));
        if !self.is_open() {
            done(Err(self.link.ended_error()));
            return;
        }
        let correlation = self.link.queue(request);
        if self.link.waiting.borrow().is_empty() {
            self.link.quiet_since.set(Instant::now());
        }
        self.link.waiting.borrow_mut().push_back(PendingRequest {
            correlation,
            api: request.api(),
            done,
        });
    }

    /// Queues a request that gets no response.
    pub(super) fn send_without_response(&self, request: &Request<Bytes>, done: OnWritten) {
        if !self.is_open() {
            return done(Err(self.link.ended_error()));
        }
        self.link.queue(request);
        self.link.unwritten.borrow_mut().push_back(done);
    }

    /// The error for a response of the wrong type.
    pub fn unexpected(&self, response: &Response<Bytes>) -> ClientError {
        match response {
            Response::Refused(refusal) => refusal.clone().into(),
            _ => ClientError::wrong_response(&self.link.address),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.link.end("closed by the client".to_owned());
    }
}

impl Link {
    fn queue(&self, request: &Request<Bytes>) -> u64 {
        let correlation = self.next_correlation.get();
        self.next_correlation.set(correlation + 1);
        let encoded = request.encode_in(self.protocol, correlation);
        let mut outgoing = self.outgoing.borrow_mut();
        outgoing.reserve(encoded.frame_len());
        outgoing.extend_from_slice(&encoded.head);
        for records in &encoded.tail {
            outgoing.extend_from_slice(records);
        }
        self.written.notify_one();
        correlation
    }

    fn ended_error(&self) -> ClientError {
        let ended = self.ended.borrow();
        ended
            .clone()
            .unwrap_or_else(|| self.disconnected("closed by the client".to_owned()))
    }

    fn disconnected(&self, cause: String) -> ClientError {
        ClientError::disconnected(&self.address, cause)
    }

    fn end(&self, cause: String) {
        let error = self.disconnected(cause);
        self.end_with(error);
    }

    /// Closes the connection and fails all pending requests. Idempotent.
    fn end_with(&self, error: ClientError) {
        if self.ended.borrow().is_some() {
            return;
        }
        *self.ended.borrow_mut() = Some(error.clone());
        let tasks = std::mem::take(&mut *self.tasks.borrow_mut());
        tasks.iter().for_each(AbortHandle::abort);
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        for request in waiting {
            (request.done)(Err(error.clone()));
        }
        for done in self.unwritten.take() {
            done(Err(error.clone()));
        }
    }

    /// Completes the oldest pending request with a response frame.
    fn handle_frame(&self, bytes: Vec<u8>) -> Result<(), ClientError> {
        let protocol = |cause: &str| ClientError::protocol(&self.address, cause);
        let frame = Frame::open(Bytes::from(bytes), self.max_frame)
            .map_err(|error| ClientError::protocol(&self.address, error))?;
        if frame.header.is(Api::Envelope)
            && let Some(step) = self.login_step.take()
        {
            _ = step.send(frame.tail());
            return Ok(());
        }
        let request = self.waiting.borrow_mut().pop_front();
        let request = request.ok_or_else(|| protocol("a response without a request"))?;
        let decoded = if request.correlation == frame.header.correlation {
            Response::decode(request.api, &frame).map_err(|error| ClientError::protocol(&self.address, error))
        } else {
            Err(protocol("responses are out of order"))
        };
        let failed = decoded.as_ref().err().cloned();
        (request.done)(decoded);
        failed.map_or(Ok(()), Err)
    }
}

struct KeptLogin {
    credentials: Credentials,
    renewal_time: Option<Instant>,
}

impl KeptLogin {
    fn is_due(&self) -> bool {
        self.renewal_time.is_some_and(|time| time <= Instant::now())
    }

    /// The broker takes a renewal even after the login has expired, so an idle connection needs none.
    async fn renew(&mut self, link: &Link, socket: &mut WriteHalf<Box<dyn Stream>>) -> io::Result<()> {
        let Some(login) = self.credentials.current_login().await? else {
            return Ok(());
        };
        let (mut exchange, mut response) = (LoginExchange::new(&login), Bytes::default());
        while let Some(request) = exchange.next_request(&response)? {
            let (sender, receiver) = oneshot::channel();
            link.login_step.set(Some(sender));
            socket.write_all(&concat(&envelope::wrap(0, 0, request))).await?;
            socket.flush().await?;
            response = receiver.await.map_err(io::Error::other)?;
        }
        self.renewal_time = exchange.renewal_time();
        Ok(())
    }
}

async fn write_loop(link: Rc<Link>, mut socket: WriteHalf<Box<dyn Stream>>, mut login: KeptLogin) {
    let mut spare = Vec::new();
    loop {
        let mut ready = std::mem::replace(&mut *link.outgoing.borrow_mut(), spare);
        if ready.is_empty() {
            spare = ready;
            link.written.notified().await;
            continue;
        }
        let without_response = link.unwritten.borrow().len();
        // As a disconnect, because earlier requests may have been served. The next connection reports a lasting cause.
        if login.is_due()
            && let Err(error) = Box::pin(login.renew(&link, &mut socket)).await
        {
            return link.end(format!("its login cannot be renewed: {error}"));
        }
        if let Err(error) = socket.write_all(&ready).await.and(socket.flush().await) {
            link.end(error.to_string());
            return;
        }
        let written: Vec<_> = link.unwritten.borrow_mut().drain(..without_response).collect();
        written.into_iter().for_each(|done| done(Ok(())));
        ready.clear();
        // One large burst must not pin its memory for the life of the connection.
        ready.shrink_to(4 << 20);
        spare = ready;
    }
}

async fn read_loop(link: Rc<Link>, mut socket: ReadHalf<Box<dyn Stream>>) {
    let error = match read_frames(&link, &mut socket).await {
        Ok(()) => link.disconnected("the broker closed it".to_owned()),
        Err(error) => error,
    };
    link.end_with(error);
}

/// Reads frames until the peer closes. Small frames are copied out of a shared chunk; the rest of a large frame is read
/// directly into its own buffer.
async fn read_frames(link: &Link, socket: &mut ReadHalf<Box<dyn Stream>>) -> Result<(), ClientError> {
    let mut chunk = Vec::with_capacity(READ_CHUNK);
    while read_some(link, socket, &mut chunk, READ_CHUNK).await? > 0 {
        let mut at = 0;
        while let Some(header) = Header::peek(&chunk[at..], link.max_frame)
            .map_err(|error| ClientError::protocol(&link.address, error))?
        {
            let len = header.frame_len();
            let have = len.min(chunk.len() - at);
            if have < len && len <= READ_CHUNK {
                break;
            }
            let mut frame = Vec::with_capacity(len);
            frame.extend_from_slice(&chunk[at..at + have]);
            at += have;
            while frame.len() < len {
                if read_some(link, socket, &mut frame, len).await? == 0 {
                    return Err(
                        link.disconnected("the broker closed it in the middle of a response".to_owned())
                    );
                }
            }
            link.handle_frame(frame)?;
        }
        chunk.drain(..at);
    }
    Ok(())
}

/// Reads into `buf` up to a total length of `max_len`. Returns the number of bytes read, 0 at end of stream.
async fn read_some(
    link: &Link,
    socket: &mut ReadHalf<Box<dyn Stream>>,
    buf: &mut Vec<u8>,
    max_len: usize,
) -> Result<usize, ClientError> {
    let room = max_len - buf.len();
    let count = socket.read_buf(&mut buf.limit(room)).await;
    let count = count.map_err(|error| link.disconnected(error.to_string()))?;
    link.quiet_since.set(Instant::now());
    Ok(count)
}
