//! Shows what a change of settings would do, and on a terminal asks before one that deletes records.

mod described;
mod losses;

use std::io::{IsTerminal, stderr, stdin};
use std::time::Duration;

use clap::Args;
use indicatif::HumanBytes;
use serde_json::json;

use super::groups::printable;
use super::output::{self, CliError, Table};
use crate::settings::forecast::{DELETING, Edit, Forecast, TopicView, meaning};
use crate::settings::{is_internal_topic, live, units};
pub(super) use described::{Endpoint, Resource, source};
use losses::Loss;

/// A change that needs no confirmation waits no longer for its notes.
const NOTES_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct Preview {
    /// Show the old and new values and the records that would be deleted; change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before deleting records. Only a terminal is ever asked
    #[arg(long, short = 'y', conflicts_with = "dry_run")]
    yes: bool,
}

impl Preview {
    /// Runs `apply`, unless this is a dry run or the user declines.
    pub(super) async fn guard(
        &self,
        endpoint: &Endpoint,
        resource: Resource<'_>,
        edit: &Edit,
        as_json: bool,
        apply: impl Future<Output = Result<(), CliError>>,
    ) -> Result<(), CliError> {
        check_unambiguous(edit)?;
        if self.dry_run {
            endpoint.validate(resource, edit).await?;
            return Report::of(endpoint, resource, edit).await?.print(as_json);
        }
        let may_delete = edit.keys().any(|key| DELETING.contains(&meaning(key)));
        let notes = if may_delete && !self.yes && !as_json && stdin().is_terminal() && stderr().is_terminal()
        {
            endpoint.validate(resource, edit).await?;
            confirm(Report::of(endpoint, resource, edit).await)?
        } else {
            // The right to change settings does not include the right to read them.
            let forecast = tokio::time::timeout(NOTES_TIMEOUT, forecast(endpoint, resource, edit)).await;
            forecast.ok().and_then(Result::ok).unwrap_or_default().notes
        };
        apply.await?;
        notes.iter().for_each(|note| eprintln!("note: {note}"));
        Ok(())
    }
}

/// The order of arguments must not decide whether records are deleted.
fn check_unambiguous(edit: &Edit) -> Result<(), CliError> {
    for (key, value) in edit
        .set
        .iter()
        .filter(|(key, _)| DELETING.contains(&meaning(key)))
    {
        if edit.unset.contains(key) || edit.set.iter().any(|other| other.0 == *key && other.1 != *value) {
            return Err(CliError::Usage(format!(
                "'{key}' is given twice; give only the change that you mean"
            )));
        }
    }
    Ok(())
}

async fn forecast(endpoint: &Endpoint, resource: Resource<'_>, edit: &Edit) -> Result<Forecast, CliError> {
    let view = |name, factor| TopicView {
        name,
        factor,
        ..TopicView::default()
    };
    match resource {
        Resource::Topic(name) => {
            let mut topic = [view(name.to_owned(), 0)];
            endpoint.read_values(&mut topic, edit).await?;
            let brokers = if edit.unset.is_empty() {
                Vec::new()
            } else {
                endpoint.brokers().await?
            };
            Forecast::of_topic(edit, &brokers, &topic[0])
        }
        Resource::Group(_) => Ok(Forecast::default()),
        Resource::Brokers(node) => {
            let mut topics = Vec::new();
            if edit.keys().any(live::is_topic_default) {
                let listed = endpoint.client.list_topics().await?.into_iter();
                let of_users = listed.filter(|topic| !is_internal_topic(&topic.name));
                topics.extend(of_users.map(|topic| view(topic.name, topic.replication_factor)));
                endpoint.read_values(&mut topics, edit).await?;
            }
            Forecast::of_brokers(edit, node, &endpoint.brokers().await?, &topics)
        }
    }
    .map_err(CliError::Failed)
}

/// Asks unless it is known that no record would go. Returns the notes that were not shown.
fn confirm(report: Result<Report, CliError>) -> Result<Vec<String>, CliError> {
    match report {
        Ok(report) if report.losses.is_empty() => {
            eprint!("{}", report.changes());
            return Ok(report.forecast.notes);
        }
        Ok(report) => eprint!("{}", report.text()),
        Err(CliError::Failed(why)) => {
            eprintln!("This change may delete records, which cannot be counted: {why}");
        }
        Err(other) => return Err(other),
    }
    eprint!("Apply this change? [y/N] ");
    let mut answer = String::new();
    match stdin().read_line(&mut answer).is_ok() && matches!(&*answer.trim().to_lowercase(), "y" | "yes") {
        true => Ok(Vec::new()),
        false => Err(CliError::failed("nothing was changed; answer y, or pass --yes")),
    }
}

struct Report {
    forecast: Forecast,
    losses: Vec<Loss>,
}

impl Report {
    async fn of(endpoint: &Endpoint, resource: Resource<'_>, edit: &Edit) -> Result<Report, CliError> {
        let forecast = forecast(endpoint, resource, edit).await?;
        let losses = losses::estimate(&endpoint.client, &forecast.tightenings).await?;
        Ok(Report { forecast, losses })
    }

    fn print(&self, as_json: bool) -> Result<(), CliError> {
        let Forecast { changes, notes, .. } = &self.forecast;
        match as_json {
            true => output::json(
                &json!({"dry_run": true, "changes": changes, "deletes": self.losses, "notes": notes}),
            ),
            false => output::line(&format!("{}Dry run: nothing was changed.", self.text())),
        }
    }

    fn changes(&self) -> String {
        let mut text = String::new();
        for change in &self.forecast.changes {
            let readable = |value: &String| printable(&units::readable(&change.key, value));
            let [old, new] =
                [&change.old, &change.new].map(|it| it.as_ref().map_or("default".to_owned(), readable));
            text += &format!("{}: {old} -> {new}\n", change.key);
        }
        text
    }

    fn text(&self) -> String {
        let mut text = self.changes();
        for note in &self.forecast.notes {
            text += &format!("note: {note}\n");
        }
        if self.losses.is_empty() {
            return text + "No record would be deleted now.\n";
        }
        let mut table = Table::new(&["TOPIC", "RECORDS", "OF", "SIZE", "BY"]);
        for loss in &self.losses {
            let cause = if loss.by_compaction {
                "compaction"
            } else {
                "retention"
            };
            let cause = match loss.offline_partitions {
                0 => cause.to_owned(),
                count => format!("{cause}; {count} offline partition(s) not counted"),
            };
            let size = HumanBytes(loss.bytes).to_string();
            table.row(vec![
                loss.topic.clone(),
                loss.records.to_string(),
                loss.of_records.to_string(),
                size,
                cause,
            ]);
        }
        let total = |of: fn(&Loss) -> u64| self.losses.iter().map(of).sum::<u64>();
        let (records, size) = (total(|it| it.records), HumanBytes(total(|it| it.bytes)));
        format!(
            "{text}{}Up to {records} records ({size}) would be deleted.\n",
            table.text()
        )
    }
}
