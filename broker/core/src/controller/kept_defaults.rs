//! Keeps retention and durability from weakening when a broker leaves.
//!
//! The strongest of the brokers' [defaults](super::defaults) applies. When its broker is removed, or returns with a new
//! data directory, the value is *kept*. It applies until an operator stores another default for the cluster, or until a
//! member has one that is as strong.
//!
//! The record lists the members too. So a removal need not share a transaction with it: the next controller finds a
//! member that is no longer registered.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::settings::Holder;
use crate::settings::agreement::{combine, excess};
use crate::settings::deletion::limit_keys;
use crate::settings::goal::{DEFAULT_FACTOR, MIN_ISR, OFFSETS_FACTOR};
use crate::settings::lifetimes::OFFSETS_RETENTION;
use crate::settings::tier::GRACE;
use crate::{Canary, NodeId};

/// Key of [`KeptDefaults`].
pub(super) const KEPT_DEFAULTS: &str = "defaults";

/// The settings whose lower ranks can cost records when brokers fail.
const DURABILITY: [&str; 5] = [
    MIN_ISR,
    "unclean.leader.election.enable",
    "durability",
    DEFAULT_FACTOR,
    OFFSETS_FACTOR,
];

/// All settings that are kept.
pub(super) fn kept_keys() -> impl Iterator<Item = &'static str> {
    limit_keys().chain([OFFSETS_RETENTION, GRACE]).chain(DURABILITY)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Member {
    disk: String,
    ranks: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Kept {
    pub(super) rank: u64,
    pub(super) holder: Holder,
    /// It is known only from a broker's copy of the metadata, so a newer copy replaces it.
    pub(super) is_recovered: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KeptDefaults {
    /// What each broker reported last. Its own record has only what it reported when it started.
    members: BTreeMap<NodeId, Member>,
    kept: BTreeMap<String, Kept>,
    /// Topics follow a default of `LogAppendTime`. It stays while any member has it, because by their producers' clocks
    /// new records might expire at once.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) uses_append_time: bool,
}

impl KeptDefaults {
    /// Adds the stored record to the members that are known from the brokers' records.
    pub(super) fn load(&mut self, stored: KeptDefaults) {
        self.members.extend(stored.members);
        self.kept = stored.kept;
        self.uses_append_time = stored.uses_append_time;
    }

    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied()
    }

    pub(super) fn ranks(&self, key: &str) -> impl Iterator<Item = (NodeId, u64)> {
        let members = self.members.iter();
        members.filter_map(move |(node, member)| Some((*node, *member.ranks.get(key)?)))
    }

    pub(super) fn is_rebuilt(&self, node: NodeId, disk: &str) -> bool {
        self.members.get(&node).is_some_and(|member| member.disk != disk)
    }

    /// Returns whether anything changed.
    pub(super) fn set_member(
        &mut self,
        node: NodeId,
        disk: &str,
        rank_of: impl Fn(&str) -> Option<u64>,
    ) -> bool {
        let known = self.members.get(&node);
        let is_known = |key: &str| known.and_then(|it| it.ranks.get(key).copied()) == rank_of(key);
        if kept_keys().all(is_known) {
            return false;
        }
        let ranks = kept_keys().filter_map(|key| Some((key.to_owned(), rank_of(key)?)));
        let (disk, ranks) = (disk.to_owned(), ranks.collect());
        self.members.insert(node, Member { disk, ranks });
        true
    }

    pub(super) fn remove_member(&mut self, node: NodeId) {
        self.members.remove(&node);
    }

    /// The kept value, unless the `cluster`'s stored default was set after it.
    pub(super) fn get(&self, key: &str, cluster: Option<u64>) -> Option<Kept> {
        let applies = |kept: &Kept| cluster.is_none() || cluster == kept.holder.over;
        self.kept.get(key).copied().filter(applies)
    }

    pub(super) fn keep(&mut self, key: &str, mut kept: Kept) {
        if let Some(known) = self.get(key, kept.holder.over) {
            let Some(rank) = combine(key, [known.rank, kept.rank]).filter(|rank| *rank != known.rank) else {
                return;
            };
            kept.is_recovered &= rank == kept.rank || known.is_recovered;
            kept.rank = rank;
        }
        if kept_keys().any(|other| other == key) && !Canary::DefaultsLeaveWithBroker.is_on() {
            self.kept.insert(key.to_owned(), kept);
        }
    }

    pub(super) fn drop_recovered(&mut self) {
        self.kept
            .retain(|_, kept| !kept.is_recovered && !Canary::LateCopyDropsKeptDefaults.is_on());
    }

    /// Drops a value that the `cluster`'s stored default has replaced, or that adds nothing to that of the `members`.
    pub(super) fn release(&mut self, key: &str, cluster: Option<u64>, members: Option<u64>) {
        let adds = |kept: &Kept| members.is_none_or(|rank| excess(key, kept.rank, rank).is_some());
        match self.get(key, cluster).filter(adds) {
            Some(mut kept) => {
                kept.holder.over = cluster;
                self.kept.insert(key.to_owned(), kept)
            }
            None => self.kept.remove(key),
        };
    }
}
