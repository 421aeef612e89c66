//! The constraints of a CA that webpki leaves out: the path length of a truststore entry, and email addresses in subjects.

use x509_cert::der::oid::db::rfc3280::EMAIL_ADDRESS;
use x509_cert::ext::pkix::constraints::name::GeneralSubtree;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, NameConstraints};

use super::certificate::Certificate;
use super::principal::text;
use super::violation::Violation;

/// `below` is the path up to `ca`, leaf first.
pub(super) fn check(ca: &Certificate, below: &[&Certificate]) -> Result<(), Violation> {
    let malformed = |_| Violation::Malformed;
    let basic = ca.fields.get_extension::<BasicConstraints>().map_err(malformed)?;
    let limit = basic.and_then(|(_, basic)| basic.path_len_constraint);
    let depth = below.iter().skip(1).filter(|it| !it.is_self_issued()).count();
    if limit.is_some_and(|limit| depth > limit.into()) {
        return Err(Violation::PathLength);
    }
    let Some((_, names)) = ca.fields.get_extension::<NameConstraints>().map_err(malformed)? else {
        return Ok(());
    };
    // webpki, which checks all other names, never sees a certificate of version 1.
    let conforms =
        |it: &&Certificate| !it.is_version_1() && addresses(it).all(|address| permits(&names, &address));
    below
        .iter()
        .all(conforms)
        .then_some(())
        .ok_or(Violation::NameConstraints)
}

fn addresses(certificate: &Certificate) -> impl Iterator<Item = String> {
    let attributes = certificate.fields.subject().iter();
    attributes
        .filter(|it| it.oid == EMAIL_ADDRESS)
        .map(|it| text(&it.value).unwrap_or_default())
}

fn permits(names: &NameConstraints, address: &str) -> bool {
    let (user, host) = address.rsplit_once('@').unwrap_or((address, ""));
    let compare = |subtree: &GeneralSubtree| match &subtree.base {
        GeneralName::Rfc822Name(base) => Some(covers(base.as_str(), user, host)),
        _ => None,
    };
    let [permitted, excluded] = [&names.permitted_subtrees, &names.excluded_subtrees]
        .map(|subtrees| subtrees.iter().flatten().filter_map(compare).collect::<Vec<_>>());
    (permitted.is_empty() || permitted.contains(&true)) && !excluded.contains(&true)
}

/// A constraint is a mailbox, a host, or a domain with a leading dot (4.2.1.10).
fn covers(base: &str, user: &str, host: &str) -> bool {
    match base.rsplit_once('@') {
        Some((base_user, base_host)) => user == base_user && host.eq_ignore_ascii_case(base_host),
        None if base.starts_with('.') => host.to_ascii_lowercase().ends_with(&base.to_ascii_lowercase()),
        None => host.eq_ignore_ascii_case(base),
    }
}
