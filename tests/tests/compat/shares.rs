//! Share groups end the way back.

use ringfence_harness::certificates::Authority;
use ringfence_tests::process::{Setup, program, scratch, wait_until};
use ringfence_tests::share::heartbeat;

use super::transactions::{assert_refuses_format, restart};
use super::{Release, released_cluster};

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
