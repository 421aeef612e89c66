//! Requests of the JSON APIs, each on a connection of its own.

use std::time::{Duration, Instant};

use ringfence_engine::types::ShardId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::balance::{BalanceRequest, BalanceStatus};
use ringfence_protocol::native::held::HeldDefaults;
use ringfence_protocol::native::json::JsonRequest;
use ringfence_protocol::native::scenario::{ScenarioReport, ScenarioRequest};
use ringfence_protocol::native::traffic::{Traffic, TrafficRequest};
use ringfence_protocol::native::{BrokerInfo, DEFAULT_MAX_FRAME, HelloRequest, Response};

use super::channel::Channel;
use super::groups::address;
use super::transport::CLIENT_ID;
use super::{Client, ClientError, Credentials};
use crate::executor::spawn_local;

const BALANCE_TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_TIMEOUT: Duration = Duration::from_millis(750);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub async fn call<R: JsonRequest>(
    (address, shard): (&str, Option<ShardId>),
    credentials: &Credentials,
    request: &R,
    timeout: Duration,
) -> Result<R::Response, ClientError> {
    Channel::resolve(address, credentials).await?;
    let exchange = async {
        let (mut channel, hello) = Channel::open(
            address,
            HelloRequest::of_client(shard, CLIENT_ID),
            DEFAULT_MAX_FRAME,
            credentials,
        )
        .await?;
        if hello.apis.iter().all(|known| known.api != R::API.number()) {
            let message = format!("broker {} is too old for this command; upgrade it", hello.node);
            return Err(ClientError::refused(WireError::InvalidRequest, &message));
        }
        channel.call(request).await
    };
    tokio::time::timeout(timeout, exchange)
        .await
        .unwrap_or_else(|_| Err(ClientError::silent(address, timeout)))
}

#[doc(hidden)]
impl Client {
    /// Sends a request to the controller's balancer through any broker, and retries while the controller changes.
    pub async fn balance(&self, request: BalanceRequest) -> Result<BalanceStatus, ClientError> {
        let deadline = Instant::now() + self.config().retry_deadline;
        let addresses = [self.config().bootstrap.clone(), self.topology().addresses()].concat();
        for address in addresses.iter().cycle() {
            match call(
                (address, None),
                &self.inner.credentials,
                &request,
                BALANCE_TIMEOUT,
            )
            .await
            {
                Err(error) if error.retriable() && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
        Err(ClientError::NoBootstrap)
    }

    /// The fault scenarios that one broker knows, with its own counts.
    pub async fn scenarios_of(
        &self,
        broker: &BrokerInfo,
        request: &ScenarioRequest,
        timeout: Duration,
    ) -> Result<ScenarioReport, ClientError> {
        let address = address(&broker.host, broker.port.into());
        call((&address, None), &self.inner.credentials, request, timeout).await
    }

    pub async fn decide_held_defaults(
        &self,
        address: &str,
        decision: HeldDefaults,
        timeout: Duration,
    ) -> Result<(), ClientError> {
        call((address, None), &self.inner.credentials, &decision, timeout).await
    }

    /// The live brokers.
    pub async fn brokers(&self) -> Result<Vec<BrokerInfo>, ClientError> {
        let request = crate::metadata_request(Vec::new());
        let connection = self.any_connection().await?;
        match connection.request(&request).await? {
            Response::Metadata(metadata) => Ok(metadata.brokers),
            other => Err(connection.unexpected(&other)),
        }
    }

    /// The balancer's status, if there is a controller that gives it at once.
    pub async fn balance_status(&self, cluster: &super::ClusterView) -> Option<BalanceStatus> {
        let controller = cluster
            .info
            .controller
            .filter(|node| !cluster.silent.contains(node))?;
        let address = self.topology().address(controller)?;
        call(
            (&address, None),
            &self.inner.credentials,
            &BalanceRequest::Status,
            STATUS_TIMEOUT,
        )
        .await
        .ok()
        .map(|status| cluster.measure(status))
    }

    /// The traffic of all shards of these brokers, and why some are missing. Fails only if all are.
    pub async fn traffic(
        &self,
        brokers: &[BrokerInfo],
        request: &TrafficRequest,
        timeout: Duration,
    ) -> Result<(Traffic, Vec<String>), ClientError> {
        let shards = brokers
            .iter()
            .flat_map(|broker| (0..broker.shards).map(move |shard| (broker, ShardId(shard))));
        let tasks = shards.map(|(broker, shard)| {
            let (address, credentials, request) = (
                address(&broker.host, broker.port.into()),
                self.inner.credentials.clone(),
                request.clone(),
            );
            spawn_local(async move { call((&address, Some(shard)), &credentials, &request, timeout).await })
        });
        let (mut reports, mut errors) = (Vec::new(), Vec::new());
        for task in tasks.collect::<Vec<_>>() {
            match task.await {
                Ok(Ok(report)) => reports.push(report),
                Ok(Err(error)) => errors.push(error),
                Err(panic) => std::panic::resume_unwind(panic.into_panic()),
            }
        }
        if let Some(error) = errors.pop_if(|_| reports.is_empty()) {
            return Err(error);
        }
        let mut missing: Vec<String> = errors.iter().map(ToString::to_string).collect();
        missing.dedup();
        Ok((Traffic::merge(reports, request.sort), missing))
    }
}
