//! Each fault scenario hits the next small record, says so, and is undone.

use std::ops::RangeInclusive;
use std::process::Command;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError::{CorruptMessage, KafkaStorageError, NotEnoughReplicas, RequestTimedOut};
use ringfence_harness::http;
use ringfence_harness::process::{cli, free_address, program, wait_until};
use ringfence_harness::security::Identity;
use serde_json::{Value, json};

use super::dev::{JSON, Sandbox};
use super::{Fixture, plain};

const T: (&str, i32) = ("t", 0);
const ALL: i16 = -1;

fn after_one_record(brokers: u32, scenario: &str) -> Sandbox {
    let sandbox = Sandbox::new(brokers);
    sandbox.append("a");
    assert_eq!(
        sandbox.fault(&format!("scenario {scenario}"))["scenarios"][0]["fired"],
        0
    );
    sandbox
}

/// The record that fences the shard may have reached the disk. A background write can fence it first.
fn fail_journal_write(sandbox: &Sandbox) {
    let code = sandbox.produce(T, "in-doubt", ALL).expect("a response");
    assert!(
        [RequestTimedOut.code(), KafkaStorageError.code()].contains(&code),
        "{code}"
    );
}

#[test]
fn a_full_or_failed_disk_refuses_the_next_record() {
    for scenario in ["disk-full", "disk-failure"] {
        for scope in ["", " --topic t", " --topic t --partition 0"] {
            let name = format!("{scenario}{scope}");
            let sandbox = after_one_record(1, &name);
            if name == "disk-failure" {
                fail_journal_write(&sandbox);
            }
            assert_eq!(
                sandbox.produce(T, "refused", ALL).ok(),
                Some(KafkaStorageError.code()),
                "{name}"
            );
            let is_served = |at| sandbox.produce(at, "b", ALL).ok() == Some(0);
            assert_eq!(is_served(("other", 0)), scope.contains("topic"), "{name}");
            assert_eq!(is_served(("t", 1)), scope.contains("partition"), "{name}");
            sandbox.clear();
            assert!(is_served(T), "{name}");
            assert_eq!(sandbox.values(), "a b", "{name}");
        }
    }
}

#[test]
fn a_slow_disk_delays_each_record() {
    for scope in ["", " --topic t"] {
        let sandbox = after_one_record(1, &format!("slow-disk --delay-ms 300{scope}"));
        for value in ["b", "c"] {
            let began = Instant::now();
            assert_eq!(sandbox.produce(T, value, ALL).ok(), Some(0));
            assert!(began.elapsed() >= Duration::from_millis(300), "{scope}");
        }
        sandbox.clear();
        assert_eq!(sandbox.values(), "a b c");
    }
}

#[test]
fn a_clear_ends_a_stall_in_progress() {
    for scope in ["", " --topic t"] {
        let sandbox = after_one_record(1, &format!("slow-disk --delay-ms 600000{scope}"));
        std::thread::scope(|threads| {
            threads.spawn(|| sandbox.append("b"));
            sandbox.clear();
        });
        assert_eq!(sandbox.values(), "a b");
    }
}

#[test]
fn a_cluster_takes_the_first_record_after_a_clear() {
    for scenario in [
        "disk-failure",
        "disk-full",
        "disk-failure --broker 1",
        "power-cut --when now",
    ] {
        let sandbox = Sandbox::new(3);
        sandbox.append("a");
        sandbox.fault(&format!("scenario {scenario}"));
        if scenario.starts_with("disk") {
            // Whether it is stored depends on which broker leads.
            drop(sandbox.produce(T, "hit", 1));
        }
        sandbox.clear();
        assert_eq!(sandbox.leader().map(|(_, isr)| isr), Some(3), "{scenario}");
        assert_eq!(sandbox.produce(T, "b", ALL).ok(), Some(0), "{scenario}");
    }
}

#[test]
fn a_corrupt_record_fails_its_first_read() {
    let sandbox = after_one_record(1, "corrupt-record --topic t");
    sandbox.append("b");
    wait_until("an error", || {
        let part = sandbox.connect().fetch("t", 0, 1);
        assert!(part.records.unwrap_or_default().is_empty());
        part.error_code == CorruptMessage.code()
    });
    assert_eq!(sandbox.connect().fetch("t", 0, 0).error_code, 0);
    sandbox.clear();
    assert_eq!(sandbox.values(), "a b");
}

#[test]
fn a_power_cut_loses_what_was_not_synced() {
    let sandbox = after_one_record(1, "power-cut");
    assert!(sandbox.produce(T, "unsynced", ALL).is_err());
    assert_eq!(sandbox.fault("list")["down"][0], 1);
    assert_eq!(sandbox.leader(), None);
    sandbox.clear();
    assert_eq!(sandbox.values(), "a");
}

#[test]
fn a_power_cut_loses_an_acknowledged_record_only_without_sync() {
    let sandbox = after_one_record(1, "power-cut");
    sandbox.run("topics alter t --config durability=memory", "");
    assert_eq!(sandbox.produce(T, "unsynced", ALL).ok(), Some(0));
    sandbox.clear();
    assert_eq!(sandbox.values(), "a");
}

#[test]
fn a_killed_leader_is_replaced_and_loses_what_only_it_acknowledged() {
    let sandbox = after_one_record(3, "kill-leader --topic t --when next-record");
    let (old, _) = sandbox.leader().expect("a leader");
    assert_eq!(sandbox.produce(T, "unreplicated", 1).ok(), Some(0));
    wait_until("a failover", || {
        sandbox.leader().is_some_and(|(new, _)| new != old)
    });
    sandbox.append("b");
    sandbox.clear();
    assert_eq!(sandbox.values(), "a b");
}

#[test]
fn only_a_lost_response_leaves_its_record() {
    for (scenario, response, values) in [
        ("lose-response", None, "a b c d"),
        ("disconnect", None, "a d"),
        (
            "fail-requests --error NOT_ENOUGH_REPLICAS",
            Some(NotEnoughReplicas.code()),
            "a d",
        ),
    ] {
        let sandbox = after_one_record(1, &format!("{scenario} --count 2 --topic t"));
        assert_eq!(sandbox.produce(("other", 0), "spared", ALL).ok(), Some(0));
        let responses = ["b", "c", "d"].map(|value| sandbox.produce(T, value, ALL).ok());
        assert_eq!(responses, [response, response, Some(0)], "{scenario}");
        sandbox.clear();
        assert_eq!(sandbox.values(), values);
    }
}

/// Which of these requests fail. Each has a new connection, and they alternate between the partitions of `t`.
fn failures(sandbox: &Sandbox, requests: RangeInclusive<i32>) -> Vec<i32> {
    let fails = |number: &i32| sandbox.produce(("t", number % 2), "a", ALL).ok() != Some(0);
    requests.filter(fails).collect()
}

#[test]
fn a_consumer_whose_join_is_repeated_gets_its_partitions() {
    let sandbox = Sandbox::with(Command::new(program()), "--set offsets.commit.timeout.ms=200");
    sandbox.append("a");
    assert_eq!(sandbox.run("consume t --group first", ""), "a\n");
    sandbox.fault("scenario slow-disk --delay-ms 600");
    std::thread::scope(|scope| {
        let consumer = scope.spawn(|| sandbox.run("consume t --group g", ""));
        wait_until("the second write", || {
            sandbox.fault("list")["scenarios"][0]["fired"].as_u64() > Some(1)
        });
        sandbox.clear();
        assert_eq!(consumer.join().expect("it succeeds"), "a\n");
    });
}

fn two_shards() -> Sandbox {
    Sandbox::with(Command::new(program()), "--set shard.cores=2")
}

#[test]
fn after_hits_the_nth_matching_request_of_all_shards() {
    let sandbox = two_shards();
    for scenario in ["lose-response", "disconnect", "fail-requests"] {
        sandbox.fault(&format!("scenario {scenario} --topic t --after 4 --count 2"));
        assert_eq!(sandbox.produce(("other", 0), "uncounted", ALL).ok(), Some(0));
        sandbox.append("a command does not count");
        assert_eq!(failures(&sandbox, 1..=1), [0; 0]);
        let listing = sandbox.run("fault list", "");
        assert!(
            listing.contains("after=4") && listing.contains("it has seen 1 matching"),
            "{listing}"
        );
        assert_eq!(failures(&sandbox, 2..=8), [5, 6], "{scenario}");
        let listed = &sandbox.fault("list")["scenarios"][0];
        assert_eq!([&listed["after"], &listed["seen"], &listed["fired"]], [4, 8, 2]);
        sandbox.clear();
    }
}

#[test]
fn concurrent_connections_share_the_count() {
    let sandbox = two_shards();
    sandbox.fault("scenario fail-requests --after 57 --probability 1");
    let accepted: usize = std::thread::scope(|threads| {
        let producers = [0, 1, 0, 1, 0, 1].map(|partition| {
            let (mut client, batch) = (sandbox.connect(), plain(&[b"a".as_slice()]));
            threads.spawn(move || {
                (0..15)
                    .filter(|_| client.produce("t", partition, &batch).error_code == 0)
                    .count()
            })
        });
        producers.into_iter().map(|it| it.join().expect("it ends")).sum()
    });
    assert_eq!(accepted, 57);
}

#[test]
fn a_seed_repeats_its_faults_even_across_a_restart() {
    let (sandbox, wanted) = (two_shards(), [3, 9, 19, 20, 22]);
    sandbox.fault("scenario lose-response --after 2 --probability 30% --seed 7");
    assert_eq!(failures(&sandbox, 1..=22), wanted);
    assert!(sandbox.run("fault list", "").contains("probability=0.3 seed=7"));
    sandbox.clear();

    let body = r#"{"scenario": "fail-requests", "after": 2, "probability": 0.3, "seed": 7}"#;
    assert_eq!(sandbox.http("POST", &[JSON], body).0, 200);
    let before = failures(&sandbox, 1..=9);
    sandbox.fault("scenario kill-leader");
    sandbox.fault("clear --scenario kill-leader");
    assert_eq!([before, failures(&sandbox, 10..=22)].concat(), wanted);
    let listing: Value = serde_json::from_str(&sandbox.http("GET", &[], "").1).expect("JSON");
    let listed = &listing["scenarios"][0];
    assert_eq!(
        json!([
            listed["probability"],
            listed["seed"],
            listed["count"],
            listed["seen"],
            listed["fired"]
        ]),
        json!([0.3, 7, null, 22, wanted.len()])
    );
}

#[test]
fn a_cluster_counts_only_its_clients_requests() {
    let sandbox = Sandbox::new(3);
    sandbox.fault("scenario disconnect --api Fetch --after 1");
    sandbox.fault("scenario fail-requests --after 2");
    let codes = ["a", "b", "c", "d"].map(|value| sandbox.produce(T, value, ALL).ok());
    assert_eq!(codes, [0, 0, RequestTimedOut.code(), 0].map(Some));
    let listed = &sandbox.fault("list")["scenarios"];
    assert_eq!([&listed[0]["seen"], &listed[1]["seen"]], [0, 4]);
}

#[test]
fn the_command_refuses_bad_choices_of_requests() {
    for (options, cause) in [
        ("disconnect --after -1", "not negative"),
        ("disconnect --probability 0", "above 0"),
        ("disconnect --probability -0.5", "above 0"),
        ("disconnect --probability 20", "at most 1"),
        ("disconnect --probability nan", "at most 1"),
        ("disconnect --probability often", "0.2 or 20%"),
        ("disconnect --seed 7", "needs a probability"),
        ("disk-full --after 1", "takes no after"),
        ("kill-leader --probability 0.5", "takes no probability"),
    ] {
        let line = format!("fault scenario {options} --bootstrap {}", free_address());
        let output = cli(program(), &line.split(' ').collect::<Vec<_>>(), b"");
        assert!(
            output.code == 2 && output.stderr.contains(cause),
            "{options}: {output:?}"
        );
    }
}

#[test]
fn rules_say_why_they_have_not_fired_and_are_undone() {
    let sandbox = Sandbox::new(1);
    sandbox.fault("add bit-flip --operation read");
    sandbox.append("a");
    assert!(sandbox.run("fault list", "").contains("served from memory"));
    sandbox.fault("add enospc");
    fail_journal_write(&sandbox);
    assert_eq!(
        sandbox.produce(T, "refused", ALL).ok(),
        Some(KafkaStorageError.code())
    );
    sandbox.fault("clear");
    assert_eq!(sandbox.values(), "a");
}

#[test]
fn http_starts_lists_and_clears() {
    let sandbox = Sandbox::new(1);
    for fault in [
        r#"{"scenario": "disk-failure"}"#,
        r#"{"effect": "eio", "class": "journal"}"#,
    ] {
        assert_eq!(sandbox.produce(T, "a", ALL).ok(), Some(0));
        assert_eq!(sandbox.http("POST", &[JSON], fault).0, 200);
        fail_journal_write(&sandbox);
        assert_eq!(
            sandbox.produce(T, "refused", ALL).ok(),
            Some(KafkaStorageError.code())
        );
        wait_until("its report", || {
            sandbox.http("GET", &[], "").1.contains(r#""fired":1"#)
        });
        assert_eq!(sandbox.http("DELETE", &[], "").0, 200);
        assert!(!sandbox.http("GET", &[], "").1.contains("fired"));
    }
    assert_eq!(sandbox.values(), "a a");
}

#[test]
fn clearing_one_scenario_leaves_the_others_even_if_the_broker_restarts() {
    for other in ["slow-disk --delay-ms 10m", "kill-leader"] {
        let sandbox = after_one_record(1, "fail-requests --error NOT_ENOUGH_REPLICAS");
        sandbox.fault(&format!("scenario {other}"));
        let name = other.split(' ').next().expect("a name");
        assert_eq!(
            sandbox.fault(&format!("clear --scenario {name}"))["scenarios"][0]["scenario"],
            name
        );
        for code in [NotEnoughReplicas.code(), 0] {
            assert_eq!(sandbox.produce(T, "b", ALL).ok(), Some(code), "after {other}");
        }
        let delete = |name| {
            let target = format!("DELETE /api/v1/faults?scenario={name}");
            http::send(sandbox.dev.ready.admin, &target, &[], "", &Identity::default())
                .expect("a response")
                .0
        };
        assert_eq!(["no-such", "fail-requests"].map(delete), [400, 200]);
        assert!(!sandbox.http("GET", &[], "").1.contains("fired"));
    }
}

#[test]
fn http_refuses_web_pages_and_bad_input() {
    let (sandbox, good) = (Sandbox::new(1), r#"{"scenario": "disk-full"}"#);
    for (headers, status) in [
        (&[JSON, "Origin: http://page.example"][..], 403),
        (&[JSON, "Sec-Fetch-Site: same-origin"], 403),
        (&[JSON, "Host: rebound.example"], 403),
        (&["Content-Type: text/plain"], 415),
    ] {
        assert_eq!(sandbox.http("POST", headers, good).0, status, "{headers:?}");
    }
    assert_eq!(sandbox.http("POST", &[JSON], &" ".repeat(2049)).0, 413);
    for (body, cause) in [
        ("{", "not JSON"),
        (r#"{"scenario": "flood"}"#, "disk-full"),
        (r#"{"scenario": "disk-full", "topics": "t"}"#, "unknown field"),
        (r#"{"scenario": "disk-full", "topic": "absent"}"#, "absent"),
        (
            r#"{"scenario": "disk-full", "topic": "t", "partition": 2}"#,
            "partition 2",
        ),
        (r#"{"scenario": "disk-full", "broker": 2}"#, "no broker 2"),
        (r#"{"scenario": "disk-full", "count": 2}"#, "takes no count"),
        (r#"{"scenario": "fail-requests", "error": 0}"#, "unknown error"),
        (r#"{"scenario": "disconnect", "api": "Publish"}"#, "unknown API"),
        (r#"{"scenario": "disconnect", "after": -1}"#, "after must be"),
        (r#"{"scenario": "disconnect", "after": 1.5}"#, "after must be"),
        (r#"{"scenario": "disconnect", "times": 0}"#, "at least 1"),
        (r#"{"scenario": "disconnect", "probability": 0}"#, "above 0"),
        (r#"{"scenario": "disconnect", "probability": 1.5}"#, "at most 1"),
        (
            r#"{"scenario": "disconnect", "probability": true}"#,
            "probability: expected",
        ),
        (r#"{"scenario": "disconnect", "seed": "x"}"#, "seed must be"),
        (r#"{"scenario": "disconnect", "seed": 7}"#, "needs a probability"),
        (
            r#"{"scenario": "slow-disk", "probability": 0.5}"#,
            "takes no probability",
        ),
    ] {
        let (status, message) = sandbox.http("POST", &[JSON], body);
        assert!(
            status == 400 && message.contains(cause),
            "{body}: {status} {message}"
        );
    }
    assert_eq!(sandbox.produce(T, "a", ALL).ok(), Some(0));
}

#[test]
fn there_are_none_without_fault_injection() {
    let fixture = Fixture::new();
    let (broker, body) = (&fixture.broker, r#"{"scenario": "kill-leader"}"#);
    let response = http::send(
        broker.setup.admin,
        "POST /api/v1/faults",
        &[JSON],
        body,
        broker.setup.identity(),
    );
    assert_eq!(response.expect("a response").0, 404);
    let output = broker.cli(&["fault", "scenario", "kill-leader"], b"");
    assert!(
        output.code == 1 && output.stderr.contains("--enable-fault-injection"),
        "{output:?}"
    );
}
