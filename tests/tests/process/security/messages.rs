//! A failed connection names its cause.

use ringfence_harness::certificates::{Authority, Subject};
use ringfence_harness::kafka::Client;
use ringfence_harness::process::{own_address, wait_until};
use ringfence_harness::security::{ADMIN, Identity, password};

use super::{fails, secured, succeeds};
use crate::Fixture;

const COMMAND: &str = "topics list";

#[test]
fn a_wrong_password_looks_like_an_unknown_user() {
    let (ca, f) = secured(|setup| setup);
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        succeeds(
            &f.broker,
            &Identity::sasl(&ca, mechanism, ADMIN, &password(ADMIN)),
            COMMAND,
        );
        for user in [ADMIN, "nobody"] {
            let wrong = Identity::sasl(&ca, mechanism, user, "wrong");
            fails(&f.broker, &wrong, COMMAND, "wrong user name or password");
            let error = Client::connect_as(f.broker.setup.kafka, &wrong).expect_err("the login fails");
            assert!(
                error.to_string().contains("wrong user name or password"),
                "{error}"
            );
        }
    }
}

#[test]
fn the_wrong_protocol() {
    let (ca, secure) = secured(|setup| setup);
    fails(&secure.broker, &Identity::default(), COMMAND, "TLS");
    wait_until("the cause in the log", || {
        secure.broker.output().contains("plaintext")
    });
    fails(&secure.broker, &Identity::anonymous(&ca), COMMAND, "SASL");
    let plaintext = Fixture::with(|setup| setup.small());
    fails(&plaintext.broker, &Identity::anonymous(&ca), COMMAND, "plaintext");
}

#[test]
fn a_bad_certificate() {
    let (ca, foreign) = (Authority::new("tests"), Authority::new("foreign"));
    let host = own_address().to_string();
    for (keystore, cause) in [
        (ca.keystore(&Subject::broker(1, &host).until(2001)), "expired"),
        (
            ca.keystore(&Subject::broker(1, "elsewhere.invalid")),
            "elsewhere.invalid",
        ),
        (foreign.keystore(&Subject::broker(1, &host)), "truststore"),
    ] {
        let f = Fixture::with(|setup| {
            setup
                .small()
                .secure(&ca)
                .text("listener.name.native.ssl.keystore.location", keystore.display())
        });
        fails(&f.broker, f.broker.setup.identity(), COMMAND, cause);
    }
}
