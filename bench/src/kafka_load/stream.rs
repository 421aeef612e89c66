//! A framed, non-blocking connection. All socket I/O of the Kafka load goes through it.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::protocol::Request;
use ringfence_client::Credentials;
use ringfence_harness::kafka::{decode, encode};

use super::endpoint::Endpoint;
use super::poller::Poller;
use super::socket::Socket;

/// The longest wait for a broker.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RESPONSE_BYTES: usize = 256 << 20;

pub(super) struct Stream {
    socket: Socket,
    /// Requests as a head of their own and a shared payload.
    output: VecDeque<(Vec<u8>, Arc<[u8]>)>,
    /// Bytes of the first request that are already sent.
    sent: usize,
    input: Vec<u8>,
    filled: usize,
    /// Requests whose response has not been passed on.
    unanswered: usize,
    credentials: Credentials,
    /// Of a login that expires.
    renewal_time: Option<Instant>,
}

impl Stream {
    pub(super) fn connect(endpoint: &Endpoint) -> io::Result<Stream> {
        let (transport, renewal_time) = endpoint.connect_until()?;
        Ok(Stream {
            socket: Socket::new(transport)?,
            output: VecDeque::new(),
            sent: 0,
            input: vec![0; 32 << 10],
            filled: 0,
            unanswered: 0,
            credentials: endpoint.credentials.clone(),
            renewal_time,
        })
    }

    pub(super) fn send(&mut self, head: Vec<u8>, payload: Arc<[u8]>) -> io::Result<()> {
        if self.renewal_time.is_some_and(|time| time <= Instant::now()) {
            self.renew_login()?;
        }
        self.unanswered += 1;
        self.output.push_back((head, payload));
        self.flush()
    }

    /// First waits for the earlier responses. They stay in `input`, and are passed on with the next one.
    fn renew_login(&mut self) -> io::Result<()> {
        let (mut poller, deadline) = (Poller::new([&*self])?, Instant::now() + TIMEOUT);
        while self.buffered_responses() < self.unanswered {
            if Instant::now() > deadline {
                return Err(timed_out());
            }
            poller.update(0, self)?;
            poller.wait(deadline)?;
            self.flush()?;
            self.read()?;
        }
        self.renewal_time = self.socket.log_in(&self.credentials)?;
        Ok(())
    }

    fn buffered_responses(&self) -> usize {
        let after_first = |input: &[u8]| Some(4 + u32::from_be_bytes(*input.first_chunk()?) as usize);
        let (mut rest, mut count) = (&self.input[..self.filled], 0);
        while let Some(next) = after_first(rest).and_then(|end| rest.get(end..)) {
            (rest, count) = (next, count + 1);
        }
        count
    }

    fn read(&mut self) -> io::Result<()> {
        if self.filled == self.input.len() {
            self.input.resize(2 * self.filled, 0);
        }
        self.filled = self.socket.read(&mut self.input, self.filled)?;
        Ok(())
    }

    pub(super) fn has_output(&self) -> bool {
        !self.output.is_empty() || self.socket.has_output()
    }

    /// Writes what the socket accepts, one request per system call as Kafka's clients do.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()?;
        while let Some((head, payload)) = self.output.front() {
            let of_head = self.sent.min(head.len());
            let rest = [&head[of_head..], &payload[self.sent - of_head..]];
            self.sent += self.socket.write(&mut rest.map(IoSlice::new))?;
            if self.sent < head.len() + payload.len() {
                break;
            }
            self.sent = 0;
            self.output.pop_front();
        }
        Ok(())
    }

    /// Reads once, and passes each complete response to `handle` without its length prefix.
    pub(super) fn receive(&mut self, mut handle: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        self.read()?;
        let mut start = 0;
        while let Some((prefix, rest)) = self.input[start..self.filled].split_first_chunk() {
            let length = u32::from_be_bytes(*prefix) as usize;
            if length > MAX_RESPONSE_BYTES {
                return Err(io::Error::other(
                    "oversized response; is this a Kafka listener? For TLS, pass --command-config",
                ));
            }
            let Some(response) = rest.get(..length) else {
                self.input.resize(self.input.len().max(4 + length), 0);
                break;
            };
            handle(response)?;
            self.unanswered = self.unanswered.saturating_sub(1);
            start += 4 + length;
        }
        if start > 0 {
            self.input.copy_within(start..self.filled, 0);
            self.filled -= start;
        }
        Ok(())
    }

    /// Sends a request on an idle connection and waits for the response.
    pub(super) fn call<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        let mut poller = Poller::new([&*self])?;
        self.send(encode(0, version, request)?, Arc::default())?;
        let (deadline, mut response) = (Instant::now() + TIMEOUT, None);
        while response.is_none() && Instant::now() < deadline {
            poller.update(0, self)?;
            poller.wait(deadline)?;
            self.flush()?;
            self.receive(|frame| decode::<R>(version, frame).map(|(_, body)| response = Some(body)))?;
        }
        response.ok_or_else(timed_out)
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

pub(super) fn timed_out() -> io::Error {
    io::Error::other(format!("no response within {TIMEOUT:?}; see the broker's log"))
}
