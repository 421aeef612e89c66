//! The rules that the cluster simulator's model source does not reach.

use std::assert_matches;

use ringfence_engine::formats::batch::{self, BatchBuilder, BatchHeader, NewRecord, field};
use ringfence_protocol::kafka::records::PartitionFetched;
use ringfence_protocol::kafka::wire::Records;
use ringfence_protocol::native::MAX_STRING;

use super::*;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::{Alteration, MarkEdit, SettingsEdit};
use crate::metadata::topic::samples::{rules, topic};
use crate::settings::stored::json;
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
        assert_matches!(copier.next_step(0), Some(Step::Import(run)) if batch::batches(&run).count() == 1);
        copier.on_step(0, Outcome::Done);
        assert_matches!(copier.stop(), Some((Stop::Unreadable, detail)) if detail.starts_with("offset 3"));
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
fn a_copy_is_as_old_as_the_first_fetch_only_if_this_process_has_stored_that() {
    for (outcome, since_ms) in [(Outcome::Done, 5_000), (Outcome::Failed(String::new()), 0)] {
        let mut copier = loaded(0);
        let at = copier.position(0).unwrap();
        copier.on_fetched((5_000, 5_000), (at, EPOCH), &fetched(&source_batch(0)));
        assert_matches!(copier.next_step(5_000), Some(Step::Import(_)));
        copier.on_step(5_000, outcome);
        assert_eq!(copier.since_ms(), since_ms);
    }
}

#[test]
fn a_lag_is_unknown_before_the_source_answers_and_once_it_is_silent() {
    let mut copier = loaded(0);
    assert_eq!(copier.lag(0), None);
    fetch(&mut copier, &fetched(&[]));
    assert_eq!((copier.lag(1_000), copier.lag(60_000)), (Some(9), None));
}

/// Has the copier fetch from a source that starts at `log_start`, and answers its lookup, if any. Returns where it trims.
fn expire(copier: &mut Copier, now_ms: i64, log_start: i64, retained: u64) -> Option<Option<Step>> {
    let (at, response) = (copier.position(now_ms).unwrap(), fetched(&[]));
    copier.on_fetched(
        (now_ms, now_ms),
        (at, EPOCH),
        &PartitionFetched {
            log_start,
            ..response
        },
    );
    assert_eq!(copier.next_step(now_ms)?, Step::FindRetained);
    copier.on_step(now_ms, Outcome::Retained(Some(Offset(retained))));
    Some(
        copier
            .next_step(now_ms)
            .inspect(|_| copier.on_step(now_ms, Outcome::Done)),
    )
}

#[test]
fn a_record_expires_once_neither_the_source_nor_the_copys_retention_keeps_it() {
    let mut copier = loaded(0);
    fetch(&mut copier, &fetched(&[0, 3, 6].map(source_batch).concat()));
    assert_matches!(copier.next_step(0), Some(Step::Import(_)));
    copier.on_step(0, Outcome::Done);
    assert_eq!(expire(&mut copier, 0, 0, 9), None);
    assert_eq!(expire(&mut copier, 0, 3, 9), Some(Some(Step::Trim(Offset(3)))));
    assert_eq!(expire(&mut copier, 1_000, 3, 9), None);
    assert_eq!(
        expire(&mut copier, 1_000, 9, 5),
        Some(Some(Step::Trim(Offset(5))))
    );
    // A copy that keeps more than its source is checked seldom.
    let checks = (2..3_600).filter_map(|second| expire(&mut copier, second * 1_000, 9, 5));
    assert_eq!(checks.inspect(|it| assert_eq!(*it, None)).count(), 20);
    assert_eq!(
        expire(&mut copier, 4_000_000, 9, 9),
        Some(Some(Step::Trim(Offset(9))))
    );
}

#[test]
fn a_mark_is_changed_only_on_the_copy_that_has_it() {
    let edit = |topic: &Topic, edit| {
        let edit = SettingsEdit {
            mark: Some(edit),
            ..SettingsEdit::default()
        };
        rules()
            .alter(topic, &Alteration::Settings(edit))
            .map(|(topic, _)| topic)
    };
    let admits = |topic: &Topic, mark: Mark| {
        [MarkEdit::Source(mark.source), MarkEdit::Progress(mark.progress)].map(|it| edit(topic, it).is_ok())
    };
    let (mut copy, mut later) = (topic(""), Mark::default());
    copy.state.mark = Some(Box::default());
    assert_eq!(admits(&copy, Mark::default()), [true; 2]);
    (later.source.created_ms, later.progress.created_ms) = (1, 1);
    assert_eq!(admits(&copy, later), [false; 2]);
    let promoted = edit(&copy, MarkEdit::Promote(None)).unwrap();
    assert_eq!(admits(&promoted, Mark::default()), [false; 2]);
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
    assert!(json(&mark.progress).len() < MAX_STRING - 100);
    assert!(mark.progress.stopped[0].covers(99_998));
    mark.source = Source {
        cluster: "c".repeat(64),
        topic: "t".repeat(36),
        created_ms: 1 << 42,
        bootstrap: "b".repeat(260),
        brokers: vec![u32::MAX; 24],
        partitions: 100_000,
        settings: vec!["9".repeat(14); 15],
        defaults: u16::MAX,
        built_in: true,
    };
    assert!(json(&mark.source).len() <= MAX_STRING);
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

fn copy_in_drill() -> Topic {
    let mut copy = topic("");
    copy.state.mark = Some(Box::default());
    edited(
        &copy,
        MarkEdit::Tails(
            0,
            TailEdit::BeginDrill(Tails::new([5, 9], Some(Drill::default()))),
        ),
    )
    .unwrap()
}

fn edited(topic: &Topic, edit: MarkEdit) -> Option<Topic> {
    let edit = SettingsEdit {
        mark: Some(edit),
        ..SettingsEdit::default()
    };
    Some(rules().alter(topic, &Alteration::Settings(edit)).ok()?.0)
}

#[test]
fn a_drill_is_writable_until_it_is_condemned_and_takes_no_outdated_edit() {
    let drill = copy_in_drill();
    assert!(drill.settings.is_copy && !drill.settings.is_read_only);
    let condemn = || TailEdit::Condemn(vec![(1, 9)]);
    for refused in [
        MarkEdit::Promote(None),
        MarkEdit::Progress(Progress::default()),
        MarkEdit::Report(0, Box::default()),
        MarkEdit::Tails(0, condemn()),
        MarkEdit::Tails(1, TailEdit::Release(vec![0, 1])),
    ] {
        assert!(edited(&drill, refused.clone()).is_none(), "{refused:?}");
    }
    let ending = edited(&drill, MarkEdit::Tails(1, condemn())).unwrap();
    assert!(ending.settings.is_read_only);
    assert_eq!(
        [0, 1].map(|it| ending.condemned_from(it)),
        [None, Some(Offset(9))]
    );
    let ended = edited(&ending, MarkEdit::Tails(2, TailEdit::Release(vec![0, 1]))).unwrap();
    assert!(!ended.has_tails() && ended.settings.is_read_only);
}

#[test]
fn tails_and_promotions_are_stored() {
    let parting = Parting {
        ends: vec![3, 4],
        ..Parting::default()
    };
    let mut copy = topic("");
    copy.state.mark = Some(Box::default());
    for topic in [
        copy_in_drill(),
        edited(&copy, MarkEdit::Promote(Some(parting))).unwrap(),
    ] {
        use crate::metadata::records::{TopicRecord, decode, encode};
        assert!(topic.has_tails() || topic.state.promotion.is_some());
        assert_eq!(
            decode::<TopicRecord>("", &encode(topic.record(0))).unwrap().state,
            topic.state
        );
    }
}

#[test]
fn a_tail_goes_only_after_a_decision_and_takes_open_transactions_with_it() {
    let step = |tails: &Tails, end, stable| {
        let [start, end, stable] = [0, end, stable].map(Offset);
        tails.next_step(0, LogState { start, end, stable })
    };
    let mut tails = Tails::new([5], None);
    assert_eq!(
        [step(&tails, 5, 5), step(&tails, 8, 8)],
        [Some(TailStep::Release), Some(TailStep::Decide(3))]
    );
    tails.condemn(&[(0, 5)]);
    let steps = [TailStep::Elect, TailStep::Condemn(Offset(2)), TailStep::Release];
    assert_eq!(
        [step(&tails, 8, 8), step(&tails, 5, 2), step(&tails, 5, 5)],
        steps.map(Some)
    );
    assert_eq!(step(&Tails::new([5], Some(Drill::default())), 5, 5), None);
}

#[test]
fn the_batches_from_before_a_reversal_tell_no_epoch_of_the_source() {
    let mut imported = Vec::new();
    batch::import::push_fillers(
        Offset(0)..Offset(3),
        batch::import::Origin::Epoch(Some(EPOCH)),
        &mut imported,
    );
    for (imported_from, epoch) in [(2, Some(EPOCH)), (3, None)] {
        let rules = Rules {
            imported_from: Offset(imported_from),
            ..Rules::default()
        };
        let mut copier = Copier::new(0, &Progress::default(), rules);
        copier.next_step(0);
        let (start, end, last) = (Offset(0), Offset(3), batch::peek(&imported));
        copier.on_step(0, Outcome::Loaded { start, end, last });
        assert_eq!(copier.position(0).unwrap().epoch, epoch);
    }
}

#[test]
fn a_copy_is_not_complete_while_an_open_transaction_holds_records_back() {
    let mut copier = loaded(0);
    for (now_ms, last_stable, high_watermark, complete_ms) in
        [(1_000, 0, 0, 1_000), (2_000, 0, 9, 1_000), (9_000, 0, 9, 1_000)]
    {
        let response = PartitionFetched {
            last_stable,
            high_watermark,
            ..fetched(&[])
        };
        copier.on_fetched(
            (now_ms, now_ms),
            (copier.position(now_ms).unwrap(), EPOCH),
            &response,
        );
        assert_eq!((copier.since_ms(), copier.complete_ms()), (now_ms, complete_ms));
    }
}

#[test]
fn an_error_that_lasts_is_reported_although_it_is_retriable() {
    let mut copier = loaded(0);
    let mut fetch_at = |now_ms: i64, response: PartitionFetched| {
        copier.on_fetched(
            (now_ms, now_ms),
            (copier.position(now_ms).unwrap(), EPOCH),
            &response,
        );
        copier.lasting_failure().map(str::to_owned)
    };
    let refusal = || PartitionFetched {
        error: crate::WireError::StorageError.code(),
        ..PartitionFetched::default()
    };
    assert_eq!([fetch_at(0, refusal()), fetch_at(9_000, refusal())], [None, None]);
    assert_eq!(
        fetch_at(10_000, refusal()).unwrap(),
        "the source answers KAFKA_STORAGE_ERROR"
    );
    let complete = PartitionFetched {
        last_stable: 0,
        ..fetched(&[])
    };
    assert_eq!(fetch_at(11_000, complete), None);
}

#[test]
fn a_copy_never_ends_in_a_filler() {
    let mut builder = BatchBuilder::new();
    builder.producer(7, 0, 0).transactional();
    (0..3).for_each(|_| builder.push(NewRecord::default()).unwrap());
    let aborted = ringfence_protocol::kafka::records::Aborted {
        producer_id: 7,
        first_offset: 0,
    };
    let response = PartitionFetched {
        aborted: Some(vec![aborted]),
        ..fetched(&builder.finish().unwrap())
    };
    let runs = convert(loaded(0).position(0).unwrap(), &response).runs.concat();
    let shapes = batch::batches(&runs)
        .flatten()
        .map(|(it, _)| (it.next_offset().0, it.count, it.is_marker()));
    assert_eq!(Vec::from_iter(shapes), [(2, 0, false), (3, 1, true)]);
}

#[test]
fn a_stopped_copy_is_one_problem_however_stale_it_is() {
    let mut mark = Mark::default();
    mark.progress.stopped = Stopped::of([(0, Stop::Diverged)]);
    mark.report
        .gaps
        .push(Gap::new(GapKind::Unknown, "the lag is unknown"));
    let found = problems(
        &[("a".to_owned(), mark.clone()), ("b".to_owned(), mark.clone())],
        1 << 30,
    );
    assert_matches!(&found[..], [it] if it.to_string().contains("of topic 'a'") && it.to_string().contains("2 copies"));
    let assessment = Assessment::reported("a", &mark, 1 << 30);
    assert_eq!((assessment.state(), assessment.gaps.len()), ("stopped", 1));
}
