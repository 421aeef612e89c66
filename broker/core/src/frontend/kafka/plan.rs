//! The operations that a Kafka request needs, and how their results become its response.

use ringfence_protocol::kafka::records::FetchRequest;
use ringfence_protocol::kafka::wire::Field;
use smallvec::SmallVec;

use super::draft::Draft;
use super::handler::{AdminItem, Handler, Outcome, outcome, refused};
use super::sliced::SlicedResponse;
use crate::WireError;
use crate::frontend::operation::{Operation, OperationResult};
use crate::security::admin::AdminRequest;

/// One result per operation, in order. Most requests have one, and then this does not allocate.
pub(super) type Results = SmallVec<OperationResult, 1>;

/// Builds the response.
pub(super) type Finish = Box<dyn FnOnce(&Handler<'_>, Results) -> Body>;

pub(super) enum Body {
    Whole(Box<dyn Field>),
    Sliced(Box<dyn SlicedResponse>),
    /// The request goes on, with a plan that needs no session of its connection.
    Next(Box<Plan>),
}

pub(super) enum Plan {
    Respond(Box<dyn Field>),
    Sliced(Box<dyn SlicedResponse>),
    Submit(SmallVec<Operation, 1>, Finish),
    /// A produce or fetch, whose result completes the draft.
    Draft(Operation, Draft),
    /// Operations for the control thread, submitted as it has capacity. It may never respond, hence a timeout in
    /// milliseconds.
    Admin(Vec<Operation>, u64, Finish),
    /// An `acks=0` produce, and its first error if one is known already.
    Unacknowledged(Operation, Option<WireError>),
    /// Responds after this many milliseconds.
    Delay(u64, Finish),
    /// A fetch that opens, uses or closes a session.
    SessionFetch(FetchRequest),
    /// A request in a share session.
    Share(Box<crate::share::ShareCall>, Finish),
    /// An authorized request about users or ACLs.
    Security(AdminRequest),
    Close,
    /// The scenario `hang-requests` has hit the request.
    Hang(std::sync::Arc<crate::faults::scenario::Armed>),
}

pub(super) fn finish(build: impl FnOnce(&Handler<'_>, Results) -> Box<dyn Field> + 'static) -> Finish {
    Box::new(|handler, results| Body::Whole(build(handler, results)))
}

impl Plan {
    pub(super) fn respond(body: impl Field + 'static) -> Plan {
        Plan::Respond(Box::new(body))
    }

    pub(super) fn submit(operation: Operation, finish: Finish) -> Plan {
        Plan::Submit(SmallVec::from([operation]), finish)
    }

    pub(super) fn admin(requests: Vec<impl Into<Operation>>, finish: Finish) -> Plan {
        Plan::Admin(requests.into_iter().map(Into::into).collect(), u64::MAX, finish)
    }

    /// One admin request for each item that needs one; `build` gets the outcome of every item, in order.
    pub(super) fn admin_each(
        items: Vec<AdminItem<impl Into<Operation>>>,
        build: impl FnOnce(&Handler<'_>, Vec<Outcome>) -> Box<dyn Field> + 'static,
    ) -> Plan {
        Plan::admin_each_with(items, |handler, outcomes| Body::Whole(build(handler, outcomes)))
    }

    /// Like [`Self::admin_each`], for a response that may be sliced.
    pub(super) fn admin_each_with(
        items: Vec<AdminItem<impl Into<Operation>>>,
        build: impl FnOnce(&Handler<'_>, Vec<Outcome>) -> Body + 'static,
    ) -> Plan {
        let mut requests = Vec::new();
        let items: Vec<_> = items
            .into_iter()
            .map(|item| item.map(|request| request.map(|request| requests.push(request))))
            .collect();
        let respond: Finish = Box::new(move |handler, results| {
            let mut results = results.iter();
            let outcomes = items.iter().map(|item| match item {
                Ok(Some(())) => outcome(results.next()),
                Ok(None) => Outcome::default(),
                Err(refusal) => refused(refusal),
            });
            build(handler, outcomes.collect())
        });
        Plan::admin(requests, respond)
    }

    /// Applies the client's timeout. Some clients send 0 to mean the default.
    pub(super) fn within(self, timeout_ms: i32) -> Plan {
        match (self, u64::try_from(timeout_ms)) {
            (Plan::Admin(operations, _, finish), Ok(timeout_ms @ 1..)) => {
                Plan::Admin(operations, timeout_ms, finish)
            }
            (plan, _) => plan,
        }
    }
}
