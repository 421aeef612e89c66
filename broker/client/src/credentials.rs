//! How a client secures its connections, from Kafka's client properties.

use std::fmt;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Instant;

use ringfence_protocol::connection::security::{SecurityProtocol, Settings, store_type};
use ringfence_protocol::connection::text;
use ringfence_protocol::connection::text::properties;
use ringfence_protocol::exchange::Login;
use ringfence_protocol::sasl::Mechanism;
use rustls::pki_types::ServerName;

use super::login::LoginExchange;
use super::tls_settings;
use super::tokens::TokenSource;
use crate::tls::{BrokerNames, Material};

static PROCESS_DEFAULT: RwLock<Option<Credentials>> = RwLock::new(None);

/// Why client properties cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CredentialsError(String);

/// Opens a connection from a broker to itself, which needs no credentials.
pub type LocalDialer = Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

/// TLS and SASL settings of a client. The default is plaintext.
#[derive(Clone, Default)]
pub struct Credentials {
    pub(super) tls: Option<Arc<rustls::ClientConfig>>,
    pub(super) login: Option<Login>,
    tokens: Option<Arc<TokenSource>>,
    /// The server must prove that it is a broker, and this one if an id is given.
    pub(super) expects_broker: Option<(BrokerNames, Option<u32>)>,
    pub(super) local: Option<(String, LocalDialer)>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("tls", &self.tls.is_some())
            .field("login", &self.login)
            .finish()
    }
}

/// Kafka's clients would ask one of their `config.providers`. Here the placeholder itself would be sent as the secret.
fn refuse_placeholders(settings: &Settings) -> Result<(), String> {
    let declared = settings
        .get("config.providers")
        .map_or("", String::as_str)
        .split(',');
    let providers = declared
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .chain(["env", "file"]);
    let is_placeholder = |value: &str| providers.clone().any(|it| value.contains(&format!("${{{it}:")));
    let mut read = settings.iter().filter(|(key, _)| {
        ["sasl.", "ssl.", "security."]
            .iter()
            .any(|it| key.starts_with(it))
    });
    match read.find(|(_, value)| is_placeholder(value)) {
        Some((key, _)) => Err(format!(
            "{key}: placeholders are not expanded; write the value itself"
        )),
        None => Ok(()),
    }
}

impl Credentials {
    /// Reads a file of Kafka client properties, as given to `--command-config`.
    ///
    /// # Errors
    /// As for [`Credentials::from_properties`].
    pub fn from_file(path: &Path) -> Result<Credentials, CredentialsError> {
        let text =
            std::fs::read(path).and_then(|bytes| Ok(text::decode_for(&bytes, |text| properties(text).ok())?));
        let text = text.map_err(|error| CredentialsError(error.to_string()));
        text.and_then(|text| Credentials::from_properties(&text))
            .map_err(|error| CredentialsError(format!("client settings in {}: {error}", path.display())))
    }

    /// Reads `security.protocol`, `ssl.*` and `sasl.*` by Java's or librdkafka's names. Other keys are ignored.
    ///
    /// # Errors
    /// When a setting is missing or unsupported, or a file that it names cannot be used.
    pub fn from_properties(text: &str) -> Result<Credentials, CredentialsError> {
        let mut settings = properties(text).map_err(|error| CredentialsError(error.to_string()))?;
        settings
            .values_mut()
            .for_each(|value| *value = value.trim().to_owned());
        Credentials::from_settings(&settings).map_err(CredentialsError)
    }

    fn from_settings(settings: &Settings) -> Result<Credentials, String> {
        refuse_placeholders(settings)?;
        let protocol = match settings.get("security.protocol") {
            Some(name) => {
                SecurityProtocol::named(name).map_err(|error| format!("security.protocol: {error}"))?
            }
            None if tls_settings::expect_security(settings) => {
                return Err("set security.protocol to SSL or SASL_SSL".to_owned());
            }
            None => SecurityProtocol::default(),
        };
        if protocol.tls {
            tls_settings::check(settings)?;
        }
        ["ssl.truststore.type", "ssl.keystore.type"]
            .iter()
            .filter_map(|key| settings.get(*key))
            .try_for_each(|kind| store_type(kind))?;
        let login = protocol.sasl.then(|| login(settings)).transpose()?;
        let has_tokens = login
            .as_ref()
            .is_some_and(|it| it.mechanism == Mechanism::OAuthBearer);
        Ok(Credentials {
            tls: protocol
                .tls
                .then(|| Material::read(settings)?.client())
                .transpose()
                .map_err(|error| error.to_string())?,
            login,
            tokens: has_tokens
                .then(|| TokenSource::new(settings).map(Arc::new))
                .transpose()?,
            ..Credentials::default()
        })
    }

    /// For connections to broker `node`, or to any broker.
    #[doc(hidden)]
    pub fn of_broker(
        tls: Option<Arc<rustls::ClientConfig>>,
        names: BrokerNames,
        node: Option<u32>,
    ) -> Credentials {
        Credentials {
            tls,
            expects_broker: Some((names, node)),
            ..Credentials::default()
        }
    }

    #[doc(hidden)]
    pub fn with_local(self, address: String, dialer: LocalDialer) -> Credentials {
        Credentials {
            local: Some((address, dialer)),
            ..self
        }
    }

    /// Makes these the credentials of [`Client::connect`](super::Client::connect).
    pub fn set_default(self) {
        *PROCESS_DEFAULT.write().unwrap_or_else(PoisonError::into_inner) = Some(self);
    }

    /// The credentials set by [`Credentials::set_default`], or plaintext.
    #[must_use]
    pub fn process_default() -> Credentials {
        PROCESS_DEFAULT
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
            .unwrap_or_default()
    }

    /// For programs with sockets of their own: a TLS session to `host`, or `None` for plaintext.
    ///
    /// # Errors
    /// When `host` is neither a name nor an IP address.
    #[doc(hidden)]
    pub fn tls_session(&self, host: &str) -> io::Result<Option<rustls::ClientConnection>> {
        self.tls
            .clone()
            .map(|config| rustls::ClientConnection::new(config, server_name(host)?).map_err(io::Error::other))
            .transpose()
    }

    /// With a current token, if the mechanism has tokens.
    pub(super) async fn current_login(&self) -> io::Result<Option<Login>> {
        let mut login = self.login.clone();
        if let Some((login, tokens)) = login.as_mut().zip(self.tokens.as_ref()) {
            login.password = tokens.token().await?;
        }
        Ok(login)
    }

    /// Logs in on a blocking connection to a Kafka listener, if these credentials have SASL.
    ///
    /// # Errors
    /// When the connection fails or the broker refuses.
    #[doc(hidden)]
    pub fn log_in(&self, stream: &mut (impl Read + Write)) -> io::Result<()> {
        self.log_in_until(stream).map(drop)
    }

    /// Like [`Credentials::log_in`]. If the login expires, returns the time after which to call this again before the next request,
    /// once all responses have been read.
    ///
    /// # Errors
    /// When the connection fails or the broker refuses.
    #[doc(hidden)]
    pub fn log_in_until(&self, stream: &mut (impl Read + Write)) -> io::Result<Option<Instant>> {
        let login = match self.tokens {
            None => self.login.clone(),
            // The caller's thread may have a runtime already.
            Some(_) => {
                std::thread::scope(|scope| scope.spawn(|| super::executor::run(self.current_login())?).join())
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?
            }
        };
        let Some(mut exchange) = login.as_ref().map(LoginExchange::new) else {
            return Ok(None);
        };
        let mut response = Vec::new();
        while let Some(request) = exchange.next_request(&response)? {
            request.iter().try_for_each(|piece| stream.write_all(piece))?;
            stream.flush()?;
            let mut length = [0; 4];
            stream.read_exact(&mut length)?;
            response = length.to_vec();
            stream
                .take(u32::from_be_bytes(length).min(1 << 16).into())
                .read_to_end(&mut response)?;
        }
        Ok(exchange.renewal_time())
    }
}

pub(super) fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)
}

fn login(settings: &Settings) -> Result<Login, String> {
    let get = |name| {
        let value = settings
            .get(&format!("sasl.{name}"))
            .cloned()
            .or_else(|| jaas_option(settings.get("sasl.jaas.config")?, name));
        value.ok_or_else(|| format!("SASL needs sasl.{name}, or a {name} in sasl.jaas.config"))
    };
    let mechanism = settings.get("sasl.mechanism").or(settings.get("sasl.mechanisms"));
    let mechanism = Mechanism::named(mechanism.map_or("SCRAM-SHA-256", String::as_str))?;
    if mechanism == Mechanism::OAuthBearer {
        return Ok(Login {
            mechanism,
            user: String::new(),
            password: "".into(),
        });
    }
    Ok(Login {
        mechanism,
        user: get("username")?,
        password: get("password")?.as_str().into(),
    })
}

pub(super) fn jaas_option(config: &str, name: &str) -> Option<String> {
    let options =
        regex_lite::Regex::new(r#"([\w.]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|([^\s;]+))"#).ok()?;
    let value = options
        .captures_iter(config)
        .find(|option| &option[1] == name)?
        .iter()
        .skip(2)
        .flatten()
        .next()?;
    Some(
        regex_lite::Regex::new(r"\\(.)")
            .ok()?
            .replace_all(value.as_str(), "$1")
            .into_owned(),
    )
}
