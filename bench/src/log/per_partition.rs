//! The conventional log on `tokio-uring`: a file per partition, with group commit by `fdatasync`.
//!
//! Files stay open and are preallocated, all partitions write and sync concurrently, and one write and one sync cover
//! all batches that wait for a partition. It does less than the engine: no validation, index or recovery.

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate, syncfs};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_uring::fs::File;

use crate::engine::{Done, Work};
use crate::latency::Latencies;

/// A batch's submission time and its place in the window.
type Append = (Instant, OwnedSemaphorePermit);

pub(super) struct Log {
    /// Each with the end of its data.
    files: Vec<(Rc<File>, Rc<Cell<u64>>)>,
    next: Cell<usize>,
    runtime: tokio_uring::Runtime,
}

impl Log {
    pub(super) fn create(dir: &Path, partitions: u32, preallocated_bytes: u64) -> io::Result<Log> {
        let mut files = Vec::new();
        for partition in 0..partitions {
            let file = std::fs::File::create(dir.join(partition.to_string()))?;
            fallocate(
                &file,
                FallocateFlags::empty(),
                0,
                preallocated_bytes / u64::from(partitions),
            )?;
            files.push((Rc::new(File::from_std(file)), Rc::default()));
        }
        syncfs(std::fs::File::open(dir)?)?;
        let runtime = tokio_uring::Runtime::new(tokio_uring::builder().entries(1024))?;
        Ok(Log {
            files,
            next: Cell::new(0),
            runtime,
        })
    }

    /// Appends to the partitions in turn, until the work is done or `limit` has passed.
    pub(super) fn run(&self, work: &Work, limit: Duration) -> io::Result<Done> {
        self.runtime.block_on(async {
            let batch = Rc::<[u8]>::from(&work.batches[0][..]);
            let (queues, writers): (Vec<_>, Vec<_>) = self
                .files
                .iter()
                .cloned()
                .map(|(file, end)| {
                    let (queue, appends) = mpsc::unbounded_channel();
                    (
                        queue,
                        tokio_uring::spawn(write(file, end, batch.clone(), appends)),
                    )
                })
                .unzip();
            let elapsed = self.submit(queues, work, limit).await;
            // Every writer ends before any error is returned: the runtime must not be dropped with operations pending.
            let mut results = Vec::new();
            for writer in writers {
                results.push(writer.await);
            }
            let mut latencies = Latencies::new();
            for result in results {
                result??.into_iter().for_each(|latency| latencies.record(latency));
            }
            Ok(Done {
                batches: latencies.count(),
                elapsed,
                latencies,
            })
        })
    }

    /// Returns the time until all batches were durable.
    async fn submit(
        &self,
        queues: Vec<mpsc::UnboundedSender<Append>>,
        work: &Work,
        limit: Duration,
    ) -> Duration {
        let (start, window) = (Instant::now(), Arc::new(Semaphore::new(work.window)));
        for _ in 0..work.total / work.batches[0].len() as u64 {
            // A forced yield would split the group that one sync could cover.
            let permit = tokio::task::unconstrained(window.clone().acquire_owned())
                .await
                .expect("the window stays open");
            let queue = &queues[self.next.replace((self.next.get() + 1) % queues.len())];
            if queue.send((Instant::now(), permit)).is_err() || start.elapsed() > limit {
                break;
            }
        }
        drop(window.acquire_many(work.window as u32).await);
        start.elapsed()
    }
}

async fn write(
    file: Rc<File>,
    end: Rc<Cell<u64>>,
    batch: Rc<[u8]>,
    mut appends: mpsc::UnboundedReceiver<Append>,
) -> io::Result<Vec<Duration>> {
    let (mut group, mut buffer, mut latencies) = (Vec::new(), Vec::new(), Vec::new());
    while appends.recv_many(&mut group, usize::MAX).await > 0 {
        buffer.clear();
        group.iter().for_each(|_| buffer.extend_from_slice(&batch));
        let position = end.replace(end.get() + buffer.len() as u64);
        let written;
        (written, buffer) = file.write_all_at(buffer, position).await;
        written?;
        file.sync_data().await?;
        latencies.extend(group.drain(..).map(|(since, _)| since.elapsed()));
    }
    Ok(latencies)
}
