//! What KIP-848 members send about themselves: its validation, and the topics that it stands for.

use std::collections::BTreeMap;

use ring::digest;
use ringfence_protocol::kafka::groups::ConsumerHeartbeatRequest;

use super::pattern::compile;
use super::{LEAVE, LEAVE_STATIC};
use crate::GroupError;
use crate::group::Client;
use crate::group::assignor::{Assignor, Subscriptions};
use crate::group::records::MemberValue;
use crate::metadata::topic::Topic;
use crate::metadata_cache::MetadataCache;

/// The checks that need no group.
pub(crate) fn validate(request: &ConsumerHeartbeatRequest, version: i16) -> Result<(), GroupError> {
    let require = |condition, message| GroupError::INVALID_REQUEST.because(message).unless(condition);
    let is_set = |text: &String| !text.trim().is_empty();
    let needs_id = version >= 1 || request.member_epoch > 0 || request.member_epoch == LEAVE;
    require(!needs_id || is_set(&request.member), "the member id is empty")?;
    require(is_set(&request.group), "the group id is empty")?;
    require(
        request.instance.as_ref().is_none_or(is_set),
        "the instance id is empty",
    )?;
    require(request.rack.as_ref().is_none_or(is_set), "the rack id is empty")?;
    match request.member_epoch {
        0 => {
            require(
                request.rebalance_timeout_ms != -1,
                "a join needs a rebalance timeout",
            )?;
            require(
                request.owned.as_ref().is_some_and(Vec::is_empty),
                "a join needs an empty list of owned partitions",
            )?;
            require(
                request.topics.is_some() || request.regex.is_some(),
                "a join needs topics or a regular expression",
            )?;
        }
        LEAVE_STATIC => require(request.instance.is_some(), "member epoch -2 needs an instance id")?,
        epoch => require(epoch >= LEAVE, "the member epoch is below -2")?,
    }
    GroupError::UNSUPPORTED_ASSIGNOR.unless(
        request
            .assignor
            .as_ref()
            .is_none_or(|name| Assignor::named(name).is_some()),
    )?;
    request
        .regex
        .as_deref()
        .map_or(Ok(()), |pattern| compile(pattern).map(drop))
}

/// `info` with the fields that a heartbeat sets.
pub(super) fn updated(info: MemberValue, client: &Client, request: ConsumerHeartbeatRequest) -> MemberValue {
    let mut topics = request.topics.unwrap_or(info.topics);
    topics.sort_unstable();
    topics.dedup();
    MemberValue {
        instance: request.instance.or(info.instance),
        rack: request.rack.or(info.rack),
        client_id: client.id.clone(),
        client_host: client.host.clone(),
        topics,
        regex: request.regex.or(info.regex),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => info.rebalance_timeout_ms,
            timeout => timeout,
        },
        assignor: request.assignor.or(info.assignor),
        classic: None,
    }
}

/// The existing topics that the members subscribe to.
pub(super) fn resolve<'a>(
    metadata: &MetadataCache,
    members: impl Iterator<Item = &'a MemberValue>,
) -> Subscriptions {
    let mut matches: BTreeMap<&str, Vec<&Topic>> = BTreeMap::from_iter([("", Vec::new())]);
    let mut subscriptions = Subscriptions::new();
    for (number, info) in members.enumerate() {
        let matching = matches
            .entry(info.regex.as_deref().unwrap_or_default())
            .or_insert_with_key(|pattern| {
                let Ok(regex) = compile(pattern) else {
                    return Vec::new();
                };
                metadata
                    .topics()
                    .map(|topic| &**topic)
                    .filter(|topic| regex.is_match(&topic.name))
                    .collect()
            });
        let named = info
            .topics
            .iter()
            .filter_map(|name| metadata.named(name))
            .map(|topic| &**topic);
        for topic in named.chain(matching.iter().copied()) {
            let entry = subscriptions.entry(topic.id).or_default();
            entry.partitions = topic.partitions.len() as u32;
            if entry.subscribers.last() != Some(&number) {
                entry.subscribers.push(number);
            }
        }
    }
    subscriptions
}

/// Changes when a subscribed topic is created, grown or deleted. Cryptographic, because clients choose the partition counts.
pub(super) fn hash(subscriptions: &Subscriptions) -> i64 {
    let mut hasher = digest::Context::new(&digest::SHA256);
    for (id, topic) in subscriptions {
        hasher.update(&id.0);
        hasher.update(&topic.partitions.to_be_bytes());
    }
    let digest = hasher.finish();
    i64::from_be_bytes(std::array::from_fn(|at| digest.as_ref()[at]))
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::TopicId;

    use super::*;

    #[test]
    fn partition_counts_with_one_checksum_have_different_hashes() {
        let hash_of = |counts: [u32; 3]| {
            let mut subscriptions = Subscriptions::new();
            for (id, count) in (1..).zip(counts) {
                subscriptions.entry(TopicId([id; 16])).or_default().partitions = count;
            }
            hash(&subscriptions)
        };
        // Their CRC-32 is the same.
        assert_ne!(hash_of([1, 1, 1]), hash_of([2154, 3886, 185]));
    }
}
