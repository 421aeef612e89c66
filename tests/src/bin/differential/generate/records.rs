//! Requests that write, read and delete records.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Value, json};

use super::{Generator, TIMEOUT_MS, Topic};
use crate::batches::FLAWS;
use crate::connection::Request;
use crate::json::{find, int, items, text};
use crate::side::LONG_WAIT_MS;
use crate::symbols::now_ms;

const HOUR_MS: i64 = 3_600_000;
const NO_LIMIT: i64 = 1 << 20;

/// The idempotent producers of a run, and their clock.
pub(super) struct Producers {
    ids: Vec<String>,
    /// Accepted batches by topic id, partition and producer.
    accepted: BTreeMap<(String, i64, String), Vec<Value>>,
    /// Most timestamps are just after this time, an hour before the run.
    pub(super) base_ms: i64,
}

impl Producers {
    pub(super) fn new() -> Producers {
        Producers {
            ids: Vec::new(),
            accepted: BTreeMap::new(),
            base_ms: now_ms() / 1000 * 1000 - HOUR_MS,
        }
    }

    pub(super) fn observe(&mut self, request: &Request, response: &Value) {
        self.ids.extend(response["ProducerId"].as_str().map(String::from));
        for topic in items(&request.body["TopicData"]) {
            let results = items(&response["Responses"]).iter();
            let results = results
                .filter(|result| result["Name"] == topic["Name"] || result["TopicId"] == topic["TopicId"]);
            let results = results.flat_map(|result| items(&result["PartitionResponses"]));
            for partition in items(&topic["PartitionData"]) {
                let batch = &partition["Records"];
                if let Some(producer) = batch["Producer"]["ProducerId"].as_str()
                    && results
                        .clone()
                        .any(|result| result["Index"] == partition["Index"] && result["ErrorCode"] == 0)
                {
                    let key = (
                        text(&topic["TopicId"]).to_owned(),
                        int(&partition["Index"]),
                        producer.to_owned(),
                    );
                    let accepted = self.accepted.entry(key).or_default();
                    if !accepted.contains(batch) {
                        accepted.push(batch.clone());
                    }
                }
            }
        }
    }
}

pub(super) fn produce(g: &mut Generator, version: i16) -> Value {
    if let Some(request) = g.one_in(5).then(|| irregular_produce(g, version)).flatten() {
        return request;
    }
    let acks = g.pick(&[-1, 1]);
    let acks = g.mostly(acks, &[0]);
    let topics = g.per_topic(Generator::topic, |g, topic| {
        let partitions = g.per_partition(topic, |g, index, _| {
            let mut records = batch(g, version);
            if acks != 0 && g.one_in(2) {
                records = idempotent(g, topic, index, records);
            }
            json!({"Index": index, "Records": records})
        });
        json!({"Name": topic.name, "TopicId": topic.id, "PartitionData": partitions})
    });
    // The timeout only limits the wait for followers.
    let timeout = g.mostly(TIMEOUT_MS, &[0]);
    json!({"Acks": acks, "TimeoutMs": timeout, "TopicData": topics})
}

/// One irregularity, in a request for one existing partition: Kafka fails a whole request for some of them.
fn irregular_produce(g: &mut Generator, version: i16) -> Option<Value> {
    let topic = Some(g.topic()).filter(|topic| !topic.logs.is_empty())?;
    let (mut acks, mut records) = (-1, batch(g, version));
    // Within the limits of every topic.
    records["ValueBytes"] = json!(5);
    records["Timestamps"] = (0..3).map(|_| g.producers.base_ms + g.between(0, 100)).collect();
    match g.between(0, 11) {
        0 => acks = g.pick(&[2, -2]),
        1 => records["Codec"] = json!(4),
        2 => records["Timestamps"][g.rng.index(3)] = json!(-1),
        _ => records["Flaw"] = json!(g.pick(FLAWS)),
    }
    let partition = json!({"Index": g.rng.index(topic.logs.len()), "Records": records});
    let topic = json!({"Name": topic.name, "TopicId": topic.id, "PartitionData": [partition]});
    Some(json!({"Acks": acks, "TimeoutMs": TIMEOUT_MS, "TopicData": [topic]}))
}

pub(super) fn batch(g: &mut Generator, version: i16) -> Value {
    let timestamps: Vec<i64> = (0..g.between(1, 5)).map(|_| timestamp(g)).collect();
    let last_codec = if version >= 7 { 4 } else { 3 };
    json!({"Timestamps": timestamps, "AllKeyed": g.one_in(2), "Codec": g.between(-2, last_codec).max(0), "ValueBytes": g.pick(&[-1, 0, 5, 40, 200])})
}

fn timestamp(g: &mut Generator) -> i64 {
    let outlier = if g.one_in(40) { g.pick(&[-5 * HOUR_MS, 3 * HOUR_MS / 2]) } else { 0 };
    g.producers.base_ms + g.between(0, 100) + outlier
}

/// A producer's next batch, a retry, or a batch with another epoch or sequence.
fn idempotent(g: &mut Generator, topic: &Topic, partition: i64, mut batch: Value) -> Value {
    let id = g.rng.pick(&g.producers.ids).clone();
    let id = if g.one_in(3) { id } else { g.producers.ids[0].clone() };
    let accepted = g
        .producers
        .accepted
        .get(&(topic.id.clone(), partition, id.clone()))
        .cloned();
    let (epoch, sequence) = match accepted.as_deref() {
        Some(accepted) if g.one_in(5) => return g.pick(accepted),
        Some([.., last]) => {
            let epoch = int(&last["Producer"]["ProducerEpoch"]);
            let next = int(&last["Producer"]["Sequence"]) + items(&last["Timestamps"]).len() as i64;
            let older = (epoch - 1).max(0);
            g.mostly(
                (epoch, next),
                &[
                    (epoch, next + 1),
                    (epoch, next - 1),
                    (epoch + 1, 0),
                    (epoch + 1, next),
                    (older, next),
                ],
            )
        }
        _ => (g.between(0, 1), 0),
    };
    batch["Producer"] = json!({"ProducerId": id, "ProducerEpoch": epoch, "Sequence": sequence});
    batch
}

fn offset(g: &mut Generator, log: &Range<i64>) -> i64 {
    let inside = g.between(log.start, log.end);
    g.mostly(inside, &[log.start - 1, log.end + 1, 0, -1, -2])
}

fn leader_epoch(g: &mut Generator) -> i64 {
    if g.one_in(20) { 1 } else { g.between(-1, 0) }
}

pub(super) fn fetch(g: &mut Generator, _: i16) -> Value {
    // One kind of limit at a time: Kafka charges the partial batch of a partition to the limit of the request.
    let limits_partitions = g.one_in(2);
    let limit = |g: &mut Generator, applies: bool| {
        if applies { g.pick(&[0, 1, 150, 400, 1500, NO_LIMIT, NO_LIMIT]) } else { NO_LIMIT }
    };
    let topics = g.per_topic(Generator::topic, |g, topic| {
        let partitions = g.per_partition(topic, |g, index, log| {
            json!({
                "Partition": index,
                "FetchOffset": offset(g, &log),
                "PartitionMaxBytes": limit(g, limits_partitions),
                "CurrentLeaderEpoch": leader_epoch(g),
                "LastFetchedEpoch": g.mostly(-1, &[0, 0, 1]),
                "LogStartOffset": g.mostly(-1, &[0, 99]),
            })
        });
        json!({"Topic": topic.name, "TopicId": topic.id, "Partitions": partitions})
    });
    let (session, session_epoch) = g.mostly((0, -1), &[(0, 0), (-1, -1), (77, -1), (77, 0), (0, 1), (77, 1)]);
    json!({
        "MaxWaitMs": g.mostly(0, &[-1, 5]),
        "MinBytes": g.mostly(1, &[-1, 0, NO_LIMIT]),
        "MaxBytes": limit(g, !limits_partitions),
        "IsolationLevel": g.between(0, 1),
        "SessionId": session,
        "SessionEpoch": session_epoch,
        "RackId": g.mostly("", &["rack"]),
        "Topics": topics,
        "ForgottenTopicsData": g.per_topic(Generator::topic, |_, topic| {
            json!({"Topic": topic.name, "TopicId": topic.id, "Partitions": [0]})
        }),
    })
}

/// The same fetch as a long poll for as many bytes as Kafka has just returned. It must not wait.
pub(super) fn satisfied_long_poll(fetch: &Request, response: &Value) -> Option<Request> {
    let sizes = [find(response, "Bytes"), find(response, "PartialBytes")];
    let bytes: i64 = sizes.into_iter().flatten().map(int).sum();
    let mut poll = fetch.clone();
    poll.body["MinBytes"] = json!(bytes);
    poll.body["MaxWaitMs"] = json!(LONG_WAIT_MS);
    (bytes > 0).then_some(poll)
}

pub(super) fn list_offsets(g: &mut Generator, _: i16) -> Value {
    let mut topics = g.partitions(["Name", "Partitions"], |g, index, _| {
        let time = if g.one_in(2) {
            timestamp(g)
        } else {
            g.pick(&[0, -1, -2, -3, -3, -3, -4, -5, -6, -7, i64::MAX])
        };
        json!({"PartitionIndex": index, "Timestamp": time, "CurrentLeaderEpoch": leader_epoch(g)})
    });
    g.maybe_repeat(&mut topics[0]["Partitions"]);
    json!({"ReplicaId": g.mostly(-1, &[-2, 0]), "IsolationLevel": g.between(0, 1), "Topics": topics, "TimeoutMs": TIMEOUT_MS})
}

pub(super) fn offset_for_leader_epoch(g: &mut Generator, _: i16) -> Value {
    let topics = g.partitions(["Topic", "Partitions"], |g, index, _| {
        json!({"Partition": index, "CurrentLeaderEpoch": leader_epoch(g), "LeaderEpoch": g.pick(&[0, 0, -1, 1])})
    });
    json!({"ReplicaId": g.mostly(-1, &[-2, 0]), "Topics": topics})
}

pub(super) fn delete_records(g: &mut Generator, _: i16) -> Value {
    let topics = g.partitions(
        ["Name", "Partitions"],
        |g, index, log| json!({"PartitionIndex": index, "Offset": offset(g, &log)}),
    );
    json!({"Topics": topics, "TimeoutMs": TIMEOUT_MS})
}

pub(super) fn init_producer_id(g: &mut Generator, _: i16) -> Value {
    let known = json!(g.rng.pick(&g.producers.ids));
    json!({
        "TransactionalId": g.mostly(None, &[Some("")]),
        "TransactionTimeoutMs": g.pick(&[-1, TIMEOUT_MS]),
        "ProducerId": g.pick(&[json!(-1), known]),
        "ProducerEpoch": g.between(-1, 0),
    })
}

pub(super) fn describe_producers(g: &mut Generator, _: i16) -> Value {
    json!({"Topics": g.partition_indexes(["Name", "PartitionIndexes"])})
}

/// With `acks=all`, so that every in-sync replica has the records when the next request is sent.
pub(super) fn acknowledged_produce(g: &mut Generator, version: i16) -> Value {
    let mut request = produce(g, version);
    (request["Acks"], request["TimeoutMs"]) = (json!(-1), json!(TIMEOUT_MS));
    request
}
