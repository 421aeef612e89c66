//! Builds the HTTP client from the library's options. The library's own would follow redirects, and send loopback through a proxy.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::tls::Certificate;
use reqwest::{Client, ClientBuilder, NoProxy, Proxy, redirect};

pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;

const PROXY_VARIABLES: [&str; 3] = ["http_proxy", "https_proxy", "all_proxy"];

/// Whether requests follow a proxy that the environment names.
pub(super) fn inherits_proxy(options: &ClientOptions) -> bool {
    let is_set = |name: &str| {
        std::env::var_os(name)
            .or(std::env::var_os(name.to_uppercase()))
            .is_some()
    };
    options.get_config_value(&Key::ProxyUrl).is_none() && PROXY_VARIABLES.into_iter().any(is_set)
}

struct Values<'a>(&'a ClientOptions);

impl Values<'_> {
    /// An error quotes the value, by which the caller finds the option's name.
    fn parse<T>(&self, key: Key, parse: fn(&str) -> Option<T>) -> Result<Option<T>, Error> {
        let text = self.0.get_config_value(&key);
        text.map(|it| parse(&it).ok_or_else(|| format!("failed to parse \"{it}\"").into()))
            .transpose()
    }

    fn is_on(&self, key: Key) -> Result<bool, Error> {
        let truth = |text: &str| match &*text.to_lowercase() {
            "1" | "true" | "on" | "yes" | "y" => Some(true),
            "0" | "false" | "off" | "no" | "n" => Some(false),
            _ => None,
        };
        Ok(self.parse(key, truth)?.unwrap_or(false))
    }
}

type Set<T> = fn(ClientBuilder, T) -> ClientBuilder;
type Enable = fn(ClientBuilder) -> ClientBuilder;

const DURATIONS: [(Key, Set<Duration>); 6] = [
    (Key::Timeout, ClientBuilder::timeout),
    (Key::ConnectTimeout, ClientBuilder::connect_timeout),
    (Key::ReadTimeout, ClientBuilder::read_timeout),
    (Key::PoolIdleTimeout, ClientBuilder::pool_idle_timeout),
    (
        Key::Http2KeepAliveInterval,
        ClientBuilder::http2_keep_alive_interval,
    ),
    (
        Key::Http2KeepAliveTimeout,
        ClientBuilder::http2_keep_alive_timeout,
    ),
];

const FLAGS: [(Key, Enable); 5] = [
    (Key::Http1Only, ClientBuilder::http1_only),
    (Key::Http2Only, ClientBuilder::http2_prior_knowledge),
    (Key::Http2KeepAliveWhileIdle, |it| {
        it.http2_keep_alive_while_idle(true)
    }),
    (Key::AllowInvalidCertificates, |it| {
        it.danger_accept_invalid_certs(true)
    }),
    (Key::RandomizeAddresses, |it| it.dns_resolver(Rotation::default())),
];

pub(super) fn builder(options: &ClientOptions, authorities: &[Certificate]) -> Result<ClientBuilder, Error> {
    let (values, text) = (Values(options), |key| options.get_config_value(&key));
    let mut builder = Client::builder()
        // A redirect could send records and credentials elsewhere.
        .redirect(redirect::Policy::none())
        .user_agent(text(Key::UserAgent).unwrap_or_else(|| "ringfence".to_owned()))
        .https_only(!values.is_on(Key::AllowHttp)?)
        .http2_max_frame_size(values.parse(Key::Http2MaxFrameSize, |it| it.parse::<u32>().ok())?);
    for (key, set) in DURATIONS {
        if let Some(duration) = values.parse(key, |it| humantime::parse_duration(it).ok())? {
            builder = set(builder, duration);
        }
    }
    for (key, set) in FLAGS {
        if values.is_on(key)? {
            builder = set(builder);
        }
    }
    if let Some(most) = values.parse(Key::PoolMaxIdlePerHost, |it| it.parse().ok())? {
        builder = builder.pool_max_idle_per_host(most);
    }
    if let Some(url) = text(Key::ProxyUrl) {
        let excluded = text(Key::ProxyExcludes).and_then(|it| NoProxy::from_string(&it));
        let authority = text(Key::ProxyCaCertificate).map(|it| Certificate::from_pem(it.as_bytes()));
        builder = builder
            .proxy(Proxy::all(url)?.no_proxy(excluded))
            .tls_certs_merge(authority.transpose()?);
    }
    Ok(if values.is_on(Key::NoSystemCertificates)? {
        builder.tls_certs_only(authorities.to_vec())
    } else {
        builder.tls_certs_merge(authorities.to_vec())
    })
}

/// Spreads the connections over a store's addresses.
#[derive(Default)]
struct Rotation(AtomicUsize);

impl Resolve for Rotation {
    fn resolve(&self, name: Name) -> Resolving {
        let turn = self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            let mut addresses: Vec<SocketAddr> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            let first = turn.checked_rem(addresses.len()).unwrap_or(0);
            addresses.rotate_left(first);
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
