//! The controller's side of the [registry](crate::security::registry): it commits changes one transaction at a time,
//! sends them to the brokers with the topics, and responds once every live broker has applied them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_protocol::native::{Refusal, Response};

use super::changes::Index;
use super::{MS, Outbox, respond};
use crate::metadata::records::encode;
use crate::metadata::{Commit, MetadataError, Transaction, Version, Versioned};
use crate::security::broker_settings::settings_key;
use crate::security::registry::wire::{Page, Position, Proposal, Report, Start};
use crate::security::registry::{Batch, Edit, Listing, PageLimit, Registry, Serial, Writer};
use crate::security::state::{DRAINED, DrainedRecord, PREFIX};
use crate::settings::live::StoredSettings;
use crate::{BufSlice, Canary, MonoTime, NodeId, WireError};

/// The pause after a write that the store refused.
const RETRY_NS: u64 = 100 * MS;
/// The index is rebuilt when its removed keys outnumber the present ones by this many.
const INDEX_SLACK: usize = 10_000;

/// The key prefix of the brokers whose settings have yet to be dropped.
const REMOVED: &str = "removed/";

#[derive(serde::Serialize)]
struct RemovedRecord {}

#[derive(Debug, Clone, Copy)]
enum Origin {
    Call(u64),
    /// This broker has left the cluster.
    Removal(NodeId),
}

#[derive(Debug)]
struct Queued {
    origin: Origin,
    proposal: Proposal,
}

#[derive(Debug)]
struct InFlight {
    batch: Batch,
    /// How many edits of the first proposal it carries out.
    edits: usize,
}

/// A committed change whose response waits for the brokers.
#[derive(Debug)]
struct Committed {
    call: u64,
    position: Position,
    at: MonoTime,
}

#[derive(Debug, Default)]
pub(super) struct Registrar {
    term: u64,
    registry: Registry,
    /// The version of the key that guards all writes.
    version: Version,
    lacks_head: bool,
    settings: StoredSettings,
    has_new_settings: bool,
    has_changed: bool,
    index: Index<String>,
    /// Earlier positions are from before the index was rebuilt.
    first_sequence: u64,
    reports: BTreeMap<NodeId, Report>,
    queue: VecDeque<Queued>,
    in_flight: Option<InFlight>,
    /// It waits for the write in flight.
    listing: Option<Listing>,
    committed: Vec<Committed>,
    /// See [`Registrar::set_rewriting_topics`].
    is_rewriting_topics: bool,
    /// Brokers that have left the cluster, and whose settings are still stored.
    removed: Vec<NodeId>,
    /// What the record [`DRAINED`] shall be.
    drained: Option<Vec<u8>>,
    paused_until: MonoTime,
}

impl Registrar {
    pub(super) fn new(term: u64, records: &[(String, Versioned)]) -> Result<Registrar, MetadataError> {
        let listing = Listing::of(PREFIX, records)?;
        let removed = records
            .iter()
            .filter_map(|(key, _)| key.strip_prefix(REMOVED)?.parse().ok());
        let mut registrar = Registrar {
            term,
            removed: removed.collect(),
            settings: listing.registry.settings()?,
            registry: listing.registry,
            version: listing.version.map(|found| found.version).unwrap_or_default(),
            lacks_head: listing.lacks_head,
            ..Registrar::default()
        };
        registrar.has_new_settings = registrar.settings != StoredSettings::default();
        registrar.rebuild_index();
        Ok(registrar)
    }

    fn rebuild_index(&mut self) {
        self.index.clear();
        self.first_sequence = self.index.advance();
        self.registry.keys().for_each(|key| self.index.note(key.clone()));
    }

    pub(super) fn position(&self) -> Position {
        Position {
            term: self.term,
            sequence: self.index.last(),
        }
    }

    fn is_indexed(&self, position: Position) -> bool {
        self.position().includes(position) && position.sequence >= self.first_sequence
    }

    pub(super) fn settings(&self) -> &StoredSettings {
        &self.settings
    }

    /// Whether the stored settings have changed since the last call.
    pub(super) fn take_new_settings(&mut self) -> bool {
        std::mem::take(&mut self.has_new_settings)
    }

    /// The same for any record.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    pub(super) fn propose(&mut self, call: u64, proposal: Proposal, out: &mut Outbox) {
        match proposal.edits.iter().try_for_each(Edit::check) {
            Ok(()) if proposal.edits.is_empty() => respond(call, Response::AlterTopic, out),
            Ok(()) => self.queue.push_back(Queued {
                origin: Origin::Call(call),
                proposal,
            }),
            Err(error) => {
                let refusal = Refusal::because(WireError::InvalidRequest, error.to_string());
                respond(call, Response::Refused(refusal), out);
            }
        }
    }

    /// Notes in the transaction that unregisters a broker that its settings must follow, whoever is the controller then.
    pub(super) fn mark_removed(node: NodeId, transaction: &mut Transaction) {
        transaction.put(format!("{REMOVED}{node}"), encode(RemovedRecord {}));
    }

    pub(super) fn on_broker_removed(&mut self, node: NodeId) {
        self.reports.remove(&node);
        self.removed.push(node);
    }

    /// Drops the settings of removed brokers, which later ones with their ids would inherit.
    pub(super) fn drop_removed_settings(&mut self) {
        self.queue.extend(self.removed.drain(..).map(|node| Queued {
            origin: Origin::Removal(node),
            proposal: Proposal {
                base: None,
                edits: vec![(settings_key(Some(node)), None).into()],
            },
        }));
    }

    /// Some defaults take effect through the records of topics. Responses wait until the brokers have those too.
    pub(super) fn set_rewriting_topics(&mut self, is_rewriting: bool) {
        let has_finished = std::mem::replace(&mut self.is_rewriting_topics, is_rewriting) && !is_rewriting;
        if has_finished && !self.committed.is_empty() {
            let sequence = self.index.advance();
            self.committed
                .iter_mut()
                .for_each(|committed| committed.position.sequence = sequence);
        }
    }

    /// Responds to a committed change of a topic once the brokers have applied it. A broker confirms a position only
    /// with all earlier changes of topics.
    pub(super) fn respond_when_applied(&mut self, now: MonoTime, call: u64) {
        self.index.advance();
        let position = self.position();
        self.committed.push(Committed {
            call,
            position,
            at: now,
        });
    }

    pub(super) fn on_report(&mut self, node: NodeId, report: Report) {
        self.reports.insert(node, report);
    }

    fn report(&self, node: NodeId) -> Option<&Report> {
        self.reports.get(&node)
    }

    /// Whether a broker that has sent a heartbeat may still know changes that the registry lacks.
    pub(super) fn awaits_copy(&self, node: NodeId) -> bool {
        self.report(node).is_some_and(|report| {
            report.offer.is_some() || report.merged.is_none_or(|merged| merged.term != self.term)
        })
    }

    /// Adopts the records after a write that bypassed the controller.
    pub(super) fn on_listing(&mut self, listing: Listing) {
        if self.in_flight.is_some() {
            self.listing = Some(listing);
            return;
        }
        self.version = listing.version.map(|found| found.version).unwrap_or_default();
        (self.lacks_head, self.paused_until) = (listing.lacks_head, MonoTime::ZERO);
        self.apply(self.registry.changes_to(&listing.registry));
    }

    fn apply(&mut self, batch: Batch) {
        self.index.advance();
        batch.entries.keys().for_each(|key| self.index.note(key.clone()));
        let has_settings = batch.has_settings();
        self.registry.apply(batch);
        self.has_changed = true;
        if self.index.len() > 2 * self.registry.keys().len() + INDEX_SLACK {
            self.rebuild_index();
        }
        match has_settings.then(|| self.registry.settings()) {
            Some(Ok(settings)) => (self.settings, self.has_new_settings) = (settings, true),
            Some(Err(error)) => tracing::error!(%error, "keeping the previous stored settings"),
            None => {}
        }
    }

    /// The next transaction, if none is in flight. `is_reconciled` says that no broker's copy is outstanding.
    pub(super) fn next_write(
        &mut self,
        now: MonoTime,
        serial: Serial,
        is_reconciled: bool,
        out: &mut Outbox,
    ) -> Option<Transaction> {
        if self.in_flight.is_some() || now < self.paused_until {
            return None;
        }
        self.settle_queue(now, out);
        let write = match self.queue.front() {
            Some(Queued { proposal, .. }) => {
                let edits = PageLimit::TRANSACTION.first_of(&proposal.edits);
                InFlight {
                    batch: self.registry.edit(edits, serial),
                    edits: edits.len(),
                }
            }
            None => InFlight {
                batch: self
                    .next_maintenance(is_reconciled)
                    .or_else(|| self.update_drained(serial))?,
                edits: 0,
            },
        };
        let writer = Writer {
            term: self.term,
            nonce: self.index.last(),
        };
        let mut transaction = write.batch.transaction(self.version, &writer);
        if let Some(Origin::Removal(node)) = self.queue.front().map(|queued| queued.origin) {
            transaction.remove(format!("{REMOVED}{node}"));
        }
        self.in_flight = Some(write);
        Some(transaction)
    }

    /// Removes the first proposals that have nothing left to write or are outdated.
    fn settle_queue(&mut self, now: MonoTime, out: &mut Outbox) {
        while let Some(Queued { origin, proposal }) = self.queue.front() {
            if proposal.edits.is_empty() {
                let position = self.position();
                if let Origin::Call(call) = *origin {
                    self.committed.push(Committed {
                        call,
                        position,
                        at: now,
                    });
                }
                self.queue.pop_front();
            } else if self.is_outdated(proposal) {
                self.refuse_first(
                    Refusal::because(Proposal::CONFLICT, "another change came first; retry"),
                    out,
                );
            } else {
                break;
            }
        }
    }

    fn is_outdated(&self, proposal: &Proposal) -> bool {
        proposal.base.is_some_and(|base| {
            !self.is_indexed(base)
                || proposal
                    .edits
                    .iter()
                    .any(|edit| self.index.revision(&edit.key) > base.sequence)
        })
    }

    fn refuse_first(&mut self, refusal: Refusal, out: &mut Outbox) {
        match self.queue.pop_front() {
            Some(Queued {
                origin: Origin::Call(call),
                ..
            }) => respond(call, Response::Refused(refusal), out),
            // Nobody else would repeat it.
            own => self.queue.extend(own),
        }
    }

    pub(super) fn set_drained(&mut self, brokers: BTreeSet<NodeId>) {
        self.drained = (!brokers.is_empty()).then(|| encode(DrainedRecord { brokers }));
    }

    fn update_drained(&self, serial: Serial) -> Option<Batch> {
        (self.registry.get(DRAINED).value() != self.drained.as_deref()).then(|| {
            let edit = Edit::from((DRAINED.to_owned(), self.drained.clone()));
            self.registry.edit(&[edit], serial)
        })
    }

    fn next_maintenance(&mut self, is_reconciled: bool) -> Option<Batch> {
        for report in self.reports.values_mut() {
            // An empty offer stays, because the broker may have more.
            let offer = report.offer.as_mut().map(std::mem::take);
            if let Some(batch) = offer.and_then(|offer| self.registry.accept(offer, report.digest)) {
                tracing::info!(
                    records = batch.entries.len(),
                    "merging a broker's newer settings, users or ACLs"
                );
                return Some(batch);
            }
        }
        match self.lacks_head {
            true => Some(self.registry.batch()),
            false if is_reconciled => self
                .registry
                .retire_revocations()
                .or_else(|| self.registry.prune()),
            false => None,
        }
    }

    /// Handles the outcome of the write in flight. An error must mean that nothing was written.
    pub(super) fn on_written(
        &mut self,
        now: MonoTime,
        result: Result<Commit, MetadataError>,
        out: &mut Outbox,
    ) {
        let Some(InFlight { batch, edits }) = self.in_flight.take() else {
            return;
        };
        match result {
            Ok(Commit::Applied(version)) => {
                (self.version, self.lacks_head) = (version, false);
                self.apply(batch);
                if let Some(Queued { proposal, .. }) = self.queue.front_mut().filter(|_| edits > 0) {
                    // The rest follows regardless.
                    proposal.base = None;
                    proposal.edits.drain(..edits);
                }
            }
            // The driver is about to list what the other writer has stored.
            Ok(Commit::Conflict { .. }) => self.paused_until = now + RETRY_NS,
            Err(error) => {
                self.paused_until = now + RETRY_NS;
                if edits > 0 {
                    self.refuse_first(Refusal::because(WireError::StorageError, error.to_string()), out);
                }
            }
        }
        if let Some(listing) = self.listing.take() {
            self.on_listing(listing);
        }
    }

    /// Responds to the proposals that all live brokers have applied, and fails those committed before `overdue`.
    pub(super) fn respond(&mut self, overdue: MonoTime, is_live: impl Fn(NodeId) -> bool, out: &mut Outbox) {
        self.committed.retain(|committed| {
            let lags = |report: &Report| {
                report
                    .applied
                    .is_none_or(|applied| !applied.includes(committed.position))
            };
            let lagging = self
                .reports
                .iter()
                .find(|(node, report)| lags(report) && is_live(**node));
            let response = match lagging.filter(|_| !Canary::ResponsePrecedesEffect.is_on()) {
                None if !self.is_rewriting_topics => Response::AlterTopic,
                _ if committed.at >= overdue => return true,
                None => stored_but("it has not reached all topics yet"),
                Some((node, _)) => stored_but(&format!("broker {node} has not applied it yet; see its log")),
            };
            respond(committed.call, response, out);
            false
        });
    }

    pub(super) fn has_changes_for(&self, node: NodeId) -> bool {
        self.report(node)
            .is_some_and(|report| report.received != Some(self.position()))
    }

    /// The next page for a broker that has sent a heartbeat.
    pub(super) fn page(&self, node: NodeId) -> Option<Page> {
        let report = self.report(node)?;
        let (start, after) = match report.received.filter(|received| self.is_indexed(*received)) {
            Some(received) => (Start::After(received), received.sequence),
            None if report.digest == self.registry.digest() => {
                (Start::Digest(report.digest), self.index.last())
            }
            None => (Start::Empty, 0),
        };
        let mut page = Page {
            start,
            end: self.position(),
            is_last: true,
            batch: self.registry.batch(),
        };
        let mut budget = PageLimit::MESSAGE;
        for (sequence, key) in self.index.since(after) {
            let entry = self.registry.get(&key);
            if !budget.take(key.len() + entry.bytes()) {
                (page.end.sequence, page.is_last) = (sequence - 1, false);
                break;
            }
            page.batch.entries.insert(key, entry.clone());
        }
        Some(page)
    }
}

fn stored_but(problem: &str) -> Response<BufSlice> {
    let message = format!("the change is stored, but {problem}");
    Response::Refused(Refusal::because(WireError::RequestTimedOut, message))
}
