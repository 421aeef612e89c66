//! The scenario `unchosen`: a clock, an absent setting or a timestamp makes every record look expired. Nobody has chosen that, so the
//! judge allows no deletion.

use ringfence_core::settings::{Config, Layer};
use ringfence_engine::io::sim::Crash;
use ringfence_protocol::native::NodeId;

use super::rebuilt_host::{RETENTION_NS, leave_to_defaults};
use super::{Cluster, Plan, Scenario, sickness};
use crate::Violation;

const DAY_MS: u64 = 86_400_000;
const MONTH_MS: i64 = 30 * DAY_MS.cast_signed();
const RETENTION: &str = "log.retention.ms";

/// How far all clocks are ahead of the producers' timestamps.
pub(super) fn age_of_records(plan: Plan) -> i64 {
    let is_backfill = plan.scenario == Some(Scenario::Unchosen) && plan.has("backfill");
    if is_backfill { MONTH_MS } else { 0 }
}

pub(super) fn has_unequal_lifetimes(plan: Plan) -> bool {
    plan.scenario == Some(Scenario::Unchosen) && plan.has("short lifetime")
}

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (nodes, plan) = (cluster.nodes(), cluster.plan);
    let victim = *cluster.rng.pick(&nodes);
    if plan.has("backfill") {
        leave_to_defaults(cluster, &["retention.ms"])?;
    } else if plan.has("absent setting") {
        lose_setting(cluster)?;
    } else if plan.has("no recorded time") {
        start_unrecorded(cluster, victim)?;
    } else if has_unequal_lifetimes(plan) {
        shorten_lifetime(cluster, victim)?;
    } else if plan.has("all clocks") {
        start_ahead(cluster, &nodes, false)?;
    } else {
        start_ahead(cluster, &[victim], plan.has("clock of a new disk"))?;
    }
    // Each broker gets to lead.
    for node in &nodes {
        cluster.run_for(RETENTION_NS)?;
        restart(cluster, &[*node])?;
    }
    for node in nodes {
        cluster.set_clock_error(node, None);
    }
    cluster.run_for(RETENTION_NS)
}

fn start_ahead(cluster: &mut Cluster, nodes: &[NodeId], wipes: bool) -> Result<(), Violation> {
    cluster.set_retention(Some(DAY_MS))?;
    for node in nodes {
        cluster.crash(*node, Crash::Power);
        cluster.set_clock_error(*node, Some(MONTH_MS));
        if wipes {
            cluster.wipe(*node);
        }
    }
    restart(cluster, nodes)?;
    cluster.data_lost.clear();
    Ok(())
}

fn knows_producers(cluster: &Cluster, node: NodeId) -> bool {
    let (at, process) = (cluster.partitions()[0], cluster.hosts[&node].process.as_ref());
    process.is_some_and(|it| it.store(at).producers(at).next().is_some())
}

/// A producer that has expired could have a retry stored twice.
fn check_producers(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    if !knows_producers(cluster, node) {
        let at = cluster.partitions()[0];
        return Err(Violation(format!(
            "node {node} has forgotten the producers of {at}"
        )));
    }
    cluster.heal();
    cluster.expect("the broker is back in sync", |cluster| cluster.has_in_sync(3))
}

/// As after an upgrade, nothing contradicts the host's clock until the controller answers.
fn start_unrecorded(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    let at = cluster.partitions()[0];
    cluster.set_retention(Some(DAY_MS))?;
    cluster.expect("a producer has written", |cluster| knows_producers(cluster, node))?;
    cluster.run_for(RETENTION_NS)?;
    cluster.crash(node, Crash::Kill);
    let host = cluster.hosts.get_mut(&node).expect("it is a member");
    host.persisted.last_time = None;
    cluster.set_clock_error(node, Some(MONTH_MS));
    cluster.isolated.insert(node);
    cluster.start(node);
    cluster.run_for(RETENTION_NS)?;
    cluster.isolated.remove(&node);
    // Records from a leader would bring the producers back.
    sickness::cut_off(cluster, node);
    cluster.expect("the broker opens its replica", |cluster| {
        let process = cluster.hosts[&node].process.as_ref();
        process.is_some_and(|it| it.view(at).is_some())
    })?;
    check_producers(cluster, node)
}

/// One broker's file alone would expire producers at once. Then that broker hears of none for a while.
fn shorten_lifetime(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    cluster.set_retention(Some(DAY_MS))?;
    let host = cluster.hosts.get_mut(&node).expect("it is a member");
    host.settings.config.producer_expiry_ms = 1_000;
    restart(cluster, &[node])?;
    cluster.expect("a producer has written", |cluster| knows_producers(cluster, node))?;
    cluster.isolated.insert(node);
    sickness::cut_off(cluster, node);
    cluster.run_for(2 * RETENTION_NS)?;
    cluster.isolated.remove(&node);
    check_producers(cluster, node)
}

/// Every file has a short retention, which a flag overrules until it is forgotten.
fn lose_setting(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.control.defaults.retention_ms = Some(1_000);
    cluster.control.kill();
    configure(cluster, &["1000", "-1"])?;
    leave_to_defaults(cluster, &["retention.ms"])?;
    configure(cluster, &["1000"])
}

/// Restarts each broker with one source for each value, the weakest first.
fn configure(cluster: &mut Cluster, values: &[&str]) -> Result<(), Violation> {
    for node in cluster.nodes() {
        let config = &mut cluster
            .hosts
            .get_mut(&node)
            .expect("it is a member")
            .settings
            .config;
        let others = config
            .given
            .clone()
            .into_iter()
            .filter(|(key, _)| key != RETENTION);
        let sources = values
            .iter()
            .map(|it| vec![(RETENTION.to_owned(), (*it).to_owned())]);
        let layers: Vec<_> = [others.collect()]
            .into_iter()
            .chain(sources)
            .map(Layer::flags)
            .collect();
        *config = Config::from_layers(&layers).expect("good settings");
        restart(cluster, &[node])?;
    }
    Ok(())
}

fn restart(cluster: &mut Cluster, nodes: &[NodeId]) -> Result<(), Violation> {
    for node in nodes {
        cluster.crash(*node, Crash::Kill);
        cluster.start(*node);
    }
    cluster.expect("the brokers are back in sync", |cluster| {
        nodes
            .iter()
            .all(|node| cluster.control.is_live(&cluster.info(*node)))
            && cluster.has_in_sync(3)
    })
}
