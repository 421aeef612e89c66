//! Carries out decommissions and rebalances as ordinary reassignments, a few at a time.
//!
//! Planning needs the sizes of partitions and can take longer than a heartbeat may wait, so the driver does it. A plan
//! is therefore always somewhat stale, and each move is checked when it starts.

mod drives;
mod goals;
mod state;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_protocol::native::DiskId;
use ringfence_protocol::native::balance::{BalanceRequest, BalanceStatus, BrokerStatus};

use super::MS;
use crate::controller::planner::{Availability, Healing, Layout, Move, Scope};
use crate::settings::BalanceConfig;
use crate::{Canary, MonoTime, NodeId, PartitionId};
use drives::DriveFailures;
pub(super) use goals::{GOALS, Goals};
pub(super) use state::ClusterState;

const POLL_NS: u64 = 50 * MS;
/// Between plans for work that cannot proceed.
const REPLAN_NS: u64 = 2_000 * MS;

/// What the controller has to do for the balancer.
#[derive(Debug)]
pub(super) enum Action {
    /// An empty target cancels the move.
    Reassign(PartitionId, Vec<NodeId>),
    ElectPreferred(PartitionId),
    /// Followed by [`Balancer::on_stored`], unless the store is full or the term ends.
    Store(Goals),
    /// The same, together with the removal of a broker.
    Unregister(NodeId, Goals),
}

#[derive(Debug, Default)]
enum Planning {
    #[default]
    Idle,
    Wanted(Layout),
    /// `None` if the goals have changed since it began.
    Running(Option<Scope>),
}

#[derive(Debug, Default)]
pub(super) struct Balancer {
    config: BalanceConfig,
    goals: Goals,
    planning: Planning,
    waiting: VecDeque<Move>,
    /// With the bytes that each copies.
    running: BTreeMap<PartitionId, u64>,
    /// The last plan covered the whole cluster and found nothing to move.
    is_balanced: bool,
    /// Each broker's liveness, and since when it has had it.
    liveness: BTreeMap<NodeId, (bool, MonoTime)>,
    drive_failures: DriveFailures,
    poll_at: MonoTime,
    plan_at: MonoTime,
    /// When continuous balancing next looks at the cluster.
    review_at: MonoTime,
}

fn disk_name(disk: DiskId) -> String {
    format!("{:032x}", u128::from_be_bytes(disk.0))
}

impl Balancer {
    pub(super) fn load(&mut self, goals: Goals) {
        self.goals = goals;
    }

    pub(super) fn configure(&mut self, config: BalanceConfig) {
        if std::mem::replace(&mut self.config, config) != config {
            self.discard_plan();
        }
    }

    pub(super) fn goals(&self) -> &Goals {
        &self.goals
    }

    pub(super) fn is_removed(&self, node: NodeId, disk: DiskId) -> bool {
        self.goals
            .removed
            .iter()
            .any(|(other, name)| *other == node && *name == disk_name(disk))
    }

    /// Bytes per second and broker while replicas are moved; 0 is unlimited.
    pub(super) fn throttle(&self) -> u64 {
        // Brokers hear from a new controller before it has looked for its predecessor's moves.
        let may_inherit = self.liveness.is_empty() && self.was_working();
        if self.running.is_empty() && self.waiting.is_empty() && !may_inherit {
            0
        } else {
            self.goals.throttle.unwrap_or(self.config.throttle)
        }
    }

    /// The goals to store for a request, or why it is refused.
    pub(super) fn goals_after(
        &self,
        request: BalanceRequest,
        cluster: ClusterState<'_>,
    ) -> Result<Goals, String> {
        let mut goals = self.goals.after(request, cluster)?;
        if !goals.has_work() && !self.running.is_empty() {
            // Moves outlast a cancelled goal, and keep its throttle.
            goals.throttle = self.goals.throttle;
        }
        Ok(goals)
    }

    /// Throttles and reports a move that the controller has started to reach a topic's replication factor.
    pub(super) fn adopt(&mut self, at: PartitionId) {
        self.running.entry(at).or_default();
    }

    /// Adopts committed goals, and undoes what was begun for those that are gone.
    pub(super) fn on_stored(&mut self, goals: Goals, cluster: ClusterState<'_>) -> Vec<Action> {
        tracing::info!(?goals.decommissioning, ?goals.drained, goals.rebalancing, "balancer goals changed");
        let before = std::mem::replace(&mut self.goals, goals);
        self.discard_plan();
        let undrained = &before.drained - &self.goals.drained;
        let mut staying = &before.decommissioning - &self.goals.decommissioning;
        staying.retain(|node| cluster.is_live(*node));
        let undone = cluster.partitions().filter_map(|it| {
            let removing = &it.record.removing;
            if !removing.is_empty() && removing.iter().all(|node| staying.contains(node)) {
                return Some(Action::Reassign(it.at, Vec::new()));
            }
            undrained
                .contains(&it.preferred_leader()?)
                .then_some(Action::ElectPreferred(it.at))
        });
        undone.collect()
    }

    fn discard_plan(&mut self) {
        self.waiting.clear();
        (self.is_balanced, self.plan_at, self.review_at) = (false, MonoTime::ZERO, MonoTime::ZERO);
        self.planning = match self.planning {
            Planning::Running(_) => Planning::Running(None),
            _ => Planning::Idle,
        };
    }

    /// The input of a plan that is due. The result goes to [`Balancer::on_plan`].
    pub(super) fn take_layout(&mut self) -> Option<Layout> {
        let (next, layout) = match std::mem::take(&mut self.planning) {
            Planning::Wanted(layout) => (Planning::Running(Some(layout.scope)), Some(layout)),
            other => (other, None),
        };
        self.planning = next;
        layout
    }

    pub(super) fn on_plan(&mut self, moves: Vec<Move>) {
        let Planning::Running(Some(scope)) = std::mem::take(&mut self.planning) else {
            return;
        };
        self.is_balanced = moves.is_empty() && scope == Scope::Rebalance;
        if !moves.is_empty() {
            tracing::info!(
                moves = moves.len(),
                copies = moves.iter().map(Move::copies).sum::<u64>(),
                "balancing"
            );
            self.plan_at = MonoTime::ZERO;
        }
        self.waiting = moves.into();
    }

    /// Advances the work. `is_pending` tells whether a partition's record is about to change.
    pub(super) fn poll(
        &mut self,
        now: MonoTime,
        cluster: ClusterState<'_>,
        is_pending: impl Fn(PartitionId) -> bool,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        if now < self.poll_at {
            return actions;
        }
        self.poll_at = now + POLL_NS;
        self.track_brokers(now, cluster);
        self.track_drives(now, cluster);
        self.retire_moves(cluster, &is_pending, &mut actions);
        let is_active = |at: &&PartitionId| {
            is_pending(**at) || cluster.partition(**at).is_some_and(|it| cluster.is_copying(it))
        };
        let active = self.running.keys().filter(is_active).count();
        if !self.waiting.is_empty() {
            self.start_moves(active, cluster, &is_pending, &mut actions);
        } else if let Some(action) = self.conclude(cluster, &mut actions) {
            actions.push(action);
        } else if matches!(self.planning, Planning::Idle)
            && now >= self.plan_at
            && !self.running.keys().any(|at| is_pending(*at))
        {
            self.plan_at = now + REPLAN_NS;
            self.request_plan(now, cluster);
        }
        actions
    }

    fn was_working(&self) -> bool {
        self.goals.has_work() || self.goals.throttle.is_some() || self.config.is_continuous
    }

    /// A broker that comes or goes outdates the plan.
    fn track_brokers(&mut self, now: MonoTime, cluster: ClusterState<'_>) {
        let dated = cluster.brokers.nodes().map(|node| {
            let known = self
                .liveness
                .get(&node)
                .filter(|(was_live, _)| *was_live == cluster.is_live(node));
            (node, known.copied().unwrap_or((cluster.is_live(node), now)))
        });
        let liveness = dated.collect();
        if self.liveness.is_empty() {
            // The previous controller's moves stay throttled, and count towards the limit.
            let was_working = self.was_working();
            let inherited = cluster
                .partitions()
                .filter(|it| it.is_moving() && (was_working || cluster.is_growing(*it)));
            self.running.extend(inherited.map(|it| (it.at, 0)));
        }
        if self.liveness != liveness {
            self.liveness = liveness;
            self.discard_plan();
            // Brokers tend to start and stop together.
            self.review_at = now + self.config.interval_ms * MS;
        }
    }

    /// So does a drive that fails or recovers.
    fn track_drives(&mut self, now: MonoTime, cluster: ClusterState<'_>) {
        if self.drive_failures.track(now, self.goals.rebalancing, cluster) {
            let review_at = self.review_at;
            self.discard_plan();
            self.review_at = review_at;
        }
    }

    fn retire_moves(
        &mut self,
        cluster: ClusterState<'_>,
        is_pending: &impl Fn(PartitionId) -> bool,
        actions: &mut Vec<Action>,
    ) {
        self.running.retain(|at, _| match cluster.partition(*at) {
            Some(partition) if is_pending(*at) || partition.is_moving() => true,
            Some(_) => {
                actions.push(Action::ElectPreferred(*at));
                false
            }
            None => false,
        });
    }

    fn start_moves(
        &mut self,
        active: usize,
        cluster: ClusterState<'_>,
        is_pending: &impl Fn(PartitionId) -> bool,
        actions: &mut Vec<Action>,
    ) {
        let mut room = self.config.max_moves.saturating_sub(active);
        while room > 0
            && self
                .waiting
                .front()
                .is_some_and(|next| !is_pending(next.partition))
            && let Some(mut next) = self.waiting.pop_front()
        {
            let is_current = cluster
                .partition(next.partition)
                .is_some_and(|it| it.target() == next.from);
            if !is_current
                || next
                    .to
                    .iter()
                    .any(|node| !next.from.contains(node) && !cluster.takes(*node, next.partition))
            {
                continue;
            }
            if Canary::BalancerRemovesFirst.is_on() {
                next.to.retain(|node| next.from.contains(node));
            }
            room -= 1;
            self.running.insert(next.partition, next.copies() * next.bytes);
            actions.push(Action::Reassign(next.partition, next.to));
        }
    }

    /// The change of the goals that ends one of them, if one is met.
    fn conclude(&self, cluster: ClusterState<'_>, actions: &mut Vec<Action>) -> Option<Action> {
        let without = |node: NodeId| {
            self.goals.changed(|goals| {
                goals.decommissioning.remove(&node);
                goals.drained.remove(&node);
                goals.removed.extend(
                    cluster
                        .brokers
                        .get(node)
                        .map(|broker| (node, disk_name(broker.disk))),
                );
            })
        };
        let mut named = self.goals.decommissioning.union(&self.goals.drained);
        if let Some(forgotten) = named.find(|node| !cluster.brokers.is_registered(**node)) {
            return Some(Action::Store(without(*forgotten)));
        }
        if let Some(&node) = self
            .goals
            .decommissioning
            .iter()
            .find(|node| is_empty(**node, cluster))
        {
            return Some(Action::Unregister(node, without(node)));
        }
        if !self.goals.has_work() && self.goals.throttle.is_some() && self.running.is_empty() {
            return Some(Action::Store(self.goals.changed(|goals| goals.throttle = None)));
        }
        if !(self.goals.rebalancing && self.is_balanced && self.running.is_empty()) {
            return None;
        }
        let displaced = cluster
            .partitions()
            .filter(|it| it.record.leader != it.preferred_leader());
        actions.extend(displaced.map(|it| Action::ElectPreferred(it.at)));
        Some(Action::Store(
            self.goals.changed(|goals| goals.rebalancing = false),
        ))
    }

    /// Whether continuous balancing has stopped waiting for a broker or its drive. A drained one is under maintenance.
    fn is_overdue(&self, now: MonoTime, node: NodeId, since: MonoTime) -> bool {
        self.config.is_continuous
            && now >= since + self.config.dead_ms * MS
            && !self.goals.drained.contains(&node)
    }

    fn is_drive_dead(&self, now: MonoTime, node: NodeId, drive: u16) -> bool {
        let failure = self.drive_failures.get(node, drive);
        failure.is_some_and(|it| it.precedes_rebalance || self.is_overdue(now, node, it.since))
    }

    /// Brokers that lose their replicas.
    fn leaving(&self, now: MonoTime) -> BTreeSet<NodeId> {
        let is_dead = |(node, (is_live, since)): &(&NodeId, &(bool, MonoTime))| {
            !is_live && self.is_overdue(now, **node, *since)
        };
        let dead = self.liveness.iter().filter(is_dead).map(|(node, _)| node);
        dead.chain(&self.goals.decommissioning).copied().collect()
    }

    fn request_plan(&mut self, now: MonoTime, cluster: ClusterState<'_>) {
        let is_review = self.config.is_continuous && now >= self.review_at;
        if is_review {
            self.review_at = now + self.config.interval_ms * MS;
        } else if !self.goals.has_work() {
            return;
        }
        let leaving = self.leaving(now);
        let brokers = cluster.planner_brokers(&leaving, |node, drive| self.is_drive_dead(now, node, drive));
        let must_move = |it: state::Partition<'_>| {
            it.record
                .replicas
                .iter()
                .any(|node| leaving.contains(node) && !it.record.removing.contains(node))
                || cluster.healing(&brokers, it) == Healing::Due
        };
        let scope = if cluster.partitions().any(must_move) {
            Scope::Evacuate
        } else if (self.goals.rebalancing || is_review)
            && self.running.is_empty()
            && cluster.check_holders_live(&leaving).is_ok()
        {
            Scope::Rebalance
        } else {
            return;
        };
        self.planning = Planning::Wanted(cluster.layout(brokers, &leaving, scope));
    }

    pub(super) fn status(&self, cluster: ClusterState<'_>) -> BalanceStatus {
        let waiting: u64 = self.waiting.iter().map(|it| it.copies() * it.bytes).sum();
        let removed = self.goals.removed.iter().map(|(node, _)| *node);
        BalanceStatus {
            brokers: self.broker_statuses(cluster),
            removed: removed
                .filter(|node| !cluster.brokers.is_registered(*node))
                .collect(),
            rebalancing: self.goals.rebalancing,
            moves_running: self.running.len(),
            moves_waiting: self.waiting.len(),
            bytes_left: waiting + self.running.values().sum::<u64>(),
            bytes_waiting: waiting,
            throttle: self.throttle(),
            blocked: self.check_progress(cluster).err(),
        }
    }

    fn broker_statuses(&self, cluster: ClusterState<'_>) -> Vec<BrokerStatus> {
        let status = |node| BrokerStatus {
            node,
            rack: cluster.rack(node).to_owned(),
            live: cluster.brokers.is_alive(node),
            takes_replicas: cluster.takes_replicas(node),
            drained: self.goals.drained.contains(&node),
            decommissioning: self.goals.decommissioning.contains(&node),
            replicas: 0,
            leaders: 0,
            drives: cluster.brokers.get(node).map_or(1, |it| it.drives.count()),
            failed_drives: cluster.failed_drives(node).numbers().collect(),
            excluded_drives: match cluster.brokers.availability(node) {
                Availability::Impaired(drives) => drives.numbers().collect(),
                _ => Vec::new(),
            },
        };
        let mut brokers: BTreeMap<NodeId, BrokerStatus> =
            cluster.brokers.nodes().map(|node| (node, status(node))).collect();
        for record in cluster.partitions().map(|it| it.record) {
            for node in &record.replicas {
                brokers.entry(*node).and_modify(|broker| {
                    broker.replicas += 1;
                    broker.leaders += usize::from(record.leader == Some(*node));
                });
            }
        }
        brokers.into_values().collect()
    }

    fn check_progress(&self, cluster: ClusterState<'_>) -> Result<(), String> {
        if !self.goals.has_work() {
            return Ok(());
        }
        cluster.check_holders_live(&self.goals.decommissioning)?;
        let mut leaving = self.goals.decommissioning.iter();
        leaving.try_for_each(|node| self.goals.check_decommission(*node, true, cluster))
    }
}

/// Whether a broker has no replica, and has deleted those that it had if it can.
fn is_empty(node: NodeId, cluster: ClusterState<'_>) -> bool {
    let deletes = cluster.brokers.can_write(node);
    cluster.partitions().map(|it| it.record).all(|record| {
        let is_ignored = Canary::DecommissionEndsEarly.is_on() && record.removing.contains(&node);
        is_ignored || !(record.replicas.contains(&node) || (deletes && record.dropping.contains(&node)))
    })
}
