//! What a cluster says about its bucket and its tiered partitions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringfence_engine::types::TopicId;

use super::archive::{Archive, ArchivedTopic};
use crate::cli::output::CliError;
use crate::cli::preview::{Endpoint, Resource};
use crate::client::{Client, ClusterView};
use crate::core::tier::rebuild::Remembered;
use crate::core::tier::{ClusterPrefix, EARLIEST_LOCAL, LATEST_TIERED, Marks, TierError};
use crate::ordered::{CollectTree, Tree};
use crate::protocol::kafka::Api;
use crate::protocol::kafka::offsets::{ListOffsetsRequest, ListOffsetsResponse, PartitionTime, TopicTimes};
use crate::protocol::native::{NodeId, TIMESTAMP_EARLIEST};
use crate::settings::tier;

/// A broker that has just started needs a moment for its mark.
const MARK_WAIT: Duration = Duration::from_secs(10);
const MARK_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Target {
    pub(super) client: Client,
    pub(super) view: ClusterView,
    topics: BTreeMap<String, TopicId>,
}

impl Target {
    pub(super) async fn of(client: Client) -> Result<Target, CliError> {
        let view = crate::cli::cluster::look_if_allowed(&client)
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
            .map(|it| (it.name, it.id))
            .collect_tree();
        Ok(Target { client, view, topics })
    }

    /// The cluster's topic of the same name.
    pub(super) fn namesake(&self, topic: &ArchivedTopic) -> Option<TopicId> {
        self.topics.get(&topic.descriptor.name).copied()
    }

    pub(super) fn owns(&self, topic: &ArchivedTopic) -> bool {
        self.namesake(topic) == Some(topic.prefix.topic)
            && topic.descriptor.check_owner(self.view.info.cluster).is_ok()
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
            Some((node, url)) => format!("broker {} has {}={url:?}", node.0, tier::URL),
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

    async fn other_url(&self, archive: &Archive) -> Option<(NodeId, String)> {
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
                false => other = Some((node, url)),
            }
        }
        other
    }

    async fn unmarked(&self, archive: &Archive) -> Result<Vec<u32>, TierError> {
        let leaves_mark = |node: &&NodeId| {
            self.view
                .version(**node)
                .is_some_and(|it| !it.starts_with("0.4."))
        };
        let (mut nodes, began) = (
            Vec::from_iter(self.view.live.iter().filter(leaves_mark).map(|it| it.0)),
            Instant::now(),
        );
        loop {
            let marks = Marks::parse(
                &archive
                    .requests
                    .keys(ClusterPrefix(self.view.info.cluster).directory())
                    .await?,
            );
            nodes.retain(|it| !marks.brokers.contains(it));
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
        let partitions = Vec::from_iter(
            self.view
                .info
                .partitions
                .iter()
                .filter(|it| it.partition.topic == topic.prefix.topic),
        );
        let mut all = BTreeMap::from_items(partitions.iter().map(|it| {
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
            let led = Vec::from_iter(
                partitions
                    .iter()
                    .filter(|it| it.leader == Some(node))
                    .map(|it| it.partition.index),
            );
            if led.is_empty() {
                continue;
            }
            for timestamp in [TIMESTAMP_EARLIEST, EARLIEST_LOCAL, LATEST_TIERED] {
                let request = lookup(&topic.descriptor.name, &led, timestamp);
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

fn normalize(url: &str) -> std::path::PathBuf {
    url.strip_prefix("file://")
        .and_then(|path| std::fs::canonicalize(path).ok())
        .unwrap_or_else(|| url.into())
}
