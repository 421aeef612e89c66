//! A client's tokens for OAUTHBEARER: from a file, or from a provider by the client credentials grant.

use std::io;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;
use tokio::sync::Mutex;

use super::credentials::jaas_option;
use super::login::rejected;
use super::provider::{self, Form};
use crate::core::security::sasl::Password;
use crate::settings::oauth::{Endpoint, PREFIX};
use crate::settings::security::Settings;

struct Cached {
    token: Password,
    asked_at: Instant,
    lifetime: Duration,
}

pub(super) struct TokenSource {
    endpoint: Endpoint,
    form: Option<Form>,
    cached: Mutex<Option<Cached>>,
}

impl TokenSource {
    /// Takes the names of Java's client and of librdkafka.
    pub(super) fn new(settings: &Settings) -> Result<TokenSource, String> {
        let get = |name: &str, option| {
            let own = ["", "client.credentials."]
                .into_iter()
                .find_map(|it| settings.get(&format!("{PREFIX}{it}{name}")));
            own.cloned()
                .or_else(|| jaas_option(settings.get("sasl.jaas.config")?, option))
                .ok_or_else(|| format!("OAUTHBEARER needs {PREFIX}{name}"))
        };
        let endpoint = Endpoint::parse(&get("token.endpoint.url", "")?)
            .map_err(|error| format!("{PREFIX}token.endpoint.url: {error}"))?;
        let form = match endpoint {
            Endpoint::File(_) => None,
            Endpoint::Http(_) => {
                let pair = format!(
                    "{}:{}",
                    get("client.id", "clientId")?,
                    get("client.secret", "clientSecret")?
                );
                let fields = [
                    ("grant_type", Some("client_credentials".to_owned())),
                    ("scope", get("scope", "scope").ok()),
                ];
                Some(Form {
                    authorization: Password(format!("Basic {}", BASE64_STANDARD.encode(pair)).into()),
                    body: serde_urlencoded::to_string(fields).map_err(|error| error.to_string())?,
                })
            }
        };
        Ok(TokenSource {
            endpoint,
            form,
            cached: Mutex::default(),
        })
    }

    /// A token is replaced after half of its lifetime, but stays in use while the provider fails.
    pub(super) async fn token(&self) -> io::Result<Password> {
        let mut cached = self.cached.lock().await;
        let within =
            |it: &Cached, parts: u32| (it.asked_at.elapsed() < it.lifetime / parts).then(|| it.token.clone());
        if let Some(token) = cached.as_ref().and_then(|it| within(it, 2)) {
            return Ok(token);
        }
        match self.fetch().await {
            Ok(new) => Ok(cached.insert(new).token.clone()),
            Err(error) => cached.as_ref().and_then(|it| within(it, 1)).ok_or_else(|| {
                rejected(format!(
                    "cannot get a token from {}: {error}; check the sasl.oauthbearer settings",
                    self.endpoint
                ))
            }),
        }
    }

    async fn fetch(&self) -> io::Result<Cached> {
        let asked_at = Instant::now();
        let bytes = provider::read(&self.endpoint, self.form.as_ref()).await?;
        let json: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let token = match self.endpoint {
            Endpoint::File(_) => std::str::from_utf8(&bytes).ok(),
            Endpoint::Http(_) => json["access_token"].as_str(),
        };
        Ok(Cached {
            token: token
                .ok_or_else(|| io::Error::other("there is no access token in it"))?
                .trim()
                .into(),
            asked_at,
            lifetime: Duration::from_secs(json["expires_in"].as_u64().unwrap_or(0)),
        })
    }
}
