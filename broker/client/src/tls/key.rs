//! Our own private key, in the forms that keytool and OpenSSL write.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{SignatureAlgorithm, SignatureScheme};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::{rfc5912, rfc8410};
use x509_cert::der::{AnyRef, Decode, Tag, Tagged};

use super::encoding::{explicit, fields, wrap};
use super::{TlsError, parse, provider};

const P521_SCALAR_BYTES: usize = 66;

pub(super) fn load(key: &PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, TlsError> {
    let loaded = provider().key_provider.load_private_key(key.clone_key());
    loaded.or_else(|_| match P521Key::of(key) {
        Some(key) => Ok(Arc::new(key) as _),
        None => Err(unusable(key)),
    })
}

/// Java leaves the public part out of an EC key, as RFC 5915 allows, but ring needs it. So it comes from the certificate that fits.
pub(super) fn completed(
    key: PrivateKeyDer<'static>,
    bundle: &[CertificateDer<'_>],
) -> PrivateKeyDer<'static> {
    let Some(scalar) = ec_scalar(&key).filter(|_| load(&key).is_err()) else {
        return key;
    };
    let whole = bundle
        .iter()
        .filter_map(parse)
        .filter_map(|it| {
            ec_key(
                scalar,
                it.subject_public_key_info().subject_public_key.raw_bytes(),
            )
        })
        .find(|it| load(it).is_ok());
    whole.unwrap_or(key)
}

/// The secret number of an EC key.
fn ec_scalar<'a>(key: &'a PrivateKeyDer<'_>) -> Option<&'a [u8]> {
    let sec1 = match key {
        PrivateKeyDer::Pkcs8(_) => fields(key.secret_der())?.get(2)?.value(),
        _ => key.secret_der(),
    };
    let scalar = *fields(sec1)?.get(1)?;
    (scalar.tag() == Tag::OctetString).then(|| scalar.value())
}

fn ec_key(scalar: &[u8], point: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let version = wrap(Tag::Integer, &[&[1]])?;
    let private = wrap(Tag::OctetString, &[scalar])?;
    let public = wrap(explicit(1), &[&wrap(Tag::BitString, &[&[0], point])?])?;
    let sec1 = wrap(Tag::Sequence, &[&version, &private, &public])?;
    Some(PrivateKeyDer::Sec1(sec1.into()))
}

/// The curve of an EC key, or else the algorithm.
fn kind(key: &PrivateKeyDer<'_>) -> Option<ObjectIdentifier> {
    let parts = fields(key.secret_der())?;
    match key {
        PrivateKeyDer::Pkcs1(_) => Some(rfc5912::RSA_ENCRYPTION),
        PrivateKeyDer::Sec1(_) => ObjectIdentifier::from_der(parts.get(2)?.value()).ok(),
        _ => {
            let algorithm: Vec<AnyRef<'_>> = parts.get(1)?.decode_as().ok()?;
            algorithm.iter().rev().find_map(|it| it.decode_as().ok())
        }
    }
}

fn unusable(key: &PrivateKeyDer<'_>) -> TlsError {
    TlsError::UnsupportedKey(match kind(key) {
        // No certificate could complete it.
        Some(rfc5912::SECP_256_R_1 | rfc5912::SECP_384_R_1) => return TlsError::Mismatch,
        Some(rfc5912::RSA_ENCRYPTION) => "RSA of another size",
        Some(rfc5912::ID_RSASSA_PSS) => "RSASSA-PSS",
        Some(rfc5912::ID_DSA) => "DSA",
        Some(rfc8410::ID_ED_448) => "Ed448",
        _ => "of another kind",
    })
}

/// ring lacks this curve.
#[derive(Debug, Clone)]
struct P521Key(p521::ecdsa::SigningKey);

impl P521Key {
    fn of(key: &PrivateKeyDer<'_>) -> Option<P521Key> {
        let scalar = ec_scalar(key).filter(|it| it.len() == P521_SCALAR_BYTES)?;
        p521::ecdsa::SigningKey::from_slice(scalar).ok().map(P521Key)
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&self.scheme())
            .then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signed: Result<p521::ecdsa::Signature, _> = self.0.try_sign(message);
        let signature = signed.map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
