//! A full volume: records are refused with a retriable error, everything else goes on, and it ends by itself.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::stream::Stop;
use ringfence_tests::volume::FileSystem;
use rustix::fs::{FallocateFlags, fallocate};

use super::{Fixture, can_have};

impl Fixture {
    fn ballast(&self) -> PathBuf {
        self.ground.path().join("ballast")
    }

    /// Restarts on a copy of the data directory that `cp` made with these options. The original stays.
    fn move_to_copy(&mut self, options: &[&str]) {
        assert!(self.broker.stop().success());
        let (data, original) = (&self.broker.setup.data, self.ground.path().join("original"));
        fs::rename(data, &original).expect("a rename");
        let copied = Command::new("cp")
            .arg("-a")
            .args(options)
            .args([&original, data])
            .status();
        assert!(copied.is_ok_and(|status| status.success()));
        self.broker = self.broker.setup.start();
    }

    /// Appends under full load until the volume has no more room.
    fn write_until_refused(&mut self) {
        let mut native = self.connect();
        let refused = self.stream.work(&mut native, u64::MAX);
        assert_eq!(refused, Err(Stop::Refused(WireError::DiskFull)));
        assert!(WireError::DiskFull.retriable());
    }
}

/// Takes all space that is left.
pub(super) fn fill(path: &Path) {
    File::create(path).expect("the volume is writable");
    top_up(path);
}

/// The same without giving back what the file already has.
pub(super) fn top_up(path: &Path) {
    let mut file = File::options()
        .create(true)
        .append(true)
        .open(path)
        .expect("the volume is writable");
    // Much quicker than writing.
    while file
        .metadata()
        .is_ok_and(|it| fallocate(&file, FallocateFlags::empty(), it.len(), 8 << 20).is_ok())
    {}
    for size in [1 << 20, 4096, 1] {
        let chunk = vec![0xba; size];
        while file.write_all(&chunk).is_ok() {}
    }
    // The last bytes may be refused only when they are written back.
    let _ = file.sync_all();
}

fn a_full_volume_refuses_records_and_nothing_else(kind: FileSystem) {
    let mut f = Fixture::new(kind);
    let mut native = f.connect();
    // Its records are of 1970: retention must not free their room before the test does.
    let victim = native.create_topic("victim", 1, &[("retention.ms", "-1")]);
    let victim = victim.expect("a good topic");
    let victim = PartitionId {
        topic: victim,
        index: 0,
    };
    let record = batch::build(&[&[b'v'; 50_000]], 1, Producer::NONE);
    for _ in 0..600 {
        native.produce(victim, &record).expect("there is space");
    }
    assert_eq!(f.stream.work(&mut native, 500), Ok(()), "there is space");

    fill(&f.ballast());
    f.write_until_refused();
    f.check();
    f.broker.kill_and_restart();
    f.check();
    f.write_until_refused();
    assert!(f.broker.stop().success(), "a clean stop works");
    f.broker = f.broker.setup.start();
    f.check();
    f.write_until_refused();

    // The room of what is deleted comes back, and service with it.
    f.connect().delete_topic("victim").expect("deletion works");
    f.wait_for_service(0);
    assert!(
        f.connect().produce(victim, &record).is_err(),
        "the victim is deleted"
    );
    // Full once more; somebody else frees the space this time.
    fill(&f.ballast());
    f.write_until_refused();
    // Cut first: XFS frees the blocks of a removed file some time later, on a busy device after a minute.
    let ballast = File::options().write(true).open(f.ballast());
    let cut = ballast.and_then(|ballast| ballast.set_len(0));
    cut.expect("the ballast is there");
    fs::remove_file(f.ballast()).expect("the ballast is there");
    f.wait_for_service(500);
    f.broker.kill_and_restart();
    f.check();
}

#[test]
fn a_full_ext4_refuses_records_and_nothing_else() {
    if can_have(FileSystem::Ext4, "a_full_ext4_refuses_records_and_nothing_else") {
        a_full_volume_refuses_records_and_nothing_else(FileSystem::Ext4);
    }
}

#[test]
fn a_full_xfs_refuses_records_and_nothing_else() {
    if can_have(FileSystem::Xfs, "a_full_xfs_refuses_records_and_nothing_else") {
        a_full_volume_refuses_records_and_nothing_else(FileSystem::Xfs);
    }
}

#[test]
fn a_copy_with_shared_blocks_or_holes_survives_a_full_volume() {
    for (kind, options) in [
        (FileSystem::Xfs, &["--reflink=always"][..]),
        (FileSystem::Ext4, &["--reflink=never", "--sparse=always"]),
    ] {
        if !can_have(kind, "a_copy_with_shared_blocks_or_holes_survives_a_full_volume") {
            continue;
        }
        let mut f = Fixture::new(kind);
        assert_eq!(f.stream.work(&mut f.connect(), 20), Ok(()));
        f.broker.run("topics create quiet", "");
        f.broker.run("produce quiet", "before\n");
        f.move_to_copy(options);
        f.broker.run("topics create victim", "");
        f.broker
            .run("produce victim", &format!("{}\n", "v".repeat(50_000)).repeat(100));
        // The segment's last block is shared too, and is rewritten only once the volume is full.
        let after = format!("{}\n", "a".repeat(5_000));
        f.broker.run("produce quiet", &after);
        fill(&f.ballast());
        f.write_until_refused();
        f.connect().delete_topic("victim").expect("deletion works");
        f.wait_for_service(0);
        fill(&f.ballast());
        f.write_until_refused();
        f.broker.kill_and_restart();
        f.check();
        assert_eq!(f.broker.run("consume quiet", ""), format!("before\n{after}"));
    }
}
