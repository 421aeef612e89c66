//! A shard with a stalled disk rejects new records at once, and keeps serving everything else.

use std::assert_matches;
use std::sync::Arc;

use ringfence_engine::io::sim::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_protocol::native::{Acks, Response, ShardStatus};

use super::rig::{MS, Rig, STALL_LIMIT, at, batch, batch_of, fetch, fetched, produce, produced, topic};
use super::{metadata, stall_journal};
use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::metadata::records::PartitionRecord;
use crate::{LeaderEpoch, NodeId, PartitionId, WireError};

/// One partition on each of two shards, the first of which is the one whose disk will hang.
fn two_shards(rig: &mut Rig) -> [PartitionId; 2] {
    let id = rig.topic(1, 2, &[]);
    let mut parts = [at(id, 0), at(id, 1)];
    parts.sort_by_key(|part| part.shard(2));
    parts
}

/// The status report of shard 0.
fn status(rig: &mut Rig) -> ShardStatus {
    rig.events.clear();
    rig.post(ControlCommand::Report { token: 77 });
    rig.run(MS);
    let report = rig.events.drain(..).find_map(|(_, event)| match event {
        ShardEvent::Report { shard, .. } => Some(shard),
        _ => None,
    });
    report.expect("a report")
}

#[test]
fn a_shard_whose_journal_hangs_refuses_at_once_and_reports_it_until_it_recovers() {
    const HANGS: u64 = 3_000 * MS;
    let mut rig = Rig::new(2);
    let [hanging, well] = two_shards(&mut rig);
    let (client, other) = (rig.connect(0), rig.connect(1));
    let batch = |sequence| batch_of(10, Some((7, sequence)));
    let both = |sequence| {
        produce(
            Acks::All,
            vec![(hanging, batch(sequence)), (well, batch(sequence))],
        )
    };
    assert_eq!(produced(rig.call(client, &both(0))), [(None, Some(0)); 2]);

    rig.disk(0).add_fault(stall_journal(HANGS).at_most(1));
    rig.send(client, &both(1));
    rig.run(STALL_LIMIT - MS);
    assert!(rig.responses(client).is_empty(), "it waits for the disk");
    assert_eq!(rig.stats(0).disk_stalled.get(), 0);
    rig.run(2 * MS);
    assert_eq!(
        (rig.stats(0).disk_stalled.get(), rig.stats(1).disk_stalled.get()),
        (1, 0)
    );

    // Only this shard rejects new records, and it does so in the same step.
    rig.send(other, &both(2));
    rig.run(MS);
    let parts = produced(rig.response(other));
    assert_eq!(parts, [(Some(WireError::DiskStalled), None), (None, Some(2))]);
    // Reads of durable records and metadata requests still work.
    let read = fetched(rig.call(other, &fetch(0, 0, &[(hanging, 0)])));
    assert_eq!((read[0].0, read[0].2), (None, Some(1)));
    assert_matches!(rig.call(other, &metadata()), Response::Metadata(_));
    let reported = status(&mut rig);
    assert!(
        reported.fenced.contains("a journal write is stalled"),
        "{}",
        reported.fenced
    );

    // A produce in flight when the stall began times out, which leaves its outcome open.
    rig.run(600 * MS);
    let parts = produced(rig.response(client));
    assert_eq!(parts, [(Some(WireError::RequestTimedOut), None), (None, Some(1))]);
    assert_eq!(
        produced(rig.call(client, &both(1)))[0].0,
        Some(WireError::DiskStalled)
    );

    rig.run(HANGS);
    assert_eq!(rig.stats(0).disk_stalled.get(), 0);
    assert_eq!(rig.stats(0).disk_stalls.get(), 1);
    assert!((3_000..3_100).contains(&rig.stats(0).disk_stalled_ms.get()));
    assert_eq!(status(&mut rig).fenced, "");
    // The retry is recognised as a duplicate, and gets the original offset.
    assert_eq!(produced(rig.call(client, &both(1))), [(None, Some(1)); 2]);
    assert_eq!(produced(rig.call(client, &both(2))), [(None, Some(2)); 2]);
    let read = fetched(rig.call(other, &fetch(0, 0, &[(hanging, 0)])));
    assert_eq!(
        read,
        [(None, 3 * batch(0).len(), Some(3))],
        "nothing is there twice"
    );
}

/// Such records are acknowledged before they are synced. With a stalled journal they might never be.
#[test]
fn a_hanging_journal_refuses_records_of_topics_in_memory_too() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[("durability", "memory")]);
    let client = rig.connect(0);
    rig.disk(0).add_fault(stall_journal(2_000 * MS).at_most(1));
    let request = produce(Acks::All, vec![(at(id, 0), batch_of(10, None))]);
    assert_eq!(produced(rig.call(client, &request)), [(None, Some(0))]);
    rig.run(STALL_LIMIT);
    assert_eq!(
        produced(rig.call(client, &request))[0].0,
        Some(WireError::DiskStalled)
    );
    rig.run(2_000 * MS);
    assert_eq!(produced(rig.call(client, &request)), [(None, Some(1))]);
}

/// Segment writes hang but the journal works. Clients notice only when memory is full, and then get an error within the
/// stall limit.
#[test]
fn write_back_that_hangs_does_not_keep_clients_waiting() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let client = rig.connect(0);
    let hangs = Fault::new(FaultKind::Stall(20_000 * MS), When::From(0)).kind(OpKind::Write);
    rig.disk(0).add_fault(hangs.class(FileClass::Segment));
    let request = produce(Acks::All, vec![(at(id, 0), batch_of(100_000, None))]);
    let mut stored = 0;
    let refused = loop {
        rig.send(client, &request);
        rig.run(5 * MS);
        let mut responses = rig.responses(client);
        if responses.is_empty() {
            rig.run(STALL_LIMIT);
            responses = rig.responses(client);
        }
        match produced(responses.remove(0))[0] {
            (None, offset) => assert_eq!(offset, Some(stored)),
            (Some(error), _) => break error,
        }
        stored += 1;
    };
    assert_eq!(refused, WireError::DiskStalled);
    assert!(stored > 10, "{stored}");
    rig.send(client, &request);
    assert_eq!(
        produced(rig.response(client))[0].0,
        Some(WireError::DiskStalled),
        "at once"
    );
    assert!(status(&mut rig).fenced.contains("write-back"));
}

#[test]
fn an_epoch_refused_for_space_begins_when_space_returns() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    let no_space = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    rig.disk(0)
        .add_fault(no_space.class(FileClass::Checkpoint).kind(OpKind::Write));
    let refused = (2..10_000).map(LeaderEpoch).any(|epoch| {
        let mut next = topic(1, 1, &[]);
        Arc::make_mut(&mut next).partitions[0] = PartitionRecord::single(NodeId(1), epoch);
        rig.command(|token| ControlCommand::Topics {
            token,
            epoch,
            topics: vec![Arc::clone(&next)],
        }) > 0
    });
    assert!(refused, "the journal never filled up");
    let client = rig.connect(0);
    let request = produce(Acks::All, vec![(at(id, 0), batch(1))]);
    assert_eq!(
        produced(rig.call(client, &request)),
        [(Some(WireError::LeaderNotAvailable), None)]
    );
    rig.disk(0).clear_faults();
    rig.run(2_000 * MS);
    let client = rig.connect(0);
    assert_eq!(produced(rig.call(client, &request)), [(None, Some(0))]);
}
