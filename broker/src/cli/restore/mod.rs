//! `ringfence topics restore`: creates topics from the bucket of tiered storage.

mod archive;

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use serde::Serialize;

use self::archive::{Archive, ArchivedPartition, ArchivedTopic};
use super::output::{self, CliError, Table, line, or_dash};
use super::{Remote, key_value};
use crate::client::{Client, ClusterView, NewTopic};
use crate::core::tier::TierError;
use crate::server::bucket::Bucket;
use crate::settings::Layer;
use crate::settings::goal::MIN_ISR;
use crate::settings::tier::{self, TierState};

/// Clients may have seen leader epochs that never reached the bucket, and ignore lower ones.
const EPOCH_MARGIN: u32 = 1_000;
const NOT_RESTORED: &str = "Not in the bucket: records from END on, topics that were not tiered, offsets of groups, users, ACLs and quotas.\nA transaction near the end may be restored only in part.";

/// Bring tiered topics back from their bucket, into a new cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence topics restore --broker-config /etc/ringfence/ringfence.toml
  ringfence topics restore orders --url s3://logs/prod --config retention.ms=-1 --execute

No records are copied. The cluster that had the topics loses the use of their objects.")]
pub(super) struct Restore {
    /// The topics [default: all]
    #[arg(value_name = "NAME|ID")]
    names: Vec<String>,
    /// A broker's configuration file, for remote.storage.url and remote.storage.options
    #[arg(long, value_name = "FILE", env = "RINGFENCE_CONFIG")]
    broker_config: Option<PathBuf>,
    /// The brokers' remote.storage.url; credentials then come from the environment
    #[arg(long)]
    url: Option<String>,
    /// Replicas of each partition [default: as before, or as many as there are brokers]
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// A setting that differs from the stored one, for instance retention.ms=-1
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Restore them; without this, only show what the bucket has
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Default, Serialize)]
struct Report {
    topics: Vec<TopicReport>,
    problems: Vec<String>,
}

#[derive(Serialize)]
struct TopicReport {
    name: String,
    id: String,
    state: &'static str,
    partitions: Vec<ArchivedPartition>,
}

impl From<TierError> for CliError {
    fn from(error: TierError) -> CliError {
        CliError::failed(error.to_string())
    }
}

impl Restore {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let (archive, client, mut report) = (self.open()?, self.remote.connect().await?, Report::default());
        let view = super::cluster::look_if_allowed(&client).await?.ok_or_else(|| {
            CliError::failed(
                "a restore needs the rights Describe and Alter on the cluster; log in as an administrator",
            )
        })?;
        for topic in self.select(&archive, &mut report.problems).await? {
            match self.restore(&archive, (&client, &view), &topic).await {
                Ok(done) => report.add(done),
                Err(CliError::Failed(cause)) => report
                    .problems
                    .push(format!("{}: {cause}", topic.descriptor.name)),
                Err(other) => return Err(other),
            }
        }
        match self.remote.json {
            true => output::json(&report)?,
            false => report.print(self.execute)?,
        }
        match report.problems.is_empty() {
            true => Ok(()),
            false => Err(CliError::failed(report.problems.join("\n"))),
        }
    }

    fn open(&self) -> Result<Archive, CliError> {
        let flags = self
            .url
            .iter()
            .map(|url| (tier::URL.to_owned(), url.clone()))
            .chain([("log.dirs".to_owned(), "unused".to_owned())]);
        let config =
            super::serve::read_settings(self.broker_config.as_deref(), Layer::flags(flags.collect()))
                .map_err(|error| CliError::Usage(error.to_string()))?
                .settings()
                .tier;
        match config.url {
            Some(_) => Ok(Archive(Bucket::open(&config)?)),
            None => Err(CliError::Usage(
                "name the bucket with --url, or a file that has remote.storage.url with --broker-config"
                    .to_owned(),
            )),
        }
    }

    async fn select(
        &self,
        archive: &Archive,
        problems: &mut Vec<String>,
    ) -> Result<Vec<ArchivedTopic>, CliError> {
        let mut topics = Vec::new();
        for id in archive.topic_ids().await? {
            match archive.topic(id).await {
                Ok(topic) => topics.extend(topic),
                Err(error) => problems.push(format!("{id}: {error}")),
            }
        }
        let is_named = |topic: &ArchivedTopic, name: &String| {
            topic.descriptor.name == *name || topic.prefix.topic.to_string() == *name
        };
        let absent = self
            .names
            .iter()
            .filter(|name| !topics.iter().any(|it| is_named(it, name)));
        problems.extend(
            absent.map(|name| format!("{name} is not in the bucket; run this without names to see what is")),
        );
        topics.retain(|it| self.names.is_empty() || self.names.iter().any(|name| is_named(it, name)));
        topics.sort_by(|a, b| a.descriptor.name.cmp(&b.descriptor.name));
        if topics.is_empty() && problems.is_empty() {
            problems.push("the bucket has no topics; check the prefix in its URL".to_owned());
        }
        match topics
            .windows(2)
            .find(|pair| pair[0].descriptor.name == pair[1].descriptor.name)
        {
            Some([a, b]) if self.execute => Err(CliError::failed(format!(
                "{} and {} are both named {}; choose one by its id",
                a.prefix.topic, b.prefix.topic, a.descriptor.name
            ))),
            _ => Ok(topics),
        }
    }

    async fn restore(
        &self,
        archive: &Archive,
        (client, view): (&Client, &ClusterView),
        topic: &ArchivedTopic,
    ) -> Result<TopicReport, CliError> {
        let (name, id, cluster) = (
            topic.descriptor.name.clone(),
            topic.prefix.topic,
            view.info.cluster,
        );
        let existing = client
            .list_topics()
            .await?
            .into_iter()
            .find(|it| it.name == name)
            .map(|it| it.id);
        let restores = self.execute && existing.is_none();
        if existing.is_some_and(|other| other != id) {
            return Err(CliError::failed(
                "this cluster has another topic of that name; stop its clients, and delete it first",
            ));
        }
        if existing.is_some() {
            topic.descriptor.check_owner(cluster)?;
        }
        let (had, brokers) = (topic.descriptor.replication_factor, view.live.len());
        if existing.is_none() && self.replication_factor.is_none() && usize::from(had) > brokers {
            eprintln!(
                "warning: {name} had {had} replicas, but gets {brokers}, and at most that {MIN_ISR}; start more brokers first, or raise both afterwards"
            );
        }
        if restores {
            // Before the old cluster loses the topic.
            client.check_topic(self.definition(view, topic, 0)).await?;
            archive.take_over(topic, cluster).await?;
        }
        let partitions = archive.partitions(topic).await?;
        if restores {
            client
                .create_topic(self.definition(
                    view,
                    topic,
                    partitions.iter().map(|it| it.epoch).max().unwrap_or(0),
                ))
                .await?;
        }
        let state = match existing {
            Some(_) => "present",
            None if restores => "restored",
            None => "restorable",
        };
        Ok(TopicReport {
            name,
            id: id.to_string(),
            state,
            partitions,
        })
    }

    fn definition(
        &self,
        view: &ClusterView,
        ArchivedTopic { prefix, descriptor }: &ArchivedTopic,
        last_epoch: u32,
    ) -> NewTopic {
        let replication_factor = self
            .replication_factor
            .unwrap_or(descriptor.replication_factor.min(view.live.len() as u16));
        let state = TierState {
            generation: prefix.generation,
            is_created: true,
            bucket: None,
            restored: Some((prefix.topic, last_epoch + EPOCH_MARGIN)),
        };
        let mut settings = descriptor.settings.clone();
        settings.retain(|key, value| {
            key != MIN_ISR || value.parse().is_ok_and(|min: u16| min <= replication_factor)
        });
        settings
            .entry(crate::settings::compaction::POLICY.to_owned())
            .or_insert_with(|| "delete".to_owned());
        settings.extend(self.config.clone());
        settings.extend([
            (tier::STATE.to_owned(), state.to_string()),
            (tier::ENABLE.to_owned(), true.to_string()),
        ]);
        NewTopic {
            name: descriptor.name.clone(),
            partitions: descriptor.partitions,
            replication_factor,
            assignment: Vec::new(),
            settings: settings.into_iter().collect(),
        }
    }
}

impl Report {
    fn add(&mut self, topic: TopicReport) {
        for ArchivedPartition {
            partition, missing, ..
        } in &topic.partitions
        {
            self.problems.extend(missing.iter().map(|it| format!("{}/{partition}: the bucket lacks offsets {} to {}; restore their objects, or move consumers past them", topic.name, it.start, it.end - 1)));
        }
        self.topics.push(topic);
    }

    fn print(&self, has_executed: bool) -> Result<(), CliError> {
        for TopicReport {
            name,
            id,
            state,
            partitions,
        } in &self.topics
        {
            line(&format!("topic {name}  id {id}  {state}"))?;
            let mut table = Table::new(&["PARTITION", "START", "END", "SIZE", "NEWEST RECORD"]);
            for it in partitions {
                table.row(vec![
                    it.partition.to_string(),
                    it.start.to_string(),
                    it.end.to_string(),
                    indicatif::HumanBytes(it.bytes).to_string(),
                    or_dash(it.max_timestamp.and_then(date)),
                ]);
            }
            table.print()?;
            line("")?;
        }
        if self.topics.is_empty() {
            return Ok(());
        }
        line(NOT_RESTORED)?;
        if has_executed {
            Ok(())
        } else {
            line(
                "Nothing was changed. With --execute, this cluster takes the topics over from the one that had them.",
            )
        }
    }
}

/// `None` outside the years that can be printed.
fn date(timestamp: i64) -> Option<humantime::Rfc3339Timestamp> {
    (0..1 << 47).contains(&timestamp).then(|| {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(timestamp.unsigned_abs()))
    })
}
