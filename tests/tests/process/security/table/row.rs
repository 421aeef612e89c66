//! A request with the rights that it needs, and the check that it needs exactly those.

use std::fmt::Debug;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use ringfence_harness::acl::{Operation, Resource, allow, deny};
use ringfence_harness::process::Broker;

use crate::security::{ALICE, superuser};

pub(super) struct Row<R> {
    pub(super) request: R,
    rights: Vec<(Operation, Resource<'static>)>,
    denial: Option<&'static str>,
    hidden: Option<&'static str>,
    error: Option<&'static str>,
}

impl<R> Row<R> {
    /// A request that succeeds without any right.
    pub(super) fn new(request: R) -> Row<R> {
        Row {
            request,
            rights: Vec::new(),
            denial: None,
            hidden: None,
            error: None,
        }
    }

    pub(super) fn needs(mut self, operation: Operation, resource: Resource<'static>) -> Row<R> {
        self.rights.push((operation, resource));
        self
    }

    /// The error of a denial, where it is not that of the resource.
    pub(super) fn denied_with(mut self, error: &'static str) -> Row<R> {
        self.denial = Some(error);
        self
    }

    /// A denial is no error, but leaves `text` out of the response.
    pub(super) fn hides(mut self, text: &'static str) -> Row<R> {
        self.hidden = Some(text);
        self
    }

    /// The error that the request meets once it is authorized.
    pub(super) fn then(mut self, error: &'static str) -> Row<R> {
        self.error = Some(error);
        self
    }

    fn grants(&self) -> Vec<AclCreation> {
        self.rights
            .iter()
            .map(|&(operation, resource)| allow(ALICE, operation, resource))
            .collect()
    }

    fn is_denial(&self, response: &str, usual: &str) -> bool {
        match self.hidden {
            Some(text) => errors(response).is_empty() && !response.contains(text),
            None => errors(response) == [self.denial.unwrap_or(usual)],
        }
    }

    fn is_success(&self, response: &str) -> bool {
        errors(response) == self.error.as_slice() && self.hidden.is_none_or(|text| response.contains(text))
    }
}

/// Sends each request with each right missing, then denied, and at last with just its rights. `send` returns the
/// `Debug` text of a result. `denial` is the error of a protocol that has only one.
pub(super) fn check<R: Debug>(
    broker: &Broker,
    rows: &[Row<R>],
    denial: Option<&str>,
    mut send: impl FnMut(&R) -> String,
) {
    let mut admin = superuser(broker);
    let mut failures = Vec::new();
    for row in rows {
        let mut expect = |case: &str, acls: &[AclCreation], is_right: &dyn Fn(&str) -> bool| {
            admin.delete_acls(ALICE);
            admin.create_acls(acls);
            let response = send(&row.request);
            if !response.starts_with("Ok(") || !is_right(&response) {
                failures.push(format!("{:?} {case}: {response}", row.request));
            }
        };
        for (index, &(operation, resource)) in row.rights.iter().enumerate() {
            let is_denial = |response: &str| row.is_denial(response, denial.unwrap_or(error_of(resource)));
            let mut others = row.grants();
            others.remove(index);
            expect(
                &format!("without {operation:?} on {resource:?}"),
                &others,
                &is_denial,
            );
            expect(
                &format!("with all but {operation:?} on {resource:?}"),
                &all_but(operation, resource),
                &is_denial,
            );
        }
        expect("authorized", &row.grants(), &|response| row.is_success(response));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Catches a check for a weaker right, which the needed one implies.
fn all_but(operation: Operation, resource: Resource<'_>) -> Vec<AclCreation> {
    let (topics, cluster) = (Resource::Topic("*"), Resource::Cluster);
    let denied = match operation {
        _ if matches!(resource, Resource::TransactionalId(_)) => vec![(operation, resource)],
        // For some APIs a right on the cluster stands in for that on the topic or group.
        Operation::Create => vec![(operation, topics), (operation, cluster)],
        Operation::Alter if resource == cluster => {
            vec![(operation, cluster), (Operation::ClusterAction, cluster)]
        }
        Operation::Delete => vec![(operation, resource), (operation, cluster)],
        Operation::Write | Operation::IdempotentWrite => {
            vec![(Operation::Write, topics), (Operation::IdempotentWrite, cluster)]
        }
        Operation::Describe if matches!(resource, Resource::Group(_)) => {
            vec![(operation, resource), (operation, cluster)]
        }
        Operation::Describe | Operation::ClusterAction
            if (operation, resource) != (Operation::Describe, cluster) =>
        {
            vec![(Operation::Describe, topics), (Operation::ClusterAction, cluster)]
        }
        _ => vec![(operation, resource)],
    };
    let allowed = [
        topics,
        Resource::Group("*"),
        Resource::TransactionalId("*"),
        cluster,
    ]
    .map(|all| allow(ALICE, Operation::All, all));
    denied
        .into_iter()
        .map(|(operation, resource)| deny(ALICE, operation, resource))
        .chain(allowed)
        .collect()
}

fn error_of(resource: Resource<'_>) -> &'static str {
    match resource {
        Resource::Cluster => "ClusterAuthorizationFailed",
        Resource::Group(_) => "GroupAuthorizationFailed",
        Resource::TransactionalId(_) => "TransactionalIdAuthorizationFailed",
        _ => "TopicAuthorizationFailed",
    }
}

/// The distinct errors at any depth of a Kafka or native response, from its `Debug` text.
pub(super) fn errors(response: &str) -> Vec<String> {
    let values = |field| {
        response
            .split(field)
            .skip(1)
            .filter_map(|rest| rest.split([',', ')', ' ']).next())
    };
    let kafka =
        values("error_code: ").filter_map(|code| ResponseError::try_from_code(code.parse().expect("a code")));
    let mut errors: Vec<_> = kafka
        .map(|error| format!("{error:?}"))
        .chain(values("error: Some(").map(str::to_owned))
        .collect();
    errors.sort();
    errors.dedup();
    errors
}
