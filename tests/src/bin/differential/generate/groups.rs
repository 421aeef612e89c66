//! Requests about groups. A classic group has at most one member, since a second join would block the connection.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Generate, Generator};
use crate::connection::Request;
use crate::json::{int, items, text};

pub(super) const GENERATORS: &[(&str, usize, Generate)] = &[
    ("JoinGroup", 8, join),
    ("SyncGroup", 6, sync),
    ("Heartbeat", 3, |g, _| classic_member(g)),
    ("LeaveGroup", 3, leave),
    ("ConsumerGroupHeartbeat", 14, consumer_heartbeat),
    ("OffsetCommit", 10, commit),
    ("OffsetFetch", 7, fetch_offsets),
    ("OffsetDelete", 2, delete_offsets),
    ("DescribeGroups", 4, |g, _| describe(g, "Groups")),
    ("ConsumerGroupDescribe", 3, |g, _| describe(g, "GroupIds")),
    ("DeleteGroups", 2, |g, _| json!({"GroupsNames": some_groups(g)})),
    ("ListGroups", 3, list),
    ("DescribeTopicPartitions", 2, describe_topic_partitions),
];

const CLASSIC: [&str; 2] = ["dynamic", "static"];
const MEMBER_ID_REQUIRED: i64 = 79;

#[derive(Default)]
pub(super) struct Groups {
    /// The member of each classic group that has one: its id, generation and instance id.
    classic: BTreeMap<String, (Value, i64, Value)>,
    /// The epoch and partitions of each KIP-848 member.
    consumers: BTreeMap<String, (i64, Value)>,
}

impl Groups {
    /// Returns a request that has to follow.
    pub(super) fn observe(&mut self, request: &Request, response: &Value) -> Option<Request> {
        let group = text(&request.body["GroupId"]).to_owned();
        match (request.api, int(&response["ErrorCode"])) {
            ("JoinGroup", MEMBER_ID_REQUIRED) => {
                let mut again = request.clone();
                again.body["MemberId"] = response["MemberId"].clone();
                return Some(again);
            }
            ("JoinGroup", 0) => {
                let known = self.classic.entry(group).or_insert((
                    Value::Null,
                    0,
                    request.body["GroupInstanceId"].clone(),
                ));
                (known.0, known.1) = (response["MemberId"].clone(), int(&response["GenerationId"]));
            }
            ("LeaveGroup", 0)
                if items(&response["Members"])
                    .iter()
                    .all(|member| member["ErrorCode"] == 0) =>
            {
                _ = self.classic.remove(&group);
            }
            ("ConsumerGroupHeartbeat", 0) => {
                let member = self
                    .consumers
                    .entry(text(&response["MemberId"]).to_owned())
                    .or_default();
                member.0 = int(&response["MemberEpoch"]).max(0);
                if !response["Assignment"].is_null() {
                    member.1 = response["Assignment"]["TopicPartitions"].clone();
                }
            }
            _ => {}
        }
        None
    }
}

fn named(g: &mut Generator, names: &[&str]) -> String {
    let name = g.pick(names);
    format!("{}{name}", g.prefix)
}

fn any_group(g: &mut Generator) -> String {
    named(g, &["dynamic", "static", "modern", "modern", "simple", "other"])
}

/// The fields with which a classic member names itself, mostly right.
fn classic_member(g: &mut Generator) -> Value {
    let group = named(g, &CLASSIC);
    let (id, generation, instance) =
        g.groups
            .classic
            .get(&group)
            .cloned()
            .unwrap_or((json!("stranger"), 1, Value::Null));
    let generation = g.mostly(generation, &[-1, generation + 1]);
    json!({
        "GroupId": group,
        "MemberId": g.mostly(id, &[json!("stranger"), json!("")]),
        "GroupInstanceId": g.mostly(instance, &[json!("other")]),
        "GenerationId": generation,
    })
}

fn join(g: &mut Generator, version: i16) -> Value {
    let group = named(g, &CLASSIC);
    let has_instance = version >= 5;
    let (id, instance) = match g.groups.classic.get(&group).cloned() {
        Some((id, _, instance)) if has_instance && !instance.is_null() => {
            (g.pick(&[id, json!("")]), instance)
        }
        Some((id, ..)) => (id, Value::Null),
        None => (
            json!(""),
            json!((has_instance && group.ends_with("static")).then_some("i")),
        ),
    };
    let topic = named(g, &["a", "a", "b"]);
    let subscription = [
        &[0, 0, 0, 0, 0, 1, 0, topic.len() as u8],
        topic.as_bytes(),
        &[0; 4],
    ]
    .concat();
    json!({
        "GroupId": if g.one_in(20) { "" } else { &group },
        "SessionTimeoutMs": g.mostly(1_800_000, &[5_999, 1_800_001]),
        "RebalanceTimeoutMs": 1_800_000,
        "MemberId": g.mostly(id, &[json!("stranger")]),
        "GroupInstanceId": instance,
        "ProtocolType": g.mostly("consumer", &["", "connect"]),
        "Protocols": [{"Name": g.mostly("range", &["other"]), "Metadata": subscription}],
    })
}

fn sync(g: &mut Generator, _: i16) -> Value {
    let mut request = classic_member(g);
    request["ProtocolType"] = json!(g.mostly("consumer", &["connect"]));
    request["ProtocolName"] = json!(g.mostly("range", &["other"]));
    request["Assignments"] = json!([{"MemberId": request["MemberId"], "Assignment": [g.between(0, 99)]}]);
    request
}

fn leave(g: &mut Generator, _: i16) -> Value {
    let own = classic_member(g);
    let member = json!({"MemberId": own["MemberId"], "GroupInstanceId": own["GroupInstanceId"]});
    json!({"GroupId": own["GroupId"], "MemberId": own["MemberId"], "Members": [member]})
}

fn remove(object: &mut Value, field: &str) -> Value {
    object
        .as_object_mut()
        .and_then(|fields| fields.remove(field))
        .unwrap_or_default()
}

/// Range is the assignor whose result the protocol determines.
fn consumer_heartbeat(g: &mut Generator, _: i16) -> Value {
    let id = g.pick(&["m1", "m2", "m3"]);
    let (epoch, owned) = g.groups.consumers.get(id).cloned().unwrap_or_default();
    let epoch = g.mostly(epoch, &[-1, -1, -2, -3, epoch + 1]);
    let is_full = epoch == 0 || g.one_in(3);
    json!({
        "GroupId": named(g, &["modern"]),
        "MemberId": id,
        "MemberEpoch": epoch,
        "InstanceId": (id == "m3").then_some("instance-3"),
        // Kafka resolves a valid pattern in the background, so its effect could not be compared.
        "SubscribedTopicRegex": g.one_in(30).then_some("("),
        "RebalanceTimeoutMs": if is_full { g.mostly(1_800_000, &[-1]) } else { -1 },
        "SubscribedTopicNames": is_full.then(|| [named(g, &["a", "a", "a", "b"])]),
        "ServerAssignor": g.mostly("range", &["range", "unknown"]),
        "TopicPartitions": if epoch == 0 { json!([]) } else { g.mostly(owned, &[Value::Null]) },
    })
}

fn topics(g: &mut Generator, list: &str, partition: fn(&mut Generator, i64) -> Value) -> Value {
    g.per_topic(Generator::topic, |g, topic| {
        json!({"Name": topic.name, "TopicId": topic.id, list: g.per_partition(topic, |g, index, _| partition(g, index))})
    })
}

fn commit(g: &mut Generator, _: i16) -> Value {
    let epoch = g.groups.consumers.get("m1").map_or(1, |member| member.0) + g.mostly(0, &[1]);
    let mut request = match g.between(0, 2) {
        0 => {
            let mut own = classic_member(g);
            own["GenerationIdOrMemberEpoch"] = remove(&mut own, "GenerationId");
            own
        }
        1 => json!({"GroupId": named(g, &["modern"]), "MemberId": "m1", "GenerationIdOrMemberEpoch": epoch}),
        _ => json!({"GroupId": any_group(g)}),
    };
    request["RetentionTimeMs"] = json!(g.pick(&[-1, 86_400_000]));
    request["Topics"] = topics(g, "Partitions", |g, index| {
        let metadata = g.mostly(json!("note"), &[Value::Null, json!("x".repeat(4_097))]);
        json!({"PartitionIndex": index, "CommittedOffset": g.between(-1, 99), "CommittedLeaderEpoch": g.between(-1, 3), "CommittedMetadata": metadata})
    });
    request
}

fn fetch_offsets(g: &mut Generator, version: i16) -> Value {
    let is_listed = version < 2 || g.one_in(2);
    if version < 8 {
        return json!({"GroupId": any_group(g), "RequireStable": g.one_in(2), "Topics": is_listed.then(|| g.partition_indexes(["Name", "PartitionIndexes"]))});
    }
    let topics = is_listed.then(|| topics(g, "PartitionIndexes", |_, index| json!(index)));
    json!({"Groups": [{"GroupId": any_group(g), "Topics": topics, "MemberId": g.mostly(None, &[Some("m1")])}]})
}

fn delete_offsets(g: &mut Generator, _: i16) -> Value {
    json!({"GroupId": any_group(g), "Topics": g.partitions(["Name", "Partitions"], |_, index, _| json!({"PartitionIndex": index}))})
}

fn some_groups(g: &mut Generator) -> Vec<String> {
    let mut groups = vec![any_group(g), any_group(g)];
    groups.dedup();
    groups
}

fn describe(g: &mut Generator, list: &str) -> Value {
    json!({list: some_groups(g), "IncludeAuthorizedOperations": g.one_in(2)})
}

fn list(g: &mut Generator, _: i16) -> Value {
    json!({"StatesFilter": g.pick(&[&[][..], &["stable", "Empty"]]), "TypesFilter": g.pick(&[&[][..], &["Consumer"], &["classic"]])})
}

fn describe_topic_partitions(g: &mut Generator, _: i16) -> Value {
    let topics = g.per_topic(Generator::topic, |_, topic| json!({"Name": topic.name}));
    let cursor = g
        .one_in(2)
        .then(|| json!({"TopicName": g.topic().name, "PartitionIndex": g.between(-1, 2)}));
    json!({"Topics": topics, "ResponsePartitionLimit": g.pick(&[1, 2, 3, 2_000]), "Cursor": cursor})
}
