//! An established TLS session between a socket and a shard. Sans-IO.

use std::collections::VecDeque;
use std::io::{self, BufRead, IoSlice, Write};

use ringfence_engine::io::buf::{AppendBuf, BufSlice};
use ringfence_engine::io::{ConnId, NetEvent};

/// Plaintext bytes encrypted at a time; with TLS overhead they fit a 256 KiB buffer.
const PIECE_BYTES: usize = 240 << 10;
/// Beyond this much unsent ciphertext nothing is encrypted, so that a slow reader costs no second copy.
const WINDOW_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Session {
    tls: rustls::Connection,
    /// The buffer that the shard lent, and the number of bytes still missing.
    fill: Option<(AppendBuf, usize)>,
    unencrypted: VecDeque<BufSlice>,
    /// For each send in flight: ciphertext bytes left, and the plaintext bytes that it carries.
    unsent: VecDeque<(usize, usize)>,
    unsent_bytes: usize,
}

impl Session {
    pub(super) fn new(mut tls: rustls::Connection) -> Box<Session> {
        tls.set_buffer_limit(None);
        Box::new(Session {
            tls,
            fill: None,
            unencrypted: VecDeque::new(),
            unsent: VecDeque::new(),
            unsent_bytes: 0,
        })
    }

    pub(super) fn tls(&mut self) -> &mut rustls::Connection {
        &mut self.tls
    }

    /// Feeds part of `data` to TLS. Returns false when `data` is used up or the peer has closed the session.
    fn absorb(&mut self, data: &mut &[u8]) -> io::Result<bool> {
        if data.is_empty() || self.tls.read_tls(data)? == 0 {
            return Ok(false);
        }
        self.tls
            .process_new_packets()
            .map(|_| true)
            .map_err(io::Error::other)
    }

    /// Advances the handshake, which is slow; returns the bytes that follow it.
    pub(super) fn handshake(&mut self, mut data: &[u8]) -> io::Result<Vec<u8>> {
        while self.tls.is_handshaking() && self.absorb(&mut data)? {}
        Ok(data.to_vec())
    }

    pub(super) fn lend(&mut self, buf: AppendBuf, len: usize) {
        self.fill = Some((buf, len));
    }

    pub(super) fn decrypt(
        &mut self,
        conn: ConnId,
        mut data: &[u8],
        deliver: &mut dyn FnMut(NetEvent<'_>),
    ) -> io::Result<()> {
        loop {
            let mut reader = self.tls.reader();
            while let Ok(plain @ [_, ..]) = reader.fill_buf() {
                let count = self
                    .fill
                    .as_ref()
                    .map_or(plain.len(), |(_, missing)| plain.len().min(*missing));
                match &mut self.fill {
                    Some((buf, missing)) => {
                        buf.append(&plain[..count]);
                        *missing -= count;
                    }
                    None => deliver(NetEvent::Received { conn, data: plain }),
                }
                reader.consume(count);
                if let Some((buf, _)) = self.fill.take_if(|(_, missing)| *missing == 0) {
                    deliver(NetEvent::Filled { conn, buf });
                }
            }
            // Some clients keep the socket open until their close_notify is returned.
            if matches!(reader.fill_buf(), Ok([])) {
                deliver(NetEvent::Received { conn, data: &[] });
                return Ok(());
            }
            if !self.absorb(&mut data)? {
                return Ok(());
            }
        }
    }

    pub(super) fn queue(&mut self, bufs: Vec<BufSlice>) {
        self.unencrypted
            .extend(bufs.into_iter().filter(|buf| !buf.is_empty()));
    }

    pub(super) fn is_drained(&self) -> bool {
        self.unencrypted.is_empty()
    }

    pub(super) fn can_encrypt(&self) -> bool {
        !self.is_drained() && self.unsent_bytes < WINDOW_BYTES
    }

    /// Encrypts the next piece for the socket, along with pending TLS messages.
    pub(super) fn encrypt(&mut self) -> io::Result<Option<BufSlice>> {
        let (mut pieces, mut plain) = (Vec::new(), 0);
        while plain < PIECE_BYTES
            && self.can_encrypt()
            && let Some(buf) = self.unencrypted.pop_front()
        {
            let count = buf.len().min(PIECE_BYTES - plain);
            if count < buf.len() {
                self.unencrypted.push_front(buf.slice(count..buf.len()));
            }
            pieces.push(buf.slice(0..count));
            plain += count;
        }
        if self
            .tls
            .writer()
            .write_vectored(&pieces.iter().map(|piece| IoSlice::new(piece)).collect::<Vec<_>>())?
            < plain
        {
            return Err(io::ErrorKind::WriteZero.into());
        }
        Ok(self.take_output(plain))
    }

    /// Takes the pending ciphertext, which carries `plain` bytes of plaintext.
    pub(super) fn take_output(&mut self, plain: usize) -> Option<BufSlice> {
        if !self.tls.wants_write() {
            return None;
        }
        // After an error only an alert is left.
        let length = self
            .tls
            .process_new_packets()
            .map_or(4096, |state| state.tls_bytes_to_write());
        let mut buf = AppendBuf::with_capacity(length);
        while let Ok(count @ 1..) = self.tls.write_tls(&mut buf.spare()) {
            buf.advance(count);
        }
        self.unsent.push_back((buf.len(), plain));
        self.unsent_bytes += buf.len();
        Some(buf.freeze())
    }

    /// Accounts for sent ciphertext; returns the number of plaintext bytes that are now fully sent.
    pub(super) fn sent(&mut self, mut bytes: usize) -> usize {
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
        let mut completed = 0;
        while let Some((left, plain)) = self.unsent.front_mut() {
            if bytes < *left {
                *left -= bytes;
                break;
            }
            (bytes, completed) = (bytes - *left, completed + *plain);
            self.unsent.pop_front();
        }
        completed
    }
}
