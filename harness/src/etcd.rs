//! A real etcd for tests, and its metadata store behind the interface of the others.
//!
//! An [`Etcd`] owns its process, its data and its ports; all are gone when it is dropped.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringfence_core::metadata::{Commit, MetadataError, MetadataStore, Transaction, Versioned};
use ringfence_core::settings::etcd::EtcdConfig;
use ringfence_server::store::etcd;
use tempfile::TempDir;

use crate::faulty_dir::FaultyDir;
use crate::faulty_dir::fault::{Board, Effect, Fault, Operation};
use crate::process::{PATIENCE, http_get, next_port, own_address, scratch, signal, skip, wait_until};

/// Has etcd sync nothing: no test cuts the power, and a slow disk would make it miss the times that it has to keep.
pub const UNSYNCED: &str = "--unsafe-no-fsync";

/// A running member of etcd; the only one, unless it comes from [`Etcd::cluster`].
#[derive(Debug)]
pub struct Etcd {
    child: Child,
    /// Where clients connect.
    pub address: SocketAddr,
    /// Where it tells how it is, without TLS.
    health: SocketAddr,
    args: Vec<String>,
    /// Where its log is, if that disk can be slow.
    disk: Option<FaultyDir>,
    folder: TempDir,
}

impl Etcd {
    /// Starts one for tests and waits until it serves; `None`, and a line that says so, when this machine has none.
    ///
    /// # Panics
    /// When it does not start in time.
    #[must_use]
    pub fn start(test: &str) -> Option<Etcd> {
        Etcd::with(test, "http", &[UNSYNCED])
    }

    /// The same with its data in `folder`, for programs that run outside a build directory.
    ///
    /// # Panics
    /// When it does not start in time.
    #[must_use]
    pub fn start_in(folder: TempDir, test: &str) -> Option<Etcd> {
        Etcd::in_folder(folder, own_address(), test, "http", &[UNSYNCED])
    }

    /// The same with its write-ahead log on a disk that can be slow; a line says so when there can be none here.
    ///
    /// # Panics
    /// When it does not start in time.
    #[must_use]
    pub fn with_own_disk(test: &str) -> Option<Etcd> {
        if let Some(reason) = FaultyDir::missing() {
            skip(test, &format!("no slow disk for etcd: {reason}"));
            return Etcd::start(test);
        }
        let folder = scratch();
        let disk = FaultyDir::new(folder.path());
        let log = disk.path().join("wal").display().to_string();
        let mut etcd = Etcd::in_folder(folder, own_address(), test, "http", &["--wal-dir", &log])?;
        etcd.disk = Some(disk);
        Some(etcd)
    }

    /// The same with a scheme for its clients (`http` or `https`) and more arguments.
    ///
    /// # Panics
    /// When it does not start in time.
    #[must_use]
    pub fn with(test: &str, scheme: &str, args: &[&str]) -> Option<Etcd> {
        Etcd::at(own_address(), test, scheme, args)
    }

    /// The same on a given address of this host.
    ///
    /// # Panics
    /// When it does not start in time.
    #[must_use]
    pub fn at(ip: IpAddr, test: &str, scheme: &str, args: &[&str]) -> Option<Etcd> {
        Etcd::in_folder(scratch(), ip, test, scheme, args)
    }

    /// The members of one etcd cluster.
    ///
    /// # Panics
    /// When they do not start in time.
    #[must_use]
    pub fn cluster(test: &str, count: usize) -> Option<Vec<Etcd>> {
        let ip = own_address();
        let ports: Vec<u16> = (0..count).map(|_| next_port()).collect();
        let peers = ports
            .iter()
            .map(|port| format!("{port}=http://{ip}:{}", port + 1));
        let peers = peers.collect::<Vec<_>>().join(",");
        let launch = |port: u16| {
            let args = [UNSYNCED, "--name", &port.to_string(), "--initial-cluster", &peers];
            Etcd::launch(scratch(), (ip, port), test, "http", &args)
        };
        let members: Vec<Etcd> = ports.into_iter().map(launch).collect::<Option<_>>()?;
        members.iter().for_each(Etcd::wait_ready);
        Some(members)
    }

    /// Whether there is one in `PATH`.
    #[must_use]
    pub fn is_installed() -> bool {
        Command::new("etcd").arg("--version").output().is_ok()
    }

    fn in_folder(folder: TempDir, ip: IpAddr, test: &str, scheme: &str, args: &[&str]) -> Option<Etcd> {
        Etcd::launch(folder, (ip, next_port()), test, scheme, args).inspect(Etcd::wait_ready)
    }

    /// Starts the process on `port` and the next two; `args` override the usual ones.
    fn launch(
        folder: TempDir,
        (ip, port): (IpAddr, u16),
        test: &str,
        scheme: &str,
        args: &[&str],
    ) -> Option<Etcd> {
        if !Etcd::is_installed() {
            skip(test, "there is no etcd in PATH");
            return None;
        }
        let [address, peers, health] = [0, 1, 2].map(|i| SocketAddr::new(ip, port + i));
        let data = folder.path().join("data").display().to_string();
        let urls = [
            ("--data-dir", data),
            ("--listen-client-urls", format!("{scheme}://{address}")),
            ("--advertise-client-urls", format!("{scheme}://{address}")),
            ("--listen-peer-urls", format!("http://{peers}")),
            ("--initial-advertise-peer-urls", format!("http://{peers}")),
            ("--initial-cluster", format!("default=http://{peers}")),
            ("--listen-metrics-urls", format!("http://{health}")),
        ];
        let urls = urls
            .into_iter()
            .flat_map(|(name, value)| [name.to_string(), value]);
        let args: Vec<String> = urls.chain(args.iter().map(ToString::to_string)).collect();
        Some(Etcd {
            child: spawn(&args, &folder),
            address,
            health,
            args,
            disk: None,
            folder,
        })
    }

    /// How a store reaches it.
    #[must_use]
    pub fn config(&self) -> EtcdConfig {
        let mut config = EtcdConfig::new(vec![self.address.to_string()]);
        config.timeout = PATIENCE;
        config
    }

    /// Its revision, which rises with each transaction that changes a key.
    ///
    /// # Panics
    /// When it does not tell.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.metric("etcd_debugging_mvcc_current_revision")
    }

    /// How many calls of a gRPC method it has answered with a status code.
    #[must_use]
    pub fn responses(&self, method: &str, code: &str) -> u64 {
        self.metric(&format!(
            "grpc_server_handled_total{{grpc_code=\"{code}\",grpc_method=\"{method}\""
        ))
    }

    /// Whether this member leads its cluster.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.metric("etcd_server_is_leader") == 1
    }

    /// The first of its metrics whose line begins with `prefix`.
    ///
    /// # Panics
    /// When there is none.
    #[must_use]
    pub fn metric(&self, prefix: &str) -> u64 {
        let (_, page) = http_get(self.health, "/metrics").expect("etcd serves its metrics");
        let line = page.lines().find(|line| line.starts_with(prefix));
        let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        value.unwrap_or_else(|| panic!("etcd has no metric {prefix}")) as u64
    }

    /// Stops it in its tracks: connections stay, nothing is answered.
    pub fn pause(&self) {
        self.signal("STOP");
        let stat = format!("/proc/{}/stat", self.child.id());
        wait_until("the stop of etcd", || {
            fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") T "))
        });
    }

    /// Lets it go on after a [`Etcd::pause`].
    pub fn resume(&self) {
        self.signal("CONT");
    }

    /// SIGKILL, and the end of the process.
    pub fn kill(&mut self) {
        // Fails only when the process has ended already, which is what is wanted.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Kills it and starts it again on the same data and ports.
    ///
    /// # Panics
    /// When it does not start in time.
    pub fn restart(&mut self) {
        self.kill();
        self.child = spawn(&self.args, &self.folder);
        self.wait_ready();
    }

    /// Kills it, keeps a copy of its data, and starts it again.
    ///
    /// # Panics
    /// When the data cannot be copied, or it does not start in time.
    #[must_use]
    pub fn backup(&mut self) -> TempDir {
        let backup = scratch();
        self.kill();
        copy(&self.data(), &backup.path().join("data"));
        self.restart();
        backup
    }

    /// Copies its data while it is paused, so that its clients keep their connections.
    ///
    /// # Panics
    /// When the data cannot be copied.
    #[must_use]
    pub fn snapshot(&self) -> TempDir {
        let backup = scratch();
        self.pause();
        copy(&self.data(), &backup.path().join("data"));
        self.resume();
        backup
    }

    /// Kills it and starts it without data.
    ///
    /// # Panics
    /// When the data cannot be removed, or it does not start in time.
    pub fn wipe(&mut self) {
        self.kill();
        fs::remove_dir_all(self.data()).expect("its data can be removed");
        self.restart();
    }

    /// Kills it and starts it on the data of a backup.
    ///
    /// # Panics
    /// When the data cannot be copied, or it does not start in time.
    pub fn restore(&mut self, backup: &TempDir) {
        self.kill();
        fs::remove_dir_all(self.data()).expect("its data can be removed");
        copy(&backup.path().join("data"), &self.data());
        self.restart();
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// A slow disk: each sync takes about so long, until that is dropped. `None` without [`Etcd::with_own_disk`].
    #[must_use]
    pub fn slow_down(&self, pause: Duration) -> Option<Slow> {
        let board = Arc::clone(self.disk.as_ref()?.board());
        let (end, ended) = mpsc::channel::<()>();
        let thread = thread::spawn(move || {
            let mut is_over = false;
            while !is_over {
                board.add(Fault::always(Operation::Sync, "", Effect::Stall));
                is_over = ended.recv_timeout(pause) != Err(RecvTimeoutError::Timeout);
                board.clear();
            }
        });
        Some(Slow {
            board: Arc::clone(self.disk.as_ref()?.board()),
            end: Some(end),
            thread: Some(thread),
        })
    }

    fn signal(&self, name: &str) {
        signal(self.child.id(), name);
    }

    fn wait_ready(&self) {
        wait_until("the start of etcd", || {
            let answer = http_get(self.health, "/health");
            matches!(answer, Ok((200, body)) if body.contains("true"))
        });
    }
}

/// What makes a disk slow.
#[derive(Debug)]
pub struct Slow {
    board: Arc<Board>,
    end: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Slow {
    /// How many syncs had to wait.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.board.hits()
    }
}

impl Drop for Slow {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            thread.join().expect("it only waits");
        }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        if let Some(disk) = &self.disk {
            // It cannot die while it waits for a sync.
            disk.board().clear();
        }
        self.kill();
    }
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-r").args([from, to]).status();
    assert!(status.is_ok_and(|status| status.success()), "{from:?} is copied");
}

fn spawn(args: &[String], folder: &TempDir) -> Child {
    let log = folder.path().join("etcd.log");
    let log = File::options().append(true).create(true).open(log);
    let log = log.expect("the scratch folder is writable");
    let errors = log.try_clone().expect("a file can be shared");
    // setpriv makes the kernel end it with the test that started it.
    Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "etcd"])
        .args(args)
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        .spawn()
        .expect("setpriv starts")
}

/// The store in etcd, for callers that wait.
#[derive(Debug)]
pub struct Blocking {
    runtime: tokio::runtime::Runtime,
    store: etcd::Etcd,
}

impl Blocking {
    /// Connects.
    ///
    /// # Errors
    /// When etcd does not answer.
    ///
    /// # Panics
    /// When there is no runtime to be had.
    pub fn connect(config: &EtcdConfig) -> Result<Blocking, MetadataError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("the kernel gives a runtime its files");
        let store = runtime.block_on(etcd::Etcd::connect(config))?;
        Ok(Blocking { runtime, store })
    }
}

impl MetadataStore for Blocking {
    fn read(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.runtime.block_on(self.store.read(key))
    }

    fn list(&self, prefix: &str) -> Result<Vec<(String, Versioned)>, MetadataError> {
        let mut records = self.runtime.block_on(self.store.snapshot())?.records;
        records.retain(|(key, _)| key.starts_with(prefix));
        Ok(records)
    }

    fn commit(&mut self, transaction: Transaction) -> Result<Commit, MetadataError> {
        self.runtime.block_on(self.store.commit(transaction, None))
    }
}
