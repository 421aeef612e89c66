//! The rules that the cluster simulator's model source does not reach.

use std::collections::BTreeMap;

use ringfence_engine::formats::batch::{self, BatchBuilder, BatchHeader, NewRecord, field};
use ringfence_protocol::kafka::records::PartitionFetched;
use ringfence_protocol::kafka::wire::Records;
use ringfence_protocol::native::MAX_STRING;

use super::*;
use crate::settings::TopicConfig;
use crate::settings::mirrored::{SourceSettings, looser, tighter};
use crate::{BufSlice, LeaderEpoch};

const EPOCH: LeaderEpoch = LeaderEpoch(4);

/// Three records from `base` on, with lz4.
fn source_batch(base: u64) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    (0..3).for_each(|_| builder.push(NewRecord::default()).unwrap());
    let mut bytes = batch::compress(&builder.finish().unwrap(), 3).unwrap();
    let mut header = BatchHeader::parse(&bytes).unwrap();
    batch::stamp(&mut bytes, &mut header, Offset(base), EPOCH, None);
    bytes
}

fn fetched(bytes: &[u8]) -> PartitionFetched {
    PartitionFetched {
        high_watermark: 9,
        last_stable: 9,
        log_start: 0,
        records: Records(vec![BufSlice::copy_of(bytes)]),
        ..PartitionFetched::default()
    }
}

/// A copier whose copy is empty at `end`.
fn loaded(end: u64) -> Copier {
    let mut copier = Copier::new(0, &Progress::default(), Rules::default());
    assert_eq!(copier.next_step(0), Some(Step::Load));
    let (start, end, last) = (Offset(end), Offset(end), None);
    copier.on_step(0, Outcome::Loaded { start, end, last });
    copier
}

fn fetch(copier: &mut Copier, response: &PartitionFetched) {
    let at = copier.position(0).unwrap();
    copier.on_fetched((0, 0), (at, EPOCH), response);
}

#[test]
fn what_precedes_an_unusable_batch_is_copied_and_the_partition_stops() {
    for (at, byte) in [(field::MAGIC, 1), (field::CRC, 0), (field::BATCH_LENGTH, 0x7f)] {
        let (mut copier, mut second) = (loaded(0), source_batch(3));
        second[at] = byte;
        fetch(&mut copier, &fetched(&[source_batch(0), second].concat()));
        assert!(matches!(copier.next_step(0), Some(Step::Import(run)) if batch::batches(&run).count() == 1));
        copier.on_step(0, Outcome::Done);
        assert!(matches!(copier.stop(), Some((Stop::Unreadable, detail)) if detail.starts_with("offset 3")));
        assert_eq!((copier.lag(0), copier.next_step(0)), (None, None));
        assert_eq!(copier.next_step(60_000), Some(Step::Load));
    }
}

#[test]
fn a_batch_is_split_only_at_the_sources_start() {
    for (log_start, stop) in [(1, None), (0, Some(Stop::Diverged))] {
        let (mut copier, response) = (loaded(1), fetched(&source_batch(0)));
        fetch(
            &mut copier,
            &PartitionFetched {
                log_start,
                ..response
            },
        );
        assert_eq!(copier.stop().map(|it| it.0), stop);
        if stop.is_none() {
            let Some(Step::Import(run)) = copier.next_step(0) else {
                panic!()
            };
            let header = BatchHeader::parse(&run).unwrap();
            assert_eq!((header.base_offset, header.count), (Offset(1), 2));
        }
    }
}

#[test]
fn a_lag_is_unknown_before_the_source_answers_and_once_it_is_silent() {
    let mut copier = loaded(0);
    assert_eq!(copier.lag(0), None);
    fetch(&mut copier, &fetched(&[]));
    assert_eq!((copier.lag(1_000), copier.lag(60_000)), (Some(9), None));
}

#[test]
fn only_changes_that_keep_more_are_followed() {
    let pairs = |all: [(&str, &str); 4]| all.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let keys = [
        "retention.ms",
        "retention.bytes",
        "cleanup.policy",
        "compression.type",
    ];
    let of = |values: [&str; 4]| {
        SourceSettings::new(pairs(std::array::from_fn(|at| (keys[at], values[at]))).into_iter())
    };
    let before = of(["1000", "-1", "compact,delete", "producer"]);
    let (seen, own) = (before.values(), before.all());
    assert_eq!(before.changes(&seen, &BTreeMap::new()), []);

    let relaxed = of(["-1", "-1", "compact", "lz4"]);
    assert_eq!(relaxed.changes(&seen, &own).len(), 3);
    assert!(tighter(&relaxed.values(), &relaxed.all()).is_empty());
    let slip = of(["1", "5", "compact,delete", "producer"]);
    assert_eq!(slip.changes(&seen, &own), []);
    assert_eq!(slip.changes(&relaxed.values(), &relaxed.all()).len(), 1);
    assert_eq!(
        tighter(&slip.values(), &own),
        ["retention.ms=1", "retention.bytes=5"]
    );
}

#[test]
fn retention_ends_when_the_source_compacts_instead() {
    let key = || "cleanup.policy".to_owned();
    let [before, after] =
        ["delete", "compact"].map(|it| SourceSettings::new([(key(), it.to_owned())].into_iter()));
    assert_eq!(
        after.changes(&before.values(), &before.all()),
        [(key(), String::new())]
    );
    assert!(
        !TopicConfig::new([("cleanup.policy", "")])
            .unwrap()
            .own_cleanup()
            .deletes
    );
    for own in [before.all(), BTreeMap::new()] {
        assert_eq!(looser(&after.values(), &own), ["cleanup.policy=compact"]);
    }
    assert!(looser(&after.values(), &after.all()).is_empty());
}

#[test]
fn a_mark_is_changed_only_on_the_copy_that_has_it() {
    let mut mark = Mark::default();
    let [source, progress] = [mark.source_setting(), mark.progress_setting()];
    let mut config = TopicConfig::new([(&*source.0, &*source.1)]).unwrap();
    let mut set = |(key, value): &(String, String)| config.alter([(&**key, &**value)], []).is_ok();
    assert!(set(&source) && set(&progress));
    (mark.source.created_ms, mark.progress.created_ms) = (1, 1);
    assert!(!set(&mark.source_setting()) && !set(&mark.progress_setting()));
    config.alter([], [SOURCE, PROGRESS]).unwrap();
    assert!(config.alter([(&*source.0, &*source.1)], []).is_err());
}

#[test]
fn stops_of_any_number_fit_a_setting() {
    use Stop::*;
    let stops = [
        Diverged,
        MissedTombstones,
        MissedRecords,
        OlderSource,
        Unreadable,
        Refused,
    ];
    let mut mark = Mark::default();
    mark.progress.stopped = Stopped::of((50_000..100_000).zip(stops.into_iter().cycle()));
    assert!(mark.progress_setting().1.len() < MAX_STRING - 100);
    assert!(mark.progress.stopped[0].covers(99_998));
    let few = Stopped::of([0, 1, 2, 7].map(|it| (it, Diverged)));
    assert_eq!(few[0].partitions(), "partitions 0-2, 7");
}

#[test]
fn a_first_catch_up_is_stale_only_without_reports() {
    const REPORT_MS: i64 = 30_000;
    let report = |mark: &mut Mark, now_ms: i64, since_ms: i64, caught_up: u32| {
        let new = Progress {
            since_ms,
            caught_up,
            ..Progress::default()
        };
        let before = mark.progress.clone();
        mark.progress = before.followed_by(new, now_ms, REPORT_MS);
        mark.progress != before
    };
    let health = |mark: &Mark, now_ms: i64| {
        let found = problems(&[("t".to_owned(), mark.clone())], now_ms);
        String::from_iter(found.iter().map(ToString::to_string))
    };
    let mut mark = Mark {
        progress: Progress::first(0, REPORT_MS),
        ..Mark::default()
    };
    assert_eq!(health(&mark, 60_000), "");
    let writes = (1..=600_i64).filter(|second| report(&mut mark, second * 1000, 0, 0));
    assert_eq!(writes.count(), 20);
    assert!(health(&mark, 600_000).starts_with("the copy 't' is still catching up"));
    assert!(health(&mark, 721_000).starts_with("the copy 't' has not been complete"));

    // It now has what the source had ten minutes ago.
    assert!(report(&mut mark, 601_000, 0, 1));
    assert!(health(&mark, 601_000).contains("still catching up"));
    assert!(report(&mut mark, 700_000, 699_000, 1));
    assert_eq!(health(&mark, 700_000), "");

    // From then on, reports do not excuse a copy that falls behind.
    assert!(!report(&mut mark, 900_000, 699_000, 1));
    assert!(mark.is_stale(900_000));
}
