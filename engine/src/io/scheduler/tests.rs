//! Tests of the I/O scheduler.

use super::*;
use crate::io::buf::BufSlice;
use crate::io::{Done, FileId};

const LIMIT: usize = 512 << 10;
const FILE_BYTES: usize = 900_000;

/// Shards on a device that executes one operation at a time, in order.
struct Rig {
    shards: Vec<IoScheduler>,
    device: VecDeque<(usize, OpId, DiskOp)>,
    file: BufSlice,
    now: u64,
    ids: u64,
}

impl Rig {
    fn new(shards: usize) -> Rig {
        let queue = DeviceQueue::new(LIMIT as u64);
        let mut shards: Vec<_> = (0..shards).map(|_| IoScheduler::new()).collect();
        shards.iter_mut().for_each(|shard| shard.share(queue.clone()));
        let file = BufSlice::copy_of(&(0..FILE_BYTES).map(|n| (n % 251) as u8).collect::<Vec<_>>());
        Rig {
            shards,
            device: VecDeque::new(),
            file,
            now: 0,
            ids: 0,
        }
    }

    fn submit(&mut self, shard: usize, class: IoClass) -> OpId {
        let (file, pos) = (FileId(0), 0);
        let mut op = DiskOp::Read {
            file,
            pos,
            len: 2 << 20,
        };
        if class == IoClass::Journal {
            self.shards[shard].note_append(self.now, 4096, true);
            op = DiskOp::Write {
                file,
                pos,
                bufs: vec![self.file.slice(0..4096)],
                sync: true,
            };
        }
        self.ids += 1;
        let mut ops = Vec::new();
        self.shards[shard].submit(class, OpId(self.ids), op, &mut ops);
        self.device
            .extend(ops.into_iter().map(|(id, op)| (shard, id, op)));
        OpId(self.ids)
    }

    /// Returns the bytes of reads at the device.
    fn turn(&mut self) -> usize {
        for (number, shard) in self.shards.iter_mut().enumerate() {
            let mut ops = Vec::new();
            shard.advance(self.now, 1.0);
            shard.dispatch(&mut ops);
            self.device
                .extend(ops.into_iter().map(|(id, op)| (number, id, op)));
        }
        self.device
            .iter()
            .map(|(.., op)| {
                if let DiskOp::Read { len, .. } = op {
                    *len
                } else {
                    0
                }
            })
            .sum()
    }

    fn complete(&mut self) -> Option<Completion> {
        self.now += 100_000;
        let (shard, op, disk_op) = self.device.pop_front()?;
        let result = Ok(match disk_op {
            DiskOp::Read { pos, len, .. } => Done::Read(
                self.file
                    .slice(pos as usize..(pos as usize + len).min(FILE_BYTES)),
            ),
            _ => Done::Ok,
        });
        self.shards[shard].complete(self.now, Completion { op, result })
    }
}

#[test]
fn beside_a_journal_that_never_rests_the_bound_holds_and_nobody_starves() {
    let mut rig = Rig::new(3);
    let mut journal = rig.submit(0, IoClass::Journal);
    let classes = [
        IoClass::WriteBack,
        IoClass::Read,
        IoClass::CatchUp,
        IoClass::Scrub,
        IoClass::Deletion,
    ];
    let owners = (0..3).flat_map(|shard| classes.map(|class| (shard, class)));
    let mut running: BTreeMap<_, _> = owners
        .map(|(shard, class)| (rig.submit(shard, class), (shard, class, 0)))
        .collect();
    for _ in 0..4000 {
        assert!(rig.turn() <= LIMIT);
        match rig.complete() {
            Some(done) if done.op == journal => journal = rig.submit(0, IoClass::Journal),
            Some(done) => {
                assert!(matches!(done.result, Ok(Done::Read(bytes)) if bytes[..] == rig.file[..]));
                let (shard, class, count) = running.remove(&done.op).unwrap();
                running.insert(rig.submit(shard, class), (shard, class, count + 1));
            }
            None => {}
        }
    }
    assert!(running.values().all(|(.., count)| *count >= 3), "{running:?}");
}

#[test]
fn background_work_gets_a_deep_queue_when_nobody_waits() {
    let mut rig = Rig::new(1);
    (0..4).for_each(|_| _ = rig.submit(0, IoClass::Scrub));
    assert_eq!((rig.turn(), rig.device.len()), (8 << 20, 4));
}

#[test]
fn operations_that_hang_do_not_block_readers() {
    let mut rig = Rig::new(2);
    rig.submit(0, IoClass::Journal);
    (0..2).for_each(|_| _ = rig.submit(1, IoClass::Read));
    assert_eq!(rig.turn(), LIMIT);
    rig.device.clear();
    rig.submit(0, IoClass::Read);
    while rig.turn() == 0 {
        rig.now = rig
            .shards
            .iter()
            .filter_map(IoScheduler::next_wake)
            .min()
            .unwrap();
    }
    assert!(rig.now <= HUNG_NS + POLL_NS);
}

#[test]
fn catch_up_rests_only_while_it_outpaces_producers() {
    let mut io = IoScheduler::new();
    io.note_append(0, 1000, true);
    io.pause_class(IoClass::CatchUp, 1_000_000);
    io.note_append(0, MAX_PRODUCED_PER_PAUSE, true);
    assert!(!io.admits_catch_up());
    io.note_append(0, 1, true);
    assert!(io.admits_catch_up());
}

#[test]
fn compaction_rests_only_while_it_outpaces_producers() {
    let mut rig = Rig::new(1);
    rig.shards[0].note_append(0, 1000, true);
    rig.submit(0, IoClass::Compaction);
    assert!(rig.turn() > 0);
    rig.complete();
    rig.shards[0].note_append(rig.now, MAX_PRODUCED_PER_PAUSE, true);
    assert_eq!(rig.turn(), 0);
    rig.shards[0].note_append(rig.now, 1, true);
    assert!(rig.turn() > 0);
}

/// Completes 32 journal writes from `start` on. Returns during how many write-back could write as much as the journal.
fn write_backs_beside_journal(io: &mut IoScheduler, start: u64, weight: f64) -> usize {
    let write = || DiskOp::Write {
        file: FileId(1),
        pos: 0,
        bufs: vec![BufSlice::copy_of(&vec![0; 256 << 10])],
        sync: false,
    };
    let writes_back = |step: &u64| {
        let (now, mut ops) = (start + step * 500_000, Vec::new());
        io.advance(now, weight);
        io.note_append(now, 256 << 10, true);
        io.submit(IoClass::Journal, OpId(1), write(), &mut ops);
        if io.write_back_pace(128 << 10, 32).is_some() {
            io.submit(IoClass::WriteBack, OpId(2), write(), &mut ops);
            io.dispatch(&mut ops);
        }
        for (op, _) in &ops {
            let (op, result) = (*op, Ok(Done::Ok));
            io.complete(now + 500_000, Completion { op, result });
        }
        ops.len() == 2
    };
    (0..32).filter(writes_back).count()
}

#[test]
fn write_back_that_fell_behind_keeps_up_until_producers_pause() {
    let (mut io, calm) = (IoScheduler::new(), 1.0 / 32.0);
    let mut run = |start_ms: u64, weight| write_backs_beside_journal(&mut io, start_ms * 1_000_000, weight);
    assert!(run(1_000, calm) <= 2, "a burst has the device to itself");
    assert!(run(1_016, 2.0) >= 31);
    assert_eq!(run(1_032, calm), 32, "a checkpoint has freed the journal");
    assert!(run(1_300, calm) <= 5, "the next burst");
}

#[test]
fn deletion_begins_just_after_a_journal_write_or_in_silence() {
    for (delay, starts) in [(0, true), (GAP_WAIT_NS / 2, false), (GAP_WAIT_NS, true)] {
        let mut rig = Rig::new(1);
        rig.submit(0, IoClass::Journal);
        rig.complete();
        rig.submit(0, IoClass::Journal);
        rig.submit(0, IoClass::Deletion);
        assert_eq!(rig.turn(), 0);
        rig.complete();
        rig.now += delay;
        assert_eq!(rig.turn() > 0, starts, "after {delay} ns");
    }
}

#[test]
fn deletion_begins_although_every_gap_is_missed() {
    let mut rig = Rig::new(1);
    rig.submit(0, IoClass::Deletion);
    let has_begun = (0..4).any(|_| {
        rig.submit(0, IoClass::Journal);
        rig.complete();
        rig.now += GAP_WAIT_NS / 3;
        rig.turn() > 0
    });
    assert!(has_begun);
}
