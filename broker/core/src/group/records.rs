//! The records of `__consumer_offsets`, in Kafka's formats so that its tools and lag monitors read them.
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

pub(super) use crate::coordinator::{BATCH_OVERHEAD, RECORD_OVERHEAD, Record, RecordError, Value};
use ringfence_protocol::kafka::groups::{Assignment, JoinProtocol};
use ringfence_protocol::kafka::wire::{Blob, Field, Nullable, Reader, Shape, Writer, messages};

use crate::TopicId;

/// Far above Kafka's types. Its tools skip those that they do not know.
const SHARE_STATE: i16 = 1_000;

/// What a record says about its group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Offset(String, i32),
    Classic,
    Epoch,
    Member(String),
    TargetEpoch,
    Target(String),
    Current(String),
    /// It sorts before the other keys of a share group, so it is erased last.
    ShareEpoch,
    ShareMember(String),
    ShareState(TopicId, i32),
}

impl Key {
    pub(super) fn record(&self, group: &String, value: Option<Vec<u8>>) -> Record {
        let (kind, rest): (i16, &[&dyn Field]) = match self {
            Key::Offset(topic, partition) => (1, &[topic, partition]),
            Key::Classic => (2, &[]),
            Key::Epoch => (3, &[]),
            Key::Member(member) => (5, &[member]),
            Key::TargetEpoch => (6, &[]),
            Key::Target(member) => (7, &[member]),
            Key::Current(member) => (8, &[member]),
            Key::ShareMember(member) => (10, &[member]),
            Key::ShareEpoch => (11, &[]),
            Key::ShareState(topic, partition) => (SHARE_STATE, &[topic, partition]),
        };
        let mut out = Writer::new(Shape::PLAIN);
        kind.put(&mut out);
        group.put(&mut out);
        rest.iter().for_each(|field| field.put(&mut out));
        Record {
            key: out.into_bytes(),
            value,
        }
    }

    /// The group and the key.
    pub(super) fn decode(bytes: &[u8]) -> Result<(String, Key), RecordError> {
        let input = &mut Reader::of_bytes(bytes, Shape::PLAIN);
        let (kind, group) = (i16::take(input)?, String::take(input)?);
        let key = match kind {
            1 => Key::Offset(Field::take(input)?, Field::take(input)?),
            2 => Key::Classic,
            3 => Key::Epoch,
            5 => Key::Member(Field::take(input)?),
            6 => Key::TargetEpoch,
            7 => Key::Target(Field::take(input)?),
            8 => Key::Current(Field::take(input)?),
            10 => Key::ShareMember(Field::take(input)?),
            11 => Key::ShareEpoch,
            SHARE_STATE => Key::ShareState(Field::take(input)?, Field::take(input)?),
            _ => return Err(RecordError::Unknown(kind)),
        };
        Ok((group, key))
    }
}

impl Value for OffsetValue {
    const LATEST: i16 = 4;
    const FIRST_FLEXIBLE: i16 = 4;

    fn version(&self) -> i16 {
        // Only version 1 has room for the expiry that old clients may choose.
        if self.expire_ms == -1 { Self::LATEST } else { 1 }
    }
}

impl Value for ClassicValue {
    const LATEST: i16 = 3;
    const FIRST_FLEXIBLE: i16 = 4;
}

impl MemberValue {
    pub(super) fn classic(&self) -> Option<&ClassicMetadata> {
        self.classic.as_ref()?.0.as_ref()
    }
}

impl Value for EpochValue {}
impl Value for MemberValue {}
impl Value for Assignment {}
impl Value for CurrentValue {}
impl Value for ShareEpochValue {}
impl Value for ShareMemberValue {}
impl Value for ringfence_protocol::native::share::ShareState {}

messages! {
    struct OffsetValue {
        offset: i64 [0..],
        leader_epoch: i32 [3..] = -1,
        metadata: String [0..],
        commit_ms: i64 [0..],
        expire_ms: i64 [1..=1] = -1,
        @tagged {
            0 => topic_id: TopicId [4..],
            /// How long after `commit_ms` the offset of a deleted topic is kept. The tag is far above Kafka's.
            1_000 => grace_ms: i64 [4..],
        }
    }

    struct ClassicValue {
        protocol_type: String [0..],
        generation: i32 [0..],
        protocol: Option<String> [0..],
        leader: Option<String> [0..],
        state_since_ms: i64 [2..] = -1,
        members: Vec<ClassicMemberValue> [0..],
    }

    struct ClassicMemberValue {
        member: String [0..],
        instance: Option<String> [3..],
        client_id: String [0..],
        client_host: String [0..],
        rebalance_timeout_ms: i32 [1..],
        session_timeout_ms: i32 [0..],
        subscription: Blob [0..],
        assignment: Blob [0..],
    }

    /// The group epoch, or that of the target assignment.
    struct EpochValue {
        epoch: i32 [0..],
        @tagged {
            /// Of the subscribed topics; only with the group epoch.
            0 => metadata_hash: i64 [0..],
        }
    }

    #[derive(PartialEq)]
    struct MemberValue {
        instance: Option<String> [0..],
        rack: Option<String> [0..],
        client_id: String [0..],
        client_host: String [0..],
        topics: Vec<String> [0..],
        regex: Option<String> [0..] = Some(String::new()),
        rebalance_timeout_ms: i32 [0..],
        assignor: Option<String> [0..],
        @tagged {
            /// Of a member that speaks the classic protocol.
            0 => classic: Nullable<ClassicMetadata> [0..],
        }
    }

    #[derive(PartialEq)]
    struct ClassicMetadata {
        session_timeout_ms: i32 [0..],
        protocols: Vec<JoinProtocol> [0..],
    }

    struct CurrentValue {
        epoch: i32 [0..],
        previous_epoch: i32 [0..],
        /// 0 stable, 1 has partitions to revoke, 2 waits for partitions.
        state: i8 [0..],
        assigned: Vec<HeldTopic> [0..],
        revoking: Vec<HeldTopic> [0..],
    }

    struct ShareEpochValue {
        epoch: i32 [0..],
        metadata_hash: i64 [0..],
    }

    #[derive(PartialEq)]
    struct ShareMemberValue {
        rack: Option<String> [0..],
        client_id: String [0..],
        client_host: String [0..],
        topics: Vec<String> [0..],
        @tagged {
            /// What the member was last sent. The tag is far above Kafka's.
            1_000 => assignment: Assignment [0..],
        }
    }

    struct HeldTopic {
        id: TopicId [0..],
        partitions: Vec<i32> [0..],
        @tagged {
            /// The member epoch at which each partition was assigned.
            0 => epochs: Vec<i32> [0..],
        }
    }
}
