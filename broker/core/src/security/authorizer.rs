//! The one authorizer of all ports. A decision costs a few lookups, however many ACLs there are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ringfence_protocol::acl::{ALLOW, AclOperation, CLUSTER_NAME, LITERAL, PREFIXED, ResourceType, WILDCARD};
use rpds::{HashTrieMapSync, RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::acl::Acl;
use super::state::{set, set_member};
use super::{LogBudget, SecurityState};
use crate::MonoTime;
use crate::settings::Config;
use crate::settings::security::has_authorizer;
use crate::stats::ShardStats;

const EVERYBODY: &str = "User:*";

/// The other end of a connection.
#[derive(Debug, Clone)]
pub struct Caller {
    pub principal: String,
    /// Another spelling of the principal.
    pub alias: Option<String>,
    pub address: IpAddr,
    /// Index among the shard's listeners.
    pub listener: u16,
    pub is_broker: bool,
}

impl Caller {
    fn principals(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&*self.principal).chain(self.alias.as_deref())
    }

    /// `host` is the wildcard, an address or a CIDR range.
    fn is_at(&self, host: &str) -> bool {
        host == WILDCARD
            || host
                .parse::<IpAddr>()
                .is_ok_and(|host| host.to_canonical() == self.address)
            || host
                .parse::<ipnet::IpNet>()
                .is_ok_and(|range| range.contains(&self.address))
    }

    pub fn principal_of(name: Option<&str>) -> String {
        format!("User:{}", name.unwrap_or("ANONYMOUS"))
    }
}

/// The ACLs of one pattern, by principal. Reading them allocates nothing, unlike iterating over a persistent map.
#[derive(Debug, Clone, Default)]
struct Rules(RedBlackTreeMapSync<String, Vec<Arc<Acl>>>);

impl Rules {
    fn set(&mut self, acl: &Arc<Acl>, exists: bool) {
        let others = self
            .0
            .get(&acl.principal)
            .into_iter()
            .flatten()
            .filter(|other| *other != acl);
        let own: Vec<_> = others.chain(exists.then_some(acl)).cloned().collect();
        set(
            &mut self.0,
            acl.principal.clone(),
            Some(own).filter(|own| !own.is_empty()),
        );
    }
}

/// The ACLs that apply to a caller and an operation.
fn deciding<'a, T>(
    by_principal: &'a RedBlackTreeMapSync<String, T>,
    caller: &'a Caller,
    operation: AclOperation,
) -> impl Iterator<Item = &'a Arc<Acl>>
where
    &'a T: IntoIterator<Item = &'a Arc<Acl>>,
{
    let own = caller
        .principals()
        .chain([EVERYBODY])
        .filter_map(|principal| by_principal.get(principal));
    own.flatten()
        .filter(move |acl| acl.covers(operation) && caller.is_at(&acl.host))
}

/// The ACLs of one resource type.
#[derive(Debug, Clone, Default)]
pub(super) struct Patterns {
    literal: HashTrieMapSync<String, Rules>,
    prefixed: HashTrieMapSync<String, Rules>,
    /// How many prefixed ACLs have each length.
    prefix_lengths: BTreeMap<usize, usize>,
    by_principal: RedBlackTreeMapSync<String, RedBlackTreeSetSync<Arc<Acl>>>,
}

impl Patterns {
    /// Adds an ACL that is absent, or removes one that is present.
    pub(super) fn set(&mut self, acl: &Arc<Acl>, exists: bool) {
        let mut own = self.by_principal.get(&acl.principal).cloned().unwrap_or_default();
        set_member(&mut own, Arc::clone(acl), exists);
        set(
            &mut self.by_principal,
            acl.principal.clone(),
            Some(own).filter(|own| !own.is_empty()),
        );
        let names = if acl.pattern_type == PREFIXED {
            let count = self.prefix_lengths.remove(&acl.name.len()).unwrap_or(0);
            let count = if exists { count + 1 } else { count - 1 };
            self.prefix_lengths
                .extend((count > 0).then_some((acl.name.len(), count)));
            &mut self.prefixed
        } else {
            &mut self.literal
        };
        let mut rules = names.get(&acl.name).cloned().unwrap_or_default();
        rules.set(acl, exists);
        // A resource without ACLs must not count as listed.
        if rules.0.is_empty() {
            _ = names.remove_mut(&acl.name);
        } else {
            names.insert_mut(acl.name.clone(), rules);
        }
    }

    /// The prefixed and wildcard rules that match every name starting with `name`.
    fn covering(&self, name: &str) -> impl Iterator<Item = &Rules> {
        let prefixes = self
            .prefix_lengths
            .range(..=name.len())
            .filter_map(|(length, _)| self.prefixed.get(name.get(..*length)?));
        prefixes.chain(self.literal.get(WILDCARD))
    }
}

/// What an injected error applies to.
#[derive(Debug, Clone)]
pub enum Denied {
    Everything,
    Resource(ResourceType, String),
    /// Its topic's name, and its index.
    Partition(String, u32),
}

/// A denial that stands for an injected error.
#[derive(Debug, Clone)]
struct InjectedDenial {
    denied: Denied,
    /// Decides the rest.
    real: Option<Arc<Authorizer>>,
}

#[derive(Debug, Clone, Default)]
pub struct Authorizer {
    injected: Option<InjectedDenial>,
    super_users: BTreeSet<String>,
    allows_unlisted: bool,
    state: Option<Arc<SecurityState>>,
    log: Arc<LogBudget>,
    stats: Arc<ShardStats>,
}

impl Authorizer {
    /// `None` if no authorizer is configured. Until it has a state, only superusers and brokers are allowed.
    pub fn new(settings: &Config, stats: Arc<ShardStats>) -> Option<Arc<Authorizer>> {
        has_authorizer(&settings.given).then(|| {
            Arc::new(Authorizer {
                injected: None,
                super_users: settings.super_users.clone(),
                allows_unlisted: settings.allows_unlisted,
                state: None,
                log: Arc::default(),
                stats,
            })
        })
    }

    pub fn update(self: &mut Arc<Self>, state: &Arc<SecurityState>) {
        Arc::make_mut(self).state = Some(Arc::clone(state));
    }

    /// Whether the operation is allowed. With a prefixed `pattern`: for at least some of the names that start with
    /// `name`.
    fn decide(
        &self,
        caller: &Caller,
        operation: AclOperation,
        kind: ResourceType,
        (pattern, name): (i8, &str),
    ) -> bool {
        if let Some(InjectedDenial { denied, real }) = &self.injected {
            let is_spared = match denied {
                Denied::Everything => false,
                Denied::Resource(own_kind, own_name) => *own_kind != kind || own_name != name,
                Denied::Partition(..) => true,
            };
            return is_spared
                && real
                    .as_ref()
                    .is_none_or(|real| real.decide(caller, operation, kind, (pattern, name)));
        }
        if caller.is_broker || caller.principals().any(|name| self.super_users.contains(name)) {
            return true;
        }
        let Some(state) = &self.state else { return false };
        let Some(patterns) = state.patterns(kind) else {
            return self.allows_unlisted;
        };
        let (mut is_listed, mut is_allowed) = (false, false);
        for rules in patterns
            .covering(name)
            .chain(patterns.literal.get(name).filter(|_| pattern == LITERAL))
        {
            is_listed = true;
            for acl in deciding(&rules.0, caller, operation) {
                if acl.permission != ALLOW {
                    return false;
                }
                is_allowed = true;
            }
        }
        is_allowed || (self.allows_unlisted && !is_listed)
    }
}

/// The rights of one caller, for one request.
#[derive(Debug, Clone)]
pub struct Access {
    authorizer: Option<Arc<Authorizer>>,
    caller: Arc<Caller>,
    now: MonoTime,
}

impl Access {
    pub fn new(authorizer: Option<&Arc<Authorizer>>, caller: &Arc<Caller>, now: MonoTime) -> Access {
        Access {
            authorizer: authorizer.cloned(),
            caller: Arc::clone(caller),
            now,
        }
    }

    /// Returns an access that allows every item if the caller has `operation` on the cluster.
    pub(crate) fn unless_cluster_allows(&self, operation: AclOperation) -> Access {
        let authorizer = self
            .authorizer
            .as_ref()
            .filter(|_| !self.allows_cluster(operation));
        Access::new(authorizer, &self.caller, self.now)
    }

    /// ACLs know no partitions, so only an injected denial can single one out.
    #[inline]
    pub(crate) fn denies_partition(&self, topic: &str, index: i32) -> bool {
        let injected = self.authorizer.as_ref().and_then(|it| it.injected.as_ref());
        injected.is_some_and(|it| matches!(&it.denied, Denied::Partition(name, at) if name == topic && at.cast_signed() == index))
    }

    /// Adds a denial to the real ones.
    pub(crate) fn denying(&self, denied: Denied) -> Access {
        let injected = Some(InjectedDenial {
            denied,
            real: self.authorizer.clone(),
        });
        Access::new(
            Some(&Arc::new(Authorizer {
                injected,
                ..Authorizer::default()
            })),
            &self.caller,
            self.now,
        )
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    pub(crate) fn is_enforced(&self) -> bool {
        self.authorizer.is_some()
    }

    /// For filtering: a denial is neither counted nor logged.
    pub fn allows(&self, operation: AclOperation, kind: ResourceType, name: &str) -> bool {
        self.authorizer
            .as_ref()
            .is_none_or(|authorizer| authorizer.decide(&self.caller, operation, kind, (LITERAL, name)))
    }

    pub(crate) fn allows_cluster(&self, operation: AclOperation) -> bool {
        self.allows(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    pub fn sees(&self, topic: &str) -> bool {
        self.allows(AclOperation::Describe, ResourceType::Topic, topic)
    }

    pub fn check(&self, operation: AclOperation, kind: ResourceType, name: &str) -> bool {
        let is_allowed = self.allows(operation, kind, name);
        if let Some(authorizer) = self
            .authorizer
            .as_ref()
            .filter(|it| !is_allowed && it.injected.is_none())
        {
            authorizer.stats.authorization_denials.add(1);
            if authorizer.log.take(self.now.0) {
                let (
                    Caller {
                        principal, address, ..
                    },
                    name,
                ) = (&*self.caller, format!("{name:.255}"));
                tracing::warn!(?principal, %address, ?operation, resource = ?kind, ?name, "access denied (this message is rate-limited)");
            }
        }
        is_allowed
    }

    pub fn topic(&self, operation: AclOperation, name: &str) -> bool {
        self.check(operation, ResourceType::Topic, name)
    }

    pub fn cluster(&self, operation: AclOperation) -> bool {
        self.check(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    pub(crate) fn may_create(&self, topic: &str) -> bool {
        self.allows_cluster(AclOperation::Create) || self.topic(AclOperation::Create, topic)
    }

    /// Any caller that may write to some topic may get a producer id.
    pub(crate) fn may_get_producer_id(&self) -> bool {
        let Some(authorizer) = &self.authorizer else {
            return true;
        };
        let patterns = authorizer
            .state
            .as_ref()
            .and_then(|state| state.patterns(ResourceType::Topic));
        let own = patterns
            .into_iter()
            .flat_map(|patterns| deciding(&patterns.by_principal, &self.caller, AclOperation::Write));
        let mut candidates =
            std::iter::once((PREFIXED, "")).chain(own.map(|acl| (acl.pattern_type, &*acl.name)));
        candidates
            .any(|pattern| authorizer.decide(&self.caller, AclOperation::Write, ResourceType::Topic, pattern))
            || self.cluster(AclOperation::IdempotentWrite)
    }

    /// Kafka's bit field of authorized operations.
    pub(crate) fn operations(&self, kind: ResourceType, name: &str) -> i32 {
        kind.operations()
            .iter()
            .filter(|operation| self.allows(**operation, kind, name))
            .map(|operation| 1 << *operation as i32)
            .sum()
    }

    pub(crate) fn cluster_operations(&self) -> i32 {
        if self.allows_cluster(AclOperation::Describe) {
            self.operations(ResourceType::Cluster, CLUSTER_NAME)
        } else {
            0
        }
    }
}
