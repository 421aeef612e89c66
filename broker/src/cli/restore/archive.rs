//! The topics in a bucket.

use std::path::PathBuf;

use clap::Args;
use futures_util::future::join_all;
use ringfence_engine::types::TopicId;

use super::requests::Requests;
use crate::cli::output::CliError;
use crate::core::tier::register::Register;
use crate::core::tier::{Descriptor, Op, TierError, TopicPrefix};
use crate::ordered::SharedSort;
use crate::protocol::native::ClusterId;
use crate::server::bucket::Bucket;
use crate::settings::Layer;
use crate::settings::tier::{self, BucketUrl};

pub(super) const TOPICS_AT_ONCE: usize = 64;

#[derive(Debug, Args)]
pub(super) struct Source {
    /// The topics [default: all]
    #[arg(value_name = "NAME|ID")]
    pub(super) names: Vec<String>,
    /// A broker's configuration file, for remote.storage.url and remote.storage.options
    #[arg(long, value_name = "FILE", env = "RINGFENCE_CONFIG")]
    broker_config: Option<PathBuf>,
    /// The brokers' remote.storage.url; credentials then come from the environment
    #[arg(long)]
    url: Option<String>,
}

pub(super) struct ArchivedTopic {
    pub(super) prefix: TopicPrefix,
    pub(super) descriptor: Descriptor,
}

pub(super) struct Archive {
    pub(super) url: BucketUrl,
    pub(super) requests: Requests,
}

impl From<TierError> for CliError {
    fn from(error: TierError) -> CliError {
        CliError::failed(error.to_string())
    }
}

impl Archive {
    pub(super) fn open(source: &Source) -> Result<Archive, CliError> {
        let flags = source
            .url
            .iter()
            .map(|url| (tier::URL.to_owned(), url.clone()))
            .chain([("log.dirs".to_owned(), "unused".to_owned())]);
        let config =
            crate::cli::serve::read_settings(source.broker_config.as_deref(), Layer::flags(flags.collect()))
                .map_err(|error| CliError::Usage(error.to_string()))?
                .settings()
                .tier;
        match config.url.clone() {
            Some(url) => Ok(Archive {
                url,
                requests: Requests::new(Bucket::open(&config)?),
            }),
            None => Err(CliError::Usage(
                "name the bucket with --url, or a file that has remote.storage.url with --broker-config"
                    .to_owned(),
            )),
        }
    }

    /// In the order of their names.
    pub(super) async fn select(
        &self,
        names: &[String],
        problems: &mut Vec<String>,
    ) -> Result<Vec<ArchivedTopic>, TierError> {
        let directories = self.requests.names(Op::Directories(String::new())).await?;
        let mut topics = Vec::new();
        for ids in
            Vec::from_iter(directories.iter().filter_map(|it| TopicId::parse(it))).chunks(TOPICS_AT_ONCE)
        {
            for (id, found) in ids
                .iter()
                .zip(join_all(ids.iter().map(|id| self.topic(*id))).await)
            {
                match found {
                    Ok(topic) => topics.extend(topic),
                    Err(error) => problems.push(format!("{id}: {error}")),
                }
            }
        }
        let is_named = |topic: &ArchivedTopic, name: &String| {
            topic.descriptor.name == *name || topic.prefix.topic.to_string() == *name
        };
        let absent = names
            .iter()
            .filter(|name| !topics.iter().any(|it| is_named(it, name)));
        problems.extend(
            absent.map(|name| format!("{name} is not in the bucket; run this without names to see what is")),
        );
        topics.retain(|it| names.is_empty() || names.iter().any(|name| is_named(it, name)));
        topics.order_by(|a, b| a.descriptor.name.cmp(&b.descriptor.name));
        if topics.is_empty() && problems.is_empty() {
            problems.push("the bucket has no topics; check the prefix in its URL".to_owned());
        }
        Ok(topics)
    }

    async fn highest(&self, directory: String) -> Result<Option<u32>, TierError> {
        let names = self.requests.names(Op::Directories(directory)).await?;
        Ok(names.iter().filter_map(|it| it.parse().ok()).max())
    }

    /// `None` if it was deleted.
    async fn topic(&self, topic: TopicId) -> Result<Option<ArchivedTopic>, TierError> {
        let Some(generation) = self.highest(topic.to_string()).await? else {
            return Ok(None);
        };
        let prefix = TopicPrefix { topic, generation };
        let found: Option<Descriptor> = self
            .requests
            .load(&mut Register::new(prefix.descriptors()))
            .await?;
        if found.is_none()
            && !self
                .requests
                .names(Op::list(prefix.partitions()))
                .await?
                .is_empty()
        {
            return Err(TierError::Missing(prefix.descriptors()));
        }
        let Some(mut descriptor) = found.filter(|it| it.deleted_ms.is_none()) else {
            return Ok(None);
        };
        // A new partition can upload before the descriptor has it.
        let used = self
            .highest(prefix.partitions())
            .await?
            .map_or(0, |it| it.saturating_add(1));
        descriptor.partitions = descriptor.partitions.max(used);
        Ok(Some(ArchivedTopic { prefix, descriptor }))
    }

    /// Returns how often the topic has moved now.
    pub(super) async fn set_owner(
        &self,
        topic: &ArchivedTopic,
        cluster: ClusterId,
    ) -> Result<u32, TierError> {
        let edit = |it: &mut Descriptor| (it.cluster, it.restores) = (cluster.to_string(), it.restores + 1);
        let owned = self.requests.change(topic.prefix.descriptors(), &edit).await?;
        owned.check_owner(cluster).map(|()| owned.restores)
    }
}
