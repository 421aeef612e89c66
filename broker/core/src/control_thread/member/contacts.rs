//! Which [unreached brokers](crate::metadata::unreached) this one has to connect to.

use std::collections::BTreeSet;

use crate::NodeId;
use crate::metadata::unreached::{Incarnation, UnreachedBrokers};
use crate::wire::Reach;

#[derive(Debug, Default)]
pub(super) struct Contacts {
    listed: BTreeSet<Incarnation>,
    report: Reach,
}

impl Contacts {
    pub(super) fn on_update(&mut self, me: NodeId, unreached: &UnreachedBrokers) {
        self.listed = unreached.iter().filter(|it| it.node != me).collect();
        self.report.is_reached |= !unreached.contains(me);
        self.report.connected.retain(|it| self.listed.contains(it));
    }

    pub(super) fn missing(&self) -> impl Iterator<Item = Incarnation> {
        self.listed.difference(&self.report.connected).copied()
    }

    /// Returns whether that is news for the controller.
    pub(super) fn on_connected(&mut self, broker: Incarnation) -> bool {
        self.listed.contains(&broker) && self.report.connected.insert(broker)
    }

    pub(super) fn report(&self) -> Reach {
        self.report.clone()
    }
}
