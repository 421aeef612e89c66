//! Tells the cluster's bucket from any other, and checks the cluster's [claim](super::claim) to it. One listing shows both, and every
//! change of the bucket waits for a recent one.
//!
//! The bucket has an object that is named after its identity, and each tiered topic records that identity in the metadata. Until one
//! does, the cluster's bucket is the one in which most of its brokers have left their marks.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::sync::Arc;

use super::bucket::{ClusterPrefix, LISTING_KEYS, Op, Reply, TierError};
use super::claim::{Claim, Claimant, Permission, Version};
use super::context::{Backoff, Env};
use super::register::{self, Progress, Register};
use crate::limits::tuning::TierTuning;
use crate::metadata::stamp::Term;
use crate::metadata::topic::Topic;
use crate::settings::tier::BucketId;
use crate::{BufSlice, Canary, MonoTime, NodeId, Now, TopicId};

/// Obsolete versions of the claim are deleted once there are so many.
const OBSOLETE_CLAIMS: usize = 16;

/// What a bucket has below a [`ClusterPrefix`].
#[derive(Debug, Default)]
pub struct Marks {
    /// Two topics that are tiered at the same moment can each add one.
    pub identities: BTreeSet<BucketId>,
    pub brokers: BTreeSet<NodeId>,
    /// The number of the latest claim; 0 if there is none.
    pub(crate) claim: u64,
}

impl Marks {
    pub fn parse(keys: &[String]) -> Marks {
        let mut marks = Marks::default();
        marks.add(keys);
        marks
    }

    fn add(&mut self, keys: &[String]) {
        for key in keys {
            match key.rsplit('/').next().and_then(|it| it.split_once('-')) {
                Some(("identity", id)) => self.identities.extend(BucketId::parse(id)),
                Some(("broker", node)) => self.brokers.extend(node.parse::<NodeId>().ok()),
                _ => {}
            }
        }
        self.claim = register::numbers(keys).fold(self.claim, u64::max);
    }
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Listing(Marks),
    ReadingClaim(Marks),
    Marking,
    /// With whether the claim continues that of an earlier start.
    Claiming(Box<Register<Claim>>, bool),
    DeletingOldClaims,
}

type Next = Result<Option<(Step, Op)>, TierError>;

#[derive(Debug, Default)]
pub(super) struct Identity {
    /// This shard writes its broker's mark and claim.
    is_first_shard: bool,
    claimant: Arc<Claimant>,
    /// The topics with tiering enabled, and what they have recorded.
    topics: BTreeMap<TopicId, Option<BucketId>>,
    found: Option<Marks>,
    claim: Option<(u64, Claim)>,
    /// The identities that were recorded, and the claim that was held, before the listing in flight began.
    sought: BTreeSet<BucketId>,
    held: Option<Version>,
    /// The identities that the last listing did not show.
    absent: BTreeSet<BucketId>,
    /// Why the last listing allows no change, and until when it counts as recent.
    objection: Option<TierError>,
    recent_until: MonoTime,
    /// The holder of the claim, if that is not this cluster.
    displaced_by: Option<String>,
    /// Until then, a claim that does not know this broker's controller may only be late.
    doubt_until: Option<MonoTime>,
    to_create: Option<BucketId>,
    step: Step,
    due: MonoTime,
    backoff: Backoff,
    /// A bucket that refuses writes is still listed, so that objects can be deleted.
    write_backoff: Backoff,
}

impl Identity {
    pub(super) fn new(is_first_shard: bool, claimant: Arc<Claimant>) -> Identity {
        Identity {
            is_first_shard,
            claimant,
            ..Identity::default()
        }
    }

    pub(super) fn claimant(&self) -> &Claimant {
        &self.claimant
    }

    pub(super) fn backoffs(&self) -> [&Backoff; 2] {
        [&self.backoff, &self.write_backoff]
    }

    fn is_busy(&self) -> bool {
        !matches!(self.step, Step::Idle)
    }

    /// When it is due, on a shard that has no other work.
    pub(super) fn wake_at(&self, env: &Env<'_>) -> MonoTime {
        let is_needed =
            self.is_first_shard && (env.metadata.settings().tier.url.is_some() || !self.topics.is_empty());
        if is_needed && !self.is_busy() { self.due } else { MonoTime::MAX }
    }

    /// Returns whether the topic concerns the bucket.
    pub(super) fn on_topic(&mut self, topic: &Topic) -> bool {
        if !topic.config.tier().is_enabled {
            return self.forget_topic(topic.id);
        }
        let recorded = topic.state.tier.bucket;
        if self.topics.insert(topic.id, recorded) != Some(recorded) && recorded.is_none_or(|id| !self.has(id))
        {
            (self.due, self.recent_until) = (MonoTime::ZERO, MonoTime::ZERO);
        }
        true
    }

    /// The claim must get it, because new members are known by it.
    pub(super) fn on_term(&mut self, term: Term) {
        self.claimant.on_term(term);
        if self.is_first_shard {
            self.due = MonoTime::ZERO;
        }
    }

    pub(super) fn forget_topic(&mut self, topic: TopicId) -> bool {
        let was_tiered = self.topics.remove(&topic).is_some();
        if was_tiered && self.topics.is_empty() && !self.absent.is_empty() {
            (self.backoff, self.recent_until) = (Backoff::default(), MonoTime::ZERO);
        }
        was_tiered
    }

    fn has(&self, id: BucketId) -> bool {
        self.found.as_ref().is_some_and(|it| it.identities.contains(&id))
    }

    /// `Ok(false)` until the bucket has answered.
    fn check(&self, id: BucketId) -> Result<bool, TierError> {
        if self.absent.contains(&id) { Err(TierError::WrongBucket(id)) } else { Ok(self.has(id)) }
    }

    /// Whether this broker has seen the topic's bucket. A topic that has recorded none relies on its descriptor.
    pub(super) fn admits(&self, topic: TopicId) -> Result<bool, TierError> {
        self.topics
            .get(&topic)
            .copied()
            .flatten()
            .map_or(Ok(true), |id| self.check(id))
    }

    /// What a recent listing says: this is the cluster's bucket, and no copy of the cluster holds it. `Ok(false)` until there is one.
    pub(super) fn verify(&mut self, now: Now) -> Result<bool, TierError> {
        if now.instant() < self.recent_until {
            return self.objection.clone().map_or(Ok(true), Err);
        }
        if !self.is_busy() {
            self.due = self.due.min(now.instant());
        }
        Ok(false)
    }

    /// Whether an object may be created or deleted now.
    pub(super) fn permits_change(&mut self, now: Now) -> Result<bool, TierError> {
        Ok(self.verify(now)? && self.claimant.is_ready(now.instant()))
    }

    /// As of the last listing, however old.
    pub(super) fn displacement(&self) -> Option<TierError> {
        self.displaced_by.clone().map(TierError::Displaced)
    }

    /// Whether a further topic may be tiered in the bucket that this broker has just [verified](Self::verify).
    pub(super) fn admits_new(&self, env: &Env<'_>, topic: &Topic) -> Result<bool, TierError> {
        let Some(found) = &self.found else {
            return Ok(false);
        };
        if Canary::AnyBucketIsTrusted.is_on() {
            return Ok(true);
        }
        if let Some(id) = self.topics.values().flatten().next() {
            return self.check(*id);
        }
        let (me, replicas) = (
            env.metadata.node().node,
            topic.partitions.iter().flat_map(|it| &it.replicas),
        );
        let brokers = BTreeSet::from_iter(env.metadata.brokers().keys().chain(replicas).copied());
        let others = Vec::from_iter(brokers.difference(&found.brokers).copied().filter(|it| *it != me));
        match 2 * others.len() < brokers.len() {
            true => Ok(true),
            false if self.is_busy() || self.due == MonoTime::ZERO => Ok(false),
            false => Err(TierError::Unshared(others)),
        }
    }

    /// The bucket has just shown this topic's descriptor, so it is the right one. Gives it an identity if it has none.
    pub(super) fn on_descriptor(&mut self, topic: TopicId) {
        let id = self.identity_for(topic);
        if !self.has(id) && self.found.is_some() && self.to_create.is_none() {
            (self.to_create, self.due) = (Some(id), MonoTime::ZERO);
        }
    }

    /// The identity that a topic should record, once the bucket has it.
    pub(super) fn of_topic(&self, topic: TopicId) -> Option<BucketId> {
        Some(self.identity_for(topic)).filter(|id| self.has(*id))
    }

    fn identity_for(&self, topic: TopicId) -> BucketId {
        let listed = self.found.as_ref().and_then(|it| it.identities.first());
        let recorded = self.topics.get(&topic).and_then(Option::as_ref);
        let of_others = || self.topics.values().flatten().next();
        recorded
            .or(listed)
            .or_else(of_others)
            .map_or(BucketId(topic), |it| *it)
    }

    pub(super) fn poll(&mut self, env: &Env<'_>, tuning: TierTuning) -> Option<Op> {
        if self.is_busy()
            || env.now.instant() < self.due
            || !self.backoff.is_over(env.now)
            || env.metadata.is_joining()
        {
            return None;
        }
        let is_settled = self.topics.values().all(Option::is_some);
        self.due = env
            .now
            .instant()
            .after_ms(if is_settled { tuning.purge_ms } else { tuning.settle_ms });
        self.sought = self.topics.values().flatten().copied().collect();
        let (step, op) = self.list(env);
        self.step = step;
        Some(op)
    }

    fn list(&mut self, env: &Env<'_>) -> (Step, Op) {
        self.held = self.claimant.held();
        (Step::Listing(Marks::default()), Op::list(prefix(env).directory()))
    }

    pub(super) fn on_result(
        &mut self,
        env: &Env<'_>,
        tuning: TierTuning,
        result: Result<Reply, TierError>,
    ) -> Option<Op> {
        let next = match replace(&mut self.step, Step::Idle) {
            Step::Idle => unreachable!("no operation is in flight"),
            Step::Listing(marks) => result.and_then(|it| self.on_listed(env, tuning, marks, it)),
            Step::ReadingClaim(marks) => result.and_then(|it| self.on_claim_read(env, tuning, marks, &it)),
            Step::Marking => Ok(self.after_write(env, result.map(drop))),
            Step::Claiming(register, is_restart) => {
                Ok(self.on_claiming(env, tuning, (register, is_restart), result))
            }
            // The next renewal tries again.
            Step::DeletingOldClaims => Ok(self.after_write(env, Ok(()))),
        };
        let (step, op) = next.inspect_err(|it| self.object(env, tuning, it)).ok()??;
        self.step = step;
        Some(op)
    }

    fn object(&mut self, env: &Env<'_>, tuning: TierTuning, error: &TierError) {
        self.backoff.on_failure(env, None, "use the bucket", error);
        self.conclude(env, tuning, Some(error.clone()));
        self.due = env.now.instant();
    }

    fn conclude(&mut self, env: &Env<'_>, tuning: TierTuning, objection: Option<TierError>) {
        self.objection = objection;
        // Otherwise a topic has appeared since the listing began.
        if self.due > MonoTime::ZERO {
            self.recent_until = env.now.instant().after_ms(tuning.proof_ms());
        }
    }

    fn on_listed(&mut self, env: &Env<'_>, tuning: TierTuning, mut marks: Marks, reply: Reply) -> Next {
        let keys = reply.into_names();
        marks.add(&keys);
        if let Some(after) = keys.get(LISTING_KEYS - 1).cloned() {
            let directory = prefix(env).directory();
            return Ok(Some((Step::Listing(marks), Op::List { directory, after })));
        }
        self.claim.take_if(|(number, _)| *number != marks.claim);
        if marks.claim > 0 && self.claim.is_none() {
            let key = register::key(&prefix(env).claims(), marks.claim);
            return Ok(Some((Step::ReadingClaim(marks), Op::Get(key, None))));
        }
        self.judge(env, tuning, marks)
    }

    fn on_claim_read(&mut self, env: &Env<'_>, tuning: TierTuning, marks: Marks, reply: &Reply) -> Next {
        let Reply::Bytes(bytes, _) = reply else {
            unreachable!("{reply:?} to a download")
        };
        let key = register::key(&prefix(env).claims(), marks.claim);
        self.claim = Some((marks.claim, register::decode(&key, bytes)?));
        self.judge(env, tuning, marks)
    }

    fn judge(&mut self, env: &Env<'_>, tuning: TierTuning, found: Marks) -> Next {
        self.absent = &self.sought - &found.identities;
        self.to_create.take_if(|it| found.identities.contains(it));
        let lacks_mark = !found.brokers.contains(&env.metadata.node().node);
        self.found = Some(found);
        if self.held.is_some() && self.claim.is_none() {
            self.to_create = None;
            return Err(TierError::Unclaimed);
        }
        let permission = self
            .claimant
            .permission(self.claim.as_ref(), self.held, &|| has_majority(env));
        if permission == Permission::Displaced(None) && self.awaits_term(env.now, tuning) {
            return Ok(None);
        }
        if let Permission::Displaced(note) = permission {
            return self.on_displaced(env, tuning, note);
        }
        (self.displaced_by, self.doubt_until) = (None, None);
        if let Some(id) = self.to_create.filter(|_| self.write_backoff.is_over(env.now)) {
            return Ok(Some(mark(prefix(env).identity(id))));
        }
        let wrong = self.absent.first().copied().map(TierError::WrongBucket);
        match wrong {
            Some(error) if self.absent == self.sought => return Err(error),
            // The other topics go on.
            Some(error) => self.object(env, tuning, &error),
            None => self.backoff = Backoff::default(),
        }
        self.conclude(env, tuning, None);
        Ok(self.plan_write(env, permission, lacks_mark))
    }

    /// The holders record a new controller's term a moment after a new member has it. Until then, that gets no verdict.
    fn awaits_term(&mut self, now: Now, tuning: TierTuning) -> bool {
        let is_behind = self
            .claim
            .as_ref()
            .is_some_and(|(_, it)| self.claimant.is_ahead_of(it));
        let awaits = is_behind
            && now.instant()
                < *self
                    .doubt_until
                    .get_or_insert(now.instant().after_ms(tuning.settle_ms));
        if awaits {
            self.recent_until = MonoTime::ZERO;
            self.backoff.pause(now);
            self.due = now.instant();
        }
        awaits
    }

    fn on_displaced(&mut self, env: &Env<'_>, tuning: TierTuning, note: Option<Claim>) -> Next {
        let holder = self.claim.as_ref().map(|(_, it)| it.holder()).unwrap_or_default();
        (self.displaced_by, self.to_create) = (Some(holder.clone()), None);
        self.write_backoff = Backoff::default();
        self.object(env, tuning, &TierError::Displaced(holder));
        Ok(note
            .filter(|_| self.is_first_shard)
            .map(|it| self.write_claim(env, it, false)))
    }

    fn plan_write(&mut self, env: &Env<'_>, permission: Permission, lacks_mark: bool) -> Option<(Step, Op)> {
        if let (Permission::Holds, Some((number, claim))) = (&permission, &self.claim)
            && self.is_first_shard
        {
            self.claimant.on_held(claim, *number);
            self.claimant.on_renewal_ended(env.now.instant());
        }
        let is_due = self.to_create.is_some()
            || (self.is_first_shard && (lacks_mark || permission != Permission::Holds));
        if !is_due {
            self.write_backoff = Backoff::default();
            return None;
        }
        if !self.write_backoff.is_over(env.now) {
            self.due = self.due.min(self.write_backoff.until());
            return None;
        }
        Some(match permission {
            Permission::Renews { next, is_restart } => self.write_claim(env, next, is_restart),
            _ => mark(prefix(env).broker(env.metadata.node().node)),
        })
    }

    fn write_claim(&self, env: &Env<'_>, next: Claim, is_restart: bool) -> (Step, Op) {
        let highest = self.claim.as_ref().map_or(0, |(number, _)| *number);
        let mut register = Box::new(Register::new(prefix(env).claims()));
        let op = register.skip_to(highest, highest + 1, next);
        (Step::Claiming(register, is_restart), op)
    }

    fn on_claiming(
        &mut self,
        env: &Env<'_>,
        tuning: TierTuning,
        (mut register, is_restart): (Box<Register<Claim>>, bool),
        result: Result<Reply, TierError>,
    ) -> Option<(Step, Op)> {
        let progress = result.and_then(|it| register.on_reply(it));
        if let Ok(Progress::Next(op)) = progress {
            return Some((Step::Claiming(register, is_restart), op));
        }
        if self.displaced_by.is_some() {
            return None;
        }
        if !matches!(progress, Err(TierError::Conflict)) {
            // A former holder goes on until its last listing is no longer recent.
            let wait_ms = if is_restart { 0 } else { tuning.proof_ms() };
            self.claimant
                .on_renewal_ended(env.now.instant().after_ms(wait_ms));
        }
        let Ok(Progress::Confirmed(claim, obsolete)) = progress else {
            return self.after_write(env, progress.map(drop));
        };
        self.claimant.on_held(&claim, register.number());
        self.claim = Some((register.number(), claim));
        if obsolete.len() < OBSOLETE_CLAIMS {
            return self.after_write(env, Ok(()));
        }
        let keys = obsolete
            .iter()
            .map(|it| register::key(&prefix(env).claims(), *it));
        Some((Step::DeletingOldClaims, Op::Delete(keys.collect())))
    }

    fn after_write(&mut self, env: &Env<'_>, result: Result<(), TierError>) -> Option<(Step, Op)> {
        match result {
            Ok(()) => {
                self.write_backoff = Backoff::default();
                return Some(self.list(env));
            }
            // Another broker or shard was faster.
            Err(TierError::Conflict) => self.write_backoff.pause(env.now),
            Err(error) => self.write_backoff.on_failure(env, None, "use the bucket", &error),
        }
        self.due = self.due.min(self.write_backoff.until());
        None
    }
}

fn prefix(env: &Env<'_>) -> ClusterPrefix {
    ClusterPrefix(env.cluster())
}

fn mark(key: String) -> (Step, Op) {
    (
        Step::Marking,
        Op::Create(key, vec![BufSlice::copy_of(b"ringfence\n")]),
    )
}

/// A recovered cluster has registered only the brokers that have started, so the replicas of its topics count too.
fn has_majority(env: &Env<'_>) -> bool {
    let live = env.metadata.brokers();
    let partitions = env.metadata.topics().flat_map(|it| &it.partitions);
    let all = BTreeSet::from_iter(live.keys().chain(partitions.flat_map(|it| &it.replicas)).copied());
    2 * live.len() > all.len()
}
