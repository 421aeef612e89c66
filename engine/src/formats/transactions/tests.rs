//! The table against a plain reading of the log, under random appends, commits and truncations.

use super::*;
use crate::formats::batch::{self, BatchBuilder, NewRecord};
use crate::io::rng::Rng;

/// A producer, and the outcome if the batch is a marker. Each batch has one offset.
type Step = (i64, Option<bool>);

fn record(table: &mut TransactionTable, offset: usize, (producer_id, outcome): Step) {
    let marker = outcome.map(|is_commit| Marker {
        producer_id,
        is_commit,
        ..Marker::default()
    });
    let mut data = BatchBuilder::new();
    data.producer(producer_id, 0, 0).transactional();
    data.push(NewRecord::default()).unwrap();
    let bytes = marker.map_or_else(|| data.finish().unwrap(), |marker| marker.encode(0));
    let header = BatchHeader {
        base_offset: Offset(offset as u64),
        ..batch::peek(&bytes).unwrap()
    };
    table.record(&header, Marker::parse(&bytes), 0);
}

/// The offset and outcome of the marker that decides the batch at `offset`.
fn decision(log: &[Step], offset: usize) -> Option<(usize, bool)> {
    let mut later = log.iter().enumerate().skip(offset);
    later.find_map(|(at, (producer, outcome))| Some((at, outcome.filter(|_| *producer == log[offset].0)?)))
}

fn check(table: &TransactionTable, log: &[Step], committed: usize) {
    let data = || (0..log.len()).filter(|at| log[*at].1.is_none());
    let stable = data().find(|at| decision(&log[..committed.max(at + 1)], *at).is_none());
    assert_eq!(
        table.stable_offset(Offset(committed as u64)),
        Some(Offset(stable.unwrap_or(committed).min(committed) as u64))
    );
    for at in data() {
        let mut overlapping = table.aborted(Offset(at as u64)..Offset(at as u64 + 1));
        assert_eq!(
            overlapping.any(|it| it.producer_id == log[at].0),
            matches!(decision(log, at), Some((_, false)))
        );
    }
}

#[test]
fn the_table_follows_its_log_or_knows_that_it_is_stale() {
    let mut rebuilds = 0;
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let (mut table, mut log, mut committed) = (TransactionTable::default(), Vec::new(), 0);
        for _ in 0..80 {
            match rng.below(12) {
                0 => {
                    log.truncate(log.len().saturating_sub(rng.below(6) as usize));
                    committed = log.len().min(committed);
                    table.truncate(Offset(log.len() as u64));
                }
                1 | 2 => {
                    committed = log.len().min(committed + rng.below(8) as usize);
                    table.settle(Offset(committed as u64));
                }
                kind => {
                    let step = (rng.below(3) as i64, (kind > 8).then(|| rng.below(2) == 0));
                    record(&mut table, log.len(), step);
                    log.push(step);
                }
            }
            let mut bytes = Vec::new();
            table.encode_into(&mut bytes);
            assert_eq!(TransactionTable::decode(&bytes).as_ref(), Some(&table));
            if table.is_stale() {
                assert_eq!(table.stable_offset(Offset(0)), None);
                (table, rebuilds) = (TransactionTable::default(), rebuilds + 1);
                (log.iter().enumerate()).for_each(|(at, step)| record(&mut table, at, *step));
            }
            check(&table, &log, committed);
        }
    }
    assert!(rebuilds > 10, "{rebuilds}");
}
