//! Tiered storage begins after the last upgrade, and ends the way back.

use ringfence_harness::certificates::Authority;
use ringfence_tests::process::{scratch, wait_until};

use super::transactions::{assert_refuses_format, restart};
use super::{Release, released_cluster};

const ENABLE: [&str; 5] = [
    "topics",
    "alter",
    "kept",
    "--config",
    "remote.storage.enable=true",
];

pub(super) fn upgrade_cluster(release: Release) {
    let (ca, bucket) = (Authority::new("compat"), scratch());
    let (mut members, _) = released_cluster(release, &ca);
    let last = members.controller().expect("a controller");
    let first = last % 3 + 1;
    for broker in &mut members.brokers {
        broker.setup = broker.setup.clone().text(
            "remote.storage.url",
            format!("file://{}", bucket.path().display()),
        );
    }
    for (node, is_upgrade) in [(first, true), (first % 3 + 1, true), (last, false)] {
        restart(&mut members, node, is_upgrade);
    }
    wait_until("the refusal", || {
        let refusal = members.node(first).cli(&ENABLE, b"");
        assert_ne!(refusal.code, 0);
        refusal
            .stderr
            .contains(&format!("broker {last} runs a release without tiered storage"))
    });
    restart(&mut members, last, true);
    wait_until("the change", || members.node(first).cli(&ENABLE, b"").code == 0);
    assert!(members.node(first).stop().success());
    assert_refuses_format(release, members.node(first), 5);
}
