//! Our own certificate chain.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_cert::der::Encode;

use super::certificate::Certificate;
use super::{TlsError, key, parse};

/// Sorts a bundle as TLS needs it: the certificate of the key, then each one's issuer, then their other issuers.
pub(super) fn sorted_chain(
    mut bundle: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'static>,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let key = key::load(key)?;
    let is_own = |der: &CertificateDer<'_>| {
        // One that cannot be parsed here may still be good enough for rustls.
        let matches = || {
            CertifiedKey::new(vec![der.clone().into_owned()], Arc::clone(&key))
                .keys_match()
                .is_ok()
        };
        let public = parse(der).and_then(|fields| fields.subject_public_key_info().to_der().ok());
        public
            .zip(key.public_key())
            .is_some_and(|(stated, own)| *stated == *own)
            || matches()
    };
    let own = bundle.iter().position(is_own);
    let mut chain = vec![bundle.remove(own.ok_or(TlsError::Mismatch)?)];
    // A store also holds trusted certificates and those of other keys, and may hold one twice.
    while let Some(at) = next_issuer(&chain, &bundle) {
        chain.push(bundle.remove(at));
    }
    // What cannot be parsed here may be a link that peers need.
    if chain.iter().chain(&bundle).any(|der| parse(der).is_none()) {
        chain.extend(bundle);
    }
    Ok(chain)
}

fn next_issuer(chain: &[CertificateDer<'static>], bundle: &[CertificateDer<'static>]) -> Option<usize> {
    chain
        .iter()
        .rev()
        .filter_map(Certificate::parse)
        .find_map(|issued| {
            bundle.iter().position(|der| {
                !chain.contains(der) && Certificate::parse(der).is_some_and(|it| it.subject == issued.issuer)
            })
        })
}

/// rustls's own constructor would refuse a certificate of version 1.
pub(super) fn certified(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<CertifiedKey, TlsError> {
    Ok(CertifiedKey::new(chain.to_vec(), key::load(key)?))
}
