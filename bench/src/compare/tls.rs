//! Where the brokers under measurement use TLS.

use std::net::SocketAddr;

use ringfence_harness::certificates::Authority;
use ringfence_harness::process::Setup;
use ringfence_harness::security::Identity;

use crate::kafka_load::admin::Admin;
use crate::kafka_load::endpoint::Endpoint;

#[derive(Clone, Copy)]
pub(super) enum Tls<'a> {
    Off,
    /// For clients only, so that one warm cluster serves runs with and without TLS.
    SecondListener(&'a Authority),
}

impl Tls<'_> {
    /// `node.id` must be set.
    pub(super) fn configure_ringfence(self, setup: Setup) -> Setup {
        match self {
            Tls::Off => setup,
            Tls::SecondListener(ca) => {
                let (address, keystore) = (second_address(&setup), ca.keystore(&setup.subject()));
                setup
                    .listener("SSL", "SSL", address)
                    .text("ssl.keystore.type", "PEM")
                    .text("ssl.keystore.location", keystore.display())
            }
        }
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
