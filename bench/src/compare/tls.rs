//! Where the brokers under measurement use TLS.

use std::net::SocketAddr;

use ringfence_harness::certificates::Authority;
use ringfence_harness::process::Setup;
use ringfence_harness::security::{ADMIN, Identity};

use crate::kafka_load::admin::Admin;
use crate::kafka_load::endpoint::Endpoint;

#[derive(Clone, Copy)]
pub(super) enum Tls<'a> {
    Off,
    /// Ringfence also has SASL and ACLs.
    Everywhere(&'a Authority),
    /// For clients only, so that one warm cluster serves runs with and without TLS.
    SecondListener(&'a Authority),
}

impl Tls<'_> {
    /// `node.id` must be set.
    pub(super) fn configure_ringfence(self, setup: Setup) -> Setup {
        match self {
            Tls::Off => setup,
            Tls::Everywhere(ca) => setup.secure(ca),
            Tls::SecondListener(ca) => {
                let (address, keystore) = (second_address(&setup), ca.keystore(&setup.subject()));
                setup
                    .listener("SSL", "SSL", address)
                    .text("ssl.keystore.type", "PEM")
                    .text("ssl.keystore.location", keystore.display())
            }
        }
    }

    pub(super) fn kafka_listeners(self, setup: &Setup) -> String {
        match self {
            Tls::Off => format!("PLAINTEXT://{}", setup.kafka),
            Tls::Everywhere(_) => format!("SSL://{}", setup.kafka),
            Tls::SecondListener(_) => format!("PLAINTEXT://{},SSL://{}", setup.kafka, second_address(setup)),
        }
    }

    pub(super) fn kafka_settings(self, setup: &Setup) -> String {
        let (ca, inter_broker) = match self {
            Tls::Off => return String::new(),
            Tls::Everywhere(ca) => (ca, "SSL"),
            Tls::SecondListener(ca) => (ca, "PLAINTEXT"),
        };
        format!(
            "inter.broker.listener.name={inter_broker}\nssl.keystore.type=PEM\nssl.keystore.location={}\n\
             ssl.truststore.type=PEM\nssl.truststore.location={}\n",
            ca.keystore(&setup.subject()).display(),
            ca.truststore().display()
        )
    }

    /// A client of the first listener.
    pub(super) fn admin(self, setup: &Setup, is_kafka: bool) -> Admin {
        let identity = match self {
            Tls::Everywhere(ca) if is_kafka => Identity::anonymous(ca),
            Tls::Everywhere(ca) => Identity::user(ca, ADMIN),
            Tls::Off | Tls::SecondListener(_) => Identity::default(),
        };
        Admin(Endpoint::new(setup.kafka, identity.credentials()))
    }

    /// A client of the second listener.
    pub(super) fn second_admin(self, setup: &Setup) -> Option<Admin> {
        let Tls::SecondListener(ca) = self else {
            return None;
        };
        Some(Admin(Endpoint::new(
            second_address(setup),
            Identity::anonymous(ca).credentials(),
        )))
    }
}

/// These brokers have no shard-aware listener, so its port is free.
fn second_address(setup: &Setup) -> SocketAddr {
    setup.shard_aware_address()
}
