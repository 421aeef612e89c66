//! Brokers as real processes: start, wait until ready, stop, kill, read what they printed.
//!
//! A [`Broker`] owns its process and takes it down when dropped, on a panic too; should the test process itself be
//! killed, the kernel kills the broker. Each broker listens on a loopback address derived from the test's process id,
//! so concurrent tests never race for a port, and a restart finds its old address.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringfence_engine::io::probe::file_system_name;
use tempfile::TempDir;

use crate::http;
use crate::security::Identity;

/// How long a broker may take to start or stop before the test fails.
pub const PATIENCE: Duration = Duration::from_secs(300);

const PRETEND_CORES: &str = "--pretend-cores";
const PRETEND_CORES_KEY: &str = "shard.pretend.cores";

/// How to start a broker.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The `ringfence` program.
    pub program: PathBuf,
    /// A command and its arguments put before the program (a wrapper that ends in exec).
    pub wrapper: Vec<String>,
    /// `--data-dir`.
    pub data: PathBuf,
    /// Where the native listener binds.
    pub native: SocketAddr,
    /// Where the admin listener binds.
    pub admin: SocketAddr,
    /// Where Kafka clients are served.
    pub kafka: SocketAddr,
    /// Where the control port binds, in a cluster.
    pub control: SocketAddr,
    /// `--cores`; empty for the default.
    pub cores: String,
    /// Lines of the configuration file, by key.
    pub config: Vec<(String, String)>,
    /// More arguments of `serve`.
    pub args: Vec<String>,
    /// Folder for the configuration file and the output.
    scratch: PathBuf,
    /// How the harness connects.
    identity: Identity,
    /// More Kafka listeners, as `NAME://ADDRESS`.
    listeners: Vec<String>,
    /// Settings that apply unless `cores` or `config` overrides them.
    layout: &'static [(&'static str, &'static str)],
    /// Some of its directories may be in memory, although the scratch folder is not.
    is_disposable: bool,
}

impl Setup {
    /// A broker of one shard with its data below `scratch` and addresses of its own.
    #[must_use]
    pub fn new(scratch: &Path) -> Setup {
        Setup::of(program().to_path_buf(), scratch)
    }

    /// The same with a given `ringfence` program.
    #[must_use]
    pub fn of(program: PathBuf, scratch: &Path) -> Setup {
        let ip = own_address();
        let port = next_port();
        Setup {
            program,
            wrapper: Vec::new(),
            data: scratch.join("data"),
            native: SocketAddr::new(ip, port),
            admin: SocketAddr::new(ip, port + 1),
            kafka: SocketAddr::new(ip, port + 3),
            control: SocketAddr::new(ip, port + 2),
            // Independent of the host, and every release accepts it.
            cores: "1".into(),
            // A busy machine is not what tests are about; those of a disk that hangs set their own limit with --set.
            config: vec![
                ("log.stall.limit.ms".into(), "60000".into()),
                // Records of tests are dated long ago, and must not go while a slow machine still works with them.
                ("log.retention.ms".into(), "-1".into()),
            ],
            args: Vec::new(),
            scratch: scratch.to_path_buf(),
            identity: Identity::default(),
            listeners: Vec::new(),
            layout: &[],
            is_disposable: false,
        }
    }

    /// A line of the configuration file, in place of one with the same key; `value` in TOML syntax.
    #[must_use]
    pub fn config(mut self, key: &str, value: &str) -> Setup {
        self.config.retain(|(other, _)| other != key);
        self.config.push((key.into(), value.into()));
        self
    }

    /// The same for a value that is a string.
    #[must_use]
    pub fn text(self, key: &str, value: impl ToString) -> Setup {
        self.config(key, &format!("{:?}", value.to_string()))
    }

    /// Removes a line of the configuration file.
    #[must_use]
    pub fn without(mut self, key: &str) -> Setup {
        self.config.retain(|(other, _)| other != key);
        self
    }

    /// The value of a line of the configuration file, without quotes.
    #[must_use]
    pub fn setting(&self, key: &str) -> Option<&str> {
        let (_, value) = self.config.iter().find(|(other, _)| other == key)?;
        Some(value.trim_matches('"'))
    }

    /// Adds a Kafka listener, and its protocol to the map.
    #[must_use]
    pub fn listener(mut self, name: &str, protocol: &str, address: SocketAddr) -> Setup {
        const MAP: &str = "listener.security.protocol.map";
        self.listeners.push(format!("{name}://{address}"));
        let map = format!(
            "{},{name}:{protocol}",
            self.setting(MAP).unwrap_or("KAFKA:PLAINTEXT")
        );
        self.text(MAP, map)
    }

    /// Adds the shard-aware listener SHARDS, which has ports for up to four shards.
    #[must_use]
    pub fn shard_aware(self, protocol: &str) -> Setup {
        let address = self.shard_aware_address();
        self.listener("SHARDS", protocol, address)
            .text("shard.aware.listeners", "SHARDS")
    }

    /// The first address of that listener. Other ports of the harness start at 20,000.
    #[must_use]
    pub fn shard_aware_address(&self) -> SocketAddr {
        SocketAddr::new(self.kafka.ip(), self.kafka.port() - 15_000)
    }

    /// Changes how the harness connects to the native and admin ports.
    #[must_use]
    pub fn connecting_as(mut self, identity: Identity) -> Setup {
        self.identity = identity;
        self
    }

    /// How the harness connects.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn page(&self, path: &str) -> io::Result<(u16, String)> {
        http::get(self.admin, path, &self.identity)
    }

    fn listener_args(&self) -> Vec<String> {
        let Setup {
            native,
            admin,
            kafka,
            control,
            ..
        } = self;
        let args = match self.listeners.join(",").as_str() {
            "" => format!("--native {native} --admin {admin} --kafka {kafka} --control {control}"),
            more => format!(
                "--set listeners=NATIVE://{native},ADMIN://{admin},KAFKA://{kafka},CONTROLLER://{control},{more}"
            ),
        };
        args.split(' ').map(str::to_owned).collect()
    }

    /// A journal and a memory so small that both are used up many times in a run; files of deletions go at once.
    #[must_use]
    pub fn small(self) -> Setup {
        self.config("log.journal.bytes", "16777216")
            .config("log.memory.bytes", "33554432")
            // Such a journal cannot take batches of the default maximum.
            .config("message.max.bytes", "65536")
            // Tests wait for the files to go.
            .config("file.delete.delay.ms", "0")
    }

    /// Lets it keep data in memory.
    #[must_use]
    pub fn disposable(mut self) -> Setup {
        self.is_disposable = true;
        self
    }

    /// Adds arguments of `serve`.
    #[must_use]
    pub fn args(mut self, args: &[&str]) -> Setup {
        self.args.extend(args.iter().map(ToString::to_string));
        self
    }

    /// The cheapest layout that is like a server's: two owners and a connection shard. Needs 0.4.0 or later.
    #[must_use]
    pub fn small_server(mut self) -> Setup {
        self.cores.clear();
        self.layout = &[(PRETEND_CORES_KEY, "3"), ("shard.owners.per.drive", "2")];
        self
    }

    /// The defaults of a host with eight cores: on one drive, four owners and four connection shards. Needs 0.4.0 or later.
    #[must_use]
    pub fn eight_cores(mut self) -> Setup {
        self.cores.clear();
        self.layout = &[(PRETEND_CORES_KEY, "8")];
        self
    }

    /// Another number of shards, all of which are owners. If the host has fewer cores, the broker pretends to have that many.
    #[must_use]
    pub fn cores(mut self, cores: &str) -> Setup {
        self.cores = cores.into();
        self.layout = &[];
        self
    }

    /// Gives the broker the defaults of a host with so many cores. With `cores("")` it also chooses its shards.
    #[must_use]
    pub fn pretend_cores(self, count: u16) -> Setup {
        self.args(&[PRETEND_CORES, &count.to_string()])
    }

    /// Whether `cores` is a count above the cores that the broker inherits, and none are pretended yet.
    fn lacks_cores(&self) -> io::Result<bool> {
        let pretends = self.setting(PRETEND_CORES_KEY).is_some()
            || self
                .args
                .iter()
                .any(|arg| arg.starts_with(PRETEND_CORES) || arg.contains("shard.pretend.cores="));
        let allowed = allowed_cores()?;
        Ok(!pretends && self.cores.parse().is_ok_and(|count: u32| count > allowed))
    }

    /// Runs the program below `wrapper`, which must end in exec.
    #[must_use]
    pub fn wrapper(mut self, wrapper: &[&str]) -> Setup {
        self.wrapper = wrapper.iter().map(ToString::to_string).collect();
        self
    }

    fn config_file(&self) -> String {
        let layout = self.layout.iter().copied();
        layout
            .filter(|(key, _)| self.cores.is_empty() && self.setting(key).is_none())
            .chain(self.config.iter().map(|(key, value)| (&**key, &**value)))
            .map(|(key, value)| format!("{key} = {value}\n"))
            .collect()
    }

    /// Starts the process without waiting for anything.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn spawn(&self) -> io::Result<Broker> {
        fs::create_dir_all(&self.scratch)?;
        let config = self.scratch.join("ringfence.toml");
        fs::write(&config, self.config_file())?;
        let log = self.scratch.join(format!("broker-{}.log", next_port()));
        let output = File::create(&log)?;
        // setpriv makes the kernel end the broker with the test that started it.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]);
        // What it remembers of its mounts goes with the test.
        command.env_remove("STATE_DIRECTORY");
        command.env("XDG_STATE_HOME", std::path::absolute(self.scratch.join("state"))?);
        // As a variable, which earlier releases ignore.
        if self.is_disposable || ["tmpfs", "ramfs"].contains(&&*file_system_name(&self.scratch)?) {
            command.env("RINGFENCE_LOG_DIRS_DISPOSABLE", "true");
        }
        command.args(&self.wrapper).arg(&self.program).arg("serve");
        command.arg("--data-dir").arg(&self.data);
        command.args(self.listener_args());
        if !self.cores.is_empty() {
            command.arg("--cores").arg(&self.cores);
        }
        if self.lacks_cores()? {
            command.args([PRETEND_CORES, &self.cores]);
        }
        command.arg("--config").arg(&config).args(&self.args);
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        Ok(Broker {
            child: command.spawn()?,
            setup: self.clone(),
            log,
        })
    }

    /// Starts the process and waits until it is ready.
    ///
    /// # Panics
    /// When it is not ready in time; with what it printed.
    #[must_use]
    pub fn start(&self) -> Broker {
        let mut broker = self.spawn().expect("the broker's process starts");
        broker.wait_ready();
        broker
    }

    /// Starts a process that is expected to refuse to serve; its exit status and output.
    ///
    /// # Panics
    /// When it does not exit in time.
    #[must_use]
    pub fn refused(&self) -> (ExitStatus, String) {
        let mut broker = self.spawn().expect("the broker's process starts");
        let status = broker.wait_exit();
        (status, broker.output())
    }
}

/// A running broker.
#[derive(Debug)]
pub struct Broker {
    child: Child,
    /// How it was started; starts it again after a kill.
    pub setup: Setup,
    log: PathBuf,
}

impl Broker {
    /// Process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What it has printed so far.
    #[must_use]
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Waits until `/readyz` answers 200.
    ///
    /// # Panics
    /// When the process exits or the time is up.
    pub fn wait_ready(&mut self) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if matches!(self.setup.page("/readyz"), Ok((200, _))) {
                return;
            }
            if let Ok(Some(status)) = self.child.try_wait() {
                panic!(
                    "the broker ended with {status} before it was ready:\n{}",
                    self.output()
                );
            }
            assert!(
                Instant::now() < deadline,
                "the broker was not ready in {PATIENCE:?}:\n{}",
                self.output()
            );
            thread::sleep(Duration::from_millis(2));
        }
    }

    /// Waits until `/readyz` says that a shard is fenced: clients hear of it a little sooner.
    ///
    /// # Panics
    /// When the time is up.
    pub fn wait_fenced(&self) {
        wait_until(
            "a readiness that tells of the fence",
            || matches!(self.setup.page("/readyz"), Ok((503, why)) if why.contains("fenced")),
        );
    }

    /// Waits until the process ends by itself.
    ///
    /// # Panics
    /// When the time is up.
    pub fn wait_exit(&mut self) -> ExitStatus {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.child.try_wait().expect("the process is our child") {
                return status;
            }
            assert!(
                Instant::now() < deadline,
                "the broker did not end in {PATIENCE:?}:\n{}",
                self.output()
            );
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// SIGKILL, and the end of the process.
    pub fn kill(&mut self) {
        // Fails only when the process has ended already, which is what is wanted.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends a signal by name. Only `STOP` waits for its effect.
    pub fn signal(&self, name: &str) {
        signal(self.pid(), name);
    }

    /// SIGTERM; the exit status of the clean stop.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.wait_exit()
    }

    /// Kills it and starts it again on the same data and addresses.
    pub fn kill_and_restart(&mut self) {
        self.kill();
        *self = self.setup.start();
    }

    /// Body of the admin page at `path`.
    ///
    /// # Panics
    /// When it is not answered with 200.
    #[must_use]
    pub fn admin(&self, path: &str) -> String {
        let page = || self.setup.page(path);
        // The broker hangs up on who is slow to ask, as anybody is now and then on a busy machine.
        let (status, body) = page().or_else(|_| page()).expect("the admin page answers");
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    /// Sum over all labels of a metric on `/metrics`; 0 when it is not there.
    #[must_use]
    pub fn metric(&self, name: &str) -> f64 {
        let page = self.admin("/metrics");
        let samples = page.lines().filter_map(|line| {
            let (key, value) = line.rsplit_once(' ')?;
            let key = key.split('{').next()?;
            (key == name).then(|| value.parse::<f64>().ok())?
        });
        samples.sum()
    }

    /// User and system time of the process so far.
    ///
    /// # Errors
    /// When the process is gone.
    pub fn cpu_time(&self) -> io::Result<Duration> {
        cpu_time(self.pid())
    }

    /// A line of `/proc/<pid>/status` in bytes, for example `VmRSS`.
    ///
    /// # Errors
    /// When the process or the line is gone.
    pub fn memory(&self, key: &str) -> io::Result<u64> {
        memory(self.pid(), key)
    }

    /// Runs a `ringfence` command against this broker with `input` on its standard input.
    #[must_use]
    pub fn cli(&self, args: &[&str], input: &[u8]) -> CliOutput {
        self.cli_as(&self.setup.identity, args, input)
    }

    /// Runs a command that must succeed, given as words between spaces; its standard output.
    ///
    /// # Panics
    /// When it fails.
    #[track_caller]
    pub fn run(&self, command: &str, input: &str) -> String {
        let output = self.cli(&command.split(' ').collect::<Vec<_>>(), input.as_bytes());
        assert_eq!(output.code, 0, "{command}: {}", output.stderr);
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Everything that a command prints on both streams, whatever its exit status.
    #[must_use]
    pub fn shown(&self, args: &[&str]) -> String {
        let output = self.cli(args, b"");
        String::from_utf8_lossy(&output.stdout).into_owned() + &output.stderr
    }

    /// [`Broker::cli`] as another client.
    #[must_use]
    pub fn cli_as(&self, identity: &Identity, args: &[&str], input: &[u8]) -> CliOutput {
        let address = self.setup.native.to_string();
        let mut all = args.to_vec();
        all.extend(["--bootstrap", &address]);
        all.extend(identity.args());
        cli(&self.setup.program, &all, input)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.kill();
    }
}

/// What a command printed and how it ended.
#[derive(Debug)]
pub struct CliOutput {
    /// Exit status; -1 when a signal ended it.
    pub code: i32,
    /// Standard output.
    pub stdout: Vec<u8>,
    /// Standard error.
    pub stderr: String,
}

/// Runs `program` to its end.
///
/// # Panics
/// When it cannot be started.
#[must_use]
pub fn cli(program: &Path, args: &[&str], input: &[u8]) -> CliOutput {
    let mut child = Command::new(program)
        // The user's own credentials are for other brokers.
        .env_remove("RINGFENCE_COMMAND_CONFIG")
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the command starts");
    let mut stdin = child.stdin.take().expect("standard input is piped");
    let input = input.to_vec();
    let writer = thread::spawn(move || stdin.write_all(&input));
    let output = child
        .wait_with_output()
        .expect("the command's output can be read");
    // A command that does not want its input closes the pipe; its status tells the story.
    let _ = writer.join();
    CliOutput {
        code: output.status.code().unwrap_or(-1),
        stdout: output.stdout,
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// The size of this thread's affinity mask. Unlike `available_parallelism`, it ignores a CPU quota.
fn allowed_cores() -> io::Result<u32> {
    let status = fs::read_to_string("/proc/thread-self/status")?;
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed:"))
        .ok_or(io::ErrorKind::NotFound)?;
    Ok(mask
        .chars()
        .filter_map(|digit| digit.to_digit(16))
        .map(u32::count_ones)
        .sum())
}

pub(crate) fn memory(pid: u32, key: &str) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
    let kib = line.and_then(|rest| rest.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.map(|kib| kib * 1024)
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Sends a signal. `STOP` wakes only one thread, and the others run on until that one gets a core, so this waits for all.
pub(crate) fn signal(process: u32, name: &str) {
    let line = format!("kill -{name} {process}");
    let status = Command::new("sh").args(["-c", &line]).status();
    assert!(status.is_ok_and(|status| status.success()), "{line}");
    if name == "STOP" {
        wait_until("every thread has stopped", || !has_active_thread(process));
    }
}

fn has_active_thread(process: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{process}/task"))
        .into_iter()
        .flatten();
    threads
        .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok())
        .any(|stat| {
            stat.rsplit_once(") ")
                .is_some_and(|(_, state)| state.starts_with(['R', 'S']))
        })
}

/// User and system time of a process so far.
///
/// # Errors
/// When the process is gone.
pub fn cpu_time(pid: u32) -> io::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // Fields after the command name, which may hold blanks: state is the first, utime and stime are 12th and 13th.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let ticks: u64 = fields
        .split_whitespace()
        .skip(11)
        .take(2)
        .filter_map(|field| field.parse::<u64>().ok())
        .sum();
    // Linux reports these in units of 1/100 s on every architecture this runs on (USER_HZ).
    Ok(Duration::from_millis(ticks * 10))
}

/// Looks again and again until `condition` holds.
///
/// # Panics
/// When it does not in time.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "{what} did not happen");
        thread::sleep(Duration::from_millis(5));
    }
}

/// One HTTP GET: status and body.
///
/// # Errors
/// When nobody answers or the answer is not HTTP.
pub fn http_get(address: SocketAddr, path: &str) -> io::Result<(u16, String)> {
    http::get(address, path, &Identity::default())
}

/// A temporary folder on the file system of the build, so that direct I/O works where the build's disk has it.
///
/// # Panics
/// When it cannot be made.
#[must_use]
pub fn scratch() -> TempDir {
    let base = target_dir().join("scratch");
    fs::create_dir_all(&base).expect("the build folder is writable");
    tempfile::Builder::new()
        .prefix("t-")
        .tempdir_in(base)
        .expect("the build folder is writable")
}

/// Says what this machine does not let a test check; `scripts/test` lists it at the end.
pub fn skip(test: &str, reason: &str) {
    eprintln!("skipped {test}: {reason}");
    let Some(path) = std::env::var_os("RINGFENCE_SKIPS") else {
        return;
    };
    let file = File::options().append(true).create(true).open(path);
    // The test harness names the thread after the test, which it will report as passed.
    let line = format!("{test}: {reason}\t{}\n", thread::current().name().unwrap_or(test));
    let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
    written.expect("the list of skipped tests is writable");
}

/// Whether the test runs as root (mounts, other users).
#[must_use]
pub fn is_root() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let uid = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    uid.and_then(|ids| ids.split_whitespace().nth(1)) == Some("0")
}

/// The folder of the build that this test belongs to: `target/<profile>`.
#[must_use]
pub fn target_dir() -> PathBuf {
    let program = std::env::current_exe().expect("a running program has a path");
    // Cargo puts a test into `build/PACKAGE/HASH/out`.
    let is_test = program.parent().is_some_and(|dir| dir.ends_with("out"));
    let dir = program.ancestors().nth(if is_test { 5 } else { 1 });
    dir.expect("it is inside the build").to_owned()
}

/// The `ringfence` program of this build, built first unless `RINGFENCE_BUILT` says that the caller did.
///
/// # Panics
/// When it does not build.
pub fn program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let dir = target_dir();
        if std::env::var_os("RINGFENCE_BUILT").is_some() {
            return dir.join("ringfence");
        }
        let mut build = cargo_build();
        build.args(["--workspace", "--bin", "ringfence"]);
        if dir.ends_with("release") {
            build.arg("--release")
        } else {
            // One small test selects the dependency features of the test build, so nothing is compiled twice.
            build.args(["--test", "descriptors"])
        };
        if ringfence_engine::canary::BUILT_IN {
            build.args(["--features", "ringfence-tests/canary"]);
        }
        let built = build.output().expect("cargo runs");
        assert!(
            built.status.success(),
            "ringfence does not build: {}",
            String::from_utf8_lossy(&built.stderr)
        );
        dir.join("ringfence")
    })
}

/// `cargo build` as a shell runs it. Cargo tells a test its package; build scripts of libraries that look at that (ring) would run again, and half of
/// everything be compiled again.
fn cargo_build() -> Command {
    let mut build = Command::new(env!("CARGO"));
    let told = std::env::vars_os().map(|(name, _)| name);
    let of_package = |name: &OsString| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    };
    told.filter(of_package)
        .for_each(|name| _ = build.env_remove(name));
    build.args(["build", "--quiet", "--locked", "--manifest-path"]);
    build.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.toml"));
    build
}

/// A loopback address of this process alone: the low 24 bits of its id below 127.0.0.0/8.
#[must_use]
pub fn own_address() -> IpAddr {
    let [_, a, b, c] = std::process::id().to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(127, a.wrapping_add(1), b, c))
}

/// An address that nothing else of this process uses.
#[must_use]
pub fn free_address() -> SocketAddr {
    SocketAddr::new(own_address(), next_port())
}

/// The first of four ports that nothing else of this process uses.
pub(crate) fn next_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(20_000);
    NEXT.fetch_add(4, Ordering::Relaxed)
}
