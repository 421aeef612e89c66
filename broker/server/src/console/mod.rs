//! The read-only web console: its JSON API (`docs/reference/console.md`) and its static files.
//!
//! The API runs on a low-priority thread of its own, as a client of the cluster with the broker's identity. So every
//! handler checks the rights of the HTTP caller itself.

mod api;
mod assets;
mod brokers;
mod cluster;
mod groups;
mod health;
mod mirror;
mod operations;
mod records;
mod topic_records;
mod topics;
mod traffic;
mod transactions;

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use tokio::sync::{mpsc, oneshot};

use api::ApiError;
pub(crate) use api::ApiRequest;
pub(crate) use assets::asset;
use ringfence_client::executor::spawn_local;
use ringfence_client::{Credentials, executor};

use cluster::Cluster;

pub(crate) const API_PREFIX: &str = "/api/v1/";
/// Less than the admin port allows for a whole exchange.
const TIMEOUT: Duration = Duration::from_secs(4);
const MAX_WAITING: usize = 64;
/// Shards have priority, but a saturated host still serves its console.
const NICE: i32 = 10;

type Job = (ApiRequest, oneshot::Sender<Result<String, ApiError>>);

/// How threads of the broker reach its own native port, and through it the cluster.
#[derive(Clone)]
pub(crate) struct OwnBroker {
    pub(crate) node: u32,
    pub(crate) address: String,
    pub(crate) credentials: Arc<dyn Fn() -> Credentials + Send + Sync>,
}

/// Starts its thread with the first request.
pub(crate) struct Console {
    broker: OwnBroker,
    jobs: OnceCell<mpsc::Sender<Job>>,
}

impl Console {
    pub(crate) fn new(broker: OwnBroker) -> Console {
        Console {
            broker,
            jobs: OnceCell::new(),
        }
    }

    /// The JSON body of the response.
    pub(crate) async fn call(&self, request: ApiRequest) -> Result<String, ApiError> {
        let (reply, response) = oneshot::channel();
        let jobs = self
            .jobs()
            .map_err(|error| ApiError::Unavailable(format!("cannot start the console: {error}")))?;
        let busy = || {
            ApiError::Unavailable(
                "the console is busy or has failed; retry, and see the broker's log".to_owned(),
            )
        };
        jobs.try_send((request, reply)).map_err(|_| busy())?;
        match tokio::time::timeout(TIMEOUT, response).await {
            Ok(response) => response.map_err(|_| busy())?,
            Err(_) => Err(ApiError::Unavailable(format!(
                "the cluster did not respond within {TIMEOUT:?}; see the health page"
            ))),
        }
    }

    fn jobs(&self) -> io::Result<&mpsc::Sender<Job>> {
        if let Some(jobs) = self.jobs.get() {
            return Ok(jobs);
        }
        let ((sender, jobs), broker) = (mpsc::channel(MAX_WAITING), self.broker.clone());
        thread::Builder::new().name("console".to_owned()).spawn(move || {
            // Lowering a priority needs no privilege.
            let _ = rustix::process::setpriority_process(None, NICE);
            if let Err(error) = executor::run(serve(jobs, broker)) {
                tracing::error!(%error, "cannot run the console");
            }
        })?;
        Ok(self.jobs.get_or_init(|| sender))
    }
}

async fn serve(mut jobs: mpsc::Receiver<Job>, broker: OwnBroker) {
    let cluster = Rc::new(Cluster::new(broker));
    while let Some((request, mut reply)) = jobs.recv().await {
        let cluster = Rc::clone(&cluster);
        spawn_local(async move {
            tokio::select! {
                result = api::respond(&cluster, &request) => drop(reply.send(result.map(|value| value.to_string()))),
                () = reply.closed() => {}
            }
        });
    }
}
