//! The identity that a verified certificate gives its holder.

use std::io;
use std::sync::Arc;

use ringfence_protocol::connection::security::Identity;
use rustls::CommonState;
use x509_cert::certificate::TbsCertificate;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use super::certificate::Certificate;
use super::principal::{former_form, java_form};
use super::{Material, TlsError, parse};

/// How certificates name the brokers of this cluster: a URI of this prefix and a node id. A single node has no such names.
#[derive(Debug, Clone, Default)]
pub struct BrokerNames(Option<Arc<str>>);

impl BrokerNames {
    /// `cluster` is its `security.cluster.name`.
    pub fn of_cluster(cluster: Option<&str>) -> BrokerNames {
        let cluster = cluster.map(|name| format!("{name}:")).unwrap_or_default();
        BrokerNames(Some(format!("urn:ringfence:broker:{cluster}").into()))
    }

    /// The URI of a broker, for messages.
    pub(crate) fn uri(&self, node: impl std::fmt::Display) -> String {
        format!("{}{node}", self.0.as_deref().unwrap_or_default())
    }

    fn node(&self, certificate: &TbsCertificate) -> Option<u32> {
        let prefix = self.0.as_deref()?;
        let (_, names) = certificate.get_extension::<SubjectAltName>().ok()??;
        names.0.iter().find_map(|name| match name {
            GeneralName::UniformResourceIdentifier(uri) => uri.as_str().strip_prefix(prefix)?.parse().ok(),
            _ => None,
        })
    }

    /// Checks that a broker's own certificate names it, and that other brokers let it log in.
    pub fn require(&self, material: &Material, node: u32) -> Result<(), TlsError> {
        let own = material.chain.first().and_then(Certificate::parse);
        match own.filter(|own| self.node(&own.fields) == Some(node)) {
            Some(own) => own
                .check_as_login()
                .map_err(|it| TlsError::Setting(it.to_string())),
            None => Err(TlsError::Setting(format!(
                "the certificate of broker {node} needs the subject alternative name URI:{}",
                self.uri(node)
            ))),
        }
    }

    /// The peer of a session whose handshake is complete.
    pub fn identify(&self, session: &CommonState) -> io::Result<Identity> {
        // Treating the peer as ANONYMOUS would let it escape the DENY rules for its subject.
        let unreadable =
            || io::Error::other("the peer's certificate does not conform to RFC 5280; reissue it");
        let presented = session.peer_certificates().and_then(<[_]>::first);
        let certificate = presented
            .map(|der| parse(der).ok_or_else(unreadable))
            .transpose()?;
        Ok(Identity {
            is_encrypted: true,
            broker: certificate
                .as_ref()
                .and_then(|certificate| self.node(certificate)),
            subject: certificate
                .as_ref()
                .map(|certificate| java_form(certificate.subject())),
            former_subject: certificate.map(|certificate| former_form(certificate.subject())),
        })
    }
}
