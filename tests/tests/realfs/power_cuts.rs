//! Power cuts under full load, and that they would be noticed. The long runs are `crashes --kind ext4` and `crashes --kind xfs`.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ringfence_tests::campaign::Campaign;
use ringfence_tests::process::scratch;
use ringfence_tests::volume::{FileSystem, Volume};

use super::can_have;

fn nothing_acknowledged_is_lost(kind: FileSystem, driver: &str, test: &str) {
    if !can_have(kind, test) {
        return;
    }
    let dir = scratch();
    let volume = Volume::new(kind, dir.path(), 1024);
    let mut campaign =
        Campaign::power_cuts(volume, dir.path(), 1).config("io.driver", &format!("{driver:?}"));
    for _ in 0..5 {
        campaign.crash();
    }
    let tally = campaign.crash();
    assert_eq!(tally.crashes, 6);
    assert!(tally.met_dead_disk > 0 && tally.met_dead_disk < 6, "{tally:?}");
    assert!(tally.acknowledged > 600, "{tally:?}");
    assert!(tally.compared >= tally.acknowledged, "{tally:?}");
}

#[test]
fn power_cuts_of_ext4_lose_nothing_acknowledged() {
    nothing_acknowledged_is_lost(
        FileSystem::Ext4,
        "io_uring",
        "power_cuts_of_ext4_lose_nothing_acknowledged",
    );
}

#[test]
fn power_cuts_of_xfs_lose_nothing_acknowledged() {
    nothing_acknowledged_is_lost(
        FileSystem::Xfs,
        "io_uring",
        "power_cuts_of_xfs_lose_nothing_acknowledged",
    );
}

#[test]
fn power_cuts_of_the_portable_driver_lose_nothing_acknowledged() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs] {
        nothing_acknowledged_is_lost(
            kind,
            "portable",
            "power_cuts_of_the_portable_driver_lose_nothing_acknowledged",
        );
    }
}

#[test]
fn power_cuts_of_large_sectors_lose_nothing_acknowledged() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs] {
        if !can_have(kind, "power_cuts_of_large_sectors_lose_nothing_acknowledged") {
            continue;
        }
        let dir = scratch();
        let volume = Volume::with_sector(kind, dir.path(), 1024, 4096);
        let mut campaign = Campaign::power_cuts(volume, dir.path(), 4);
        campaign.crash();
        let tally = campaign.crash();
        assert!(tally.acknowledged > 200, "{tally:?}");
    }
}

#[test]
fn power_cuts_of_16_shards_lose_nothing_acknowledged() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs] {
        if !can_have(kind, "power_cuts_of_16_shards_lose_nothing_acknowledged") {
            continue;
        }
        let dir = scratch();
        let volume = Volume::new(kind, dir.path(), 2048);
        let mut campaign = Campaign::power_cuts(volume, dir.path(), 5).on_large_host();
        campaign.crash();
        let tally = campaign.crash();
        assert!(tally.acknowledged > 200 && tally.resharded >= 2, "{tally:?}");
    }
}

/// The test of the test: what is acknowledged from memory is gone after a power cut, and that is seen.
#[test]
fn acknowledgements_from_memory_are_caught() {
    if !can_have(FileSystem::Ext4, "acknowledgements_from_memory_are_caught") {
        return;
    }
    let dir = scratch();
    let volume = Volume::new(FileSystem::Ext4, dir.path(), 1024);
    let mut campaign = Campaign::power_cuts(volume, dir.path(), 2).config("log.durability", "\"memory\"");
    let crashes = catch_unwind(AssertUnwindSafe(|| {
        for _ in 0..20 {
            campaign.crash();
        }
    }));
    let panic = crashes.expect_err("twenty power cuts hit something that was in memory only");
    let words = panic.downcast_ref::<String>().map_or("", String::as_str);
    assert!(words.contains("were promised"), "{words}");
}
