//! Turns SIGINT and SIGTERM into an error, so that a command removes its directories and topics.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, process, thread};

use tokio::signal::unix::{SignalKind, signal};

/// `timeout` signals both the process and its group, which is one request.
const SAME_REQUEST: Duration = Duration::from_millis(500);

static REQUESTED: AtomicBool = AtomicBool::new(false);

/// From now on the first signal makes [`check`] fail, and the second ends the process.
pub(crate) fn watch() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let (mut interrupt, mut terminate) = {
        let _context = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    let signals = async move {
        let mut first = None;
        loop {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            if first.get_or_insert_with(Instant::now).elapsed() > SAME_REQUEST {
                return;
            }
            if !REQUESTED.swap(true, Ordering::Relaxed) {
                eprintln!("cleaning up; interrupt again to skip that");
            }
        }
    };
    thread::spawn(move || {
        runtime.block_on(signals);
        process::exit(130);
    });
    Ok(())
}

pub(crate) fn check() -> io::Result<()> {
    if REQUESTED.load(Ordering::Relaxed) {
        Err(io::Error::other("interrupted"))
    } else {
        Ok(())
    }
}
