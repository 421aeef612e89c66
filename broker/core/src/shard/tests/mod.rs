//! The shard machine driven by scripted events, on simulated disks.

mod administration;
mod budgets;
pub(crate) mod costs;
mod diverged_tails;
mod failed_repair;
mod fetch_sessions;
mod follower_sessions;
mod forks;
mod frugality;
mod give_up;
mod handovers;
mod kafka;
mod leaders;
mod meter;
mod open_fetches;
mod purged_markers;
mod replica_repair;
mod replicas;
mod request_limits;
mod response_limits;
pub(crate) mod rig;
mod slices;
mod stages;
mod stalls;
mod trims;
mod validation;

use std::assert_matches;
use std::sync::Arc;

use ringfence_engine::io::sim::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_protocol::native::{
    Acks, ClusterId, EpochLookup, HelloRequest, MetadataRequest, OffsetLookup, Refusal, Request, Response,
    Role, Scope, TIMESTAMP_EARLIEST, TIMESTAMP_LATEST,
};

use crate::mailbox::Message;
use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::metadata::records::PartitionRecord;
use crate::settings::Limits;
use crate::{BufSlice, LeaderEpoch, MonoTime, NodeId, Offset, WireError};
use rig::{MS, Rig, at, batch, batch_of, fetch, fetched, hello, limits, produce, produced, topic};

fn metadata() -> Request<BufSlice> {
    Request::Metadata(MetadataRequest {
        scope: Scope::All,
        names: Vec::new(),
        ids: Vec::new(),
    })
}

/// Every journal write from now on takes `nanos` longer.
fn stall_journal(nanos: u64) -> Fault {
    Fault::new(FaultKind::Stall(nanos), When::From(0))
        .class(FileClass::Journal)
        .kind(OpKind::Write)
}

#[test]
fn a_hello_for_another_shard_moves_the_connection_and_its_unread_bytes() {
    let mut rig = Rig::new(2);
    let client = rig.dial(0);
    let mut bytes = rig.bytes(client, &hello(Some(1)));
    let request = rig.bytes(client, &metadata());
    bytes.extend_from_slice(&request[..10]);
    rig.send_bytes(client, &bytes);
    rig.send_bytes(client, &request[10..]);
    rig.run(MS);
    match &rig.responses(client)[..] {
        [Response::Hello(hello), Response::Metadata(metadata)] => {
            assert_eq!((hello.shard.0, hello.shards), (1, 2));
            assert_eq!(metadata.brokers.len(), 1);
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(
        (rig.stats(0).connections.get(), rig.stats(1).connections.get()),
        (0, 1)
    );
    assert_eq!(rig.stats(0).handovers.get(), 1);
    assert_eq!(rig.stats(0).held_bytes.get(), 0);
}

#[test]
fn a_hello_that_cannot_be_served_is_refused_and_closed() {
    let mut rig = Rig::new(2);
    let other_cluster = Request::Hello(HelloRequest {
        role: Role::Client,
        cluster: ClusterId([9; 16]),
        node: None,
        generation: 0,
        shard: None,
        software: String::new(),
    });
    for (request, error) in [
        (hello(Some(2)), WireError::InvalidRequest),
        (other_cluster, WireError::InconsistentClusterId),
        (metadata(), WireError::HelloRequired),
    ] {
        let client = rig.dial(0);
        rig.send(client, &request);
        match rig.response(client) {
            Response::Refused(refusal) => assert_eq!(refusal.error, Some(error)),
            other => panic!("{other:?}"),
        }
        assert!(rig.is_closed(client));
    }
}

#[test]
fn malformed_requests_get_a_typed_error_and_garbage_a_close() {
    let mut rig = Rig::new(1);
    let client = rig.connect(0);
    let mut unknown = rig.bytes(client, &metadata());
    unknown[5] = 99;
    let checksum = crc_of(&unknown);
    unknown[16..20].copy_from_slice(&checksum.to_le_bytes());
    rig.send_bytes(client, &unknown);
    let unsupported = rig.response(client);
    assert_matches!(
        &unsupported,
        Response::Refused(Refusal {
            error: Some(WireError::UnsupportedVersion),
            ..
        })
    );
    let mut flipped = rig.bytes(client, &metadata());
    *flipped.last_mut().unwrap() ^= 1;
    rig.send_bytes(client, &flipped);
    assert!(rig.is_closed(client));
    assert_eq!(rig.stats(0).malformed.get(), 1);
    assert_eq!(rig.stats(0).held_bytes.get(), 0);
}

/// The checksum of a frame without records, as the codec defines it.
fn crc_of(frame: &[u8]) -> u32 {
    let mut bytes = frame[..16].to_vec();
    bytes.extend_from_slice(&frame[20..]);
    let mut crc = !0u32;
    for byte in bytes {
        crc ^= u32::from(byte);
        for _ in 0..8 {
            crc = if crc & 1 == 1 { crc >> 1 ^ 0xedb8_8320 } else { crc >> 1 };
        }
    }
    !crc
}

#[test]
fn a_batch_is_acknowledged_when_the_journal_has_it_and_read_only_then() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let (writer, reader) = (rig.connect(0), rig.connect(0));
    rig.disk(0).add_fault(stall_journal(5 * MS));
    rig.send(writer, &produce(Acks::All, vec![(at(id, 0), batch(100))]));
    rig.run(2 * MS);
    assert!(rig.responses(writer).is_empty());
    assert_eq!(rig.stats(0).parked_produces.get(), 1);
    assert_eq!(
        fetched(rig_fetch(&mut rig, reader, at(id, 0))),
        [(None, 0, Some(0))]
    );
    rig.run(10 * MS);
    assert_eq!(produced(rig.response(writer)), [(None, Some(0))]);
    assert_eq!(rig.stats(0).parked_produces.get(), 0);
    let parts = fetched(rig_fetch(&mut rig, reader, at(id, 0)));
    assert_eq!(parts, [(None, batch(100).len(), Some(1))]);
}

/// Fetches all available records without waiting.
fn rig_fetch(
    rig: &mut Rig,
    client: rig::Client,
    partition: ringfence_engine::types::PartitionId,
) -> Response<BufSlice> {
    rig.send(client, &fetch(0, 0, &[(partition, 0)]));
    rig.run(MS);
    rig.response(client)
}

#[test]
fn durability_memory_is_acknowledged_and_read_before_the_journal() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[("durability", "memory")]);
    let client = rig.connect(0);
    rig.disk(0).add_fault(stall_journal(50 * MS));
    for (at_offset, acks) in [Acks::All, Acks::Leader].into_iter().enumerate() {
        rig.send(client, &produce(acks, vec![(at(id, 0), batch(10))]));
        rig.run(MS);
        assert_eq!(produced(rig.response(client)), [(None, Some(at_offset as u64))]);
    }
    assert_eq!(fetched(rig_fetch(&mut rig, client, at(id, 0)))[0].2, Some(2));
}

#[test]
fn a_retry_gets_the_original_offset_once_that_is_durable() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let client = rig.connect(0);
    rig.disk(0).add_fault(stall_journal(5 * MS));
    let request = produce(Acks::All, vec![(at(id, 0), batch_of(10, Some((77, 0))))]);
    rig.send(client, &request);
    rig.send(client, &request);
    rig.run(2 * MS);
    assert!(rig.responses(client).is_empty());
    rig.run(20 * MS);
    let responses: Vec<_> = rig.responses(client).into_iter().map(produced).collect();
    assert_eq!(responses, [[(None, Some(0))], [(None, Some(0))]]);
    assert_eq!(rig.stats(0).produced_duplicates.get(), 1);
    let gap = produce(Acks::All, vec![(at(id, 0), batch_of(10, Some((77, 9))))]);
    assert_eq!(
        produced(rig.call(client, &gap))[0].0,
        Some(WireError::OutOfOrderSequenceNumber)
    );
}

/// The batches in the gap may be at a successor, and a client takes a sequence error as final.
#[test]
fn a_gap_is_an_error_only_while_the_session_lasts() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let client = rig.connect(0);
    let send = |rig: &mut Rig, sequence| {
        let batch = batch_of(10, Some((77, sequence)));
        produced(rig.call(client, &produce(Acks::All, vec![(at(id, 0), batch)])))[0].0
    };
    assert_eq!(send(&mut rig, 0), None);
    let until = crate::MonoTime(rig.now().instant().0 + 500 * MS);
    rig.post(ControlCommand::InSession { until });
    rig.run(MS);
    assert_eq!(send(&mut rig, 9), Some(WireError::OutOfOrderSequenceNumber));
    rig.run(600 * MS);
    assert_eq!(send(&mut rig, 9), Some(WireError::NotLeaderOrFollower));
}

/// A recreated topic does not know its producers, which continue mid-sequence. Batches that were rejected earlier, or
/// by another broker, must still be appended first.
#[test]
fn an_unknown_producer_begins_with_the_lowest_sequence_that_it_sends() {
    const AGAIN: Option<WireError> = Some(WireError::NotLeaderOrFollower);
    let mut rig = Rig::new(1);
    let id = rig.topic_below_min_isr(1);
    let client = rig.connect(0);
    let send = |rig: &mut Rig, acks, producer, sequence| {
        let batch = batch_of(10, Some((producer, sequence)));
        produced(rig.call(client, &produce(acks, vec![(at(id, 0), batch)])))[0].0
    };
    // 283 comes after 282, which was refused for another reason.
    assert_eq!(
        send(&mut rig, Acks::All, 77, 282),
        Some(WireError::NotEnoughReplicas)
    );
    assert_eq!(send(&mut rig, Acks::Leader, 77, 283), AGAIN);
    rig.run(900 * MS);
    assert_eq!(
        send(&mut rig, Acks::Leader, 77, 282),
        AGAIN,
        "it may not be the first yet"
    );
    rig.run(200 * MS);
    assert_eq!(send(&mut rig, Acks::Leader, 77, 283), AGAIN);
    for sequence in [282, 283] {
        assert_eq!(send(&mut rig, Acks::Leader, 77, sequence), None, "{sequence}");
    }
    let gap = Some(WireError::OutOfOrderSequenceNumber);
    assert_eq!(
        send(&mut rig, Acks::Leader, 77, 281),
        gap,
        "never taken for a retry"
    );
    // A new producer starts at 0, even if a later batch arrived first.
    assert_eq!(send(&mut rig, Acks::Leader, 78, 1), AGAIN);
    assert_eq!(send(&mut rig, Acks::Leader, 78, 0), None);
    assert_eq!(send(&mut rig, Acks::Leader, 78, 1), None);
    // An abandoned batch does not block its producer forever.
    assert_eq!(send(&mut rig, Acks::Leader, 79, 5), AGAIN);
    rig.run(11_000 * MS);
    assert_eq!(send(&mut rig, Acks::Leader, 79, 6), AGAIN);
    rig.run(1_000 * MS);
    assert_eq!(send(&mut rig, Acks::Leader, 79, 6), None);
}

#[test]
fn one_connection_reaches_every_shard_and_responses_keep_their_order() {
    let mut rig = Rig::new(3);
    let id = rig.topic(1, 6, &[]);
    let client = rig.connect(0);
    let batches = (0..6).map(|index| (at(id, index), batch(50))).collect();
    rig.send(client, &produce(Acks::All, batches));
    rig.send(client, &metadata());
    rig.run(20 * MS);
    match &rig.responses(client)[..] {
        [Response::Produce(response), Response::Metadata(_)] => {
            let indexes: Vec<u32> = response
                .partitions
                .iter()
                .map(|part| part.partition.index)
                .collect();
            assert_eq!(indexes, [0, 1, 2, 3, 4, 5]);
            assert!(response.partitions.iter().all(|part| part.error.is_none()));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(rig.stats(0).forwarded.get(), 2);
    let ranges: Vec<_> = (0..6).map(|index| (at(id, index), 0)).collect();
    rig.send(client, &fetch(500, 6 * batch(50).len() as u32, &ranges));
    rig.run(5 * MS);
    let early = rig.responses(client);
    rig.run(600 * MS);
    let response = early.into_iter().chain(rig.responses(client)).next().unwrap();
    let parts = fetched(response);
    assert_eq!(parts.len(), 6);
    assert!(
        parts
            .iter()
            .all(|part| part.0.is_none() && part.1 == batch(50).len()),
        "{parts:?}"
    );
}

#[test]
fn a_fetch_over_several_shards_completes_as_soon_as_one_has_data() {
    let mut rig = Rig::new(2);
    let id = rig.topic(1, 2, &[]);
    let (reader, writer) = (rig.connect(0), rig.connect(0));
    rig.send(reader, &fetch(10_000, 1, &[(at(id, 0), 0), (at(id, 1), 0)]));
    rig.run(5 * MS);
    let parked = rig.stats(0).parked_fetches.get() + rig.stats(1).parked_fetches.get();
    assert_eq!(parked, 2);
    assert_eq!(
        produced(rig.call(writer, &produce(Acks::All, vec![(at(id, 1), batch(9))]))),
        [(None, Some(0))]
    );
    let parts = fetched(rig.response(reader));
    assert_eq!((parts[0].1, parts[1].1), (0, batch(9).len()));
    let parked = rig.stats(0).parked_fetches.get() + rig.stats(1).parked_fetches.get();
    assert_eq!(parked, 0);
}

#[test]
fn too_much_for_one_other_shard_is_overloaded_not_queued() {
    let mut rig = Rig::with(
        2,
        Limits {
            max_forward_bytes: 50_000,
            ..limits()
        },
    );
    let id = rig.topic(1, 2, &[]);
    let (remote, own) =
        (0..2)
            .map(|index| at(id, index))
            .fold((None, None), |(remote, own), part| match part.shard(2).0 {
                0 => (remote, Some(part)),
                _ => (Some(part), own),
            });
    let (remote, own) = (remote.unwrap(), own.unwrap());
    let client = rig.connect(0);
    rig.disk(1).add_fault(stall_journal(5 * MS));
    rig.send(client, &produce(Acks::All, vec![(remote, batch(40_000))]));
    rig.send(
        client,
        &produce(Acks::All, vec![(remote, batch(40_000)), (own, batch(40_000))]),
    );
    rig.run(30 * MS);
    let responses: Vec<_> = rig.responses(client).into_iter().map(produced).collect();
    assert_eq!(responses[0], [(None, Some(0))]);
    assert_eq!(
        responses[1],
        [(Some(WireError::Overloaded), None), (None, Some(0))]
    );
    assert_eq!(
        produced(rig.call(client, &produce(Acks::All, vec![(remote, batch(40_000))])))[0].0,
        None
    );
}

#[test]
fn a_long_poll_collects_until_there_is_enough_or_the_wait_is_over() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let (reader, writer) = (rig.connect(0), rig.connect(0));
    let size = batch(100).len() as u32;
    rig.send(reader, &fetch(1_000, 2 * size, &[(at(id, 0), 0)]));
    assert_eq!(
        produced(rig.call(writer, &produce(Acks::All, vec![(at(id, 0), batch(100))]))).len(),
        1
    );
    assert!(rig.responses(reader).is_empty());
    assert_eq!(rig.stats(0).parked_fetches.get(), 1);
    assert_eq!(
        produced(rig.call(writer, &produce(Acks::All, vec![(at(id, 0), batch(100))]))).len(),
        1
    );
    assert_eq!(
        fetched(rig.response(reader)),
        [(None, 2 * size as usize, Some(2))]
    );
    assert_eq!(rig.stats(0).memory_reads.get().max(2), 2);

    rig.send(reader, &fetch(50, 1, &[(at(id, 0), 2)]));
    rig.run(49 * MS);
    assert!(rig.responses(reader).is_empty());
    rig.run(2 * MS);
    assert_eq!(fetched(rig.response(reader)), [(None, 0, Some(2))]);
    assert_eq!(rig.stats(0).parked_fetches.get(), 0);
}

/// Each fetch could return far more than the memory limit. None waits for another, and each gets at least one batch.
#[test]
fn many_reads_at_once_share_the_memory() {
    const ROOM: usize = 4 << 20;
    let mut rig = Rig::with(
        1,
        Limits {
            max_shard_bytes: ROOM,
            ..limits()
        },
    );
    let id = rig.topic(1, 1, &[("segment.bytes", "1000000")]);
    let writer = rig.connect(0);
    for _ in 0..60 {
        let request = produce(Acks::All, vec![(at(id, 0), batch(100_000))]);
        assert_eq!(produced(rig.call(writer, &request))[0].0, None);
    }
    let shard = rig.shard_mut(0);
    shard.fetches.set_bytes(ROOM - 1_000_000);
    let reader = rig.connect(0);
    let came = fetched(rig.call(reader, &fetch(0, 1, &[(at(id, 0), 0)])))[0].1;
    assert!((100_000..1_000_000).contains(&came), "{came}");
    rig.shard_mut(0).fetches.set_bytes(10 * ROOM);
    let came = fetched(rig.call(reader, &fetch(0, 1, &[(at(id, 0), 0)])))[0].1;
    assert!((100_000..101_000).contains(&came), "one batch always: {came}");
}

#[test]
fn a_fetch_of_many_partitions_reads_little_more_than_it_returns() {
    const PARTITIONS: u32 = 100;
    // With several owners, an early partition's records can still displace those that another owner has read.
    for (shards, bytes, batches, percent) in [(1, 20_000, 1, 130), (1, 90_000, 1, 110), (3, 90_000, 2, 170)] {
        let mut rig = Rig::new(shards);
        let (id, client) = (rig.topic(1, PARTITIONS, &[]), rig.connect(0));
        for index in (0..batches).flat_map(|_| 0..PARTITIONS) {
            let request = produce(Acks::All, vec![(at(id, index), batch(bytes))]);
            assert_eq!(produced(rig.call(client, &request))[0].0, None);
        }
        let mut in_memory = Vec::from_iter((0..PARTITIONS).map(|it| at(id, it)));
        let mut rounds = 0..100;
        while !in_memory.is_empty() {
            assert!(rounds.next().is_some(), "{in_memory:?} stay in memory");
            for owner in 0..shards {
                rig.act_on(owner.into(), |shard, _, out| {
                    in_memory.retain(|it| {
                        it.shard(shards).0 != owner
                            || !shard.store.evict_segment(*it, crate::Offset(0), &mut out.disk)
                    });
                });
            }
            rig.run(50 * MS);
        }
        let from_disk = |rig: &Rig| {
            (0..shards)
                .map(|it| rig.stats(it.into()).segment_read_bytes.get())
                .sum::<u64>()
        };
        let (mut positions, mut returned) = (Vec::from_iter((0..PARTITIONS).map(|it| (at(id, it), 0))), 0);
        let before = from_disk(&rig);
        while !positions.is_empty() {
            let Request::Fetch(mut request) = fetch(0, 1, &positions) else {
                unreachable!()
            };
            request.max_bytes = 1_000_000;
            let parts = fetched(rig.call(client, &Request::Fetch(request)));
            assert!(parts.iter().any(|(_, got, _)| *got >= bytes), "{parts:?}");
            for ((_, offset), (_, got, _)) in positions.iter_mut().zip(parts) {
                *offset += (got / bytes) as u64;
                returned += got as u64;
            }
            positions.retain(|(_, offset)| *offset < batches);
        }
        rig.run(1_000 * MS);
        let read = from_disk(&rig) - before;
        assert!(
            (returned..returned * percent / 100).contains(&read),
            "{read} bytes for {returned}, in batches of {bytes} on {shards} shard(s)"
        );
    }
}

#[test]
fn a_parked_fetch_gets_every_partition_that_one_sync_commits() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 20, &[]);
    let (reader, writer) = (rig.connect(0), rig.connect(0));
    let batches = || (0..20).map(|index| (at(id, index), batch(10))).collect();
    // The first batches wait for their files, so several syncs commit them.
    rig.call(writer, &produce(Acks::All, batches()));
    for offset in 1..4 {
        let ranges: Vec<_> = (0..20).map(|index| (at(id, index), offset)).collect();
        rig.send(reader, &fetch(30_000, 1, &ranges));
        assert_eq!(rig.stats(0).parked_fetches.get(), 1);
        rig.call(writer, &produce(Acks::All, batches()));
        let sizes: Vec<_> = fetched(rig.response(reader)).iter().map(|part| part.1).collect();
        assert_eq!(sizes, [batch(10).len(); 20]);
        assert!(rig.shard(0).fetches.holds_nothing());
    }
}

#[test]
fn parked_fetches_cost_no_work_and_leave_nothing_behind() {
    const COUNT: usize = 2_000;
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 4, &[]);
    let ranges: Vec<_> = (0..4).map(|index| (at(id, index), 0)).collect();
    let clients: Vec<_> = (0..COUNT).map(|_| rig.connect(0)).collect();
    for client in &clients {
        rig.send(*client, &fetch(30_000, 1, &ranges));
    }
    assert_eq!(rig.stats(0).parked_fetches.get(), COUNT as u64);
    let (half, rest) = clients.split_at(COUNT / 2);
    half.iter().for_each(|client| rig.hang_up(*client));
    assert_eq!(rig.stats(0).parked_fetches.get(), (COUNT - half.len()) as u64);
    let writer = rig.connect(0);
    assert_eq!(
        produced(rig.call(writer, &produce(Acks::All, vec![(at(id, 3), batch(10))])))[0].0,
        None
    );
    for client in rest {
        assert_eq!(fetched(rig.response(*client))[3].1, batch(10).len());
    }
    let shard = rig.shard(0);
    assert!(shard.deadlines.is_empty() && shard.fetches.holds_nothing());
    assert_eq!((shard.tasks.len(), shard.store_calls.len()), (0, 0));
    assert!(shard.produces.is_idle());
    assert!(shard.frontend.is_idle());
}

/// Fetches are parked and limited on the shard that owns the partition, so they do not block its producers.
#[test]
fn fetches_that_wait_at_another_shard_keep_no_producer_out() {
    const COUNT: usize = 4_500;
    let mut rig = Rig::new(2);
    let id = rig.topic(1, 2, &[]);
    let mut parts = (0..2).map(|index| at(id, index));
    let remote = parts
        .find(|part| part.shard(2).0 == 1)
        .expect("each shard has one");
    let readers: Vec<_> = (0..COUNT).map(|_| rig.connect(0)).collect();
    for reader in &readers {
        rig.send(*reader, &fetch(30_000, 1, &[(remote, 0)]));
    }
    rig.run(MS);
    assert_eq!(rig.stats(1).parked_fetches.get(), COUNT as u64);
    let writer = rig.connect(0);
    let response = rig.call(writer, &produce(Acks::All, vec![(remote, batch(10))]));
    assert_eq!(produced(response), [(None, Some(0))]);
    for reader in readers {
        assert_eq!(fetched(rig.response(reader))[0].1, batch(10).len());
    }
}

/// Each parked fetch costs memory, and the newest one may still wait.
#[test]
fn too_many_waiting_fetches_end_the_oldest_waits() {
    let mut rig = Rig::with(
        1,
        Limits {
            max_fetches: 3,
            max_requests: 100,
            ..limits()
        },
    );
    let id = rig.topic(1, 1, &[]);
    let clients: Vec<_> = (0..5).map(|_| rig.connect(0)).collect();
    for client in &clients {
        rig.send(*client, &fetch(30_000, 1, &[(at(id, 0), 0)]));
        rig.run(MS);
    }
    let responded: Vec<usize> = clients
        .iter()
        .map(|client| rig.responses(*client).len())
        .collect();
    assert_eq!(responded, [1, 1, 0, 0, 0]);
}

#[test]
fn bounds_and_epochs_of_a_fetch_are_checked() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let client = rig.connect(0);
    assert_eq!(
        produced(rig.call(client, &produce(Acks::All, vec![(at(id, 0), batch(10))])))[0].0,
        None
    );
    let other = ringfence_engine::types::TopicId([8; 16]);
    let ranges = [(at(id, 0), 0), (at(id, 0), 2), (at(id, 1), 0), (at(other, 0), 0)];
    let parts = fetched(rig.call(client, &fetch(1_000, 1, &ranges)));
    let errors: Vec<_> = parts.iter().map(|part| part.0).collect();
    assert_eq!(
        errors,
        [
            None,
            Some(WireError::OffsetOutOfRange),
            Some(WireError::UnknownTopicOrPartition),
            Some(WireError::UnknownTopicId)
        ]
    );
    assert_eq!(parts[0].1, batch(10).len());
    for (epoch, error) in [
        (0, WireError::FencedLeaderEpoch),
        (2, WireError::UnknownLeaderEpoch),
    ] {
        let Request::Fetch(mut request) = fetch(1_000, 1, &[(at(id, 0), 0)]) else {
            unreachable!()
        };
        request.partitions[0].epoch = Some(LeaderEpoch(epoch));
        assert_eq!(
            fetched(rig.call(client, &Request::Fetch(request)))[0].0,
            Some(error)
        );
    }
    let Request::Fetch(mut request) = fetch(1_000, 1, &[(at(id, 0), 5)]) else {
        unreachable!()
    };
    request.partitions[0].last_fetched_epoch = Some(LeaderEpoch(1));
    match rig.call(client, &Request::Fetch(request)) {
        Response::Fetch(answer) => {
            let part = &answer.partitions[0];
            let diverging = part.outcome.divergence().map(|it| (it.epoch, it.end)).unzip();
            assert_eq!(diverging, (Some(LeaderEpoch(1)), Some(Offset(1))));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn offsets_and_epoch_ends_are_listed() {
    let mut rig = Rig::new(2);
    let id = rig.topic(1, 2, &[]);
    let client = rig.connect(0);
    let both = vec![(at(id, 0), batch(10)), (at(id, 1), batch(10))];
    assert_eq!(produced(rig.call(client, &produce(Acks::All, both)))[1].0, None);
    let request = |index, timestamp| OffsetLookup {
        partition: at(id, index),
        current: None,
        timestamp,
    };
    let requests = vec![
        request(0, TIMESTAMP_LATEST),
        request(1, TIMESTAMP_EARLIEST),
        request(1, 5),
        request(0, 6),
        request(9, 0),
    ];
    let Response::ListOffsets(found) = rig.call(client, &Request::ListOffsets(requests)) else {
        panic!()
    };
    let offsets: Vec<_> = found
        .iter()
        .map(|f| (f.error, f.offset.map(|o| o.0), f.timestamp))
        .collect();
    assert_eq!(
        offsets,
        [
            (None, Some(1), -1),
            (None, Some(0), -1),
            (None, Some(0), 5),
            (None, None, -1),
            (Some(WireError::UnknownTopicOrPartition), None, -1)
        ]
    );
    let ends = vec![EpochLookup {
        partition: at(id, 0),
        current: Some(LeaderEpoch(1)),
        epoch: LeaderEpoch(7),
    }];
    let Response::EpochEnd(found) = rig.call(client, &Request::EpochEnd(ends)) else {
        panic!()
    };
    assert_eq!(
        (found[0].epoch, found[0].end),
        (Some(LeaderEpoch(1)), Some(Offset(1)))
    );
}

#[test]
fn without_acks_there_is_no_response_and_a_refusal_closes() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let client = rig.connect(0);
    rig.send(client, &produce(Acks::None, vec![(at(id, 0), batch(10))]));
    rig.send(client, &metadata());
    rig.run(5 * MS);
    assert_matches!(rig.responses(client)[..], [Response::Metadata(_)]);
    assert!(!rig.is_closed(client));
    rig.send(client, &produce(Acks::None, vec![(at(id, 7), batch(10))]));
    rig.run(MS);
    assert!(rig.responses(client).is_empty());
    assert!(rig.is_closed(client));
}

#[test]
fn a_late_acknowledgement_times_out() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let client = rig.connect(0);
    rig.disk(0).add_fault(stall_journal(3_000 * MS));
    rig.send(client, &produce(Acks::All, vec![(at(id, 0), batch(10))]));
    rig.run(999 * MS);
    assert!(rig.responses(client).is_empty());
    rig.run(2 * MS);
    assert_eq!(
        produced(rig.response(client)),
        [(Some(WireError::RequestTimedOut), None)]
    );
    rig.disk(0).clear_faults();
    rig.run(5_000 * MS);
    assert_eq!(rig.stats(0).parked_produces.get(), 0);
    assert_eq!(fetched(rig_fetch(&mut rig, client, at(id, 0)))[0].2, Some(1));
}

#[test]
fn a_failed_journal_write_fences_the_shard_and_is_never_acknowledged() {
    let mut rig = Rig::new(2);
    let id = rig.topic(1, 2, &[]);
    let broken = usize::from(at(id, 0).shard(2).0);
    let client = rig.connect(broken);
    assert_eq!(
        produced(rig.call(client, &produce(Acks::All, vec![(at(id, 0), batch(10))])))[0].0,
        None
    );
    let fault = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0))
        .class(FileClass::Journal)
        .kind(OpKind::Write);
    rig.disk(broken).add_fault(fault);
    let both = vec![(at(id, 0), batch(10)), (at(id, 1), batch(10))];
    let parts = produced(rig.call(client, &produce(Acks::All, both.clone())));
    assert_eq!(parts, [(Some(WireError::StorageError), None), (None, Some(0))]);
    assert!(
        rig.events
            .iter()
            .any(|(shard, event)| *shard == broken && matches!(event, ShardEvent::Fenced(_)))
    );
    assert_eq!(
        produced(rig.call(client, &produce(Acks::All, both)))[0].0,
        Some(WireError::StorageError)
    );
    assert_eq!(
        fetched(rig_fetch(&mut rig, client, at(id, 0))),
        [(None, batch(10).len(), Some(1))]
    );
    assert_eq!(rig.stats(broken).shard_fenced.get(), 1);
    rig.run(100 * MS);
    let wake = rig.shard(broken).next_wake().unwrap();
    assert!(wake > rig.now().instant(), "a fenced shard does not spin");
}

#[test]
fn too_few_replicas_refuse_acks_all() {
    let mut rig = Rig::new(1);
    let id = rig.topic_below_min_isr(1);
    let client = rig.connect(0);
    let all = produce(Acks::All, vec![(at(id, 0), batch(10))]);
    assert_eq!(
        produced(rig.call(client, &all))[0].0,
        Some(WireError::NotEnoughReplicas)
    );
    let leader = produce(Acks::Leader, vec![(at(id, 0), batch(10))]);
    assert_eq!(produced(rig.call(client, &leader))[0], (None, Some(0)));
}

#[test]
fn a_dropped_topic_fails_its_waiters_and_is_gone() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 2, &[]);
    let client = rig.connect(0);
    rig.send(client, &fetch(10_000, 1, &[(at(id, 0), 0)]));
    let failed = rig.command(|token| ControlCommand::Drop {
        token,
        topic: id,
        partitions: vec![0, 1],
        forget: true,
    });
    assert_eq!(failed, 0);
    assert_eq!(
        fetched(rig.response(client))[0].0,
        Some(WireError::UnknownTopicId)
    );
    let late = produce(Acks::All, vec![(at(id, 0), batch(10))]);
    assert_eq!(
        produced(rig.call(client, &late))[0].0,
        Some(WireError::UnknownTopicId)
    );
    let Response::Metadata(answer) = rig.call(client, &metadata()) else {
        panic!()
    };
    assert!(answer.topics.is_empty());
    let again = rig.command(|token| ControlCommand::Drop {
        token,
        topic: id,
        partitions: vec![0, 1],
        forget: true,
    });
    assert_eq!(again, 0);
}

/// Each metadata update repeats a deletion. The store is busy with the first, so the shard retries the others later.
#[test]
fn a_repeated_deletion_spares_the_replica_that_was_assigned_since() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    for token in [100, 101] {
        rig.post(ControlCommand::Drop {
            token,
            topic: id,
            partitions: vec![0],
            forget: false,
        });
    }
    rig.run(100 * MS);
    rig.topic(1, 1, &[]);
    let client = rig.connect(0);
    for offset in 0..2 {
        let record = produce(Acks::All, vec![(at(id, 0), batch(10))]);
        assert_eq!(produced(rig.call(client, &record)), [(None, Some(offset))]);
        let has_completed = rig
            .events
            .iter()
            .any(|(_, event)| matches!(event, ShardEvent::CommandDone { token: 101, .. }));
        assert_eq!(has_completed, offset == 1, "the retry falls between the records");
        rig.run(600 * MS);
    }
}

#[test]
fn nothing_is_served_before_the_leader_epoch_is_durable() {
    let mut rig = Rig::new(1);
    rig.disk(0).add_fault(stall_journal(5 * MS));
    let topic = topic(1, 1, &[]);
    let id = topic.id;
    let client = rig.connect(0);
    rig.post(ControlCommand::Topics {
        token: 99,
        epoch: LeaderEpoch(1),
        topics: vec![topic],
    });
    rig.run(MS);
    let request = produce(Acks::All, vec![(at(id, 0), batch(10))]);
    rig.send(client, &request);
    rig.run(MS);
    assert!(rig.responses(client).is_empty());
    assert_eq!(rig.stats(0).produced_batches.get(), 0);
    rig.run(20 * MS);
    assert_matches!(rig.events[..], [(0, ShardEvent::CommandDone { token: 99, .. })]);
    assert_eq!(produced(rig.response(client))[0], (None, Some(0)));
}

#[test]
fn altered_settings_count_at_once() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let client = rig.connect(0);
    let failed = rig.command(|token| ControlCommand::Topics {
        token,
        epoch: LeaderEpoch(1),
        topics: vec![topic(1, 1, &[("max.message.bytes", "100")])],
    });
    assert_eq!(failed, 0);
    let parts = produced(rig.call(client, &produce(Acks::All, vec![(at(id, 0), batch(200))])));
    assert_eq!(parts[0].0, Some(WireError::MessageTooLarge));
}

#[test]
fn producer_ids_come_from_control_and_are_given_once() {
    let mut rig = Rig::new(1);
    let client = rig.connect(0);
    for _ in 0..3 {
        rig.send(client, &Request::InitProducer);
    }
    let wanted = rig
        .events
        .iter()
        .filter(|(_, event)| matches!(event, ShardEvent::ProducerIdsWanted))
        .count();
    assert_eq!(wanted, 1);
    rig.post(ControlCommand::ProducerIds(10..12));
    rig.run(MS);
    rig.post(ControlCommand::NoProducerIds);
    rig.run(MS);
    match &rig.responses(client)[..] {
        [
            Response::InitProducer(a),
            Response::InitProducer(b),
            Response::Refused(refusal),
        ] => {
            assert_eq!((a.producer_id, b.producer_id), (10, 11));
            assert_eq!(refusal.error, Some(WireError::StorageError));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_member_that_repeats_a_block_repeats_no_producer_id() {
    let mut rig = Rig::new(1);
    let client = rig.connect(0);
    rig.post(ControlCommand::InSession {
        until: MonoTime::ZERO,
    });
    for _ in 0..2 {
        rig.post(ControlCommand::ProducerIds(10..12));
        rig.run(MS);
        rig.send(client, &Request::InitProducer);
        rig.run(MS);
    }
    match &rig.responses(client)[..] {
        [Response::InitProducer(a), Response::InitProducer(b)] => {
            assert_ne!(a.producer_id, b.producer_id);
            assert!(a.producer_id.min(b.producer_id) > 0);
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_stop_completes_every_request_and_ends() {
    let mut rig = Rig::new(2);
    let id = rig.topic(1, 2, &[]);
    let (reader, writer) = (rig.connect(0), rig.connect(0));
    rig.send(reader, &fetch(60_000, 1, &[(at(id, 0), 0), (at(id, 1), 0)]));
    rig.send(
        writer,
        &produce(Acks::All, vec![(at(id, 0), batch(10)), (at(id, 1), batch(10))]),
    );
    rig.post(ControlCommand::Stop);
    rig.run(50 * MS);
    assert_eq!(produced(rig.response(writer)), [(None, Some(0)), (None, Some(0))]);
    assert_eq!(fetched(rig.response(reader)).len(), 2);
    assert!(rig.is_closed(reader) && rig.is_closed(writer));
    assert!(rig.shard(0).is_stopped() && rig.shard(1).is_stopped());
}

#[test]
fn a_mail_of_an_unknown_call_is_ignored() {
    let mut rig = Rig::new(1);
    let client = rig.connect(0);
    rig.post_message(Message::CompleteNow(crate::listener::call::CallRef {
        home: ringfence_engine::types::ShardId(0),
        call: 5,
    }));
    rig.run(MS);
    assert_matches!(rig.call(client, &metadata()), Response::Metadata(_));
}

/// An append can wait in the store for segment space while leadership moves. Only the new leader can decide its
/// outcome, and the replica starts fetching only after the store has completed it.
#[test]
fn an_append_that_waited_while_another_leader_began_is_not_acknowledged() {
    let mut rig = Rig::new(1);
    let record = |leader, leader_epoch| PartitionRecord {
        leader: Some(leader),
        leader_epoch,
        partition_epoch: leader_epoch,
        replicas: vec![NodeId(1), NodeId(2)],
        isr: vec![NodeId(1), NodeId(2)],
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(0))
    };
    let lead = |rig: &mut Rig, leader, epoch| {
        let mut topic = topic(1, 1, &[]);
        Arc::make_mut(&mut topic).partitions = vec![record(leader, epoch)];
        let failed = rig.command(|token| ControlCommand::Topics {
            token,
            epoch: LeaderEpoch(0),
            topics: vec![Arc::clone(&topic)],
        });
        assert_eq!(failed, 0);
        topic.id
    };
    let id = lead(&mut rig, NodeId(1), 1);
    let client = rig.connect(0);
    let hangs = Fault::new(FaultKind::Stall(100 * MS), When::Nth(0)).kind(OpKind::Allocate);
    rig.disk(0).add_fault(hangs);
    rig.send(client, &produce(Acks::Leader, vec![(at(id, 0), batch(10))]));
    rig.run(10 * MS);
    assert!(rig.responses(client).is_empty(), "it waits for its place");
    lead(&mut rig, NodeId(2), 2);
    rig.run(200 * MS);
    let parts = produced(rig.response(client));
    assert_eq!(parts, [(Some(WireError::NotLeaderOrFollower), None)]);
    // The node leads again. The record is in its log, and counts like any other.
    lead(&mut rig, NodeId(1), 3);
    let parts = produced(rig.call(client, &produce(Acks::Leader, vec![(at(id, 0), batch(10))])));
    assert_eq!(parts, [(None, Some(1))]);
}
