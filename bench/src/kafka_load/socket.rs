//! A non-blocking socket, with or without TLS.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;

use ringfence_client::Credentials;
use ringfence_harness::transport::Transport;
use rustls::ClientConnection;

/// Ciphertext per system call: few calls, and it stays in the cache.
const TLS_CHUNK: usize = 128 << 10;

pub(super) struct Socket {
    tcp: TcpStream,
    tls: Option<ClientConnection>,
    /// rustls by itself would read 4 KiB at a time.
    ciphertext: Vec<u8>,
}

impl Socket {
    pub(super) fn new(
        Transport {
            socket: tcp, mut tls, ..
        }: Transport,
    ) -> io::Result<Socket> {
        tcp.set_nonblocking(true)?;
        let mut ciphertext = Vec::new();
        if let Some(tls) = &mut tls {
            tls.set_buffer_limit(Some(TLS_CHUNK));
            ciphertext = vec![0; TLS_CHUNK];
        }
        Ok(Socket { tcp, tls, ciphertext })
    }

    /// Blocks until the login is renewed. No request may be under way.
    pub(super) fn log_in(&mut self, credentials: &Credentials) -> io::Result<Option<Instant>> {
        self.tcp.set_nonblocking(false)?;
        let renewal_time = match &mut self.tls {
            Some(tls) => credentials.log_in_until(&mut rustls::Stream::new(tls, &mut self.tcp))?,
            None => credentials.log_in_until(&mut self.tcp)?,
        };
        self.tcp.set_nonblocking(true)?;
        Ok(renewal_time)
    }

    pub(super) fn has_output(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Sends pending ciphertext until the socket is full.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            if ready(tls.write_tls(&mut self.tcp))?.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Takes less than all only when the socket is full.
    pub(super) fn write(&mut self, mut pieces: &mut [IoSlice<'_>]) -> io::Result<usize> {
        if self.tls.is_none() {
            return Ok(ready(self.tcp.write_vectored(pieces))?.unwrap_or(0));
        }
        let mut total = 0;
        while !pieces.is_empty()
            && let Some(tls) = self.tls.as_mut().filter(|tls| !tls.wants_write())
        {
            let taken = tls.writer().write_vectored(pieces)?;
            IoSlice::advance_slices(&mut pieces, taken);
            total += taken;
            self.flush()?;
        }
        Ok(total)
    }

    /// Reads once into `input` after `filled`, and returns the new end. `input` grows to take all that is decrypted,
    /// because the poller would not report a remainder.
    pub(super) fn read(&mut self, input: &mut Vec<u8>, mut filled: usize) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return Ok(filled + read_some(&mut self.tcp, &mut input[filled..])?);
        };
        let count = read_some(&mut self.tcp, &mut self.ciphertext)?;
        let mut rest = &self.ciphertext[..count];
        while !rest.is_empty() && tls.read_tls(&mut rest)? > 0 {
            let state = tls.process_new_packets().map_err(io::Error::other)?;
            let end = filled + state.plaintext_bytes_to_read();
            input.resize(input.len().max(end), 0);
            tls.reader().read_exact(&mut input[filled..end])?;
            filled = end;
        }
        Ok(filled)
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.tcp.as_fd()
    }
}

fn read_some(tcp: &mut TcpStream, bytes: &mut [u8]) -> io::Result<usize> {
    match ready(tcp.read(bytes))? {
        Some(0) => Err(io::Error::other(
            "the broker closed the connection; see its log, and pass --command-config if it needs TLS or SASL",
        )),
        count => Ok(count.unwrap_or(0)),
    }
}

/// `None` when the call would block.
fn ready(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}
