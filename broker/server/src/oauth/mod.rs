//! Validates the tokens of SASL OAUTHBEARER. Each policy has a thread, which also keeps the provider's keys fresh.
//!
//! Only a token that no known key has signed waits for the provider, and only briefly.

mod jwk;
mod keys;
mod signatures;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use ringfence_client::executor::spawn_local;
use ringfence_client::tls::TlsError;
use ringfence_client::{executor, provider};
use ringfence_core::security::sasl::{BearerToken, Verified};
use ringfence_core::settings::Config;
use ringfence_core::settings::oauth::TokenPolicy;
use ringfence_protocol::connection::oauth::Endpoint;
use ringfence_protocol::exchange::{SaslError, TokenError};
use ringfence_protocol::health::{Impact, Problem, Subject};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{sleep, timeout};

use self::jwk::Unfit;
use self::keys::KeySet;

const MAX_QUEUED: usize = 4096;
/// Foreign tokens cannot make the broker read the keys more often than this.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// Within the time that clients allow for a login.
const MAX_WAIT: Duration = Duration::from_secs(4);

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
        Vec::from_iter(BTreeSet::from_iter(problems))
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
pub fn probe(endpoint: &Endpoint) -> Result<(), Problem> {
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
    let (impact, effect) = if has_keys {
        (Impact::Warning, "the known keys stay in use until a restart")
    } else {
        (Impact::StopsRollout, "no client can log in with a token")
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
        keys: RefCell::default(),
        reads_begun: Cell::new(0),
        last_read: watch::Sender::default(),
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

/// A finished attempt to read the keys.
#[derive(Clone, Copy, Default)]
struct Read {
    number: u64,
    has_succeeded: bool,
}

struct Validator {
    policy: TokenPolicy,
    keys: RefCell<KeySet>,
    reads_begun: Cell<u64>,
    last_read: watch::Sender<Read>,
    unknown_key: Notify,
    problem: watch::Sender<Option<Problem>>,
}

impl Validator {
    /// Clients do not retry a refused login. So a signature is refused only by keys that were requested after the token arrived.
    async fn validate(&self, token: &BearerToken) -> Result<Verified, SaslError> {
        let attempt = || self.keys.borrow().validate(token, &self.policy);
        let lacks_key = |result: &Result<Verified, SaslError>| {
            matches!(
                result,
                Err(SaslError::NoKeys | SaslError::Token(TokenError::Signature))
            )
        };
        let result = attempt();
        if !lacks_key(&result) {
            return result;
        }
        let undecided = Err(match result {
            Err(SaslError::NoKeys) => SaslError::NoKeys,
            _ => SaslError::UnknownKey,
        });
        if self.last_read.receiver_count() >= MAX_QUEUED {
            return undecided;
        }
        self.unknown_key.notify_one();
        let (earlier, mut reads) = (self.reads_begun.get(), self.last_read.subscribe());
        let decision = async {
            loop {
                reads.changed().await.ok()?;
                let (read, result) = (*reads.borrow(), attempt());
                if !lacks_key(&result) {
                    return Some(result);
                }
                if read.number > earlier {
                    return read.has_succeeded.then_some(result);
                }
            }
        };
        timeout(MAX_WAIT, decision)
            .await
            .ok()
            .flatten()
            .unwrap_or(undecided)
    }

    /// Logs each key that is left out, when it first appears.
    fn replace_keys(&self, keys: KeySet) {
        let (old, url) = (self.keys.replace(keys), &self.policy.keys);
        let new = self.keys.borrow();
        for key in new.left_out.iter().filter(|it| !old.left_out.contains(it)) {
            match key.cause {
                // Keycloak always lists one.
                Unfit::Purpose(..) => tracing::info!(%url, "the identity provider's {key}"),
                _ => tracing::warn!(%url, "the identity provider's {key}; its tokens are refused"),
            }
        }
    }

    async fn keep_fresh(self: Rc<Self>) {
        let (policy, mut backoff, mut has_keys) = (&self.policy, None, false);
        loop {
            let number = self.reads_begun.get() + 1;
            self.reads_begun.set(number);
            match read_keys(&policy.keys).await {
                Ok(keys) => {
                    self.replace_keys(keys);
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
                }
            }
            self.last_read.send_replace(Read {
                number,
                has_succeeded: backoff.is_none(),
            });
            tokio::join!(sleep(MIN_PAUSE), async {
                _ = timeout(backoff.unwrap_or(policy.refresh), self.unknown_key.notified()).await;
            });
        }
    }
}
