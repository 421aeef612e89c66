//! A controller that reaches etcd, but not the other brokers.

use ringfence_protocol::native::NodeId;
use ringfence_tests::members::{Members, in_namespace};
use ringfence_tests::process::wait_until;

use super::partition;

/// The controller has seen both die, so only their reports in etcd show that they are back.
#[test]
fn brokers_that_return_replace_it() {
    const TEST: &str = "isolation::brokers_that_return_replace_it";
    if !in_namespace(TEST) {
        return;
    }
    let Some(mut cluster) = Members::linked(TEST, 3, |setup| setup) else {
        return;
    };
    let topic = cluster.create("t", 1, &[]);
    cluster.wait_in_sync(topic, 1);
    let at = partition(topic, 0);
    wait_until("a controller", || cluster.controller().is_some());
    let isolated = cluster.controller().expect("it was there just now");
    let others: Vec<u32> = (1..=3).filter(|node| *node != isolated).collect();
    for node in &others {
        assert!(cluster.node(*node).stop().success());
    }
    wait_until("an ISR of one", || {
        cluster
            .record(at)
            .is_some_and(|record| record.isr == [NodeId(isolated)])
    });
    others.iter().for_each(|node| cluster.cut(isolated, *node));
    cluster.restart_together(&others);
    wait_until("an ISR without it", || {
        cluster
            .record(at)
            .is_some_and(|record| record.isr.len() == 2 && !record.isr.contains(&NodeId(isolated)))
    });
    cluster.produce(others[0], "t", 0..10);
}
