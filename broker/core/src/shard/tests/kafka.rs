//! Kafka responses in transient states that are too brief to test on a real cluster.

use std::sync::Arc;

use ringfence_engine::io::sim::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::metadata::{
    ApiVersionsRequest, ApiVersionsResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    MetadataRequest, MetadataResponse,
};
use ringfence_protocol::kafka::offsets::{
    EpochEndsRequest, EpochEndsResponse, ListOffsetsRequest, ListOffsetsResponse, PartitionEpoch,
    PartitionTime, TopicEpochs, TopicTimes,
};
use ringfence_protocol::kafka::records::{
    FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition, PartitionAppended, PartitionFetched,
    PartitionProduced, ProduceRequest, ProduceResponse, TopicProduced,
};
use ringfence_protocol::kafka::topics::{
    AlterConfigsRequest, AlterConfigsResponse, ConfigResource, CreatableTopic, CreateTopicsRequest,
    CreateTopicsResponse, DescribeConfigsRequest, DescribeConfigsResponse, ResourceToSet,
};
use ringfence_protocol::kafka::transactions::{
    TxnTopic, WritableMarker, WriteMarkersRequest, WriteMarkersResponse,
};
use ringfence_protocol::kafka::wire::Records;
use ringfence_protocol::native::{Acks, BrokerInfo};
use ringfence_protocol::topic_name::TRANSACTIONS_TOPIC;

use super::rig::{MS, Rig, SentRequest, at, batch, produce, topic};
use crate::mailbox::control::ControlCommand;
use crate::metadata::handovers::{HandoverId, Phase, PlannedHandover};
use crate::metadata::topic::Topic;
use crate::{BufSlice, LeaderEpoch, NodeId, TopicId, WireError};

/// A broker of the cluster; without a port it does not serve Kafka.
fn broker(node: u32, kafka_port: u16) -> BrokerInfo {
    BrokerInfo {
        node: NodeId(node),
        generation: 1,
        host: "native".into(),
        port: 9192,
        shards: 1,
        kafka_host: "kafka".into(),
        kafka_port,
        rack: "east".into(),
    }
}

/// The control thread is busy, or the controller has failed silently.
#[test]
fn a_client_hears_in_its_own_time_that_nothing_was_heard() {
    let mut rig = Rig::new(1);
    let topic = CreatableTopic {
        name: "new".into(),
        partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let twice = CreatableTopic {
        name: "twice".into(),
        ..topic.clone()
    };
    let request = CreateTopicsRequest {
        topics: vec![topic, twice.clone(), twice],
        timeout_ms: 10,
        validate_only: false,
    };
    let made: CreateTopicsResponse = rig.call_kafka(Api::CreateTopics, 7, &request);
    let errors: Vec<i16> = made.topics.iter().map(|topic| topic.error).collect();
    let (late, wrong) = (
        WireError::RequestTimedOut.code(),
        WireError::InvalidRequest.code(),
    );
    assert_eq!(errors, [late, wrong], "what is named twice is answered once");
    assert!(!rig.shard(0).frontend.has_kafka_deadlines());
}

/// Produces a batch with the given version of Produce, and returns the result.
fn produced(rig: &mut Rig, version: i16, topic: TopicId, records: BufSlice) -> PartitionAppended {
    produced_during(rig, version, topic, records, |_| ())
}

fn produced_during(
    rig: &mut Rig,
    version: i16,
    topic: TopicId,
    records: BufSlice,
    event: impl FnOnce(&mut Rig),
) -> PartitionAppended {
    let name = rig.shard(0).metadata.topic(topic).unwrap().name.clone();
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 1_000,
        topics: vec![TopicProduced {
            name,
            id: topic,
            partitions: vec![PartitionProduced {
                index: 0,
                records: Records(vec![records]),
            }],
        }],
        ..ProduceRequest::default()
    };
    let sent = rig.send_kafka(Api::Produce, version, &request);
    event(rig);
    rig.run(20 * MS);
    let response: ProduceResponse = rig.receive_kafka(&sent);
    response.topics[0].partitions[0].clone()
}

#[test]
fn a_fenced_shard_refuses_only_what_it_has_not_appended() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    assert_eq!(produced(&mut rig, 13, id, batch(10)).error, 0);
    let fault = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0));
    rig.disk(0)
        .add_fault(fault.class(FileClass::Journal).kind(OpKind::Write));
    for expected in [WireError::RequestTimedOut, WireError::StorageError] {
        assert_eq!(produced(&mut rig, 13, id, batch(10)).error, expected.code());
    }
}

#[test]
fn a_deposed_leader_refuses_only_what_it_has_not_appended() {
    let mut rig = Rig::new(1);
    let ours = topic(1, 1, &[]);
    let elect = |rig: &mut Rig, leader: u32| {
        let mut topic = Topic::clone(&ours);
        let record = &mut topic.partitions[0];
        record.replicas = vec![NodeId(1), NodeId(2)];
        record.isr = record.replicas.clone();
        (record.leader, record.leader_epoch) = (Some(NodeId(leader)), leader);
        rig.command(|token| ControlCommand::Topics {
            token,
            epoch: LeaderEpoch(leader),
            topics: vec![Arc::new(topic.clone())],
        });
    };
    elect(&mut rig, 1);
    let appended = produced_during(&mut rig, 13, ours.id, batch(10), |rig| {
        rig.run(50 * MS);
        elect(rig, 2);
    });
    assert_eq!(appended.error, WireError::RequestTimedOut.code());
    assert_eq!(
        appended.message.as_deref(),
        Some(WireError::NotLeaderOrFollower.message())
    );
    let retry = produced(&mut rig, 13, ours.id, batch(10));
    assert_eq!(retry.error, WireError::NotLeaderOrFollower.code());
}

#[test]
fn records_of_old_clients_and_of_wrong_clocks_are_refused_by_name() {
    let mut rig = Rig::new(1);
    // The test's records have the timestamp 5, far behind the broker's clock.
    let now = rig.now().wall_ms;
    let old = rig.topic(
        1,
        1,
        &[("message.timestamp.before.max.ms", &(now / 2).to_string())],
    );
    let stamped = [
        ("message.timestamp.before.max.ms", "0"),
        ("message.timestamp.type", "LogAppendTime"),
    ];
    let stamped = rig.topic(2, 1, &stamped);
    let free = rig.topic(3, 1, &[]);
    let mut zstd = batch(10).to_vec();
    zstd[22] |= 4;
    let zstd = BufSlice::copy_of(&zstd);
    let cases = [
        (13, old, batch(10), Some(WireError::InvalidTimestamp)),
        (13, stamped, batch(10), None),
        (13, free, batch(10), None),
        (3, free, batch(10), None),
        (2, free, batch(10), Some(WireError::UnsupportedForMessageFormat)),
        (0, free, batch(10), Some(WireError::UnsupportedForMessageFormat)),
        (6, free, zstd, Some(WireError::UnsupportedCompressionType)),
        (
            13,
            free,
            BufSlice::copy_of(&[2; 40]),
            Some(WireError::InvalidRecord),
        ),
        (
            13,
            free,
            BufSlice::copy_of(&[1; 40]),
            Some(WireError::UnsupportedForMessageFormat),
        ),
    ];
    for (version, topic, records, error) in cases {
        let response = produced(&mut rig, version, topic, records);
        assert_eq!(
            response.error,
            error.map_or(0, WireError::code),
            "version {version}: {response:?}"
        );
    }
}

/// A new leader does not know the high watermark until its followers have fetched.
#[test]
fn offsets_of_a_new_leader_come_later_and_its_successor_is_named() {
    let mut rig = Rig::new(1);
    let ours = topic(1, 1, &[]);
    let lead = |rig: &mut Rig, epoch: u32, leader| {
        let mut topic = Topic::clone(&ours);
        let record = &mut topic.partitions[0];
        record.replicas = vec![NodeId(1), NodeId(2)];
        record.isr = record.replicas.clone();
        (record.leader, record.leader_epoch) = (Some(leader), epoch);
        rig.command(|token| ControlCommand::Topics {
            token,
            epoch: LeaderEpoch(epoch),
            topics: vec![Arc::new(topic.clone())],
        });
    };
    rig.post(ControlCommand::Brokers {
        brokers: vec![broker(1, 9092), broker(2, 9093)].into(),
        controller: NodeId(1),
    });
    lead(&mut rig, 1, NodeId(1));
    let client = rig.connect(0);
    rig.call(client, &produce(Acks::Leader, vec![(at(ours.id, 0), batch(10))]));
    lead(&mut rig, 2, NodeId(1));
    let request = ListOffsetsRequest {
        replica: -1,
        topics: vec![TopicTimes {
            name: ours.name.clone(),
            partitions: vec![PartitionTime {
                index: 0,
                timestamp: -1,
                ..PartitionTime::default()
            }],
        }],
        ..ListOffsetsRequest::default()
    };
    for (version, error) in [
        (10, WireError::OffsetNotAvailable),
        (4, WireError::LeaderNotAvailable),
    ] {
        let answer: ListOffsetsResponse = rig.call_kafka(Api::ListOffsets, version, &request);
        assert_eq!(answer.topics[0].partitions[0].error, error.code());
    }
    lead(&mut rig, 3, NodeId(2));
    let moved = produced(&mut rig, 13, ours.id, batch(10));
    assert_eq!(moved.error, WireError::NotLeaderOrFollower.code());
    let leader = moved.leader.expect("clients need not ask who leads");
    assert_eq!((leader.node, leader.epoch), (2, 3));
    // The new leader is named only together with its address, because a consumer may not know that broker yet.
    for (version, leader) in [(15, None), (16, Some(2))] {
        let request = FetchRequest {
            topics: vec![FetchTopic {
                id: ours.id,
                partitions: vec![FetchTopicPartition::default()],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let answer: FetchResponse = rig.call_kafka(Api::Fetch, version, &request);
        let moved = &answer.topics[0].partitions[0];
        assert_eq!(moved.error, WireError::NotLeaderOrFollower.code());
        assert_eq!(moved.leader.as_ref().map(|now| now.node), leader);
        let places = answer.endpoints.unwrap_or_default();
        assert_eq!(places.first().map(|at| at.node), leader);
    }
}

/// Otherwise a small request could cause much work, and hold much memory while it is parked.
#[test]
fn an_item_named_twice_appears_once_in_the_response() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 2, &[]);
    let twice = |index| vec![index; 2];
    let times = ListOffsetsRequest {
        replica: -1,
        topics: vec![TopicTimes {
            name: "topic-1".into(),
            partitions: [twice(0), twice(1)]
                .concat()
                .into_iter()
                .map(|index| PartitionTime {
                    index,
                    timestamp: -1,
                    ..PartitionTime::default()
                })
                .collect(),
        }],
        ..ListOffsetsRequest::default()
    };
    let response: ListOffsetsResponse = rig.call_kafka(Api::ListOffsets, 10, &times);
    let reported: Vec<i32> = response.topics[0]
        .partitions
        .iter()
        .map(|part| part.index)
        .collect();
    assert_eq!(reported, [0, 1]);
    let topic = FetchTopic {
        id,
        partitions: vec![FetchTopicPartition::default(); 2],
        ..FetchTopic::default()
    };
    let fetch = FetchRequest {
        topics: vec![topic; 2],
        ..FetchRequest::default()
    };
    let response: FetchResponse = rig.call_kafka(Api::Fetch, 16, &fetch);
    let reported: Vec<usize> = response
        .topics
        .iter()
        .map(|topic| topic.partitions.len())
        .collect();
    assert_eq!(reported, [1, 0]);
}

/// A consumer sends its current leader epoch and the epoch of its last record.
#[test]
fn epochs_that_a_consumer_names_are_compared() {
    let mut rig = Rig::new(1);
    let ours = topic(1, 1, &[]);
    rig.post(ControlCommand::Brokers {
        brokers: vec![broker(1, 9092)].into(),
        controller: NodeId(1),
    });
    let client = rig.connect(0);
    for (epoch, batches) in [(1, 3), (2, 2)] {
        let mut topic = Topic::clone(&ours);
        topic.partitions[0].leader_epoch = epoch;
        let topic = Arc::new(topic);
        rig.command(|token| ControlCommand::Topics {
            token,
            epoch: LeaderEpoch(epoch),
            topics: vec![Arc::clone(&topic)],
        });
        for _ in 0..batches {
            rig.call(client, &produce(Acks::Leader, vec![(at(ours.id, 0), batch(10))]));
        }
    }
    let nothing = (-1, -1);
    let cases = [
        ((-1, -1, 5), 0, nothing, nothing),
        ((2, 2, 5), 0, nothing, nothing),
        ((1, -1, 5), WireError::FencedLeaderEpoch.code(), (1, 2), nothing),
        ((3, -1, 5), WireError::UnknownLeaderEpoch.code(), nothing, nothing),
        // The consumer read a fourth record in the first epoch, which has only three.
        ((2, 1, 4), 0, nothing, (1, 3)),
    ];
    for ((current_epoch, last_epoch, offset), error, leader, diverging) in cases {
        let wanted = FetchTopicPartition {
            current_epoch,
            last_epoch,
            offset,
            max_bytes: 1000,
            ..FetchTopicPartition::default()
        };
        let request = FetchRequest {
            topics: vec![FetchTopic {
                id: ours.id,
                partitions: vec![wanted.clone()],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let response: FetchResponse = rig.call_kafka(Api::Fetch, 16, &request);
        let found = &response.topics[0].partitions[0];
        let reported = found.leader.as_ref().map_or(nothing, |now| (now.node, now.epoch));
        let parts = found
            .diverging
            .as_ref()
            .map_or(nothing, |parts| (parts.epoch, parts.end as i32));
        assert_eq!(
            (found.error, reported, parts),
            (error, leader, diverging),
            "{wanted:?}"
        );
        // The leader's address comes with its id.
        let places = response.endpoints.unwrap_or_default();
        let places: Vec<(i32, i32)> = places.iter().map(|at| (at.node, at.port)).collect();
        assert_eq!(places, if leader == nothing { vec![] } else { vec![(1, 9092)] });
    }
}

/// The consumer read an earlier topic of this name, which had higher leader epochs, so its offsets are meaningless. It
/// would notice if the new log ended below them, but otherwise would skip the first records.
#[test]
fn a_consumer_of_an_earlier_topic_of_the_name_starts_over() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let name = rig.shard(0).metadata.topic(id).unwrap().name.clone();
    let client = rig.connect(0);
    for _ in 0..3 {
        rig.call(client, &produce(Acks::Leader, vec![(at(id, 0), batch(10))]));
    }
    for (epoch, expected) in [(1, (0, 1, 3)), (5, (0, -1, -1))] {
        let request = EpochEndsRequest {
            replica: -1,
            topics: vec![TopicEpochs {
                name: name.clone(),
                partitions: vec![PartitionEpoch {
                    epoch,
                    ..PartitionEpoch::default()
                }],
            }],
        };
        let response: EpochEndsResponse = rig.call_kafka(Api::OffsetForLeaderEpoch, 4, &request);
        let found = &response.topics[0].partitions[0];
        assert_eq!((found.error, found.epoch, found.end), expected, "epoch {epoch}");
    }
    for (last_epoch, error) in [(1, 0), (5, WireError::OffsetOutOfRange.code())] {
        let request = FetchRequest {
            topics: vec![FetchTopic {
                id,
                partitions: vec![FetchTopicPartition {
                    offset: 2,
                    last_epoch,
                    max_bytes: 1000,
                    ..FetchTopicPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let response: FetchResponse = rig.call_kafka(Api::Fetch, 16, &request);
        assert_eq!(
            response.topics[0].partitions[0].error, error,
            "epoch {last_epoch}"
        );
    }
}

/// Node 1 leads the offsets topic, and has been asked for a group's coordinator.
fn asked_for_coordinator(mut rig: Rig) -> (Rig, TopicId, SentRequest) {
    let mut offsets = topic(9, 1, &[]);
    Arc::make_mut(&mut offsets).name = ringfence_protocol::topic_name::OFFSETS_TOPIC.into();
    let id = offsets.id;
    rig.shard_mut(0).metadata.put_topic(offsets);
    let request = FindCoordinatorRequest {
        keys: vec!["group".into()],
        ..FindCoordinatorRequest::default()
    };
    let sent = rig.send_kafka(Api::FindCoordinator, 6, &request);
    (rig, id, sent)
}

/// The Java tools retry as soon as they get the response.
#[test]
fn a_client_that_looks_for_a_coordinator_is_slowed_down() {
    // Its leader has no Kafka listener.
    let (mut rig, _, sent) = asked_for_coordinator(Rig::new(1));
    rig.run(19 * MS);
    assert!(!rig.has_response(sent.client));
    rig.run(3 * MS);
    let response: FindCoordinatorResponse = rig.receive_kafka(&sent);
    assert_eq!(
        response.coordinators[0].error,
        WireError::CoordinatorNotAvailable.code()
    );
    assert!(!rig.shard(0).frontend.has_kafka_deadlines());
}

#[test]
fn a_coordinator_is_named_after_the_turns_messages() {
    let mut rig = Rig::new(1);
    rig.post(ControlCommand::Brokers {
        brokers: vec![broker(1, 9092), broker(2, 9093)].into(),
        controller: NodeId(1),
    });
    let (mut rig, id, sent) = asked_for_coordinator(rig);
    rig.post(ControlCommand::Handovers(Arc::new([PlannedHandover {
        id: HandoverId(1),
        partition: at(id, 0),
        epoch: LeaderEpoch(1),
        successor: NodeId(2),
        phase: Phase::Holding,
    }])));
    rig.run(MS);
    let response: FindCoordinatorResponse = rig.receive_kafka(&sent);
    assert_eq!(response.coordinators[0].node, 2);
}

/// A dead leader stays the leader until the next election, and kafka-python stops retrying when it gets a leader
/// without an address.
#[test]
fn a_leader_that_clients_cannot_dial_is_none() {
    let mut rig = Rig::new(1);
    let mut topic = topic(1, 4, &[]);
    let partitions = &mut Arc::make_mut(&mut topic).partitions;
    for (record, leader) in partitions.iter_mut().zip([Some(2), Some(3), Some(4), None]) {
        record.replicas = vec![NodeId(2), NodeId(3), NodeId(4)];
        record.leader = leader.map(NodeId);
    }
    // Broker 3 is gone, and broker 4 has no Kafka port.
    rig.post(ControlCommand::Brokers {
        brokers: vec![broker(1, 9092), broker(2, 9092), broker(4, 0)].into(),
        controller: NodeId(3),
    });
    rig.command(|token| ControlCommand::Topics {
        token,
        epoch: LeaderEpoch(1),
        topics: vec![Arc::clone(&topic)],
    });

    let known: MetadataResponse = rig.call_kafka(Api::Metadata, 12, &MetadataRequest::default());
    let nodes: Vec<i32> = known.brokers.iter().map(|broker| broker.node).collect();
    assert_eq!((nodes, known.controller), (vec![1, 2], -1));
    assert_eq!(known.brokers[0].rack.as_deref(), Some("east"));
    let partitions = known.topics[0].partitions.iter();
    let leaders: Vec<(i16, i32)> = partitions.map(|known| (known.error, known.leader)).collect();
    let none = (WireError::LeaderNotAvailable.code(), -1);
    assert_eq!(leaders, [(0, 2), none, none, none]);

    let wanted = |index| FetchTopicPartition {
        index,
        ..FetchTopicPartition::default()
    };
    let fetch = FetchRequest {
        topics: vec![FetchTopic {
            id: topic.id,
            partitions: (0..4).map(wanted).collect(),
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let response: FetchResponse = rig.call_kafka(Api::Fetch, 16, &fetch);
    let moved = WireError::NotLeaderOrFollower.code();
    let partitions = response.topics[0].partitions.iter();
    let leader = |found: &PartitionFetched| found.leader.as_ref().map(|leader| leader.node);
    let leaders: Vec<(i16, Option<i32>)> = partitions.map(|found| (found.error, leader(found))).collect();
    assert_eq!(
        leaders,
        [(moved, Some(2)), (moved, None), (moved, None), (moved, Some(-1))]
    );
}

#[test]
fn an_empty_key_list_describes_every_setting_with_its_default() {
    let mut rig = Rig::new(1);
    rig.topic(1, 1, &[]);
    for (kind, name, key) in [(2, "topic-1", "max.message.bytes"), (4, "1", "message.max.bytes")] {
        let request = DescribeConfigsRequest {
            resources: vec![ConfigResource {
                kind,
                name: name.into(),
                keys: Some(Vec::new()),
            }],
            ..DescribeConfigsRequest::default()
        };
        let response: DescribeConfigsResponse = rig.call_kafka(Api::DescribeConfigs, 4, &request);
        let mut settings = response.resources[0].settings.iter();
        let setting = settings.find(|setting| setting.name == key).expect(key);
        assert_eq!((setting.value.as_deref(), setting.source), (Some("1048588"), 5));
    }
}

#[test]
fn the_error_for_an_unknown_group_setting_names_the_known_ones() {
    let request = AlterConfigsRequest {
        resources: vec![ResourceToSet {
            kind: 32,
            name: "group".into(),
            settings: vec![ringfence_protocol::kafka::topics::SettingGiven {
                name: "retention.ms".into(),
                value: Some("1".into()),
            }],
        }],
        validate_only: false,
    };
    let response: AlterConfigsResponse = Rig::new(1).call_kafka(Api::AlterConfigs, 2, &request);
    let result = &response.resources[0];
    assert_eq!(result.error, WireError::InvalidConfig.code());
    assert!(
        result
            .message
            .as_ref()
            .unwrap()
            .contains("consumer.session.timeout.ms")
    );
}

#[test]
fn librdkafka_sees_a_fenced_broker_for_a_while() {
    let mut rig = Rig::new(1);
    rig.topic(1, 1, &[]);
    let mut listed = |software: &str, after_ms| {
        let brokers = crate::metadata::fenced::RegisteredBrokers {
            live: vec![broker(1, 9092)],
            fenced: vec![broker(2, 9092)],
        };
        rig.post(ControlCommand::Brokers {
            brokers,
            controller: NodeId(1),
        });
        rig.run(after_ms * MS);
        let hello = ApiVersionsRequest {
            software: software.into(),
            software_version: "1".into(),
            ..Default::default()
        };
        let client = rig.dial_kafka();
        let sent = rig.send_kafka_on(client, Api::ApiVersions, 3, &hello);
        rig.run(MS);
        rig.receive_kafka::<ApiVersionsResponse>(&sent);
        let sent = rig.send_kafka_on(client, Api::Metadata, 12, &MetadataRequest::default());
        rig.run(MS);
        rig.receive_kafka::<MetadataResponse>(&sent).brokers.len()
    };
    assert_eq!(listed("apache-kafka-java", 1), 1);
    assert_eq!(listed("confluent-kafka-python", 1), 2);
    assert_eq!(listed("librdkafka", 29_000), 2);
    assert_eq!(listed("librdkafka", 2_000), 1);
}

/// The partition would refuse that coordinator's markers from then on.
#[test]
fn an_operator_cannot_name_an_epoch_above_that_of_the_producers_coordinator() {
    let mut rig = Rig::new(1);
    let data = rig.topic(1, 1, &[]);
    let mut state = Topic::clone(&topic(2, 2, &[]));
    state.name = TRANSACTIONS_TOPIC.to_owned();
    state.partitions[1].leader_epoch = 9;
    rig.command(|token| ControlCommand::Topics {
        token,
        epoch: LeaderEpoch(9),
        topics: vec![Arc::new(state.clone())],
    });
    let name = rig.shard(0).metadata.topic(data).unwrap().name.clone();
    let errors = [0, 1].map(|producer_id| {
        let marker = WritableMarker {
            producer_id,
            coordinator_epoch: 9,
            topics: vec![TxnTopic {
                name: name.clone(),
                partitions: vec![0],
            }],
            ..WritableMarker::default()
        };
        let response: WriteMarkersResponse = rig.call_kafka(
            Api::WriteTxnMarkers,
            1,
            &WriteMarkersRequest {
                markers: vec![marker],
            },
        );
        response.markers[0].topics[0].partitions[0].error
    });
    assert_eq!(errors, [WireError::InvalidRequest.code(), 0]);
}
