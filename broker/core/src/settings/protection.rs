//! What protected a broker at its last start. Only a setting takes a protection away, never the absence of one.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::connection::security::{CRL, ClientAuth, NONE};
use serde::{Deserialize, Serialize};

use super::Config;
use super::listeners::CONTROLLER;
use super::security::{AUTHORIZER, MAP, Policy, has_authorizer, map_with, own_key, states_protocol};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Safeguard {
    Tls,
    Logins,
    ClientCertificates,
    RevocationLists,
}

impl Safeguard {
    const ALL: [Safeguard; 4] = [
        Safeguard::Tls,
        Safeguard::Logins,
        Safeguard::ClientCertificates,
        Safeguard::RevocationLists,
    ];

    fn name(self) -> &'static str {
        match self {
            Safeguard::Tls => "TLS",
            Safeguard::Logins => "logins",
            Safeguard::ClientCertificates => "client certificates",
            Safeguard::RevocationLists => "revocation lists",
        }
    }

    fn guards(self, policy: &Policy) -> bool {
        match self {
            Safeguard::Tls => policy.protocol.tls,
            Safeguard::Logins => policy.protocol.sasl,
            Safeguard::ClientCertificates => policy.authenticates_by_certificate(),
            Safeguard::RevocationLists => {
                reads_certificates(policy) && policy.ssl.get(CRL).is_some_and(|path| path != NONE)
            }
        }
    }
}

fn reads_certificates(policy: &Policy) -> bool {
    policy.protocol.tls && policy.client_auth != ClientAuth::None
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    listeners: BTreeMap<String, BTreeSet<Safeguard>>,
    acls: bool,
}

/// What is lost, and the settings that would accept that.
#[derive(Debug, Default)]
struct Losses {
    found: Vec<String>,
    map_entries: Vec<String>,
    lines: Vec<String>,
}

impl Protection {
    pub fn of(config: &Config) -> Protection {
        let listeners = config.policies().into_iter().map(|(policy, _)| {
            let safeguards = Safeguard::ALL.into_iter().filter(|it| it.guards(&policy));
            (policy.name.clone(), safeguards.collect())
        });
        Protection {
            listeners: listeners.collect(),
            acls: has_authorizer(&config.given),
        }
    }

    /// What stored ACLs prove: they can be created only under an authorizer.
    pub fn of_stored_acls() -> Protection {
        Protection {
            acls: true,
            ..Protection::default()
        }
    }

    /// Refuses a `config` that lacks a part of this, unless one of its settings says so.
    pub fn check_successor(&self, config: &Config) -> Result<(), String> {
        let (policies, mut losses) = (config.policies(), Losses::default());
        // A new listener may stand for those that are gone, as the default one does after a lost file.
        let is_gone = |name: &str| name != CONTROLLER && policies.iter().all(|(it, _)| it.name != name);
        let gone = self.listeners.iter().filter(|(name, _)| is_gone(name));
        let of_gone: BTreeSet<Safeguard> = gone.flat_map(|(_, had)| had).copied().collect();
        for (policy, _) in &policies {
            losses.add_listener(
                config,
                policy,
                self.listeners.get(&policy.name).unwrap_or(&of_gone),
            );
        }
        // An empty value is what a template gives for an unset variable.
        if self.acls && config.given.get(AUTHORIZER).is_none_or(String::is_empty) {
            losses.found.push("ACLs".to_owned());
            losses.lines.push(format!("{AUTHORIZER}={NONE}"));
        }
        losses.refusal(config).map_or(Ok(()), Err)
    }
}

impl Losses {
    fn add_listener(&mut self, config: &Config, policy: &Policy, had: &BTreeSet<Safeguard>) {
        let name = &policy.name;
        let moves_to_logins = policy.protocol.sasl && !had.contains(&Safeguard::Logins);
        let mut lost = Vec::new();
        for safeguard in had.iter().filter(|it| !it.guards(policy)) {
            let key = match safeguard {
                Safeguard::Tls | Safeguard::Logins if !states_protocol(&config.given, name) => {
                    self.map_entries.push(format!("{name}:{}", policy.protocol));
                    lost.push(safeguard.name());
                    continue;
                }
                Safeguard::ClientCertificates if policy.protocol.tls && !moves_to_logins => "ssl.client.auth",
                Safeguard::RevocationLists if reads_certificates(policy) => CRL,
                _ => continue,
            };
            if !policy.ssl.contains_key(key) {
                self.lines.push(format!("{}={NONE}", own_key(name, key)));
                lost.push(safeguard.name());
            }
        }
        if !lost.is_empty() {
            self.found.push(format!("{} on {name}", lost.join(" and ")));
        }
    }

    fn refusal(mut self, config: &Config) -> Option<String> {
        self.map_entries.dedup();
        if !self.map_entries.is_empty() {
            let map = map_with(&config.given, self.map_entries.into_iter());
            self.lines.insert(0, format!("{MAP}={map}"));
        }
        (!self.found.is_empty()).then(|| {
            format!(
                "this broker's data was protected by {}, which its settings now lack; put them back into the file, the environment or the flags, or to run without them set {}",
                self.found.join(", "),
                self.lines.join(" and ")
            )
        })
    }
}
