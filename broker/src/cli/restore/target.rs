//! What a cluster says about its bucket and its tiered partitions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringfence_client::broker_state::metric;
use ringfence_client::{Client, ClusterView};
use ringfence_core::metadata::topic::command::Creation;
use ringfence_core::settings::tier::{self, CopyTag};
use ringfence_core::tier::claim::Place;
use ringfence_core::tier::rebuild::Remembered;
use ringfence_core::tier::{
    COPY, ClusterPrefix, DISPLACED, EARLIEST_LOCAL, INCARNATION, LATEST_TIERED, LOCATION, Marks, PLACE,
    TierError,
};
use ringfence_engine::types::TopicId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::offsets::{
    ListOffsetsRequest, ListOffsetsResponse, PartitionTime, TopicTimes,
};
use ringfence_protocol::native::{ClusterId, NodeId, TIMESTAMP_EARLIEST, TopicDeletion};

use super::archive::{Archive, ArchivedTopic};
use crate::cli::output::CliError;
use crate::cli::preview::{Endpoint, Resource, has_flag};

/// A broker that has just started needs a moment for its mark.
const MARK_WAIT: Duration = Duration::from_secs(10);
const MARK_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Target {
    pub(super) client: Client,
    pub(super) view: ClusterView,
    topics: BTreeMap<TopicId, String>,
}

impl Target {
    pub(super) async fn of(client: Client) -> Result<Target, CliError> {
        let view = crate::cli::cluster::view_if_allowed(&client)
            .await?
            .ok_or_else(|| {
                CliError::failed(
                    "this needs the rights Describe and Alter on the cluster; log in as an administrator",
                )
            })?;
        let topics = client
            .list_topics()
            .await?
            .into_iter()
            .map(|it| (it.id, it.name))
            .collect();
        Ok(Target { client, view, topics })
    }

    /// The id by which the bucket knows the cluster.
    pub(super) fn id(&self) -> ClusterId {
        let tag = self.figures(COPY).into_values().next();
        CopyTag::swap(tag.map(|it| CopyTag(it as u32)), self.view.info.cluster)
    }

    pub(super) fn prefix(&self) -> ClusterPrefix {
        ClusterPrefix(self.id())
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.topics.values().any(|it| it == name)
    }

    /// Of the cluster's topic with the same id. A recovery may have renamed it.
    pub(super) fn name_of(&self, topic: &ArchivedTopic) -> Option<&str> {
        self.topics.get(&topic.prefix.topic).map(String::as_str)
    }

    pub(super) fn owns(&self, topic: &ArchivedTopic) -> bool {
        self.name_of(topic).is_some() && topic.descriptor.check_owner(self.id()).is_ok()
    }

    /// Whether the cluster has the topic, with tiering enabled.
    pub(super) async fn is_tiered(&self, topic: &ArchivedTopic) -> Result<bool, CliError> {
        Ok(match self.name_of(topic) {
            Some(name) => has_flag(&self.client.describe_topic(name).await?, tier::ENABLE),
            None => false,
        })
    }

    /// Waits a while until no broker is deleting these topics any longer. Returns whether that is so.
    pub(super) async fn await_deletions(
        &self,
        is_meant: impl Fn(&TopicDeletion) -> bool,
    ) -> Result<bool, CliError> {
        let began = Instant::now();
        while self.client.deletions().await?.iter().any(&is_meant) {
            if began.elapsed() > MARK_WAIT {
                return Ok(false);
            }
            tokio::time::sleep(MARK_PAUSE).await;
        }
        Ok(true)
    }

    /// Fails as the creation would. The id of a deleted topic is free only once its tombstone is removed, just after its deletion.
    pub(super) async fn check_topic(&self, topic: &Creation) -> Result<(), CliError> {
        let began = Instant::now();
        loop {
            match crate::cli::topic_command::check(&self.client, topic.clone()).await {
                Err(error)
                    if error.wire() == Some(WireError::TopicAlreadyExists) && began.elapsed() < MARK_WAIT =>
                {
                    tokio::time::sleep(MARK_PAUSE).await;
                }
                result => return Ok(result?),
            }
        }
    }

    /// By broker.
    fn figures(&self, name: &str) -> BTreeMap<NodeId, u64> {
        let shards = self.view.info.shards.iter();
        shards
            .filter_map(|it| Some((it.node, metric(it, name)?)))
            .collect()
    }

    /// Of the brokers that respond and have a bucket.
    pub(super) fn incarnations(&self) -> BTreeMap<NodeId, u64> {
        self.figures(INCARNATION)
    }

    pub(super) fn places(&self) -> Vec<Place> {
        self.figures(PLACE)
            .into_values()
            .map(|it| Place(it as u32))
            .collect()
    }

    /// Whether a manifest with this location was written under the address by which this cluster knows its bucket.
    pub(super) fn has_location(&self, location: u32) -> bool {
        self.figures(LOCATION)
            .into_values()
            .any(|it| it == u64::from(location))
    }

    /// The brokers that respond, with their addresses.
    fn brokers(&self) -> Vec<(NodeId, String)> {
        let all = Vec::from_iter(
            self.client
                .topology()
                .nodes()
                .map(|(node, address)| (NodeId(node), address)),
        );
        all.into_iter()
            .filter(|(node, _)| self.view.version(*node).is_some())
            .collect()
    }

    /// Why this is not the cluster's bucket. A copy has the same marks, and another endpoint can have the same URL.
    pub(super) async fn mismatch(&self, archive: &Archive) -> Result<Option<String>, TierError> {
        let cause = match self.other_url(archive).await {
            Some(cause) => cause,
            None if self.figures(DISPLACED).values().any(|it| *it > 0) => {
                "a cluster that descends from the same disks holds it (see `ringfence topics take-over`)"
                    .to_owned()
            }
            None => match self.unmarked(archive).await?.as_slice() {
                [] => return Ok(None),
                nodes => format!("brokers {nodes:?} have not written to it"),
            },
        };
        Ok(Some(format!(
            "cluster {} does not use the bucket {}: {cause}",
            self.view.info.cluster, archive.url
        )))
    }

    /// Names a broker that has another bucket.
    pub(super) async fn other_url(&self, archive: &Archive) -> Option<String> {
        let (wanted, mut other) = (normalize(&archive.url.to_string()), None);
        for (node, address) in self.brokers() {
            let endpoint = Endpoint {
                client: self.client.clone(),
                address,
            };
            // Without the right to describe settings, the marks decide.
            let Ok(described) = endpoint
                .describe(
                    &[Resource::Brokers(Some(node.0))],
                    Some(vec![tier::URL.to_owned()]),
                )
                .await
            else {
                continue;
            };
            let url = described
                .into_iter()
                .flatten()
                .find_map(|it| it.value)
                .unwrap_or_default();
            match normalize(&url) == wanted {
                // Hosts may mount a directory in different places.
                true if archive.url.scheme == "file" => return None,
                true => {}
                false => other = Some(format!("broker {} has {}={url:?}", node.0, tier::URL)),
            }
        }
        other
    }

    async fn unmarked(&self, archive: &Archive) -> Result<Vec<u32>, TierError> {
        let responding = self
            .view
            .live
            .iter()
            .filter(|it| self.view.version(**it).is_some());
        let (mut nodes, began) = (Vec::from_iter(responding.map(|it| it.0)), Instant::now());
        loop {
            let marks = Marks::parse(&archive.requests.keys(self.prefix().directory()).await?);
            nodes.retain(|it| !marks.brokers.contains(&NodeId(*it)));
            if nodes.is_empty() || began.elapsed() > MARK_WAIT {
                return Ok(nodes);
            }
            tokio::time::sleep(MARK_PAUSE).await;
        }
    }

    /// By partition. A leader that waits for the bucket gives no offsets.
    pub(super) async fn remembered(
        &self,
        topic: &ArchivedTopic,
    ) -> Result<BTreeMap<u32, Remembered>, CliError> {
        let partitions: Vec<_> = self
            .view
            .info
            .partitions
            .iter()
            .filter(|it| it.partition.topic == topic.prefix.topic)
            .collect();
        let mut all = BTreeMap::from_iter(partitions.iter().map(|it| {
            (
                it.partition.index,
                Remembered {
                    epoch: it.leader_epoch.0,
                    ..Remembered::default()
                },
            )
        }));
        let mut transport = self.client.transport();
        for (node, address) in self.brokers() {
            let led: Vec<_> = partitions
                .iter()
                .filter(|it| it.leader == Some(node))
                .map(|it| it.partition.index)
                .collect();
            if led.is_empty() {
                continue;
            }
            for timestamp in [TIMESTAMP_EARLIEST, EARLIEST_LOCAL, LATEST_TIERED] {
                let request = lookup(self.name_of(topic).unwrap_or_default(), &led, timestamp);
                let response: ListOffsetsResponse = transport
                    .call(&address, Api::ListOffsets.header(9), &request)
                    .await?;
                for found in response
                    .topics
                    .iter()
                    .flat_map(|it| &it.partitions)
                    .filter(|it| it.error == 0)
                {
                    let (known, offset) = (
                        all.entry(found.index.cast_unsigned()).or_default(),
                        u64::try_from(found.offset).ok(),
                    );
                    match timestamp {
                        TIMESTAMP_EARLIEST => known.start = offset,
                        EARLIEST_LOCAL => known.local_start = offset,
                        _ => known.confirmed = Some(offset.map_or(0, |last| last + 1)),
                    }
                }
            }
        }
        Ok(all)
    }
}

fn lookup(name: &str, indexes: &[u32], timestamp: i64) -> ListOffsetsRequest {
    let partitions = indexes.iter().map(|index| PartitionTime {
        index: index.cast_signed(),
        current_epoch: -1,
        timestamp,
    });
    ListOffsetsRequest {
        replica: -1,
        topics: vec![TopicTimes {
            name: name.to_owned(),
            partitions: partitions.collect(),
        }],
        ..ListOffsetsRequest::default()
    }
}

/// Without surplus slashes and symbolic links.
fn normalize(url: &str) -> std::path::PathBuf {
    url.strip_prefix("file://")
        .and_then(|path| std::fs::canonicalize(path).ok())
        .unwrap_or_else(|| url.into())
}
