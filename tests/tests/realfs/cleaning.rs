//! Power cuts at each step of cleaning, under load, judged per key.

use std::path::Path;
use std::thread;

use ringfence_engine::names::SegmentName;
use ringfence_engine::types::PartitionId;
use ringfence_harness::batch::Producer;
use ringfence_harness::keyed::{self, EAGER, Keyed};
use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, Setup, cli, scratch, wait_until};
use ringfence_harness::volume::{FileSystem, Volume};
use ringfence_protocol::native::TIMESTAMP_LATEST;

use super::can_have;

const BATCH: u64 = 40;
const ROUNDS: usize = 2;

/// Each step lasts long enough to be seen.
const STALLS: &str = "fault = [
    { effect = 'stall', operation = 'write', path = '.cleaning', stall-ms = 30 },
    { effect = 'stall', operation = 'rename', stall-ms = 30 },
    { effect = 'stall', operation = 'unlink', stall-ms = 30 },
]";

#[derive(Debug, Clone, Copy)]
enum Step {
    Writing,
    /// The output has its final name, and inputs lie beside it.
    Swapping,
    DeletingInputs,
}

impl Step {
    fn is_under_way(self, dir: &Path) -> bool {
        let names = keyed::file_names(dir);
        let segments = || names.iter().filter_map(|name| SegmentName::parse(name, "log"));
        match self {
            Step::Writing => names.iter().any(|name| name.ends_with(".cleaning")),
            Step::Swapping => segments().any(|new| segments().any(|old| new.supersedes(old))),
            Step::DeletingInputs => names.iter().any(|name| name.ends_with("-delete")),
        }
    }
}

/// The offset decides the record, so that batches need no bookkeeping. Keys go out of use, some of them after a tombstone.
fn record(offset: u64) -> Keyed {
    let hash = offset.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    Keyed {
        offset,
        key: format!("key-{}", offset / 200 + hash % 30),
        value: (hash % 7 > 1).then(|| format!("{offset:0100}")),
    }
}

/// Writes from `end` on until the broker fails; returns the end of what it acknowledged.
fn load(mut native: Native, at: PartitionId, mut end: u64) -> u64 {
    loop {
        let records: Vec<Keyed> = (end..end + BATCH).map(record).collect();
        let batch = keyed::build(&records, (end / BATCH % 5) as u16, Producer::NONE);
        match native.try_produce(at, &batch) {
            Ok(response) if response.error.is_none() => end += BATCH,
            _ => return end,
        }
    }
}

fn connect(broker: &Broker) -> Native {
    Native::connect(broker.setup.native, None).expect("the broker listens")
}

fn values(records: &[Keyed]) -> Vec<Keyed> {
    let mut latest = keyed::latest(records);
    latest.retain(|record| record.value.is_some());
    latest
}

/// No record has changed or moved, no key has lost its value, and no deleted key is back. Returns the log end.
fn check(broker: &Broker, at: PartitionId, acknowledged: u64) -> u64 {
    let mut native = connect(broker);
    let end = native
        .offset_at(at, TIMESTAMP_LATEST)
        .offset
        .expect("a log end")
        .0;
    assert!(end >= acknowledged, "{end} of {acknowledged}");
    // A reader that the cleaner overtakes may miss a purged tombstone, but not twice in the same way.
    let mut found = keyed::records(&keyed::stored(&mut native, at, 0));
    loop {
        let again = keyed::records(&keyed::stored(&mut native, at, 0));
        if std::mem::replace(&mut found, again) == found {
            break;
        }
    }
    assert!(found.is_sorted_by(|a, b| a.offset < b.offset));
    assert!(found.iter().all(|it| *it == record(it.offset)));
    assert_eq!(values(&found), values(&(0..end).map(record).collect::<Vec<_>>()));
    end
}

/// The broker is frozen while the directory is listed again, so the step is still under way when the power goes.
fn cut_during(step: Step, broker: &Broker, volume: &Volume, dir: &Path) {
    wait_until(&format!("{step:?}"), || {
        if !step.is_under_way(dir) {
            return false;
        }
        broker.signal("STOP");
        let is_caught = step.is_under_way(dir);
        if is_caught {
            volume.cut_power();
        } else {
            broker.signal("CONT");
        }
        is_caught
    });
}

fn cuts_during_cleaning(kind: FileSystem, test: &str) {
    if !can_have(kind, test) {
        return;
    }
    let dir = scratch();
    let mut volume = Volume::new(kind, dir.path(), 512);
    let mut setup = keyed::eager(Setup::new(dir.path()).small());
    setup.data = volume.path().join("data");
    let plan = dir.path().join("stalls.toml");
    std::fs::write(&plan, STALLS).expect("the scratch folder is writable");
    let mut broker = setup.args(&["--enable-fault-injection"]).start();
    let settings = [
        &EAGER[..],
        &[("segment.bytes", "262144"), ("delete.retention.ms", "0")],
    ]
    .concat();
    let topic = connect(&broker)
        .create_topic("t", 1, &settings)
        .expect("a valid topic");
    let at = PartitionId { topic, index: 0 };
    let (files, mut end) = (keyed::directory(&broker.setup, at), 0);
    for step in [Step::Writing, Step::Swapping, Step::DeletingInputs].repeat(ROUNDS) {
        // What the last cut has left does not count. If it lost the directory, write-back creates that again.
        wait_until(&format!("the end of {step:?}"), || {
            end == 0 || (files.exists() && !step.is_under_way(&files))
        });
        assert_eq!(
            broker
                .cli(&["fault", "add", "--plan", &plan.to_string_lossy()], b"")
                .code,
            0
        );
        let native = connect(&broker);
        let writer = thread::spawn(move || load(native, at, end));
        wait_until("the partition's directory", || files.exists());
        cut_during(step, &broker, &volume, &files);
        broker.kill();
        let acknowledged = writer.join().expect("the load ends with the broker");
        volume.unmount();
        volume.mount();
        broker = broker.setup.start();
        end = check(&broker, at, acknowledged);
    }
    let live = values(&(0..end).map(record).collect::<Vec<_>>()).len();
    wait_until("a fully cleaned log", || {
        keyed::records(&keyed::stored(&mut connect(&broker), at, 0)).len() <= live + 1
    });
    wait_until("the deletion of leftovers", || {
        !Step::Writing.is_under_way(&files) && !Step::Swapping.is_under_way(&files)
    });
    check(&broker, at, end);
    assert!(broker.stop().success());
    let verified = cli(
        &broker.setup.program,
        &["dump", "--verify", &broker.setup.data.to_string_lossy()],
        b"",
    );
    assert_eq!(verified.code, 0, "{}", String::from_utf8_lossy(&verified.stdout));
}

#[test]
fn power_cuts_of_ext4_during_cleaning_lose_no_key() {
    cuts_during_cleaning(FileSystem::Ext4, "power_cuts_of_ext4_during_cleaning_lose_no_key");
}

#[test]
fn power_cuts_of_xfs_during_cleaning_lose_no_key() {
    cuts_during_cleaning(FileSystem::Xfs, "power_cuts_of_xfs_during_cleaning_lose_no_key");
}
