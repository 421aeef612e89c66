//! Validates the tokens of SASL OAUTHBEARER. Each policy has a thread, which also keeps the provider's keys fresh.
//!
//! Only a token that no known key has signed waits for the provider, and only briefly.

mod keys;
mod signatures;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{sleep, timeout};

use self::keys::KeySet;
use crate::client::executor::spawn_local;
use crate::client::{executor, provider};
use crate::core::health::{Impact, Problem, Subject};
use crate::core::security::sasl::{BearerToken, SaslError, TokenError, Verified};
use crate::ordered::Tree;
use crate::settings::Config;
use crate::settings::oauth::{Endpoint, TokenPolicy};
use crate::tls::TlsError;

const MAX_QUEUED: usize = 4096;
/// Foreign tokens cannot make the broker read the keys more often than this.
const MIN_PAUSE: Duration = Duration::from_millis(500);
const MAX_WAIT: Duration = Duration::from_millis(1_500);

type Done = Box<dyn FnOnce(Result<Verified, SaslError>) + Send>;

/// Of a policy's thread.
#[derive(Debug, Clone)]
struct Handle {
    jobs: mpsc::Sender<(BearerToken, Done)>,
    problem: watch::Receiver<Option<Problem>>,
}

/// By listener name. The threads end with it.
#[derive(Debug, Default)]
pub(super) struct TokenValidators(BTreeMap<String, (TokenPolicy, Handle)>);

impl TokenValidators {
    /// A file must be usable now, but a provider may be down.
    pub(super) fn start(config: &Config) -> Result<TokenValidators, TlsError> {
        let mut all = TokenValidators::default();
        for (listener, _) in config.policies() {
            let Some(policy) = listener.tokens().transpose().map_err(TlsError::Setting)? else {
                continue;
            };
            if let Endpoint::File(path) = &policy.keys {
                std::fs::read(path)
                    .and_then(|bytes| KeySet::parse(&bytes))
                    .map_err(|error| TlsError::file(path, error))?;
            }
            let handle = match all.0.values().find(|(other, _)| *other == policy) {
                Some((_, handle)) => handle.clone(),
                None => spawn(policy.clone()).map_err(|error| {
                    TlsError::Setting(format!("cannot start the validation of tokens: {error}"))
                })?,
            };
            all.0.insert(listener.name, (policy, handle));
        }
        Ok(all)
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let problems = self.0.values().filter_map(|(_, it)| it.problem.borrow().clone());
        Vec::from_iter(BTreeSet::from_items(problems))
    }

    pub(super) fn submit(&self, listener: &str, token: BearerToken, done: Done) -> io::Result<()> {
        let (_, Handle { jobs, .. }) = self
            .0
            .get(listener)
            .ok_or_else(|| io::Error::other("this listener takes no tokens"))?;
        jobs.try_send((token, done))
            .map_err(|_| io::Error::other("too many tokens wait for their validation"))
    }
}

/// Reads the keys once, as a starting broker does.
pub(crate) fn probe(endpoint: &Endpoint) -> Result<(), Problem> {
    signatures::install();
    match executor::run(read_keys(endpoint)) {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) | Err(error) => Err(unreadable(endpoint, false, &error.to_string())),
    }
}

async fn read_keys(endpoint: &Endpoint) -> io::Result<KeySet> {
    KeySet::parse(&provider::read(endpoint, None).await?)
}

fn unreadable(endpoint: &Endpoint, has_keys: bool, error: &str) -> Problem {
    let (impact, effect) = match has_keys {
        true => (Impact::Warning, "the known keys stay in use until a restart"),
        false => (Impact::StopsRollout, "no client can log in with a token"),
    };
    let cause = format!(
        "{endpoint} gives no keys ({error}), so {effect}; check the identity provider and sasl.oauthbearer.jwks.endpoint.url"
    );
    Problem::new(Subject::TokenKeys, impact, &cause)
}

fn spawn(policy: TokenPolicy) -> io::Result<Handle> {
    signatures::install();
    let (sender, jobs) = mpsc::channel(MAX_QUEUED);
    let (report, problem) = watch::channel(Some(unreadable(&policy.keys, false, "no response yet")));
    std::thread::Builder::new().name("tokens".to_owned()).spawn(|| {
        if let Err(error) = executor::run(serve(policy, jobs, report)) {
            tracing::error!(%error, "cannot validate tokens; restart the broker");
        }
    })?;
    Ok(Handle {
        jobs: sender,
        problem,
    })
}

async fn serve(
    policy: TokenPolicy,
    mut jobs: mpsc::Receiver<(BearerToken, Done)>,
    problem: watch::Sender<Option<Problem>>,
) {
    let validator = Rc::new(Validator {
        policy,
        keys: watch::Sender::default(),
        unknown_key: Notify::new(),
        problem,
    });
    spawn_local(Rc::clone(&validator).keep_fresh());
    while let Some((token, done)) = jobs.recv().await {
        let validator = Rc::clone(&validator);
        spawn_local(async move { done(validator.validate(&token).await) });
        tokio::task::yield_now().await;
    }
}

struct Validator {
    policy: TokenPolicy,
    /// Announces every attempt to read them.
    keys: watch::Sender<KeySet>,
    unknown_key: Notify,
    problem: watch::Sender<Option<Problem>>,
}

impl Validator {
    async fn validate(&self, token: &BearerToken) -> Result<Verified, SaslError> {
        let attempt = || self.keys.borrow().validate(token, &self.policy);
        let result = attempt();
        if !matches!(
            result,
            Err(SaslError::NoKeys | SaslError::Token(TokenError::Signature))
        ) || self.keys.receiver_count() >= MAX_QUEUED
        {
            return result;
        }
        // The provider may have a new key, and clients do not retry a refused login.
        self.unknown_key.notify_one();
        timeout(MAX_WAIT, self.keys.subscribe().changed())
            .await
            .map_or(result, |_| attempt())
    }

    async fn keep_fresh(self: Rc<Self>) {
        let (policy, mut backoff, mut has_keys) = (&self.policy, None, false);
        loop {
            match read_keys(&policy.keys).await {
                Ok(keys) => {
                    self.keys.send_replace(keys);
                    self.problem.send_replace(None);
                    has_keys = true;
                    if backoff.take().is_some() {
                        tracing::info!(url = %policy.keys, "the identity provider's keys can be read again");
                    }
                }
                Err(error) => {
                    let problem = unreadable(&policy.keys, has_keys, &error.to_string());
                    self.problem.send_replace(Some(problem));
                    if backoff.is_none() {
                        tracing::warn!(url = %policy.keys, %error, "cannot read the identity provider's keys; retrying, and using the known ones meanwhile");
                    }
                    backoff = Some(
                        backoff
                            .map_or(policy.backoff, |last: Duration| last * 2)
                            .min(policy.max_backoff),
                    );
                    self.keys.send_modify(|_| ());
                }
            }
            tokio::join!(sleep(MIN_PAUSE), async {
                _ = timeout(backoff.unwrap_or(policy.refresh), self.unknown_key.notified()).await;
            });
        }
    }
}
