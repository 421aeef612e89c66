//! Blocks and wakes the threads and tasks that wait for an operation's result.
//!
//! Blocked threads share a few futexes, each with a bit of its own, so that one system call wakes exactly the callers of a sync.
//! Woken one by one, each would first take the core from the engine's thread.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::task::Waker;
use std::time::Duration;

use rustix::thread::futex;

use crate::io::uring::futex_time;

const WORDS: usize = 32;
/// Each counts its wake-ups.
static FUTEXES: [AtomicU32; WORDS] = [const { AtomicU32::new(0) }; WORDS];

/// Where a thread sleeps. Threads that share a seat wake each other needlessly, which is harmless.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Seat {
    word: usize,
    bit: u32,
}

impl Seat {
    pub(super) fn own() -> Seat {
        static THREADS: AtomicU32 = AtomicU32::new(0);
        thread_local!(static NUMBER: u32 = THREADS.fetch_add(1, SeqCst));
        NUMBER.with(|number| Seat {
            word: (number / u32::BITS) as usize % WORDS,
            bit: 1 << (number % u32::BITS),
        })
    }

    /// Call it before looking for the result.
    pub(super) fn wake_ups(self) -> u32 {
        FUTEXES[self.word].load(SeqCst)
    }

    /// Sleeps unless there was a wake-up since [`Seat::wake_ups`]. It may end early.
    pub(super) fn sleep(self, wake_ups: u32, timeout: Option<Duration>) {
        let deadline = timeout.and_then(|it| futex_time().checked_add(it)?.try_into().ok());
        let bit = NonZeroU32::new(self.bit).expect("a seat has a bit");
        // A changed count, a signal and the deadline are errors, and all mean that the caller should look again.
        let _ = futex::wait_bitset(
            &FUTEXES[self.word],
            futex::Flags::PRIVATE,
            wake_ups,
            deadline.as_ref(),
            bit,
        );
    }
}

fn wake_threads(word: usize, bits: u32) {
    if let Some(bits) = NonZeroU32::new(bits) {
        FUTEXES[word].fetch_add(1, SeqCst);
        futex::wake_bitset(&FUTEXES[word], futex::Flags::PRIVATE, i32::MAX as u32, bits)
            .expect("the futex is valid");
    }
}

#[derive(Debug)]
pub(super) enum Waiter {
    Task(Waker),
    Thread(Seat),
}

impl Waiter {
    pub(super) fn wake(self) {
        match self {
            Waiter::Task(waker) => waker.wake(),
            Waiter::Thread(seat) => wake_threads(seat.word, seat.bit),
        }
    }
}

/// Wakes and removes all.
pub(super) fn wake_all(waiters: &mut Vec<Waiter>) {
    if waiters.is_empty() {
        return;
    }
    let mut bits = [0; WORDS];
    for waiter in waiters.drain(..) {
        match waiter {
            Waiter::Task(waker) => waker.wake(),
            Waiter::Thread(seat) => bits[seat.word] |= seat.bit,
        }
    }
    bits.into_iter()
        .enumerate()
        .for_each(|(word, bits)| wake_threads(word, bits));
}
