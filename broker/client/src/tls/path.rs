//! Finds a valid path from a peer's certificate to a CA of the truststore.
//!
//! webpki builds the paths and verifies their signatures. It ignores key usage, and most of a trust anchor's certificate,
//! so each path that it finds has to pass our checks too.

use std::cell::Cell;

use rustls::CertificateError;
use rustls::pki_types::{TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};
use x509_cert::der::Any;

use super::certificate::{Certificate, Role};
use super::revocation::Revocations;
use super::signatures::algorithms;
use super::violation::{Violation, from_webpki};

pub(super) struct PathSearch<'a> {
    pub(super) leaf: &'a Certificate,
    /// The other certificates that the peer has sent.
    pub(super) intermediates: &'a [Certificate],
    pub(super) entries: &'a [Certificate],
    pub(super) revocations: &'a Revocations,
    pub(super) role: Role,
    pub(super) now: UnixTime,
}

impl<'a> PathSearch<'a> {
    pub(super) fn run(&self) -> Result<(), CertificateError> {
        if self.leaf.is_version_1() && self.role == Role::Client {
            Ok(self.find_issuer()?)
        } else {
            self.find_path()
        }
    }

    /// For a certificate of version 1, which webpki refuses. Its issuer must be an entry.
    fn find_issuer(&self) -> Result<(), Violation> {
        let issuers = self.entries.iter().filter(|entry| entry.has_issued(self.leaf));
        let results = issuers.map(|issuer| self.check(&[self.leaf, issuer]));
        results.reduce(Result::or).unwrap_or(Err(Violation::Version1))
    }

    fn find_path(&self) -> Result<(), CertificateError> {
        let (entries, anchors): (Vec<_>, Vec<_>) = self.anchors().into_iter().unzip();
        let intermediates: Vec<_> = self.intermediates.iter().map(|it| it.der.clone()).collect();
        let violation = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            // By address, because two certificates of one CA yield equal anchors.
            let at = anchors.iter().position(|it| std::ptr::eq(it, path.anchor()));
            let path = at.and_then(|at| self.certificates(path, entries[at]));
            self.check(&path.ok_or(webpki::Error::UnknownIssuer)?)
                .map_err(|cause| {
                    violation.set(Some(cause));
                    webpki::Error::UnknownIssuer
                })
        };
        let usage = match self.role {
            Role::Client => KeyUsage::client_auth(),
            Role::Server => KeyUsage::server_auth(),
        };
        let leaf = EndEntityCert::try_from(&self.leaf.der).map_err(from_webpki)?;
        leaf.verify_for_usage(
            algorithms().all,
            &anchors,
            &intermediates,
            self.now,
            usage,
            None,
            Some(&check),
        )
        .map(drop)
        .map_err(|error| violation.take().map_or_else(|| from_webpki(error), Into::into))
    }

    /// The CAs that the peer's certificates name as issuers. webpki compares names by their bytes, so an anchor gets the
    /// spelling that those certificates use.
    fn anchors(&self) -> Vec<(&'a Certificate, TrustAnchor<'a>)> {
        let mut anchors = Vec::new();
        for issued in self.intermediates.iter().chain([self.leaf]) {
            let issuers = self
                .entries
                .iter()
                .filter(|entry| entry.subject == issued.issuer && entry.is_authority());
            anchors.extend(issuers.filter_map(|entry| Some((entry, anchor_for(entry, issued)?))));
        }
        anchors
    }

    fn certificates(&self, path: &VerifiedPath<'_>, entry: &'a Certificate) -> Option<Vec<&'a Certificate>> {
        let mut certificates = vec![self.leaf];
        for used in path.intermediate_certificates() {
            certificates.push(self.intermediates.iter().find(|it| it.der == used.der())?);
        }
        certificates.push(entry);
        Some(certificates)
    }

    /// Checks the CAs of a path that begins with the leaf.
    fn check(&self, path: &[&Certificate]) -> Result<(), Violation> {
        for (depth, ca) in path.iter().enumerate().skip(1) {
            ca.check_as_issuer(&path[..depth], self.role, self.now)?;
            self.revocations.verify_lists_of(ca)?;
        }
        Ok(())
    }
}

fn anchor_for<'a>(entry: &'a Certificate, issued: &Certificate) -> Option<TrustAnchor<'a>> {
    let mut anchor = anchor_from_trusted_cert(&entry.der).ok()?;
    if entry.fields.subject() != issued.fields.issuer() {
        anchor.subject = Any::encode_from(issued.fields.issuer())
            .ok()?
            .value()
            .to_vec()
            .into();
    }
    Some(anchor)
}
