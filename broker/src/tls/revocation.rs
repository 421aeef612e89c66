//! The revocation lists of `ssl.crl.location`. webpki consults only the first list of a CA, so all current ones are checked here too.

use std::collections::BTreeSet;

use rustls::pki_types::CertificateRevocationListDer;
use x509_cert::certificate::TbsCertificate;
use x509_cert::crl::{CertificateList, TbsCertList};
use x509_cert::der::Decode;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5280::{
    ID_CE_AUTHORITY_KEY_IDENTIFIER, ID_CE_CRL_NUMBER, ID_CE_ISSUING_DISTRIBUTION_POINT,
};
use x509_cert::ext::pkix::CrlNumber;
use x509_cert::name::Name;

use super::{Deadline, TlsError, seconds};

#[derive(Debug)]
struct List {
    der: CertificateRevocationListDer<'static>,
    issuer: Name,
    /// The issuer's key and the distribution point. Only lists that agree in these replace each other.
    scope: [Option<Vec<u8>>; 2],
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
        let number = extension(&list, ID_CE_CRL_NUMBER).and_then(|value| CrlNumber::from_der(&value).ok());
        let revoked = list.revoked_certificates.iter().flatten();
        Ok(List {
            der: der.clone(),
            scope: [ID_CE_AUTHORITY_KEY_IDENTIFIER, ID_CE_ISSUING_DISTRIBUTION_POINT]
                .map(|id| extension(&list, id)),
            issued: seconds(list.this_update),
            number: number.map(|CrlNumber(number)| (number.as_bytes().len(), number.as_bytes().to_vec())),
            next_update: list.next_update.map(seconds),
            serials: revoked
                .map(|entry| entry.serial_number.as_bytes().to_vec())
                .collect(),
            issuer: list.issuer,
        })
    }

    /// Where time and number disagree on which is newer, neither replaces the other.
    fn replaces(&self, other: &List) -> bool {
        (&self.issuer, &self.scope) == (&other.issuer, &other.scope)
            && self.issued >= other.issued
            && self.number >= other.number
            && (self.issued, &self.number) != (other.issued, &other.number)
    }
}

/// The lists that no newer one replaces, newest first.
#[derive(Debug)]
pub(super) struct Revocations(Vec<List>);

impl Revocations {
    pub(super) fn new(lists: &[CertificateRevocationListDer<'static>]) -> Result<Revocations, TlsError> {
        let mut all: Vec<List> = lists.iter().map(List::parse).collect::<Result<_, _>>()?;
        all.sort_by(|a, b| (b.issued, &b.number).cmp(&(a.issued, &a.number)));
        let mut current: Vec<List> = Vec::new();
        for list in all {
            if !current.iter().any(|newer| newer.replaces(&list)) {
                current.push(list);
            }
        }
        Ok(Revocations(current))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn lists(&self) -> impl Iterator<Item = CertificateRevocationListDer<'static>> {
        self.0.iter().map(|list| list.der.clone())
    }

    pub(super) fn contains(&self, certificate: &TbsCertificate) -> bool {
        let serial = certificate.serial_number.as_bytes();
        (self.0.iter()).any(|list| list.issuer == certificate.issuer && list.serials.contains(serial))
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Deadline> {
        self.0.iter().filter_map(|list| {
            Some(Deadline {
                at: list.next_update?,
                warning: format!(
                    "the revocation list of {} is past its next update, so later revocations are missed; replace it",
                    list.issuer
                ),
            })
        })
    }
}
