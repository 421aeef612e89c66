//! The library on a simulated disk, behind its public handles.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use crate::embedded::sequencer::{Order, Sequencer};
use crate::embedded::shared::{FrameWriter, Shared, Work};
use crate::embedded::storage::{Frame, LogNumber, Storage, path_of};
use crate::embedded::waiter::Waiter;
use crate::embedded::{EngineError, EngineStats, LogHandle, Options, Pending, WriteBatch, directory};
use crate::io::mailbox::mesh;
use crate::io::sim::{Crash, SimConfig, SimDisk};
use crate::io::{Completion, DiskError, DiskOp, FileClass, FileId, OpId, OpenHow};
use crate::types::{Now, Offset};

/// The disk while a caller may write to it, and the completions of the engine's thread that this has met.
#[derive(Clone, Default)]
struct Writer(Arc<Mutex<(Option<SimDisk>, Vec<Completion>)>>);

impl FrameWriter for Writer {
    fn write(&self, frame: &Frame) -> Option<Result<(), DiskError>> {
        let (Some(disk), others) = &mut *self.0.lock().unwrap() else {
            return None;
        };
        let (file, id) = (FileId(u32::MAX), OpId(1 << 62));
        let mut run = |op| {
            disk.submit(id, op);
            loop {
                match disk.step(u64::MAX).unwrap() {
                    own if own.op == id => return own.result.map(drop),
                    other => others.push(other),
                }
            }
        };
        let (class, create, write) = (FileClass::Journal, false, true);
        let (path, how) = (path_of(frame.file), OpenHow { class, create, write });
        run(DiskOp::Open { file, path, how }).ok()?;
        let (pos, bufs) = (frame.pos, vec![frame.bytes.clone()]);
        let written = run(DiskOp::Write {
            file,
            pos,
            bufs,
            sync: false,
        });
        run(DiskOp::Close { file }).unwrap();
        Some(written)
    }
}

pub(super) struct Node {
    pub(super) disk: SimDisk,
    pub(super) shared: Arc<Shared>,
    pub(super) options: Options,
    /// How long a call may take.
    pub(super) patience_ms: u64,
    time: Arc<AtomicU64>,
    /// Set if callers wait like threads, and so write their own frames.
    writer: Option<Writer>,
    work: Work,
    _end: End,
}

struct End(Arc<Shared>);

impl Drop for End {
    fn drop(&mut self) {
        self.0.end();
    }
}

fn waiter() -> Waiter {
    Waiter::Task(Waker::noop().clone())
}

pub(super) fn poll<T>(pending: &mut Pending<T>) -> Poll<Result<T, EngineError>> {
    pending.take(waiter, false)
}

pub(super) fn at(mono: u64) -> Now {
    let wall_ms = (mono / 1_000_000) as i64;
    Now { mono, wall_ms }
}

impl Node {
    pub(super) fn new(seed: u64, options: Options) -> Node {
        Node::open(SimDisk::new(seed, SimConfig::default()), options)
    }

    pub(super) fn open(disk: SimDisk, options: Options) -> Node {
        Node::try_open(disk, options).map_err(|it| it.0).unwrap()
    }

    pub(super) fn try_open(mut disk: SimDisk, options: Options) -> Result<Node, Box<(EngineError, SimDisk)>> {
        let now = at(disk.now());
        let storage = match directory::open(&mut disk, &options, now) {
            Ok(storage) => storage,
            Err(error) => return Err(Box::new((error, disk))),
        };
        let (time, writer) = (Arc::new(AtomicU64::new(disk.now())), Writer::default());
        let clock = Arc::clone(&time);
        let sequencer = Sequencer::new(
            storage,
            Box::new(move || at(clock.load(Relaxed))),
            options.backlog_bytes(),
        );
        let waker = mesh::<()>(1, 1).unwrap()[0].waker();
        let shared = Shared::new(
            sequencer,
            waker,
            Box::new(writer.clone()),
            options.max_batch_bytes(),
        );
        Ok(Node {
            // About every other run.
            writer: (disk.trace() >> 8).is_multiple_of(2).then_some(writer),
            disk,
            _end: End(Arc::clone(&shared)),
            shared,
            options,
            patience_ms: 12_000,
            time,
            work: Work::default(),
        })
    }

    pub(super) fn let_callers_write(&self) {
        self.shared.let_callers_write(self.writer.is_some());
    }

    pub(super) fn crash(self, kind: Crash, seed: u64) -> Node {
        let mut node = Node::open(self.disk.crash(kind, seed), self.options);
        node.patience_ms = self.patience_ms;
        node
    }

    pub(super) fn storage<T>(&self, work: impl FnOnce(&mut Storage) -> T) -> T {
        self.shared.with_sequencer(|it| work(it.storage()))
    }

    pub(super) fn stats(&self) -> EngineStats {
        self.shared.with_sequencer(|it| it.stats())
    }

    pub(super) fn request_checkpoint(&self) {
        self.storage(Storage::request_checkpoint);
    }

    pub(super) fn checkpoint(&mut self) {
        self.request_checkpoint();
        self.run_for(200);
    }

    /// Leaves so many bytes free.
    pub(super) fn fill_disk(&mut self, free: u64) {
        self.disk.set_capacity(Some(self.disk.used() + free));
    }

    pub(super) fn log(&mut self, number: u32) -> LogHandle {
        self.wait(LogHandle::open(LogNumber(number), &self.shared))
    }

    pub(super) fn write(&self, write: WriteBatch) -> Pending<Vec<Offset>> {
        write.submit(&self.shared)
    }

    pub(super) fn logs(&self) -> Pending<Vec<u32>> {
        self.shared.call((Order::All, None), Sequencer::list)
    }

    pub(super) fn turn(&mut self) {
        self.time.store(self.disk.now(), Relaxed);
        self.shared.turn(&mut self.work);
        self.work
            .ops
            .drain(..)
            .for_each(|(id, op)| self.disk.submit(id, op));
        self.work.woken.clear();
    }

    /// Like the engine's thread, it sleeps until the disk or a timer has news.
    pub(super) fn step(&mut self) {
        self.turn();
        self.sleep(self.disk.now() + 5_000_000);
    }

    fn sleep(&mut self, end: u64) {
        let until = self
            .work
            .until
            .unwrap_or(end)
            .min(end)
            .max(self.disk.now() + 1_000);
        let completion = self.disk.step(until);
        if completion.is_none() {
            self.disk.pass_time(until);
        }
        self.time.store(self.disk.now(), Relaxed);
        self.shared.complete(completion.into_iter(), &mut self.work.woken);
    }

    fn take<T>(&mut self, pending: &mut Pending<T>) -> Poll<Result<T, EngineError>> {
        let Some(Writer(lent)) = &self.writer else {
            return poll(pending);
        };
        lent.lock().unwrap().0 = Some(std::mem::replace(
            &mut self.disk,
            SimDisk::new(0, SimConfig::default()),
        ));
        let result = pending.take(waiter, true);
        let (disk, others) = std::mem::take(&mut *lent.lock().unwrap());
        self.disk = disk.unwrap();
        self.time.store(self.disk.now(), Relaxed);
        self.shared.complete(others.into_iter(), &mut self.work.woken);
        result
    }

    pub(super) fn result<T>(&mut self, mut pending: Pending<T>) -> Result<T, EngineError> {
        let end = at(self.disk.now()).after_ms(self.patience_ms);
        loop {
            if let Poll::Ready(result) = self.take(&mut pending) {
                return result;
            }
            self.turn();
            if let Poll::Ready(result) = self.take(&mut pending) {
                return result;
            }
            self.sleep(end);
            assert!(self.disk.now() < end, "a call hangs");
        }
    }

    #[track_caller]
    pub(super) fn wait<T>(&mut self, pending: Pending<T>) -> T {
        self.result(pending).unwrap()
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        let end = at(self.disk.now()).after_ms(ms);
        while self.disk.now() < end {
            self.turn();
            self.sleep(end);
        }
    }

    pub(super) fn close(&mut self) {
        self.try_close().unwrap();
    }

    pub(super) fn try_close(&mut self) -> Result<(), EngineError> {
        let end = at(self.disk.now()).after_ms(self.patience_ms);
        self.shared.begin_close();
        loop {
            self.turn();
            if let Some(outcome) = self.work.outcome.take() {
                return outcome;
            }
            self.sleep(end);
            assert!(self.disk.now() < end, "the close hangs");
        }
    }

    pub(super) fn max_batch_bytes(&self) -> usize {
        self.shared.max_batch_bytes
    }

    /// The first file with these bytes, and their position in it.
    pub(super) fn place_of(&self, bytes: &[u8]) -> (String, u64) {
        let path = self.disk.files_with("journal", bytes).remove(0);
        let pos = memchr::memmem::find(&self.disk.peek(&path).unwrap(), bytes).unwrap();
        (path, pos as u64)
    }
}
