//! A full disk never keeps a store from starting or from deleting.

use super::*;
use crate::io::rng::Rng;
use crate::recovery::open_set;

#[test]
fn a_resize_that_lacks_space_at_any_point_keeps_the_old_journal() {
    let wanted = StoreConfig {
        journal_files: 6,
        resize_journal: true,
        ..config()
    };
    for free_kib in [0, 500, 1_500, 4_300, 6_150, 6_200, 7_000] {
        let mut disk = SimDisk::new(1, SimConfig::default());
        let now = now_of(&disk);
        open_set(&mut disk, &config(), 1, now).unwrap();
        let mut rig = Rig::start(disk, 1);
        rig.append_to(P, &[7; 50_000]);
        rig.settle();
        let mut disk = rig.disk.crash(Crash::Power, 1);
        disk.set_capacity(Some(disk.used() + (free_kib << 10)));
        let set = open_set(&mut disk, &wanted, 1, now).unwrap();
        let cfg = StoreConfig {
            generation: set.generation,
            ..wanted.clone()
        };
        // The same driver goes on, so no file may have stayed open.
        let mut rig = Rig::with(disk, set.term.0, cfg, settings()).unwrap();
        assert_eq!(rig.read_all(), [[7; 50_000]], "{free_kib} KiB");
    }
}

#[test]
fn trims_free_a_disk_that_many_partitions_have_filled_with_records_that_do_not_compress() {
    let (mut rig, mut rng) = (Rig::new(), Rng::new(1));
    let ids = Vec::from_iter((0..800).map(|index| PartitionId { index, ..Q }));
    let mut append_to_all = |rig: &mut Rig, len: usize| {
        for id in &ids {
            rig.append_to(*id, &Vec::from_iter((0..len).map(|_| rng.bits() as u8)));
        }
        rig.settle();
    };
    for id in &ids[1..] {
        rig.store.create(*id, "topic", settings());
        rig.call(|store, now, out| store.begin_epoch(now, 1, *id, LeaderEpoch(1), out));
    }
    append_to_all(&mut rig, 10);
    rig.checkpoint();
    rig.disk.set_capacity(Some(rig.disk.used()));
    let is_refused = (0..20).any(|_| {
        rig.events.clear();
        append_to_all(&mut rig, 3_500);
        rig.store.request_checkpoint();
        rig.pass(2_000);
        let lacks_space = |it: &StoreEvent| {
            matches!(
                it,
                StoreEvent::Appended {
                    result: Err(AppendError::NoSpace),
                    ..
                }
            )
        };
        rig.events.iter().any(lacks_space)
    });
    assert!(is_refused);
    for id in &ids {
        let end = rig.view(*id).log_end;
        rig.store.set_high_watermark(*id, end);
        rig.events.clear();
        rig.call(|store, now, out| store.set_log_start(now, 2, *id, end, out));
        rig.done(2).unwrap();
    }
    rig.pass(20_000);
    rig.events.clear();
    rig.append_to(P, &[7; 50_000]);
    rig.appended().unwrap();
    rig.checkpoint();
}
