//! `ringfence topics`: create, list, describe, alter, add-partitions, trim, delete, restore, rebuild.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use ringfence_client::{Client, ClientError, ClusterView, NewTopic};
use ringfence_core::settings::MAX_MESSAGE_BYTES;
use ringfence_core::settings::forecast::{Edit, Forecast};
use ringfence_core::util::text::joined;
use ringfence_engine::types::TopicId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::kafka::topics::SettingDescribed;
use ringfence_protocol::native::{
    Inspected, Inspection, NodeId, PartitionInfo, PartitionStatus, TopicDeletion, TopicDescription,
    TopicListed, TopicSetting,
};
use serde_json::{Value, json};

use super::cluster::{self, state};
use super::confirmation::Confirmation;
use super::damage::{self, Named};
use super::names::{TopicNames, for_each};
use super::output::{CliError, Done, Table, line, or_dash};
use super::preview::{Endpoint, Preview, Resource, confirm_deletion, source, way_back};
use super::{Remote, deletions, key_value, output, restorable};
use ringfence_server::partition_state::{ids, leader_report, with_bucket};
use ringfence_server::tier_sums::TierSums;

/// Create, list, describe, change, trim, delete and restore topics
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence topics create events --partitions 8 --config retention.ms=3600000
  ringfence topics alter events --config segment.bytes=1073741824 --delete-config retention.ms
  ringfence topics add-partitions events --partitions 16
  ringfence topics trim events --before -7d --execute
  ringfence topics describe events --json
  ringfence topics delete events orders

Offline brokers delete their replicas when they return. Until then `list` and `describe` show the deletion; the name is free at once.")]
pub(super) struct Topics {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Create(Create),
    #[command(alias = "ls")]
    List(List),
    Describe(Describe),
    Alter(Alter),
    AddPartitions(AddPartitions),
    Trim(super::trim::Trim),
    Delete(Delete),
    Restore(super::restore::Restore),
    Rebuild(super::restore::Rebuild),
    Purge(super::restore::Purge),
    TakeOver(super::restore::TakeOver),
}

/// Brokers of one partition.
#[derive(Debug, Clone)]
struct Replicas(Vec<u32>);

fn replicas(text: &str) -> Result<Replicas, String> {
    let node = |node: &str| node.parse().map_err(|_| format!("'{node}' is not a broker id"));
    text.split(':').map(node).collect::<Result<_, _>>().map(Replicas)
}

/// Create topics; a name has 1 to 249 of the characters a-z A-Z 0-9 . _ -
#[derive(Debug, Args)]
struct Create {
    #[command(flatten)]
    names: TopicNames,
    /// Number of partitions [default: the broker's num.partitions]
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Replicas of each partition [default: the broker's default.replication.factor; else three, or as many as there are brokers]
    #[arg(long, short, alias = "replicas", value_name = "R", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Brokers of each partition, preferred leader first: 1:2,2:3 makes two partitions of two replicas [default: the cluster
    /// spreads them]
    #[arg(long, value_name = "A:B,C:D", value_delimiter = ',', value_parser = replicas, conflicts_with_all = ["partitions", "replication_factor"])]
    replica_assignment: Vec<Replicas>,
    /// A setting that differs from the default, for instance retention.ms=3600000
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Succeed when the topic exists already, whatever its settings
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    remote: Remote,
}

/// List all topics
#[derive(Debug, Args)]
struct List {
    #[command(flatten)]
    remote: Remote,
}

/// Show settings and partitions of topics, given by name or id, or of all
#[derive(Debug, Args)]
#[command(mut_group("topics", |group| group.required(false)))]
struct Describe {
    #[command(flatten)]
    names: TopicNames,
    #[command(flatten)]
    remote: Remote,
}

/// Change settings of topics
#[derive(Debug, Args)]
struct Alter {
    #[command(flatten)]
    names: TopicNames,
    /// A new value
    #[arg(long, short, aliases = ["set", "add-config"], value_name = "KEY=VALUE", value_parser = key_value, required_unless_present = "delete_config")]
    config: Vec<(String, String)>,
    /// A setting to reset to its default
    #[arg(long, alias = "unset", value_name = "KEY")]
    delete_config: Vec<String>,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    remote: Remote,
}

/// Raise the number of partitions; keys may move to other partitions
#[derive(Debug, Args)]
struct AddPartitions {
    #[command(flatten)]
    names: TopicNames,
    /// The new total
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: u32,
    #[command(flatten)]
    remote: Remote,
}

/// Delete topics and their records; a tiered topic first uploads its newest ones
#[derive(Debug, Args)]
struct Delete {
    #[command(flatten)]
    names: TopicNames,
    /// Succeed when there is no such topic
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    remote: Remote,
}

impl Topics {
    pub(super) async fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::Create(create) => create.run().await,
            Action::List(list) => list.run().await,
            Action::Describe(describe) => describe.run().await,
            Action::Alter(alter) => alter.run().await,
            Action::AddPartitions(add) => add.run().await,
            Action::Trim(trim) => trim.run().await,
            Action::Delete(delete) => delete.run().await,
            Action::Restore(restore) => restore.run().await,
            Action::Rebuild(rebuild) => rebuild.run().await,
            Action::Purge(purge) => purge.run().await,
            Action::TakeOver(take_over) => take_over.run().await,
        }
    }
}

/// Connects, and acts on each topic.
async fn each_topic(
    names: &TopicNames,
    remote: &Remote,
    act: impl AsyncFn(&Client, &str) -> Result<Done, CliError>,
) -> Result<(), CliError> {
    let names = names.checked()?;
    let client = remote.connect().await?;
    for_each(&names, remote.json, async |name| act(&client, name).await).await
}

impl Create {
    async fn run(self) -> Result<(), CliError> {
        let names = self.names.checked()?;
        let client = self.remote.connect().await?;
        let mut created = BTreeSet::new();
        let result = for_each(&names, self.remote.json, async |name| {
            let done = self.create(&client, name).await;
            if done.as_ref().is_ok_and(|it| it.object["created"] == true) {
                created.insert(name.to_owned());
            }
            done
        })
        .await;
        restorable::note_namesakes(&client, &created).await;
        result
    }

    async fn create(&self, client: &Client, name: &str) -> Result<Done, CliError> {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: self.partitions.unwrap_or(0),
            replication_factor: self.replication_factor.unwrap_or(0),
            assignment: self
                .replica_assignment
                .iter()
                .map(|chosen| chosen.0.clone())
                .collect(),
            settings: self.config.clone(),
        };
        match client.create_topic(topic).await {
            Ok(id) => {
                let notes = Forecast::of_new_topic(&self.config).notes;
                notes.iter().for_each(|note| eprintln!("note: {note}"));
                Ok(Done {
                    text: format!("created topic {name} ({id})"),
                    object: json!({"name": name, "id": id.to_string(), "created": true}),
                })
            }
            Err(error) if self.if_not_exists && error.wire() == Some(WireError::TopicAlreadyExists) => {
                Ok(Done {
                    text: format!("topic {name} exists"),
                    object: json!({"name": name, "created": false}),
                })
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl List {
    async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let (topics, deletions) = (client.list_topics().await?, deletions::all(&client).await);
        let view = client.cluster_view(cluster::REQUEST_TIMEOUT).await;
        // Listing needs no right on the cluster, so it goes on without sizes.
        let sizes = view.as_ref().map(sizes).unwrap_or_default();
        view.iter().for_each(restorable::note_all);
        if self.remote.json {
            let topic = |topic: &TopicListed| {
                json!({
                    "name": topic.name,
                    "id": topic.id.to_string(),
                    "partitions": topic.partitions,
                    "replication_factor": topic.replication_factor,
                    "bytes": sizes.get(&topic.id),
                    "deleting": null,
                })
            };
            let all = topics.iter().map(topic);
            return output::json(
                &all.chain(deletions.iter().map(deletions::object))
                    .collect::<Vec<_>>(),
            );
        }
        let mut table = Table::new(&["TOPIC", "PARTITIONS", "REPLICAS", "ID", "SIZE"]);
        for topic in topics {
            table.row(vec![
                topic.name,
                topic.partitions.to_string(),
                topic.replication_factor.to_string(),
                topic.id.to_string(),
                size_text(sizes.get(&topic.id).copied()),
            ]);
        }
        if table.is_empty() {
            line("no topics; `ringfence topics create NAME` creates one")?;
        } else {
            table.print()?;
        }
        output::print(&deletions::table(&deletions))
    }
}

/// The size of one copy of each topic whose leaders have all reported.
fn sizes(view: &ClusterView) -> BTreeMap<TopicId, u64> {
    let mut sums: BTreeMap<TopicId, Option<u64>> = BTreeMap::new();
    for status in &view.info.partitions {
        let sum = sums.entry(status.partition.topic).or_insert(Some(0));
        *sum = sum
            .zip(leader_report(view, status))
            .map(|(bytes, leader)| bytes + leader.bytes);
    }
    sums.into_iter()
        .filter_map(|(topic, local)| Some((topic, with_bucket(view, topic, local?))))
        .collect()
}

fn size_text(bytes: Option<u64>) -> String {
    bytes.map_or_else(
        || "unknown".to_owned(),
        |it| indicatif::HumanBytes(it).to_string(),
    )
}

impl Describe {
    async fn run(self) -> Result<(), CliError> {
        let names = self.names.checked()?;
        let client = self.remote.connect().await?;
        let mut deletions = deletions::all(&client).await;
        let topics = if names.is_empty() {
            describe_all(&client).await?
        } else {
            describe_named(&client, &names, &mut deletions).await?
        };
        let resources: Vec<_> = topics.iter().map(|topic| Resource::Topic(&topic.name)).collect();
        // A topic may be deleted meanwhile.
        let sources = Endpoint::any(&client).await?.describe(&resources, None).await;
        let mut sources = sources.unwrap_or_default().into_iter();
        // A topic description lacks offline brokers and reassignments.
        let view = cluster::view_if_allowed(&client).await?;
        let sizes = view.as_ref().map(sizes).unwrap_or_default();
        let mut described = Vec::with_capacity(topics.len());
        for mut topic in topics {
            let sources = sources.next().unwrap_or_default();
            apply_journal_limit(&mut topic, &sources);
            let count = topic.partitions.len() as u32;
            let partitions: Vec<Named> = damage::partitions(&topic.name, topic.id, count).collect();
            let (found, statuses) = match &view {
                Some(view) => (
                    damage::inspect(&client, Inspection::Tell, 0, &partitions).await?,
                    statuses(view, &topic),
                ),
                None => Default::default(),
            };
            described.push(Described {
                bytes: sizes.get(&topic.id).copied(),
                tier: TierSums::of(view.as_ref(), topic.id, &topic.settings),
                topic,
                found,
                statuses,
                live: view.as_ref().map(|it| it.live.clone()).unwrap_or_default(),
                sources,
            });
        }
        if self.remote.json {
            let mut objects: Vec<Value> = described.iter().map(topic_object).collect();
            // A named topic yields one object, even if earlier topics of that name are being deleted.
            if names.len() == 1 && !objects.is_empty() {
                return output::json(&objects[0]);
            }
            objects.extend(deletions.iter().map(deletions::object));
            return match (names.len(), objects.as_slice()) {
                (1, [object]) => output::json(object),
                _ => output::json(&objects),
            };
        }
        described.iter().try_for_each(print_topic)?;
        output::print(&deletions::table(&deletions))
    }
}

/// Only DescribeConfigs knows whether a journal is too small for the configured size of a batch.
fn apply_journal_limit(topic: &mut TopicDescription, described: &[SettingDescribed]) {
    let limit = described.iter().find(|it| it.name == MAX_MESSAGE_BYTES);
    let shown = topic.settings.iter_mut().find(|it| it.key == MAX_MESSAGE_BYTES);
    if let Some((shown, limit)) = shown.zip(limit.and_then(|it| it.value.clone())) {
        shown.value = limit;
    }
}

/// Keeps only the deletions that are named too.
async fn describe_named(
    client: &Client,
    names: &[String],
    deletions: &mut Vec<TopicDeletion>,
) -> Result<Vec<TopicDescription>, CliError> {
    let is_named =
        |deletion: &TopicDeletion, name: &String| deletion.name == *name || deletion.id.to_string() == *name;
    deletions.retain(|deletion| names.iter().any(|name| is_named(deletion, name)));
    let mut topics = BTreeMap::new();
    for name in names {
        match describe_one(client, name).await? {
            Some(topic) => drop(topics.insert(topic.name.clone(), topic)),
            None if deletions.iter().any(|deletion| is_named(deletion, name)) => {}
            None => return Err(ClientError::UnknownTopic(name.clone()).into()),
        }
    }
    Ok(topics.into_values().collect())
}

/// A topic by its name, or else by its id.
async fn describe_one(client: &Client, wanted: &str) -> Result<Option<TopicDescription>, CliError> {
    match client.describe_topic(wanted).await {
        Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => {}
        described => return Ok(Some(described?)),
    }
    let Some(id) = TopicId::parse(wanted) else {
        return Ok(None);
    };
    let topics = client.list_topics().await?;
    match topics.iter().find(|topic| topic.id == id) {
        Some(topic) => Ok(Some(client.describe_topic(&topic.name).await?)),
        None => Ok(None),
    }
}

/// The data shown for one topic.
struct Described {
    bytes: Option<u64>,
    tier: Option<TierSums>,
    topic: TopicDescription,
    found: Vec<(Named, Inspected)>,
    /// The state of its partitions, by index.
    statuses: BTreeMap<u32, PartitionStatus>,
    live: BTreeSet<NodeId>,
    sources: Vec<SettingDescribed>,
}

impl Described {
    fn source(&self, setting: &TopicSetting) -> &str {
        let described = self.sources.iter().find(|it| it.name == setting.key);
        described.map_or(if setting.own { "topic" } else { "default" }, source)
    }
}

fn statuses(view: &ClusterView, topic: &TopicDescription) -> BTreeMap<u32, PartitionStatus> {
    let all = view.info.partitions.iter();
    let own = all.filter(|status| status.partition.topic == topic.id);
    own.map(|status| (status.partition.index, status.clone()))
        .collect()
}

async fn describe_all(client: &Client) -> Result<Vec<TopicDescription>, CliError> {
    let mut topics = Vec::new();
    for topic in client.list_topics().await? {
        match client.describe_topic(&topic.name).await {
            Ok(description) => topics.push(description),
            // Deleted between the two requests.
            Err(ClientError::UnknownTopic(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(topics)
}

fn topic_object(described: &Described) -> Value {
    let Described {
        topic,
        found,
        statuses,
        ..
    } = described;
    let settings: serde_json::Map<String, Value> = topic
        .settings
        .iter()
        .map(|setting| {
            let value =
                json!({"value": setting.value, "default": !setting.own, "source": described.source(setting)});
            (setting.key.clone(), value)
        })
        .collect();
    json!({
        "name": topic.name,
        "id": topic.id.to_string(),
        "replication_factor": topic.replication_factor,
        "bytes": described.bytes,
        "settings": settings,
        "deleting": null,
        "partitions": topic
            .partitions
            .iter()
            .map(|partition| partition_object(partition, statuses.get(&partition.index)))
            .collect::<Vec<_>>(),
        "damage": damage::objects(found),
        "tier": described.tier,
    })
}

fn partition_object(partition: &PartitionInfo, status: Option<&PartitionStatus>) -> Value {
    json!({
        "partition": partition.index,
        "error": partition.error.map(WireError::name),
        "leader": partition.leader.map(|node| node.0),
        "leader_epoch": partition.leader_epoch.0,
        "partition_epoch": partition.partition_epoch,
        "shard": partition.shard.0,
        "replicas": ids(&partition.replicas),
        "isr": ids(&partition.isr),
        "unclean": status.map(|status| status.unclean),
        "adding": status.map(|status| ids(&status.adding)),
        "removing": status.map(|status| ids(&status.removing)),
    })
}

fn print_topic(described: &Described) -> Result<(), CliError> {
    let Described {
        topic,
        found,
        statuses,
        ..
    } = described;
    line(&format!(
        "topic {}  id {}  partitions {}  replication factor {}  size {}",
        topic.name,
        topic.id,
        topic.partitions.len(),
        topic.replication_factor,
        size_text(described.bytes)
    ))?;
    if let Some(sums) = &described.tier {
        print_tier(sums)?;
    }
    let mut settings = Table::new(&["SETTING", "VALUE", "FROM"]);
    for setting in &topic.settings {
        let from = described.source(setting);
        settings.row(vec![setting.key.clone(), setting.value.clone(), from.to_owned()]);
    }
    settings.print()?;
    let mut partitions = Table::new(&[
        "PARTITION",
        "LEADER",
        "EPOCH",
        "SHARD",
        "REPLICAS",
        "ISR",
        "STATE",
    ]);
    for partition in &topic.partitions {
        partitions.row(vec![
            partition.index.to_string(),
            or_dash(partition.leader),
            partition.leader_epoch.to_string(),
            partition.shard.to_string(),
            joined(&partition.replicas),
            joined(&partition.isr),
            match statuses.get(&partition.index) {
                Some(status) => state(status, &described.live).to_string(),
                None => partition.error.map_or("ok", WireError::name).to_owned(),
            },
        ]);
    }
    partitions.print()?;
    output::print(&damage::text(found))?;
    line("")
}

fn print_tier(sums: &TierSums) -> Result<(), CliError> {
    let size = |sum: Option<u64>| sums.text(sum, indicatif::HumanBytes);
    let [local, remote, lag] = [sums.local_bytes, sums.remote_bytes, sums.upload_lag_bytes].map(size);
    line(&format!(
        "tiered storage: {local} local, {remote} in the bucket, {lag} not uploaded yet"
    ))?;
    if sums.is_partial {
        line(
            "not every leader's figures are known, so bucket errors and deleted records may be missing too",
        )?;
    }
    if sums.pending_deletion_bytes > Some(0) {
        let pending = size(sums.pending_deletion_bytes);
        line(&format!(
            "{pending} of deleted records stay in the bucket until their grace period ends; `ringfence topics restore TOPIC --as NAME` copies them into a new topic"
        ))?;
    }
    match sums.failing_partitions {
        None | Some(0) => Ok(()),
        count => line(&format!(
            "{} partition(s) cannot use the bucket; the logs of their leaders have the cause",
            sums.text(count, |it| it)
        )),
    }
}

impl Alter {
    async fn run(self) -> Result<(), CliError> {
        let names_previews = self.preview.dry_run && self.names.checked()?.len() > 1;
        each_topic(&self.names, &self.remote, async |client, name| {
            let mut done = self.alter(client, name).await?;
            if names_previews {
                done.text.insert_str(0, &format!("topic {name}\n"));
                done.object["name"] = json!(name);
            }
            Ok(done)
        })
        .await
    }

    async fn alter(&self, client: &Client, name: &str) -> Result<Done, CliError> {
        let edit = Edit {
            set: self.config.clone(),
            unset: self.delete_config.clone(),
        };
        let apply = async {
            client
                .alter_topic(name, edit.set.clone(), edit.unset.clone())
                .await?;
            Ok(Done {
                text: format!("altered topic {name}"),
                object: json!({"name": name, "altered": true}),
            })
        };
        let (endpoint, topic) = (Endpoint::any(client).await?, Resource::Topic(name));
        self.preview
            .guard(&endpoint, topic, &edit, self.remote.json, apply)
            .await
    }
}

impl AddPartitions {
    async fn run(self) -> Result<(), CliError> {
        each_topic(&self.names, &self.remote, async |client, name| {
            client.add_partitions(name, self.partitions).await?;
            Ok(Done {
                text: format!("topic {name} has {} partitions now", self.partitions),
                object: json!({"name": name, "partitions": self.partitions}),
            })
        })
        .await
    }
}

/// With more names, one listing is quicker than a refused request for each unknown name.
const MAX_UNCHECKED_NAMES: usize = 32;

impl Delete {
    async fn run(self) -> Result<(), CliError> {
        let names = self.names.checked()?;
        let client = self.remote.connect().await?;
        let listed = if names.len() > MAX_UNCHECKED_NAMES {
            Some(BTreeSet::from_iter(
                client.list_topics().await?.into_iter().map(|it| it.name),
            ))
        } else {
            None
        };
        for_each(&names, self.remote.json, async |name| match &listed {
            Some(listed) if !listed.contains(name) => self.unknown(name),
            _ => self.delete(&client, name).await,
        })
        .await
    }

    async fn delete(&self, client: &Client, name: &str) -> Result<Done, CliError> {
        if self.confirmation.is_needed(self.remote.json) {
            confirm_deletion(client, name).await?;
        }
        let note = way_back(client, name).await;
        match client.delete_topic(name).await {
            Ok(()) => {
                if let Some(note) = note {
                    eprintln!("note: {note}");
                }
                Ok(Done {
                    text: format!("deleted topic {name}"),
                    object: json!({"name": name, "deleted": true}),
                })
            }
            Err(error) if error.wire() != Some(WireError::UnknownTopicOrPartition) => Err(error.into()),
            Err(_) => self.unknown(name),
        }
    }

    fn unknown(&self, name: &str) -> Result<Done, CliError> {
        if self.if_exists {
            Ok(Done {
                text: format!("there is no topic {name}"),
                object: json!({"name": name, "deleted": false}),
            })
        } else {
            Err(CliError::no_topic(name))
        }
    }
}
