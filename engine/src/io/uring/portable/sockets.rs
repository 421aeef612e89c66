//! Non-blocking calls on descriptors that are ready.

use std::os::fd::RawFd;
use std::ptr::null_mut;

use io_uring::types::BufRingEntry;

use super::outcome;
use crate::io::uring::request::ReadyCall;
use crate::io::uring::ring::{Cqe, Tag};

const SEND_FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;

/// The consuming end of the ring of provided buffers.
#[derive(Default)]
pub(super) struct Buffers {
    entries: *const BufRingEntry,
    count: u16,
    head: u16,
}

impl Buffers {
    pub(super) fn new(entries: *const BufRingEntry, count: u16) -> Buffers {
        Buffers {
            entries,
            count,
            head: 0,
        }
    }

    unsafe fn receive(&mut self, fd: RawFd, limit: u32) -> (i32, Option<u16>) {
        // SAFETY: this thread alone writes the entries, and the buffers of those between head and tail are ours.
        unsafe {
            if self.count == 0 || self.head == *BufRingEntry::tail(self.entries) {
                return (-libc::ENOBUFS, None);
            }
            let entry = &*self.entries.add(usize::from(self.head % self.count));
            let result = outcome(libc::recv(
                fd,
                entry.addr() as *mut _,
                entry.len().min(limit) as usize,
                libc::MSG_DONTWAIT,
            ));
            self.head = self.head.wrapping_add((result > 0).into());
            (result, (result > 0).then(|| entry.bid()))
        }
    }
}

pub(super) fn interest(call: ReadyCall) -> libc::c_short {
    match call {
        ReadyCall::Send(_) | ReadyCall::SendMessage(_) => libc::POLLOUT,
        _ => libc::POLLIN,
    }
}

/// Makes the call; `None` if it has to wait again.
///
/// # Safety
/// The memory that `call` and `buffers` point to must be valid.
pub(super) unsafe fn attempt(tag: Tag, fd: RawFd, call: ReadyCall, buffers: &mut Buffers) -> Option<Cqe> {
    let plain = |result| (outcome(result), None);
    // SAFETY: the caller's.
    let (result, buffer) = unsafe {
        match call {
            ReadyCall::ReadEvent(counter) => plain(libc::read(fd, counter.cast(), 8)),
            ReadyCall::Accept => {
                // The connection may be gone again.
                libc::fcntl(fd, libc::F_SETFL, libc::O_NONBLOCK);
                plain(libc::accept4(fd, null_mut(), null_mut(), libc::SOCK_CLOEXEC) as isize)
            }
            ReadyCall::Receive(limit) => buffers.receive(fd, limit.unwrap_or(u32::MAX)),
            ReadyCall::Fill(into, len) => {
                plain(libc::recv(fd, into.cast(), len as usize, libc::MSG_DONTWAIT))
            }
            ReadyCall::Send(bytes) => plain(libc::send(fd, bytes.iov_base, bytes.iov_len, SEND_FLAGS)),
            ReadyCall::SendMessage(message) => plain(libc::sendmsg(fd, message, SEND_FLAGS)),
        }
    };
    (result != -libc::EAGAIN).then_some(Cqe {
        buffer,
        ..Cqe::last(tag, result)
    })
}
