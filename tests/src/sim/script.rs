//! Short fixed workloads. Each exercises one mechanism, and is crashed at every boundary.

use std::fmt;
use std::str::FromStr;

use ringfence_engine::config::StoreConfig;
use ringfence_engine::formats::batch::TimestampType;
use ringfence_engine::io::sim::{Crash, When};
use ringfence_engine::store::LogSettings;
use ringfence_engine::types::ShardId;

use super::rot::Rot;
use super::runner::Runner;
use super::{Profile, Violation};
use crate::batch::{self, Producer};

/// The size of a journal file in grains.
const JOURNAL_GRAINS: u64 = 193;

/// Producers that a partition admits.
const MAX_PRODUCERS: usize = 4;

/// A fixed workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Script {
    /// Appends of all sizes to two partitions.
    Append,
    /// Segments that roll with nearly every batch.
    Roll,
    /// Truncations in the middle of a block and of a segment, each followed by other bytes at the same offsets.
    Truncate,
    /// The log start moves by command and by retention, and the segments below it are removed.
    Retain,
    /// A drop, and a new partition under the same name.
    Drop,
    /// Enough bytes to wrap the journal, which exercises checkpoints and recycled files.
    Lap,
    /// A clean stop between appends.
    Stop,
    /// Small frames of two partitions, two of them in flight at a time.
    Frames,
    /// As `Append`, on a disk whose physical blocks are larger than a frame.
    LargeBlocks,
    /// Retries of batches that are not durable yet.
    Retry,
    /// Checkpoints whose snapshots are of equal length.
    Snapshots,
    /// The newer snapshot is corrupted after the journal has wrapped.
    RottenSnapshot,
    /// The last frame is corrupted after an idle period.
    RottenFrame,
    /// Large batches that are written directly to their segments, with small ones between them.
    Extents,
    /// A batch is corrupted in its segment and is given up.
    GiveUp,
    /// Two journal files that claim the same addresses.
    TwoLives,
    /// After a power cut, no space can be allocated for accepted records.
    NoPlace,
    /// More producers than a partition admits, and retries from the one that has been idle longest.
    ProducerLimit,
    /// Retention of a record without a timestamp, across a restart.
    Ageing,
    /// A truncation during a checkpoint, which completes while the journal is stalled.
    SlowJournal,
    /// Batches that are merged into runs, while earlier runs are in flight.
    Runs,
    /// A trim and retention on a nearly full disk, which free the space of a partition's only segment.
    Trim,
    /// The active segment's file is missing at a start, and returns after more appends.
    PutBack,
    /// A drop and trims on a quiet store, whose records must then be in no file but a segment that has others.
    Erase,
}

impl Script {
    /// All of them.
    pub const ALL: [Script; 24] = [
        Script::Append,
        Script::Roll,
        Script::Truncate,
        Script::Retain,
        Script::Drop,
        Script::Lap,
        Script::Stop,
        Script::Frames,
        Script::LargeBlocks,
        Script::Retry,
        Script::Snapshots,
        Script::RottenSnapshot,
        Script::RottenFrame,
        Script::Extents,
        Script::GiveUp,
        Script::TwoLives,
        Script::NoPlace,
        Script::ProducerLimit,
        Script::Ageing,
        Script::SlowJournal,
        Script::Runs,
        Script::Trim,
        Script::PutBack,
        Script::Erase,
    ];

    /// Returns the profile whose guarantees apply to the script.
    pub(super) fn profile(self) -> Profile {
        match self {
            Script::RottenFrame | Script::GiveUp | Script::PutBack => Profile::Decay,
            _ => Profile::Calm,
        }
    }

    /// Returns the physical block size of the disk.
    pub(super) fn grain(self) -> usize {
        match self {
            Script::LargeBlocks => 8 << 10,
            _ => 4 << 10,
        }
    }

    pub(super) fn play(self, runner: &mut Runner) -> Result<(), Violation> {
        match self {
            Script::Append | Script::LargeBlocks => append(runner),
            Script::Roll => roll(runner),
            Script::Truncate => truncate(runner),
            Script::Retain => retain(runner),
            Script::Drop => drop_and_make_again(runner),
            Script::Lap => lap(runner),
            Script::Stop => stop(runner),
            Script::Frames => frames(runner),
            Script::Retry => retry(runner),
            Script::Snapshots => snapshots(runner),
            Script::RottenSnapshot => rotten_snapshot(runner),
            Script::RottenFrame => rotten_frame(runner),
            Script::Extents => extents(runner),
            Script::GiveUp => give_up(runner),
            Script::TwoLives => two_lives(runner),
            Script::NoPlace => no_place(runner),
            Script::ProducerLimit => producer_limit(runner),
            Script::Ageing => ageing(runner),
            Script::SlowJournal => slow_journal(runner),
            Script::Runs => runs(runner),
            Script::Trim => trim(runner),
            Script::PutBack => put_back(runner),
            Script::Erase => erase(runner),
        }
    }
}

fn append(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    let b = runner.create_as("b", settings())?;
    for (round, size) in [1, 100, 4_000, 4_096, 9_000, 70_000].into_iter().enumerate() {
        runner.append_values(a, &[bytes(size, round)], 1)?;
        runner.append_values(b, &[bytes(10, round), bytes(size / 2, round)], -1)?;
        if round % 2 == 1 {
            runner.drain()?;
        }
    }
    runner.begin_epoch(a)?;
    runner.append_values(a, &[bytes(50, 9)], 1)?;
    runner.drain()?;
    // Leave time for write-back and Marks.
    runner.pass_time(100_000_000)
}

fn roll(runner: &mut Runner) -> Result<(), Violation> {
    let small = LogSettings {
        segment_bytes: 16 << 10,
        ..settings()
    };
    let a = runner.create_as("a", small)?;
    for round in 0..6 {
        runner.append_values(a, &[bytes(6_000, round)], 1)?;
        runner.append_values(a, &[bytes(300, round)], -1)?;
    }
    runner.drain()?;
    runner.pass_time(100_000_000)
}

fn truncate(runner: &mut Runner) -> Result<(), Violation> {
    let small = LogSettings {
        segment_bytes: 16 << 10,
        ..settings()
    };
    let a = runner.create_as("a", small)?;
    for back in [1, 2, 5] {
        for round in 0..4 {
            runner.append_values(a, &[bytes(3_000, round + back)], 1)?;
            runner.append_values(a, &[bytes(700, round)], -1)?;
        }
        runner.drain()?;
        runner.pass_time(20_000_000)?;
        if back > 1 {
            // After the checkpoint, the records below the truncation point are only in the segment.
            runner.checkpoint()?;
        }
        runner.truncate_to(a, runner.end_of(a).saturating_sub(back as u64))?;
        runner.begin_epoch(a)?;
        runner.append_values(a, &[bytes(5_000, 77)], -1)?;
    }
    runner.drain()?;
    runner.pass_time(100_000_000)
}

/// The truncation never becomes durable, so a snapshot must not rely on the records that it kept from being written back.
fn slow_journal(runner: &mut Runner) -> Result<(), Violation> {
    const STALL_NS: u64 = 400_000_000;
    let mut logs = Vec::new();
    for name in ["a", "b", "c", "d", "e", "f"] {
        logs.push(runner.create_as(name, settings())?);
    }
    let other = runner.create_as("other", settings())?;
    runner.append_values(other, &[bytes(50, 0)], -1)?;
    runner.drain()?;
    runner.checkpoint()?;
    for (round, size) in [100, 12_000].into_iter().enumerate() {
        for log in &logs {
            runner.append_values(*log, &[bytes(size, round)], -1)?;
        }
        runner.drain()?;
    }
    runner.begin_checkpoint()?;
    for round in 0..2 {
        runner.stall_journal(When::Nth(0), STALL_NS)?;
        runner.append_values(other, &[bytes(50, round)], -1)?;
        runner.end_turn()?;
    }
    for log in logs {
        runner.truncate_to(log, runner.end_of(log).min(1))?;
    }
    runner.pass_time(STALL_NS / 4)?;
    runner.restart(Crash::Power, false)
}

fn retain(runner: &mut Runner) -> Result<(), Violation> {
    let small = LogSettings {
        segment_bytes: 16 << 10,
        retention_bytes: Some(20_000),
        ..settings()
    };
    let a = runner.create_as("a", small)?;
    for round in 0..8 {
        runner.append_values(a, &[bytes(6_000, round)], -1)?;
    }
    runner.drain()?;
    runner.pass_time(200_000_000)?;
    runner.raise_log_start(a, runner.end_of(a).saturating_sub(1))?;
    runner.append_values(a, &[bytes(6_000, 1)], -1)?;
    runner.drain()?;
    runner.pass_time(200_000_000)
}

fn trim(runner: &mut Runner) -> Result<(), Violation> {
    let limited = LogSettings {
        retention_bytes: Some(100_000),
        ..settings()
    };
    let (a, b) = (
        runner.create_as("a", settings())?,
        runner.create_as("b", limited)?,
    );
    for round in 0..5 {
        for partition in [a, b] {
            runner.append_values(partition, &[bytes(70_000, round)], 1)?;
        }
        runner.drain()?;
    }
    runner.raise_log_start(a, runner.end_of(a).saturating_sub(2))?;
    runner.drain()?;
    runner.check_space_returned()?;
    runner.append_values(a, &[bytes(500, 5)], 1)?;
    runner.drain()
}

fn put_back(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    for round in 0..4 {
        runner.append_values(a, &[bytes(9_000, round)], -1)?;
        runner.drain()?;
        if round == 2 {
            runner.checkpoint()?;
        }
    }
    runner.take_first_segment(a)?;
    runner.append_values(a, &[bytes(5_000, 4)], -1)?;
    runner.drain()?;
    runner.pass_time(100_000_000)?;
    runner.return_first_segment(a)
}

fn erase(runner: &mut Runner) -> Result<(), Violation> {
    const SECRET: &[u8] = b"the number of a credit card";
    const BESIDE_OTHERS: &[u8] = b"a record whose segment stays";
    let dropped = runner.create_as("a", settings())?;
    let (trimmed, kept) = (
        runner.create_as("b", settings())?,
        runner.create_as("c", settings())?,
    );
    runner.append_values(kept, &[BESIDE_OTHERS.to_vec()], -1)?;
    for id in [dropped, trimmed] {
        runner.append_values(id, &[SECRET.to_vec()], -1)?;
        runner.append_values(kept, &[bytes(500, 0)], -1)?;
        runner.drain()?;
        runner.checkpoint()?;
    }
    runner.drop_partition(dropped)?;
    runner.raise_log_start(kept, runner.end_of(kept).min(1))?;
    runner.raise_log_start(trimmed, runner.end_of(trimmed))?;
    runner.append_values(kept, &[bytes(500, 1)], -1)?;
    runner.drain()?;
    runner.check_erased(&[dropped, trimmed], "", SECRET)?;
    runner.check_erased(&[kept], "journal", BESIDE_OTHERS)?;
    runner.append_values(kept, &[bytes(500, 2)], -1)?;
    runner.drain()
}

fn drop_and_make_again(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    runner.append_values(a, &[bytes(6_000, 1)], -1)?;
    runner.drain()?;
    runner.pass_time(20_000_000)?;
    runner.append_values(a, &[bytes(90, 1)], -1)?;
    runner.drain()?;
    runner.drop_partition(a)?;
    let again = runner.create_as("a", settings())?;
    runner.append_values(again, &[bytes(6_000, 2)], -1)?;
    runner.drain()?;
    runner.pass_time(20_000_000)?;
    // The name is reused before the drop completes.
    runner.drop_partition(again)?;
    let once_more = runner.create_as("a", settings())?;
    runner.append_values(once_more, &[bytes(6_000, 3)], -1)?;
    runner.drain()?;
    runner.pass_time(200_000_000)
}

/// Frames 10 and 11 are in flight. A crash tears 10 and keeps 11, and the next incarnation writes a new frame 10 of the
/// same size. After a second crash, 11 must not be replayed.
fn frames(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    let b = runner.create_as("b", settings())?;
    runner.append_values(a, &[bytes(50, 0)], -1)?;
    runner.append_values(b, &[bytes(50, 0)], -1)?;
    runner.drain()?;
    for round in 1..4 {
        for id in [a, b] {
            runner.append_values(id, &[bytes(100, round)], -1)?;
            runner.end_turn()?;
        }
        runner.drain()?;
    }
    Ok(())
}

/// A retry arrives while the original is not durable yet. If it were acknowledged then, a power cut would lose the
/// batch.
fn retry(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    runner.append_values(a, &[bytes(50, 0)], 1)?;
    runner.drain()?;
    for round in 1..4 {
        runner.append_values(a, &[bytes(100, round)], 1)?;
        runner.end_turn()?;
        runner.retry_newest(a)?;
        runner.drain()?;
    }
    runner.retry_truncated(a)?;
    runner.drain()
}

/// The first producer stays quiet while others fill the table; its retry is a duplicate, also after a truncation.
fn producer_limit(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    for producer in 0..MAX_PRODUCERS + 4 {
        if producer == MAX_PRODUCERS + 2 {
            runner.checkpoint()?;
            runner.truncate_to(a, runner.end_of(a).saturating_sub(1))?;
            runner.drain()?;
            runner.begin_epoch(a)?;
        }
        runner.append_values(a, &[bytes(50, producer)], producer as i64)?;
        runner.drain()?;
        runner.retry_oldest(a)?;
        runner.drain()?;
    }
    Ok(())
}

/// The record expires three seconds after it was written, not three seconds after the restart.
fn ageing(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as(
        "a",
        LogSettings {
            retention_ms: Some(3_000),
            ..settings()
        },
    )?;
    runner.append_untimed(a)?;
    runner.drain()?;
    runner.checkpoint()?;
    runner.pass_time(2_000_000_000)?;
    runner.restart(Crash::Power, false)?;
    runner.pass_time(2_000_000_000)?;
    runner.check_expired(a)
}

/// A snapshot overwrites the second to last, which has the same length. A power cut may keep the new header and the old
/// body.
fn snapshots(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    let value = value_of_batch(1024);
    runner.checkpoint()?;
    for _ in 0..4 {
        // Whole blocks, so that no snapshot has a tail of another length.
        for _ in 0..4 {
            runner.append_values(a, &[bytes(value, 1)], -1)?;
            runner.drain()?;
        }
        runner.checkpoint()?;
    }
    // Without appends the append times stay equal, so the body's checksum cannot tell these snapshots apart.
    for start in 1..=12 {
        runner.raise_log_start(a, start)?;
        runner.drain()?;
        runner.checkpoint()?;
    }
    Ok(())
}

/// The newer snapshot is corrupted, so the journal must still reach back to the older one.
fn rotten_snapshot(runner: &mut Runner) -> Result<(), Violation> {
    lap(runner)?;
    runner.rot_after_quiet(Rot::NewestSnapshot)?;
    lap(runner)?;
    runner.rot_after_quiet(Rot::NewestSnapshot)
}

/// The last frame before an idle period is corrupted. Only a Mark distinguishes that from a torn tail.
fn rotten_frame(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    runner.append_values(a, &[bytes(500, 1)], -1)?;
    runner.drain()?;
    runner.append_values(a, &[bytes(600, 2)], -1)?;
    runner.rot_after_quiet(Rot::LastFrame)
}

/// A range that was given up stays so, through journal replay, snapshots, and a truncation above it.
fn give_up(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    for round in 0..3 {
        runner.append_values(a, &[bytes(9_000, round)], -1)?;
    }
    runner.drain()?;
    runner.checkpoint()?;
    runner.checkpoint()?;
    runner.rot_after_quiet(Rot::Segment)?;
    runner.give_up_damage(a)?;
    runner.append_values(a, &[bytes(500, 4)], -1)?;
    runner.drain()?;
    runner.checkpoint()?;
    let end = runner.end_of(a);
    runner.truncate_to(a, end - 1)?;
    runner.drain()?;
    runner.checkpoint()
}

/// A new journal file is started while the last frame of the previous one is stalled, and a checkpoint frees a file
/// with a lower number. A power cut loses the stalled frame. The next incarnation uses the freed file for the same
/// addresses, so two files claim them.
fn two_lives(runner: &mut Runner) -> Result<(), Violation> {
    const HANGS_NS: u64 = 400_000_000;
    let file = JOURNAL_GRAINS * 4096;
    let a = runner.create_as("a", settings())?;
    let mut begun = 0;
    // Until little of the second file is left.
    while runner.journal()? < (1, begun + file - 60_000) {
        runner.append_values(a, &[bytes(9_000, 1)], -1)?;
        runner.drain()?;
        let (files, bytes) = runner.journal()?;
        begun = if files == 0 { bytes } else { begun };
    }
    runner.checkpoint()?;
    runner.begin_checkpoint()?;
    runner.stall_journal(When::Nth(0), HANGS_NS)?;
    runner.append_values(a, &[bytes(9_000, 2)], -1)?;
    runner.end_turn()?;
    runner.append_values(a, &[bytes(60_000, 3)], -1)?;
    runner.end_turn()?;
    runner.pass_time(HANGS_NS / 4)?;
    runner.restart(Crash::Power, false)?;
    for round in 0..4 {
        runner.append_values(a, &[bytes(40_000, round)], -1)?;
        runner.drain()?;
    }
    Ok(())
}

/// A power cut loses the space allocated for accepted records, and the disk then has none left. Checkpoints continue
/// and the journal before them is not replayed, so only the snapshots hold those records.
fn no_place(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    for round in 0..4 {
        runner.append_values(a, &[bytes(3_000, round)], -1)?;
    }
    runner.drain()?;
    runner.restart_without_space()?;
    runner.checkpoint()?;
    runner.checkpoint()?;
    runner.restart(Crash::Power, false)?;
    runner.append_values(a, &[bytes(3_000, 5)], -1)?;
    runner.drain()
}

/// A segment's first batches go through the journal until its name is durable. The second round writes directly, and
/// the third rolls the segment.
fn extents(runner: &mut Runner) -> Result<(), Violation> {
    let small = LogSettings {
        segment_bytes: 256 << 10,
        ..settings()
    };
    let a = runner.create_as("a", small)?;
    let b = runner.create_as("b", settings())?;
    for round in 0..5 {
        for (partition, size) in [(a, 30_000), (b, 50_000), (a, 70), (a, 40_960), (b, 9_000)] {
            runner.append_values(partition, &[bytes(size, round)], 1)?;
        }
        runner.end_turn()?;
        runner.drain()?;
    }
    Ok(())
}

/// No batch is large enough for a write of its own.
fn runs(runner: &mut Runner) -> Result<(), Violation> {
    let partitions = [
        runner.create_as("a", settings())?,
        runner.create_as("b", settings())?,
    ];
    for round in 0..4 {
        for sizes in [
            &[9_000, 12_288, 20_000][..],
            &[10_000, 70, 900, 9_000],
            &[15_000, 300],
        ] {
            for partition in partitions {
                for size in sizes {
                    runner.append_values(partition, &[bytes(*size, round)], 1)?;
                }
            }
            runner.end_turn()?;
        }
        runner.drain()?;
    }
    Ok(())
}

fn lap(runner: &mut Runner) -> Result<(), Violation> {
    let small = LogSettings {
        segment_bytes: 128 << 10,
        ..settings()
    };
    let a = runner.create_as("a", small.clone())?;
    let b = runner.create_as("b", small)?;
    for round in 0..110 {
        runner.append_values(a, &[bytes(20_000, round)], 1)?;
        runner.append_values(b, &[bytes(200, round)], -1)?;
        if round % 4 == 3 {
            runner.drain()?;
        }
    }
    runner.drain()?;
    runner.pass_time(100_000_000)
}

fn stop(runner: &mut Runner) -> Result<(), Violation> {
    let a = runner.create_as("a", settings())?;
    runner.append_values(a, &[bytes(5_000, 1)], 1)?;
    runner.append_values(a, &[bytes(500, 2)], 1)?;
    runner.stop_cleanly()?;
    runner.append_values(a, &[bytes(500, 3)], 1)?;
    runner.drain()
}

/// Length of the only value of a batch of `len` bytes.
fn value_of_batch(len: usize) -> usize {
    let batch = |value: &usize| batch::build(&[&vec![0; *value]], 1_700_000_000_000, Producer::NONE).len();
    // The headers of the batch and its record take fewer than 100 bytes.
    let found = (len.saturating_sub(100)..len).find(|value| batch(value) == len);
    found.expect("every length but a few after a varint grows")
}

fn bytes(len: usize, salt: usize) -> Vec<u8> {
    // Byte `i` is `i + i / 251 + salt * 7`, copied in runs for speed.
    let ramp: [u8; 512] = std::array::from_fn(|i| i as u8);
    let mut bytes = vec![0; len];
    for (run, place) in bytes.chunks_mut(251).enumerate() {
        let (first, len) = ((run * 252 + salt * 7) % 256, place.len());
        place.copy_from_slice(&ramp[first..first + len]);
    }
    bytes
}

fn settings() -> LogSettings {
    LogSettings {
        segment_bytes: 1 << 20,
        segment_ms: u64::MAX,
        retention_bytes: None,
        retention_ms: None,
        max_message_bytes: 1 << 20,
        ages_from_append: false,
        timestamp_type: TimestampType::CreateTime,
        memory: false,
    }
}

/// Returns a small, fixed store configuration.
pub(super) fn store_config(script: Script) -> StoreConfig {
    // Enough files that no checkpoint begins on its own before two of them are full.
    let (journal_files, checkpoint_bytes) = match script {
        Script::TwoLives => (12, 4 << 20),
        _ => (5, 400 << 10),
    };
    StoreConfig {
        journal_file_bytes: JOURNAL_GRAINS * script.grain() as u64,
        journal_files,
        frame_bytes: 32 << 10,
        checkpoint_bytes,
        memory_bytes: 16 << 20,
        dirty_bytes: 1 << 20,
        write_back_bytes: 16 << 10,
        write_back_depth: 4,
        delete_delay_ms: 10,
        retention_check_ms: 20,
        producers: MAX_PRODUCERS,
        burst_bytes: 0,
        extent_bytes: match script {
            Script::Extents => 0,
            Script::Runs => 32 << 10,
            _ => usize::MAX,
        },
        ..StoreConfig::new(7, ShardId(0))
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Script::Append => "append",
            Script::Roll => "roll",
            Script::Truncate => "truncate",
            Script::Retain => "retain",
            Script::Drop => "drop",
            Script::Lap => "lap",
            Script::Stop => "stop",
            Script::Frames => "frames",
            Script::LargeBlocks => "large-blocks",
            Script::Retry => "retry",
            Script::Snapshots => "snapshots",
            Script::RottenSnapshot => "rotten-snapshot",
            Script::RottenFrame => "rotten-frame",
            Script::Extents => "extents",
            Script::GiveUp => "give-up",
            Script::TwoLives => "two-lives",
            Script::NoPlace => "no-place",
            Script::ProducerLimit => "producer-limit",
            Script::Ageing => "ageing",
            Script::SlowJournal => "slow-journal",
            Script::Runs => "runs",
            Script::Trim => "trim",
            Script::PutBack => "put-back",
            Script::Erase => "erase",
        })
    }
}

impl FromStr for Script {
    type Err = String;

    fn from_str(text: &str) -> Result<Script, String> {
        let found = Script::ALL.into_iter().find(|script| script.to_string() == text);
        found.ok_or_else(|| format!("unknown script {text}"))
    }
}
