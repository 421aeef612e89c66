//! Who leads and who is in sync, as functions of a partition's record and of who lives (`docs/internals/controller.md`).
//!
//! [`settled`] is all of it: whatever happened, it tells what a record should be now. So nothing has to be remembered of an event
//! but what it left behind.

use ringfence_engine::types::{LeaderEpoch, PartitionId};

use super::brokers::Brokers;
use super::comparison::{Verdict, candidates};
use super::restored::begin_again;
use super::suspects::is_replaceable;
use crate::canary::{self, Canary};
use crate::config::{Durability, TopicSettings};
use crate::metadata::records::PartitionRecord;

/// Another in-sync set that a leader asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wish {
    pub(super) from: u32,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) partition_epoch: u32,
    /// Nodes, and the life that each was heard of in; 0 is any.
    pub(super) isr: Vec<(u32, u64)>,
}

impl Wish {
    /// Whether it speaks of the present record.
    fn is_about(&self, record: &PartitionRecord) -> bool {
        let present = (record.leader, record.leader_epoch, record.partition_epoch);
        present == (Some(self.from), self.leader_epoch.0, self.partition_epoch)
    }

    /// Whether it comes from a follower that gives up its eligibility: its log is damaged where it diverges from the present leader's, and only
    /// a replica that no clean election chooses may truncate below the damage.
    fn is_withdrawal(&self, record: &PartitionRecord) -> bool {
        self.isr.is_empty()
            && (self.leader_epoch.0, self.partition_epoch) == (record.leader_epoch, record.partition_epoch)
    }

    /// The set that it gets: who comes has to live as it says, and to want to stay. One that may not come keeps no other out.
    fn granted(&self, record: &PartitionRecord, brokers: &Brokers, at: PartitionId) -> Vec<u32> {
        let may_be = |(node, generation): &&(u32, u64)| {
            record.isr.contains(node)
                || (record.replicas.contains(node)
                    && brokers.lives_as(*node, *generation, at)
                    && !brokers.is_leaving(*node))
        };
        self.isr.iter().filter(may_be).map(|(node, _)| *node).collect()
    }
}

/// An election that somebody asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The first assigned replica shall lead, if it is in sync.
    Preferred,
    /// This replica shall lead, though others may have had more.
    Unclean(u32),
}

/// What else is known of a partition.
#[derive(Debug, Clone, Default)]
pub(super) struct Causes<'a> {
    pub(super) wish: Option<&'a Wish>,
    pub(super) wanted: Option<Wanted>,
    /// Nodes that deleted their copy.
    pub(super) dropped: &'a [u32],
    /// Brokers that have not been heard since a restore, registered or not.
    pub(super) awaited: Option<&'a std::collections::BTreeSet<u32>>,
    /// Records below this leader epoch are from a backup.
    pub(super) floor: u32,
    /// The replicas that it shall have; none takes an unfinished move back.
    pub(super) target: Option<&'a [u32]>,
    /// The result of comparing the replicas' logs.
    pub(super) fullest: Option<&'a Verdict>,
}

/// What the record of a partition should be.
#[must_use]
pub(super) fn settled(
    record: &PartitionRecord,
    at: PartitionId,
    settings: &TopicSettings,
    brokers: &Brokers,
    causes: &Causes<'_>,
) -> PartitionRecord {
    if record.leader_epoch < causes.floor {
        return begin_again(record, causes.floor);
    }
    let least = settings.min_insync_replicas;
    let mut next = record.clone();
    // Where the minimum was lowered the watermark moves again, and who left before lacks what it passes: *in sync {1}, eligible {2}, the
    // minimum 2; with 1 node 1 commits alone, dies, and node 2 would lead without that*.
    if next.isr.len() as u32 >= least && !canary::has(Canary::EligibleBelowMinimum) {
        next.eligible.clear();
    }
    let wish = causes.wish.filter(|wish| wish.is_about(record));
    if let Some(wish) = wish {
        set_isr(&mut next, wish.granted(record, brokers, at), least);
    }
    let verdict = causes
        .fullest
        .filter(|verdict| applies(verdict, record, at, brokers));
    if let Some(verdict) = verdict {
        let winners = record.replicas.iter().filter(|node| verdict.isr.contains(node));
        set_isr(&mut next, winners.copied().collect(), least);
    }
    keep_who_is_there(&mut next, &record.isr, at, settings, brokers);
    // Without the leader a damaged copy is better than none.
    if let Some(wish) = causes.wish.filter(|wish| wish.is_withdrawal(record))
        && next
            .leader
            .is_some_and(|leader| next.isr.contains(&leader) && brokers.may_lead(leader, at))
    {
        next.eligible.retain(|node| *node != wish.from);
    }
    let is_member = |node| brokers.knows(node) || causes.awaited.is_some_and(|nodes| nodes.contains(&node));
    next.dropping
        .retain(|node| is_member(*node) && !causes.dropped.contains(node));
    if let Some(target) = causes.target {
        begin_reassignment(&mut next, target);
    }
    let finished = finish_reassignment(&mut next);
    let begins = finished || is_epoch_awaited(&next, at, brokers);
    choose_leader(&mut next, at, brokers, causes.wanted, least, begins);
    let withdrawal = causes.wish.filter(|wish| wish.is_withdrawal(record));
    super::exhaustion::relieve(&mut next, at, brokers, withdrawal.map(|wish| wish.from), least);
    let_go(&mut next, brokers, least);
    // However many things happened, it is one change. A wish that is refused is one, too: until the leader hears of a newer record it
    // counts who it asked for. *Node 3 leaves, is in step and asked for, and stops: no acknowledgement would come any more.*
    if next != *record || wish.is_some() {
        next.partition_epoch = record.partition_epoch + 1;
    }
    next
}

/// Whether the replica that has most shall lead a partition, as nobody is known to have everything: its newest records were acknowledged from
/// memory, and every replica that had them started anew; or the store was restored, and has a `floor`.
pub(super) fn has_lost_tail(record: &PartitionRecord, settings: &TopicSettings, floor: u32) -> bool {
    record.has_nobody() && (settings.durability == Durability::Memory || floor > 0)
}

/// Whether a leaderless partition has a live candidate that only a [comparison](super::comparison) can elect.
pub(super) fn is_doubtful(record: &PartitionRecord, at: PartitionId, brokers: &Brokers) -> bool {
    candidates(record).any(|node| brokers.is_alive(node) && brokers.is_unverified(node, at))
}

/// Whether nothing has invalidated a verdict since the replicas reported.
fn applies(verdict: &Verdict, record: &PartitionRecord, at: PartitionId, brokers: &Brokers) -> bool {
    let may_lead = |node: &u32| record.replicas.contains(node) && brokers.may_lead(*node, at);
    verdict.leader_epoch == record.leader_epoch && verdict.isr.iter().all(may_lead)
}

/// Whether a replica needs a new epoch: to be refilled ([`super::suspects`]), or to fence its previous incarnation.
fn is_epoch_awaited(record: &PartitionRecord, at: PartitionId, brokers: &Brokers) -> bool {
    record.replicas.iter().any(|node| {
        let spoke = brokers.spoke_in(*node, at);
        brokers.awaits_epoch(*node, at)
            || (spoke.is_some_and(|epoch| epoch.0 >= record.leader_epoch) && is_replaceable(record, *node))
    })
}

/// Removes lost and unverified replicas from the ISR. Those known to lack records are not eligible either.
fn keep_who_is_there(
    record: &mut PartitionRecord,
    stored_isr: &[u32],
    at: PartitionId,
    settings: &TopicSettings,
    brokers: &Brokers,
) {
    let only = record.replicas.len() == 1;
    // A damaged copy is better than none: of the only one, what is whole is served.
    let lost = |node: u32| brokers.has_lost(node, at) && (!only || brokers.is_wiped(node));
    // A replica that joins with this change has caught up or won a comparison.
    let joins = |node: u32| !stored_isr.contains(&node) && !brokers.is_arriving(node);
    let is_complete = |node: u32| !lost(node) && (!brokers.is_unverified(node, at) || joins(node));
    // A leader whose copy takes no records serves what it has until another one can lead.
    let heir = record
        .isr
        .iter()
        .any(|node| brokers.may_lead(*node, at) && is_complete(*node));
    let tired = record.leader.filter(|_| !heir);
    let mut isr = record.isr.clone();
    isr.retain(|node| {
        let serves = only || tired == Some(*node);
        is_complete(*node) && (brokers.is_there(*node, at) || (serves && brokers.is_alive(*node)))
    });
    // What was acknowledged from memory is gone with the process. When that happened to all, they are asked ([`has_lost_tail`]).
    let mut places = record.isr.iter().chain(&record.eligible).copied();
    let last = places.next_back().filter(|_| canary::has(Canary::LastBackLeads));
    let forgot = |node: u32| {
        let restarted = settings.durability == Durability::Memory && brokers.is_arriving(node);
        restarted && !only && Some(node) != last
    };
    isr.retain(|node| !forgot(*node));
    if isr != record.isr {
        set_isr(record, isr, settings.min_insync_replicas);
    }
    record.eligible.retain(|node| !forgot(*node));
    record.eligible.retain(|node| !lost(*node));
}

/// Who wants to stop leaves the in-sync set where others are enough: else every acknowledgement would wait for it until it is missed.
fn let_go(record: &mut PartitionRecord, brokers: &Brokers, least: u32) {
    let goes = |node: &u32| brokers.is_leaving(*node) && record.leader != Some(*node);
    let mut isr = record.isr.clone();
    while isr.len() as u32 > least.max(1)
        && let Some(place) = isr.iter().position(goes)
    {
        isr.remove(place);
    }
    if isr.len() < record.isr.len() {
        set_isr(record, isr, least);
    }
}

/// Gives a partition another in-sync set. While that is smaller than `least` the watermark stands, so whoever left since has
/// everything below it and may lead again.
pub fn set_isr(record: &mut PartitionRecord, isr: Vec<u32>, least: u32) {
    let old = std::mem::replace(&mut record.isr, isr);
    if record.isr.len() as u32 >= least {
        record.eligible.clear();
        return;
    }
    let isr = &record.isr;
    for node in old {
        if !isr.contains(&node) && !record.eligible.contains(&node) {
            record.eligible.push(node);
        }
    }
    record.eligible.retain(|node| !isr.contains(node));
}

/// The replicas of `target` are added, then the others removed. Without a target all is to be as it was, and those that were to be added go again: at once,
/// but for those that have what others may lack. *In sync is only node 4, which was being added, and the move is taken back: its copy
/// is the last that has everything.*
pub fn begin_reassignment(record: &mut PartitionRecord, target: &[u32]) {
    let before = record
        .replicas
        .iter()
        .filter(|node| !record.adding.contains(node));
    let before: Vec<u32> = before.copied().collect();
    if record.adding.is_empty() && record.removing.is_empty() {
        record.before.clone_from(&record.replicas);
    }
    let origin = std::mem::take(&mut record.before);
    let target = match (target.is_empty(), origin.is_empty()) {
        (false, _) => target,
        (true, false) => &origin,
        (true, true) => &before,
    };
    let without = |all: &[u32], others: &[u32]| -> Vec<u32> {
        all.iter()
            .copied()
            .filter(|node| !others.contains(node))
            .collect()
    };
    let needed = |node: &u32| {
        before.contains(node)
            || ((record.isr.contains(node) || record.eligible.contains(node))
                && !canary::has(Canary::DropsNeededCopy))
    };
    let adding = without(target, &before);
    let removing: Vec<u32> = without(&record.replicas, target)
        .into_iter()
        .filter(needed)
        .collect();
    let replicas: Vec<u32> = target.iter().chain(&removing).copied().collect();
    let unwanted = without(&record.replicas, &replicas);
    record.dropping = without(&record.dropping, &replicas);
    record.dropping.extend(unwanted);
    record.isr.retain(|node| replicas.contains(node));
    record.eligible.retain(|node| replicas.contains(node));
    if !adding.is_empty() || !removing.is_empty() {
        record.before = origin;
    }
    (record.replicas, record.adding, record.removing) = (replicas, adding, removing);
}

/// When all replicas that a partition shall have are in sync, the others go. Whether that happened.
fn finish_reassignment(record: &mut PartitionRecord) -> bool {
    let moving = !record.adding.is_empty() || !record.removing.is_empty();
    let target = target_of(record);
    let whole = target.iter().all(|node| record.isr.contains(node));
    if !moving || !whole {
        return false;
    }
    record.adding.clear();
    record.before.clear();
    let removed = std::mem::take(&mut record.removing);
    record.dropping.retain(|node| !target.contains(node));
    record.dropping.extend(removed);
    record.isr.retain(|node| target.contains(node));
    record.eligible.retain(|node| target.contains(node));
    record.replicas = target;
    true
}

/// The replicas that a partition shall have in the end.
pub(super) fn target_of(record: &PartitionRecord) -> Vec<u32> {
    let stays = record
        .replicas
        .iter()
        .filter(|node| !record.removing.contains(node));
    stays.copied().collect()
}

fn choose_leader(
    record: &mut PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
    wanted: Option<Wanted>,
    least: u32,
    begins: bool,
) {
    let stays = record
        .leader
        .filter(|leader| record.isr.contains(leader) && brokers.may_stay(*leader, at));
    let only = record.replicas.len() == 1;
    let preferred = record.replicas.first().copied().filter(|node| {
        wanted == Some(Wanted::Preferred) && record.isr.contains(node) && brokers.may_lead(*node, at)
    });
    match (stays, preferred.filter(|node| !brokers.is_exhausted(*node, at))) {
        (Some(leader), Some(node)) if leader != node => lead(record, Some(node)),
        (Some(leader), _) if !brokers.is_leaving(leader) && (only || brokers.is_there(leader, at)) => {
            if begins {
                lead(record, Some(leader));
            }
        }
        (stays, _) => {
            let mut unverified = record.eligible.clone();
            unverified.retain(|node| brokers.is_unverified(*node, at));
            // Who has only just come needs a moment more than the others.
            let live = |node: u32| brokers.may_lead(node, at) || (only && brokers.may_serve(node, at));
            let arriving = |node: u32| brokers.is_arriving(node) && !brokers.has_lost(node, at);
            let ready = record.isr.iter().any(|node| live(*node));
            let able = |node: u32| !unverified.contains(&node) && (live(node) || (!ready && arriving(node)));
            // A leader that wants to leave goes on until a replica in sync can take over.
            if stays.is_none() || record.isr.iter().any(|node| able(*node)) {
                elect(record, able, least);
            }
        }
    }
    // Only when nobody can lead who has everything. The one with most may have been taken off the partition since it was asked.
    if let Some(Wanted::Unclean(node)) = wanted
        && record.leader.is_none()
        && record.replicas.contains(&node)
        && brokers.may_serve(node, at)
    {
        record.eligible.clear();
        record.isr = vec![node];
        lead(record, Some(node));
        record.unclean = true;
    }
}

/// Elects the first able replica in sync; else one that is eligible, which is then the only one in sync; else nobody. But for
/// the last of a leaderless partition a new epoch begins.
pub fn elect(record: &mut PartitionRecord, able: impl Fn(u32) -> bool, least: u32) {
    let first = |nodes: &[u32]| {
        let mut assigned = record.replicas.iter().copied();
        assigned.find(|node| nodes.contains(node) && able(*node))
    };
    match (first(&record.isr), first(&record.eligible)) {
        (Some(node), _) => lead(record, Some(node)),
        (None, Some(node)) => {
            set_isr(record, vec![node], least);
            lead(record, Some(node));
        }
        (None, None) if record.leader.is_some() => lead(record, None),
        (None, None) => {}
    }
}

/// A new epoch begins.
fn lead(record: &mut PartitionRecord, leader: Option<u32>) {
    record.leader = leader;
    record.leader_epoch += 1;
    record.unclean = false;
}
