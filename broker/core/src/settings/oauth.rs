//! How a listener validates the tokens of SASL OAUTHBEARER.

use std::time::Duration;

use ringfence_protocol::connection::oauth::Endpoint;
pub use ringfence_protocol::connection::oauth::PREFIX;
use ringfence_protocol::connection::security::{Settings, list};

use super::key::Key;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenPolicy {
    pub keys: Endpoint,
    pub refresh: Duration,
    pub backoff: Duration,
    pub max_backoff: Duration,
    /// `None` accepts any.
    pub issuer: Option<String>,
    /// Empty accepts any.
    pub audiences: Vec<String>,
    pub skew_seconds: u64,
    pub subject_claim: String,
}

impl TokenPolicy {
    /// From a listener's settings, each of which is valid. The error names a missing one.
    pub(super) fn of(settings: &Settings) -> Result<TokenPolicy, String> {
        let text = |name: &str| {
            let key = format!("{PREFIX}{name}");
            settings
                .get(&key)
                .map(String::as_str)
                .or(Key::find(&key)?.default)
                .filter(|it| !it.is_empty())
        };
        let number = |name| text(name).and_then(|it| it.parse().ok()).unwrap_or_default();
        let policy = TokenPolicy {
            keys: Endpoint::parse(text("jwks.endpoint.url").ok_or(format!(
                "{PREFIX}jwks.endpoint.url, because unsigned tokens are never accepted"
            ))?)?,
            refresh: Duration::from_millis(number("jwks.endpoint.refresh.ms")),
            backoff: Duration::from_millis(number("jwks.endpoint.retry.backoff.ms")),
            max_backoff: Duration::from_millis(number("jwks.endpoint.retry.backoff.max.ms")),
            issuer: text("expected.issuer").map(str::to_owned),
            audiences: text("expected.audience")
                .into_iter()
                .flat_map(list)
                .map(str::to_owned)
                .collect(),
            skew_seconds: number("clock.skew.seconds"),
            subject_claim: text("sub.claim.name").unwrap_or_default().to_owned(),
        };
        for (claim, is_missing) in [
            ("issuer", policy.issuer.is_none()),
            ("audience", policy.audiences.is_empty()),
        ] {
            if is_missing
                && !text(&format!("allow.unverified.{claim}"))
                    .is_some_and(|it| it.eq_ignore_ascii_case("true"))
            {
                return Err(format!(
                    "{PREFIX}expected.{claim}, or {PREFIX}allow.unverified.{claim}=true to accept any"
                ));
            }
        }
        Ok(policy)
    }
}
