//! Our own certificate chain and key.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use std::sync::Arc;
use x509_cert::der::Encode;

use super::certificate::Certificate;
use super::{TlsError, parse, provider};

const UNSUPPORTED_KEY: &str = "the private key is not RSA of 2048 bits or more, P-256, P-384 or Ed25519. Only peers may have P-521 keys. \
    Make a new one with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384`, and a certificate for it";
const MISMATCH: &str =
    "the certificate and the key do not belong together; check ssl.certificate.location and ssl.key.location";

fn signing_key(key: &PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, TlsError> {
    let loaded = provider().key_provider.load_private_key(key.clone_key());
    loaded.map_err(|_| TlsError::Setting(UNSUPPORTED_KEY.to_owned()))
}

/// Sorts a bundle as TLS needs it: the certificate of the key, then each one's issuer, then the rest.
pub(super) fn sorted_chain(
    mut bundle: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'static>,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let key = signing_key(key)?;
    let is_own = |der: &CertificateDer<'_>| {
        // One that cannot be parsed here may still be good enough for rustls.
        let matches = || {
            CertifiedKey::new(vec![der.clone().into_owned()], Arc::clone(&key))
                .keys_match()
                .is_ok()
        };
        let public = parse(der).and_then(|fields| fields.subject_public_key_info.to_der().ok());
        public
            .zip(key.public_key())
            .is_some_and(|(stated, own)| *stated == *own)
            || matches()
    };
    let own = bundle.iter().position(is_own);
    let mut chain = vec![bundle.remove(own.ok_or_else(|| TlsError::Setting(MISMATCH.to_owned()))?)];
    while let Some(last) = chain.last().and_then(Certificate::parse)
        && let Some(at) = bundle
            .iter()
            .position(|der| Certificate::parse(der).is_some_and(|next| next.subject == last.issuer))
    {
        chain.push(bundle.remove(at));
    }
    chain.extend(bundle);
    Ok(chain)
}

/// rustls's own constructor would refuse a certificate of version 1.
pub(super) fn certified(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<CertifiedKey, TlsError> {
    Ok(CertifiedKey::new(chain.to_vec(), signing_key(key)?))
}
