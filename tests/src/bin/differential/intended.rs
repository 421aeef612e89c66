//! The intended differences from Kafka. An entry that no longer applies fails the test.
//!
//! One more is in [`crate::side`]: Kafka's first response about an automatically created topic is an error, so it is asked again.

use ringfence_core::settings::KEYS;
use serde_json::{Value, json};

use crate::compare::Difference;
use crate::connection::{Request, Sender};
use crate::json::{find, int};

/// A request and both responses.
pub(crate) struct Exchange<'a> {
    pub(crate) request: &'a Request,
    pub(crate) kafka: &'a Value,
    pub(crate) ringfence: &'a Value,
}

pub(crate) struct Intended {
    pub(crate) reason: &'static str,
    pub(crate) evidence: Evidence,
}

pub(crate) enum Evidence {
    /// Recognizes the difference in seeded runs.
    Matches(fn(&Exchange<'_>, &Difference) -> bool),
    /// The same, for a difference that takes several brokers.
    Replicated(fn(&Exchange<'_>, &Difference) -> bool),
    /// Requests that the generators avoid, for a given topic, each with the error codes of Kafka and Ringfence.
    Examples(fn(&str) -> Vec<(Request, Value)>),
}

impl Intended {
    pub(crate) fn explains(&self, exchange: &Exchange<'_>, difference: &Difference) -> bool {
        matches!(self.evidence, Evidence::Matches(matches) | Evidence::Replicated(matches) if matches(exchange, difference))
    }
}

pub(crate) const INTENDED: &[Intended] = &[
    Intended {
        reason: "APIs and feature flags of streams groups, the share coordinator, delegation tokens and KRaft are not served, so they are not advertised",
        evidence: Evidence::Matches(|e, d| e.request.api == "ApiVersions" && d.ringfence.is_null()),
    },
    Intended {
        reason: "A fetch lists no aborted transaction that begins after its records; Kafka lists some, which clients ignore",
        evidence: Evidence::Matches(|e, d| {
            let first = d
                .path
                .split("/AbortedTransactions/")
                .nth(1)
                .and_then(|rest| rest.split('/').next()?.parse().ok());
            let stable = find(e.kafka, "LastStableOffset");
            d.ringfence.is_null()
                && first.is_some_and(|first: i64| stable.iter().all(|stable| int(stable) <= first))
        }),
    },
    Intended {
        reason: "AddPartitionsToTxn 4 and 5 are for brokers, which use the native protocol",
        evidence: Evidence::Matches(|_, d| d.path == "/ApiKeys/24/MaxVersion" && d.ringfence == 3),
    },
    Intended {
        reason: "Feature levels are fixed, so each has one supported level and their epoch stays 0",
        evidence: Evidence::Matches(|_, d| {
            d.path == "/FinalizedFeaturesEpoch" && d.ringfence == 0
                || d.path.starts_with("/SupportedFeatures/group.version/") && d.ringfence == 1
                || d.path.starts_with("/SupportedFeatures/transaction.version/") && d.ringfence == 2
        }),
    },
    Intended {
        reason: "share.version stays 1, because 2 would promise dead-letter queues",
        evidence: Evidence::Matches(|_, d| d.path.contains("Features/share.version/") && d.ringfence == 1),
    },
    Intended {
        reason: "A share group's start offset is stored at once; Kafka stores it, and knows a lag, only with the next acknowledgement",
        evidence: Evidence::Matches(|_, d| {
            d.path.contains("queue/Topics/")
                && (d.path.ends_with("/StartOffset") || d.path.ends_with("/Lag") && d.kafka == -1)
                && int(&d.ringfence) > int(&d.kafka)
        }),
    },
    Intended {
        reason: "A share response without a new leader names broker -1; Kafka names broker 0, to which franz-go then turns",
        evidence: Evidence::Matches(|e, d| {
            let leader = |id: i32| json!(json!({"LeaderId": id, "LeaderEpoch": id}).to_string());
            e.request.api.starts_with("Share") && d.kafka == leader(0) && d.ringfence == leader(-1)
        }),
    },
    Intended {
        reason: "AlterShareGroupOffsets does not reveal the id of a topic that the client may not describe",
        evidence: Evidence::Matches(|e, d| {
            e.request.api == "AlterShareGroupOffsets"
                && e.request.sender == Sender::Restricted
                && d.path.ends_with("/TopicId")
                && d.ringfence == "0"
        }),
    },
    Intended {
        reason: "Quotas on connections and on partition changes are not enforced, so they are refused rather than ignored",
        evidence: Evidence::Examples(|_| {
            let quotas = [
                ("ip", "connection_creation_rate"),
                ("user", "controller_mutation_rate"),
            ];
            quotas
                .map(|(kind, key)| (validate_quota(kind, key), json!([0, 42])))
                .into()
        }),
    },
    Intended {
        reason: "Dead-letter queues are not implemented, so their settings are refused rather than ignored",
        evidence: Evidence::Examples(|_| {
            vec![(
                validate(32, "g", "errors.deadletterqueue.topic.name", "dlq.g"),
                json!([0, 40]),
            )]
        }),
    },
    Intended {
        reason: "A fetch returns whole batches only, so later partitions get the room that Kafka fills with a partial one",
        evidence: Evidence::Matches(|e, d| {
            let sum = |response, field| find(response, field).into_iter().map(int).sum::<i64>();
            let limit = int(&e.request.body["MaxBytes"]);
            let uses_room = || {
                sum(e.kafka, "Bytes") + sum(e.kafka, "PartialBytes") == limit
                    && sum(e.ringfence, "Bytes") <= limit
            };
            d.path.ends_with("/PartialBytes") && d.ringfence == 0
                || d.path.contains("/Batches/") && d.kafka.is_null() && uses_room()
        }),
    },
    Intended {
        reason: "Followers use the native protocol, so a client cannot pose as a replica to read uncommitted records",
        evidence: Evidence::Examples(|topic| {
            let body = json!({"ReplicaId": 2, "Topics": [{"Topic": topic, "Partitions": [{"PartitionMaxBytes": 100}]}]});
            vec![(Request::new("Fetch", 11, body), json!([6, 42]))]
        }),
    },
    Intended {
        reason: "Produce 0 to 2 gets an error that names the cause, where Kafka disconnects",
        evidence: Evidence::Examples(|topic| {
            (0..=2)
                .map(|version| (produce(version, topic, ""), json!(["disconnected", 43])))
                .collect()
        }),
    },
    Intended {
        reason: "Wrong offset deltas or record lengths, and bytes after a batch, are refused; Kafka serves them or drops them silently",
        evidence: Evidence::Examples(|topic| {
            let mut compressed = produce(9, topic, "record length");
            compressed.body["TopicData"][0]["PartitionData"][0]["Records"]["Codec"] = json!(1);
            let requests = [
                compressed,
                produce(9, topic, "offset deltas"),
                produce(9, topic, "trailing bytes"),
            ];
            requests.map(|request| (request, json!([0, 87]))).into()
        }),
    },
    Intended {
        reason: "Where bad input makes Kafka throw and return UNKNOWN_SERVER_ERROR, the error names the cause",
        evidence: Evidence::Matches(|_, d| {
            d.path.ends_with("/ErrorCode") && d.kafka == -1 && int(&d.ringfence) > 0
        }),
    },
    Intended {
        reason: "Harmless input that Kafka refuses is accepted: a base offset, any client name, topics that differ only in '.' and '_'",
        evidence: Evidence::Examples(|topic| {
            let create = |suffix: &str| {
                let topic =
                    json!({"Name": format!("{topic}{suffix}"), "NumPartitions": 1, "ReplicationFactor": 1});
                Request::new("CreateTopics", 7, json!({"Topics": [topic]}))
            };
            vec![
                (produce(9, topic, "base offset"), json!([87, 0])),
                (
                    Request::new("ApiVersions", 3, json!({"ClientSoftwareName": "a b"})),
                    json!([42, 0]),
                ),
                (create("."), json!([0, 0])),
                (create("_"), json!([17, 0])),
            ]
        }),
    },
    Intended {
        reason: "The synonyms of a setting are the broker settings that determine it here",
        evidence: Evidence::Matches(|_, d| {
            let synonym = d
                .path
                .split("/Synonyms/")
                .nth(1)
                .and_then(|rest| rest.split('/').next());
            let is_foreign = |name: &str| KEYS.iter().all(|key| key.name != name);
            let has_several_units = |name: &str| {
                name.starts_with("log.roll.") || matches!(name, "log.retention.ms" | "log.retention.hours")
            };
            (d.ringfence.is_null() || d.kafka.is_null())
                && synonym.is_some_and(|name| is_foreign(name) || has_several_units(name))
        }),
    },
    Intended {
        reason: "Segments may be smaller",
        evidence: Evidence::Examples(|topic| {
            vec![(validate(2, topic, "segment.bytes", "65536"), json!([40, 0]))]
        }),
    },
    Intended {
        reason: "Topics have four more settings",
        evidence: Evidence::Matches(|_, d| {
            let settings = [
                "/durability/",
                "/deletion.protection/",
                "/commit.rule/",
                "/remote.storage.delete.delay.ms/",
            ];
            d.kafka.is_null() && settings.iter().any(|name| d.path.contains(name))
        }),
    },
    Intended {
        reason: "Some broker settings for which Kafka needs a restart change at run time",
        evidence: Evidence::Matches(|_, d| {
            let keys = [
                "auto.create.topics.enable",
                "num.partitions",
                "log.retention.hours",
                "log.roll.hours",
            ];
            d.ringfence == false
                && keys
                    .iter()
                    .any(|key| d.path == format!("/Results/4:1/Configs/{key}/ReadOnly"))
        }),
    },
    Intended {
        reason: "A broker setting that would have no effect is refused; Kafka stores unknown ones for its plugins",
        evidence: Evidence::Examples(|_| {
            let settings = [("no.such.key", "1"), ("num.replica.fetchers", "2")];
            settings
                .map(|(key, value)| (validate(4, "1", key, value), json!([0, 42])))
                .into()
        }),
    },
    Intended {
        reason: "Loggers are named after this program's modules",
        evidence: Evidence::Examples(|_| {
            vec![
                (validate(8, "1", "kafka.server.KafkaApis", "WARN"), json!([0, 40])),
                (validate(8, "1", "ringfence_engine", "WARN"), json!([40, 0])),
            ]
        }),
    },
    Intended {
        reason: "A malformed batch fails its own partition, not the others in the request",
        evidence: Evidence::Examples(|topic| {
            let mut request = produce(9, topic, "magic 3");
            let partitions = &mut request.body["TopicData"][0]["PartitionData"];
            *partitions = json!([partitions[0], {"Index": 1, "Records": {"Timestamps": [1]}}]);
            vec![(request, json!([2, 0]))]
        }),
    },
    Intended {
        reason: "An unknown producer that starts mid-sequence retries for a second, so its earlier batches in flight are not shut out",
        evidence: Evidence::Examples(|topic| {
            let mut request = produce(9, topic, "");
            request.body["TopicData"][0]["PartitionData"][0]["Records"]["Producer"] =
                json!({"ProducerId": 0, "Sequence": 5});
            vec![(produce(9, topic, ""), json!([0, 0])), (request, json!([0, 6]))]
        }),
    },
    Intended {
        reason: "Producers expire by the time of their last write, which is what is reported, so loading old records keeps idempotence",
        evidence: Evidence::Matches(|_, d| d.path.ends_with("/LastTimestamp") && d.ringfence == "now"),
    },
    Intended {
        reason: "The response to a duplicate has no append time, which producer state does not keep; the stored records have it",
        evidence: Evidence::Matches(|e, d| {
            d.path.ends_with("/LogAppendTimeMs")
                && d.ringfence == -1
                && !find(&e.request.body, "Producer").is_empty()
        }),
    },
    Intended {
        reason: "A topic that is only validated gets no id; Kafka returns one that it never uses",
        evidence: Evidence::Matches(|e, d| {
            d.path.ends_with("/TopicId") && e.request.body["validateOnly"] == true && d.ringfence == "0"
        }),
    },
    Intended {
        reason: "The size of a partition excludes deleted records",
        evidence: Evidence::Matches(|_, d| {
            d.path.ends_with("/PartitionSize") && d.ringfence.is_u64() && int(&d.ringfence) < int(&d.kafka)
        }),
    },
    Intended {
        reason: "min.insync.replicas defaults to 2 with three replicas",
        evidence: Evidence::Replicated(|e, d| {
            e.request.api == "CreateTopics"
                && d.path.ends_with("/min.insync.replicas/Value")
                && d.kafka == "1"
                && d.ringfence == "2"
        }),
    },
    Intended {
        reason: "Deleting a topic without DELETE fails in the same way whether or not the topic exists",
        evidence: Evidence::Matches(|e, d| {
            e.request.api == "DeleteTopics"
                && e.request.sender == Sender::Restricted
                && (d.kafka == 3 || d.kafka == 100)
                && d.ringfence == 29
        }),
    },
    Intended {
        reason: "A change of settings is authorized before any validation; Kafka reports repeated keys, null values and a wrong broker first",
        evidence: Evidence::Matches(|e, d| {
            e.request.api.ends_with("AlterConfigs")
                && e.request.sender == Sender::Restricted
                && d.kafka == 42
                && (d.ringfence == 29 || d.ringfence == 31)
        }),
    },
    Intended {
        reason: "A batch is authorized before its framing is checked; Kafka reports a malformed one first",
        evidence: Evidence::Matches(|e, d| {
            e.request.api == "Produce"
                && e.request.sender == Sender::Restricted
                && !find(&e.request.body, "Flaw").is_empty()
                && (d.kafka == 2 || d.kafka == 87)
                && d.ringfence == 29
        }),
    },
    Intended {
        reason: "A follower sends a client to the leader whatever epoch it names; Kafka checks the epoch first",
        evidence: Evidence::Replicated(|_, d| {
            d.path.ends_with("/ErrorCode") && (d.kafka == 74 || d.kafka == 75) && d.ringfence == 6
        }),
    },
    Intended {
        reason: "Only the leader lists offsets; Kafka's followers do for the debugging replica id -2",
        evidence: Evidence::Replicated(|e, d| {
            e.request.api == "ListOffsets" && e.request.body["ReplicaId"] == -2 && d.ringfence == 6
        }),
    },
    Intended {
        reason: "A replica that stops below the minimum ISR leaves the ISR and stays eligible; Kafka runs without eligible replicas here",
        evidence: Evidence::Replicated(|_, d| {
            d.path.ends_with("-c/Partitions/0/IsrNodes") && d.kafka == json!([3]) && d.ringfence.is_null()
                || d.path.ends_with("/EligibleLeaderReplicas")
                    && d.kafka.is_null()
                    && d.ringfence == json!([3])
        }),
    },
    Intended {
        reason: "The controller that is named is the real one; Kafka names a random broker",
        evidence: Evidence::Replicated(|_, d| d.path == "/ControllerId" && int(&d.ringfence) > 0),
    },
];

fn validate(kind: i8, resource: &str, key: &str, value: &str) -> Request {
    let resource =
        json!({"ResourceType": kind, "ResourceName": resource, "Configs": [{"Name": key, "Value": value}]});
    Request::new(
        "IncrementalAlterConfigs",
        1,
        json!({"Resources": [resource], "ValidateOnly": true}),
    )
}

fn validate_quota(entity_type: &str, key: &str) -> Request {
    let entry = json!({"Entity": [{"EntityType": entity_type, "EntityName": null}], "Ops": [{"Key": key, "Value": 1000}]});
    Request::new(
        "AlterClientQuotas",
        1,
        json!({"Entries": [entry], "ValidateOnly": true}),
    )
}

fn produce(version: i16, topic: &str, flaw: &str) -> Request {
    let records = json!({"Timestamps": [1, 2], "Flaw": flaw});
    let topics = json!([{"Name": topic, "PartitionData": [{"Records": records}]}]);
    Request::new(
        "Produce",
        version,
        json!({"Acks": 1, "TimeoutMs": 60_000, "TopicData": topics}),
    )
}
