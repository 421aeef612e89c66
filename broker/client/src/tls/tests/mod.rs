//! Which peers a truststore and its revocation lists admit.

mod rules;
mod tools;

use std::assert_matches;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    CrlDistributionPoint, CrlIssuingDistributionPoint, DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod,
    KeyPair, KeyUsagePurpose, RevokedCertParams, date_time_ymd,
};
use rustls::client::danger::ServerCertVerifier;
use rustls::server::danger::ClientCertVerifier;

use super::*;

type Holder = CertifiedIssuer<'static, KeyPair>;
type Crl = CertificateRevocationListDer<'static>;

const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);

fn params(name: &str, serial: u64, is_ca: IsCa) -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.serial_number, params.is_ca) = (Some(serial.into()), is_ca);
    params
}

fn issue(params: CertificateParams, issuer: Option<&Holder>) -> Holder {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

fn list_params(year: i32, number: u64, serials: &[u64]) -> CertificateRevocationListParams {
    let revoked = |serial: &u64| RevokedCertParams {
        serial_number: (*serial).into(),
        revocation_time: date_time_ymd(year, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    CertificateRevocationListParams {
        this_update: date_time_ymd(year, 1, 1),
        next_update: date_time_ymd(year + 1, 1, 1),
        crl_number: number.into(),
        issuing_distribution_point: None,
        revoked_certs: serials.iter().map(revoked).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

fn crl(ca: &Holder, year: i32, number: u64, serials: &[u64]) -> Crl {
    list_params(year, number, serials).signed_by(ca).unwrap().into()
}

fn material(trusted: &[&Holder], lists: &[Crl]) -> Material {
    Material {
        authorities: trusted.iter().map(|holder| holder.der().clone()).collect(),
        revoked: lists.to_vec(),
        ..Material::of_files(None, None, None).unwrap()
    }
}

/// Whether the peer is admitted as a client and as a server.
fn roles(material: &Material, peer: &Holder, host: &str) -> [bool; 2] {
    let (truststore, now) = (material.truststore().unwrap(), UnixTime::now());
    let name = host.try_into().unwrap();
    [
        truststore.verify_client_cert(peer.der(), &[], now).is_ok(),
        truststore
            .verify_server_cert(peer.der(), &[], &name, &[], now)
            .is_ok(),
    ]
}

#[track_caller]
fn admits(trusted: &[&Holder], lists: &[Crl], peer: &Holder) -> bool {
    let [client, server] = roles(&material(trusted, lists), peer, "localhost");
    assert_eq!(client, server);
    client
}

#[test]
fn an_entry_that_is_no_ca_admits_its_holder_and_nobody_else() {
    let ca = issue(params("ca", 1, CA), None);
    let mut may_not_sign = params("alice", 2, CA);
    may_not_sign.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    for alice in [
        issue(params("alice", 2, IsCa::ExplicitNoCa), None),
        issue(params("alice", 2, IsCa::NoCa), None),
        issue(params("alice", 2, IsCa::NoCa), Some(&ca)),
        issue(may_not_sign, None),
    ] {
        for trusted in [&[&alice][..], &[&ca, &alice]] {
            assert!(admits(trusted, &[], &alice));
            for name in ["admin", "alice"] {
                assert!(!admits(
                    trusted,
                    &[],
                    &issue(params(name, 2, IsCa::NoCa), Some(&alice))
                ));
            }
        }
    }
    assert!(admits(
        &[&ca],
        &[],
        &issue(params("bob", 3, IsCa::NoCa), Some(&ca))
    ));
}

#[test]
fn a_ca_may_serve_with_its_own_certificate_but_not_log_in() {
    let root = issue(params("root", 1, CA), None);
    let below = issue(params("below", 2, CA), Some(&root));
    for (trusted, peer, expected) in [
        (&root, &root, [false, true]),
        (&below, &below, [false, true]),
        (&root, &below, [false; 2]),
    ] {
        assert_eq!(roles(&material(&[trusted], &[]), peer, "localhost"), expected);
    }
    for (is_ca, is_refused) in [(CA, true), (IsCa::ExplicitNoCa, false)] {
        let mut broker = params("broker", 3, is_ca);
        let uri = "urn:ringfence:broker:1".try_into().unwrap();
        broker.subject_alt_names.push(rcgen::SanType::URI(uri));
        let own = Material {
            chain: vec![issue(broker, None).der().clone()],
            ..material(&[&root], &[])
        };
        let error = BrokerNames::of_cluster(None).require(&own, 1).err();
        assert_eq!(
            error.map(|it| it.to_string().contains("CA:FALSE")),
            is_refused.then_some(true)
        );
    }
}

#[test]
fn a_trusted_entry_keeps_its_dates_names_and_purposes() {
    let check = |change: fn(&mut CertificateParams), host| {
        let mut params = params("alice", 1, IsCa::NoCa);
        change(&mut params);
        let alice = issue(params, None);
        roles(&material(&[&alice], &[]), &alice, host)
    };
    assert_eq!(
        check(|it| it.not_after = date_time_ymd(2001, 1, 1), "localhost"),
        [false; 2]
    );
    assert_eq!(
        check(|it| it.not_before = date_time_ymd(3001, 1, 1), "localhost"),
        [false; 2]
    );
    assert_eq!(check(|_| {}, "other.example"), [true, false]);
    let for_servers =
        |it: &mut CertificateParams| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    assert_eq!(check(for_servers, "localhost"), [false, true]);
}

#[test]
fn the_newest_list_of_a_ca_counts_wherever_it_stands() {
    let [ca, other] = ["ca", "other"].map(|name| issue(params(name, 1, CA), None));
    let alice = issue(params("alice", 7, IsCa::NoCa), Some(&ca));
    let partial = CertificateRevocationListParams {
        issuing_distribution_point: Some(CrlIssuingDistributionPoint {
            distribution_point: CrlDistributionPoint {
                uris: vec!["http://ca.example/2.crl".to_owned()],
            },
            scope: None,
        }),
        ..list_params(2021, 9, &[])
    };
    for (what, mut lists, expected) in [
        (
            "revoked later",
            [crl(&ca, 2020, 1, &[]), crl(&ca, 2021, 2, &[7])],
            false,
        ),
        (
            "within a second",
            [crl(&ca, 2020, 255, &[]), crl(&ca, 2020, 256, &[7])],
            false,
        ),
        (
            "by a wrong clock",
            [crl(&ca, 2022, 1, &[]), crl(&ca, 2021, 2, &[7])],
            false,
        ),
        (
            "in one part",
            [partial.signed_by(&ca).unwrap().into(), crl(&ca, 2020, 1, &[7])],
            false,
        ),
        (
            "beside another CA",
            [crl(&other, 2021, 2, &[]), crl(&ca, 2020, 1, &[7])],
            false,
        ),
        (
            "by another CA",
            [crl(&other, 2021, 2, &[7]), crl(&ca, 2020, 1, &[])],
            true,
        ),
        (
            "released",
            [crl(&ca, 2020, 1, &[7]), crl(&ca, 2021, 2, &[])],
            true,
        ),
    ] {
        for _ in 0..2 {
            assert_eq!(admits(&[&ca, &other], &lists, &alice), expected, "{what}");
            lists.reverse();
        }
    }
}

#[test]
fn entries_of_the_truststore_can_be_revoked() {
    let root = issue(params("root", 1, CA), None);
    let upper = issue(params("upper", 2, CA), Some(&root));
    let lower = issue(params("lower", 3, CA), Some(&upper));
    let alice = issue(params("alice", 4, IsCa::NoCa), Some(&lower));
    let trusted = [&root, &upper, &lower];
    assert!(admits(&trusted, &[crl(&root, 2020, 1, &[])], &alice));
    assert!(!admits(&trusted, &[crl(&root, 2020, 1, &[2])], &alice));
    assert!(!admits(&[&alice], &[crl(&lower, 2020, 1, &[4])], &alice));
}

#[test]
fn expired_entries_and_lists_have_passed_their_deadlines() {
    let mut expired = params("old", 1, CA);
    expired.not_after = date_time_ymd(2001, 1, 1);
    let (old, new) = (issue(expired, None), issue(params("new", 1, CA), None));
    let deadlines = material(&[&old, &new], &[crl(&new, 2020, 1, &[])])
        .deadlines()
        .unwrap();
    let passed: Vec<_> = deadlines
        .iter()
        .filter(|it| it.has_passed())
        .map(|it| &it.warning)
        .collect();
    assert_matches!(passed[..], [entry, list] if entry.contains("CN=old has expired") && list.contains("list of CN=new"),
        "{passed:?}");
}

#[test]
fn a_client_offers_only_the_cipher_suites_that_it_names() {
    let ca = issue(params("ca", 1, CA), None);
    let material = Material {
        suites: suites("TLS_AES_256_GCM_SHA384, TLS_RSA_WITH_RC4_128_MD5").unwrap(),
        ..material(&[&ca], &[])
    };
    let config = material.client().unwrap();
    let offered: Vec<_> = config
        .crypto_provider()
        .cipher_suites
        .iter()
        .map(|it| it.suite())
        .collect();
    assert_eq!(offered, [rustls::CipherSuite::TLS13_AES_256_GCM_SHA384]);
}
