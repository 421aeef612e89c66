//! The operator gives up damaged offsets, beside followers and producers.

use std::assert_matches;
use std::ops::Range;

use ringfence_engine::formats::batch;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::{Crash, Fault, FaultKind, OpKind, SimDisk, When};
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_engine::partition::damage::Cause;
use ringfence_protocol::native::{Acks, ProduceBatch, RecordDeletion, RepairCommand, RepairKind, Repaired};

use super::diverged_tails::read_errors;
use super::replica_repair::{lose_file, place_of, rot, spoil};
use super::replicas::{Nodes, partition};
use super::rig::{MS, batch_of};
use crate::Offset;
use crate::work::{WorkKind, WorkResult};

fn skip_damaged() -> WorkKind {
    let command = RepairCommand {
        partition: partition(),
        kind: RepairKind::Damaged,
        first: Offset(0),
        next: Offset(0),
        confirmed: true,
    };
    WorkKind::Repair(vec![(0, command)])
}

#[test]
fn a_give_up_first_lets_the_followers_supply_their_copies() {
    let mut nodes = Nodes::with_copies(2);
    nodes.lead(1, 2, &[1, 2], &[]);
    nodes.restart(1, |disk| rot(disk, 25));
    nodes.scrub(1);
    assert_eq!(nodes.damaged(1), [25]);
    nodes.begin(1, skip_damaged());
    nodes.run(1_000 * MS);
    assert_matches!(nodes.response(), Some(WorkResult::Repair(parts)) if !parts[0].1.done);
    assert_eq!(batch::batches(&nodes.compare()).count(), 60);
}

/// The leader has lost offset 25, and the follower's disk has failed all reads for `seconds`.
fn with_failing_follower(seconds: u64) -> Nodes {
    let mut nodes = Nodes::with_copies(2);
    nodes.lead(1, 2, &[1, 2], &[]);
    nodes.restart(1, |disk| rot(disk, 25));
    nodes.restart(2, |_| ());
    nodes.run(100 * MS);
    nodes.disk(2).add_fault(read_errors());
    nodes.scrub(1);
    nodes.wait(seconds);
    assert_eq!(nodes.damaged(1), [25]);
    nodes
}

fn gives_up(nodes: &mut Nodes) -> bool {
    repair(nodes, skip_damaged()).done
}

fn repair(nodes: &mut Nodes, request: WorkKind) -> Repaired {
    nodes.begin(1, request);
    nodes.wait(4);
    match nodes.response() {
        Some(WorkResult::Repair(mut parts)) => parts.remove(0).1,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_outage_of_a_followers_disk_costs_no_record() {
    for (seconds, has_ended) in [(1, false), (40, true)] {
        let mut nodes = with_failing_follower(seconds);
        if has_ended {
            nodes.disk(2).clear_faults();
        }
        assert!(!gives_up(&mut nodes), "a copy is hidden after {seconds} s");
        nodes.disk(2).clear_faults();
        nodes.wait(70);
        assert_eq!(batch::batches(&nodes.compare()).count(), 60);
    }
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "a copy is hidden")]
fn a_give_up_during_an_outage_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::GivesUpDuringOutage));
    an_outage_of_a_followers_disk_costs_no_record();
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "a copy is hidden after 40 s")]
fn a_give_up_on_an_old_response_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::GivesUpOnOldResponse));
    an_outage_of_a_followers_disk_costs_no_record();
}

#[test]
fn a_copy_that_stays_unreadable_does_not_block_a_give_up() {
    assert!(gives_up(&mut with_failing_follower(40)));
}

/// Damages the replicas while none leads, so that nothing is repaired yet. Returns the offsets that all of them have lost.
fn damage_all(nodes: &mut Nodes, mut harm: impl FnMut(u32, &mut SimDisk)) -> Vec<u64> {
    let (all, mut lost) = (nodes.record.replicas.clone(), Vec::from_iter(0..60));
    for node in all.clone() {
        nodes.record.replicas = vec![node];
        nodes.lead(node.0, 1 + node.0, &[node.0], &[]);
        nodes.restart(node.0, |disk| harm(node.0, disk));
        nodes.scrub(node.0);
        let damaged = nodes.damaged(node.0);
        lost.retain(|offset| damaged.contains(offset));
    }
    nodes.record.replicas.clone_from(&all);
    let all: Vec<_> = all.iter().map(|it| it.0).collect();
    nodes.lead(1, 9, &all, &all);
    lost
}

fn given_up(nodes: &mut Nodes) -> Vec<u64> {
    let losses = nodes.store(1).losses(partition()).into_iter();
    let given_up = losses.filter(|loss| loss.cause == Cause::GivenUp);
    given_up.flat_map(|loss| loss.offsets).collect()
}

/// The offsets that a consumer of this replica would skip, unless it would fail.
fn skipped(nodes: &mut Nodes, node: u32) -> Result<Vec<u64>, String> {
    let losses = nodes.store(node).losses(partition());
    if let Some(damage) = losses.iter().find(|loss| loss.cause != Cause::GivenUp) {
        return Err(format!("{damage:?}"));
    }
    let log = nodes.log(node)?;
    let headers = batch::batches(&log).map(|batch| batch.unwrap().0);
    let empty = headers.filter(|header| header.count == 0);
    Ok(empty
        .flat_map(|it| it.base_offset.0..it.next_offset().0)
        .collect())
}

#[test]
fn a_copy_that_has_recovered_during_the_backoff_is_not_given_up() {
    let mut nodes = Nodes::with_copies(2);
    let (path, pos) = place_of(nodes.disk(2), 25);
    damage_all(&mut nodes, |_, disk| rot(disk, 25));
    nodes.wait(40);
    assert!(nodes.disk(2).flip_bit(&path, pos, 3));
    nodes.scrub(2);
    assert_eq!((nodes.damaged(1), nodes.damaged(2)), (vec![25], vec![]));
    assert!(!gives_up(&mut nodes), "a copy is hidden");
    assert_eq!(skipped(&mut nodes, 1), Ok(vec![]));
}

#[test]
fn offsets_that_the_leader_can_read_again_are_not_given_up() {
    let mut nodes = Nodes::with_copies(1);
    damage_all(&mut nodes, |_, disk| rot(disk, 0));
    nodes.disk(1).add_fault(read_errors());
    nodes.scrub(1);
    nodes.disk(1).clear_faults();
    let shortage = Fault::new(FaultKind::Error(DiskError::TooManyFiles), When::From(0));
    nodes
        .disk(1)
        .add_fault(shortage.class(FileClass::Segment).kind(OpKind::Read));
    assert!(!gives_up(&mut nodes), "a shortage is taken for damage");
    nodes.disk(1).clear_faults();
    let refusal = repair(&mut nodes, skip_damaged());
    assert!(!refusal.done && refusal.message.contains("scrub"), "{refusal:?}");
    nodes.scrub(1);
    assert!(gives_up(&mut nodes));
    assert_eq!(skipped(&mut nodes, 1), Ok(vec![0]));
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "done: true")]
fn a_give_up_of_the_leaders_own_copy_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::GivesUpOwnCopy));
    offsets_that_the_leader_can_read_again_are_not_given_up();
}

fn write_errors() -> Fault {
    let fault = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    fault.class(FileClass::Segment).kind(OpKind::Write)
}

/// The leader has lost a file, and has no space for the follower's copy.
fn with_full_leader() -> Nodes {
    let mut nodes = Nodes::with_copies(2);
    damage_all(&mut nodes, |node, disk| {
        if node == 1 {
            lose_file(disk, 25);
        }
    });
    nodes.disk(1).add_fault(write_errors());
    nodes
}

#[test]
fn a_copy_that_the_leader_cannot_store_is_not_given_up() {
    let mut nodes = with_full_leader();
    nodes.wait(5);
    assert!(nodes.damaged(1).contains(&25));
    assert!(!gives_up(&mut nodes), "a copy is hidden");
    nodes.disk(1).clear_faults();
    nodes.wait(70);
    assert_eq!(skipped(&mut nodes, 1), Ok(vec![]));
}

#[test]
fn two_outages_are_not_taken_for_one() {
    for (outage, pause) in [(5, 30), (45, 30)] {
        let mut nodes = with_full_leader();
        nodes.disk(2).add_fault(read_errors());
        nodes.wait(outage);
        nodes.disk(2).clear_faults();
        nodes.wait(pause);
        nodes.disk(2).add_fault(read_errors());
        nodes.scrub(2);
        assert!(!gives_up(&mut nodes), "a copy is hidden after {outage} s");
        nodes.wait(30);
        assert!(gives_up(&mut nodes), "this outage has lasted");
    }
}

#[test]
fn a_silent_follower_is_named_and_keeps_its_offsets() {
    let mut nodes = Nodes::with_copies(3);
    damage_all(&mut nodes, |_, disk| rot(disk, 25));
    nodes.wait(5);
    nodes.stalled = Some(3);
    let refusal = repair(&mut nodes, skip_damaged());
    assert!(
        !refusal.done && refusal.message.contains("broker 3"),
        "{refusal:?}"
    );
    nodes.stalled = None;
    assert!(gives_up(&mut nodes));
}

fn skip_range(offsets: Range<u64>) -> WorkKind {
    let command = RepairCommand {
        partition: partition(),
        kind: RepairKind::Range,
        first: Offset(offsets.start),
        next: Offset(offsets.end),
        confirmed: true,
    };
    WorkKind::Repair(vec![(0, command)])
}

#[test]
fn a_range_may_name_the_damage_or_its_part_that_no_replica_has() {
    for end in [27, 29] {
        let mut nodes = Nodes::with_copies(2);
        damage_all(&mut nodes, |node, disk| match node {
            1 => (25..29).for_each(|offset| rot(disk, offset)),
            _ => (23..27).for_each(|offset| rot(disk, offset)),
        });
        nodes.wait(5);
        for wrong in [25..26, 26..27, 27..29, 24..27] {
            assert!(!repair(&mut nodes, skip_range(wrong)).done);
        }
        assert!(repair(&mut nodes, skip_range(25..end)).done);
        nodes.wait(70);
        for node in [1, 2] {
            assert_eq!(skipped(&mut nodes, node), Ok(vec![25, 26]));
        }
    }
}

fn harm_at_random(rng: &mut Rng, disk: &mut SimDisk) {
    let offsets: Vec<_> = (18..36).filter(|_| rng.odds(1, 2)).collect();
    let sector = rng.odds(1, 3).then(|| place_of(disk, rng.between(18, 36)));
    let file = rng.odds(1, 3).then(|| place_of(disk, rng.between(18, 36)));
    offsets.into_iter().for_each(|offset| rot(disk, offset));
    sector.inspect(|(path, pos)| disk.spoil(path, *pos));
    // A power cut may undo the removal, and a later one must not.
    while let Some((path, _)) = file.as_ref().filter(|(path, _)| disk.peek(path).is_some()) {
        disk.lose_file(path);
        *disk = disk.clone().crash(Crash::Power, rng.bits());
    }
}

#[test]
fn only_the_offsets_that_every_replica_has_lost_are_given_up() {
    for seed in (0..10).chain([19, 276]) {
        let (mut rng, copies) = (Rng::new(seed), 2 + seed as u32 % 2);
        let mut nodes = Nodes::with_copies(copies);
        if seed % 3 == 2 {
            let deletion = RecordDeletion {
                partition: partition(),
                before: Some(Offset(20)),
            };
            nodes.work(1, WorkKind::DeleteRecords(vec![(0, deletion)]));
        }
        let lost = damage_all(&mut nodes, |_, disk| harm_at_random(&mut rng, disk));
        for round in 0.. {
            gives_up(&mut nodes);
            if round < 3 && rng.odds(1, 3) {
                let node = rng.between(1, copies.into()) as u32;
                nodes.restart(node, |_| ());
                nodes.scrub(node);
            }
            nodes.wait(10);
            let given_up = given_up(&mut nodes);
            assert!(
                given_up.iter().all(|offset| lost.contains(offset)),
                "seed {seed}: a copy is hidden: {given_up:?} exceeds {lost:?}"
            );
            let logs: Vec<_> = (1..=copies).map(|node| skipped(&mut nodes, node)).collect();
            if logs.iter().all(|log| log.as_ref() == Ok(&given_up)) {
                break;
            }
            assert!(
                round < 40,
                "seed {seed}: {logs:?} after giving up {given_up:?} of {lost:?}"
            );
        }
    }
}

/// The first batch of an idempotent producer, or its retry.
fn produce(acks: Acks) -> WorkKind {
    let batch = ProduceBatch {
        partition: partition(),
        epoch: None,
        records: batch_of(9_000, Some((7, 0))),
    };
    WorkKind::produce(acks, vec![(0, batch)])
}

fn has_failed(result: &WorkResult) -> bool {
    matches!(result, WorkResult::Produce(parts) if parts[0].1.error.is_some())
}

#[test]
fn the_retry_of_a_damaged_batch_is_acknowledged_only_once_it_is_stored() {
    for (damage, copies) in [rot, spoil, lose_file]
        .into_iter()
        .flat_map(|it| [(it, 1), (it, 2)])
    {
        let (mut nodes, all) = (Nodes::new(copies), Vec::from_iter(1..=copies));
        nodes.lead(1, 1, &all, &all);
        assert!(!has_failed(&nodes.work(1, produce(Acks::All))));
        nodes.write(1, 20, 5_000);
        nodes.store(1).request_checkpoint();
        nodes.wait(1);
        nodes.stalled = Some(2);
        nodes.lead(1, 2, &[1], &all);
        nodes.restart(1, |disk| damage(disk, 0));
        nodes.scrub(1);
        for acks in [Acks::Leader, Acks::All] {
            assert!(
                has_failed(&nodes.work(1, produce(acks))),
                "a lost batch is acknowledged"
            );
        }
        nodes.stalled = None;
        nodes.wait(10);
        let is_alone = copies == 1;
        assert_eq!(gives_up(&mut nodes), is_alone);
        assert!(!has_failed(&nodes.work(1, produce(Acks::All))));
        assert_eq!(nodes.log_end(1), Offset(21 + u64::from(is_alone)));
    }
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "a lost batch is acknowledged")]
fn an_acknowledgement_of_a_damaged_batch_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::AcknowledgesGivenUp));
    the_retry_of_a_damaged_batch_is_acknowledged_only_once_it_is_stored();
}

/// Destroys this batch header in the files below `dir`.
fn destroy_header(disk: &mut SimDisk, dir: &str, header: &[u8]) {
    for entry in disk.names(dir).unwrap() {
        let path = format!("{dir}/{}", entry.name);
        if entry.is_dir {
            destroy_header(disk, &path, header);
        } else if let Some(pos) = disk
            .peek(&path)
            .unwrap()
            .windows(header.len())
            .position(|it| it == header)
        {
            assert!(disk.flip_bit(&path, (pos + batch::field::MAGIC) as u64, 2));
        }
    }
}

#[test]
fn a_retry_waits_while_a_damaged_copy_may_bring_its_original_back() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    assert!(!has_failed(&nodes.work(1, produce(Acks::All))));
    nodes.write(1, 3, 5_000);
    nodes.store(2).request_checkpoint();
    nodes.run(100 * MS);
    let (path, pos) = place_of(nodes.disk(2), 0);
    nodes.lead(1, 2, &[1, 2], &[]);
    nodes.restart(2, |disk| rot(disk, 0));
    let stored = nodes.log(1).unwrap();
    nodes.restart(1, |disk| {
        destroy_header(disk, "journal", &stored[..batch::HEADER_BYTES]);
    });
    nodes.wait(5);
    assert_eq!((nodes.damaged(1), nodes.damaged(2)), (vec![0], vec![0]));
    nodes.work(1, produce(Acks::Leader));
    assert!(nodes.disk(2).flip_bit(&path, pos, 3));
    nodes.scrub(2);
    nodes.wait(10);
    assert!(!has_failed(&nodes.work(1, produce(Acks::All))));
    assert_eq!(
        batch::batches(&nodes.compare()).count(),
        4,
        "a batch is stored twice"
    );
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "a batch is stored twice")]
fn a_retry_that_overlooks_a_damaged_copy_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::SequenceIgnoresDamagedCopy));
    a_retry_waits_while_a_damaged_copy_may_bring_its_original_back();
}

#[test]
fn a_produce_that_waits_for_offsets_that_are_given_up_is_not_acknowledged() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1]);
    nodes.work(1, produce(Acks::Leader));
    nodes.store(1).request_checkpoint();
    nodes.run(500 * MS);
    nodes.lead(1, 2, &[1, 2], &[]);
    nodes.restart(1, |disk| rot(disk, 0));
    nodes.send_metadata(2);
    nodes.run(1_000 * MS);
    nodes.begin(1, produce(Acks::All));
    nodes.run(10 * MS);
    assert!(nodes.response().is_none(), "the retry waits for the commit");
    nodes.begin(1, skip_damaged());
    nodes.run(100 * MS);
    nodes.lead(1, 2, &[1], &[1]);
    let results = [nodes.response(), nodes.response()].map(|it| it.expect("a response"));
    assert!(
        results.iter().any(has_failed),
        "a lost batch is acknowledged: {results:?}"
    );
    assert!(!has_failed(&nodes.work(1, produce(Acks::All))));
    nodes.run_until("the retry is replicated", |n| n.log_end(2) == Offset(2));
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "a lost batch is acknowledged")]
fn an_acknowledgement_of_offsets_that_are_given_up_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::AcknowledgesGivenUp));
    a_produce_that_waits_for_offsets_that_are_given_up_is_not_acknowledged();
}
