//! Transactions of two ids. Most requests come from the id's current producer, and some from a stale or unknown one.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Generate, Generator, TIMEOUT_MS};
use crate::connection::Request;
use crate::json::{find, int, text};

pub(super) const GENERATORS: &[(&str, usize, Generate)] = &[
    ("InitProducerId", 3, init),
    ("AddPartitionsToTxn", 8, add_partitions),
    ("AddOffsetsToTxn", 4, add_offsets),
    ("Produce", 14, produce),
    ("TxnOffsetCommit", 8, commit_offsets),
    ("EndTxn", 9, end),
    ("Fetch", 6, fetch),
    ("ListOffsets", 3, list_offsets),
    ("OffsetFetch", 4, fetch_offsets),
    ("DescribeProducers", 2, describe_producers),
    ("DescribeTransactions", 3, describe),
    ("ListTransactions", 3, list),
    ("WriteTxnMarkers", 2, write_markers),
];

const IDS: [&str; 2] = ["x", "y"];

#[derive(Clone, Default)]
struct Producer {
    id: Value,
    epoch: i64,
    /// The next sequence, by partition.
    sequences: BTreeMap<i64, i64>,
}

/// By transactional id.
#[derive(Default)]
pub(super) struct Producers(BTreeMap<String, Producer>);

impl Producers {
    pub(super) fn observe(&mut self, request: &Request, response: &Value) {
        let id = text(&request.body["TransactionalId"]);
        if id.is_empty() || find(response, "ErrorCode").into_iter().any(|code| *code != 0) {
            return;
        }
        let producer = self.0.entry(id.to_owned()).or_default();
        if request.api == "InitProducerId" || (request.api == "EndTxn" && request.version >= 5) {
            *producer = Producer {
                id: response["ProducerId"].clone(),
                epoch: int(&response["ProducerEpoch"]),
                sequences: BTreeMap::new(),
            };
        } else if request.api == "Produce" {
            let index = int(&request.body["TopicData"][0]["PartitionData"][0]["Index"]);
            *producer.sequences.entry(index).or_default() += 1;
        }
    }
}

pub(super) fn first_requests(prefix: &str) -> impl Iterator<Item = Request> {
    let init =
        move |name| json!({"TransactionalId": format!("{prefix}{name}"), "TransactionTimeoutMs": 600_000});
    IDS.into_iter()
        .map(move |name| Request::new("InitProducerId", 4, init(name)))
}

fn topic(g: &Generator) -> (String, String) {
    let name = format!("{}a", g.prefix);
    let id = g.topics[&name].id.clone();
    (name, id)
}

fn producer(g: &mut Generator) -> (String, Producer) {
    let id = g.pick(&IDS);
    let id = format!("{}{id}", g.prefix);
    let mut producer = g.transactional.0[&id].clone();
    match g.between(0, 24) {
        0 => producer.epoch += 3,
        1 if producer.epoch >= 2 => producer.epoch -= 2,
        2 => producer.id = json!(1_i64 << 60),
        _ => {}
    }
    (id, producer)
}

/// The body with the fields that name a producer.
fn from_producer(g: &mut Generator, mut body: Value) -> Value {
    let (id, producer) = producer(g);
    (body["TransactionalId"], body["ProducerId"], body["ProducerEpoch"]) =
        (json!(id), producer.id, json!(producer.epoch));
    body
}

fn init(g: &mut Generator, _: i16) -> Value {
    let id = g.pick(&IDS);
    json!({"TransactionalId": format!("{}{id}", g.prefix), "TransactionTimeoutMs": g.mostly(600_000, &[0, 900_001])})
}

fn add_partitions(g: &mut Generator, _: i16) -> Value {
    let (id, producer) = producer(g);
    let partitions = g.mostly(json!([0, 1]), &[json!([2]), json!([2, 7])]);
    json!({
        "V3AndBelowTransactionalId": id,
        "V3AndBelowProducerId": producer.id,
        "V3AndBelowProducerEpoch": producer.epoch,
        "V3AndBelowTopics": [{"Name": topic(g).0, "Partitions": partitions}],
    })
}

fn add_offsets(g: &mut Generator, _: i16) -> Value {
    from_producer(g, json!({"GroupId": format!("{}g", g.prefix)}))
}

fn produce(g: &mut Generator, _: i16) -> Value {
    let ((id, producer), (name, topic_id), index) = (producer(g), topic(g), g.between(0, 2));
    let sequence = producer.sequences.get(&index).copied().unwrap_or(0);
    let records = json!({
        "Timestamps": [g.producers.base_ms],
        "Codec": g.between(0, 3),
        "ValueBytes": 5,
        "Flaw": "transactional",
        "Producer": {"ProducerId": producer.id, "ProducerEpoch": producer.epoch, "Sequence": sequence},
    });
    let topic =
        json!({"Name": name, "TopicId": topic_id, "PartitionData": [{"Index": index, "Records": records}]});
    json!({"TransactionalId": id, "Acks": -1, "TimeoutMs": TIMEOUT_MS, "TopicData": [topic]})
}

fn commit_offsets(g: &mut Generator, _: i16) -> Value {
    let (name, id) = topic(g);
    let (index, offset) = (g.mostly(0, &[1, 7]), g.between(0, 1_000));
    let partition = json!({"PartitionIndex": index, "CommittedOffset": offset, "CommittedMetadata": ""});
    let topics = json!([{"Name": name, "TopicId": id, "Partitions": [partition]}]);
    let generation = g.mostly(-1, &[4]);
    from_producer(
        g,
        json!({"GroupId": format!("{}g", g.prefix), "GenerationIdOrMemberEpoch": generation, "Topics": topics}),
    )
}

fn end(g: &mut Generator, _: i16) -> Value {
    let body = json!({"Committed": g.one_in(2)});
    from_producer(g, body)
}

fn fetch(g: &mut Generator, _: i16) -> Value {
    let ((name, id), index) = (topic(g), g.between(0, 2));
    let offset = g.between(0, g.topics[&name].logs[index as usize].end);
    let partition = json!({"Partition": index, "FetchOffset": offset, "PartitionMaxBytes": 1 << 20});
    json!({"IsolationLevel": g.mostly(1, &[0]), "Topics": [{"Topic": name, "TopicId": id, "Partitions": [partition]}]})
}

fn list_offsets(g: &mut Generator, _: i16) -> Value {
    let partition = json!({"PartitionIndex": g.between(0, 2), "Timestamp": g.pick(&[-1, -1, -2, 0])});
    json!({"ReplicaId": -1, "IsolationLevel": 1, "Topics": [{"Name": topic(g).0, "Partitions": [partition]}]})
}

fn fetch_offsets(g: &mut Generator, _: i16) -> Value {
    let ((name, id), group) = (topic(g), format!("{}g", g.prefix));
    let topics = json!([{"Name": name, "PartitionIndexes": [0, 1]}]);
    let batched = json!([{"Name": name, "TopicId": id, "PartitionIndexes": [0, 1]}]);
    json!({"GroupId": group, "Topics": topics, "Groups": [{"GroupId": group, "Topics": batched}], "RequireStable": g.one_in(2)})
}

fn describe_producers(g: &mut Generator, _: i16) -> Value {
    json!({"Topics": [{"Name": topic(g).0, "PartitionIndexes": [0, 2]}]})
}

fn describe(g: &mut Generator, _: i16) -> Value {
    let other = g.pick(&["y", "missing"]);
    json!({"TransactionalIds": [format!("{}x", g.prefix), format!("{}{other}", g.prefix)]})
}

fn list(g: &mut Generator, _: i16) -> Value {
    let states = g.pick(&[
        json!([]),
        json!(["Ongoing"]),
        json!(["Empty", "CompleteAbort", "Unknown"]),
    ]);
    json!({"StateFilters": states, "TransactionalIdPattern": g.pick(&[None, Some(".*x"), Some("(")])})
}

/// An operator's abort, for a producer that has no transaction.
fn write_markers(g: &mut Generator, _: i16) -> Value {
    let topics = json!([{"Name": topic(g).0, "PartitionIndexes": [g.mostly(1, &[7])]}]);
    json!({"Markers": [{"ProducerId": 1_i64 << 61, "ProducerEpoch": 0, "Topics": topics}]})
}
