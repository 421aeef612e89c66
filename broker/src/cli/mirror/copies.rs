//! The copies that a cluster has, and how each relates to what its source has now.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_client::{Client, ClientError, PartitionId, TopicId};
use ringfence_core::mirror::{Mark, Stop, Stopped};
use ringfence_core::settings::TopicState;
use ringfence_core::settings::mirrored::SourceSettings;
use ringfence_protocol::kafka::metadata::MetadataTopic;
use ringfence_protocol::native::DecodeError;
use ringfence_protocol::native::TopicInfo;

use super::site::{self, Bound, Layout, Site, SiteError};
use super::{Selection, some_of};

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
}

/// The selected topics of the cluster that has the copies.
pub(super) struct Inventory {
    pub(super) cluster: String,
    /// By name.
    pub(super) copies: Vec<TopicCopy>,
    pub(super) writable: BTreeMap<String, TopicId>,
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
        let (mut copies, mut writable) = (Vec::new(), BTreeMap::new());
        for topic in all.topics.into_iter().filter(|it| is_selected(&it.name)) {
            let unreadable = |cause: DecodeError| ClientError::Protocol {
                address: client.config().bootstrap.join(","),
                cause: cause.to_string(),
            };
            let mark = TopicState::of_info(&topic).map_err(unreadable)?.mark;
            let settings = BTreeMap::from_iter(topic.settings.into_iter().map(|it| (it.key, it.value)));
            match mark {
                Some(mark) => copies.push(TopicCopy {
                    name: topic.name,
                    id: topic.id,
                    partitions: topic.partitions.len() as u32,
                    mark: *mark,
                    settings,
                }),
                None => _ = writable.insert(topic.name, topic.id),
            }
        }
        Ok(Inventory {
            cluster: all.cluster.to_string(),
            copies,
            writable,
        })
    }

    /// The selected topics of the source that have no counterpart here.
    pub(super) fn missing<'a>(&self, source: &'a Layout, selection: &Selection) -> Vec<&'a String> {
        let copies = BTreeSet::from_iter(self.copies.iter().map(|it| &it.name));
        let selected = source.topics.keys().filter(|it| selection.has(it));
        selected
            .filter(|it| !copies.contains(it) && !self.writable.contains_key(*it))
            .collect()
    }

    /// Names the writable topics that lack offsets of their namesake at the source, as when a client has created one here.
    pub(super) async fn namesakes(
        &self,
        (source, there): (&Site, &Layout),
        target: &Site,
    ) -> site::Result<Option<String>> {
        let (names, here) = (|| self.writable.keys(), target.layout().await?);
        let (wanted, ends) = tokio::join!(
            source.bounds(there, names(), Bound::End),
            target.bounds(&here, names(), Bound::End)
        );
        let shorter = wanted
            .iter()
            .filter(|(at, end)| ends.get(*at).unwrap_or(&0) < *end);
        let shorter = BTreeSet::from_iter(shorter.map(|((name, _), _)| name));
        Ok((!shorter.is_empty()).then(|| {
            format!(
                "these topics are writable here, and lack records of the source: {}; to copy them, stop their clients and delete them here, or else --exclude them",
                some_of(shorter)
            )
        }))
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
