//! Admin requests on a metadata store in memory, with shards that only acknowledge commands.

use std::assert_matches;

use ringfence_protocol::native::v1::{PartitionState, SessionResponse, TopicEntry};
use ringfence_protocol::native::{
    AddPartitions, AlterTopic, ClusterId, ControllerEpoch, CreateTopic, DeleteTopic, DescribeTopic,
    ElectRequest, ElectionKind, ElectionResult, Move, ReassignRequest, Request, Setting, ThrottleRequest,
    TopicCreated,
};

use super::*;
use crate::NodeId;
use crate::metadata::boot::{Start, boot};
use crate::metadata::memory::Memory;
use crate::metadata::topic::command::AdminCommand;
use crate::metadata::validation::TopicLimits;
use crate::metadata_cache::broker_info;
use crate::settings::TopicSettings;

/// Its first partition is on shard 0, so the first topic gets it unchanged.
const ID: [u8; 16] = *b"0123456789abcdeg";

struct Bench {
    service: AdminService<Memory>,
}

fn bench() -> Bench {
    let mut store = Memory::default();
    let epoch = boot(&mut store, Start::default()).unwrap().epoch;
    let node = NodeInfo {
        cluster: ClusterId([1; 16]),
        node: NodeId(1),
        generation: 1,
        host: "h".into(),
        port: 1,
        shards: 2,
        ..NodeInfo::default()
    };
    let catalog = Catalog::new(
        store,
        NodeId(1),
        epoch,
        TopicSettings::default(),
        TopicLimits::default(),
    );
    Bench {
        service: AdminService::new(catalog, node, epoch, 3),
    }
}

impl Bench {
    fn event(&mut self, shard: u16, event: ShardEvent) -> Commands {
        let mut commands = Commands::new();
        self.service
            .on_shard_event(ShardId(shard), event, ID, 7, &mut commands);
        commands
    }

    fn call(&mut self, request: Request<BufSlice>) -> Commands {
        let request = Box::new(request.try_into().unwrap());
        self.event(
            1,
            ShardEvent::AdminRequest {
                call: 9,
                request,
                deadline: None,
            },
        )
    }

    /// Completes a command on both shards, and returns the commands that follow.
    fn done(&mut self, commands: &Commands) -> Commands {
        let token = match &commands[0].1 {
            ControlCommand::Topics { token, .. } | ControlCommand::Drop { token, .. } => *token,
            other => panic!("{other:?}"),
        };
        assert_eq!(commands.len(), 2, "one command for each shard");
        let failed = Vec::new();
        assert!(
            self.event(0, ShardEvent::CommandDone { token, failed })
                .is_empty(),
            "a shard is missing"
        );
        let failed = Vec::new();
        self.event(1, ShardEvent::CommandDone { token, failed })
    }

    fn create(&mut self) -> Commands {
        self.call(Request::CreateTopic(CreateTopic {
            name: "a".into(),
            partitions: 0,
            replication_factor: 0,
            assignment: Vec::new(),
            settings: vec![Setting {
                key: "retention.ms".into(),
                value: "5".into(),
            }],
            validate_only: false,
        }))
    }
}

/// The response among the commands, which must be for the request's call.
fn response_of(commands: Commands) -> Response<BufSlice> {
    let mut responses = commands.into_iter().filter_map(|(shard, command)| match command {
        ControlCommand::AdminResponse { call, response } => {
            assert_eq!((shard, call), (ShardId(1), 9));
            Some(*response)
        }
        _ => None,
    });
    let response = responses.next().expect("a response");
    assert!(responses.next().is_none());
    response
}

fn refusal(response: Response<BufSlice>) -> WireError {
    match response {
        Response::Refused(refusal) => refusal.error.unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn topics_of_one_partition_take_turns_on_the_shards() {
    let mut bench = bench();
    let mut create = |number: u8| {
        let request = Box::new(
            AdminCommand::try_from(Request::CreateTopic(CreateTopic {
                name: format!("t{number}"),
                partitions: 1,
                replication_factor: 1,
                assignment: Vec::new(),
                settings: Vec::new(),
                validate_only: false,
            }))
            .unwrap(),
        );
        let event = ShardEvent::AdminRequest {
            call: 9,
            request,
            deadline: None,
        };
        bench
            .service
            .on_shard_event(ShardId(0), event, [number; 16], 7, &mut Commands::new());
        let topic = bench.service.catalog.topic(&format!("t{number}")).unwrap().id;
        PartitionId { topic, index: 0 }.shard(2).0
    };
    assert_eq!([1, 2, 3, 4, 5, 6].map(&mut create), [0, 1, 0, 1, 0, 1]);
}

#[test]
fn a_creation_completes_when_every_shard_serves_the_topic() {
    let mut bench = bench();
    let commands = bench.create();
    let response = response_of(bench.done(&commands));
    assert_matches!(
        response,
        Response::CreateTopic(TopicCreated { id: TopicId(ID), .. })
    );
    let name = "a".to_owned();
    match response_of(bench.call(Request::DescribeTopic(DescribeTopic { name }))) {
        Response::DescribeTopic(topic) => {
            assert_eq!(topic.partitions.len(), 3);
            let own: Vec<_> = topic.settings.iter().filter(|setting| setting.own).collect();
            assert_eq!((own.len(), own[0].value.as_str()), (1, "5"));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(
        refusal(response_of(bench.create())),
        WireError::TopicAlreadyExists
    );
}

#[test]
fn a_deletion_completes_and_is_forgotten_when_every_shard_dropped_the_topic() {
    let mut bench = bench();
    let commands = bench.create();
    bench.done(&commands);
    let delete = || {
        Request::DeleteTopic(DeleteTopic {
            name: "a".into(),
            id: TopicId::default(),
        })
    };
    let commands = bench.call(delete());
    assert_matches!(&commands[0].1, ControlCommand::Drop { partitions, forget: true, .. } if partitions.len() == 3);
    assert_eq!(bench.service.catalog.tombstones().unwrap().len(), 1);
    assert_matches!(response_of(bench.done(&commands)), Response::DeleteTopic);
    assert_eq!(bench.service.catalog.tombstones().unwrap(), []);
    assert_eq!(
        refusal(response_of(bench.call(delete()))),
        WireError::UnknownTopicOrPartition
    );
}

#[test]
fn a_drop_that_failed_keeps_its_tombstone_for_the_next_start() {
    let mut bench = bench();
    let commands = bench.create();
    bench.done(&commands);
    let name = "a".to_owned();
    let id = TopicId::default();
    bench.call(Request::DeleteTopic(DeleteTopic { name, id }));
    let partition = PartitionId {
        topic: TopicId(ID),
        index: 0,
    };
    let error = CommandError::Fenced(FenceReason::JournalFailed);
    let token = bench.service.next_token;
    let failed = vec![(partition, error)];
    assert!(
        bench
            .event(0, ShardEvent::CommandDone { token, failed })
            .is_empty()
    );
    let failed = Vec::new();
    let response = response_of(bench.event(1, ShardEvent::CommandDone { token, failed }));
    assert_eq!(refusal(response), WireError::StorageError);
    let mut commands = Commands::new();
    bench.service.start(&mut commands).unwrap();
    let drops = commands
        .iter()
        .filter(|(_, command)| matches!(command, ControlCommand::Drop { .. }));
    assert_eq!(drops.count(), 2);
}

#[test]
fn the_start_is_over_when_every_shard_took_its_topics() {
    let mut bench = bench();
    let mut commands = Commands::new();
    bench.service.start(&mut commands).unwrap();
    assert!(!bench.service.is_serving());
    assert!(bench.done(&commands).is_empty());
    assert!(bench.service.is_serving());
    assert_eq!(bench.service.unhealthy(), None);
    bench.event(1, ShardEvent::Fenced(FenceReason::JournalFailed));
    assert!(bench.service.unhealthy().unwrap().contains("shard 1"));
}

#[test]
fn producer_ids_are_never_given_twice() {
    let mut bench = bench();
    let mut blocks = (0..2).map(
        |shard| match bench.event(shard, ShardEvent::ProducerIdsWanted).remove(0) {
            (to, ControlCommand::ProducerIds(ids)) => {
                assert_eq!(to, ShardId(shard));
                ids
            }
            other => panic!("{other:?}"),
        },
    );
    let (first, second) = (blocks.next().unwrap(), blocks.next().unwrap());
    assert!(first.end <= second.start);
}

#[test]
fn a_member_applies_the_controllers_metadata_before_it_responds() {
    let mut bench = bench();
    bench.service.join().unwrap();
    let id = TopicId([5; 16]);
    let made = Response::CreateTopic(TopicCreated {
        id,
        partitions: 1,
        replication_factor: 1,
    });
    let origin = RequestOrigin {
        shard: ShardId(1),
        call: 9,
    };
    let mut commands = Commands::new();
    bench
        .service
        .on_controller_response(origin, made, Some(TopicChange::Create), &mut commands);
    assert!(commands.is_empty(), "nobody serves it yet");
    let response = bench.full_update(id, "theirs", 1, Vec::new());
    bench
        .service
        .on_metadata_update(
            NodeId(1),
            crate::wire::Update::try_from(response).unwrap(),
            &mut commands,
        )
        .unwrap();
    let topics: Commands = commands.drain(4..).collect();
    assert_matches!(commands[2].1, ControlCommand::Throttle(7), "{commands:?}");
    assert!(matches!(commands[0].1, ControlCommand::Brokers { .. }) && !bench.service.has_joined());
    let response = response_of(bench.done(&topics));
    assert!(matches!(response, Response::CreateTopic(_)) && bench.service.has_joined());
    match response_of(bench.call(Request::ListTopics)) {
        Response::ListTopics(list) => assert_eq!(list[0].name, "theirs"),
        other => panic!("{other:?}"),
    }
}

impl Bench {
    fn full_update(&self, id: TopicId, name: &str, count: u32, settings: Vec<Setting>) -> SessionResponse {
        let partition = |index| PartitionState {
            index,
            leader: Some(NodeId(1)),
            leader_epoch: LeaderEpoch(1),
            partition_epoch: 1,
            replicas: vec![NodeId(1)],
            isr: vec![NodeId(1)],
            eligible: Vec::new(),
            unclean: false,
            adding: Vec::new(),
            removing: Vec::new(),
            dropping: Vec::new(),
        };
        let topic = TopicEntry {
            id,
            name: name.into(),
            settings,
            count,
            partitions: (0..count).map(partition).collect(),
        };
        SessionResponse {
            store: 1,
            controller_epoch: ControllerEpoch(1),
            revision: 1,
            anew: true,
            complete: true,
            brokers: vec![broker_info(&self.service.node)],
            throttle: 7,
            topics: Vec::from_iter((count > 0).then_some(topic)),
            gone: Vec::new(),
            asked: Vec::new(),
        }
    }

    /// Applies full metadata on both shards: the topic "t", unless it has no partitions.
    fn update(&mut self, count: u32, settings: Vec<Setting>) -> Commands {
        self.apply(self.full_update(TopicId(ID), "t", count, settings))
    }

    fn apply(&mut self, response: SessionResponse) -> Commands {
        let mut commands = Commands::new();
        self.service
            .on_metadata_update(NodeId(1), response.try_into().unwrap(), &mut commands)
            .unwrap();
        commands.retain(|(_, command)| matches!(command, ControlCommand::Topics { .. }));
        self.done(&commands)
    }
}

#[test]
fn a_response_that_overtakes_its_change_waits_for_it_but_not_for_ever() {
    let origin = RequestOrigin {
        shard: ShardId(1),
        call: 9,
    };
    let setting = Setting {
        key: "max.message.bytes".into(),
        value: "5000".into(),
    };
    for arrives in [true, false] {
        let grow = Request::AddPartitions(AddPartitions {
            name: "t".into(),
            total: 2,
            assignment: Vec::new(),
            validate_only: false,
        });
        let alter = Request::AlterTopic(AlterTopic {
            name: "t".into(),
            set: vec![setting.clone()],
            unset: Vec::new(),
        });
        let delete = Request::DeleteTopic(DeleteTopic {
            name: "t".into(),
            id: TopicId::default(),
        });
        for (request, response, count) in [
            (grow, Response::AddPartitions, 2),
            (alter, Response::AlterTopic, 1),
            (delete, Response::DeleteTopic, 0),
        ] {
            let (mut bench, mut commands) = (bench(), Commands::new());
            bench.service.join().unwrap();
            bench.update(1, Vec::new());
            let kind = std::mem::discriminant(&response);
            bench
                .service
                .on_controller_response(origin, response, change_of(&request), &mut commands);
            commands.extend(bench.update(1, Vec::new()));
            assert!(commands.is_empty(), "{request:?}");
            if arrives {
                commands = bench.update(count, vec![setting.clone()]);
            } else {
                bench.service.on_change_overdue(origin, &mut commands);
            }
            assert_eq!(std::mem::discriminant(&response_of(commands)), kind);
        }
    }
}

/// A change to metadata in which broker 1 alone has the only partition.
type Edit = fn(&mut SessionResponse);

/// The position of the first of these updates that releases the response, which arrives after update 0.
fn released_by(request: &Request<BufSlice>, response: Response<BufSlice>, updates: &[Edit]) -> Option<usize> {
    let (mut bench, mut response) = (bench(), Some(response));
    bench.service.join().unwrap();
    let origin = RequestOrigin {
        shard: ShardId(1),
        call: 9,
    };
    assert!(change_of(request).unwrap().is_transient());
    updates.iter().position(|edit| {
        let mut update = bench.full_update(TopicId(ID), "t", 1, Vec::new());
        edit(&mut update);
        let mut commands = bench.apply(update);
        if let Some(response) = response.take() {
            bench
                .service
                .on_controller_response(origin, response, change_of(request), &mut commands);
        }
        matches!(commands[..], [(_, ControlCommand::AdminResponse { .. })])
    })
}

const UNCHANGED: Edit = |_| {};
const MOVING: Edit = |update| {
    let state = &mut update.topics[0].partitions[0];
    state.replicas.insert(0, NodeId(2));
    (state.adding, state.removing) = (vec![NodeId(2)], vec![NodeId(1)]);
};
const MOVED: Edit = |update| {
    let state = &mut update.topics[0].partitions[0];
    (state.leader, state.replicas, state.isr) = (Some(NodeId(2)), vec![NodeId(2)], vec![NodeId(2)]);
};

#[test]
fn an_election_waits_for_its_leader_unless_it_failed() {
    let request = Request::Elect(ElectRequest {
        kind: ElectionKind::Preferred,
        topic: "t".into(),
        partitions: Vec::new(),
    });
    for (error, expected) in [(None, 2), (Some(WireError::PreferredLeaderNotAvailable), 0)] {
        let response = Response::Elect(vec![ElectionResult {
            partition: 0,
            error,
            leader: Some(NodeId(2)),
        }]);
        assert_eq!(
            released_by(&request, response, &[UNCHANGED, MOVING, MOVED]),
            Some(expected)
        );
    }
}

#[test]
fn a_reassignment_waits_until_it_has_begun_finished_or_is_cancelled() {
    for (replicas, updates, expected) in [
        (vec![NodeId(2)], [UNCHANGED, MOVING], 1),
        (vec![NodeId(2)], [UNCHANGED, MOVED], 1),
        (vec![NodeId(2)], [MOVED, MOVED], 0),
        (Vec::new(), [MOVING, UNCHANGED], 1),
    ] {
        let request = Request::Reassign(ReassignRequest {
            topic: "t".into(),
            moves: vec![Move {
                partition: 0,
                replicas,
            }],
        });
        assert_eq!(
            released_by(&request, Response::Reassign, &updates),
            Some(expected)
        );
    }
}

#[test]
fn a_throttle_waits_for_its_rate() {
    let request = Request::Throttle(ThrottleRequest { bytes_per_second: 0 });
    let updates: [Edit; 3] = [UNCHANGED, UNCHANGED, |update| update.throttle = 0];
    assert_eq!(released_by(&request, Response::Throttle, &updates), Some(2));
}

#[test]
fn a_report_waits_for_every_shard() {
    let mut bench = bench();
    let commands = bench.call(Request::ClusterInfo);
    let token = bench.service.next_token;
    assert_eq!(commands.len(), 2);
    let report = |shard| ShardEvent::Report {
        token,
        shard: ShardStatus {
            node: NodeId(1),
            shard: ShardId(shard),
            fenced: String::new(),
            figures: Vec::new(),
        },
        partitions: Vec::new(),
        report: Box::default(),
    };
    assert!(bench.event(1, report(1)).is_empty());
    match response_of(bench.event(0, report(0))) {
        Response::ClusterInfo(info) => {
            let shards: Vec<u16> = info.shards.iter().map(|status| status.shard.0).collect();
            assert_eq!(shards, [0, 1]);
        }
        other => panic!("{other:?}"),
    }
}

fn change_of(request: &Request<BufSlice>) -> Option<TopicChange> {
    TopicChange::of(&request.clone().try_into().unwrap())
}
