//! The messages of the SASL exchanges, and a client's side of them: PLAIN (RFC 4616), OAUTHBEARER (RFC 7628) and SCRAM (RFC 5802,
//! without channel binding).

use std::fmt;

use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::sasl::{Hash, Mechanism};
use crate::scram::{self, ITERATIONS};

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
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
pub enum TokenError {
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

/// Wiped when dropped, and never printed.
#[derive(Clone)]
pub struct Password(pub Zeroizing<String>);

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

/// The values of a message's first attributes, which must have these names.
pub fn attributes<'a, const N: usize>(message: &'a str, names: [&str; N]) -> Result<[&'a str; N], SaslError> {
    let values = message
        .split(',')
        .zip(names)
        .map_while(|(part, name)| part.strip_prefix(name).filter(|value| !value.is_empty()));
    values
        .collect::<Vec<_>>()
        .try_into()
        .map_err(|_| SaslError::Malformed)
}

pub fn text(bytes: &[u8]) -> Result<&str, SaslError> {
    std::str::from_utf8(bytes).map_err(|_| SaslError::Malformed)
}

pub fn decode(base64: &str) -> Result<Vec<u8>, SaslError> {
    BASE64.decode(base64).map_err(|_| SaslError::Malformed)
}

pub fn require(condition: bool, error: SaslError) -> Result<(), SaslError> {
    condition.then_some(()).ok_or(error)
}

pub fn escape(user: &str) -> String {
    user.replace('=', "=3D").replace(',', "=2C")
}

pub fn nonce() -> String {
    hex::encode(scram::random())
}

#[derive(Debug, Clone)]
pub struct Login {
    pub mechanism: Mechanism,
    pub user: String,
    /// With OAUTHBEARER, the token.
    pub password: Password,
}

pub enum Client {
    Start,
    SentPassword,
    SentFirst { hash: Hash, nonce: String, bare: String },
    SentProof { signature: Vec<u8> },
}

impl Client {
    /// The next token, after the server's last one; `None` when the login is complete.
    pub fn step(&mut self, login: &Login, token: &[u8]) -> Result<Option<String>, SaslError> {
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
