//! How a listener validates the tokens of SASL OAUTHBEARER.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use hyper::Uri;

use super::key::Key;
use super::redact;
use super::security::{Settings, list};

pub(crate) const PREFIX: &str = "sasl.oauthbearer.";

/// Where an identity provider's keys or tokens come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Endpoint {
    File(PathBuf),
    Http(Uri),
}

impl Endpoint {
    pub(crate) fn parse(url: &str) -> Result<Endpoint, String> {
        if let Some(path) = url.strip_prefix("file://").or(url.strip_prefix("file:")) {
            return Ok(Endpoint::File(path.into()));
        }
        let is_usable = |uri: &Uri| {
            matches!(uri.scheme_str(), Some("http" | "https"))
                && uri.authority().is_some_and(|it| !it.as_str().contains('@'))
        };
        url.parse()
            .ok()
            .filter(is_usable)
            .map(Endpoint::Http)
            .ok_or_else(|| {
                "expected a URL that begins with https://, http:// or file:, without a user name".to_owned()
            })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::File(path) => path.display().fmt(f),
            Endpoint::Http(uri) => redact(&uri.to_string()).fmt(f),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TokenPolicy {
    pub(crate) keys: Endpoint,
    pub(crate) refresh: Duration,
    pub(crate) backoff: Duration,
    pub(crate) max_backoff: Duration,
    /// `None` accepts any.
    pub(crate) issuer: Option<String>,
    /// Empty accepts any.
    pub(crate) audiences: Vec<String>,
    pub(crate) skew_seconds: u64,
    pub(crate) subject_claim: String,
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
