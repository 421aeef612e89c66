//! Starts without the drive that held the data, with nothing but the defaults to notice it.

use std::fs;

use ringfence_harness::members::Members;
use ringfence_tests::process::{Setup, scratch};
use ringfence_tests::volume::{FileSystem, Volume};

use super::can_have;

fn guarded(setup: Setup) -> Setup {
    setup.small().args(&["--set", "log.dirs.disposable=false"])
}

#[track_caller]
fn assert_refused(setup: &Setup, words: &str) {
    let (status, output) = setup.refused();
    assert!(
        status.code() == Some(1) && output.contains(words),
        "{status}: {output}"
    );
}

#[track_caller]
fn assert_has_its_record(setup: &Setup) {
    assert_eq!(setup.start().run("consume t", ""), "kept\n");
}

fn write_a_record(setup: &Setup) {
    let broker = setup.start();
    broker.run("topics create t", "");
    broker.run("produce t", "kept\n");
}

#[test]
fn a_single_node_starts_only_on_its_own_drive() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs] {
        if !can_have(kind, "a single node without its drive") {
            continue;
        }
        let dir = scratch();
        let [mut own, mut new] = ["own", "new"].map(|name| Volume::new(kind, &dir.path().join(name), 400));
        let (mount, mut setup) = (own.path().to_owned(), guarded(Setup::new(dir.path())));
        setup.data = mount.join("data");
        write_a_record(&setup);
        own.unmount();
        assert_refused(&setup, "mount that drive");
        assert_eq!(fs::read_dir(&mount).expect("a mount point").count(), 0);
        // It takes the free loop device, so the drive returns with another number.
        new.move_to(&dir.path().join("elsewhere"));
        own.mount();
        assert_has_its_record(&setup);
        fs::remove_dir_all(&setup.data).expect("it is ours");
        write_a_record(&setup);

        own.unmount();
        new.move_to(&mount);
        assert_refused(&setup, "--replace-dir");
        let replacing = setup
            .clone()
            .args(&["--replace-dir", &setup.data.display().to_string()]);
        write_a_record(&replacing);
        assert_has_its_record(&replacing);
        new.unmount();
        assert_refused(&replacing, "acts only once");
        own.mount();
        fs::remove_dir_all(&setup.data).expect("it is ours");
        assert_refused(&replacing, "one start without that flag");
        assert_refused(&setup, "log.dirs.disposable=true");
        write_a_record(&replacing);
    }
}

#[test]
fn old_data_below_the_mount_point_does_not_pass_for_the_drive() {
    if !can_have(FileSystem::Ext4, "old data below a mount point") {
        return;
    }
    let dir = scratch();
    let mut volume = Volume::new(FileSystem::Ext4, dir.path(), 400);
    let setup = guarded(Setup::new(dir.path()));
    write_a_record(&setup);
    let mut cp = std::process::Command::new("cp");
    let copied = cp.arg("-a").arg(setup.data.join(".")).arg(volume.path()).status();
    assert!(copied.expect("cp runs").success());
    volume.move_to(&setup.data);
    assert_has_its_record(&setup);
    volume.unmount();
    assert_refused(&setup, "mount that drive");
    volume.mount();
    assert_has_its_record(&setup);
}

#[test]
fn several_drives_that_are_all_unmounted_are_not_taken_for_new_ones() {
    if !can_have(FileSystem::Ext4, "several unmounted drives") {
        return;
    }
    let dir = scratch();
    let mut volumes = ["a", "b"].map(|name| Volume::new(FileSystem::Ext4, &dir.path().join(name), 200));
    let mut setup = guarded(Setup::new(dir.path())).small_server();
    setup.data = format!("{},{}", volumes[0].path().display(), volumes[1].path().display()).into();
    write_a_record(&setup);
    volumes.iter_mut().for_each(Volume::unmount);
    assert_refused(&setup, "mount that drive");
    volumes.iter_mut().for_each(Volume::mount);
    assert_has_its_record(&setup);

    volumes.iter_mut().for_each(Volume::unmount);
    let [a, b] = volumes.each_ref().map(|it| it.path().display().to_string());
    let flags = ["--replace-dir", &a, "--replace-dir", &b];
    assert_refused(&setup.clone().args(&flags[..2]), &flags.join(" "));
    write_a_record(&setup.args(&flags));
}

#[test]
fn a_member_of_a_cluster_takes_a_new_disk_but_not_a_missing_one() {
    if !can_have(FileSystem::Ext4, "a member without its drive") {
        return;
    }
    let dir = scratch();
    let [mut own, mut new] =
        ["own", "new"].map(|name| Volume::new(FileSystem::Ext4, &dir.path().join(name), 200));
    let mount = own.path().to_owned();
    let on_drive = |setup| {
        let mut setup = guarded(setup);
        setup.data.clone_from(&mount);
        setup
    };
    let Some(mut cluster) = Members::start("a_member_without_its_drive", 1, on_drive) else {
        return;
    };
    assert!(cluster.node(1).stop().success());
    own.unmount();
    assert_refused(&cluster.node(1).setup, "mount that drive");
    new.move_to(&mount);
    cluster.restart(1);
}

#[test]
fn the_memory_is_outside_the_data_or_there_is_none() {
    if !can_have(FileSystem::Ext4, "state directories") {
        return;
    }
    let dir = scratch();
    let mut volume = Volume::new(FileSystem::Ext4, dir.path(), 200);
    let mut setup = guarded(Setup::new(dir.path()));
    setup.data = volume.path().to_owned();
    write_a_record(
        &setup
            .clone()
            .wrapper(&["env", "-u", "XDG_STATE_HOME", "-u", "HOME"]),
    );
    const WARNING: &str = "no state directory";
    let home = format!("HOME={}", dir.path().join("a-file").display());
    fs::write(dir.path().join("a-file"), "").expect("a scratch file");
    for (variable, is_warned) in [
        (home, true),
        (format!("XDG_STATE_HOME={}", dir.path().display()), false),
    ] {
        let wrapper = ["env", "-u", "XDG_STATE_HOME", "-u", "STATE_DIRECTORY", &variable];
        let mut doctor = std::process::Command::new(wrapper[0]);
        doctor.args(&wrapper[1..]).arg(&setup.program);
        let found = doctor.args(["doctor", "--data-dir"]).arg(&setup.data).output();
        let found = String::from_utf8(found.expect("it runs").stdout).expect("text");
        assert_eq!(found.contains(WARNING), is_warned, "{found}");
        let broker = setup.clone().wrapper(&wrapper).start();
        assert_eq!(broker.run("consume t", ""), "kept\n");
        assert_eq!(broker.output().contains(WARNING), is_warned);
    }
    // As under the systemd unit.
    let state = format!(
        "STATE_DIRECTORY={}:{}/host",
        setup.data.display(),
        dir.path().display()
    );
    let home = format!("HOME={}", setup.data.display());
    let service = setup.wrapper(&["env", "-u", "XDG_STATE_HOME", &state, &home]);
    assert_has_its_record(&service);
    volume.unmount();
    assert_refused(&service, "mount that drive");
}
