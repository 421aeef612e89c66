//! The node's certificates by listener and for etcd, their reload, and their metrics.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use ringfence_client::tls::{self, BrokerNames, Deadline, Material, RELOAD_EVERY, TlsError};
use ringfence_core::settings::listeners::{CONTROLLER, NATIVE};
use ringfence_core::settings::security::{Policy, brokers_use_tls};
use ringfence_core::settings::{Config, MetadataChoice};
use ringfence_protocol::connection::security::EtcdTls;
use ringfence_protocol::health::{Impact, Problem, Subject};
use rustls::{ClientConfig, ServerConfig};

use super::peers::{CertifiedPeer, Chain, Peers};
use crate::secrets;

/// What a set of files is for.
enum Purpose {
    /// With the broker identity that the certificate must prove, if other brokers connect to this listener.
    Listener(Policy, Option<(BrokerNames, u32)>),
    /// The client of etcd reloads the files itself; here they are checked and reported on.
    Etcd(EtcdTls),
}

impl Purpose {
    /// Listener names are upper case, so they cannot collide with `etcd`.
    fn name(&self) -> &str {
        match self {
            Purpose::Listener(policy, _) => &policy.name,
            Purpose::Etcd(_) => "etcd",
        }
    }

    fn read(&self) -> Result<Material, TlsError> {
        match self {
            Purpose::Listener(policy, _) => Material::read(&policy.ssl),
            Purpose::Etcd(files) => Material::of_etcd(files),
        }
    }

    /// `None` for files that are never encrypted, and so are cheap to read.
    fn digest(&self) -> Option<Vec<u8>> {
        match self {
            Purpose::Listener(policy, _) => Some(tls::digest_of_files(&policy.ssl)),
            Purpose::Etcd(_) => None,
        }
    }

    fn key_file(&self) -> Option<&std::path::Path> {
        match self {
            Purpose::Listener(policy, _) => tls::key_location(&policy.ssl),
            Purpose::Etcd(files) => files.identity.as_ref().map(|(_, key)| &**key),
        }
    }

    fn load(&self, material: Material) -> Result<Loaded, TlsError> {
        let (server, client) = match self {
            Purpose::Listener(policy, None) => (Some(material.server(policy.client_auth)?), None),
            Purpose::Listener(policy, Some((names, node))) => {
                names.require(&material, *node)?;
                (
                    Some(material.server(policy.client_auth)?),
                    Some(material.client()?),
                )
            }
            Purpose::Etcd(_) => (None, Some(material.client()?)),
        };
        Ok(Loaded {
            was_expired: material.is_expired(),
            deadlines: material.deadlines()?,
            material,
            server,
            client,
            reload_error: None,
        })
    }
}

struct Loaded {
    material: Material,
    server: Option<Arc<ServerConfig>>,
    client: Option<Arc<ClientConfig>>,
    deadlines: Vec<Deadline>,
    /// Already when it was loaded.
    was_expired: bool,
    reload_error: Option<String>,
}

struct Entry {
    purpose: Purpose,
    loaded: Mutex<Loaded>,
    /// Of the files as they were last read without an error.
    digest: Mutex<Option<Vec<u8>>>,
    peers: Peers,
}

impl Entry {
    fn new(purpose: Purpose) -> Result<Entry, TlsError> {
        Ok(Entry {
            digest: Mutex::new(purpose.digest()),
            loaded: Mutex::new(purpose.load(purpose.read()?)?),
            purpose,
            peers: Peers::default(),
        })
    }

    fn loaded(&self) -> MutexGuard<'_, Loaded> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn problems(&self) -> Vec<Problem> {
        let (loaded, name) = (self.loaded(), self.purpose.name());
        let impact = match loaded.material.is_expired() {
            true if loaded.was_expired => Impact::StopsRollout,
            // Certificates often expire together, and running brokers still serve their connections.
            true => Impact::Critical,
            false => Impact::Warning,
        };
        let passed = loaded.deadlines.iter().filter(|it| it.has_passed());
        let mut causes = Vec::from_iter(passed.map(|it| it.warning.clone()));
        if impact == Impact::Warning && loaded.material.expires_soon() {
            causes.push(format!("the certificate for {name} expires soon; replace it"));
        }
        if let Some(error) = &loaded.reload_error {
            causes.push(format!(
                "the certificates for {name} cannot be reloaded, so the old ones stay in use: {error}"
            ));
        }
        causes
            .iter()
            .map(|it| Problem::new(Subject::Certificate, impact, it))
            .collect()
    }

    fn reload(&self) -> Result<(), TlsError> {
        let mut known = self.digest.lock().unwrap_or_else(PoisonError::into_inner);
        let digest = self.purpose.digest();
        if digest.is_some() && digest == *known {
            return Ok(());
        }
        let material = self.purpose.read()?;
        if material != self.loaded().material {
            let loaded = self.purpose.load(material)?;
            loaded.material.may_replace(&self.loaded().material)?;
            // A listener without a truststore asks for no certificates.
            if let Ok(trust) = loaded.material.truststore() {
                self.peers.set_trust(trust);
            }
            *self.loaded() = loaded;
            tracing::info!(listener = self.purpose.name(), "certificates reloaded");
        }
        *known = digest;
        Ok(())
    }
}

#[derive(Default)]
pub struct Certificates {
    entries: Vec<Entry>,
    dials_with_tls: bool,
    warned: Mutex<BTreeSet<String>>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}

impl Certificates {
    pub fn load(config: &Config) -> Result<Certificates, TlsError> {
        let policies = config.policies().into_iter().map(|(policy, _)| policy);
        let listeners = policies.filter(|policy| policy.protocol.tls).map(|policy| {
            let is_internal = config.is_clustered() && [NATIVE, CONTROLLER].contains(&&*policy.name);
            Purpose::Listener(
                policy,
                is_internal.then(|| (super::broker_names(config), config.node_id.0)),
            )
        });
        let etcd = match &config.metadata {
            MetadataChoice::Etcd(etcd) => etcd.tls.clone().map(Purpose::Etcd),
            MetadataChoice::Embedded => None,
        };
        let certificates = Certificates {
            entries: listeners.chain(etcd).map(Entry::new).collect::<Result<_, _>>()?,
            dials_with_tls: brokers_use_tls(&config.given),
            warned: Mutex::default(),
        };
        let keys = certificates
            .entries
            .iter()
            .filter_map(|entry| entry.purpose.key_file());
        for path in BTreeSet::from_iter(keys) {
            secrets::check_file(path, "a private key");
        }
        certificates.warn();
        Ok(certificates)
    }

    pub fn problems(&self) -> Vec<Problem> {
        Vec::from_iter(BTreeSet::from_iter(self.entries.iter().flat_map(Entry::problems)))
    }

    /// A warning for each deadline that has passed.
    fn warnings(&self) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        for loaded in self.entries.iter().map(Entry::loaded) {
            let passed = loaded.deadlines.iter().filter(|deadline| deadline.has_passed());
            warnings.extend(passed.map(|deadline| deadline.warning.clone()));
        }
        warnings
    }

    /// Logs each warning once, when it first applies.
    fn warn(&self) {
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        let warnings = self.warnings();
        for warning in warnings.difference(&warned) {
            tracing::warn!("{warning}");
        }
        *warned = warnings;
    }

    fn entry(&self, listener: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.purpose.name() == listener)
    }

    fn of(&self, listener: &str) -> Option<MutexGuard<'_, Loaded>> {
        self.entry(listener).map(Entry::loaded)
    }

    /// While the result lives, another thread calls `close` if reloaded files refuse `chain`.
    pub(crate) fn watch(
        &self,
        listener: &str,
        chain: Chain,
        close: impl Fn() + Send + Sync + 'static,
    ) -> Option<Arc<CertifiedPeer>> {
        let entry = self.entry(listener).filter(|_| !chain.is_empty())?;
        Some(entry.peers.add(chain, Box::new(close)))
    }

    pub(crate) fn server(&self, listener: &str) -> Option<Arc<ServerConfig>> {
        self.of(listener)?.server.clone()
    }

    pub(super) fn client(&self) -> Option<Arc<ClientConfig>> {
        self.of(NATIVE)?.client.clone().filter(|_| self.dials_with_tls)
    }

    pub fn has_expired(&self) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.loaded().material.is_expired())
    }

    /// Reloads changed files. Compares contents, not modification times, because files are often swapped through links.
    pub(crate) async fn keep_fresh(self: Arc<Self>) {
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
                    listener = entry.purpose.name(),
                    error,
                    "cannot reload the certificates; the old ones stay in use"
                );
            }
            entry.peers.review();
        }
        self.warn();
    }
}

impl Collector for Certificates {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "When the certificate of a TLS listener expires, by listener; etcd is the client certificate for etcd";
        let mut family = encoder.encode_descriptor(
            "tls_certificate_expiry_timestamp_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        for entry in &self.entries {
            if let Some(expiry) = entry.loaded().material.expiry() {
                ConstGauge::new(expiry)
                    .encode(family.encode_family(&[("listener", entry.purpose.name())])?)?;
            }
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
