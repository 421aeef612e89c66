//! Responses to heartbeats, which carry the metadata to the brokers.
//!
//! Each broker has one parked heartbeat, which asks for the changes since its revision. It completes when there is a
//! change, when its wait expires, or when the broker sends the next one. A broker can therefore get one update per round trip.
//! During a planned handover writes would wait for that, so the broker then sends *spare* heartbeats, each good for one more response.

use std::collections::{BTreeMap, VecDeque};

use ringfence_protocol::native::{ControllerEpoch, TopicGone};

use super::brokers::BrokerState;
use super::changes::Item;
use super::{Controller, Effect, MS, Outbox};
use crate::host::clock::ClockVotes;
use crate::limits::tuning::Threshold;
use crate::metadata::fenced::RegisteredBrokers;
use crate::metadata::handovers::SPARE_HEARTBEATS;
use crate::metadata::page::{MetadataPage, TopicUpdate};
use crate::metadata::silence::Suspect;
use crate::wire::{Heartbeat, LogRequest, Update};
use crate::{Canary, MonoTime, NodeId, PartitionId, TopicId};

/// Time for ISR requests that leaders sent before a decision to reach the controller.
const QUIET_PERIOD_NS: u64 = 100_000_000;
/// The delay before an unanswered request for a log report is repeated.
const REPORT_RETRY_NS: u64 = 500 * MS;

#[derive(Debug)]
struct ParkedHeartbeat {
    /// Those of its spares and its own, each with the end of its wait. They get their responses in this order.
    calls: VecDeque<(u64, MonoTime)>,
    /// The broker's revision; `None` if it has no metadata of this term.
    known: Option<u64>,
    wants_time: bool,
}

#[derive(Debug, Clone, Copy)]
struct SentPage {
    /// The broker's revision once it has applied the page.
    revision: u64,
    /// The controller's at that time.
    latest: u64,
    /// It counts as lost from then on.
    until: MonoTime,
}

/// Parked heartbeats, and what each broker has been sent.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    parked: BTreeMap<NodeId, ParkedHeartbeat>,
    /// What is on its way to each broker. Sending it again would use up the spares.
    sent: BTreeMap<NodeId, SentPage>,
    /// Replicas that brokers shall report on, when they were asked, and what they must adopt first.
    asked: BTreeMap<(NodeId, PartitionId), (MonoTime, LogRequest)>,
    /// The revision at which each broker's last full update of this term began.
    full_update_at: BTreeMap<NodeId, u64>,
    /// Per broker, the last reported revision that could not be updated incrementally. If the full update is lost, the
    /// broker reports that revision again and needs another.
    outdated: BTreeMap<NodeId, u64>,
    /// The revision that each broker has acknowledged.
    acknowledged: BTreeMap<NodeId, u64>,
    clocks: ClockVotes,
}

impl Sessions {
    /// Drops the report requests for a dead broker. Its parked heartbeat expires by itself.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.asked.retain(|(other, _), _| *other != node);
    }

    /// Whether a broker has been sent metadata in this term.
    pub(super) fn has_sent_metadata(&self, node: NodeId) -> bool {
        self.full_update_at.contains_key(&node)
    }

    pub(super) fn has_acknowledged(&self, node: NodeId, revision: u64) -> bool {
        self.acknowledged
            .get(&node)
            .is_some_and(|known| *known >= revision)
    }

    /// Whether no broker has been sent metadata in this term.
    pub(super) fn has_sent_no_metadata(&self) -> bool {
        self.full_update_at.is_empty()
    }

    /// Ends the wait of a broker's parked heartbeat, so that it sends the next one.
    pub(super) fn request_heartbeat(&mut self, node: NodeId) {
        if let Some(heartbeat) = self.parked.get_mut(&node) {
            heartbeat
                .calls
                .iter_mut()
                .for_each(|(_, until)| *until = MonoTime::ZERO);
        }
    }

    /// Requests a report on a replica's log.
    pub(super) fn request_report(&mut self, node: NodeId, at: PartitionId) {
        let request = LogRequest::new(at);
        self.asked
            .entry((node, at))
            .or_insert((MonoTime::ZERO, request))
            .1 = request;
    }

    /// Requests that a broker raise a replica's log start and report again.
    pub(super) fn demand_start(&mut self, node: NodeId, demand: LogRequest) {
        self.asked
            .insert((node, demand.partition), (MonoTime::ZERO, demand));
    }

    /// Removes the request for a report that has arrived.
    pub(super) fn on_report(&mut self, node: NodeId, at: PartitionId) {
        self.asked.remove(&(node, at));
    }

    /// Makes these requests due again.
    fn mark_unsent(&mut self, node: NodeId, requests: &[LogRequest]) {
        for request in requests {
            self.asked
                .insert((node, request.partition), (MonoTime::ZERO, *request));
        }
    }

    /// The report requests that are due for a broker.
    fn due_report_requests(&mut self, node: NodeId, now: MonoTime) -> Vec<LogRequest> {
        let first = PartitionId {
            topic: TopicId([0; 16]),
            index: 0,
        };
        let last = PartitionId {
            topic: TopicId([u8::MAX; 16]),
            index: u32::MAX,
        };
        let requested = self.asked.range_mut((node, first)..=(node, last));
        let due = requested.filter(|(_, (at, _))| *at == MonoTime::ZERO || now >= *at + REPORT_RETRY_NS);
        due.map(|(_, (at, request))| {
            *at = now.max(MonoTime(1));
            *request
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
    pub fn has_propagated_decisions(&self, me: NodeId) -> bool {
        let last = self.changes.last();
        let has = |node: NodeId| self.sessions.has_acknowledged(node, last);
        let mut others = self.brokers.live().map(|broker| broker.info.node);
        self.stepped_at >= self.changed.1 + QUIET_PERIOD_NS && others.all(|node| node == me || has(node))
    }

    /// Handovers travel with the broker list.
    pub(super) fn announce_handovers(&mut self) {
        self.elections.publish_handovers(|| {
            self.changes.note(Item::Brokers);
            self.changes.last()
        });
    }

    /// Parks a heartbeat until there is something to send, and completes the broker's previous one.
    pub(super) fn park(&mut self, now: MonoTime, call: u64, request: Heartbeat, out: &mut Outbox) {
        let mut heartbeat = ParkedHeartbeat {
            calls: VecDeque::new(),
            known: (request.controller_epoch == self.epoch).then_some(request.known),
            wants_time: request.clock.is_some(),
        };
        if let Some(vote) = request.clock {
            let now_ms = (now.0 / MS).cast_signed();
            self.sessions.clocks.on_vote(now_ms, request.broker.node, vote);
        }
        self.registrar.on_report(request.broker.node, request.registry);
        if let Some(known) = heartbeat.known {
            self.sessions.acknowledged.insert(request.broker.node, known);
        }
        let is_unseen = |page: &SentPage| heartbeat.known.is_some_and(|known| known < page.revision);
        if !(request.keeps_spares
            && self
                .sessions
                .sent
                .get(&request.broker.node)
                .is_some_and(is_unseen))
        {
            self.sessions.sent.remove(&request.broker.node);
        }
        if let Some(mut old) = self.sessions.parked.remove(&request.broker.node) {
            while old.calls.len() > if request.keeps_spares { SPARE_HEARTBEATS } else { 0 } {
                let response = self.empty_response(old.known);
                self.complete(&mut old, response, out);
            }
            heartbeat.calls = old.calls;
        }
        heartbeat
            .calls
            .push_back((call, now + u64::from(request.max_wait_ms) * MS));
        self.sessions.parked.insert(request.broker.node, heartbeat);
    }

    /// Counts are confirmed only after the takeover, by which the other brokers have reported theirs.
    fn complete(&self, heartbeat: &mut ParkedHeartbeat, mut response: Update, out: &mut Outbox) {
        let (call, _) = heartbeat
            .calls
            .pop_front()
            .expect("a parked heartbeat has a call");
        if self.has_taken_over() {
            response.counts = self.brokers.heartbeat_counts();
            response.deposable = self.deposable();
        }
        if heartbeat.wants_time && self.has_taken_over() {
            let now_ms = (self.stepped_at.0 / MS).cast_signed();
            response.time = self.sessions.clocks.agreed(now_ms, self.brokers.nodes());
        }
        out.push(Effect::Update {
            call,
            update: Box::new(response),
        });
    }

    /// This controller, if silence would be its fault.
    pub(super) fn deposable(&self) -> Option<Suspect> {
        let node = self.holder.filter(|it| self.slow_brokers.must_respond(*it))?;
        Some(Suspect {
            node,
            epoch: self.epoch,
        })
    }

    /// Responds to a superseded heartbeat. Only its sender can tell whether it was rolled back.
    pub(super) fn respond_with_counts(&self, call: u64, out: &mut Outbox) {
        let mut response = self.empty_response(None);
        response.counts = self.brokers.heartbeat_counts();
        out.push(Effect::Update {
            call,
            update: Box::new(response),
        });
    }

    fn empty_response(&self, known: Option<u64>) -> Update {
        let metadata = MetadataPage {
            controller_epoch: known.map_or(ControllerEpoch(0), |_| self.epoch),
            store_revision: known.map_or(0, |_| self.latest_revision.0),
            revision: known.unwrap_or(0),
            throttle: self.effective_throttle(),
            ..MetadataPage::default()
        };
        Update {
            metadata,
            ..Update::default()
        }
    }

    /// Completes the parked heartbeats that have something to carry or have expired.
    pub(super) fn complete_heartbeats(&mut self, now: MonoTime, out: &mut Outbox) {
        let nodes: Vec<NodeId> = self.sessions.parked.keys().copied().collect();
        for node in nodes {
            let state = self.brokers.get(node).map(|broker| broker.state);
            let admitted = self.has_taken_over()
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
            let (until, sent) = (heartbeat.calls[0].1, self.sessions.sent.get(&node).copied());
            if let (Some(named), None) = (heartbeat.known, known) {
                self.sessions.outdated.insert(node, named);
            }
            let asked = if admitted { self.sessions.due_report_requests(node, now) } else { Vec::new() };
            let is_behind = known != Some(self.changes.last()) || self.registrar.has_changes_for(node);
            let is_sent = sent.is_some_and(|page| page.latest == self.changes.last() && now < page.until);
            let has_changes = is_behind && !is_sent && !self.writes.is_group_incomplete(now);
            let is_update = admitted && (has_changes || !asked.is_empty());
            let response = match is_update {
                true => self.next_update(node, known, asked),
                // With its revision, the response would tell a broker that is behind, such as a fenced one, that it is current.
                false if now >= until => self.empty_response(known.filter(|it| *it == self.changes.last())),
                false => continue,
            };
            if let Some(mut heartbeat) = self.sessions.parked.remove(&node) {
                if let Some((_, until)) = heartbeat.calls.back().filter(|_| is_update) {
                    let page = SentPage {
                        revision: response.metadata.revision,
                        latest: self.changes.last(),
                        until: *until,
                    };
                    self.sessions.sent.insert(node, page);
                }
                self.complete(&mut heartbeat, response, out);
                self.sessions
                    .parked
                    .extend((!heartbeat.calls.is_empty()).then_some((node, heartbeat)));
            }
        }
    }

    /// What every page repeats.
    fn cluster_state_for(&self, node: NodeId) -> MetadataPage {
        MetadataPage {
            controller_epoch: self.epoch,
            store_revision: self.latest_revision.0,
            brokers: RegisteredBrokers {
                live: self.live().cloned().collect(),
                fenced: self.brokers.fenced().map(|broker| broker.info.clone()).collect(),
            },
            throttle: self.effective_throttle(),
            notice: Some(self.notice()),
            slow: self.brokers.slow(),
            failed_drives: self.brokers.failed_drives(),
            unreached: self.brokers.newcomers().unreached().clone(),
            prevailing: self.defaults.prevailing_over(node),
            lifetimes: self.defaults.lifetimes(),
            handovers: self.elections.handovers_for(node, |at| self.record(at)),
            ..MetadataPage::default()
        }
    }

    /// Only the last page carries log requests. Until then the broker keeps its old roles, and a log could outgrow its report.
    fn next_update(&mut self, node: NodeId, known: Option<u64>, asked: Vec<LogRequest>) -> Update {
        let mut update = self.next_page(node, known);
        if update.metadata.is_last || Canary::EarlyPageReportsLogs.is_on() {
            update.log_requests = asked;
        } else {
            self.sessions.mark_unsent(node, &asked);
        }
        update
    }

    /// One page of the changes since `known`.
    fn next_page(&mut self, node: NodeId, known: Option<u64>) -> Update {
        let mut metadata = self.cluster_state_for(node);
        if known.is_none() {
            self.sessions.full_update_at.insert(node, self.changes.last());
            metadata.begins_full_update = true;
        }
        let cut_at = self.add_changes(node, known.unwrap_or(0), &mut metadata);
        // A full update always has a page, which ends the broker's direct access to the store.
        let needs_page = known.is_none() || self.registrar.has_changes_for(node);
        let registry = needs_page.then(|| self.registrar.page(node)).flatten();
        metadata.revision = cut_at.unwrap_or(self.changes.last());
        metadata.is_last = cut_at.is_none() && registry.as_ref().is_none_or(|page| page.is_last);
        Update {
            metadata,
            registry,
            ..Update::default()
        }
    }

    /// Adds the topics that have changed since `known`. Returns the last revision in the page if there are more.
    fn add_changes(&mut self, node: NodeId, known: u64, page: &mut MetadataPage) -> Option<u64> {
        let mut topics: BTreeMap<TopicId, TopicUpdate> = BTreeMap::new();
        let (mut revision, mut cut_at) = (known, None);
        let outdated = self.sessions.outdated.get(&node).copied();
        for (count, (at, item)) in self.changes.since(known).enumerate() {
            // Never end a page at the broker's `outdated` revision: its next heartbeat would report that revision and
            // restart the full update.
            if outdated != Some(revision) && self.tuning.is_crossed(Threshold::PageRecords, count + 1) {
                cut_at = Some(if Canary::PagedUpdateSkipsRecord.is_on() { at } else { revision });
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
                        page.deleted.push(TopicGone { id, partitions });
                    }
                    continue;
                }
            };
            let Some(stored) = self.topics.get(&id) else {
                continue;
            };
            let topic = topics.entry(id).or_insert_with(|| TopicUpdate {
                closing: self.closings.id(id),
                ..self.defaults.topic_for(node, &stored.topic)
            });
            if let Some(index) = index {
                topic
                    .partitions
                    .push((index, stored.topic.partitions[index as usize].clone()));
            }
        }
        page.topics = topics.into_values().collect();
        cut_at
    }
}
