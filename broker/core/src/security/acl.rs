//! ACLs and filters for them.

use ringfence_protocol::acl::{
    ALLOW, ANY, AclOperation, CLUSTER_NAME, DENY, LITERAL, MATCH, PREFIXED, ResourceType, WILDCARD,
};
use ringfence_protocol::kafka::security::{AclBinding, AclFilter};
use serde::{Deserialize, Serialize};

/// ACLs for Kafka's other resources and operations are stored too, for tools that copy them.
const LAST_RESOURCE_TYPE: i8 = 7;
const LAST_OPERATION: i8 = 15;
pub(crate) const MAX_TEXT_BYTES: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Acl {
    pub(crate) resource_type: i8,
    pub(crate) name: String,
    pub(crate) pattern_type: i8,
    pub(crate) principal: String,
    pub(crate) host: String,
    pub(crate) operation: i8,
    pub(crate) permission: i8,
}

fn first_broken<const N: usize>(rules: [(bool, &'static str); N]) -> Result<(), &'static str> {
    rules
        .into_iter()
        .try_for_each(|(holds, message)| holds.then_some(()).ok_or(message))
}

impl TryFrom<AclBinding> for Acl {
    type Error = &'static str;

    fn try_from(binding: AclBinding) -> Result<Acl, &'static str> {
        let AclBinding {
            resource_type,
            name,
            pattern_type,
            principal,
            host,
            operation,
            permission,
        } = binding;
        first_broken([
            (
                (2..=LAST_RESOURCE_TYPE).contains(&resource_type),
                "the resource type is unknown",
            ),
            (
                matches!(pattern_type, LITERAL | PREFIXED),
                "the pattern type must be literal or prefixed",
            ),
            (
                (2..=LAST_OPERATION).contains(&operation),
                "the operation is unknown",
            ),
            (
                matches!(permission, DENY | ALLOW),
                "the permission must be allow or deny",
            ),
            (!name.is_empty(), "the resource name is empty"),
            (
                resource_type != ResourceType::Cluster as i8 || name == CLUSTER_NAME,
                "the cluster resource is named kafka-cluster",
            ),
            (principal.contains(':'), "a principal has the form User:NAME"),
            (
                !host.contains('/') || host.parse::<ipnet::IpNet>().is_ok(),
                "a range of hosts has the form 192.0.2.0/24",
            ),
            (
                [&name, &principal, &host]
                    .iter()
                    .all(|text| text.len() <= MAX_TEXT_BYTES),
                "name, principal and host have at most 1024 bytes",
            ),
        ])?;
        Ok(Acl {
            resource_type,
            name,
            pattern_type,
            principal,
            host,
            operation,
            permission,
        })
    }
}

impl Acl {
    /// Whether the ACL applies to `wanted`. Only ALLOW implies other operations: denying READ does not deny DESCRIBE.
    pub(super) fn covers(&self, wanted: AclOperation) -> bool {
        use AclOperation::*;
        let implying: &[AclOperation] = match (self.permission, wanted) {
            (ALLOW, Describe) => &[Read, Write, Delete, Alter],
            (ALLOW, DescribeConfigs) => &[AlterConfigs],
            _ => &[],
        };
        [All, wanted]
            .iter()
            .chain(implying)
            .any(|operation| *operation as i8 == self.operation)
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        match self.pattern_type {
            PREFIXED => name.starts_with(&self.name),
            _ => self.name == name || self.name == WILDCARD,
        }
    }
}

pub(super) fn check_filter(filter: &AclFilter) -> Result<(), &'static str> {
    let numbers = [
        (filter.resource_type, LAST_RESOURCE_TYPE),
        (filter.pattern_type, PREFIXED),
        (filter.operation, LAST_OPERATION),
        (filter.permission, ALLOW),
    ];
    first_broken(numbers.map(|(number, last)| {
        (
            (ANY..=last).contains(&number),
            "the filter has an unknown type, operation or permission",
        )
    }))
}

/// A lower bound of the ACLs of its resource, if the filter names just one.
pub(super) fn first_candidate(filter: &AclFilter) -> Option<Acl> {
    let name = filter
        .name
        .clone()
        .filter(|_| filter.resource_type != ANY && filter.pattern_type != MATCH)?;
    Some(Acl {
        resource_type: filter.resource_type,
        name,
        ..Acl::default()
    })
}

pub(super) fn selects(filter: &AclFilter, acl: &Acl) -> bool {
    let number = |wanted: i8, found: i8| wanted == ANY || wanted == found;
    let text = |wanted: &Option<String>, found: &str| wanted.as_ref().is_none_or(|wanted| wanted == found);
    let resource = match filter.pattern_type {
        MATCH => filter.name.as_ref().is_none_or(|name| acl.matches(name)),
        wanted => number(wanted, acl.pattern_type) && text(&filter.name, &acl.name),
    };
    resource
        && number(filter.resource_type, acl.resource_type)
        && number(filter.operation, acl.operation)
        && number(filter.permission, acl.permission)
        && text(&filter.principal, &acl.principal)
        && text(&filter.host, &acl.host)
}
