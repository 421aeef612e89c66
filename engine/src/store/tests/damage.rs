//! Damage in the journal and in snapshots: what is discarded, fenced or kept (`docs/internals/storage.md`).

use std::assert_matches;

use super::lifecycle::zero;
use super::scrub::flip;
use super::*;
use crate::formats::index::{IndexBuilder, SegmentKey};
use crate::journal::{FILE_HEADER_BYTES, FRAME_HEADER_BYTES, FileHeader, FrameHeader};
use crate::names::SNAPSHOT_FILES;
use crate::partition::segment::IndexState;

/// A frame on the disk.
struct OnDisk {
    path: String,
    pos: u64,
    header: FrameHeader,
}

const DIR: &str = "journal/1/0";

/// The journal frames of the latest run, by LSN.
fn frames(disk: &SimDisk) -> Vec<OnDisk> {
    let grain = config().journal_file_bytes.min(4096);
    let mut found = Vec::new();
    for name in disk.names(DIR).expect("a journal") {
        let path = format!("{DIR}/{}", name.name);
        let bytes = disk.peek(&path).expect("a file");
        let Ok(file) = FileHeader::decode(&bytes) else {
            continue;
        };
        let mut pos = grain;
        while pos < bytes.len() as u64 {
            let header = FrameHeader::decode(&bytes[pos as usize..], bytes.len() as u64 - pos);
            let ours = |h: &FrameHeader| {
                h.lsn.0 == file.first_lsn.0 + pos - grain && h.incarnation == file.incarnation
            };
            match header.ok().filter(ours) {
                Some(header) => {
                    let len = u64::from(header.frame_len);
                    let path = path.clone();
                    found.push(OnDisk { path, pos, header });
                    pos += len;
                }
                None => break,
            }
        }
    }
    found.sort_by_key(|f| f.header.lsn);
    found
}

/// A log of `count` records, one frame each, nothing in segments; and the number of frames before them.
fn one_frame_each(count: usize) -> (Rig, usize) {
    frames_of((0..count).map(plain))
}

/// The same with these batches.
fn frames_of(batches: impl Iterator<Item = Vec<u8>>) -> (Rig, usize) {
    let mut rig = Rig::new();
    let before = frames(&rig.disk).len();
    append_frames(&mut rig, batches);
    (rig, before)
}

/// A batch without a producer id.
fn plain(i: usize) -> Vec<u8> {
    batch_of(&small(i), 5, None)
}

/// Appends batches, one frame each.
fn append_frames(rig: &mut Rig, batches: impl IntoIterator<Item = Vec<u8>>) {
    for batch in batches {
        let end = rig.view(P).log_end;
        rig.append_batch(P, &batch);
        // The first append waits for segment space; then each turn issues one frame.
        while rig.view(P).durable_end <= end {
            rig.turn();
        }
    }
}

/// Flips a bit of the batch in the frame, and of the part that `part` names; or of that alone.
fn damage(disk: &mut SimDisk, frame: &OnDisk, part: &str) {
    let (header, directory) = (40, 128 + 30);
    let batch = u64::from(frame.header.frame_len) - 2500;
    let places = match part {
        "header" => vec![header, batch],
        "directory" => vec![directory, batch],
        "body" => vec![batch],
        "header alone" => vec![header],
        "directory alone" => vec![directory],
        "padding" => vec![u64::from(frame.header.frame_len) - 1],
        other => panic!("{other}"),
    };
    for at in places {
        assert!(disk.flip_bit(&frame.path, frame.pos + at, 3));
    }
}

/// A log of `count` records, of which those at `lost` were lost with their frames.
pub(super) fn lose_frames(count: usize, lost: &[(usize, &str)]) -> Rig {
    lose_frames_of((0..count).map(plain), lost)
}

/// The same with these batches.
pub(super) fn lose_frames_of(batches: impl Iterator<Item = Vec<u8>>, lost: &[(usize, &str)]) -> Rig {
    let (mut rig, before) = frames_of(batches);
    rig.settle();
    let rot = |disk: &mut SimDisk| {
        let frames = frames(disk);
        lost.iter()
            .for_each(|(index, part)| damage(disk, &frames[before + index], part));
    };
    rig.try_restart(Crash::Kill, rot).expect("recovery")
}

/// A log whose third batch ended a segment and is lost without a trace, and its batches. Each has its own producer.
pub(super) fn lose_the_end_of_a_segment() -> (Rig, Vec<Vec<u8>>) {
    let produced = |i: usize| batch_of(&small(i), 5, Some((i as i64, 0)));
    let (mut rig, before) = frames_of((0..3).map(produced));
    let no = rig.store.find_no(P).expect("known");
    rig.call(|store, _, out| store.roll(no, out));
    append_frames(&mut rig, (3..6).map(produced));
    rig.settle();
    let log = super::following::batches(&mut rig, 0);
    let rot = |disk: &mut SimDisk| {
        let frames = frames(disk);
        (2..4).for_each(|index| damage(disk, &frames[before + index], "header"));
        flip(disk, 2);
    };
    (rig.try_restart(Crash::Kill, rot).expect("recovery"), log)
}

/// A log of ten records whose last one is lost, and with it the frame that repeats what it held.
pub(super) fn lose_the_last_frames() -> Rig {
    let (mut rig, before) = one_frame_each(10);
    rig.settle();
    rig.append_to(Q, &small(1));
    rig.settle();
    let rot = |disk: &mut SimDisk| {
        let frames = frames(disk);
        // The record's frame and the `Mark` after it.
        (9..11).for_each(|index| damage(disk, &frames[before + index], "header"));
    };
    rig.try_restart(Crash::Kill, rot).expect("recovery")
}

#[test]
fn damage_below_the_promise_is_fenced_to_its_offsets() {
    // (frames damaged, the part), the damaged offsets.
    type Case<'a> = (&'a [(usize, &'a str)], &'a [u64]);
    let table: &[Case<'_>] = &[
        (&[(4, "header")], &[4]),
        (&[(4, "directory")], &[4]),
        (&[(4, "body")], &[4]),
        (&[(0, "body")], &[0]),
        (&[(4, "body"), (5, "body")], &[4, 5]),
        (&[(4, "body"), (5, "header")], &[4, 5]),
        (&[(4, "header"), (5, "body")], &[4, 5]),
        (&[(4, "header"), (5, "header")], &[4, 5]),
        (&[(4, "directory"), (5, "directory")], &[4, 5]),
        (&[(2, "header"), (3, "header"), (4, "header")], &[2, 3, 4]),
        // The `Mark` after the last record proves that it was durable.
        (&[(9, "header")], &[9]),
        (&[(9, "body")], &[9]),
        // Intact batches in a damaged frame are kept if a directory lists them.
        (&[(4, "header alone")], &[]),
        (&[(4, "directory alone")], &[]),
        (&[(4, "padding")], &[]),
        (&[(9, "header alone")], &[]),
        (&[(4, "header alone"), (5, "directory alone")], &[]),
        (&[(4, "header alone"), (5, "header alone")], &[4]),
        (&[(4, "directory alone"), (5, "padding")], &[]),
    ];
    for (parts, lost) in table {
        let (mut rig, before) = one_frame_each(10);
        rig.settle();
        let mut rig = rig
            .try_restart(Crash::Kill, |disk| {
                let frames = frames(disk);
                for (index, part) in *parts {
                    damage(disk, &frames[before + index], part);
                }
            })
            .expect("recovery");
        assert!(rig.report.damaged_frames > 0, "{parts:?}: {:?}", rig.report);
        assert_eq!(rig.view(P).log_end, Offset(10), "{parts:?}");
        for _ in 0..2 {
            let (values, damaged) = rig.survey(P);
            assert_eq!(damaged, *lost, "{parts:?}");
            let kept: Vec<(u64, Vec<u8>)> = (0..10)
                .filter(|i| !lost.contains(i))
                .map(|i| (i, small(i as usize)))
                .collect();
            assert_eq!(values, kept, "{parts:?}");
            // Later it comes from the segment and from a snapshot that knows the damage.
            rig.checkpoint();
            rig = rig.restart(Crash::Power);
        }
    }
}

/// This holds for one or many damaged frames in a row, even if the copies of their directories are lost too.
#[test]
fn what_its_segments_have_is_not_lost_with_the_journal() {
    let values: Vec<_> = (0..25).map(value).collect();
    for (from, to) in [(5, 6), (5, 7), (5, 8), (3, 11), (8, 20), (2, 24), (0, 3)] {
        for crash in [Crash::Kill, Crash::Power] {
            let case = format!("frames {from}..{to}, then {crash:?}");
            let (mut rig, before) = frames_of(values.iter().map(|value| batch_of(value, 5, None)));
            rig.settle();
            rig.pass(2_000);
            let mut rig = rig
                .try_restart(Crash::Kill, |disk| {
                    for frame in &frames(disk)[before + from..before + to] {
                        zero(
                            disk,
                            frame.path.clone(),
                            frame.pos,
                            u64::from(frame.header.frame_len),
                        );
                    }
                })
                .expect("recovery");
            assert!(rig.report.damaged_frames > 0, "{case}");
            for life in 0..3 {
                assert_eq!(rig.view(P).fenced, None, "{case}, life {life}");
                let (found, damaged) = rig.survey(P);
                assert_eq!(damaged, [], "{case}, life {life}");
                assert!(
                    found
                        .into_iter()
                        .map(|(_, value)| value)
                        .eq(values.iter().cloned()),
                    "{case}, life {life}"
                );
                if life == 1 {
                    rig.checkpoint();
                }
                rig = rig.restart(crash);
            }
        }
    }
}

/// A sealed segment's index covers bytes that were written back before the journal was corrupted. Recovery holds zeros
/// for them in memory, and the later batches of the same interval must still be found.
#[test]
fn records_behind_damage_are_served_though_an_index_file_knows_nothing_of_it() {
    for lost in 3..10 {
        let values: Vec<_> = (0..14).map(|i| vec![i + 1; 30_000]).collect();
        let mut rig = Rig::new();
        append_frames(&mut rig, values[..3].iter().map(|value| batch_of(value, 5, None)));
        // The segment then predates its replayed part, so replay does not build its index.
        rig.checkpoint();
        let before = frames(&rig.disk).len();
        append_frames(&mut rig, values[3..].iter().map(|value| batch_of(value, 5, None)));
        rig.settle();
        let index = format!("logs/{}/{:020}.index", P.dir_name(), 0);
        assert!(rig.disk.peek(&index).is_some_and(|bytes| !bytes.is_empty()));
        let mut rig = rig
            .try_restart(Crash::Kill, |disk| {
                let frames = frames(disk);
                damage(disk, &frames[before + lost - 3], "body");
                // Otherwise the segment would still have the record.
                flip(disk, lost as u64);
            })
            .expect("recovery");
        assert_eq!(rig.report.damaged_frames, 1, "{lost}");
        for _ in 0..3 {
            let (found, damaged) = rig.survey(P);
            assert_eq!(damaged, [lost as u64]);
            let kept = values.iter().enumerate().filter(|(i, _)| *i != lost);
            let kept: Vec<_> = kept.map(|(i, value)| (i as u64, value.clone())).collect();
            assert!(found == kept, "record {lost} is lost, {} are found", found.len());
            rig = rig.restart(Crash::Kill);
        }
    }
}

/// However wrong an index is, a read below the log end returns data.
#[test]
fn an_index_that_leads_nowhere_is_built_again() {
    let (mut rig, _) = one_frame_each(3);
    let no = rig.store.find_no(P).expect("known");
    let segment = rig.store.log_mut(no).expect("known").active_mut();
    let key = SegmentKey {
        partition: P,
        base: segment.base,
    };
    let mut wrong = IndexBuilder::new(key);
    assert!(wrong.add_hole(Pos(1000), Offset(1), 5));
    assert!(wrong.add_hole(segment.end(), Offset(3), 5));
    segment.index = IndexState::Ready(wrong);
    for offset in [1, 2, 0] {
        let read = rig.read(P, Offset(offset)).expect("it is there");
        assert!(read.next > Offset(offset), "at {offset}");
    }
    assert_eq!(rig.read_all(), (0..3).map(small).collect::<Vec<_>>());
}

#[test]
fn a_torn_tail_is_truncated_and_nothing_is_fenced() {
    for part in ["header", "directory", "body"] {
        let (rig, before) = one_frame_each(6);
        // No later frame proves the last record durable, so it may be a torn write.
        let mut rig = rig
            .try_restart(Crash::Kill, |disk| {
                let frames = frames(disk);
                assert_eq!(frames.len(), before + 6, "no Mark yet");
                damage(disk, &frames[before + 5], part);
            })
            .expect("recovery");
        assert_eq!((rig.report.damaged_frames, rig.report.fenced), (0, 0), "{part}");
        assert_eq!(rig.view(P).log_end, Offset(5), "{part}");
        rig.append_durably(&small(77));
        let mut expect: Vec<_> = (0..5).map(small).collect();
        expect.push(small(77));
        assert_eq!(rig.read_all(), expect);
        assert_eq!(rig.restart(Crash::Power).read_all(), expect, "{part}");
    }
}

#[test]
fn a_damaged_file_header_loses_nothing() {
    // Mark, version, incarnation, checksum.
    for at in [0, 4, 7, 20, 92] {
        let (mut rig, _) = one_frame_each(10);
        rig.settle();
        let flip = |disk: &mut SimDisk| assert!(disk.flip_bit(&format!("{DIR}/000"), at, 1));
        let mut rig = rig.try_restart(Crash::Kill, flip).expect("recovery");
        assert_eq!(
            rig.read_all(),
            (0..10).map(small).collect::<Vec<_>>(),
            "byte {at}"
        );
    }
}

/// Puts bytes where an earlier use of a journal file may have left a client's record.
fn plant(disk: &mut SimDisk, path: &str, pos: u64, bytes: &[u8]) {
    let before = disk.peek(path).expect("a file");
    for (at, byte) in (pos..).zip(bytes) {
        let bits = (0..8).filter(|bit| (byte ^ before[at as usize]) >> bit & 1 == 1);
        bits.for_each(|bit| assert!(disk.flip_bit(path, at, bit)));
    }
}

#[test]
fn a_frame_that_was_rehearsed_on_another_disk_is_not_replayed() {
    let (rehearsal, _) = one_frame_each(3);
    let forged = frames(&rehearsal.disk).pop().expect("a frame");
    let file = rehearsal.disk.peek(&forged.path).expect("a file");
    let bytes = &file[forged.pos as usize..][..forged.header.frame_len as usize];
    // The rehearsal's own seed gives its incarnation, and shows that nothing else tells the frame from a real one.
    for (seed, records) in [(1, 3), (2, 2)] {
        let mut rig = Rig::start(SimDisk::new(seed, SimConfig::default()), 1);
        append_frames(&mut rig, (0..2).map(plain));
        let last = frames(&rig.disk).pop().expect("a frame");
        assert_eq!(last.pos + u64::from(last.header.frame_len), forged.pos);
        let forge = |disk: &mut SimDisk| plant(disk, &forged.path, forged.pos, bytes);
        let mut rig = rig.try_restart(Crash::Kill, forge).expect("recovery");
        assert_eq!(rig.read_all().len(), records, "seed {seed}");
    }
}

#[test]
fn a_damaged_file_header_is_not_rebuilt_from_a_forged_frame() {
    const GAP: u64 = 100 * 4096;
    let (mut rig, _) = one_frame_each(10);
    rig.settle();
    let forge = |disk: &mut SimDisk| {
        let OnDisk { path, pos, header } = frames(disk).pop().expect("a frame");
        let mut bytes = disk.peek(&path).expect("a file")[pos as usize..][..FRAME_HEADER_BYTES].to_vec();
        bytes[16..24].copy_from_slice(&(u64::MAX - 100).to_le_bytes());
        bytes[24..32].copy_from_slice(&header.lsn.plus(GAP).0.to_le_bytes());
        let (content, crc) = bytes.split_at_mut(FRAME_HEADER_BYTES - 4);
        crc.copy_from_slice(&crc32fast::hash(content).to_le_bytes());
        plant(disk, &path, pos + GAP, &bytes);
        assert!(disk.flip_bit(&path, 0, 1));
    };
    let mut rig = rig.try_restart(Crash::Kill, forge).expect("recovery");
    assert_eq!(rig.read_all(), (0..10).map(small).collect::<Vec<_>>());
}

/// An intact header of another version is not damage, so the file must not be overwritten.
#[test]
fn a_journal_file_of_another_version_is_refused() {
    let (mut rig, _) = one_frame_each(10);
    rig.settle();
    let path = format!("{DIR}/000");
    let later = |disk: &mut SimDisk| {
        let mut header = disk.peek(&path).expect("a file")[..FILE_HEADER_BYTES].to_vec();
        header[4] = 9;
        let crc = crc32fast::hash(&header[..FILE_HEADER_BYTES - 4]);
        header[FILE_HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        let before = disk.peek(&path).expect("a file");
        for (at, (new, old)) in header.iter().zip(before).enumerate() {
            let bits = (0..8).filter(|bit| (new ^ old) >> bit & 1 == 1);
            bits.for_each(|bit| assert!(disk.flip_bit(&path, at as u64, bit)));
        }
    };
    let refused = rig.try_restart(Crash::Kill, later).err();
    let reported = |error: &RecoverError| error.to_string().contains("format version 9");
    assert!(refused.as_ref().is_some_and(reported), "{refused:?}");
}

/// Frames 10 and 11 are in flight. A crash tears 10 and leaves 11. The next run writes a frame 10' of the same size and
/// crashes too. Frame 11 must not be replayed after 10'.
#[test]
fn a_frame_of_an_earlier_term_is_not_replayed() {
    let (mut rig, before) = one_frame_each(10);
    rig.append(&small(10));
    rig.call(|store, now, out| store.turn_end(now, out));
    rig.append(&small(11));
    rig.call(|store, now, out| store.turn_end(now, out));
    while rig.view(P).durable_end < Offset(12) {
        rig.turn();
    }
    let mut rig = rig
        .try_restart(Crash::Kill, |disk| {
            let frames = frames(disk);
            let (ten, eleven) = (&frames[before + 10], &frames[before + 11]);
            assert!(eleven.header.durable_lsn <= ten.header.lsn, "both were in flight");
            damage(disk, ten, "header");
        })
        .expect("recovery");
    assert_eq!(rig.view(P).log_end, Offset(10));
    rig.append_durably(&vec![99; small(10).len()]);
    let mut rig = rig.restart(Crash::Power);
    let values = rig.read_all();
    assert_eq!(values.len(), 11);
    assert_eq!(values[10], vec![99; small(10).len()]);
}

/// Appends until the journal has gone round several times, checkpoints included.
fn laps(rig: &mut Rig, from: usize, count: usize) {
    for i in from..from + count {
        rig.append(&value(i));
        rig.settle();
    }
}

fn flip_snapshot(disk: &mut SimDisk, name: &str) {
    assert!(disk.flip_bit(&format!("{DIR}/{name}"), 50, 0));
}

/// Name of the snapshot with the higher number.
fn newer(disk: &SimDisk) -> &'static str {
    let number = |name: &str| {
        let bytes = disk.peek(&format!("{DIR}/{name}")).unwrap_or_default();
        crate::partition::snapshot::SnapshotHeader::decode(&bytes, bytes.len() as u64).map_or(0, |h| h.number)
    };
    let newest = SNAPSHOT_FILES.into_iter().max_by_key(|name| number(name));
    newest.expect("there are three")
}

#[test]
fn the_journal_wraps_and_the_older_snapshot_is_enough() {
    let mut rig = Rig::new();
    laps(&mut rig, 0, 900);
    assert!(rig.store.commit_stats().files_taken > 3 * 8, "several laps");
    assert!(rig.store.stats().checkpoints > 3);
    let expect: Vec<_> = (0..900).map(value).collect();
    let mut rig = rig
        .try_restart(Crash::Power, |disk| flip_snapshot(disk, newer(disk)))
        .expect("recovery");
    assert!(rig.report.older_snapshot || rig.report.snapshot > 0);
    assert_eq!(rig.read_all(), expect);
    // After a restart the older one counts too: what lies between the two must not be recycled.
    laps(&mut rig, 900, 30);
    let mut rig = rig
        .try_restart(Crash::Power, |disk| flip_snapshot(disk, newer(disk)))
        .expect("recovery");
    assert_eq!(rig.read_all(), (0..930).map(value).collect::<Vec<_>>());
}

#[test]
fn all_snapshots_lost_after_recycling_is_an_error_and_never_a_truncation() {
    let mut rig = Rig::new();
    laps(&mut rig, 0, 600);
    let lost = rig.try_restart(Crash::Power, |disk| {
        SNAPSHOT_FILES.iter().for_each(|name| flip_snapshot(disk, name));
    });
    assert_matches!(lost.err(), Some(RecoverError::Damaged { shard: 0, .. }));
}

#[test]
fn a_snapshot_promises_the_frames_below_it() {
    let (mut rig, before) = one_frame_each(10);
    rig.settle();
    rig.checkpoint();
    let damaged_before = |disk: &mut SimDisk| {
        // The last frames before the snapshot are corrupted, and no later frame proves them durable.
        let frames = frames(disk);
        frames[before + 9..]
            .iter()
            .for_each(|frame| damage(disk, frame, "header"));
    };
    let mut rig = rig.try_restart(Crash::Kill, damaged_before).expect("recovery");
    assert_eq!(rig.view(P).log_end, Offset(10), "the snapshot holds it");
    rig.append_durably(&small(10));
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(rig.read_all(), (0..11).map(small).collect::<Vec<_>>());
}

#[test]
fn a_linger_does_not_keep_the_store_from_starting() {
    let cfg = StoreConfig {
        linger_ns: 5_000_000,
        ..config()
    };
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, cfg, settings()).expect("recovery");
    rig.append_durably(&small(0));
    assert_eq!(rig.restart(Crash::Power).read_all(), [small(0)]);
}
