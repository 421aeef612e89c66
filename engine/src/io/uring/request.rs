//! The system calls that a reactor requests, whichever driver makes them.

use std::ffi::c_char;
use std::os::fd::RawFd;
use std::time::Duration;

use io_uring::types::{CancelBuilder, Fd, FsyncFlags, Timespec};
use io_uring::{opcode, squeue};

use super::recv_buffers::GROUP;
use super::ring::Tag;

/// With MSG_WAITALL the kernel continues after a short send.
const SEND_FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;

#[derive(Debug, Clone, Copy)]
pub(super) enum Request {
    /// On a file, or on a path below a directory.
    File(RawFd, FileCall),
    /// The same, but it must not begin on the submitting thread.
    FileOnWorker(RawFd, FileCall),
    Ready(RawFd, ReadyCall),
    /// The same time in both forms.
    Timeout(Duration, *const Timespec),
    /// Completes the tag on another ring.
    Wake(RawFd, Tag),
    /// `None` cancels everything.
    Cancel(Option<Tag>),
}

/// A call that blocks until the device has done its work.
#[derive(Debug, Clone, Copy)]
pub(super) enum FileCall {
    Open {
        path: *const c_char,
        flags: i32,
        mode: libc::mode_t,
    },
    Close,
    Read {
        into: *mut u8,
        len: u32,
        pos: u64,
    },
    Write {
        iovecs: *const [libc::iovec],
        pos: u64,
        flags: i32,
    },
    Sync,
    SyncData,
    Truncate(u64),
    Allocate {
        mode: i32,
        pos: u64,
        len: u64,
    },
    Rename(*const c_char, *const c_char),
    Unlink(*const c_char, i32),
    MakeDir(*const c_char, libc::mode_t),
}

/// A call that waits until a socket or eventfd is ready.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReadyCall {
    ReadEvent(*mut u64),
    /// May complete many times.
    Accept,
    /// Into a provided buffer, up to a limit. Without one it may complete many times.
    Receive(Option<u32>),
    Fill(*mut u8, u32),
    Send(libc::iovec),
    SendMessage(*const libc::msghdr),
}

impl Request {
    /// # Safety
    /// The vector of a write must be valid.
    #[inline]
    pub(super) unsafe fn entry(self) -> squeue::Entry {
        match self {
            // SAFETY: the caller's.
            Request::File(fd, call) => unsafe { call.entry(Fd(fd)) },
            // SAFETY: the caller's.
            Request::FileOnWorker(fd, call) => unsafe { call.entry(Fd(fd)) }.flags(squeue::Flags::ASYNC),
            Request::Ready(fd, call) => call.entry(Fd(fd)),
            Request::Timeout(_, time) => opcode::Timeout::new(time).build(),
            Request::Wake(fd, tag) => opcode::MsgRingData::new(Fd(fd), 0, tag.bits(), None).build(),
            Request::Cancel(Some(tag)) => opcode::AsyncCancel::new(tag.bits()).build(),
            Request::Cancel(None) => opcode::AsyncCancel2::new(CancelBuilder::any()).build(),
        }
    }
}

impl FileCall {
    unsafe fn entry(self, fd: Fd) -> squeue::Entry {
        match self {
            FileCall::Open { path, flags, mode } => {
                opcode::OpenAt::new(fd, path).flags(flags).mode(mode).build()
            }
            // Use a kernel worker, because the last close of an unlinked file frees its blocks.
            FileCall::Close => opcode::Close::new(fd).build().flags(squeue::Flags::ASYNC),
            FileCall::Read { into, len, pos } => opcode::Read::new(fd, into, len).offset(pos).build(),
            // SAFETY: the caller's.
            FileCall::Write { iovecs, pos, flags } => match unsafe { &*iovecs } {
                [one] => opcode::Write::new(fd, one.iov_base.cast(), one.iov_len as u32)
                    .offset(pos)
                    .rw_flags(flags)
                    .build(),
                many => opcode::Writev::new(fd, many.as_ptr(), many.len() as u32)
                    .offset(pos)
                    .rw_flags(flags)
                    .build(),
            },
            FileCall::Sync => opcode::Fsync::new(fd).build(),
            FileCall::SyncData => opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build(),
            FileCall::Truncate(len) => opcode::Ftruncate::new(fd, len).build(),
            FileCall::Allocate { mode, pos, len } => {
                opcode::Fallocate::new(fd, len).offset(pos).mode(mode).build()
            }
            FileCall::Rename(from, to) => opcode::RenameAt::new(fd, from, fd, to).build(),
            FileCall::Unlink(path, flags) => opcode::UnlinkAt::new(fd, path).flags(flags).build(),
            FileCall::MakeDir(path, mode) => opcode::MkDirAt::new(fd, path).mode(mode).build(),
        }
    }
}

impl ReadyCall {
    #[inline]
    fn entry(self, fd: Fd) -> squeue::Entry {
        match self {
            ReadyCall::ReadEvent(counter) => opcode::Read::new(fd, counter.cast(), 8).build(),
            ReadyCall::Accept => opcode::AcceptMulti::new(fd).flags(libc::SOCK_CLOEXEC).build(),
            ReadyCall::Receive(None) => opcode::RecvMulti::new(fd, GROUP).build(),
            ReadyCall::Receive(Some(limit)) => opcode::Recv::new(fd, std::ptr::null_mut(), limit)
                .buf_group(GROUP)
                .build()
                .flags(squeue::Flags::BUFFER_SELECT),
            // The kernel continues until all bytes have arrived.
            ReadyCall::Fill(into, len) => opcode::Recv::new(fd, into, len).flags(libc::MSG_WAITALL).build(),
            ReadyCall::Send(bytes) => opcode::Send::new(fd, bytes.iov_base.cast(), bytes.iov_len as u32)
                .flags(SEND_FLAGS)
                .build(),
            ReadyCall::SendMessage(message) => {
                opcode::SendMsg::new(fd, message).flags(SEND_FLAGS as u32).build()
            }
        }
    }
}
