//! Keeps the node's users, ACLs, quotas and stored settings equal to the metadata store's, and carries out changes.
//!
//! Each broker reads and writes these records itself: they do not depend on the controller's, and must be at hand
//! without one. Every write is guarded by, and changes, one version key.

use std::sync::Arc;
use std::time::Duration;

use ringfence_engine::types::ShardId;
use tokio::sync::{mpsc, oneshot};

use super::security_copy::{SecurityRecords, VERSION, first_serial, raise_serial};
use crate::client::transport::CLIENT_ID;
use crate::core::command::ControlCommand;
use crate::core::features::{self, FeatureLevel};
use crate::core::message::{AdminCall, Message, SecurityCall, SecurityEvent};
use crate::core::metadata::records::encode;
use crate::core::metadata::{Commit, MetadataError, MetadataStore, Transaction, Versioned};
use crate::core::security::SecurityState;
use crate::core::security::admin::STORE_FAILED;
use crate::core::security::broker_settings::SettingsChange;
use crate::core::security::scram::{self, Hash, Verifier};
use crate::core::security::state::{ListenersRecord, PREFIX, Write, write_user};
use crate::protocol::error::WireError;
use crate::protocol::native::{Refusal, Response};
use crate::server::store::embedded::Embedded;
use crate::server::store::etcd::Etcd;
use crate::settings::BrokerSettings;
use crate::settings::security::{Settings, bootstrap_user, needs_state};

const POLL: Duration = Duration::from_millis(100);
/// For a broker that enforces neither users nor ACLs.
const SLOW_POLL: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_millis(500);
/// Within the limits of an etcd transaction.
const WRITES_AT_ONCE: usize = 100;
const MAX_CONFLICTS: usize = 50;
pub(super) const MAX_WAITING_CALLS: usize = 256;

/// Work for the control loop.
pub(crate) enum Task {
    Publish(Arc<SecurityState>),
    Respond(ShardId, Message),
    WithStore(Box<dyn FnOnce(&mut Embedded) + Send>),
    Connect(ringfence_engine::io::Socket),
    Post(ShardId, crate::server::runtime::mailbox::Post),
}

#[derive(serde::Serialize)]
struct VersionRecord {
    /// After a restore, etcd repeats its revisions.
    nonce: Vec<u8>,
}

pub(super) struct SecurityService {
    /// `None` on a single node.
    etcd: Option<Etcd>,
    tasks: mpsc::UnboundedSender<Task>,
    settings: Arc<Settings>,
    listeners: ListenersRecord,
    /// The version key as of `state`; `None` before the first load.
    version: Option<Option<Versioned>>,
    state: Arc<SecurityState>,
    /// See [`super::security_copy`].
    serial: u64,
    is_published: bool,
    /// The store has been maintained once. A bootstrap user that is deleted after that stays deleted.
    has_started: bool,
}

fn response(call: &AdminCall, body: &dyn crate::protocol::kafka::wire::Field) -> SecurityEvent {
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

/// Refuses while a registered broker would ignore stored topic defaults.
async fn check_upgraded(etcd: &Etcd) -> Result<(), Refusal> {
    let brokers = etcd.brokers().await.map_err(|_| store_failed())?;
    let older = brokers
        .iter()
        .find(|(_, it)| FeatureLevel::of(it.life) < FeatureLevel::STORED_DEFAULTS);
    older.map_or(Ok(()), |(node, _)| {
        let why = features::lacking(*node, "stored topic defaults");
        Err(Refusal::because(WireError::InvalidRequest, why))
    })
}

fn ended<E>(_: E) -> MetadataError {
    MetadataError::Storage("the broker is stopping".to_owned())
}

impl SecurityService {
    pub(super) fn new(
        tasks: mpsc::UnboundedSender<Task>,
        settings: Arc<Settings>,
        listeners: ListenersRecord,
    ) -> SecurityService {
        SecurityService {
            etcd: None,
            tasks,
            settings,
            listeners,
            version: None,
            state: Arc::default(),
            serial: 0,
            is_published: false,
            has_started: false,
        }
    }

    pub(super) async fn run(
        mut self,
        etcd: Option<Etcd>,
        mut calls: mpsc::Receiver<(ShardId, SecurityCall)>,
    ) {
        self.etcd = etcd;
        let poll = if needs_state(&self.settings) {
            POLL
        } else {
            SLOW_POLL
        };
        let mut has_failed = false;
        loop {
            let result = self.maintain().await;
            if let (Err(error), false) = (&result, has_failed) {
                tracing::warn!(%error, "cannot refresh users and ACLs; retrying");
            }
            has_failed = result.is_err();
            tokio::select! {
                Some((shard, call)) = calls.recv() => self.serve(shard, call).await,
                () = tokio::time::sleep(if has_failed { RETRY } else { poll }), if has_failed || self.etcd.is_some() => {}
                else => return,
            }
        }
    }

    /// Loads what has changed, and adds this node's listeners and the first user where they are missing.
    async fn maintain(&mut self) -> Result<(), MetadataError> {
        let (listeners, settings) = (self.listeners.clone(), Arc::clone(&self.settings));
        let (is_starting, is_shared) = (!self.has_started, self.etcd.is_some());
        self.update(move |state, writes| {
            if is_starting {
                state.warn_of_idle_settings(&settings);
            }
            let first_user = bootstrap_user(&settings).filter(|_| is_starting);
            if state
                .listeners(listeners.node)
                .map_or(!listeners.addresses.is_empty(), |known| *known != listeners)
            {
                writes.push(listeners.write());
            }
            if let Some((user, password)) = first_user.filter(|_| state.users().is_empty()) {
                writes.extend(
                    Hash::ALL.map(|hash| write_user(user, hash, Some(Verifier::of_password(hash, password)))),
                );
            }
            if is_shared {
                writes.extend(first_serial(state, writes));
            }
        })
        .await
        .inspect(|()| self.has_started = true)
    }

    async fn serve(&mut self, shard: ShardId, call: SecurityCall) {
        let response = match call {
            SecurityCall::Admin(call) => self.administer(call.into()).await.into(),
            SecurityCall::AlterSettings(call, change) => {
                settings_response(call, self.alter_settings(change.into()).await)
            }
        };
        // Fails only when the control loop has ended.
        let _ = self.tasks.send(Task::Respond(shard, response));
    }

    async fn alter_settings(&mut self, change: Arc<SettingsChange>) -> Result<(), Refusal> {
        if let Some(etcd) = self.etcd.as_ref().filter(|_| change.sets_topic_default()) {
            check_upgraded(etcd).await?;
        }
        let config = BrokerSettings::of(&self.settings).groups;
        let result = self
            .update(move |state, writes| change.plan(state, &config).map(|write| writes.extend(write)))
            .await;
        result
            .inspect_err(|error| tracing::warn!(%error, "cannot store settings"))
            .map_err(|_| store_failed())?
    }

    async fn administer(&mut self, call: Arc<AdminCall>) -> SecurityEvent {
        let planned = Arc::clone(&call);
        match self
            .update(move |state, writes| {
                (
                    response(&planned, &*planned.request.execute(Ok(state), writes)),
                    writes.len(),
                )
            })
            .await
        {
            Ok((event, 0)) => event,
            Ok((event, records)) => {
                tracing::info!(principal = ?call.principal, api = call.header.api.key(), records, "users, ACLs or quotas changed");
                // The `ringfence` command sets the credentials of both mechanisms.
                if call.header.client.as_deref() != Some(CLIENT_ID) {
                    call.request.warn_of_remaining_credentials(&self.state);
                }
                event
            }
            Err(error) => {
                tracing::warn!(%error, "a request about users or ACLs failed");
                response(&call, &*call.request.refuse(STORE_FAILED))
            }
        }
    }

    /// Runs `plan` on the newest state, commits its writes and publishes the result. Retries after a conflict.
    async fn update<T: Send + 'static>(
        &mut self,
        plan: impl Fn(&SecurityState, &mut Vec<Write>) -> T + Clone + Send + 'static,
    ) -> Result<T, MetadataError> {
        for _ in 0..MAX_CONFLICTS {
            self.refresh().await?;
            let (plan, state, mut writes) = (plan.clone(), Arc::clone(&self.state), Vec::new());
            let (outcome, mut writes) =
                tokio::task::spawn_blocking(move || (plan(&state, &mut writes), writes))
                    .await
                    .map_err(ended)?;
            raise_serial(self.serial, &mut writes);
            let version = self.version.clone().flatten();
            let written = self.write(version.as_ref(), &writes).await;
            if written == Ok(false) {
                continue;
            }
            if !writes.is_empty() {
                self.refresh().await?;
            }
            if !std::mem::replace(&mut self.is_published, true) {
                self.tasks
                    .send(Task::Publish(Arc::clone(&self.state)))
                    .map_err(ended)?;
            }
            return written.map(|_| outcome);
        }
        Err(MetadataError::Storage(
            "other brokers keep changing users and ACLs".to_owned(),
        ))
    }

    async fn local<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Embedded) -> Result<T, MetadataError> + Send + 'static,
    ) -> Result<T, MetadataError> {
        let (sender, result) = oneshot::channel();
        self.tasks
            .send(Task::WithStore(Box::new(|store| drop(sender.send(work(store))))))
            .map_err(ended)?;
        result.await.map_err(ended)?
    }

    async fn refresh(&mut self) -> Result<(), MetadataError> {
        for _ in 0..MAX_CONFLICTS {
            if self.try_refresh().await? {
                return Ok(());
            }
        }
        Err(MetadataError::Storage(
            "cannot write users and ACLs back to etcd".to_owned(),
        ))
    }

    /// False if etcd had older records than this broker's copy, which it has then tried to replace.
    async fn try_refresh(&mut self) -> Result<bool, MetadataError> {
        let key = format!("{PREFIX}{VERSION}");
        let version = match &self.etcd {
            Some(etcd) => etcd.read(&key).await?,
            None => self.local(move |store| store.read(&key)).await?,
        };
        if self.version.as_ref() == Some(&version) {
            return Ok(true);
        }
        let records = match &self.etcd {
            _ if version.is_none() => Vec::new(),
            Some(etcd) => etcd.below(PREFIX).snapshot().await?.records,
            None => self.local(|store| store.list(PREFIX)).await?,
        };
        // Heartbeats share this thread.
        let (state, found) = tokio::task::spawn_blocking(move || {
            (
                SecurityState::from_records(&records),
                SecurityRecords::of(PREFIX, &records),
            )
        })
        .await
        .map_err(ended)?;
        let (state, serial) = (state?, found.serial());
        let newer = self.keep_copy(found).await;
        if !newer.is_empty() {
            tracing::warn!("etcd has older users and ACLs than this broker; writing them back");
            return self.write(version.as_ref(), &newer).await.map(|_| false);
        }
        (self.state, self.version, self.is_published) = (Arc::new(state), Some(version), false);
        self.serial = serial;
        Ok(true)
    }

    /// See [`SecurityRecords::reconcile`]. A revoked right takes effect even if the local disk fails.
    async fn keep_copy(&self, found: SecurityRecords) -> Vec<Write> {
        if self.etcd.is_none() {
            return Vec::new();
        }
        let newer = self.local(move |store| found.reconcile(store)).await;
        newer
            .inspect_err(|error| tracing::warn!(%error, "cannot update the local copy of users and ACLs"))
            .unwrap_or_default()
    }

    /// False if another broker wrote since `version`. Once the first part is written, the rest follows regardless.
    async fn write(&self, version: Option<&Versioned>, writes: &[Write]) -> Result<bool, MetadataError> {
        let key = format!("{PREFIX}{VERSION}");
        let mut guard = Some((
            key.clone(),
            version.map(|found| found.version).unwrap_or_default(),
        ));
        for part in writes.chunks(if self.etcd.is_some() {
            WRITES_AT_ONCE
        } else {
            usize::MAX
        }) {
            let writes = part
                .iter()
                .map(|(key, value)| (format!("{PREFIX}{key}"), value.clone()))
                .collect();
            let mut transaction = Transaction {
                guards: guard.take().into_iter().collect(),
                writes,
            };
            transaction.put(
                &key,
                encode(VersionRecord {
                    nonce: scram::random().into(),
                }),
            );
            let commit = match &self.etcd {
                Some(etcd) => etcd.commit(transaction, None).await?,
                None => self.local(|store| store.commit(transaction)).await?,
            };
            if let Commit::Conflict { .. } = commit {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
