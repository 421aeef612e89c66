//! The SASL mechanisms, by their names and numbers on the wire.

use serde::{Deserialize, Serialize};

/// The hash of a SCRAM mechanism, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hash {
    Sha256 = 1,
    Sha512 = 2,
}

impl Hash {
    pub const ALL: [Hash; 2] = [Hash::Sha256, Hash::Sha512];

    pub fn from_code(code: i8) -> Option<Hash> {
        Hash::ALL.into_iter().find(|hash| *hash as i8 == code)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    Scram(Hash),
    OAuthBearer,
}

impl Mechanism {
    pub const WITH_PASSWORD: [Mechanism; 3] = [
        Mechanism::Plain,
        Mechanism::Scram(Hash::Sha256),
        Mechanism::Scram(Hash::Sha512),
    ];

    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::OAuthBearer => "OAUTHBEARER",
            Mechanism::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(Hash::Sha512) => "SCRAM-SHA-512",
        }
    }

    pub fn named(name: &str) -> Result<Mechanism, String> {
        let found = Mechanism::WITH_PASSWORD
            .into_iter()
            .chain([Mechanism::OAuthBearer])
            .find(|mechanism| mechanism.name().eq_ignore_ascii_case(name.trim()));
        found.ok_or_else(|| {
            "the SASL mechanisms are PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER".to_owned()
        })
    }
}
