//! Upper estimates of the memory that the parts of a group take. A test compares them with the allocator's count.
//!
//! Each offset and stored record also weighs as much as its group's id: deleting the group repeats that in each tombstone.

use ringfence_protocol::kafka::groups::JoinProtocol;

use super::records::{Key, MemberValue};

/// The first nodes of the maps of a group that has had members.
pub(super) const MEMBERSHIP: usize = 5 << 10;
/// A member id that was handed out, at its greatest length.
pub(super) const PENDING_MEMBER: usize = 1_200;
/// A KIP-848 member without its strings and partitions.
pub(super) const CONSUMER: usize = 1_536;
/// A partition that a KIP-848 group assigns.
pub(super) const ASSIGNED_PARTITION: usize = 160;
/// The first node of a topic's offsets.
pub(super) const OFFSET_TOPIC: usize = 1_024;
/// What an offset takes in addition while its transaction is open.
pub(super) const PENDING_OFFSET: usize = 1_024;

pub(super) fn group(id: &str) -> usize {
    2_560 + 4 * id.len()
}

pub(super) fn offset(topic: &str, metadata: &str) -> usize {
    176 + topic.len() + 2 * metadata.len()
}

/// Includes the decoded copy of its value.
pub(super) fn record(key: &Key, value: &[u8]) -> usize {
    let name = match key {
        Key::Member(name)
        | Key::Target(name)
        | Key::Current(name)
        | Key::ShareMember(name)
        | Key::Offset(name, _) => name.len(),
        Key::Classic | Key::Epoch | Key::TargetEpoch | Key::ShareEpoch | Key::ShareState(..) => 0,
    };
    128 + 2 * (name + value.len())
}

/// A classic member without its protocols and assignment.
pub(super) fn classic_member(id: &str, instance: Option<&str>, client_id: &str) -> usize {
    768 + 4 * id.len() + 2 * instance.map_or(0, str::len) + client_id.len()
}

pub(super) fn protocols(protocols: &[JoinProtocol]) -> usize {
    let each = protocols
        .iter()
        .map(|own| 192 + 2 * own.name.len() + own.metadata.0.len());
    each.sum()
}

/// What a KIP-848 member's subscription takes beyond its record.
pub(super) fn subscription(info: &MemberValue) -> usize {
    48 * info.topics.len() + info.instance.as_ref().map_or(0, String::len)
}

/// A member of a share group without its record.
pub(super) fn share_member(topics: usize, partitions: usize) -> usize {
    640 + 136 * topics + 40 * partitions
}
