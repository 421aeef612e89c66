//! Gives a socket the pages of [lent](crate::io::buf::BufSlice::lent) slices instead of a copy, by way of a pipe.
//!
//! The calls are direct, because the ring runs a splice on another thread. Its own sends without a copy pin memory
//! against `RLIMIT_MEMLOCK`, and copy anyway if the peer is on this host.
//!
//! The kernel cannot reclaim a page that a socket holds. So all sockets together get only a budget of them, and copies beyond it.

use std::io::{self, PipeReader, PipeWriter, Write};
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

/// The largest pipe that needs no privilege.
const PIPE_BYTES: i32 = 1 << 20;
/// Each part takes a system call, which costs as much as copying this.
const CALL_BYTES: usize = 8 << 10;
/// The calls of a splice that no part needs.
const OTHER_CALLS: usize = 4;

/// Bytes to send.
#[derive(Clone, Copy)]
pub(super) struct Part<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) is_lent: bool,
}

/// How far a splice got.
pub(super) struct Spliced {
    pub(super) bytes: usize,
    /// Otherwise the socket is full or broken, which a send on the ring waits for or reports.
    pub(super) is_complete: bool,
}

/// The spliced bytes that a socket may still hold.
#[derive(Debug, Default)]
pub(super) struct Held(usize);

#[derive(Default)]
pub(super) struct Splicer {
    /// What is left of the budget.
    room: usize,
    /// It is empty between calls.
    pipe: Option<(PipeReader, PipeWriter)>,
    /// Some containers forbid `vmsplice`.
    is_forbidden: bool,
}

impl Splicer {
    pub(super) fn add_room(&mut self, bytes: usize) {
        self.room += bytes;
    }

    /// Whether the budget allows a splice of the parts, and it is cheaper than a copy.
    pub(super) fn takes<'a>(&self, parts: impl Iterator<Item = Part<'a>>) -> bool {
        let (mut count, mut lent, mut bytes) = (0, 0, 0);
        for part in parts {
            (count, bytes) = (count + 1, bytes + part.bytes.len());
            lent += if part.is_lent { part.bytes.len() } else { 0 };
        }
        !self.is_forbidden && bytes <= self.room && lent >= (count + OTHER_CALLS) * CALL_BYTES
    }

    /// A peer on this host keeps the pages until it reads them, which only its next request shows.
    #[inline]
    pub(super) fn on_received(&mut self, socket: &OwnedFd, held: &mut Held) {
        if held.0 > 0
            && let Some(left) = super::socket::unacknowledged(socket).filter(|it| *it < held.0)
        {
            self.room += std::mem::replace(&mut held.0, left) - left;
        }
    }

    pub(super) fn on_closed(&mut self, held: &Held) {
        self.room += held.0;
    }

    /// Sends some of the parts at once, if it [takes](Splicer::takes) them.
    pub(super) fn send<'a>(
        &mut self,
        socket: &OwnedFd,
        held: &mut Held,
        parts: impl Iterator<Item = Part<'a>> + Clone,
    ) -> Option<Spliced> {
        if !self.takes(parts.clone()) {
            return None;
        }
        let (reader, writer) = self.pipe.take().map_or_else(open_pipe, Ok).ok()?;
        let piped = fill(&writer, parts).inspect_err(|error| {
            self.is_forbidden = matches!(error.raw_os_error(), Some(libc::EPERM | libc::ENOSYS));
        });
        let piped = piped.ok()?;
        let bytes = drain(&reader, socket, piped)?;
        (self.room, held.0) = (self.room - bytes, held.0 + bytes);
        let is_complete = bytes == piped;
        self.pipe = is_complete.then_some((reader, writer));
        Some(Spliced { bytes, is_complete })
    }
}

fn open_pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    fcntl_setfl(&writer, OFlags::NONBLOCK)?;
    // SAFETY: the call touches no memory.
    match unsafe { libc::fcntl(writer.as_raw_fd(), libc::F_SETPIPE_SZ, PIPE_BYTES) } {
        // The user's pipes have used up their memory. A copy is faster than splices of a few pages.
        ..0 => Err(io::Error::last_os_error()),
        _ => Ok((reader, writer)),
    }
}

/// Returns how many bytes the pipe has taken. Those that are not lent are copied, because their memory is reused.
fn fill<'a>(mut pipe: &PipeWriter, parts: impl Iterator<Item = Part<'a>>) -> io::Result<usize> {
    let mut total = 0;
    for part in parts {
        let taken = if part.is_lent { attach(pipe, part.bytes) } else { pipe.write(part.bytes) };
        let taken = match taken {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            other => other?,
        };
        total += taken;
        if taken < part.bytes.len() {
            break;
        }
    }
    Ok(total)
}

fn attach(pipe: &PipeWriter, bytes: &[u8]) -> io::Result<usize> {
    let vector = libc::iovec {
        iov_base: bytes.as_ptr().cast_mut().cast(),
        iov_len: bytes.len(),
    };
    // SAFETY: the vector lives across the call. The kernel only reads the pages, and holds them itself.
    let taken = unsafe { libc::vmsplice(pipe.as_raw_fd(), &vector, 1, libc::SPLICE_F_NONBLOCK) };
    usize::try_from(taken).map_err(|_| io::Error::last_os_error())
}

/// Returns how many bytes the socket has taken, if any.
fn drain(pipe: &PipeReader, socket: &OwnedFd, len: usize) -> Option<usize> {
    // The flag of `splice` applies only to the pipe.
    let flags = fcntl_getfl(socket).ok()?;
    fcntl_setfl(socket, flags | OFlags::NONBLOCK).ok()?;
    let (from, to, none) = (pipe.as_raw_fd(), socket.as_raw_fd(), std::ptr::null_mut());
    // SAFETY: the call touches no memory of ours.
    let sent = unsafe { libc::splice(from, none, to, none, len, libc::SPLICE_F_NONBLOCK) };
    _ = fcntl_setfl(socket, flags);
    usize::try_from(sent).ok().filter(|it| *it > 0)
}
