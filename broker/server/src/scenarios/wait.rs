//! Waits until a scenario has fired, for `ringfence fault wait` and the HTTP API.

use std::time::{Duration, Instant};

use ringfence_protocol::native::scenario::{Kind, ScenarioReport, delay_ms};
use serde::Deserialize;

const POLL: Duration = Duration::from_millis(20);
const DEFAULT_TIMEOUT_MS: u32 = 30_000;

#[derive(Debug, Clone, Copy, Deserialize, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct Wait {
    /// The scenario
    #[arg(value_name = "NAME")]
    #[serde(rename = "wait")]
    kind: Kind,
    /// How often it must have fired [default: 1]
    #[arg(long, value_name = "N")]
    fired: Option<u64>,
    /// Fail after this time [default: 30000]
    #[arg(long, value_name = "MS", value_parser = delay_ms)]
    timeout_ms: Option<u32>,
}

#[derive(Debug, thiserror::Error)]
pub enum Unmet {
    #[error("there is no scenario {0}; start it first")]
    Unknown(Kind),
    #[error(
        "{kind} has fired {fired} time(s) of {wanted} within {timeout:?}; check its options in `ringfence fault list`"
    )]
    TimedOut {
        kind: Kind,
        fired: u64,
        wanted: u64,
        timeout: Duration,
    },
}

impl Wait {
    pub(crate) fn timeout(self) -> Duration {
        Duration::from_millis(self.timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS).into())
    }

    /// Returns the first report of `list` in which the scenario has fired.
    pub async fn run<E: From<Unmet>>(
        self,
        list: impl AsyncFn() -> Result<ScenarioReport, E>,
    ) -> Result<ScenarioReport, E> {
        let (began, kind, wanted, timeout) =
            (Instant::now(), self.kind, self.fired.unwrap_or(1), self.timeout());
        loop {
            let report = list().await?;
            let fired = report.fired(kind).ok_or(Unmet::Unknown(kind))?;
            if fired >= wanted {
                return Ok(report);
            }
            if began.elapsed() >= timeout {
                return Err(Unmet::TimedOut {
                    kind,
                    fired,
                    wanted,
                    timeout,
                }
                .into());
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
