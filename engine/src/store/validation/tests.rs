//! Tests of batch validation.

use std::assert_matches;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::formats::batch::{BatchBuilder, HEADER_BYTES, NewRecord, attribute, compress, field};
use crate::io::buf::BufSlice;
use crate::types::LeaderEpoch;

const CODECS: RangeInclusive<u16> = 0..=4;
const GZIP: u16 = 1;
const LZ4: u16 = 3;
const ZSTD: u16 = 4;

fn build(codec: u16, times: &[i64], value_bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    let value = vec![7; value_bytes];
    for &timestamp in times {
        let record = NewRecord {
            timestamp,
            key: Some(b"key"),
            value: Some(&value),
            headers: &[(b"a", None), (b"b", Some(b"c"))],
        };
        builder.push(record).unwrap();
    }
    compress(&builder.finish().unwrap(), codec).unwrap()
}

/// Overwrites bytes, then corrects length and checksum.
fn patch(mut batch: Vec<u8>, at: usize, bytes: &[u8]) -> Vec<u8> {
    batch[at..][..bytes.len()].copy_from_slice(bytes);
    seal(batch)
}

fn seal(mut batch: Vec<u8>) -> Vec<u8> {
    let len = (batch.len() - field::LEADER_EPOCH) as u32;
    batch[field::BATCH_LENGTH..][..4].copy_from_slice(&len.to_be_bytes());
    let crc = crc_fast::crc32_iscsi(&batch[field::ATTRIBUTES..]);
    batch[field::CRC..][..4].copy_from_slice(&crc.to_be_bytes());
    batch
}

fn request(token: u64, index: u32, batch: &[u8]) -> AppendRequest {
    AppendRequest {
        token,
        partition: PartitionId {
            index,
            ..PartitionId::default()
        },
        epoch: LeaderEpoch(0),
        batch: BufSlice::copy_of(batch),
        begins_anywhere: false,
        is_awaited: true,
    }
}

fn validate(batch: &[u8], rules: &Rules) -> Result<BatchHeader, Rejection> {
    outcome(batch, rules).result.map(|valid| valid.header)
}

fn outcome(batch: &[u8], rules: &Rules) -> Outcome {
    let mut validator = Validator::new(usize::MAX);
    let mut outcome = validator.submit(request(0, 0, batch), rules.clone());
    while !validator.is_idle() {
        outcome = validator.run().pop();
    }
    outcome.unwrap()
}

fn max_timestamp(batch: &[u8]) -> Result<i64, Rejection> {
    validate(batch, &Rules::default()).map(|header| header.max_timestamp)
}

#[test]
fn a_compacted_log_refuses_a_null_key_in_every_codec() {
    let rules = Rules {
        is_compacted: true,
        decompress: false,
        ..Rules::default()
    };
    for (codec, key) in CODECS.flat_map(|codec| [(codec, None), (codec, Some(&b""[..]))]) {
        let mut builder = BatchBuilder::new();
        for key in [Some(&b"first"[..]), key] {
            builder
                .push(NewRecord {
                    key,
                    ..NewRecord::default()
                })
                .unwrap();
        }
        let batch = compress(&builder.finish().unwrap(), codec).unwrap();
        assert_eq!(
            validate(&batch, &rules).err(),
            key.is_none().then_some(Rejection::NullKey)
        );
        assert!(validate(&batch, &Rules::default()).is_ok());
    }
}

#[test]
fn a_compacted_log_refuses_what_the_cleaner_could_not_expand() {
    let mut batch = build(0, &[1], 40 << 20);
    let second = patch(batch.clone(), HEADER_BYTES + 6, &[2]);
    batch.extend(&second[HEADER_BYTES..]);
    batch[field::LAST_OFFSET_DELTA + 3] = 1;
    batch[field::RECORD_COUNT + 3] = 2;
    let batch = compress(&batch, ZSTD).unwrap();
    let rules = Rules {
        is_compacted: true,
        ..Rules::default()
    };
    assert_eq!(validate(&batch, &rules), Err(Rejection::TooLargeToCompact));
    assert!(validate(&batch, &Rules::default()).is_ok());
}

#[test]
fn the_limit_of_a_decompressed_record_applies_to_compressed_batches_only() {
    // The length of each record that `build` makes with such a value.
    const RECORD_BYTES: usize = 1017;
    for (codec, decompress) in CODECS.flat_map(|codec| [(codec, true), (codec, false)]) {
        let batch = build(codec, &[1, 2], 1000);
        for max in [RECORD_BYTES - 1, RECORD_BYTES] {
            let rules = Rules {
                decompress,
                max_decompressed_record_bytes: Some(max),
                ..Rules::default()
            };
            let expected =
                (codec != 0 && max < RECORD_BYTES).then_some(Rejection::RecordExpandsTooFar { max });
            assert_eq!(validate(&batch, &rules).err(), expected, "{codec} {max}");
        }
    }
}

#[test]
fn a_wrong_or_unset_max_timestamp_is_corrected() {
    for codec in CODECS {
        for stated in [-5, -1, 10, 30, i64::MAX] {
            let batch = patch(
                build(codec, &[10, 30, 20], 70_000),
                field::MAX_TIMESTAMP,
                &stated.to_be_bytes(),
            );
            assert_eq!(max_timestamp(&batch), Ok(30), "codec {codec}, stated {stated}");
        }
        let before_1970 = patch(
            build(codec, &[0, 1], 5),
            field::BASE_TIMESTAMP,
            &(-900i64).to_be_bytes(),
        );
        assert_eq!(max_timestamp(&before_1970), Ok(-1));
    }
}

#[test]
fn every_timestamp_is_held_against_the_bounds() {
    let rules = Rules {
        timestamps: 100..=200,
        ..Rules::default()
    };
    for codec in CODECS {
        for (found, valid) in [(99, false), (100, true), (200, true), (201, false), (-1, true)] {
            let batch = patch(
                build(codec, &[150, found, 150], 5),
                field::MAX_TIMESTAMP,
                &150i64.to_be_bytes(),
            );
            let expected = (!valid).then_some(Rejection::Timestamp {
                found,
                allowed: 100..=200,
            });
            assert_eq!(validate(&batch, &rules).err(), expected, "codec {codec}");
        }
    }
}

#[test]
fn the_append_time_bit_is_cleared_or_refused() {
    let stamping = Rules {
        timestamp_type: TimestampType::LogAppendTime,
        ..Rules::default()
    };
    for codec in CODECS {
        let batch = patch(
            build(codec, &[5], 5),
            field::ATTRIBUTES,
            &(codec | attribute::LOG_APPEND_TIME).to_be_bytes(),
        );
        assert_eq!(validate(&batch, &Rules::default()).unwrap().attributes, codec);
        assert_eq!(validate(&batch, &stamping), Err(Rejection::TimestampType));
    }
}

#[test]
fn a_wrong_count_is_refused() {
    for codec in CODECS {
        for count in [1, 2, 4, i32::MAX] {
            let batch = patch(
                build(codec, &[1, 2, 3], 5),
                field::RECORD_COUNT,
                &count.to_be_bytes(),
            );
            let batch = patch(batch, field::LAST_OFFSET_DELTA, &(count - 1).to_be_bytes());
            assert_matches!(
                max_timestamp(&batch),
                Err(Rejection::Invalid(_)),
                "codec {codec}, count {count}"
            );
        }
    }
}

#[test]
fn a_stream_that_ends_early_or_late_is_refused() {
    for codec in CODECS {
        let batch = build(codec, &[1, 2, 3], 50);
        for len in (HEADER_BYTES..batch.len() + 20).filter(|len| *len != batch.len()) {
            let mut resized = batch.clone();
            resized.resize(len, 0);
            assert!(
                max_timestamp(&seal(resized)).is_err(),
                "codec {codec}, {len} of {}",
                batch.len()
            );
        }
    }
}

#[test]
fn records_may_span_frames_where_kafka_reads_them() {
    let whole = build(0, &[1, 2, 3], 50);
    let (head, body) = whole.split_at(HEADER_BYTES);
    for (codec, valid) in [(GZIP, true), (LZ4, false), (ZSTD, true)] {
        let frame = |part: &[u8]| compress(&seal([head, part].concat()), codec).unwrap();
        let batch = seal([&frame(&body[..9]), &frame(&body[9..])[HEADER_BYTES..]].concat());
        assert_eq!(max_timestamp(&batch).is_ok(), valid, "codec {codec}");
    }
}

#[test]
fn a_record_that_claims_2_gib_is_refused_at_once() {
    let record = [
        0xfe, 0xff, 0xff, 0xff, 0x0f, 0, 0, 0, 1, 0xea, 0xff, 0xff, 0xff, 0x0f,
    ];
    let batch = seal([&build(0, &[1], 0)[..HEADER_BYTES], &record, &vec![0; 1 << 20]].concat());
    assert_eq!(
        max_timestamp(&compress(&batch, ZSTD).unwrap()),
        Err(Rejection::ExpandsTooFar)
    );
}

#[test]
fn without_decompression_only_an_unset_max_timestamp_is_computed() {
    let trusting = Rules {
        decompress: false,
        ..Rules::default()
    };
    for (stated, stored) in [(20i64, 20), (-1, 30)] {
        let batch = patch(
            build(GZIP, &[10, 30], 5),
            field::MAX_TIMESTAMP,
            &stated.to_be_bytes(),
        );
        assert_eq!(validate(&batch, &trusting).unwrap().max_timestamp, stored);
    }
}

#[test]
fn highly_compressible_batches_delay_only_their_partitions() {
    let large = build(ZSTD, &[1], 30 << 20);
    let (plain, small) = (build(0, &[1], 5), build(GZIP, &[1], 5));
    let mut validator = Validator::new(usize::MAX);
    for (token, (index, batch)) in
        (0..).zip([(0, &large), (1, &large), (0, &plain), (0, &small), (2, &small)])
    {
        assert!(
            validator
                .submit(request(token, index, batch), Rules::default())
                .is_none()
        );
    }
    assert!(
        validator
            .submit(request(9, 3, &plain), Rules::default())
            .is_some()
    );
    let (mut order, mut turns) = (Vec::new(), 0);
    while !validator.is_idle() {
        order.extend(
            validator
                .run()
                .into_iter()
                .map(|outcome| outcome.result.unwrap().request.token),
        );
        turns += 1;
    }
    assert_eq!(order, [4, 0, 2, 3, 1]);
    assert!(turns >= 60, "60 MiB in {turns} turns");
    assert_eq!(
        (
            validator.queued.len(),
            validator.queued_bytes,
            validator.running.bytes()
        ),
        (0, 0, 0)
    );
}

/// Snappy is decoded a block at a time, and libzstd's allocations are not visible here.
#[test]
fn memory_does_not_grow_with_the_expansion() {
    for codec in [GZIP, LZ4] {
        let batch = build(codec, &[1], 20 << 20);
        let used = allocation_counter::measure(|| assert_eq!(max_timestamp(&batch), Ok(1)));
        assert!(used.bytes_max < 1 << 20, "codec {codec}: {used:?}");
    }
}

#[test]
fn a_full_validator_is_busy() {
    let batch = build(GZIP, &[1], 5);
    let mut validator = Validator::new(batch.len());
    let mut submit = || {
        validator
            .submit(request(0, 0, &batch), Rules::default())
            .map(|outcome| outcome.result.unwrap_err())
    };
    assert_eq!(
        [submit(), submit(), submit()],
        [None, None, Some(Rejection::Busy)]
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn compression_does_not_change_the_verdict(
        codec in 1..=4u16,
        times in vec(-1..1i64 << 50, 1..6),
        value_bytes in prop_oneof![4 => 0..4usize, 1 => 0..3_000usize],
        edits in vec((any::<prop::sample::Index>(), prop_oneof![0..8u8, any::<u8>()]), 0..3),
    ) {
        let mut batch = build(0, &times, value_bytes);
        for (at, byte) in edits {
            *at.get_mut(&mut batch[HEADER_BYTES..]) = byte;
        }
        let compressed = compress(&batch, codec).unwrap();
        prop_assert_eq!(max_timestamp(&compressed).ok(), max_timestamp(&seal(batch)).ok());
    }

    #[test]
    fn what_passes_can_be_consumed(codec in 1..=4u16, at: prop::sample::Index, byte: u8) {
        let mut damaged = build(codec, &[1, 2, 3], 100);
        *at.get_mut(&mut damaged[HEADER_BYTES..]) = byte;
        let damaged = seal(damaged);
        if max_timestamp(&damaged).is_ok() {
            let plain = batch::plain(&damaged, 1 << 20).unwrap();
            prop_assert_eq!(batch::records(&plain).unwrap().flatten().count(), 3);
        }
    }
}

fn recompressing(codec: u16) -> Rules {
    Rules {
        codec: Some(codec),
        ..Rules::default()
    }
}

/// The outcomes in the order in which they finish, and the turns that they took.
fn run_all(batches: &[(u32, &[u8])], rules: &Rules) -> (Vec<Outcome>, usize) {
    let (mut validator, mut outcomes, mut turns) = (Validator::new(usize::MAX), Vec::new(), 0);
    for (token, (index, batch)) in (0..).zip(batches) {
        outcomes.extend(validator.submit(request(token, *index, batch), rules.clone()));
    }
    while !validator.is_idle() {
        outcomes.extend(validator.run());
        turns += 1;
    }
    (outcomes, turns)
}

#[track_caller]
fn assert_recompressed(outcome: &Outcome, uncompressed: &[u8], codec: u16) {
    let Validated { request, header } = outcome.result.as_ref().unwrap();
    assert_eq!(header.codec(), codec);
    assert_eq!(validate(&request.batch, &Rules::default()), Ok(*header));
    let opened = batch::plain(&request.batch, usize::MAX).unwrap();
    assert!(seal(opened.into_owned()) == uncompressed, "the batch changed");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn recompression_changes_only_the_codec(values in vec((any::<u64>(), 0..40_000usize), 1..8)) {
        let mut builder = BatchBuilder::new();
        for (seed, len) in values {
            let mut rng = crate::io::rng::Rng::new(seed);
            let value: Vec<_> = (0..len).map(|_| rng.below(1 + seed % 256) as u8).collect();
            builder.push(NewRecord { timestamp: len as i64, value: Some(&value), ..NewRecord::default() }).unwrap();
        }
        // With producer id 7, epoch 1 and sequence 9.
        let producer = [0, 0, 0, 0, 0, 0, 0, 7, 0, 1, 0, 0, 0, 9];
        let uncompressed = patch(builder.finish().unwrap(), field::PRODUCER_ID, &producer);
        for (from, to) in CODECS.flat_map(|from| CODECS.map(move |to| (from, to))) {
            let (outcomes, _) = run_all(&[(0, &compress(&uncompressed, from).unwrap())], &recompressing(to));
            assert_recompressed(&outcomes[0], &uncompressed, to);
        }
    }
}

#[test]
fn recompression_handles_records_that_end_with_a_buffer() {
    let overhead = build(0, &[1], 32_000).len() - HEADER_BYTES - 32_000;
    for records in [32_767, 32_768, 32_769, 65_536, 131_072] {
        let uncompressed = build(0, &[1], records - overhead);
        assert_eq!(uncompressed.len() - HEADER_BYTES, records);
        for (from, to) in CODECS.flat_map(|from| CODECS.map(move |to| (from, to))) {
            let (outcomes, _) = run_all(
                &[(0, &compress(&uncompressed, from).unwrap())],
                &recompressing(to),
            );
            assert_recompressed(&outcomes[0], &uncompressed, to);
        }
    }
}

#[test]
fn long_recompressions_take_turns_and_keep_their_partitions_order() {
    let (large, small) = (build(0, &[1; 15], 100_000), build(0, &[1], 10));
    let (slow, ready) = (compress(&large, ZSTD).unwrap(), compress(&small, GZIP).unwrap());
    // The second one is rewound in the middle of its recompression, because the slow queue is taken.
    let batches = [(0, &slow[..]), (1, &slow), (0, &ready), (2, &small)];
    let (outcomes, turns) = run_all(&batches, &recompressing(GZIP));
    assert_eq!(
        outcomes.iter().map(|outcome| outcome.token).collect::<Vec<_>>(),
        [3, 0, 2, 1]
    );
    for (outcome, uncompressed) in outcomes.iter().zip([&small, &large, &small, &large]) {
        assert_recompressed(outcome, uncompressed, GZIP);
    }
    assert!(turns > 30, "{turns}");
}

#[test]
fn the_size_limit_applies_after_recompression() {
    let (batch, size) = (build(ZSTD, &[1; 20], 10_000), build(0, &[1; 20], 10_000).len());
    let limited = |max| Rules {
        max_recompressed_bytes: max,
        ..recompressing(0)
    };
    assert_eq!(validate(&batch, &limited(size)).unwrap().size, size);
    for max in [size - 1, 1000] {
        assert_eq!(
            validate(&batch, &limited(max)),
            Err(Rejection::TooLargeRecompressed { max })
        );
    }
}

#[test]
fn a_batch_that_is_recompressed_is_never_trusted() {
    let miscounted = patch(
        build(GZIP, &[1, 2], 10),
        field::LAST_OFFSET_DELTA,
        &2u32.to_be_bytes(),
    );
    let miscounted = patch(miscounted, HEADER_BYTES - 4, &3u32.to_be_bytes());
    let trusting = |codec| Rules {
        decompress: false,
        ..recompressing(codec)
    };
    assert!(validate(&miscounted, &trusting(GZIP)).is_ok());
    assert_matches!(validate(&miscounted, &trusting(LZ4)), Err(Rejection::Invalid(_)));
}

/// Each record is whether it has a key, and its timestamp. Keys are required, and timestamps up to 100 allowed.
fn outcome_of_records(codec: u16, records: impl IntoIterator<Item = (bool, i64)>) -> Outcome {
    let mut builder = BatchBuilder::new();
    for (has_key, timestamp) in records {
        let record = NewRecord {
            timestamp,
            key: has_key.then_some(&b"key"[..]),
            ..NewRecord::default()
        };
        builder.push(record).unwrap();
    }
    let rules = Rules {
        is_compacted: true,
        timestamps: 0..=100,
        ..Rules::default()
    };
    outcome(&compress(&builder.finish().unwrap(), codec).unwrap(), &rules)
}

#[test]
fn a_rejection_names_its_records() {
    use Violation::{NullKey, Timestamp};
    let listed = |outcome: &Outcome| -> Vec<_> {
        let records = outcome.invalid_records.iter();
        records.map(|record| (record.index, record.violation)).collect()
    };
    for codec in CODECS {
        let keys = outcome_of_records(codec, [(true, 1), (false, 1), (true, -1), (false, 101)]);
        assert_eq!(listed(&keys), [(1, NullKey), (3, NullKey)]);
        assert_eq!(keys.result.err(), Some(Rejection::NullKey));
        let both = outcome_of_records(codec, [(false, 1), (true, 1), (true, 101)]);
        assert_eq!(listed(&both), [(0, NullKey), (2, Timestamp)]);
        assert_matches!(both.result, Err(Rejection::Timestamp { found: 101, .. }));
        let many = outcome_of_records(codec, std::iter::repeat_n((false, 1), 10_001));
        assert_eq!(many.invalid_records.len(), 10_000);
    }
}

#[test]
fn an_inspection_spares_the_decompression_and_changes_no_verdict() {
    let narrow = Rules {
        timestamps: 0..=6,
        ..Rules::default()
    };
    let compacted = Rules {
        is_compacted: true,
        ..Rules::default()
    };
    let recompressing = Rules {
        codec: Some(GZIP),
        ..Rules::default()
    };
    let limited = Rules {
        max_decompressed_record_bytes: Some(20),
        ..Rules::default()
    };
    for codec in CODECS {
        let batch = build(codec, &[5, 9, 7], 20);
        let request = request(1, 0, &batch);
        let inspection = Inspection::of(&request.batch, true);
        for (rules, is_at_once) in [
            (&Rules::default(), true),
            (&compacted, true),
            (&narrow, codec == 0),
            (&limited, codec == 0),
            (&recompressing, codec == GZIP),
        ] {
            let mut validator = Validator::new(usize::MAX);
            let checked = validator.check_inspected(&request, rules, inspection.as_ref());
            assert_eq!(checked.is_ready(), is_at_once, "{codec} {rules:?}");
            let verdict = match checked {
                Poll::Ready(result) => result.map(|it| it.header).map_err(|it| it.reason),
                Poll::Pending => (0..100)
                    .find_map(|_| validator.run().pop())
                    .unwrap()
                    .result
                    .map(|it| it.header),
            };
            assert_eq!(verdict, validate(&batch, rules));
        }
        let cut = seal(batch[..batch.len() - 9].to_vec());
        assert!(Inspection::of(&BufSlice::copy_of(&cut), true).is_none());
    }
    assert!(Inspection::of(&BufSlice::copy_of(&build(ZSTD, &[1], 8 << 20)), true).is_none());
}
