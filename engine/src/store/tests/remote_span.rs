//! The remote span of a tiered log.

use super::*;

#[test]
fn a_span_survives_in_the_journal_and_in_snapshots_for_its_generation_only() {
    let mut rig = Rig::with_five_records();
    rig.store.set_tiered(P, Some(2));
    let mut span = rig.store.remote_span(P).unwrap();
    (span.start, span.end, span.bytes, span.newest_ms, span.directory) = (Offset(1), Offset(4), 300, 77, 9);
    let lsn = rig.store.commit.next_lsn();
    rig.store.set_remote_span(rig.now(), P, span).unwrap();
    while rig.store.commit.durable_lsn() <= lsn {
        rig.turn();
    }
    for _ in 0..3 {
        rig = rig.restart(Crash::Power);
        rig.store.set_tiered(P, Some(2));
        assert_eq!(
            (rig.store.remote_span(P), rig.view(P).log_end),
            (Some(span), Offset(5))
        );
        rig.checkpoint();
    }
    rig.store.set_tiered(P, Some(3));
    assert_eq!(rig.store.remote_span(P).unwrap().end, Offset(0));
}
