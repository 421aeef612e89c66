//! The revocation lists of `ssl.crl.location`.
//!
//! They are checked here, because webpki consults only the first list of a CA, and compares names by their bytes.

use std::collections::BTreeSet;

use rustls::pki_types::CertificateRevocationListDer;
use x509_cert::crl::{CertificateList, TbsCertList};
use x509_cert::der::Decode;
use x509_cert::der::asn1::OctetString;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5280::{
    ID_CE_AUTHORITY_KEY_IDENTIFIER, ID_CE_CRL_NUMBER, ID_CE_ISSUING_DISTRIBUTION_POINT,
};
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, CrlNumber, KeyUsages, SubjectKeyIdentifier};
use x509_cert::spki::{AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned};

use super::certificate::Certificate;
use super::name::CanonicalName;
use super::signatures::is_signed_by;
use super::violation::Violation;
use super::{Deadline, TlsError, seconds};

#[derive(Debug)]
struct List {
    der: CertificateRevocationListDer<'static>,
    algorithm: AlgorithmIdentifierOwned,
    issuer: CanonicalName,
    issuer_text: String,
    /// The key of the truststore entry that has signed it. `None` if the truststore lacks its issuer.
    signer: Option<SubjectPublicKeyInfoOwned>,
    key_id: Option<OctetString>,
    distribution_point: Option<Vec<u8>>,
    issued: u64,
    /// The CRL number as length and digits, which sort in numeric order.
    number: Option<(usize, Vec<u8>)>,
    next_update: Option<u64>,
    serials: BTreeSet<Vec<u8>>,
}

fn extension(list: &TbsCertList, id: ObjectIdentifier) -> Option<Vec<u8>> {
    let found = list.crl_extensions.iter().flatten().find(|it| it.extn_id == id)?;
    Some(found.extn_value.as_bytes().to_vec())
}

impl List {
    fn parse(der: &CertificateRevocationListDer<'static>) -> Result<List, TlsError> {
        let list = CertificateList::from_der(der)
            .map_err(TlsError::Revocation)?
            .tbs_cert_list;
        // This refuses lists that we would misread: delta and indirect ones, and those with unknown critical extensions.
        webpki::OwnedCertRevocationList::from_der(der).map_err(TlsError::UnsupportedList)?;
        let authority = extension(&list, ID_CE_AUTHORITY_KEY_IDENTIFIER);
        let number = extension(&list, ID_CE_CRL_NUMBER).and_then(|value| CrlNumber::from_der(&value).ok());
        let revoked = list.revoked_certificates.iter().flatten();
        Ok(List {
            der: der.clone(),
            key_id: authority.and_then(|value| AuthorityKeyIdentifier::from_der(&value).ok()?.key_identifier),
            distribution_point: extension(&list, ID_CE_ISSUING_DISTRIBUTION_POINT),
            issued: seconds(list.this_update),
            number: number.map(|CrlNumber(number)| (number.as_bytes().len(), number.as_bytes().to_vec())),
            next_update: list.next_update.map(seconds),
            serials: revoked
                .map(|entry| entry.serial_number.as_bytes().to_vec())
                .collect(),
            issuer: CanonicalName::of(&list.issuer),
            issuer_text: list.issuer.to_string(),
            algorithm: list.signature,
            signer: None,
        })
    }

    fn is_signed_by(&self, ca: &Certificate) -> bool {
        is_signed_by(&self.der, &self.algorithm, ca.fields.subject_public_key_info())
    }

    /// The candidate that has signed this list and may do so (RFC 5280, 6.3.3).
    fn find_signer<'a>(&self, candidates: &[&'a Certificate]) -> Result<&'a Certificate, Violation> {
        let mut signers = candidates
            .iter()
            .copied()
            .filter(|ca| self.is_signed_by(ca))
            .peekable();
        if signers.peek().is_none() {
            return Err(Violation::ListSignature(self.issuer_text.clone()));
        }
        signers
            .find(|ca| ca.allows(KeyUsages::CRLSign))
            .ok_or_else(|| Violation::KeyUsage(self.issuer_text.clone(), "cRLSign"))
    }

    /// Verifies the list if the truststore has its issuer.
    fn verified(mut self, entries: &[Certificate]) -> Result<List, Violation> {
        let candidates: Vec<_> = entries
            .iter()
            .filter(|entry| entry.subject == self.issuer)
            .collect();
        if !candidates.is_empty() {
            self.signer = Some(
                self.find_signer(&candidates)?
                    .fields
                    .subject_public_key_info()
                    .clone(),
            );
        }
        Ok(self)
    }

    /// A CA that changes its key has a list for each key.
    fn names_another_key(&self, ca: &Certificate) -> bool {
        matches!((&self.key_id, ca.fields.get_extension::<SubjectKeyIdentifier>()), (Some(named), Ok(Some((_, own)))) if *named != own.0)
    }

    /// Where time and number disagree on which is newer, neither replaces the other.
    fn replaces(&self, other: &List) -> bool {
        (&self.issuer, &self.signer, &self.key_id) == (&other.issuer, &other.signer, &other.key_id)
            && self.distribution_point == other.distribution_point
            && self.issued >= other.issued
            && self.number >= other.number
            && (self.issued, &self.number) != (other.issued, &other.number)
    }
}

/// The lists that no newer one replaces, newest first.
#[derive(Debug)]
pub(super) struct Revocations(Vec<List>);

impl Revocations {
    pub(super) fn new(
        lists: &[CertificateRevocationListDer<'static>],
        entries: &[Certificate],
    ) -> Result<Revocations, TlsError> {
        let read = |der| Ok(List::parse(der)?.verified(entries)?);
        let mut all: Vec<List> = lists.iter().map(read).collect::<Result<_, TlsError>>()?;
        all.sort_by(|a, b| (b.issued, &b.number).cmp(&(a.issued, &a.number)));
        let mut current: Vec<List> = Vec::new();
        for list in all {
            if !current.iter().any(|newer| newer.replaces(&list)) {
                current.push(list);
            }
        }
        Ok(Revocations(current))
    }

    /// Verifies the lists of a CA that only a peer's chain contains. An invalid list may have replaced a valid one.
    pub(super) fn verify_lists_of(&self, ca: &Certificate) -> Result<(), Violation> {
        let unverified = self.0.iter().filter(|list| list.signer.is_none());
        unverified
            .filter(|list| list.issuer == ca.subject && !list.names_another_key(ca))
            .try_for_each(|list| list.find_signer(&[ca]).map(drop))
    }

    pub(super) fn contains(&self, certificate: &Certificate) -> bool {
        let serial = certificate.fields.serial_number().as_bytes();
        (self.0.iter()).any(|list| list.issuer == certificate.issuer && list.serials.contains(serial))
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Deadline> {
        self.0.iter().filter_map(|list| {
            Some(Deadline {
                at: list.next_update?,
                warning: format!(
                    "the revocation list of {} is past its next update, so later revocations are missed; replace it",
                    list.issuer_text
                ),
            })
        })
    }
}
