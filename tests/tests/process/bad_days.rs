//! Environments that a broker cannot or should not serve in: a clear message, a non-zero exit, unchanged data.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ringfence_engine::formats::meta::{COPY_AT, META_BYTES};
use ringfence_tests::process::{Setup, is_root, program, scratch, skip};
use tempfile::TempDir;

use super::{Fixture, partition, plain, setup, values};

/// A user without rights.
pub(super) const NOBODY: [&str; 5] = [
    "setpriv",
    "--reuid=65534",
    "--regid=65534",
    "--clear-groups",
    "--inh-caps=-all",
];

/// A start that is refused, with every word of `words` in what it prints.
#[track_caller]
pub(crate) fn assert_refused(setup: &Setup, words: &[&str]) {
    let (status, output) = setup.refused();
    assert!(!status.success(), "it served:\n{output}");
    assert!(
        status.code().is_some_and(|code| code != 101),
        "it did not say why: {status}\n{output}"
    );
    let lower = output.to_lowercase();
    for word in words {
        assert!(
            lower.contains(&word.to_lowercase()),
            "the message names '{word}':\n{output}"
        );
    }
}

/// A stopped broker with one record in it.
struct Stopped {
    f: Fixture,
    partition: ringfence_engine::types::PartitionId,
}

impl Stopped {
    fn new() -> Stopped {
        let mut f = Fixture::new();
        let mut native = f.connect();
        let partition = partition(native.create_topic("kept", 1, &[]).expect("a good topic"), 0);
        native
            .produce(partition, &plain(&[b"kept"]))
            .expect("a good batch");
        assert!(f.broker.stop().success());
        Stopped { f, partition }
    }

    fn data(&self) -> &Path {
        &self.f.broker.setup.data
    }

    /// The right broker still serves the record.
    fn serves_unchanged(mut self) {
        self.f.broker = self.f.broker.setup.start();
        assert_eq!(values(&mut self.f.connect(), self.partition), [b"kept"]);
    }
}

#[test]
fn data_directory_in_use() {
    let f = Fixture::new();
    let dir = scratch();
    let mut second = setup(&dir);
    second.data = f.broker.setup.data.clone();
    assert_refused(&second, &["in use"]);
    assert_eq!(f.connect().topic("x").name, "x", "the first broker still serves");
}

#[test]
fn data_directory_of_another_node() {
    let stopped = Stopped::new();
    let other = stopped.f.broker.setup.clone().config("node.id", "77");
    assert_refused(&other, &["node", "77"]);
    stopped.serves_unchanged();
}

/// Rewrites the version in both copies of `node.meta`, with matching checksums.
fn set_version(path: &Path, version: u32) {
    let mut meta = fs::read(path).expect("the data directory has an identity");
    for copy in [0, COPY_AT] {
        let sector = &mut meta[copy..copy + META_BYTES];
        sector[8..12].copy_from_slice(&version.to_le_bytes());
        let (content, stated) = sector.split_at_mut(META_BYTES - 4);
        stated.copy_from_slice(&crc32fast::hash(content).to_le_bytes());
    }
    fs::write(path, meta).expect("the data directory is writable");
}

#[test]
fn data_directory_of_another_version() {
    let stopped = Stopped::new();
    let meta = stopped.data().join("node.meta");
    let original = fs::read(&meta).expect("the data directory has an identity");
    set_version(&meta, 900);
    assert_refused(&stopped.f.broker.setup, &["version", "900"]);
    fs::write(&meta, original).expect("the data directory is writable");
    stopped.serves_unchanged();
}

#[test]
fn a_damaged_identity_is_never_taken_for_a_new_directory() {
    let stopped = Stopped::new();
    for name in ["node.meta", "journal-set"] {
        let path = stopped.data().join(name);
        let original = fs::read(&path).expect("the data directory has an identity");
        for damaged in [Vec::new(), vec![0; original.len()], original[..100].to_vec()] {
            fs::write(&path, damaged).expect("the data directory is writable");
            assert_refused(&stopped.f.broker.setup, &[name]);
        }
        fs::remove_file(&path).expect("the data directory is writable");
        assert_refused(&stopped.f.broker.setup, &[name]);
        fs::write(&path, original).expect("the data directory is writable");
    }
    stopped.serves_unchanged();
}

#[test]
fn one_damaged_copy_of_identity_or_metadata_costs_nothing() {
    let mut stopped = Stopped::new();
    for name in ["node.meta", "journal-set", "metadata.redb", "metadata.copy.redb"] {
        let path = stopped.data().join(name);
        let mut bytes = fs::read(&path).expect("a file of the node");
        bytes[100] ^= 1;
        fs::write(&path, bytes).expect("the data directory is writable");
        let (f, p) = (&mut stopped.f, stopped.partition);
        f.broker = f.broker.setup.start();
        assert_eq!(values(&mut f.connect(), p), [b"kept"], "{name}");
        assert!(f.broker.stop().success());
    }
    fs::remove_file(stopped.data().join("metadata.redb")).expect("the data directory is writable");
    stopped.serves_unchanged();
}

#[test]
fn a_foreign_file_that_would_be_overwritten_stops_a_first_start() {
    let dir = scratch();
    let setup = setup(&dir);
    fs::create_dir(&setup.data).expect("the scratch folder is writable");
    fs::write(setup.data.join("reserve"), b"x").expect("the scratch folder is writable");
    assert_refused(&setup, &["reserve", "empty"]);
}

/// Files that are not the broker's, and names that are nearly its own.
#[test]
fn foreign_files_are_left_alone() {
    let mut stopped = Stopped::new();
    let data = stopped.data().to_owned();
    let logs = data.join("logs");
    let partition = logs.join(stopped.partition.dir_name());
    let journal = data.join("journal/1/0");
    let strange = [
        partition.join("12.log"),
        partition.join("00000000000000000000.log.bak"),
        partition.join("notes.txt"),
        journal.join("notes.txt"),
        journal.join("000.tmp"),
        logs.join("notes.txt"),
        data.join("notes.txt"),
    ];
    for path in &strange {
        fs::write(path, b"not a segment").expect("the data directory is writable");
    }
    fs::create_dir(logs.join("lost+found")).expect("the data directory is writable");
    stopped.f.broker = stopped.f.broker.setup.start();
    assert_eq!(values(&mut stopped.f.connect(), stopped.partition), [b"kept"]);
    stopped.f.broker.kill_and_restart();
    assert_eq!(values(&mut stopped.f.connect(), stopped.partition), [b"kept"]);
    for path in &strange {
        assert_eq!(
            fs::read(path).ok().as_deref(),
            Some(&b"not a segment"[..]),
            "{path:?}"
        );
    }
}

#[test]
fn a_missing_journal_file_is_missed() {
    let stopped = Stopped::new();
    for name in ["000", "001", "002"] {
        let path = stopped.data().join("journal/1/0").join(name);
        let aside = path.with_extension("aside");
        fs::rename(&path, &aside).expect("the data directory is writable");
        assert_refused(&stopped.f.broker.setup, &["journal", "missing"]);
        let (status, _) = stopped.f.broker.setup.refused();
        assert_eq!(status.code(), Some(72), "damage has a status of its own");
        fs::rename(&aside, &path).expect("the data directory is writable");
    }
    stopped.serves_unchanged();
}

/// Without descriptors no client gets in, but whoever asks the admin port how the node is gets an answer.
#[test]
fn the_admin_port_responds_without_descriptors() {
    let f = Fixture::new();
    let free = || {
        let names = fs::read_dir(format!("/proc/{}/fd", f.broker.pid())).expect("the broker runs");
        let numbers: BTreeSet<u64> = names
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
            .collect();
        (0..)
            .find(|number| !numbers.contains(number))
            .expect("there is always one more")
    };
    let limit = free() + 3;
    let limited = std::process::Command::new("prlimit")
        .arg(format!("--pid={}", f.broker.pid()))
        .arg(format!("--nofile={limit}:"))
        .status();
    assert!(limited.expect("util-linux is there").success());
    let connect = || std::net::TcpStream::connect(f.broker.setup.native).expect("the kernel takes it");
    let mut idle: Vec<_> = (0..50).map(|_| connect()).collect();
    // The ring accepts by the limit that it started with, so no connection is left waiting for a descriptor that a file frees.
    ringfence_tests::process::wait_until("all descriptors are in use", || {
        idle.push(connect());
        free() >= limit
    });
    for _ in 0..5 {
        assert_eq!(f.broker.admin("/livez"), "ok\n");
    }
    drop(idle);
}

#[test]
fn a_file_where_the_data_directory_should_be() {
    let dir = scratch();
    let setup = setup(&dir);
    fs::write(&setup.data, b"not a directory").expect("the scratch folder is writable");
    assert_refused(&setup, &["data"]);
    assert_eq!(
        fs::read(&setup.data).expect("it is still there"),
        b"not a directory"
    );
}

#[test]
fn a_wrong_setting() {
    let dir = scratch();
    assert_refused(&setup(&dir).config("log.no.such.key", "1"), &["log.no.such.key"]);
    assert_refused(
        &setup(&dir).config("log.segment.bytes", "\"many\""),
        &["log.segment.bytes", "many"],
    );
}

#[test]
fn an_address_in_use() {
    let f = Fixture::new();
    let dir = scratch();
    let mut second = setup(&dir);
    second.native = f.broker.setup.native;
    assert_refused(&second, &[&f.broker.setup.native.to_string()]);
}

/// A broker that another user may run: program, data and output where that user can reach them.
pub(super) fn for_nobody(dir: &TempDir, wrapper: &[&str]) -> Setup {
    let open = |path: &Path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the folder is ours");
    };
    open(dir.path(), 0o777);
    let copy = dir.path().join("ringfence");
    fs::copy(program(), &copy).expect("the program can be copied");
    open(&copy, 0o755);
    let mut setup = setup(dir).wrapper(wrapper);
    setup.program = copy;
    setup
}

#[test]
fn missing_permission() {
    let dir = TempDir::new().expect("a folder for temporary files");
    let mut setup = for_nobody(&dir, if is_root() { &NOBODY } else { &["env"] });
    setup.data = dir.path().join("locked/data");
    let locked = dir.path().join("locked");
    fs::create_dir(&locked).expect("the folder is ours");
    fs::set_permissions(&locked, fs::Permissions::from_mode(0o500)).expect("the folder is ours");
    assert_refused(&setup, &["permission", "locked"]);
    fs::set_permissions(&locked, fs::Permissions::from_mode(0o700)).expect("the folder is ours");
}

#[test]
fn low_memlock() {
    let dir = TempDir::new().expect("a folder for temporary files");
    let mut wrapper: Vec<&str> = if is_root() { NOBODY.to_vec() } else { Vec::new() };
    wrapper.extend(["prlimit", "--memlock=4096:4096"]);
    let setup = for_nobody(&dir, &wrapper);
    // Some kernels charge rings to the memlock limit and others do not: the probe shows which kind this is.
    let probe = dir.path().join("ring-probe");
    fs::copy(env!("CARGO_BIN_EXE_ring-probe"), &probe).expect("the probe can be copied");
    let mut command = std::process::Command::new(wrapper[0]);
    let probed = command.args(&wrapper[1..]).arg(probe).arg(dir.path()).output();
    let probed = probed.expect("the probe runs");
    if !probed.status.success() {
        let error = String::from_utf8_lossy(&probed.stderr);
        assert!(error.contains("MEMLOCK"), "{error}");
        return assert_refused(&setup, &["memlock"]);
    }
    let f = Fixture {
        broker: setup.start(),
        dir,
    };
    let mut native = f.connect();
    let p = partition(native.create_topic("t", 1, &[]).expect("a good topic"), 0);
    native.produce(p, &plain(&[b"served"])).expect("a good batch");
    assert_eq!(values(&mut native, p), [b"served"]);
}

#[test]
fn io_uring_disabled() {
    let dir = scratch();
    let wrapper = [env!("CARGO_BIN_EXE_without-io-uring")];
    assert_refused(
        &setup(&dir).wrapper(&wrapper),
        &["io_uring", "seccomp", "--io-driver portable"],
    );
}

#[test]
fn a_file_system_without_fallocate() {
    let dir = scratch();
    let wrapper = [env!("CARGO_BIN_EXE_without-io-uring"), "--no-fallocate"];
    assert_refused(
        &setup(&dir).wrapper(&wrapper).args(&["--io-driver", "portable"]),
        &["fallocate", "XFS"],
    );
}

#[test]
fn a_call_that_seccomp_refuses_is_named() {
    let dir = scratch();
    let wrapper = [env!("CARGO_BIN_EXE_without-io-uring"), "--no-clone3"];
    assert_refused(
        &setup(&dir).wrapper(&wrapper).args(&["--io-driver", "portable"]),
        &["most likely by a seccomp profile: clone3"],
    );
}

#[test]
fn no_directory_may_be_in_memory() {
    let (dir, memory) = (
        scratch(),
        TempDir::new_in("/dev/shm").expect("a folder in memory"),
    );
    let guarded = setup(&dir).args(&["--set", "log.dirs.disposable=false"]);
    let inside = memory.path().join("inside");
    let drives = |second: &std::path::Path| {
        let mut setup = guarded.clone().small_server();
        setup.data = format!("{},{}", setup.data.display(), second.display()).into();
        setup
    };
    let mut alone = guarded.clone();
    alone.data.clone_from(&inside);
    for setup in [
        alone,
        drives(&inside),
        drives(&dir.path().join("second")).text("metadata.log.dir", inside.display()),
        guarded.clone().text("log.journal.dir", inside.display()),
        guarded
            .clone()
            .text("remote.storage.url", format!("file://{}", inside.display())),
    ] {
        assert_refused(&setup, &["in memory (tmpfs)", "log.dirs.disposable=true"]);
        assert!(!inside.exists());
    }
    let path = memory.path().to_str().expect("a plain name");
    assert_eq!(
        ringfence_harness::process::cli(&guarded.program, &["doctor", "--data-dir", path], b"").code,
        1
    );
    fs::create_dir_all(&guarded.data).expect("the scratch folder is writable");
    std::os::unix::fs::symlink(memory.path(), guarded.data.join("logs")).expect("a link");
    assert_refused(&guarded, &["in memory (tmpfs)"]);
}

/// Without direct I/O the broker works, and says what that costs.
#[test]
fn tmpfs_works_with_a_warning() {
    const MOUNT: &str = r#"mount -t tmpfs -o size=512m ringfence "$0" && exec "$@""#;
    let dir = scratch();
    let mount = dir.path().join("mount");
    fs::create_dir(&mount).expect("the scratch folder is writable");
    let path = mount.to_str().expect("scratch folders have plain names");
    let wrapper = ["unshare", "--mount", "sh", "-c", MOUNT, path];
    let probe = std::process::Command::new(wrapper[0])
        .args(&wrapper[1..])
        .arg("true")
        .status();
    if !probe.is_ok_and(|status| status.success()) {
        skip("tmpfs_works_with_a_warning", "mounting a tmpfs needs root");
        return;
    }
    let mut setup = setup(&dir)
        .wrapper(&wrapper)
        .config("log.dirs.disposable", "true");
    setup.data = mount.join("data");
    let broker = setup.start();
    let f = Fixture { broker, dir };
    let mut native = f.connect();
    let p = partition(native.create_topic("light", 1, &[]).expect("a good topic"), 0);
    let big = vec![b't'; 300_000];
    for _ in 0..40 {
        native.produce(p, &plain(&[&big])).expect("a good batch");
    }
    assert_eq!(values(&mut native, p).len(), 40);
    let output = f.broker.output();
    assert!(
        output.contains("WARN") && output.contains("tmpfs"),
        "a warning names tmpfs:\n{output}"
    );
}

/// Each thread of a broker, and its nice value.
fn priorities(pid: u32) -> Vec<(String, i32)> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("the broker runs");
    let stats = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("stat")).ok());
    let read = |stat: String| {
        // Fields after the name, which may hold blanks; nice is the 17th of them.
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
        Some((name.to_owned(), rest.split_whitespace().nth(16)?.parse().ok()?))
    };
    stats.filter_map(read).collect()
}

/// While shards keep it from the cores, a cluster takes the node for gone.
#[test]
fn the_control_thread_comes_before_the_shards() {
    if !is_root() {
        return skip("the priority of the control thread", "raising it needs root");
    }
    let f = Fixture::new();
    let found = priorities(f.broker.pid());
    let of = |name: &str| {
        found
            .iter()
            .find(|(thread, _)| thread == name)
            .map(|(_, nice)| *nice)
    };
    assert_eq!((of("control"), of("shard-0")), (Some(-10), Some(0)), "{found:?}");
}

/// The core that each shard of a broker may run on.
fn cores_of_shards(pid: u32) -> Vec<(String, String)> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("the broker runs");
    let statuses = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("status")).ok());
    let field = |status: &str, key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key))?;
        Some(line.trim().to_owned())
    };
    let mut shards: Vec<_> = statuses
        .filter_map(|status| Some((field(&status, "Name:")?, field(&status, "Cpus_allowed_list:")?)))
        .filter(|(name, _)| name.starts_with("shard-"))
        .collect();
    shards.sort();
    shards
}

#[test]
fn a_count_of_cores_leaves_the_choice_to_the_kernel() {
    let dir = scratch();
    let broker = setup(&dir).cores("1").start();
    let status = fs::read_to_string("/proc/thread-self/status").expect("the kernel tells");
    let allowed = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let allowed = allowed.expect("every thread has a list").trim().to_owned();
    assert_eq!(cores_of_shards(broker.pid()), [("shard-0".to_owned(), allowed)]);
}

#[test]
fn each_shard_stays_on_its_core() {
    let dir = scratch();
    let cores: Vec<usize> = affinity::get_thread_affinity().expect("the kernel tells");
    // The last one first: no shard has the core of its own number by chance.
    let wanted: Vec<String> = cores.iter().rev().take(2).map(ToString::to_string).collect();
    let broker = setup(&dir).cores(&format!("{},", wanted.join(","))).start();
    let found = cores_of_shards(broker.pid());
    let expected = wanted
        .iter()
        .zip(0..)
        .map(|(core, shard)| (format!("shard-{shard}"), core.clone()));
    assert_eq!(found, expected.collect::<Vec<_>>());
    drop(broker);
    assert_refused(&setup(&dir).cores("1023,"), &["cores", "core 1023"]);
}
