//! `ringfence fault scenario`, and the part of scenarios in `list` and `clear`.

use std::time::Duration;

use clap::Args;
use ringfence_client::scenarios::ScenarioClient;
use ringfence_client::{Client, ClientConfig, ClientError};
use ringfence_protocol::native::scenario::{LocalRequest, Scenario, ScenarioReport, ScenarioRequest};

use crate::cli::Remote;
use crate::cli::output::{self, CliError, Table, line};
use ringfence_server::scenarios::wait::{Unmet, Wait};

/// A broker that a scenario has just taken down refuses connections for a moment.
const PATIENCE: Duration = Duration::from_secs(5);

/// Start a fault that hits the next record or request, until `ringfence fault clear`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence fault scenario disk-full --topic orders
  ringfence fault scenario slow-disk --delay-ms 2000 --broker 2
  ringfence fault scenario pause-broker --delay-ms 100 --broker 3
  ringfence fault scenario lose-response
  ringfence fault scenario kill-leader --topic orders --partition 1
  ringfence fault scenario fail-requests --api OffsetCommit --error NOT_COORDINATOR --count 3
  ringfence fault scenario delay-response --api OffsetCommit --group billing --delay-ms 40s
  ringfence fault scenario hang-requests --client-id checkout
  ringfence fault scenario kill-leader --broker 2 --duration-ms 5s
  ringfence fault scenario lose-response --after 2
  ringfence fault scenario disconnect --api Fetch --probability 0.1 --seed 42

`ringfence fault list` shows whether it has fired.")]
pub(super) struct Start {
    #[command(flatten)]
    scenario: Scenario,
    #[command(flatten)]
    remote: Remote,
}

impl Start {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let scenario = ringfence_core::faults::scenario::complete(self.scenario)
            .map_err(|error| CliError::Usage(error.to_string()))?;
        let report = call(&self.remote, ScenarioRequest::Start(scenario.into())).await?;
        if self.remote.json { output::json(&report) } else { print(&report) }
    }
}

/// Wait until a scenario has fired
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence fault wait lose-response
  ringfence fault wait fail-requests --fired 3 --timeout-ms 10s")]
pub(super) struct Await {
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    remote: Remote,
}

impl From<Unmet> for CliError {
    fn from(unmet: Unmet) -> CliError {
        CliError::failed(unmet.to_string())
    }
}

impl Await {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let list = async || Ok::<_, CliError>(request(&self.remote, &ScenarioRequest::List).await?);
        let report = self.wait.run(list).await?;
        if self.remote.json { output::json(&report) } else { print(&report) }
    }
}

async fn request(remote: &Remote, request: &ScenarioRequest) -> Result<ScenarioReport, ClientError> {
    let client = ScenarioClient::new(
        ClientConfig::new(&remote.bootstrap).bootstrap,
        remote.command_config.clone().unwrap_or_default(),
    );
    match client.call(request, PATIENCE).await {
        Ok(report) if !report.restarting.is_empty() => {
            let settled = client.call(&ScenarioRequest::List, 12 * PATIENCE).await?;
            Ok(ScenarioReport {
                restarting: settled.restarting,
                ..report
            })
        }
        result => result,
    }
}

/// Returns once the brokers have restarted, if they have to.
pub(super) async fn call(remote: &Remote, wanted: ScenarioRequest) -> Result<ScenarioReport, CliError> {
    let report = request(remote, &wanted).await?;
    report
        .missing
        .iter()
        .for_each(|why| eprintln!("not covered: {why}"));
    for node in &report.fenced {
        eprintln!(
            "broker {node} refuses writes after a failed one; `ringfence fault clear --restart` restarts it"
        );
    }
    Ok(report)
}

/// A broker that is down, or about to be, has no rules. Other errors are left to the client, which explains them.
pub(super) async fn connect_unless_down(remote: &Remote) -> Result<Option<Client>, CliError> {
    let own = request(remote, &ScenarioRequest::Local(LocalRequest::List))
        .await
        .unwrap_or_default();
    if own.has_crashed() { Ok(None) } else { Ok(Some(remote.connect().await?)) }
}

/// Says how far the scenarios have come that have only skipped requests.
pub(super) fn print_progress(report: &ScenarioReport) -> Result<(), CliError> {
    let mut waiting = (report.scenarios.iter()).filter(|it| it.fired == 0 && it.scenario.is_selective());
    waiting.try_for_each(|it| {
        line(&format!(
            "{} has not fired: it has seen {} matching request(s)",
            it.scenario.kind,
            it.seen.unwrap_or(0)
        ))
    })
}

pub(super) fn print(report: &ScenarioReport) -> Result<(), CliError> {
    let mut table = Table::new(&["SCENARIO", "FIRED", "OPTIONS"]);
    for started in &report.scenarios {
        table.row(vec![
            started.scenario.kind.to_string(),
            started.fired.to_string(),
            started.scenario.options() + if started.ended { " (ended)" } else { "" },
        ]);
    }
    if !table.is_empty() {
        table.print()?;
    }
    let mut crashes = report
        .scenarios
        .iter()
        .filter(|it| it.scenario.kind.is_crash() && !it.ended);
    let until = if crashes.any(|it| it.scenario.duration_ms.is_some()) {
        "its scenario ends"
    } else {
        "`ringfence fault clear`"
    };
    report
        .down
        .iter()
        .try_for_each(|node| line(&format!("broker {node} is down until {until}")))
}
