//! Forwarding of admin requests to the controller.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfence_client::executor::spawn_local;
use ringfence_client::{Bytes, ClientError};
use ringfence_core::control_thread::admin::{RequestOrigin, TopicChange};
use ringfence_core::mailbox::{JsonResult, Message};
use ringfence_core::metadata::topic::command::AdminCommand;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::uring::now;
use ringfence_engine::types::ShardId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::balance::BalanceRequest;
use ringfence_protocol::native::json::JsonRequest;
use ringfence_protocol::native::{ProtocolVersion, Refusal, Request, Response};

use super::pool::{Forwarded, Pool};
use super::{BrokerSession, SessionEvent, not_controller};
use crate::control::controller_watch::ControllerWatch;
use crate::control::port::unconfirmed;
use crate::tls::Gateway;

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Short, because these requests may be repeated.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a response waits for the metadata update with its change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends JSON requests to whichever node is the controller.
pub(in crate::control) struct ControllerLink {
    gateway: Arc<Gateway>,
    controller_watch: ControllerWatch,
}

impl ControllerLink {
    pub(in crate::control) async fn call<R: JsonRequest>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, Refusal> {
        let mut controller_watch = self.controller_watch.clone();
        let active = controller_watch.borrow().clone();
        let active =
            active.ok_or_else(|| refusal(not_controller("there is no controller at the moment; retry")))?;
        let credentials = self.gateway.credentials(Some(active.identity.node));
        let call =
            ringfence_client::json::call((&active.identity.address, None), &credentials, request, timeout);
        let replaced = controller_watch.wait_for(|now| now.as_ref() != Some(&active));
        let result = tokio::select! {
            biased;
            result = call => result,
            _ = replaced => Err(replaced_error()),
        };
        result.map_err(refusal)
    }
}

impl BrokerSession {
    pub(in crate::control) fn link(&self) -> ControllerLink {
        ControllerLink {
            gateway: Arc::clone(&self.gateway),
            controller_watch: self.controller_watch.clone(),
        }
    }

    /// Forwards a request to the balancer.
    pub(in crate::control) fn forward_balance(&self, shard: ShardId, call: u64, request: BalanceRequest) {
        let (link, session_events) = (self.link(), self.session_events.clone());
        spawn_local(async move {
            let result = link.call(&request, BALANCE_TIMEOUT).await;
            let response = Message::JsonDone(call, Box::new(JsonResult::Balance(result)));
            let _ = session_events.send(SessionEvent::ForShard(shard, response));
        });
    }

    /// Forwards an admin request to the controller.
    pub(in crate::control) fn forward(
        &self,
        origin: RequestOrigin,
        command: AdminCommand,
        deadline: Option<u64>,
    ) {
        let (controller_watch, pool) = (self.controller_watch.clone(), Rc::clone(&self.pool));
        let mut current_as_of = self.current_as_of.subscribe();
        let session_events = self.session_events.clone();
        spawn_local(async move {
            let change = TopicChange::of(&command);
            let request = |protocol| {
                to_client_request(&command, protocol).expect("only requests for the controller are forwarded")
            };
            let response = send_until(&pool, controller_watch, (command.api(), &request), deadline).await;
            let response = Box::new(response.map_or_else(Response::Refused, from_client_response));
            let is_transient = change.as_ref().map(TopicChange::is_transient);
            let _ = session_events.send(SessionEvent::AdminResponse {
                origin,
                response,
                change,
            });
            if let Some(is_transient) = is_transient {
                let responded_at = now().mono;
                tokio::select! {
                    () = tokio::time::sleep(CHANGE_TIMEOUT) => {}
                    _ = current_as_of.wait_for(|time| *time > responded_at), if is_transient => {}
                }
                let _ = session_events.send(SessionEvent::ChangeOverdue(origin));
            }
        });
    }
}

/// Repeats the request through a change of controller, as Kafka does: librdkafka would not. Without a `deadline`, that is left to the client.
async fn send_until(
    pool: &Pool,
    mut controller_watch: ControllerWatch,
    request: Forwarded<'_>,
    deadline: Option<u64>,
) -> Result<Response<Bytes>, Refusal> {
    loop {
        let result = send_once(pool, &mut controller_watch, request)
            .await
            .map_err(refusal);
        let left = deadline.map(|at| Duration::from_nanos(at.saturating_sub(now().mono)));
        match (result, left) {
            (Err(refusal), Some(left)) if refusal.error == Some(WireError::NotController) => {
                if left < 2 * RETRY_DELAY {
                    return Err(Refusal::because(WireError::RequestTimedOut, refusal.message));
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            (result, _) => return result,
        }
    }
}

async fn send_once(
    pool: &Pool,
    controller_watch: &mut ControllerWatch,
    request: Forwarded<'_>,
) -> Result<Response<Bytes>, ClientError> {
    let active = controller_watch.borrow().clone();
    let active = active.ok_or_else(|| not_controller("there is no controller at the moment; retry"))?;
    tokio::select! {
        biased;
        response = pool.send(&active, request) => response,
        // A frozen controller never responds, and its successor does not know the request.
        _ = controller_watch.wait_for(|now| now.as_ref() != Some(&active)) => Err(replaced_error()),
    }
}

/// Whether an admin request must be forwarded to the controller.
pub(super) fn is_for_controller(command: &AdminCommand) -> bool {
    let AdminCommand::Other(request) = command else {
        return true;
    };
    matches!(
        request,
        Request::Elect(_)
            | Request::Reassign(_)
            | Request::ListDeletions
            | Request::ForgetBroker(_)
            | Request::Throttle(_)
    )
}

/// Converts a request for the controller to the client library's buffer type.
fn to_client_request(command: &AdminCommand, protocol: ProtocolVersion) -> Option<Request<Bytes>> {
    let request = match command {
        AdminCommand::Topic(command) => return Some(command.to_request(protocol)),
        AdminCommand::Other(request) => request.clone(),
    };
    Some(match request {
        Request::Elect(request) => Request::Elect(request),
        Request::Reassign(request) => Request::Reassign(request),
        Request::ListDeletions => Request::ListDeletions,
        Request::ForgetBroker(request) => Request::ForgetBroker(request),
        Request::Throttle(request) => Request::Throttle(request),
        _ => return None,
    })
}

/// Converts the controller's response back.
fn from_client_response(response: Response<Bytes>) -> Response<BufSlice> {
    match response {
        Response::CreateTopic(response) => Response::CreateTopic(response),
        Response::DeleteTopic => Response::DeleteTopic,
        Response::AlterTopic => Response::AlterTopic,
        Response::AddPartitions => Response::AddPartitions,
        Response::Elect(results) => Response::Elect(results),
        Response::Reassign => Response::Reassign,
        Response::ListDeletions(deletions) => Response::ListDeletions(deletions),
        Response::ForgetBroker => Response::ForgetBroker,
        Response::Throttle => Response::Throttle,
        Response::Refused(refusal) => Response::Refused(refusal),
        other => {
            tracing::error!(?other, "unexpected response type from the controller");
            Response::Refused(Refusal::of(WireError::UnknownServerError))
        }
    }
}

fn replaced_error() -> ClientError {
    not_controller(&unconfirmed("the controller has changed").message)
}

fn refusal(error: ClientError) -> Refusal {
    match error {
        ClientError::Refused { error, message } => Refusal::because(error, message),
        error => unconfirmed(&format!("no response from the controller: {error}")),
    }
}
