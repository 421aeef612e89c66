//! A repair brings in a range whose abort marker is purged.

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_engine::partition::compaction::Horizon;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::records::{FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition};

use super::budgets::{append, transactional};
use super::replica_repair::{place_of, rot};
use super::replicas::partition;
use super::rig::{MS, Rig};
use crate::util::pieces::headers;
use crate::{BufSlice, Offset};

const PRODUCER: i64 = 7;
const ABORT: Offset = Offset(1);
const END: Offset = Offset(4);

fn marker(is_commit: bool) -> Vec<u8> {
    let mut marker = Marker::default();
    (marker.producer_id, marker.is_commit) = (PRODUCER, is_commit);
    marker.encode(0)
}

/// One producer aborts offset 0 and commits offset 2. Their segment is sealed.
fn with_transactions() -> Rig {
    let mut rig = Rig::new(1);
    rig.topic(1, 1, &[("retention.ms", "-1")]);
    for batch in [
        transactional(PRODUCER, -1),
        marker(false),
        transactional(PRODUCER, -1),
        marker(true),
    ] {
        rig.append_for_coordinator(append(partition(), &batch));
        rig.run(20 * MS);
    }
    rig.act(|shard, _, out| {
        shard.store.begin_segment(partition(), &mut out.disk);
        shard.store.request_checkpoint();
    });
    rig.run(100 * MS);
    rig
}

/// What a replica has at this offset once it has cleaned the aborted transaction away.
fn cleaned(rig: &mut Rig, offset: Offset) -> BufSlice {
    let file = place_of(rig.disk(0), offset.0).0;
    let bytes = rig.disk(0).peek(&file).unwrap();
    let (header, bytes) = batch::batches(&bytes).nth(offset.0 as usize).unwrap().unwrap();
    if offset <= ABORT {
        BufSlice::copy_of(&batch::clip(&BatchHeader { count: 0, ..header }, offset, offset.plus(1)).unwrap())
    } else {
        BufSlice::copy_of(bytes)
    }
}

/// Damages the abort marker, and repairs it from a cleaner replica.
fn repair_abort(rig: &mut Rig) {
    let copies: Vec<_> = (0..END.0).map(|offset| cleaned(rig, Offset(offset))).collect();
    // The scrub would otherwise repair it from memory.
    rig.act(|shard, _, out| assert!(shard.store.evict_segment(partition(), Offset(0), &mut out.disk)));
    rot(rig.disk(0), ABORT.0);
    rig.act(|shard, now, _| _ = shard.store.scrub(partition(), now.wall_ms));
    rig.run(1_000 * MS);
    assert_eq!(rig.shard(0).store.losses(partition()).len(), 1);
    for _ in 0..30 {
        if let Some(range) = rig.shard(0).store.repairable_range(partition(), 0, END) {
            let copy = (&copies[range.offsets.start as usize], Horizon::new(END, END, END));
            rig.act(|shard, now, out| {
                shard
                    .store
                    .restore_from(now, u64::MAX, partition(), copy, &mut out.disk);
            });
        }
        rig.run(100 * MS);
    }
    assert_eq!(rig.shard(0).store.losses(partition()), []);
}

/// Fetches once, and skips aborted batches as Kafka's consumers do. Returns the offsets that it delivers, and its next one.
fn consume(rig: &mut Rig, offset: Offset) -> (Vec<u64>, Offset) {
    let wanted = FetchTopicPartition {
        offset: offset.0.cast_signed(),
        max_bytes: 1_000,
        ..FetchTopicPartition::default()
    };
    let request = FetchRequest {
        isolation: 1,
        topics: vec![FetchTopic {
            id: partition().topic,
            partitions: vec![wanted],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let response: FetchResponse = rig.call_kafka(Api::Fetch, 16, &request);
    let part = &response.topics[0].partitions[0];
    let mut is_aborting = part.aborted.iter().flatten().next().is_some();
    let (mut delivered, mut next) = (Vec::new(), offset);
    for header in headers(&part.records.0) {
        is_aborting &= !(header.is_marker() && header.base_offset == ABORT);
        delivered.extend(
            (!is_aborting && !header.is_marker() && header.count > 0).then_some(header.base_offset.0),
        );
        next = header.next_offset();
    }
    (delivered, next)
}

#[test]
fn a_repair_from_a_cleaner_replica_hides_no_commit() {
    let mut rig = with_transactions();
    repair_abort(&mut rig);
    let (mut delivered, mut offset) = (Vec::new(), Offset(0));
    while offset < END {
        let (offsets, next) = consume(&mut rig, offset);
        assert!(next > offset, "the consumer is stuck at {offset}");
        delivered.extend(offsets);
        offset = next;
    }
    assert_eq!(delivered, [2], "a commit is hidden");
}
