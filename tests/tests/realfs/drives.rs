//! A broker on one drive with ext4 and one with XFS, whose power is cut under load.

use std::sync::mpsc::channel;
use std::thread;

use ringfence_engine::types::PartitionId;
use ringfence_tests::native::Native;
use ringfence_tests::process::{Broker, PATIENCE, Setup, scratch};
use ringfence_tests::stream::{Stream, Trigger};
use ringfence_tests::volume::{FileSystem, Volume};
use ringfence_tests::writer::{TOPIC, Writer, new_producer};

use super::can_have;

fn connect(broker: &Broker, drive: usize) -> Native {
    Native::connect(broker.setup.native, Some(drive as u16)).expect("a connection")
}

/// The drive takes writes, and has every record that was acknowledged.
fn assert_intact(broker: &Broker, drive: usize, stream: &mut Stream) {
    let mut native = connect(broker, drive);
    stream.work(&mut native, 20).expect("the drive takes writes");
    for writer in &mut stream.writers {
        writer.check(&mut native);
    }
}

fn cut_under_load(broker: &Broker, volumes: &[Volume], streams: &mut [Stream], cut: &[usize]) {
    let (address, (bell, rung)) = (broker.setup.native, channel());
    let trigger = &Trigger::new(100, bell);
    thread::scope(|scope| {
        for (drive, stream) in streams.iter_mut().enumerate().filter(|it| cut.contains(&it.0)) {
            scope.spawn(move || stream.run(address, drive as u16, trigger));
        }
        let was_loaded = rung.recv_timeout(PATIENCE).is_ok();
        cut.iter().for_each(|drive| volumes[*drive].cut_power());
        assert!(was_loaded);
    });
}

#[test]
fn power_cuts_of_one_drive_and_of_all_lose_nothing_acknowledged() {
    let kinds = [FileSystem::Ext4, FileSystem::Xfs];
    if !kinds
        .iter()
        .all(|kind| can_have(*kind, "power_cuts_of_one_drive_and_of_all"))
    {
        return;
    }
    let dirs = [scratch(), scratch(), scratch()];
    let mut volumes = [0, 1].map(|drive| Volume::new(kinds[drive], dirs[drive].path(), 1024));
    let mut setup = Setup::new(dirs[2].path())
        .small()
        .small_server()
        .text("metadata.log.dir", dirs[2].path().display());
    setup.data = format!("{},{}", volumes[0].path().display(), volumes[1].path().display()).into();
    let mut broker = setup.start();
    let mut native = connect(&broker, 0);
    let topic = native.create_topic("kept", 4, &TOPIC).expect("a good topic");
    let mut streams = [0, 1].map(|drive| {
        let own = (0..4)
            .map(|index| PartitionId { topic, index })
            .filter(|at| at.shard(2).0 == drive);
        Stream::new(
            own.map(|at| Writer::new(at, new_producer(&mut native))).collect(),
            1,
        )
    });
    for (cut, spared) in [(&[0][..], Some(1)), (&[1], Some(0)), (&[0, 1], None)] {
        cut_under_load(&broker, &volumes, &mut streams, cut);
        // The other drive serves on, and after a start beside the dead one, and beside its empty mount point.
        if let Some(drive) = spared {
            assert_intact(&broker, drive, &mut streams[drive]);
        }
        for is_unmounted in [false, true] {
            broker.kill();
            cut.iter()
                .filter(|_| is_unmounted)
                .for_each(|drive| volumes[*drive].unmount());
            let Some(drive) = spared else { continue };
            broker = setup.spawn().expect("a process");
            broker.wait_fenced();
            assert_intact(&broker, drive, &mut streams[drive]);
        }
        broker.kill();
        cut.iter().for_each(|drive| volumes[*drive].mount());
        broker = setup.start();
        (0..2).for_each(|drive| assert_intact(&broker, drive, &mut streams[drive]));
    }
}
