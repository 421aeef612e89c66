//! A client's tokens for OAUTHBEARER: from a file, or from a provider by the client credentials grant.

use std::io;
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use ringfence_protocol::connection::oauth::{Endpoint, PREFIX};
use ringfence_protocol::connection::security::Settings;
use ringfence_protocol::exchange::Password;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::credentials::jaas_option;
use super::login::rejected;
use super::provider::{self, Form};

/// For a new token, while the last one is still valid. A login must not wait for a provider that hangs.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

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
        let endpoint = Endpoint::parse(&required(settings, "token.endpoint.url", "")?)
            .map_err(|error| format!("{PREFIX}token.endpoint.url: {error}"))?;
        let form = match endpoint {
            Endpoint::File(_) => None,
            Endpoint::Http(_) => Some(form(settings)?),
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
        let limit = cached
            .as_ref()
            .and_then(|it| within(it, 1))
            .map_or(Duration::MAX, |_| REFRESH_TIMEOUT);
        match timeout(limit, self.fetch())
            .await
            .unwrap_or_else(|late| Err(late.into()))
        {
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
        let (token, lifetime) = match self.endpoint {
            // It is read for each login, because its owner may replace it at any time.
            Endpoint::File(_) => (std::str::from_utf8(&bytes).ok(), None),
            Endpoint::Http(_) => (json["access_token"].as_str(), lifetime(&json)),
        };
        Ok(Cached {
            token: token
                .ok_or_else(|| io::Error::other("there is no access token in it"))?
                .trim()
                .into(),
            asked_at,
            lifetime: lifetime.unwrap_or_default(),
        })
    }
}

/// `expires_in` is optional, and some providers quote it. The token itself may expire sooner.
fn lifetime(response: &Value) -> Option<Duration> {
    let stated = &response["expires_in"];
    let stated = stated.as_f64().or_else(|| stated.as_str()?.parse().ok());
    let claimed = || {
        let claims = BASE64_URL_SAFE_NO_PAD.decode(response["access_token"].as_str()?.split('.').nth(1)?);
        let claims: Value = serde_json::from_slice(&claims.ok()?).ok()?;
        Some(claims["exp"].as_f64()? - UNIX_EPOCH.elapsed().ok()?.as_secs_f64())
    };
    Duration::try_from_secs_f64(stated.into_iter().chain(claimed()).reduce(f64::min)?).ok()
}

/// By its name after `sasl.oauthbearer.`, or by that of its option in `sasl.jaas.config`.
fn setting(settings: &Settings, name: &str, option: &str) -> Option<String> {
    let own = ["", "client.credentials."]
        .into_iter()
        .find_map(|it| settings.get(&format!("{PREFIX}{it}{name}")));
    own.cloned()
        .or_else(|| jaas_option(settings.get("sasl.jaas.config")?, option))
}

fn required(settings: &Settings, name: &str, option: &str) -> Result<String, String> {
    setting(settings, name, option).ok_or_else(|| format!("OAUTHBEARER needs {PREFIX}{name}"))
}

fn form(settings: &Settings) -> Result<Form, String> {
    let fields = [
        ("grant_type", Some("client_credentials".to_owned())),
        ("scope", setting(settings, "scope", "scope")),
        // Auth0 issues no token without one.
        ("audience", setting(settings, "audience", "audience")),
    ];
    Ok(Form {
        authorization: Password(format!("Basic {}", BASE64_STANDARD.encode(id_and_secret(settings)?)).into()),
        body: serde_urlencoded::to_string(fields).map_err(|error| error.to_string())?,
        truststore: truststore(settings),
    })
}

/// RFC 6749 wants both encoded, but providers differ. So Kafka's clients do it only on request.
fn id_and_secret(settings: &Settings) -> Result<String, String> {
    let id = required(settings, "client.id", "clientId")?;
    let secret = required(settings, "client.secret", "clientSecret")?;
    match setting(settings, "header.urlencode", "")
        .map(|it| it.to_lowercase())
        .as_deref()
    {
        None | Some("" | "false") => Ok(format!("{id}:{secret}")),
        Some("true") => serde_urlencoded::to_string([(id, secret)])
            .map(|pair| pair.replacen('=', ":", 1))
            .map_err(|error| error.to_string()),
        Some(_) => Err(format!("{PREFIX}header.urlencode must be true or false")),
    }
}

/// Java names the provider's CA in `sasl.jaas.config`, and librdkafka in `https.ca.location`.
fn truststore(settings: &Settings) -> Settings {
    let option = |name| jaas_option(settings.get("sasl.jaas.config")?, name);
    // "probe" asks for the host's CAs.
    let file = settings
        .get("https.ca.location")
        .filter(|it| *it != "probe")
        .cloned();
    let mut store = Settings::new();
    for (key, value) in [
        (
            "ssl.truststore.location",
            option("ssl.truststore.location").or(file),
        ),
        ("ssl.truststore.password", option("ssl.truststore.password")),
    ] {
        store.extend(value.filter(|it| !it.is_empty()).map(|it| (key.to_owned(), it)));
    }
    store
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::connection::text::properties;
    use serde_json::json;

    use super::*;

    fn form_of(more: &str) -> Result<Form, String> {
        let text = format!("{PREFIX}client.id=a:b\n{PREFIX}client.secret=c+d/ ä=\n{more}");
        form(&properties(&text).unwrap())
    }

    #[test]
    fn the_secret_is_encoded_only_on_request() {
        for (value, pair) in [
            ("", "a:b:c+d/ ä="),
            ("false", "a:b:c+d/ ä="),
            ("TRUE", "a%3Ab:c%2Bd%2F+%C3%A4%3D"),
        ] {
            let form = form_of(&format!("{PREFIX}header.urlencode={value}")).unwrap();
            assert_eq!(
                *form.authorization.0,
                format!("Basic {}", BASE64_STANDARD.encode(pair))
            );
        }
        let error = form_of(&format!("{PREFIX}header.urlencode=yes")).err().unwrap();
        assert!(error.contains("true or false"), "{error}");
    }

    #[test]
    fn scope_audience_and_truststore_come_from_settings_or_from_jaas() {
        assert_eq!(form_of("").unwrap().body, "grant_type=client_credentials");
        for more in [
            "sasl.oauthbearer.scope=a b\nsasl.oauthbearer.audience=https://kafka\nhttps.ca.location=ca.pem",
            r#"sasl.jaas.config=a.Module required scope="a b" audience='https://kafka' ssl.truststore.location="ca.pem";"#,
        ] {
            let form = form_of(more).unwrap();
            assert_eq!(
                form.body,
                "grant_type=client_credentials&scope=a+b&audience=https%3A%2F%2Fkafka"
            );
            assert_eq!(form.truststore["ssl.truststore.location"], "ca.pem");
        }
    }

    #[test]
    fn a_token_lasts_as_long_as_the_response_and_its_own_claim_say() {
        let claims = json!({"exp": UNIX_EPOCH.elapsed().unwrap().as_secs() + 630}).to_string();
        let jwt = format!("e30.{}.c2ln", BASE64_URL_SAFE_NO_PAD.encode(claims));
        for (token, expires_in, minutes) in [
            ("opaque", json!(3600), Some(60)),
            ("opaque", json!("3600"), Some(60)),
            ("opaque", json!(null), None),
            (&jwt, json!(null), Some(10)),
            (&jwt, json!(3600), Some(10)),
            (&jwt, json!(60), Some(1)),
        ] {
            let found = lifetime(&json!({"access_token": token, "expires_in": expires_in}));
            assert_eq!(found.map(|it| it.as_secs() / 60), minutes, "{token} {expires_in}");
        }
    }
}
