//! A scenario hits what its options say, for as long as they say, and a clear brings back the first state.

use std::process::Command;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError::{KafkaStorageError, NotCoordinator};
use kafka_protocol::messages::{DescribeGroupsRequest, GroupId, MetadataRequest};
use ringfence_engine::types::PartitionId;
use ringfence_harness::http;
use ringfence_harness::kafka::{PRODUCE_VERSION, produce_request, topic_name};
use ringfence_harness::native::{self, Native};
use ringfence_harness::process::{cli, program, wait_until};
use ringfence_harness::security::Identity;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Acks, Request, Response};
use serde_json::Value;

use super::dev::Sandbox;
use super::plain;

const T: (&str, i32) = ("t", 0);
const ALL: i16 = -1;

fn get(sandbox: &Sandbox, path: &str) -> (u16, Value) {
    let (admin, target) = (sandbox.dev.ready.admin, format!("GET /api/v1/{path}"));
    let (status, body) = http::send(admin, &target, &[], "", &Identity::default()).expect("a response");
    (status, serde_json::from_str(&body).expect("JSON"))
}

fn fired(sandbox: &Sandbox) -> Value {
    sandbox.fault("list")["scenarios"][0]["fired"].clone()
}

/// Those of `t`, and then of the other topic.
fn leaders(sandbox: &Sandbox, other: &str) -> Vec<i32> {
    let mut topics = sandbox
        .connect()
        .call(9, &MetadataRequest::default().with_topics(None))
        .expect("metadata")
        .topics;
    let mut of = |name| {
        let topic = topics
            .iter_mut()
            .find(|it| it.name == Some(topic_name(name)))
            .expect("the topic");
        topic.partitions.sort_by_key(|it| it.partition_index);
        topic
            .partitions
            .iter()
            .map(|it| it.leader_id.0)
            .collect::<Vec<_>>()
    };
    [of("t"), of(other)].concat()
}

#[test]
fn a_failed_partition_spares_the_others_of_its_request() {
    let sandbox = Sandbox::new(1);
    sandbox.fault("scenario fail-requests --topic t --partition 0 --error KAFKA_STORAGE_ERROR");
    let [mut request, second] = [0, 1].map(|index| produce_request("t", index, &plain(&[b"a".as_slice()])));
    request.topic_data[0]
        .partition_data
        .extend(second.topic_data[0].partition_data.clone());
    let response = sandbox
        .connect()
        .call(PRODUCE_VERSION, &request)
        .expect("a response");
    let codes = response.responses[0]
        .partition_responses
        .iter()
        .map(|it| it.error_code);
    assert_eq!(Vec::from_iter(codes), [KafkaStorageError.code(), 0]);
    assert_eq!(sandbox.run("consume t", ""), "a\n");
}

#[test]
fn a_failed_partition_spares_the_others_of_its_native_request() {
    let sandbox = Sandbox::new(1);
    sandbox.fault("scenario fail-requests --topic t --partition 0 --error NOT_ENOUGH_REPLICAS");
    let mut client = Native::connect(sandbox.dev.ready.native, None).expect("a connection");
    let (topic, batch) = (client.topic("t").id, plain(&[b"a".as_slice()]));
    let requests = [0, 1].map(|index| native::produce(PartitionId { topic, index }, &batch, Acks::All));
    let [Request::Produce(mut request), Request::Produce(second)] = requests else {
        panic!("they are produce requests");
    };
    request.batches.extend(second.batches);
    let Ok(Response::Produce(response)) = client.call(&Request::Produce(request)) else {
        panic!("the whole request has failed");
    };
    let errors = response
        .partitions
        .iter()
        .map(|it| (it.partition.index, it.error));
    assert_eq!(
        Vec::from_iter(errors),
        [(0, Some(WireError::NotEnoughReplicas)), (1, None)]
    );
    assert_eq!(sandbox.run("consume t", ""), "a\n");
}

#[test]
fn a_failed_group_spares_the_others_of_its_request() {
    let sandbox = Sandbox::new(1);
    sandbox.append("a");
    for group in ["hit", "spared"] {
        sandbox.run(&format!("consume t --group {group}"), "");
    }
    sandbox.fault("scenario fail-requests --api DescribeGroups --group hit --error NOT_COORDINATOR");
    let describe = |groups: &[&'static str]| {
        let request = DescribeGroupsRequest::default()
            .with_groups(groups.iter().map(|it| GroupId((*it).into())).collect());
        let described = sandbox.connect().call(4, &request).expect("a response").groups;
        described
            .iter()
            .filter(|it| it.error_code != 0)
            .map(|it| (it.group_id.to_string(), it.error_code))
            .collect::<Vec<_>>()
    };
    assert_eq!(describe(&["spared"]), []);
    assert_eq!(
        describe(&["spared", "hit"]),
        [("hit".to_owned(), NotCoordinator.code())]
    );
}

#[test]
fn observers_and_other_clients_use_up_nothing() {
    let sandbox = Sandbox::new(1);
    sandbox.append("a");
    sandbox.fault("scenario disconnect --api Fetch");
    assert_eq!(
        get(&sandbox, "topic-records?topic=t").1["records"][0]["offset"],
        0
    );
    assert_eq!(sandbox.values(), "a");
    assert_eq!(fired(&sandbox), 0);
    sandbox.fault("clear");

    sandbox.fault("scenario lose-response --client-id ringfence-cli");
    assert_eq!(sandbox.produce(T, "b", ALL).ok(), Some(0));
    assert_eq!(fired(&sandbox), 0);
    sandbox.append("c");
    assert_eq!(fired(&sandbox), 1);
}

#[test]
fn a_delayed_response_comes_in_its_time_or_with_the_clear() {
    let sandbox = Sandbox::new(1);
    sandbox.fault("scenario delay-response --delay-ms 300");
    let began = Instant::now();
    assert_eq!(sandbox.produce(T, "a", ALL).ok(), Some(0));
    assert!(began.elapsed() >= Duration::from_millis(300));
    sandbox.clear();

    sandbox.fault("scenario delay-response --delay-ms 10h");
    std::thread::scope(|threads| {
        let producer = threads.spawn(|| sandbox.produce(T, "b", ALL));
        sandbox.fault("wait delay-response");
        assert_eq!(sandbox.values(), "a b");
        assert!(!producer.is_finished());
        sandbox.clear();
        assert_eq!(producer.join().expect("it ends").ok(), Some(0));
    });

    sandbox.fault("scenario delay-response --delay-ms 300 --client-id ringfence-cli");
    let began = Instant::now();
    sandbox.append("c");
    assert!(began.elapsed() >= Duration::from_millis(300));
}

#[test]
fn a_hung_request_has_no_effect_and_its_connection_closes_with_the_clear() {
    let sandbox = Sandbox::new(1);
    sandbox.fault("scenario hang-requests");
    assert_eq!(get(&sandbox, "faults?wait=hang-requests&timeout_ms=1").0, 504);
    assert_eq!(get(&sandbox, "faults?wait=disconnect").0, 400);
    std::thread::scope(|threads| {
        let producer = threads.spawn(|| sandbox.produce(T, "hung", ALL));
        assert_eq!(
            get(&sandbox, "faults?wait=hang-requests").1["scenarios"][0]["fired"],
            1
        );
        assert_eq!(sandbox.produce(T, "a", ALL).ok(), Some(0));
        assert!(!producer.is_finished());
        sandbox.clear();
        assert!(producer.join().expect("it ends").is_err());
    });
    assert_eq!(sandbox.values(), "a");
}

#[test]
fn a_scenario_ends_by_itself_and_keeps_its_count() {
    for scenario in [
        "kill-leader",
        "disk-full",
        "hang-requests --client-id ringfence-cli --count 99",
    ] {
        let sandbox = Sandbox::new(1);
        sandbox.fault(&format!("scenario {scenario} --duration-ms 2s"));
        sandbox.append("a");
        wait_until("its end", || {
            sandbox.fault("list")["scenarios"][0]["ended"] == true
        });
        // A busy host may have kept the record from meeting the others.
        assert!(scenario != "kill-leader" || fired(&sandbox) == 1);
        assert_eq!(
            sandbox.fault("clear")["restarting"],
            Value::Array(Vec::new()),
            "{scenario}"
        );
        assert_eq!(sandbox.values(), "a", "{scenario}");
    }
}

#[test]
fn only_the_named_leader_moves_and_a_clear_brings_it_back() {
    let sandbox = Sandbox::new(3);
    sandbox.run("topics create wide --partitions 6", "");
    sandbox.append("a");
    let first = leaders(&sandbox, "wide");
    for scenario in [
        "handover".to_owned(),
        format!("disk-full --partition 0 --broker {}", first[0]),
    ] {
        sandbox.fault(&format!("scenario {scenario} --topic t"));
        sandbox.append("b");
        sandbox.fault(&format!("wait {}", scenario.split(' ').next().expect("a name")));
        wait_until("the move", || leaders(&sandbox, "wide")[0] != first[0]);
        assert_eq!(leaders(&sandbox, "wide")[1..], first[1..], "{scenario}");
        let health = get(&sandbox, "health").1.to_string();
        assert!(
            !health.contains("refuses") && !health.contains("space"),
            "{health}"
        );
        sandbox.clear();
        assert_eq!(leaders(&sandbox, "wide"), first, "{scenario}");
    }

    sandbox.fault("scenario kill-leader --broker 2");
    wait_until("the console's count", || {
        get(&sandbox, "operations").1["scenarios"][0]["fired"] == 1
    });
    wait_until("the advice", || {
        get(&sandbox, "health")
            .1
            .to_string()
            .contains("ringfence fault clear")
    });
    sandbox.clear();
    assert_eq!(leaders(&sandbox, "wide"), first);
    assert_eq!(sandbox.values(), "a b b");
}

/// Brokers with the defaults of a host with eight cores, and a topic with partitions on all their owners.
fn large_sandbox(options: &str) -> Sandbox {
    let options = format!("{options} --set shard.pretend.cores=8 --topic wide:24");
    Sandbox::with(Command::new(program()), &options)
}

#[track_caller]
fn assert_no_shard_refuses_writes(sandbox: &Sandbox) {
    let health = get(sandbox, "health").1.to_string();
    assert!(!health.contains("refuses writes"), "{health}");
}

#[test]
fn a_rule_for_one_partition_moves_only_its_leader() {
    let sandbox = large_sandbox("--brokers 3");
    let first = leaders(&sandbox, "wide");
    let leader = sandbox.dev.ready.brokers[first[0] as usize - 1].native;
    let ask_leader = |command: &str| {
        let line = format!("fault {command} --bootstrap {leader}");
        let output = cli(program(), &line.split(' ').collect::<Vec<_>>(), b"");
        assert_eq!(output.code, 0, "{}", output.stderr);
    };
    let large = "a".repeat(500_000);
    for rule in ["enospc --operation allocate", "eio"] {
        ask_leader(&format!("add {rule} --topic t --partition 0"));
        wait_until("the move", || {
            sandbox.append(&large);
            leaders(&sandbox, "wide")[0] != first[0]
        });
        sandbox.append("b");
        assert_eq!(leaders(&sandbox, "wide")[1..], first[1..], "{rule}");
        assert_no_shard_refuses_writes(&sandbox);
        ask_leader("clear");
        assert_eq!(leaders(&sandbox, "wide"), first, "{rule}");
    }
}

#[test]
fn a_stalled_partition_stalls_no_shard() {
    let sandbox = large_sandbox("--brokers 1");
    sandbox.append("a");
    sandbox.fault("scenario slow-disk --topic t --partition 0 --delay-ms 10m");
    assert_eq!(sandbox.produce(T, "b", ALL).ok(), Some(KafkaStorageError.code()));
    for index in 0..24 {
        assert_eq!(
            sandbox.produce(("wide", index), "c", ALL).ok(),
            Some(0),
            "{index}"
        );
    }
    assert_no_shard_refuses_writes(&sandbox);
    sandbox.clear();
    assert_eq!(sandbox.values(), "a");
}

#[test]
fn the_console_shows_the_records_on_both_sides_of_a_damaged_batch() {
    let sandbox = Sandbox::new(1);
    sandbox.append("a\nb");
    sandbox.fault("scenario corrupt-record --topic t --partition 0");
    sandbox.append("damaged");
    sandbox.fault("wait corrupt-record");
    sandbox.append("c");
    for (route, wanted) in [
        ("topic-records?topic=t&order=newest", [3, 1, 0]),
        ("topic-records?topic=t&order=oldest", [0, 1, 3]),
        ("records?topic=t&partition=0", [0, 1, 3]),
        ("records?topic=t&partition=0&limit=3", [0, 1, 3]),
        ("records?topic=t&partition=0&offset=0", [0, 1, 3]),
    ] {
        let page = get(&sandbox, route).1;
        let offsets = page["records"]
            .as_array()
            .expect("records")
            .iter()
            .map(|it| it["offset"].clone());
        assert_eq!(Vec::from_iter(offsets), wanted, "{page}");
        assert!(
            page["errors"].to_string().contains("offsets 2 to 2 are damaged"),
            "{page}"
        );
    }
}

#[test]
fn options_that_cannot_apply_are_refused() {
    let sandbox = Sandbox::new(1);
    for (scenario, cause) in [
        ("disk-full --client-id a", "takes no client id"),
        ("disconnect --group g", "Produce names no group"),
        ("disconnect --duration-ms 0", "at least 1 ms"),
        ("handover --topic t", "needs a cluster"),
    ] {
        let line = format!(
            "fault scenario {scenario} --bootstrap {}",
            sandbox.dev.ready.native
        );
        let output = cli(program(), &line.split(' ').collect::<Vec<_>>(), b"");
        assert!(
            output.code != 0 && output.stderr.contains(cause),
            "{scenario}: {}",
            output.stderr
        );
    }
}

#[test]
fn a_topic_with_fewer_replicas_than_its_minimum_takes_writes_and_is_named() {
    for brokers in [1, 3] {
        let sandbox = Sandbox::new(brokers);
        let is_named = || {
            get(&sandbox, "health")
                .1
                .to_string()
                .contains("topic 'thin' has fewer replicas")
        };
        let factor = brokers.min(2);
        sandbox.run(
            &format!("topics create thin --replication-factor {factor} --config min.insync.replicas=3"),
            "",
        );
        sandbox.run("produce thin", "a\n");
        assert_eq!(sandbox.run("consume thin", ""), "a\n");
        wait_until("the warning", is_named);
        sandbox.run("topics alter thin --config min.insync.replicas=1", "");
        wait_until("its end", || !is_named());
    }
}
