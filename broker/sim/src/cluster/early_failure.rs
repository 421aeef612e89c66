//! Runs [`super::Scenario::EarlyWriteFailure`].

use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::Crash;
use ringfence_engine::io::{DiskError, FileClass};

use super::{Cluster, SECOND};
use crate::Violation;

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (last, others) = cluster.await_leader()?;
    others.iter().for_each(|node| cluster.crash(*node, Crash::Kill));
    cluster.expect("one replica is left", |cluster| cluster.has_in_sync(1))?;
    cluster.run_for(SECOND)?;
    cluster.crash(last, Crash::Kill);
    // It writes its journal back before it registers.
    cluster.isolated.insert(last);
    cluster.start(last);
    let fault = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0)).at_most(1);
    cluster.inject_fault(last, fault.class(FileClass::Segment).kind(OpKind::Write));
    cluster.run_for(5 * SECOND)?;
    cluster.isolated.clear();
    cluster.run_for(SECOND)?;
    cluster.crash(last, Crash::Kill);
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    cluster.expect("the last candidate is elected", |cluster| {
        cluster
            .partitions()
            .into_iter()
            .all(|at| cluster.record(at).is_some_and(|it| it.leader.is_some()))
    })
}
