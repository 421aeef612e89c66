//! Sleeps until a connection is ready or a deadline passes.

use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;

use super::stream::Stream;

/// `epoll_wait` rounds up to milliseconds, so this last part of a wait uses `ppoll`.
const PRECISE: Duration = Duration::from_millis(2);

pub(super) struct Poller {
    epoll: OwnedFd,
    writing: Vec<bool>,
}

impl Poller {
    pub(super) fn new<'a>(streams: impl IntoIterator<Item = &'a Stream>) -> io::Result<Poller> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let mut writing = Vec::new();
        for (index, stream) in (0..).zip(streams) {
            epoll::add(&epoll, stream, EventData::new_u64(index), EventFlags::IN)?;
            writing.push(false);
        }
        Ok(Poller { epoll, writing })
    }

    /// Watches for writability only while the stream has output.
    pub(super) fn update(&mut self, index: usize, stream: &Stream) -> io::Result<()> {
        if self.writing[index] != stream.has_output() {
            self.writing[index] = stream.has_output();
            let mut flags = EventFlags::IN;
            flags.set(EventFlags::OUT, stream.has_output());
            epoll::modify(&self.epoll, stream, EventData::new_u64(index as u64), flags)?;
        }
        Ok(())
    }

    /// The indexes of ready streams. May return early with none.
    pub(super) fn wait(&mut self, deadline: Instant) -> io::Result<Vec<usize>> {
        let timespec = |time: Duration| Timespec::try_from(time).map_err(io::Error::other);
        let left = deadline.saturating_duration_since(Instant::now());
        if left <= PRECISE {
            let timeout = timespec(left)?;
            if retry_on_intr(|| poll(&mut [PollFd::new(&self.epoll, PollFlags::IN)], Some(&timeout)))? == 0 {
                return Ok(Vec::new());
            }
        }
        let timeout = timespec(left.saturating_sub(PRECISE))?;
        let mut events = Vec::with_capacity(64);
        retry_on_intr(|| epoll::wait(&self.epoll, spare_capacity(&mut events), Some(&timeout)))?;
        Ok(events.iter().map(|event| { event.data }.u64() as usize).collect())
    }
}
