//! A window against one state per offset.

use ringfence_engine::io::rng::Rng;
use ringfence_protocol::kafka::share::AcknowledgementBatch;

use super::*;
use crate::MonoTime;

const LIMIT: i32 = 3;

fn lock(member: &str, deadline: u64) -> Lock {
    Lock {
        member: member.into(),
        deadline: MonoTime(deadline),
    }
}

fn states(window: &Window) -> Vec<State> {
    let spans = window
        .spans
        .iter()
        .flat_map(|span| span.offsets.clone().map(|_| span.state.clone()));
    (0..window.start).map(|_| State::Finished).chain(spans).collect()
}

fn release(state: &mut State) {
    *state = match *state {
        State::Acquired(failed @ (0 | 1), _) => State::Available(failed + 1),
        _ => State::Finished,
    };
}

fn acknowledge(rng: &mut Rng, window: &mut Window, model: &mut [State], own: &Lock) {
    let first = rng.between(window.start, window.end()) as usize;
    let types: Vec<_> = (0..rng.between(1, 3)).map(|_| rng.below(5) as i8).collect();
    let offsets = first..first + types.len();
    let batch = AcknowledgementBatch {
        first: first as i64,
        last: offsets.end as i64 - 1,
        types: types.clone(),
    };
    let result = window.acknowledge(&Acknowledgements::parse(&[batch], true).unwrap(), own, LIMIT);
    let is_own = |state: &State| matches!(state, State::Acquired(_, lock) if lock.member == own.member);
    let held = model.get_mut(offsets).filter(|it| it.iter().all(is_own));
    assert_eq!(result.is_ok(), held.is_some());
    for (state, code) in held.into_iter().flatten().zip(types) {
        match (code, state) {
            (4, State::Acquired(_, lock)) => *lock = own.clone(),
            (2, state) => release(state),
            (_, state) => *state = State::Finished,
        }
    }
}

#[test]
fn random_operations_agree_with_one_state_per_offset() {
    for seed in 0..50 {
        let (mut rng, mut window, mut model) = (Rng::new(seed), Window::default(), Vec::new());
        for now in 0..300 {
            let own = lock(rng.pick::<&str>(&["a", "b"]), now + 30);
            if rng.odds(1, 4) {
                let (free, failed) = window.available(0);
                let end = free.end.min(free.start + rng.between(1, 6));
                window.acquire(free.start..end, &own);
                model.resize(model.len().max(end as usize), State::Available(0));
                for state in &mut model[free.start as usize..end as usize] {
                    assert_eq!(*state, State::Available(failed));
                    *state = State::Acquired(failed, own.clone());
                }
            } else {
                acknowledge(&mut rng, &mut window, &mut model, &own);
            }
            window.release_where(LIMIT, |lock| lock.deadline <= MonoTime(now));
            let is_over =
                |it: &&mut State| matches!(it, State::Acquired(_, lock) if lock.deadline <= MonoTime(now));
            model.iter_mut().filter(is_over).for_each(release);
            assert_eq!(states(&window), model, "seed {seed}");
        }
        let unlocked = model.into_iter().map(|state| match state {
            State::Acquired(failed, _) => State::Available(failed),
            other => other,
        });
        assert_eq!(
            states(&Window::restore(&window.progress())),
            Vec::from_iter(unlocked)
        );
        assert!(window.counts.exhausted > 0 && window.counts.redelivered > 0);
    }
}

#[test]
fn truncation_forgets_what_another_leader_has_replaced() {
    // Epoch 5 began at 10, and everything below 20 is finished.
    for (epoch, end, expected) in [(5, 30, 20), (5, 15, 15), (4, 7, 7), (4, 18, 10)] {
        let mut window = Window::default();
        window.note_epoch(5, 10);
        window.advance_to(20);
        window.truncate(epoch, end);
        assert_eq!(window.available(0).0.start, expected);
    }
}

#[test]
fn a_start_that_deletions_have_moved_is_truncated_like_a_delivered_one() {
    // The leader of epoch 5 has deleted everything below 20. It may have written nothing itself.
    for (epoch, end, expected) in [(5, 30, 20), (5, 15, 15), (3, 7, 7), (3, 20, 20)] {
        let mut window = Window::restore(&Progress {
            start: 0,
            ..Progress::default()
        });
        window.advance_to(20);
        window.assume_epoch(5);
        let mut loaded = Window::restore(&window.progress());
        loaded.truncate(epoch, end);
        assert_eq!(loaded.start(), expected);
        window.note_epoch(3, 20);
        window.assume_epoch(5);
        assert_eq!(window.epoch, (3, 20));
    }
}

#[test]
fn lots_never_overlap_and_go_with_their_offsets() {
    let mut window = Window::default();
    let lots = &mut window.lots;
    assert_eq!([lots.add(10..14, None), lots.add(0..2, None)], [10..14, 0..2]);
    assert_eq!([lots.add(3..5, Some(0)), lots.add(6..12, None)], [0..5, 6..10]);
    assert_eq!([4, 5, 14].map(|it| lots.containing(it)), [Some(0..5), None, None]);
    window.advance_to(7);
    window.acquire(7..14, &lock("a", 1));
    window.truncate(0, 9);
    assert_eq!(
        [4, 7, 9].map(|it| window.lots.containing(it)),
        [None, Some(6..9), None]
    );
    window.advance_to(9);
    assert_eq!(window.weight(), 0);
}

#[test]
fn malformed_acknowledgements_are_refused() {
    let batch = |first, last, types: &[i8]| AcknowledgementBatch {
        first,
        last,
        types: types.into(),
    };
    for bad in [
        vec![batch(-1, 0, &[1])],
        vec![batch(2, 1, &[1])],
        vec![batch(0, 1, &[1]), batch(1, 2, &[1])],
        vec![batch(0, 0, &[])],
        vec![batch(0, i64::MAX, &[1, 1])],
        vec![batch(0, 1, &[1, 4])],
    ] {
        assert!(Acknowledgements::parse(&bad, false).is_err(), "{bad:?}");
    }
    assert!(Acknowledgements::parse(&[batch(0, i64::MAX, &[1])], false).is_ok());
}
