//! `ringfence reassign`: moves partitions to other brokers, by a plan that Kafka's tool could have written.

mod plan;
mod progress;
mod spread;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use ringfence_client::{Client, ClusterView};
use ringfence_core::controller::planner::shards::{Planned, Shards, avoidable_imbalance, balance_leaders};
use ringfence_core::controller::planner::{Availability, Broker, Partition};
use ringfence_core::util::text::joined;
use ringfence_protocol::native::balance::BalanceStatus;
use ringfence_protocol::native::{Move, NodeId, PartitionStatus};
use serde_json::json;

use super::output::{self, CliError, Table, line};
use super::{Remote, cluster};
use plan::{Assignment, Plan};
use progress::{Progress, progress};
use spread::{CurrentAssignment, Racks, fixed, spread};

/// Poll interval while waiting for reassignments.
const PAUSE: Duration = Duration::from_millis(500);
/// A started reassignment is visible on all brokers after this time. Otherwise it was cancelled or replaced.
const KNOWN_AFTER: Duration = Duration::from_secs(10);

/// Move partitions to other brokers
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("action"),
    group = ArgGroup::new("wish").required(true).multiple(true).args(["generate", "execute", "verify", "cancel", "throttle"]),
    after_help = "Examples:
  ringfence reassign --generate --topics orders,events --brokers 1,2,4 > plan.json
  ringfence reassign --execute --plan plan.json --wait > rollback.json
  ringfence reassign --execute --plan plan.json --throttle 50000000
  ringfence reassign --throttle 100000000
  ringfence reassign --verify --plan plan.json
  ringfence reassign --cancel --plan plan.json

Plans have the format of Kafka's kafka-reassign-partitions. Old replicas are removed only after the new ones have
joined the ISR. Replicas of a partition go to different racks, as with new topics."
)]
pub(super) struct Reassign {
    /// Print a plan that spreads topics evenly over brokers and shards, with little copying; changes nothing
    #[arg(long, group = "action")]
    generate: bool,
    /// Start the moves of a plan, and print the plan that undoes them
    #[arg(long, group = "action", requires = "plan")]
    execute: bool,
    /// Show the progress of the moves; when all are complete, remove the throttle and exit with 0
    #[arg(long, group = "action", requires = "plan")]
    verify: bool,
    /// Cancel moves that are not complete
    #[arg(long, group = "action", requires = "plan")]
    cancel: bool,
    /// The topics to spread [default: all]
    #[arg(
        long,
        value_name = "A,B",
        value_delimiter = ',',
        conflicts_with = "plan",
        requires = "generate"
    )]
    topics: Vec<String>,
    /// The brokers to spread them over [default: all live brokers]
    #[arg(
        long,
        value_name = "N,M",
        value_delimiter = ',',
        conflicts_with = "plan",
        requires = "generate"
    )]
    brokers: Vec<NodeId>,
    /// Replicas of each partition [default: unchanged]
    #[arg(long, short, value_name = "R", conflicts_with = "plan", requires = "generate", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// File with a plan; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "generate", requires = "action")]
    plan: Option<PathBuf>,
    /// Wait until all moves are complete
    #[arg(long, conflicts_with_all = ["generate", "verify", "cancel"], requires = "execute")]
    wait: bool,
    /// Limit what each broker sends to new replicas, until --verify or --cancel finds no move in progress; on its
    /// own, changes the limit for running moves
    #[arg(long, value_name = "BYTES_PER_SECOND", conflicts_with_all = ["generate", "verify", "cancel"], value_parser = |text: &str| ringfence_core::settings::units::rate(text).and_then(super::positive))]
    throttle: Option<u64>,
    #[command(flatten)]
    remote: Remote,
}

impl Reassign {
    pub(super) async fn run(self) -> Result<(), CliError> {
        // Validate the plan before connecting.
        let plan = self.plan.as_deref().map(Plan::read).transpose()?;
        let client = self.remote.connect().await?;
        match (plan, self.throttle) {
            (Some(plan), _) if self.execute => self.execute(&client, &plan).await,
            (Some(plan), _) if self.verify => self.verify(&client, &plan).await,
            (Some(plan), _) => self.cancel(&client, &plan).await,
            (None, Some(throttle)) => self.change_throttle(&client, throttle).await,
            (None, None) => self.generate(&client).await,
        }
    }

    async fn change_throttle(&self, client: &Client, throttle: u64) -> Result<(), CliError> {
        client.throttle(throttle).await?;
        if self.remote.json {
            output::json(&json!({"throttle": throttle}))
        } else {
            line(&throttled(throttle))
        }
    }

    async fn generate(&self, client: &Client) -> Result<(), CliError> {
        let view = cluster::view(client).await?;
        let mut brokers = self.chosen_brokers(&view)?;
        let status = client.balance_status(&view).await.unwrap_or_default();
        let mut limits: Vec<_> = status.brokers.iter().map(|it| Broker::of_status(it, 1)).collect();
        if self.brokers.is_empty() {
            leave_out_unavailable(&mut brokers, &status);
        } else {
            // Naming a broker does not repair its drives.
            limits.retain(|it| matches!(it.availability, Availability::Impaired(_)));
        }
        let (mut names, mut partitions, mut current) = (Vec::new(), Vec::new(), Vec::new());
        let all = view
            .info
            .topics
            .iter()
            .map(|topic| &topic.name)
            .filter(|_| self.topics.is_empty());
        for topic in self.topics.iter().chain(all).collect::<BTreeSet<_>>() {
            let statuses = of_topic(&view, topic)?;
            let usual = statuses
                .iter()
                .map(|partition_status| target(partition_status).len())
                .max()
                .unwrap_or(1);
            let factor = self.replication_factor.map_or(usual, usize::from);
            if factor > brokers.len() {
                return Err(CliError::failed(format!(
                    "{factor} replicas of '{topic}' need as many brokers, these are {}; name more with --brokers, or fewer \
                     replicas with --replication-factor",
                    brokers.len()
                )));
            }
            for partition_status in statuses {
                check_drives((topic, partition_status), factor, &brokers, &limits)?;
                let replicas = target(partition_status);
                current.push(CurrentAssignment {
                    topic: partition_status.partition.topic,
                    replicas,
                    factor,
                });
                partitions.push(unchanged(partition_status));
                names.push(topic);
            }
        }
        let assignments = spread(&current, other_partitions(&view, &current), &brokers, &limits);
        for (planned, replicas) in partitions.iter_mut().zip(assignments) {
            planned.replicas = replicas;
        }
        for topic in partitions.chunk_by_mut(|a, b| a.partition.topic == b.partition.topic) {
            even_out_shards(topic, &shard_counts(&view), &limits);
        }
        let copies: usize = partitions.iter().map(|it| it.copies(&it.replicas)).sum();
        let assignment = |(topic, planned): (&String, Planned)| Assignment {
            topic: topic.clone(),
            partition: planned.partition.index,
            replicas: planned.replicas,
        };
        let assignments: Vec<_> = names.into_iter().zip(partitions).map(assignment).collect();
        eprintln!(
            "{} partition(s); {copies} replica(s) would be copied",
            assignments.len()
        );
        output::json(&Plan::new(assignments))
    }

    fn chosen_brokers(&self, view: &ClusterView) -> Result<Racks, CliError> {
        let live = view.info.brokers.iter();
        let mut racks: Racks = live.map(|broker| (broker.node, broker.rack.clone())).collect();
        if let Some(missing) = self.brokers.iter().find(|node| !racks.contains_key(node)) {
            return Err(CliError::failed(format!(
                "broker {missing} is not in the cluster, or is offline; `ringfence cluster` lists the live ones"
            )));
        }
        let holders = view
            .info
            .partitions
            .iter()
            .flat_map(|partition_status| &partition_status.replicas);
        let down: BTreeSet<NodeId> = holders
            .copied()
            .filter(|node| !racks.contains_key(node))
            .collect();
        for node in down.iter().filter(|_| self.brokers.is_empty()) {
            eprintln!(
                "Broker {node} is down, so this plan moves its replicas away. If it is only restarting, generate the plan again later."
            );
        }
        racks.retain(|node, _| self.brokers.is_empty() || self.brokers.contains(node));
        Ok(racks)
    }

    async fn execute(&self, client: &Client, plan: &Plan) -> Result<(), CliError> {
        let view = cluster::view(client).await?;
        let before = before(&view, plan)?;
        warn_of_uneven_shards(&view, plan)?;
        let there = |assignment: &&Assignment| progress(&view, assignment) == Progress::Complete;
        let begun = plan.partitions.len() - plan.partitions.iter().filter(there).count();
        if let Some(throttle) = self.throttle.filter(|_| begun > 0) {
            // Set the throttle first, so that no copy starts without it.
            client.throttle(throttle).await?;
        }
        if let Err((begun, error)) = begin(client, plan).await {
            if begun == 0 && self.throttle.is_some() {
                client.throttle(view.info.throttle).await?;
            }
            return Err(error);
        }
        if !self.remote.json {
            self.report_started(&view, begun, &before)?;
        }
        if self.wait {
            wait(client, plan).await?;
            end_throttle(client, &cluster::view(client).await?).await?;
        }
        match (self.remote.json, self.wait) {
            (true, _) => {
                return output::json(&json!({"begun": begun, "complete": self.wait, "before": before}));
            }
            (false, true) => eprintln!("All moves are complete."),
            (false, false) if begun == 0 => {}
            (false, false) => {
                eprintln!("`ringfence reassign --verify` with the same plan shows their progress.");
            }
        }
        Ok(())
    }

    /// Standard output gets only the rollback plan, so that it can be saved.
    fn report_started(&self, view: &ClusterView, begun: usize, before: &Plan) -> Result<(), CliError> {
        match begun {
            0 => eprintln!("Nothing to move: every partition already matches the plan."),
            _ => eprintln!("{begun} move(s) started. Rollback plan:"),
        }
        output::json(before)?;
        if let (1.., throttle @ 1..) = (begun, self.throttle.unwrap_or(view.info.throttle)) {
            eprintln!("{}", throttled(throttle));
        }
        Ok(())
    }

    async fn verify(&self, client: &Client, plan: &Plan) -> Result<(), CliError> {
        let view = cluster::view(client).await?;
        let found: Vec<(&Assignment, Progress)> = plan
            .partitions
            .iter()
            .map(|assignment| (assignment, progress(&view, assignment)))
            .collect();
        let open = found
            .iter()
            .filter(|(_, progress)| *progress != Progress::Complete)
            .count();
        if self.remote.json {
            let partitions = found
                .iter()
                .map(|(assignment, progress)| progress.object(assignment));
            output::json(&json!({"complete": open == 0, "partitions": partitions.collect::<Vec<_>>()}))?;
        } else {
            let mut table = Table::new(&["TOPIC", "PARTITION", "TO", "STATE"]);
            for (assignment, progress) in &found {
                table.row(vec![
                    assignment.topic.clone(),
                    assignment.partition.to_string(),
                    joined(&assignment.replicas),
                    progress.to_string(),
                ]);
            }
            table.print()?;
            view.why_moves_wait().inspect(|why| eprintln!("{why}"));
        }
        let moving = found
            .iter()
            .any(|(_, progress)| matches!(progress, Progress::Moving { .. }));
        if !moving {
            end_throttle(client, &view).await?;
        }
        match open {
            0 => Ok(()),
            open => Err(CliError::failed(format!(
                "{open} of {} move(s) are not complete",
                found.len()
            ))),
        }
    }

    async fn cancel(&self, client: &Client, plan: &Plan) -> Result<(), CliError> {
        let view = cluster::view(client).await?;
        let mut cancelled = 0;
        for (topic, assignments) in plan.by_topic() {
            let statuses = of_topic(&view, topic)?;
            let moves_now = |assignment: &&&Assignment| {
                let partition_status = statuses
                    .iter()
                    .find(|partition_status| partition_status.partition.index == assignment.partition);
                partition_status.is_some_and(|partition_status| cluster::is_moving(partition_status))
            };
            let moves: Vec<Move> = assignments
                .iter()
                .filter(moves_now)
                .map(|assignment| Move {
                    partition: assignment.partition,
                    replicas: Vec::new(),
                })
                .collect();
            if !moves.is_empty() {
                cancelled += moves.len();
                client.reassign(topic, moves).await?;
            }
        }
        end_throttle(client, &settled(client, plan).await?).await?;
        let others = plan.partitions.len() - cancelled;
        if self.remote.json {
            return output::json(&json!({"taken_back": cancelled, "not_moving": others}));
        }
        line(&format!(
            "{cancelled} move(s) cancelled; {others} partition(s) of the plan were not being moved"
        ))
    }
}

fn leave_out_unavailable(brokers: &mut Racks, status: &BalanceStatus) {
    for node in status
        .brokers
        .iter()
        .filter(|it| !it.takes_replicas)
        .map(|it| it.node)
    {
        if brokers.remove(&node).is_some() {
            eprintln!(
                "Broker {node} is leaving or refuses writes, so this plan moves its replicas away. --brokers overrides that."
            );
        }
    }
}

/// Starts the reassignments of a plan. On a refusal, returns how many had started, and the error.
async fn begin(client: &Client, plan: &Plan) -> Result<(), (usize, CliError)> {
    let mut begun = 0;
    for (topic, assignments) in plan.by_topic() {
        let moves = assignments.iter().map(|assignment| Move {
            partition: assignment.partition,
            replicas: assignment.replicas.to_vec(),
        });
        if let Err(error) = client.reassign(topic, moves.collect()).await {
            let message = match begun {
                0 => format!("{topic}: {error}; nothing was moved"),
                _ => format!(
                    "{topic}: {error}; {begun} move(s) of other topics have started, --cancel reverts them"
                ),
            };
            return Err((begun, CliError::failed(message)));
        }
        begun += assignments.len();
    }
    Ok(())
}

/// Waits until no partition of the plan is being reassigned, for at most [`KNOWN_AFTER`], and returns the cluster's
/// state.
async fn settled(client: &Client, plan: &Plan) -> Result<ClusterView, CliError> {
    let begun = Instant::now();
    loop {
        let view = cluster::view(client).await?;
        let moves = |assignment: &Assignment| match progress(&view, assignment) {
            Progress::Moving { .. } => true,
            Progress::Elsewhere { moving, .. } => moving,
            Progress::Complete | Progress::Unknown => false,
        };
        if !plan.partitions.iter().any(moves) || begun.elapsed() > KNOWN_AFTER {
            return Ok(view);
        }
        tokio::time::sleep(PAUSE / 5).await;
    }
}

/// The message that describes a throttle.
fn throttled(bytes_per_second: u64) -> String {
    format!(
        "Each broker sends at most {bytes_per_second} bytes per second to new replicas, until \
         --verify finds no move in progress."
    )
}

/// Removes the throttle, unless another reassignment is in progress.
async fn end_throttle(client: &Client, view: &ClusterView) -> Result<(), CliError> {
    if view.info.throttle == 0 {
        return Ok(());
    }
    if view.info.partitions.iter().any(cluster::is_moving) {
        eprintln!("The throttle stays: other partitions are still moving.");
        return Ok(());
    }
    client.throttle(0).await?;
    eprintln!("The throttle was removed.");
    Ok(())
}

/// The partitions of a topic, by number.
fn of_topic<'a>(view: &'a ClusterView, name: &str) -> Result<Vec<&'a PartitionStatus>, CliError> {
    let topic = view.info.topics.iter().find(|topic| topic.name == name);
    let id = topic
        .map(|topic| topic.id)
        .ok_or_else(|| CliError::no_topic(name))?;
    let all = view.info.partitions.iter();
    let mut statuses: Vec<_> = all
        .filter(|partition_status| partition_status.partition.topic == id)
        .collect();
    statuses.sort_by_key(|partition_status| partition_status.partition.index);
    Ok(statuses)
}

/// A partition's replicas once any reassignment in progress completes.
pub(super) fn target(partition_status: &PartitionStatus) -> Vec<NodeId> {
    let stays = partition_status
        .replicas
        .iter()
        .filter(|node| !partition_status.removing.contains(node));
    stays.copied().collect()
}

/// The partitions of the topics that are not being reassigned, by topic.
fn other_partitions(view: &ClusterView, current: &[CurrentAssignment]) -> Vec<Partition> {
    let named = BTreeSet::from_iter(current.iter().map(|it| it.topic));
    let all = view.info.partitions.iter();
    let others = all.filter(|it| !named.contains(&it.partition.topic));
    let mut others = Vec::from_iter(others.map(|it| fixed(it.partition, target(it))));
    others.sort_unstable_by_key(|it| it.id.topic);
    others
}

fn unchanged(status: &PartitionStatus) -> Planned {
    Planned {
        partition: status.partition,
        current: target(status),
        replicas: target(status),
    }
}

/// Refuses a factor that only a new replica on a failed or full drive could reach.
fn check_drives(
    (topic, status): (&str, &PartitionStatus),
    factor: usize,
    brokers: &Racks,
    limits: &[Broker],
) -> Result<(), CliError> {
    let excluded = limits
        .iter()
        .filter(|it| it.availability.excludes(status.partition))
        .map(|it| it.node);
    let unable =
        Vec::from_iter(excluded.filter(|node| brokers.contains_key(node) && !target(status).contains(node)));
    if factor + unable.len() <= brokers.len() {
        return Ok(());
    }
    Err(CliError::failed(format!(
        "partition {} of '{topic}' would be on a failed or full drive of broker {}; restore it, or name more brokers with --brokers",
        status.partition.index,
        joined(&unable)
    )))
}

/// An exchange can give any replica to another partition, so brokers that lack a drive stay out of it.
fn even_out_shards(topic: &mut [Planned], shards: &Shards, limits: &[Broker]) {
    let impaired = limits
        .iter()
        .filter(|it| matches!(it.availability, Availability::Impaired(_)));
    let is_bound = |planned: &Planned| impaired.clone().any(|it| planned.replicas.contains(&it.node));
    topic.sort_by_cached_key(is_bound);
    let free = topic.partition_point(|it| !is_bound(it));
    balance_leaders(&mut topic[..free], shards);
    topic.sort_by_key(|it| it.partition);
}

fn shard_counts(cluster: &ClusterView) -> Shards {
    let brokers = cluster.info.brokers.iter();
    brokers.map(|broker| (broker.node, broker.shards)).collect()
}

/// A plan from another tool decides the shards too, without knowing of them.
fn warn_of_uneven_shards(cluster: &ClusterView, plan: &Plan) -> Result<(), CliError> {
    for (name, assignments) in plan.by_topic() {
        let mut topic: Vec<Planned> = of_topic(cluster, name)?.into_iter().map(unchanged).collect();
        for assignment in assignments {
            if let Some(planned) = topic.get_mut(assignment.partition as usize) {
                planned.replicas.clone_from(&assignment.replicas);
            }
        }
        topic.retain(|planned| !planned.replicas.is_empty());
        if let Some((node, counts)) = avoidable_imbalance(&topic, &shard_counts(cluster)) {
            eprintln!(
                "With this plan the shards of broker {node} lead {counts:?} partitions of '{name}'. A plan from \
                 `ringfence reassign --generate` evens that out."
            );
        }
    }
    Ok(())
}

/// The rollback plan for `plan`.
fn before(view: &ClusterView, plan: &Plan) -> Result<Plan, CliError> {
    let mut assignments = Vec::new();
    for (topic, wanted) in plan.by_topic() {
        let statuses = of_topic(view, topic)?;
        for assignment in wanted {
            let partition_status = statuses
                .iter()
                .find(|partition_status| partition_status.partition.index == assignment.partition);
            let partition_status = partition_status.ok_or_else(|| {
                CliError::failed(format!(
                    "topic '{topic}' has {} partitions, no partition {}; nothing was moved",
                    statuses.len(),
                    assignment.partition
                ))
            })?;
            // During a reassignment, use the replicas from before it.
            let there = partition_status.replicas.iter();
            let there = there.filter(|node| !partition_status.adding.contains(node));
            assignments.push(Assignment {
                replicas: there.copied().collect(),
                ..assignment.clone()
            });
        }
    }
    Ok(Plan::new(assignments))
}

/// Waits until every reassignment is complete, with a progress bar on a terminal.
async fn wait(client: &Client, plan: &Plan) -> Result<(), CliError> {
    let bar = output::progress_bar(
        plan.partitions.len() as u64,
        "{bar:40} {pos} of {len} moves, {elapsed}, {msg}",
    );
    let (begun, mut obstacle) = (Instant::now(), None);
    loop {
        let view = cluster::view(client).await?;
        let earlier = std::mem::replace(&mut obstacle, view.why_moves_wait());
        if let Some(why) = obstacle.as_ref().filter(|_| obstacle != earlier) {
            bar.suspend(|| eprintln!("{why}"));
        }
        let open = plan
            .partitions
            .iter()
            .map(|assignment| (assignment, progress(&view, assignment)));
        let open: Vec<_> = open
            .filter(|(_, progress)| *progress != Progress::Complete)
            .collect();
        bar.set_position((plan.partitions.len() - open.len()) as u64);
        let Some((assignment, first)) = open.first() else {
            bar.finish_and_clear();
            return Ok(());
        };
        bar.set_message(format!(
            "{} partition {} {first}",
            assignment.topic, assignment.partition
        ));
        let lost = open
            .iter()
            .find(|(_, progress)| !matches!(progress, Progress::Moving { .. }));
        if let Some((assignment, progress)) = lost.filter(|_| begun.elapsed() > KNOWN_AFTER) {
            bar.finish_and_clear();
            return Err(CliError::failed(format!(
                "{} partition {} {progress}: the move was cancelled or replaced",
                assignment.topic, assignment.partition
            )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}
