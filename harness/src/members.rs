//! A cluster of real brokers and a real etcd: on loopback, or each in a network namespace of its own, so that links can be cut.
//!
//! The namespaces hang on a bridge in the namespace of the test ([`in_namespace`]) and have no names: they and their links end
//! with the processes in them.

use std::fs;
use std::net::IpAddr;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use ringfence_core::metadata::MetadataStore;
use ringfence_core::metadata::records::{
    BROKERS, CHUNK, CONTROLLER_EPOCH, ControllerEpochRecord, PartitionChunk, PartitionRecord, TopicRecord,
    fetch, partitions_key, topic_key,
};
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::TIMESTAMP_LATEST;
use tempfile::TempDir;

use crate::etcd::{Blocking, Etcd, UNSYNCED};
use crate::native::{From, Native};
use crate::process::{Broker, Setup, is_root, own_address, program, scratch, skip, wait_until};

/// Tells the test that it runs in a namespace of its own.
const INNER: &str = "RINGFENCE_TEST_NAMESPACE";
/// The address of node N is 10.77.0.N; the test's, and etcd's:
const HUB: &str = "10.77.0.254";
/// Waits for its link, takes its address ($0), and becomes the broker.
const BEGIN: &str = "ip link set lo up; until ip link show eth0 >/dev/null 2>&1; do sleep 0.01; done; \
                     ip addr add $0/24 dev eth0 && ip link set eth0 up && exec \"$@\"";

/// A cluster of real brokers.
#[derive(Debug)]
pub struct Members {
    /// Node N at N - 1. They go first when all are dropped.
    pub brokers: Vec<Broker>,
    store: Blocking,
    /// Where the controller keeps its records.
    pub etcd: Etcd,
    linked: bool,
    _folders: Vec<TempDir>,
}

impl Members {
    /// Nodes 1 to `count` on loopback addresses; `None`, and a line that says so, when there is no etcd.
    /// Each is a [`Setup::small_server`] unless `change` says otherwise.
    ///
    /// # Panics
    /// When one does not become ready.
    #[must_use]
    pub fn start(test: &str, count: u32, change: impl Fn(Setup) -> Setup) -> Option<Members> {
        Some(Members::around(Etcd::start(test)?, count, change))
    }

    /// The same with an etcd that is there.
    ///
    /// # Panics
    /// When one does not become ready.
    #[must_use]
    pub fn around(etcd: Etcd, count: u32, change: impl Fn(Setup) -> Setup) -> Members {
        let folders = (0..count).map(|_| scratch()).collect();
        Members::on(etcd, false, program(), folders, |_, setup| {
            change(for_tests(setup))
        })
    }

    /// The same for a measurement: with a given `ringfence` program, each node with its data below one of `folders`, and an etcd that
    /// syncs. `change` is told the node. Where the program runs [`apart`], each node has a network namespace.
    /// Nodes have one shard unless `change` says otherwise, because the program may be an old release.
    ///
    /// # Panics
    /// When one does not become ready.
    #[must_use]
    pub fn of(
        test: &str,
        program: &Path,
        folders: Vec<TempDir>,
        change: impl Fn(u32, Setup) -> Setup,
    ) -> Option<Members> {
        let linked = is_apart();
        let ip = if linked { hub() } else { own_address() };
        let etcd = Etcd::at(ip, test, "http", &[])?;
        Some(Members::on(etcd, linked, program, folders, change))
    }

    /// The same with a network namespace for each; for tests that run [`in_namespace`].
    ///
    /// # Panics
    /// When one does not become ready.
    #[must_use]
    pub fn linked(test: &str, count: u32, change: impl Fn(Setup) -> Setup) -> Option<Members> {
        let folders = (0..count).map(|_| scratch()).collect();
        let etcd = Etcd::at(hub(), test, "http", &[UNSYNCED])?;
        Some(Members::on(etcd, true, program(), folders, |_, setup| {
            change(for_tests(setup))
        }))
    }

    fn on(
        etcd: Etcd,
        linked: bool,
        program: &Path,
        folders: Vec<TempDir>,
        change: impl Fn(u32, Setup) -> Setup,
    ) -> Members {
        let metadata = format!("\"etcd://{}\"", etcd.address);
        let setups = folders.iter().zip(1u32..).map(|(dir, node)| {
            let mut setup = Setup::of(program.to_path_buf(), dir.path())
                .small()
                .config("node.id", &node.to_string())
                // With the default, each ISR shrink would take ten seconds.
                .config("replica.lag.time.max.ms", "1000")
                .config("metadata.store", &metadata);
            if linked {
                let ip = format!("10.77.0.{node}");
                setup = setup.wrapper(&["unshare", "-n", "sh", "-c", BEGIN, &ip]);
                setup.native = format!("{ip}:9192").parse().expect("an address");
                setup.admin = format!("{ip}:9644").parse().expect("an address");
                setup.control = format!("{ip}:9193").parse().expect("an address");
            }
            change(node, setup)
        });
        let mut brokers: Vec<Broker> = setups.map(|setup| spawn(&setup, linked)).collect();
        brokers.iter_mut().for_each(Broker::wait_ready);
        let members = Members {
            brokers,
            store: Blocking::connect(&etcd.config()).expect("etcd serves"),
            etcd,
            linked,
            _folders: folders,
        };
        wait_until("all brokers in the cluster", || {
            let known = members.store.list(BROKERS).expect("etcd serves");
            known.len() == members.brokers.len()
        });
        members
    }

    /// Makes a topic whose partitions have a replica on each broker.
    ///
    /// # Panics
    /// When it is refused.
    #[must_use]
    pub fn create(&self, name: &str, partitions: u32, settings: &[(&str, &str)]) -> TopicId {
        self.create_copied(name, partitions, self.brokers.len() as u16, settings)
    }

    /// The same with a given number of replicas.
    ///
    /// # Panics
    /// When it is refused.
    #[must_use]
    pub fn create_copied(
        &self,
        name: &str,
        partitions: u32,
        replicas: u16,
        settings: &[(&str, &str)],
    ) -> TopicId {
        let (partitions, replicas) = (partitions.to_string(), replicas.to_string());
        let mut args = vec!["topics", "create", name, "--partitions", &partitions];
        args.extend(["--replication-factor", &replicas]);
        let settings: Vec<String> = settings
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        args.extend(settings.iter().flat_map(|pair| ["--config", pair]));
        let output = self.brokers[0].cli(&args, b"");
        assert_eq!(output.code, 0, "{}", output.stderr);
        self.topic(name).expect("the topic was made")
    }

    /// The topic of a name.
    ///
    /// # Panics
    /// When etcd does not serve.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<TopicId> {
        let found = fetch::<TopicRecord>(&self.store, &topic_key(name)).expect("etcd serves");
        TopicId::parse(&found?.0.id)
    }

    /// The node that is the controller.
    #[must_use]
    pub fn controller(&self) -> Option<u32> {
        let active = |broker: &Broker| {
            let page = broker.setup.page("/metrics");
            matches!(page, Ok((200, body)) if body.contains("ringfence_controller_active 1"))
        };
        let node = self.brokers.iter().position(active)?;
        Some(node as u32 + 1)
    }

    /// How many controllers there have been.
    ///
    /// # Panics
    /// When etcd does not serve.
    #[must_use]
    pub fn terms(&self) -> u32 {
        let found = fetch::<ControllerEpochRecord>(&self.store, CONTROLLER_EPOCH).expect("etcd serves");
        found.map_or(0, |found| found.0.epoch)
    }

    /// The present record of a partition.
    ///
    /// # Panics
    /// When etcd does not serve.
    #[must_use]
    pub fn record(&self, partition: PartitionId) -> Option<PartitionRecord> {
        let key = partitions_key(partition.topic, partition.index / CHUNK);
        let found = fetch::<PartitionChunk>(&self.store, &key).expect("etcd serves");
        let mut records = found?.0.partitions.into_iter();
        records.nth((partition.index % CHUNK) as usize)
    }

    /// The process of a node.
    pub fn node(&mut self, node: u32) -> &mut Broker {
        &mut self.brokers[node as usize - 1]
    }

    /// Starts a node again that was killed.
    pub fn restart(&mut self, node: u32) {
        self.restart_together(&[node]);
    }

    /// Starts several nodes before it waits for any of them.
    pub fn restart_together(&mut self, nodes: &[u32]) {
        let linked = self.linked;
        for node in nodes {
            let broker = self.node(*node);
            *broker = spawn(&broker.setup, linked);
        }
        nodes.iter().for_each(|node| self.node(*node).wait_ready());
    }

    /// Who leads a partition, as the controller says.
    #[must_use]
    pub fn leader(&self, partition: PartitionId) -> Option<u32> {
        self.record(partition)?.leader.map(|it| it.0)
    }

    /// Waits until somebody else leads, and serves; who.
    pub fn wait_other_leader(&self, partition: PartitionId, old: u32) -> u32 {
        let mut leader = None;
        wait_until("another leader", || {
            leader = self.leader(partition).filter(|leader| *leader != old);
            leader.is_some_and(|leader| self.serves(partition, leader))
        });
        leader.expect("it was found")
    }

    fn serves(&self, partition: PartitionId, node: u32) -> bool {
        let setup = &self.brokers[node as usize - 1].setup;
        let answer = Native::connect_as(setup.native, None, setup.identity())
            .and_then(|mut native| native.fetch(From::offset(partition, 0)));
        answer.is_ok_and(|answer| matches!(answer.error, None | Some(WireError::OffsetOutOfRange)))
    }

    /// Waits until every partition is led and served, and has all nodes in sync.
    pub fn wait_in_sync(&self, topic: TopicId, partitions: u32) {
        let partitions = (0..partitions).map(|index| PartitionId { topic, index });
        for partition in partitions {
            wait_until("all replicas in sync", || {
                let record = self.record(partition);
                let whole = record.filter(|record| record.isr.len() == self.brokers.len());
                whole
                    .and_then(|record| record.leader)
                    .is_some_and(|leader| self.serves(partition, leader.0))
            });
        }
    }

    /// Sends lines through a broker with the command line, which follows the leaders.
    ///
    /// # Panics
    /// When not all are acknowledged.
    pub fn produce(&self, through: u32, topic: &str, lines: Range<u32>) {
        let input: String = lines.map(|line| format!("line {line}\n")).collect();
        let broker = &self.brokers[through as usize - 1];
        let output = broker.cli(&["produce", topic], input.as_bytes());
        assert_eq!(output.code, 0, "{}", output.stderr);
    }

    /// Every byte of a partition as its leader serves it. If leadership moves meanwhile, it reads from the new leader.
    ///
    /// # Panics
    /// When no leader serves it in time.
    #[must_use]
    pub fn read(&self, partition: PartitionId) -> Vec<u8> {
        let mut bytes = None;
        wait_until("a whole read from one leader", || {
            let setup = &self.brokers[self.wait_other_leader(partition, 0) as usize - 1].setup;
            let mut native = Native::connect_as(setup.native, None, setup.identity())
                .expect("the leader takes connections");
            // Until its followers have fetched, a new leader serves only up to the high watermark that it had stored.
            if native.offset_at(partition, TIMESTAMP_LATEST).error.is_none() {
                bytes = native.read_from_leader(partition, 0);
            }
            bytes.is_some()
        });
        bytes.expect("it was read")
    }

    /// Loses every packet from one node to another, without a word to either. Node 254 is etcd.
    pub fn cut(&self, from: u32, to: u32) {
        let nobody = "lladdr 02:00:00:00:00:99 dev eth0 nud permanent";
        self.within(from, &format!("ip neigh replace 10.77.0.{to} {nobody}"));
    }

    /// Undoes [`Members::cut`].
    pub fn mend(&self, from: u32, to: u32) {
        self.within(from, &format!("ip neigh del 10.77.0.{to} dev eth0"));
    }

    /// Pulls a node's only plug: nothing leaves it, and nobody is told.
    pub fn unplug(&self, node: u32) {
        self.within(node, "ip link set eth0 down");
    }

    fn within(&self, node: u32, command: &str) {
        let pid = self.brokers[node as usize - 1].pid();
        run(&format!("nsenter -t {pid} -n {command}"));
    }
}

fn spawn(setup: &Setup, linked: bool) -> Broker {
    static LINKS: AtomicU32 = AtomicU32::new(0);
    let broker = setup.spawn().expect("the broker's process starts");
    if linked {
        let pid = broker.pid();
        let namespace = |of: &str| fs::read_link(Path::new("/proc").join(of).join("ns/net")).ok();
        let own = namespace("self");
        wait_until("a namespace", || {
            let theirs = namespace(&pid.to_string());
            theirs.is_some() && theirs != own
        });
        let link = format!("rf{}", LINKS.fetch_add(1, Ordering::Relaxed));
        run(&format!(
            "ip link add {link} type veth peer name eth0 netns {pid}"
        ));
        run(&format!("ip link set {link} master hub up"));
    }
    broker
}

fn run(line: &str) {
    let output = Command::new("sh").args(["-c", line]).output();
    let output = output.expect("there is a shell");
    assert!(
        output.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Whether this program runs in a namespace of its own.
#[must_use]
pub fn is_apart() -> bool {
    std::env::var_os(INNER).is_some()
}

fn hub() -> IpAddr {
    HUB.parse().expect("an address")
}

/// Runs `test` of this test program again in a network namespace with a bridge; true there. Outside it is over then.
///
/// # Panics
/// When it fails there.
#[must_use]
pub fn in_namespace(test: &str) -> bool {
    apart(test, &["--exact", test, "--nocapture"])
}

/// Runs this program again, with these arguments, in a network namespace with a bridge; true there. Outside it is over then.
///
/// # Panics
/// When it fails there.
#[must_use]
pub fn apart(what: &str, args: &[&str]) -> bool {
    if is_apart() {
        run(
            "ip link set lo up && ip link add hub address 02:00:00:00:00:fe type bridge && ip link set hub up",
        );
        run(&format!("ip addr add {HUB}/24 dev hub"));
        return true;
    }
    let able = || {
        let probe = "unshare -n ip link add rf0 type veth peer name rf1";
        let output = Command::new("sh").args(["-c", probe]).output();
        is_root() && output.is_ok_and(|output| output.status.success())
    };
    if !able() {
        skip(
            what,
            "needs root, iproute2, and a kernel with network namespaces and veth",
        );
        return false;
    }
    let program = std::env::current_exe().expect("a running program has a path");
    let status = Command::new("unshare")
        .arg("-n")
        .arg(program)
        .args(args)
        .env(INNER, "1")
        .status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "{what} failed in its namespace"
    );
    false
}

fn for_tests(setup: Setup) -> Setup {
    // On a busy machine, or where a test stalls a broker, an eviction would come between the test and what it is about.
    setup
        .small_server()
        .config("slow.broker.eviction.enable", "false")
}
