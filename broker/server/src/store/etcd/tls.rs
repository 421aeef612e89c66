//! TLS connections to etcd, with the certificates that the files hold now.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use etcd_client::{Identity, TlsOptions};
use ringfence_client::tls::{Material, RELOAD_EVERY, TlsError};
use ringfence_core::settings::etcd::EtcdConfig;
use ringfence_protocol::connection::security::EtcdTls;
use tonic::transport::Endpoint;

/// The endpoints for one version of the certificate files.
pub(super) struct Dialer {
    material: Material,
    /// By member.
    endpoints: Vec<Endpoint>,
}

impl Dialer {
    fn new(config: &EtcdConfig, material: Material) -> Result<Dialer, TlsError> {
        let mut options = TlsOptions::new();
        if let Some((chain, key)) = material.identity_as_pem() {
            options = options.identity(Identity::from_pem(chain, key));
        }
        let truststore = Arc::new(material.truststore()?);
        let endpoint = |address: &String| {
            Endpoint::from_shared(format!("https://{address}"))
                .and_then(|endpoint| endpoint.tls_config_with_verifier(options.clone(), truststore.clone()))
                .map_err(|error| TlsError::Setting(format!("etcd at {address}: {error}")))
        };
        Ok(Dialer {
            endpoints: config.endpoints.iter().map(endpoint).collect::<Result<_, _>>()?,
            material,
        })
    }

    pub(super) fn endpoint(&self, member: usize) -> Endpoint {
        self.endpoints[member].clone()
    }
}

pub(super) struct Reloader {
    config: EtcdConfig,
    files: EtcdTls,
    /// The dialer, and when the files were last read; `None` during a reload.
    state: Mutex<(Arc<Dialer>, Option<Instant>)>,
}

impl Reloader {
    pub(super) fn new(config: &EtcdConfig, files: &EtcdTls) -> Result<Arc<Reloader>, TlsError> {
        let dialer = Dialer::new(config, Material::of_etcd(files)?)?;
        Ok(Arc::new(Reloader {
            config: config.clone(),
            files: files.clone(),
            state: Mutex::new((Arc::new(dialer), Some(Instant::now()))),
        }))
    }

    /// The latest dialer. Changes of the files are looked for in the background, because heartbeats share the caller's thread.
    pub(super) fn current(self: &Arc<Self>) -> Arc<Dialer> {
        let (dialer, read_at) = &mut *self.state();
        if read_at.take_if(|at| at.elapsed() >= RELOAD_EVERY).is_some() {
            let (reloader, old) = (Arc::clone(self), Arc::clone(dialer));
            tokio::task::spawn_blocking(move || {
                let next = reloader.changed(&old).map_or(old, Arc::new);
                *reloader.state() = (next, Some(Instant::now()));
            });
        }
        Arc::clone(dialer)
    }

    /// Returns a new dialer if the files have changed. Unusable files are ignored; the broker's certificate watcher
    /// reports them.
    fn changed(&self, old: &Dialer) -> Option<Dialer> {
        let material = Material::of_etcd(&self.files).ok()?;
        if material == old.material || material.may_replace(&old.material).is_err() {
            return None;
        }
        Dialer::new(&self.config, material).ok()
    }

    fn state(&self) -> MutexGuard<'_, (Arc<Dialer>, Option<Instant>)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
