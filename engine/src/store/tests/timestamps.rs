//! Lookups by time.

use super::*;

fn compressed(codec: u16, times: &[i64], value_bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    let value = vec![0; value_bytes];
    for &timestamp in times {
        builder
            .push(NewRecord {
                timestamp,
                value: Some(&value),
                ..NewRecord::default()
            })
            .unwrap();
    }
    batch::compress(&builder.finish().unwrap(), codec).unwrap()
}

pub(super) fn found(rig: &mut Rig) -> Option<(u64, i64)> {
    let hit = rig.wait(|event| match event {
        StoreEvent::TimeFound { result, .. } => Some(result.clone().unwrap()),
        _ => None,
    });
    hit.map(|(offset, timestamp)| (offset.0, timestamp))
}

fn max_below(rig: &mut Rig, limit: u64) -> Option<(u64, i64)> {
    rig.call(|store, now, out| store.offset_of_max_timestamp(now, 1, P, Offset(limit), out));
    found(rig)
}

fn delete_below(rig: &mut Rig, offset: u64) {
    rig.store.set_high_watermark(P, Offset(offset));
    rig.call(|store, now, out| store.set_log_start(now, 50, P, Offset(offset), out));
}

#[test]
fn a_lookup_in_a_large_expansion_is_exact_and_runs_in_slices() {
    let mut rig = Rig::new();
    rig.append_batch(P, &compressed(4, &[10, 20, 30, 40], 8 << 20));
    rig.settle();
    for (log_start, expected) in [(0, (2, 30)), (3, (3, 40))] {
        rig.events.clear();
        rig.call(|store, now, out| store.offset_for_time(now, 1, P, 25, Offset(4), out));
        rig.call(|store, now, out| store.turn_end(now, out));
        assert!(rig.events.is_empty());
        assert_eq!(rig.store.next_wake(), Some(0));
        delete_below(&mut rig, log_start);
        assert_eq!(found(&mut rig), Some(expected));
    }
}

#[test]
fn the_max_timestamp_is_that_of_the_committed_records_also_after_a_restart() {
    let mut rig = Rig::new();
    assert_eq!(max_below(&mut rig, 0), None);
    // Three segments; the maximum lies in the second.
    let times: Vec<i64> = (0..70).map(|i| if i < 45 { i + i % 3 * 5 } else { 1 }).collect();
    for &time in &times {
        rig.append_batch(P, &batch_of(&[1; 10_000], time, None));
        rig.settle();
    }
    for _ in 0..2 {
        for limit in (0..=times.len()).rev() {
            let expected = (0..)
                .zip(times[..limit].iter().copied())
                .min_by_key(|(_, time)| -time);
            assert_eq!(max_below(&mut rig, limit as u64), expected, "below {limit}");
        }
        rig.checkpoint();
        rig = rig.restart(Crash::Power);
    }
}

/// The responses of Kafka 4.4.
#[test]
fn the_max_timestamp_may_be_unset_or_below_the_log_start() {
    let mut rig = Rig::new();
    rig.append_batch(P, &compressed(1, &[-1, -1], 1));
    rig.settle();
    assert_eq!(max_below(&mut rig, 2), Some((0, -1)));
    rig.append_batch(P, &compressed(1, &[10, 19, 11], 1));
    rig.settle();
    delete_below(&mut rig, 4);
    assert_eq!(max_below(&mut rig, 5), Some((3, 19)));
}

/// Earlier versions stored such batches, and so does a leader with validation turned off.
#[test]
fn a_batch_that_cannot_be_decompressed_replicates_and_is_found_as_a_whole() {
    let mut bytes = compressed(1, &[10, 20], 1);
    bytes[batch::HEADER_BYTES..].fill(0xff);
    let mut header = batch::peek(&bytes).unwrap();
    // Makes stamping renew the checksum.
    header.max_timestamp = 30;
    batch::stamp(&mut bytes, &mut header, Offset(0), LeaderEpoch(1), None);
    let mut rig = Rig::new();
    rig.call(|store, now, out| store.copy(now, 9, P, BufSlice::copy_of(&bytes), true, out));
    rig.settle();
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(rig.read(P, Offset(0)).unwrap().batches[0].to_vec(), bytes);
    assert_eq!(max_below(&mut rig, 2), Some((0, 30)));
}
