//! A segment that is rewritten around given-up offsets, beside released replicas.

use ringfence_engine::types::PartitionId;
use ringfence_tests::members::Members;
use ringfence_tests::process::{program, scratch, wait_until};

use super::Release;

/// Of the lost offsets 0..20, broker 2 has ten and broker 3 has five. The rewrite gives an uncompacted log a horizon.
pub(super) fn copy_rewritten_segment(release: Release) {
    let folders = (0..3).map(|_| scratch()).collect();
    // One shard each, so that the ballast wraps the journal of `t`.
    let mut members =
        Members::of("compat", &release.program(), folders, |_, setup| setup).expect("etcd is installed");
    let [topic, ballast] =
        ["t", "ballast"].map(|name| members.create(name, 1, &[("min.insync.replicas", "1")]));
    members.wait_in_sync(ballast, 1);
    members.wait_in_sync(topic, 1);
    for (lines, node) in [(0..5, 3), (5..10, 2)] {
        members.produce(1, "t", lines);
        assert!(members.node(node).stop().success());
    }
    members.produce(1, "t", 10..20);
    members.node(1).run("topics alter t --config segment.ms=1", "");
    members.produce(1, "t", 20..21);
    lose_first_file(&mut members, PartitionId { topic, index: 0 });

    members.restart_together(&[2]);
    let leader = &*members.node(1);
    wait_until("broker 2 is known to have a part", || {
        leader
            .run("repair t --partition 0 --skip-damaged", "")
            .contains("below 10")
    });
    let preview = leader.cli(&["repair", "t", "--partition", "0", "--skip-damaged"], b"");
    assert!(preview.stderr.contains("broker 3 is down"), "{}", preview.stderr);
    leader.run("repair t --partition 0 --skip-damaged --confirm", "");
    wait_until("the rest is repaired", || {
        leader.cli(&["consume", "t"], b"").code == 0
    });
    members.restart_together(&[3]);
    members.wait_in_sync(topic, 1);
    (1..3).for_each(|node| assert!(members.node(node).stop().success()));
    members.produce(3, "t", 21..22);
    let expected: Vec<_> = (0..10)
        .chain(20..22)
        .map(|number| format!("line {number}"))
        .collect();
    assert_eq!(
        members.node(3).run("consume t", "").lines().collect::<Vec<_>>(),
        expected
    );
}

/// Upgrades broker 1, and removes the file while it runs.
fn lose_first_file(members: &mut Members, at: PartitionId) {
    // More than the journal holds, so that a start cannot replay the records.
    members.node(1).run(
        "produce ballast",
        &format!("{}\n", "x".repeat(999)).repeat(20_000),
    );
    assert!(members.node(1).stop().success());
    members.node(1).setup.program = program().to_owned();
    members.restart_together(&[1]);
    let broker = &*members.node(1);
    wait_until("the log is scrubbed", || {
        broker.cli(&["scrub", "t"], b"").code == 0
    });
    let dir = broker.setup.data.join("logs").join(at.dir_name());
    std::fs::remove_file(dir.join(format!("{:020}.log", 0))).expect("the first segment");
    assert_eq!(broker.cli(&["scrub", "t"], b"").code, 1);
}
