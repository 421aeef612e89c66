//! A controller that runs in a broker's process, as in production. It ends with that process, and when its host is cut off.

use ringfence_protocol::native::NodeId;

use super::{Cluster, SECOND};
use crate::Violation;

fn reaches_store(cluster: &Cluster, node: NodeId) -> bool {
    cluster.hosts[&node].session.is_some()
        && !cluster.isolated.contains(&node)
        && cluster.sickness.resumes_at(node) <= cluster.now
}

/// Starts a controller, unless no broker can campaign.
pub(super) fn elect(cluster: &mut Cluster) {
    let now = cluster.now_at(NodeId(0));
    if !cluster.plan.hosts_controller() {
        return cluster.control.take_over(now, None);
    }
    let mut candidates = cluster.nodes();
    candidates.retain(|node| reaches_store(cluster, *node));
    if !candidates.is_empty() {
        let winner = *cluster.jitter.pick(&candidates);
        cluster.control.take_over(now, Some(winner));
    }
}

/// The lease ends at once, which gives the successor the least time.
pub(super) fn check_lease(cluster: &mut Cluster) {
    if cluster.control.connection().is_some() && !reaches_store(cluster, cluster.control.host()) {
        cluster.control.kill();
    }
}

/// Runs [`super::Scenario::DeposedController`].
pub(super) fn depose(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    cluster.clients.finish();
    for _ in 0..4 {
        cluster.expect("all brokers are in sync", |cluster| {
            cluster.has_in_sync(3) && cluster.control.live() == 3
        })?;
        // Until the session that the previous controller gave it is over.
        cluster.run_for(SECOND)?;
        let host = cluster.control.host();
        cluster.isolated.insert(host);
        cluster.expect("the others go on", |cluster| cluster.has_in_sync(2))?;
        if is_in_session(cluster, host) {
            return Err(Violation(format!(
                "node {host} may still lead, but the next controller has replaced it"
            )));
        }
        rejoin(cluster, host)?;
    }
    Ok(())
}

fn is_in_session(cluster: &Cluster, node: NodeId) -> bool {
    let session = cluster.hosts[&node].session.as_ref();
    session.is_some_and(|it| cluster.now_at(node).mono <= it.member.deadline().0)
}

/// Ends the isolation of a broker that has been replaced. Its update takes several pages.
fn rejoin(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    let applied = |cluster: &Cluster| cluster.hosts[&node].session.as_ref().map(|it| it.applied);
    let outdated = applied(cluster);
    cluster.isolated.clear();
    cluster.expect("the session resumes", |cluster| is_in_session(cluster, node))?;
    match applied(cluster) == outdated {
        true => Err(Violation(format!(
            "node {node} is in session again with its old roles"
        ))),
        false => Ok(()),
    }
}
