//! Serves requests about users, ACLs, quotas and stored settings.
//!
//! A request is planned on this broker's mirror of the registry, and its edits are proposed to the controller. A single node, and a
//! broker that has not heard a controller yet, use the store [directly](direct).

pub(super) mod direct;

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfence_client::executor::spawn_local;
use ringfence_core::control_thread::member::SharedMirror;
use ringfence_core::limits::budget;
use ringfence_core::mailbox::control::ControlCommand;
use ringfence_core::mailbox::{AdminCall, Message, SecurityCall, SecurityEvent};
use ringfence_core::metadata::MetadataError;
use ringfence_core::security::SecurityState;
use ringfence_core::security::admin::STORE_FAILED;
use ringfence_core::security::broker_settings::SettingsChange;
use ringfence_core::security::registry::wire::{Position, Proposal};
use ringfence_core::security::registry::{Edit, PageLimit, Source};
use ringfence_core::security::state::write_user;
use ringfence_core::settings::Config;
use ringfence_core::settings::security::bootstrap_user;
use ringfence_engine::types::ShardId;
use ringfence_protocol::connection::security::Settings;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Refusal, Response};
use ringfence_protocol::sasl::Hash;
use ringfence_protocol::scram::Verifier;
use tokio::sync::mpsc;

use super::broker_session::ControllerLink;
use crate::runtime::mailbox::{Post, Receipt};
use crate::store::embedded::Embedded;
use direct::DirectAccess;

/// How often etcd is read while no controller sends the changes.
const POLL: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(500);
/// How long a change waits for a controller.
const CHANGE_PATIENCE: Duration = Duration::from_secs(10);
/// A listing then shows what this broker has.
const READ_PATIENCE: Duration = Duration::from_secs(1);
/// The controller responds earlier, unless its host has failed.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_POLL: Duration = Duration::from_millis(2);
const MAX_CONFLICTS: usize = 50;
pub(super) const MAX_WAITING_CALLS: usize = 256;

/// A shard's call, and when it arrived.
pub(super) type WaitingCall = (ShardId, SecurityCall, Instant);

/// Work for the control loop.
pub(crate) enum Task {
    /// The mirror has been merged with the store.
    Publish,
    /// Every shard drops a clone once it has applied what was published before.
    Barrier(Receipt),
    Respond(ShardId, Message),
    WithStore(Box<dyn FnOnce(&mut Embedded) + Send>),
    Connect(ringfence_engine::io::Socket),
    Post(ShardId, Post),
}

pub(super) struct SecurityService {
    direct: DirectAccess,
    mirror: SharedMirror,
    /// Set when the broker opens its session.
    link: Rc<OnceCell<ControllerLink>>,
    tasks: mpsc::UnboundedSender<Task>,
    config: Arc<Config>,
    memory: budget::Budget,
    /// The store has been maintained once. A bootstrap user that is deleted after that stays deleted.
    has_started: bool,
}

fn response(call: &AdminCall, body: &dyn ringfence_protocol::kafka::wire::Field) -> SecurityEvent {
    SecurityEvent::AdminDone {
        conn: call.conn,
        seq: call.seq,
        response: call.header.encode_response(body),
    }
}

fn settings_response(call: u64, result: Result<(), Refusal>) -> Message {
    let response = Box::new(result.map_or_else(Response::Refused, |()| Response::AlterTopic));
    Message::Command(ControlCommand::AdminResponse { call, response })
}

fn store_failed() -> Refusal {
    Refusal::because(WireError::RequestTimedOut, STORE_FAILED.message())
}

/// The response to a call that cannot be served now.
pub(super) fn failure(call: &SecurityCall) -> Message {
    match call {
        SecurityCall::Admin(call) => response(call, &*call.request.refuse(STORE_FAILED)).into(),
        SecurityCall::AlterSettings(call, _) => settings_response(*call, Err(store_failed())),
    }
}

/// Waits for all shards, because any of them may serve the client's next request.
async fn respond_once_applied(tasks: mpsc::UnboundedSender<Task>, shard: ShardId, response: Message) {
    let (receipt, mut receipts) = mpsc::channel(1);
    // Sending fails only when the control loop has ended.
    let _ = tasks.send(Task::Barrier(receipt));
    receipts.recv().await;
    let _ = tasks.send(Task::Respond(shard, response));
}

fn ended<E>(_: E) -> MetadataError {
    MetadataError::Storage("the broker is stopping".to_owned())
}

fn failed(error: MetadataError) -> Refusal {
    Refusal::because(WireError::StorageError, error.to_string())
}

fn no_session() -> Refusal {
    Refusal::because(
        WireError::NotController,
        "this broker is not in sync with a controller",
    )
}

/// Creates the bootstrap user if there is no other.
fn bootstrap(settings: &Settings, state: &SecurityState, edits: &mut Vec<Edit>) {
    state.warn_of_idle_settings(settings);
    if let Some((user, password)) = bootstrap_user(settings).filter(|_| state.users().is_empty()) {
        edits.extend(Hash::ALL.map(|hash| Edit {
            is_provisional: true,
            ..write_user(user, hash, Some(Verifier::of_password(hash, password))).into()
        }));
    }
}

impl SecurityService {
    pub(super) fn new(
        direct: DirectAccess,
        tasks: mpsc::UnboundedSender<Task>,
        config: Arc<Config>,
        mirror: SharedMirror,
        link: Rc<OnceCell<ControllerLink>>,
        memory: budget::Budget,
    ) -> SecurityService {
        SecurityService {
            direct,
            mirror,
            link,
            tasks,
            memory,
            config,
            has_started: false,
        }
    }

    pub(super) async fn run(mut self, mut calls: mpsc::Receiver<WaitingCall>) {
        let mut has_failed = false;
        loop {
            let result = self.maintain().await;
            self.publish();
            if let (Err(refusal), false) = (&result, has_failed) {
                tracing::warn!(error = refusal.message, "cannot refresh users and ACLs; retrying");
            }
            has_failed = result.is_err();
            let polls = has_failed || self.direct.etcd().is_some();
            tokio::select! {
                Some(call) = calls.recv() => self.serve(call).await,
                () = tokio::time::sleep(if has_failed { RETRY } else { POLL }), if polls => {}
                else => return,
            }
        }
    }

    async fn maintain(&mut self) -> Result<(), Refusal> {
        if !self.direct.is_superseded() {
            self.direct.refresh().await.map_err(failed)?;
        }
        while !self.has_started {
            let config = Arc::clone(&self.config);
            let done = self
                .attempt(move |state, edits| bootstrap(&config.given, state, edits))
                .await?;
            self.has_started = done.is_some();
            if !self.has_started {
                self.catch_up(Instant::now() + READ_PATIENCE).await?;
            }
        }
        Ok(())
    }

    /// Has the control loop apply what was read or written directly.
    fn publish(&self) {
        if self.direct.has_listed() {
            // Fails only when the control loop has ended.
            let _ = self.tasks.send(Task::Publish);
        }
    }

    async fn serve(&mut self, (shard, call, arrived): WaitingCall) {
        let response = match call {
            SecurityCall::Admin(call) => self.administer(call.into(), arrived).await.into(),
            SecurityCall::AlterSettings(call, change) => {
                settings_response(call, self.alter_settings(change.into(), arrived).await)
            }
        };
        self.publish();
        spawn_local(respond_once_applied(self.tasks.clone(), shard, response));
    }

    async fn alter_settings(&mut self, change: Arc<SettingsChange>, arrived: Instant) -> Result<(), Refusal> {
        let (config, memory) = (self.config.groups.clone(), self.memory.clone());
        let result = self
            .change(arrived, move |state, edits| {
                let edit = change.plan(state, &config)?;
                change
                    .check_memory(state, &memory, &edit)
                    .map(|()| edits.push(edit))
            })
            .await;
        result.map_err(|Refusal { message, .. }| {
            tracing::warn!(error = message, "cannot store settings");
            Refusal::because(
                WireError::RequestTimedOut,
                format!("the change is not confirmed, so repeat it: {message}"),
            )
        })?
    }

    async fn administer(&mut self, call: Arc<AdminCall>, arrived: Instant) -> SecurityEvent {
        let (planned, memory) = (Arc::clone(&call), self.memory.clone());
        let plan = move |state: &SecurityState, edits: &mut Vec<Edit>| {
            (
                response(&planned, &*planned.request.execute(Ok(state), &memory, edits)),
                edits.len(),
            )
        };
        let result = if call.request.is_read() {
            self.read(arrived, plan).await
        } else {
            self.change(arrived, plan).await
        };
        match result {
            Ok((event, 0)) => event,
            Ok((event, records)) => {
                tracing::info!(principal = ?call.principal, api = call.header.api.key(), records, "users, ACLs or quotas changed");
                if let Ok(state) = self.mirror.borrow().state() {
                    call.request.warn_of_remaining_credentials(state);
                }
                event
            }
            Err(refusal) => {
                tracing::warn!(error = refusal.message, "a request about users or ACLs failed");
                response(&call, &*call.request.refuse(STORE_FAILED))
            }
        }
    }

    async fn read<T: Send + 'static>(
        &mut self,
        arrived: Instant,
        plan: impl FnOnce(&SecurityState, &mut Vec<Edit>) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        if let Err(refusal) = self.catch_up(arrived + READ_PATIENCE).await {
            tracing::debug!(
                error = refusal.message,
                "listing users, ACLs or quotas as this broker knows them"
            );
        }
        Ok(self.plan(plan).await?.0)
    }

    /// Runs `plan` on the newest state and commits its edits. Plans again after a conflict, but not after an unknown outcome.
    async fn change<T: Send + 'static>(
        &mut self,
        arrived: Instant,
        plan: impl Fn(&SecurityState, &mut Vec<Edit>) -> T + Clone + Send + 'static,
    ) -> Result<T, Refusal> {
        let deadline = arrived + CHANGE_PATIENCE;
        let mut refusal = Refusal::because(WireError::RequestTimedOut, "too many other changes came first");
        while Instant::now() < deadline {
            let caught_up = self.catch_up(deadline).await;
            let source = self.mirror.borrow().source();
            refusal = match caught_up {
                Ok(()) if source == Source::Unknown => no_session(),
                Ok(()) => match self.attempt(plan.clone()).await? {
                    Some(outcome) => return Ok(outcome),
                    None => continue,
                },
                Err(refusal) if source == Source::Store => return Err(refusal),
                Err(refusal) => refusal,
            };
            tokio::time::sleep(POLL).await;
        }
        Err(refusal)
    }

    /// Waits until the mirror has every change that was acknowledged before this call.
    async fn catch_up(&mut self, deadline: Instant) -> Result<(), Refusal> {
        if !self.direct.is_superseded() {
            return self.direct.refresh().await.map_err(failed);
        }
        let timeout = deadline.saturating_duration_since(Instant::now());
        let position = self.propose(&Proposal::default(), timeout).await?;
        self.reach(position).await
    }

    async fn propose(&self, proposal: &Proposal, timeout: Duration) -> Result<Position, Refusal> {
        self.link
            .get()
            .ok_or_else(no_session)?
            .call(proposal, timeout)
            .await
    }

    /// Waits briefly for the mirror. The controller does not if it considers this broker dead.
    async fn reach(&self, position: Position) -> Result<(), Refusal> {
        let deadline = Instant::now() + READ_PATIENCE;
        while !self
            .mirror
            .borrow()
            .position()
            .is_some_and(|own| own.includes(position))
        {
            if Instant::now() >= deadline {
                return Err(no_session());
            }
            tokio::time::sleep(CATCH_UP_POLL).await;
        }
        Ok(())
    }

    /// Plans on another thread, because heartbeats share this one.
    async fn plan<T: Send + 'static>(
        &self,
        plan: impl FnOnce(&SecurityState, &mut Vec<Edit>) -> T + Send + 'static,
    ) -> Result<(T, Vec<Edit>), Refusal> {
        let (state, mut edits) = (self.mirror.borrow().state().cloned().map_err(failed)?, Vec::new());
        let planned = tokio::task::spawn_blocking(move || (plan(&state, &mut edits), edits));
        planned.await.map_err(|error| failed(ended(error)))
    }

    /// `None` after a conflict.
    async fn attempt<T: Send + 'static>(
        &mut self,
        plan: impl FnOnce(&SecurityState, &mut Vec<Edit>) -> T + Send + 'static,
    ) -> Result<Option<T>, Refusal> {
        let base = self.mirror.borrow().position();
        let (outcome, edits) = self.plan(plan).await?;
        let is_written = match base {
            Some(base) => self.commit(base, &edits).await?,
            None => self.direct.write(&edits).await.map_err(failed)?,
        };
        Ok(is_written.then_some(outcome))
    }

    /// False after a conflict. Once the first part is committed, the rest follows regardless.
    async fn commit(&self, base: Position, mut edits: &[Edit]) -> Result<bool, Refusal> {
        let mut base = Some(base);
        while !edits.is_empty() {
            let part = PageLimit::MESSAGE.first_of(edits);
            let proposal = Proposal {
                base: base.take(),
                edits: part.to_vec(),
            };
            match self.propose(&proposal, PROPOSAL_TIMEOUT).await {
                Err(refusal) if refusal.error == Some(Proposal::CONFLICT) => return Ok(false),
                result => self.reach(result?).await?,
            }
            edits = &edits[part.len()..];
        }
        Ok(true)
    }
}
