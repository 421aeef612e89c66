//! Kafka admin requests to the control thread: queueing, timeouts, and cancellation when the client disconnects.

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::offsets::{
    ListOffsetsRequest, ListOffsetsResponse, PartitionTime, TopicIndexes, TopicTimes,
};
use ringfence_protocol::kafka::replicas::{AlterLogDirsRequest, AlterLogDirsResponse, LogDirChosen};
use ringfence_protocol::kafka::topics::{
    AlterConfigsRequest, AlterConfigsResponse, CreatableTopic, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, ResourceToSet, SettingGiven, TopicToDelete,
};
use ringfence_protocol::native::{Refusal, Request, Response, TopicCreated};

use super::rig::{MS, Rig, limits};
use crate::mailbox::control::ControlCommand;
use crate::settings::Limits;
use crate::{BufSlice, TopicId, WireError};

fn new_topics(count: usize) -> CreateTopicsRequest {
    let topic = |number| CreatableTopic {
        name: format!("new-{number}"),
        partitions: -1,
        replication_factor: -1,
        ..CreatableTopic::default()
    };
    CreateTopicsRequest {
        topics: (0..count).map(topic).collect(),
        ..CreateTopicsRequest::default()
    }
}

fn errors(made: &CreateTopicsResponse) -> Vec<i16> {
    made.topics.iter().map(|topic| topic.error).collect()
}

/// A control thread response for tests that do not depend on it.
fn exists(_: &Request<BufSlice>) -> Response<BufSlice> {
    Response::Refused(Refusal::of(WireError::TopicAlreadyExists))
}

/// Clients do not retry a topic creation that was rejected because others were in progress.
#[test]
fn what_control_has_no_room_for_waits_its_turn() {
    let mut rig = Rig::new(1);
    let sizes = [100, 100, 100, 100, 100, 1];
    let requested = sizes.map(|size| rig.send_kafka(Api::CreateTopics, 7, &new_topics(size)));
    let mut responded = 0;
    let mut heard = None;
    while rig.respond_as_admin(1, exists) > 0 {
        responded += 1;
        if heard.is_none() && rig.has_response(requested[5].client) {
            heard = Some(responded);
        }
    }
    assert!(
        !rig.has_response(requested[0].client),
        "a long response takes several turns"
    );
    rig.run(5 * MS);
    for (requested, size) in requested.iter().zip(sizes) {
        let made: CreateTopicsResponse = rig.receive_kafka(requested);
        assert_eq!(errors(&made), vec![WireError::TopicAlreadyExists.code(); size]);
    }
    assert_eq!(responded, sizes.iter().sum::<usize>());
    assert!(
        heard < Some(250),
        "one topic had to wait for all others: {heard:?}"
    );
}

/// Otherwise a client that repeatedly requests a million topics and disconnects would exhaust the memory.
#[test]
fn nothing_more_is_requested_for_a_disconnected_client() {
    let mut rig = Rig::new(1);
    let requested = rig.send_kafka(Api::CreateTopics, 7, &new_topics(1_000));
    rig.hang_up(requested.client);
    let begun = rig.respond_as_admin(usize::MAX, exists);
    assert!((1..=100).contains(&begun), "{begun}");
    assert_eq!(rig.respond_as_admin(usize::MAX, exists), 0);
}

/// Some clients set no timeout, and the control thread may never respond.
#[test]
fn administration_ends_though_its_client_gives_no_time() {
    let mut rig = Rig::with(
        1,
        Limits {
            max_request_timeout_ms: 10,
            ..limits()
        },
    );
    let requested = rig.send_kafka(Api::CreateTopics, 7, &new_topics(1));
    rig.run(9 * MS);
    assert!(!rig.has_response(requested.client));
    rig.run(2 * MS);
    let made: CreateTopicsResponse = rig.receive_kafka(&requested);
    assert_eq!(errors(&made), [WireError::RequestTimedOut.code()]);
}

/// This error makes clients find the controller and retry.
#[test]
fn a_broker_that_stops_sends_administration_elsewhere() {
    let mut rig = Rig::new(1);
    let requested = rig.send_kafka(Api::CreateTopics, 7, &new_topics(100));
    rig.post(ControlCommand::Stop);
    rig.run(MS);
    let mut begun = 0;
    while rig.respond_as_admin(1, exists) > 0 {
        begun += 1;
    }
    rig.run(MS);
    let made: CreateTopicsResponse = rig.receive_kafka(&requested);
    let mut expected = vec![WireError::TopicAlreadyExists.code(); begun];
    expected.resize(100, WireError::NotController.code());
    assert!(begun < 100);
    assert_eq!(errors(&made), expected);
}

/// This makes its clients look for the next leader.
#[test]
fn a_broker_that_stops_serves_no_one_on() {
    let mut rig = Rig::new(1);
    rig.topic(1, 1, &[]);
    let client = rig.dial_kafka();
    rig.send_kafka(Api::CreateTopics, 7, &new_topics(1));
    rig.post(ControlCommand::Stop);
    rig.run(MS);
    let question = PartitionTime {
        timestamp: -1,
        ..PartitionTime::default()
    };
    let topic = TopicTimes {
        name: "topic-1".to_owned(),
        partitions: vec![question],
    };
    let request = ListOffsetsRequest {
        replica: -1,
        topics: vec![topic],
        ..ListOffsetsRequest::default()
    };
    let requested = rig.send_kafka_on(client, Api::ListOffsets, 4, &request);
    rig.run(MS);
    let response: ListOffsetsResponse = rig.receive_kafka(&requested);
    assert_eq!(
        response.topics[0].partitions[0].error,
        WireError::NotLeaderOrFollower.code()
    );
}

/// Before version 3, clients do not know the error for disabled deletion. A stopping broker returns an error that they
/// treat as transient.
#[test]
fn refusals_of_control_come_in_words_that_each_version_knows() {
    let mut rig = Rig::new(1);
    let (first, last) = Api::DeleteTopics.versions();
    for version in first..=last {
        let request = DeleteTopicsRequest {
            names: vec!["gone".to_owned()],
            topics: vec![TopicToDelete {
                name: Some("gone".to_owned()),
                ..TopicToDelete::default()
            }],
            ..DeleteTopicsRequest::default()
        };
        for (refused, expected) in [
            (
                WireError::TopicDeletionDisabled,
                match version {
                    ..3 => WireError::InvalidRequest,
                    _ => WireError::TopicDeletionDisabled,
                },
            ),
            (WireError::NotController, WireError::NotController),
            (WireError::ShuttingDown, WireError::NotLeaderOrFollower),
        ] {
            let answer: DeleteTopicsResponse = rig.administer(Api::DeleteTopics, version, &request, |_| {
                Response::Refused(Refusal::of(refused))
            });
            let errors: Vec<i16> = answer.topics.iter().map(|topic| topic.error).collect();
            assert_eq!(errors, [expected.code()], "version {version}, {refused:?}");
        }
    }
}

/// AlterConfigs replaces a topic's whole configuration.
#[test]
fn settings_that_are_not_given_go_back() {
    let mut rig = Rig::new(1);
    rig.topic(1, 1, &[("retention.ms", "5000"), ("segment.ms", "7000")]);
    let request = AlterConfigsRequest {
        resources: vec![ResourceToSet {
            kind: 2,
            name: "topic-1".to_owned(),
            settings: vec![SettingGiven {
                name: "retention.ms".to_owned(),
                value: Some("9000".to_owned()),
            }],
        }],
        validate_only: false,
    };
    for version in 0..=2 {
        let answer: AlterConfigsResponse = rig.administer(Api::AlterConfigs, version, &request, |request| {
            let Request::AlterTopic(change) = request else {
                panic!("{request:?}");
            };
            let set: Vec<(&str, &str)> = change.set.iter().map(|one| (&*one.key, &*one.value)).collect();
            assert_eq!(
                (set, &*change.unset),
                (vec![("retention.ms", "9000")], &["segment.ms".to_owned()][..])
            );
            Response::AlterTopic
        });
        assert_eq!(answer.resources[0].error, 0);
    }
}

/// There is one log directory, so a replica is either there already or cannot be moved.
#[test]
fn replicas_stay_in_the_only_directory() {
    let mut rig = Rig::new(1);
    rig.topic(1, 1, &[]);
    let own = rig.shard(0).metadata.node().data_dir.clone();
    for (path, error) in [(own, 0), ("/elsewhere".to_owned(), 57)] {
        let request = AlterLogDirsRequest {
            dirs: vec![LogDirChosen {
                path,
                topics: vec![TopicIndexes {
                    name: "topic-1".to_owned(),
                    partitions: vec![0],
                }],
            }],
        };
        let response: AlterLogDirsResponse = rig.call_kafka(Api::AlterReplicaLogDirs, 2, &request);
        assert_eq!(response.topics[0].partitions[0].error, error);
    }
}

/// A validate-only request creates no topic, but still reports what it would create.
#[test]
fn a_validation_describes_the_topic_that_would_be_created() {
    let mut rig = Rig::new(1);
    let mut request = new_topics(1);
    request.validate_only = true;
    request.topics[0].settings = vec![SettingGiven {
        name: "retention.ms".to_owned(),
        value: Some("9000".to_owned()),
    }];
    let response: CreateTopicsResponse = rig.administer(Api::CreateTopics, 7, &request, |_| {
        Response::CreateTopic(TopicCreated {
            id: TopicId::default(),
            partitions: 6,
            replication_factor: 3,
        })
    });
    let made = &response.topics[0];
    assert_eq!((made.error, made.partitions, made.replication_factor), (0, 6, 3));
    let settings = made
        .settings
        .as_ref()
        .expect("Java's client needs them with the number");
    for (key, value, source) in [("retention.ms", "9000", 1), ("segment.ms", "604800000", 5)] {
        let setting = settings.iter().find(|setting| setting.name == key).expect(key);
        assert_eq!((setting.value.as_deref(), setting.source), (Some(value), source));
    }
}
