//! The broker's side of the SASL exchanges.

use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use ringfence_protocol::exchange::{Password, SaslError, attributes, decode, escape, nonce, require, text};
use ringfence_protocol::sasl::{Hash, Mechanism};
use ringfence_protocol::scram::Verifier;

use super::SecurityState;

/// A check that must not run on a shard.
#[derive(Debug)]
pub enum Check {
    Password(PasswordCheck),
    Token(BearerToken),
}

#[derive(Debug)]
pub struct BearerToken {
    pub text: Password,
    pub authorization_id: Option<String>,
}

/// Whom a credential has proven, and for how long if it expires.
#[derive(Debug)]
pub struct Verified {
    pub user: String,
    pub lifetime_ms: Option<u64>,
}

impl From<String> for Verified {
    fn from(user: String) -> Verified {
        Verified {
            user,
            lifetime_ms: None,
        }
    }
}

/// A PLAIN password check. It takes milliseconds, so it must not run on a shard.
#[derive(Debug)]
pub struct PasswordCheck {
    user: String,
    password: Password,
    verifier: Verifier,
}

impl PasswordCheck {
    pub fn new(state: &SecurityState, user: &str, password: &str) -> PasswordCheck {
        PasswordCheck {
            user: user.to_owned(),
            password: password.into(),
            verifier: state.verifier(user, None),
        }
    }

    /// The user, if the password is right.
    pub fn run(self) -> Option<String> {
        self.verifier.accepts(&self.password.0).then_some(self.user)
    }
}

#[derive(Debug)]
pub(crate) enum Server {
    First(Mechanism),
    Final(Box<Challenge>),
}

#[derive(Debug)]
pub(crate) struct Challenge {
    user: String,
    verifier: Verifier,
    header: String,
    client_nonce: String,
    nonce: String,
    exchange: String,
}

#[derive(Debug)]
pub(crate) enum ServerStep {
    Continue(Server, String),
    Check(PasswordCheck),
    Validate(BearerToken),
    Done { user: String, token: String },
}

/// The credential on which a login by password rests.
#[derive(Debug)]
pub(crate) struct LoginCredential {
    user: String,
    /// `None` for PLAIN, which takes the newest.
    hash: Option<Hash>,
    verifier: Verifier,
}

impl LoginCredential {
    pub(crate) fn is_current(&self, state: &SecurityState) -> bool {
        state.credential(&self.user, self.hash) == Some(&self.verifier)
    }
}

impl ServerStep {
    /// Known from the first step on, so that a change during the exchange counts too.
    pub(crate) fn credential(&self) -> Option<LoginCredential> {
        let (user, hash, verifier) = match self {
            ServerStep::Continue(Server::Final(it), _) => (&it.user, Some(it.verifier.hash), &it.verifier),
            ServerStep::Check(it) => (&it.user, None, &it.verifier),
            _ => return None,
        };
        Some(LoginCredential {
            user: user.clone(),
            hash,
            verifier: verifier.clone(),
        })
    }
}

impl Server {
    pub(crate) fn step(self, state: &SecurityState, token: &[u8]) -> Result<ServerStep, SaslError> {
        match self {
            Server::First(Mechanism::Plain) => plain(state, text(token)?),
            Server::First(Mechanism::Scram(hash)) => challenge(state, hash, text(token)?, &nonce()),
            Server::First(Mechanism::OAuthBearer) => bearer(text(token)?)
                .map(ServerStep::Validate)
                .ok_or(SaslError::Malformed),
            Server::Final(challenge) => challenge.verify(text(token)?),
        }
    }
}

fn plain(state: &SecurityState, message: &str) -> Result<ServerStep, SaslError> {
    let [acts_as, user, password] = message.splitn(4, '\0').collect::<Vec<_>>()[..] else {
        return Err(SaslError::Malformed);
    };
    require(acts_as.is_empty() || acts_as == user, SaslError::AuthorizationId)?;
    Ok(ServerStep::Check(PasswordCheck::new(state, user, password)))
}

/// Extensions are ignored, as by Kafka's validator.
fn bearer(message: &str) -> Option<BearerToken> {
    let mut parts = message.strip_suffix("\x01\x01")?.split('\x01');
    let authorization_id = match parts.next()?.strip_prefix("n,")?.strip_suffix(',')? {
        "" => None,
        id => Some(id.strip_prefix("a=")?.replace("=2C", ",").replace("=3D", "=")),
    };
    let (scheme, token) = parts
        .find_map(|part| part.strip_prefix("auth="))?
        .split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| BearerToken {
        text: token.trim().into(),
        authorization_id,
    })
}

pub(super) fn challenge(
    state: &SecurityState,
    hash: Hash,
    message: &str,
    own_nonce: &str,
) -> Result<ServerStep, SaslError> {
    let [binding @ ("n" | "y"), acts_as, bare] = message.splitn(3, ',').collect::<Vec<_>>()[..] else {
        return Err(SaslError::Malformed);
    };
    let [name, client_nonce] = attributes(bare, ["n=", "r="])?;
    let user = name.replace("=2C", ",").replace("=3D", "=");
    require(escape(&user) == name, SaslError::Malformed)?;
    require(
        acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(name),
        SaslError::AuthorizationId,
    )?;
    let verifier = state.verifier(&user, Some(hash));
    let nonce = format!("{client_nonce}{own_nonce}");
    let token = format!(
        "r={nonce},s={},i={}",
        BASE64.encode(&verifier.salt),
        verifier.iterations
    );
    let challenge = Challenge {
        user,
        verifier,
        header: format!("{binding},{acts_as},"),
        client_nonce: client_nonce.to_owned(),
        nonce,
        exchange: format!("{bare},{token}"),
    };
    Ok(ServerStep::Continue(Server::Final(Box::new(challenge)), token))
}

impl Challenge {
    fn verify(self, message: &str) -> Result<ServerStep, SaslError> {
        let (signed, proof) = message.rsplit_once(",p=").ok_or(SaslError::Malformed)?;
        let [header, nonce] = attributes(signed, ["c=", "r="])?;
        require(decode(header)? == self.header.as_bytes(), SaslError::Malformed)?;
        // Older versions of librdkafka repeat their own part.
        require(
            nonce == self.nonce || nonce.strip_prefix(&self.client_nonce) == Some(&self.nonce),
            SaslError::Nonce,
        )?;
        let signature = self
            .verifier
            .verify(&format!("{},{signed}", self.exchange), &decode(proof)?)
            .ok_or(SaslError::Credentials)?;
        Ok(ServerStep::Done {
            user: self.user,
            token: format!("v={}", BASE64.encode(signature)),
        })
    }
}
