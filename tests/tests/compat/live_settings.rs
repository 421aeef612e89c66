//! No release gets to apply its own retention where a longer one is stored.

use ringfence_harness::certificates::Authority;
use ringfence_tests::process::{Setup, program, scratch, wait_until};

use super::transactions::{assert_refuses_directory, restart};
use super::{Release, assert_holds_lines, released_cluster};

const KEEP_LONGER: &str = "config set log.retention.ms=30d";

pub(super) fn upgrade_node(release: Release) {
    let dir = scratch();
    let old = Setup::of(release.program(), dir.path()).small();
    let mut new = old.clone();
    new.program = program().to_owned();
    old.start().run("topics create orders", "");
    let upgraded = new.start();
    upgraded.run("config set log.level=debug", "");
    upgraded.run("quotas set --default-client-id --produce 5MiB", "");
    drop(upgraded);
    old.start().run("produce orders", "kept\n");

    let mut upgraded = new.start();
    upgraded.run(KEEP_LONGER, "");
    upgraded.kill();
    assert_refuses_directory(release, &upgraded);
    assert_eq!(new.start().run("consume orders", ""), "kept\n");
}
