//! A share group's state in each partition, which that partition's leader loads and stores.
//!
//! A load or a reset replaces the token, and a store needs it. One log orders all three, so a successor sees every confirmed
//! acknowledgement, and its predecessor can confirm no more.

use ringfence_protocol::kafka::groups::TopicPartitions;
use ringfence_protocol::kafka::share::{ShareOffset, TopicShareOffsets};
use ringfence_protocol::native::share::{ASSUMED_EPOCH, PROPOSAL, Progress, ShareState, StateRequest};
use ringfence_protocol::native::transaction::Stamp;

use crate::group::account::NO_ROOM_FOR_ASSIGNMENT;
use crate::group::context::Context;
use crate::group::records::{Key, RecordError, Value};
use crate::group::{GroupResponse, GroupResult, weight};
use crate::metadata::topic::Topic;
use crate::{Canary, GroupError, PartitionId, TopicId};

/// A state with so few runs is stored whatever the budget says, so that its group goes on.
const FREE_RUNS: usize = 8;

fn key(at: PartitionId) -> Key {
    Key::ShareState(at.topic, at.index.cast_signed())
}

pub(super) fn validate(value: &[u8]) -> Result<(), RecordError> {
    ShareState::decode(value).map(drop)
}

fn get(cx: &Context<'_>, key: &Key) -> Option<ShareState> {
    Some(ShareState::decode(cx.stored.get(key)?).expect("it was validated when the log was loaded"))
}

pub(super) fn exists(cx: &Context<'_>, at: PartitionId) -> bool {
    cx.stored.contains_key(&key(at))
}

fn keys_of<'a>(cx: &'a Context<'_>, topic: TopicId) -> impl Iterator<Item = &'a Key> {
    let own = cx
        .stored
        .range(Key::ShareState(topic, 0)..=Key::ShareState(topic, i32::MAX));
    own.map(|(key, _)| key)
}

/// The partitions without a state, each with its start for [`reset`]. `share.auto.offset.reset` is only for a topic
/// that is new to the group: producers may use an added partition before any member does.
pub(super) fn missing(cx: &Context<'_>, topic: &Topic) -> Vec<(PartitionId, i64)> {
    let is_new = keys_of(cx, topic.id).next().is_none() || Canary::ShareResetsAddedPartition.is_on();
    let missing = super::partitions(topic).filter(|at| !exists(cx, *at));
    missing.map(|at| (at, if is_new { -1 } else { 0 })).collect()
}

/// The partitions without a start offset, with their tokens.
pub(super) fn unstarted(cx: &Context<'_>) -> Vec<(PartitionId, Stamp)> {
    let found = cx.stored.keys().filter_map(|key| {
        let &Key::ShareState(topic, index) = key else {
            return None;
        };
        let state = get(cx, key).filter(|it| it.progress.start < 0)?;
        Some((
            PartitionId {
                topic,
                index: index.cast_unsigned(),
            },
            state.token,
        ))
    });
    found.collect()
}

pub(super) fn initial_weight(cx: &Context<'_>) -> usize {
    weight::record(&key(PartitionId::default()), &ShareState::default().encode()) + cx.group.len()
}

pub(super) fn load_or_store(cx: &mut Context<'_>, request: StateRequest) -> GroupResult {
    let key = key(request.partition());
    let mut stored = get(cx, &key).ok_or(GroupError::GROUP_NOT_FOUND)?;
    let Some(state) = request.state.0 else {
        GroupError::FENCED_STATE_EPOCH.unless(request.leader_epoch >= stored.leader_epoch)?;
        (stored.leader_epoch, stored.token, stored.sequence) = (request.leader_epoch, cx.new_token(), 0);
        stored.progress.counts.in_flight = 0;
        cx.store(key, &stored);
        return Ok(GroupResponse::ShareState(stored));
    };
    if state.sequence == PROPOSAL {
        GroupError::FENCED_STATE_EPOCH.unless(state.token == stored.token && stored.progress.start < 0)?;
        // A leader that is choosing a later start has to load this one.
        (stored.token, stored.progress) = (cx.new_token(), state.progress);
        cx.store(key, &stored);
        return Ok(GroupResponse::Done);
    }
    let is_current = state.token == stored.token && state.sequence >= stored.sequence;
    GroupError::FENCED_STATE_EPOCH.unless(is_current || Canary::ShareStoreIgnoresToken.is_on())?;
    let fits = || cx.may_grow(cx.stored_weight(&key), weight::record(&key, &state.encode()));
    NO_ROOM_FOR_ASSIGNMENT.unless(state.progress.runs.len() <= FREE_RUNS || fits())?;
    cx.store(key, &state);
    Ok(GroupResponse::Done)
}

/// With a negative `start`, the leader applies `share.auto.offset.reset`.
pub(super) fn reset(cx: &mut Context<'_>, at: PartitionId, start: i64) {
    let leader_epoch = get(cx, &key(at)).map_or(0, |old| old.leader_epoch);
    let mut progress = Progress {
        start: start.max(-1),
        ..Progress::default()
    };
    // An unclean election may reuse the skipped offsets before any leader has loaded this.
    if let Some(record) = cx.env.metadata.partition(at).filter(|_| start > 0) {
        progress.epoch = leader_epoch.max(record.leader_epoch.cast_signed());
        progress.epoch_offset = ASSUMED_EPOCH;
    }
    let state = ShareState {
        leader_epoch,
        token: cx.new_token(),
        sequence: 0,
        progress,
    };
    cx.store(key(at), &state);
}

/// Returns whether the group had any state in the topic.
pub(in crate::group) fn delete(cx: &mut Context<'_>, topic: TopicId) -> bool {
    let keys = Vec::from_iter(keys_of(cx, topic).cloned());
    keys.iter().for_each(|key| cx.erase(key));
    !keys.is_empty()
}

pub(in crate::group) fn describe(cx: &Context<'_>, topics: Option<Vec<TopicPartitions>>) -> GroupResponse {
    let topics = topics
        .unwrap_or_else(|| known_partitions(cx))
        .into_iter()
        .map(|topic| {
            let id = cx
                .env
                .metadata
                .named(&topic.name)
                .map(|it| it.id)
                .unwrap_or_default();
            let partitions = topic.partitions.into_iter().map(|index| {
                let state = get(cx, &Key::ShareState(id, index)).unwrap_or_default();
                ShareOffset {
                    index,
                    start: state.progress.start,
                    leader_epoch: state.leader_epoch,
                    counts: Some(state.progress.counts),
                    ..ShareOffset::default()
                }
            });
            TopicShareOffsets {
                name: topic.name,
                id,
                partitions: partitions.collect(),
            }
        });
    GroupResponse::ShareOffsets(topics.collect())
}

fn known_partitions(cx: &Context<'_>) -> Vec<TopicPartitions> {
    let mut topics: Vec<TopicPartitions> = Vec::new();
    for key in cx.stored.keys() {
        let &Key::ShareState(id, index) = key else {
            continue;
        };
        match (topics.last_mut(), cx.env.metadata.topic(id)) {
            (Some(last), _) if last.id == id => last.partitions.push(index),
            (_, Some(topic)) => topics.push(TopicPartitions {
                name: topic.name.clone(),
                id,
                partitions: vec![index],
            }),
            (_, None) => {}
        }
    }
    topics
}
