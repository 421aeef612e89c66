//! One of the two clusters, in Kafka's protocol. The versions of all requests exist from Kafka 3.1 to 4.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use ringfence_client::groups::{GroupClient, Positions, address};
use ringfence_client::transport::Transport;
use ringfence_client::{ClientConfig, ClientError, Credentials};
use ringfence_core::settings::mirrored::SourceSettings;
use ringfence_protocol::kafka::metadata::{
    ApiVersionsRequest, ApiVersionsResponse, DescribeClusterRequest, DescribeClusterResponse,
    MetadataRequest, MetadataResponse, MetadataTopic,
};
use ringfence_protocol::kafka::offsets::{
    ListOffsetsRequest, ListOffsetsResponse, PartitionTime, TopicTimes,
};
use ringfence_protocol::kafka::topics::{
    ConfigResource, DescribeConfigsRequest, DescribeConfigsResponse, Lineage,
};
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::kafka::{Api, RequestHeader, error_names};
use ringfence_protocol::native::{TIMESTAMP_EARLIEST, TIMESTAMP_LATEST};
use ringfence_protocol::topic_name::is_internal_topic;

use crate::cli::output::CliError;

/// Quotas can name it.
const CLIENT_ID: &str = "ringfence-mirror";
const TARGET_TIMEOUT: Duration = Duration::from_secs(10);
/// The first with topic ids.
pub(super) const FETCH: (Api, i16) = (Api::Fetch, 13);
const TOPIC_RESOURCE: i8 = 2;
const DESCRIBED_AT_ONCE: usize = 200;

/// What went wrong, in words that say on which side.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(super) struct SiteError(pub(super) String);

impl From<SiteError> for CliError {
    fn from(error: SiteError) -> CliError {
        CliError::Failed(error.0)
    }
}

impl From<ClientError> for SiteError {
    fn from(error: ClientError) -> SiteError {
        SiteError(error.to_string())
    }
}

pub(super) type Result<T> = std::result::Result<T, SiteError>;

#[derive(Debug, Clone, Copy)]
pub(super) enum Bound {
    Start,
    /// The high watermark.
    End,
    /// The start of the first open transaction, or else the end.
    Stable,
}

/// A cluster's brokers and topics, without the internal ones.
#[derive(Debug, Default)]
pub(super) struct Layout {
    pub(super) cluster: String,
    pub(super) brokers: BTreeMap<i32, String>,
    pub(super) topics: BTreeMap<String, MetadataTopic>,
}

#[derive(Debug, Clone)]
pub(super) struct Described {
    pub(super) settings: SourceSettings,
    /// Only Ringfence tells it.
    pub(super) lineage: Option<Lineage>,
}

impl Described {
    /// The lineage, if the topic is or was a copy from this cluster.
    pub(super) fn descent_from(&self, cluster: &str) -> Option<&Lineage> {
        self.lineage.as_ref().filter(|it| it.cluster == cluster)
    }

    /// Copying it back would revive a topic that was deleted there.
    pub(super) fn is_copy_from(&self, cluster: &str) -> bool {
        self.descent_from(cluster).is_some_and(|it| it.promoted_ms < 0)
    }
}

pub(super) type Descriptions = BTreeMap<String, Result<Described>>;

/// Clones share their connections.
#[derive(Clone)]
pub(super) struct Site {
    bootstrap: Rc<[String]>,
    credentials: Credentials,
    is_source: bool,
    timeout: Duration,
    known: Rc<RefCell<Known>>,
}

#[derive(Default)]
struct Known {
    /// The one that last answered is first.
    addresses: Vec<String>,
    idle: HashMap<String, Vec<Transport>>,
}

impl Site {
    pub(super) fn source(bootstrap: &str, credentials: Credentials, timeout: Duration) -> Site {
        let addresses = ClientConfig::new(bootstrap).bootstrap;
        Site {
            bootstrap: addresses.clone().into(),
            credentials,
            is_source: true,
            timeout,
            known: Rc::new(RefCell::new(Known {
                addresses,
                idle: HashMap::new(),
            })),
        }
    }

    /// `bootstrap` has native addresses.
    pub(super) fn target(bootstrap: &str, credentials: Credentials) -> Site {
        Site {
            is_source: false,
            ..Site::source(bootstrap, credentials, TARGET_TIMEOUT)
        }
    }

    pub(super) fn bootstrap(&self) -> &[String] {
        &self.bootstrap
    }

    fn transport(&self) -> Transport {
        let transport = Transport::new(self.credentials.clone()).with_timeout(self.timeout);
        if self.is_source { transport.to_kafka_listeners() } else { transport }
    }

    pub(super) fn group_client(&self) -> GroupClient {
        GroupClient::new(self.known.borrow().addresses.clone(), self.transport())
    }

    /// Fails unless the code of a response about `what` is 0.
    pub(super) fn check(&self, code: i16, what: &str) -> Result<()> {
        let side = if self.is_source { "the source" } else { "this cluster" };
        match code {
            0 => Ok(()),
            _ => Err(SiteError(format!(
                "{side} answers {} for {what}",
                error_names::name(code)
            ))),
        }
    }

    fn failure(&self, error: ClientError) -> SiteError {
        const HINT: &str = "check that it runs, that --source names its Kafka listeners, and that --source-config has their TLS and SASL settings";
        SiteError(match error {
            _ if !self.is_source => error.to_string(),
            ClientError::Connect { address, cause }
            | ClientError::Disconnected { address, cause }
            | ClientError::Resolve { address, cause }
            | ClientError::Protocol { address, cause } => {
                format!("cannot use the source at {address}: {cause}; {HINT}")
            }
            other => format!("cannot use the source: {other}"),
        })
    }

    pub(super) async fn call<T: Field>(
        &self,
        address: &str,
        (api, version): (Api, i16),
        body: &dyn Field,
    ) -> Result<T> {
        let idle = self.known.borrow_mut().idle.get_mut(address).and_then(Vec::pop);
        let mut transport = idle.unwrap_or_else(|| self.transport());
        let header = RequestHeader {
            client: Some(CLIENT_ID.to_owned()),
            ..api.header(version)
        };
        let result = transport.call(address, header, body).await;
        let idle = &mut self.known.borrow_mut().idle;
        match &result {
            Ok(_) => idle.entry(address.to_owned()).or_default().push(transport),
            // The other connections have probably ended too.
            Err(_) => _ = idle.remove(address),
        }
        result.map_err(|error| self.failure(error))
    }

    pub(super) async fn call_any<T: Field>(&self, api: (Api, i16), body: &dyn Field) -> Result<T> {
        let (addresses, mut first_error) = (self.known.borrow().addresses.clone(), None);
        for address in addresses {
            match self.call(&address, api, body).await {
                Ok(response) => {
                    self.known.borrow_mut().addresses.sort_by_key(|it| *it != address);
                    return Ok(response);
                }
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
        Err(first_error.unwrap_or_else(|| ClientError::NoBootstrap.into()))
    }

    /// An older Kafka would only close the connection.
    pub(super) async fn check_version(&self) -> Result<()> {
        let response: ApiVersionsResponse = self
            .call_any((Api::ApiVersions, 0), &ApiVersionsRequest::default())
            .await?;
        if response
            .apis
            .iter()
            .any(|it| it.api == FETCH.0.key() && it.last >= FETCH.1)
        {
            Ok(())
        } else {
            Err(SiteError(
                "the source is older than Kafka 3.1; upgrade it, or copy with MirrorMaker 2".to_owned(),
            ))
        }
    }

    /// Without this right, the source would leave groups out of its list and report no error.
    pub(super) async fn check_sees_all_groups(&self) -> Result<()> {
        const DESCRIBE: i32 = 1 << 8;
        if !self.is_source {
            return Ok(());
        }
        let request = DescribeClusterRequest {
            operations: true,
            ..DescribeClusterRequest::default()
        };
        let response: DescribeClusterResponse = self.call_any((Api::DescribeCluster, 0), &request).await?;
        match response.operations & DESCRIBE {
            0 => Err(SiteError(
                "the source may hide groups from this user; allow it Describe on the cluster".to_owned(),
            )),
            _ => Ok(()),
        }
    }

    /// Many silent brokers would otherwise take a timeout each. The next attempt begins with others.
    pub(super) async fn layout(&self) -> Result<Layout> {
        let patience = 3 * self.timeout + self.timeout / 2;
        let found = tokio::time::timeout(patience, self.read_layout()).await;
        found.unwrap_or_else(|_| {
            let addresses = &mut self.known.borrow_mut().addresses;
            let (silent, count) = (addresses[0].clone(), addresses.len());
            addresses.rotate_left(3 % count);
            let cause = format!(
                "neither it nor another broker answers within {} s",
                patience.as_secs()
            );
            Err(self.failure(ClientError::Connect {
                address: silent,
                cause,
            }))
        })
    }

    async fn read_layout(&self) -> Result<Layout> {
        let request = MetadataRequest {
            create_missing: false,
            ..MetadataRequest::default()
        };
        let response: MetadataResponse = self.call_any((Api::Metadata, 12), &request).await?;
        let brokers = response
            .brokers
            .iter()
            .map(|it| (it.node, address(&it.host, it.port)));
        let is_own = |name: &str| is_internal_topic(name) || name == "__remote_log_metadata";
        let topics = response.topics.into_iter().filter_map(|mut topic| {
            topic.partitions.sort_by_key(|it| it.index);
            Some((
                topic.name.clone().filter(|it| !topic.internal && !is_own(it))?,
                topic,
            ))
        });
        let layout = Layout {
            cluster: response.cluster.unwrap_or_default(),
            brokers: brokers.collect(),
            topics: topics.collect(),
        };
        if layout.brokers.is_empty() {
            return Err(SiteError("a cluster has no live broker yet; retry".to_owned()));
        }
        let addresses = &mut self.known.borrow_mut().addresses;
        addresses.retain(|it| self.bootstrap.contains(it) || layout.brokers.values().any(|live| live == it));
        addresses.extend(
            layout
                .brokers
                .values()
                .filter(|it| !addresses.contains(it))
                .cloned()
                .collect::<Vec<_>>(),
        );
        Ok(layout)
    }

    /// One bound of all partitions of these topics. Those whose leader does not tell it are left out.
    pub(super) async fn bounds<'a>(
        &self,
        layout: &Layout,
        names: impl Iterator<Item = &'a String>,
        bound: Bound,
    ) -> Positions {
        let mut led: BTreeMap<i32, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
        for (name, topic) in names.filter_map(|it| layout.topics.get_key_value(it)) {
            for part in &topic.partitions {
                led.entry(part.leader)
                    .or_default()
                    .entry(name)
                    .or_default()
                    .push(part.index);
            }
        }
        let calls = led
            .iter()
            .filter_map(|(node, topics)| Some(self.bounds_at(layout.brokers.get(node)?, topics, bound)));
        join_all(calls).await.into_iter().flatten().flatten().collect()
    }

    pub(super) async fn bounds_at(
        &self,
        address: &str,
        topics: &BTreeMap<&str, Vec<i32>>,
        bound: Bound,
    ) -> Result<Positions> {
        let time = |index: &i32| PartitionTime {
            index: *index,
            current_epoch: -1,
            timestamp: if matches!(bound, Bound::Start) { TIMESTAMP_EARLIEST } else { TIMESTAMP_LATEST },
        };
        let topics = topics.iter().map(|(name, indexes)| TopicTimes {
            name: (*name).to_owned(),
            partitions: indexes.iter().map(time).collect(),
        });
        let request = ListOffsetsRequest {
            isolation: matches!(bound, Bound::Stable).into(),
            topics: topics.collect(),
            ..ListOffsetsRequest::default()
        };
        let response: ListOffsetsResponse = self.call(address, (Api::ListOffsets, 6), &request).await?;
        let found = response.topics.iter().flat_map(|topic| {
            let known = topic
                .partitions
                .iter()
                .filter(|it| it.error == 0 && it.offset >= 0);
            known.map(|it| ((topic.name.clone(), it.index), it.offset))
        });
        Ok(found.collect())
    }

    pub(super) async fn describe(&self, names: &[&String]) -> Result<Descriptions> {
        let mut all = BTreeMap::new();
        for names in names.chunks(DESCRIBED_AT_ONCE) {
            let resources = names.iter().map(|name| ConfigResource {
                kind: TOPIC_RESOURCE,
                name: (*name).clone(),
                keys: None,
            });
            let request = DescribeConfigsRequest {
                resources: resources.collect(),
                with_lineage: Some(true),
                ..DescribeConfigsRequest::default()
            };
            let response: DescribeConfigsResponse =
                self.call_any((Api::DescribeConfigs, 4), &request).await?;
            for topic in response.resources {
                let checked = self.check(
                    topic.error,
                    "the topic's settings, which need the right DescribeConfigs",
                );
                let values = topic
                    .settings
                    .into_iter()
                    .filter_map(|it| Some((it.name, it.value?, it.source)));
                let (settings, lineage) = (SourceSettings::new(values), topic.lineage);
                all.insert(topic.name, checked.map(|()| Described { settings, lineage }));
            }
        }
        Ok(all)
    }
}
