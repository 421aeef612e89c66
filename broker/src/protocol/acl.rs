//! The values in ACLs and their filters. Numbers are Kafka's, on the wire and in stored records.

/// The filter value that matches everything.
pub(crate) const ANY: i8 = 1;
pub(crate) const MATCH: i8 = 2;
pub(crate) const LITERAL: i8 = 3;
pub(crate) const PREFIXED: i8 = 4;
pub(crate) const DENY: i8 = 2;
pub(crate) const ALLOW: i8 = 3;
pub(crate) const WILDCARD: &str = "*";
pub(crate) const CLUSTER_NAME: &str = "kafka-cluster";

pub(crate) const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResourceType {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum AclOperation {
    All = 2,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}
