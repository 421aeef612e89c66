//! Tests of the I/O scheduler.

use std::assert_matches;

use super::window::Sample;
use super::*;
use crate::io::buf::BufSlice;
use crate::io::{Done, FileId};
use crate::types::{LogNo, Offset};

const LIMIT: usize = 512 << 10;
const BATCH: BatchEnd = (LogNo(0), Offset(1));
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
        let mut shards: Vec<_> = (0..shards).map(|_| IoScheduler::default()).collect();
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
            self.shards[shard].note_append(self.now, BATCH, 4096);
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
            .map(
                |(.., op)| {
                    if let DiskOp::Read { len, .. } = op { *len } else { 0 }
                },
            )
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
                assert_matches!(done.result, Ok(Done::Read(bytes)) if bytes[..] == rig.file[..]);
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
    assert!(rig.now <= HUNG_NS + 1_000_000);
}

#[test]
fn catch_up_outpaces_busy_producers() {
    let mut io = IoScheduler::default();
    io.note_append(1_000_000, BATCH, 1 << 20);
    io.advance(1_000_000, 1.0);
    io.note_catch_up(1_000_000, (2 << 20) - 1, false);
    assert!(io.admits_catch_up(u64::MAX));
    io.note_catch_up(1_000_000, 1, false);
    assert!(!io.admits_catch_up(0));
}

#[test]
fn compaction_keeps_a_share_of_a_journal_that_never_rests() {
    let mut rig = Rig::new(1);
    let (mut journal, compaction) = (
        rig.submit(0, IoClass::Journal),
        rig.submit(0, IoClass::Compaction),
    );
    assert_eq!(rig.turn(), 0);
    let has_ended = (0..100).any(|_| {
        let done = rig.complete().map(|it| it.op);
        if done == Some(journal) {
            journal = rig.submit(0, IoClass::Journal);
        }
        rig.turn();
        done == Some(compaction)
    });
    assert!(has_ended);
}

/// The window after ten seconds of a thousand batches each, which take `took(window)` beside a full window and `took(0)` in a probe.
fn steered(window: &Window, start_s: u64, operation_ns: u64, took: impl Fn(u64) -> u64) -> u64 {
    for now in (start_s * 1000..(start_s + 10) * 1000).map(|ms| ms * 1_000_000) {
        let beside = window.bytes() * u64::from(now >= window.opens_at());
        let (took, is_busy) = (took(beside), false);
        window.observe(
            now,
            Sample {
                took,
                beside,
                is_busy,
                operation_ns,
            },
        );
    }
    window.bytes()
}

#[test]
fn the_window_holds_what_the_device_serves_within_the_allowance() {
    for (base_ns, bytes_per_us, expected) in [(1_000_000, 1000, 750_000), (25_000, 7000, 1_050_000)] {
        let bytes = steered(&Window::default(), 0, base_ns, |it| {
            base_ns + it * 1000 / bytes_per_us
        });
        assert!(bytes.abs_diff(expected) < expected / 20, "{bytes}");
    }
}

#[test]
fn a_delay_that_does_not_follow_the_window_shrinks_nothing_for_long() {
    let window = Window::default();
    assert_eq!(steered(&window, 0, 300_000, |_| 300_000), window::MAX_BYTES);
    let slower = [10, 20].map(|start_s| steered(&window, start_s, 1_500_000, |_| 1_500_000));
    assert_eq!(slower[1], window::MAX_BYTES);
    // Batches that overtake slow reads are delayed by something else.
    let overtaking = |beside| if beside > 0 { 3_000_000 } else { 300_000 };
    assert_eq!(
        steered(&Window::default(), 0, 45_000_000, overtaking),
        window::MAX_BYTES
    );
}

#[test]
fn a_fixed_window_is_neither_steered_nor_closed() {
    let queue = DeviceQueue::new(LIMIT as u64);
    assert_eq!(
        steered(&queue.0.window, 0, 0, |it| 1000 + 1000 * it),
        LIMIT as u64
    );
    assert_eq!(queue.0.window.opens_at(), 0);
}

#[test]
fn producers_alone_neither_probe_nor_change_the_window() {
    let (window, first) = (Window::default(), Window::default().bytes());
    for ms in 0..1000 {
        let (took, beside, is_busy, operation_ns) = (1000 << (ms % 18), 0, ms % 2 == 0, 0);
        window.observe(
            ms * 1_000_000,
            Sample {
                took,
                beside,
                is_busy,
                operation_ns,
            },
        );
    }
    assert_eq!((window.bytes(), window.opens_at()), (first, 0));
}

#[test]
fn occasional_reads_start_no_probe() {
    let window = Window::default();
    for ms in 0..10_000 {
        let (took, beside, is_busy, operation_ns) = (300_000, u64::from(ms % 100 < 10) << 20, false, 300_000);
        window.observe(
            ms * 1_000_000,
            Sample {
                took,
                beside,
                is_busy,
                operation_ns,
            },
        );
    }
    assert_eq!(window.opens_at(), 0);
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
        io.note_append(now, BATCH, 256 << 10);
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
    let (mut io, calm) = (IoScheduler::default(), 1.0 / 32.0);
    let mut run = |start_ms: u64, weight| write_backs_beside_journal(&mut io, start_ms * 1_000_000, weight);
    assert!(run(1_000, calm) <= 2, "a burst has the device to itself");
    assert!(run(1_016, 2.0) >= 31);
    assert_eq!(run(1_032, calm), 32, "a checkpoint has freed the journal");
    assert!(run(1_300, calm) <= 5, "the next burst");
}

#[test]
fn the_step_of_a_deletion_grows_unless_its_time_follows_its_size() {
    let step_after = |took: fn(u64) -> u64| {
        let mut step = ShrinkStep::default();
        (0..100).for_each(|_| step.observe(took(step.bytes()), 150_000));
        step.bytes()
    };
    assert_eq!(step_after(|_| 1_000_000), shrink::MAX_BYTES);
    assert!((400_000..800_000).contains(&step_after(|bytes| bytes / 2)));
}

#[test]
fn deletion_hurries_when_space_is_short() {
    let mut io = IoScheduler::default();
    io.note_append(0, BATCH, 1000);
    assert!(io.shrink_bytes(false) < shrink::MAX_BYTES);
    assert_eq!(io.shrink_bytes(true), shrink::MAX_BYTES);
}

#[test]
fn only_a_frequent_piece_is_left_for_the_journal_to_flush() {
    for (journal_writes, wants_sync) in [(0, true), (1, false), (8, false), (120, true)] {
        let mut pacer = Pacer::default();
        pacer.spend(128 << 10, 0);
        (0..journal_writes).for_each(|at| pacer.earn(at * 1_000_000, 4096));
        assert_eq!(pacer.wants_sync(), wants_sync, "after {journal_writes} writes");
    }
}
