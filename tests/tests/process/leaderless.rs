//! `ringfence consume` while some partitions have no leader, or do not exist yet.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use ringfence_tests::members::Members;
use ringfence_tests::process::wait_until;

use super::{Fixture, partition};

#[test]
fn consume_follows_partitions_that_are_added() {
    let f = Fixture::with(|setup| setup.small());
    f.broker.run("topics create events", "");
    f.broker.run("produce events", "first\n");
    let setup = &f.broker.setup;
    let mut consume = Command::new(&setup.program)
        .args(["consume", "events", "--follow", "--max", "2"])
        .args(["--bootstrap", &setup.native.to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(consume.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "first");
    f.broker.run("topics add-partitions events --partitions 2", "");
    f.broker.run("produce events --partition 1", "added\n");
    wait_until("the second record", || consume.try_wait().unwrap().is_some());
    assert_eq!(lines.next().unwrap().unwrap(), "added");
}

#[test]
fn consume_shows_the_other_partitions_first() {
    let Some(mut cluster) = Members::start("consume_shows_the_other_partitions_first", 2, |setup| setup)
    else {
        return;
    };
    let topic = cluster.create_copied("events", 2, 1, &[]);
    for (index, value) in [("0", "late\n"), ("1", "early\n")] {
        let sent = cluster.brokers[0].cli(&["produce", "events", "--partition", index], value.as_bytes());
        assert_eq!(sent.code, 0, "{}", sent.stderr);
    }
    let [down, up] = [0, 1].map(|index| cluster.leader(partition(topic, index)).unwrap());
    cluster.node(down).kill();
    wait_until("a partition without a leader", || {
        cluster.leader(partition(topic, 0)).is_none()
    });
    let followed = cluster
        .node(up)
        .cli(&["consume", "events", "--follow", "--max", "1"], b"");
    assert_eq!(followed.stdout, b"early\n", "{}", followed.stderr);

    let setup = &cluster.node(up).setup;
    let mut consume = Command::new(&setup.program)
        .args(["consume", "events", "--bootstrap", &setup.native.to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(consume.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("early"));
    cluster.restart(down);
    assert_eq!(lines.collect::<Vec<_>>(), ["late"]);
    assert!(consume.wait().unwrap().success());
}
