//! Reads and changes settings with Kafka's requests, which alone tell where a value comes from.

use std::time::Duration;

use ringfence_client::Client;
use ringfence_client::executor::spawn_local;
use ringfence_core::settings::deletion::deleting_keys;
use ringfence_core::settings::describe::remark;
use ringfence_core::settings::forecast::{BrokerLayers, Edit, TopicView, meaning};
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::topics::{
    AlterConfigsResponse, ConfigResource, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, ResourceToAlter, SettingChange, SettingDescribed,
};
use ringfence_protocol::native::NodeId;
use ringfence_protocol::origin::Origin;

use crate::cli::output::CliError;

/// Kafka's numbers for the operations.
const SET: i8 = 0;
const DELETE: i8 = 1;
const TOPICS_PER_REQUEST: usize = 200;
/// A broker that takes longer counts as down.
const BROKER_TIMEOUT: Duration = Duration::from_secs(1);

/// The owner of settings.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    /// One broker, or all.
    Brokers(Option<u32>),
}

impl Resource<'_> {
    fn kind_and_name(self) -> (i8, String) {
        match self {
            Resource::Topic(name) => (2, name.to_owned()),
            Resource::Group(name) => (32, name.to_owned()),
            Resource::Brokers(node) => (4, node.map(|it| it.to_string()).unwrap_or_default()),
        }
    }
}

/// Where a value comes from, in a few words.
pub(in crate::cli) fn source(setting: &SettingDescribed) -> &str {
    let sources = [
        (Origin::Topic, "topic"),
        (Origin::Group, "group"),
        (Origin::DynamicBroker, "broker"),
        (Origin::DynamicCluster, "cluster"),
        (Origin::Broker, "static"),
    ];
    let known = sources
        .into_iter()
        .find(|(origin, _)| *origin as i8 == setting.source);
    let remark = setting.synonyms.first().and_then(|first| remark(&first.name));
    remark.unwrap_or(known.map_or("default", |(_, name)| name))
}

/// The broker that takes the requests.
pub(in crate::cli) struct Endpoint {
    pub(in crate::cli) client: Client,
    pub(in crate::cli) address: String,
}

impl Endpoint {
    pub(in crate::cli) async fn any(client: &Client) -> Result<Endpoint, CliError> {
        let address = client.any_connection().await?.address().to_owned();
        Ok(Endpoint {
            client: client.clone(),
            address,
        })
    }

    pub(in crate::cli) fn of_broker(&self, node: u32) -> Result<Endpoint, CliError> {
        let address = self.client.topology().address(NodeId(node));
        let unknown = format!("broker {node} is not in the cluster, or is down; see `ringfence cluster`");
        Ok(Endpoint {
            client: self.client.clone(),
            address: address.ok_or_else(|| CliError::failed(unknown))?,
        })
    }

    pub(in crate::cli) async fn alter(&self, resource: Resource<'_>, edit: &Edit) -> Result<(), CliError> {
        self.send(resource, edit, false).await
    }

    pub(super) async fn validate(&self, resource: Resource<'_>, edit: &Edit) -> Result<(), CliError> {
        self.send(resource, edit, true).await
    }

    async fn send(&self, resource: Resource<'_>, edit: &Edit, validate_only: bool) -> Result<(), CliError> {
        let set = edit
            .set
            .iter()
            .map(|(key, value)| (key, SET, Some(value.clone())));
        let all = set.chain(edit.unset.iter().map(|key| (key, DELETE, None)));
        let changes = all
            .map(|(key, operation, value)| SettingChange {
                name: key.clone(),
                operation,
                value,
            })
            .collect();
        let (kind, name) = resource.kind_and_name();
        let request = IncrementalAlterConfigsRequest {
            resources: vec![ResourceToAlter { kind, name, changes }],
            validate_only,
        };
        let header = Api::IncrementalAlterConfigs.header(1);
        let response: AlterConfigsResponse = self
            .client
            .transport()
            .call(&self.address, header, &request)
            .await?;
        response
            .resources
            .iter()
            .try_for_each(|it| CliError::check(it.error, it.message.as_ref()))
    }

    /// The settings of each resource; all of them without `keys`.
    pub(in crate::cli) async fn describe(
        &self,
        resources: &[Resource<'_>],
        keys: Option<Vec<String>>,
    ) -> Result<Vec<Vec<SettingDescribed>>, CliError> {
        let (mut transport, mut described) = (self.client.transport(), Vec::new());
        for some in resources.chunks(TOPICS_PER_REQUEST) {
            let named = some.iter().map(|resource| resource.kind_and_name());
            let request = DescribeConfigsRequest {
                with_lineage: None,
                resources: named
                    .map(|(kind, name)| ConfigResource {
                        kind,
                        name,
                        keys: keys.clone(),
                    })
                    .collect(),
                synonyms: true,
                documentation: false,
            };
            let response: DescribeConfigsResponse = transport
                .call(&self.address, Api::DescribeConfigs.header(4), &request)
                .await?;
            for resource in response.resources {
                CliError::check(resource.error, resource.message.as_ref())?;
                described.push(resource.settings);
            }
        }
        Ok(described)
    }

    pub(in crate::cli) async fn describe_broker(&self, node: u32) -> Result<Vec<SettingDescribed>, CliError> {
        let mut described = self.describe(&[Resource::Brokers(Some(node))], None).await?;
        Ok(described.pop().unwrap_or_default())
    }

    /// Whether neither the topic nor this broker sets a retention, so that old timestamps delete nothing.
    pub(in crate::cli) async fn has_built_in_retention(&self, topic: &str) -> Result<bool, CliError> {
        let described = self
            .describe(&[Resource::Topic(topic)], Some(vec!["retention.ms".to_owned()]))
            .await?;
        Ok(described.iter().flatten().any(|it| source(it) == "default"))
    }

    /// The brokers that respond; at least one.
    pub(super) async fn brokers(&self) -> Result<Vec<BrokerLayers>, CliError> {
        let any = self.client.any_connection().await?;
        let first = any.hello().node.0;
        let others = Vec::from_iter(self.client.topology().nodes().filter(|(node, _)| *node != first));
        let tasks: Vec<_> = others
            .into_iter()
            .map(|(node, address)| {
                let other = Endpoint {
                    client: self.client.clone(),
                    address,
                };
                spawn_local(async move { tokio::time::timeout(BROKER_TIMEOUT, other.layers(node)).await })
            })
            .collect();
        let mut brokers = vec![Endpoint::any(&self.client).await?.layers(first).await?];
        for task in tasks {
            if let Ok(Ok(Ok(layers))) = task.await {
                brokers.push(layers);
            }
        }
        Ok(brokers)
    }

    async fn layers(&self, node: u32) -> Result<BrokerLayers, CliError> {
        let mut layers = BrokerLayers {
            node: NodeId(node),
            ..BrokerLayers::default()
        };
        for synonym in self
            .describe_broker(node)
            .await?
            .into_iter()
            .flat_map(|it| it.synonyms)
        {
            let layer = match synonym.source {
                it if it == Origin::DynamicBroker as i8 => &mut layers.own,
                it if it == Origin::DynamicCluster as i8 => &mut layers.cluster,
                it if it == Origin::Broker as i8 => &mut layers.file,
                _ => continue,
            };
            layer.extend(synonym.value.map(|value| (synonym.name, value)));
        }
        Ok(layers)
    }

    /// Fills in the values that matter for an edit.
    pub(super) async fn read_values(&self, topics: &mut [TopicView], edit: &Edit) -> Result<(), CliError> {
        let keys = edit
            .keys()
            .map(meaning)
            .map(str::to_owned)
            .chain(deleting_keys().map(str::to_owned))
            .collect();
        let resources: Vec<_> = topics.iter().map(|topic| Resource::Topic(&topic.name)).collect();
        let described = self.describe(&resources, Some(keys)).await?;
        for (topic, settings) in topics.iter_mut().zip(described) {
            for setting in settings {
                let mut synonyms = setting.synonyms.into_iter();
                if synonyms.any(|it| it.source == Origin::Topic as i8) {
                    topic.chosen.insert(setting.name.clone());
                    let fallback = synonyms.next().filter(|it| remark(&it.name).is_some());
                    if let Some(value) = fallback.and_then(|it| it.value) {
                        topic.fallbacks.insert(setting.name.clone(), value);
                    }
                }
                topic
                    .values
                    .extend(setting.value.map(|value| (setting.name, value)));
            }
        }
        Ok(())
    }
}
