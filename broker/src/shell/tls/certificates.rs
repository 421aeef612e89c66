//! The node's certificates by listener, their reload, and their metrics.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use rustls::{ClientConfig, ServerConfig};

use crate::config::Config;
use crate::config::listeners::{CONTROLLER, NATIVE};
use crate::config::security::{Policy, brokers_use_tls};
use crate::tls::{Material, TlsError};

const RELOAD_EVERY: Duration = Duration::from_secs(1);

struct Loaded {
    material: Material,
    server: Arc<ServerConfig>,
    client: Option<Arc<ClientConfig>>,
    reload_error: Option<String>,
}

impl Loaded {
    /// `node` is the broker that the certificate must prove.
    fn new(policy: &Policy, node: Option<u32>, material: Material) -> Result<Loaded, TlsError> {
        node.map_or(Ok(()), |node| material.require_broker(node))?;
        Ok(Loaded {
            server: material.server(policy.client_auth)?,
            client: node.map(|_| material.client()).transpose()?,
            material,
            reload_error: None,
        })
    }

    fn is_expired(&self) -> bool {
        self.material
            .expiry()
            .zip(UNIX_EPOCH.elapsed().ok())
            .is_some_and(|(expiry, now)| expiry < now.as_secs())
    }
}

struct Entry {
    policy: Policy,
    node: Option<u32>,
    loaded: Mutex<Loaded>,
}

impl Entry {
    fn loaded(&self) -> MutexGuard<'_, Loaded> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reload(&self) -> Result<(), TlsError> {
        let material = Material::read(&self.policy.ssl)?;
        if material != self.loaded().material {
            let loaded = Loaded::new(&self.policy, self.node, material)?;
            if loaded.is_expired() && !self.loaded().is_expired() {
                return Err(TlsError::Setting("the new certificate has expired".to_owned()));
            }
            *self.loaded() = loaded;
            tracing::info!(listener = self.policy.name, "certificates reloaded");
        }
        Ok(())
    }
}

#[derive(Default)]
pub(in crate::shell) struct Certificates {
    entries: Vec<Entry>,
    dials_with_tls: bool,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}

impl Certificates {
    pub(in crate::shell) fn load(config: &Config) -> Result<Certificates, TlsError> {
        let entries = config
            .policies()
            .into_iter()
            .filter(|(policy, _)| policy.protocol.tls)
            .map(|(policy, _)| {
                let node = (config.is_clustered() && [NATIVE, CONTROLLER].contains(&&*policy.name))
                    .then_some(config.node_id);
                let loaded = Loaded::new(&policy, node, Material::read(&policy.ssl)?)?;
                if loaded.is_expired() {
                    tracing::error!(
                        listener = policy.name,
                        "the certificate has expired, so clients will refuse it; replace the file"
                    );
                }
                Ok(Entry {
                    policy,
                    node,
                    loaded: Mutex::new(loaded),
                })
            });
        Ok(Certificates {
            entries: entries.collect::<Result<_, TlsError>>()?,
            dials_with_tls: brokers_use_tls(&config.given),
        })
    }

    fn of(&self, listener: &str) -> Option<MutexGuard<'_, Loaded>> {
        self.entries
            .iter()
            .find(|entry| entry.policy.name == listener)
            .map(Entry::loaded)
    }

    pub(in crate::shell) fn server(&self, listener: &str) -> Option<Arc<ServerConfig>> {
        Some(Arc::clone(&self.of(listener)?.server))
    }

    pub(super) fn client(&self) -> Option<Arc<ClientConfig>> {
        self.of(NATIVE)?.client.clone().filter(|_| self.dials_with_tls)
    }

    pub(in crate::shell) fn has_expired(&self) -> bool {
        self.entries.iter().any(|entry| entry.loaded().is_expired())
    }

    /// Compares contents, not times: files are often swapped by way of links.
    pub(in crate::shell) async fn keep_fresh(self: Arc<Self>) {
        while !self.entries.is_empty() {
            tokio::time::sleep(RELOAD_EVERY).await;
            let certificates = Arc::clone(&self);
            // Fails only when the runtime ends.
            let _ = tokio::task::spawn_blocking(move || certificates.reload()).await;
        }
    }

    fn reload(&self) {
        for entry in &self.entries {
            let error = entry.reload().err().map(|error| error.to_string());
            let before = std::mem::replace(&mut entry.loaded().reload_error, error.clone());
            if error.is_some() && error != before {
                tracing::warn!(
                    listener = entry.policy.name,
                    error,
                    "cannot reload the certificates; the old ones stay in use"
                );
            }
        }
    }
}

impl Collector for Certificates {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "When the certificate of a TLS listener expires, by listener";
        let mut family = encoder.encode_descriptor(
            "tls_certificate_expiry_timestamp_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        for entry in &self.entries {
            let expiry = entry.loaded().material.expiry().unwrap_or(0);
            ConstGauge::new(expiry).encode(family.encode_family(&[("listener", &*entry.policy.name)])?)?;
        }
        let has_failed = self
            .entries
            .iter()
            .any(|entry| entry.loaded().reload_error.is_some());
        let help = "1 while changed certificate files cannot be loaded";
        ConstGauge::new(u64::from(has_failed)).encode(encoder.encode_descriptor(
            "tls_reload_failed",
            help,
            None,
            MetricType::Gauge,
        )?)
    }
}
