//! Kafka requests on the native port.

use std::collections::VecDeque;
use std::io::{self, Read, Write};

use crc_fast::{CrcAlgorithm, checksum};
use ringfence_protocol::native::{Api, FLAG_REFUSED, PREFIX, Response};

use crate::native::next_frame;
use crate::transport::Transport;

const API: u8 = 64;

/// Sends a Kafka frame and returns its response, both with their length prefix.
pub(crate) fn exchange(stream: &mut Transport, request: &[u8]) -> io::Result<Vec<u8>> {
    exchange_tails(stream, API, request)
}

/// A request and its response that have nothing but a tail.
pub(crate) fn exchange_tails(stream: &mut Transport, api: u8, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut header = [0; 16];
    header[..4].copy_from_slice(&((PREFIX - 4 + request.len()) as u32).to_le_bytes());
    header[4..6].copy_from_slice(&[1, api]);
    let head_len = [0; 4];
    let crc = checksum(CrcAlgorithm::Crc32IsoHdlc, &[&header[..], &head_len].concat()) as u32;
    stream.write_all(&[&header[..], &crc.to_le_bytes(), &head_len, request].concat())?;
    let frame = next_frame(stream)?;
    match frame.header.flags & FLAG_REFUSED {
        0 => Ok(frame.tail().to_vec()),
        // A refusal has the same layout for every API.
        _ => Err(io::Error::other(format!(
            "{:?}",
            Response::decode(Api::Hello, &frame)
        ))),
    }
}

/// Makes a native connection look like a Kafka connection with one request in flight.
pub(crate) struct Envelope<'a> {
    stream: &'a mut Transport,
    request: Vec<u8>,
    response: VecDeque<u8>,
}

impl Envelope<'_> {
    pub(crate) fn new(stream: &mut Transport) -> Envelope<'_> {
        Envelope {
            stream,
            request: Vec::new(),
            response: VecDeque::new(),
        }
    }
}

impl Write for Envelope<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.request.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.request.is_empty() {
            self.response = exchange(self.stream, &std::mem::take(&mut self.request))?.into();
        }
        Ok(())
    }
}

impl Read for Envelope<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.flush()?;
        self.response.read(bytes)
    }
}
