//! How the kernel schedules the calling thread, and those that it starts.

#![allow(unsafe_code)]

use std::io;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i32)]
pub enum Policy {
    /// It preempts nobody when it wakes, but gets its share of a busy CPU.
    Batch = libc::SCHED_BATCH,
    /// Any other thread preempts it at once. It can starve while it holds a lock, so a broker has no such thread.
    Idle = libc::SCHED_IDLE,
}

impl Policy {
    /// # Errors
    /// When a sandbox forbids the call.
    pub fn apply(self) -> io::Result<()> {
        // SAFETY: zeros are a valid parameter, which is read only during the call.
        match unsafe { libc::sched_setscheduler(0, self as i32, &std::mem::zeroed::<libc::sched_param>()) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}
