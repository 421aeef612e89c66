//! RFC 5280's rules, for each way in which a peer can be trusted.

use KeyUsagePurpose::{CrlSign, DigitalSignature, KeyAgreement, KeyCertSign, KeyEncipherment};
use rcgen::{CustomExtension, DnValue, GeneralSubtree, Issuer, NameConstraints, SigningKey};
use x509_cert::crl::CertificateList;
use x509_cert::der::asn1::{BitString, OctetString};
use x509_cert::der::{AnyRef, Encode, Tag, Tagged};
use x509_cert::ext::Extension;

use super::*;

type Change = fn(&mut CertificateParams);
type Der = CertificateDer<'static>;

const ADMITTED: &str = "admitted";

fn ca(name: &str, issuer: Option<&Holder>, change: impl Fn(&mut CertificateParams)) -> Holder {
    let mut params = params(name, 1, CA);
    change(&mut params);
    issue(params, issuer)
}

/// Its serial number is 7.
fn leaf(issuer: &Holder, change: impl Fn(&mut CertificateParams)) -> Holder {
    let mut params = params("alice", 7, IsCa::NoCa);
    change(&mut params);
    issue(params, Some(issuer))
}

fn unchanged(_: &mut CertificateParams) {}

fn add_extension(params: &mut CertificateParams, is_critical: bool) {
    let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    extension.set_criticality(is_critical);
    params.custom_extensions.push(extension);
}

fn constrain(params: &mut CertificateParams, permitted: &[GeneralSubtree], excluded: &[GeneralSubtree]) {
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: permitted.to_vec(),
        excluded_subtrees: excluded.to_vec(),
    });
}

/// The key of `ca`, under a name in a PrintableString and without a key usage.
fn respelled<'a>(ca: &'a Holder, name: &str) -> Issuer<'static, &'a KeyPair> {
    let mut params = params(name, 1, CA);
    params.distinguished_name.push(
        DnType::CommonName,
        DnValue::PrintableString(name.try_into().unwrap()),
    );
    Issuer::new(params, ca.key())
}

fn signature(signed: &impl Encode, ca: &Holder) -> BitString {
    BitString::from_bytes(&ca.key().sign(&signed.to_der().unwrap()).unwrap()).unwrap()
}

fn version_1(der: &Der, ca: &Holder) -> Der {
    let parts = encoding::fields(der).unwrap();
    let mut signed: Vec<AnyRef<'_>> = parts[0].decode_as().unwrap();
    // The version and the extensions.
    signed.retain(|field| !field.tag().is_context_specific());
    let parts = [
        signed.to_der(),
        parts[1].to_der(),
        signature(&signed, ca).to_der(),
    ]
    .map(Result::unwrap);
    encoding::wrap(Tag::Sequence, &[&parts.concat()]).unwrap().into()
}

fn signed_again(list: &Crl, ca: &Holder, added: Option<Extension>) -> Crl {
    let mut list: CertificateList = Decode::from_der(list).unwrap();
    list.tbs_cert_list.crl_extensions.as_mut().unwrap().extend(added);
    list.signature = signature(&list.tbs_cert_list, ca);
    list.to_der().unwrap().into()
}

/// What an operator is told about a peer with this chain, as a client and as a server.
fn verdicts(material: &Material, chain: &[&Der]) -> [String; 2] {
    let truststore = match material.truststore() {
        Ok(truststore) => truststore,
        Err(error) => return [error.to_string(), error.to_string()],
    };
    let (rest, now) = (
        chain[1..].iter().copied().cloned().collect::<Vec<_>>(),
        UnixTime::now(),
    );
    let name = "localhost".try_into().unwrap();
    [
        truststore.verify_client_cert(chain[0], &rest, now).err(),
        truststore
            .verify_server_cert(chain[0], &rest, &name, &[], now)
            .err(),
    ]
    .map(|error| {
        error.map_or(ADMITTED.to_owned(), |error| {
            explain(&std::io::Error::other(error)).unwrap()
        })
    })
}

#[track_caller]
fn check(trusted: &[&Holder], lists: &[Crl], chain: &[&Der], expected: &str) {
    for verdict in verdicts(&material(trusted, lists), chain) {
        assert!(verdict.contains(expected), "expected {expected:?} in {verdict:?}");
    }
}

#[track_caller]
fn check_version_1(ca: &Holder, lists: &[Crl], leaf: &Der, expected: &str) {
    let [verdict, _] = verdicts(&material(&[ca], lists), &[&version_1(leaf, ca)]);
    assert!(verdict.contains(expected), "expected {expected:?} in {verdict:?}");
}

#[test]
fn a_leaf_must_be_fit_for_a_handshake() {
    let root = ca("root", None, unchanged);
    let rows: [(Change, &str); 7] = [
        (
            |it| it.key_usages = vec![DigitalSignature, KeyEncipherment],
            ADMITTED,
        ),
        (
            |it| it.key_usages = vec![KeyEncipherment],
            "CN=alice lacks digitalSignature",
        ),
        (
            |it| it.key_usages = vec![KeyAgreement],
            "CN=alice lacks digitalSignature",
        ),
        (
            |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
            "extended key usage",
        ),
        (|it| add_extension(it, false), ADMITTED),
        (|it| add_extension(it, true), "critical extension 1.2.3.4"),
        (|it| it.not_after = date_time_ymd(2001, 1, 1), "expired"),
    ];
    for (change, expected) in rows {
        let alice = leaf(&root, change);
        check(&[&root], &[], &[alice.der()], expected);
        check(&[&alice], &[], &[alice.der()], expected);
    }
}

#[test]
fn a_ca_has_the_same_limits_in_a_chain_and_in_the_truststore() {
    let root = ca("root", None, unchanged);
    let rows: [(Change, [&str; 2]); 8] = [
        (|it| it.key_usages = vec![KeyCertSign], [ADMITTED; 2]),
        (
            |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
            [ADMITTED; 2],
        ),
        (
            |it| it.key_usages = vec![DigitalSignature, CrlSign],
            ["CN=middle lacks keyCertSign", "truststore"],
        ),
        (
            |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
            ["EkuNotFound", "extended key usage"],
        ),
        (
            |it| add_extension(it, true),
            ["CriticalExtension", "critical extension"],
        ),
        (|it| it.not_after = date_time_ymd(2001, 1, 1), ["expired"; 2]),
        (
            |it| it.not_before = date_time_ymd(3001, 1, 1),
            ["not valid yet"; 2],
        ),
        (
            |it| constrain(it, &[GeneralSubtree::DnsName("shop.example".into())], &[]),
            ["name constraints"; 2],
        ),
    ];
    for (change, [in_chain, as_entry]) in rows {
        let middle = ca("middle", Some(&root), change);
        let alice = leaf(&middle, unchanged);
        check(&[&root], &[], &[alice.der(), middle.der()], in_chain);
        check(&[&root, &middle], &[], &[alice.der()], as_entry);
        check_version_1(&middle, &[], alice.der(), as_entry);
    }
}

#[test]
fn a_root_keeps_its_constraints_but_not_its_dates() {
    let rows: [(Change, &str); 7] = [
        (
            |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
            "path length",
        ),
        (
            |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)),
            ADMITTED,
        ),
        (
            |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
            "extended key usage",
        ),
        (
            |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any],
            ADMITTED,
        ),
        (|it| add_extension(it, true), "critical extension"),
        (
            |it| constrain(it, &[], &[GeneralSubtree::DnsName("localhost".into())]),
            "name constraints",
        ),
        (|it| it.not_after = date_time_ymd(2001, 1, 1), ADMITTED),
    ];
    for (change, expected) in rows {
        let root = ca("root", None, change);
        let middle = ca("middle", Some(&root), unchanged);
        let alice = leaf(&middle, unchanged);
        check(&[&root], &[], &[alice.der(), middle.der()], expected);
        check(&[&root], &[], &[alice.der(), middle.der(), root.der()], expected);
    }
}

#[test]
fn a_renewed_ca_counts_beside_its_expired_certificate() {
    let root = ca("root", None, unchanged);
    let old = ca("middle", Some(&root), |it| {
        it.not_after = date_time_ymd(2001, 1, 1);
    });
    let key = KeyPair::from_pem(&old.key().serialize_pem()).unwrap();
    let new = CertifiedIssuer::signed_by(params("middle", 2, CA), key, &root).unwrap();
    let alice = leaf(&old, unchanged);
    for trusted in [[&old, &new], [&new, &old]] {
        check(&trusted, &[], &[alice.der()], ADMITTED);
        check(&trusted, &[], &[alice.der(), old.der()], ADMITTED);
    }
}

#[test]
fn name_constraints_cover_an_email_address_in_the_subject() {
    let email = DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
    for (base, is_covered) in [
        ("SHOP.example", true),
        (".example", true),
        ("alice@shop.example", true),
        ("example", false),
        (".shop.example", false),
        ("bob@shop.example", false),
    ] {
        let subtree = [GeneralSubtree::Rfc822Name(base.into())];
        for (root, is_admitted) in [
            (ca("root", None, |it| constrain(it, &subtree, &[])), is_covered),
            (ca("root", None, |it| constrain(it, &[], &subtree)), !is_covered),
        ] {
            let alice = leaf(&root, |it| {
                it.distinguished_name.push(email.clone(), "alice@shop.example");
            });
            assert_eq!(admits(&[&root], &[], &alice), is_admitted, "{base}");
        }
    }
}

#[test]
fn certificates_and_lists_may_spell_their_issuer_differently() {
    let root = ca("Shop CA", None, unchanged);
    let (alice, alias) = (leaf(&root, unchanged), respelled(&root, "SHOP  ca"));
    let bob = params("bob", 7, IsCa::NoCa)
        .signed_by(alice.key(), &alias)
        .unwrap();
    let list =
        |year, number, serials| Crl::from(list_params(year, number, serials).signed_by(&alias).unwrap());
    for (lists, expected) in [
        (vec![], ADMITTED),
        (vec![list(2020, 1, &[7])], "Revoked"),
        (vec![crl(&root, 2020, 1, &[7])], "Revoked"),
        (vec![crl(&root, 2020, 1, &[7]), list(2021, 2, &[])], ADMITTED),
    ] {
        check(&[&alice], &lists, &[alice.der()], expected);
        for peer in [alice.der(), bob.der()] {
            check(&[&root], &lists, &[peer], expected);
            check_version_1(&root, &lists, peer, expected);
        }
    }
}

#[test]
fn a_list_needs_the_signature_of_a_ca_that_may_sign_lists() {
    let root = ca("root", None, unchanged);
    for (usages, is_genuine, expected) in [
        (vec![KeyCertSign, CrlSign], true, ADMITTED),
        (vec![KeyCertSign, CrlSign], false, "no valid signature"),
        (vec![KeyCertSign], true, "CN=middle lacks cRLSign"),
    ] {
        let middle = ca("middle", Some(&root), |it| it.key_usages.clone_from(&usages));
        let (alice, alias) = (leaf(&middle, unchanged), respelled(&middle, "middle"));
        let [old, new] = [list_params(2020, 1, &[7]), list_params(2021, 2, &[])]
            .map(|list| Crl::from(list.signed_by(&alias).unwrap()));
        let lists = [
            old,
            signed_again(&new, if is_genuine { &middle } else { &root }, None),
        ];
        check(&[&root], &lists, &[alice.der(), middle.der()], expected);
        check(&[&middle, &alice], &lists, &[alice.der()], expected);
        check_version_1(&middle, &lists, alice.der(), expected);
    }
}

#[test]
fn a_ca_with_two_keys_has_a_list_for_each() {
    let root = ca("root", None, unchanged);
    let [old, new] = [(); 2].map(|()| ca("middle", Some(&root), unchanged));
    let alice = leaf(&old, unchanged);
    for (serial, expected) in [(7, "Revoked"), (8, ADMITTED)] {
        let lists = [crl(&old, 2020, 1, &[serial]), crl(&new, 2021, 2, &[])];
        check(&[&old, &new], &lists, &[alice.der()], expected);
        check(&[&root], &lists, &[alice.der(), old.der()], expected);
    }
}

#[test]
fn a_new_key_of_a_revoked_ca_does_not_vouch_for_what_the_old_one_issued() {
    let root = ca("root", None, unchanged);
    let [old, new] = [2, 3].map(|serial| issue(params("upper", serial, CA), Some(&root)));
    for (upper, expected) in [(&old, "unknown CA"), (&new, ADMITTED)] {
        let lower = ca("lower", Some(upper), unchanged);
        let alice = leaf(&lower, unchanged);
        check(
            &[&root, &old, &new, &lower],
            &[crl(&root, 2020, 1, &[2])],
            &[alice.der()],
            expected,
        );
    }
}

#[test]
fn a_list_that_would_be_misread_is_refused() {
    let root = ca("root", None, unchanged);
    let alice = leaf(&root, unchanged);
    for (id, value, expected) in [
        ("2.5.29.27", &[2, 1, 1][..], "DeltaCrl"),
        ("2.5.29.28", &[0x30, 3, 0x84, 1, 0xff], "IndirectCrl"),
        ("1.2.3.4", &[5, 0], "CriticalExtension"),
    ] {
        let extension = Extension {
            extn_id: id.parse().unwrap(),
            critical: true,
            extn_value: OctetString::new(value).unwrap(),
        };
        let lists = [
            crl(&root, 2020, 1, &[7]),
            signed_again(&crl(&root, 2021, 2, &[]), &root, Some(extension)),
        ];
        check(&[&root], &lists, &[alice.der()], expected);
        check(&[&alice], &lists, &[alice.der()], expected);
    }
}
