//! Damage on the disk of a running broker: found by the scrub, shown, given up by the operator, passed by consumers.

use std::os::unix::fs::FileExt;

use serde_json::{Value, json};

use ringfence_engine::types::PartitionId;
use ringfence_harness::kafka::{Client, LATEST};
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, CliOutput, cli, wait_until};

use super::faults::{READS, append, create, enabled, fault, forget, forgetful, on_disk, read_each};
use super::pair::Pair;
use super::transaction_commands::begin;
use super::{Fixture, OWNERS, partition, values};

/// Runs a command that must end with this exit status.
#[track_caller]
fn run(broker: &Broker, args: &[&str], code: i32) -> CliOutput {
    let output = broker.cli(args, b"");
    assert_eq!(output.code, code, "{args:?}: {output:?}");
    output
}

#[track_caller]
fn text(broker: &Broker, args: &[&str], code: i32) -> String {
    String::from_utf8(run(broker, args, code).stdout).expect("text")
}

#[track_caller]
fn object(broker: &Broker, args: &[&str], code: i32) -> Value {
    let text = text(broker, &[args, &["--json"]].concat(), code);
    serde_json::from_str(&text).expect("JSON")
}

/// The next write of a segment of `topic` has a bit flipped.
fn flip_next_write(broker: &Broker, topic: &str) {
    let rule = ["add", "bit-flip", "--class", "segment", "--operation", "write"];
    fault(broker, &[&rule[..], &["--times", "1", "--topic", topic]].concat());
}

fn flipped(f: &Fixture, topic: &str, count: usize) -> Vec<Vec<u8>> {
    let p = create(f, topic);
    flip_next_write(&f.broker, topic);
    let mut written = Vec::new();
    append(&mut f.connect(), p, &mut written, count).expect("the broker cannot know");
    written
}

/// Offsets of the records that `ringfence consume` prints.
fn consumed(broker: &Broker, topic: &str) -> Vec<u64> {
    let lines = text(broker, &["consume", topic, "--json"], 0);
    let record = |line: &str| serde_json::from_str::<Value>(line).expect("JSON");
    let offset = |line| record(line)["offset"].as_u64().expect("an offset");
    lines.lines().map(offset).collect()
}

#[test]
fn the_console_does_not_call_a_damaged_topic_ok() {
    let f = forgetful();
    flipped(&f, "orders", 400);
    forget(&f, "filler");
    run(&f.broker, &["scrub", "orders"], 1);
    let get = |route: &str| crate::console::get(&f.broker, route);
    wait_until("the damage", || get("topics")["topics"][0]["damaged"] == 1);
    let topic = &get("topics")["topics"][0];
    assert_eq!([&topic["name"], &topic["severity"]], ["orders", "critical"]);
    assert_eq!(get("topic?name=orders")["partitions"][0]["state"], "damaged");
    assert_eq!(get("topics?filter=filler")["topics"][0]["damaged"], 0);
}

#[test]
fn a_flipped_bit_is_found_shown_given_up_and_passed() {
    let mut f = forgetful();
    let written = flipped(&f, "orders", 400);
    forget(&f, "filler");

    let report = object(&f.broker, &["scrub", "orders"], 1);
    assert_eq!(report["damaged_ranges"], 1, "{report}");
    let damage = report["damage"][0].clone();
    let (from, to) = (
        damage["from"].as_u64().expect("a number"),
        damage["to"].as_u64().expect("a number"),
    );
    assert_eq!(
        (damage["topic"].as_str(), damage["given_up"].as_bool()),
        (Some("orders"), Some(false))
    );
    assert!(from < to && to <= 400, "{damage}");
    let cluster = object(&f.broker, &["cluster"], 0);
    assert_eq!(cluster["damage"][0], damage);
    assert_eq!(
        object(&f.broker, &["topics", "describe", "orders"], 0)["damage"][0],
        damage
    );
    let shown = &crate::console::get(&f.broker, "operations")["damage"][0];
    assert_eq!([&shown["from"], &shown["to"]], [from, to], "{shown}");
    assert_eq!(crate::console::get(&f.broker, "health")["status"], "critical");
    let table = text(&f.broker, &["cluster"], 0);
    assert!(table.contains("other bytes than were written"), "{table}");
    assert!(f.broker.metric("ringfence_scrubbed_bytes_total") > 8e6);
    assert!(f.broker.metric("ringfence_damaged_offsets") == (to - from) as f64);
    let refused = run(&f.broker, &["consume", "orders"], 1);
    assert!(refused.stderr.contains("ringfence repair"), "{refused:?}");

    let repair = |range: &str, more: &[&str], code| {
        let args = ["repair", "orders", "--partition", "0", "--skip-range", range];
        run(&f.broker, &[&args[..], more].concat(), code)
    };
    let wrong = repair(&format!("{from}..{}", to + 1), &["--confirm"], 1);
    assert!(
        wrong.stderr.contains("NOT_DAMAGED") && wrong.stderr.contains(&format!("{from}..{to}")),
        "{wrong:?}"
    );
    let range = format!("{from}..{to}");
    for more in [&[][..], &["--dry-run"]] {
        let told = String::from_utf8(repair(&range, more, 0).stdout).expect("text");
        assert!(
            told.contains("Nothing was changed") && told.contains("behind: offsets"),
            "{told}"
        );
    }
    let command = format!("repair orders --partition 0 --skip-range {range} --confirm");
    super::setting_effects::assert_asks(&f.broker, &command, &format!("at most {} record(s)", to - from));
    run(&f.broker, &["consume", "orders"], 1);
    verify(&f.broker, 1);
    let told = String::from_utf8(repair(&range, &["--confirm"], 0).stdout).expect("text");
    assert!(told.contains("given up permanently"), "{told}");
    assert!(!text(&f.broker, &["topics", "list", "--json"], 0).contains("__transaction_state"));
    let log = f.broker.output();
    assert!(log.contains("offsets given up by the operator"), "{log}");

    let left: Vec<u64> = (0..written.len() as u64)
        .filter(|o| !(from..to).contains(o))
        .collect();
    for _ in 0..2 {
        assert_eq!(consumed(&f.broker, "orders"), left);
        let inside = text(
            &f.broker,
            &[
                "consume",
                "orders",
                "--from",
                &from.to_string(),
                "--max",
                "1",
                "--json",
            ],
            0,
        );
        assert!(
            to == 400 || inside.contains(&format!("\"offset\":{to}")),
            "{inside}"
        );
        assert_eq!(object(&f.broker, &["scrub", "orders"], 0)["damaged_ranges"], 0);
        let known = object(&f.broker, &["cluster"], 0);
        assert_eq!(known["damage"][0]["given_up"], true, "{known}");
        assert!(f.broker.metric("ringfence_given_up_offsets") == (to - from) as f64);
        verify(&f.broker, 0);
        f.broker.kill_and_restart();
    }
    damage_behind_a_given_up_range_is_found(f);
}

#[track_caller]
fn verify(broker: &Broker, code: i32) {
    let data = broker.setup.data.to_str().expect("a plain path");
    let output = cli(&broker.setup.program, &["dump", "--verify", data], b"");
    assert_eq!(
        output.code,
        code,
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        output.stderr
    );
}

fn damage_behind_a_given_up_range_is_found(mut f: Fixture) {
    let p = super::partition(f.connect().topic("orders").id, 0);
    assert!(f.broker.stop().success());
    verify(&f.broker, 0);
    let segment = f
        .broker
        .setup
        .data
        .join(format!("logs/{}/{:020}.log", p.dir_name(), 0));
    let mut bytes = std::fs::read(&segment).expect("the first segment");
    let at = bytes.len() - 50_000;
    bytes[at] ^= 1;
    std::fs::write(&segment, bytes).expect("the file is ours");
    verify(&f.broker, 1);
}

#[test]
fn files_that_a_broker_writes_and_deletes_are_not_damage() {
    let f = Fixture::with(|setup| setup.small());
    let settings = [("segment.bytes", "1048576")];
    std::thread::scope(|scope| {
        let checks = scope.spawn(|| (0..5).for_each(|_| verify(&f.broker, 0)));
        let mut native = f.connect();
        while !checks.is_finished() {
            let topic = native.create_topic("busy", 1, &settings).expect("a good topic");
            append(&mut native, super::partition(topic, 0), &mut Vec::new(), 200).expect("a good disk");
            native.delete_topic("busy").expect("it exists");
        }
    });
}

#[test]
fn wrong_bytes_are_written_again_while_memory_has_them() {
    let mut f = enabled();
    let written = flipped(&f, "orders", 100);
    wait_until("the flip", || {
        f.broker.metric("ringfence_faults_fired_total") == 1.0
    });
    assert_eq!(object(&f.broker, &["scrub", "orders"], 0)["damaged_ranges"], 0);
    wait_until("the figures", || {
        f.broker.metric("ringfence_scrub_mended_total") >= 1.0
    });
    f.broker.stop();
    f.broker = f.broker.setup.start();
    let topic = f.connect().topic("orders");
    assert!(values(&mut f.connect(), super::partition(topic.id, 0)) == written);
}

/// A bad cable, not a bad disk.
#[test]
fn damage_that_was_none_is_forgotten() {
    let f = forgetful();
    let (p, written) = on_disk(&f);
    let flip = [&["add", "bit-flip"], &READS[..], &["--probability", "0.7"]].concat();
    fault(&f.broker, &flip);
    let (_, damaged) = read_each(&mut f.connect(), p, &written);
    assert!(
        damaged > 0,
        "flips on the way up look like damage when they come twice"
    );
    fault(&f.broker, &["clear"]);
    assert_eq!(object(&f.broker, &["scrub", "read"], 0)["damaged_ranges"], 0);
    assert_eq!(read_each(&mut f.connect(), p, &written), (400, 0));
}

/// Flips a bit in the first segment of `orders` wherever one of these values is stored.
fn damage_values(f: &Fixture, values: &[&[u8]]) {
    let p = super::partition(f.connect().topic("orders").id, 0);
    let segment = f
        .broker
        .setup
        .data
        .join(format!("logs/{}/{:020}.log", p.dir_name(), 0));
    let bytes = std::fs::read(&segment).expect("the first segment");
    let file = std::fs::File::options()
        .write(true)
        .open(segment)
        .expect("the file is ours");
    for value in values {
        let at = bytes.windows(value.len()).position(|window| window == *value);
        let at = at.expect("the value is stored");
        file.write_all_at(&[bytes[at] ^ 1], at as u64).expect("a write");
    }
    file.sync_all().expect("a sync");
}

/// Transactions of every kind around the record `doomed` and the only abort marker, which follows it.
fn write_transactions(f: &Fixture) {
    let kafka = &mut Client::connect(f.broker.setup.kafka).expect("a connection");
    let pad = |kafka: &mut Client| {
        for _ in 0..40 {
            assert_eq!(
                kafka
                    .produce("orders", 0, &super::plain(&[&[b'x'; 20_000]]))
                    .error_code,
                0
            );
        }
    };
    let wait_for_end = |kafka: &mut Client, end| {
        wait_until("a marker", || {
            kafka.list_offsets("orders", 0, LATEST).offset == end
        });
    };
    let [mut torn, mut unmarked, _open, mut earlier] =
        ["torn", "unmarked", "open\u{1b}", "earlier"].map(|id| begin(&f.broker, id, "orders", "first"));
    earlier.commit().expect("a commit");
    wait_for_end(kafka, 5);
    pad(kafka);
    torn.send("orders", 0, "doomed").expect("offset 45");
    unmarked.abort().expect("an abort");
    wait_for_end(kafka, 47);
    pad(kafka);
    torn.send("orders", 0, "last").expect("offset 87");
    torn.commit().expect("a commit");
    wait_for_end(kafka, 89);
    begin(&f.broker, "later", "orders", "value");
}

#[test]
fn repair_lists_the_transactions_that_cross_the_range() {
    /// A marker's key and the length of its value.
    const ABORT_MARKER: &[u8] = &[8, 0, 0, 0, 0, 12];
    let f = forgetful();
    create(&f, "orders");
    write_transactions(&f);
    forget(&f, "filler");
    damage_values(&f, &[b"doomed", ABORT_MARKER]);
    assert_eq!(object(&f.broker, &["scrub", "orders"], 1)["damaged_ranges"], 1);

    let repair = ["repair", "orders", "--partition", "0", "--skip-damaged"];
    let report = object(&f.broker, &repair, 0)["transactions"].take();
    let keys = ["transactional_id", "outcome", "before", "after", "next_marker"];
    let crossing = report["crossing"].as_array().expect("a list").iter();
    let mut found = Vec::from_iter(crossing.map(|transaction| keys.map(|key| &transaction[key])));
    found.sort_by_key(|[id, ..]| id.to_string());
    let expected = json!([
        ["open\u{1b}", "open", {"from": 2, "to": 3}, null, null],
        ["torn", "committed", {"from": 0, "to": 1}, {"from": 87, "to": 88}, {"offset": 88, "commit": true}],
        ["unmarked", "unknown", {"from": 1, "to": 2}, null, null],
    ]);
    assert_eq!(json!(found), expected, "{report}");
    let told = text(&f.broker, &repair, 0);
    for words in [
        "open\\u{1b}",
        "committed at 88\n",
        "its marker is lost",
        "Not known: transactions that began",
        "Nothing was changed",
    ] {
        assert!(told.contains(words), "{words} in {told}");
    }
    let confirmed = object(&f.broker, &[&repair[..], &["--confirm"]].concat(), 0);
    assert_eq!(
        [&confirmed["done"], &confirmed["transactions"]],
        [&json!(true), &report]
    );
}

/// Writes more than a journal holds to the shard of `at`, so that a start cannot replay its records.
fn wrap_journal(cluster: &mut Members, through: u32, at: PartitionId) {
    let ballast = cluster.topic("ballast").expect("it exists");
    let index = (0..OWNERS.into())
        .find(|index| partition(ballast, *index).shard(OWNERS) == at.shard(OWNERS))
        .expect("a partition on each owner");
    let lines = format!("{}\n", "x".repeat(999)).repeat(20_000);
    cluster
        .node(through)
        .run(&format!("produce ballast --partition {index}"), &lines);
}

/// Stops both replicas, and returns the leader's first file. Of its offsets 0..20, the follower has 0..10.
fn half_copied_file(pair: &mut Pair) -> std::path::PathBuf {
    let (leader, follower) = (pair.leader, pair.follower);
    pair.cluster
        .wait_in_sync(pair.cluster.create("ballast", OWNERS.into(), &[]), OWNERS.into());
    assert!(pair.cluster.node(follower).stop().success());
    pair.wait_isr(&[leader]);
    let cluster = &mut pair.cluster;
    cluster.produce(leader, "t", 10..20);
    cluster
        .node(leader)
        .run("topics alter t --config segment.ms=1", "");
    cluster.produce(leader, "t", 20..21);
    wrap_journal(cluster, leader, pair.at);
    assert!(cluster.node(leader).stop().success());
    let dir = cluster
        .node(leader)
        .setup
        .data
        .join("logs")
        .join(pair.at.dir_name());
    dir.join(format!("{:020}.log", 0))
}

#[test]
fn a_leader_gets_back_the_part_of_a_lost_file_that_its_follower_has() {
    let Some(mut pair) = Pair::start("part_of_a_lost_file") else {
        return;
    };
    let (leader, follower) = (pair.leader, pair.follower);
    std::fs::remove_file(half_copied_file(&mut pair)).expect("the first segment");
    pair.cluster.restart_together(&[leader, follower]);
    let broker = &*pair.cluster.node(leader);
    wait_until("only the leader's own records are damaged", || {
        broker.metric("ringfence_damaged_offsets") == 10.0
    });
    broker.run("repair t --partition 0 --skip-range 10..20 --confirm", "");
    assert_eq!(consumed(broker, "t"), (0..10).chain([20]).collect::<Vec<_>>());
    pair.wait_isr(&[leader, follower]);
}

/// A file that vanishes under a running broker is rebuilt only as a whole.
#[test]
fn repair_spares_the_offsets_that_a_follower_has() {
    let Some(mut pair) = Pair::start("repair_spares") else {
        return;
    };
    let file = half_copied_file(&mut pair);
    pair.cluster.restart_together(&[pair.leader]);
    pair.wait_isr(&[pair.leader]);
    run(pair.cluster.node(pair.leader), &["scrub", "t"], 0);
    std::fs::remove_file(file).expect("the first segment");
    run(pair.cluster.node(pair.leader), &["scrub", "t"], 1);
    pair.cluster.restart_together(&[pair.follower]);
    let broker = &*pair.cluster.node(pair.leader);
    let report = |range| {
        text(
            broker,
            &["repair", "t", "--partition", "0", "--skip-range", range],
            0,
        )
    };
    let kept = format!("Kept: broker {} has the damaged offsets below 10", pair.follower);
    wait_until("the follower's part is known", || report("0..20").contains(&kept));
    let summary = object(broker, &["repair", "t", "--partition", "0", "--skip-damaged"], 0);
    assert!(
        summary["kept"].as_str().is_some_and(|it| it.contains("below 10")),
        "{summary}"
    );
    assert!(report("10..20").contains("offsets 10..20:"));
    broker.run("repair t --partition 0 --skip-range 0..20 --confirm", "");
    wait_until("the rest is repaired", || {
        broker.cli(&["consume", "t"], b"").code == 0
    });
    assert_eq!(consumed(broker, "t"), (0..10).chain([20]).collect::<Vec<_>>());
    pair.wait_isr(&[pair.leader, pair.follower]);
}

/// The leader loses a file of five batches, and the follower the second and the fourth of them.
#[test]
fn repair_gives_up_only_what_both_replicas_have_lost() {
    let Some(mut pair) = Pair::start("shared_damage") else {
        return;
    };
    let (leader, follower, cluster) = (pair.leader, pair.follower, &mut pair.cluster);
    for lines in [10..11, 11..20, 20..21, 21..30] {
        cluster.produce(leader, "t", lines);
    }
    cluster
        .node(leader)
        .run("topics alter t --config segment.ms=1", "");
    cluster.produce(leader, "t", 30..31);
    cluster.wait_in_sync(cluster.create("ballast", OWNERS.into(), &[]), OWNERS.into());
    wrap_journal(cluster, leader, pair.at);
    let [rotten, lost] = [follower, leader].map(|node| {
        assert!(cluster.node(node).stop().success());
        cluster
            .node(node)
            .setup
            .data
            .join(format!("logs/{}/{:020}.log", pair.at.dir_name(), 0))
    });
    std::fs::remove_file(lost).expect("the first segment");
    let mut bytes = std::fs::read(&rotten).expect("the first segment");
    for value in [b"line 10", b"line 20"] {
        let pos = bytes
            .windows(value.len())
            .position(|it| it == value)
            .expect("it is stored");
        bytes[pos] ^= 1;
    }
    std::fs::write(rotten, bytes).expect("it is writable");
    cluster.restart_together(&[leader, follower]);
    pair.wait_isr(&[leader, follower]);
    let expected: Vec<_> = (0..31).filter(|offset| ![10, 20].contains(offset)).collect();
    let broker = &*pair.cluster.node(leader);
    wait_until("no damage remains", || {
        // A refusal asks for another run.
        let _ = broker.cli(
            &["repair", "t", "--partition", "0", "--skip-damaged", "--confirm"],
            b"",
        );
        broker.cli(&["scrub", "t"], b"").code == 0
    });
    assert_eq!(consumed(broker, "t"), expected);
    // A restart ends the backoff of the follower's repair.
    assert!(pair.cluster.node(follower).stop().success());
    pair.cluster.restart_together(&[follower]);
    pair.wait_isr(&[leader, follower]);
    let broker = &*pair.cluster.node(follower);
    wait_until("the follower has given them up too", || {
        broker.cli(&["scrub", "t"], b"").code == 0
    });
    assert!(pair.cluster.node(leader).stop().success());
    assert_eq!(consumed(pair.cluster.node(follower), "t"), expected);
}
