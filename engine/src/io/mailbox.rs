//! Messages between shards and the control thread: a bounded queue per pair of endpoints, and a doorbell per receiver.
//!
//! No wake-up is lost. A sender pushes its message and then sets the receiver's doorbell to `RUNG`. A receiver sleeps
//! only after changing its doorbell from `AWAKE` to `SLEEPING`, which fails if it was rung, and drains the queues only
//! after setting it back to `AWAKE`. All three are read-modify-writes of one atomic, so a message is either seen by the
//! following drain or leaves the doorbell rung for the next one.
//!
//! Only the sender that finds the doorbell `SLEEPING` pays for a wake-up. It sends that with its next io_uring
//! submission if both sides have a ring, and through an eventfd otherwise.

use std::fs::File;
#[cfg(test)]
use std::io::Read;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::atomic::{AtomicI32, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rtrb::{Consumer, Producer, PushError, RingBuffer};
use thiserror::Error;

use super::uring::eventfd;

const AWAKE: u8 = 0;
const SLEEPING: u8 = 1;
const RUNG: u8 = 2;

/// `ring_fd` of a receiver that is not woken through its ring.
const NO_RING: i32 = -1;

/// The wake-up state of one receiver.
pub(super) struct Doorbell {
    state: AtomicU8,
    /// The receiver's ring, while it accepts wake-ups from other rings.
    ring_fd: AtomicI32,
    event: File,
    /// Sleeping receivers that this doorbell's owner must wake with its next submission.
    outgoing: Mutex<Vec<Arc<Doorbell>>>,
}

impl Doorbell {
    fn new() -> io::Result<Doorbell> {
        let event = eventfd().map_err(io::Error::from_raw_os_error)?;
        Ok(Doorbell {
            state: AtomicU8::new(AWAKE),
            ring_fd: AtomicI32::new(NO_RING),
            event: File::from(event),
            outgoing: Mutex::new(Vec::new()),
        })
    }

    /// Signals a new message. Returns true if the receiver is asleep and the caller must wake it.
    fn ring(&self) -> bool {
        self.state.swap(RUNG, Ordering::AcqRel) == SLEEPING
    }

    /// Marks the receiver as sleeping. Returns false instead if messages are pending.
    pub(super) fn begin_wait(&self) -> bool {
        self.state
            .compare_exchange(AWAKE, SLEEPING, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }

    /// Marks the receiver as awake, and returns whether messages are pending. Call before draining the queues.
    pub(super) fn end_wait(&self) -> bool {
        self.state.swap(AWAKE, Ordering::AcqRel) == RUNG
    }

    /// Wakes the receiver by its eventfd, from any thread.
    pub(super) fn wake_by_event(&self) {
        // The counter cannot overflow within 2^64 wakes, and nothing else makes the write fail.
        if let Err(error) = (&self.event).write_all(&1u64.to_ne_bytes()) {
            tracing::error!(%error, "cannot wake the receiver of a mailbox");
        }
    }

    pub(super) fn event_fd(&self) -> RawFd {
        self.event.as_raw_fd()
    }

    /// The target of ring-to-ring wake-ups, if the receiver accepts them.
    pub(super) fn ring_fd(&self) -> Option<RawFd> {
        let fd = self.ring_fd.load(Ordering::Acquire);
        (fd != NO_RING).then_some(fd)
    }

    /// Sets the ring that senders wake. With `None` they use the eventfd.
    pub(super) fn set_ring(&self, fd: Option<RawFd>) {
        self.ring_fd.store(fd.unwrap_or(NO_RING), Ordering::Release);
    }

    /// Removes and returns the receivers to wake.
    pub(super) fn take_outgoing(&self) -> Vec<Arc<Doorbell>> {
        std::mem::take(&mut *self.outgoing.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn wake(self: &Arc<Doorbell>, target: &Arc<Doorbell>) {
        if self.ring_fd().is_some() && target.ring_fd().is_some() {
            let mut outgoing = self.outgoing.lock().unwrap_or_else(PoisonError::into_inner);
            outgoing.push(Arc::clone(target));
        } else {
            target.wake_by_event();
        }
    }
}

/// Wakes one endpoint from any thread, without a message.
#[derive(Clone)]
pub struct Waker(Arc<Doorbell>);

impl Waker {
    /// Wakes the endpoint's owner to drain its queues. Calls before the next drain are coalesced.
    pub fn wake(&self) {
        if self.0.ring() {
            self.0.wake_by_event();
        }
    }
}

/// The receiver's queue is full. Holds the unsent message.
#[derive(Debug, Error)]
#[error("the mailbox is full")]
pub struct Full<M>(pub M);

struct Outbound<M> {
    queue: Producer<M>,
    bell: Arc<Doorbell>,
}

/// One node of a [`mesh`]. It sends to and receives from every endpoint, itself included.
pub struct Endpoint<M> {
    bell: Arc<Doorbell>,
    to: Vec<Outbound<M>>,
    from: Vec<Consumer<M>>,
}

/// Endpoints that can all send to one another, with room for `capacity` messages on each directed pair.
///
/// # Errors
/// When no eventfd can be made (out of descriptors).
pub fn mesh<M: Send>(endpoints: usize, capacity: usize) -> io::Result<Vec<Endpoint<M>>> {
    let bells: Vec<Arc<Doorbell>> = (0..endpoints)
        .map(|_| Doorbell::new().map(Arc::new))
        .collect::<io::Result<_>>()?;
    let mut nodes: Vec<Endpoint<M>> = bells
        .iter()
        .map(|bell| Endpoint {
            bell: Arc::clone(bell),
            to: Vec::with_capacity(endpoints),
            from: Vec::with_capacity(endpoints),
        })
        .collect();
    for sender in 0..endpoints {
        for (receiver, bell) in bells.iter().enumerate() {
            let (queue, consumer) = RingBuffer::new(capacity);
            let bell = Arc::clone(bell);
            nodes[sender].to.push(Outbound { queue, bell });
            nodes[receiver].from.push(consumer);
        }
    }
    Ok(nodes)
}

impl<M> Endpoint<M> {
    /// Sends `message` to endpoint `to` and wakes its owner.
    ///
    /// # Errors
    /// When the queue is full; nothing was sent.
    ///
    /// # Panics
    /// When the mesh has no endpoint `to`.
    pub fn send(&mut self, to: usize, message: M) -> Result<(), Full<M>> {
        let target = &mut self.to[to];
        target
            .queue
            .push(message)
            .map_err(|PushError::Full(message)| Full(message))?;
        if target.bell.ring() {
            self.bell.wake(&target.bell);
        }
        Ok(())
    }

    /// A lower bound on the free slots in the queue to endpoint `to`.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn room(&self, to: usize) -> usize {
        self.to[to].queue.slots()
    }

    /// The number of endpoints in the mesh.
    #[must_use]
    pub fn endpoints(&self) -> usize {
        self.to.len()
    }

    /// Passes all pending messages to `take`, sender by sender and in send order. Returns their number.
    pub fn drain(&mut self, mut take: impl FnMut(usize, M)) -> usize {
        let mut total = 0;
        for (from, queue) in self.from.iter_mut().enumerate() {
            // The bound keeps a fast sender from starving the others. Later messages ring the doorbell again.
            for _ in 0..queue.slots() {
                let Ok(message) = queue.pop() else { break };
                take(from, message);
                total += 1;
            }
        }
        total
    }

    /// A handle that wakes this endpoint from any thread.
    #[must_use]
    pub fn waker(&self) -> Waker {
        Waker(Arc::clone(&self.bell))
    }

    /// For an owner without a reactor: call before waiting on [`Endpoint::event`]. Returns false if messages are
    /// pending, in which case the owner must not wait.
    #[must_use]
    pub fn begin_wait(&self) -> bool {
        self.bell.begin_wait()
    }

    /// For an owner without a reactor: ends the wait, and returns whether messages are pending.
    pub fn end_wait(&self) -> bool {
        self.bell.end_wait()
    }

    /// The eventfd that becomes readable when a waiting owner has messages. Read eight bytes to clear it.
    #[must_use]
    pub fn event(&self) -> BorrowedFd<'_> {
        self.bell.event.as_fd()
    }

    /// Blocks until a message arrives. For threads without a reactor.
    ///
    /// # Errors
    /// When the eventfd cannot be read.
    #[cfg(test)]
    pub(crate) fn wait(&self) -> io::Result<()> {
        while self.begin_wait() {
            (&self.bell.event).read_exact(&mut [0; 8])?;
            if self.end_wait() {
                return Ok(());
            }
        }
        self.end_wait();
        Ok(())
    }

    pub(super) fn bell(&self) -> &Arc<Doorbell> {
        &self.bell
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_bell_rung_before_sleep_prevents_it() {
        let mut nodes = mesh::<u32>(2, 4).unwrap();
        let mut receiver = nodes.pop().unwrap();
        let mut sender = nodes.pop().unwrap();
        assert!(receiver.begin_wait(), "nothing there: may sleep");
        assert!(!receiver.end_wait());
        sender.send(1, 5).unwrap();
        assert!(!receiver.begin_wait(), "rung between look and sleep");
        assert!(receiver.end_wait());
        let mut got = Vec::new();
        assert_eq!(receiver.drain(|from, message| got.push((from, message))), 1);
        assert_eq!(got, [(0, 5)]);
        assert!(receiver.begin_wait());
    }

    #[test]
    fn a_full_queue_gives_the_message_back() {
        let mut nodes = mesh::<u32>(2, 2).unwrap();
        assert!(nodes[0].send(1, 1).is_ok() && nodes[0].send(1, 2).is_ok());
        assert_eq!(nodes[0].room(1), 0);
        assert_matches!(nodes[0].send(1, 3), Err(Full(3)));
        assert!(nodes[0].send(0, 9).is_ok(), "other queues are not concerned");
        let mut got = Vec::new();
        nodes[1].drain(|from, message| got.push((from, message)));
        assert_eq!(got, [(0, 1), (0, 2)]);
    }

    #[test]
    fn threads_that_sleep_between_messages_lose_none() {
        const COUNT: u64 = 20_000;
        let mut nodes = mesh::<u64>(3, 2).unwrap();
        let mut receiver = nodes.pop().unwrap();
        let senders: Vec<_> = nodes
            .into_iter()
            .map(|mut sender| {
                std::thread::spawn(move || {
                    for n in 0..COUNT {
                        let mut message = n;
                        while let Err(Full(back)) = sender.send(2, message) {
                            message = back;
                            std::thread::yield_now();
                        }
                    }
                })
            })
            .collect();
        let mut next = [0u64; 3];
        while next[0] < COUNT || next[1] < COUNT {
            receiver.wait().unwrap();
            receiver.drain(|from, message| {
                assert_eq!(message, next[from]);
                next[from] += 1;
            });
        }
        senders.into_iter().for_each(|sender| sender.join().unwrap());
        assert_eq!(next, [COUNT, COUNT, 0]);
    }
}
