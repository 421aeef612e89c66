//! Work that follows the number of topics or partitions takes several turns, and has the same result.

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::metadata::{MetadataRequest, MetadataResponse};
use ringfence_protocol::kafka::offsets::{
    ListOffsetsRequest, ListOffsetsResponse, PartitionTime, TopicTimes,
};
use ringfence_protocol::kafka::topics::{ConfigResource, DescribeConfigsRequest, DescribeConfigsResponse};
use ringfence_protocol::native::Acks;

use super::rig::{MS, Rig, at, batch, fetch, fetched, produce, produced, topic};
use crate::limits::tuning::{Threshold, Tuning};
use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::{LeaderEpoch, WireError};

#[test]
fn long_updates_reports_and_requests_yield() {
    let mut rig = Rig::new(1);
    rig.topic(1, 25, &[]);
    rig.post(ControlCommand::Topics {
        token: 90,
        epoch: LeaderEpoch(1),
        topics: (2..=100).map(|id| topic(id, 25, &[])).collect(),
    });
    rig.post(ControlCommand::Report { token: 91 });
    rig.run(0);
    assert!(rig.shard(0).partitions.len() < 2_500);
    rig.run(100 * MS);
    assert!(
        rig.events
            .iter()
            .any(|(_, it)| matches!(it, ShardEvent::CommandDone { token: 90, failed } if failed.is_empty()))
    );
    assert!(
        rig.events
            .iter()
            .any(|(_, it)| matches!(it, ShardEvent::Report { partitions, .. } if partitions.len() == 2_500))
    );

    let names = || (1..=100).map(|id| format!("topic-{id}"));
    let configs = DescribeConfigsRequest {
        resources: names()
            .map(|name| ConfigResource {
                kind: 2,
                name,
                keys: None,
            })
            .collect(),
        ..Default::default()
    };
    let partitions = || {
        (0..25)
            .map(|index| PartitionTime {
                index,
                timestamp: -1,
                ..Default::default()
            })
            .collect()
    };
    let offsets = ListOffsetsRequest {
        replica: -1,
        topics: names()
            .map(|name| TopicTimes {
                name,
                partitions: partitions(),
            })
            .collect(),
        ..Default::default()
    };
    for (metadata_version, configs_version) in [(1, 1), (12, 4)] {
        let sent = [
            rig.send_kafka(Api::Metadata, metadata_version, &MetadataRequest::default()),
            rig.send_kafka(Api::DescribeConfigs, configs_version, &configs),
            rig.send_kafka(Api::ListOffsets, 1, &offsets),
        ];
        assert!(sent.iter().all(|it| !rig.has_response(it.client)));
        rig.run(MS);
        let metadata: MetadataResponse = rig.receive_kafka(&sent[0]);
        assert_eq!(
            metadata.topics.iter().flat_map(|it| &it.partitions).count(),
            2_500
        );
        let configs: DescribeConfigsResponse = rig.receive_kafka(&sent[1]);
        assert!(
            configs
                .resources
                .into_iter()
                .filter(|it| !it.settings.is_empty())
                .map(|it| it.name)
                .eq(names())
        );
        let offsets: ListOffsetsResponse = rig.receive_kafka(&sent[2]);
        assert_eq!(
            offsets
                .topics
                .iter()
                .flat_map(|it| &it.partitions)
                .filter(|it| (it.error, it.offset) == (0, 0))
                .count(),
            2_500
        );
    }
}

#[test]
fn one_large_topic_yields_and_no_record_is_ahead_of_its_role() {
    let mut rig = Rig::new(1);
    rig.topic(1, 1, &[]);
    let mut large = topic(2, 2_500, &[]);
    for epoch in [1, 2] {
        for record in &mut std::sync::Arc::make_mut(&mut large).partitions {
            record.leader_epoch = epoch;
        }
        rig.post(ControlCommand::Topics {
            token: 90 + u64::from(epoch),
            epoch: LeaderEpoch(1),
            topics: vec![large.clone()],
        });
        for (nanos, expected) in [(0, 2_048), (100 * MS, 2_500)] {
            rig.run(nanos);
            let (shard, mut applied) = (rig.shard(0), 0);
            for (id, state) in shard.partitions.iter().filter(|(id, _)| id.topic == large.id) {
                assert_eq!(
                    shard.metadata.partition(*id).unwrap().leader_epoch,
                    state.assigned_epoch().0
                );
                applied += usize::from(state.assigned_epoch().0 == epoch);
            }
            assert_eq!(applied, expected);
        }
    }
}

fn rig_with_slices_of(partitions: usize) -> Rig {
    let tuning = Tuning::default()
        .with(Threshold::ProduceBatches, partitions)
        .with(Threshold::FetchPartitions, partitions);
    Rig::tuned(1, super::rig::limits(), &[], &tuning)
}

#[test]
fn a_wide_produce_yields_to_other_topics_and_keeps_the_order_of_its_own() {
    let mut rig = rig_with_slices_of(3);
    let [wide, second, other] = [(1, 20), (2, 1), (3, 1)].map(|(id, count)| rig.topic(id, count, &[]));
    let requests = [
        (
            (0..20).map(|index| at(wide, index)).collect::<Vec<_>>(),
            vec![1; 20],
        ),
        (vec![at(wide, 19), at(second, 0)], vec![2, 1]),
        (vec![at(second, 0)], vec![2]),
        (vec![at(other, 0)], vec![1]),
    ];
    let sent = requests.map(|request| (rig.connect(0), request));
    let one_each = |ids: &[_]| produce(Acks::All, ids.iter().map(|id| (*id, batch(10))).collect());
    // A partition's first batch waits for its files.
    for (client, (partitions, _)) in [&sent[0], &sent[2], &sent[3]] {
        rig.send(*client, &one_each(partitions));
        rig.run(100 * MS);
        rig.response(*client);
    }
    for (client, (partitions, _)) in &sent {
        rig.send(*client, &one_each(partitions));
    }
    for started in [1, 4, 7] {
        assert_eq!(rig.stats(0).produced_batches.get(), 22 + started);
        rig.run(1);
    }
    rig.run(100 * MS);
    for (client, (_, offsets)) in sent {
        assert_eq!(
            produced(rig.response(client)),
            offsets.into_iter().map(|it| (None, Some(it))).collect::<Vec<_>>()
        );
    }
}

#[test]
fn a_wide_produce_times_out() {
    let mut rig = rig_with_slices_of(3);
    let (id, client) = (rig.topic(1, 4, &[]), rig.connect(0));
    rig.disk(0).add_fault(super::stall_journal(3_000 * MS));
    rig.send(
        client,
        &produce(
            Acks::All,
            (0..4).map(|index| (at(id, index), batch(10))).collect(),
        ),
    );
    rig.run(1_100 * MS);
    assert_eq!(
        produced(rig.response(client)),
        [(Some(WireError::RequestTimedOut), None); 4]
    );
}

#[test]
fn a_wide_fetch_yields_and_misses_no_record_that_arrives_between_its_turns() {
    for turns in 0..10 {
        let mut rig = rig_with_slices_of(3);
        let id = rig.topic(1, 10, &[("durability", "memory")]);
        let (consumer, producer) = (rig.connect(0), rig.connect(0));
        rig.send(
            consumer,
            &fetch(
                5_000,
                1,
                &(0..10).map(|index| (at(id, index), 0)).collect::<Vec<_>>(),
            ),
        );
        (0..turns).for_each(|_| rig.run(1));
        assert_eq!(rig.shard(0).fetches.has_slices(), turns < 8);
        rig.send(producer, &produce(Acks::All, vec![(at(id, 1), batch(10))]));
        rig.run(20 * MS);
        let mut expected = [(None, 0, Some(0)); 10];
        expected[1] = (None, batch(10).len(), Some(1));
        assert_eq!(fetched(rig.response(consumer)), expected, "{turns}");
        assert!(rig.shard(0).fetches.holds_nothing());
        assert_eq!(rig.stats(0).parked_fetches.get(), 0);
    }
}
