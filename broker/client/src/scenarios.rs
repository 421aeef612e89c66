//! Requests about fault scenarios. They need no metadata, which a broker that is down does not serve.

use std::time::{Duration, Instant};

use ringfence_protocol::native::scenario::{LocalRequest, ScenarioReport, ScenarioRequest};

use super::{ClientError, Credentials, json};

const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub struct ScenarioClient {
    addresses: Vec<String>,
    credentials: Credentials,
}

impl ScenarioClient {
    pub fn new(addresses: Vec<String>, credentials: Credentials) -> ScenarioClient {
        ScenarioClient {
            addresses,
            credentials,
        }
    }

    /// Retries for `patience`, because the broker may be restarting.
    pub async fn call(
        &self,
        request: &ScenarioRequest,
        patience: Duration,
    ) -> Result<ScenarioReport, ClientError> {
        let deadline = Instant::now() + patience;
        for address in self.addresses.iter().cycle() {
            match json::call((address, None), &self.credentials, request, TIMEOUT).await {
                Err(error) if error.retriable() && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
        Err(ClientError::NoBootstrap)
    }

    /// Only the new process responds, and only once it is ready.
    pub async fn await_restart(&self) -> Result<(), ClientError> {
        self.call(&ScenarioRequest::Local(LocalRequest::List), TIMEOUT)
            .await
            .map(drop)
    }
}
