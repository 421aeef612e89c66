//! The task that keeps the session: it connects to each new controller and sends it heartbeats.

use std::collections::VecDeque;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_engine::io::uring::now;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::freshness::Carried;
use super::{DIAL_TIMEOUT, PendingHeartbeat, SessionEvent, SessionSetup, not_controller, timeout_error};
use crate::client::{Bytes, ClientConfig, ClientError, Connection};
use crate::core::controller::{SHORT_SESSION_NS, defaults};
use crate::core::metadata::copy::MetadataCopy;
use crate::core::metadata::rollback::RollbackDetector;
use crate::core::metadata::slowness::Latencies;
use crate::core::security::registry::wire::Page;
use crate::protocol::error::WireError;
use crate::protocol::native::cause::RefusalCause;
use crate::protocol::native::{
    ControllerEpoch, HelloRequest, PartitionsDropped, ReplicaEnd, Request, Response, Role, SessionRequest,
};
use crate::server::control::controller_watch::{ActiveController, ControllerWatch, is_refused};
use crate::settings::live::LiveSettings;

/// How long the controller may park a heartbeat, and so the heartbeat interval.
const WAIT_MS: u32 = 300;
/// The session is reconnected after this long without a response.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before the controller is dialed again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A broker that is refused as a duplicate for this many session timeouts exits. A previous incarnation would have
/// expired by then.
const DUPLICATE_ID_SESSIONS: u32 = 3;

/// The task that sends heartbeats.
pub(super) struct HeartbeatTask {
    setup: SessionSetup,
    pending: Rc<PendingHeartbeat>,
    session_events: UnboundedSender<SessionEvent>,
    /// The controller epoch and revision of the metadata that this broker has.
    epoch: ControllerEpoch,
    known: u64,
    /// The controller is in this process.
    is_controller_local: bool,
    /// When each unanswered heartbeat was sent, in monotonic nanoseconds.
    sent_at: VecDeque<u64>,
    /// The session deadline last sent to the shards.
    published_deadline: u64,
    /// Since when the controller has refused this node id as a duplicate.
    refused_since: Option<Instant>,
    is_copy_wanted: bool,
    profile: Vec<ReplicaEnd>,
    rollback: RollbackDetector,
    is_rolled_back: bool,
}

type HeartbeatResult = Result<Response<Bytes>, ClientError>;

impl HeartbeatTask {
    pub(super) fn new(
        setup: SessionSetup,
        pending: Rc<PendingHeartbeat>,
        session_events: UnboundedSender<SessionEvent>,
    ) -> HeartbeatTask {
        HeartbeatTask {
            rollback: RollbackDetector::new(&setup.lives),
            is_rolled_back: false,
            setup,
            pending,
            session_events,
            epoch: ControllerEpoch(0),
            known: 0,
            is_controller_local: false,
            sent_at: VecDeque::new(),
            published_deadline: 0,
            refused_since: None,
            is_copy_wanted: false,
            profile: Vec::new(),
        }
    }

    pub(super) async fn run(mut self) {
        let mut last_error = String::new();
        let mut deposed = None;
        while !self.session_events.is_closed() {
            let Ok(active) = self
                .setup
                .controller_watch
                .wait_for(Option::is_some)
                .await
                .map(|active| active.clone())
            else {
                return;
            };
            let Some(active) = active else { continue };
            self.is_controller_local = active.identity.node == self.setup.broker.node.0;
            let error = self.run_session(&active, &mut last_error).await;
            if self.is_rolled_back {
                // Fails only while the thread shuts down.
                let _ = self.session_events.send(SessionEvent::RolledBack);
                return;
            }
            self.is_copy_wanted = error.wire() == Some(MetadataCopy::WANTED);
            let is_over = self.is_refused_for_good(&error);
            let error = error.to_string();
            if is_over {
                // Fails only while the thread shuts down.
                let _ = self.session_events.send(SessionEvent::Expelled(error));
                return;
            }
            if last_error != error {
                tracing::warn!(controller = %active.identity.address, %error, "no session with the controller; retrying");
                let _ = self.session_events.send(SessionEvent::Waiting(error.clone()));
                last_error = error;
            }
            let is_current = self.setup.controller_watch.borrow().as_ref() == Some(&active);
            if is_current && deposed != Some(active.term) && self.has_controller_ended(&active).await {
                deposed = Some(active.term);
                self.depose(&active).await;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Connects to a controller and sends heartbeats until the session fails.
    async fn run_session(&mut self, active: &ActiveController, last_error: &mut String) -> ClientError {
        let ActiveController { identity, .. } = active;
        if !identity.is_address_usable() {
            let message = format!(
                "the controller, node {}, advertises the loopback address {}: start it with --control \
                 ADDRESS:PORT",
                identity.node, identity.address
            );
            return not_controller(&message);
        }
        // A connection to a dead host hangs, while the next controller waits for this broker.
        let greeted = tokio::select! {
            greeted = self.open_connection(&identity.address, identity.node) => greeted,
            () = replaced(self.setup.controller_watch.clone(), active) => Err(replaced_error()),
        };
        match greeted {
            Ok(connection) => {
                let error = self.heartbeat_loop(active, &connection, last_error).await;
                // Fails only while the thread shuts down.
                let _ = self.session_events.send(SessionEvent::SessionEnded);
                error
            }
            Err(error) => error,
        }
    }

    /// Whether another process has this node id for good. A previous incarnation that has just ended still counts as
    /// alive for one session timeout.
    fn is_refused_for_good(&mut self, error: &ClientError) -> bool {
        if error.wire() != Some(WireError::DuplicateBrokerRegistration) {
            self.refused_since = None;
            return false;
        }
        let since = *self.refused_since.get_or_insert_with(Instant::now);
        let session = Duration::from_nanos(self.setup.session_ns);
        since.elapsed() > session * DUPLICATE_ID_SESSIONS
            || error.refusal_cause() == Some(RefusalCause::Decommissioned)
    }

    /// Whether the controller's process has ended: its port refuses two connections in a row.
    async fn has_controller_ended(&self, active: &ActiveController) -> bool {
        if !active.identity.is_address_usable() || !is_refused(active.identity.address.clone()).await {
            return false;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        is_refused(active.identity.address.clone()).await
    }

    /// Deletes the key of a dead controller, so that the election need not wait for its lease to expire.
    async fn depose(&self, active: &ActiveController) {
        match self.setup.store.depose(active.term).await {
            Ok(true) => tracing::info!(
                node = active.identity.node,
                "the controller is down; released its key for a controller election"
            ),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "the controller is down, but its key could not be released yet");
            }
        }
    }

    async fn open_connection(&self, address: &str, node: u32) -> Result<Connection, ClientError> {
        let config = ClientConfig {
            connect_timeout: DIAL_TIMEOUT,
            ..ClientConfig::new(address)
        };
        let hello = HelloRequest {
            role: Role::Broker,
            cluster: self.setup.cluster,
            node: Some(self.setup.broker.node),
            generation: self.setup.broker.generation,
            shard: None,
            software: config.software.clone(),
        };
        let gateway = &self.setup.gateway;
        Connection::open_with(address, hello, &config, &gateway.credentials(Some(node)))
            .await
            .inspect_err(|error| {
                if let ClientError::Refused {
                    error: WireError::TopicAuthorizationFailed,
                    message,
                } = error
                {
                    gateway.report(address, &std::io::Error::other(message.clone()));
                }
            })
    }

    /// Sends heartbeats until an error occurs or the controller changes. Only responses extend the timeout. Otherwise a
    /// leader that keeps sending ISR requests would never notice an unreachable controller.
    async fn heartbeat_loop(
        &mut self,
        active: &ActiveController,
        connection: &Connection,
        last_error: &mut String,
    ) -> ClientError {
        let (sender, mut responses) = unbounded_channel();
        let mut replaced = pin!(replaced(self.setup.controller_watch.clone(), active));
        let mut deadline = Instant::now();
        self.sent_at.clear();
        // Deleted replicas are reported again if the session fails.
        let mut unconfirmed: Vec<PartitionsDropped> = Vec::new();
        let mut open = 0;
        let error = loop {
            if open == 0 {
                self.update_profile();
                unconfirmed = self.send_heartbeat(connection, &sender);
                open = 1;
                deadline = Instant::now() + HEARTBEAT_TIMEOUT;
            }
            let response = tokio::select! {
                response = tokio::time::timeout_at(deadline.into(), responses.recv()) => response,
                () = &mut replaced => break replaced_error(),
                () = self.pending.send_now.notified(), if !self.pending.wants_full_update.get() => {
                    unconfirmed.extend(self.send_heartbeat(connection, &sender));
                    open += 1;
                    continue;
                }
            };
            open -= 1;
            deadline = Instant::now() + HEARTBEAT_TIMEOUT;
            let has_page = matches!(&response, Ok(Some(Ok(Response::Session(it)))) if Page::is_in(it));
            let result = match response {
                Ok(Some(response)) => self.on_response(connection, response),
                Ok(None) | Err(_) => Err(timeout_error(connection.address(), HEARTBEAT_TIMEOUT)),
            };
            match result {
                Ok(()) => last_error.clear(),
                Err(error) => break error,
            }
            if has_page {
                // The control loop takes the page first, or the next heartbeat would ask for it again.
                tokio::task::yield_now().await;
            }
        };
        self.pending.reports.borrow_mut().dropped.extend(unconfirmed);
        error
    }

    /// Adopts changed topic defaults and asks for all topics again. No heartbeat may be in flight: its response would
    /// lack what the controller adds where the new defaults are overruled.
    fn update_profile(&mut self) {
        let live = self.setup.live_settings.borrow_and_update();
        let is_wanted = self.pending.wants_full_update.take();
        if !is_wanted && !live.has_changed() && !self.profile.is_empty() {
            return;
        }
        let config = live.config();
        if std::mem::replace(&mut self.profile, profile_of(&live)) != self.profile || is_wanted {
            self.setup.followed.epoch = self.setup.followed.epoch.max(self.epoch.0);
            (self.epoch, self.known) = (ControllerEpoch(0), 0);
            // Fails only while the thread shuts down.
            let _ = self
                .session_events
                .send(SessionEvent::Defaults(config.topic_defaults.clone()));
        }
    }

    /// Sends a heartbeat with all pending reports. Returns the deleted replicas among them.
    fn send_heartbeat(
        &mut self,
        connection: &Connection,
        responses: &UnboundedSender<HeartbeatResult>,
    ) -> Vec<PartitionsDropped> {
        self.sent_at.push_back(now().mono);
        let mut reports = self.pending.reports.borrow_mut();
        let dropped = std::mem::take(&mut reports.dropped);
        let latencies = Latencies::of_broker(
            self.setup.stats.iter().map(|shard| shard.latencies()),
            self.setup.drives.count(),
        );
        let mut request = Box::new(SessionRequest {
            broker: self.setup.broker.clone(),
            disk: self.setup.disk,
            followed: ControllerEpoch(self.setup.followed.epoch).max(self.epoch),
            seen: self.setup.followed.seen,
            controller_epoch: self.epoch,
            known: self.known,
            // The controller's own broker has a shorter session ([`HeartbeatTask::extend_session`]), which must not
            // lapse between two responses.
            max_wait_ms: if self.is_controller_local {
                WAIT_MS / 3
            } else {
                WAIT_MS
            },
            leaving: reports.leaving,
            fenced: reports.fenced.clone(),
            suspect: reports.suspect.clone(),
            rebooted: self.setup.rebooted && !reports.verified,
            lives: self.setup.lives.clone(),
            wanted: std::mem::take(&mut reports.wanted).into_values().collect(),
            dropped: dropped.clone(),
            ends: (reports.ends.drain(..))
                .chain(self.profile.clone())
                .chain(latencies.carriers())
                .chain(self.setup.drives.carriers())
                .chain(self.rollback.carriers())
                .collect(),
        });
        self.setup
            .copy
            .borrow()
            .attach(&mut request, std::mem::take(&mut self.is_copy_wanted));
        self.setup.mirror.borrow().report().attach(&mut request);
        let request = Request::Session(request);
        let responses = responses.clone();
        connection.send(
            &request,
            Box::new(move |response| {
                // Fails only after the session has ended.
                let _ = responses.send(response);
            }),
        );
        dropped
    }

    /// Extends the session after a response. It counts from when the heartbeat was sent, so it expires here no later
    /// than at the controller. The shards are updated only every eighth of a session.
    fn extend_session(&mut self, sent_at: u64) {
        // A partitioned controller still responds to its own broker, for which the next controller waits only
        // `SHORT_SESSION_NS`.
        let session_ns = match self.is_controller_local {
            true => self.setup.session_ns.min(SHORT_SESSION_NS),
            false => self.setup.session_ns,
        };
        let until = sent_at + session_ns;
        if until > self.published_deadline + session_ns / 8 {
            self.published_deadline = until;
            // Fails only while the thread shuts down.
            let _ = self.session_events.send(SessionEvent::InSession { until });
        }
    }

    fn on_response(&mut self, connection: &Connection, response: HeartbeatResult) -> Result<(), ClientError> {
        let mut response = match response? {
            Response::Session(response) => response,
            other => return Err(connection.unexpected(&other)),
        };
        if let Err(error) = self.rollback.on_response(&mut response.gone) {
            self.is_rolled_back = true;
            return Err(not_controller(&error.to_string()));
        }
        self.refused_since = None;
        self.setup.last_response_at.set(Instant::now());
        let sent_at = self.sent_at.pop_front().unwrap_or(0);
        self.extend_session(sent_at);
        if response.controller_epoch > self.epoch || response.store > self.setup.followed.seen {
            // A new controller may use a restored store, whose revisions are lower.
            self.setup.followed.seen = response.store;
        }
        // Epoch 0 only acknowledges the heartbeat.
        if response.controller_epoch == ControllerEpoch(0) {
            return Ok(());
        }
        if response.controller_epoch != self.epoch {
            let (epoch, address) = (response.controller_epoch.0, connection.address());
            tracing::info!(
                epoch,
                controller = address,
                "session with the controller established"
            );
        }
        let has_update = response.anew
            || response.complete
            || !response.topics.is_empty()
            || !response.gone.is_empty()
            || !response.asked.is_empty();
        let carried = match (response.complete, has_update) {
            (true, _) => Carried::LastPage,
            (false, true) => Carried::EarlierPage,
            (false, false) => Carried::Nothing,
        };
        (self.epoch, self.known) = (response.controller_epoch, response.revision);
        let controller = connection.hello().node;
        let event = SessionEvent::Metadata { controller, response };
        if has_update && self.session_events.send(event).is_err() {
            return Err(timeout_error(connection.address(), HEARTBEAT_TIMEOUT));
        }
        self.pending
            .freshness
            .on_response(sent_at, carried, self.sent_at.is_empty());
        Ok(())
    }
}

/// A broker's [profile](crate::core::controller::defaults).
pub(in crate::server::control) fn profile_of(live: &LiveSettings) -> Vec<ReplicaEnd> {
    let mut profile = defaults::report(&live.config().topic_defaults, live.max_batch_bytes());
    profile.extend(defaults::report_extras(&live.config().given));
    profile
}

/// Completes when a controller other than `active` is elected.
async fn replaced(mut controller_watch: ControllerWatch, active: &ActiveController) {
    let other = |now: &Option<ActiveController>| now.as_ref().is_some_and(|now| now != active);
    if controller_watch.wait_for(other).await.is_err() {
        // The watch has ended, because the thread is shutting down.
        std::future::pending::<()>().await;
    }
}

fn replaced_error() -> ClientError {
    not_controller("the controller has changed")
}
