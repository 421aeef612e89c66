//! The copies that a cluster has, and how each relates to what its source has now.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_client::{Client, ClientError, PartitionId, TopicId};
use ringfence_core::mirror::{Mark, MirrorReport, Promotion, Source, Stop, Stopped};
use ringfence_core::settings::TopicState;
use ringfence_core::settings::mirrored::SourceSettings;
use ringfence_protocol::kafka::metadata::MetadataTopic;
use ringfence_protocol::native::DecodeError;
use ringfence_protocol::native::TopicInfo;
use ringfence_protocol::topic_name::is_internal_topic;

use super::Selection;
use super::site::{Layout, SiteError};

/// So that they fit a setting.
const MAX_BROKERS: usize = 24;

/// A topic that is a copy.
#[derive(Debug, Clone)]
pub(super) struct TopicCopy {
    pub(super) name: String,
    pub(super) id: TopicId,
    pub(super) partitions: u32,
    pub(super) mark: Mark,
    /// Its own ones.
    pub(super) settings: BTreeMap<String, String>,
    /// See [`TopicState::tail_edits`].
    pub(super) tail_edits: u32,
    pub(super) is_tiered: bool,
}

/// A topic that is no copy.
#[derive(Debug, Clone)]
pub(super) struct Writable {
    pub(super) id: TopicId,
    pub(super) partitions: u32,
    pub(super) promotion: Option<Box<Promotion>>,
}

/// The selected topics of the cluster that has the copies.
#[derive(Default)]
pub(super) struct Inventory {
    pub(super) cluster: String,
    /// By name.
    pub(super) copies: Vec<TopicCopy>,
    pub(super) writable: BTreeMap<String, Writable>,
    /// The copies that are not selected.
    pub(super) others: Vec<TopicCopy>,
}

impl Inventory {
    pub(super) async fn read(
        client: &Client,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<Inventory, ClientError> {
        let is_copy = |topic: &TopicInfo| {
            is_selected(&topic.name) && TopicState::of_info(topic).is_ok_and(|it| it.mark.is_some())
        };
        let all = client.all_topics(is_copy).await?;
        let mut inventory = Inventory {
            cluster: all.cluster.to_string(),
            ..Inventory::default()
        };
        for topic in all.topics {
            let is_selected = is_selected(&topic.name) && !is_internal_topic(&topic.name);
            inventory.add(client, topic, is_selected)?;
        }
        inventory.copies.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(inventory)
    }

    /// The topic of this name, if it is a copy.
    pub(super) async fn read_copy(client: &Client, name: &str) -> Result<Option<TopicCopy>, ClientError> {
        let mut inventory = Inventory::default();
        if let Some(topic) = client.topic_info(name).await? {
            inventory.add(client, topic, true)?;
        }
        Ok(inventory.copies.pop())
    }

    fn add(&mut self, client: &Client, topic: TopicInfo, is_selected: bool) -> Result<(), ClientError> {
        let unreadable = |cause: DecodeError| ClientError::Protocol {
            address: client.config().bootstrap.join(","),
            cause: cause.to_string(),
        };
        let state = TopicState::of_info(&topic).map_err(unreadable)?;
        let (id, partitions) = (topic.id, topic.partitions.len() as u32);
        let Some(mark) = state.mark else {
            let promotion = state.promotion;
            self.writable.extend(is_selected.then_some((
                topic.name,
                Writable {
                    id,
                    partitions,
                    promotion,
                },
            )));
            return Ok(());
        };
        let settings = BTreeMap::from_iter(topic.settings.into_iter().map(|it| (it.key, it.value)));
        let copy = TopicCopy {
            name: topic.name,
            id,
            partitions,
            mark: *mark,
            is_tiered: state.tier.is_created
                || settings
                    .get("remote.storage.enable")
                    .is_some_and(|it| it == "true"),
            settings,
            tail_edits: state.tail_edits,
        };
        if is_selected { &mut self.copies } else { &mut self.others }.push(copy);
        Ok(())
    }

    /// Also those that are not selected.
    pub(super) fn all_copies(&self) -> impl Iterator<Item = &TopicCopy> + Clone {
        self.copies.iter().chain(&self.others)
    }

    /// What the mirrors of this source have reported about themselves.
    pub(super) fn mirrors(&self, cluster: &str) -> impl Iterator<Item = &MirrorReport> {
        let copies = self
            .all_copies()
            .filter(move |it| it.mark.source.cluster == cluster);
        copies.flat_map(|it| &it.mark.report.mirror)
    }

    pub(super) fn promotions(&self) -> impl Iterator<Item = (&String, &Promotion)> + Clone {
        let all = self.writable.iter();
        all.filter_map(|(name, it)| Some((name, it.promotion.as_deref()?)))
    }

    /// One topic's source for each cluster that the selected topics are or were copied from.
    pub(super) fn sources(&self) -> Vec<&Source> {
        let promoted = self.promotions().map(|(_, it)| &it.source);
        let all = promoted.chain(self.copies.iter().map(|it| &it.mark.source));
        Vec::from_iter(BTreeMap::from_iter(all.map(|it| (&it.cluster, it))).into_values())
    }

    /// The selected topics of the source that have no counterpart here.
    pub(super) fn missing<'a>(&self, source: &'a Layout, selection: &Selection) -> Vec<&'a String> {
        let copies = BTreeSet::from_iter(self.copies.iter().map(|it| &it.name));
        let selected = source.topics.keys().filter(|it| selection.has(it));
        selected
            .filter(|it| !copies.contains(it) && !self.writable.contains_key(*it))
            .collect()
    }
}

pub(super) fn broker_sums(source: &Layout) -> Vec<u32> {
    let addresses = source.brokers.values().take(MAX_BROKERS);
    addresses.map(|it| crc32fast::hash(it.as_bytes())).collect()
}

impl TopicCopy {
    pub(super) fn partition(&self, index: u32) -> PartitionId {
        PartitionId {
            topic: self.id,
            index,
        }
    }

    /// The key of a partition in [`Positions`](ringfence_client::groups::Positions).
    pub(super) fn at(&self, index: u32) -> (String, i32) {
        (self.name.clone(), index.cast_signed())
    }

    /// How far a partition that ends at `end` has its source's records.
    pub(super) fn shared_end(&self, index: u32, end: i64) -> i64 {
        self.mark
            .tail(index)
            .map_or(end, |it| end.min(it.0.cast_signed()))
    }

    /// The source's settings, when the mirror last followed them.
    pub(super) fn seen(&self) -> SourceSettings {
        SourceSettings::seen(&self.mark.source)
    }

    /// Fails unless this is the very cluster that it was copied from.
    pub(super) fn check_source(&self, source: &Layout, has_moved: bool) -> Result<(), SiteError> {
        let (name, known) = (&self.name, &self.mark.source);
        let is_known = |address: &String| known.brokers.contains(&crc32fast::hash(address.as_bytes()));
        if known.cluster != source.cluster {
            Err(SiteError(format!(
                "'{name}' is a copy from cluster {} at {}, not from cluster {}; check --source and --topics",
                known.cluster, known.bootstrap, source.cluster
            )))
        } else if has_moved || source.brokers.values().any(is_known) {
            Ok(())
        } else {
            Err(SiteError(format!(
                "the source has none of the brokers' addresses that '{name}' was copied from, so it may be a clone; \
                 if the cluster has moved, start `ringfence mirror run` once with --source-moved"
            )))
        }
    }

    pub(super) fn original<'a>(&self, source: &'a Layout) -> Result<&'a MetadataTopic, Stop> {
        match source.topics.get(&self.name) {
            Some(topic) if topic.id.to_string() == self.mark.source.topic => Ok(topic),
            Some(_) => Err(Stop::Recreated),
            None => Err(Stop::Deleted),
        }
    }

    pub(super) fn stopped_whole(&self, stop: Stop) -> Vec<Stopped> {
        Stopped::of((0..self.partitions).map(|index| (index, stop)))
    }

    /// What the mirror has reported, unless the source shows more.
    pub(super) fn stopped(&self, source: Option<&Layout>) -> Vec<Stopped> {
        match source.map(|it| self.original(it)) {
            Some(Err(stop)) => self.stopped_whole(stop),
            _ => self.mark.progress.stopped.clone(),
        }
    }
}
