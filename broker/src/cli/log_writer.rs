//! Writes log lines on another thread, so that a slow disk or a full pipe delays neither heartbeats nor shards.
//!
//! A caller waits a moment for its line, unless an earlier one is overdue. With a plain queue, a crash would lose the last
//! lines of a healthy log too.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const MAX_WAIT: Duration = Duration::from_millis(20);
/// How long nobody waits after a line was overdue.
const BACKOFF: Duration = Duration::from_secs(1);
const MAX_QUEUED_LINES: usize = 10_000;

/// Dropping the sender tells the caller that the bytes are written.
type Line = (Vec<u8>, SyncSender<()>);

pub(super) struct LogWriter {
    lines: SyncSender<Line>,
    dropped: Arc<AtomicU64>,
    waits_from: Mutex<Instant>,
}

impl LogWriter {
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<LogWriter> {
        let (lines, queue) = sync_channel(MAX_QUEUED_LINES);
        let dropped = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&dropped);
        // A small stack, because it counts against a limit on the address space.
        let thread = std::thread::Builder::new()
            .name("log".to_owned())
            .stack_size(128 << 10);
        thread.spawn(move || write_lines(&queue, &counter, output))?;
        Ok(LogWriter {
            lines,
            dropped,
            waits_from: Mutex::new(Instant::now()),
        })
    }

    /// Gives the queued lines time to be written before the process ends.
    pub(super) fn drain(&self) {
        self.send(&[], BACKOFF);
    }

    /// Returns whether the line is still queued after `wait`.
    fn send(&self, line: &[u8], wait: Duration) -> bool {
        let (done, written) = sync_channel(0);
        if self.lines.try_send((line.to_vec(), done)).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
        written.recv_timeout(wait) == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
    }
}

/// Errors are ignored, because the broker outlives its terminal.
fn write_lines(queue: &Receiver<Line>, dropped: &AtomicU64, mut output: impl Write) {
    for (line, _done) in queue {
        let _ = output.write_all(&line);
        if let count @ 1.. = dropped.swap(0, Relaxed) {
            let _ = writeln!(
                output,
                "{count} log lines were dropped; check what reads standard error"
            );
        }
    }
}

impl Write for &LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let waits_from = || self.waits_from.lock().unwrap_or_else(PoisonError::into_inner);
        let waits = *waits_from() <= Instant::now();
        if self.send(line, if waits { MAX_WAIT } else { Duration::ZERO }) && waits {
            *waits_from() = Instant::now() + BACKOFF;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unread_log_blocks_nobody_and_reports_what_it_dropped() {
        let (reader, pipe) = io::pipe().unwrap();
        let writer = LogWriter::start(pipe).unwrap();
        for number in 0..3 * MAX_QUEUED_LINES {
            (&writer).write_all(format!("{number:<99}\n").as_bytes()).unwrap();
        }
        drop(writer);
        let log = io::read_to_string(reader).unwrap();
        assert!(log.starts_with("0 ") && log.contains("log lines were dropped"));
    }
}
