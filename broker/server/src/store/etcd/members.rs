//! The members of an etcd cluster, and failover between them.
//!
//! Calls go to one member until it fails, and then to the next. Idempotent calls are retried on every member. Other
//! writes are sent once, to a member that responded to the last call, so that a dead member rarely causes an unknown
//! outcome.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error, GetOptions};
use ringfence_core::metadata::MetadataError;
use ringfence_core::metadata::records::CONTROLLER;
use ringfence_core::settings::etcd::EtcdConfig;
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;

use super::connector;
use super::failure::{Failure, FailureKind, is_stale_token};
use super::tls::{Dialer, Reloader};

pub(super) struct Members {
    members: Vec<Member>,
    options: ConnectOptions,
    selection: Mutex<Selection>,
    /// A key that we may read.
    probe: String,
    timeout: Duration,
}

struct Member {
    /// `HOST:PORT`.
    endpoint: String,
    timeout: Duration,
    /// Connected on first use, because connecting may need a login and the member may be down.
    client: tokio::sync::Mutex<Option<Connected>>,
    /// The certificate reloader and this member's index.
    tls: Option<(Arc<Reloader>, usize)>,
}

struct Connected {
    client: Arc<Client>,
    since: Instant,
    /// The certificates that it connects with.
    dialer: Option<Arc<Dialer>>,
}

/// The member that calls currently go to.
#[derive(Debug, Clone, Copy)]
struct Selection {
    member: usize,
    /// Whether it responded to the last call.
    is_responsive: bool,
    /// The number of failovers to the next member.
    switches: u64,
}

impl Members {
    /// Reads the TLS files, but does not connect.
    pub(super) fn new(config: &EtcdConfig) -> Result<Members, MetadataError> {
        if config.endpoints.is_empty() {
            return Err(MetadataError::Storage("no etcd endpoint is configured".into()));
        }
        let tls = config
            .tls
            .as_ref()
            .map(|files| Reloader::new(config, files))
            .transpose();
        let tls = tls.map_err(|error| MetadataError::Storage(error.to_string()))?;
        let member = |(number, endpoint): (usize, &String)| Member {
            tls: tls.clone().map(|reloader| (reloader, number)),
            endpoint: endpoint.clone(),
            timeout: config.timeout,
            client: tokio::sync::Mutex::default(),
        };
        Ok(Members {
            members: config.endpoints.iter().enumerate().map(member).collect(),
            options: options(config),
            selection: Mutex::new(Selection {
                member: 0,
                is_responsive: false,
                switches: 0,
            }),
            probe: format!("{}{CONTROLLER}", config.prefix),
            timeout: config.timeout,
        })
    }

    /// Makes an idempotent call, trying the members in turn until one responds.
    pub(super) async fn call_with_retry<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let end = Instant::now() + self.timeout;
        let share = self.timeout / u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        let mut failure = match self.call(share, &call).await {
            Ok(response) => return Ok(response),
            Err(failure) => failure,
        };
        // The first member gets a second try: only a call finds out that an idle connection broke.
        for attempt in 1..=self.members.len() {
            let left = end.saturating_duration_since(Instant::now());
            if failure.kind == FailureKind::Full || left.is_zero() {
                break;
            }
            let limit = if attempt < self.members.len() { share } else { left };
            match self.call(limit, &call).await {
                Ok(response) => return Ok(response),
                Err(next) => failure = std::cmp::max_by_key(failure, next, |failure| failure.kind),
            }
        }
        Err(failure)
    }

    /// Rises whenever a call fails and the next member is chosen.
    pub(super) fn switches(&self) -> u64 {
        self.selection().switches
    }

    /// Makes a call that must not be repeated. After an error it may or may not have taken effect.
    pub(super) async fn call_once_only<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let end = Instant::now() + self.timeout;
        if !self.selection().is_responsive {
            self.call_with_retry(|mut client| async move {
                let read = GetOptions::new().with_count_only();
                client.get(self.probe.as_str(), Some(read)).await
            })
            .await?;
        }
        self.call(end.saturating_duration_since(Instant::now()), call)
            .await
    }

    async fn call<T, F>(&self, limit: Duration, call: impl Fn(Client) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let Selection { member, .. } = *self.selection();
        let (target, began) = (&self.members[member], Instant::now());
        let result = match timeout(limit, target.call(&self.options, call)).await {
            Ok(result) => result.map_err(|error| Failure::new(&target.endpoint, &error)),
            Err(_) => {
                target.disconnect(began);
                Err(Failure::timeout(&target.endpoint, limit))
            }
        };
        let failed = result
            .as_ref()
            .is_err_and(|failure| failure.kind != FailureKind::Full);
        self.record_result(member, !failed);
        result
    }

    /// Records the result of a call, and fails over to the next member after a failure.
    fn record_result(&self, member: usize, is_responsive: bool) {
        let mut selection = self.selection();
        // A concurrent call may have failed over already.
        if selection.member == member {
            selection.is_responsive = is_responsive;
            if !is_responsive {
                selection.member = (member + 1) % self.members.len();
                selection.switches += 1;
            }
        }
    }

    fn selection(&self) -> MutexGuard<'_, Selection> {
        // The value is plain data, so it is consistent even after a panic.
        self.selection.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Member {
    /// Gives up a connection from before `began`. A load balancer may have lost it without a reset, which pings take 9 s to notice.
    fn disconnect(&self, began: Instant) {
        if let Ok(mut current) = self.client.try_lock() {
            current.take_if(|it| it.since < began);
        }
    }

    async fn call<T, F>(&self, options: &ConnectOptions, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let client = self.client(options, None).await?;
        match call(Client::clone(&client)).await {
            Err(error) if is_stale_token(&error) => {}
            result => return result,
        }
        let client = self.client(options, Some(&client)).await?;
        call(Client::clone(&client)).await
    }

    /// Logs in unless there is a client other than `stale` that has the current certificates. Concurrent calls share one login, which costs etcd a bcrypt hash.
    async fn client(
        &self,
        options: &ConnectOptions,
        stale: Option<&Arc<Client>>,
    ) -> Result<Arc<Client>, Error> {
        let mut current = self.client.lock().await;
        let dialer = self.tls.as_ref().map(|(reloader, _)| reloader.current());
        current.take_if(|old| {
            stale.is_some_and(|stale| Arc::ptr_eq(&old.client, stale))
                || old.dialer.as_ref().map(Arc::as_ptr) != dialer.as_ref().map(Arc::as_ptr)
        });
        if let Some(connected) = &*current {
            return Ok(Arc::clone(&connected.client));
        }
        let endpoint = match dialer.as_ref().zip(self.tls.as_ref()) {
            Some((dialer, (_, number))) => dialer.endpoint(*number),
            None => Endpoint::from_shared(format!("http://{}", self.endpoint))?,
        };
        let channel = connector::channel(endpoint, self.timeout);
        let client = Arc::new(Client::from_channel(channel, Some(options.clone())).await?);
        Ok(Arc::clone(
            &current
                .insert(Connected {
                    client,
                    since: Instant::now(),
                    dialer,
                })
                .client,
        ))
    }
}

fn options(config: &EtcdConfig) -> ConnectOptions {
    // A member that has lost its quorum then fails calls at once and ends its watches.
    let mut options = ConnectOptions::new().with_require_leader(true);
    if let Some(user) = &config.user {
        options = options
            .with_user(&user.name, &user.password)
            .with_auto_token_refresh(true);
    }
    options
}
