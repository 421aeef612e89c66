//! The address of an identity provider.

use std::fmt;
use std::path::PathBuf;

use http::Uri;

use crate::connection::redact;

pub const PREFIX: &str = "sasl.oauthbearer.";

/// Where an identity provider's keys or tokens come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    File(PathBuf),
    Http(Uri),
}

impl Endpoint {
    pub fn parse(url: &str) -> Result<Endpoint, String> {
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
