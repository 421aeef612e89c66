//! Which assignors the classic members of a group support, without a pass over the members.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::kafka::groups::JoinProtocol;

use super::weight;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Protocols {
    members: usize,
    weight: usize,
    /// How many members offer each.
    offers: BTreeMap<String, usize>,
}

fn names(protocols: &[JoinProtocol]) -> BTreeSet<&String> {
    protocols.iter().map(|protocol| &protocol.name).collect()
}

impl Protocols {
    pub(super) fn of<'a>(members: impl Iterator<Item = &'a [JoinProtocol]>) -> Protocols {
        let mut protocols = Protocols::default();
        members.for_each(|own| protocols.add(own));
        protocols
    }

    pub(super) fn members(&self) -> usize {
        self.members
    }

    /// Of the protocols of all members.
    pub(super) fn weight(&self) -> usize {
        self.weight
    }

    pub(super) fn add(&mut self, member: &[JoinProtocol]) {
        self.members += 1;
        self.weight += weight::protocols(member);
        for name in names(member) {
            *self.offers.entry(name.clone()).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, member: &[JoinProtocol]) {
        self.members -= 1;
        self.weight -= weight::protocols(member);
        for name in names(member) {
            match self.offers.get_mut(name) {
                Some(count @ 2..) => *count -= 1,
                _ => _ = self.offers.remove(name),
            }
        }
    }

    pub(super) fn all_support(&self, name: &str) -> bool {
        self.offers.get(name).copied().unwrap_or(0) == self.members
    }

    /// Whether a member with these protocols has one in common with all others.
    pub(super) fn admits(&self, member: &[JoinProtocol]) -> bool {
        member.iter().any(|own| self.all_support(&own.name))
    }
}
