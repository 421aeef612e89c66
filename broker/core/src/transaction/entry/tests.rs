//! Each request in each state. The result must not depend on a failover, on pending markers, or on the epochs that are left.

use super::*;
use crate::coordinator::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Add,
    /// With EndTxn 4 or older.
    OldCommit,
    OldAbort,
    Commit,
    Abort,
    /// InitProducerId that names the producer.
    Renew,
    Timeout,
    OperatorAbort,
    NewInstance,
    /// A whole transaction of the latest epoch, with the older protocol.
    NextTransaction,
}

use Event::*;

const REQUESTS: [Event; 6] = [Add, OldCommit, OldAbort, Commit, Abort, Renew];

/// A history, and the error code of each of the [`REQUESTS`] from the epoch with which it began.
const TABLE: [(&[Event], [i16; 6]); 14] = [
    (&[], [0, 48, 48, 48, 0, 0]),
    (&[Add], [0; 6]),
    (&[Add, OldCommit], [0, 0, 48, 48, 0, 0]),
    (&[Add, OldAbort], [0, 48, 0, 48, 0, 0]),
    (&[Add, Commit], [90, 0, 90, 0, 48, 0]),
    (&[Add, Abort], [90, 90, 90, 90, 0, 0]),
    (&[Add, Timeout], [90, 90, 90, 90, 0, 0]),
    (&[Add, OperatorAbort], [90, 90, 90, 90, 0, 90]),
    (&[Renew], [90, 90, 90, 90, 90, 0]),
    (&[Renew, NextTransaction], [90; 6]),
    (&[NewInstance], [90; 6]),
    (&[NewInstance, NextTransaction], [90; 6]),
    (&[Add, NewInstance, NextTransaction], [90; 6]),
    (&[Add, Commit, NewInstance], [90; 6]),
];

fn attempt(entry: &mut Entry, own: Producer, event: Event) -> Result<Producer, GroupError> {
    let (spare_id, latest) = (&mut Some(entry.producer.id + 1), entry.successor());
    match event {
        Add => entry.add(own, &[("t".to_owned(), 0)], 0)?,
        OldCommit | OldAbort => return entry.end(own, event == OldCommit),
        Commit | Abort => return entry.end_epoch(own, event == Commit, spare_id),
        Renew => return entry.init(1_000, Some(own), spare_id),
        NewInstance => return entry.init(1_000, None, spare_id),
        Timeout => entry.time_out(),
        OperatorAbort => entry.fence(),
        NextTransaction => return apply(entry, latest, Add).and(apply(entry, latest, OldCommit)),
    }
    Ok(own)
}

/// Waits for markers as a client would.
fn apply(entry: &mut Entry, own: Producer, event: Event) -> Result<Producer, GroupError> {
    match attempt(entry, own, event) {
        Err(GroupError::CONCURRENT_TRANSACTIONS) => {
            entry.complete();
            attempt(entry, own, event)
        }
        result => result,
    }
}

/// The entry as it is, after its markers, and as the next coordinator loads either.
fn variants(entry: Entry) -> [Entry; 4] {
    let reloaded = |entry: &Entry| {
        let stored = Entry {
            is_changed: true,
            ..entry.clone()
        }
        .take_change(0)
        .unwrap()
        .encode();
        Entry::restore(Value::decode(&stored).unwrap()).unwrap()
    };
    let mut completed = entry.clone();
    if completed.state.is_ending() {
        completed.complete();
    }
    [reloaded(&entry), reloaded(&completed), entry, completed]
}

fn check(mut entry: Entry, own: Producer, request: Event, expected: i16) {
    let case = format!("{request:?} of {own:?} in {entry:?}");
    let result = apply(&mut entry, own, request);
    let code = match result {
        Err(GroupError::INVALID_PRODUCER_ID_MAPPING) if entry.producer.id != own.id => {
            GroupError::PRODUCER_FENCED.code
        }
        _ => result.err().map_or(0, |error| error.code),
    };
    assert_eq!(code, expected, "{case}");
    for entry in variants(entry) {
        let Ok(next) = result else { return };
        assert_eq!(apply(&mut entry.clone(), own, request), result, "repeated {case}");
        for then in [Add, Renew].into_iter().filter(|_| next != own) {
            assert!(
                apply(&mut entry.clone(), next, then).is_ok(),
                "{then:?} after {case}"
            );
        }
    }
}

#[test]
fn each_request_in_each_state() {
    for epoch in [0, LAST_EPOCH - 2, LAST_EPOCH - 1, LAST_EPOCH] {
        let own = Producer { id: 7, epoch };
        for (history, codes) in TABLE {
            let mut entry = Entry::new(own, 1_000);
            for event in history {
                apply(&mut entry, own, *event).unwrap();
            }
            for entry in variants(entry) {
                for (request, code) in REQUESTS.into_iter().zip(codes) {
                    check(entry.clone(), own, request, code);
                }
            }
        }
    }
}
