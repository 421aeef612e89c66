//! Starts, lists and clears fault scenarios on all brokers of a cluster. Any broker takes the request.
//!
//! A broker that a scenario has taken down [restarts](restart) into a state in which it has left the cluster and serves
//! only these requests, with its usual authentication.

pub mod listing;
mod local;
mod recovery;
mod restart;
pub mod wait;

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfence_client::executor::spawn_local;
use ringfence_client::groups::address;
use ringfence_client::scenarios::ScenarioClient;
use ringfence_client::{Client, ClientConfig, ClientError};
use ringfence_core::faults::scenario;
use ringfence_core::stats::ShardStats;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::Refusal;
use ringfence_protocol::native::scenario::{
    BROKER, Kind, LocalRequest, Scenario, ScenarioReport, ScenarioRequest, Started,
};
use tokio::sync::{Mutex, watch};

use super::console::OwnBroker;
use super::store::etcd::Etcd;
use local::{LocalScenarios, Publish};
pub(crate) use restart::Restart;

/// How long another broker may refuse connections before it counts as stopped.
const PEER_PATIENCE: Duration = Duration::from_secs(5);

pub(crate) struct ScenarioSetup {
    pub(crate) inherited: Option<Restart>,
    /// Has the process replaced; `None` where the broker is a library.
    pub(crate) restart: Option<Box<dyn Fn(Restart) + Send>>,
    /// It belongs to `ringfence dev`.
    pub(crate) is_disposable: bool,
    pub(crate) drives: u16,
}

impl ScenarioSetup {
    pub(crate) fn is_down(&self) -> bool {
        self.inherited.as_ref().is_some_and(|it| it.is_down)
    }
}

fn invalid(why: impl ToString) -> Refusal {
    Refusal::because(WireError::InvalidRequest, why.to_string())
}

pub(crate) struct ScenarioService {
    local: Rc<LocalScenarios>,
    broker: OwnBroker,
    etcd: OnceCell<Etcd>,
    /// After a restart, requests wait for this.
    is_ready: watch::Sender<bool>,
    /// Requests for the cluster take turns.
    turn: Mutex<()>,
}

impl ScenarioService {
    pub(crate) fn new(
        setup: ScenarioSetup,
        broker: OwnBroker,
        stats: Vec<Arc<ShardStats>>,
        publish: Publish,
    ) -> Rc<ScenarioService> {
        Rc::new(ScenarioService {
            is_ready: watch::Sender::new(setup.inherited.is_none()),
            local: LocalScenarios::new(broker.node, setup, stats, publish),
            broker,
            etcd: OnceCell::new(),
            turn: Mutex::new(()),
        })
    }

    pub(crate) fn setup(&self) -> &ScenarioSetup {
        self.local.setup()
    }

    pub(crate) fn set_etcd(&self, etcd: &Etcd) {
        self.etcd.get_or_init(|| etcd.clone());
    }

    /// Scenarios that have outlasted a restart apply before any request about them is handled.
    pub(crate) fn set_ready(self: &Rc<Self>) {
        self.local.resume_durations();
        if self.setup().is_down() || self.local.last_id() == 0 {
            self.is_ready.send_replace(true);
            return;
        }
        let service = Rc::clone(self);
        spawn_local(async move {
            service.local.resume().await;
            service.is_ready.send_replace(true);
        });
    }

    pub(crate) async fn ready(&self) {
        // The sender lives as long as this borrow.
        let _ = self.is_ready.subscribe().wait_for(|is_ready| *is_ready).await;
    }

    pub(crate) async fn restarting(&self) {
        self.local.restarting().await;
    }

    /// Delays a restart while it lives, so that a request in progress gets its response.
    pub(crate) fn hold_restart(&self) -> Rc<()> {
        self.local.hold_restart()
    }

    pub(crate) fn is_restarting(&self) -> bool {
        self.local.is_restarting()
    }

    pub(crate) async fn own_client(&self) -> Result<Client, ClientError> {
        Client::connect_with(
            ClientConfig::of(BROKER, &self.broker.address),
            (self.broker.credentials)(),
        )
        .await
    }

    pub(crate) async fn handle(&self, request: ScenarioRequest) -> Result<ScenarioReport, Refusal> {
        self.ready().await;
        let (_turn, request) = match request {
            ScenarioRequest::Local(request) => return self.local.handle(request).await,
            ScenarioRequest::Start(scenario) => (
                self.turn.lock().await,
                LocalRequest::Arm(self.resolve(*scenario).await?.into()),
            ),
            ScenarioRequest::List => (self.turn.lock().await, LocalRequest::List),
            ScenarioRequest::Clear { restart } => (self.turn.lock().await, LocalRequest::Clear { restart }),
            ScenarioRequest::End(kind) => (self.turn.lock().await, LocalRequest::End(kind)),
        };
        // A disposable cluster starts each test in the same state, whatever the last one did.
        let is_reset = self.setup().is_disposable && matches!(request, LocalRequest::Clear { .. });
        let (mut report, have_peers_restarted) = self.ask_peers(&request).await?;
        // Last, because it may end this process.
        report.merge(self.local.handle(request).await?);
        let is_recovering = self.local.take_recovering() || have_peers_restarted || is_reset;
        if is_recovering
            && !self.local.may_keep_replicas_out()
            && self.etcd.get().is_some()
            && report.down.is_empty()
            && report.restarting.is_empty()
        {
            let client = self.own_client().await.map_err(invalid)?;
            let restores_leaders = self.setup().is_disposable && self.local.last_id() == 0;
            report
                .missing
                .extend(recovery::wait(&client, restores_leaders).await.err());
        }
        Ok(report)
    }

    /// The other registered brokers, with their native addresses.
    async fn peers(&self) -> Result<Vec<(u32, String)>, Refusal> {
        let Some(etcd) = self.etcd.get() else {
            return Ok(Vec::new());
        };
        let mut brokers = etcd.brokers().await.map_err(invalid)?;
        brokers.remove(&self.broker.node);
        let peers = brokers
            .iter()
            .map(|(node, it)| (*node, address(&it.host, it.port.into())));
        Ok(peers.collect())
    }

    /// Returns their reports, and whether any has restarted.
    async fn ask_peers(&self, request: &LocalRequest) -> Result<(ScenarioReport, bool), Refusal> {
        let (mut report, mut restarting) = (ScenarioReport::default(), Vec::new());
        let target = match request {
            LocalRequest::Arm(started) => started.scenario.broker,
            // Rules concern one broker, and must work while etcd or other brokers are down.
            LocalRequest::List | LocalRequest::Clear { restart: false }
                if self.local.last_id() == 0 && !self.setup().is_disposable =>
            {
                return Ok((report, false));
            }
            _ => None,
        };
        let mut peers = self.peers().await?;
        peers.sort_by_key(|(node, _)| Some(*node) != target);
        for (node, address) in peers {
            let peer = ScenarioClient::new(vec![address], (self.broker.credentials)());
            match peer
                .call(&ScenarioRequest::Local(request.clone()), PEER_PATIENCE)
                .await
            {
                Ok(mut own) => {
                    restarting.extend(own.restarting.pop().map(|_| peer));
                    report.merge(own);
                }
                Err(error) if target == Some(node) => return Err(invalid(format!("broker {node}: {error}"))),
                Err(error) => report.missing.push(format!("broker {node}: {error}")),
            }
        }
        for peer in &restarting {
            report
                .missing
                .extend(peer.await_restart().await.err().map(|error| error.to_string()));
        }
        Ok((report, !restarting.is_empty()))
    }

    /// Validates a scenario, and looks up its topic and broker.
    async fn resolve(&self, scenario: Scenario) -> Result<Started, Refusal> {
        let mut scenario = scenario::complete(scenario).map_err(invalid)?;
        if self.setup().is_down() {
            return Err(invalid(
                "this broker is down; run `ringfence fault clear` first, or ask another broker",
            ));
        }
        let (topic_id, peers) = (
            self.resolve_topic(&mut scenario).await.map_err(invalid)?,
            self.peers().await?,
        );
        let kind = scenario.kind;
        match scenario.broker {
            _ if matches!(kind, Kind::PartitionNetwork | Kind::Handover) && peers.is_empty() => Err(invalid(
                format!("{kind} needs a cluster, such as that of `ringfence dev --brokers 3`"),
            )),
            None if matches!(kind, Kind::KillLeader | Kind::Handover) && !peers.is_empty() => {
                Err(invalid(format!("in a cluster, {kind} needs a topic or a broker")))
            }
            Some(node) if node != self.broker.node && peers.iter().all(|(peer, _)| *peer != node) => Err(
                invalid(format!("there is no broker {node}; see `ringfence cluster`")),
            ),
            _ => Ok(Started {
                id: self.local.last_id() + 1,
                scenario,
                topic_id,
                fired: 0,
                seen: None,
                draws: None,
                ends_at_ms: None,
                ended: false,
            }),
        }
    }

    async fn resolve_topic(&self, scenario: &mut Scenario) -> Result<Option<String>, ClientError> {
        let Some(name) = &scenario.topic else {
            return Ok(None);
        };
        let (topic, index) = (
            self.own_client().await?.describe_topic(name).await?,
            scenario.partition.unwrap_or(0),
        );
        let partition =
            topic
                .partitions
                .get(index as usize)
                .ok_or_else(|| ClientError::UnknownPartition {
                    topic: name.clone(),
                    partition: index,
                    count: topic.partitions.len() as u32,
                })?;
        if scenario.kind.hits_leader() && scenario.broker.is_none() {
            let leader = partition.leader.ok_or_else(|| {
                let message =
                    format!("partition {name}-{index} has no leader; `ringfence cluster` shows why");
                ClientError::refused(WireError::LeaderNotAvailable, &message)
            })?;
            scenario.broker = Some(leader.0);
            if scenario.kind == Kind::Handover {
                scenario.partition = Some(index);
            }
        }
        Ok(Some(topic.id.to_string()))
    }
}
