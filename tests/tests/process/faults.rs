//! Faults injected into a running broker: each kind shows its effect, and the promises hold on the real kernel. Nothing
//! is acknowledged falsely, no wrong byte is served, what fails says so, and a restart has what was acknowledged.

use std::fs;
use std::time::{Duration, Instant};

use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Acks, Api, Response};
use ringfence_tests::batch;
use ringfence_tests::native::{self, From, Native};
use ringfence_tests::process::{Broker, PATIENCE, http_get, scratch, wait_until};

use super::{Fixture, partition, plain, setup, values};

pub(super) const ENABLED: [&str; 1] = ["--enable-fault-injection"];

pub(super) fn enabled() -> Fixture {
    Fixture::with(|setup| setup.args(&ENABLED))
}

/// Runs `ringfence fault` with these arguments; what it printed.
#[track_caller]
pub(super) fn fault(broker: &Broker, args: &[&str]) -> String {
    let output = broker.cli(&[&["fault"], args].concat(), b"");
    assert_eq!(output.code, 0, "{args:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

pub(super) fn create(f: &Fixture, name: &str) -> PartitionId {
    // Test records are from 2023: no retention by time.
    let settings = [("segment.bytes", "4194304"), ("retention.ms", "-1")];
    let id = f.connect().create_topic(name, 1, &settings);
    partition(id.expect("a good topic"), 0)
}

/// A record of which no two are alike, larger than a block.
fn value(number: usize) -> Vec<u8> {
    let mut value = format!("{number} ").into_bytes();
    while value.len() < 20_000 {
        value.extend_from_slice(&(number * 7919 + value.len()).to_le_bytes());
    }
    value
}

/// Appends records one by one and keeps those that were acknowledged, up to `count` or the first error.
pub(super) fn append(
    native: &mut Native,
    p: PartitionId,
    written: &mut Vec<Vec<u8>>,
    count: usize,
) -> Result<(), WireError> {
    for _ in 0..count {
        let value = value(written.len());
        let offset = native.produce(p, &plain(&[&value]))?;
        assert_eq!(offset, written.len() as u64);
        written.push(value);
    }
    Ok(())
}

/// What is read begins with what was acknowledged; at most one record more, whose answer was an error.
#[track_caller]
fn assert_kept(found: &[Vec<u8>], written: &[Vec<u8>]) {
    assert!(
        found.len() >= written.len(),
        "{} of {}",
        found.len(),
        written.len()
    );
    assert!(
        found.len() <= written.len() + 1,
        "{} of {}",
        found.len(),
        written.len()
    );
    let expect: Vec<Vec<u8>> = (0..found.len()).map(value).collect();
    assert!(found == expect, "a record changed");
}

pub(super) fn fired(broker: &Broker) -> f64 {
    broker.metric("ringfence_faults_fired_total")
}

#[test]
fn without_the_flag_faults_are_refused_and_the_flag_is_named() {
    let f = Fixture::new();
    for args in [
        &["fault", "list"][..],
        &["fault", "clear"],
        &["fault", "add", "eio"],
    ] {
        let output = f.broker.cli(args, b"");
        assert_eq!(output.code, 1, "{output:?}");
        assert!(output.stderr.contains("FAULT_INJECTION_OFF"), "{output:?}");
        assert!(output.stderr.contains("--enable-fault-injection"), "{output:?}");
    }
    assert!(f.broker.metric("ringfence_fault_injection") == 0.0);
    assert!(!f.broker.admin("/metrics").contains("fault_hits"));
    let dir = scratch();
    let plan = dir.path().join("plan.toml");
    fs::write(&plan, "[[fault]]\neffect = 'eio'\n").expect("the scratch folder is writable");
    let plan = plan.to_str().expect("scratch folders have plain names");
    let (status, output) = setup(&dir).args(&["--fault-plan", plan]).refused();
    assert_eq!(status.code(), Some(2), "{output}");
    assert!(output.contains("--enable-fault-injection"), "{output}");
}

#[test]
fn a_wrong_plan_is_refused_and_says_what_is_allowed() {
    let dir = scratch();
    let plan = dir.path().join("plan.toml");
    fs::write(&plan, "[[fault]]\neffect = 'torn-write'\noperation = 'read'\n")
        .expect("the scratch folder is writable");
    let name = plan.to_str().expect("scratch folders have plain names");
    let wrong = setup(&dir).args(&ENABLED).args(&["--fault-plan", name]);
    let (status, output) = wrong.refused();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(
        output.contains("fault 1") && output.contains("only to: write"),
        "{output}"
    );

    let f = enabled();
    for (args, part) in [
        (
            &["bit-flip", "--class", "segment"][..],
            "write (wrong on the disk)",
        ),
        (
            &["eio", "--operation", "sync-all", "--class", "segment"],
            "leave the class out",
        ),
        (&["stall"], "stall-ms"),
        (&["lost-write", "--operation", "sync"], "only to: write"),
        (&["eio", "--topic", "nobody"], "nobody"),
        (&["--plan", name], "only to: write"),
    ] {
        let output = f.broker.cli(&[&["fault", "add"], args].concat(), b"");
        assert_eq!(output.code, 1, "{args:?}: {output:?}");
        assert!(output.stderr.contains(part), "{args:?}: {output:?}");
    }
    let output = f.broker.cli(&["fault", "clear", "7"], b"");
    assert!(
        output.code == 1 && output.stderr.contains("no rule 7"),
        "{output:?}"
    );
    assert!(fault(&f.broker, &["list"]).contains("no rules"));
}

#[test]
fn a_plan_is_seen_in_list_metrics_cluster_and_log() {
    let dir = scratch();
    let plan = dir.path().join("plan.toml");
    let text =
        "seed = 9\n[[fault]]\neffect = 'stall'\noperation = 'write'\nclass = 'journal'\nstall-ms = 1\n";
    fs::write(&plan, text).expect("the scratch folder is writable");
    let name = plan.to_str().expect("scratch folders have plain names");
    let args = ["--enable-fault-injection", "--fault-plan", name];
    // Owners only, because the counts below are by shard.
    let f = Fixture::with(|setup| setup.cores("2").args(&args));
    let added = fault(
        &f.broker,
        &["add", "eio", "--operation", "rename", "--shard", "1", "--json"],
    );
    assert_eq!(added.trim(), r#"{"rules":[2]}"#);
    let p = create(&f, "seen");
    append(&mut f.connect(), p, &mut Vec::new(), 20).expect("stalls only delay");
    let list = fault(&f.broker, &["list", "--json"]);
    let list: serde_json::Value = serde_json::from_str(&list).expect("JSON");
    assert_eq!(list["seed"], 9);
    assert_eq!(list["rules"][0]["effect"], "stall");
    assert_eq!(list["rules"][0]["counts"].as_array().map(Vec::len), Some(2));
    assert_eq!(list["rules"][1]["shard"], 1);
    assert_eq!(list["rules"][1]["counts"].as_array().map(Vec::len), Some(1));
    let text = fault(&f.broker, &["list"]);
    assert!(text.contains("stall of 1 ms on write of journal"), "{text}");
    let counted = fired(&f.broker);
    assert!(counted >= 20.0, "{counted}");
    let hit = "ringfence_fault_hits_total{class=\"journal\",effect=\"stall\"} ";
    let page = f.broker.admin("/metrics");
    let hits = page
        .lines()
        .find_map(|line| line.strip_prefix(hit)?.parse::<f64>().ok());
    assert!(hits.is_some_and(|hits| hits >= 20.0), "{page}");
    assert!(f.broker.metric("ringfence_fault_injection") == 2.0);
    assert!(f.broker.metric("ringfence_fault_rules") == 3.0);
    let cluster = String::from_utf8(f.broker.cli(&["cluster"], b"").stdout).expect("text");
    assert!(cluster.contains("FAULT INJECTION is on"), "{cluster}");
    fault(&f.broker, &["clear", "1"]);
    let calm = fired(&f.broker);
    append(&mut f.connect(), create(&f, "calm"), &mut Vec::new(), 20).expect("no faults");
    assert!(fired(&f.broker) == calm, "a cleared rule fires no more");
    let log = f.broker.output();
    for words in [
        "fault injection is on",
        "fault rule loaded at startup",
        "fault rule added",
        "injected fault",
        "fault rules cleared",
    ] {
        assert!(log.contains(words), "'{words}' is not in\n{log}");
    }
    let lines = log.lines().filter(|line| line.contains("injected fault")).count();
    assert!(lines as f64 <= counted + 1.0, "at most a line per fault");
}

#[test]
fn a_failed_journal_write_is_never_acknowledged_and_a_restart_has_the_rest() {
    let mut f = enabled();
    let p = create(&f, "journal");
    let mut written = Vec::new();
    for effect in ["torn-write", "short-write", "eio", "enospc"] {
        let mut native = f.connect();
        append(&mut native, p, &mut written, 20).expect("the disk is fine");
        let rule = [
            "add",
            effect,
            "--class",
            "journal",
            "--operation",
            "write",
            "--times",
            "1",
        ];
        fault(&f.broker, &rule);
        let error = append(&mut native, p, &mut written, 1).expect_err("its frame failed");
        assert_eq!(error, WireError::StorageError, "{effect}");
        assert!(fired(&f.broker) == 1.0, "{effect}");
        let again = append(&mut native, p, &mut written, 1);
        assert_eq!(
            again,
            Err(WireError::StorageError),
            "a failed journal takes nothing more"
        );
        assert!(
            values(&mut native, p) == written,
            "what was acknowledged is served"
        );
        wait_until("a failing readiness", || {
            matches!(http_get(f.broker.setup.admin, "/readyz"), Ok((503, _)))
        });
        f.broker.kill_and_restart();
        let found = values(&mut f.connect(), p);
        assert_kept(&found, &written);
        written = found;
    }
}

#[test]
fn a_failed_segment_write_ends_its_partition_alone() {
    let mut f = enabled();
    for effect in ["torn-write", "short-write", "eio"] {
        let p = create(&f, effect);
        let other = create(&f, &format!("other-{effect}"));
        let mut native = f.connect();
        let (mut written, mut others) = (Vec::new(), Vec::new());
        fault(
            &f.broker,
            &[
                "add",
                effect,
                "--class",
                "segment",
                "--operation",
                "write",
                "--topic",
                effect,
            ],
        );
        let error = append(&mut native, p, &mut written, 5000).expect_err("written back it fails");
        assert_eq!(error, WireError::StorageError, "{effect}");
        assert!(fired(&f.broker) >= 1.0, "{effect}");
        append(&mut native, other, &mut others, 20).expect("another partition goes on");
        assert_kept(&values(&mut native, p), &written);
        f.broker.kill_and_restart();
        let mut native = f.connect();
        let mut found = values(&mut native, p);
        assert_kept(&found, &written);
        assert!(values(&mut native, other) == others);
        append(&mut native, p, &mut found, 20).expect("the disk is fine again");
    }
}

/// Reads record by record: right bytes or a typed error of damage, nothing else. How many of each.
pub(super) fn read_each(native: &mut Native, p: PartitionId, written: &[Vec<u8>]) -> (usize, usize) {
    let (mut right, mut damaged) = (0, 0);
    for (offset, expect) in written.iter().enumerate() {
        let from = From {
            max_bytes: 1,
            ..From::offset(p, offset as u64)
        };
        let read = loop {
            let read = native.fetch(from).expect("an answer to Fetch");
            if read.error != Some(WireError::Overloaded) {
                break read;
            }
        };
        match read.error {
            None => {
                let bytes: Vec<u8> = read.records.iter().flat_map(|slice| slice.to_vec()).collect();
                let records = batch::records(&bytes);
                let record = records.iter().find(|record| record.offset == offset as i64);
                let value = record.and_then(|record| record.value.as_ref());
                assert!(value == Some(expect), "wrong bytes at {offset}");
                right += 1;
            }
            Some(error) => {
                assert_eq!(error, WireError::DamagedRange, "at {offset}");
                damaged += 1;
            }
        }
    }
    (right, damaged)
}

/// A broker that soon has to read from its disk.
pub(super) fn forgetful() -> Fixture {
    let memory = ["--set", "log.memory.bytes=8388608"];
    Fixture::with(|setup| setup.args(&ENABLED).args(&memory))
}

/// Writes so much elsewhere that the records of other partitions leave memory.
pub(super) fn forget(f: &Fixture, name: &str) {
    let p = create(f, name);
    append(&mut f.connect(), p, &mut Vec::new(), 1200).expect("the disk is fine");
}

#[test]
fn what_a_disk_loses_or_changes_silently_is_never_served() {
    let mut f = forgetful();
    for (effect, filler) in [("lost-write", "filler-1"), ("bit-flip", "filler-2")] {
        let p = create(&f, effect);
        let rule = [
            "add",
            effect,
            "--class",
            "segment",
            "--operation",
            "write",
            "--topic",
            effect,
        ];
        fault(
            &f.broker,
            &[&rule[..], &["--after", "2", "--times", "1"]].concat(),
        );
        let mut written = Vec::new();
        append(&mut f.connect(), p, &mut written, 400).expect("the broker cannot know");
        forget(&f, filler);
        assert!(fired(&f.broker) >= 1.0, "{effect}");
        let (right, damaged) = read_each(&mut f.connect(), p, &written);
        assert!(damaged >= 1, "{effect}: all {right} records are right");
        assert!(right >= 1, "{effect}: nothing but the damage is gone");
        // The shard publishes its store's figures once in a while.
        wait_until("damage in the metrics", || {
            f.broker.metric("ringfence_damage_found_total") >= 1.0
        });
        f.broker.kill_and_restart();
        read_each(&mut f.connect(), p, &written);
    }
}

/// A partition of 400 records that have left memory.
pub(super) fn on_disk(f: &Fixture) -> (PartitionId, Vec<Vec<u8>>) {
    let p = create(f, "read");
    let mut written = Vec::new();
    append(&mut f.connect(), p, &mut written, 400).expect("the disk is fine");
    forget(f, "filler");
    (p, written)
}

pub(super) const READS: [&str; 6] = ["--class", "segment", "--operation", "read", "--topic", "read"];

#[test]
fn a_bit_that_flips_on_the_way_up_is_never_served() {
    let f = forgetful();
    let (p, written) = on_disk(&f);
    let flip = [&["add", "bit-flip"], &READS[..]].concat();
    fault(&f.broker, &[&flip[..], &["--times", "1"]].concat());
    let all = read_each(&mut f.connect(), p, &written);
    assert_eq!(all, (400, 0), "what looks damaged is read again");
    assert!(fired(&f.broker) == 1.0);
    fault(&f.broker, &[&flip[..], &["--probability", "0.5"]].concat());
    let (right, damaged) = read_each(&mut f.connect(), p, &written);
    assert!(fired(&f.broker) > 1.0, "{right} right, {damaged} damaged");
}

#[test]
fn failed_reads_are_errors_until_they_succeed() {
    let f = forgetful();
    let (p, written) = on_disk(&f);
    fault(
        &f.broker,
        &[&["add", "eio"], &READS[..], &["--times", "1"]].concat(),
    );
    let mut native = f.connect();
    assert!(
        values(&mut native, p) == written,
        "a failed read is tried again, narrower"
    );
    assert!(fired(&f.broker) == 1.0);
    fault(&f.broker, &[&["add", "eio"], &READS[..]].concat());
    let read = native.fetch(From::offset(p, 0)).expect("an answer");
    assert_eq!(read.error, Some(WireError::StorageError));
    fault(&f.broker, &["clear"]);
    assert!(
        values(&mut native, p) == written,
        "nothing was wrong with the disk"
    );
}

#[test]
fn a_stall_delays_its_acknowledgement_and_nobody_else() {
    const STALL: Duration = Duration::from_millis(12_000);
    let f = enabled();
    let p = create(&f, "stall");
    let (mut native, mut other) = (f.connect(), f.connect());
    let mut written = Vec::new();
    append(&mut native, p, &mut written, 5).expect("the disk is fine");
    let rule = [
        "add",
        "stall",
        "--stall-ms",
        "12000",
        "--class",
        "journal",
        "--operation",
        "write",
    ];
    fault(&f.broker, &[&rule[..], &["--times", "1"]].concat());
    let start = Instant::now();
    let request = native::produce(p, &plain(&[&value(5)]), Acks::All);
    native.send(&request).expect("the connection lives");
    wait_until("the stall", || fired(&f.broker) == 1.0);
    assert!(values(&mut other, p) == written, "not seen before it is durable");
    assert!(start.elapsed() < STALL, "reads do not wait for the journal");
    let (_, answer) = native.receive(Api::Produce).expect("an answer");
    let Response::Produce(answer) = answer else {
        panic!("{answer:?}")
    };
    assert_eq!(answer.partitions[0].error, None);
    assert!(
        start.elapsed() >= STALL - Duration::from_millis(500),
        "{:?}",
        start.elapsed()
    );
    written.push(value(5));
    assert!(values(&mut other, p) == written);
}

/// Beyond the limit nobody new has to wait: clients are refused at once, try again, and get their records in, once.
#[test]
fn a_journal_that_hangs_refuses_until_it_recovers_and_clients_retry() {
    let limit = ["--set", "log.stall.limit.ms=2000"];
    let f = Fixture::with(|setup| setup.args(&ENABLED).args(&limit));
    let p = create(&f, "hang");
    let (mut native, mut other) = (f.connect(), f.connect());
    let mut written = Vec::new();
    append(&mut native, p, &mut written, 5).expect("the disk is fine");
    let journal = ["--class", "journal", "--operation", "write", "--times", "1"];
    fault(
        &f.broker,
        &[&["add", "stall", "--stall-ms", "15000"], &journal[..]].concat(),
    );
    let parked = native::produce(p, &plain(&[&value(5)]), Acks::All);
    native.send(&parked).expect("the connection lives");
    wait_until(
        "a failing readiness",
        || matches!(http_get(f.broker.setup.admin, "/readyz"), Ok((503, why)) if why.contains("shard 0")),
    );
    assert_eq!(f.broker.admin("/livez"), "ok\n");
    assert!(f.broker.metric("ringfence_disk_stalled") == 1.0);
    let refused = append(&mut other, p, &mut written, 1);
    assert_eq!(refused, Err(WireError::DiskStalled));
    assert!(values(&mut other, p) == written, "reads go on");
    let cluster = String::from_utf8(f.broker.cli(&["cluster"], b"").stdout).expect("text");
    assert!(
        cluster.contains("refuses writes: a journal write is stalled"),
        "{cluster}"
    );
    // It begins while the disk hangs and ends when it does not.
    let output = f.broker.cli(&["produce", "hang"], b"from a client\n");
    assert_eq!(output.code, 0, "{output:?}");
    let (_, answer) = native.receive(Api::Produce).expect("an answer");
    let Response::Produce(answer) = answer else {
        panic!("{answer:?}")
    };
    assert_eq!(
        answer.partitions[0].error, None,
        "it was accepted before the stall"
    );
    written.extend([value(5), b"from a client".to_vec()]);
    assert!(values(&mut other, p) == written);
    assert_eq!(f.broker.admin("/readyz"), "ok\n");
    assert!(f.broker.metric("ringfence_disk_stalled") == 0.0);
    assert!(f.broker.metric("ringfence_disk_stalls_total") >= 1.0);
    assert!(f.broker.metric("ringfence_disk_stalled_ms_total") >= 5000.0);
    let page = f.broker.admin("/metrics");
    let refusals = page.lines().find_map(|line| {
        let count = line.strip_prefix("ringfence_errors_total{error=\"DISK_STALLED\"} ")?;
        count.parse::<u32>().ok()
    });
    assert!(
        refusals.is_some_and(|count| count >= 2),
        "{refusals:?}: the client was refused too"
    );
    let log = f.broker.output();
    assert!(
        log.contains("disk stalled") && log.contains("disk stall ended"),
        "{log}"
    );
}

/// The journal is well, but nothing gets from memory to segments: clients notice when there is no room left.
#[test]
fn write_back_that_hangs_refuses_when_memory_is_full() {
    let small = [
        "--set",
        "log.memory.bytes=8388608",
        "--set",
        "log.stall.limit.ms=3000",
    ];
    let f = Fixture::with(|setup| setup.args(&ENABLED).args(&small));
    let p = create(&f, "hang");
    let mut native = f.connect();
    let mut written = Vec::new();
    let segments = ["--class", "segment", "--operation", "write"];
    fault(
        &f.broker,
        &[&["add", "stall", "--stall-ms", "12000"], &segments[..]].concat(),
    );
    let refused = append(&mut native, p, &mut written, 5000);
    assert_eq!(refused, Err(WireError::DiskStalled));
    assert!(written.len() > 100, "{}", written.len());
    assert!(values(&mut native, p) == written, "reads go on");
    fault(&f.broker, &["clear"]);
    wait_until("readiness", || {
        matches!(http_get(f.broker.setup.admin, "/readyz"), Ok((200, _)))
    });
    append(&mut native, p, &mut written, 100).expect("there is room again");
    assert!(values(&mut native, p) == written);
}

#[test]
fn no_space_for_segments_refuses_until_there_is() {
    let f = enabled();
    fault(
        &f.broker,
        &["add", "enospc", "--operation", "allocate", "--class", "segment"],
    );
    let p = create(&f, "full");
    let mut native = f.connect();
    let mut written = Vec::new();
    // First writes are acknowledged until an allocation has failed, but take no more than 1 MiB.
    let error = append(&mut native, p, &mut written, 53).expect_err("there is no space");
    assert_eq!(error, WireError::DiskFull);
    let refused = append(&mut native, create(&f, "later"), &mut Vec::new(), 1);
    assert_eq!(refused, Err(WireError::DiskFull));
    assert!(error.retriable());
    fault(&f.broker, &["clear"]);
    // The broker tries for a place every 100 ms; until then it refuses with the same retriable error.
    let deadline = Instant::now() + PATIENCE;
    while let Err(error) = append(&mut native, p, &mut written, 20) {
        assert!(
            error == WireError::DiskFull && Instant::now() < deadline,
            "{error}"
        );
    }
    assert!(values(&mut native, p) == written);
}

#[test]
fn a_failed_sync_fences_the_shard_and_a_restart_has_everything() {
    let at_once = ["--set", "file.delete.delay.ms=0"];
    let mut f = Fixture::with(|setup| setup.args(&ENABLED).args(&at_once));
    let (p, gone) = (create(&f, "kept"), create(&f, "gone"));
    let mut native = f.connect();
    let mut written = Vec::new();
    append(&mut native, p, &mut written, 100).expect("the disk is fine");
    append(&mut native, gone, &mut Vec::new(), 1).expect("the disk is fine");
    fault(
        &f.broker,
        &["add", "eio", "--operation", "sync-all", "--times", "1"],
    );
    // The removal of its files waits for a checkpoint, which syncs everything.
    native.delete_topic("gone").expect("it is there");
    wait_until("a failed sync", || fired(&f.broker) == 1.0);
    wait_until("a failing readiness", || {
        matches!(http_get(f.broker.setup.admin, "/readyz"), Ok((503, _)))
    });
    let refused = append(&mut native, p, &mut written, 1);
    assert_eq!(refused, Err(WireError::StorageError));
    assert!(values(&mut native, p) == written);
    f.broker.kill_and_restart();
    let mut native = f.connect();
    let mut found = values(&mut native, p);
    assert_kept(&found, &written);
    append(&mut native, p, &mut found, 5).expect("the disk is fine again");
}

#[test]
fn faults_of_a_plan_hold_during_recovery() {
    let mut f = enabled();
    let p = create(&f, "kept");
    let mut written = Vec::new();
    append(&mut f.connect(), p, &mut written, 50).expect("the disk is fine");
    f.broker.kill();
    let plan = f.dir.path().join("plan.toml");
    let text = "[[fault]]\neffect = 'eio'\noperation = 'read'\nclass = 'journal'\nafter = 1\n";
    fs::write(&plan, text).expect("the scratch folder is writable");
    let plan = plan.to_str().expect("scratch folders have plain names");
    let bad = f.broker.setup.clone().args(&["--fault-plan", plan]);
    let (status, output) = bad.refused();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(
        output.contains("cannot recover") && output.contains("injected fault"),
        "{output}"
    );
    f.broker = f.broker.setup.start();
    assert!(values(&mut f.connect(), p) == written);
}
