//! Validates the tokens of SASL OAUTHBEARER. Each policy has a thread, which also keeps the provider's keys fresh.
//!
//! Only a token that no known key has signed waits for the provider, and only briefly.

mod keys;
mod signatures;

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{sleep, timeout};

use self::keys::KeySet;
use crate::client::{executor, provider};
use crate::core::security::sasl::{BearerToken, SaslError, TokenError, Verified};
use crate::settings::Config;
use crate::settings::oauth::{Endpoint, TokenPolicy};
use crate::tls::TlsError;

const MAX_QUEUED: usize = 4096;
/// Foreign tokens cannot make the broker read the keys more often than this.
const MIN_PAUSE: Duration = Duration::from_millis(500);
const MAX_WAIT: Duration = Duration::from_millis(1_500);

type Done = Box<dyn FnOnce(Result<Verified, SaslError>) + Send>;

/// By listener name. The threads end with it.
#[derive(Debug, Default)]
pub(super) struct TokenValidators(BTreeMap<String, (TokenPolicy, mpsc::Sender<(BearerToken, Done)>)>);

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
            let jobs = match all.0.values().find(|(other, _)| *other == policy) {
                Some((_, jobs)) => jobs.clone(),
                None => spawn(policy.clone()).map_err(|error| {
                    TlsError::Setting(format!("cannot start the validation of tokens: {error}"))
                })?,
            };
            all.0.insert(listener.name, (policy, jobs));
        }
        Ok(all)
    }

    pub(super) fn submit(&self, listener: &str, token: BearerToken, done: Done) -> io::Result<()> {
        let (_, jobs) = self
            .0
            .get(listener)
            .ok_or_else(|| io::Error::other("this listener takes no tokens"))?;
        jobs.try_send((token, done))
            .map_err(|_| io::Error::other("too many tokens wait for their validation"))
    }
}

fn spawn(policy: TokenPolicy) -> io::Result<mpsc::Sender<(BearerToken, Done)>> {
    signatures::install();
    let (sender, jobs) = mpsc::channel(MAX_QUEUED);
    std::thread::Builder::new().name("tokens".to_owned()).spawn(|| {
        if let Err(error) = executor::run(serve(policy, jobs)) {
            tracing::error!(%error, "cannot validate tokens; restart the broker");
        }
    })?;
    Ok(sender)
}

async fn serve(policy: TokenPolicy, mut jobs: mpsc::Receiver<(BearerToken, Done)>) {
    let validator = Rc::new(Validator {
        policy,
        keys: watch::Sender::default(),
        unknown_key: Notify::new(),
    });
    tokio::task::spawn_local(Rc::clone(&validator).keep_fresh());
    while let Some((token, done)) = jobs.recv().await {
        let validator = Rc::clone(&validator);
        tokio::task::spawn_local(async move { done(validator.validate(&token).await) });
        tokio::task::yield_now().await;
    }
}

struct Validator {
    policy: TokenPolicy,
    /// Announces every attempt to read them.
    keys: watch::Sender<KeySet>,
    unknown_key: Notify,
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
        let (policy, mut backoff) = (&self.policy, None);
        loop {
            match provider::read(&policy.keys, None)
                .await
                .and_then(|bytes| KeySet::parse(&bytes))
            {
                Ok(keys) => {
                    self.keys.send_replace(keys);
                    if backoff.take().is_some() {
                        tracing::info!(url = %policy.keys, "the identity provider's keys can be read again");
                    }
                }
                Err(error) => {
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
