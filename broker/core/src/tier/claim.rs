//! Decides which of two clusters that descend from the same disks may change the bucket.
//!
//! Both have the same cluster id. So the bucket has a *claim*, in which each broker records at every start its incarnation and where
//! it runs. A broker may renew it if it follows the same controller as the holders, if it continues the recorded incarnation, or if it
//! was restored in its place. Any other only reads.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use crate::metadata::directory::Directory;
use crate::metadata::stamp::Term;
use crate::settings::MetadataChoice;
use crate::settings::tier::CopyTag;
use crate::{Canary, MonoTime, NodeId};

/// Where a cluster keeps its metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Etcd {
    pub endpoints: Vec<String>,
    pub prefix: String,
}

impl Etcd {
    pub fn of(choice: &MetadataChoice) -> Option<Etcd> {
        match choice {
            MetadataChoice::Embedded => None,
            MetadataChoice::Etcd(config) => Some(Etcd {
                endpoints: config.endpoints.clone(),
                prefix: config.prefix.clone(),
            }),
        }
    }

    /// Members come and go, so one common endpoint is enough.
    fn is_same(&self, other: &Etcd) -> bool {
        self.prefix == other.prefix && self.endpoints.iter().any(|it| other.endpoints.contains(it))
    }
}

/// Where a broker runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    pub host_name: String,
    /// The advertised native address. It has only the port if its host is the host name.
    pub address: String,
    /// Of the data directory.
    pub path: String,
    pub etcd: Option<Etcd>,
    /// Its `remote.storage.url`, which tells the bucket from a copy of it. 0.6.0 records none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyTag>,
}

impl Site {
    /// How many of the address and the path differ. A container gets a new host name whenever it is created.
    fn differences(&self, other: &Site) -> usize {
        usize::from(self.address != other.address) + usize::from(self.path != other.path)
    }

    fn is_same_place(&self, other: &Site) -> bool {
        self.host_name == other.host_name && self.differences(other) == 0
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.etcd {
            Some(etcd) => write!(
                f,
                "the cluster at etcd://{}/{}",
                etcd.endpoints.join(","),
                etcd.prefix.trim_matches('/')
            ),
            None => write!(f, "the broker in {} on {}", self.path, self.host_name),
        }
    }
}

/// A checksum of a broker's directory, address and path. It stays the same across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place(pub u32);

impl Place {
    fn of(directory: u64, site: &Site) -> Place {
        let copy = site.copy.map_or(0, |it| it.0);
        Place(crc32fast::hash(
            format!("{directory} {copy} {} {}", site.address, site.path).as_bytes(),
        ))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Holder {
    incarnation: u64,
    /// See [`Directory::fingerprint`].
    directory: u64,
    /// `None` from an operator's takeover until the broker has renewed the claim.
    site: Option<Site>,
    /// A running incarnation that lost the claim to its twin. Its restart would otherwise pass for a restore in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    displaced: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The incarnation that wrote its first version. A claim with another id is in another bucket.
    id: u64,
    brokers: BTreeMap<NodeId, Holder>,
    /// The latest that a holder has followed. Members share it however they name their etcd, and a copy has its own controller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    term: Option<Term>,
    /// The holders before an operator's takeover. An interrupted one needs them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<Place>,
}

impl Claim {
    /// Of the holders, or of the last ones that had renewed the claim.
    pub fn places(&self) -> Vec<Place> {
        let of_holder = |it: &Holder| Some(Place::of(it.directory, it.site.as_ref()?));
        match self.brokers.values().filter_map(of_holder).collect::<Vec<_>>() {
            places if places.is_empty() => self.former.clone(),
            places => places,
        }
    }

    /// The next version, which only these incarnations hold.
    pub fn granted_to(&self, incarnations: &BTreeMap<NodeId, u64>) -> Claim {
        let mut next = Claim {
            id: self.id,
            former: self.places(),
            ..Claim::default()
        };
        for (&node, &incarnation) in incarnations {
            next.brokers.entry(node).or_default().incarnation = incarnation;
        }
        next
    }

    pub fn is_held_by(&self, node: NodeId, incarnation: u64) -> bool {
        self.brokers
            .get(&node)
            .is_some_and(|it| it.incarnation == incarnation)
    }

    pub(super) fn version(&self, number: u64) -> Version {
        (self.id, number)
    }

    /// Where the holders run.
    pub fn sites(&self) -> impl Iterator<Item = &Site> {
        self.brokers.values().filter_map(|it| it.site.as_ref())
    }

    /// Whether a broker at this site belongs to the holder, or was restored in its place.
    fn is_home(&self, node: NodeId, site: &Site, term: Option<Term>) -> bool {
        if term.is_some() && term == self.term {
            return true;
        }
        // A copy may have an etcd of the same name. A replaced member is known by the term, where the holders record that.
        let earlier = self.brokers.get(&node).and_then(|it| it.site.as_ref());
        let has_moved = self.term.is_some() && earlier.is_some_and(|it| !it.is_same_place(site));
        let mut peers = self.sites().filter(|it| it.copy == site.copy);
        peers.any(|other| match (&site.etcd, &other.etcd) {
            (Some(own), Some(other)) => own.is_same(other) && !has_moved,
            (own, its) => own == its && site.is_same_place(other),
        })
    }

    /// The same, as far as a configuration file tells.
    pub fn may_be_home(&self, etcd: Option<&Etcd>, path: &str, copy: Option<CopyTag>) -> bool {
        let mut peers = self.sites().filter(|it| it.copy == copy);
        peers.any(|other| match (etcd, &other.etcd) {
            (Some(own), Some(other)) => own.is_same(other),
            _ => other.path == path,
        })
    }

    /// Where the holders run, apart from these incarnations.
    pub fn sites_without(&self, own: &BTreeMap<NodeId, u64>) -> Vec<&Site> {
        let others = self
            .brokers
            .iter()
            .filter(|(node, it)| own.get(node) != Some(&it.incarnation));
        others.filter_map(|(_, it)| it.site.as_ref()).collect()
    }

    /// For messages.
    pub fn holder(&self) -> String {
        self.sites()
            .next()
            .map_or_else(|| "an unfinished takeover".to_owned(), Site::to_string)
    }
}

/// A claim's id and the number of one of its versions.
pub(super) type Version = (u64, u64);

/// What a broker may do under a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Permission {
    Holds,
    /// It may change the bucket, and writes this version first.
    Renews {
        next: Claim,
        is_restart: bool,
    },
    /// It only reads. It writes this version, if any, so that it stays displaced after a restart.
    Displaced(Option<Claim>),
}

#[derive(Debug, Default)]
struct Progress {
    held: Option<Version>,
    term: Option<Term>,
    /// The monotonic time from which the shards may change the bucket; `None` until the first has tried to renew the claim.
    ready_at: Option<MonoTime>,
}

/// A broker's process. Its shards share it.
#[derive(Debug, Default)]
pub struct Claimant {
    node: NodeId,
    /// The data directory's latest incarnations, the present one last.
    incarnations: Vec<u64>,
    directory: Directory,
    site: Site,
    progress: Mutex<Progress>,
}

impl Claimant {
    pub fn new(node: NodeId, incarnations: Vec<u64>, directory: Directory, site: Site) -> Claimant {
        Claimant {
            node,
            incarnations,
            directory,
            site,
            progress: Mutex::default(),
        }
    }

    pub(super) fn incarnation(&self) -> u64 {
        self.incarnations.last().copied().unwrap_or_default()
    }

    pub(super) fn directory(&self) -> Directory {
        self.directory
    }

    pub(super) fn place(&self) -> Place {
        Place::of(self.directory.fingerprint, &self.site)
    }

    pub(super) fn copy(&self) -> Option<CopyTag> {
        self.site.copy
    }

    /// Each shard reports it, and some do so late.
    pub(super) fn on_term(&self, term: Term) {
        let mut progress = self.progress();
        progress.term = progress.term.max(Some(term));
    }

    /// Whether its controller is later than the claim's, and nothing else marks it as a copy.
    pub(super) fn is_ahead_of(&self, claim: &Claim) -> bool {
        self.site.copy.is_none() && self.progress().term > claim.term
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The latest version that this process has held.
    pub(super) fn held(&self) -> Option<Version> {
        self.progress().held
    }

    pub(super) fn on_held(&self, claim: &Claim, number: u64) {
        self.progress().held = Some(claim.version(number));
    }

    /// The claim is renewed, or the bucket refuses writes. A full one must still be freed.
    pub(super) fn on_renewal_ended(&self, ready_at: MonoTime) {
        self.progress().ready_at.get_or_insert(ready_at);
    }

    pub(super) fn is_ready(&self, mono: MonoTime) -> bool {
        self.progress().ready_at.is_some_and(|at| at <= mono)
    }

    /// `held` is from before the claim was looked for. `has_majority` tells whether most of the cluster's brokers are live.
    pub(super) fn permission(
        &self,
        found: Option<&(u64, Claim)>,
        held: Option<Version>,
        has_majority: &dyn Fn() -> bool,
    ) -> Permission {
        let Some((number, claim)) = found else {
            let first = Claim {
                id: self.incarnation(),
                ..Claim::default()
            };
            return self.renew(first, true);
        };
        let (holder, term) = (claim.brokers.get(&self.node), self.progress().term);
        if claim.is_held_by(self.node, self.incarnation()) {
            return if holder.is_some_and(|it| it.site.as_ref() == Some(&self.site)) && term <= claim.term {
                Permission::Holds
            } else {
                self.renew(claim.clone(), true)
            };
        }
        let continues = holder.is_some_and(|it| self.continues(it, has_majority));
        if !continues && !claim.is_home(self.node, &self.site, term) && !Canary::CopySharesBucket.is_on() {
            return Permission::Displaced(None);
        }
        let was_displaced = holder
            .is_some_and(|it| it.displaced.and_then(|it| self.position(it)) > self.position(it.incarnation));
        if was_displaced || held.is_some_and(|(id, own)| id == claim.id && own < *number) {
            Permission::Displaced(self.note_displacement(claim))
        } else {
            self.renew(claim.clone(), continues)
        }
    }

    fn position(&self, incarnation: u64) -> Option<usize> {
        self.incarnations.iter().position(|it| *it == incarnation)
    }

    /// Whether this is a later start of the holder. A snapshot of its disk has the same history, but runs elsewhere.
    fn continues(&self, holder: &Holder, has_majority: &dyn Fn() -> bool) -> bool {
        match &holder.site {
            _ if self.position(holder.incarnation).is_none() => false,
            None => true,
            Some(site) if holder.directory != self.directory.fingerprint || site.copy != self.site.copy => {
                false
            }
            Some(site) => match (&self.site.etcd, &site.etcd) {
                (Some(own), Some(other)) if own.is_same(other) => true,
                // A broker that moves to another etcd alone has left its cluster.
                (Some(_), Some(_)) => self.site.differences(site) == 0 && has_majority(),
                _ => self.site.differences(site) <= usize::from(self.directory.was_stopped),
            },
        }
    }

    fn renew(&self, mut next: Claim, is_restart: bool) -> Permission {
        let holder = next.brokers.entry(self.node).or_default();
        (holder.incarnation, holder.directory) = (self.incarnation(), self.directory.fingerprint);
        holder.site = Some(self.site.clone());
        (next.term, next.former) = (self.progress().term, Vec::new());
        Permission::Renews { next, is_restart }
    }

    fn note_displacement(&self, claim: &Claim) -> Option<Claim> {
        let mut next = claim.clone();
        next.brokers.get_mut(&self.node)?.displaced = Some(self.incarnation());
        (next != *claim).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A broker that starts after incarnation 1 has claimed the bucket.
    struct Start {
        site: Site,
        directory: Directory,
        incarnations: Vec<u64>,
        node: u32,
        has_majority: bool,
        /// The id of its controller's term. Incarnation 1 has followed term 1.
        term: u64,
    }

    fn claimant(start: &Start) -> Claimant {
        let claimant = Claimant::new(
            NodeId(start.node),
            start.incarnations.clone(),
            start.directory,
            start.site.clone(),
        );
        if start.site.etcd.is_some() {
            claimant.on_term(Term {
                epoch: 1,
                id: start.term,
            });
        }
        claimant
    }

    fn etcd(endpoints: &[&str]) -> Option<Etcd> {
        Some(Etcd {
            endpoints: endpoints.iter().map(|it| (*it).to_owned()).collect(),
            prefix: "rf/".to_owned(),
        })
    }

    fn first_start(etcd: Option<Etcd>) -> (Start, Claim) {
        let start = Start {
            site: Site {
                etcd,
                ..Site::default()
            },
            directory: Directory::default(),
            incarnations: vec![1],
            node: 1,
            has_majority: true,
            term: 1,
        };
        match claimant(&start).permission(None, None, &|| true) {
            Permission::Renews { next, .. } => (start, next),
            other => panic!("the first broker is {other:?}"),
        }
    }

    fn is_admitted(etcd: Option<Etcd>, change: fn(&mut Start)) -> bool {
        let (mut start, claim) = first_start(etcd);
        (start.incarnations, start.term) = (vec![1, 2], 2);
        change(&mut start);
        let permission = claimant(&start).permission(Some(&(1, claim)), None, &|| start.has_majority);
        matches!(permission, Permission::Renews { .. })
    }

    #[test]
    fn a_holder_records_a_later_term_once() {
        let (mut start, claim) = first_start(etcd(&["a"]));
        let permission = |start: &Start, claim: &Claim| {
            claimant(start).permission(Some(&(1, claim.clone())), None, &|| true)
        };
        assert_eq!(permission(&start, &claim), Permission::Holds);
        start.term = 2;
        let Permission::Renews { next, .. } = permission(&start, &claim) else {
            panic!("the claim keeps the earlier term");
        };
        for term in [1, 2] {
            start.term = term;
            assert_eq!(permission(&start, &next), Permission::Holds);
        }
    }

    type Case = (&'static str, bool, fn(&mut Start));

    #[test]
    fn a_single_broker_is_admitted_in_its_place_and_a_copy_is_not() {
        let cases: [Case; 11] = [
            ("another spelling of the URL", true, |it| {
                (it.incarnations, it.site.url) = (vec![5], Some("s3://b/".into()));
            }),
            ("a named copy in the same place", false, |it| {
                it.site.copy = CopyTag::of("staging");
            }),
            ("a restart", true, |_| {}),
            ("a new container", true, |it| it.site.host_name += "b"),
            ("a restore in place", true, |it| {
                (it.directory.fingerprint, it.incarnations) = (9, vec![5]);
            }),
            ("a new address", true, |it| {
                (it.site.address, it.directory.was_stopped) = ("b".into(), true);
            }),
            ("a snapshot of a running broker", false, |it| {
                it.site.address += "b";
            }),
            ("a snapshot of a stopped broker", false, |it| {
                (it.site.address, it.site.path, it.directory.was_stopped) = ("b".into(), "b".into(), true);
            }),
            ("an older snapshot", false, |it| {
                (it.site.host_name, it.incarnations) = ("b".into(), vec![5]);
            }),
            ("a copy on another host", false, |it| {
                (it.site.host_name, it.directory.fingerprint) = ("b".into(), 9);
            }),
            ("a copy beside it", false, |it| {
                (it.site.path, it.directory.fingerprint) = ("b".into(), 9);
            }),
        ];
        for (name, expected, change) in cases {
            assert_eq!(is_admitted(None, change), expected, "{name}");
        }
    }

    #[test]
    fn a_cluster_admits_its_members_and_moves_to_another_etcd_only_as_a_whole() {
        let cases: [Case; 12] = [
            ("a member with another name for etcd", true, |it| {
                (it.node, it.site.etcd, it.term) = (2, etcd(&["localhost"]), 1);
            }),
            ("a member whose etcd and address have moved", true, |it| {
                (it.site.etcd, it.site.address, it.term) = (etcd(&["c"]), "b".into(), 1);
            }),
            ("a restore in place", true, |it| {
                (it.directory.fingerprint, it.incarnations, it.site.etcd) = (9, vec![5], etcd(&["b"]));
            }),
            ("a copy with an etcd of the same name", false, |it| {
                (it.site.host_name, it.directory.fingerprint) = ("b".into(), 9);
            }),
            ("a named copy in the same place", false, |it| {
                it.site.copy = CopyTag::of("staging");
            }),
            ("an added broker", true, |it| {
                (it.node, it.site.address) = (4, "b".into());
            }),
            ("a replaced broker", true, |it| {
                (it.incarnations, it.site.address, it.term) = (vec![5], "b".into(), 1);
            }),
            ("a replaced member of etcd", true, |it| {
                (it.node, it.site.etcd) = (4, etcd(&["b", "c"]));
            }),
            ("a new etcd", true, |it| it.site.etcd = etcd(&["c"])),
            ("one broker with a wrong etcd", false, |it| {
                (it.site.etcd, it.has_majority) = (etcd(&["c"]), false);
            }),
            ("a copy", false, |it| {
                (it.site.etcd, it.directory.fingerprint) = (etcd(&["c"]), 9);
            }),
            ("a snapshot", false, |it| {
                (it.site.etcd, it.site.address) = (etcd(&["c"]), "b".into());
            }),
        ];
        for (name, expected, change) in cases {
            assert_eq!(is_admitted(etcd(&["a", "b"]), change), expected, "{name}");
        }
    }
}
