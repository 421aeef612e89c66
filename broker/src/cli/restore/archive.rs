//! The topics in a bucket.

use std::path::PathBuf;

use clap::Args;
use futures_util::future::join_all;
use ringfence_core::settings::Layer;
use ringfence_core::settings::tier::{self, BucketUrl};
use ringfence_core::tier::register::Register;
use ringfence_core::tier::{Descriptor, Op, TierError, TopicPrefix};
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::ClusterId;

use super::report::Report;
use super::requests::Requests;
use crate::cli::output::CliError;
use crate::cli::wall_clock_ms;
use ringfence_server::bucket::Bucket;

pub(super) const TOPICS_AT_ONCE: usize = 64;

#[derive(Debug, Args)]
pub(super) struct Source {
    /// The topics [default: all]
    #[arg(value_name = "NAME|ID")]
    pub(super) names: Vec<String>,
    /// Only the topics of the cluster with this id, if several share the bucket
    #[arg(long, value_name = "CLUSTER")]
    owner: Option<String>,
    /// The other cluster that has the topics in this very bucket is lost, or is to give them up for good
    #[arg(long)]
    pub(super) holder_is_gone: bool,
    #[command(flatten)]
    location: Location,
}

#[derive(Debug, Args)]
pub(super) struct Location {
    /// A broker's configuration file, for remote.storage.url and remote.storage.options
    #[arg(long, value_name = "FILE", env = "RINGFENCE_CONFIG")]
    broker_config: Option<PathBuf>,
    /// The brokers' remote.storage.url; credentials then come from the environment
    #[arg(long)]
    url: Option<String>,
}

/// One generation of a topic.
#[derive(Clone)]
pub(super) struct ArchivedTopic {
    pub(super) prefix: TopicPrefix,
    pub(super) descriptor: Descriptor,
    /// The topic has no later generation.
    pub(super) is_latest: bool,
}

impl ArchivedTopic {
    /// `None` unless the bucket has its descriptor, and also objects if it is deleted.
    pub(super) async fn read(
        requests: &Requests,
        prefix: TopicPrefix,
    ) -> Result<Option<ArchivedTopic>, TierError> {
        let found: Option<Descriptor> = requests.load(&mut Register::new(prefix.descriptors())).await?;
        if found.as_ref().is_none_or(|it| it.deleted_ms.is_some())
            && requests.names(Op::list(prefix.partitions())).await?.is_empty()
        {
            return Ok(None);
        }
        let mut descriptor = found.ok_or_else(|| TierError::Missing(prefix.descriptors()))?;
        // A new partition can upload before the descriptor has it.
        let used = numbered(requests, prefix.partitions()).await?.pop();
        descriptor.partitions = descriptor
            .partitions
            .max(used.map_or(0, |it| it.saturating_add(1)));
        Ok(Some(ArchivedTopic {
            prefix,
            descriptor,
            is_latest: true,
        }))
    }

    /// The topic was deleted, or its tiering has ended.
    pub(super) fn is_deleted(&self) -> bool {
        self.descriptor.deleted_ms.is_some() || !self.is_latest
    }

    /// Names it and no other.
    pub(super) fn address(&self) -> String {
        format!("{}/{}", self.prefix.topic, self.prefix.generation)
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        [
            &self.descriptor.name,
            &self.prefix.topic.to_string(),
            &self.address(),
        ]
        .iter()
        .any(|it| *it == name)
    }
}

/// The numbers of the directories in one, in order.
async fn numbered(requests: &Requests, directory: String) -> Result<Vec<u32>, TierError> {
    let names = requests.names(Op::Directories(directory)).await?;
    let mut numbers: Vec<_> = names.iter().filter_map(|it| it.parse::<u32>().ok()).collect();
    numbers.sort_by(Ord::cmp);
    Ok(numbers)
}

pub(super) struct Archive {
    pub(super) url: BucketUrl,
    pub(super) requests: Requests,
    /// The topics of other clusters are left out.
    owner: Option<String>,
}

impl From<TierError> for CliError {
    fn from(error: TierError) -> CliError {
        CliError::failed(error.to_string())
    }
}

impl Archive {
    pub(super) fn open(source: &Source) -> Result<Archive, CliError> {
        Ok(Archive {
            owner: source.owner.clone(),
            ..Archive::open_at(&source.location)?
        })
    }

    pub(super) fn open_at(source: &Location) -> Result<Archive, CliError> {
        let flags = source
            .url
            .iter()
            .map(|url| (tier::URL.to_owned(), url.clone()))
            .chain([("log.dirs".to_owned(), "unused".to_owned())]);
        let config =
            crate::cli::serve::read_settings(source.broker_config.as_deref(), Layer::flags(flags.collect()))
                .map_err(|error| CliError::Usage(error.to_string()))?
                .tier;
        match config.url.clone() {
            Some(url) => Ok(Archive {
                url,
                requests: Requests::new(Bucket::open(&config)?),
                owner: None,
            }),
            None => Err(CliError::Usage(
                "name the bucket with --url, or a file that has remote.storage.url with --broker-config"
                    .to_owned(),
            )),
        }
    }

    /// With the deleted ones that still have objects, in the order of their names.
    pub(super) async fn all(&self, problems: &mut Vec<String>) -> Result<Vec<ArchivedTopic>, TierError> {
        let directories = self.requests.names(Op::Directories(String::new())).await?;
        let ids: Vec<_> = directories.iter().filter_map(|it| TopicId::parse(it)).collect();
        let mut topics = Vec::new();
        for some in ids.chunks(TOPICS_AT_ONCE) {
            for (id, found) in some
                .iter()
                .zip(join_all(some.iter().map(|id| self.generations(*id))).await)
            {
                match found {
                    Ok(found) => topics.extend(found),
                    Err(error) => problems.push(format!("{id}: {error}")),
                }
            }
        }
        if let Some(owner) = &self.owner {
            topics.retain(|it| it.descriptor.cluster == *owner);
            problems.extend(topics.is_empty().then(|| {
                format!("no topic in the bucket belongs to cluster {owner}; `ringfence topics restore` without --owner shows their owners")
            }));
        }
        topics.sort_by(|a, b| a.descriptor.name.cmp(&b.descriptor.name));
        Ok(topics)
    }

    async fn generations(&self, topic: TopicId) -> Result<Vec<ArchivedTopic>, TierError> {
        let (generations, mut all) = (numbered(&self.requests, topic.to_string()).await?, Vec::new());
        for &generation in &generations {
            let found = ArchivedTopic::read(&self.requests, TopicPrefix { topic, generation }).await?;
            let is_latest = generations.last() == Some(&generation);
            all.extend(found.map(|it| ArchivedTopic { is_latest, ..it }));
        }
        Ok(all)
    }

    /// The named topics, or all that are not deleted. A name stands for a deleted topic only if no other has it.
    pub(super) async fn select(
        &self,
        names: &[String],
        report: &mut Report,
    ) -> Result<Vec<ArchivedTopic>, TierError> {
        let mut topics = self.all(&mut report.problems).await?;
        let absent = names
            .iter()
            .filter(|name| !topics.iter().any(|it| it.is_named(name)));
        report.problems.extend(
            absent.map(|name| format!("{name} is not in the bucket; run this without names to see what is")),
        );
        if topics.is_empty() && report.problems.is_empty() {
            report
                .problems
                .push("the bucket has no topics; check the prefix in its URL".to_owned());
        }
        topics.retain(|it| names.is_empty() || names.iter().any(|name| it.is_named(name)));
        let is_live = |name: &&String| topics.iter().any(|it| it.is_named(name) && !it.is_deleted());
        let of_deleted: Vec<_> = names.iter().filter(|name| !is_live(name)).collect();
        topics.retain(|topic| {
            let is_wanted = !topic.is_deleted() || of_deleted.iter().any(|name| topic.is_named(name));
            report.warnings.extend((!is_wanted).then(|| {
                let (name, address) = (&topic.descriptor.name, topic.address());
                format!("the deleted topic {name} is left out; while it has objects, {address} names it")
            }));
            if !is_wanted && names.contains(&topic.descriptor.name) {
                report
                    .namesakes
                    .push((topic.descriptor.name.clone(), topic.address()));
            }
            is_wanted
        });
        Ok(topics)
    }

    /// Also removes the mark of a deletion. Returns how often the topic has moved now.
    pub(super) async fn set_owner(
        &self,
        topic: &ArchivedTopic,
        cluster: ClusterId,
        partitions: Option<u32>,
    ) -> Result<u32, TierError> {
        let edit = |it: &mut Descriptor| {
            (it.cluster, it.restores, it.deleted_ms) = (cluster.to_string(), it.restores + 1, None);
            it.partitions = partitions.unwrap_or(it.partitions);
        };
        self.check_unchanged(topic).await?;
        let owned = self.requests.change(topic.prefix.descriptors(), &edit).await?;
        Ok(owned.restores)
    }

    /// Fails if the topic was deleted or restored since it was read.
    pub(super) async fn check_unchanged(&self, topic: &ArchivedTopic) -> Result<(), TierError> {
        let mut register = Register::<Descriptor>::new(topic.prefix.descriptors());
        let state = |it: &Descriptor| (it.restores, it.deleted_ms);
        if self.requests.load(&mut register).await?.as_ref().map(state) == Some(state(&topic.descriptor)) {
            Ok(())
        } else {
            Err(TierError::Conflict)
        }
    }

    pub(super) async fn mark_deleted(&self, topic: &ArchivedTopic) -> Result<(), TierError> {
        let edit = |it: &mut Descriptor| it.deleted_ms = it.deleted_ms.or(Some(wall_clock_ms()));
        self.requests
            .change(topic.prefix.descriptors(), &edit)
            .await
            .map(drop)
    }

    /// Writes the descriptor of a topic that has none.
    pub(super) async fn describe(&self, topic: &ArchivedTopic) -> Result<(), TierError> {
        let edit = |it: &mut Descriptor| it.clone_from(&topic.descriptor);
        self.requests
            .change(topic.prefix.descriptors(), &edit)
            .await
            .map(drop)
    }
}
