//! Seeded requests, mostly valid. The generator follows Kafka's responses to know which topics, offsets and sequences exist.

mod broker_configs;
mod cluster;
mod compaction;
mod configs;
mod groups;
mod quotas;
mod records;
mod security;
mod shares;
mod topics;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Range, RangeInclusive};

use ringfence_engine::io::rng::Rng;
use serde_json::{Value, json};

use crate::connection::{Request, Sender};
use crate::json::{int, items, text};
use crate::symbols::UNKNOWN_TOPIC_ID;

pub(crate) use broker_configs::reset_brokers;
pub(crate) use security::any_acl;

/// Seeds repeat their subjects with this period: 32 are about topics and 8 about groups; then, under ACLs, 8 and 4; then 10
/// are about transactions, and 4 about broker settings and quotas, the last of them under ACLs. The last 6 are
/// about share groups, 2 of them under ACLs.
pub(crate) const SEED_CYCLE: u64 = 72;

pub(crate) fn has_acls(seed: u64) -> bool {
    matches!(seed % SEED_CYCLE, 40..52 | 65 | 70..)
}

fn has_shares(seed: u64) -> bool {
    seed % SEED_CYCLE >= 66
}

fn has_transactions(seed: u64) -> bool {
    (52..62).contains(&(seed % SEED_CYCLE))
}

/// The served versions of each API.
pub(crate) type Versions = BTreeMap<String, RangeInclusive<i16>>;

/// Makes a request body for a version.
type Generate = fn(&mut Generator, i16) -> Value;

/// API, weight, generator.
const GENERATORS: &[(&str, usize, Generate)] = &[
    ("Produce", 30, records::produce),
    ("Fetch", 18, records::fetch),
    ("ListOffsets", 10, records::list_offsets),
    ("OffsetForLeaderEpoch", 2, records::offset_for_leader_epoch),
    ("DeleteRecords", 3, records::delete_records),
    ("InitProducerId", 2, records::init_producer_id),
    ("DescribeProducers", 2, records::describe_producers),
    ("Metadata", 4, topics::metadata),
    ("CreateTopics", 4, topics::create_topics),
    ("DeleteTopics", 2, topics::delete_topics),
    ("CreatePartitions", 2, topics::create_partitions),
    ("DescribeConfigs", 2, configs::describe),
    ("AlterConfigs", 2, configs::alter),
    ("IncrementalAlterConfigs", 4, configs::alter_incrementally),
    ("ListConfigResources", 1, configs::list_resources),
    ("UnregisterBroker", 1, cluster::unregister_broker),
    ("ApiVersions", 2, cluster::api_versions),
    ("DescribeCluster", 1, cluster::describe_cluster),
    ("FindCoordinator", 2, cluster::find_coordinator),
    ("ElectLeaders", 1, cluster::elect_leaders),
    ("AlterPartitionReassignments", 1, cluster::alter_reassignments),
    ("ListPartitionReassignments", 1, cluster::list_reassignments),
    ("DescribeLogDirs", 1, cluster::describe_log_dirs),
    ("AlterReplicaLogDirs", 1, cluster::alter_log_dirs),
];

/// For three brokers: the APIs whose response depends on the broker's role. None changes the metadata.
const REPLICATED: &[(&str, usize, Generate)] = &[
    ("Produce", 12, records::acknowledged_produce),
    ("Fetch", 10, records::fetch),
    ("ListOffsets", 6, records::list_offsets),
    ("OffsetForLeaderEpoch", 4, records::offset_for_leader_epoch),
    ("DeleteRecords", 2, records::delete_records),
    ("DescribeProducers", 4, records::describe_producers),
    ("Metadata", 2, topics::existing_metadata),
    ("DescribeTopicPartitions", 2, topics::describe_all_partitions),
    ("CreateTopics", 2, topics::validate_creation),
    ("DescribeCluster", 1, cluster::describe_cluster),
    ("ElectLeaders", 2, cluster::elect_preferred_leaders),
    ("ListPartitionReassignments", 1, cluster::list_reassignments),
    ("DescribeLogDirs", 2, cluster::describe_log_dirs),
];

const TIMEOUT_MS: i32 = 60_000;

/// These seeds start with [`compaction`]: one on a single node, one in a cluster.
const COMPACTION_SEEDS: [u64; 2] = [30, 31];

/// A topic that may or may not exist.
#[derive(Clone)]
struct Topic {
    name: String,
    id: String,
    /// Log start offset to high watermark, per partition. Empty when there is no such topic.
    logs: Vec<Range<i64>>,
}

pub(crate) struct Generator {
    rng: Rng,
    prefix: String,
    /// Deleted topics stay, with their last id.
    topics: BTreeMap<String, Topic>,
    producers: records::Producers,
    /// Each of Kafka's topic settings, with a value that it has reported.
    configs: BTreeMap<String, String>,
    planned: VecDeque<Request>,
    generators: Vec<(&'static str, usize, Generate)>,
    has_acls: bool,
    groups: groups::Groups,
    share_consumers: shares::Consumers,
    transactional: transactions::Producers,
    has_transactions: bool,
}

impl Generator {
    pub(crate) fn new(seed: u64, prefix: String) -> Generator {
        let topic = json!({"Name": format!("{prefix}a"), "NumPartitions": 3, "ReplicationFactor": 1});
        let planned = [
            Request::new("CreateTopics", 7, json!({"Topics": [topic]})),
            Request::new("InitProducerId", 4, json!({"TransactionalId": null})),
        ];
        let mut generator = Generator {
            rng: Rng::new(seed),
            prefix,
            topics: BTreeMap::new(),
            producers: records::Producers::new(),
            configs: BTreeMap::new(),
            planned: planned.into(),
            generators: match seed % SEED_CYCLE {
                0..32 | 40..48 => GENERATORS.to_vec(),
                _ if has_shares(seed) => shares::GENERATORS.to_vec(),
                62..66 => [broker_configs::GENERATORS, quotas::GENERATORS].concat(),
                _ if has_transactions(seed) => transactions::GENERATORS.to_vec(),
                _ => groups::GENERATORS.to_vec(),
            },
            has_acls: has_acls(seed),
            groups: groups::Groups::default(),
            share_consumers: shares::Consumers::default(),
            transactional: transactions::Producers::default(),
            has_transactions: has_transactions(seed),
        };
        if generator.has_transactions {
            generator
                .planned
                .extend(transactions::first_requests(&generator.prefix));
        }
        if has_shares(seed) {
            let requests = shares::first_requests(&mut generator);
            generator.planned.extend(requests);
        }
        if COMPACTION_SEEDS.contains(&seed) {
            let requests = compaction::requests(text(&topic["Name"]), generator.producers.base_ms);
            generator.planned.extend(requests);
        }
        if generator.has_acls {
            generator.add_security(seed);
        }
        generator
    }

    /// For a cluster of three brokers whose topics exist.
    pub(crate) fn replicated(seed: u64, prefix: String) -> Generator {
        let init = Request::new("InitProducerId", 4, json!({"TransactionalId": null}));
        Generator {
            rng: Rng::new(seed),
            planned: [init].into(),
            generators: REPLICATED.to_vec(),
            ..Generator::new(0, prefix)
        }
    }

    /// Ends the deletion of records, which waits for a replica that is down only in Ringfence.
    pub(crate) fn broker_stopped(&mut self) {
        self.generators.retain(|(api, ..)| *api != "DeleteRecords");
        self.planned.clear();
    }

    /// The broker for the next request, of so many. A planned request goes where the last one went.
    pub(crate) fn broker(&mut self, brokers: usize) -> usize {
        let planned = self.planned.front().map(|request| request.broker);
        planned.unwrap_or_else(|| self.rng.index(brokers))
    }

    fn add_security(&mut self, seed: u64) {
        // Each API has its own access rule, so the weights are more even.
        for (_, weight, _) in &mut self.generators {
            *weight = (*weight).clamp(3, 8);
        }
        self.generators.extend(security::GENERATORS);
        if has_shares(seed) {
            self.planned
                .extend(security::reset_without_topic_rights(&self.prefix));
        }
        let acls = security::first_acls(self, seed);
        // Random requests reach these access checks too rarely.
        let body = json!({"TransactionalId": "", "TransactionTimeoutMs": 1000});
        let transactional = Request::new("InitProducerId", 4, body).sent_by(Sender::Restricted);
        let records = json!({"Timestamps": [0], "Codec": 0, "ValueBytes": 5, "Flaw": "short length"});
        let topic =
            json!({"Name": format!("{}a", self.prefix), "PartitionData": [{"Index": 0, "Records": records}]});
        let malformed = Request::new(
            "Produce",
            9,
            json!({"Acks": -1, "TimeoutMs": 1000, "TopicData": [topic]}),
        );
        self.planned
            .extend([malformed.sent_by(Sender::Restricted), acls, transactional]);
    }

    pub(crate) fn request(&mut self, versions: &Versions) -> Request {
        if let Some(request) = self.planned.pop_front() {
            return request;
        }
        let weighted: Vec<_> = self
            .generators
            .iter()
            .flat_map(|row| std::iter::repeat_n(*row, row.1))
            .collect();
        let (api, _, generate) = self.pick(&weighted);
        let version = match api {
            // Half of the batches join their transaction implicitly.
            "Produce" if self.has_transactions => self.pick(&[3, 9, 10, 11, 12, 12, 13, 13]),
            _ => self.pick(&versions[api].clone().collect::<Vec<_>>()),
        };
        let mut request = Request::new(api, version, generate(self, version));
        if self.has_acls {
            request.sender = security::sender(self, api);
        }
        request
    }

    /// Learns from Kafka's response to a generated request.
    pub(crate) fn observe(&mut self, request: &Request, response: &Value) {
        match request.api {
            _ if self.has_transactions => self.transactional.observe(request, response),
            "ShareFetch" | "ShareAcknowledge" => self.share_consumers.observe(request, response),
            "InitProducerId" | "Produce" => self.producers.observe(request, response),
            "Fetch" if self.one_in(4) => self
                .planned
                .extend(records::satisfied_long_poll(request, response)),
            "SaslHandshake" if request.version > 0 && response["ErrorCode"] == 0 => {
                let login = security::login(self);
                self.planned.push_back(login);
            }
            "CreateTopics" if self.configs.is_empty() => {
                let configs = items(&response["Topics"][0]["Configs"]).iter();
                self.configs = configs
                    .map(|config| (text(&config["Name"]).into(), text(&config["Value"]).into()))
                    .collect();
            }
            _ => self.planned.extend(self.groups.observe(request, response)),
        }
    }

    /// Learns from Kafka's response to one of the `all_` requests.
    pub(crate) fn observe_state(&mut self, query: &Request, response: &Value) {
        if query.api == "Metadata" {
            self.topics.values_mut().for_each(|topic| topic.logs.clear());
        }
        for found in items(&response["Topics"]) {
            let (name, partitions) = (text(&found["Name"]).to_owned(), items(&found["Partitions"]));
            if query.api == "Metadata" {
                let (id, logs) = (text(&found["TopicId"]).to_owned(), vec![0..0; partitions.len()]);
                self.topics.insert(name.clone(), Topic { name, id, logs });
            } else if let Some(topic) = self.topics.get_mut(&name) {
                for partition in partitions.iter().filter(|it| it["ErrorCode"] == 0) {
                    let log = &mut topic.logs[int(&partition["PartitionIndex"]) as usize];
                    match int(&query.body["Topics"][0]["Partitions"][0]["Timestamp"]) {
                        -1 => log.end = int(&partition["Offset"]),
                        _ => log.start = int(&partition["Offset"]),
                    }
                }
            }
        }
    }

    pub(crate) fn all_metadata() -> Request {
        Request::new("Metadata", 12, json!({"Topics": null}))
    }

    pub(crate) fn all_configs(&self) -> Request {
        let keys: BTreeSet<&str> = configs::VALID.iter().map(|(key, _)| *key).collect();
        let resources = self
            .existing()
            .map(|topic| json!({"ResourceType": 2, "ResourceName": topic.name, "ConfigurationKeys": keys}));
        Request::new(
            "DescribeConfigs",
            1,
            json!({"Resources": resources.collect::<Value>()}),
        )
    }

    pub(crate) fn all_offsets(&self, timestamp: i64) -> Request {
        let topics = self.all_partitions(
            "Name",
            |index, _| json!({"PartitionIndex": index, "Timestamp": timestamp}),
        );
        Request::new("ListOffsets", 1, json!({"ReplicaId": -1, "Topics": topics}))
    }

    pub(crate) fn all_records(&self) -> Request {
        let topics = self.all_partitions(
            "Topic",
            |index, start| json!({"Partition": index, "FetchOffset": start, "PartitionMaxBytes": 1 << 20}),
        );
        Request::new("Fetch", 12, json!({"Topics": topics}))
    }

    fn all_partitions(&self, name_field: &str, partition: impl Fn(usize, i64) -> Value) -> Value {
        let topics = self.existing().map(|topic| {
            let partitions = topic
                .logs
                .iter()
                .enumerate()
                .map(|(index, log)| partition(index, log.start));
            json!({name_field: topic.name, "Partitions": partitions.collect::<Value>()})
        });
        topics.collect()
    }

    fn existing(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().filter(|topic| !topic.logs.is_empty())
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.rng.odds(1, count)
    }

    fn between(&mut self, low: i64, high: i64) -> i64 {
        low + self.rng.below((high - low + 1) as u64) as i64
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        self.rng.pick(choices).clone()
    }

    fn mostly<T: Clone>(&mut self, usual: T, unusual: &[T]) -> T {
        if self.one_in(8) { self.pick(unusual) } else { usual }
    }

    /// Sometimes lists the first element again.
    fn maybe_repeat(&mut self, list: &mut Value) {
        if let Some(list) = list
            .as_array_mut()
            .filter(|list| !list.is_empty() && self.one_in(15))
        {
            list.push(list[0].clone());
        }
    }

    /// A topic that may exist, be missing or have an invalid name.
    fn any_topic(&mut self) -> Topic {
        let letter = self.pick(&["a", "b", "c", "D_1", "e.2"]);
        let name = self.mostly(
            format!("{}{letter}", self.prefix),
            &["", "..", "a b", &"x".repeat(250)].map(String::from),
        );
        let known = self.topics.get(&name).cloned();
        known.unwrap_or(Topic {
            name,
            id: UNKNOWN_TOPIC_ID.to_owned(),
            logs: Vec::new(),
        })
    }

    /// A topic that usually exists.
    fn topic(&mut self) -> Topic {
        let existing: Vec<Topic> = self.existing().cloned().collect();
        if existing.is_empty() || self.one_in(8) {
            self.any_topic()
        } else {
            self.pick(&existing)
        }
    }

    /// A list with an element for each of one or two distinct topics.
    fn per_topic(
        &mut self,
        choose: fn(&mut Self) -> Topic,
        mut element: impl FnMut(&mut Self, &Topic) -> Value,
    ) -> Value {
        let mut topics: Vec<Topic> = (0..self.pick(&[1, 1, 2])).map(|_| choose(self)).collect();
        topics.dedup_by(|a, b| a.id == b.id);
        topics.iter().map(|topic| element(self, topic)).collect()
    }

    /// A list with an element for each of a few distinct partitions, which usually exist.
    fn per_partition(
        &mut self,
        topic: &Topic,
        mut element: impl FnMut(&mut Self, i64, Range<i64>) -> Value,
    ) -> Value {
        let count = topic.logs.len() as i64;
        let (mut seen, mut list) = (BTreeSet::new(), Vec::new());
        for _ in 0..self.between(1, 3) {
            let index = if count == 0 || self.one_in(25) {
                self.pick(&[-1, count])
            } else {
                self.between(0, count - 1)
            };
            if seen.insert(index) {
                list.push(element(
                    self,
                    index,
                    topic.logs.get(index as usize).cloned().unwrap_or_default(),
                ));
            }
        }
        list.into()
    }

    /// A list of topics, each with a list of partitions, under the given field names.
    fn partitions(
        &mut self,
        [name, list]: [&str; 2],
        mut element: impl FnMut(&mut Self, i64, Range<i64>) -> Value,
    ) -> Value {
        self.per_topic(
            Self::topic,
            |g, topic| json!({name: topic.name, list: g.per_partition(topic, &mut element)}),
        )
    }

    fn partition_indexes(&mut self, fields: [&str; 2]) -> Value {
        self.partitions(fields, |_, index, _| json!(index))
    }

    /// The brokers of a partition; only `[1]` is valid.
    fn replicas(&mut self) -> Value {
        self.mostly(
            json!([1]),
            &[json!([]), json!([2]), json!([1, 1]), json!([1, 2]), json!([-1])],
        )
    }
}
