//! One of the two brokers: takes symbolic requests, and returns symbolic responses once their effects are visible.

use std::net::SocketAddr;
use std::time::Instant;

use serde_json::{Value, json};

use crate::connection::{Connection, Request, Sender};
use crate::generate::{any_acl, reset_brokers};
use crate::json::{edit_fields, find, int, items, text};
use crate::schema::Schemas;
use crate::shares::{self, MemberEpochs};
use crate::symbols::Symbols;

/// The `MaxWaitMs` of a fetch that has no reason to wait.
pub(crate) const LONG_WAIT_MS: u128 = 30_000;

const UNKNOWN_TOPIC_OR_PARTITION: i64 = 3;
const LEADER_NOT_AVAILABLE: i64 = 5;
const NOT_LEADER_OR_FOLLOWER: i64 = 6;
const COORDINATOR_LOAD_IN_PROGRESS: i64 = 14;
const CONCURRENT_TRANSACTIONS: i64 = 51;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Product {
    Kafka,
    /// Ringfence with embedded metadata.
    Standalone,
    /// Ringfence in a cluster, where the controller administers topics.
    Clustered,
}

pub(crate) struct Side<'a> {
    product: Product,
    connection: Connection<'a>,
    /// To the brokers after the first.
    others: Vec<Connection<'a>>,
    restricted: Option<Connection<'a>>,
    newcomer: Option<Connection<'a>>,
    symbols: Symbols,
    share_epochs: MemberEpochs,
    /// The names of this run's topics begin with it.
    prefix: String,
    /// A topic outside the runs; see [`Self::await_metadata`].
    marker: String,
    marks: u64,
}

impl<'a> Side<'a> {
    pub(crate) fn connect(product: Product, schemas: &'a Schemas, address: SocketAddr) -> Side<'a> {
        Side {
            product,
            connection: Connection::open(schemas, address),
            others: Vec::new(),
            restricted: None,
            newcomer: None,
            symbols: Symbols::new(0),
            share_epochs: MemberEpochs::default(),
            prefix: String::new(),
            marker: format!("marker-{}", std::process::id()),
            marks: 0,
        }
    }

    /// Adds the SASL listener of a broker that has the authorizer.
    pub(crate) fn with_sasl(mut self, schemas: &'a Schemas, address: SocketAddr) -> Side<'a> {
        self.restricted = Some(Connection::open(schemas, address).logged_in());
        self
    }

    /// Adds the other brokers of a cluster, in the order of their ids.
    pub(crate) fn with_others(mut self, schemas: &'a Schemas, addresses: &[SocketAddr]) -> Side<'a> {
        self.others = addresses
            .iter()
            .map(|at| Connection::open(schemas, *at))
            .collect();
        let count = addresses.len() + 1;
        let request = Request::new("Metadata", 12, json!({"Topics": []}));
        for connection in self.others.iter_mut().chain([&mut self.connection]) {
            connection.poll(&request, |response| items(&response["Brokers"]).len() == count);
        }
        self
    }

    /// Starts a run whose topics begin with `prefix`.
    pub(crate) fn begin(&mut self, prefix: &str) {
        let request = Request::new("Metadata", 12, json!({"Topics": [{"Name": self.marker}]}));
        let metadata = self
            .connection
            .poll(&request, |response| response["Topics"][0]["ErrorCode"] == 0);
        if self.others.is_empty() {
            self.await_coordinator();
        }
        self.prefix = prefix.to_owned();
        self.symbols = Symbols::new(int(&metadata["Topics"][0]["Partitions"][0]["LeaderEpoch"]));
        self.symbols.learn("ClusterId", "cluster", &metadata["ClusterId"]);
        let mut brokers = items(&metadata["Brokers"]).to_vec();
        brokers.sort_by_key(|broker| int(&broker["NodeId"]));
        for (index, broker) in brokers.iter().enumerate() {
            let request = Request::new("DescribeLogDirs", 4, json!({"Topics": null})).sent_to(index);
            let log_dirs = self.connection_for(&request).call(&request);
            self.symbols.learn("Host", "host", &broker["Host"]);
            self.symbols.learn("Port", "port", &broker["Port"]);
            self.symbols
                .learn("LogDir", "dir", &log_dirs["Results"][0]["LogDir"]);
        }
        if let Some(restricted) = &self.restricted {
            self.symbols
                .learn("Port", "sasl-port", &json!(restricted.address.port()));
        }
    }

    fn await_coordinator(&mut self) {
        for request in [
            Request::new("FindCoordinator", 3, json!({"Key": "g"})),
            Request::new("OffsetFetch", 7, json!({"GroupId": "g"})),
            Request::new("ListGroups", 4, json!({})),
            Request::new("FindCoordinator", 3, json!({"Key": "t", "KeyType": 1})),
            Request::new(
                "InitProducerId",
                4,
                json!({"TransactionalId": "t", "TransactionTimeoutMs": 1000}),
            ),
            Request::new("ListTransactions", 0, json!({})),
        ] {
            self.connection
                .poll(&request, |response| response["ErrorCode"] == 0);
        }
    }

    /// Deletes the topics, ACLs, quotas and broker settings of the run.
    pub(crate) fn end(&mut self) {
        self.delete_quotas();
        for request in reset_brokers() {
            let response = self.connection.call(&request);
            assert_eq!(response["Responses"][0]["ErrorCode"], 0, "{request}: {response}");
        }
        if self.restricted.is_some() {
            self.raw("DeleteAcls", 3, json!({"Filters": [any_acl()]}));
        }
        let topics = self.topics();
        self.raw(
            "DeleteTopics",
            5,
            json!({"TopicNames": find(&topics, "Name"), "TimeoutMs": 60_000}),
        );
    }

    fn delete_quotas(&mut self) {
        for entry in items(&self.connection.call(&all_quotas())["Entries"]) {
            let keys = find(entry, "Key").into_iter();
            let removals: Value = keys.map(|key| json!({"Key": key, "Remove": true})).collect();
            self.raw(
                "AlterClientQuotas",
                1,
                json!({"Entries": [{"Entity": entry["Entity"], "Ops": removals}]}),
            );
        }
    }

    pub(crate) fn call(&mut self, request: &Request) -> Value {
        let mut request = request.clone();
        self.symbols.resolve(&mut request.body);
        self.share_epochs.resolve(&mut request);
        let started = Instant::now();
        let mut response = self.call_and_retry(&request);
        if request.api == "ShareGroupHeartbeat" {
            self.share_epochs
                .await_assignment(&mut self.connection, &request, &mut response);
        }
        if request.api.contains("Share") {
            shares::normalize(&mut response);
        }
        if request.api == "Fetch" {
            response["Waited"] = json!(started.elapsed().as_millis() >= LONG_WAIT_MS);
        }
        if request.api == "InitProducerId" && response["ErrorCode"] == 0 {
            self.symbols
                .learn("ProducerId", "producer", &response["ProducerId"]);
        }
        if request.api == "EndTxn" {
            self.await_markers(&request.body["TransactionalId"]);
        }
        if request.api == "ListTransactions"
            && let Some(listed) = response["TransactionStates"].as_array_mut()
        {
            listed.retain(|it| text(&it["TransactionalId"]).starts_with(&self.prefix));
        }
        if request.api == "JoinGroup" && request.body["MemberId"] == "" && response["MemberId"] != "" {
            self.symbols.learn("MemberId", "member", &response["MemberId"]);
        }
        if request.api == "ListGroups"
            && let Some(groups) = response["Groups"].as_array_mut()
        {
            groups.retain(|group| text(&group["GroupId"]).starts_with(&self.prefix));
        }
        if let Some(Value::Array(resources)) = response.get_mut("ConfigResources") {
            let is_shared = |it: &Value| it["ResourceType"] != 2 && it["ResourceType"] != 32;
            resources.retain(|it| is_shared(it) || text(&it["ResourceName"]).starts_with(&self.prefix));
        }
        if request.api == "DescribeUserScramCredentials"
            && items(&request.body["Users"]).is_empty()
            && let Some(users) = response["Results"].as_array_mut()
        {
            users.retain(|user| text(&user["User"]).starts_with(&self.prefix));
        }
        if security_audit(&request).is_some() {
            self.await_metadata();
        }
        if may_change_metadata(&request) {
            self.await_metadata();
            for topic in items(&self.topics()) {
                self.symbols
                    .learn("TopicId", text(&topic["Name"]), &topic["TopicId"]);
            }
        }
        if asks_for_all_topics(&request) {
            self.hide_other_topics(&mut response);
        }
        self.symbols.symbolize(&mut response);
        response
    }

    /// Retries, as any client does, while producer ids are allocated or a topic is created in the background.
    fn call_and_retry(&mut self, request: &Request) -> Value {
        let transient: &[i64] = match self.product {
            // There, missing leaders are what is compared.
            _ if !self.others.is_empty() => &[COORDINATOR_LOAD_IN_PROGRESS],
            Product::Kafka if creates_missing_topics(request) => &[UNKNOWN_TOPIC_OR_PARTITION],
            Product::Clustered if creates_missing_topics(request) => {
                &[UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE]
            }
            // The audit after each metadata change thereby waits for new partitions to open.
            Product::Clustered if request.api == "ListOffsets" => {
                &[LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER]
            }
            _ => &[COORDINATOR_LOAD_IN_PROGRESS, CONCURRENT_TRANSACTIONS],
        };
        self.connection_for(request).poll(request, |response| {
            find(response, "ErrorCode")
                .into_iter()
                .all(|code| !transient.contains(&int(code)))
        })
    }

    fn await_markers(&mut self, id: &Value) {
        let request = Request::new("DescribeTransactions", 0, json!({"TransactionalIds": [id]}));
        self.connection.poll(&request, |response| {
            !text(&response["TransactionStates"][0]["TransactionState"]).starts_with("Prepare")
        });
    }

    fn connection_for(&mut self, request: &Request) -> &mut Connection<'a> {
        match (request.sender, &mut self.restricted) {
            (Sender::Superuser, _) if request.broker > 0 => &mut self.others[request.broker - 1],
            (Sender::Superuser, _) => &mut self.connection,
            (Sender::Restricted, Some(restricted)) => restricted,
            (Sender::Newcomer, Some(restricted)) if request.api == "SaslHandshake" => {
                self.newcomer.insert(restricted.another())
            }
            (Sender::Newcomer, Some(_)) => self.newcomer.as_mut().expect("a handshake comes first"),
            (_, None) => panic!("there is no SASL listener for {request}"),
        }
    }

    /// A controller may respond before the broker has applied a metadata change. The broker applies changes in order, so once a later one is visible the
    /// earlier one is in effect. It takes two marks because the first may be applied together with the change.
    fn await_metadata(&mut self) {
        if self.product == Product::Standalone {
            return;
        }
        for _ in 0..2 {
            self.marks += 1;
            let (key, mark) = ("delete.retention.ms", json!(self.marks.to_string()));
            let change = json!({"ResourceType": 2, "ResourceName": self.marker, "Configs": [{"Name": key, "Value": mark}]});
            self.raw("IncrementalAlterConfigs", 1, json!({"Resources": [change]}));
            let resource =
                json!({"ResourceType": 2, "ResourceName": self.marker, "ConfigurationKeys": [key]});
            let request = Request::new("DescribeConfigs", 4, json!({"Resources": [resource]}));
            self.connection
                .poll(&request, |response| find(response, "Value") == [&mark]);
        }
    }

    fn topics(&mut self) -> Value {
        let mut metadata = self.raw("Metadata", 12, json!({"Topics": null}));
        self.hide_other_topics(&mut metadata);
        metadata["Topics"].take()
    }

    fn hide_other_topics(&self, response: &mut Value) {
        edit_fields(response, &mut |field, value| {
            if let ("Topics", Some(topics)) = (field, value.as_array_mut()) {
                topics.retain(|topic| text(&topic["Name"]).starts_with(&self.prefix));
            }
        });
    }

    fn raw(&mut self, api: &'static str, version: i16, body: Value) -> Value {
        self.connection.call(&Request::new(api, version, body))
    }
}

fn asks_for_all_topics(request: &Request) -> bool {
    request
        .body
        .get("Topics")
        .is_some_and(|topics| items(topics).is_empty())
}

fn creates_missing_topics(request: &Request) -> bool {
    request.api == "Metadata" && (request.version < 4 || request.body["AllowAutoTopicCreation"] == true)
}

fn all_quotas() -> Request {
    Request::new("DescribeClientQuotas", 1, json!({}))
}

/// The query for the ACLs, users or quotas that `request` may change.
pub(crate) fn security_audit(request: &Request) -> Option<Request> {
    match request.api {
        "CreateAcls" | "DeleteAcls" => Some(Request::new("DescribeAcls", 3, any_acl())),
        "AlterClientQuotas" => Some(all_quotas()),
        "AlterUserScramCredentials" => Some(Request::new(
            "DescribeUserScramCredentials",
            0,
            json!({"Users": null}),
        )),
        _ => None,
    }
}

pub(crate) fn may_change_metadata(request: &Request) -> bool {
    let changes = [
        "CreateTopics",
        "DeleteTopics",
        "CreatePartitions",
        "AlterConfigs",
        "IncrementalAlterConfigs",
    ];
    changes.contains(&request.api) || creates_missing_topics(request)
}
