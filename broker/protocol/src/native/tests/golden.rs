//! Golden fixtures: one request and one response of every api, compared byte by byte with `broker/protocol/fixtures/native`.
//!
//! `UPDATE_FIXTURES=1 cargo test -p ringfence-protocol golden` rewrites them after a deliberate change. A change to an
//! existing layout needs a new version of its api instead.

use std::fmt::Write as _;
use std::path::PathBuf;

use serde_json::json;

use super::*;
use crate::broker_report::BrokerReport;
use crate::native::v1::*;

const TOPIC: TopicId = TopicId(*b"topic-identity-1");
const CLUSTER: ClusterId = ClusterId(*b"cluster-identity");
pub(super) const AT: PartitionId = PartitionId {
    topic: TOPIC,
    index: 3,
};
const BATCH: &[u8] = b"<record batch>";

fn setting(key: &str, value: &str) -> Setting {
    Setting {
        key: key.to_owned(),
        value: value.to_owned(),
    }
}

fn broker() -> BrokerInfo {
    BrokerInfo {
        node: NodeId(1),
        generation: 7,
        host: "127.0.0.1".to_owned(),
        port: 9192,
        shards: 2,
        kafka_host: "127.0.0.1".to_owned(),
        kafka_port: 9092,
        rack: "r1".to_owned(),
    }
}

fn leader() -> CurrentLeader {
    CurrentLeader {
        partition: AT,
        epoch: LeaderEpoch(8),
        partition_epoch: 3,
        shard: ShardId(1),
        broker: broker(),
    }
}

fn partition() -> PartitionInfo {
    PartitionInfo {
        error: None,
        index: 3,
        leader: Some(NodeId(1)),
        leader_epoch: LeaderEpoch(7),
        partition_epoch: 2,
        shard: ShardId(1),
        replicas: vec![NodeId(1)],
        isr: vec![NodeId(1)],
    }
}

fn fault_rule() -> FaultRule {
    FaultRule {
        effect: "stall".to_owned(),
        class: "journal".to_owned(),
        operation: "write".to_owned(),
        path: "journal/".to_owned(),
        shard: Some(ShardId(1)),
        after: 100,
        per_million: 10_000,
        times: 1,
        stall_ms: 250,
    }
}

fn request(api: Api) -> Request<&'static [u8]> {
    let name = "changelogs".to_owned();
    match api {
        Api::Hello => Request::Hello(HelloRequest {
            role: Role::Client,
            cluster: ClusterId::default(),
            node: None,
            generation: 0,
            shard: Some(ShardId(1)),
            software: "ringfence/0.1.0".to_owned(),
        }),
        Api::Metadata => Request::Metadata(MetadataRequest {
            scope: Scope::Listed,
            names: vec![name],
            ids: vec![TOPIC],
        }),
        Api::Import => Request::Import(ProduceRequest {
            acks: Acks::All,
            timeout_ms: 10_000,
            batches: vec![
                ProduceBatch {
                    partition: AT,
                    epoch: None,
                    records: BATCH,
                };
                2
            ],
        }),
        Api::Produce => Request::Produce(ProduceRequest {
            acks: Acks::All,
            timeout_ms: 30_000,
            batches: vec![ProduceBatch {
                partition: AT,
                epoch: Some(LeaderEpoch(7)),
                records: BATCH,
            }],
        }),
        Api::Fetch => Request::Fetch(FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 1 << 20,
            isolation: Isolation::Uncommitted,
            replica: None,
            generation: 0,
            partitions: vec![FetchPartition {
                partition: AT,
                epoch: None,
                offset: Offset(42),
                max_bytes: 1 << 20,
                last_fetched_epoch: None,
                durable_end: None,
            }],
        }),
        Api::FetchAck => Request::FetchAck(FetchAck {
            replica: NodeId(2),
            generation: 9,
            partitions: vec![AckEntry {
                partition: AT,
                epoch: LeaderEpoch(7),
                durable_end: Offset(42),
            }],
        }),
        Api::EpochEnd => Request::EpochEnd(vec![EpochLookup {
            partition: AT,
            current: None,
            epoch: LeaderEpoch(6),
        }]),
        Api::ListOffsets => Request::ListOffsets(vec![OffsetLookup {
            partition: AT,
            current: None,
            timestamp: TIMESTAMP_LATEST,
        }]),
        Api::InitProducer => Request::InitProducer,
        Api::DeleteRecords => Request::DeleteRecords(vec![RecordDeletion {
            partition: AT,
            before: Some(Offset(100)),
        }]),
        Api::DescribeProducers => Request::DescribeProducers(vec![AT]),
        Api::CreateTopic => Request::CreateTopic(CreateTopic {
            name,
            partitions: 8,
            replication_factor: 1,
            assignment: vec![vec![NodeId(1), NodeId(2)], vec![NodeId(2), NodeId(1)]],
            settings: vec![setting("retention.ms", "604800000")],
            validate_only: false,
        }),
        Api::DeleteTopic => Request::DeleteTopic(DeleteTopic { name, id: TOPIC }),
        Api::AlterTopic => Request::AlterTopic(AlterTopic {
            name,
            set: vec![setting("segment.bytes", "1048576")],
            unset: vec!["retention.ms".to_owned()],
        }),
        Api::ListTopics => Request::ListTopics,
        Api::DescribeTopic => Request::DescribeTopic(DescribeTopic { name }),
        Api::AddPartitions => Request::AddPartitions(AddPartitions {
            name,
            total: 16,
            assignment: vec![vec![NodeId(1)]],
            validate_only: false,
        }),
        Api::Elect => Request::Elect(ElectRequest {
            kind: ElectionKind::Unclean,
            topic: name,
            partitions: vec![3],
        }),
        Api::Reassign => Request::Reassign(ReassignRequest {
            topic: name,
            moves: vec![Move {
                partition: 3,
                replicas: vec![NodeId(2), NodeId(1)],
            }],
        }),
        Api::ListDeletions => Request::ListDeletions,
        Api::ForgetBroker => Request::ForgetBroker(ForgetBroker { node: NodeId(3) }),
        Api::Throttle => Request::Throttle(ThrottleRequest {
            bytes_per_second: 50_000_000,
        }),
        Api::ClusterInfo => Request::ClusterInfo,
        Api::FaultAdd => Request::FaultAdd(FaultAdd {
            reseed: true,
            seed: 42,
            rules: vec![fault_rule()],
        }),
        Api::FaultList => Request::FaultList,
        Api::FaultClear => Request::FaultClear(FaultClear { ids: vec![1, 3] }),
        Api::Inspect => Request::Inspect(InspectRequest {
            inspection: Inspection::Scrub,
            since_ms: -1,
            partitions: vec![AT],
        }),
        Api::Repair => Request::Repair(vec![RepairCommand {
            partition: AT,
            kind: RepairKind::Range,
            first: Offset(12),
            next: Offset(15),
            confirmed: true,
        }]),
        Api::Session => Request::Session(Box::new(SessionRequest {
            broker: broker(),
            disk: DiskId([9; 16]),
            followed: ControllerEpoch(4),
            seen: 99,
            controller_epoch: ControllerEpoch(4),
            known: 77,
            max_wait_ms: 50,
            leaving: false,
            fenced: vec![ShardId(1)],
            suspect: vec![FailedReplica {
                partition: AT,
                epoch: LeaderEpoch(3),
            }],
            rebooted: true,
            lives: vec![5, 6],
            dropped: vec![PartitionsDropped {
                topic: TOPIC,
                partitions: vec![7],
            }],
            ends: vec![ReplicaEnd {
                partition: AT,
                epoch: Some(LeaderEpoch(3)),
                end: Offset(12),
            }],
            wanted: vec![IsrProposal {
                partition: AT,
                leader_epoch: LeaderEpoch(3),
                partition_epoch: 5,
                isr: vec![InSync {
                    node: NodeId(2),
                    generation: 7,
                }],
            }],
        })),
        Api::TopicCommand => {
            Request::TopicCommand(Fields::of(&json!({"alter": [name, "enable_share_groups"]})))
        }
        Api::Heartbeat => Request::Heartbeat(Fields::of(&json!({"known": 9, "max_wait_ms": 500}))),
        Api::Replicate => Request::Replicate(ReplicateRequest {
            max_wait_ms: 500,
            max_bytes: 8 << 20,
            partitions: vec![FollowerFetch {
                partition: AT,
                epoch: LeaderEpoch(7),
                log_end: Some(Offset(42)),
                last_epoch: Some(LeaderEpoch(6)),
                durable_end: Offset(40),
                max_bytes: 1 << 20,
            }],
        }),
        Api::Acknowledge => Request::Acknowledge(acks()),
        Api::ReadReplica => Request::ReadReplica(reads()),
        Api::Ping => Request::Ping,
        other => unreachable!("{other:?} has no layout"),
    }
}

pub(super) fn acks() -> Vec<Ack> {
    let of_partition = [
        PartitionAck::Synced {
            epoch: LeaderEpoch(7),
            end: Offset(42),
        },
        PartitionAck::Appended(Offset(43)),
        PartitionAck::LogStart(Offset(2)),
        PartitionAck::RemoteStart(Offset(1)),
        PartitionAck::Dropped(Registration(5)),
    ];
    let of_link = [Ack::Window(4096), Ack::Credit(100)];
    of_link
        .into_iter()
        .chain(of_partition.map(|it| Ack::Partition(AT, it)))
        .collect()
}

pub(super) fn reads() -> ReadReplicaRequest {
    let kinds = [
        ReadKind::Repair {
            clean_to: Some(Offset(7)),
        },
        ReadKind::Verify {
            scrub_for: Some(LeaderEpoch(3)),
        },
        ReadKind::ForkCheck {
            epoch: LeaderEpoch(3),
        },
        ReadKind::CopyCheck,
    ];
    let read = |kind| ReplicaRead {
        partition: AT,
        offset: Offset(1),
        max_bytes: 100,
        kind,
    };
    ReadReplicaRequest {
        max_bytes: 400,
        reads: kinds.map(read).into(),
    }
}

pub(super) fn part(error: Option<WireError>, outcome: FetchOutcome) -> FetchedPartition<&'static [u8]> {
    FetchedPartition {
        error,
        outcome,
        ..fetched().partitions.remove(0)
    }
}

pub(super) fn shipment() -> Shipment<&'static [u8]> {
    let mut span = RemoteSpan::default();
    (span.generation, span.is_start_inherited, span.start, span.end) = (2, true, Offset(3), Offset(30));
    (span.bytes, span.newest_ms) = (4000, 5000);
    let (out_of_range, records) = (Some(WireError::OffsetOutOfRange), Vec::new);
    let diverged = FetchOutcome::Diverged(Divergence {
        epoch: LeaderEpoch(6),
        end: Offset(40),
    });
    Shipment {
        spans: vec![SpanUpdate { partition: AT, span }],
        parts: vec![
            part(None, FetchOutcome::Plain),
            FetchedPartition {
                records: records(),
                ..part(None, diverged)
            },
            FetchedPartition {
                records: records(),
                ..part(out_of_range, FetchOutcome::NoCandidate)
            },
            FetchedPartition {
                log_end: None,
                ..part(
                    None,
                    FetchOutcome::Compacted(Horizon::new(Offset(9), Offset(5), Offset(0))),
                )
            },
            part(out_of_range, FetchOutcome::Producers),
        ],
    }
}

pub(super) fn read_parts() -> Shipment<&'static [u8]> {
    let compacted = part(
        None,
        FetchOutcome::Compacted(Horizon::new(Offset(9), Offset(5), Offset(7))),
    );
    let damaged = FetchedPartition::failed(AT, WireError::DamagedRange);
    Shipment {
        spans: Vec::new(),
        parts: vec![
            FetchedPartition {
                log_end: None,
                high_watermark: None,
                ..compacted
            },
            FetchedPartition {
                outcome: FetchOutcome::Damaged { end: Offset(60) },
                ..damaged
            },
        ],
    }
}

fn loss() -> Loss {
    Loss {
        first: Offset(12),
        next: Offset(15),
        bytes: 300,
        since_ms: 1_700_000_000_000,
        given_up: false,
        cause: "no segment file holds it".to_owned(),
    }
}

fn fetched() -> FetchResponse<&'static [u8]> {
    FetchResponse {
        partitions: vec![FetchedPartition {
            partition: AT,
            error: None,
            epoch: Some(LeaderEpoch(7)),
            high_watermark: Some(Offset(50)),
            log_start: Some(Offset(0)),
            log_end: Some(Offset(50)),
            outcome: FetchOutcome::Plain,
            records: vec![BATCH],
        }],
        leaders: vec![leader()],
    }
}

pub(super) fn cluster_info() -> ClusterInfo {
    ClusterInfo {
        cluster: CLUSTER,
        controller: Some(NodeId(1)),
        brokers: vec![broker()],
        topics: vec![TopicName {
            id: TOPIC,
            name: "changelogs".to_owned(),
        }],
        partitions: vec![PartitionStatus {
            partition: AT,
            leader: Some(NodeId(1)),
            leader_epoch: LeaderEpoch(7),
            partition_epoch: 2,
            shard: ShardId(1),
            replicas: vec![NodeId(1)],
            isr: vec![NodeId(1)],
            eligible: vec![NodeId(4)],
            unclean: true,
            adding: vec![NodeId(2)],
            removing: vec![NodeId(3)],
            log_start: Some(Offset(0)),
            high_watermark: Some(Offset(50)),
            durable_end: Some(Offset(50)),
            log_end: Some(Offset(50)),
            bytes: 0,
            fenced: String::new(),
        }],
        shards: vec![ShardStatus {
            node: NodeId(1),
            shard: ShardId(1),
            fenced: String::new(),
            figures: vec![MetricValue {
                name: "journal_used_bytes".to_owned(),
                value: 4096,
            }],
        }],
        throttle: 50_000_000,
        reports: vec![BrokerReport {
            node: NodeId(1),
            ..BrokerReport::default()
        }],
    }
}

fn response(api: Api) -> Response<&'static [u8]> {
    let name = "changelogs".to_owned();
    match api {
        Api::Hello => Response::Hello(HelloResponse {
            cluster: CLUSTER,
            node: NodeId(1),
            generation: 7,
            shard: ShardId(1),
            shards: 2,
            max_frame: 100 << 20,
            max_in_flight: 64,
            apis: vec![ApiVersions {
                api: 1,
                first: 1,
                last: 1,
            }],
            software: "ringfence/0.1.0".to_owned(),
        }),
        Api::Metadata => Response::Metadata(MetadataResponse {
            cluster: CLUSTER,
            controller: Some(NodeId(1)),
            brokers: vec![broker()],
            topics: vec![TopicInfo {
                error: None,
                name,
                id: TOPIC,
                settings: vec![setting("retention.ms", "604800000")],
                partitions: vec![partition()],
                state: None,
            }],
        }),
        Api::Produce | Api::Import => Response::Produce(ProduceResponse {
            partitions: vec![ProducedPartition {
                partition: AT,
                error: None,
                base_offset: Some(Offset(42)),
                log_append_time: -1,
                log_start: Some(Offset(0)),
                message: String::new(),
            }],
            leaders: vec![leader()],
        }),
        Api::Fetch => Response::Fetch(fetched()),
        Api::FetchAck => Response::FetchAck,
        Api::EpochEnd => Response::EpochEnd(vec![EpochEnd {
            partition: AT,
            error: None,
            epoch: Some(LeaderEpoch(6)),
            end: Some(Offset(40)),
        }]),
        Api::ListOffsets => Response::ListOffsets(vec![OffsetFound {
            partition: AT,
            error: None,
            timestamp: -1,
            offset: Some(Offset(50)),
            epoch: Some(LeaderEpoch(7)),
        }]),
        Api::InitProducer => Response::InitProducer(ProducerAssigned {
            producer_id: 1000,
            producer_epoch: 0,
        }),
        Api::DeleteRecords => Response::DeleteRecords(vec![RecordsDeleted {
            partition: AT,
            error: None,
            log_start: Some(Offset(100)),
        }]),
        Api::DescribeProducers => Response::DescribeProducers(vec![PartitionProducers {
            partition: AT,
            error: None,
            producers: vec![ProducerStatus {
                producer_id: 1000,
                producer_epoch: 0,
                last_sequence: 41,
                last_ms: 1_700_000_000_000,
            }],
        }]),
        Api::CreateTopic => Response::CreateTopic(TopicCreated {
            id: TOPIC,
            partitions: 6,
            replication_factor: 3,
        }),
        Api::DeleteTopic => Response::DeleteTopic,
        Api::AlterTopic => Response::AlterTopic,
        Api::ListTopics => Response::ListTopics(vec![TopicListed {
            name,
            id: TOPIC,
            partitions: 8,
            replication_factor: 1,
        }]),
        Api::DescribeTopic => Response::DescribeTopic(TopicDescription {
            name,
            id: TOPIC,
            replication_factor: 1,
            settings: vec![TopicSetting {
                key: "retention.ms".to_owned(),
                value: "604800000".to_owned(),
                own: true,
            }],
            partitions: vec![partition()],
        }),
        Api::AddPartitions => Response::AddPartitions,
        Api::Elect => Response::Elect(vec![ElectionResult {
            partition: 3,
            error: Some(WireError::ElectionNotNeeded),
            leader: Some(NodeId(2)),
        }]),
        Api::Reassign => Response::Reassign,
        Api::ListDeletions => Response::ListDeletions(vec![TopicDeletion {
            name,
            id: TOPIC,
            partitions: 8,
            deleted_ms: 1_700_000_000_000,
            deleting: vec![NodeId(1)],
            away: vec![NodeId(3)],
        }]),
        Api::ForgetBroker => Response::ForgetBroker,
        Api::Throttle => Response::Throttle,
        Api::ClusterInfo => Response::ClusterInfo(cluster_info()),
        Api::FaultAdd => Response::FaultAdd(FaultAdded { ids: vec![1] }),
        Api::FaultList => Response::FaultList(FaultPlanInfo {
            seed: 42,
            rules: vec![FaultStatus {
                id: 1,
                rule: fault_rule(),
                counts: vec![FaultCount {
                    shard: ShardId(1),
                    seen: 120,
                    fired: 1,
                }],
            }],
        }),
        Api::FaultClear => Response::FaultClear(FaultCleared { rules: 2 }),
        Api::Inspect => Response::Inspect(vec![Inspected {
            partition: AT,
            error: None,
            since_ms: 1_700_000_000_000,
            scrubbed: false,
            bytes: 1 << 20,
            total: 5 << 20,
            unnamed_bytes: 0,
            ranges: 1,
            losses: vec![loss()],
        }]),
        Api::Repair => Response::Repair(vec![Repaired {
            partition: AT,
            error: None,
            message: String::new(),
            done: true,
            log_end: Offset(50),
            unnamed_bytes: 0,
            losses: vec![LossReport {
                loss: loss(),
                before: vec![Neighbour {
                    first: Offset(10),
                    next: Offset(12),
                    timestamp: 1_700_000_000_000,
                    producer_id: 1000,
                    first_sequence: 4,
                    last_sequence: 5,
                }],
                behind: Vec::new(),
            }],
        }]),
        Api::Session => Response::Session(SessionResponse {
            store: 88,
            controller_epoch: ControllerEpoch(4),
            revision: 78,
            anew: false,
            complete: true,
            brokers: vec![broker()],
            throttle: 50_000_000,
            topics: vec![TopicEntry {
                id: TOPIC,
                name: "orders".to_owned(),
                settings: vec![setting("segment.bytes", "1048576")],
                count: 8,
                partitions: vec![PartitionState {
                    index: 5,
                    leader: Some(NodeId(1)),
                    leader_epoch: LeaderEpoch(3),
                    partition_epoch: 6,
                    replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
                    isr: vec![NodeId(1)],
                    eligible: vec![NodeId(2)],
                    unclean: false,
                    adding: vec![NodeId(3)],
                    removing: vec![NodeId(2)],
                    dropping: vec![NodeId(4)],
                }],
            }],
            gone: vec![TopicGone {
                id: TOPIC,
                partitions: 8,
            }],
            asked: vec![AT],
        }),
        Api::TopicCommand => response(Api::CreateTopic),
        Api::Heartbeat => Response::Heartbeat(Fields::of(
            &json!({"metadata": {"revision": 10, "is_last": true}}),
        )),
        Api::Replicate => Response::Replicate(shipment()),
        Api::ReadReplica => Response::ReadReplica(read_parts()),
        Api::Ping => Response::Ping,
        other => unreachable!("{other:?} has no layout"),
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for line in bytes.chunks(16) {
        let digits: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(text, "{}", digits.join(" ")).unwrap();
    }
    text
}

fn unhex(text: &str) -> Vec<u8> {
    let digits = text.split_whitespace();
    digits.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
}

/// Compares `bytes` with the fixture; returns the fixture's bytes.
fn check(name: &str, bytes: &[u8]) -> Vec<u8> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/native");
    let path = folder.join(format!("{name}.hex"));
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(&path, hex(bytes)).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert_eq!(golden, hex(bytes), "{name}");
    unhex(&golden)
}

#[test]
fn golden_frames_are_written_and_read_byte_for_byte() {
    for (api, version) in Api::LAYOUTS
        .iter()
        .flat_map(|api| api.versions().map(|it| (*api, it)))
    {
        let protocol = ProtocolVersion::of(version);
        let name = format!("{}{}", api.name(), if version == 1 { "" } else { ".v2" });
        let bytes = request(api).encode_in(protocol, 0x0102_0304).into_vec();
        let bytes = check(&format!("{name}.request"), &bytes);
        let frame = Frame::open(bytes.as_slice(), MAX).unwrap();
        assert_eq!(Request::decode(api, &frame), Ok(request(api)));

        if api != Api::Acknowledge {
            let bytes = response(api).encode_in(protocol, api, 0x0102_0304).into_vec();
            let bytes = check(&format!("{name}.answer"), &bytes);
            let frame = Frame::open(bytes.as_slice(), MAX).unwrap();
            assert_eq!(Response::decode(api, &frame), Ok(response(api)));
        }
    }
    let refused = Response::<&[u8]>::Refused(Refusal::because(
        WireError::InvalidTopic,
        "no topic has this name",
    ));
    let bytes = check(
        "Refused.answer",
        &refused.clone().encode(Api::CreateTopic, 5).into_vec(),
    );
    let frame = Frame::open(bytes.as_slice(), MAX).unwrap();
    assert_eq!(Response::decode(Api::CreateTopic, &frame), Ok(refused));
}
