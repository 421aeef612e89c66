//! Work that follows the number of topics or partitions takes several turns, and has the same result.

use ringfence_engine::types::LeaderEpoch;

use super::rig::{MS, Rig, topic};
use crate::core::command::{ControlCommand, ShardEvent};
use crate::protocol::kafka::Api;
use crate::protocol::kafka::metadata::{MetadataRequest, MetadataResponse};
use crate::protocol::kafka::offsets::{ListOffsetsRequest, ListOffsetsResponse, PartitionTime, TopicTimes};
use crate::protocol::kafka::topics::{ConfigResource, DescribeConfigsRequest, DescribeConfigsResponse};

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
