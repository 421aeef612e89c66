//! Each fault scenario hits the next small record, says so, and is undone.

use std::time::{Duration, Instant};

use kafka_protocol::ResponseError::{CorruptMessage, KafkaStorageError, NotEnoughReplicas, RequestTimedOut};
use ringfence_harness::http;
use ringfence_harness::process::wait_until;
use ringfence_harness::security::Identity;

use super::Fixture;
use super::dev::{JSON, Sandbox};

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
