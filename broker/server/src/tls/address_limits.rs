//! How many connections one address may have.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ringfence_core::listener::address::is_localhost;
use ringfence_core::settings::Config;
use ringfence_core::settings::live::LiveSettings;

/// What a change at run time leaves to this host, so that an operator can undo it.
const LOCAL_RESERVE: usize = 16;

#[derive(Debug, Default)]
pub(super) struct AddressLimits {
    at_start: Limits,
    current: Limits,
}

#[derive(Debug, Clone, Default)]
struct Limits {
    overrides: BTreeMap<IpAddr, usize>,
    chosen: Option<usize>,
    max_connections: usize,
}

impl Limits {
    fn new(settings: &Config, max_connections: usize) -> Limits {
        Limits {
            overrides: settings.max_connections_overrides.clone(),
            chosen: settings.max_connections_per_ip,
            max_connections,
        }
    }

    fn of(&self, address: IpAddr) -> usize {
        let default = if is_localhost(address) { usize::MAX } else { self.max_connections.div_ceil(2) };
        self.overrides
            .get(&address.to_canonical())
            .copied()
            .or(self.chosen)
            .unwrap_or(default)
    }
}

impl AddressLimits {
    pub(super) fn new(settings: &Config, max_connections: usize) -> AddressLimits {
        let current = Limits::new(settings, max_connections);
        AddressLimits {
            at_start: current.clone(),
            current,
        }
    }

    pub(super) fn update(&mut self, live: &LiveSettings) {
        self.current = Limits::new(
            live.config(),
            self.at_start
                .max_connections
                .max(live.config().limits.max_connections),
        );
    }

    pub(super) fn of(&self, address: IpAddr) -> usize {
        let reserve = if is_localhost(address) { self.at_start.of(address).min(LOCAL_RESERVE) } else { 0 };
        self.current.of(address).max(reserve)
    }
}
