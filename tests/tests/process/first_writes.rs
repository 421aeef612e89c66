//! A new partition's first records are acknowledged from the journal before it has files, also under fault injection.

use std::fs;
use std::path::Path;

use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_tests::process::{Broker, wait_until};

use super::faults::{ENABLED, append, create, fired};
use super::{Fixture, values};

fn has_space(log: &Path) -> bool {
    fs::metadata(log.join(format!("{:020}.log", 0))).is_ok_and(|it| it.len() > 0)
}

fn is_allocated(broker: &Broker, at: PartitionId) -> bool {
    has_space(&broker.setup.data.join("logs").join(at.dir_name()))
}

/// Waits until so many partitions have space in a segment, so that a fault cannot hit their first writes any more.
pub(super) fn wait_allocated(broker: &Broker, partitions: usize) {
    wait_until("the allocation of the first segments", || {
        let logs = fs::read_dir(broker.setup.data.join("logs")).expect("readable");
        logs.flatten().filter(|it| has_space(&it.path())).count() >= partitions
    });
}

/// A broker that has taken a first write, which it does once it has measured its free space.
/// It has one shard, because each shard decides that for itself.
fn start() -> Fixture {
    let f = Fixture::with(|setup| setup.small().args(&ENABLED));
    f.broker
        .run("fault add stall --stall-ms 300 --operation make-dir", "");
    let mut topics = 0;
    wait_until("an acknowledgement before the allocation", || {
        topics += 1;
        let at = create(&f, &format!("probe-{topics}"));
        append(&mut f.connect(), at, &mut Vec::new(), 1).expect("a stall only delays");
        !is_allocated(&f.broker, at)
    });
    f.broker.run("fault clear", "");
    wait_allocated(&f.broker, topics);
    f
}

#[test]
fn a_first_write_outlasts_a_fault_of_its_files() {
    let clear: fn(&mut Broker) = |broker| _ = broker.run("fault clear", "");
    for (rule, end_fault) in [
        ("enospc --operation allocate --class segment", clear),
        ("enospc --operation make-dir", Broker::kill_and_restart),
        ("eio --operation open --class segment", Broker::kill_and_restart),
    ] {
        let mut f = start();
        let (at, before, mut written) = (create(&f, "t"), fired(&f.broker), Vec::new());
        f.broker.run(&format!("fault add {rule}"), "");
        append(&mut f.connect(), at, &mut written, 1).expect(rule);
        wait_until(rule, || fired(&f.broker) > before);
        assert!(!is_allocated(&f.broker, at), "{rule}");
        assert!(values(&mut f.connect(), at) == written, "{rule}");

        end_fault(&mut f.broker);
        let mut native = f.connect();
        wait_until("another record", || {
            append(&mut native, at, &mut written, 1).is_ok()
        });
        wait_until("its segment", || is_allocated(&f.broker, at));
        assert!(values(&mut native, at) == written, "{rule}");
    }
}

#[test]
fn a_first_write_that_the_journal_fails_is_not_acknowledged() {
    let f = start();
    let at = create(&f, "t");
    f.broker
        .run("fault add eio --operation write --class journal", "");
    assert_eq!(
        append(&mut f.connect(), at, &mut Vec::new(), 1),
        Err(WireError::StorageError)
    );
}

/// Unlike a rule, a scenario promises that the next record meets it.
#[test]
fn a_scenario_refuses_the_first_record_of_a_partition() {
    for (scenario, error) in [
        ("disk-full", WireError::DiskFull),
        ("disk-failure --topic t", WireError::StorageError),
    ] {
        let f = start();
        let at = create(&f, "t");
        f.broker.run(&format!("fault scenario {scenario}"), "");
        assert_eq!(
            append(&mut f.connect(), at, &mut Vec::new(), 1),
            Err(error),
            "{scenario}"
        );
    }
}
