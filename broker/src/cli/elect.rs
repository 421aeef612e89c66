//! `ringfence elect`: preferred and unclean leader elections.

use clap::{Args, ValueEnum};
use ringfence_client::{Client, ClusterView, Topic};
use ringfence_core::settings::COMMIT_RULE;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{ElectionKind, ElectionResult, NodeId, PartitionStatus};
use serde_json::{Value, json};

use super::confirmation::{Confirmation, ask};
use super::consume::choose_partitions;
use super::names::Partitions;
use super::output::{self, CliError, Table, line, or_dash};
use super::{Remote, cluster};

/// Elect leaders of partitions
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence elect --type preferred
  ringfence elect --type preferred --topic orders
  ringfence elect --type unclean --topic orders --partition 3
  ringfence elect --type unclean --topic orders --partition 3 --confirm

preferred: elects the first assigned replica, if it is in the ISR. Nothing is lost. The cluster also does this periodically.
unclean: elects the live replica with the longest log for an offline partition. Records that it lacks are lost, so
without --confirm this only reports. Restart the missing replicas instead, if you can.")]
pub(super) struct Elect {
    /// Election type
    #[arg(long = "type", value_name = "TYPE")]
    kind: Kind,
    /// The topic [default: all, for preferred elections]
    #[arg(long, short, value_name = "T", required_if_eq("kind", "unclean"))]
    topic: Option<String>,
    #[command(flatten)]
    only: Partitions,
    /// Perform the unclean election; this cannot be undone
    #[arg(long)]
    confirm: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// The first assigned replica, if it is in sync
    Preferred,
    /// For an offline partition: the live replica with the longest log
    Unclean,
}

impl Elect {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        if self.topic.is_none() {
            return self.elect_all(&client).await;
        }
        let topic = client.topic(self.topic()).await?;
        choose_partitions(&topic, &self.only.partition)?;
        let view = cluster::view(&client).await?;
        let before = self.chosen(&view, &topic);
        let asks =
            self.confirmation.is_needed(self.remote.json) && before.iter().any(|it| it.leader.is_none());
        if self.kind == Kind::Unclean && (!self.confirm || asks) {
            let settings = client.describe_topic(self.topic()).await?.settings;
            let has_quorum = settings
                .iter()
                .any(|it| it.key == COMMIT_RULE && it.value == "quorum");
            self.report_unclean_cost(&view, &before, has_quorum)?;
            if !self.confirm {
                return Ok(());
            }
            ask("An unknown number of records would be deleted. Hold the election?")?;
        }
        self.elect(&client, &before).await
    }

    fn topic(&self) -> &str {
        self.topic.as_deref().unwrap_or_default()
    }

    /// Holds a preferred election wherever another replica leads.
    async fn elect_all(&self, client: &Client) -> Result<(), CliError> {
        let info = cluster::view(client).await?.info;
        let mut displaced: std::collections::BTreeMap<_, Vec<u32>> = Default::default();
        for status in info
            .partitions
            .iter()
            .filter(|it| it.leader != it.replicas.first().copied())
        {
            displaced
                .entry(status.partition.topic)
                .or_default()
                .push(status.partition.index);
        }
        let mut table = Table::new(&["TOPIC", "PARTITION", "LEADER", "RESULT"]);
        let (mut objects, mut failed) = (Vec::new(), 0);
        for (topic, partitions) in info
            .topics
            .iter()
            .filter_map(|it| Some((&it.name, displaced.remove(&it.id)?)))
        {
            for result in client.elect(ElectionKind::Preferred, topic, partitions).await? {
                let outcome = Outcome::of(&result, None);
                failed += usize::from(matches!(outcome, Outcome::Failed(_)));
                table.row(vec![
                    topic.clone(),
                    result.partition.to_string(),
                    or_dash(result.leader),
                    outcome.description(),
                ]);
                let mut object = result_object(&result, outcome);
                object["topic"] = json!(topic);
                objects.push(object);
            }
        }
        match (self.remote.json, table.is_empty()) {
            (true, _) => output::json(&json!({"done": true, "results": objects}))?,
            (false, true) => line("Not needed: every partition has its preferred leader.")?,
            (false, false) => table.print()?,
        }
        match failed {
            0 => Ok(()),
            _ => Err(CliError::failed(format!(
                "the election failed for {failed} partition(s); `ringfence cluster` shows which replicas are missing"
            ))),
        }
    }

    /// The current state of the selected partitions.
    fn chosen<'a>(&self, view: &'a ClusterView, topic: &Topic) -> Vec<&'a PartitionStatus> {
        let all = view.info.partitions.iter();
        all.filter(|partition_status| partition_status.partition.topic == topic.id)
            .filter(|partition_status| {
                self.only.partition.is_empty()
                    || self.only.partition.contains(&partition_status.partition.index)
            })
            .collect()
    }

    async fn elect(&self, client: &Client, before: &[&PartitionStatus]) -> Result<(), CliError> {
        let kind = match self.kind {
            Kind::Preferred => ElectionKind::Preferred,
            Kind::Unclean => ElectionKind::Unclean,
        };
        let mut results = client
            .elect(kind, self.topic(), self.only.partition.clone())
            .await?;
        results.sort_by_key(|result| result.partition);
        let outcomes: Vec<(&ElectionResult, Outcome)> = results
            .iter()
            .map(|result| {
                let index = result.partition;
                let old = before
                    .iter()
                    .find(|partition_status| partition_status.partition.index == index);
                (
                    result,
                    Outcome::of(result, old.and_then(|partition_status| partition_status.leader)),
                )
            })
            .collect();
        if self.remote.json {
            let results = outcomes
                .iter()
                .map(|(result, outcome)| result_object(result, *outcome));
            output::json(
                &json!({"topic": self.topic(), "done": true, "results": results.collect::<Vec<_>>()}),
            )?;
        } else {
            let mut table = Table::new(&["PARTITION", "LEADER", "RESULT"]);
            for (result, outcome) in &outcomes {
                let cells = [
                    result.partition.to_string(),
                    or_dash(result.leader),
                    outcome.description(),
                ];
                table.row(cells.into());
            }
            table.print()?;
        }
        let failed = outcomes
            .iter()
            .filter(|(_, outcome)| matches!(outcome, Outcome::Failed(_)));
        match failed.count() {
            0 => Ok(()),
            failed => Err(CliError::failed(format!(
                "the election failed for {failed} of {} partition(s); `ringfence cluster --topic {}` shows which replicas are missing",
                outcomes.len(),
                self.topic()
            ))),
        }
    }

    /// Reports what an unclean election may lose, without changing anything.
    fn report_unclean_cost(
        &self,
        view: &ClusterView,
        chosen: &[&PartitionStatus],
        has_quorum: bool,
    ) -> Result<(), CliError> {
        let offline = || {
            chosen
                .iter()
                .filter(|partition_status| partition_status.leader.is_none())
        };
        if self.remote.json {
            let partitions: Vec<Value> = offline()
                .map(|partition_status| cost_object(view, partition_status))
                .collect();
            return output::json(
                &json!({"topic": self.topic(), "done": false, "quorum": has_quorum, "partitions": partitions}),
            );
        }
        if offline().next().is_none() {
            return line("Not needed: every partition asked for has a leader. Nothing was changed.");
        }
        let mut table = Table::new(&[
            "PARTITION",
            "REPLICA",
            "STATE",
            "COMPLETE REPLICAS",
            "DURABLE END",
        ]);
        for partition_status in offline() {
            for node in &partition_status.replicas {
                let replica = Replica::of(view, partition_status, *node);
                table.row(vec![
                    partition_status.partition.index.to_string(),
                    node.to_string(),
                    if replica.is_live { "lives" } else { "down" }.to_owned(),
                    if replica.is_complete { "yes" } else { "no" }.to_owned(),
                    or_dash(replica.end),
                ]);
            }
        }
        table.print()?;
        let has_complete_replica = |partition_status: &&&PartitionStatus| {
            let mut replicas = partition_status.replicas.iter();
            replicas.any(|node| Replica::of(view, partition_status, *node).is_complete)
        };
        line("The live replica with the longest log would lead; the others would truncate to match it.")?;
        if offline().any(|partition_status| has_complete_replica(&partition_status)) {
            line(
                "Records beyond its end, which only offline replicas hold, are permanently lost, \
                 acknowledged or not.\nRestarting a complete replica instead loses nothing: it becomes \
                 leader automatically.",
            )?;
        }
        if has_quorum {
            line(
                "With commit.rule=quorum, one of the complete replicas may have been skipped. So it takes \
                 two of them to elect\na leader, or three if any of those has crashed.",
            )?;
        }
        if !offline().all(|partition_status| has_complete_replica(&partition_status)) {
            line(
                "If no complete replica is listed, they all returned with a new or older disk, and only an \
                 unclean election can\nchoose a leader. If the original disk is back, its replica has the \
                 longest log.",
            )?;
        }
        if self.confirm { Ok(()) } else { line("Nothing was changed; --confirm does it.") }
    }
}

/// A replica of an offline partition.
struct Replica {
    is_live: bool,
    /// Has all acknowledged records: it is in the ISR, or left it when the ISR was too small to acknowledge more.
    is_complete: bool,
    end: Option<u64>,
}

impl Replica {
    fn of(view: &ClusterView, partition_status: &PartitionStatus, node: NodeId) -> Replica {
        let reported = view.replica(partition_status.partition, node);
        Replica {
            is_live: view.info.brokers.iter().any(|broker| broker.node == node),
            is_complete: partition_status.isr.contains(&node) || partition_status.eligible.contains(&node),
            end: reported
                .and_then(|reported| reported.durable_end)
                .map(|end| end.0),
        }
    }
}

fn cost_object(view: &ClusterView, partition_status: &PartitionStatus) -> Value {
    let replicas = partition_status.replicas.iter().map(|node| {
        let replica = Replica::of(view, partition_status, *node);
        json!({
            "node": node.0,
            "lives": replica.is_live,
            "had_everything": replica.is_complete,
            "durable_end": replica.end,
        })
    });
    json!({
        "partition": partition_status.partition.index,
        "replicas": replicas.collect::<Vec<_>>(),
    })
}

/// The result of one election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Elected,
    NotNeeded,
    Failed(WireError),
}

impl Outcome {
    fn of(result: &ElectionResult, before: Option<NodeId>) -> Outcome {
        match result.error {
            Some(WireError::ElectionNotNeeded) => Outcome::NotNeeded,
            Some(error) => Outcome::Failed(error),
            None if result.leader == before => Outcome::NotNeeded,
            None => Outcome::Elected,
        }
    }

    fn description(self) -> String {
        match self {
            Outcome::Elected => "elected".to_owned(),
            Outcome::NotNeeded => "not needed: already the leader".to_owned(),
            Outcome::Failed(error) => error.to_string(),
        }
    }
}

fn result_object(result: &ElectionResult, outcome: Outcome) -> Value {
    json!({
        "partition": result.partition,
        "leader": result.leader.map(|node| node.0),
        "elected": outcome == Outcome::Elected,
        "error": match outcome {
            Outcome::Failed(error) => Some(error.name()),
            _ => None,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_without_a_change_was_not_needed() {
        let result = |error, leader: Option<u32>| ElectionResult {
            partition: 0,
            error,
            leader: leader.map(NodeId),
        };
        let missing = WireError::PreferredLeaderNotAvailable;
        for (result, before, outcome) in [
            (result(None, Some(1)), Some(2), Outcome::Elected),
            (result(None, Some(1)), None, Outcome::Elected),
            (result(None, Some(1)), Some(1), Outcome::NotNeeded),
            (
                result(Some(WireError::ElectionNotNeeded), Some(1)),
                Some(2),
                Outcome::NotNeeded,
            ),
            (result(Some(missing), Some(1)), Some(1), Outcome::Failed(missing)),
        ] {
            assert_eq!(
                Outcome::of(&result, before.map(NodeId)),
                outcome,
                "{result:?} {before:?}"
            );
        }
    }
}
