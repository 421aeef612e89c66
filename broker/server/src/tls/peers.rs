//! The open connections of a listener that have presented a certificate. They end once the reloaded files refuse it.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use ringfence_client::tls::Truststore;
use rustls::pki_types::{CertificateDer, UnixTime};

pub(crate) const REVOKED: &str = "its certificate was revoked, or its CA has left the truststore";

pub(crate) type Chain = Vec<CertificateDer<'static>>;

/// A connection holds it for as long as it is open.
pub(crate) struct CertifiedPeer {
    chain: Chain,
    admitted_at: UnixTime,
    close: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for CertifiedPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertifiedPeer").finish_non_exhaustive()
    }
}

impl CertifiedPeer {
    /// Expiry alone ends no connection, because the certificates of all brokers often expire together.
    fn is_admitted_by(&self, trust: &Truststore) -> bool {
        [UnixTime::now(), self.admitted_at]
            .into_iter()
            .any(|time| trust.admits_client(&self.chain, time))
    }
}

#[derive(Default)]
pub(super) struct Peers {
    /// Their handshakes may have begun before the last reload.
    arrived: Mutex<Vec<Weak<CertifiedPeer>>>,
    reviewed: Mutex<Reviewed>,
}

#[derive(Default)]
struct Reviewed {
    /// `None` until the files are first reloaded.
    trust: Option<Truststore>,
    peers: Vec<Weak<CertifiedPeer>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Peers {
    pub(super) fn add(&self, chain: Chain, close: Box<dyn Fn() + Send + Sync>) -> Arc<CertifiedPeer> {
        let peer = Arc::new(CertifiedPeer {
            chain,
            admitted_at: UnixTime::now(),
            close,
        });
        lock(&self.arrived).push(Arc::downgrade(&peer));
        peer
    }

    /// Makes the next review check every peer.
    pub(super) fn set_trust(&self, trust: Truststore) {
        let mut reviewed = lock(&self.reviewed);
        reviewed.trust = Some(trust);
        lock(&self.arrived).append(&mut reviewed.peers);
    }

    /// Verifies chains, so it must not run on a shard.
    pub(super) fn review(&self) {
        let arrived = std::mem::take(&mut *lock(&self.arrived));
        let mut reviewed = lock(&self.reviewed);
        reviewed.peers.retain(|peer| peer.strong_count() > 0);
        for peer in arrived.iter().filter_map(Weak::upgrade) {
            if reviewed.trust.as_ref().is_none_or(|it| peer.is_admitted_by(it)) {
                reviewed.peers.push(Arc::downgrade(&peer));
            } else {
                (peer.close)();
            }
        }
    }
}
