//! FindCoordinator. The first one of each kind creates its internal topic.

use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::kafka::metadata::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse, MetadataBroker,
};
use ringfence_protocol::topic_name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

use super::handler::{Handler, outcome};
use super::plan::{Body, Finish, Plan, finish};
use crate::coordinator::topic;
use crate::frontend::operation::Operation;
use crate::{GroupError, MonoTime, WireError, transaction};

/// From this version on a request has a list of keys.
const BATCHED: i16 = 4;
/// Java's tools retry without a pause, thousands of times a second.
const ERROR_DELAY_MS: u64 = 20;
const CREATION_TIMEOUT_MS: u64 = 5_000;

/// A kind of coordinator.
#[derive(Clone, Copy)]
struct Kind {
    topic: &'static str,
    resource: ResourceType,
    denied: GroupError,
    unavailable: GroupError,
}

/// By Kafka's key type.
const KINDS: [Kind; 2] = [
    Kind {
        topic: OFFSETS_TOPIC,
        resource: ResourceType::Group,
        denied: GroupError::GROUP_DENIED,
        unavailable: GroupError::NOT_AVAILABLE,
    },
    Kind {
        topic: TRANSACTIONS_TOPIC,
        resource: ResourceType::TransactionalId,
        denied: GroupError::TRANSACTIONAL_ID_DENIED,
        unavailable: transaction::UNAVAILABLE,
    },
];
const OTHER_KIND: GroupError =
    GroupError::INVALID_REQUEST.because("only consumer groups and transactions have coordinators");

impl Kind {
    fn of(request: &FindCoordinatorRequest) -> Option<Kind> {
        KINDS.get(usize::try_from(request.kind).ok()?).copied()
    }
}

impl Handler<'_> {
    pub(super) fn find_coordinator(&self, right: AclOperation, request: FindCoordinatorRequest) -> Plan {
        let keys = if self.version < BATCHED { std::slice::from_ref(&request.key) } else { &request.keys };
        if let Some(kind) = Kind::of(&request)
            && self.metadata.named(kind.topic).is_none()
            && keys
                .iter()
                .any(|key| self.access.allows(right, kind.resource, key))
        {
            let deadline = self.now.after_ms(CREATION_TIMEOUT_MS);
            let respond: Finish = Box::new(move |handler, created| {
                let created = outcome(created.first());
                if created.error == WireError::TopicAlreadyExists.code() {
                    handler.await_topic(kind, deadline, right, request)
                } else {
                    Body::Whole(Box::new(handler.coordinators(right, request, created.message)))
                }
            });
            return Plan::Admin(
                vec![Operation::CreateInternalTopic(
                    kind.topic,
                    self.metadata.group_config().replication_factor,
                )],
                CREATION_TIMEOUT_MS,
                respond,
            );
        }
        // A shard that has waited for a CPU reads its sockets before its mailbox, which may name a successor.
        let after_mailbox: Finish = Box::new(move |handler, _| {
            let response = handler.coordinators(right, request, None);
            match response.error {
                0 => Body::Whole(Box::new(response)),
                _ => Body::Next(Box::new(Plan::Delay(
                    ERROR_DELAY_MS,
                    finish(|_, _| Box::new(response)),
                ))),
            }
        });
        Plan::Delay(0, after_mailbox)
    }

    /// Another request has created the topic, which may not have reached this broker yet.
    fn await_topic(
        &self,
        kind: Kind,
        deadline: MonoTime,
        right: AclOperation,
        request: FindCoordinatorRequest,
    ) -> Body {
        if self.metadata.named(kind.topic).is_some() || deadline <= self.now {
            return Body::Whole(Box::new(self.coordinators(right, request, None)));
        }
        let again: Finish = Box::new(move |handler, _| handler.await_topic(kind, deadline, right, request));
        Body::Next(Box::new(Plan::Delay(ERROR_DELAY_MS, again)))
    }

    /// `cause` is why the internal topic could not be created.
    fn coordinators(
        &self,
        right: AclOperation,
        request: FindCoordinatorRequest,
        mut cause: Option<String>,
    ) -> FindCoordinatorResponse {
        let kind = Kind::of(&request);
        let keys = if self.version < BATCHED { vec![request.key] } else { request.keys };
        let (brokers, internal) = (
            self.view().brokers(),
            kind.and_then(|kind| self.metadata.named(kind.topic)),
        );
        let leader = |key: &str| -> Option<&MetadataBroker> {
            let at = topic::partition_of(internal?, key);
            let leader = self.view().leader(self.metadata.coordinator(self.now, at), at)?;
            brokers.iter().find(|broker| broker.node == leader)
        };
        let error = kind.map_or(OTHER_KIND, |kind| kind.unavailable);
        let denial = |key: &str| kind.filter(|kind| !self.access.check(right, kind.resource, key));
        // Only the first failed key gets a message, so that a small request cannot have a huge response.
        cause.get_or_insert_with(|| error.message.to_owned());
        let found = keys.into_iter().map(|key| match (denial(&key), leader(&key)) {
            (Some(kind), _) => Coordinator {
                key,
                error: kind.denied.code,
                ..Coordinator::default()
            },
            (None, Some(broker)) => Coordinator {
                key,
                node: broker.node,
                host: broker.host.clone(),
                port: broker.port,
                error: 0,
                message: None,
            },
            (None, None) => Coordinator {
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
