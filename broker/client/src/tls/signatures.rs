//! Signature checks beyond those of rustls with ring: P-521 keys, certificates of X.509 version 1, and revocation lists.

use std::sync::OnceLock;

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, VerifyingKey};
use ring::digest;
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};
use x509_cert::der::asn1::BitStringRef;
use x509_cert::der::{Any, AnyRef, Decode, Reader};
use x509_cert::spki::{AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

#[derive(Debug)]
struct P521(&'static digest::Algorithm, AlgorithmIdentifier);

static P521_ALGORITHMS: [Algorithm; 3] = [
    &P521(&digest::SHA512, alg_id::ECDSA_SHA512),
    &P521(&digest::SHA384, alg_id::ECDSA_SHA384),
    &P521(&digest::SHA256, alg_id::ECDSA_SHA256),
];

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = digest::digest(self.0, message);
        // The library refuses a short hash. Leading zeros do not change its value.
        let mut padded = [0; digest::SHA512_OUTPUT_LEN];
        padded[digest::SHA512_OUTPUT_LEN - hash.as_ref().len()..].copy_from_slice(hash.as_ref());
        let key = VerifyingKey::from_sec1_bytes(key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(&padded, &signature)
            .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}

/// The provider's algorithms and P-521.
pub(super) fn with_p521(provided: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    static EXTENDED: OnceLock<WebPkiSupportedAlgorithms> = OnceLock::new();
    // In TLS 1.2 a scheme names only the hash. TLS 1.3 uses the first algorithm of a scheme alone.
    let extend = |&(scheme, algorithms): &(SignatureScheme, &'static [Algorithm])| match scheme {
        SignatureScheme::ECDSA_NISTP384_SHA384 => {
            (scheme, &*[algorithms, &P521_ALGORITHMS[1..2]].concat().leak())
        }
        SignatureScheme::ECDSA_NISTP256_SHA256 => {
            (scheme, &*[algorithms, &P521_ALGORITHMS[2..]].concat().leak())
        }
        _ => (scheme, algorithms),
    };
    let own = (SignatureScheme::ECDSA_NISTP521_SHA512, &P521_ALGORITHMS[..1]);
    *EXTENDED.get_or_init(|| WebPkiSupportedAlgorithms {
        all: [provided.all, &P521_ALGORITHMS].concat().leak(),
        mapping: provided
            .mapping
            .iter()
            .map(extend)
            .chain([own])
            .collect::<Vec<_>>()
            .leak(),
    })
}

pub(super) fn algorithms() -> WebPkiSupportedAlgorithms {
    super::provider().signature_verification_algorithms
}

fn is(id: &AlgorithmIdentifierOwned, wanted: AlgorithmIdentifier) -> bool {
    Any::encode_from(id).is_ok_and(|sequence| sequence.value() == &*wanted)
}

/// Whether one of the algorithms for this kind of key accepts the signature.
pub(super) fn verifies(
    algorithms: impl IntoIterator<Item = Algorithm>,
    key: &SubjectPublicKeyInfoOwned,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let mut fitting = algorithms
        .into_iter()
        .filter(|it| is(&key.algorithm, it.public_key_alg_id()));
    fitting.any(|it| {
        it.verify_signature(key.subject_public_key.raw_bytes(), message, signature)
            .is_ok()
    })
}

/// The signed bytes, the algorithm and the signature of a certificate or a revocation list.
fn split_signed(der: &[u8]) -> x509_cert::der::Result<(&[u8], AlgorithmIdentifierOwned, BitStringRef<'_>)> {
    AnyRef::from_der(der)?.sequence(|parts| Ok((parts.tlv_bytes()?, parts.decode()?, parts.decode()?)))
}

/// Verifies a certificate or a revocation list whose signed part names the algorithm `stated`.
pub(super) fn is_signed_by(
    der: &[u8],
    stated: &AlgorithmIdentifierOwned,
    key: &SubjectPublicKeyInfoOwned,
) -> bool {
    let fitting = algorithms()
        .all
        .iter()
        .copied()
        .filter(|it| is(stated, it.signature_alg_id()));
    split_signed(der).is_ok_and(|(signed, algorithm, signature)| {
        algorithm == *stated && verifies(fitting, key, signed, signature.raw_bytes())
    })
}
