//! Reads the monotonic and wall clocks, which the core never does itself.

use crate::types::Now;

/// The current monotonic and wall clock time. The monotonic clock is shared by all threads and keeps running while the
/// host is suspended: a broker that resumes must know that its cluster has moved on.
#[must_use]
pub fn now() -> Now {
    Now {
        mono: mono(),
        wall_ms: wall_ms(),
    }
}

#[inline]
pub(crate) fn mono() -> u64 {
    let mono = read(libc::CLOCK_BOOTTIME);
    (mono.tv_sec as u64)
        .saturating_mul(1_000_000_000)
        .saturating_add(mono.tv_nsec as u64)
}

#[inline]
pub(crate) fn wall_ms() -> i64 {
    let wall = read(libc::CLOCK_REALTIME);
    wall.tv_sec
        .saturating_mul(1000)
        .saturating_add(wall.tv_nsec / 1_000_000)
}

/// The clock of a futex's deadline.
pub(crate) fn futex_time() -> std::time::Duration {
    let time = read(libc::CLOCK_MONOTONIC);
    std::time::Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The nanoseconds of CPU time that the calling thread has used.
#[doc(hidden)]
#[must_use]
pub fn thread_cpu_ns() -> u64 {
    let time = read(libc::CLOCK_THREAD_CPUTIME_ID);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

fn read(clock: libc::clockid_t) -> libc::timespec {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the structure lives across the call. These clocks exist on every Linux, so it cannot fail.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    time
}
