//! The engine's thread: owns the directory's lock and the ring, and does the I/O that no caller does.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use rustix::fs::{Mode, OFlags, openat};

use super::directory::{self, open_error};
use super::gather::Gather;
use super::pending::Answer;
use super::sequencer::Sequencer;
use super::shared::{FrameWriter, Shared, Work};
use super::storage::{self, FileNo, Frame};
use super::waiter::wake_all;
use super::{EngineError, Options};
use crate::io::fault::Fault;
use crate::io::mailbox::{Endpoint, mesh};
use crate::io::uring::{Injector, IoEvent, Reactor, RingConfig, mono, now};
use crate::io::{DiskError, blocks};
use crate::types::Now;

/// Waking this many callers takes long enough that the next journal write should be under way first.
const MANY_CALLERS: usize = 4;

pub(super) type Thread = JoinHandle<Result<(), EngineError>>;

/// Writes with a descriptor of its own, because those of the ring belong to the engine's thread.
struct BlockingWriter {
    flags: OFlags,
    /// `None` once the engine has ended.
    files: Mutex<Option<WriterFiles>>,
}

struct WriterFiles {
    dir: File,
    /// The file of the last frame.
    current: Option<(FileNo, File)>,
}

impl FrameWriter for BlockingWriter {
    fn write(&self, frame: &Frame) -> Option<Result<(), DiskError>> {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        let WriterFiles { dir, current } = files.as_mut()?;
        if current.as_ref().is_none_or(|(file, _)| *file != frame.file) {
            let opened = openat(&*dir, storage::path_of(frame.file), self.flags, Mode::empty());
            *current = opened.ok().map(|it| (frame.file, it.into()));
        }
        let written = current.as_ref()?.1.write_all_at(&frame.bytes, frame.pos);
        Some(written.map_err(|error| DiskError::Io(error.raw_os_error().unwrap_or(libc::EIO))))
    }

    fn close(&self) {
        *self.files.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// Starts the engine's thread, and returns once the directory is recovered.
pub(super) fn spawn(dir: &Path, options: Options) -> Result<(Arc<Shared>, Thread), EngineError> {
    let lock = directory::lock(dir)?;
    directory::check_space(dir, &options)?;
    let endpoint: Endpoint<()> = mesh(1, 1).map_err(open_error(dir))?.remove(0);
    let (opened, is_open) = channel();
    let ring = RingConfig {
        recv_buffers: 1,
        ..RingConfig::new(dir)
    };
    let body = move || {
        let _lock = lock;
        let mut driver = Driver::open(&ring, &options, &endpoint)?;
        opened
            .send(Arc::clone(&driver.shared))
            .map_err(|_| EngineError::Closed)?;
        driver.run()
    };
    let thread = thread::Builder::new()
        .name("ringfence".into())
        .spawn(body)
        .map_err(open_error(dir))?;
    match is_open.recv() {
        Ok(shared) => Ok((shared, thread)),
        Err(_) => Err(thread
            .join()
            .ok()
            .and_then(Result::err)
            .unwrap_or(EngineError::Closed)),
    }
}

/// Nothing in the storage goes by the wall clock.
fn monotonic() -> Now {
    Now {
        mono: mono(),
        wall_ms: 0,
    }
}

fn set_faults(reactor: &mut Reactor, faults: Vec<Fault>) -> Result<(), EngineError> {
    let injector = reactor
        .injector()
        .ok_or(EngineError::Options("fault injection needs Options::faults"))?;
    faults.iter().try_for_each(Fault::check)?;
    (0..injector.rules().len() as u32).for_each(|id| injector.remove(id));
    faults
        .into_iter()
        .zip(0..)
        .for_each(|(fault, id)| injector.insert(id, fault));
    Ok(())
}

struct Driver {
    reactor: Reactor,
    shared: Arc<Shared>,
}

impl Driver {
    fn open(ring: &RingConfig, options: &Options, endpoint: &Endpoint<()>) -> Result<Driver, EngineError> {
        let mut reactor = match options.driver {
            Some(driver) => Reactor::with_driver(ring, driver)?,
            None => Reactor::new(ring)?,
        };
        if let Some((seed, plan)) = &options.faults {
            reactor.inject(Injector::new(0, *seed));
            set_faults(&mut reactor, plan.clone())?;
        }
        let storage = directory::open(&mut reactor, options, now())?;
        storage
            .writable_paths()
            .for_each(|path| blocks::own(&ring.data_dir.join(path)));
        reactor.attach(endpoint);
        let direct = if reactor.refuses_direct_io() { OFlags::empty() } else { OFlags::DIRECT };
        let dir = File::open(&ring.data_dir).map_err(open_error(&ring.data_dir))?;
        let writer = Box::new(BlockingWriter {
            flags: OFlags::WRONLY | OFlags::CLOEXEC | OFlags::DSYNC | direct,
            files: Mutex::new(Some(WriterFiles { dir, current: None })),
        });
        let sequencer = Sequencer::new(storage, Box::new(monotonic), options.backlog_bytes());
        let shared = Shared::new(sequencer, endpoint.waker(), writer, options.max_batch_bytes());
        let mut driver = Driver { reactor, shared };
        driver.let_callers_write();
        Ok(driver)
    }

    fn let_callers_write(&mut self) {
        let has_faults = self.reactor.injector().is_some_and(|it| !it.rules().is_empty());
        self.shared.let_callers_write(!has_faults);
    }

    fn run(&mut self) -> Result<(), EngineError> {
        let (mut work, mut gather, mut completions) = (Work::default(), Gather::default(), Vec::new());
        loop {
            self.shared.turn(&mut work);
            if let Some(outcome) = work.outcome.take() {
                wake_all(&mut work.woken);
                return outcome;
            }
            work.ops
                .drain(..)
                .for_each(|(id, op)| self.reactor.submit_disk(id, op));
            for (plan, reply) in work.plans.drain(..) {
                let result = set_faults(&mut self.reactor, plan);
                self.let_callers_write();
                work.woken.extend(reply.store(Answer::at_once(result)));
            }
            // Callers are woken as soon as the turn's operations are under way.
            let until = if work.woken.is_empty() { work.until } else { Some(0) };
            let turned = self.reactor.turn(until, &mut |event| {
                if let IoEvent::Disk(completion) = event {
                    completions.push(completion);
                }
            });
            wake_all(&mut work.woken);
            turned?;
            if !completions.is_empty() {
                let changes = self.shared.changes();
                let acknowledged = self.shared.complete(completions.drain(..), &mut work.woken);
                if work.woken.len() < MANY_CALLERS {
                    wake_all(&mut work.woken);
                    gather.begin(self.reactor.now().mono, acknowledged);
                    self.poll_for_changes(&mut gather, changes);
                }
            }
        }
    }

    fn poll_for_changes(&self, gather: &mut Gather, mut seen: usize) {
        while let count = self.shared.changes()
            && gather.waits(mono(), count.wrapping_sub(std::mem::replace(&mut seen, count)))
        {
            thread::yield_now();
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.end();
    }
}
