//! The cache in idle memory, on a broker with default settings.

use ringfence_protocol::error::WireError;
use ringfence_tests::native::From;
use ringfence_tests::process::wait_until;

use super::faults::{ENABLED, READS, append, create, fault, on_disk};
use super::{Fixture, values};

#[test]
fn records_that_leave_their_tail_are_cached_and_still_meet_injected_faults() {
    let f = Fixture::with(|setup| setup.without("log.memory.bytes").args(&ENABLED));
    let (p, mut native, mut written) = (create(&f, "read"), f.connect(), Vec::new());
    // Far more than a new broker's tails keep.
    append(&mut native, p, &mut written, 3_000).expect("the disk is fine");
    wait_until("a read from the cache", || {
        assert_eq!(native.fetch(From::offset(p, 0)).expect("an answer").error, None);
        f.broker.metric("ringfence_cache_reads_total") > 0.0
    });
    assert!(values(&mut native, p) == written);

    fault(&f.broker, &[&["add", "eio"], &READS[..]].concat());
    let read = native.fetch(From::offset(p, 0)).expect("an answer");
    assert_eq!(read.error, Some(WireError::StorageError));
}

#[test]
fn an_explicit_memory_setting_is_a_limit() {
    let f = Fixture::with(|setup| setup.small());
    let (p, written) = on_disk(&f);
    assert!(values(&mut f.connect(), p) == written);
    wait_until("its reads in the metrics", || {
        f.broker.metric("ringfence_disk_reads_total") > 0.0
    });
    assert!(f.broker.metric("ringfence_cache_bytes") == 0.0);
}
