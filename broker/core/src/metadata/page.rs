//! One page of the controller's metadata changes. Each record is in its latest form, so pages may be lost or repeated.

use ringfence_protocol::native::{ControllerEpoch, Setting, TopicGone};
use ringfence_protocol::slow_broker::SlowBroker;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::drives::FailedDrives;
use super::fenced::RegisteredBrokers;
use super::handovers::PlannedHandover;
use super::prevailing::PrevailingDefaults;
use super::records::PartitionRecord;
use super::stamp::Notice;
use super::topic::Topic;
use crate::TopicId;
use crate::metadata::unreached::UnreachedBrokers;
use crate::settings::lifetimes::Lifetimes;
use crate::settings::{Inherited, TopicConfig, TopicSettings, TopicState};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MetadataPage {
    /// 0 makes a broker without metadata of this term ask for a full update again.
    pub controller_epoch: ControllerEpoch,
    /// The revision of etcd that these records reflect.
    pub store_revision: u64,
    /// The broker's revision once it has applied this page.
    pub revision: u64,
    /// The first page of a full update, which replaces the broker's metadata.
    pub begins_full_update: bool,
    /// The last page of an update.
    pub is_last: bool,
    pub brokers: RegisteredBrokers,
    /// In bytes per second; 0 if each broker uses its own setting.
    pub throttle: u64,
    pub topics: Vec<TopicUpdate>,
    pub deleted: Vec<TopicGone>,
    pub notice: Option<Notice>,
    pub slow: Option<SlowBroker>,
    pub unreached: UnreachedBrokers,
    pub failed_drives: FailedDrives,
    pub prevailing: PrevailingDefaults,
    pub lifetimes: Lifetimes,
    /// All that concern the broker, in the order of their partitions.
    pub handovers: Vec<PlannedHandover>,
}

impl MetadataPage {
    pub(crate) fn is_empty(&self) -> bool {
        !(self.begins_full_update || self.is_last)
            && self.notice.is_none()
            && self.topics.is_empty()
            && self.deleted.is_empty()
    }
}

/// A topic, and those of its partitions that have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicUpdate {
    pub(crate) id: TopicId,
    pub(crate) name: String,
    pub(crate) settings: Vec<Setting>,
    /// By setting.
    pub(crate) inherited: Vec<(String, Inherited)>,
    /// What the topic would inherit without its override.
    pub(crate) fallbacks: Vec<(String, Inherited)>,
    pub(crate) state: TopicState,
    pub(crate) closing: Option<crate::settings::tier::ClosingId>,
    pub(crate) partition_count: u32,
    /// By index.
    #[serde(serialize_with = "with_quorums", deserialize_with = "of_quorums")]
    pub(crate) partitions: Vec<(u32, PartitionRecord)>,
}

/// A record's own encoding lacks its quorum, which is stored apart.
fn with_quorums<S: Serializer>(partitions: &[(u32, PartitionRecord)], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(
        partitions
            .iter()
            .map(|(index, record)| (index, record, record.quorum)),
    )
}

fn of_quorums<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<(u32, PartitionRecord)>, D::Error> {
    let rows = Vec::<(u32, PartitionRecord, _)>::deserialize(input)?.into_iter();
    Ok(rows
        .map(|(index, record, quorum)| (index, PartitionRecord { quorum, ..record }))
        .collect())
}

impl TopicUpdate {
    /// Without partitions, and with inherited values as ordinary settings, which every release reads.
    pub(crate) fn of(topic: &Topic) -> TopicUpdate {
        let mut update = TopicUpdate {
            id: topic.id,
            name: topic.name.clone(),
            state: topic.state.clone(),
            partition_count: topic.partitions.len() as u32,
            ..TopicUpdate::default()
        };
        update.set_settings(topic.config.applied());
        update
    }

    pub(crate) fn set_settings<'a>(&mut self, pairs: impl Iterator<Item = (&'a str, &'a str)>) {
        self.settings = Vec::from_iter(pairs.map(|(key, value)| Setting {
            key: key.to_owned(),
            value: value.to_owned(),
        }));
    }

    /// Builds the topic over the receiving broker's `defaults`. Partitions that this update omits come from `known`.
    pub(crate) fn into_topic(self, known: Option<Topic>, defaults: &TopicSettings) -> Topic {
        let pairs = self
            .settings
            .iter()
            .map(|setting| (&*setting.key, &*setting.value));
        // A controller of another release may send unknown settings. The defaults apply then.
        let mut config = TopicConfig::new(pairs).unwrap_or_else(|error| {
            tracing::warn!(topic = %self.name, %error, "invalid topic settings from the controller");
            TopicConfig::default()
        });
        config.replace_inherited(self.inherited.into_iter().collect());
        let mut partitions = known.map_or_else(Vec::new, |known| known.partitions);
        partitions.resize_with(self.partition_count as usize, || {
            PartitionRecord::without_leader(Vec::new())
        });
        for (index, record) in self.partitions {
            if let Some(place) = partitions.get_mut(index as usize) {
                *place = record;
            }
        }
        let mut topic = Topic {
            state: self.state,
            fallbacks: self.fallbacks.into_iter().collect(),
            closing: self.closing,
            ..Topic::new(self.id, self.name, config, partitions)
        };
        topic.resolve(defaults);
        topic
    }
}
