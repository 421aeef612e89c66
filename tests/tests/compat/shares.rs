//! Share groups begin after the last upgrade, and end the way back.

use ringfence_harness::certificates::Authority;
use ringfence_tests::process::{Setup, program, scratch, wait_until};
use ringfence_tests::share::heartbeat;

use super::transactions::{assert_refuses_format, restart};
use super::{Release, released_cluster};

const UNSUPPORTED_VERSION: i16 = 35;

pub(super) fn upgrade_cluster(release: Release) {
    let ca = Authority::new("compat");
    let (mut members, _) = released_cluster(release, &ca);
    let last = members.controller().expect("a controller");
    let first = last % 3 + 1;
    // The controller is a released broker until the third step, and an upgraded one from then on.
    for (node, is_upgrade) in [(first, true), (first % 3 + 1, true), (last, false)] {
        restart(&mut members, node, is_upgrade);
        let refusal = heartbeat([&*members.node(first)], "m", 0, "kept");
        assert_eq!(refusal.error_code, UNSUPPORTED_VERSION);
        assert!(
            refusal
                .error_message
                .is_some_and(|it| it.contains("release without share groups; upgrade"))
        );
    }
    restart(&mut members, last, true);
    assert_eq!(heartbeat(&members.brokers, "m", 0, "kept").error_code, 0);
    // Brokers apply metadata in order.
    let _ = members.create("later", 1, &[]);
    wait_until("the mark", || {
        members
            .brokers
            .iter()
            .all(|it| it.run("topics list", "").contains("later"))
    });
    members
        .brokers
        .iter_mut()
        .for_each(|it| assert!(it.stop().success()));
    members
        .brokers
        .iter()
        .for_each(|it| assert_refuses_format(release, it, 3));
}

pub(super) fn upgrade_node(release: Release) {
    let dir = scratch();
    let mut setup = Setup::of(release.program(), dir.path()).small();
    setup.start().run("topics create kept", "");
    setup.program = program().to_owned();
    let mut broker = setup.start();
    assert_eq!(heartbeat([&broker], "m", 0, "kept").error_code, 0);
    // This needs an earlier format, which must not replace the later one.
    broker.run("config set log.retention.hours=1000", "");
    broker.kill();
    assert_refuses_format(release, &broker, 3);
    assert_eq!(heartbeat([&setup.start()], "m", 1, "kept").error_code, 0);
}
