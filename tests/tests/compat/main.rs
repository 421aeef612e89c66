//! What the releases stored opens whole, and a cluster upgrades one broker at a time.

mod downgrade;
mod registry;
mod repair;
mod stored;
mod tiering;

use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use kafka_protocol::messages::FindCoordinatorRequest;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_harness::certificates::Authority;
use ringfence_harness::cleaned::{self, CleanedTopic};
use ringfence_harness::keyed::{self, Keyed};
use ringfence_harness::security::Identity;
use ringfence_protocol::native::TIMESTAMP_EARLIEST;
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::kafka::{Client, text};
use ringfence_tests::members::Members;
use ringfence_tests::native::Native;
use ringfence_tests::process::{Broker, Setup, cli, program, scratch, wait_until};

const PARTITIONS: u32 = 3;
const TIME: i64 = 1_700_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Release {
    First,
    Second,
    Third,
    Fourth,
    Fifth,
    Sixth,
    Seventh,
    Eighth,
}

impl Release {
    const ALL: [Release; 8] = [
        Release::First,
        Release::Second,
        Release::Third,
        Release::Fourth,
        Release::Fifth,
        Release::Sixth,
        Release::Seventh,
        Release::Eighth,
    ];

    fn commit(self) -> &'static str {
        match self {
            Release::First => "94d7d89",
            Release::Second => "e5757be",
            Release::Third => "2f88c1d",
            Release::Fourth => "3e29998",
            Release::Fifth => "80b86ff",
            Release::Sixth => "445eb68",
            Release::Seventh => "07365a2",
            Release::Eighth => "2808eae",
        }
    }

    fn program(self) -> PathBuf {
        let home = std::env::var_os("RINGFENCE_RELEASES").expect("run this test with scripts/compat");
        Path::new(&home).join(self.commit()).join("ringfence")
    }

    /// Releases before the fifth have neither connection shards nor pretended cores, and get `--cores`.
    fn server_or_cores(self, setup: Setup, cores: &str) -> Setup {
        if self >= Release::Fifth { setup.small_server() } else { setup.cores(cores) }
    }

    fn with_all_features(self, setup: Setup, ca: &Authority) -> Setup {
        match self {
            Release::First => setup,
            // It refuses the key in its file, and ignores the variable.
            Release::Second => keyed::eager(setup)
                .secure(ca)
                .without("security.cluster.name")
                .wrapper(&["env", "RINGFENCE_SECURITY_CLUSTER_NAME=tests"]),
            _ => keyed::eager(setup).secure(ca),
        }
    }

    fn additions(self, brokers: &[Broker], ca: &Authority) -> Option<Additions> {
        (self >= Release::Second).then(|| Additions::create(brokers, ca))
    }
}

/// One test for each row and release. `scripts/compat --newest` selects them by their last name.
macro_rules! for_releases {
    ($releases:tt $($name:ident: $test:expr;)*) => {$(
        mod $name {
            use super::*;

            for_releases!($releases => $test);
        }
    )*};
    ([$($ordinal:ident: $release:ident),*] => $test:expr) => {$(
        #[test]
        fn $ordinal() {
            $test(Release::$release);
        }
    )*};
}

for_releases! {
    [first: First, second: Second, third: Third, fourth: Fourth, fifth: Fifth, sixth: Sixth, seventh: Seventh, eighth: Eighth]
    a_stopped_node_opens_whole: |release| upgrade_single_node(release, |old| assert!(old.stop().success()), Setup::small_server);
    a_killed_node_opens_whole: |release| upgrade_single_node(release, Broker::kill, Setup::small_server);
    a_killed_node_opens_whole_on_fewer_shards: |release| upgrade_single_node(release, Broker::kill, |setup| setup.cores("1"));
    a_killed_cluster_and_its_etcd_records_open_whole: upgrade_killed_cluster;
}

// Only the previous release shares a cluster with this one.
for_releases! {
    [eighth: Eighth]
    a_cluster_upgrades_one_broker_at_a_time_under_load: upgrade_under_load;
    an_upgrade_keeps_settings_users_and_acls_throughout: registry::upgrade_cluster;
    a_tiered_cluster_upgrades_one_broker_at_a_time: tiering::upgrade_tiered_cluster;
    a_release_copies_a_rewritten_segment: repair::copy_rewritten_segment;
    the_current_consumer_reads_from_a_released_broker: consume_from;
    a_release_refuses_a_journal_with_runs_until_it_is_replaced: downgrade::refuse_runs;
}

for_releases! {
    [first: First, seventh: Seventh]
    the_controller_refuses_an_older_broker: refuse_older_broker;
    a_broker_refuses_an_older_controller: refuse_older_controller;
}

for_releases! {
    [first: First, second: Second, third: Third, fourth: Fourth, fifth: Fifth]
    a_release_refuses_a_directory_that_it_could_misread: downgrade::refuse_directory;
}

for_releases! {
    [sixth: Sixth, seventh: Seventh, eighth: Eighth]
    a_release_replays_the_current_journal: downgrade::replay_journal;
    a_release_opens_a_stopped_replica: downgrade::open_stopped_replica;
    a_release_ignores_stored_revocations: downgrade::ignore_revocations;
    a_release_opens_a_segment_with_a_hole: downgrade::open_freed_prefix;
}

// These releases lack what the tests are about.
for_releases! {
    [first: First, second: Second]
    a_lost_etcd_is_rebuilt_from_logs_alone: recover_without_a_copy;
}

fn partitions(topic: TopicId) -> impl Iterator<Item = PartitionId> {
    (0..PARTITIONS).map(move |index| PartitionId { topic, index })
}

fn restart(members: &mut Members, node: u32, is_upgrade: bool) {
    assert!(members.node(node).stop().success());
    wait_until("a controller among the others", || members.controller().is_some());
    if is_upgrade {
        members.node(node).setup.program = program().to_owned();
    }
    members.restart(node);
}

fn kafka(broker: &Broker) -> Client {
    Client::connect_as(broker.setup.kafka, broker.setup.identity()).expect("the broker listens")
}

fn native(broker: &Broker) -> Native {
    Native::connect_as(broker.setup.native, None, broker.setup.identity()).expect("the broker listens")
}

/// The output of a command, by the broker's own program, that must succeed.
#[track_caller]
fn run(broker: &Broker, identity: &Identity, command: &str, input: &str) -> String {
    let output = broker.cli_as(
        identity,
        &command.split(' ').collect::<Vec<_>>(),
        input.as_bytes(),
    );
    assert_eq!(output.code, 0, "{command}: {}", output.stderr);
    String::from_utf8(output.stdout).expect("text")
}

/// What the second release added: a user, ACLs, a group's offsets and a compacted topic.
struct Additions {
    alice: Identity,
    listings: [String; 2],
    /// The group's committed offset.
    consumed: u32,
}

impl Additions {
    const COMPACTED: &str = "consume compacted --from beginning";

    fn create(brokers: &[Broker], ca: &Authority) -> Additions {
        let broker = &brokers[0];
        let admin = |command: &str, input: &str| run(broker, broker.setup.identity(), command, input);
        let eager = keyed::EAGER.map(|(key, value)| format!("--config={key}={value}"));
        admin(&format!("topics create compacted {}", eager.join(" ")), "");
        admin("produce compacted --key-separator :", "a:old\nb:kept\na:new\n");
        admin("topics create queue", "");
        admin("produce queue", "0\n1\n2\n3\n4\n");
        broker.add_user("alice");
        for acl in [
            "--allow User:alice --operation read --topic *",
            "--allow User:alice --operation read --group bill --prefixed",
            "--deny User:alice --operation read --topic kept",
        ] {
            admin(&format!("acls add {acl}"), "");
        }
        wait_until("a cleaned log", || admin(Self::COMPACTED, "") == "kept\nnew\n");
        let mut additions = Additions {
            alice: Identity::user(ca, "alice"),
            listings: Self::listings(broker),
            consumed: 0,
        };
        // The other brokers poll for users and ACLs, but load them before they list them.
        for other in &brokers[1..] {
            assert_eq!(Self::listings(other), additions.listings);
        }
        additions.assert_kept(broker);
        additions
    }

    fn listings(broker: &Broker) -> [String; 2] {
        ["users list --json", "acls list --json"]
            .map(|command| run(broker, broker.setup.identity(), command, ""))
    }

    /// The second release trimmed its offsets topic instead.
    fn assert_offsets_are_compacted(broker: &Broker) {
        wait_until("the migration of the offsets topic", || {
            let described = run(
                broker,
                broker.setup.identity(),
                "topics describe __consumer_offsets",
                "",
            );
            described
                .lines()
                .any(|line| line.split_whitespace().take(2).eq(["cleanup.policy", "compact"]))
        });
    }

    fn assert_kept(&mut self, broker: &Broker) {
        assert_eq!(Self::listings(broker), self.listings);
        assert_eq!(run(broker, &self.alice, Self::COMPACTED, ""), "kept\nnew\n");
        let next = run(broker, &self.alice, "consume queue --group billing --max 1", "");
        assert_eq!(next, format!("{}\n", self.consumed));
        self.consumed += 1;
        let denied = broker.cli_as(&self.alice, &["consume", "kept"], b"");
        assert!(denied.stderr.contains("TOPIC_AUTHORIZATION_FAILED"), "{denied:?}");
    }
}

fn has_coordinator(broker: &Broker) -> bool {
    let request = FindCoordinatorRequest::default().with_key(text("g"));
    kafka(broker).call(3, &request).expect("a response").error_code == 0
}

/// Id, settings, log starts and every byte of topic `kept`.
fn contents(broker: &Broker) -> impl PartialEq + use<> {
    let mut native = native(broker);
    let topic = native.topic("kept");
    let logs = partitions(topic.id).map(|at| {
        let start = native
            .offset_at(at, TIMESTAMP_EARLIEST)
            .offset
            .expect("a log start");
        (
            start,
            native.offset_at(at, TIME + 150).offset,
            native.read_all(at, start.0),
        )
    });
    (topic.id, logs.collect::<Vec<_>>(), topic.settings)
}

/// Enough to wrap the journal and roll segments. Returns the producer's id and its last batch.
fn fill(broker: &Broker, release: Release) -> (i64, Vec<u8>) {
    let mut client = kafka(broker);
    let settings = [("segment.bytes", "1048576"), ("flush.messages", "1")];
    for topic in ["kept", "deleted"] {
        assert_eq!(
            client
                .create_topic(topic, PARTITIONS as i32, 1, &settings)
                .error_code,
            0
        );
    }
    let id = client.init_producer_id().producer_id.0;
    let mut last = Vec::new();
    for round in 0..200 {
        let producer = Producer {
            id,
            epoch: 0,
            sequence: 2 * round,
        };
        last = batch::build(
            &[&[round as u8; 30_000], b"small"],
            TIME + i64::from(round),
            producer,
        );
        for partition in 0..PARTITIONS as i32 {
            assert_eq!(client.produce("kept", partition, &last).error_code, 0);
        }
    }
    if release == Release::First {
        // It did not look inside compressed batches.
        let invalid = batch::compressed(1, 3, b"no gzip");
        assert_eq!(client.produce("kept", 2, &invalid).error_code, 0);
    }
    assert_eq!(client.delete_records("kept", 1, 101).error_code, 0);
    native(broker).delete_topic("deleted").expect("it exists");
    (id, last)
}

fn upgrade_single_node(release: Release, stop: impl Fn(&mut Broker), layout: fn(Setup) -> Setup) {
    let (dir, ca) = (scratch(), Authority::new("compat"));
    let setup = release.server_or_cores(Setup::of(release.program(), dir.path()).small(), "2");
    let mut old = release.with_all_features(setup, &ca).start();
    let (producer, last) = fill(&old, release);
    let additions = release.additions(std::slice::from_ref(&old), &ca);
    let before = contents(&old);
    stop(&mut old);

    let mut setup = layout(old.setup.clone());
    setup.program = program().to_owned();
    let mut new = setup.start();
    assert!(contents(&new) == before);
    if let Some(mut additions) = additions {
        additions.assert_kept(&new);
        Additions::assert_offsets_are_compacted(&new);
    }
    let mut client = kafka(&new);
    let retry = client.produce("kept", 0, &last);
    assert_eq!((retry.error_code, retry.base_offset), (0, 398));
    assert_ne!(client.init_producer_id().producer_id.0, producer);
    assert_eq!(client.fetch("deleted", 0, 0).error_code, 3);
    let next = batch::build(&[b"new"], TIME, Producer::NONE);
    assert_eq!(client.produce("kept", 0, &next).base_offset, 400);
    wait_until("a group coordinator", || has_coordinator(&new));
    assert!(new.stop().success());
    output(program(), &["dump", "--verify", &setup.data.to_string_lossy()]);
}

#[test]
fn the_first_releases_consumer_reads_a_cleaned_log() {
    let dir = scratch();
    let broker = keyed::eager(Setup::new(dir.path()).small().small_server()).start();
    let (topic, bootstrap) = (CleanedTopic::create(&broker), broker.setup.native.to_string());
    for start in &topic.starts {
        let command = format!(
            "consume {} --json --from {start} --bootstrap {bootstrap}",
            cleaned::TOPIC
        );
        let mut found = vec![Vec::new(); cleaned::PARTITIONS as usize];
        for line in output(&Release::First.program(), &command.split(' ').collect::<Vec<_>>()).lines() {
            let record: serde_json::Value = serde_json::from_str(line).expect("JSON");
            found[record["partition"].as_u64().expect("a partition") as usize].push(Keyed {
                offset: record["offset"].as_u64().expect("an offset"),
                key: record["key"].as_str().expect("a key").to_owned(),
                value: record["value"].as_str().map(str::to_owned),
            });
        }
        assert_eq!(found, vec![topic.from(*start); cleaned::PARTITIONS as usize]);
    }
}

fn consume_from(release: Release) {
    let dir = scratch();
    let old = Setup::of(release.program(), dir.path()).small().start();
    assert_eq!(old.cli(&["topics", "create", "t"], b"").code, 0);
    assert_eq!(old.cli(&["produce", "t"], b"one\n").code, 0);
    let bootstrap = old.setup.native.to_string();
    assert_eq!(
        output(program(), &["consume", "t", "--bootstrap", &bootstrap]),
        "one\n"
    );
}

/// Three released brokers with 1,000 records in topic `kept`.
fn released_cluster(release: Release, ca: &Authority) -> (Members, TopicId) {
    released_cluster_with(release, ca, |setup| release.server_or_cores(setup, "1"))
}

fn released_cluster_with(
    release: Release,
    ca: &Authority,
    layout: impl Fn(Setup) -> Setup,
) -> (Members, TopicId) {
    let folders = (0..3).map(|_| scratch()).collect();
    let change = |_, setup| release.with_all_features(layout(setup), ca);
    let members = Members::of("compat", &release.program(), folders, change).expect("etcd is installed");
    let topic = members.create("kept", PARTITIONS, &[("min.insync.replicas", "2")]);
    members.wait_in_sync(topic, PARTITIONS);
    members.produce(1, "kept", 0..1_000);
    (members, topic)
}

fn assert_holds_lines(release: Release, members: &Members, topic: TopicId, count: u32) {
    members.wait_in_sync(topic, PARTITIONS);
    // The released command line is a client of the released native protocol.
    let setup = &members.brokers[0].setup;
    let bootstrap = setup.native.to_string();
    let args = [
        vec!["consume", "kept", "--bootstrap", &bootstrap],
        setup.identity().args(),
    ];
    let consumed = output(&release.program(), &args.concat());
    let mut lines: Vec<u32> = consumed
        .lines()
        .filter_map(|line| line.strip_prefix("line ")?.parse().ok())
        .collect();
    lines.sort_unstable();
    assert_eq!(lines, (0..count).collect::<Vec<_>>());
}

fn upgrade_killed_cluster(release: Release) {
    let ca = Authority::new("compat");
    let (mut members, topic) = released_cluster(release, &ca);
    let additions = release.additions(&members.brokers, &ca);
    members.brokers.iter_mut().for_each(Broker::kill);
    for broker in &mut members.brokers {
        broker.setup.program = program().to_owned();
        *broker = broker.setup.spawn().expect("the broker starts");
    }
    members.brokers.iter_mut().for_each(Broker::wait_ready);
    members.produce(2, "kept", 1_000..2_000);
    assert_holds_lines(release, &members, topic, 2_000);
    if let Some(mut additions) = additions {
        additions.assert_kept(&members.brokers[1]);
        Additions::assert_offsets_are_compacted(&members.brokers[1]);
    }
}

/// The first two releases kept no copy of the metadata.
fn recover_without_a_copy(release: Release) {
    let folders = (0..3).map(|_| scratch()).collect();
    let mut members =
        Members::of("compat", &release.program(), folders, |_, setup| setup).expect("etcd is installed");
    let topic = members.create("kept", 1, &[("retention.ms", "123456789")]);
    let at = PartitionId { topic, index: 0 };
    members.wait_in_sync(topic, 1);
    members.produce(1, "kept", 0..100);
    let log = members.read(at);
    members.brokers.iter_mut().for_each(Broker::kill);
    members.etcd.wipe();
    for broker in &mut members.brokers {
        broker.setup.program = program().to_owned();
        broker.setup.args.push("--recover-metadata".into());
    }
    members.restart_together(&[1, 2, 3]);
    wait_until("the topic on all brokers", || {
        members
            .record(at)
            .is_some_and(|record| record.replicas.len() == 3)
    });
    assert_eq!((members.topic("kept"), members.leader(at)), (Some(topic), None));
    let logged: String = members.brokers.iter().map(Broker::output).collect();
    assert!(logged.contains("could not be recovered"), "{logged}");

    members.brokers[0].run("elect --type unclean --topic kept --confirm", "");
    members.wait_in_sync(topic, 1);
    members.produce(1, "kept", 100..101);
    assert!(members.read(at).starts_with(&log));
    let settings = native(&members.brokers[0]).topic("kept").settings;
    assert!(
        settings
            .iter()
            .any(|setting| setting.key == "retention.ms" && setting.value == "-1"),
        "{settings:?}"
    );
}

/// `ringfence-bench torture` against a cluster.
struct Load(Child);

impl Load {
    fn start(members: &Members, dir: &Path) -> Load {
        let brokers: Vec<_> = members
            .brokers
            .iter()
            .map(|broker| broker.setup.native.to_string())
            .collect();
        let child = Command::new(program().with_file_name("ringfence-bench"))
            .args(["torture", "--topic", "load", "--bootstrap", &brokers.join(",")])
            .args(["--replication", "3", "--topic-config", "min.insync.replicas=2"])
            .args([
                "--partitions",
                &PARTITIONS.to_string(),
                "--rate",
                "200",
                "--minutes",
                "60",
            ])
            .args(members.brokers[0].setup.identity().args())
            .current_dir(dir)
            .spawn();
        let load = Load(child.expect("scripts/compat builds it"));
        wait_until("the topic of the load", || members.topic("load").is_some());
        load
    }

    fn assert_lossless(mut self) {
        let signal = Command::new("kill")
            .args(["-INT", &self.0.id().to_string()])
            .status();
        assert!(signal.is_ok_and(|status| status.success()));
        assert!(self.0.wait().is_ok_and(|status| status.success()));
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn upgrade_under_load(release: Release) {
    let ca = Authority::new("compat");
    // On a busy machine, an old broker that lacks CPU would be evicted for longer than the test waits.
    let (mut members, topic) = released_cluster_with(release, &ca, |setup| {
        setup.eight_cores().config("slow.broker.eviction.enable", "false")
    });
    let mut additions = Additions::create(&members.brokers, &ca);
    let dir = scratch();
    let load = Load::start(&members, dir.path());
    for node in 1..=3 {
        members.wait_in_sync(members.topic("load").expect("it exists"), PARTITIONS);
        assert!(members.node(node).stop().success());
        members.produce(node % 3 + 1, "kept", 1_000 * node..1_000 * (node + 1));
        members.node(node).setup.program = program().to_owned();
        members.restart(node);
        assert_holds_lines(release, &members, topic, 1_000 * (node + 1));
        additions.assert_kept(members.node(node));
    }
    wait_until("a group coordinator", || has_coordinator(&members.brokers[0]));
    load.assert_lossless();
}

const WAY_FORWARD: &str = "upgrade every broker to 0.7.0 first, or stop all brokers and upgrade them at once";

/// Two brokers are upgraded at once, and the third is forgotten.
fn refuse_older_broker(release: Release) {
    let ca = Authority::new("compat");
    let (mut members, topic) = released_cluster(release, &ca);
    members
        .brokers
        .iter_mut()
        .for_each(|it| assert!(it.stop().success()));
    (1..=2).for_each(|node| members.node(node).setup.program = program().to_owned());
    members.restart_together(&[1, 2]);
    let mut old = members.node(3).setup.spawn().expect("the broker starts");
    wait_until("the refusal", || old.output().contains(WAY_FORWARD));
    old.kill();
    members.node(3).setup.program = program().to_owned();
    members.restart(3);
    assert_holds_lines(release, &members, topic, 1_000);
}

/// The first step of a rolling upgrade fails, and leaves the way back.
fn refuse_older_controller(release: Release) {
    let ca = Authority::new("compat");
    let (mut members, topic) = released_cluster(release, &ca);
    let node = members.controller().expect("a controller") % 3 + 1;
    assert!(members.node(node).stop().success());
    let mut setup = members.node(node).setup.clone();
    setup.program = program().to_owned();
    let mut new = setup.spawn().expect("the broker starts");
    assert_eq!(new.wait_exit().code(), Some(73));
    assert!(new.output().contains(WAY_FORWARD), "{}", new.output());
    members.produce(node % 3 + 1, "kept", 1_000..2_000);
    members.restart(node);
    assert_holds_lines(release, &members, topic, 2_000);
}

fn output(program: &Path, args: &[&str]) -> String {
    let output = cli(program, args, b"");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.code, 0, "{args:?}: {stdout}{}", output.stderr);
    stdout
}
