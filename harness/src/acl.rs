//! ACLs, as Kafka's protocol creates them.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest};

use crate::kafka::{Client, text};

const ANY: i8 = 1;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// Kafka's operations, with their codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
}

/// What an ACL applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resource<'a> {
    Topic(&'a str),
    TopicPrefix(&'a str),
    Group(&'a str),
    Cluster,
    TransactionalId(&'a str),
}

/// Allows `User:user` the operation from any host.
#[must_use]
pub fn allow(user: &str, operation: Operation, resource: Resource<'_>) -> AclCreation {
    let (kind, name, pattern) = match resource {
        Resource::Topic(name) => (2, name, LITERAL),
        Resource::TopicPrefix(name) => (2, name, PREFIXED),
        Resource::Group(name) => (3, name, LITERAL),
        Resource::TransactionalId(name) => (5, name, LITERAL),
        Resource::Cluster => (4, "kafka-cluster", LITERAL),
    };
    AclCreation::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_resource_pattern_type(pattern)
        .with_principal(text(&format!("User:{user}")))
        .with_host(text("*"))
        .with_operation(operation as i8)
        .with_permission_type(ALLOW)
}

/// The opposite of [`allow`].
#[must_use]
pub fn deny(user: &str, operation: Operation, resource: Resource<'_>) -> AclCreation {
    allow(user, operation, resource).with_permission_type(DENY)
}

/// A request that deletes all ACLs of a user.
#[must_use]
pub fn delete_request(user: &str) -> DeleteAclsRequest {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(Some(text(&format!("User:{user}"))))
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    DeleteAclsRequest::default().with_filters(vec![filter])
}

impl Client {
    /// Creates ACLs.
    ///
    /// # Panics
    /// When one is refused.
    pub fn create_acls(&mut self, acls: &[AclCreation]) {
        for chunk in acls.chunks(1000) {
            let request = CreateAclsRequest::default().with_creations(chunk.to_vec());
            for result in self.call(3, &request).expect("CreateAcls").results {
                assert_eq!(result.error_code, 0, "{result:?}");
            }
        }
    }

    /// Deletes all ACLs of a user.
    ///
    /// # Panics
    /// When that is refused.
    pub fn delete_acls(&mut self, user: &str) {
        let response = self.call(3, &delete_request(user)).expect("DeleteAcls");
        assert_eq!(response.filter_results[0].error_code, 0, "{response:?}");
    }
}
