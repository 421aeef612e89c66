//! Round trips of random messages, and total decoding of arbitrary and mutated bytes.

mod golden;
mod version_1;

use proptest::prelude::*;
use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, ShardId, TopicId};

use super::push::Registration;
use super::replication::*;
use super::wire::{DecodeError, Wire, decode_all};
use super::*;
use crate::error::WireError;
use crate::kafka::tests::decode_within_memory_bound;

const MAX: usize = 1 << 20;

/// Random bytes that samples are made of; zeros once they are used up, so that shrinking finds small messages.
pub(crate) struct Entropy<'a> {
    left: &'a [u8],
}

impl Entropy<'_> {
    fn byte(&mut self) -> u8 {
        let Some((first, left)) = self.left.split_first() else {
            return 0;
        };
        self.left = left;
        *first
    }

    fn number(&mut self) -> u64 {
        u64::from_le_bytes([(); 8].map(|()| self.byte()))
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::from(self.byte()) % choices.len()]
    }
}

/// A random value of a message's field.
pub(crate) trait Sample: Sized {
    fn sample(from: &mut Entropy<'_>) -> Self;
}

macro_rules! samples {
    ($($type:ty: $from:ident => $value:expr;)*) => {
        $(impl Sample for $type {
            fn sample($from: &mut Entropy<'_>) -> Self {
                $value
            }
        })*
    };
}

samples! {
    u8: from => from.byte();
    bool: from => from.byte() & 1 == 1;
    i16: from => from.number() as i16;
    i32: from => from.number() as i32;
    u16: from => from.number() as u16;
    u32: from => from.number() as u32;
    u64: from => from.number();
    i64: from => from.number() as i64;
    String: from => (0..from.byte() % 8).map(|_| from.pick(&['a', '-', '.', 'ß', '\u{1f600}', '\0'])).collect();
    Offset: from => Offset(from.number() >> 1);
    Option<Offset>: from => (from.byte() != 0).then(|| Offset::sample(from));
    LeaderEpoch: from => LeaderEpoch((from.number() as u32) >> 1);
    Option<LeaderEpoch>: from => (from.byte() != 0).then(|| LeaderEpoch::sample(from));
    NodeId: from => NodeId((from.number() as u32) >> 1);
    Option<NodeId>: from => (from.byte() != 0).then(|| NodeId::sample(from));
    ShardId: from => ShardId(u16::from(from.byte()));
    Option<ShardId>: from => (from.byte() != 0).then(|| ShardId::sample(from));
    TopicId: from => TopicId([(); 16].map(|()| from.byte()));
    ControllerEpoch: from => ControllerEpoch(from.number() as u32);
    DiskId: from => DiskId([(); 16].map(|()| from.byte()));
    ClusterId: from => ClusterId([(); 16].map(|()| from.byte()));
    PartitionId: from => PartitionId { topic: Sample::sample(from), index: Sample::sample(from) };
    Registration: from => Registration(from.number() >> 1);
    Horizon: from => Horizon::new(Sample::sample(from), Sample::sample(from), Sample::sample(from));
    Fields: from => Fields::of(&Vec::<u64>::sample(from));
    RemoteSpan: from => {
        let mut span = RemoteSpan::default();
        (span.generation, span.is_start_inherited) = (u16::sample(from).into(), Sample::sample(from));
        (span.start, span.end) = (Sample::sample(from), Sample::sample(from));
        (span.bytes, span.newest_ms) = (from.number() >> 1, (from.number() >> 1).cast_signed());
        span
    };
    Option<WireError>: from => (from.byte() != 0).then(|| from.pick(WireError::ALL));
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(from: &mut Entropy<'_>) -> Self {
        (0..from.byte() % 4).map(|_| T::sample(from)).collect()
    }
}

fn records(from: &mut Entropy<'_>) -> &'static [u8] {
    const BYTES: [u8; 300] = [7; 300];
    &BYTES[..usize::from(from.byte())]
}

fn sample_produce(from: &mut Entropy<'_>) -> ProduceRequest<&'static [u8]> {
    ProduceRequest {
        acks: Sample::sample(from),
        timeout_ms: Sample::sample(from),
        batches: (0..from.byte() % 4)
            .map(|_| ProduceBatch {
                partition: Sample::sample(from),
                epoch: Sample::sample(from),
                records: records(from),
            })
            .collect(),
    }
}

fn sample_parts(from: &mut Entropy<'_>) -> Vec<FetchedPartition<&'static [u8]>> {
    let part = |from: &mut Entropy<'_>| {
        let (head, records) = (PartHead::sample(from), records(from));
        PartHead {
            len: records.len() as u32,
            ..head
        }
        .with_records(|_| records)
    };
    (0..from.byte() % 4).map(|_| part(from)).collect()
}

fn sample_shipment(from: &mut Entropy<'_>) -> Shipment<&'static [u8]> {
    Shipment {
        spans: Sample::sample(from),
        parts: sample_parts(from),
    }
}

fn sample_fetched(from: &mut Entropy<'_>) -> FetchResponse<&'static [u8]> {
    let mut partitions = sample_parts(from);
    for part in &mut partitions {
        part.outcome = part
            .outcome
            .divergence()
            .map_or(FetchOutcome::Plain, FetchOutcome::Diverged);
    }
    FetchResponse {
        partitions,
        leaders: Sample::sample(from),
    }
}

fn sample_request(api: Api, from: &mut Entropy<'_>) -> Request<&'static [u8]> {
    match api {
        Api::Hello => Request::Hello(Sample::sample(from)),
        Api::Metadata => Request::Metadata(Sample::sample(from)),
        Api::Produce => Request::Produce(sample_produce(from)),
        Api::Import => Request::Import(sample_produce(from)),
        Api::Fetch => Request::Fetch(Sample::sample(from)),
        Api::FetchAck => Request::FetchAck(Sample::sample(from)),
        Api::EpochEnd => Request::EpochEnd(Sample::sample(from)),
        Api::ListOffsets => Request::ListOffsets(Sample::sample(from)),
        Api::InitProducer => Request::InitProducer,
        Api::DeleteRecords => Request::DeleteRecords(Sample::sample(from)),
        Api::DescribeProducers => Request::DescribeProducers(Sample::sample(from)),
        Api::CreateTopic => Request::CreateTopic(Sample::sample(from)),
        Api::DeleteTopic => Request::DeleteTopic(Sample::sample(from)),
        Api::AlterTopic => Request::AlterTopic(Sample::sample(from)),
        Api::ListTopics => Request::ListTopics,
        Api::DescribeTopic => Request::DescribeTopic(Sample::sample(from)),
        Api::AddPartitions => Request::AddPartitions(Sample::sample(from)),
        Api::Elect => Request::Elect(Sample::sample(from)),
        Api::Reassign => Request::Reassign(Sample::sample(from)),
        Api::ListDeletions => Request::ListDeletions,
        Api::ForgetBroker => Request::ForgetBroker(Sample::sample(from)),
        Api::Throttle => Request::Throttle(Sample::sample(from)),
        Api::ClusterInfo => Request::ClusterInfo,
        Api::FaultAdd => Request::FaultAdd(Sample::sample(from)),
        Api::FaultList => Request::FaultList,
        Api::FaultClear => Request::FaultClear(Sample::sample(from)),
        Api::Inspect => Request::Inspect(Sample::sample(from)),
        Api::Repair => Request::Repair(Sample::sample(from)),
        Api::Session => Request::Session(Box::new(Sample::sample(from))),
        Api::TopicCommand => Request::TopicCommand(Sample::sample(from)),
        Api::Heartbeat => Request::Heartbeat(Sample::sample(from)),
        Api::Replicate => Request::Replicate(Sample::sample(from)),
        Api::Acknowledge => Request::Acknowledge(Sample::sample(from)),
        Api::ReadReplica => Request::ReadReplica(Sample::sample(from)),
        Api::Ping => Request::Ping,
        other => unreachable!("{other:?} has no layout"),
    }
}

fn sample_response(api: Api, from: &mut Entropy<'_>) -> Response<&'static [u8]> {
    if from.byte() == 1 || api == Api::Acknowledge {
        // Version 1 has only phrases for these two.
        let has_code =
            |it: &WireError| !matches!(it, WireError::Decommissioned | WireError::BrokerIdNotRegistered);
        let Refusal { error, message } = Sample::sample(from);
        return Response::Refused(Refusal {
            error: error.filter(|it| api.version() > 1 || has_code(it)),
            message,
        });
    }
    match api {
        Api::Hello => Response::Hello(Sample::sample(from)),
        Api::Metadata => Response::Metadata(Sample::sample(from)),
        Api::Produce | Api::Import => Response::Produce(Sample::sample(from)),
        Api::Fetch => Response::Fetch(sample_fetched(from)),
        Api::FetchAck => Response::FetchAck,
        Api::EpochEnd => Response::EpochEnd(Sample::sample(from)),
        Api::ListOffsets => Response::ListOffsets(Sample::sample(from)),
        Api::InitProducer => Response::InitProducer(Sample::sample(from)),
        Api::DeleteRecords => Response::DeleteRecords(Sample::sample(from)),
        Api::DescribeProducers => Response::DescribeProducers(Sample::sample(from)),
        Api::CreateTopic => Response::CreateTopic(Sample::sample(from)),
        Api::DeleteTopic => Response::DeleteTopic,
        Api::AlterTopic => Response::AlterTopic,
        Api::ListTopics => Response::ListTopics(Sample::sample(from)),
        Api::DescribeTopic => Response::DescribeTopic(Sample::sample(from)),
        Api::AddPartitions => Response::AddPartitions,
        Api::Elect => Response::Elect(Sample::sample(from)),
        Api::Reassign => Response::Reassign,
        Api::ListDeletions => Response::ListDeletions(Sample::sample(from)),
        Api::ForgetBroker => Response::ForgetBroker,
        Api::Throttle => Response::Throttle,
        Api::ClusterInfo => Response::ClusterInfo(Sample::sample(from)),
        Api::FaultAdd => Response::FaultAdd(Sample::sample(from)),
        Api::FaultList => Response::FaultList(Sample::sample(from)),
        Api::FaultClear => Response::FaultClear(Sample::sample(from)),
        Api::Inspect => Response::Inspect(Sample::sample(from)),
        Api::Repair => Response::Repair(Sample::sample(from)),
        Api::Session => Response::Session(Sample::sample(from)),
        Api::TopicCommand => sample_response(
            from.pick(&[
                Api::CreateTopic,
                Api::DeleteTopic,
                Api::AlterTopic,
                Api::AddPartitions,
            ]),
            from,
        ),
        Api::Heartbeat => Response::Heartbeat(Sample::sample(from)),
        Api::Replicate => Response::Replicate(sample_shipment(from)),
        Api::ReadReplica => Response::ReadReplica(sample_shipment(from)),
        Api::Ping => Response::Ping,
        other => unreachable!("{other:?} has no layout"),
    }
}

/// Decodes `bytes` as a request and as a response; whatever decodes must encode to the same length again.
fn decode_anyhow(bytes: &[u8]) {
    let Ok(frame) = Frame::open(bytes, MAX) else {
        return;
    };
    let Ok(api) = frame.header.api() else {
        return;
    };
    let correlation = frame.header.correlation;
    if let Ok(request) = decode_within_memory_bound(bytes.len(), || Request::decode(api, &frame)) {
        assert_eq!(request.encode(correlation).frame_len(), bytes.len());
    }
    if let Ok(response) = decode_within_memory_bound(bytes.len(), || Response::decode(api, &frame)) {
        // Named fields have several encodings, and a reader skips some.
        let has_named = matches!(response, Response::Metadata(_) | Response::ClusterInfo(_));
        let again = response.encode_in(frame.header.protocol(), api, correlation);
        assert!(has_named || again.frame_len() == bytes.len());
    }
}

/// Repairs length, head length and crc of mutated bytes so that the mutation reaches the layouts.
fn reseal(bytes: &mut [u8], head_len: usize) {
    let head_len = head_len.min(bytes.len() - PREFIX);
    bytes[HEADER..PREFIX].copy_from_slice(&(head_len as u32).to_le_bytes());
    let tail = bytes.len() - PREFIX - head_len;
    seal(&mut bytes[..PREFIX + head_len], 9, tail);
}

fn api() -> impl Strategy<Value = Api> {
    prop::sample::select(Api::LAYOUTS)
}

fn assert_transaction_call_round_trips<T: crate::kafka::wire::Field + std::fmt::Debug>(bytes: &[u8]) {
    let Some(message) = super::transaction::decode::<T>(bytes) else {
        return;
    };
    let pieces = super::transaction::encode(Api::Transaction, 0, 1, &message);
    let again = super::transaction::decode::<T>(pieces.last().unwrap());
    assert_eq!(format!("{again:?}"), format!("{:?}", Some(message)));
}

fn assert_json_request_round_trips<R: super::json::JsonRequest + std::fmt::Debug>(bytes: &[u8]) {
    match R::decode(bytes) {
        Ok(request) => {
            let again = R::decode(request.encode().last().unwrap()).unwrap();
            assert_eq!(format!("{again:?}"), format!("{request:?}"));
        }
        Err(refusal) => assert_eq!(refusal.error, Some(WireError::InvalidRequest)),
    }
}

proptest! {
    #[test]
    fn mutated_json_requests_are_refused_or_encode_again(
        sample in prop::sample::select(vec![
            r#"{"command":"decommission","node":4294967295,"force":true,"throttle":1000}"#,
            r#"{"limit":18446744073709551615,"sort":"errors","topic":"a\u00df"}"#,
        ]),
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
    ) {
        let mut bytes = sample.as_bytes().to_vec();
        for (at, value) in edits {
            *at.get_mut(&mut bytes) = value;
        }
        assert_json_request_round_trips::<super::balance::BalanceRequest>(&bytes);
        assert_json_request_round_trips::<super::traffic::TrafficRequest>(&bytes);
    }

    #[test]
    fn arbitrary_transaction_calls_decode_to_what_encodes_again(
        bytes in prop::collection::vec(prop_oneof![3 => Just(0), 1 => any::<u8>()], 0..200),
    ) {
        assert_transaction_call_round_trips::<super::transaction::PeerRequest>(&bytes);
        assert_transaction_call_round_trips::<super::transaction::PeerResponse>(&bytes);
        assert_transaction_call_round_trips::<super::share::StateRequest>(&bytes);
        assert_transaction_call_round_trips::<super::share::StateResponse>(&bytes);
    }

    #[test]
    fn requests_round_trip(api in api(), seed in prop::collection::vec(any::<u8>(), 0..600), correlation: u64) {
        let request = sample_request(api, &mut Entropy { left: &seed });
        let bytes = request.encode(correlation).into_vec();
        let frame = Frame::open(bytes.as_slice(), MAX).unwrap();
        prop_assert_eq!(frame.header.api(), Ok(api));
        prop_assert_eq!(frame.header.correlation, correlation);
        prop_assert_eq!(Request::decode(api, &frame), Ok(request));
    }

    #[test]
    fn responses_round_trip(api in api(), seed in prop::collection::vec(any::<u8>(), 0..600), correlation: u64) {
        let response = sample_response(api, &mut Entropy { left: &seed });
        let bytes = response.clone().encode(api, correlation).into_vec();
        let frame = Frame::open(bytes.as_slice(), MAX).unwrap();
        prop_assert_eq!(frame.header.correlation, correlation);
        prop_assert_eq!(Response::decode(api, &frame), Ok(response));
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        decode_anyhow(&bytes);
    }

    #[test]
    fn arbitrary_heads_never_panic(
        api in api(),
        flags in 0u16..4,
        body in prop::collection::vec(any::<u8>(), 0..300),
        head in 0usize..300,
    ) {
        let mut bytes = vec![0; PREFIX];
        bytes[4] = api.version();
        bytes[5] = api.number();
        bytes[6..8].copy_from_slice(&flags.to_le_bytes());
        bytes.extend_from_slice(&body);
        reseal(&mut bytes, head);
        decode_anyhow(&bytes);
    }

    #[test]
    fn mutated_messages_never_panic(
        api in api(),
        answer: bool,
        seed in prop::collection::vec(any::<u8>(), 0..400),
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        cut in any::<prop::sample::Index>(),
    ) {
        let encoded = if answer {
            sample_response(api, &mut Entropy { left: &seed }).encode(api, 9)
        } else {
            sample_request(api, &mut Entropy { left: &seed }).encode(9)
        };
        let head_len = encoded.head.len() - PREFIX;
        let mut bytes = encoded.into_vec();
        for (at, value) in edits {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        bytes.truncate(PREFIX + cut.index(bytes.len() - PREFIX + 1));
        reseal(&mut bytes, head_len);
        decode_anyhow(&bytes);
    }
}

#[test]
fn a_count_that_cannot_fit_is_refused_before_memory_is_taken() {
    for count in [3, 1 << 20, u32::MAX] {
        let mut bytes = Vec::new();
        count.put(&mut bytes);
        bytes.resize(4 + 2 * PartitionId::MIN, 0);
        let expected = DecodeError::Count {
            count,
            left: 2 * PartitionId::MIN,
        };
        assert_eq!(decode_all::<Vec<PartitionId>>(&bytes), Err(expected));
    }
}

#[test]
fn strings_are_capped_and_utf8() {
    let long = "ß".repeat(MAX_STRING);
    let mut bytes = Vec::new();
    long.put(&mut bytes);
    assert_eq!(decode_all::<String>(&bytes), Ok("ß".repeat(MAX_STRING / 2)));
    assert_eq!(decode_all::<String>(&[1, 0, 0xff]), Err(DecodeError::Utf8));
    let too_long = (MAX_STRING + 1) as u16;
    let mut bytes = too_long.to_le_bytes().to_vec();
    bytes.resize(2 + MAX_STRING + 1, b'a');
    assert_eq!(
        decode_all::<String>(&bytes),
        Err(DecodeError::LongString(too_long))
    );
}

#[test]
fn negative_offsets_and_trailing_bytes_are_refused() {
    assert_eq!(decode_all::<Option<Offset>>(&(-1i64).to_le_bytes()), Ok(None));
    let expected = DecodeError::Value {
        what: "offset",
        value: -2,
    };
    assert_eq!(
        decode_all::<Option<Offset>>(&(-2i64).to_le_bytes()),
        Err(expected)
    );
    assert_eq!(decode_all::<u8>(&[1, 2]), Err(DecodeError::Trailing(1)));
}

#[test]
fn frames_out_of_bounds_are_refused_by_their_first_bytes() {
    let huge = u32::MAX.to_le_bytes();
    assert_eq!(
        Header::peek(&huge, DEFAULT_MAX_FRAME),
        Err(FrameError::TooLong {
            length: u64::from(u32::MAX) + 4,
            max: DEFAULT_MAX_FRAME
        })
    );
    assert_eq!(Header::peek(&[3, 0, 0, 0], MAX), Err(FrameError::TooShort(3)));
    assert_eq!(Header::peek(&[3, 0], MAX), Ok(None));
}

#[test]
fn one_flipped_bit_outside_the_records_breaks_the_checksum_or_the_shape() {
    let request = Request::Produce(ProduceRequest {
        acks: Acks::All,
        timeout_ms: 1000,
        batches: vec![ProduceBatch {
            partition: PartitionId::default(),
            epoch: None,
            records: b"records".as_slice(),
        }],
    });
    let encoded = request.encode(1);
    let head = encoded.head.len();
    let bytes = encoded.into_vec();
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let opened = Frame::open(flipped.as_slice(), MAX);
        assert_eq!(opened.is_ok(), bit / 8 >= head, "bit {bit}");
    }
}
