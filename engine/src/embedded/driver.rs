//! The engine's thread: owns the directory's lock, the ring and the sequencer.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::AcqRel};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::{fmt, io};

use super::backlog::Backlog;
use super::failure::Learned;
use super::gather::Gather;
use super::operation::{Ack, Change, ChangeKind, LogIds};
use super::pending::Reply;
use super::queues::Call;
use super::sequencer::Sequencer;
use super::waiter::{Waiter, wake_all};
use super::{EngineError, EngineStats, Options, Pending};
use crate::config::StoreConfig;
use crate::io::fault::Fault;
use crate::io::mailbox::{Endpoint, Waker, mesh};
use crate::io::uring::{Injector, IoEvent, Reactor, RingConfig, now};
use crate::io::{Disk, blocks};
use crate::limits::BLOCK;
use crate::recovery::{JOURNAL_SET, journal_dir, open_set};
use crate::store::write::Part;
use crate::store::{Store, upkeep};
use crate::types::{Now, TopicId};

/// How often the free space is sampled while the thread is awake.
const SPACE_MS: u64 = 1_000;
/// Waking this many callers takes long enough that the next journal write should be under way first.
const MANY_CALLERS: usize = 4;

pub(super) enum Command {
    Call(Call),
    AwaitRoom(Reply<()>),
    List(TopicId, Reply<Vec<u32>>),
    Stats(Reply<EngineStats>),
    SetFaults(Vec<Fault>, Reply<()>),
    Close,
}

/// Sends commands to the engine's thread.
pub(super) struct Commands {
    sender: Sender<Command>,
    waker: Waker,
    /// The engine's thread will wake up by itself before it could write another small append.
    is_syncing: Arc<AtomicBool>,
    learned: Learned,
    engine_life: Weak<()>,
    pub(super) backlog: Backlog,
    pub(super) max_batch_bytes: usize,
}

impl fmt::Debug for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Commands").finish_non_exhaustive()
    }
}

impl Commands {
    pub(super) fn new(waker: Waker, sequencer: &mut Sequencer) -> (Arc<Commands>, Receiver<Command>) {
        let ((sender, receiver), (backlog, learned, engine_life)) = (channel(), sequencer.shared());
        let commands = Commands {
            sender,
            waker,
            is_syncing: Arc::default(),
            learned,
            engine_life,
            backlog,
            max_batch_bytes: sequencer.store().max_batch_bytes(),
        };
        (Arc::new(commands), receiver)
    }

    /// The result of a call that has nothing to ask of the engine's thread.
    pub(super) fn at_once<T>(&self, value: T) -> Pending<T> {
        let is_open = self.engine_life.strong_count() > 0;
        Pending::of(is_open.then_some(value).ok_or(EngineError::Closed))
    }

    /// After the close the command is dropped, which fails its [`Pending`].
    pub(super) fn send(&self, command: Command) {
        if self.sender.send(command).is_ok() {
            self.waker.wake();
        }
    }

    pub(super) fn change<T>(
        &self,
        logs: LogIds,
        kind: ChangeKind,
        ack: impl FnOnce(Reply<T>) -> Ack,
    ) -> Pending<T> {
        let bytes = match &kind {
            ChangeKind::Write(parts) => Some(parts.iter().map(Part::bytes).sum()),
            _ => None,
        };
        let (reply, pending) = Pending::new();
        let command = Command::Call(Call::Change(Change {
            logs,
            kind,
            stamp: self.learned.stamp(),
            ack: ack(reply),
            _charge: bytes.map(|bytes| self.backlog.charge(bytes)),
        }));
        let is_small = bytes.is_some_and(|bytes| bytes <= BLOCK);
        // Either this sees the end of the sync, or the engine's thread sees the command after it.
        if self.sender.send(command).is_ok() && !(is_small && self.is_syncing.fetch_or(false, AcqRel)) {
            self.waker.wake();
        }
        pending
    }

    pub(super) fn call<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Pending<T> {
        let (reply, pending) = Pending::new();
        self.send(command(reply));
        pending
    }
}

pub(super) type Thread = JoinHandle<Result<(), EngineError>>;

/// Starts the engine's thread, and returns once the directory is recovered.
pub(super) fn spawn(dir: &Path, options: Options) -> Result<(Arc<Commands>, Thread), EngineError> {
    let lock = lock(dir)?;
    check_space(dir, &options)?;
    let endpoint: Endpoint<()> = mesh(1, 1).map_err(open_error(dir))?.remove(0);
    let (opened, is_open) = channel();
    let ring = RingConfig {
        recv_buffers: 1,
        ..RingConfig::new(dir)
    };
    let body = move || {
        let _lock = lock;
        let mut driver = Driver::open(&ring, &options)?;
        driver.reactor.attach(&endpoint);
        let (commands, receiver) = Commands::new(endpoint.waker(), &mut driver.sequencer);
        driver.is_syncing = Arc::clone(&commands.is_syncing);
        opened.send(commands).map_err(|_| EngineError::Closed)?;
        driver.run(receiver)
    };
    let thread = thread::Builder::new()
        .name("ringfence".into())
        .spawn(body)
        .map_err(open_error(dir))?;
    match is_open.recv() {
        Ok(commands) => Ok((commands, thread)),
        Err(_) => Err(thread
            .join()
            .ok()
            .and_then(Result::err)
            .unwrap_or(EngineError::Closed)),
    }
}

/// A new journal is small at first, so only this tells the program in time that it could not grow.
fn check_space(dir: &Path, options: &Options) -> Result<(), EngineError> {
    let config = options.store_config();
    let needed = config.journal_file_bytes * config.journal_files as u64;
    match usage(dir).filter(|(_, free)| *free < needed && !dir.join(JOURNAL_SET).exists()) {
        Some((_, free)) => Err(open_error(dir)(io::Error::new(
            io::ErrorKind::StorageFull,
            format!(
                "the journal grows to {} MiB, and only {} MiB are free; free some space, or lower `Options::journal_bytes`",
                needed >> 20,
                free >> 20
            ),
        ))),
        None => Ok(()),
    }
}

fn open_error(dir: &Path) -> impl Fn(io::Error) -> EngineError {
    |source| EngineError::Open {
        path: dir.to_owned(),
        source,
    }
}

pub(super) struct Lock(pub(super) File);

impl Drop for Lock {
    /// Closing the file is not enough: a child that another thread has just forked still shares it.
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::warn!(%error, "cannot unlock the directory");
        }
    }
}

pub(super) fn lock(dir: &Path) -> Result<Lock, EngineError> {
    if dir.join("node.meta").try_exists().map_err(open_error(dir))? {
        return Err(EngineError::BrokerDirectory(dir.to_owned()));
    }
    let file = create_durably(dir).and_then(|()| {
        File::options()
            .append(true)
            .create(true)
            .mode(0o640)
            .open(dir.join("lock"))
    });
    let file = file.map_err(open_error(dir))?;
    match file.try_lock() {
        Ok(()) => Ok(Lock(file)),
        Err(TryLockError::WouldBlock) => Err(EngineError::InUse(dir.to_owned())),
        Err(TryLockError::Error(error)) => Err(open_error(dir)(error)),
    }
}

fn create_durably(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|path| !path.exists()).count();
    fs::DirBuilder::new().recursive(true).mode(0o750).create(&dir)?;
    dir.ancestors()
        .skip(1)
        .take(missing)
        .try_for_each(|parent| File::open(parent)?.sync_all())
}

pub(super) fn recover(disk: &mut dyn Disk, options: &Options, now: Now) -> Result<Sequencer, EngineError> {
    let config = options.store_config();
    let set = open_set(disk, &config, 1, now)?;
    let (mut store, report) = Store::recover(
        disk,
        StoreConfig {
            generation: set.generation,
            term: set.term,
            ..config
        },
        now,
    )?;
    tracing::info!(?report, "engine recovered");
    if report.damaged_frames > 0 {
        // The next open must not meet a loss that this one has accepted.
        store.checkpoint.require();
    }
    upkeep::begin(&mut store);
    store.commit.balance_frames();
    let backlog = Backlog::new(options.backlog_bytes());
    Ok(Sequencer::new(store, options.log_settings(), backlog))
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

/// The total and free bytes of the directory's volume.
fn usage(dir: &Path) -> Option<(u64, u64)> {
    let volume = rustix::fs::statvfs(dir).ok()?;
    Some((
        volume.f_blocks * volume.f_frsize,
        volume.f_bavail * volume.f_frsize,
    ))
}

struct Driver {
    reactor: Reactor,
    sequencer: Sequencer,
    dir: PathBuf,
    samples_space_at: u64,
    /// Their appends are acknowledged, and they are still to be woken.
    callers: Vec<Waiter>,
    is_syncing: Arc<AtomicBool>,
}

impl Driver {
    fn open(ring: &RingConfig, options: &Options) -> Result<Driver, EngineError> {
        let mut reactor = match options.driver {
            Some(driver) => Reactor::with_driver(ring, driver)?,
            None => Reactor::new(ring)?,
        };
        if let Some((seed, plan)) = &options.faults {
            reactor.inject(Injector::new(0, *seed));
            set_faults(&mut reactor, plan.clone())?;
        }
        let mut sequencer = recover(&mut reactor, options, now())?;
        let store = sequencer.store();
        let journal = ring.data_dir.join(journal_dir(store.cfg.generation, 0));
        blocks::own_growing_journal(&journal, store.commit.usable_bytes());
        Ok(Driver {
            sequencer,
            reactor,
            dir: ring.data_dir.clone(),
            samples_space_at: 0,
            callers: Vec::new(),
            is_syncing: Arc::default(),
        })
    }

    fn run(&mut self, commands: Receiver<Command>) -> Result<(), EngineError> {
        self.serve(&commands)?;
        drop(commands);
        loop {
            self.submit(now());
            if let Some(outcome) = self.sequencer.close(now()) {
                return outcome;
            }
            self.wait(Some(
                self.sequencer
                    .next_wake()
                    .unwrap_or(u64::MAX)
                    .min(now().after_ms(1)),
            ))?;
        }
    }

    /// Runs until `Command::Close`.
    fn serve(&mut self, commands: &Receiver<Command>) -> Result<(), EngineError> {
        let mut gather = Gather::default();
        while let Some(count) = self.receive(commands) {
            let now = now();
            if gather.waits(now.mono, count) {
                match count {
                    0 => thread::yield_now(),
                    _ => self.sequencer.dispatch(now),
                }
                continue;
            }
            self.submit(now);
            self.wait_and_wake()?;
            let now = self.reactor.now();
            let acknowledged = self.sequencer.acknowledge(now, &mut self.callers);
            if self.callers.len() < MANY_CALLERS {
                wake_all(&mut self.callers);
                gather.begin(now.mono, acknowledged);
            }
        }
        wake_all(&mut self.callers);
        Ok(())
    }

    /// Callers that are still to be woken are woken as soon as the turn's operations are under way.
    fn wait_and_wake(&mut self) -> Result<(), EngineError> {
        let until = if self.callers.is_empty() { self.sequencer.next_wake() } else { Some(0) };
        // After a failed write the journal stays saturated, and no completion would wake this thread.
        let is_syncing = self.sequencer.store().commit.is_saturated() && self.reactor.disk_pending() > 0;
        self.is_syncing.swap(is_syncing, AcqRel);
        let waited = self.wait(until);
        wake_all(&mut self.callers);
        self.is_syncing.swap(false, AcqRel);
        waited
    }

    /// Executes the commands that have arrived, and returns their number; `None` after `Command::Close`.
    fn receive(&mut self, commands: &Receiver<Command>) -> Option<usize> {
        let mut time = None;
        let execute = |count, command| {
            self.execute(*time.get_or_insert_with(now), command)
                .then_some(count + 1)
        };
        commands.try_iter().try_fold(0, execute)
    }

    /// Returns false for `Command::Close`.
    fn execute(&mut self, now: Now, command: Command) -> bool {
        match command {
            Command::Call(call) => self.sequencer.submit(now, call),
            Command::AwaitRoom(reply) => self.sequencer.await_room(reply),
            Command::List(topic, reply) => self.sequencer.list(now, topic, reply),
            Command::Stats(reply) => reply.send(Ok(self.sequencer.stats())),
            Command::SetFaults(faults, reply) => reply.send(set_faults(&mut self.reactor, faults)),
            Command::Close => return false,
        }
        true
    }

    fn submit(&mut self, now: Now) {
        if now.mono >= self.samples_space_at {
            self.samples_space_at = now.after_ms(SPACE_MS);
            upkeep::report_space(self.sequencer.store(), usage(&self.dir));
        }
        for (id, op) in self.sequencer.turn_end(now) {
            self.reactor.submit_disk(id, op);
        }
    }

    fn wait(&mut self, until: Option<u64>) -> Result<(), EngineError> {
        let turned = self.reactor.turn(until, &mut |event| {
            if let IoEvent::Disk(completion) = event {
                self.sequencer.complete(now(), completion);
            }
        });
        Ok(turned.inspect_err(|_| self.sequencer.on_ring_failed(now()))?)
    }
}
