//! The engine's thread: owns the directory's lock, the ring and the logs.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::AcqRel};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::{fmt, io};

use super::backlog::Backlog;
use super::gather::Gather;
use super::logs::{Call, Logs};
use super::operation::{Operation, Part};
use super::pending::Reply;
use super::sequencer::Sequencer;
use super::waiter::{Waiter, wake_all};
use super::{EngineError, EngineStats, Options, Pending};
use crate::config::StoreConfig;
use crate::formats::meta::JournalSet;
use crate::io::fault::Fault;
use crate::io::mailbox::{Endpoint, Waker, mesh};
use crate::io::uring::{Injector, IoEvent, Reactor, RingConfig, now};
use crate::io::{Disk, blocks};
use crate::limits::BLOCK;
use crate::recovery::{JOURNAL_SET, open_set};
use crate::store::{Store, upkeep};
use crate::types::Now;

/// How often the free space is sampled while the thread is awake.
const SPACE_MS: u64 = 1_000;
/// Waking this many callers takes long enough that the next journal write should be under way first.
const MANY_CALLERS: usize = 4;

pub(super) enum Command {
    Log(u32, Call),
    List(Reply<Vec<u32>>),
    Stats(Reply<EngineStats>),
    SetFaults(Vec<Fault>, Reply<()>),
    Close,
}

impl Command {
    fn is_small_append(&self) -> bool {
        matches!(self, Command::Log(_, Call::Direct(Operation::Append(it))) if it.batch.size() <= BLOCK)
    }
}

/// Sends commands to the engine's thread.
#[derive(Clone)]
pub(super) struct Commands {
    sender: Sender<Command>,
    waker: Waker,
    /// The engine's thread will wake up by itself before it could write another small append.
    is_syncing: Arc<AtomicBool>,
    pub(super) backlog: Backlog,
    pub(super) max_batch_bytes: usize,
}

impl fmt::Debug for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Commands").finish_non_exhaustive()
    }
}

impl Commands {
    pub(super) fn new(waker: Waker, options: &Options, logs: &mut Logs) -> (Commands, Receiver<Command>) {
        let (sender, receiver) = channel();
        let commands = Commands {
            sender,
            waker,
            is_syncing: Arc::default(),
            backlog: Backlog::new(options.backlog_bytes()),
            max_batch_bytes: logs.sequencer().store().max_batch_bytes(),
        };
        (commands, receiver)
    }

    /// After the close the command is dropped, which fails its [`Pending`].
    pub(super) fn send(&self, command: Command) {
        let may_wait = command.is_small_append();
        if self.sender.send(command).is_err() {
            return;
        }
        // Either this sees the end of the sync, or the engine's thread sees the command after it.
        if !may_wait || !self.is_syncing.fetch_or(false, AcqRel) {
            self.waker.wake();
        }
    }

    pub(super) fn call<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Pending<T> {
        let (reply, pending) = Pending::new();
        self.send(command(reply));
        pending
    }
}

/// Starts the engine's thread, and returns once the directory is recovered.
pub(super) fn spawn(
    dir: &Path,
    options: Options,
) -> Result<(Commands, JoinHandle<Result<(), EngineError>>), EngineError> {
    let lock = lock(dir)?;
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
        let (commands, receiver) = Commands::new(endpoint.waker(), &options, &mut driver.logs);
        let backlog = commands.backlog.clone();
        driver.is_syncing = Arc::clone(&commands.is_syncing);
        opened.send(commands).map_err(|_| EngineError::Closed)?;
        driver.run(receiver, &backlog)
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

pub(super) fn recover(disk: &mut dyn Disk, options: &Options, now: Now) -> Result<Logs, EngineError> {
    let config = options.store_config();
    let open_files = config.open_files;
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
    upkeep::begin(&mut store);
    store.wait_for_descriptors();
    store.reuse_files();
    store.commit.balance_frames();
    Ok(Logs::new(Sequencer::new(
        store,
        options.log_settings(),
        open_files,
    )))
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
    logs: Logs,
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
        let set = fs::read(ring.data_dir.join(JOURNAL_SET)).ok();
        if let Some(set) = set.and_then(|bytes| JournalSet::decode(&bytes).ok()) {
            for shard in 0..set.shards {
                blocks::own_journal(
                    &ring
                        .data_dir
                        .join(crate::recovery::journal_dir(set.generation, shard)),
                );
            }
        }
        Ok(Driver {
            logs: recover(&mut reactor, options, now())?,
            reactor,
            dir: ring.data_dir.clone(),
            samples_space_at: 0,
            callers: Vec::new(),
            is_syncing: Arc::default(),
        })
    }

    fn run(&mut self, commands: Receiver<Command>, backlog: &Backlog) -> Result<(), EngineError> {
        self.serve(&commands, backlog)?;
        drop(commands);
        loop {
            self.submit(now());
            if let Some(outcome) = self.logs.close(now()) {
                return outcome;
            }
            self.wait(Some(
                self.logs.next_wake().unwrap_or(u64::MAX).min(now().after_ms(1)),
            ))?;
        }
    }

    /// Runs until `Command::Close`.
    fn serve(&mut self, commands: &Receiver<Command>, backlog: &Backlog) -> Result<(), EngineError> {
        let mut gather = Gather::default();
        while let Some(count) = self.receive(commands, backlog) {
            let now = now();
            if gather.waits(now.mono, count) {
                match count {
                    0 => thread::yield_now(),
                    _ => self.logs.sequencer().dispatch(now),
                }
                continue;
            }
            self.submit(now);
            self.wait_and_wake()?;
            let now = self.reactor.now();
            let acknowledged = self.logs.sequencer().acknowledge(now, &mut self.callers);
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
        let until = if self.callers.is_empty() {
            self.logs.next_wake()
        } else {
            Some(0)
        };
        // After a failed write the journal stays saturated, and no completion would wake this thread.
        let is_syncing =
            self.logs.sequencer().store().commit.is_saturated() && self.reactor.disk_pending() > 0;
        self.is_syncing.swap(is_syncing, AcqRel);
        let waited = self.wait(until);
        wake_all(&mut self.callers);
        self.is_syncing.swap(false, AcqRel);
        waited
    }

    /// Executes the commands that have arrived, and returns their number; `None` after `Command::Close`.
    fn receive(&mut self, commands: &Receiver<Command>, backlog: &Backlog) -> Option<usize> {
        let execute = |count, command| self.execute(command, backlog).then_some(count + 1);
        commands.try_iter().try_fold(0, execute)
    }

    /// Returns false for `Command::Close`.
    fn execute(&mut self, command: Command, backlog: &Backlog) -> bool {
        match command {
            Command::Log(log, call) => self.logs.submit(log, call),
            Command::List(reply) => reply.send(Ok(self.logs.sequencer().logs_with(Part::Records))),
            Command::Stats(reply) => reply.send(Ok(EngineStats::of(self.logs.sequencer().store(), backlog))),
            Command::SetFaults(faults, reply) => reply.send(set_faults(&mut self.reactor, faults)),
            Command::Close => return false,
        }
        true
    }

    fn submit(&mut self, now: Now) {
        if now.mono >= self.samples_space_at {
            self.samples_space_at = now.after_ms(SPACE_MS);
            upkeep::report_space(self.logs.sequencer().store(), usage(&self.dir));
        }
        for (id, op) in self.logs.turn_end(now) {
            self.reactor.submit_disk(id, op);
        }
    }

    fn wait(&mut self, until: Option<u64>) -> Result<(), EngineError> {
        Ok(self.reactor.turn(until, &mut |event| {
            if let IoEvent::Disk(completion) = event {
                self.logs.sequencer().complete(now(), completion);
            }
        })?)
    }
}
