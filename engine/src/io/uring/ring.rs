//! Requests by tag, one enter per turn, and their completions, on either driver.
//!
//! `in_flight` counts every request until its final completion, so zero means that no driver holds a pointer of ours.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use io_uring::types::BufRingEntry;

use super::kernel::KernelRing;
use super::portable::Portable;
use super::request::Request;
use super::slab::{GENERATION_MASK, Key};
use super::{Driver, RingConfig, RingError};

/// The kind of request that a completion belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// A request whose result is not needed, such as a cancellation.
    Ignored = 1,
    /// A disk operation.
    Disk,
    /// The eventfd of the helper thread.
    Helper,
    /// The eventfd of the mailbox.
    Doorbell,
    /// Another ring woke this one.
    Mail,
    /// A wake-up sent to another ring was delivered or failed.
    WakeSent,
    /// A listener's multishot accept.
    Accept,
    /// A connection's multishot receive.
    Receive,
    /// A connection's send.
    Send,
}

impl Kind {
    fn from_bits(bits: u8) -> Option<Kind> {
        const ALL: [Kind; 9] = [
            Kind::Ignored,
            Kind::Disk,
            Kind::Helper,
            Kind::Doorbell,
            Kind::Mail,
            Kind::WakeSent,
            Kind::Accept,
            Kind::Receive,
            Kind::Send,
        ];
        ALL.into_iter().find(|kind| *kind as u8 == bits)
    }
}

/// User data of a request: kind (8 bits), generation (24), slot (32).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tag {
    pub(super) kind: Kind,
    pub(super) key: Key,
}

impl Tag {
    pub(super) fn new(kind: Kind, key: Key) -> Tag {
        Tag { kind, key }
    }

    /// A tag for requests of which there is one at a time.
    pub(super) fn single(kind: Kind) -> Tag {
        let key = Key {
            slot: 0,
            generation: 0,
        };
        Tag { kind, key }
    }

    pub(super) fn bits(self) -> u64 {
        u64::from(self.kind as u8) << 56
            | u64::from(self.key.generation & GENERATION_MASK) << 32
            | u64::from(self.key.slot)
    }

    pub(super) fn from_bits(bits: u64) -> Option<Tag> {
        let key = Key {
            slot: bits as u32,
            generation: (bits >> 32) as u32 & GENERATION_MASK,
        };
        Kind::from_bits((bits >> 56) as u8).map(|kind| Tag { kind, key })
    }
}

/// A completion taken off the queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cqe {
    pub(super) tag: Tag,
    /// Result, or a negated errno.
    pub(super) result: i32,
    /// Whether the request will complete again.
    pub(super) more: bool,
    /// The provided buffer that was filled.
    pub(super) buffer: Option<u16>,
}

impl Cqe {
    pub(super) fn last(tag: Tag, result: i32) -> Cqe {
        Cqe {
            tag,
            result,
            more: false,
            buffer: None,
        }
    }
}

/// The optional features that this kernel supports. Each has a slower fallback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RingFeatures {
    /// Completion work runs when the shard asks, not by interrupting it (SINGLE_ISSUER and DEFER_TASKRUN, Linux 6.1).
    pub deferred: bool,
    /// The ring's descriptor is registered, which saves a look-up per enter (5.18).
    pub(crate) registered: bool,
    /// Ftruncate is a ring operation (6.9).
    pub(crate) ftruncate: bool,
    /// A ring can wake another one (5.18).
    pub(crate) msg_ring: bool,
}

/// Counters of the ring, since it was made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RingStats {
    /// System calls that entered the ring.
    pub enters: u64,
    /// Requests given to the ring.
    pub submitted: u64,
    /// Completions reaped.
    pub completions: u64,
    /// Completions for unknown requests. A nonzero value indicates a bug.
    pub(crate) stale: u64,
    /// Operations submitted again after EINTR, EAGAIN or a short transfer.
    pub resubmitted: u64,
    /// Receives that ended because no buffer was free.
    pub out_of_buffers: u64,
    /// Accepts that failed.
    pub accept_errors: u64,
}

enum Backend {
    Kernel(Box<KernelRing>),
    Portable(Box<Portable>),
}

pub(super) struct Ring {
    backend: Backend,
    in_flight: usize,
    has_queued: bool,
    pub(super) features: RingFeatures,
    pub(super) stats: RingStats,
}

impl Ring {
    pub(super) fn new(cfg: &RingConfig, driver: Driver) -> Result<Ring, RingError> {
        let (backend, features) = match driver {
            Driver::IoUring => {
                KernelRing::new(cfg).map(|(ring, features)| (Backend::Kernel(Box::new(ring)), features))?
            }
            Driver::Portable => (Backend::Portable(Box::new(Portable::new()?)), Portable::FEATURES),
        };
        Ok(Ring {
            backend,
            in_flight: 0,
            has_queued: false,
            features,
            stats: RingStats::default(),
        })
    }

    /// The descriptor through which other rings can wake this one.
    pub(super) fn wake_fd(&self) -> Option<RawFd> {
        match &self.backend {
            Backend::Kernel(ring) if self.features.msg_ring => Some(ring.fd()),
            _ => None,
        }
    }

    /// # Safety
    /// The `count` entries and their buffers must stay in place until the ring is drained.
    pub(super) unsafe fn provide_buffers(
        &mut self,
        entries: *const BufRingEntry,
        count: u16,
    ) -> io::Result<()> {
        // SAFETY: the caller's.
        unsafe {
            match &mut self.backend {
                Backend::Kernel(ring) => ring.provide_buffers(entries, count)?,
                Backend::Portable(driver) => driver.provide_buffers(entries, count),
            }
        }
        Ok(())
    }

    /// The number of requests whose final completion has not been reaped.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Whether a request waits for the next enter.
    pub(super) fn has_queued(&self) -> bool {
        self.has_queued
    }

    /// Queues a request for the next enter.
    ///
    /// # Safety
    /// All memory that `request` points to must stay valid and in place until the final completion of `tag`.
    #[inline]
    pub(super) unsafe fn push(&mut self, tag: Tag, request: Request) {
        self.in_flight += 1;
        self.has_queued = true;
        self.stats.submitted += 1;
        // SAFETY: the caller's.
        unsafe {
            match &mut self.backend {
                Backend::Kernel(ring) => ring.push(request.entry().user_data(tag.bits())),
                Backend::Portable(driver) => driver.push(tag, request),
            }
        }
    }

    /// Cancels the requests of `tag`, whenever they were submitted.
    pub(super) fn cancel(&mut self, tag: Tag) {
        // SAFETY: a cancellation points to nothing.
        unsafe { self.push(Tag::single(Kind::Ignored), Request::Cancel(Some(tag))) };
    }

    pub(super) fn set_awaits_disk(&mut self, awaits_disk: bool) {
        if let Backend::Kernel(ring) = &mut self.backend {
            ring.awaits_disk = awaits_disk;
        }
    }

    /// Submits what is queued and waits for a completion: not at all with `Some(0)`, forever with `None`.
    pub(super) fn enter(&mut self, wait: Option<Duration>) -> Result<(), RingError> {
        self.has_queued = false;
        match &mut self.backend {
            Backend::Kernel(ring) => ring.enter(wait, &mut self.stats),
            Backend::Portable(driver) => {
                self.stats.enters += 1;
                driver.enter(wait)
            }
        }
    }

    /// Moves all ready completions into `into`. `Err` when the kernel dropped some.
    pub(super) fn reap(&mut self, into: &mut VecDeque<Cqe>) -> Result<(), RingError> {
        let take = |cqe: Option<Cqe>| {
            self.stats.completions += 1;
            let Some(cqe) = cqe else {
                self.stats.stale += 1;
                return;
            };
            // A wake-up from another ring completes no request of this one.
            if !cqe.more && cqe.tag.kind != Kind::Mail {
                self.in_flight = self.in_flight.saturating_sub(1);
            }
            into.push_back(cqe);
        };
        match &mut self.backend {
            Backend::Kernel(ring) => ring.reap(take)?,
            Backend::Portable(driver) => driver.reap().map(Some).for_each(take),
        }
        Ok(())
    }

    /// Cancels all requests and reaps completions until none is in flight. Returns false if some remain after `rounds`
    /// waits of up to 50 ms. `taken` holds completions that were reaped and will not be dispatched.
    pub(super) fn drain(&mut self, mut taken: VecDeque<Cqe>, rounds: u32) -> bool {
        self.in_flight -= match &mut self.backend {
            Backend::Kernel(ring) => ring.discard_backlog(),
            Backend::Portable(driver) => driver.discard_backlog(),
        };
        // SAFETY: a cancellation points to nothing.
        unsafe { self.push(Tag::single(Kind::Ignored), Request::Cancel(None)) };
        for _ in 0..rounds {
            if self.enter(Some(Duration::from_millis(50))).is_err() || self.reap(&mut taken).is_err() {
                return false;
            }
            // Close accepted connections that will never be delivered.
            for cqe in taken.drain(..) {
                if cqe.tag.kind == Kind::Accept && cqe.result >= 0 {
                    close_fd(cqe.result);
                }
            }
            if self.in_flight == 0 {
                return true;
            }
        }
        false
    }
}

pub(super) fn last_errno() -> i32 {
    io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)
}

fn close_fd(fd: RawFd) {
    // SAFETY: the kernel just returned this descriptor, and it has no other owner.
    unsafe { libc::close(fd) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_survives_the_kernel() {
        let key = Key {
            slot: u32::MAX,
            generation: GENERATION_MASK,
        };
        for kind in [Kind::Ignored, Kind::Disk, Kind::Send] {
            let tag = Tag::new(kind, key);
            assert_eq!(Tag::from_bits(tag.bits()), Some(tag));
        }
        assert_eq!(Tag::from_bits(0), None);
    }
}
