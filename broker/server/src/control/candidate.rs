//! Controller election: this node campaigns whenever there is no controller, and runs the controller if it wins.
//!
//! This module drives the sans-IO controller: commits go to etcd, and responses to the control port. A term ends when
//! the lease expires, when etcd refuses a write because another node is the controller, or when a write's outcome is
//! unknown. Pending requests are then refused, and brokers retry at the next controller.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfence_client::executor::spawn_local;
use ringfence_core::controller::{Controller, Effect, Event, Outbox, Settings};
use ringfence_core::metadata::records::{CLUSTER, LAST_WRITE};
use ringfence_core::metadata::topic::command::{AdminCommand, TopicCommand};
use ringfence_core::metadata::topic_memory::TopicBudget;
use ringfence_core::metadata::{Commit, MetadataError, Transaction, Version, Versioned};
use ringfence_core::security::registry::VERSION;
use ringfence_core::security::registry::wire::Proposal;
use ringfence_core::settings::live::LiveSettings;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::uring::now;
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::ProtocolVersion;
use ringfence_protocol::native::balance::BalanceRequest;
use ringfence_protocol::native::{ClusterId, ControllerEpoch, NodeId, Response};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::controller_watch::{ControllerIdentity, ControllerWatch, has_ended};
use super::entry::cluster;
use super::port::{ControllerInbox, JsonReply, PortEvent};
use super::random_id;
use super::reachability::{Reporter, outnumbered};
use super::registry_watch::RegistryWatch;
use crate::console::OwnBroker;
use crate::http::ControllerStatus;
use crate::store::etcd::{Campaign, Etcd, Leadership, Renewal};

/// The interval of [`Event::Tick`].
const TICK: Duration = Duration::from_millis(50);

/// How often the controller's metrics are computed.
const METRICS_INTERVAL: Duration = Duration::from_millis(500);
/// The delay between two campaigns.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(200);
/// The head start that a node which may be partitioned gives the other candidates.
const CAMPAIGN_HEAD_START: Duration = Duration::from_secs(1);
/// A broker that has heard no controller for this many session timeouts may be partitioned. After an ordinary failure,
/// all brokers have heard one recently.
const ISOLATION_SESSIONS: u32 = 3;

/// Concurrent etcd transactions. A large failover has hundreds, which would time out if they all queued at etcd.
const CONCURRENT_COMMITS: usize = 32;

/// This node as a candidate in controller elections.
pub(super) struct ControllerCandidate {
    pub(super) store: Etcd,
    pub(super) controller_watch: ControllerWatch,
    pub(super) inbox: ControllerInbox,
    pub(super) identity: ControllerIdentity,
    pub(super) cluster: ClusterId,
    pub(super) settings: Settings,
    pub(super) live_settings: watch::Receiver<Arc<LiveSettings>>,
    pub(super) topic_budget: TopicBudget,
    pub(super) own_broker: OwnBroker,
    /// For /metrics.
    pub(super) metrics: Arc<ControllerStatus>,
    /// Whether the controller runs here and has decisions that other brokers have not acknowledged.
    pub(super) has_unacked_decisions: Rc<Cell<bool>>,
    /// When this node last resigned in favor of nodes that may reach more brokers.
    pub(super) yielded_at: Rc<Cell<Option<Instant>>>,
    /// When this broker last had a response from a controller, or began to look for one.
    pub(super) last_response_at: Rc<Cell<Instant>>,
    /// Of any shard.
    pub(super) stats: Arc<ringfence_core::stats::ShardStats>,
}

impl ControllerCandidate {
    /// Campaigns whenever there is no controller, for as long as the thread lives.
    pub(super) async fn run(mut self) {
        spawn_local(self.reporter().run());
        let value = serde_json::to_vec(&self.identity).expect("numbers and text");
        // Shorter than the session timeout: the partitions that a dead controller's broker led wait for the lease to
        // expire, and then for the next controller's takeover.
        let lease = Duration::from_millis(self.settings.session_ms * 2 / 3);
        let (mut last_error, mut former) = (String::new(), None);
        loop {
            let present = self
                .controller_watch
                .borrow_and_update()
                .as_ref()
                .map(|active| active.identity.node);
            if present.is_some() {
                former = present;
                self.release_stale_key().await;
                if self.controller_watch.changed().await.is_err() {
                    return;
                }
                continue;
            }
            if self.yields()
                && let Ok(change) =
                    tokio::time::timeout(CAMPAIGN_HEAD_START, self.controller_watch.changed()).await
            {
                if change.is_err() {
                    return;
                }
                continue;
            }
            let campaign = match self.check_records().await {
                Ok(()) => self.store.campaign(lease, &value).await,
                Err(error) => Err(error),
            };
            match campaign {
                Ok(Campaign::Won(leadership)) => {
                    last_error.clear();
                    let epoch = leadership.epoch.0;
                    tracing::info!(epoch, "won the controller election: this node is the controller");
                    let why = self.run_term(&leadership, former).await;
                    former = Some(self.identity.node);
                    self.metrics.publish(None);
                    self.has_unacked_decisions.set(false);
                    tracing::warn!(epoch, why, "this node is no longer the controller");
                    if let Err(error) = self.store.resign(leadership).await {
                        tracing::info!(%error, "cannot release the controller key; waiting for its lease to expire");
                    }
                }
                // The watch will report the winner.
                Ok(Campaign::Lost(_)) => {}
                Err(error) => {
                    let error = error.to_string();
                    if last_error != error {
                        tracing::warn!(error, "controller election failed");
                        last_error = error;
                    }
                }
            }
            tokio::time::sleep(CAMPAIGN_DELAY).await;
        }
    }

    fn reporter(&self) -> Reporter {
        Reporter {
            store: self.store.clone(),
            controller_watch: self.controller_watch.clone(),
            node: self.identity.node,
            session: Duration::from_millis(self.settings.session_ms),
            last_response_at: Rc::clone(&self.last_response_at),
            resigned: Rc::clone(&self.yielded_at),
        }
    }

    /// Whether to let other nodes campaign first. A host that reaches only etcd could otherwise win the election and
    /// decide alone, and so could one whose name still leads to its old address.
    fn yields(&self) -> bool {
        let while_ago = Duration::from_millis(self.settings.session_ms) * ISOLATION_SESSIONS;
        let is_recent = |at: Instant| at.elapsed() < while_ago;
        !is_recent(self.last_response_at.get())
            || self.yielded_at.get().is_some_and(is_recent)
            || self.stats.unreached.get() > 0
    }

    /// Deletes the controller key if a previous incarnation of this node holds it. That process has ended, since this
    /// one has its port.
    async fn release_stale_key(&self) {
        let own = self
            .controller_watch
            .borrow()
            .clone()
            .filter(|active| active.identity.is_previous_incarnation_of(&self.identity));
        if let Some(active) = own
            && let Err(error) = self.store.depose(active.term).await
        {
            tracing::warn!(%error, "cannot release the previous incarnation's controller key; waiting for its lease to expire");
        }
    }

    /// An etcd that has lost its records must not get a controller, which brokers would obey although it knows no
    /// topic.
    async fn check_records(&self) -> Result<(), MetadataError> {
        match cluster(&self.store).await? {
            Some(found) if found == self.cluster => Ok(()),
            found => {
                let found = found.map_or_else(|| "none".to_owned(), |found| found.to_string());
                Err(MetadataError::Damaged {
                    key: CLUSTER.to_owned(),
                    reason: format!(
                        "expected cluster {}, found {found}: restore etcd from a backup, or restart a broker with \
                         --recover-metadata; until then leaders keep serving, but nothing fails over",
                        self.cluster
                    ),
                })
            }
        }
    }

    /// Runs the controller until its term ends, and returns the reason.
    async fn run_term(&self, leadership: &Leadership, former: Option<u32>) -> String {
        let lease = Lease::default();
        // With a slow etcd, the election may have used up the initial lease.
        if let Some(why) = lease.renew(&self.store, leadership, leadership.ttl).await {
            return why;
        }
        let why = tokio::select! {
            why = self.run_controller(leadership, &lease, former) => why,
            why = lease.keep(&self.store, leadership) => why,
        };
        *self.inbox.borrow_mut() = None;
        why
    }

    /// Reads the records. Another thread decodes them, which may take longer than the lease that this one renews.
    /// Also returns the registry's version key.
    async fn load(
        &self,
        epoch: ControllerEpoch,
    ) -> Result<(Controller, Outbox, Option<Versioned>), MetadataError> {
        let (settings, records) = (self.settings.clone(), self.store.snapshot().await?.records);
        let loading = tokio::task::spawn_blocking(move || {
            let mut out = Outbox::new();
            let version = records
                .iter()
                .find(|(key, _)| key == VERSION)
                .map(|(_, found)| found.clone());
            Ok((
                Controller::new(settings, epoch, records, now(), &mut out)?,
                out,
                version,
            ))
        });
        loading
            .await
            .map_err(|error| MetadataError::Storage(error.to_string()))?
    }

    async fn run_controller(&self, leadership: &Leadership, lease: &Lease, former: Option<u32>) -> String {
        let began = now().mono;
        let (mut controller, out, seen) = match self.load(leadership.epoch).await {
            Ok(loaded) => loaded,
            Err(error) => return error.to_string(),
        };
        controller.start_timeouts(now());
        let mut live_settings = self.live_settings.clone();
        controller.configure(&live_settings.borrow_and_update());
        controller.set_topic_budget(self.topic_budget.clone());
        controller.set_start_revision(leadership.create_revision);
        controller.set_lease(NodeId(self.identity.node), leadership.ttl.as_nanos() as u64);
        let restore_detector = RestoreDetector::default();
        if let Some(node) = former.filter(|node| *node != self.identity.node) {
            controller.set_previous_controller(NodeId(node));
        }
        let (inbox, port_events) = mpsc::unbounded_channel();
        let (events, completions) = mpsc::unbounded_channel();
        *self.inbox.borrow_mut() = Some(inbox);
        let (via_registry_watch, requests) = mpsc::unbounded_channel();
        let registry_watch = RegistryWatch {
            store: self.store.clone(),
            term: controller.registry_position().term,
            seen,
            events: events.clone(),
        };
        spawn_local(registry_watch.run(requests));
        let term = Term {
            controller,
            store: self.store.clone(),
            leadership: leadership.clone(),
            lease: lease.clone(),
            calls: HashMap::new(),
            via_registry_watch,
            live_settings,
            own_broker: self.own_broker.clone(),
            next_call: 0,
            commit_slots: Rc::new(Semaphore::new(CONCURRENT_COMMITS)),
            events,
            restore_detector: restore_detector.clone(),
            metrics: Arc::clone(&self.metrics),
            has_unacked_decisions: Rc::clone(&self.has_unacked_decisions),
            yielded_at: Rc::clone(&self.yielded_at),
            live: Rc::default(),
            me: self.identity.node,
            takeover_started_at: Some(began),
        };
        let (events, live) = (term.events.clone(), Rc::clone(&term.live));
        tokio::select! {
            why = term.run(out, port_events, completions) => why,
            why = outnumbered(&self.store, leadership.create_revision, &live, leadership.ttl) => {
                self.yielded_at.set(Some(Instant::now()));
                why
            }
            why = restore_detector.watch(&self.store, leadership.ttl / 4, &events) => why,
        }
    }
}

/// The monotonic time, in nanoseconds, until which this node is certainly the controller.
///
/// The controller takes no step after it. Otherwise a host that resumes from a long pause would respond to its own
/// broker's old heartbeat, and that broker would briefly keep leading partitions that have failed over.
#[derive(Debug, Clone, Default)]
struct Lease(Rc<Cell<u64>>);

impl Lease {
    fn left(&self) -> Duration {
        Duration::from_nanos(self.0.get().saturating_sub(now().mono))
    }

    /// Waits for a renewal that is due, or for the end of the lease. A renewal takes several turns of the runtime, which
    /// long steps in a row would spread over more than the lease.
    async fn await_due_renewal(&self, ttl: Duration) {
        let end = self.0.get();
        while self.0.get() == end && !self.left().is_zero() && self.left() < ttl * 3 / 4 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Renews the lease. Returns a reason if it must be considered lost.
    async fn renew(&self, store: &Etcd, leadership: &Leadership, timeout: Duration) -> Option<String> {
        // Counted from before the request, so that it expires here no later than in etcd.
        let requested_at = now().mono;
        match tokio::time::timeout(timeout, store.renew(leadership)).await {
            Ok(Ok(Renewal::Renewed)) => self.0.set(requested_at + leadership.ttl.as_nanos() as u64),
            Ok(Ok(Renewal::Gone)) => return Some("its lease expired".to_owned()),
            Ok(Err(error)) => tracing::warn!(%error, "the controller's lease was not renewed"),
            Err(_) => return Some("etcd did not renew its lease in time".to_owned()),
        }
        None
    }

    /// Keeps renewing the lease until it is lost, and returns the reason.
    async fn keep(&self, store: &Etcd, leadership: &Leadership) -> String {
        loop {
            tokio::time::sleep(leadership.ttl / 4).await;
            if let Some(why) = self.renew(store, leadership, self.left()).await {
                return why;
            }
        }
    }
}

/// Detects that etcd has lost writes of the current term, whose lease survives a quick restore from a backup. Further
/// writes would hide the loss from the next controller.
#[derive(Debug, Clone, Default)]
struct RestoreDetector {
    /// The revision of the term's last write.
    latest: Rc<Cell<Version>>,
    is_lost: Rc<Cell<bool>>,
}

impl RestoreDetector {
    /// Whether etcd has every write that was confirmed before this call.
    async fn is_intact(&self, store: &Etcd) -> Result<bool, MetadataError> {
        let least = self.latest.get();
        let found = store.read(LAST_WRITE).await?;
        Ok(self.compare(least, found.map(|found| found.version).unwrap_or_default()))
    }

    fn compare(&self, least: Version, found: Version) -> bool {
        self.is_lost.set(self.is_lost.get() || found < least);
        !self.is_lost.get()
    }

    /// `None` if the transaction was discarded, as [`Event::Restored`] demands.
    async fn commit(
        &self,
        store: &Etcd,
        transaction: Transaction,
        leadership: &Leadership,
    ) -> Option<Result<Commit, MetadataError>> {
        if transaction.writes.iter().any(|(key, _)| key == LAST_WRITE) {
            match self.is_intact(store).await {
                Ok(is_intact) => is_intact.then_some(())?,
                Err(error) => return Some(Err(error)),
            }
        }
        let result = store.commit(transaction, Some(leadership)).await;
        if let Ok(Commit::Applied(revision)) = result {
            self.latest.set(self.latest.get().max(revision));
        }
        Some(result)
    }

    /// Watches etcd for as long as a term lasts.
    async fn watch(&self, store: &Etcd, pause: Duration, events: &mpsc::UnboundedSender<Event>) -> String {
        loop {
            tokio::time::sleep(pause).await;
            match self.is_intact(store).await {
                Ok(false) if events.send(Event::Restored).is_err() => return "its term is over".to_owned(),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "cannot read the last write from etcd"),
            }
        }
    }
}

/// Where the response to a call goes.
enum Reply {
    Native(oneshot::Sender<Response<BufSlice>>),
    Heartbeat(ProtocolVersion, oneshot::Sender<Response<BufSlice>>),
    Balance(JsonReply<BalanceRequest>),
    Proposal(JsonReply<Proposal>),
}

impl Reply {
    /// The requester may have disconnected.
    fn send(self, response: Response<BufSlice>, controller: &Controller) {
        match (self, response) {
            (Reply::Native(reply) | Reply::Heartbeat(_, reply), response) => _ = reply.send(response),
            (Reply::Balance(reply), Response::Refused(refusal)) => _ = reply.send(Err(refusal)),
            (Reply::Proposal(reply), Response::Refused(refusal)) => _ = reply.send(Err(refusal)),
            (Reply::Balance(reply), _) => _ = reply.send(Ok(controller.balance_status())),
            (Reply::Proposal(reply), _) => _ = reply.send(Ok(controller.registry_position())),
        }
    }
}

/// The driver of the controller during one term.
struct Term {
    controller: Controller,
    store: Etcd,
    leadership: Leadership,
    lease: Lease,
    calls: HashMap<u64, Reply>,
    via_registry_watch: mpsc::UnboundedSender<Event>,
    live_settings: watch::Receiver<Arc<LiveSettings>>,
    own_broker: OwnBroker,
    next_call: u64,
    commit_slots: Rc<Semaphore>,
    events: mpsc::UnboundedSender<Event>,
    restore_detector: RestoreDetector,
    metrics: Arc<ControllerStatus>,
    has_unacked_decisions: Rc<Cell<bool>>,
    yielded_at: Rc<Cell<Option<Instant>>>,
    /// Brokers in session.
    live: Rc<RefCell<BTreeSet<u32>>>,
    me: u32,
    /// When the term began, in monotonic nanoseconds; `None` once the takeover is complete.
    takeover_started_at: Option<u64>,
}

impl Term {
    async fn run(
        mut self,
        mut out: Outbox,
        mut port_events: mpsc::UnboundedReceiver<PortEvent>,
        mut completions: mpsc::UnboundedReceiver<Event>,
    ) -> String {
        let mut clock = tokio::time::interval(TICK);
        clock.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut metrics_at = None;
        let mut last_step = 0;
        let (planned, mut plans) = mpsc::unbounded_channel();
        loop {
            for effect in std::mem::take(&mut out) {
                if let Some(why) = self.execute(effect) {
                    return why;
                }
            }
            if let Some(layout) = self.controller.take_layout()
                && let Err(error) = super::planning::start(layout, self.own_broker.clone(), planned.clone())
            {
                return format!("cannot start the planner: {error}");
            }
            if Duration::from_nanos(last_step) > TICK {
                self.lease.await_due_renewal(self.leadership.ttl).await;
            }
            let event = tokio::select! {
                Some(event) = completions.recv() => event,
                Some(moves) = plans.recv() => Event::Planned(moves),
                Ok(()) = self.live_settings.changed() => {
                    Event::Configured(Arc::clone(&self.live_settings.borrow_and_update()))
                }
                Some(port_event) = port_events.recv() => match self.event(port_event) {
                    Ok(event) if self.may_follow_bypass(&event) => {
                        // The watch runs for as long as the term.
                        let _ = self.via_registry_watch.send(event);
                        continue;
                    }
                    Ok(event) => event,
                    Err(error) => return error.to_string(),
                },
                _ = clock.tick() => {
                    // Computing the metrics scans all partitions.
                    if metrics_at.is_none_or(|at: Instant| at.elapsed() >= METRICS_INTERVAL) {
                        self.metrics.publish(Some(self.controller.metrics()));
                        self.metrics.unreconciled.set(self.controller.unreconciled().into());
                        self.metrics.overloaded.set(self.controller.is_overloaded().into());
                        self.live.replace(self.controller.live().map(|broker| broker.node.0).collect());
                        metrics_at = Some(Instant::now());
                    }
                    Event::Tick
                }
            };
            self.metrics
                .queue
                .set((port_events.len() + completions.len()) as u64);
            let began = now();
            if self.lease.left().is_zero() {
                return "its lease expired before it was renewed".to_owned();
            }
            self.controller.handle(began, event, &mut out);
            self.metrics
                .record(began.wall_ms, self.controller.take_decisions());
            self.has_unacked_decisions
                .set(!self.controller.has_propagated_decisions(NodeId(self.me)));
            last_step = now().mono.saturating_sub(began.mono);
            self.metrics.event_time.record(last_step);
            if self.controller.has_taken_over()
                && let Some(since) = self.takeover_started_at.take()
            {
                let ms = now().mono.saturating_sub(since) / 1_000_000;
                tracing::info!(ms, "controller takeover complete");
                self.metrics.take_over_ms.set(ms);
            }
        }
    }

    /// Whether an event is an admin request that may follow a change which a starting broker wrote to etcd.
    fn may_follow_bypass(&self, event: &Event) -> bool {
        let is_admin = matches!(
            event,
            Event::Command { .. } | Event::Balance { .. } | Event::Proposed { .. }
        );
        is_admin && !self.controller.has_taken_over()
    }

    fn open_call(&mut self, reply: Reply) -> u64 {
        self.next_call += 1;
        self.calls.insert(self.next_call, reply);
        self.next_call
    }

    fn event(&mut self, port_event: PortEvent) -> std::io::Result<Event> {
        Ok(match port_event {
            PortEvent::Disconnected { node, generation } => Event::Disconnected {
                node: NodeId(node),
                generation,
            },
            PortEvent::Balance { request, reply } => Event::Balance {
                call: self.open_call(Reply::Balance(reply)),
                request,
            },
            PortEvent::Proposal { proposal, reply } => Event::Proposed {
                call: self.open_call(Reply::Proposal(reply)),
                proposal,
            },
            PortEvent::Heartbeat {
                heartbeat,
                protocol,
                reply,
            } => Event::Heartbeat {
                call: self.open_call(Reply::Heartbeat(protocol, reply)),
                heartbeat,
            },
            PortEvent::Command { command, reply } => {
                let mut fresh = TopicId(random_id()?);
                if let AdminCommand::Topic(TopicCommand::Create(creation)) = &*command {
                    fresh = self.controller.new_topic_id(fresh, &creation.request);
                }
                let call = self.open_call(Reply::Native(reply));
                Event::Command { call, command, fresh }
            }
        })
    }

    /// Executes an effect. Returns the reason if it ends the term.
    fn execute(&mut self, effect: Effect) -> Option<String> {
        match effect {
            Effect::Answer { call, response } => {
                if let Some(reply) = self.calls.remove(&call) {
                    reply.send(*response, &self.controller);
                }
            }
            Effect::Update { call, update } => {
                if let Some(Reply::Heartbeat(protocol, reply)) = self.calls.remove(&call) {
                    _ = reply.send(update.into_response(protocol));
                }
            }
            Effect::Commit { write, transaction } => {
                let (store, leadership) = (self.store.clone(), self.leadership.clone());
                let (events, restore_detector) = (self.events.clone(), self.restore_detector.clone());
                let slots = Rc::clone(&self.commit_slots);
                spawn_local(async move {
                    let _slot = slots.acquire().await;
                    // The term may have ended meanwhile.
                    if events.is_closed() {
                        return;
                    }
                    let result = restore_detector.commit(&store, transaction, &leadership).await;
                    let _ = events
                        .send(result.map_or(Event::Restored, |result| Event::Committed { write, result }));
                });
            }
            Effect::Probe { broker } => {
                let events = self.events.clone();
                spawn_local(async move {
                    if has_ended(&format!("{}:{}", broker.host, broker.port)).await {
                        let (node, generation) = (broker.node.0, broker.generation);
                        let _ = events.send(Event::Refused {
                            node: NodeId(node),
                            generation,
                        });
                    }
                });
            }
            Effect::Resign { why } => return Some(why),
            Effect::StandBack { why } => {
                self.yielded_at.set(Some(Instant::now()));
                return Some(why);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_write_is_remembered_after_etcd_has_caught_up() {
        let restore_detector = RestoreDetector::default();
        assert!(restore_detector.compare(Version(5), Version(5)));
        assert!(
            restore_detector.compare(Version(5), Version(7)),
            "a write in flight was applied"
        );
        assert!(!restore_detector.compare(Version(7), Version(5)));
        assert!(!restore_detector.compare(Version(7), Version(900)));
    }
}
