//! Compares and copies what applications need to log in and work: users, ACLs and quotas.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::acl::ANY;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::security::{
    AclBinding, AclFilter, AlterQuotasRequest, AlterQuotasResponse, CreateAclsRequest, CreateAclsResponse,
    DeleteAclsRequest, DeleteAclsResponse, DescribeAclsResponse, DescribeQuotasRequest,
    DescribeQuotasResponse, DescribeUsersRequest, DescribeUsersResponse, EntityPart, QuotaChange,
    QuotaOperation,
};

use super::site::{self, Site, SiteError};
use super::some_of;

/// The cluster has no authorizer.
const SECURITY_DISABLED: i16 = 54;
const CHANGED_AT_ONCE: usize = 100;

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

#[derive(Debug, Default)]
struct Rules {
    has_authorizer: bool,
    acls: BTreeSet<Acl>,
    quotas: BTreeMap<Quota, f64>,
}

impl Rules {
    async fn read(site: &Site) -> site::Result<Rules> {
        let all = AclFilter {
            resource_type: ANY,
            pattern_type: ANY,
            operation: ANY,
            permission: ANY,
            ..AclFilter::default()
        };
        let (listed, mut rules): (DescribeAclsResponse, _) = (
            site.call_any((Api::DescribeAcls, 2), &all).await?,
            Rules::default(),
        );
        rules.has_authorizer = listed.error != SECURITY_DISABLED;
        if rules.has_authorizer {
            site.check(
                listed.error,
                "its ACLs, which need the right Describe on the cluster",
            )?;
        }
        for resource in listed.resources {
            rules.acls.extend(resource.acls.into_iter().map(|it| Acl {
                resource: (
                    resource.resource_type,
                    resource.name.clone(),
                    resource.pattern_type,
                ),
                principal: it.principal,
                host: it.host,
                operation: it.operation,
                permission: it.permission,
            }));
        }
        let listed: DescribeQuotasResponse = site
            .call_any((Api::DescribeClientQuotas, 1), &DescribeQuotasRequest::default())
            .await?;
        site.check(
            listed.error,
            "its quotas, which need the right DescribeConfigs on the cluster",
        )?;
        for entry in listed.entries.unwrap_or_default() {
            let entity = BTreeMap::from_iter(entry.entity.into_iter().map(|it| (it.entity_type, it.name)));
            rules.quotas.extend(
                entry
                    .values
                    .into_iter()
                    .map(|it| ((entity.clone(), it.key), it.value)),
            );
        }
        Ok(rules)
    }
}

/// Adds what the source has. It removes only what it has seen being removed there, because the target has rules of its own.
#[derive(Debug)]
pub(super) struct AccessFollower {
    /// The source's id.
    cluster: String,
    seen: Rules,
}

impl AccessFollower {
    pub(super) fn new(cluster: String) -> AccessFollower {
        let seen = Rules::default();
        AccessFollower { cluster, seen }
    }

    pub(super) async fn follow(&mut self, source: &Site, target: &Site) -> site::Result<()> {
        let (mut wanted, present) = (Rules::read(source).await?, Rules::read(target).await?);
        if source.layout().await?.cluster != self.cluster {
            return Err(SiteError(
                "another cluster answers at the source's address".to_owned(),
            ));
        }
        if !wanted.has_authorizer {
            wanted.acls.clone_from(&self.seen.acls);
        }
        let revoked = self
            .seen
            .acls
            .difference(&wanted.acls)
            .filter(|it| present.acls.contains(it));
        for acls in Vec::from_iter(revoked).chunks(CHANGED_AT_ONCE) {
            revoke(target, acls).await?;
        }
        let lifted = self
            .seen
            .quotas
            .keys()
            .filter(|it| !wanted.quotas.contains_key(it) && present.quotas.contains_key(it));
        let changed = wanted
            .quotas
            .iter()
            .filter(|(key, value)| present.quotas.get(key) != Some(value));
        let mut result = Ok(());
        for (quota, value) in lifted
            .map(|it| (it, None))
            .chain(changed.map(|(it, value)| (it, Some(*value))))
        {
            result = result.and(set_quota(target, quota, value).await);
        }
        for acls in Vec::from_iter(wanted.acls.difference(&present.acls)).chunks(CHANGED_AT_ONCE) {
            result = result.and(grant(target, acls).await);
        }
        self.seen = wanted;
        result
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

async fn grant(target: &Site, acls: &[&Acl]) -> site::Result<()> {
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
    };
    let response: CreateAclsResponse = target.call_any((Api::CreateAcls, 2), &request).await?;
    let mut results = acls.iter().zip(&response.results);
    results.try_for_each(|(acl, it)| {
        accepted(
            it.error,
            it.message.as_ref(),
            &format!("an ACL of {}", acl.principal),
        )
    })
}

async fn revoke(target: &Site, acls: &[&Acl]) -> site::Result<()> {
    let filters = acls.iter().map(|it| AclFilter {
        resource_type: it.resource.0,
        name: Some(it.resource.1.clone()),
        pattern_type: it.resource.2,
        principal: Some(it.principal.clone()),
        host: Some(it.host.clone()),
        operation: it.operation,
        permission: it.permission,
    });
    let request = DeleteAclsRequest {
        filters: filters.collect(),
    };
    let response: DeleteAclsResponse = target.call_any((Api::DeleteAcls, 2), &request).await?;
    response
        .results
        .iter()
        .try_for_each(|it| accepted(it.error, it.message.as_ref(), "to remove an ACL"))
}

/// `None` removes it.
async fn set_quota(target: &Site, (entity, key): &Quota, value: Option<f64>) -> site::Result<()> {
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
    };
    let response: AlterQuotasResponse = target.call_any((Api::AlterClientQuotas, 1), &request).await?;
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

/// How applications would be treated differently here. Kafka does not give out what verifies a password.
pub(super) async fn differences(source: &Site, target: &Site) -> Vec<String> {
    let mut notes = Vec::new();
    match tokio::try_join!(users(source), users(target)) {
        Ok((there, here)) if there.is_subset(&here) => {}
        Ok((there, here)) => notes.push(format!(
            "these users of the source cannot log in here: {}; create them with `ringfence users set`",
            some_of(there.difference(&here))
        )),
        Err(error) => notes.push(format!("the users cannot be compared: {error}")),
    }
    let (there, here) = match tokio::try_join!(Rules::read(source), Rules::read(target)) {
        Ok(both) => both,
        Err(error) => {
            return [
                notes,
                vec![format!("ACLs and quotas cannot be compared: {error}")],
            ]
            .concat();
        }
    };
    let quotas = there
        .quotas
        .iter()
        .filter(|(key, value)| here.quotas.get(key) != Some(value));
    if let (acls, quotas) = (there.acls.difference(&here.acls).count(), quotas.count())
        && acls + quotas > 0
    {
        notes.push(format!("{acls} ACL(s) and {quotas} quota(s) of the source are missing here; `ringfence mirror run --access` copies them"));
    }
    let shared = BTreeSet::from_iter(there.acls.iter().map(|it| &it.principal));
    let extra = BTreeSet::from_iter(
        here.acls
            .difference(&there.acls)
            .map(|it| &it.principal)
            .filter(|it| shared.contains(it)),
    );
    if !extra.is_empty() {
        notes.push(format!(
            "these principals have ACLs here that the source lacks: {}; see `ringfence acls list`",
            some_of(extra)
        ));
    }
    notes
}
