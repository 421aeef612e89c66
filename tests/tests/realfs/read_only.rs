//! A volume that turns read-only, under load and before a start.

use std::sync::mpsc::channel;
use std::thread;

use ringfence_protocol::error::WireError;
use ringfence_tests::stream::{Stop, Trigger};
use ringfence_tests::volume::FileSystem;

use super::{Fixture, can_have};

/// ext4 turns itself read-only when it finds an error; XFS has no such state, it shuts down like at a power cut. (The
/// kernel refuses an orderly read-only remount while the broker has files open.)
#[test]
fn a_volume_that_turns_read_only_fences_and_loses_nothing() {
    if !can_have(
        FileSystem::Ext4,
        "a_volume_that_turns_read_only_fences_and_loses_nothing",
    ) {
        return;
    }
    let mut f = Fixture::new(FileSystem::Ext4);
    let (bell, heard) = channel();
    let trigger = Trigger::new(300, bell);
    let address = f.broker.setup.native;
    let end = thread::scope(|scope| {
        let load = scope.spawn(|| f.stream.run(address, 0, &trigger));
        heard.recv().expect("the trigger outlives the wait");
        f.ground.find_an_error();
        load.join().expect("a stream does not panic")
    });
    assert!(trigger.reached());
    assert_eq!(
        end,
        Stop::Refused(WireError::StorageError),
        "{}",
        f.broker.output()
    );
    f.broker.wait_fenced();
    // What is served from now on was promised, and is served.
    f.check();
    f.broker.kill();

    let (status, output) = f.broker.setup.refused();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains("mount the file system writable"), "{output}");
    assert!(output.contains("ReadWritePaths"), "{output}");
    f.ground.unmount();
    f.ground.repair();
    f.ground.mount();
    f.broker = f.broker.setup.start();
    f.check();
    let mut native = f.connect();
    assert_eq!(f.stream.settle(&mut native), Ok(()));
    assert_eq!(f.stream.work(&mut native, 100), Ok(()));
}

#[test]
fn a_read_only_mount_is_refused_at_the_start_and_left_alone() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs] {
        if !can_have(kind, "a_read_only_mount_is_refused_at_the_start_and_left_alone") {
            continue;
        }
        let mut f = Fixture::new(kind);
        let mut native = f.connect();
        assert_eq!(f.stream.work(&mut native, 100), Ok(()));
        let busy = f.ground.remount("ro");
        assert!(
            busy.is_err(),
            "the kernel refuses it while files are open for writing"
        );
        assert!(f.broker.stop().success());
        f.ground.remount("ro").expect("nobody uses it");
        let (status, output) = f.broker.setup.refused();
        assert_eq!(status.code(), Some(1), "{output}");
        assert!(output.contains("mount the file system writable"), "{output}");
        f.ground.remount("rw").expect("nobody uses it");
        f.broker = f.broker.setup.start();
        f.check();
    }
}
