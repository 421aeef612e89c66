//! Share sessions and their requests. A session and its locks end with the connection that opened it.

use std::collections::{BTreeMap, BTreeSet};

use super::context::{Context, Output};
use super::message::{Connection, FetchOptions, OwnerMessage, SessionEvent, SessionKey, ShareCall};
use super::request::Request;
use crate::coordinator::Ticket;
use crate::limits::budget::{Budget, Charge, Owner};
use crate::listener::call::CallRef;
use crate::util::table::Table;
use crate::{GroupError, MonoTime, PartitionId, ShardId};

const OPEN: i32 = 0;
const CLOSE: i32 = -1;
/// Both include what the session's fetch takes while it waits.
const SESSION_BYTES: usize = 2 << 10;
const PARTITION_BYTES: usize = 384;
const EARLY_ACKNOWLEDGEMENT: GroupError =
    GroupError::INVALID_REQUEST.because("a request that opens a session cannot acknowledge");

#[derive(Debug)]
struct Session {
    connection: Option<Connection>,
    /// That of the next request.
    epoch: i32,
    partitions: BTreeSet<PartitionId>,
    grown_at: MonoTime,
    /// The shards on which it may have locks.
    owners: BTreeSet<ShardId>,
    /// Its latest fetch, and how many came before.
    fetch: Option<u64>,
    fetches: usize,
    charge: Charge,
}

fn weight(key: &SessionKey, partitions: usize) -> usize {
    SESSION_BYTES + 2 * (key.group.len() + key.member.len()) + partitions * PARTITION_BYTES
}

impl Session {
    /// Applies a fetch's changes, and returns the partitions in its order. They take turns to be first.
    fn update(
        &mut self,
        cx: &Context<'_>,
        options: &FetchOptions,
        request: &mut Request,
    ) -> Vec<PartitionId> {
        let added: Vec<_> = options
            .added
            .iter()
            .filter(|at| self.partitions.insert(**at))
            .collect();
        options
            .forgotten
            .iter()
            .for_each(|at| _ = self.partitions.remove(at));
        for &at in added.into_iter().filter(|at| self.partitions.contains(at)) {
            self.grown_at = cx.now.instant();
            self.owners.insert(cx.owner_of(at));
            if !options.only_renews {
                request.mention(at);
            }
        }
        let mut order: Vec<_> = self.partitions.iter().copied().collect();
        order.rotate_left(self.fetches % self.partitions.len().max(1));
        self.fetches += 1;
        order
    }
}

#[derive(Debug)]
pub(super) struct Sessions {
    sessions: BTreeMap<SessionKey, Session>,
    requests: Table<Request>,
    deadlines: BTreeSet<(MonoTime, u64)>,
    budget: Budget,
}

impl Sessions {
    pub(super) fn new(budget: Budget) -> Sessions {
        Sessions {
            sessions: BTreeMap::new(),
            requests: Table::default(),
            deadlines: BTreeSet::new(),
            budget,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.sessions.len()
    }

    pub(super) fn on_call(&mut self, cx: &mut Context<'_>, ticket: Ticket, call: ShareCall) {
        let id = self.requests.next_key();
        let session = match self.admit(cx, &call) {
            Ok(session) => session,
            Err(error) => return cx.output(Output::Respond(ticket, Err(error))),
        };
        let (mut request, caller) = (
            Request::new(
                ticket,
                CallRef {
                    home: cx.shard,
                    call: id,
                },
            ),
            (&call.key, &call.access),
        );
        for (at, all) in call.acknowledgements {
            request.acknowledge(cx, caller, at, all);
        }
        let previous = call.fetch.filter(|_| call.epoch != CLOSE).and_then(|options| {
            let partitions = session.update(cx, &options, &mut request);
            session.charge.set(weight(&call.key, partitions.len()));
            if options.only_renews {
                return None;
            }
            request.fetch(cx, caller, &options, (&partitions, session.grown_at));
            session.fetch.replace(id)
        });
        self.requests.insert(request);
        if let Some(previous) = previous {
            self.update(cx, previous, |request, _| request.end(false));
        }
        if call.epoch == CLOSE {
            self.close(cx, &call.key);
        }
        self.update(cx, id, |_, _| {});
    }

    /// Checks the epoch and the budget, and advances the epoch.
    fn admit(&mut self, cx: &Context<'_>, call: &ShareCall) -> Result<&mut Session, GroupError> {
        let added = call.fetch.as_ref().map_or(&[][..], |it| &it.added);
        if call.epoch == OPEN {
            GroupError::INVALID_SHARE_SESSION_EPOCH.unless(call.fetch.is_some())?;
            EARLY_ACKNOWLEDGEMENT.unless(call.acknowledgements.is_empty())?;
            return self.open(cx, call, weight(&call.key, added.len()));
        }
        let session = self
            .sessions
            .get_mut(&call.key)
            .ok_or(GroupError::SHARE_SESSION_NOT_FOUND)?;
        if call.epoch != CLOSE {
            GroupError::INVALID_SHARE_SESSION_EPOCH.unless(call.epoch == session.epoch)?;
            let growth = PARTITION_BYTES * added.iter().filter(|at| !session.partitions.contains(at)).count();
            let owner = Owner::Existing(session.charge.bytes() + growth);
            GroupError::SHARE_SESSION_LIMIT_REACHED.unless(self.budget.admits(cx.now, owner, growth))?;
            session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        }
        Ok(session)
    }

    /// A session that replaces another keeps its locks.
    fn open(&mut self, cx: &Context<'_>, call: &ShareCall, bytes: usize) -> Result<&mut Session, GroupError> {
        let growth = bytes.saturating_sub(self.sessions.get(&call.key).map_or(0, |old| old.charge.bytes()));
        // It may use the reserve: other consumers can do without a session, but a share consumer cannot.
        GroupError::SHARE_SESSION_LIMIT_REACHED.unless(self.budget.admits(
            cx.now,
            Owner::Existing(bytes),
            growth,
        ))?;
        let (owners, fetch) = self
            .sessions
            .remove(&call.key)
            .map(|old| (old.owners, old.fetch))
            .unwrap_or_default();
        Ok(self.sessions.entry(call.key.clone()).or_insert(Session {
            connection: call.connection,
            epoch: OPEN + 1,
            partitions: BTreeSet::new(),
            grown_at: cx.now.instant(),
            owners,
            fetch,
            fetches: 0,
            charge: Charge::new(&self.budget),
        }))
    }

    fn close(&mut self, cx: &mut Context<'_>, key: &SessionKey) {
        let Some(session) = self.sessions.remove(key) else {
            return;
        };
        if let Some(fetch) = session.fetch {
            self.update(cx, fetch, |request, _| request.end(true));
        }
        for owner in session.owners {
            cx.tell_owner(owner, OwnerMessage::Release(key.clone()));
        }
    }

    pub(super) fn on_disconnect(&mut self, cx: &mut Context<'_>, connection: Connection) {
        let opened = self
            .sessions
            .iter()
            .filter(|(_, it)| it.connection == Some(connection));
        for key in Vec::from_iter(opened.map(|(key, _)| key.clone())) {
            self.close(cx, &key);
        }
    }

    pub(super) fn hurry(&mut self, cx: &mut Context<'_>, ticket: Ticket) {
        let mut waiting = self.deadlines.iter().map(|(_, id)| *id);
        if let Some(id) = waiting.find(|id| self.requests.get(*id).is_some_and(|it| it.ticket() == ticket)) {
            self.update(cx, id, |request, _| request.end(false));
        }
    }

    pub(super) fn on_event(&mut self, cx: &mut Context<'_>, id: u64, event: SessionEvent) {
        self.update(cx, id, |request, _| request.on_event(event));
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        while let Some(&(_, id)) = self.deadlines.first().filter(|(at, _)| *at <= cx.now.instant()) {
            self.update(cx, id, Request::on_deadline);
        }
    }

    /// Lets a request handle an event, unless it has ended.
    fn update(&mut self, cx: &mut Context<'_>, id: u64, event: impl FnOnce(&mut Request, &Context<'_>)) {
        let Some(request) = self.requests.get_mut(id) else {
            return;
        };
        request.deadline().map(|at| self.deadlines.remove(&(at, id)));
        event(request, cx);
        if !request.advance(cx) {
            self.deadlines.extend(request.deadline().map(|at| (at, id)));
        } else if let Some(request) = self.requests.remove(id) {
            request.respond(cx);
        }
    }
}
