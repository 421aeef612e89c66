//! Both sides of the SASL exchanges: PLAIN (RFC 4616), OAUTHBEARER (RFC 7628) and SCRAM (RFC 5802, without channel binding).

use std::fmt;

use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use super::SecurityState;
use super::scram::{self, Hash, ITERATIONS, Verifier};
pub(crate) use crate::protocol::sasl::Mechanism;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SaslError {
    #[error("Authentication failed: wrong user name or password")]
    Credentials,
    #[error("Authentication failed: the SASL message is malformed or out of order")]
    Malformed,
    #[error("Authentication failed: the authorization id must be the user name")]
    AuthorizationId,
    #[error("Authentication failed: the nonce is not that of this exchange")]
    Nonce,
    #[error("Authentication failed: the broker does not know the password")]
    ServerSignature,
    #[error("Authentication failed: a login must be renewed by the same user")]
    OtherUser,
    #[error("Authentication failed: the token {0}")]
    Token(#[from] TokenError),
    #[error("the identity provider's keys have not been read yet; check sasl.oauthbearer.jwks.endpoint.url")]
    NoKeys,
    #[error(
        "no known key has signed the token, and the identity provider has not given its current keys; check sasl.oauthbearer.jwks.endpoint.url"
    )]
    UnknownKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("is not a JWT that is signed with RSA, ECDSA or EdDSA; get one from the identity provider")]
    Format,
    #[error(
        "has an algorithm that is not supported, such as ES512; let the identity provider sign with RSA, ES256, ES384 or EdDSA"
    )]
    Algorithm,
    #[error(
        "is not signed by a key at sasl.oauthbearer.jwks.endpoint.url; the broker logs the keys that it leaves out"
    )]
    Signature,
    #[error("has expired, or has no claim exp; get a new one")]
    Expired,
    #[error("is not valid yet; check the clocks")]
    Early,
    #[error("is not from the issuer in sasl.oauthbearer.expected.issuer")]
    Issuer,
    #[error("is not for an audience in sasl.oauthbearer.expected.audience")]
    Audience,
    #[error("names no user; check sasl.oauthbearer.sub.claim.name")]
    Subject,
}

/// A check that must not run on a shard.
#[derive(Debug)]
pub(crate) enum Check {
    Password(PasswordCheck),
    Token(BearerToken),
}

#[derive(Debug)]
pub(crate) struct BearerToken {
    pub(crate) text: Password,
    pub(crate) authorization_id: Option<String>,
}

/// Whom a credential has proven, and for how long if it expires.
#[derive(Debug)]
pub(crate) struct Verified {
    pub(crate) user: String,
    pub(crate) lifetime_ms: Option<u64>,
}

impl From<String> for Verified {
    fn from(user: String) -> Verified {
        Verified {
            user,
            lifetime_ms: None,
        }
    }
}

/// Wiped when dropped, and never printed.
#[derive(Clone)]
pub(crate) struct Password(pub(crate) Zeroizing<String>);

impl From<&str> for Password {
    fn from(text: &str) -> Password {
        Password(text.to_owned().into())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

/// A PLAIN password check. It takes milliseconds, so it must not run on a shard.
#[derive(Debug)]
pub(crate) struct PasswordCheck {
    user: String,
    password: Password,
    verifier: Verifier,
}

impl PasswordCheck {
    pub(crate) fn new(state: &SecurityState, user: &str, password: &str) -> PasswordCheck {
        PasswordCheck {
            user: user.to_owned(),
            password: password.into(),
            verifier: state.verifier(user, None),
        }
    }

    /// The user, if the password is right.
    pub(crate) fn run(self) -> Option<String> {
        self.verifier.accepts(&self.password.0).then_some(self.user)
    }
}

/// The values of a message's first attributes, which must have these names.
fn attributes<'a, const N: usize>(message: &'a str, names: [&str; N]) -> Result<[&'a str; N], SaslError> {
    let values = message
        .split(',')
        .zip(names)
        .map_while(|(part, name)| part.strip_prefix(name).filter(|value| !value.is_empty()));
    values
        .collect::<Vec<_>>()
        .try_into()
        .map_err(|_| SaslError::Malformed)
}

fn text(bytes: &[u8]) -> Result<&str, SaslError> {
    std::str::from_utf8(bytes).map_err(|_| SaslError::Malformed)
}

fn decode(base64: &str) -> Result<Vec<u8>, SaslError> {
    BASE64.decode(base64).map_err(|_| SaslError::Malformed)
}

fn require(condition: bool, error: SaslError) -> Result<(), SaslError> {
    condition.then_some(()).ok_or(error)
}

fn escape(user: &str) -> String {
    user.replace('=', "=3D").replace(',', "=2C")
}

fn nonce() -> String {
    scram::random().iter().map(|byte| format!("{byte:02x}")).collect()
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

#[derive(Debug, Clone)]
pub(crate) struct Login {
    pub(crate) mechanism: Mechanism,
    pub(crate) user: String,
    /// With OAUTHBEARER, the token.
    pub(crate) password: Password,
}

pub(crate) enum Client {
    Start,
    SentPassword,
    SentFirst { hash: Hash, nonce: String, bare: String },
    SentProof { signature: Vec<u8> },
}

impl Client {
    /// The next token, after the server's last one; `None` when the login is complete.
    pub(crate) fn step(&mut self, login: &Login, token: &[u8]) -> Result<Option<String>, SaslError> {
        let (next, token) = match (&*self, login.mechanism) {
            (Client::Start, Mechanism::Plain) => (
                Client::SentPassword,
                format!("\0{}\0{}", login.user, *login.password.0),
            ),
            (Client::Start, Mechanism::OAuthBearer) => (
                Client::SentPassword,
                format!("n,,\x01auth=Bearer {}\x01\x01", *login.password.0),
            ),
            (Client::Start, Mechanism::Scram(hash)) => {
                let nonce = nonce();
                let bare = format!("n={},r={nonce}", escape(&login.user));
                (
                    Client::SentFirst {
                        hash,
                        nonce,
                        bare: bare.clone(),
                    },
                    format!("n,,{bare}"),
                )
            }
            (Client::SentFirst { hash, nonce, bare }, _) => {
                let [both, salt, iterations] = attributes(text(token)?, ["r=", "s=", "i="])?;
                require(both.starts_with(nonce), SaslError::Nonce)?;
                let iterations = iterations
                    .parse()
                    .ok()
                    .filter(|count| ITERATIONS.contains(count))
                    .ok_or(SaslError::Malformed)?;
                let (salted, signed) = (
                    hash.salted(&login.password.0, &decode(salt)?, iterations),
                    format!("c=biws,r={both}"),
                );
                let (proof, signature) = hash.prove(&salted, &format!("{bare},{},{signed}", text(token)?));
                (
                    Client::SentProof { signature },
                    format!("{signed},p={}", BASE64.encode(proof)),
                )
            }
            (Client::SentProof { signature }, _) => {
                let [found] = attributes(text(token)?, ["v="])?;
                return require(decode(found)?.ct_eq(signature).into(), SaslError::ServerSignature)
                    .map(|()| None);
            }
            (Client::SentPassword, _) => return Ok(None),
        };
        *self = next;
        Ok(Some(token))
    }
}
