//! The async runtime that the client runs in.
//!
//! It is a single-threaded tokio runtime. Its I/O is readiness-based, so the kernel never holds a buffer when a task is
//! dropped. tokio-uring 0.5 is not safe here: it frees the buffers of reads in flight before it cancels them, which
//! corrupts memory if data arrives during shutdown.

use std::io;
use std::pin::{Pin, pin};

use tokio::runtime::Builder;
use tokio::task::{JoinHandle, LocalSet};

/// Runs `future` to completion on this thread. Tasks spawned with [`tokio::task::spawn_local`] run until then.
///
/// # Errors
/// When the runtime cannot be set up: there are no descriptors left.
pub fn run<F: Future>(future: F) -> io::Result<F::Output> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let future: Pin<&mut dyn Future<Output = F::Output>> = pin!(future);
    Ok(LocalSet::new().block_on(&runtime, future))
}

/// Like [`tokio::task::spawn_local`], whose code would be compiled again for each type of future.
#[doc(hidden)]
pub fn spawn_local<T: 'static>(future: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T>>> = Box::pin(future);
    tokio::task::spawn_local(future)
}
