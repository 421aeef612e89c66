//! Compares and copies what applications need to log in and work: users, ACLs and quotas.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_core::mirror::{Gap, GapKind};
use ringfence_protocol::acl::{ANY, DENY};
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::security::{
    AclBinding, AclFilter, AlterQuotasRequest, AlterQuotasResponse, CreateAclsRequest, CreateAclsResponse,
    DeleteAclsRequest, DeleteAclsResponse, DescribeAclsResponse, DescribeQuotasRequest,
    DescribeQuotasResponse, DescribeUsersRequest, DescribeUsersResponse, EntityPart, QuotaChange,
    QuotaOperation,
};

use super::site::{self, Site, SiteError};
use super::some_of;
use super::survey::explained;

/// The cluster has no authorizer.
const SECURITY_DISABLED: i16 = 54;
const CHANGED_AT_ONCE: usize = 100;
/// Kafka's quotas that Ringfence does not have.
const FOREIGN_QUOTAS: [&str; 2] = ["connection_creation_rate", "controller_mutation_rate"];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Acl {
    resource: (i8, String, i8),
    principal: String,
    host: String,
    operation: i8,
    permission: i8,
}

/// The parts of an entity by type, and the key.
type Quota = (BTreeMap<String, Option<String>>, String);

/// One cluster's ACLs, each with whether it is a copy from the source.
#[derive(Debug, Default)]
struct Rules {
    has_authorizer: bool,
    acls: BTreeMap<Acl, bool>,
}

/// The same for its quotas, with their values.
type Limits = BTreeMap<Quota, (f64, bool)>;

impl Rules {
    /// `source` is given for the cluster that has the copies.
    async fn read(site: &Site, source: Option<&String>) -> site::Result<Rules> {
        let all = AclFilter {
            resource_type: ANY,
            pattern_type: ANY,
            operation: ANY,
            permission: ANY,
            with_sources: source.map(|_| true),
            ..AclFilter::default()
        };
        let listed: DescribeAclsResponse = site.call_any((Api::DescribeAcls, 2), &all).await?;
        let mut rules = Rules {
            has_authorizer: listed.error != SECURITY_DISABLED,
            ..Rules::default()
        };
        if rules.has_authorizer {
            site.check(
                listed.error,
                "its ACLs, which need the right Describe on the cluster",
            )?;
        }
        for resource in listed.resources {
            rules.acls.extend(resource.acls.into_iter().map(|it| {
                let acl = Acl {
                    resource: (
                        resource.resource_type,
                        resource.name.clone(),
                        resource.pattern_type,
                    ),
                    principal: it.principal,
                    host: it.host,
                    operation: it.operation,
                    permission: it.permission,
                };
                (acl, is_from(source, it.sources))
            }));
        }
        Ok(rules)
    }
}

async fn read_limits(site: &Site, source: Option<&String>) -> site::Result<Limits> {
    let request = DescribeQuotasRequest {
        with_sources: source.map(|_| true),
        ..DescribeQuotasRequest::default()
    };
    let listed: DescribeQuotasResponse = site.call_any((Api::DescribeClientQuotas, 1), &request).await?;
    site.check(
        listed.error,
        "its quotas, which need the right DescribeConfigs on the cluster",
    )?;
    let mut all = Limits::new();
    for entry in listed.entries.unwrap_or_default() {
        let entity: BTreeMap<_, _> = entry
            .entity
            .into_iter()
            .map(|it| (it.entity_type, it.name))
            .collect();
        let limits = entry.values.into_iter();
        let limits = limits.map(|it| ((entity.clone(), it.key), (it.value, is_from(source, it.sources))));
        all.extend(limits);
    }
    Ok(all)
}

fn is_from(source: Option<&String>, sources: Option<Vec<String>>) -> bool {
    source
        .zip(sources)
        .is_some_and(|(source, all)| all.contains(source))
}

/// The ACLs of both clusters. This one has rules of its own too, so only copies follow a removal at the source.
struct Acls {
    there: Rules,
    here: Rules,
}

impl Acls {
    async fn read(sites: Sites<'_>) -> site::Result<Acls> {
        // This cluster first: a rule that another mirror copies meanwhile must not look revoked.
        let here = Rules::read(sites.target, Some(sites.cluster)).await?;
        let there = Rules::read(sites.source, None).await?;
        sites.check_source().await?;
        Ok(Acls { there, here })
    }

    fn missing(&self) -> impl Iterator<Item = &Acl> {
        self.there
            .acls
            .keys()
            .filter(|it| !self.here.acls.contains_key(it))
    }

    /// A source without an authorizer does not say what it has.
    fn revoked(&self) -> impl Iterator<Item = &Acl> {
        let copies = self
            .here
            .acls
            .iter()
            .filter(|(_, is_copy)| **is_copy && self.there.has_authorizer);
        copies
            .map(|(acl, _)| acl)
            .filter(|it| !self.there.acls.contains_key(it))
    }

    /// Why the source's ACLs cannot be copied.
    fn obstacle(&self) -> Option<String> {
        (!self.here.has_authorizer && !self.there.acls.is_empty()).then(|| {
            format!(
                "the source has {} ACL(s), but this cluster has no authorizer, and lets everybody do everything; \
                 set authorizer.class.name=StandardAuthorizer on its brokers",
                self.there.acls.len()
            )
        })
    }

    async fn follow(&self, sites: Sites<'_>) -> site::Result<()> {
        if let Some(obstacle) = self.obstacle() {
            return Err(SiteError(obstacle));
        }
        // One that is here already becomes a copy too. Each step that takes access away goes before those that give some.
        let unmarked = self
            .there
            .acls
            .keys()
            .filter(|it| self.here.acls.get(it) != Some(&true));
        let (denials, grants): (Vec<_>, Vec<_>) = unmarked.partition(|it| it.permission == DENY);
        let (lifted, revoked): (Vec<_>, Vec<_>) = self.revoked().partition(|it| it.permission == DENY);
        let (denied, revoked) = (
            create(sites, &denials).await,
            remove(sites.target, &revoked).await,
        );
        denied.and(revoked)?;
        let (granted, lifted) = (create(sites, &grants).await, remove(sites.target, &lifted).await);
        granted.and(lifted)
    }

    /// What would let applications do more here than at the source, or less.
    fn objections(&self) -> Vec<String> {
        let missing = principals(self.missing()).map(|who| {
            format!(
                "{} ACL(s) of the source are missing here, for {who}",
                self.missing().count()
            )
        });
        let revoked = principals(self.revoked()).map(|who| {
            format!(
                "the source has removed {} ACL(s) that are still here, for {who}",
                self.revoked().count()
            )
        });
        match self.obstacle() {
            Some(obstacle) => vec![obstacle],
            None => missing.into_iter().chain(revoked).collect(),
        }
    }

    fn own_of_shared_principals(&self) -> Option<String> {
        let shared: BTreeSet<_> = self.there.acls.keys().map(|it| &it.principal).collect();
        let own = self
            .here
            .acls
            .iter()
            .filter(|(acl, is_copy)| !**is_copy && !self.there.acls.contains_key(acl));
        let who = principals(
            own.map(|(acl, _)| acl)
                .filter(|it| shared.contains(&it.principal)),
        )?;
        Some(format!(
            "these principals have ACLs here that the source lacks: {who}; see `ringfence acls list`"
        ))
    }
}

fn principals<'a>(acls: impl Iterator<Item = &'a Acl>) -> Option<String> {
    let all: BTreeSet<_> = acls.map(|it| &it.principal).collect();
    (!all.is_empty()).then(|| some_of(all))
}

/// The quotas of both clusters.
struct Quotas {
    there: Limits,
    here: Limits,
    /// The keys of those at the source that cannot be copied.
    foreign: BTreeSet<String>,
}

impl Quotas {
    async fn read(sites: Sites<'_>) -> site::Result<Quotas> {
        let here = read_limits(sites.target, Some(sites.cluster)).await?;
        let mut there = read_limits(sites.source, None).await?;
        sites.check_source().await?;
        let foreign = there.extract_if(.., |(_, key), _| FOREIGN_QUOTAS.contains(&&**key));
        let foreign = foreign.map(|((_, key), _)| key).collect();
        Ok(Quotas { there, here, foreign })
    }

    fn lifted(&self) -> impl Iterator<Item = &Quota> {
        let copies = self.here.iter().filter(|(_, (_, is_copy))| *is_copy);
        copies
            .map(|(quota, _)| quota)
            .filter(|it| !self.there.contains_key(it))
    }

    fn differing(&self) -> usize {
        let value_here = |quota| self.here.get(quota).map(|(value, _)| value);
        let changed = self
            .there
            .iter()
            .filter(|(quota, (value, _))| value_here(quota) != Some(value));
        changed.count() + self.lifted().count()
    }

    async fn follow(&self, sites: Sites<'_>) -> site::Result<()> {
        let all = self.there.iter().map(|(quota, (value, _))| (quota, *value));
        let unmarked = all.filter(|(quota, value)| self.here.get(quota) != Some(&(*value, true)));
        let mut result = Ok(());
        for (quota, value) in self
            .lifted()
            .map(|it| (it, None))
            .chain(unmarked.map(|(it, value)| (it, Some(value))))
        {
            result = result.and(set_quota(sites, quota, value).await);
        }
        result
    }
}

#[derive(Clone, Copy)]
pub(super) struct Sites<'a> {
    pub(super) source: &'a Site,
    /// The source's id.
    pub(super) cluster: &'a String,
    pub(super) target: &'a Site,
}

impl Sites<'_> {
    async fn check_source(self) -> site::Result<()> {
        if self.source.layout().await?.cluster != *self.cluster {
            return Err(SiteError(
                "another cluster answers at the source's address".to_owned(),
            ));
        }
        Ok(())
    }

    pub(super) async fn follow_acls(self) -> site::Result<()> {
        Acls::read(self).await?.follow(self).await
    }

    pub(super) async fn follow_quotas(self) -> site::Result<()> {
        Quotas::read(self).await?.follow(self).await
    }

    pub(super) async fn compare(self) -> Differences {
        let (users, acls, quotas) = tokio::join!(missing_users(self), Acls::read(self), Quotas::read(self));
        let mut all = Differences::default();
        all.notes.extend(users);
        match acls {
            Ok(acls) => {
                (all.acls, all.obstacle) = (acls.objections(), acls.obstacle());
                all.notes.extend(acls.own_of_shared_principals());
            }
            Err(error) => all.unknown.push(format!("the ACLs cannot be compared: {error}")),
        }
        match quotas {
            Ok(quotas) => {
                all.quotas = quotas.differing();
                let foreign = quotas.foreign.iter();
                all.notes.extend(foreign.map(|it| {
                    format!(
                        "the source's quotas {it} are not copied, because Ringfence has none of that kind"
                    )
                }));
            }
            Err(error) => all
                .unknown
                .push(format!("the quotas cannot be compared: {error}")),
        }
        all
    }
}

/// How applications would be treated differently here.
#[derive(Debug, Default)]
pub(super) struct Differences {
    acls: Vec<String>,
    /// Why `--access` cannot copy the ACLs.
    pub(super) obstacle: Option<String>,
    quotas: usize,
    /// What cannot be compared.
    pub(super) unknown: Vec<String>,
    pub(super) notes: Vec<String>,
}

impl Differences {
    /// For a mirror with `--access`, whose lasting errors are `errors`.
    pub(super) fn gaps(&self, errors: &[Gap]) -> Vec<Gap> {
        const REMEDY: &str = "run the mirror with --access";
        let acls = (!self.acls.is_empty()).then(|| match &self.obstacle {
            Some(obstacle) => Gap::new(GapKind::Acls, obstacle),
            None => explained(GapKind::Acls, &self.acls.join(", and "), errors, REMEDY),
        });
        let quotas = self
            .of_quotas()
            .map(|it| explained(GapKind::Quotas, &it, errors, REMEDY));
        let unknown = self.unknown.iter().map(|it| Gap::new(GapKind::Unknown, it));
        unknown.chain(acls).chain(quotas).collect()
    }

    fn of_quotas(&self) -> Option<String> {
        (self.quotas > 0).then(|| format!("{} quota(s) differ from the source's", self.quotas))
    }

    /// With the remedy that works as long as there are copies.
    pub(super) fn of_acls(&self) -> impl Iterator<Item = String> {
        let joint = if self.obstacle.is_some() { ", and then" } else { ";" };
        self.acls
            .iter()
            .map(move |it| format!("{it}{joint} run the mirror with --access"))
    }

    /// The others. `--access` ends with the last promotion, so it is no remedy afterwards.
    pub(super) fn notes(&self, has_copies: bool) -> impl Iterator<Item = String> {
        let remedy = if has_copies { "run the mirror with --access" } else { "see `ringfence quotas`" };
        let quotas = self.of_quotas().map(|it| format!("{it}; {remedy}"));
        self.notes.iter().chain(&self.unknown).cloned().chain(quotas)
    }

    /// What a promotion has left different.
    pub(super) fn of_acls_after_promotion(&self) -> impl Iterator<Item = String> {
        self.acls.iter().map(|it| format!("{it}; see `ringfence acls`"))
    }
}

fn accepted(code: i16, message: Option<&String>, what: &str) -> site::Result<()> {
    let cause = message
        .cloned()
        .unwrap_or_else(|| ringfence_protocol::kafka::error_names::name(code));
    (code == 0)
        .then_some(())
        .ok_or_else(|| SiteError(format!("this cluster refuses {what}: {cause}")))
}

/// One that is refused does not hold up the others.
async fn create(sites: Sites<'_>, acls: &[&Acl]) -> site::Result<()> {
    let mut result = Ok(());
    for acls in acls.chunks(CHANGED_AT_ONCE) {
        let bindings = acls.iter().map(|it| AclBinding {
            resource_type: it.resource.0,
            name: it.resource.1.clone(),
            pattern_type: it.resource.2,
            principal: it.principal.clone(),
            host: it.host.clone(),
            operation: it.operation,
            permission: it.permission,
        });
        let request = CreateAclsRequest {
            acls: bindings.collect(),
            source: Some(sites.cluster.clone()),
        };
        let response: CreateAclsResponse = sites.target.call_any((Api::CreateAcls, 2), &request).await?;
        for (acl, it) in acls.iter().zip(&response.results) {
            result = result.and(accepted(
                it.error,
                it.message.as_ref(),
                &format!("an ACL of {}", acl.principal),
            ));
        }
    }
    result
}

async fn remove(target: &Site, acls: &[&Acl]) -> site::Result<()> {
    for acls in acls.chunks(CHANGED_AT_ONCE) {
        let filters = acls.iter().map(|it| AclFilter {
            resource_type: it.resource.0,
            name: Some(it.resource.1.clone()),
            pattern_type: it.resource.2,
            principal: Some(it.principal.clone()),
            host: Some(it.host.clone()),
            operation: it.operation,
            permission: it.permission,
            with_sources: None,
        });
        let request = DeleteAclsRequest {
            filters: filters.collect(),
        };
        let response: DeleteAclsResponse = target.call_any((Api::DeleteAcls, 2), &request).await?;
        let mut results = response.results.iter();
        results.try_for_each(|it| accepted(it.error, it.message.as_ref(), "to remove an ACL"))?;
    }
    Ok(())
}

/// `None` removes it.
async fn set_quota(sites: Sites<'_>, (entity, key): &Quota, value: Option<f64>) -> site::Result<()> {
    let parts = entity
        .clone()
        .into_iter()
        .map(|(entity_type, name)| EntityPart { entity_type, name });
    let request = AlterQuotasRequest {
        entries: vec![QuotaChange {
            entity: parts.collect(),
            operations: vec![QuotaOperation {
                key: key.clone(),
                value: value.unwrap_or_default(),
                remove: value.is_none(),
            }],
        }],
        validate_only: false,
        source: Some(sites.cluster.clone()),
    };
    let response: AlterQuotasResponse = sites
        .target
        .call_any((Api::AlterClientQuotas, 1), &request)
        .await?;
    response
        .entries
        .iter()
        .try_for_each(|it| accepted(it.error, it.message.as_ref(), &format!("a quota {key}")))
}

async fn users(site: &Site) -> site::Result<BTreeSet<String>> {
    let response: DescribeUsersResponse = site
        .call_any(
            (Api::DescribeUserScramCredentials, 0),
            &DescribeUsersRequest::default(),
        )
        .await?;
    site.check(
        response.error,
        "its users, which need the right Describe on the cluster",
    )?;
    Ok(response.users.into_iter().map(|it| it.name).collect())
}

/// Kafka does not give out what verifies a password.
async fn missing_users(sites: Sites<'_>) -> Option<String> {
    match tokio::try_join!(users(sites.source), users(sites.target)) {
        Ok((there, here)) if there.is_subset(&here) => None,
        Ok((there, here)) => Some(format!(
            "these users of the source cannot log in here: {}; create them with `ringfence users set`",
            some_of(there.difference(&here))
        )),
        Err(error) => Some(format!("the users cannot be compared: {error}")),
    }
}
