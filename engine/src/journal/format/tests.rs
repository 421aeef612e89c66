//! Round trips and damage of journal structures.

use proptest::prelude::*;

use super::*;
use crate::formats::remote_span::RemoteSpan;
use crate::limits::BLOCK;
use crate::partition::segment::Tail;
use crate::types::{LeaderEpoch, TopicId};

fn partition(index: u32) -> PartitionId {
    PartitionId {
        topic: TopicId([7; 16]),
        index,
    }
}

fn stamp() -> FrameStamp {
    FrameStamp {
        term: Term(3),
        incarnation: 9,
        lsn: Lsn(8192),
        durable_lsn: Lsn(4096),
        prev_lsn: Lsn(4096),
    }
}

/// A batch with a value of `bytes` times `index`.
fn bytes(index: u32, bytes: usize) -> Vec<u8> {
    let mut builder = batch::BatchBuilder::new();
    let value = vec![index as u8; bytes];
    let record = batch::NewRecord {
        value: Some(&value),
        ..batch::NewRecord::default()
    };
    builder.push(record).expect("one small record");
    builder.finish().expect("a record")
}

fn append(index: u32, value: usize) -> (RedoRecord, Body) {
    let bytes = bytes(index, value);
    let batch = PlacedBatch {
        partition: partition(index),
        base: Offset(10),
        next: Offset(11),
        segment: Offset(0),
        pos: Pos(100),
        len: bytes.len() as u32,
        body_at: 0,
        crc: crc32fast::hash(batch::label(&bytes)),
    };
    let record = RedoRecord::Append { batch };
    (record, Body::Inline(vec![BufSlice::copy_of(&bytes)]))
}

fn blocks(index: u32, lead: u32, value: usize) -> (RedoRecord, Body) {
    let (record, _) = append(index, value);
    let bytes = bytes(index, value);
    let mut buf = AppendBuf::with_capacity(lead as usize + bytes.len() + BLOCK);
    buf.append(&vec![3; lead as usize]);
    buf.append(&bytes);
    buf.append_zeros(buf.len().next_multiple_of(BLOCK) - buf.len());
    (
        record,
        Body::Blocks(Blocks {
            slices: vec![buf.slice(0..BLOCK), buf.slice(BLOCK..buf.len())],
            lead,
            len: bytes.len() as u32,
        }),
    )
}

fn join(bufs: &[BufSlice]) -> Vec<u8> {
    bufs.iter().flat_map(|b| b.iter().copied()).collect()
}

#[test]
fn a_frame_round_trips_with_inline_and_block_bodies() {
    let control = RedoRecord::Truncate {
        partition: partition(4),
        offset: Offset(5),
        segment: Offset(0),
        pos: Pos(4100),
        prefix: vec![1, 2, 3, 4],
    };
    let given_up = RedoRecord::GiveUp {
        partition: partition(5),
        from: Offset(6),
        to: Offset(9),
        wall_ms: -1,
    };
    let mut records = vec![
        append(1, 10),
        blocks(2, 100, 39_000),
        append(3, 0),
        (control, Body::None),
        (given_up, Body::None),
        (
            RedoRecord::AcceptLoss {
                partition: partition(6),
            },
            Body::None,
        ),
    ];
    let prev = Directory::of_records(&[RedoRecord::Start { term: Term(3) }]);
    let (bufs, _) = encode_frame(stamp(), &mut records, &prev, 8192);
    let bytes = join(&bufs);
    assert_eq!(bytes.len() % 8192, 0);
    let header = FrameHeader::decode(&bytes, bytes.len() as u64).expect("a valid header");
    assert_eq!(header.frame_len as usize, bytes.len());
    let frame = Frame::new(header, &bytes).expect("whole");
    let back = frame.records().expect("intact");
    frame.verify_body(&back).expect("intact");
    assert_eq!(back, records.iter().map(|(r, _)| r.clone()).collect::<Vec<_>>());
    assert_eq!(
        frame.previous_records().expect("intact"),
        [RedoRecord::Start { term: Term(3) }]
    );
    for record in &back {
        if let RedoRecord::Append { batch } = record {
            let body = frame.body(batch.body_at, batch.len).expect("inside");
            assert!(batch.is(body));
        }
    }
}

fn run_of(lens: &[u32]) -> PlacedRun {
    let RedoRecord::Append { batch: mut next } = append(1, 0).0 else {
        unreachable!()
    };
    let mut batches = lens.iter().map(|len| {
        let batch = PlacedBatch { len: *len, ..next };
        (next.base, next.next, next.pos) = (batch.next, batch.next.plus(300), batch.end());
        RunBatch {
            batch,
            has_header: len % 2 == 0,
        }
    });
    let mut run = PlacedRun::of(batches.next().expect("a batch"));
    batches.for_each(|it| run.push(it));
    run
}

#[test]
fn a_run_round_trips_and_a_small_batch_takes_a_few_bytes() {
    let lens = [70, 1001, 64 << 20, 1000];
    let record = RedoRecord::Run {
        run: Box::new(run_of(&lens)),
    };
    let directory = Directory::of_records(std::slice::from_ref(&record));
    let back = decode_directory(&directory.bytes, 1, directory.crc).expect("intact");
    assert_eq!(back, [record]);
    assert!(run_of(&lens).batches().map(|it| it.batch.len).eq(lens));
    assert_eq!(
        run_of(&[1000; 41]).encoded_bytes() - run_of(&[1000]).encoded_bytes(),
        40 * 8
    );
}

#[test]
fn an_extent_of_an_earlier_release_is_a_run_of_one_batch() {
    let batch = run_of(&[10_000]).batches().next().expect("a batch").batch;
    let mut bytes = Directory::of_records(&[RedoRecord::Append { batch }])
        .bytes
        .to_vec();
    bytes[0] = 8;
    let found = decode_directory(&bytes, 1, crc32fast::hash(&bytes)).expect("intact");
    assert_eq!(
        found,
        [RedoRecord::Run {
            run: Box::new(run_of(&[10_000]))
        }]
    );
    assert_eq!(run_of(&[10_000]).body(), (0..61, 61..61 + 10_100 % BLOCK));
}

#[test]
fn spans_and_horizons_keep_their_stored_bytes() {
    let partition = partition(4);
    let span = RemoteSpan {
        generation: 1,
        start: Offset(2),
        is_start_inherited: true,
        end: Offset(3),
        bytes: 4,
        newest_ms: 5,
        directory: 6,
    };
    let words = |words: &[u64]| {
        words
            .iter()
            .flat_map(|word| word.to_le_bytes())
            .collect::<Vec<_>>()
    };
    let prefix = [vec![1, 0, 0, 0, 1], words(&[2, 3, 4, 5, 6])].concat();
    let span_fields = [words(&[u64::MAX, u64::MAX, 0]), vec![45, 0, 0, 0], prefix].concat();
    let (removed, purged) = (Offset(9), Offset(6));
    for (record, kind, fields) in [
        (RedoRecord::RemoteSpan { partition, span }, 12, span_fields),
        (
            RedoRecord::Horizon {
                partition,
                removed,
                purged,
                source_epoch: LeaderEpoch(7),
            },
            9,
            words(&[9, 6, 7]),
        ),
    ] {
        let stored = [vec![kind, 0, 0, 0, 4, 0, 0, 0], vec![7; 16], fields].concat();
        assert_eq!(
            *Directory::of_records(std::slice::from_ref(&record)).bytes,
            *stored
        );
        assert_eq!(record.dir_bytes(), stored.len());
        assert_eq!(
            RedoRecord::decode(&mut Reader::new(&stored)).as_ref(),
            Ok(&record)
        );
    }
}

#[test]
fn file_header_round_trips() {
    let header = FileHeader {
        usable_bytes: Some(1 << 19),
        takes_runs: true,
        node: 1,
        generation: 2,
        shard: 3,
        incarnation: 4,
        first_lsn: Lsn(5),
        prev_end: Lsn(6),
        checkpoint_lsn: Lsn(7),
        grain: 4096,
        file_bytes: 1 << 20,
        files: 5,
    };
    let bytes = header.encode();
    assert_eq!(FileHeader::decode(&bytes), Ok(header));
    for bit in 0..FILE_HEADER_BYTES * 8 {
        let mut bad = bytes.to_vec();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(FileHeader::decode(&bad).is_err(), "bit {bit}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn one_flipped_bit_anywhere_is_seen(bit in 0usize..40_960 * 8) {
        let mut records = vec![append(1, 700), blocks(2, 8, 33_000)];
        let (bufs, _) = encode_frame(stamp(), &mut records, &Directory::of_records(&[RedoRecord::Mark]), 4096);
        let mut bytes = join(&bufs);
        prop_assume!(bit < bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        let seen = FrameHeader::decode(&bytes, bytes.len() as u64)
            .and_then(|header| Frame::new(header, &bytes))
            .and_then(|frame| {
                frame.previous_records()?;
                frame.verify_body(&frame.records()?)
            });
        // Between the header's content and its checksum lie reserved bytes, which the header's checksum covers too.
        prop_assert!(seen.is_err());
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..512), count in any::<u32>()) {
        let _ = FileHeader::decode(&bytes);
        let _ = FrameHeader::decode(&bytes, 1 << 20);
        let crc = crc32fast::hash(&bytes);
        let _ = decode_directory(&bytes, count.min(MAX_RECORDS as u32), crc);
    }
}

/// Appends batches with values of these sizes to two tails, and checks their frames with the decoder. Returns the bytes of
/// the frames, and how many of them were copied.
fn journal_through_tails(values: &[(usize, usize)], frame_bytes: usize) -> (usize, usize) {
    let mut tails = [Tail::new(Pos(0), &[]), Tail::new(Pos(0), &[9; BLOCK - 7])];
    let (mut group, mut prev) = (Group::default(), Directory::default());
    let mut expected = std::collections::VecDeque::new();
    for (index, &(tail, value)) in (1..).zip(values) {
        let (tail, batch) = (&mut tails[tail], bytes(index, value));
        let from = tail.end();
        tail.append(&batch);
        group.push(append(index, value).0, tail.slices(from, tail.end()));
        expected.push_back(batch);
    }
    let chunks: Vec<BufSlice> = tails
        .iter()
        .flat_map(|tail| tail.slices(Pos(0), tail.end()))
        .collect();
    let is_copied = |buf: &&BufSlice| {
        !chunks
            .iter()
            .any(|chunk| chunk.as_ptr_range().contains(&buf.as_ptr()))
    };
    let limits = Limits {
        bytes: frame_bytes,
        room: usize::MAX,
    };
    let (mut total, mut copied) = (0, 0);
    while !group.is_empty() {
        let reserved = FRAME_HEADER_BYTES + prev.len() + group.room();
        let layout = group.lay_out(limits, prev.len(), BLOCK);
        let bufs = group.encode(&layout, stamp(), 1, &mut prev);
        assert!(
            bufs.iter()
                .all(|buf| buf.block_offset() == 0 && buf.len().is_multiple_of(BLOCK))
        );
        let bytes = join(&bufs);
        assert_eq!(bytes.len(), layout.frame_bytes);
        assert!(bytes.len() <= (reserved - group.room()).next_multiple_of(BLOCK));
        let frame = Frame::new(FrameHeader::decode(&bytes, u64::MAX).unwrap(), &bytes).unwrap();
        let records = frame.records().unwrap();
        frame.previous_records().unwrap();
        frame.verify_body(&records).unwrap();
        for batch in records.iter().filter_map(RedoRecord::full_batch) {
            assert!(frame.body(batch.body_at, batch.len).unwrap() == expected.pop_front().unwrap());
        }
        total += bytes.len();
        copied += bufs.iter().filter(is_copied).map(|buf| buf.len()).sum::<usize>();
    }
    assert_eq!((expected.len(), group.room()), (0, 0));
    (total, copied)
}

#[test]
fn adjacent_batches_share_their_blocks_after_one_gap() {
    let (total, copied) = journal_through_tails(&[(1, 16_000); 8], usize::MAX);
    assert!(
        total <= 8 * 16_200 + 2 * BLOCK && copied <= 3 * BLOCK,
        "{copied} of {total}"
    );
}

#[test]
fn a_reused_block_keeps_nothing_of_its_last_frame() {
    let values = [3000, 10, 2000, 9000, 0, 3700, 1].map(|value| (0, value));
    assert_eq!(journal_through_tails(&values, 1), (9 * BLOCK, 9 * BLOCK));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn any_mix_of_copied_and_shared_batches_decodes(
        values in proptest::collection::vec((0usize..2, prop_oneof![0usize..5000, 4000usize..50_000]), 1..16),
        frame_bytes in 1usize..300_000,
    ) {
        journal_through_tails(&values, frame_bytes);
    }
}
