//! Shows what a change of settings or the deletion of a topic would do, and on a terminal asks before one that deletes records.

mod described;
mod losses;

use std::time::Duration;

use clap::Args;
use indicatif::HumanBytes;
use ringfence_client::Client;
use ringfence_core::settings::deletion::{Tightening, deleting_keys, limit_keys};
use ringfence_core::settings::forecast::{Edit, Forecast, TopicView, meaning};
use ringfence_core::settings::{live, tier, units};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{NodeId, TopicDescription};
use ringfence_protocol::topic_name::is_internal_topic;
use serde_json::json;

use super::confirmation::{Confirmation, ask};
use super::groups::printable;
use super::output::{CliError, Done, Table};
pub(super) use described::{Endpoint, Resource, source};
use losses::Loss;

/// A change that needs no confirmation waits no longer for its notes.
const NOTES_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct Preview {
    /// Show the old and new values and the records that would be deleted; change nothing
    #[arg(long, conflicts_with = "yes")]
    pub(super) dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl Preview {
    /// Runs `apply`, unless this is a dry run or the user declines.
    pub(super) async fn guard(
        &self,
        endpoint: &Endpoint,
        resource: Resource<'_>,
        edit: &Edit,
        as_json: bool,
        apply: impl Future<Output = Result<Done, CliError>>,
    ) -> Result<Done, CliError> {
        check_unambiguous(edit)?;
        if self.dry_run {
            endpoint.validate(resource, edit).await?;
            return Ok(Report::of(endpoint, resource, edit).await?.dry_run());
        }
        let may_delete = edit
            .keys()
            .any(|key| deleting_keys().any(|it| it == meaning(key)));
        let notes = if may_delete && self.confirmation.is_needed(as_json) {
            endpoint.validate(resource, edit).await?;
            confirm(Report::of(endpoint, resource, edit).await, "Apply this change?")?
        } else {
            // The right to change settings does not include the right to read them.
            let forecast = tokio::time::timeout(NOTES_TIMEOUT, forecast(endpoint, resource, edit)).await;
            forecast.ok().and_then(Result::ok).unwrap_or_default().notes
        };
        let done = apply.await?;
        notes.iter().for_each(|note| eprintln!("note: {note}"));
        Ok(done)
    }
}

/// Whether a topic has a flag set.
pub(super) fn has_flag(topic: &TopicDescription, key: &str) -> bool {
    topic
        .settings
        .iter()
        .any(|it| it.key == key && it.value == "true")
}

pub(super) fn is_protected(topic: &TopicDescription) -> bool {
    has_flag(topic, "deletion.protection")
}

/// What the grace period means for the records that a tiered topic is about to lose.
pub(super) fn grace_note(grace_ms: u64) -> String {
    match grace_ms {
        0 => format!(
            "The bucket deletes them at once too, because {} is 0.",
            tier::GRACE
        ),
        _ => format!(
            "The bucket keeps those that were uploaded for {}. Until then, `ringfence topics restore` can bring them back.",
            units::readable(tier::GRACE, &grace_ms.to_string())
        ),
    }
}

/// How a topic can be brought back after its deletion. `None` if it cannot, or if its settings cannot be read.
pub(super) async fn way_back(client: &Client, name: &str) -> Option<String> {
    let described = tokio::time::timeout(NOTES_TIMEOUT, client.describe_topic(name)).await;
    let topic = described.ok()?.ok()?;
    let grace = &topic.settings.iter().find(|it| it.key == tier::GRACE)?.value;
    (has_flag(&topic, tier::ENABLE) && grace != "0").then(|| {
        format!(
            "the bucket keeps the uploaded records for {}; until then, `ringfence topics restore {name}` can bring the topic back, and needs --as once another has its name",
            units::readable(tier::GRACE, grace)
        )
    })
}

/// Shows what a topic holds and asks, unless it is empty or the brokers will refuse to delete it.
pub(super) async fn confirm_deletion(client: &Client, name: &str) -> Result<(), CliError> {
    let report = match client.describe_topic(name).await {
        Ok(topic) if is_protected(&topic) => return Ok(()),
        Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => return Ok(()),
        Err(error) => Err(error.into()),
        Ok(topic) => {
            let mut forecast = Forecast::default();
            forecast
                .tightenings
                .insert(topic.name.clone(), deletion_of(&topic));
            Report::count(client, forecast).await
        }
    };
    confirm(report, &format!("Delete topic {name}?")).map(drop)
}

fn deletion_of(topic: &TopicDescription) -> Tightening {
    Tightening {
        deletes_topic: true,
        is_tiered: has_flag(topic, tier::ENABLE),
        uploads_first: !has_flag(topic, tier::COPY_DISABLE),
        ..Tightening::default()
    }
}

/// Several changes that are previewed together.
#[derive(Default)]
pub(super) struct Plan<'a> {
    pub(super) edits: Vec<(Resource<'a>, Edit)>,
    /// The topics whose records in the bucket would go.
    pub(super) emptied: Vec<&'a str>,
    pub(super) deleted: Vec<&'a str>,
}

impl Plan<'_> {
    /// The records that would be deleted.
    pub(super) async fn preview(&self, endpoint: &Endpoint) -> Result<Done, CliError> {
        let report = self.report(endpoint).await?;
        Ok(Done {
            text: report.text(),
            object: json!(report.losses),
        })
    }

    pub(super) async fn confirm(&self, endpoint: &Endpoint, question: &str) -> Result<(), CliError> {
        confirm(self.report(endpoint).await, question).map(drop)
    }

    async fn report(&self, endpoint: &Endpoint) -> Result<Report, CliError> {
        let mut all = Forecast::default();
        for (resource, edit) in self.edits.iter().rev() {
            all.tightenings
                .extend(forecast(endpoint, *resource, edit).await?.tightenings);
        }
        for name in &self.emptied {
            let tightening = all.tightenings.entry((*name).to_owned()).or_default();
            (tightening.empties_bucket, tightening.is_tiered) = (true, true);
        }
        for name in &self.deleted {
            let topic = endpoint.client.describe_topic(name).await?;
            all.tightenings.insert(topic.name.clone(), deletion_of(&topic));
        }
        Report::count(&endpoint.client, all).await
    }
}

/// The order of arguments must not decide whether records are deleted.
fn check_unambiguous(edit: &Edit) -> Result<(), CliError> {
    for (key, value) in edit
        .set
        .iter()
        .filter(|(key, _)| limit_keys().any(|it| it == meaning(key)))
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
            let brokers = if edit.unset.is_empty() { Vec::new() } else { endpoint.brokers().await? };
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
            Forecast::of_brokers(edit, node.map(NodeId), &endpoint.brokers().await?, &topics)
        }
    }
    .map_err(CliError::Failed)
}

/// Asks unless it is known that no record would go. Returns the notes that were not shown.
fn confirm(report: Result<Report, CliError>, question: &str) -> Result<Vec<String>, CliError> {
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
    ask(question).map(|()| Vec::new())
}

const WHOLE_SEGMENTS: &str = "retention deletes whole segments unless the disk is nearly full, so up to segment.bytes of \
    these records per partition keep their space for now; `ringfence topics trim` frees it sooner";

struct Report {
    forecast: Forecast,
    losses: Vec<Loss>,
}

impl Report {
    async fn of(endpoint: &Endpoint, resource: Resource<'_>, edit: &Edit) -> Result<Report, CliError> {
        let mut report = Report::count(&endpoint.client, forecast(endpoint, resource, edit).await?).await?;
        if edit.keys().any(|it| it == tier::GRACE) {
            // Without a value of its own, the topic follows brokers whose setting is not known here.
            let delay = edit.set.iter().find(|(key, _)| key == tier::GRACE);
            let grace_ms = delay.and_then(|(_, value)| value.parse().ok());
            report
                .losses
                .iter_mut()
                .for_each(|it| it.grace_ms = it.grace_ms.and(grace_ms));
        }
        Ok(report)
    }

    async fn count(client: &Client, mut forecast: Forecast) -> Result<Report, CliError> {
        let losses = losses::estimate(client, &forecast.tightenings).await?;
        if losses.iter().any(|loss| loss.causes.contains(losses::RETENTION)) {
            forecast.notes.push(WHOLE_SEGMENTS.to_owned());
        }
        Ok(Report { forecast, losses })
    }

    fn dry_run(&self) -> Done {
        let Forecast { changes, notes, .. } = &self.forecast;
        Done {
            text: format!("{}Dry run: nothing was changed.", self.text()),
            object: json!({"dry_run": true, "changes": changes, "deletes": self.losses, "notes": notes}),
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
            let counts = [
                loss.records.to_string(),
                loss.of_records.to_string(),
                HumanBytes(loss.bytes).to_string(),
            ];
            let [records, all, size] = counts.map(|count| match (loss.unknown_partitions, loss.of_records) {
                (0, _) => count,
                (_, 0) => "unknown".to_owned(),
                _ => format!("{count} + unknown"),
            });
            let causes = loss.causes.iter().copied().collect::<Vec<_>>().join(", ");
            table.row(vec![loss.topic.clone(), records, all, size, causes]);
        }
        let grace = self.losses.iter().filter_map(|it| it.grace_ms).min();
        let grace = grace.map(|it| grace_note(it) + "\n").unwrap_or_default();
        format!(
            "{text}{}{}\n{grace}{}",
            table.text(),
            self.summary(),
            self.tails()
        )
    }

    /// What becomes of the records that the bucket does not have.
    fn tails(&self) -> String {
        let with_grace = || self.losses.iter().filter(|it| it.grace_ms > Some(0));
        let lost: u64 = with_grace().map(|it| it.unrestorable).sum();
        let pending = with_grace().map(|it| it.not_uploaded).sum::<u64>() - lost;
        let mut text = String::new();
        if lost > 0 {
            text += &format!("Up to {lost} records are not in the bucket, and cannot be brought back.\n");
        }
        if pending > 0 {
            text += &format!(
                "{pending} records are uploaded first. If the bucket fails meanwhile, they cannot be brought back.\n"
            );
        }
        if with_grace().any(|it| it.partitions_in_transaction > 0) {
            text +=
                "A transaction is open. Unless it ends within seconds, it is aborted in all its topics.\n";
        }
        text
    }

    fn summary(&self) -> String {
        let total = |of: fn(&Loss) -> u64| self.losses.iter().map(of).sum::<u64>();
        let (records, at_most, size) = (
            total(|it| it.records),
            total(|it| it.at_most),
            HumanBytes(total(|it| it.bytes)),
        );
        match total(|it| it.unknown_partitions.into()) {
            0 if records == at_most => format!("Up to {records} records ({size}) would be deleted."),
            0 => format!(
                "About {records} records ({size}) would be deleted. The exact number is unknown, and at most {at_most}."
            ),
            count => format!(
                "An unknown number of records would be deleted: {count} partition(s) are offline or cannot read the bucket."
            ),
        }
    }
}
