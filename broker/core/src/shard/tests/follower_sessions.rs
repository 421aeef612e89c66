//! The leader's side of replication, with scripted connections as followers.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::formats::batch;
use ringfence_protocol::native::replication::{FollowerFetch, ReplicateRequest};
use ringfence_protocol::native::{Acks, BrokerInfo, ClusterId, HelloRequest, Request, Response, Role};

use super::rig::{Client, MS, Rig, at, batch as record, fetch, fetched, limits, produce, produced, topic};
use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::metadata::records::PartitionRecord;
use crate::metadata::topic::Topic;
use crate::settings::Limits;
use crate::{LeaderEpoch, MonoTime, NodeId, Offset, PartitionId, ShardId, TopicId, WireError};

/// The throttle rate in bytes per second.
const RATE: u64 = 1_000_000;

/// A topic with replicas on nodes 1 to 3 that node 1 leads. `sets` has each partition's ISR.
fn copied(sets: &[&[u32]], partition_epoch: u32) -> Arc<Topic> {
    let mut copied = topic(1, sets.len() as u32, &[("max.message.bytes", "200000")]);
    let partitions = sets.iter().map(|isr| PartitionRecord {
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        isr: isr.iter().copied().map(NodeId).collect(),
        partition_epoch,
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(1))
    });
    Arc::make_mut(&mut copied).partitions = partitions.collect();
    copied
}

/// The same, but node 3 is being added unless it is in the ISR.
fn moving(sets: &[&[u32]]) -> Arc<Topic> {
    let mut topic = copied(sets, 0);
    for record in &mut Arc::make_mut(&mut topic).partitions {
        record
            .adding
            .extend((!record.isr.contains(&NodeId(3))).then_some(NodeId(3)));
    }
    topic
}

fn serve(rig: &mut Rig, topic: &Arc<Topic>) -> TopicId {
    let brokers = (1..=3).map(|node| BrokerInfo {
        node: NodeId(node),
        generation: 1,
        host: format!("node-{node}"),
        port: 9192,
        shards: 1,
        kafka_host: String::new(),
        kafka_port: 0,
        rack: String::new(),
    });
    rig.post(ControlCommand::Brokers {
        brokers: Vec::from_iter(brokers).into(),
        controller: NodeId(1),
    });
    let failed = rig.command(|token| ControlCommand::Topics {
        token,
        epoch: LeaderEpoch(1),
        topics: vec![Arc::clone(topic)],
    });
    assert_eq!(failed, 0);
    topic.id
}

/// A scripted follower that syncs and fetches again immediately.
struct Follower {
    client: Client,
    /// Bytes and end by partition.
    got: BTreeMap<PartitionId, (usize, Offset)>,
    /// The partitions that appeared in responses.
    named: Vec<PartitionId>,
    responses: usize,
    /// The size limit of its fetches.
    most: u32,
}

impl Follower {
    fn connect(rig: &mut Rig, node: u32) -> Follower {
        let client = rig.dial(0);
        let hello = Request::Hello(HelloRequest {
            role: Role::Broker,
            cluster: ClusterId([3; 16]),
            node: Some(NodeId(node)),
            generation: 1,
            shard: Some(ShardId(0)),
            software: "test".into(),
        });
        rig.send(client, &hello);
        assert_matches!(rig.response(client), Response::Hello(_));
        Follower {
            client,
            got: BTreeMap::new(),
            named: Vec::new(),
            responses: 0,
            most: 8 << 20,
        }
    }

    fn call(&mut self, rig: &mut Rig, partitions: &[PartitionId]) {
        let question = |id: &PartitionId| {
            let end = self.got.get(id).map_or(Offset(0), |(_, end)| *end);
            FollowerFetch {
                partition: *id,
                epoch: LeaderEpoch(1),
                log_end: Some(end),
                max_bytes: 1 << 20,
                last_epoch: (end > Offset(0)).then_some(LeaderEpoch(1)),
                durable_end: end,
            }
        };
        let request = Request::Replicate(ReplicateRequest {
            max_wait_ms: 100,
            max_bytes: self.most,
            partitions: partitions.iter().map(question).collect(),
        });
        rig.send(self.client, &request);
    }

    /// Follows for a while.
    fn run(&mut self, rig: &mut Rig, millis: u64) {
        for _ in 0..millis {
            rig.run(MS);
            for response in rig.responses(self.client) {
                let Response::Replicate(response) = response else {
                    panic!("{response:?}")
                };
                self.responses += 1;
                let mut named = Vec::new();
                for part in response.parts {
                    assert_eq!(part.error, None);
                    let (bytes, end) = self.got.entry(part.partition).or_default();
                    for (header, whole) in part
                        .records
                        .iter()
                        .flat_map(|piece| batch::batches(piece))
                        .flatten()
                    {
                        assert_eq!(header.base_offset, *end);
                        *end = Offset(end.0 + 1);
                        *bytes += whole.len();
                    }
                    named.push(part.partition);
                }
                self.call(rig, &named);
                self.named.append(&mut named);
            }
        }
    }

    fn bytes(&self, id: PartitionId) -> u64 {
        self.got.get(&id).map_or(0, |(bytes, _)| *bytes as u64)
    }
}

#[test]
fn a_follower_outside_the_isr_is_throttled_and_still_joins() {
    let mut rig = Rig::with(
        1,
        Limits {
            catch_up_rate: RATE,
            ..limits()
        },
    );
    let id = serve(&mut rig, &copied(&[&[1], &[1, 3]], 0));
    let (outside, inside) = (at(id, 0), at(id, 1));
    let writer = rig.connect(0);
    for _ in 0..20 {
        let batches = vec![(outside, record(100_000)), (inside, record(100_000))];
        rig.send(writer, &produce(Acks::Leader, batches));
        rig.run(20 * MS);
        assert_eq!(produced(rig.response(writer)).len(), 2);
    }
    let mut follower = Follower::connect(&mut rig, 3);
    follower.call(&mut rig, &[outside, inside]);
    follower.run(&mut rig, 50);
    assert!(follower.bytes(inside) > 2_000_000, "{}", follower.bytes(inside));
    assert!(follower.bytes(outside) < 1_200_000, "{}", follower.bytes(outside));
    follower.run(&mut rig, 950);
    let second = follower.bytes(outside);
    assert!((900_000..=2_200_000).contains(&second), "{second}");
    // Producers keep writing at a tenth of the rate, and the follower catches up.
    for _ in 0..30 {
        rig.send(writer, &produce(Acks::Leader, vec![(outside, record(10_000))]));
        follower.run(&mut rig, 100);
    }
    let comes_in = rig.events.iter().any(|(_, event)| {
        matches!(event, ShardEvent::AlterIsr { partition, isr: crate::wire::IsrRequest::Set(isr), .. }
            if *partition == outside && isr.iter().any(|it| it.node.0 == 3))
    });
    assert!(comes_in, "{} bytes", follower.bytes(outside));
    // The follower was throttled while it lagged, but not since it was proposed for the ISR.
    let held = rig.stats(0).catch_up_bytes.get();
    assert!((2_000_000..=follower.bytes(outside)).contains(&held), "{held}");
}

/// Writes 2 MB.
fn fill(rig: &mut Rig, id: PartitionId) {
    let writer = rig.connect(0);
    for _ in 0..20 {
        rig.send(writer, &produce(Acks::Leader, vec![(id, record(100_000))]));
        rig.run(20 * MS);
        assert_eq!(produced(rig.response(writer)).len(), 1);
    }
}

#[test]
fn the_throttle_of_a_move_spares_a_replica_that_recovers() {
    let mut rig = Rig::new(1);
    let mut topic = moving(&[&[1], &[1]]);
    Arc::make_mut(&mut topic).partitions[1].adding.clear();
    let id = serve(&mut rig, &topic);
    let (moved, recovering) = (at(id, 0), at(id, 1));
    [moved, recovering].into_iter().for_each(|id| fill(&mut rig, id));
    rig.post(ControlCommand::Throttle(RATE));
    let mut follower = Follower::connect(&mut rig, 3);
    follower.call(&mut rig, &[moved, recovering]);
    follower.run(&mut rig, 300);
    assert!(follower.bytes(recovering) > 2_000_000 && follower.bytes(moved) < 1_000_000);
}

#[test]
fn the_brokers_own_throttle_spares_a_replica_that_producers_wait_for() {
    let limits = Limits {
        catch_up_rate: RATE,
        ..limits()
    };
    let (mut rig, mut needing_two) = (Rig::with(1, limits), topic(1, 1, &[("min.insync.replicas", "2")]));
    Arc::make_mut(&mut needing_two).partitions = copied(&[&[1]], 0).partitions.clone();
    let id = at(serve(&mut rig, &needing_two), 0);
    fill(&mut rig, id);
    let mut follower = Follower::connect(&mut rig, 3);
    follower.call(&mut rig, &[id]);
    follower.run(&mut rig, 300);
    assert!(follower.bytes(id) > 2_000_000, "{}", follower.bytes(id));
}

/// The controller's rate overrides the node's setting, also during a catch-up.
#[test]
fn the_cluster_changes_the_pace_of_copies() {
    let mut rig = Rig::new(1);
    let id = serve(&mut rig, &moving(&[&[1]]));
    fill(&mut rig, at(id, 0));
    rig.post(ControlCommand::Throttle(RATE));
    let mut follower = Follower::connect(&mut rig, 3);
    follower.call(&mut rig, &[at(id, 0)]);
    follower.run(&mut rig, 500);
    let slow = follower.bytes(at(id, 0));
    assert!((300_000..1_000_000).contains(&slow), "{slow}");
    rig.post(ControlCommand::Throttle(0));
    follower.run(&mut rig, 100);
    assert!(follower.bytes(at(id, 0)) >= 2_000_000);
}

#[test]
fn responses_name_only_partitions_that_changed() {
    let mut rig = Rig::new(1);
    let sets: Vec<&[u32]> = vec![&[1, 2, 3]; 200];
    let id = serve(&mut rig, &copied(&sets, 0));
    let all: Vec<PartitionId> = (0..200).map(|index| at(id, index)).collect();
    let mut follower = Follower::connect(&mut rig, 2);
    follower.call(&mut rig, &all);
    follower.run(&mut rig, 1_000);
    assert_eq!(follower.named, []);
    assert!((5..=12).contains(&follower.responses), "{}", follower.responses);
    let writer = rig.connect(0);
    rig.send(writer, &produce(Acks::Leader, vec![(all[7], record(10))]));
    follower.run(&mut rig, 100);
    assert_eq!(follower.named, [all[7]]);
    // A follower that left the ISR must fetch again, and gets a response that makes it do so.
    let mut sets = sets;
    sets[9] = &[1, 3];
    follower.named.clear();
    serve(&mut rig, &copied(&sets, 1));
    follower.run(&mut rig, 100);
    assert_eq!(follower.named, [all[9]]);
    rig.run(600 * MS);
    assert_eq!(
        [
            rig.stats(0).isr_shrinks.get(),
            rig.stats(0).partitions_under_replicated.get()
        ],
        [1, 1]
    );
}

/// Each response costs the follower a journal write, which acknowledgements wait for.
#[test]
fn many_partitions_with_little_data_share_a_response() {
    let mut rig = Rig::new(1);
    let sets: Vec<&[u32]> = vec![&[1, 2]; 200];
    let id = serve(&mut rig, &copied(&sets, 0));
    let all: Vec<PartitionId> = (0..200).map(|index| at(id, index)).collect();
    let mut follower = Follower::connect(&mut rig, 2);
    follower.call(&mut rig, &all);
    let writer = rig.connect(0);
    for round in 1..=3 {
        follower.responses = 0;
        let batches = all.iter().map(|partition| (*partition, record(10))).collect();
        rig.send(writer, &produce(Acks::Leader, batches));
        let lacks = |follower: &Follower| {
            let has = |id: &PartitionId| follower.got.get(id).is_some_and(|(_, end)| end.0 == round);
            !all.iter().all(has)
        };
        while lacks(&follower) {
            follower.run(&mut rig, 1);
        }
        assert!(follower.responses <= 3, "{} answers", follower.responses);
    }
}

/// An ISR member and the controller are both silent, so another broker may lead by now.
#[test]
fn an_isolated_leader_serves_what_it_has_and_redirects_consumers() {
    let mut rig = Rig::new(1);
    let copied = copied(&[&[1, 2]], 0);
    let p = at(serve(&mut rig, &copied), 0);
    let mut follower = Follower::connect(&mut rig, 2);
    follower.call(&mut rig, &[p]);
    let client = rig.connect(0);
    rig.send(client, &produce(Acks::All, vec![(p, record(10))]));
    follower.run(&mut rig, 100);
    assert_eq!(produced(rig.response(client)).len(), 1);
    let until = rig.now().mono;
    rig.post(ControlCommand::InSession {
        until: MonoTime(until),
    });
    rig.run(3_000 * MS);
    let [(error, bytes, _)] = fetched(rig.call(client, &fetch(0, 1, &[(p, 0)])))[..] else {
        panic!("one partition");
    };
    assert_eq!((error, bytes > 0), (None, true));
    let [(error, ..)] = fetched(rig.call(client, &fetch(60_000, 1, &[(p, 1)])))[..] else {
        panic!("one partition");
    };
    assert_eq!(error, Some(WireError::NotLeaderOrFollower));
    // Once the broker learns of the new leader, it names it in responses.
    let mut moved = Arc::clone(&copied);
    let record_now = &mut Arc::make_mut(&mut moved).partitions[0];
    (
        record_now.leader,
        record_now.leader_epoch,
        record_now.partition_epoch,
    ) = (Some(NodeId(2)), 2, 1);
    serve(&mut rig, &moved);
    let response = rig.call(client, &produce(Acks::All, vec![(p, record(10))]));
    let Response::Produce(response) = response else {
        panic!("{response:?}");
    };
    let leaders: Vec<(PartitionId, NodeId)> = response
        .leaders
        .iter()
        .map(|now| (now.partition, now.broker.node))
        .collect();
    assert_eq!(leaders, [(p, NodeId(2))]);
}

/// When the backlog exceeds one response, no partition waits for the others to finish.
#[test]
fn partitions_come_forward_side_by_side() {
    const EACH: u64 = 40;
    let mut rig = Rig::new(1);
    let sets: Vec<&[u32]> = vec![&[1, 2]; 12];
    let id = serve(&mut rig, &copied(&sets, 0));
    let all: Vec<PartitionId> = (0..12).map(|index| at(id, index)).collect();
    let writer = rig.connect(0);
    for _ in 0..EACH {
        let batches = all.iter().map(|partition| (*partition, record(10_000))).collect();
        let response = rig.call(writer, &produce(Acks::Leader, batches));
        assert_eq!(produced(response).len(), 12);
    }
    let mut follower = Follower::connect(&mut rig, 2);
    follower.most = 60_000;
    follower.call(&mut rig, &all);
    let end = |follower: &Follower, id: &PartitionId| follower.got.get(id).map_or(0, |(_, end)| end.0);
    let mut spread = 0;
    while all.iter().any(|id| end(&follower, id) < EACH) {
        follower.run(&mut rig, 1);
        let ends = all.iter().map(|id| end(&follower, id));
        spread = spread.max(ends.clone().max().unwrap_or(0) - ends.min().unwrap_or(0));
    }
    assert!(
        spread <= 6,
        "one was {spread} of {EACH} records ahead: more than an answer holds"
    );
}

#[test]
fn sets_that_shrink_and_grow_are_counted() {
    let mut rig = Rig::new(1);
    let mut figures = Vec::new();
    for (epoch, set) in (0..).zip([&[1, 2, 3][..], &[1, 2], &[1], &[1, 3], &[1, 2, 3]]) {
        let mut topic = copied(&[set, &[1, 2, 3]], epoch);
        Arc::make_mut(&mut topic).settings.min_insync_replicas = 2;
        serve(&mut rig, &topic);
        rig.run(1_100 * MS);
        let stats = rig.stats(0);
        figures.push([
            stats.isr_shrinks.get(),
            stats.isr_expands.get(),
            stats.partitions_under_replicated.get(),
            stats.partitions_under_min_isr.get(),
        ]);
    }
    let expected = [
        [0, 0, 0, 0],
        [1, 0, 1, 0],
        [2, 0, 1, 1],
        [2, 1, 1, 0],
        [2, 2, 0, 0],
    ];
    assert_eq!(figures, expected);
}

#[test]
fn one_partition_gets_the_whole_rate_of_a_node_with_several_shards() {
    let mut rig = Rig::with(
        4,
        Limits {
            catch_up_rate: RATE,
            ..limits()
        },
    );
    let mut partitions = (0..4).map(|index| at(TopicId([1; 16]), index));
    let outside = partitions.find(|id| id.shard(4) == ShardId(0)).unwrap();
    let mut sets: [&[u32]; 4] = [&[1, 2, 3]; 4];
    sets[outside.index as usize] = &[1];
    serve(&mut rig, &copied(&sets, 0));
    let writer = rig.connect(0);
    for _ in 0..20 {
        rig.call(writer, &produce(Acks::Leader, vec![(outside, record(50_000))]));
    }
    rig.run(200 * MS);
    let mut follower = Follower::connect(&mut rig, 3);
    follower.call(&mut rig, &[outside]);
    follower.run(&mut rig, 500);
    let copied = follower.bytes(outside);
    assert!((400_000..=700_000).contains(&copied), "{copied}");
}

/// The follower chose a wait of 100 ms, which is all the lag that this leader allows.
#[test]
fn an_idle_follower_is_polled_within_the_leaders_lag() {
    let mut rig = Rig::with(
        1,
        Limits {
            replica_lag_ms: 100,
            ..limits()
        },
    );
    let id = at(serve(&mut rig, &copied(&[&[1, 2]], 0)), 0);
    let mut follower = Follower::connect(&mut rig, 2);
    follower.call(&mut rig, &[id]);
    follower.run(&mut rig, 90);
    assert_eq!(follower.responses, 3);
}

/// Followers always have fetches parked, so those would use up the limit for good.
#[test]
fn followers_fetches_leave_the_request_limit_to_clients() {
    let mut rig = Rig::with(
        1,
        Limits {
            max_requests: 2,
            ..limits()
        },
    );
    let topic = serve(&mut rig, &copied(&[&[1, 2, 3]], 0));
    for node in [2, 3] {
        Follower::connect(&mut rig, node).call(&mut rig, &[]);
    }
    let client = rig.connect(0);
    assert_eq!(rig.stats(0).requests_in_flight.get(), 2);
    rig.send(client, &produce(Acks::Leader, vec![(at(topic, 0), record(10))]));
    assert_eq!(rig.stats(0).paused_connections.get(), 0);
    rig.run(20 * MS);
    assert_eq!(produced(rig.response(client)), [(None, Some(0))]);
}
