//! An identity provider's public keys, and the validation of a JWT against them.

use std::io;
use std::time::UNIX_EPOCH;

use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::{CommonParameters, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header, Validation};
use serde_json::Value;

use crate::core::security::sasl::{BearerToken, SaslError, TokenError, Verified};
use crate::settings::oauth::TokenPolicy;

/// Clients convert a lifetime to nanoseconds, which must not overflow.
const MAX_LIFETIME_MS: u64 = i32::MAX as u64;

struct Key {
    about: CommonParameters,
    public: DecodingKey,
}

impl Key {
    /// `None` for one that is not a public key for signatures.
    fn parse(json: &Value) -> Option<Key> {
        let jwk: Jwk = serde_json::from_value(json.clone()).ok()?;
        let public = DecodingKey::from_jwk(&jwk)
            .ok()
            .filter(|it| it.family() != AlgorithmFamily::Hmac)?;
        matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature)).then_some(Key {
            about: jwk.common,
            public,
        })
    }

    fn fits(&self, header: &Header) -> bool {
        (header.kid.is_none() || header.kid == self.about.key_id)
            && self.public.family() == header.alg.family()
            && self
                .about
                .key_algorithm
                .as_ref()
                .is_none_or(|it| it.to_string().parse().ok() == Some(header.alg))
    }
}

/// Empty until the keys have been read.
#[derive(Default)]
pub(super) struct KeySet(Vec<Key>);

impl KeySet {
    pub(super) fn parse(bytes: &[u8]) -> io::Result<KeySet> {
        let json: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let keys = Vec::from_iter(
            json["keys"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Key::parse),
        );
        (!keys.is_empty()).then_some(KeySet(keys)).ok_or_else(|| {
            io::Error::other(
                "it is not a JWKS with a public key for signatures; check sasl.oauthbearer.jwks.endpoint.url",
            )
        })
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
        let seconds = if left < 1.0 {
            left + policy.skew_seconds as f64
        } else {
            left
        };
        Ok(Verified {
            user: user.to_owned(),
            lifetime_ms: Some(MAX_LIFETIME_MS.min((seconds * 1e3) as u64)),
        })
    }

    fn claims(&self, token: &str, policy: &TokenPolicy) -> Result<Value, SaslError> {
        let header = jsonwebtoken::decode_header(token)
            .ok()
            .filter(|it| it.alg.family() != AlgorithmFamily::Hmac && it.crit.is_none())
            .ok_or(TokenError::Format)?;
        let rules = rules(header.alg, policy);
        for key in self.0.iter().filter(|key| key.fits(&header)) {
            match jsonwebtoken::decode(token, &key.public, &rules).map_err(|error| cause(&error)) {
                Err(TokenError::Signature) => {}
                result => return Ok(result?.claims),
            }
        }
        Err(if self.0.is_empty() {
            SaslError::NoKeys
        } else {
            TokenError::Signature.into()
        })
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
