//! Stores and certificates as keytool and OpenSSL make them.

use super::super::outside::HostTrust;
use super::*;

/// `fixtures/keytool/make.sh` made them.
#[test]
fn a_store_of_keytool_gives_its_key_and_the_chain_of_that_alone() {
    for (file, subjects) in [
        ("p256.jks", &["CN=localhost"][..]),
        ("p521.jks", &["CN=localhost"]),
        ("ed25519.p12", &["CN=localhost"]),
        ("issued-p384.p12", &["CN=localhost", "CN=ca"]),
    ] {
        let path = format!("{}/fixtures/keytool/{file}", env!("CARGO_MANIFEST_DIR"));
        let settings = [
            ("ssl.keystore.location", &*path),
            ("ssl.keystore.password", "password"),
        ];
        let settings = Settings::from(settings.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let material = Material::read(&settings).expect(file);
        material.server(ClientAuth::None).expect(file);
        let chain = material.chain.iter().filter_map(Certificate::parse);
        assert_eq!(Vec::from_iter(chain.map(|it| it.name())), subjects, "{file}");
    }
}

/// As a broker, and as a server outside the cluster.
fn serves(trusted: &Holder, server: &Holder, host: &str) -> [bool; 2] {
    let outside = HostTrust::new(vec![trusted.der().clone()]);
    let verified =
        outside.verify_server_cert(server.der(), &[], &host.try_into().unwrap(), &[], UnixTime::now());
    [
        roles(&material(&[trusted], &[]), server, host)[1],
        verified.is_ok(),
    ]
}

#[test]
fn a_self_signed_server_is_trusted_by_its_own_certificate() {
    let [own, other] = [(); 2].map(|()| issue(params("server", 1, CA), None));
    assert_eq!(serves(&own, &own, "localhost"), [true; 2]);
    assert_eq!(serves(&own, &own, "server"), [false; 2]);
    assert_eq!(serves(&own, &other, "localhost"), [false; 2]);
    let mut expired = params("server", 1, CA);
    expired.not_after = date_time_ymd(2001, 1, 1);
    let expired = issue(expired, None);
    assert_eq!(serves(&expired, &expired, "localhost"), [false; 2]);
}

#[test]
fn a_common_name_is_a_host_only_in_a_trusted_certificate_without_other_names() {
    let ca = issue(params("ca", 1, CA), None);
    let mut bare = params("Server", 2, IsCa::NoCa);
    bare.subject_alt_names.clear();
    let bare = issue(bare, Some(&ca));
    assert_eq!(serves(&bare, &bare, "server"), [true; 2]);
    assert_eq!(serves(&bare, &bare, "localhost"), [false; 2]);
    assert_eq!(serves(&ca, &bare, "server"), [false; 2]);
    let named = issue(params("server", 3, IsCa::NoCa), Some(&ca));
    assert_eq!(serves(&ca, &named, "localhost"), [true; 2]);
}
