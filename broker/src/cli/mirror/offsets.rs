//! Copies the committed offsets of consumer groups.

use std::collections::{BTreeMap, BTreeSet};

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
/// A group was deleted after it was listed, or is of a kind without such offsets.
const GROUP_ID_NOT_FOUND: i16 = 69;

/// An offset and its metadata.
type Commit = (i64, String);

/// The offsets that groups have in some topics.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct GroupOffsets {
    pub(super) groups: BTreeMap<String, BTreeMap<TopicPartition, Commit>>,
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
            all.active.extend(part.active);
            all.error = all.error.or(part.error);
        }
        all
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

    /// These offsets of the source as copies with these `ends` shall have them, without those that `present` has already.
    pub(super) fn lacking(&self, ends: &Positions, present: &GroupOffsets) -> GroupOffsets {
        let groups = self.groups.iter().filter_map(|(group, offsets)| {
            let capped = offsets.iter().filter_map(|(at, (offset, metadata))| {
                let commit = (
                    cap(*offset, Offset(ends.get(at)?.cast_unsigned())),
                    metadata.clone(),
                );
                (present.groups.get(group).and_then(|it| it.get(at)) != Some(&commit))
                    .then(|| (at.clone(), commit))
            });
            Some((group.clone(), BTreeMap::from_iter(capped))).filter(|(_, it)| !it.is_empty())
        });
        GroupOffsets {
            groups: groups.collect(),
            ..GroupOffsets::default()
        }
    }
}

/// Commits on connections that it keeps.
pub(super) struct Committer(Vec<GroupClient>);

impl Committer {
    pub(super) fn new(target: &Site) -> Committer {
        Committer(
            (0..COMMITS_AT_ONCE)
                .map(|_| target.group_client())
                .collect::<Vec<_>>(),
        )
    }

    /// `kind` is `COPIED_OFFSET` or `FINAL_OFFSET`. A group that fails does not hold up the others.
    pub(super) async fn commit(&mut self, offsets: &GroupOffsets, kind: i32) -> site::Result<()> {
        let lanes = self.0.iter_mut().enumerate().map(async |(lane, client)| {
            let mut result = Ok(());
            for (group, offsets) in offsets.groups.iter().skip(lane).step_by(COMMITS_AT_ONCE) {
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
                let committed = client.commit_topics(group, None, &Vec::from_iter(topics)).await;
                result = result.and(
                    committed.map_err(|it| SiteError(format!("cannot commit for group '{group}': {it}"))),
                );
            }
            result
        });
        join_all(lanes).await.into_iter().collect()
    }
}
