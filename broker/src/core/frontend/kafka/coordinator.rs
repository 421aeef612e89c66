//! FindCoordinator. The first one for a group creates the offsets topic.

use super::handler::{Handler, outcome};
use super::plan::{Plan, finish};
use crate::core::frontend::operation::Operation;
use crate::core::group::{GroupConfig, topic};
use crate::protocol::acl::{AclOperation, ResourceType};
use crate::protocol::group_error::GroupError;
use crate::protocol::kafka::metadata::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse, MetadataBroker,
};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
/// From this version on a request has a list of keys.
const BATCHED: i16 = 4;
/// Java's tools retry without a pause, thousands of times a second.
const ERROR_DELAY_MS: u64 = 20;
const CREATION_TIMEOUT_MS: u64 = 5_000;

/// TRANSACTIONAL_ID_AUTHORIZATION_FAILED is the one error on which every client gives up at once.
const NO_TRANSACTIONS: GroupError = GroupError {
    code: 53,
    message: "transactions are not supported; remove transactional.id",
};

impl Handler<'_> {
    pub(super) fn find_coordinator(
        &self,
        right: AclOperation,
        request: FindCoordinatorRequest,
        config: &GroupConfig,
    ) -> Plan {
        let keys = if self.version < BATCHED {
            std::slice::from_ref(&request.key)
        } else {
            &request.keys
        };
        if request.kind == GROUP
            && self.metadata.named(topic::NAME).is_none()
            && keys
                .iter()
                .any(|key| self.access.allows(right, ResourceType::Group, key))
        {
            let respond = finish(move |handler, created| {
                Box::new(handler.coordinators(right, request, outcome(created.first()).message))
            });
            return Plan::Admin(
                vec![Operation::CreateOffsetsTopic(config.replication_factor)],
                CREATION_TIMEOUT_MS,
                respond,
            );
        }
        let response = self.coordinators(right, request, None);
        match response.error {
            0 => Plan::respond(response),
            _ => Plan::Delay(ERROR_DELAY_MS, finish(|_, _| Box::new(response))),
        }
    }

    /// `cause` is why the offsets topic could not be created.
    fn coordinators(
        &self,
        right: AclOperation,
        request: FindCoordinatorRequest,
        mut cause: Option<String>,
    ) -> FindCoordinatorResponse {
        let keys = if self.version < BATCHED {
            vec![request.key]
        } else {
            request.keys
        };
        let (brokers, offsets) = (self.view().brokers(), self.metadata.named(topic::NAME));
        let leader = |key: &str| -> Option<&MetadataBroker> {
            let at = topic::partition_of(offsets?, key);
            let leader = self.view().leader(self.metadata.partition(at)?.leader, at)?;
            brokers.iter().find(|broker| broker.node == leader)
        };
        let error = match request.kind {
            GROUP => GroupError::NOT_AVAILABLE,
            TRANSACTION => NO_TRANSACTIONS,
            _ => GroupError::INVALID_REQUEST.because("only consumer groups have coordinators"),
        };
        // Only the first failed key gets a message, so that a small request cannot have a huge response.
        cause.get_or_insert_with(|| error.message.to_owned());
        let found = keys
            .into_iter()
            .map(|key| match leader(&key).filter(|_| request.kind == GROUP) {
                _ if request.kind == GROUP && !self.access.check(right, ResourceType::Group, &key) => {
                    Coordinator {
                        key,
                        error: GroupError::GROUP_DENIED.code,
                        ..Coordinator::default()
                    }
                }
                Some(broker) => Coordinator {
                    key,
                    node: broker.node,
                    host: broker.host.clone(),
                    port: broker.port,
                    error: 0,
                    message: None,
                },
                None => Coordinator {
                    key,
                    error: error.code,
                    message: cause.take(),
                    ..Coordinator::default()
                },
            });
        let coordinators: Vec<Coordinator> = found.collect();
        let Coordinator {
            node,
            host,
            port,
            error,
            message,
            ..
        } = coordinators.first().cloned().unwrap_or_default();
        FindCoordinatorResponse {
            throttle_ms: 0,
            error,
            message,
            node,
            host,
            port,
            coordinators,
        }
    }
}
