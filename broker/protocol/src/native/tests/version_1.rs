//! Pins the reserved values of version 1. The literals are what 0.7.0 sends, and must not change.

use std::assert_matches;

use super::golden::{AT, acks, cluster_info, read_parts, reads, shipment};
use super::*;
use crate::broker_report::*;
use crate::drives::Drives;
use crate::health::{Impact, Problem, Subject};
use crate::native::fetch::FetchedHead;
use crate::native::v1::{AckEntry, FetchAck, downgrade_request, upgrade_request};
use crate::native::wire::Reader;
use crate::slow_broker::{SlowBroker, SlowPart};
use crate::unclean::UncleanElection;

const NODE: NodeId = NodeId(2);
type Bytes = &'static [u8];

fn downgrade(request: Request<Bytes>) -> Request<Bytes> {
    downgrade_request(request, NODE, 5)
}

fn upgrade(request: Request<Bytes>) -> Request<Bytes> {
    upgrade_request(request, NODE, 5)
}

/// Checks that it arrives whole, and returns what is in the head.
fn sent<T: Wire>(api: Api, response: Response<Bytes>) -> T {
    let bytes = response.clone().encode_in(ProtocolVersion::V1, api, 1).into_vec();
    let frame = Frame::open(bytes.as_slice(), MAX).unwrap();
    assert_eq!(frame.header.version, 1);
    assert_eq!(Response::decode(api, &frame), Ok(response));
    T::take(&mut Reader::new(frame.head())).unwrap()
}

#[test]
fn acknowledgements_travel_as_epochs() {
    let Request::FetchAck(mut sent) = downgrade(Request::Acknowledge(acks())) else {
        panic!()
    };
    let epochs = sent.partitions.iter().map(|it| (it.epoch.0, it.durable_end.0));
    let released = [
        (0x7fff_fffd, 4096),
        (0x7fff_fffc, 100),
        (7, 42),
        (0x7fff_fffb, 43),
        (0x7fff_ffff, 2),
        (0x7fff_fffe, 1),
        (0x7fff_fffa, 5),
    ];
    assert!(epochs.eq(released));
    let link = sent.partitions[0].partition;
    assert_eq!(&link.topic.0, b"accepts-epochs..");
    // 0.7.0 announces two capabilities.
    let announce = |epoch| AckEntry {
        partition: link,
        epoch: LeaderEpoch(epoch),
        durable_end: Offset(0),
    };
    sent.partitions.extend([0x7fff_ffff, 0x7fff_fffe].map(announce));
    assert_eq!(
        upgrade(Request::FetchAck(sent.clone())),
        Request::Acknowledge(acks())
    );
    assert_matches!(
        upgrade(Request::FetchAck(FetchAck {
            generation: 4,
            ..sent
        })),
        Request::FetchAck(_)
    );
}

#[test]
fn reads_probes_and_pings_travel_as_fetches() {
    let Request::Fetch(fetch) = downgrade(Request::ReadReplica(reads())) else {
        panic!()
    };
    let fields = fetch
        .partitions
        .iter()
        .map(|it| (it.durable_end, it.last_fetched_epoch, it.epoch));
    let epoch = Some(LeaderEpoch(3));
    assert!(fields.eq([
        (Some(Offset(7)), None, None),
        (None, epoch, None),
        (None, None, epoch),
        (None, None, None)
    ]));
    let mut expected = reads();
    expected.reads[3].kind = ReadKind::Repair { clean_to: None };
    assert_eq!(upgrade(Request::Fetch(fetch)), Request::ReadReplica(expected));

    let probe = FollowerFetch {
        partition: AT,
        epoch: LeaderEpoch(3),
        log_end: None,
        last_epoch: None,
        durable_end: Offset(1),
        max_bytes: 1,
    };
    let probe = Request::Replicate(ReplicateRequest {
        max_wait_ms: 1,
        max_bytes: 1,
        partitions: vec![probe],
    });
    assert_matches!(downgrade(probe.clone()), Request::Fetch(it) if it.partitions[0].offset.0 == 0x7fff_ffff_ffff_ffff);
    assert_matches!(downgrade(Request::Ping), Request::Fetch(it) if it.max_bytes == 0 && it.partitions.is_empty());
    for request in [probe, Request::Ping] {
        assert_eq!(upgrade(downgrade(request.clone())), request);
        assert_matches!(
            upgrade_request(downgrade(request), NodeId(3), 5),
            Request::Fetch(_)
        );
    }
}

#[test]
fn outcomes_and_spans_travel_as_offsets() {
    let offsets = |it: &FetchedHead| {
        [
            it.status.high_watermark,
            it.status.log_start,
            it.status.log_end,
            it.diverging_end,
        ]
        .map(|it| it.map(|it| it.0))
    };
    let heads: Vec<FetchedHead> = sent(Api::Replicate, Response::Replicate(shipment()));
    assert_eq!(
        (heads[0].status.epoch, heads[0].diverging_epoch),
        (Some(LeaderEpoch(0x7fff_fffe)), Some(LeaderEpoch(5)))
    );
    assert_eq!(offsets(&heads[0]), [4000, 3, 30, 5000].map(Some));
    assert_eq!(offsets(&heads[3])[3], Some(0x7fff_ffff_ffff_ffff));
    assert_eq!(offsets(&heads[4])[2..], [Some(5), Some(9)]);

    let heads: Vec<FetchedHead> = sent(Api::ReadReplica, Response::ReadReplica(read_parts()));
    assert_matches!(offsets(&heads[0]), [Some(7), _, Some(5), Some(9)]);
    assert_eq!(offsets(&heads[1]), [None, Some(60), None, None]);
    assert_eq!(sent::<Vec<FetchedHead>>(Api::Ping, Response::Ping), []);
}

#[test]
fn a_report_travels_in_the_names_of_metrics() {
    let (mut info, topic) = (cluster_info(), TopicId([7; 16]));
    let lag = FollowerLag {
        node: NODE,
        partitions: 1,
        ..FollowerLag::default()
    };
    let usage = TierUsage {
        remote_bytes: 8,
        grace_ms: Some(9),
        ..TierUsage::default()
    };
    info.reports[0] = BrokerReport {
        node: NodeId(1),
        problems: vec![Problem::new(Subject::TokenKeys, Impact::Critical, "a/b")],
        held: vec![Fields::of(&serde_json::json!({"target": {"broker": 1}}))],
        unclean_elections: vec![UncleanElection {
            partition: PartitionId { topic, index: 3 },
            leader_epoch: 4,
            time_ms: 5,
        }],
        unclean_known_since_ms: Some(6),
        slow_broker: Some(SlowBroker {
            node: NODE,
            part: SlowPart::Disk,
            drives: Drives::from_bits(2, 2),
            keeps_rack: false,
        }),
        followers: vec![lag],
        tiered_topics: vec![TieredTopic {
            shard: ShardId(1),
            topic,
            usage,
        }],
        restorable: vec![Restorable {
            name: "orders.eu".to_owned(),
            topic,
            generation: 2,
            bytes: 9,
        }],
    };
    let bytes = Response::<Bytes>::ClusterInfo(info.clone())
        .encode_in(ProtocolVersion::V1, Api::ClusterInfo, 1)
        .into_vec();
    let frame = Frame::open(bytes.as_slice(), MAX).unwrap();
    let figures = decode_all::<ClusterInfo>(frame.head())
        .unwrap()
        .shards
        .remove(0)
        .figures;
    for (name, value) in [
        ("problem/token_keys/a/b", 2),
        (r#"held/{"target":{"broker":1}}"#, 1),
        ("unclean_election/ID-3-4", 5),
        ("unclean_elections/known_since", 6),
        ("slow_disk/2", 1 << 32 | 2),
        ("follower_lagging_partitions/2", 1),
        ("tier_remote_bytes/ID", 8),
        ("tier_grace_ms/ID", 9),
        ("tier_restorable/orders.eu/ID/2", 9),
    ] {
        let name = name.replace("ID", &topic.to_string());
        assert!(figures.contains(&MetricValue { name, value }), "{figures:?}");
    }
    let Ok(Response::ClusterInfo(mut read)) = Response::decode(Api::ClusterInfo, &frame) else {
        panic!()
    };
    read.reports[0].followers = read.followers().into_values().collect();
    assert_eq!(read, info);

    let bytes = Response::<Bytes>::ClusterInfo(info.clone())
        .encode(Api::ClusterInfo, 1)
        .into_vec();
    let frame = Frame::open(bytes.as_slice(), MAX).unwrap();
    assert_eq!(
        Response::decode(Api::ClusterInfo, &frame),
        Ok(Response::ClusterInfo(info))
    );
}
