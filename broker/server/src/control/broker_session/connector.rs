//! The task that keeps a connection to whichever node is the controller, and relays the responses to heartbeats.

use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_client::{Bytes, ClientConfig, ClientError, Connection};
use ringfence_core::control_thread::member::HeartbeatId;
use ringfence_core::metadata::copy::MetadataCopy;
use ringfence_core::metadata::features;
use ringfence_core::wire::{Heartbeat, Update};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{NodeId, Response};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::{DIAL_TIMEOUT, SessionEvent, SessionSetup, not_controller, timeout_error};
use crate::control::controller_watch::{ActiveController, ControllerWatch, is_refused};

/// The session is reconnected after this long without a response.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before the controller is dialed again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A broker that is refused as a duplicate for this many session timeouts exits. A previous incarnation would have
/// expired by then.
const DUPLICATE_ID_SESSIONS: u32 = 3;

const TOO_OLD: WireError = WireError::UnsupportedVersion;

enum Traffic {
    Sent,
    Response(HeartbeatId, Box<Result<Response<Bytes>, ClientError>>),
}

/// The control loop's end of a connection to the controller.
pub(in crate::control) struct HeartbeatSender {
    connection: Rc<Connection>,
    traffic: UnboundedSender<Traffic>,
}

impl HeartbeatSender {
    pub(in crate::control) fn controller(&self) -> NodeId {
        self.connection.hello().node
    }

    /// The response comes as [`SessionEvent::Response`], unless the connection ends first.
    pub(in crate::control) fn send(&self, id: HeartbeatId, heartbeat: Heartbeat) {
        let traffic = self.traffic.clone();
        if traffic.send(Traffic::Sent).is_ok() {
            let relay = move |response| drop(traffic.send(Traffic::Response(id, Box::new(response))));
            let request = heartbeat.into_request(self.connection.hello().protocol());
            self.connection.send(&request, Box::new(relay));
        }
    }
}

pub(super) struct Connector {
    setup: SessionSetup,
    session_events: UnboundedSender<SessionEvent>,
    /// Since when the controller has refused this node id as a duplicate.
    refused_since: Option<Instant>,
    /// A controller of a release that this one can follow has responded.
    has_met_controller: bool,
}

impl Connector {
    pub(super) fn new(setup: SessionSetup, session_events: UnboundedSender<SessionEvent>) -> Connector {
        Connector {
            setup,
            session_events,
            refused_since: None,
            has_met_controller: false,
        }
    }

    fn notify(&self, event: SessionEvent) {
        // Fails only while the thread shuts down.
        let _ = self.session_events.send(event);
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
            let error = self.run_session(&active, &mut last_error).await;
            let is_over = self.is_refused_for_good(&error);
            let error = error.to_string();
            if is_over {
                return self.notify(SessionEvent::Expelled(error));
            }
            if last_error != error {
                tracing::warn!(controller = %active.identity.address, %error, "no session with the controller; retrying");
                self.notify(SessionEvent::Waiting(error.clone()));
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

    /// Connects to a controller and relays its responses until the session fails.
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
            Ok(connection) if features::is_too_old(&connection.hello().software) => ClientError::Refused {
                error: TOO_OLD,
                message: features::too_old(&format!("the controller, broker {},", identity.node)),
            },
            Ok(connection) => {
                self.has_met_controller = true;
                let error = self.relay(active, Rc::new(connection), last_error).await;
                self.notify(SessionEvent::Disconnected {
                    is_copy_wanted: error.wire() == Some(MetadataCopy::WANTED),
                });
                error
            }
            Err(error) => error,
        }
    }

    /// Whether this broker was started in a cluster that is too old, or another process has its node id for good. A
    /// previous incarnation that has just ended still counts as alive for one session timeout.
    fn is_refused_for_good(&mut self, error: &ClientError) -> bool {
        if error.wire() == Some(WireError::Decommissioned)
            || (error.wire() == Some(TOO_OLD) && !self.has_met_controller)
        {
            return true;
        }
        if error.wire() != Some(WireError::DuplicateBrokerRegistration) {
            self.refused_since = None;
            return false;
        }
        let since = *self.refused_since.get_or_insert_with(Instant::now);
        since.elapsed() > self.setup.session * DUPLICATE_ID_SESSIONS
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
        let (hello, gateway) = (self.setup.hello(), &self.setup.gateway);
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

    /// Runs until an error occurs or the controller changes. Further heartbeats do not extend the timeout of one in flight.
    /// Otherwise a leader that keeps sending ISR requests would never notice an unreachable controller.
    async fn relay(
        &mut self,
        active: &ActiveController,
        connection: Rc<Connection>,
        last_error: &mut String,
    ) -> ClientError {
        let (traffic, mut observed) = unbounded_channel();
        self.notify(SessionEvent::Connected(HeartbeatSender {
            connection: Rc::clone(&connection),
            traffic,
        }));
        let mut replaced = pin!(replaced(self.setup.controller_watch.clone(), active));
        let (mut in_flight, mut waits_since) = (0usize, Instant::now());
        loop {
            let next = tokio::select! {
                biased;
                () = &mut replaced => return replaced_error(),
                Some(next) = observed.recv() => next,
                () = tokio::time::sleep_until((waits_since + HEARTBEAT_TIMEOUT).into()), if in_flight > 0 => {
                    return timeout_error(connection.address(), HEARTBEAT_TIMEOUT);
                }
            };
            let Traffic::Response(id, response) = next else {
                waits_since = if in_flight == 0 { Instant::now() } else { waits_since };
                in_flight += 1;
                continue;
            };
            match response.and_then(|it| Ok(Update::of_response(it)?)) {
                Ok(update) => self.notify(SessionEvent::Response(id, Box::new(update))),
                Err(error) => return error,
            }
            (in_flight, waits_since, self.refused_since) = (in_flight - 1, Instant::now(), None);
            self.setup.last_response_at.set(waits_since);
            last_error.clear();
        }
    }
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
