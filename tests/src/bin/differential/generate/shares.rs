//! Requests about share groups. Two consumers take records from one partition, and offsets are changed in another group.
//!
//! Kafka releases records in the background unless ShareAcknowledge asks for it, so nothing else releases any.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Generate, Generator, TIMEOUT_MS, records};
use crate::connection::Request;
use crate::json::{find, int, items, text};
use crate::shares::CURRENT_EPOCH;
use crate::symbols::UNKNOWN_TOPIC_ID;

pub(super) const GENERATORS: &[(&str, usize, Generate)] = &[
    ("Produce", 10, produce),
    ("ShareFetch", 18, fetch),
    ("ShareAcknowledge", 16, acknowledge),
    ("ShareGroupHeartbeat", 6, heartbeat),
    (
        "ShareGroupDescribe",
        3,
        |g, _| json!({"GroupIds": [any_group(g)], "IncludeAuthorizedOperations": g.one_in(2)}),
    ),
    ("DescribeShareGroupOffsets", 5, describe_offsets),
    ("AlterShareGroupOffsets", 3, alter_offsets),
    (
        "DeleteShareGroupOffsets",
        2,
        |g, _| json!({"GroupId": other_group(g), "Topics": [{"TopicName": g.topic().name}]}),
    ),
    ("DeleteGroups", 1, |g, _| json!({"GroupsNames": [other_group(g)]})),
    ("DescribeGroups", 1, |g, _| json!({"Groups": [any_group(g)]})),
    (
        "ConsumerGroupDescribe",
        1,
        |g, _| json!({"GroupIds": [any_group(g)]}),
    ),
    (
        "ListGroups",
        1,
        |g, _| json!({"TypesFilter": g.pick(&[&[][..], &["share"]])}),
    ),
    ("OffsetCommit", 2, commit),
    ("OffsetFetch", 1, fetch_offsets),
];

const ACCEPT: i64 = 1;
const RELEASE: i64 = 2;
const REJECT: i64 = 3;
const RENEW: i64 = 4;

#[derive(Clone, Default)]
struct Consumer {
    epoch: i64,
    held: BTreeSet<i64>,
}

#[derive(Default)]
pub(super) struct Consumers(BTreeMap<String, Consumer>);

impl Consumers {
    pub(super) fn observe(&mut self, request: &Request, response: &Value) {
        if response["ErrorCode"] != 0 {
            return;
        }
        let consumer = self
            .0
            .entry(text(&request.body["MemberId"]).to_owned())
            .or_default();
        consumer.epoch = int(&request.body["ShareSessionEpoch"]) + 1;
        let code = if request.api == "ShareFetch" { "AcknowledgeErrorCode" } else { "ErrorCode" };
        if request.body["IsRenewAck"] != true && find(response, code).iter().all(|it| **it == 0) {
            for batch in find(&request.body, "AcknowledgementBatches")
                .into_iter()
                .flat_map(items)
            {
                consumer.held.retain(|offset| {
                    !(int(&batch["FirstOffset"])..=int(&batch["LastOffset"])).contains(offset)
                });
            }
        }
        let acquired = find(response, "AcquiredRecords").into_iter().flat_map(items);
        consumer.held.extend(acquired.map(|it| int(&it["FirstOffset"])));
    }
}

/// Kafka loads a partition in the background, so the first fetch waits for a record.
pub(super) fn first_requests(g: &mut Generator) -> [Request; 4] {
    let group = format!("{}queue", g.prefix);
    let settings = [
        ("share.auto.offset.reset", "earliest"),
        ("share.record.lock.duration.ms", "600000"),
        ("share.delivery.count.limit", g.pick(&["3", "4", "5"])),
    ];
    let settings = settings.map(|(name, value)| json!({"Name": name, "Value": value}));
    let resource = json!({"ResourceType": 32, "ResourceName": group, "Configs": settings});
    let join = json!({"GroupId": group, "MemberId": "m", "MemberEpoch": 0, "SubscribedTopicNames": [format!("{}a", g.prefix)]});
    let fetch = json!({
        "GroupId": group, "MemberId": "c1", "MaxWaitMs": TIMEOUT_MS, "MinBytes": 1, "MaxBytes": 1 << 20, "MaxRecords": 500,
        "BatchSize": 500, "Topics": [{"TopicId": topic_id(g), "Partitions": [{}]}],
    });
    [
        Request::new("IncrementalAlterConfigs", 1, json!({"Resources": [resource]})),
        Request::new("ShareGroupHeartbeat", 1, join),
        Request::new("Produce", 9, produce(g, 9)),
        Request::new("ShareFetch", 2, fetch),
    ]
}

fn topic_id(g: &Generator) -> String {
    format!("{}a#0", g.prefix)
}

fn other_group(g: &mut Generator) -> String {
    let name = g.pick(&["idle", "idle", "joined", "consumers"]);
    format!("{}{name}", g.prefix)
}

fn any_group(g: &mut Generator) -> String {
    if g.one_in(2) { format!("{}queue", g.prefix) } else { other_group(g) }
}

fn produce(g: &mut Generator, version: i16) -> Value {
    let part = json!({"Index": 0, "Records": records::batch(g, version)});
    let topic = json!({"Name": format!("{}a", g.prefix), "TopicId": topic_id(g), "PartitionData": [part]});
    json!({"Acks": -1, "TimeoutMs": TIMEOUT_MS, "TopicData": [topic]})
}

/// Of some records that the consumer holds, and sometimes with a flaw.
fn acknowledgements(g: &mut Generator, consumer: &Consumer, types: &[i64]) -> Vec<Value> {
    let mut batches = Vec::new();
    for offset in consumer.held.iter().take(g.between(0, 9) as usize) {
        batches
            .push(json!({"FirstOffset": offset, "LastOffset": offset, "AcknowledgeTypes": [g.pick(types)]}));
    }
    let others = g
        .share_consumers
        .0
        .values()
        .flat_map(|it| &it.held)
        .copied()
        .find(|it| !consumer.held.contains(it));
    match (batches.last_mut(), others, g.between(0, 15)) {
        (Some(last), _, 0) => last["AcknowledgeTypes"] = g.pick(&[json!([]), json!([1, 1]), json!([9])]),
        (Some(last), _, 1) => last["LastOffset"] = json!(g.pick(&[-1, 100_000])),
        (_, Some(offset), 2 | 3) => {
            batches =
                vec![json!({"FirstOffset": offset, "LastOffset": offset, "AcknowledgeTypes": [ACCEPT]})];
        }
        _ => {}
    }
    batches
}

/// The fields that ShareFetch and ShareAcknowledge have in common.
fn in_session(g: &mut Generator, version: i16, types: &[i64]) -> Value {
    let member = g.pick(&["c1", "c2"]);
    let consumer = g.share_consumers.0.get(member).cloned().unwrap_or_default();
    // Kafka unloads a group's partitions when its last session ends.
    let unusual = if member == "c2" && consumer.held.is_empty() { -1 } else { consumer.epoch + 5 };
    let renews = version >= 2 && consumer.epoch > 0 && g.one_in(8);
    let batches = acknowledgements(g, &consumer, if renews { &[RENEW] } else { types });
    let index = if !batches.is_empty() && g.one_in(40) { 7 } else { 0 };
    json!({
        "GroupId": (!g.one_in(40)).then(|| format!("{}queue", g.prefix)),
        "MemberId": if g.one_in(40) { "x".repeat(g.pick(&[0, 37])) } else { member.to_owned() },
        "ShareSessionEpoch": g.mostly(consumer.epoch, &[unusual]),
        "IsRenewAck": renews,
        "Topics": [{"TopicId": topic_id(g), "Partitions": [{"PartitionIndex": index, "AcknowledgementBatches": batches}]}],
    })
}

fn fetch(g: &mut Generator, version: i16) -> Value {
    let mut request = in_session(g, version, &[0, ACCEPT, REJECT]);
    let is_strict = version >= 2 && g.one_in(2);
    let limit = if is_strict { g.between(1, 4) } else { 500 };
    let fetches = i64::from(request["IsRenewAck"] == false);
    for (field, value) in [
        ("MaxWaitMs", 5),
        ("MinBytes", 1),
        ("MaxBytes", 1 << 20),
        ("MaxRecords", limit),
        ("BatchSize", g.pick(&[1, 4, limit])),
    ] {
        request[field] = json!(value * fetches);
    }
    request["ShareAcquireMode"] = json!(i64::from(is_strict));
    // No unknown topic is fetched: Kafka may fail with an internal error for one.
    if g.one_in(4) {
        request["ForgottenTopicsData"] = json!([{"TopicId": UNKNOWN_TOPIC_ID, "Partitions": [0]}, {"TopicId": topic_id(g), "Partitions": [7]}]);
    }
    request
}

fn acknowledge(g: &mut Generator, version: i16) -> Value {
    // Records must fail often enough to be throttled.
    let types = g.pick(&[&[ACCEPT, RELEASE, REJECT][..], &[RELEASE], &[RELEASE]]);
    in_session(g, version, types)
}

/// Of a group's only member, to which Kafka too assigns every partition.
fn heartbeat(g: &mut Generator, _: i16) -> Value {
    let (group, topic) = (g.mostly("joined", &["consumers"]), format!("{}a", g.prefix));
    let epoch = g.pick(&[json!(0), json!(CURRENT_EPOCH), json!(CURRENT_EPOCH), json!(-1)]);
    json!({
        "GroupId": format!("{}{group}", g.prefix),
        "MemberId": g.mostly("m", &["m", ""]),
        "SubscribedTopicNames": (epoch == 0).then(|| g.mostly(Some([topic]), &[None])),
        "MemberEpoch": g.mostly(epoch, &[json!(-2), json!(1_000)]),
        "RackId": g.mostly(None, &[Some("rack"), Some("")]),
    })
}

fn describe_offsets(g: &mut Generator, _: i16) -> Value {
    // Kafka fails with an internal error for a negative index.
    let topics = g.one_in(2).then(|| {
        g.partitions(["TopicName", "Partitions"], |_, index, _| {
            json!(if index < 0 { 9 } else { index })
        })
    });
    json!({"Groups": [{"GroupId": any_group(g), "Topics": topics}]})
}

fn alter_offsets(g: &mut Generator, _: i16) -> Value {
    let topics = g.partitions(
        ["TopicName", "Partitions"],
        |g, index, log| json!({"PartitionIndex": if index < 0 { 9 } else { index }, "StartOffset": g.between(0, log.end)}),
    );
    json!({"GroupId": other_group(g), "Topics": topics})
}

fn commit(g: &mut Generator, _: i16) -> Value {
    let group = g.pick(&["queue", "consumers"]);
    let topic = json!({"Name": format!("{}a", g.prefix), "TopicId": topic_id(g), "Partitions": [{"CommittedOffset": 1}]});
    json!({"GroupId": format!("{}{group}", g.prefix), "Topics": [topic]})
}

fn fetch_offsets(g: &mut Generator, version: i16) -> Value {
    let mut topic = json!({"Name": format!("{}a", g.prefix), "PartitionIndexes": [0]});
    if version < 8 {
        return json!({"GroupId": any_group(g), "Topics": [topic]});
    }
    topic["TopicId"] = json!(topic_id(g));
    json!({"Groups": [{"GroupId": any_group(g), "Topics": [topic]}]})
}
