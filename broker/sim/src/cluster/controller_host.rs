//! A controller that runs in a broker's process, as in production. It ends with that process, and when its host is cut off.

use ringfence_core::metadata::silence::{Suspect, Testimony};
use ringfence_protocol::native::NodeId;

use super::{Cluster, Plan, SECOND};
use crate::Violation;

/// The server's, by default.
pub(super) const LEASE_NS: u64 = 2 * SECOND;

/// In most runs the lease ends at once, which gives the successor the least time.
pub(super) fn lease_ns(plan: &Plan) -> u64 {
    if plan.has_default_timeouts() { LEASE_NS } else { 0 }
}

/// For how much longer a controller that outlasts a pause is paused.
pub(super) fn paused_for(cluster: &Cluster) -> u64 {
    if cluster.control.lease_ns > 0 && cluster.control.is_there() {
        (cluster.sickness.resumes_at(cluster.control.host())).saturating_sub(cluster.now)
    } else {
        0
    }
}

/// Whether messages pass between a node and the controller. In most runs they have a network of their own.
pub(super) fn is_linked(cluster: &Cluster, node: NodeId) -> bool {
    !cluster.plan.has_default_timeouts() || cluster.network.reaches(node, cluster.control.host())
}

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

pub(super) fn check_lease(cluster: &mut Cluster) {
    let node = cluster.control.host();
    if cluster.control.connection().is_none() || reaches_store(cluster, node) {
        cluster.control.renewed_at = cluster.now;
        return;
    }
    if cluster.now < cluster.control.renewed_at + cluster.control.lease_ns {
        return;
    }
    // Witnesses seldom agree among the delays of random runs, so every other successor is told that they have.
    let epoch = cluster.control.controller().map(|it| it.epoch());
    let is_random = cluster.plan.scenario.is_none() && cluster.plan.evicts_slow_brokers();
    if let Some(epoch) = epoch.filter(|it| is_random && it.0 % 2 == 1) {
        cluster.count("deposed controller");
        for witness in cluster.nodes().into_iter().filter(|it| *it != node) {
            cluster.control.testify(Testimony {
                witness,
                suspect: Suspect { node, epoch },
                is_silent: true,
            });
        }
    }
    cluster.control.kill();
}

/// Tells the store if the node has changed its mind on whether the controller is silent.
pub(super) fn testify(cluster: &mut Cluster, witness: NodeId) {
    let (now, reaches_store) = (cluster.now_at(witness), reaches_store(cluster, witness));
    let Some((session, _)) = cluster.joined(witness).filter(|_| reaches_store) else {
        return;
    };
    let present = session.member.silent_controller(now.instant());
    let before = std::mem::replace(&mut session.suspect, present);
    if let Some(suspect) = present.or(before).filter(|_| present != before) {
        cluster.control.testify(Testimony {
            witness,
            suspect,
            is_silent: present.is_some(),
        });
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
    if applied(cluster) == outdated {
        Err(Violation(format!(
            "node {node} is in session again with its old roles"
        )))
    } else {
        Ok(())
    }
}
