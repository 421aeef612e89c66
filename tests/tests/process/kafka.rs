//! Kafka requests that no client library sends; what those send is tested by `scripts/clients`.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use ringfence_engine::formats::batch::compress;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::TopicId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::kafka::metadata::{MetadataRequest, MetadataResponse};
use ringfence_protocol::kafka::offsets::{
    EpochEndsRequest, EpochEndsResponse, ListOffsetsRequest, ListOffsetsResponse, PartitionEpoch,
    PartitionTime, TopicEpochs, TopicTimes,
};
use ringfence_protocol::kafka::records::{
    FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition, PartitionProduced, ProduceRequest,
    ProduceResponse, ReplicaState, TopicProduced,
};
use ringfence_protocol::kafka::wire::{Field, Records};
use ringfence_protocol::kafka::{self, Api, LENGTH, RequestHeader};
use ringfence_tests::batch::{self, Producer, at};

use super::Fixture;

const TOPIC: &str = "topic";

/// Asks one thing on a connection.
pub(crate) fn ask<T: Field>(stream: &mut TcpStream, api: Api, version: i16, body: &dyn Field) -> T {
    let header = RequestHeader {
        correlation: 7,
        client: None,
        ..api.header(version)
    };
    for piece in header.encode_request(body) {
        stream.write_all(&piece).expect("the broker reads");
    }
    let mut frame = vec![0; LENGTH];
    stream.read_exact(&mut frame).expect("an answer");
    let length = kafka::frame_len(&frame, 1 << 20).expect("a sound length");
    frame.resize(length.expect("the length is there"), 0);
    stream.read_exact(&mut frame[LENGTH..]).expect("a whole answer");
    let (correlation, answer) = header
        .decode_response(&BufSlice::copy_of(&frame))
        .expect("an answer");
    assert_eq!(correlation, 7);
    answer
}

fn fetch(stream: &mut TcpStream, version: i16, topic: TopicId, replica: i32) -> i16 {
    let request = FetchRequest {
        replica,
        replica_state: (replica >= 0).then_some(ReplicaState {
            node: replica,
            epoch: 1,
        }),
        topics: vec![FetchTopic {
            name: TOPIC.to_owned(),
            id: topic,
            partitions: vec![FetchTopicPartition::default()],
        }],
        ..FetchRequest::default()
    };
    let answer: FetchResponse = ask(stream, Api::Fetch, version, &request);
    answer.topics[0].partitions[0].error
}

fn latest(stream: &mut TcpStream, version: i16, replica: i32) -> i16 {
    let request = ListOffsetsRequest {
        replica,
        topics: vec![TopicTimes {
            name: TOPIC.to_owned(),
            partitions: vec![PartitionTime {
                timestamp: -1,
                ..PartitionTime::default()
            }],
        }],
        ..ListOffsetsRequest::default()
    };
    let answer: ListOffsetsResponse = ask(stream, Api::ListOffsets, version, &request);
    answer.topics[0].partitions[0].error
}

fn epoch_end(stream: &mut TcpStream, version: i16, replica: i32) -> i16 {
    let request = EpochEndsRequest {
        replica,
        topics: vec![TopicEpochs {
            name: TOPIC.to_owned(),
            partitions: vec![PartitionEpoch::default()],
        }],
    };
    let answer: EpochEndsResponse = ask(stream, Api::OffsetForLeaderEpoch, version, &request);
    answer.topics[0].partitions[0].error
}

/// None of it is a request; each connection is closed, and memory stays as it is.
#[test]
fn garbage_on_the_kafka_port() {
    let fixture = Fixture::new();
    let mut client = TcpStream::connect(fixture.broker.setup.kafka).expect("the broker listens");
    let known = |client: &mut TcpStream| -> MetadataResponse {
        ask(client, Api::Metadata, 12, &MetadataRequest::default())
    };
    assert_eq!(known(&mut client).brokers.len(), 1);
    let before = fixture.resident();
    let frame = |length: i32, rest: &[u8]| [&length.to_be_bytes()[..], rest].concat();
    // An api that there is not, a version that there is not, and a list of two billion topics.
    let strange = [[0, 99, 0, 0], [0, 3, 0, 99]].map(|head| frame(12, &[&head[..], &[0; 8]].concat()));
    let endless = frame(14, &[0, 3, 0, 1, 0, 0, 0, 7, 255, 255, 127, 255, 255, 255]);
    let mut inputs = vec![
        frame(i32::MAX, &[1; 4000]),
        frame(-1, &[1; 4000]),
        frame(3, &[1; 4000]),
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        endless,
    ];
    inputs.extend(strange);
    for input in inputs.iter().cycle().take(40 * inputs.len()) {
        let mut stream = TcpStream::connect(fixture.broker.setup.kafka).expect("the broker listens");
        // The broker may close before it has read everything.
        let _ = stream.write_all(input);
        let _ = stream.shutdown(Shutdown::Write);
        let mut answer = Vec::new();
        // Reset or closed; only a TLS client is told why.
        let _ = stream.read_to_end(&mut answer);
        let expected = match input[0] {
            0x16 => {
                "this port is plaintext, but the client began a TLS handshake; check its security.protocol"
            }
            _ => "",
        };
        assert_eq!(String::from_utf8_lossy(&answer), expected, "{:?}", &input[..8]);
    }
    let grown = fixture.resident().saturating_sub(before);
    assert!(grown < 64 << 20, "memory grew by {grown} bytes");
    assert_eq!(known(&mut client).brokers.len(), 1, "others are served on");
}

/// Followers speak the native protocol, where their words are fenced: a replica id here would prove nothing, and see what is not committed.
#[test]
fn a_replica_id_is_refused_in_fetches_and_ignored_in_offset_lookups() {
    let fixture = Fixture::new();
    let topic = fixture.connect().create_topic(TOPIC, 1, &[]);
    let topic = topic.expect("a good topic");
    let mut stream = TcpStream::connect(fixture.broker.setup.kafka).expect("the broker listens");
    let refused = WireError::InvalidRequest.code();
    for (replica, error) in [(-1, 0), (1, refused)] {
        let versions = |api: Api| api.versions().0..=api.versions().1;
        for version in versions(Api::Fetch) {
            assert_eq!(
                fetch(&mut stream, version, topic, replica),
                error,
                "Fetch {version}"
            );
        }
        for version in versions(Api::ListOffsets) {
            assert_eq!(latest(&mut stream, version, replica), 0, "ListOffsets {version}");
        }
        // Before version 3 it does not say who asks.
        for version in 3..=Api::OffsetForLeaderEpoch.versions().1 {
            assert_eq!(epoch_end(&mut stream, version, replica), 0, "epochs {version}");
        }
    }
    assert_eq!(
        epoch_end(&mut stream, 4, -2),
        0,
        "what clients say that leave the default"
    );
}

/// Of whatever codec, and whatever it makes of them: a batch comes back as it went in but for what the leader writes, and every consumer gets the
/// same bytes.
#[test]
fn batches_pass_through_byte_for_byte() {
    let mut fixture = Fixture::new();
    let topic = fixture
        .connect()
        .create_topic(TOPIC, 1, &[])
        .expect("a good topic");
    let mut sent = vec![batch::build(&[b"plain"], 1_000, Producer::NONE)];
    let three = batch::build(&[&[61; 2_000], b"two", b"three"], 1_000, Producer::NONE);
    sent.extend((1..=4).map(|codec| compress(&three, codec).expect("a known codec")));
    let mut client = TcpStream::connect(fixture.broker.setup.kafka).expect("the broker listens");
    for records in &sent {
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 5_000,
            topics: vec![TopicProduced {
                name: TOPIC.to_owned(),
                partitions: vec![PartitionProduced {
                    index: 0,
                    records: Records(vec![BufSlice::copy_of(records)]),
                }],
                ..TopicProduced::default()
            }],
            ..ProduceRequest::default()
        };
        let answer: ProduceResponse = ask(&mut client, Api::Produce, 9, &request);
        assert_eq!(answer.topics[0].partitions[0].error, 0);
    }
    for restarted in [false, true] {
        if restarted {
            fixture.broker.kill_and_restart();
        }
        let mut client = TcpStream::connect(fixture.broker.setup.kafka).expect("the broker listens");
        for version in [4, 12, 18] {
            let request = FetchRequest {
                topics: vec![FetchTopic {
                    name: TOPIC.to_owned(),
                    id: topic,
                    partitions: vec![FetchTopicPartition {
                        max_bytes: 1 << 20,
                        ..FetchTopicPartition::default()
                    }],
                }],
                ..FetchRequest::default()
            };
            let answer: FetchResponse = ask(&mut client, Api::Fetch, version, &request);
            let part = &answer.topics[0].partitions[0];
            let bytes: Vec<u8> = part.records.0.iter().flat_map(|piece| piece.to_vec()).collect();
            let served = batch::split(&bytes);
            assert_eq!(served.len(), sent.len(), "version {version}");
            for (served, sent) in served.iter().zip(&sent) {
                assert_eq!(served[at::CRC..], sent[at::CRC..], "version {version}");
            }
        }
    }
}
