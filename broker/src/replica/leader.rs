//! The leader of a partition: which bytes count, where the high watermark stands, what may be acknowledged, who is in sync.
//!
//! `high_watermark` is the minimum of the counted ends over the in-sync replicas, and over those of every proposal that is
//! not resolved, and never moves back within an epoch. The leader's own counted end is `durable_end`, or `accepted_end`
//! where the topic chose `durability=memory`. It is frozen while fewer replicas are in sync than `min.insync.replicas`
//! (`docs/internals/replication.md`).
//!
//! Of a follower counts what it has synced, as far as this leader knows that it is the same as here: up to the offset of a
//! fetch whose last epoch did not diverge, and what was shipped in the same session since. *F1 synced 100..110 of epoch 5,
//! the watermark is 100; F2 leads epoch 6 and writes other bytes there; F1's late acknowledgement of 110 must not move it.*

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};

use ringfence_engine::types::{LeaderEpoch, Offset};

use super::acceptance::Acceptance;
use super::log_start::LogStarts;
use crate::canary::{self, Canary};
use crate::config::{Durability, TopicSettings};
use crate::error::WireError;
use crate::metadata::records::PartitionRecord;
use crate::native::{Acks, FetchPartition};

/// Log ends remembered to tell how long a follower is behind.
const MARKS: usize = 64;
/// A proposal without an answer is made again after so long.
const PROPOSE_AGAIN_NS: u64 = 500_000_000;
/// A follower that the controller refused is asked for again after so long: it is about to stop, or gone.
const REFUSED_NS: u64 = 3_000_000_000;
/// Who left the set so often within [`OFTEN_NS`] joins it again only after [`STEADY_NS`] in step: a follower starved of I/O
/// would drop out and come back for ever. Not while fewer are in sync than the topic demands: then everybody is refused for as long.
const OFTEN: usize = 3;
const OFTEN_NS: u64 = 600_000_000_000;
const STEADY_NS: u64 = 30_000_000_000;

/// Who fetches: a process of a node, and its connection. Offsets of another session prove nothing in this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Asker {
    /// The node.
    pub node: u32,
    /// Its boot generation.
    pub generation: u64,
    /// Its connection.
    pub session: u64,
}

/// What the leader knows of a follower.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Progress {
    asker: Asker,
    /// Up to here its log is the leader's.
    matched: Offset,
    /// Where it fetches, and what it has synced; both by its own word.
    position: Offset,
    durable: Offset,
    /// Mono time of its last word.
    seen_at: u64,
    /// Latest time at which it had all that the leader had then.
    caught_up_at: u64,
    /// Ends of the leader's log, with the time from which on they were that.
    marks: VecDeque<(u64, Offset)>,
    /// Since when it is in step.
    steady_since: Option<u64>,
    /// The watermark it was told last.
    told: Offset,
    /// When the controller refused to have this life of it in sync.
    refused_at: Option<u64>,
    acceptance: Acceptance,
}

impl Progress {
    /// What it says that it has.
    fn word(&self, durability: Durability) -> Offset {
        match durability {
            Durability::Sync => self.durable,
            Durability::Memory => self.position,
        }
    }

    fn counted(&self, durability: Durability) -> Offset {
        let own = self.word(durability);
        match canary::has(Canary::UnmatchedAck) {
            true => own,
            false => own.min(self.matched),
        }
    }

    /// When its session spoke last, if it lives and nothing is left to say of this log, which ends at `end`; else 0.
    fn listened_at(
        &self,
        end: Offset,
        durability: Durability,
        heard_at: impl Fn(Asker) -> Option<u64>,
    ) -> u64 {
        match self.counted(durability) >= end {
            true => heard_at(self.asker).unwrap_or(0),
            false => 0,
        }
    }

    /// When it last had everything, or spoke of having it, in a log that ends at `end`.
    fn in_step_at(&self, end: Offset, durability: Durability) -> u64 {
        match self.counted(durability) >= end {
            true => self.seen_at,
            false => self.caught_up_at,
        }
    }
}

/// How far a follower is behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Behind {
    /// The node.
    pub node: u32,
    /// What it is known to have synced of this log.
    pub end: Offset,
    /// Nanoseconds since it had everything.
    pub lasts: u64,
}

/// What the leader of a partition knows.
///
/// Leaders that differ in nothing but times hash alike: they decide alike, but for who is late.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    me: u32,
    epoch: LeaderEpoch,
    partition_epoch: u32,
    replicas: Vec<u32>,
    isr: Vec<u32>,
    /// In-sync sets asked for since the last record of the partition: any of them may hold by now.
    proposals: Vec<Vec<u32>>,
    proposed_at: u64,
    durability: Durability,
    min_insync: u32,
    accepted_end: Offset,
    durable_end: Offset,
    high_watermark: Offset,
    /// Where the log ended when the epoch began, and when that was.
    epoch_start: Offset,
    since: u64,
    followers: BTreeMap<u32, Progress>,
    pub(crate) log_starts: LogStarts,
    /// When nodes left the in-sync set.
    left: BTreeMap<u32, Vec<u64>>,
    /// For people: what those who left it had then, and when they last had everything.
    parted: BTreeMap<u32, (Offset, u64)>,
}

impl Leader {
    /// The leader of the only replica, which begins with a log of which everything below `durable_end` is synced.
    #[must_use]
    pub fn new(epoch: LeaderEpoch, log_end: Offset, durable_end: Offset, settings: &TopicSettings) -> Leader {
        let mut leader = Leader {
            me: 0,
            epoch,
            partition_epoch: 0,
            replicas: vec![0],
            isr: vec![0],
            proposals: Vec::new(),
            proposed_at: 0,
            durability: settings.durability,
            min_insync: settings.min_insync_replicas,
            accepted_end: log_end,
            durable_end: durable_end.min(log_end),
            high_watermark: durable_end.min(log_end),
            epoch_start: log_end,
            since: 0,
            followers: BTreeMap::new(),
            log_starts: LogStarts::default(),
            left: BTreeMap::new(),
            parted: BTreeMap::new(),
        };
        leader.advance();
        leader
    }

    /// Makes it the leader among the replicas of `record`, from mono time `now` on. Everything below `high_watermark` is known
    /// to be on all that were in sync.
    #[must_use]
    pub fn among(mut self, now: u64, me: u32, record: &PartitionRecord, high_watermark: Offset) -> Leader {
        self.me = me;
        self.partition_epoch = record.partition_epoch;
        self.replicas.clone_from(&record.replicas);
        self.isr.clone_from(&record.isr);
        self.since = now;
        self.high_watermark = high_watermark.min(self.accepted_end);
        self.advance();
        self
    }

    /// Its epoch.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Version of the record it acts on.
    #[must_use]
    pub fn partition_epoch(&self) -> u32 {
        self.partition_epoch
    }

    /// Replicas in sync by that record.
    #[must_use]
    pub fn isr(&self) -> &[u32] {
        &self.isr
    }

    /// The life of a node that its place in a proposal was earned in; 0 while it has said nothing in this epoch.
    #[must_use]
    pub fn generation(&self, node: u32) -> u64 {
        self.followers
            .get(&node)
            .map_or(0, |progress| progress.asker.generation)
    }

    /// Whether every other replica in sync has spoken since `since`: then nobody else leads. For `heard_at` see
    /// [`Leader::listens`].
    #[must_use]
    pub fn is_in_touch(&self, since: u64, heard_at: impl Fn(Asker) -> Option<u64>) -> bool {
        let (end, durability) = (self.accepted_end, self.durability);
        let mut others = self.isr.iter().filter(|node| **node != self.me);
        others.all(|node| {
            self.followers.get(node).is_some_and(|progress| {
                progress
                    .seen_at
                    .max(progress.listened_at(end, durability, &heard_at))
                    >= since
            })
        }) && (self.isr.len() > 1 || self.replicas.len() == 1)
    }

    /// Whether there are other replicas.
    #[must_use]
    pub fn has_followers(&self) -> bool {
        self.replicas.len() > 1
    }

    /// Whether who asks is one of the other replicas: everybody else sees what is committed, whatever he calls himself.
    #[must_use]
    pub fn has_replica(&self, asker: Asker) -> bool {
        asker.node != self.me && self.replicas.contains(&asker.node)
    }

    /// Whether acknowledgements wait for a node: it is in the in-sync set, or in one that was asked for.
    #[must_use]
    pub fn waits_for(&self, node: u32) -> bool {
        self.isr.contains(&node) || self.proposals.iter().flatten().any(|member| *member == node)
    }

    /// Exclusive end of what consumers see.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether it knows what was committed before its epoch: until the watermark has reached the epoch's start, more may be
    /// (`docs/internals/replication.md`).
    #[must_use]
    pub fn knows_committed(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// Exclusive end of what is in the log.
    #[must_use]
    pub fn accepted_end(&self) -> Offset {
        self.accepted_end
    }

    /// Whether acknowledgements may run ahead of the journal.
    #[must_use]
    pub fn is_memory(&self) -> bool {
        self.durability == Durability::Memory
    }

    /// Takes changed topic settings over; true when the high watermark moved.
    pub fn alter(&mut self, settings: &TopicSettings) -> bool {
        self.durability = settings.durability;
        self.min_insync = settings.min_insync_replicas;
        self.advance()
    }

    /// Takes a newer record of the same epoch over, which resolves what was proposed before; true when the high watermark
    /// moved.
    pub fn update(&mut self, now: u64, record: &PartitionRecord) -> bool {
        if record.partition_epoch <= self.partition_epoch {
            return false;
        }
        for node in self.isr.iter().filter(|node| !record.isr.contains(node)) {
            let times = self.left.entry(*node).or_default();
            times.retain(|at| now.saturating_sub(*at) < OFTEN_NS);
            times.push(now);
            if let Some(progress) = self.followers.get(node) {
                let at = progress.in_step_at(self.accepted_end, self.durability);
                self.parted.insert(*node, (progress.counted(self.durability), at));
            }
            // It may be another by now, on another disk: it joins by what it says from here on.
            self.followers.remove(node);
        }
        if self.isr == record.isr {
            let refused = self.proposals.iter().flatten();
            for node in refused.filter(|node| !record.isr.contains(node)) {
                if let Some(progress) = self.followers.get_mut(node) {
                    progress.refused_at = Some(now);
                }
            }
        }
        self.partition_epoch = record.partition_epoch;
        self.replicas.clone_from(&record.replicas);
        self.isr.clone_from(&record.isr);
        self.proposals.clear();
        self.followers.retain(|node, _| record.replicas.contains(node));
        self.advance()
    }

    /// The cluster has a node in this life of it: what a later one said, on a disk that is gone, counts no more. Whether it had said something.
    pub fn replaced(&mut self, node: u32, generation: u64) -> bool {
        let other = |progress: &Progress| progress.asker.generation > generation;
        let is_other = self.followers.get(&node).is_some_and(other);
        is_other && self.followers.remove(&node).is_some()
    }

    /// The log grew to `end`; true when the high watermark moved.
    pub fn accepted(&mut self, end: Offset) -> bool {
        self.accepted_end = self.accepted_end.max(end);
        self.advance()
    }

    /// The journal holds everything below `end`; true when the high watermark moved.
    pub fn durable(&mut self, end: Offset) -> bool {
        self.durable_end = self.durable_end.max(end);
        self.accepted_end = self.accepted_end.max(end);
        self.advance()
    }

    /// A follower whose log is this one up to `offset` fetches from there on, and has synced everything below `durable`. True
    /// when the high watermark moved.
    pub fn fetched(&mut self, now: u64, asker: Asker, offset: Offset, durable: Offset) -> bool {
        self.fetched_with(now, asker, offset, durable, Acceptance::Durable)
    }

    /// What the fetch of a follower that accepts epochs shows. There is nothing to accept before a partition's first record.
    pub(crate) fn acceptance(&self, fetch: &FetchPartition) -> Acceptance {
        match fetch.last_fetched_epoch == Some(self.epoch) {
            _ if self.epoch_start.max(fetch.offset) == Offset(0) => Acceptance::Durable,
            true if fetch.durable_end == Some(fetch.offset) => Acceptance::Durable,
            true => Acceptance::WithRecords,
            false => Acceptance::Missing,
        }
    }

    /// [`Leader::fetched`] for a follower that may not have accepted the epoch.
    pub(crate) fn fetched_with(
        &mut self,
        now: u64,
        asker: Asker,
        offset: Offset,
        durable: Offset,
        acceptance: Acceptance,
    ) -> bool {
        if !self.has_replica(asker) {
            return false;
        }
        let since = self.since;
        let progress = self.followers.entry(asker.node).or_insert_with(|| Progress {
            asker,
            matched: Offset(0),
            position: Offset(0),
            durable: Offset(0),
            seen_at: now,
            caught_up_at: since,
            marks: VecDeque::new(),
            steady_since: None,
            told: Offset(0),
            refused_at: None,
            acceptance,
        });
        if asker.generation < progress.asker.generation {
            return false;
        }
        if asker.generation > progress.asker.generation {
            progress.refused_at = None;
        }
        let begins_anew = offset < progress.matched && !canary::has(Canary::DroppedCopyCounts);
        if progress.asker != asker || begins_anew {
            // What an earlier session matched may have been cut since; or the copy was dropped, and begins anew on the same connection:
            // *an empty one would count as synced up to where the last one was.*
            (progress.asker, progress.matched, progress.durable) = (asker, Offset(0), Offset(0));
            (progress.told, progress.acceptance) = (Offset(0), acceptance);
        }
        progress.acceptance = match acceptance {
            Acceptance::Missing => acceptance,
            _ => progress.acceptance.min(acceptance),
        };
        progress.matched = progress.matched.max(offset);
        progress.position = offset;
        progress.durable = progress.durable.max(durable);
        self.heard(now, asker.node)
    }

    /// Everything up to `end` was shipped to a follower in this session, with the present watermark.
    pub fn shipped(&mut self, asker: Asker, end: Offset) {
        let high_watermark = self.high_watermark;
        if let Some(progress) = self.session(asker) {
            progress.matched = progress.matched.max(end);
            progress.told = high_watermark;
        }
    }

    /// A follower of this epoch has synced everything below `durable`; true when the high watermark moved.
    pub fn acked(&mut self, now: u64, asker: Asker, epoch: LeaderEpoch, durable: Offset) -> bool {
        if epoch != self.epoch && !canary::has(Canary::UnmatchedAck) {
            return false;
        }
        let Some(progress) = self.session(asker) else {
            return false;
        };
        progress.durable = progress.durable.max(durable);
        self.heard(now, asker.node)
    }

    /// Takes note of who still listens: `heard_at` tells when a session spoke last, if it lives. Of a follower that has everything
    /// nothing more is heard about the partition itself.
    pub fn listens(&mut self, heard_at: impl Fn(Asker) -> Option<u64>) {
        let (end, durability) = (self.accepted_end, self.durability);
        for progress in self.followers.values_mut() {
            let at = progress.listened_at(end, durability, &heard_at);
            progress.seen_at = progress.seen_at.max(at);
            progress.caught_up_at = progress.caught_up_at.max(at);
        }
    }

    /// Whether a follower has to be answered although there are no records for it: it does not know the present watermark, it
    /// has to accept the epoch, or what it said was forgotten when it left the in-sync set, and it has to say it again.
    #[must_use]
    pub fn has_news(&self, asker: Asker) -> bool {
        match self.followers.get(&asker.node) {
            Some(progress) if progress.asker != asker => false,
            Some(progress) => {
                progress.told < self.high_watermark || progress.acceptance == Acceptance::Missing
            }
            None => self.has_replica(asker),
        }
    }

    /// Whether the high watermark has risen since the last response of this session.
    pub(crate) fn owes_high_watermark(&self, asker: Asker) -> bool {
        let progress = self.followers.get(&asker.node);
        progress.is_some_and(|progress| progress.asker == asker && progress.told < self.high_watermark)
    }

    fn session(&mut self, asker: Asker) -> Option<&mut Progress> {
        self.followers
            .get_mut(&asker.node)
            .filter(|progress| progress.asker == asker)
    }

    /// Takes note of how far a follower is now.
    fn heard(&mut self, now: u64, node: u32) -> bool {
        let (end, durability) = (self.accepted_end, self.durability);
        if let Some(progress) = self.followers.get_mut(&node) {
            progress.seen_at = now;
            if progress.marks.back().is_none_or(|(_, mark)| *mark < end) {
                if progress.marks.len() == MARKS {
                    // The last one stands for those between: later than true, never earlier.
                    progress.marks.pop_back();
                }
                progress.marks.push_back((now, end));
            }
            let counted = progress.counted(durability);
            while let Some((at, _)) = progress.marks.front().filter(|(_, mark)| *mark <= counted) {
                progress.caught_up_at = progress.caught_up_at.max(*at);
                progress.marks.pop_front();
            }
            if counted >= end {
                progress.caught_up_at = now;
            }
        }
        self.advance()
    }

    /// When a follower last had everything, or spoke of having it.
    fn in_step_at(&self, node: u32) -> u64 {
        let progress = self.followers.get(&node);
        progress.map_or(self.since, |progress| {
            progress.in_step_at(self.accepted_end, self.durability)
        })
    }

    /// The lowest offset at which a follower is fetching whose session `is_live`.
    pub(crate) fn slowest_fetch(&self, is_live: impl Fn(Asker) -> bool) -> Option<Offset> {
        let live = self.followers.values().filter(|progress| is_live(progress.asker));
        live.map(|progress| progress.position).min()
    }

    /// Whether replicas are missing in the in-sync set.
    #[must_use]
    pub fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replicas.len()
    }

    /// The other replicas that lack records, or are not heard of.
    pub fn behind(&self, now: u64) -> impl Iterator<Item = Behind> {
        let others = self.replicas.iter().copied().filter(|node| *node != self.me);
        others.filter_map(move |node| {
            let parted = self.parted.get(&node).copied();
            let (end, at) = match self.followers.get(&node) {
                Some(progress) => {
                    let end = progress.counted(self.durability);
                    (end < self.accepted_end).then_some((end, progress.caught_up_at))?
                }
                None if self.isr.contains(&node) => (self.high_watermark, self.since),
                None => parted.unwrap_or((Offset(0), self.since)),
            };
            let at = parted.map_or(at, |(_, parted)| at.max(parted));
            let lasts = now.saturating_sub(at);
            Some(Behind { node, end, lasts })
        })
    }

    /// Whether the in-sync set may have to change soon: replicas are missing in it, or another one was asked for.
    #[must_use]
    pub fn is_restless(&self) -> bool {
        self.is_under_replicated() || !self.proposals.is_empty()
    }

    /// Looks who keeps up, where `lag` nanoseconds behind is too far: the in-sync set to ask the controller for, when it is
    /// another than it has, or one that was asked for has to be taken back.
    pub fn review(&mut self, now: u64, lag: u64) -> Option<Vec<u32>> {
        if !self.has_followers() {
            return None;
        }
        let (end, durability) = (self.accepted_end, self.durability);
        let is_late = |progress: &Progress| now.saturating_sub(progress.in_step_at(end, durability)) > lag;
        // Nearly always: a shard looks at thousands of partitions.
        if self.followers.len() + 1 == self.replicas.len()
            && !self.followers.values().any(is_late)
            && !self.is_under_replicated()
            && self.proposals.is_empty()
        {
            for progress in self.followers.values_mut() {
                progress.steady_since = progress.steady_since.or(Some(now));
            }
            return None;
        }
        let is_late = |node: &u32| now.saturating_sub(self.in_step_at(*node)) > lag;
        let late: Vec<u32> = self.replicas.iter().copied().filter(is_late).collect();
        self.review_without(now, &late)
    }

    /// The same where it is known who is `late`.
    pub fn review_without(&mut self, now: u64, late: &[u32]) -> Option<Vec<u32>> {
        for (node, progress) in &mut self.followers {
            progress.steady_since = match late.contains(node) {
                true => None,
                false => progress.steady_since.or(Some(now)),
            };
        }
        let wanted: Vec<u32> = self
            .replicas
            .iter()
            .copied()
            .filter(|node| {
                *node == self.me
                    || match self.isr.contains(node) {
                        true => !late.contains(node),
                        false => self.may_join(now, *node),
                    }
            })
            .collect();
        let mut present = self.isr.clone();
        present.sort_by_key(|node| self.replicas.iter().position(|replica| replica == node));
        let settled = wanted == present && self.proposals.is_empty();
        let asked = self.proposals.last() == Some(&wanted) && now < self.proposed_at + PROPOSE_AGAIN_NS;
        if settled || asked {
            return None;
        }
        if canary::has(Canary::ForgottenProposal) {
            self.proposals.clear();
        }
        // Each once, the latest last: while no answer comes, there may be as many wishes as followers come and go.
        self.proposals.retain(|isr| *isr != wanted);
        self.proposals.push(wanted.clone());
        self.proposed_at = now;
        Some(wanted)
    }

    /// Whether a replica outside the in-sync set has all that those inside have, and what this epoch began with.
    fn may_join(&self, now: u64, node: u32) -> bool {
        let Some(progress) = self.followers.get(&node) else {
            return false;
        };
        let steady = progress.steady_since.map_or(0, |since| now.saturating_sub(since));
        let often = self.left.get(&node).is_some_and(|times| {
            let recent = times.iter().filter(|at| now.saturating_sub(**at) < OFTEN_NS);
            recent.count() >= OFTEN
        });
        let least = match canary::has(Canary::JoinsBelowEpochStart) {
            true => self.high_watermark,
            false => self.high_watermark.max(self.epoch_start),
        };
        progress.steady_since.is_some()
            && progress.refused_at.is_none_or(|at| now >= at + REFUSED_NS)
            && self.counted(node) >= least
            && self.log_starts.may_join(node)
            && (!often || steady >= STEADY_NS || !self.has_enough())
    }

    /// Whether a batch with these acks may be appended now.
    ///
    /// # Errors
    /// `NotEnoughReplicas` for acks=all while too few replicas are in sync.
    pub fn admit(&self, acks: Acks) -> Result<(), WireError> {
        if acks == Acks::All && !self.has_enough() {
            return Err(WireError::NotEnoughReplicas);
        }
        Ok(())
    }

    /// Whether as many replicas are in sync as the topic demands.
    #[must_use]
    pub fn has_enough(&self) -> bool {
        self.isr.len() as u32 >= self.min_insync
    }

    /// Everything below this end is acknowledged at this level.
    #[must_use]
    pub fn acknowledged(&self, acks: Acks) -> Offset {
        match acks {
            Acks::None => self.accepted_end,
            Acks::Leader => self.counted_end(),
            Acks::All => self.high_watermark,
        }
    }

    /// Compares the epoch a requester knows with the leader's.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` when the requester's is older, `UnknownLeaderEpoch` when it is newer.
    pub fn check_epoch(&self, asked: Option<LeaderEpoch>) -> Result<(), WireError> {
        match asked {
            _ if canary::has(Canary::UnfencedFetch) => Ok(()),
            Some(asked) if asked < self.epoch => Err(WireError::FencedLeaderEpoch),
            Some(asked) if asked > self.epoch => Err(WireError::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }

    fn counted_end(&self) -> Offset {
        match self.durability {
            Durability::Sync => self.durable_end,
            Durability::Memory => self.accepted_end,
        }
    }

    fn counted(&self, node: u32) -> Offset {
        if node == self.me {
            return self.counted_end();
        }
        let counted = |progress: &Progress| {
            Some(progress.counted(self.durability))
                .filter(|end| progress.acceptance.counts(*end, self.epoch_start))
        };
        self.followers.get(&node).and_then(counted).unwrap_or(Offset(0))
    }

    fn advance(&mut self) -> bool {
        let before = self.high_watermark;
        if self.has_enough() {
            let members = self.isr.iter().chain(self.proposals.iter().flatten());
            let least = members.map(|node| self.counted(*node)).min();
            self.high_watermark = before.max(least.unwrap_or(before));
        }
        self.high_watermark > before
    }
}

impl Hash for Leader {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.me, self.epoch, self.partition_epoch, self.min_insync).hash(state);
        (&self.replicas, &self.isr, self.proposals.is_empty()).hash(state);
        for node in &self.replicas {
            self.proposals
                .iter()
                .flatten()
                .any(|other| other == node)
                .hash(state);
        }
        (self.accepted_end, self.durable_end).hash(state);
        (self.high_watermark, self.epoch_start).hash(state);
        for progress in self.followers.values() {
            (progress.asker, progress.matched, progress.word(self.durability)).hash(state);
        }
    }
}

/// Where a requester's log parts from the leader's, if it does: its last record has epoch `last`, its end is
/// `offset`; the leader's largest epoch not above `last` is `own`, which ends at `end`.
#[must_use]
pub fn divergence(
    last: LeaderEpoch,
    offset: Offset,
    (own, end): (LeaderEpoch, Offset),
) -> Option<(LeaderEpoch, Offset)> {
    (own < last || end < offset).then_some((own, end))
}

#[cfg(test)]
mod tests;
