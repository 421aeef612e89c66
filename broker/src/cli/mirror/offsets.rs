//! Copies the committed offsets of consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ringfence_client::Offset;
use ringfence_client::groups::{GroupClient, Positions, SHARE, TopicPartition};
use ringfence_core::mirror::cap;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::groups::{
    CommitPartition, CommitTopic, ListGroupsRequest, ListGroupsResponse, OffsetFetchGroup,
    OffsetFetchRequest, OffsetFetchResponse,
};

use super::site::{self, Layout, Site, SiteError};

const FETCHED_AT_ONCE: usize = 100;
const COMMITS_AT_ONCE: usize = 8;
/// A running mirror gives up a commit after the first, and spends at most the second on groups that have failed before.
const COMMIT_PATIENCE: Duration = Duration::from_secs(3);
const RETRIES_PATIENCE: Duration = Duration::from_secs(6);
/// A broker that has just stopped is still listed for a moment, and its groups then need a new coordinator.
const READ_PATIENCE: Duration = Duration::from_secs(10);
const READ_PAUSE: Duration = Duration::from_millis(250);
/// A group was deleted after it was listed, or is of a kind without such offsets.
const GROUP_ID_NOT_FOUND: i16 = 69;

/// An offset and its metadata.
type Commit = (i64, String);

/// The offsets that groups have in some topics.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct GroupOffsets {
    pub(super) groups: BTreeMap<String, BTreeMap<TopicPartition, Commit>>,
    /// For each offset that was committed in a copy, the one that its mirror has copied, or -1.
    pub(super) own: BTreeMap<String, Positions>,
    /// Those of the groups that have members.
    pub(super) active: BTreeSet<String>,
    /// Why some groups are missing.
    pub(super) error: Option<String>,
}

impl GroupOffsets {
    pub(super) async fn read(site: &Site, layout: &Layout, topics: &BTreeSet<String>) -> GroupOffsets {
        let parts = layout
            .brokers
            .values()
            .map(|it| GroupOffsets::read_at(site, it, topics));
        let (parts, sees_all) = tokio::join!(join_all(parts), site.check_sees_all_groups());
        let mut all = GroupOffsets::default();
        for part in parts.into_iter().chain(sees_all.err().map(Err)) {
            let part = part.unwrap_or_else(|SiteError(error)| GroupOffsets {
                error: Some(error),
                ..GroupOffsets::default()
            });
            all.groups.extend(part.groups);
            all.own.extend(part.own);
            all.active.extend(part.active);
            all.error = all.error.or(part.error);
        }
        all
    }

    /// For a command that needs those of every group. Also returns the layout with which they were read.
    pub(super) async fn read_whole(
        site: &Site,
        topics: &BTreeSet<String>,
    ) -> site::Result<(Layout, GroupOffsets)> {
        let began = Instant::now();
        loop {
            let layout = site.layout().await?;
            let offsets = GroupOffsets::read(site, &layout, topics).await;
            match &offsets.error {
                None => return Ok((layout, offsets)),
                Some(_) if began.elapsed() < READ_PATIENCE => tokio::time::sleep(READ_PAUSE).await,
                Some(error) => {
                    return Err(SiteError(format!(
                        "cannot read the groups' offsets: {error}; retry"
                    )));
                }
            }
        }
    }

    async fn read_at(site: &Site, address: &str, topics: &BTreeSet<String>) -> site::Result<GroupOffsets> {
        let mut listed: ListGroupsResponse = site
            .call(address, (Api::ListGroups, 4), &ListGroupsRequest::default())
            .await?;
        site.check(listed.error, "the list of groups")?;
        listed.groups.retain(|it| it.protocol_type != SHARE);
        let mut all = GroupOffsets::default();
        for chunk in listed.groups.chunks(FETCHED_AT_ONCE) {
            let groups = chunk.iter().map(|it| OffsetFetchGroup {
                group: it.group.clone(),
                with_copied: Some(true),
                ..OffsetFetchGroup::default()
            });
            let request = OffsetFetchRequest {
                groups: groups.collect(),
                ..OffsetFetchRequest::default()
            };
            let response: OffsetFetchResponse = site.call(address, (Api::OffsetFetch, 8), &request).await?;
            for group in response
                .groups
                .into_iter()
                .filter(|it| it.error != GROUP_ID_NOT_FOUND)
            {
                let checked = site.check(group.error, &format!("the offsets of group '{}'", group.group));
                all.error = all.error.or(checked.err().map(|it| it.0));
                for topic in group.topics.into_iter().filter(|it| topics.contains(&it.name)) {
                    for part in topic.partitions.into_iter().filter(|it| it.offset >= 0) {
                        let (at, commit) = (
                            (topic.name.clone(), part.index),
                            (part.offset, part.metadata.unwrap_or_default()),
                        );
                        if let Some(copied) = part.copied {
                            all.own
                                .entry(group.group.clone())
                                .or_default()
                                .insert(at.clone(), copied);
                        }
                        all.groups
                            .entry(group.group.clone())
                            .or_default()
                            .insert(at, commit);
                    }
                }
            }
        }
        let with_members = listed
            .groups
            .into_iter()
            .filter(|it| !matches!(&*it.state, "Empty" | "Dead"));
        all.active = with_members
            .map(|it| it.group)
            .filter(|it| all.groups.contains_key(it))
            .collect();
        Ok(all)
    }

    #[must_use]
    pub(super) fn only(mut self, is_selected: impl Fn(&str) -> bool) -> GroupOffsets {
        self.groups.retain(|group, _| is_selected(group));
        self.own.retain(|group, _| is_selected(group));
        self.active.retain(|group| is_selected(group));
        self
    }

    pub(super) fn offset(&self, group: &str, at: &TopicPartition) -> Option<i64> {
        Some(self.groups.get(group)?.get(at)?.0)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&String, &TopicPartition, i64)> {
        let groups = self.groups.iter();
        groups.flat_map(|(group, offsets)| offsets.iter().map(move |(at, (offset, _))| (group, at, *offset)))
    }

    /// The copied offset, if the group has committed another in the copy.
    pub(super) fn set_aside(&self, group: &str, at: &TopicPartition) -> Option<i64> {
        self.own.get(group)?.get(at).copied()
    }

    /// The latest offset that a mirror has copied.
    pub(super) fn copied(&self, group: &str, at: &TopicPartition) -> Option<i64> {
        self.set_aside(group, at).or_else(|| self.offset(group, at))
    }

    /// These offsets of the source as copies with these `ends` shall have them, without those that `present` has already.
    pub(super) fn lacking(&self, ends: &Positions, present: &GroupOffsets) -> GroupOffsets {
        let groups = self.groups.iter().filter_map(|(group, offsets)| {
            let capped = offsets.iter().filter_map(|(at, (offset, metadata))| {
                let commit = (
                    cap(*offset, Offset(ends.get(at)?.cast_unsigned())),
                    metadata.clone(),
                );
                let is_present = match present.set_aside(group, at) {
                    Some(copied) => copied == commit.0,
                    None => present.groups.get(group).and_then(|it| it.get(at)) == Some(&commit),
                };
                (!is_present).then(|| (at.clone(), commit))
            });
            Some((group.clone(), BTreeMap::from_iter(capped))).filter(|(_, it)| !it.is_empty())
        });
        GroupOffsets {
            groups: groups.collect(),
            ..GroupOffsets::default()
        }
    }
}

impl<'a> FromIterator<(&'a String, &'a TopicPartition, i64)> for GroupOffsets {
    fn from_iter<I: IntoIterator<Item = (&'a String, &'a TopicPartition, i64)>>(offsets: I) -> GroupOffsets {
        let mut all = GroupOffsets::default();
        for (group, at, offset) in offsets {
            all.groups
                .entry(group.clone())
                .or_default()
                .insert(at.clone(), (offset, String::new()));
        }
        all
    }
}

/// Changes offsets on connections that it keeps.
pub(super) struct Committer {
    target: Site,
    clients: Vec<GroupClient>,
    /// When the last commit of these groups has failed, if they are given little time.
    failed: Option<BTreeMap<String, Instant>>,
}

impl Committer {
    pub(super) fn new(target: &Site) -> Committer {
        Committer {
            clients: (0..COMMITS_AT_ONCE).map(|_| target.group_client()).collect(),
            target: target.clone(),
            failed: None,
        }
    }

    /// For one that is used again and again. Groups without a coordinator then hardly delay the others.
    pub(super) fn impatient(target: &Site) -> Committer {
        Committer {
            failed: Some(BTreeMap::new()),
            ..Committer::new(target)
        }
    }

    /// `kind` is `COPIED_OFFSET`, `FINAL_OFFSET`, or -1 for an ordinary commit. A group that fails does not hold up the others.
    pub(super) async fn commit(&mut self, offsets: &GroupOffsets, kind: i32) -> site::Result<()> {
        let failed_at = |group: &str| self.failed.as_ref().and_then(|it| it.get(group).copied());
        let mut groups = Vec::from_iter(
            offsets
                .groups
                .iter()
                .map(|(group, it)| (failed_at(group), group, it)),
        );
        groups.sort_by_key(|(failed_at, ..)| *failed_at);
        let (began, patience) = (
            Instant::now(),
            if self.failed.is_some() { COMMIT_PATIENCE } else { Duration::MAX },
        );
        let lanes = self.clients.iter_mut().enumerate().map(async |(lane, client)| {
            let mut failures = Vec::new();
            for (place, &(failed_at, group, offsets)) in
                groups.iter().skip(lane).step_by(COMMITS_AT_ONCE).enumerate()
            {
                if let Some(failed_at) = failed_at.filter(|_| place > 0 && began.elapsed() > RETRIES_PATIENCE)
                {
                    failures.push((group, failed_at, None));
                    continue;
                }
                let topics = commit_topics(offsets, kind);
                let error =
                    match tokio::time::timeout(patience, client.commit_topics(group, None, &topics)).await {
                        Ok(result) => result.err().map(|it| it.to_string()),
                        Err(_) => Some("its coordinator does not answer; see `ringfence cluster`".to_owned()),
                    };
                failures.extend(error.map(|it| (group, Instant::now(), Some(it))));
            }
            failures
        });
        let failures = join_all(lanes).await.concat();
        if let Some(failed) = &mut self.failed {
            if !failures.is_empty() {
                // The brokers may have changed.
                self.clients
                    .iter_mut()
                    .for_each(|it| *it = self.target.group_client());
            }
            *failed = failures
                .iter()
                .map(|(group, at, _)| ((*group).clone(), *at))
                .collect();
        }
        let first = failures
            .iter()
            .filter_map(|(group, _, error)| Some((group, error.as_ref()?)))
            .min();
        first.map_or(Ok(()), |(group, error)| {
            Err(SiteError(format!("cannot commit for group '{group}': {error}")))
        })
    }

    /// In a copy, the offsets that its mirror has copied then apply again.
    pub(super) async fn delete(&mut self, offsets: &GroupOffsets) -> site::Result<()> {
        let lanes = self.clients.iter_mut().enumerate().map(async |(lane, client)| {
            for (group, offsets) in offsets.groups.iter().skip(lane).step_by(COMMITS_AT_ONCE) {
                for topic in Vec::from_iter(offsets.keys()).chunk_by(|one, other| one.0 == other.0) {
                    let deleted =
                        client.delete_offsets(group, &topic[0].0, topic.iter().map(|it| it.1).collect());
                    deleted.await.map_err(|it| {
                        SiteError(format!("cannot delete the offsets of group '{group}': {it}"))
                    })?;
                }
            }
            Ok(())
        });
        join_all(lanes).await.into_iter().collect()
    }
}

fn commit_topics(offsets: &BTreeMap<TopicPartition, Commit>, kind: i32) -> Vec<CommitTopic> {
    let topics = offsets
        .iter()
        .map(|((name, index), (offset, metadata))| CommitTopic {
            name: name.clone(),
            partitions: vec![CommitPartition {
                index: *index,
                offset: *offset,
                leader_epoch: kind,
                metadata: Some(metadata.clone()),
            }],
            ..CommitTopic::default()
        });
    topics.collect()
}
