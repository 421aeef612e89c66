//! An identity provider's public keys, and the validation of a JWT against them.

use std::io;
use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation};
use ringfence_core::security::sasl::{BearerToken, Verified};
use ringfence_core::settings::oauth::TokenPolicy;
use ringfence_protocol::connection::text;
use ringfence_protocol::exchange::{SaslError, TokenError};
use serde_json::Value;

use super::jwk::{Key, Unfit};

/// Clients convert a lifetime to nanoseconds, which must not overflow.
const MAX_LIFETIME_MS: u64 = i32::MAX as u64;

/// A key of the provider that verifies nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("key {name:.100} is left out, because {cause}")]
pub(super) struct LeftOut {
    /// Its id, or else its position.
    name: String,
    pub(super) cause: Unfit,
}

/// Empty until the keys have been read.
#[derive(Default)]
pub(super) struct KeySet {
    keys: Vec<Key>,
    pub(super) left_out: Vec<LeftOut>,
}

impl KeySet {
    pub(super) fn parse(bytes: &[u8]) -> io::Result<KeySet> {
        let invalid = |cause| io::Error::other(format!("{cause}; check sasl.oauthbearer.jwks.endpoint.url"));
        let text = text::decode(bytes)?;
        let json: Value =
            serde_json::from_str(&text).map_err(|error| invalid(format!("it is not JSON: {error}")))?;
        let mut set = KeySet::default();
        for (number, key) in (1..).zip(json["keys"].as_array().into_iter().flatten()) {
            match Key::parse(key) {
                Ok(key) => set.keys.push(key),
                Err(cause) => set.left_out.push(LeftOut {
                    name: key
                        .get("kid")
                        .map_or_else(|| format!("number {number}"), Value::to_string),
                    cause,
                }),
            }
        }
        if set.keys.is_empty() { Err(invalid(why_empty(&json, &set.left_out))) } else { Ok(set) }
    }

    pub(super) fn validate(&self, token: &BearerToken, policy: &TokenPolicy) -> Result<Verified, SaslError> {
        let claims = self.claims(&token.text.0, policy)?;
        let user = claims[&policy.subject_claim]
            .as_str()
            .filter(|it| !it.trim().is_empty())
            .ok_or(TokenError::Subject)?;
        if token.authorization_id.as_ref().is_some_and(|id| id != user) {
            return Err(SaslError::AuthorizationId);
        }
        let left = claims["exp"].as_f64().ok_or(TokenError::Expired)?
            - UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        // Otherwise the client would have to renew the login at once.
        let seconds = if left < 1.0 { left + policy.skew_seconds as f64 } else { left };
        Ok(Verified {
            user: user.to_owned(),
            lifetime_ms: Some(MAX_LIFETIME_MS.min((seconds * 1e3) as u64)),
        })
    }

    fn claims(&self, token: &str, policy: &TokenPolicy) -> Result<Value, SaslError> {
        let header = jsonwebtoken::decode_header(token)
            .ok()
            .filter(|it| it.alg.family() != AlgorithmFamily::Hmac && it.crit.is_none())
            .ok_or_else(|| unreadable(token))?;
        let rules = rules(header.alg, policy);
        for key in self.keys.iter().filter(|key| key.fits(&header)) {
            match jsonwebtoken::decode(token, &key.public, &rules).map_err(|error| cause(&error)) {
                Err(TokenError::Signature) => {}
                result => return Ok(result?.claims),
            }
        }
        Err(if self.keys.is_empty() { SaslError::NoKeys } else { TokenError::Signature.into() })
    }
}

fn why_empty(json: &Value, left_out: &[LeftOut]) -> String {
    if let Some(url) = json.get("jwks_uri") {
        return format!(
            "it is the provider's configuration, whose keys are at {:.200}",
            url.to_string()
        );
    }
    let causes = left_out.iter().take(5).map(|it| format!("; {it}"));
    format!(
        "it is not a JWKS with a public key for signatures{}",
        String::from_iter(causes)
    )
}

/// Why a token's header is refused.
fn unreadable(token: &str) -> TokenError {
    let header = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').next().unwrap_or_default());
    let header: Value = serde_json::from_slice(&header.unwrap_or_default()).unwrap_or_default();
    match header["alg"].as_str() {
        Some(name) if name != "none" && name.parse::<Algorithm>().is_err() => TokenError::Algorithm,
        _ => TokenError::Format,
    }
}

fn rules(algorithm: Algorithm, policy: &TokenPolicy) -> Validation {
    let mut rules = Validation::new(algorithm);
    (rules.leeway, rules.validate_nbf, rules.validate_aud) =
        (policy.skew_seconds, true, !policy.audiences.is_empty());
    if let Some(issuer) = &policy.issuer {
        rules.set_issuer(&[issuer]);
        rules.required_spec_claims.insert("iss".to_owned());
    }
    if rules.validate_aud {
        rules.set_audience(&policy.audiences);
        rules.required_spec_claims.insert("aud".to_owned());
    }
    rules
}

fn cause(error: &Error) -> TokenError {
    match error.kind() {
        ErrorKind::InvalidSignature => TokenError::Signature,
        ErrorKind::ExpiredSignature => TokenError::Expired,
        ErrorKind::ImmatureSignature => TokenError::Early,
        ErrorKind::InvalidIssuer => TokenError::Issuer,
        ErrorKind::InvalidAudience => TokenError::Audience,
        ErrorKind::MissingRequiredClaim(claim) => match &**claim {
            "iss" => TokenError::Issuer,
            "aud" => TokenError::Audience,
            _ => TokenError::Expired,
        },
        _ => TokenError::Format,
    }
}
