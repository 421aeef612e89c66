//! Heartbeats, their responses and topic commands in protocol version 1, which is spoken only to 0.7.0. Only the
//! [codec](super::codec) names this module.
//!
//! What its layouts have no field for travels in list entries with these reserved values, whose order is part of the protocol:
//!
//! | Value | Meaning |
//! |---|---|
//! | `dropped` with the topic id `rf-extension....` | The heartbeat's extension, in the partition numbers: `reach`, `lossy_peers`, `is_catching_up`, `ready_handovers`, `is_draining`, `keeps_spares` |
//! | An entry of `topics` with that id | The response's extension, split over the values of its settings: `unreached`, `handovers` |
//! | `ends` with a topic id of `drive-id` and a u64 | The id of the drive whose number is the partition number |
//! | `ends` with a topic id of `slowdisk` and a bit mask | The broker's slowest drives. The partition number is the number of its drives |
//! | `gone` with a topic id of `baddrive`, a bit mask and a node | That broker's failed drives. `partitions` is the number of its drives |
//! | Several `ends` of a partition in `Session` | Log start (no epoch), accepted epoch (as an offset, no epoch), the ends of earlier epochs, and last the log end |
//! | `ends` with the topic id `broker-defaults.` | The broker's topic defaults and limits |
//! | A topic id of `logstart` and a u64, after a partition whose ends the controller requests | The replica raises its log start to that offset first |
//! | `ends` with a topic id of `rf-stamp` and the term | The broker's stamp: controller epoch, and the revision as the offset |
//! | `dropped` with the topic id `rf-registry.v1..` | The digest and positions of the broker's mirror of the registry, and its newer records, as JSON in the partition numbers |
//! | The last of `topics`, with the same id | A page of the registry for such a broker, as JSON split over the values of its settings |
//! | `dropped` with a topic id of `rf-copy.` and a length | The broker's copy, as Snappy-compressed JSON in the partition numbers. The controller requests it with `STALE_BROKER_EPOCH` |
//! | A first `gone` entry with a topic id of `rf-term.` and the term | `partitions` is the number of brokers not heard since a restore |
//! | An entry of `brokers` with 0 shards | That broker is registered but down |
//! | `wanted` with an empty ISR | The replica gives up its eligibility or, if it is in the ISR, asks to leave it |
//! | `wanted` from a follower, with itself as the whole ISR | It has stopped, and asks to be elected |
//! | `wanted` whose last member is node 2^31-1, in a generation from 2^62 | By the excess: 0 the leader asks to be replaced, 1 to begin the quorum, 2 to end it; 3 a stopped voter objects to its end; 4, after an ISR of the sender alone, that the leader lacks committed records |
//! | `eligible` that begins with node 2^31-1 twice | The partition has voters. If node 0 follows twice, the controller waits for the quorum to end |
//! | `ends` with a topic id of `fencedin` and an epoch | The voter's report that follows was made in that leaderless epoch |
//! | `ends` with a topic id of `disktime`, `slowpeer` or `faultend` and a u64 | The broker's write latency in nanoseconds; a peer that is slow; a fault scenario has just ended |
//! | `gone` or `ends` with a topic id of `slownode` and a node | The slow broker, with 0 for its disk or 1 for its link |
//! | `ends` or `gone` with a topic id of `hb-count` and an incarnation id | Its heartbeat count, as the partition number or as `partitions` |
//! | A shard in `fenced` with bit 15 set | That shard has a shortage |
//! | The topic settings of [`topics`] | The commands that are no change of settings, and a topic's tier state and mark |
//! | The topic setting `replica.goal` | The JSON of `replica_goal` |
//! | A topic setting `inherited.KEY` | The `value` and `source` of an inherited value, as JSON |
//! | A topic setting `fallback.KEY` | The same for the value that would apply without the topic's override. It is only described |
//! | A topic setting `origin.INDEX` | The replicas that this partition had before its move, as JSON |
//! | A first topic with the id `others-defaults.` | The defaults that prevail over this broker's own |

mod extension;
#[cfg(test)]
pub(super) mod tests;
pub(super) mod topics;

use ringfence_protocol::drives::Drives;
use ringfence_protocol::native::v1::{
    IsrProposal, PartitionState, ReplicaEnd, SessionRequest, SessionResponse, TopicEntry,
};
use ringfence_protocol::native::{
    BrokerInfo, DecodeError, InSync, MAX_STRING, PartitionsDropped, Setting, TopicGone,
};
use ringfence_protocol::slow_broker::{SlowBroker, SlowPart};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::extension::{HeartbeatExtension, UpdateExtension};
use super::{
    Heartbeat, IsrChange, IsrRequest, LogReport, LogRequest, Profile, ShardHealth, Update, packed_copy,
};
use crate::host::drives::DriveId;
use crate::metadata::fenced::RegisteredBrokers;
use crate::metadata::page::{MetadataPage, TopicUpdate};
use crate::metadata::quorum::Quorum;
use crate::metadata::records::PartitionRecord;
use crate::metadata::slowness::Latencies;
use crate::metadata::stamp::{Notice, Stamp};
use crate::settings::agreement::{EXTRAS, RULES};
use crate::{LeaderEpoch, NodeId, Offset, PartitionId, ShardId, TopicId};

/// The first half of a reserved topic id. The second half is a number.
type Tag = [u8; 8];

const STAMP: Tag = *b"rf-stamp";
const NOTICE: Tag = *b"rf-term.";
const COPY: Tag = *b"rf-copy.";
const COUNT: Tag = *b"hb-count";
const DRIVE: Tag = *b"drive-id";
const FAILED_DRIVES: Tag = *b"baddrive";
const DISK_LATENCY: Tag = *b"disktime";
const SLOWEST_DRIVES: Tag = *b"slowdisk";
const SLOW_PEER: Tag = *b"slowpeer";
const FAULT_CLEARED: Tag = *b"faultend";
const SPARED: Tag = *b"testhost";
const VERDICT: Tag = *b"slownode";
const LOG_START: Tag = *b"logstart";
const FENCED_IN: Tag = *b"fencedin";

const PROFILE: TopicId = TopicId(*b"broker-defaults.");
const PREVAILING: TopicId = TopicId(*b"others-defaults.");
const REGISTRY: TopicId = TopicId(*b"rf-registry.v1..");
/// The last reserved id: every further value is a field of the [`extension`].
const EXTENSION: TopicId = TopicId(*b"rf-extension....");

/// Reserved topic settings, and prefixes of them.
const GOAL: &str = "replica.goal";
const INHERITED: &str = "inherited.";
const FALLBACK: &str = "fallback.";
const ORIGIN: &str = "origin.";

/// Marks a shard id among the fenced ones.
const EXHAUSTED: u16 = 1 << 15;

/// Generations of a last ISR member with the highest node id.
const YIELD: u64 = 1 << 62;
const BEGIN_QUORUM: u64 = YIELD + 1;
const END_QUORUM: u64 = YIELD + 2;
const KEEP_QUORUM: u64 = YIELD + 3;
const DISPUTE: u64 = YIELD + 4;

/// These precede the eligible replicas. There are no node ids to spare, but no list repeats one.
const QUORUM_PREFIXES: [(Quorum, &[NodeId]); 2] = [
    (Quorum::Ending, &[NodeId::MAX, NodeId::MAX, NodeId(0), NodeId(0)]),
    (Quorum::On, &[NodeId::MAX, NodeId::MAX]),
];

fn reserved(tag: Tag, number: u64) -> TopicId {
    TopicId((u128::from(u64::from_be_bytes(tag)) << 64 | u128::from(number)).to_be_bytes())
}

fn split(id: TopicId) -> (Tag, u64) {
    let bits = u128::from_be_bytes(id.0);
    (((bits >> 64) as u64).to_be_bytes(), bits as u64)
}

fn end_entry((topic, index): (TopicId, u32)) -> ReplicaEnd {
    ReplicaEnd {
        partition: PartitionId { topic, index },
        epoch: None,
        end: Offset(0),
    }
}

// Heartbeats.

impl From<Heartbeat> for SessionRequest {
    fn from(heartbeat: Heartbeat) -> SessionRequest {
        let extension = HeartbeatExtension::of(&heartbeat);
        let (ends, mut dropped) = (encode_ends(&heartbeat), heartbeat.dropped);
        let copy = heartbeat.copy.and_then(|copy| packed_copy::pack(&copy).ok());
        dropped.extend(copy.map(|bytes| pack(reserved(COPY, bytes.len() as u64), bytes, 0)));
        dropped.push(pack_json(REGISTRY, &heartbeat.registry));
        dropped.push(pack_json(EXTENSION, &extension));
        let ShardHealth { failed, exhausted } = heartbeat.shards;
        let exhausted = exhausted.into_iter().map(|shard| ShardId(shard.0 | EXHAUSTED));
        let wanted = heartbeat.isr_changes.into_iter().map(|change| IsrProposal {
            partition: change.partition,
            leader_epoch: change.leader_epoch,
            partition_epoch: change.partition_epoch,
            isr: encode_isr(change.request),
        });
        SessionRequest {
            broker: heartbeat.broker,
            disk: heartbeat.disk,
            followed: heartbeat.followed,
            seen: heartbeat.seen,
            controller_epoch: heartbeat.controller_epoch,
            known: heartbeat.known,
            max_wait_ms: heartbeat.max_wait_ms,
            leaving: heartbeat.is_leaving,
            fenced: failed.into_iter().chain(exhausted).collect(),
            suspect: heartbeat.failed_replicas,
            rebooted: heartbeat.is_unverified,
            lives: heartbeat.incarnations,
            wanted: wanted.collect(),
            dropped,
            ends,
        }
    }
}

impl From<SessionRequest> for Heartbeat {
    fn from(request: SessionRequest) -> Heartbeat {
        let (failed, mut exhausted): (Vec<_>, Vec<_>) =
            request.fenced.into_iter().partition(|it| it.0 < EXHAUSTED);
        exhausted.iter_mut().for_each(|shard| shard.0 -= EXHAUSTED);
        let isr_changes = request.wanted.into_iter().map(|proposal| IsrChange {
            partition: proposal.partition,
            leader_epoch: proposal.leader_epoch,
            partition_epoch: proposal.partition_epoch,
            request: decode_isr(proposal.isr),
        });
        let mut heartbeat = Heartbeat {
            broker: request.broker,
            disk: request.disk,
            incarnations: request.lives,
            followed: request.followed,
            seen: request.seen,
            controller_epoch: request.controller_epoch,
            known: request.known,
            max_wait_ms: request.max_wait_ms,
            is_leaving: request.leaving,
            is_unverified: request.rebooted,
            shards: ShardHealth { failed, exhausted },
            failed_replicas: request.suspect,
            isr_changes: isr_changes.collect(),
            ..Heartbeat::default()
        };
        decode_ends(request.ends, &mut heartbeat);
        for entry in request.dropped {
            match split(entry.topic) {
                (COPY, len) => {
                    heartbeat.copy = unpack(&entry).get(..len as usize).and_then(packed_copy::unpack);
                }
                _ if entry.topic == REGISTRY => {
                    heartbeat.registry = serde_json::from_slice(&unpack(&entry)).unwrap_or_default();
                }
                _ if entry.topic == EXTENSION => {
                    let extension: HeartbeatExtension =
                        serde_json::from_slice(&unpack(&entry)).unwrap_or_default();
                    extension.add_to(&mut heartbeat);
                }
                _ => heartbeat.dropped.push(entry),
            }
        }
        heartbeat
    }
}

fn encode_ends(heartbeat: &Heartbeat) -> Vec<ReplicaEnd> {
    let mut ends = encode_logs(&heartbeat.logs);
    ends.extend(encode_profile(&heartbeat.profile));
    let drives = (0..)
        .zip(heartbeat.drives.iter())
        .map(|(number, id)| (reserved(DRIVE, id.0), number));
    let counts = heartbeat
        .counts
        .iter()
        .map(|(incarnation, count)| (reserved(COUNT, incarnation), count));
    ends.extend(
        encode_latencies(&heartbeat.latencies)
            .chain(drives)
            .chain(counts)
            .map(end_entry),
    );
    let stamp = heartbeat.stamp;
    ends.push(ReplicaEnd {
        epoch: Some(LeaderEpoch(stamp.epoch)),
        end: Offset(stamp.revision),
        ..end_entry((reserved(STAMP, stamp.term), 0))
    });
    ends
}

fn decode_ends(ends: Vec<ReplicaEnd>, heartbeat: &mut Heartbeat) {
    let (mut logs, mut ranks, mut drives) = (Vec::new(), Vec::new(), Vec::new());
    let latencies = &mut heartbeat.latencies;
    for entry in ends {
        let PartitionId { topic, index } = entry.partition;
        match split(topic) {
            _ if topic == PROFILE => ranks.extend(
                profile_keys()
                    .find(|it| it.0 == index)
                    .map(|it| (it.1, entry.end.0)),
            ),
            (DISK_LATENCY, nanos) => latencies.disk = Some(nanos),
            (SLOWEST_DRIVES, mask) => latencies.slowest = Drives::from_bits(index as u16, mask as u32),
            (SLOW_PEER, node) => _ = latencies.slow_peers.insert(NodeId(node as u32)),
            (VERDICT, number) => latencies.verdict = Some(decode_verdict(number, index)),
            (FAULT_CLEARED, _) => latencies.is_cleared = true,
            (SPARED, _) => latencies.is_spared = true,
            (DRIVE, id) => drives.push(DriveId(id)),
            (COUNT, incarnation) => heartbeat.counts.insert(incarnation, index),
            (STAMP, term) => {
                heartbeat.stamp = Stamp {
                    epoch: entry.epoch.unwrap_or_default().0,
                    term,
                    revision: entry.end.0,
                };
            }
            _ => logs.push(entry),
        }
    }
    heartbeat.logs = decode_logs(&logs);
    heartbeat.profile = ranks.into_iter().collect();
    heartbeat.drives = drives.into_iter().collect();
}

/// Each with its position, which travels as the partition number.
fn profile_keys() -> impl Iterator<Item = (u32, &'static str)> {
    std::iter::once((0, Profile::MAX_BATCH_BYTES))
        .chain(RULES.iter().map(|rule| (rule.position(), rule.key)))
        .chain(EXTRAS.iter().map(|extra| (extra.position, extra.key)))
}

fn encode_profile(profile: &Profile) -> impl Iterator<Item = ReplicaEnd> {
    profile_keys().filter_map(|(position, key)| {
        Some(ReplicaEnd {
            end: Offset(profile.get(key)?),
            ..end_entry((PROFILE, position))
        })
    })
}

fn encode_latencies(latencies: &Latencies) -> impl Iterator<Item = (TopicId, u32)> {
    let (count, mask) = latencies.slowest.bits();
    (latencies
        .disk
        .map(|nanos| (reserved(DISK_LATENCY, nanos), 0))
        .into_iter())
    .chain((count > 1).then(|| (reserved(SLOWEST_DRIVES, mask.into()), count.into())))
    .chain(
        latencies
            .slow_peers
            .iter()
            .map(|node| (reserved(SLOW_PEER, node.0.into()), 0)),
    )
    .chain(latencies.verdict.map(encode_verdict))
    .chain(latencies.is_cleared.then(|| (reserved(FAULT_CLEARED, 0), 0)))
    .chain(latencies.is_spared.then(|| (reserved(SPARED, 0), 0)))
}

fn encode_verdict(slow: SlowBroker) -> (TopicId, u32) {
    let (count, mask) = slow.drives.bits();
    let id = reserved(VERDICT, u64::from(mask) << 32 | u64::from(slow.node.0));
    (id, u32::from(count) << 8 | slow.part as u32)
}

fn decode_verdict(number: u64, value: u32) -> SlowBroker {
    SlowBroker {
        keeps_rack: false,
        node: NodeId(number as u32),
        drives: Drives::from_bits((value >> 8) as u16, (number >> 32) as u32),
        // A later release may add a part.
        part: *SlowPart::ALL
            .get(value as usize & 0xff)
            .unwrap_or(&SlowPart::Link),
    }
}

/// The accepted epoch follows the log start, as an offset without an epoch.
fn encode_logs(reports: &[LogReport]) -> Vec<ReplicaEnd> {
    let mut ends = Vec::new();
    for report in reports {
        ends.extend(
            report
                .fenced_in
                .map(|epoch| end_entry((reserved(FENCED_IN, epoch.0.into()), 0))),
        );
        let (partition, mut rest) = (report.partition, report.positions.iter().copied());
        let accepted = [(None, Offset(report.accepted.0.into()))];
        let positions = rest.next().into_iter().chain(accepted).chain(rest);
        ends.extend(positions.map(|(epoch, end)| ReplicaEnd {
            partition,
            epoch,
            end,
        }));
    }
    ends
}

fn decode_logs(ends: &[ReplicaEnd]) -> Vec<LogReport> {
    let (mut reports, mut fenced_in) = (Vec::new(), None);
    for entries in ends.chunk_by(|a, b| a.partition == b.partition) {
        let partition = entries[0].partition;
        if let (FENCED_IN, epoch) = split(partition.topic) {
            fenced_in = Some(LeaderEpoch(epoch as u32));
            continue;
        }
        let mut positions: Vec<_> = entries.iter().map(|entry| (entry.epoch, entry.end)).collect();
        let accepted = (positions.len() > 1).then(|| positions.remove(1));
        reports.push(LogReport {
            partition,
            accepted: LeaderEpoch(accepted.map_or(0, |(_, epoch)| epoch.0 as u32)),
            positions,
            fenced_in: fenced_in.take(),
            remote_start: None,
        });
    }
    reports
}

fn encode_isr(request: IsrRequest) -> Vec<InSync> {
    let (mut members, intent) = match request {
        IsrRequest::Set(members) => (members, None),
        IsrRequest::Withdraw => (Vec::new(), None),
        IsrRequest::Claim { node, disputes } => {
            (vec![InSync { node, generation: 0 }], disputes.then_some(DISPUTE))
        }
        IsrRequest::Yield(members) => (members, Some(YIELD)),
        IsrRequest::BeginQuorum(members) => (members, Some(BEGIN_QUORUM)),
        IsrRequest::EndQuorum(members) => (members, Some(END_QUORUM)),
        IsrRequest::KeepQuorum => (Vec::new(), Some(KEEP_QUORUM)),
    };
    members.extend(intent.map(|generation| InSync {
        node: NodeId::MAX,
        generation,
    }));
    members
}

fn decode_isr(mut members: Vec<InSync>) -> IsrRequest {
    let intent =
        members.pop_if(|last| last.node == NodeId::MAX && (YIELD..=DISPUTE).contains(&last.generation));
    match (intent.map(|it| it.generation), &members[..]) {
        (Some(YIELD), _) => IsrRequest::Yield(members),
        (Some(BEGIN_QUORUM), _) => IsrRequest::BeginQuorum(members),
        (Some(END_QUORUM), _) => IsrRequest::EndQuorum(members),
        (Some(KEEP_QUORUM), _) => IsrRequest::KeepQuorum,
        (intent, &[InSync { node, generation: 0 }]) => IsrRequest::Claim {
            node,
            disputes: intent.is_some(),
        },
        (_, []) => IsrRequest::Withdraw,
        _ => IsrRequest::Set(members),
    }
}

/// Bytes as the partition numbers of a deleted topic.
fn pack(topic: TopicId, mut bytes: Vec<u8>, padding: u8) -> PartitionsDropped {
    bytes.resize(bytes.len().next_multiple_of(4), padding);
    let partitions = bytes
        .as_chunks()
        .0
        .iter()
        .map(|word| u32::from_le_bytes(*word))
        .collect();
    PartitionsDropped { topic, partitions }
}

fn unpack(entry: &PartitionsDropped) -> Vec<u8> {
    entry
        .partitions
        .iter()
        .flat_map(|word| word.to_le_bytes())
        .collect()
}

fn pack_json(topic: TopicId, value: &impl Serialize) -> PartitionsDropped {
    pack(topic, serde_json::to_vec(value).expect("numbers and text"), b' ')
}

// Responses.

impl From<Update> for SessionResponse {
    fn from(update: Update) -> SessionResponse {
        let extension = UpdateExtension::of(&update);
        let (gone, page) = (encode_gone(&update), update.metadata);
        let ranks: Vec<_> = page
            .prevailing
            .ranks
            .into_iter()
            .map(|(key, rank)| json_setting(key, &rank))
            .collect();
        let mut topics = Vec::from_iter((!ranks.is_empty()).then(|| reserved_topic(PREVAILING, ranks)));
        topics.extend(page.topics.into_iter().map(TopicEntry::from));
        topics.extend(update.registry.iter().map(|it| json_topic(REGISTRY, it)));
        topics.extend(extension.map(|it| json_topic(EXTENSION, &it)));
        SessionResponse {
            controller_epoch: page.controller_epoch,
            store: page.store_revision,
            revision: page.revision,
            anew: page.begins_full_update,
            complete: page.is_last,
            brokers: encode_brokers(page.brokers),
            throttle: page.throttle,
            topics,
            gone,
            asked: encode_log_requests(&update.log_requests),
        }
    }
}

impl TryFrom<SessionResponse> for Update {
    type Error = DecodeError;

    fn try_from(response: SessionResponse) -> Result<Update, DecodeError> {
        let mut update = Update {
            metadata: MetadataPage {
                controller_epoch: response.controller_epoch,
                store_revision: response.store,
                revision: response.revision,
                begins_full_update: response.anew,
                is_last: response.complete,
                brokers: decode_brokers(response.brokers),
                throttle: response.throttle,
                ..MetadataPage::default()
            },
            log_requests: decode_log_requests(&response.asked),
            ..Update::default()
        };
        let mut extension = UpdateExtension::default();
        for mut topic in response.topics {
            match topic.id {
                PREVAILING => {
                    update.metadata.prevailing.ranks =
                        take_json(&mut topic.settings, "").into_iter().collect();
                }
                REGISTRY => update.registry = Some(json_of(topic)?),
                EXTENSION => extension = json_of(topic)?,
                _ => update.metadata.topics.push(topic.into()),
            }
        }
        decode_gone(response.gone, &mut update);
        extension.add_to(&mut update);
        Ok(update)
    }
}

fn encode_gone(
    Update {
        metadata: page,
        counts,
        ..
    }: &Update,
) -> Vec<TopicGone> {
    let failed_drives = page.failed_drives.0.iter().map(|(node, drives)| {
        let (count, mask) = drives.bits();
        (
            reserved(FAILED_DRIVES, u64::from(mask) << 32 | u64::from(node.0)),
            count.into(),
        )
    });
    (page
        .notice
        .map(|it| (reserved(NOTICE, it.term), it.unreconciled))
        .into_iter())
    .chain(page.slow.map(encode_verdict))
    .chain(failed_drives)
    .chain(page.deleted.iter().map(|it| (it.id, it.partitions)))
    .chain(
        counts
            .iter()
            .map(|(incarnation, count)| (reserved(COUNT, incarnation), count)),
    )
    .map(|(id, partitions)| TopicGone { id, partitions })
    .collect()
}

fn decode_gone(
    gone: Vec<TopicGone>,
    Update {
        metadata: page,
        counts,
        ..
    }: &mut Update,
) {
    for entry in gone {
        match (split(entry.id), entry.partitions) {
            ((NOTICE, term), unreconciled) => page.notice = Some(Notice { term, unreconciled }),
            ((VERDICT, number), value) => page.slow = Some(decode_verdict(number, value)),
            ((FAILED_DRIVES, number), count) => {
                let drives = Drives::from_bits(count as u16, (number >> 32) as u32);
                page.failed_drives.0.insert(NodeId(number as u32), drives);
            }
            ((COUNT, incarnation), count) => counts.insert(incarnation, count),
            _ => page.deleted.push(entry),
        }
    }
}

/// A fenced broker has no shards.
fn encode_brokers(RegisteredBrokers { mut live, fenced }: RegisteredBrokers) -> Vec<BrokerInfo> {
    live.extend(
        fenced
            .into_iter()
            .map(|broker| BrokerInfo { shards: 0, ..broker }),
    );
    live
}

fn decode_brokers(brokers: Vec<BrokerInfo>) -> RegisteredBrokers {
    let (live, fenced) = brokers.into_iter().partition(|broker| broker.shards > 0);
    RegisteredBrokers { live, fenced }
}

fn encode_log_requests(requests: &[LogRequest]) -> Vec<PartitionId> {
    let start = |start: Offset| PartitionId {
        topic: reserved(LOG_START, start.0),
        index: 0,
    };
    let entries = |request: &LogRequest| std::iter::once(request.partition).chain(request.start.map(start));
    requests.iter().flat_map(entries).collect()
}

fn decode_log_requests(asked: &[PartitionId]) -> Vec<LogRequest> {
    let mut requests: Vec<LogRequest> = Vec::new();
    for &partition in asked {
        match (split(partition.topic), requests.last_mut()) {
            ((LOG_START, start), Some(last)) => last.start = Some(Offset(start)),
            _ => requests.push(LogRequest::new(partition)),
        }
    }
    requests
}

fn reserved_topic(id: TopicId, settings: Vec<Setting>) -> TopicEntry {
    TopicEntry {
        id,
        name: String::new(),
        settings,
        count: 0,
        partitions: Vec::new(),
    }
}

/// JSON, split over the values of settings.
fn json_topic(id: TopicId, value: &impl Serialize) -> TopicEntry {
    let text = serde_json::to_string(value).expect("numbers and text");
    let (mut rest, mut settings) = (text.as_str(), Vec::new());
    while let Some((piece, next)) = (1..=rest.len().min(MAX_STRING))
        .rev()
        .find_map(|at| rest.split_at_checked(at))
    {
        settings.push(Setting {
            key: String::new(),
            value: piece.to_owned(),
        });
        rest = next;
    }
    reserved_topic(id, settings)
}

fn json_of<T: DeserializeOwned>(topic: TopicEntry) -> Result<T, DecodeError> {
    let text: String = topic.settings.into_iter().map(|piece| piece.value).collect();
    serde_json::from_str(&text).map_err(|error| DecodeError::Fields(error.to_string()))
}

fn json_setting(key: String, value: &impl Serialize) -> Setting {
    Setting {
        key,
        value: serde_json::json!(value).to_string(),
    }
}

/// Removes the settings with this prefix. Returns the rest of each key, and its value.
fn take_json<T: DeserializeOwned>(settings: &mut Vec<Setting>, prefix: &str) -> Vec<(String, T)> {
    let taken = settings.extract_if(.., |setting| setting.key.starts_with(prefix));
    let entry = |it: Setting| {
        Some((
            it.key[prefix.len()..].to_owned(),
            serde_json::from_str(&it.value).ok()?,
        ))
    };
    taken.filter_map(entry).collect()
}

impl From<TopicUpdate> for TopicEntry {
    fn from(topic: TopicUpdate) -> TopicEntry {
        let mut settings = topic.settings;
        settings.extend(topics::settings_of(&topic.state));
        for (prefix, values) in [(INHERITED, topic.inherited), (FALLBACK, topic.fallbacks)] {
            settings.extend(
                values
                    .iter()
                    .map(|(key, value)| json_setting(format!("{prefix}{key}"), value)),
            );
        }
        let goal = topic
            .state
            .goal
            .and_then(|goal| serde_json::to_string(&goal).ok());
        settings.extend(goal.map(|value| Setting {
            key: GOAL.to_owned(),
            value,
        }));
        let moving = topic
            .partitions
            .iter()
            .filter(|(_, record)| !record.before.is_empty());
        settings
            .extend(moving.map(|(index, record)| json_setting(format!("{ORIGIN}{index}"), &record.before)));
        TopicEntry {
            id: topic.id,
            name: topic.name,
            settings,
            count: topic.partition_count,
            partitions: topic
                .partitions
                .iter()
                .map(|(index, record)| encode_partition(*index, record))
                .collect(),
        }
    }
}

impl From<TopicEntry> for TopicUpdate {
    fn from(mut topic: TopicEntry) -> TopicUpdate {
        let origins = take_json::<Vec<NodeId>>(&mut topic.settings, ORIGIN).into_iter();
        let mut origins: std::collections::BTreeMap<u32, Vec<NodeId>> = origins
            .filter_map(|(index, replicas)| Some((index.parse().ok()?, replicas)))
            .collect();
        let partitions = topic.partitions.into_iter().map(|state| {
            let (index, before) = (state.index, origins.remove(&state.index).unwrap_or_default());
            (
                index,
                PartitionRecord {
                    before,
                    ..state.into()
                },
            )
        });
        TopicUpdate {
            id: topic.id,
            name: topic.name,
            inherited: take_json(&mut topic.settings, INHERITED),
            fallbacks: take_json(&mut topic.settings, FALLBACK),
            state: crate::settings::TopicState {
                goal: take_json(&mut topic.settings, GOAL).pop().map(|(_, goal)| goal),
                ..crate::settings::TopicState::of_settings(|key| topics::take(&mut topic.settings, key))
            },
            closing: None,
            settings: topic.settings,
            partition_count: topic.count,
            partitions: partitions.collect(),
        }
    }
}

fn encode_partition(index: u32, record: &PartitionRecord) -> PartitionState {
    let prefix = QUORUM_PREFIXES
        .iter()
        .filter(|(quorum, _)| *quorum == record.quorum);
    let prefix = prefix.flat_map(|(_, prefix)| *prefix).copied();
    PartitionState {
        index,
        leader: record.leader,
        leader_epoch: LeaderEpoch(record.leader_epoch),
        partition_epoch: record.partition_epoch,
        replicas: record.replicas.clone(),
        isr: record.isr.clone(),
        eligible: prefix.chain(record.eligible.iter().copied()).collect(),
        unclean: record.unclean,
        adding: record.adding.clone(),
        removing: record.removing.clone(),
        dropping: record.dropping.clone(),
    }
}

impl From<PartitionState> for PartitionRecord {
    fn from(state: PartitionState) -> PartitionRecord {
        let found = QUORUM_PREFIXES
            .iter()
            .find_map(|(quorum, prefix)| Some((*quorum, state.eligible.strip_prefix(*prefix)?)));
        let (quorum, eligible) = found.unwrap_or((Quorum::Off, &state.eligible));
        PartitionRecord {
            quorum,
            leader: state.leader,
            leader_epoch: state.leader_epoch.0,
            partition_epoch: state.partition_epoch,
            replicas: state.replicas,
            isr: state.isr,
            eligible: eligible.to_vec(),
            unclean: state.unclean,
            truncated: false,
            adding: state.adding,
            removing: state.removing,
            before: Vec::new(),
            dropping: state.dropping,
        }
    }
}
