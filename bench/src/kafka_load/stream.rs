//! A framed, non-blocking connection. All socket I/O of the Kafka load goes through it.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::protocol::Request;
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
}

impl Stream {
    pub(super) fn connect(endpoint: &Endpoint) -> io::Result<Stream> {
        Ok(Stream {
            socket: Socket::new(endpoint.connect()?)?,
            output: VecDeque::new(),
            sent: 0,
            input: vec![0; 32 << 10],
            filled: 0,
        })
    }

    pub(super) fn send(&mut self, head: Vec<u8>, payload: Arc<[u8]>) -> io::Result<()> {
        self.output.push_back((head, payload));
        self.flush()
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
        self.filled = self.socket.read(&mut self.input, self.filled)?;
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
