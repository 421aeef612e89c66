//! Pins each reserved value of protocol version 1. The literals are what released brokers send, and must not change.

use std::assert_matches;

use ringfence_protocol::native::{ControllerEpoch, DiskId};

use super::*;

const TOPIC: &[u8; 16] = b"an ordinary id..";
const PARTITION: PartitionId = PartitionId {
    topic: TopicId(*TOPIC),
    index: 4,
};
const VERDICT: &[u8; 16] = b"slownode\x80\0\0\0\0\0\0\x03";

fn verdict() -> Option<SlowBroker> {
    Some(SlowBroker {
        keeps_rack: false,
        node: NodeId(3),
        part: SlowPart::Link,
        drives: Drives::from_bits(32, 1 << 31),
    })
}

fn broker(node: u32, shards: u16) -> BrokerInfo {
    BrokerInfo {
        node: NodeId(node),
        generation: 1,
        host: "host".into(),
        port: 9192,
        shards,
        kafka_host: String::new(),
        kafka_port: 0,
        rack: String::new(),
    }
}

pub(in crate::wire) fn request() -> SessionRequest {
    let ends = [
        (b"fencedin\0\0\0\0\0\0\0\x09", 0, None, 0),
        (TOPIC, 4, None, 10),
        (TOPIC, 4, None, 8),
        (TOPIC, 4, Some(7), 20),
        (b"broker-defaults.", 0, None, 4096),
        (b"disktime\0\0\0\0\0\0\x01\0", 0, None, 0),
        (b"slowdisk\0\0\0\0\0\0\0\x02", 4, None, 0),
        (b"slowpeer\0\0\0\0\0\0\0\x07", 0, None, 0),
        (VERDICT, 0x2001, None, 0),
        (b"faultend\0\0\0\0\0\0\0\0", 0, None, 0),
        (b"drive-id\0\0\0\0\0\0\0\x0b", 0, None, 0),
        (b"drive-id\0\0\0\0\0\0\0\x0a", 1, None, 0),
        (b"hb-count\0\0\0\0\0\0\0\x06", 50, None, 0),
        (b"rf-stamp\0\0\0\0\0\0\0\x05", 0, Some(2), 77),
    ];
    let report = br#"{"digest":123,"received":null,"merged":null,"applied":null,"offer":null}"#;
    let extension = br#"{"reach":{"is_reached":false,"connected":[]},"lossy_peers":[],"is_catching_up":false,"congested_peers":[],"ready_handovers":[]} "#;
    let words = |text: &[u8]| {
        text.as_chunks()
            .0
            .iter()
            .map(|word| u32::from_le_bytes(*word))
            .collect::<Vec<_>>()
    };
    let dropped = [
        (TOPIC, vec![1]),
        (b"rf-registry.v1..", words(report)),
        (b"rf-extension....", words(extension)),
    ];
    SessionRequest {
        broker: broker(1, 4),
        disk: DiskId([1; 16]),
        followed: ControllerEpoch(3),
        seen: 78,
        controller_epoch: ControllerEpoch(2),
        known: 9,
        max_wait_ms: 300,
        leaving: false,
        fenced: vec![ShardId(1), ShardId(0x8002)],
        suspect: Vec::new(),
        rebooted: true,
        lives: vec![5, 6],
        wanted: Vec::new(),
        dropped: Vec::from(dropped.map(|(id, partitions)| PartitionsDropped {
            topic: TopicId(*id),
            partitions,
        })),
        ends: Vec::from(ends.map(|(id, index, epoch, end)| ReplicaEnd {
            partition: PartitionId {
                topic: TopicId(*id),
                index,
            },
            epoch: epoch.map(LeaderEpoch),
            end: Offset(end),
        })),
    }
}

#[test]
fn a_heartbeat_keeps_its_reserved_values() {
    let heartbeat = Heartbeat::from(request());
    let of_voter = LogReport {
        partition: PARTITION,
        positions: vec![(None, Offset(10)), (Some(LeaderEpoch(7)), Offset(20))],
        accepted: LeaderEpoch(8),
        fenced_in: Some(LeaderEpoch(9)),
        remote_start: None,
    };
    assert_eq!(heartbeat.logs, [of_voter]);
    let latencies = Latencies {
        disk: Some(256),
        slowest: Drives::from_bits(4, 2),
        slow_peers: [NodeId(7)].into(),
        lossy_peers: [].into(),
        congested_peers: [].into(),
        silent_peer: None,
        is_rejoining: false,
        is_catching_up: false,
        lacks_cpu: false,
        is_draining: false,
        verdict: verdict(),
        is_cleared: true,
        is_spared: false,
    };
    assert_eq!(heartbeat.latencies, latencies);
    assert_eq!(
        heartbeat.profile,
        Profile::from_iter([("journal.max.batch.bytes", 4096)])
    );
    assert!(heartbeat.drives.iter().eq([DriveId(11), DriveId(10)]));
    assert!(heartbeat.counts.iter().eq([(6, 50)]));
    assert_eq!(
        heartbeat.stamp,
        Stamp {
            epoch: 2,
            term: 5,
            revision: 77
        }
    );
    assert_eq!(
        heartbeat.shards,
        ShardHealth {
            failed: vec![ShardId(1)],
            exhausted: vec![ShardId(2)]
        }
    );
    assert_eq!(heartbeat.dropped, request().dropped[..1]);
    assert_eq!(heartbeat.registry.digest, 123);
    assert_eq!(SessionRequest::from(heartbeat), request());
}

#[test]
fn a_copy_of_the_metadata_is_no_deleted_replica() {
    let mut heartbeat = Heartbeat::from(request());
    heartbeat.copy.get_or_insert_default().head.leader_epoch = 42;
    let sent = SessionRequest::from(heartbeat);
    assert!(sent.dropped[1].topic.0.starts_with(b"rf-copy."));
    let heartbeat = Heartbeat::from(sent);
    assert_eq!(
        (heartbeat.copy.unwrap().head.leader_epoch, heartbeat.dropped.len()),
        (42, 1)
    );
}

#[test]
fn an_isr_request_keeps_its_reserved_values() {
    let members = |list: &[(u32, u64)]| {
        list.iter()
            .map(|&(node, generation)| InSync {
                node: NodeId(node),
                generation,
            })
            .collect::<Vec<_>>()
    };
    let (isr, node) = (|| members(&[(1, 0), (2, 5)]), NodeId(2));
    let last = |excess: u64| (0x7fff_ffff, 0x4000_0000_0000_0000 + excess);
    for (request, sent) in [
        (IsrRequest::Set(isr()), &[(1, 0), (2, 5)][..]),
        (IsrRequest::Withdraw, &[]),
        (
            IsrRequest::Claim {
                node,
                disputes: false,
            },
            &[(2, 0)],
        ),
        (IsrRequest::Yield(isr()), &[(1, 0), (2, 5), last(0)]),
        (IsrRequest::BeginQuorum(isr()), &[(1, 0), (2, 5), last(1)]),
        (IsrRequest::EndQuorum(isr()), &[(1, 0), (2, 5), last(2)]),
        (IsrRequest::KeepQuorum, &[last(3)]),
        (IsrRequest::Claim { node, disputes: true }, &[(2, 0), last(4)]),
    ] {
        assert_eq!(decode_isr(members(sent)), request);
        assert_eq!(encode_isr(request), members(sent));
    }
}

pub(in crate::wire) fn response() -> SessionResponse {
    let topic = |id: &[u8; 16], settings: &[(&str, &str)]| TopicEntry {
        id: TopicId(*id),
        name: String::new(),
        settings: settings
            .iter()
            .map(|&(key, value)| Setting {
                key: key.into(),
                value: value.into(),
            })
            .collect(),
        count: 0,
        partitions: Vec::new(),
    };
    let mut ordinary = topic(
        TOPIC,
        &[
            ("retention.ms", "5"),
            ("inherited.segment.ms", r#"{"source":"cluster","value":"6"}"#),
            ("fallback.retention.ms", r#"{"source":"cluster","value":"7"}"#),
            (
                "replica.goal",
                r#"{"replicas":3,"configured":0,"derives_min_isr":false}"#,
            ),
            ("origin.4", "[2,1]"),
        ],
    );
    ordinary.partitions.push(encode_partition(
        4,
        &PartitionRecord::single(NodeId(1), LeaderEpoch(1)),
    ));
    let page = r#"{"start":"Empty","end":{"term":5,"sequence":1},"is_last":true,"batch":{"entries":{},"head":{"serial":2,"baseline":1}}}"#;
    let gone = [
        (b"rf-term.\0\0\0\0\0\0\0\x05", 2),
        (VERDICT, 0x2001),
        (b"baddrive\0\0\0\x02\0\0\0\x01", 4),
        (TOPIC, 8),
        (b"hb-count\0\0\0\0\0\0\0\x06", 50),
    ];
    SessionResponse {
        controller_epoch: ControllerEpoch(2),
        store: 78,
        revision: 9,
        anew: false,
        complete: true,
        brokers: vec![broker(1, 4), broker(2, 0)],
        throttle: 1,
        topics: vec![
            topic(
                b"others-defaults.",
                &[("retention.ms", r#"[7,{"node":2,"over":1}]"#)],
            ),
            ordinary,
            topic(b"rf-registry.v1..", &[("", page)]),
        ],
        gone: Vec::from(gone.map(|(id, partitions)| TopicGone {
            id: TopicId(*id),
            partitions,
        })),
        asked: vec![
            PARTITION,
            PartitionId {
                topic: TopicId(*b"logstart\0\0\0\0\0\0\0\x0c"),
                index: 0,
            },
        ],
    }
}

#[test]
fn an_update_keeps_its_reserved_values() {
    let update = Update::try_from(response()).unwrap();
    let page = &update.metadata;
    assert_eq!(
        (page.notice, page.slow),
        (
            Some(Notice {
                term: 5,
                unreconciled: 2
            }),
            verdict()
        )
    );
    assert_eq!(
        page.failed_drives.0,
        [(NodeId(1), Drives::from_bits(4, 2))].into()
    );
    assert_eq!(page.deleted, response().gone[3..4]);
    assert_eq!(page.brokers.fenced, [broker(2, 0)]);
    assert_eq!(page.prevailing.ranks["retention.ms"].0, 7);
    let [topic] = &page.topics[..] else {
        panic!("{page:?}")
    };
    assert_eq!((topic.settings.len(), topic.state.goal.unwrap().replicas), (1, 3));
    assert_eq!(
        [&topic.inherited[0].0, &topic.fallbacks[0].0],
        ["segment.ms", "retention.ms"]
    );
    assert_eq!(topic.partitions[0].1.before, [NodeId(2), NodeId(1)]);
    assert_matches!(&update.registry, Some(page) if page.is_last);
    assert_eq!(
        update.log_requests,
        [LogRequest {
            start: Some(Offset(12)),
            ..LogRequest::new(PARTITION)
        }]
    );
    assert!(update.counts.iter().eq([(6, 50)]));
    assert_eq!(SessionResponse::from(update), response());
}

#[test]
fn the_quorum_crosses_the_wire_beside_any_node() {
    const MAX: u32 = 0x7fff_ffff;
    for (quorum, prefix) in [
        (Quorum::Off, &[][..]),
        (Quorum::On, &[MAX, MAX]),
        (Quorum::Ending, &[MAX, MAX, 0, 0]),
    ] {
        for eligible in [&[][..], &[0], &[MAX], &[MAX, 0], &[0, MAX]] {
            let mut record = PartitionRecord {
                eligible: eligible.iter().copied().map(NodeId).collect(),
                ..PartitionRecord::single(NodeId(1), LeaderEpoch(1))
            };
            record.quorum = quorum;
            let sent = encode_partition(0, &record);
            assert!(
                sent.eligible
                    .iter()
                    .map(|node| node.0)
                    .eq([prefix, eligible].concat())
            );
            assert_eq!(PartitionRecord::from(sent), record);
        }
    }
}
