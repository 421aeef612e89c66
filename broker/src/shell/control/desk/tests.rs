//! Admin requests on a real metadata file, with shards that only acknowledge commands.

use super::*;
use crate::config::TopicSettings;
use crate::metadata::ControllerEpoch;
use crate::metadata::catalog::{Start, TopicLimits, boot};
use crate::metadata::embedded::Embedded;
use crate::native::{ClusterId, DescribeTopic, PartitionState, Setting, TopicState};

const ID: [u8; 16] = [4; 16];

struct Bench {
    desk: Desk<Embedded>,
    _dir: tempfile::TempDir,
}

fn bench() -> Bench {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Embedded::open(&dir.path().join("metadata.redb")).unwrap();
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
    let catalog = Catalog::new(store, 1, epoch, TopicSettings::default(), TopicLimits::default());
    Bench {
        desk: Desk::new(catalog, node, epoch, 3),
        _dir: dir,
    }
}

impl Bench {
    fn news(&mut self, shard: u16, news: News) -> Orders {
        let mut orders = Orders::new();
        self.desk.on_news(ShardId(shard), news, ID, 7, &mut orders);
        orders
    }

    fn ask(&mut self, request: Request<BufSlice>) -> Orders {
        let request = Box::new(request);
        self.news(1, News::Admin { call: 9, request })
    }

    /// Completes a command on both shards, and returns the commands that follow.
    fn done(&mut self, orders: &Orders) -> Orders {
        let token = match &orders[0].1 {
            Order::Topics { token, .. } | Order::Drop { token, .. } => *token,
            other => panic!("{other:?}"),
        };
        assert_eq!(orders.len(), 2, "one order for each shard");
        let failed = Vec::new();
        assert!(
            self.news(0, News::Ordered { token, failed }).is_empty(),
            "a shard is missing"
        );
        let failed = Vec::new();
        self.news(1, News::Ordered { token, failed })
    }

    fn create(&mut self) -> Orders {
        self.ask(Request::CreateTopic(CreateTopic {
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
fn answered(orders: Orders) -> Response<BufSlice> {
    let mut answers = orders.into_iter().filter_map(|(shard, order)| match order {
        Order::Answer { call, response } => {
            assert_eq!((shard, call), (ShardId(1), 9));
            Some(*response)
        }
        _ => None,
    });
    let answer = answers.next().expect("an answer");
    assert!(answers.next().is_none());
    answer
}

fn refusal(response: Response<BufSlice>) -> WireError {
    match response {
        Response::Refused(refusal) => refusal.error.unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_topic_is_answered_when_every_shard_serves_it() {
    let mut bench = bench();
    let orders = bench.create();
    let answer = answered(bench.done(&orders));
    assert!(
        matches!(
            answer,
            Response::CreateTopic(TopicCreated { id: TopicId(ID), .. })
        ),
        "{answer:?}"
    );
    let name = "a".to_owned();
    match answered(bench.ask(Request::DescribeTopic(DescribeTopic { name }))) {
        Response::DescribeTopic(topic) => {
            assert_eq!(topic.partitions.len(), 3);
            let own: Vec<_> = topic.settings.iter().filter(|setting| setting.own).collect();
            assert_eq!((own.len(), own[0].value.as_str()), (1, "5"));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(refusal(answered(bench.create())), WireError::TopicAlreadyExists);
}

#[test]
fn a_deletion_is_answered_and_forgotten_when_every_shard_dropped_it() {
    let mut bench = bench();
    let orders = bench.create();
    bench.done(&orders);
    let delete = || {
        Request::DeleteTopic(DeleteTopic {
            name: "a".into(),
            id: TopicId::default(),
        })
    };
    let orders = bench.ask(delete());
    assert!(matches!(&orders[0].1, Order::Drop { partitions, forget: true, .. } if partitions.len() == 3));
    assert_eq!(bench.desk.catalog.tombstones().unwrap().len(), 1);
    assert!(matches!(answered(bench.done(&orders)), Response::DeleteTopic));
    assert_eq!(bench.desk.catalog.tombstones().unwrap(), []);
    assert_eq!(
        refusal(answered(bench.ask(delete()))),
        WireError::UnknownTopicOrPartition
    );
}

#[test]
fn a_drop_that_failed_keeps_its_tombstone_for_the_next_start() {
    let mut bench = bench();
    let orders = bench.create();
    bench.done(&orders);
    let name = "a".to_owned();
    let id = TopicId::default();
    bench.ask(Request::DeleteTopic(DeleteTopic { name, id }));
    let partition = PartitionId {
        topic: TopicId(ID),
        index: 0,
    };
    let error = CommandError::Fenced(FenceReason::JournalFailed);
    let token = bench.desk.next_token;
    let failed = vec![(partition, error)];
    assert!(bench.news(0, News::Ordered { token, failed }).is_empty());
    let failed = Vec::new();
    let answer = answered(bench.news(1, News::Ordered { token, failed }));
    assert_eq!(refusal(answer), WireError::StorageError);
    let mut orders = Orders::new();
    bench.desk.start(&mut orders).unwrap();
    let drops = orders
        .iter()
        .filter(|(_, order)| matches!(order, Order::Drop { .. }));
    assert_eq!(drops.count(), 2);
}

#[test]
fn the_start_is_over_when_every_shard_took_its_topics() {
    let mut bench = bench();
    let mut orders = Orders::new();
    bench.desk.start(&mut orders).unwrap();
    assert!(!bench.desk.is_serving());
    assert!(bench.done(&orders).is_empty());
    assert!(bench.desk.is_serving());
    assert_eq!(bench.desk.unhealthy(), None);
    bench.news(1, News::Fenced(FenceReason::JournalFailed));
    assert!(bench.desk.unhealthy().unwrap().contains("shard 1"));
}

#[test]
fn producer_ids_are_never_given_twice() {
    let mut bench = bench();
    let mut blocks = (0..2).map(
        |shard| match bench.news(shard, News::ProducerIdsWanted).remove(0) {
            (to, Order::ProducerIds(ids)) => {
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
fn a_member_serves_what_its_controller_says_before_it_answers() {
    let mut bench = bench();
    bench.desk.join().unwrap();
    let id = TopicId([5; 16]);
    let made = Response::CreateTopic(TopicCreated {
        id,
        partitions: 1,
        replication_factor: 1,
    });
    let asker = Asker {
        shard: ShardId(1),
        call: 9,
    };
    let mut orders = Orders::new();
    bench.desk.on_answered(asker, made, &mut orders);
    assert!(orders.is_empty(), "nobody serves it yet");
    let partition = PartitionState {
        index: 0,
        leader: Some(NodeId(1)),
        leader_epoch: LeaderEpoch(4),
        partition_epoch: 2,
        replicas: vec![NodeId(1), NodeId(2)],
        isr: vec![NodeId(1)],
        eligible: Vec::new(),
        unclean: false,
        adding: Vec::new(),
        removing: Vec::new(),
        dropping: Vec::new(),
    };
    let answer = SessionAnswer {
        store: 88,
        controller_epoch: ControllerEpoch(1),
        revision: 3,
        anew: true,
        complete: true,
        brokers: vec![broker_info(&bench.desk.node)],
        throttle: 7,
        topics: vec![TopicState {
            id,
            name: "theirs".into(),
            settings: Vec::new(),
            count: 1,
            partitions: vec![partition],
        }],
        gone: Vec::new(),
        asked: Vec::new(),
    };
    bench.desk.on_records(NodeId(1), answer, &mut orders).unwrap();
    let topics: Orders = orders.drain(4..).collect();
    assert!(matches!(orders[2].1, Order::Throttle(7)), "{orders:?}");
    assert!(matches!(orders[0].1, Order::Brokers { .. }) && !bench.desk.has_joined());
    let answer = answered(bench.done(&topics));
    assert!(matches!(answer, Response::CreateTopic(_)) && bench.desk.has_joined());
    match answered(bench.ask(Request::ListTopics)) {
        Response::ListTopics(list) => assert_eq!(list[0].name, "theirs"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_report_waits_for_every_shard() {
    let mut bench = bench();
    let orders = bench.ask(Request::ClusterInfo);
    let token = bench.desk.next_token;
    assert_eq!(orders.len(), 2);
    let report = |shard| News::Report {
        token,
        shard: ShardStanding {
            node: NodeId(1),
            shard: ShardId(shard),
            fenced: String::new(),
            figures: Vec::new(),
        },
        partitions: Vec::new(),
    };
    assert!(bench.news(1, report(1)).is_empty());
    match answered(bench.news(0, report(0))) {
        Response::ClusterInfo(info) => {
            let shards: Vec<u16> = info.shards.iter().map(|standing| standing.shard.0).collect();
            assert_eq!(shards, [0, 1]);
        }
        other => panic!("{other:?}"),
    }
}
