//! Reasons to refuse a certificate or a revocation list that rustls has no error for.

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, OtherError};
use x509_cert::der::oid::ObjectIdentifier;

/// A `String` is the subject of the certificate concerned.
#[derive(thiserror::Error)]
pub enum Violation {
    #[error("a certificate of the peer does not conform to RFC 5280; reissue it")]
    Malformed,
    #[error("the key usage of the certificate {0} lacks {1}; reissue it with that usage")]
    KeyUsage(String, &'static str),
    #[error(
        "the extended key usage of the certificate {0} forbids this use; reissue it with clientAuth for a client, \
         serverAuth for a server, or both for a broker"
    )]
    Purpose(String),
    #[error(
        "the certificate {0} has the unsupported critical extension {1}; reissue it without that extension"
    )]
    CriticalExtension(String, ObjectIdentifier),
    #[error("the CA {0} has expired or is not valid yet; replace it in the truststore, or check the clock")]
    IssuerValidity(String),
    #[error(
        "the peer's chain is longer than the path length constraint of a CA allows; get a certificate from a CA higher up"
    )]
    PathLength,
    #[error(
        "the peer's names violate the name constraints of a CA, or those constraints are not supported; \
         reissue its certificate with permitted names, or from another CA"
    )]
    NameConstraints,
    #[error(
        "a revocation list of {0} has no valid signature of that CA, or one with an unsupported algorithm; \
         replace it in ssl.crl.location"
    )]
    ListSignature(String),
    #[error(
        "the peer's certificate is a CA's; put it into the truststore itself, or reissue it with \
         `-addext basicConstraints=critical,CA:FALSE`"
    )]
    AuthorityAsLeaf,
    #[error(
        "the certificate {0} is a CA's, so its holder could issue one for any name, and may not log in with it; reissue it with \
         `-addext basicConstraints=critical,CA:FALSE`, and take the old one out of the truststore"
    )]
    AuthorityAsClient(String),
    #[error(
        "a certificate of X.509 version 1 works only for a client whose issuer is in the truststore; reissue it with \
         `openssl x509 -req -extfile <(echo subjectAltName=DNS:HOST)`"
    )]
    Version1,
    #[error("the peer's chain is invalid ({0}); examine it with `openssl verify`, and reissue it")]
    Chain(webpki::Error),
}

/// rustls puts this form into its own messages, which are logged for connections to etcd.
impl fmt::Debug for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl From<Violation> for CertificateError {
    fn from(violation: Violation) -> CertificateError {
        CertificateError::Other(OtherError(Arc::new(violation)))
    }
}

/// Uses the errors of rustls where they select a specific alert for the peer.
pub(super) fn from_webpki(error: webpki::Error) -> CertificateError {
    use webpki::Error;
    match error {
        Error::UnknownIssuer => CertificateError::UnknownIssuer,
        Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Error::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Error::CaUsedAsEndEntity => Violation::AuthorityAsLeaf.into(),
        Error::UnsupportedCertVersion => Violation::Version1.into(),
        Error::PathLenConstraintViolated => Violation::PathLength.into(),
        Error::NameConstraintViolation => Violation::NameConstraints.into(),
        other => Violation::Chain(other).into(),
    }
}
