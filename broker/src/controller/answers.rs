//! Responses to heartbeats, which carry the metadata to the brokers.
//!
//! Each broker has one parked heartbeat, which asks for the changes since its revision. It completes when there is a
//! change, when its wait expires, or when the broker sends the next one.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::types::{Offset, PartitionId, TopicId};

use super::brokers::Standing;
use super::changes::Item;
use super::{Controller, MS, Outbox, answer, history};
use crate::metadata::ControllerEpoch;
use crate::native::{Response, SessionAnswer, SessionRequest, TopicGone, TopicState};

/// Time for ISR requests that leaders sent before a decision to reach the controller.
const CALM_NS: u64 = 100_000_000;
/// Most records in one response: well within a frame.
const PAGE: usize = 5_000;
/// The delay before an unanswered request for a log report is repeated.
const ASK_AGAIN_NS: u64 = 500 * MS;

#[derive(Debug)]
struct Question {
    call: u64,
    /// The broker's revision; `None` if it has no metadata of this term.
    known: Option<u64>,
    until: u64,
}

/// Parked heartbeats, and what each broker has been sent.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<u32, Question>,
    /// Replicas that brokers shall report on, when they were asked, and the log start to adopt first.
    asked: BTreeMap<(u32, PartitionId), (u64, Option<Offset>)>,
    /// Brokers that keep a [copy of the metadata](crate::metadata::copy).
    pub(super) stamped: BTreeSet<u32>,
    /// The revision at which each broker's last full update of this term began.
    told: BTreeMap<u32, u64>,
    /// The revision for which each was last sent a full update. It names that again if the response was lost.
    outdated: BTreeMap<u32, u64>,
    /// The revision that each broker has acknowledged.
    heard: BTreeMap<u32, u64>,
}

impl Sessions {
    /// Drops the report requests for a dead broker. Its parked heartbeat expires by itself.
    pub(super) fn forget(&mut self, node: u32) {
        self.asked.retain(|(asked, _), _| *asked != node);
    }

    /// Whether a broker has been sent metadata in this term.
    pub(super) fn has_told(&self, node: u32) -> bool {
        self.told.contains_key(&node)
    }

    /// Whether no broker has been sent metadata in this term.
    pub(super) fn has_told_nobody(&self) -> bool {
        self.told.is_empty()
    }

    /// Requests a report on a replica's log.
    pub(super) fn ask(&mut self, node: u32, at: PartitionId) {
        self.asked.entry((node, at)).or_default().1 = None;
    }

    /// Requests that a broker raise a replica's log start and report again.
    pub(super) fn demand_start(&mut self, node: u32, at: PartitionId, start: Offset) {
        self.asked.insert((node, at), (0, Some(start)));
    }

    /// Removes the request for a report that has arrived.
    pub(super) fn told(&mut self, node: u32, at: PartitionId) {
        self.asked.remove(&(node, at));
    }

    /// The report requests that are due for a broker.
    fn questions(&mut self, node: u32, now: u64) -> Vec<PartitionId> {
        let first = PartitionId {
            topic: TopicId([0; 16]),
            index: 0,
        };
        let last = PartitionId {
            topic: TopicId([u8::MAX; 16]),
            index: u32::MAX,
        };
        let asked = self.asked.range_mut((node, first)..=(node, last));
        let due = asked.filter(|(_, (at, _))| *at == 0 || now >= *at + ASK_AGAIN_NS);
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
    pub fn has_told_all(&self, me: u32) -> bool {
        let last = self.changes.last();
        let has = |node: u32| self.sessions.heard.get(&node).is_some_and(|heard| *heard >= last);
        let mut others = self.brokers.live().map(|broker| broker.info.node.0);
        self.stepped_at >= self.changed.1 + CALM_NS && others.all(|node| node == me || has(node))
    }

    /// Parks a heartbeat until there is something to send, and completes the broker's previous one.
    pub(super) fn park(&mut self, now: u64, call: u64, request: &SessionRequest, out: &mut Outbox) {
        let question = Question {
            call,
            known: (request.controller_epoch == self.epoch).then_some(request.known),
            until: now + u64::from(request.max_wait_ms) * MS,
        };
        if let Some(known) = question.known {
            self.sessions.heard.insert(request.broker.node.0, known);
        }
        if let Some(old) = self.sessions.open.insert(request.broker.node.0, question) {
            answer(old.call, Response::Session(self.nothing_new(old.known)), out);
        }
    }

    fn nothing_new(&self, known: Option<u64>) -> SessionAnswer {
        SessionAnswer {
            // Epoch 0 makes a broker without metadata of this term ask for a full update again.
            controller_epoch: known.map_or(ControllerEpoch(0), |_| self.epoch),
            store: known.map_or(0, |_| self.latest.0),
            revision: known.unwrap_or(0),
            anew: false,
            complete: false,
            brokers: Vec::new(),
            throttle: self.throttle,
            topics: Vec::new(),
            gone: Vec::new(),
            asked: Vec::new(),
        }
    }

    /// Completes the parked heartbeats that have something to carry or have expired.
    pub(super) fn answer_sessions(&mut self, now: u64, out: &mut Outbox) {
        let nodes: Vec<u32> = self.sessions.open.keys().copied().collect();
        for node in nodes {
            let standing = self.brokers.get(node).map(|broker| broker.standing);
            let admitted = self.settled
                && !self.has_restored_records
                && matches!(standing, Some(Standing::Live | Standing::Leaving));
            let Some(question) = self.sessions.open.get(&node) else {
                continue;
            };
            let since = self.sessions.told.get(&node).copied().unwrap_or(0);
            let outdated = self.sessions.outdated.get(&node).copied();
            let known = question
                .known
                .filter(|known| Some(*known) != outdated && self.changes.leads_on_from(*known, since));
            let (call, until) = (question.call, question.until);
            if let (Some(named), None) = (question.known, known) {
                self.sessions.outdated.insert(node, named);
            }
            let asked = match admitted {
                true => self.sessions.questions(node, now),
                false => Vec::new(),
            };
            let news = known != Some(self.changes.last()) && !self.writes.is_halfway(now);
            let told = match admitted && (news || !asked.is_empty()) {
                true => SessionAnswer {
                    asked,
                    ..self.news(node, known)
                },
                false if now >= until => self.nothing_new(known),
                false => continue,
            };
            self.sessions.open.remove(&node);
            answer(call, Response::Session(told), out);
        }
    }

    /// One page of the changes since `known`.
    fn news(&mut self, node: u32, known: Option<u64>) -> SessionAnswer {
        if known.is_none() {
            self.sessions.told.insert(node, self.changes.last());
        }
        let mut topics: BTreeMap<TopicId, TopicState> = BTreeMap::new();
        let notice = self
            .sessions
            .stamped
            .contains(&node)
            .then(|| self.notice().carrier());
        let mut gone = Vec::from_iter(notice);
        let mut revision = self.changes.last();
        let mut complete = true;
        for (count, (at, item)) in self.changes.since(known.unwrap_or(0)).enumerate() {
            // A broker that named this revision would be sent back to the first page.
            if count >= PAGE && self.sessions.outdated.get(&node) != Some(&revision) {
                complete = false;
                break;
            }
            revision = at;
            let (id, index) = match item {
                Item::Brokers => continue,
                Item::Topic(id) => (id, None),
                Item::Partition(partition) => (partition.topic, Some(partition.index)),
                Item::Gone(id) => {
                    if let Some(deletion) = self.deletions.get_mut(&id) {
                        deletion.told(node);
                        let partitions = deletion.partitions;
                        gone.push(TopicGone { id, partitions });
                    }
                    continue;
                }
            };
            let Some(held) = self.topics.get(&id) else {
                continue;
            };
            let state = topics.entry(id).or_insert_with(|| {
                let mut state = TopicState::of(&held.topic);
                self.defaults.complete(node, &held.topic, &mut state.settings);
                state
            });
            if let Some(index) = index {
                state.add(index, &held.topic.partitions[index as usize]);
            }
        }
        SessionAnswer {
            controller_epoch: self.epoch,
            store: self.latest.0,
            revision: if complete { self.changes.last() } else { revision },
            anew: known.is_none(),
            complete,
            brokers: self.live().cloned().collect(),
            throttle: self.throttle,
            topics: topics.into_values().collect(),
            gone,
            asked: Vec::new(),
        }
    }
}
