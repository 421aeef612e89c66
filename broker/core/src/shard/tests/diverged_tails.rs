//! A returning leader saves its divergent tail from a disk that fails.

use ringfence_engine::formats::batch;
use ringfence_engine::io::sim::{Fault, FaultKind, OpKind, SimDisk, When};
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_protocol::native::Acks;

use super::replica_repair::spoil;
use super::replicas::{Nodes, partition};
use super::rig::{self, MS, Rig};
use crate::Offset;
use crate::shard::fetcher::diverged_tails::Tail;

const BATCHES: u64 = 25;

pub(super) fn read_errors() -> Fault {
    let fault = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0));
    fault.class(FileClass::Segment).kind(OpKind::Read)
}

/// Node 1 has batches that each fill an index interval, in two sealed segments and an open one. Node 2 takes over without them.
fn deposed(touch: impl FnOnce(&mut SimDisk), fault: Option<Fault>) -> Nodes {
    let mut nodes = Nodes::new(2);
    nodes.settings.retain(|(key, _)| *key != "segment.bytes");
    nodes.settings.push(("segment.bytes", "420000"));
    nodes.lead(1, 1, &[1, 2], &[1]);
    nodes.write(1, BATCHES as usize, 40_000);
    nodes.store(1).request_checkpoint();
    nodes.run(1_000 * MS);
    nodes.restart(1, touch);
    fault.into_iter().for_each(|fault| nodes.disk(1).add_fault(fault));
    nodes.lead(2, 2, &[2], &[1, 2]);
    nodes.write(2, 1, 100);
    nodes
}

/// The base offsets in a node's `.diverged` files.
pub(super) fn saved(nodes: &mut Nodes, node: u32) -> Vec<u64> {
    let (disk, dir) = (nodes.disk(node), format!("logs/{}", partition()));
    let mut files = disk.names(&dir).unwrap();
    files.retain(|file| file.name.ends_with(".diverged"));
    let bytes = files
        .iter()
        .map(|file| disk.peek(&format!("{dir}/{}", file.name)).unwrap());
    let bytes = Vec::from_iter(bytes).concat();
    let batches = batch::batches(&bytes).map_while(Result::ok);
    batches.map(|(header, _)| header.base_offset.0).collect()
}

#[test]
fn a_tail_is_saved_around_its_unreadable_batches() {
    // The longer run crosses into the second segment.
    let (unreadable, readable): (Vec<u64>, Vec<u64>) =
        (0..BATCHES).partition(|offset| matches!(offset, 4..=12 | 15));
    let mut nodes = deposed(
        |disk| unreadable.iter().for_each(|offset| spoil(disk, *offset)),
        None,
    );
    nodes.wait(95);
    assert_eq!(nodes.log_end(1), Offset(1), "it waits for each interval");
    assert_eq!(saved(&mut nodes, 1), readable, "readable batches are gone");
}

#[test]
fn a_tail_outlasts_an_outage_of_its_disk() {
    let mut nodes = deposed(|_| (), Some(read_errors()));
    nodes.wait(25);
    nodes.disk(1).clear_faults();
    nodes.run_until("it follows", |n| n.log_end(1) == Offset(1));
    assert_eq!(saved(&mut nodes, 1), Vec::from_iter(0..BATCHES));
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "readable batches are gone")]
fn a_save_that_ends_at_the_first_bad_sector_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::SaveEndsAtDamage));
    a_tail_is_saved_around_its_unreadable_batches();
}

#[test]
fn many_tails_are_saved_without_further_responses_of_the_leader() {
    let mut rig = Rig::new(1);
    let (topic, client) = (rig.topic(1, 50, &[]), rig.connect(0));
    let ids = (0..50).map(|index| rig::at(topic, index));
    rig.send(
        client,
        &rig::produce(Acks::All, ids.clone().map(|id| (id, rig::batch(10))).collect()),
    );
    rig.run(500 * MS);
    for id in ids {
        let tail = Tail {
            epoch: ringfence_engine::types::LeaderEpoch(2),
            offsets: Offset(0)..Offset(1),
        };
        rig.act(|shard, now, out| {
            shard.with_fetcher(now, out, |it, cx| {
                it.with_diverged_tails(cx, |tails, cx| tails.ensure_saved(cx, id, tail))
            });
        });
    }
    rig.run(500 * MS);
    assert_eq!(rig.stats(0).diverged_records_saved.get(), 50);
}
