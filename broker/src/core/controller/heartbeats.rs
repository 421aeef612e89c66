//! Responses to heartbeats, which carry the metadata to the brokers.
//!
//! Each broker has one parked heartbeat, which asks for the changes since its revision. It completes when there is a
//! change, when its wait expires, or when the broker sends the next one.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::types::{Offset, PartitionId, TopicId};

use super::brokers::BrokerState;
use super::changes::Item;
use super::{Controller, MS, Outbox, history, respond};
use crate::core::features::FeatureLevel;
use crate::core::metadata::fenced;
use crate::core::metadata::slowness::SlowBroker;
use crate::core::security::registry::wire::Report;
use crate::protocol::native::{
    BrokerInfo, ControllerEpoch, Response, SessionRequest, SessionResponse, TopicGone, TopicState,
};

/// Time for ISR requests that leaders sent before a decision to reach the controller.
const QUIET_PERIOD_NS: u64 = 100_000_000;
/// Most records in one response: well within a frame.
const MAX_PAGE_RECORDS: usize = 5_000;
/// The delay before an unanswered request for a log report is repeated.
const REPORT_RETRY_NS: u64 = 500 * MS;

#[derive(Debug)]
struct ParkedHeartbeat {
    call: u64,
    /// The broker's revision; `None` if it has no metadata of this term.
    known: Option<u64>,
    until: u64,
    /// An earlier release would take the [counts](crate::core::metadata::rollback) for deleted topics.
    wants_counts: bool,
}

/// Parked heartbeats, and what each broker has been sent.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    parked: BTreeMap<u32, ParkedHeartbeat>,
    /// Replicas that brokers shall report on, when they were asked, and the log start to adopt first.
    asked: BTreeMap<(u32, PartitionId), (u64, Option<Offset>)>,
    /// Brokers that keep a [copy of the metadata](crate::core::metadata::copy).
    pub(super) stamped: BTreeSet<u32>,
    /// The revision at which each broker's last full update of this term began.
    full_update_at: BTreeMap<u32, u64>,
    /// Per broker, the last reported revision that could not be updated incrementally. If the full update is lost, the
    /// broker reports that revision again and needs another.
    outdated: BTreeMap<u32, u64>,
    /// The revision that each broker has acknowledged.
    acknowledged: BTreeMap<u32, u64>,
}

impl Sessions {
    /// Drops the report requests for a dead broker. Its parked heartbeat expires by itself.
    pub(super) fn forget(&mut self, node: u32) {
        self.asked.retain(|(other, _), _| *other != node);
    }

    /// Whether a broker has been sent metadata in this term.
    pub(super) fn has_sent_metadata(&self, node: u32) -> bool {
        self.full_update_at.contains_key(&node)
    }

    /// Whether no broker has been sent metadata in this term.
    pub(super) fn has_sent_no_metadata(&self) -> bool {
        self.full_update_at.is_empty()
    }

    /// Ends the wait of a broker's parked heartbeat, so that it sends the next one.
    pub(super) fn request_heartbeat(&mut self, node: u32) {
        if let Some(heartbeat) = self.parked.get_mut(&node) {
            heartbeat.until = 0;
        }
    }

    /// Requests a report on a replica's log.
    pub(super) fn request_report(&mut self, node: u32, at: PartitionId) {
        self.asked.entry((node, at)).or_default().1 = None;
    }

    /// Requests that a broker raise a replica's log start and report again.
    pub(super) fn demand_start(&mut self, node: u32, at: PartitionId, start: Offset) {
        self.asked.insert((node, at), (0, Some(start)));
    }

    /// Removes the request for a report that has arrived.
    pub(super) fn on_report(&mut self, node: u32, at: PartitionId) {
        self.asked.remove(&(node, at));
    }

    /// The report requests that are due for a broker.
    fn due_report_requests(&mut self, node: u32, now: u64) -> Vec<PartitionId> {
        let first = PartitionId {
            topic: TopicId([0; 16]),
            index: 0,
        };
        let last = PartitionId {
            topic: TopicId([u8::MAX; 16]),
            index: u32::MAX,
        };
        let requested = self.asked.range_mut((node, first)..=(node, last));
        let due = requested.filter(|(_, (at, _))| *at == 0 || now >= *at + REPORT_RETRY_NS);
        due.flat_map(|((_, partition), (at, start))| {
            *at = now.max(1);
            std::iter::once(*partition).chain(start.map(history::demand))
        })
        .collect()
    }
}

impl Controller {
    /// Whether every broker but `me` has acknowledged all decisions, and none was made for a moment.
    ///
    /// A controlled shutdown of the controller's own broker waits for this. Otherwise its partitions' new leaders would
    /// stay unknown until the next controller takes over. A new leader may also just have proposed this broker for the
    /// ISR, and acknowledgements wait for it until a controller refuses that.
    #[must_use]
    pub(crate) fn has_propagated_decisions(&self, me: u32) -> bool {
        let last = self.changes.last();
        let has = |node: u32| {
            self.sessions
                .acknowledged
                .get(&node)
                .is_some_and(|acknowledged| *acknowledged >= last)
        };
        let mut others = self.brokers.live().map(|broker| broker.info.node.0);
        self.stepped_at >= self.changed.1 + QUIET_PERIOD_NS && others.all(|node| node == me || has(node))
    }

    /// Parks a heartbeat until there is something to send, and completes the broker's previous one.
    pub(super) fn park(
        &mut self,
        now: u64,
        call: u64,
        request: &SessionRequest,
        wants_counts: bool,
        out: &mut Outbox,
    ) {
        let heartbeat = ParkedHeartbeat {
            call,
            known: (request.controller_epoch == self.epoch).then_some(request.known),
            until: now + u64::from(request.max_wait_ms) * MS,
            wants_counts,
        };
        self.registrar
            .on_report(request.broker.node.0, Report::attached(request));
        if let Some(known) = heartbeat.known {
            self.sessions.acknowledged.insert(request.broker.node.0, known);
        }
        if let Some(old) = self.sessions.parked.insert(request.broker.node.0, heartbeat) {
            self.complete(&old, self.empty_response(old.known), out);
        }
    }

    /// Counts are confirmed only after the takeover, by which the other brokers have reported theirs.
    fn complete(&self, heartbeat: &ParkedHeartbeat, mut response: SessionResponse, out: &mut Outbox) {
        if heartbeat.wants_counts && self.has_taken_over {
            response.gone.extend(self.brokers.heartbeat_counts().carriers());
        }
        respond(heartbeat.call, Response::Session(response), out);
    }

    /// Responds to a superseded heartbeat. Only its sender can tell whether it was rolled back.
    pub(super) fn respond_with_counts(&self, call: u64, out: &mut Outbox) {
        let mut response = self.empty_response(None);
        response.gone.extend(self.brokers.heartbeat_counts().carriers());
        respond(call, Response::Session(response), out);
    }

    fn empty_response(&self, known: Option<u64>) -> SessionResponse {
        SessionResponse {
            // Epoch 0 makes a broker without metadata of this term ask for a full update again.
            controller_epoch: known.map_or(ControllerEpoch(0), |_| self.epoch),
            store: known.map_or(0, |_| self.latest_revision.0),
            revision: known.unwrap_or(0),
            anew: false,
            complete: false,
            brokers: Vec::new(),
            throttle: self.effective_throttle(),
            topics: Vec::new(),
            gone: Vec::new(),
            asked: Vec::new(),
        }
    }

    /// Completes the parked heartbeats that have something to carry or have expired.
    pub(super) fn complete_heartbeats(&mut self, now: u64, out: &mut Outbox) {
        let nodes: Vec<u32> = self.sessions.parked.keys().copied().collect();
        for node in nodes {
            let state = self.brokers.get(node).map(|broker| broker.state);
            let admitted = self.has_taken_over
                && !self.restore.withholds_metadata()
                && matches!(state, Some(BrokerState::Live | BrokerState::Leaving));
            let Some(heartbeat) = self.sessions.parked.get(&node) else {
                continue;
            };
            let since = self.sessions.full_update_at.get(&node).copied().unwrap_or(0);
            let outdated = self.sessions.outdated.get(&node).copied();
            let known = heartbeat.known.filter(|known| {
                Some(*known) != outdated && self.changes.allows_incremental_update(*known, since)
            });
            let until = heartbeat.until;
            if let (Some(named), None) = (heartbeat.known, known) {
                self.sessions.outdated.insert(node, named);
            }
            let asked = match admitted {
                true => self.sessions.due_report_requests(node, now),
                false => Vec::new(),
            };
            let is_behind = known != Some(self.changes.last()) || self.registrar.has_changes_for(node);
            let has_changes = is_behind && !self.writes.is_group_incomplete(now);
            let response = match admitted && (has_changes || !asked.is_empty()) {
                true => SessionResponse {
                    asked,
                    ..self.next_page(node, known)
                },
                false if now >= until => self.empty_response(known),
                false => continue,
            };
            if let Some(heartbeat) = self.sessions.parked.remove(&node) {
                self.complete(&heartbeat, response, out);
            }
        }
    }

    /// The live brokers, and the fenced ones unless `node` runs a release that would take those for live.
    fn brokers_for(&self, node: u32) -> Vec<BrokerInfo> {
        let mut brokers: Vec<BrokerInfo> = self.live().cloned().collect();
        if self.sessions.stamped.contains(&node) {
            brokers.extend(self.brokers.fenced().map(|broker| fenced::mark(&broker.info)));
        }
        brokers
    }

    /// One page of the changes since `known`.
    fn next_page(&mut self, node: u32, known: Option<u64>) -> SessionResponse {
        if known.is_none() {
            self.sessions.full_update_at.insert(node, self.changes.last());
        }
        let mut topics: BTreeMap<TopicId, TopicState> = BTreeMap::new();
        let notice = self
            .sessions
            .stamped
            .contains(&node)
            .then(|| self.notice().carrier());
        let slow = (self.brokers.slow()).filter(|_| self.brokers.has_level(node, FeatureLevel::SLOW_BROKERS));
        let mut gone = Vec::from_iter(notice.into_iter().chain(slow.map(SlowBroker::carrier)));
        if self.brokers.has_level(node, FeatureLevel::DRIVES) {
            gone.extend(self.brokers.failed_drives().carriers());
        }
        let mut revision = self.changes.last();
        let mut complete = true;
        for (count, (at, item)) in self.changes.since(known.unwrap_or(0)).enumerate() {
            // Never end a page at the broker's `outdated` revision: its next heartbeat would report that revision and
            // restart the full update.
            if count >= MAX_PAGE_RECORDS && self.sessions.outdated.get(&node) != Some(&revision) {
                complete = false;
                break;
            }
            revision = at;
            let (id, index) = match item {
                Item::Brokers | Item::Registry => continue,
                Item::Topic(id) => (id, None),
                Item::Partition(partition) => (partition.topic, Some(partition.index)),
                Item::Deleted(id) => {
                    if let Some(deletion) = self.deletions.get_mut(&id) {
                        deletion.mark_sent(node);
                        let partitions = deletion.partitions;
                        gone.push(TopicGone { id, partitions });
                    }
                    continue;
                }
            };
            let Some(stored) = self.topics.get(&id) else {
                continue;
            };
            let state = topics.entry(id).or_insert_with(|| {
                let mut state = TopicState::of(&stored.topic);
                self.defaults.complete(node, &stored.topic, &mut state.settings);
                state
            });
            if let Some(index) = index {
                let record = &stored.topic.partitions[index as usize];
                state.add(index, record);
                if !record.before.is_empty() && self.defaults.reads_carriers(node) {
                    state.add_origin(index, &record.before);
                }
            }
        }
        let prevailing = self.defaults.prevailing_over(node).carrier();
        // A full update always has a page, by which the broker tells this controller from an older one.
        let needs_page = known.is_none() || self.registrar.has_changes_for(node);
        let page = needs_page.then(|| self.registrar.page(node)).flatten();
        SessionResponse {
            controller_epoch: self.epoch,
            store: self.latest_revision.0,
            revision: if complete { self.changes.last() } else { revision },
            anew: known.is_none(),
            complete: complete && page.as_ref().is_none_or(|page| page.is_last),
            brokers: self.brokers_for(node),
            throttle: self.effective_throttle(),
            topics: prevailing
                .into_iter()
                .chain(topics.into_values())
                .chain(page.map(|page| page.carrier()))
                .collect(),
            gone,
            asked: Vec::new(),
        }
    }
}
