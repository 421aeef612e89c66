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

/// Such a thread would keep a killed broker's ports and lock for as long as other programs want its CPU.
#[test]
fn no_thread_has_a_smaller_share_of_a_busy_cpu_than_the_first() {
    const SCHED_IDLE: &str = "5";
    let f = Fixture::with(|setup| setup.without("log.memory.bytes"));
    // The name, nice value and policy of each.
    let threads = || -> Vec<[String; 3]> {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", f.broker.pid())).expect("it runs");
        let describe = |task: std::fs::DirEntry| {
            let stat = std::fs::read_to_string(task.path().join("stat")).ok()?;
            let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
            let fields: Vec<_> = rest.split(' ').collect();
            Some([name, fields[16], fields[38]].map(str::to_owned))
        };
        tasks.flatten().filter_map(describe).collect()
    };
    wait_until("the cache's thread has chosen its policy", || {
        let mut threads = threads().into_iter();
        threads.any(|[name, _, policy]| name == "cache" && policy != "0")
    });
    let threads = threads();
    let nice = |thread: &[String; 3]| thread[1].parse::<i32>().expect("a number");
    let has_its_share = |it: &[String; 3]| nice(it) <= nice(&threads[0]) && it[2] != SCHED_IDLE;
    assert!(threads.iter().all(has_its_share), "{threads:?}");
}
