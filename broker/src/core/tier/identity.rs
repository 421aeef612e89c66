//! Tells the cluster's bucket from any other.
//!
//! The bucket has an object that is named after its identity, and each tiered topic records that identity in the metadata. Until one
//! does, the cluster's bucket is the one in which most of its brokers have left their names.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::TopicId;

use super::bucket::{ClusterPrefix, Op, Reply, TierError};
use super::context::{Backoff, Env};
use crate::canary::Mutant;
use crate::core::metadata::topic::Topic;
use crate::core::tuning::TierTuning;
use crate::ordered::{CollectTree, Tree};
use crate::protocol::native::NodeId;
use crate::settings::tier::BucketId;

/// What a bucket has below a [`ClusterPrefix`].
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// Two topics that are tiered at the same moment can each add one.
    pub(crate) identities: BTreeSet<BucketId>,
    pub(crate) brokers: BTreeSet<u32>,
}

impl Marks {
    pub(crate) fn parse(keys: &[String]) -> Marks {
        let mut marks = Marks::default();
        for key in keys {
            match key.rsplit('/').next().and_then(|it| it.split_once('-')) {
                Some(("identity", id)) => marks.identities.extend(BucketId::parse(id)),
                Some(("broker", node)) => marks.brokers.extend(node.parse::<u32>().ok()),
                _ => {}
            }
        }
        marks
    }
}

#[derive(Debug, Default)]
pub(super) struct Identity {
    /// This shard leaves its broker's name.
    signs: bool,
    /// The topics with tiering enabled, and what they have recorded.
    topics: BTreeMap<TopicId, Option<BucketId>>,
    found: Option<Marks>,
    /// Identities that were recorded before the listing in flight began.
    sought: BTreeSet<BucketId>,
    /// Those that the last listing did not show.
    absent: BTreeSet<BucketId>,
    to_create: Option<BucketId>,
    is_busy: bool,
    due: u64,
    backoff: Backoff,
}

impl Identity {
    pub(super) fn new(signs: bool) -> Identity {
        Identity {
            signs,
            ..Identity::default()
        }
    }

    pub(super) fn backoff(&self) -> &Backoff {
        &self.backoff
    }

    /// When it is due, on a shard that has no other work.
    pub(super) fn wake_at(&self, env: &Env<'_>) -> u64 {
        let is_needed = self.signs && (env.metadata.settings().tier.url.is_some() || !self.topics.is_empty());
        if is_needed && !self.is_busy {
            self.due
        } else {
            u64::MAX
        }
    }

    /// Returns whether the topic concerns the bucket.
    pub(super) fn on_topic(&mut self, topic: &Topic) -> bool {
        if !topic.config.tier().is_enabled {
            return self.forget_topic(topic.id);
        }
        let recorded = topic.config.tier_state().bucket;
        if self.topics.insert(topic.id, recorded) != Some(recorded) && recorded.is_none_or(|id| !self.has(id))
        {
            self.due = 0;
        }
        true
    }

    pub(super) fn forget_topic(&mut self, topic: TopicId) -> bool {
        let was_tiered = self.topics.remove(&topic).is_some();
        if was_tiered && self.topics.is_empty() {
            self.backoff = Backoff::default();
        }
        was_tiered
    }

    fn has(&self, id: BucketId) -> bool {
        self.found.as_ref().is_some_and(|it| it.identities.contains(&id))
    }

    /// `Ok(false)` until the bucket has answered.
    fn check(&self, id: BucketId) -> Result<bool, TierError> {
        match self.absent.contains(&id) {
            true => Err(TierError::WrongBucket(id)),
            false => Ok(self.has(id)),
        }
    }

    /// Whether this broker has seen the topic's bucket. A topic that has recorded none relies on its descriptor.
    pub(super) fn admits(&self, topic: TopicId) -> Result<bool, TierError> {
        self.topics
            .get(&topic)
            .copied()
            .flatten()
            .map_or(Ok(true), |id| self.check(id))
    }

    /// Whether a further topic may be tiered in the bucket that this broker sees.
    pub(super) fn admits_new(&self, env: &Env<'_>, topic: &Topic) -> Result<bool, TierError> {
        let Some(found) = &self.found else {
            return self.backoff.error().cloned().map_or(Ok(false), Err);
        };
        if Mutant::AnyBucketIsTrusted.is_on() {
            return Ok(true);
        }
        if let Some(id) = self.topics.values().flatten().next() {
            return self.check(*id);
        }
        let (me, replicas) = (
            env.metadata.node().node.0,
            topic.partitions.iter().flat_map(|it| &it.replicas),
        );
        let brokers = BTreeSet::from_items(env.metadata.brokers().keys().chain(replicas).copied());
        let others = Vec::from_iter(brokers.difference(&found.brokers).copied().filter(|it| *it != me));
        match 2 * others.len() < brokers.len() {
            true => Ok(true),
            false if self.is_busy || self.due == 0 => Ok(false),
            false => Err(TierError::Unshared(others)),
        }
    }

    /// The bucket has this topic's descriptor, so it is the right one. Returns its identity, which may have to be created first.
    pub(super) fn confirm(&mut self, topic: TopicId) -> Option<BucketId> {
        let found = &self.found.as_ref()?.identities;
        let recorded = self.topics.get(&topic).copied().flatten();
        let id = recorded.or(found.first().copied()).unwrap_or(BucketId(topic));
        if !self.has(id) && self.to_create.is_none() {
            (self.to_create, self.due) = (Some(id), 0);
        }
        self.has(id).then_some(id)
    }

    pub(super) fn poll(&mut self, env: &Env<'_>, tuning: TierTuning) -> Option<Op> {
        if self.is_busy
            || env.now.mono < self.due
            || !self.backoff.is_over(env.now)
            || env.metadata.is_joining()
        {
            return None;
        }
        let is_settled = self.topics.values().all(Option::is_some);
        self.due = env.now.after_ms(if is_settled {
            tuning.purge_ms
        } else {
            tuning.settle_ms
        });
        (self.is_busy, self.sought) = (true, self.topics.values().flatten().copied().collect_tree());
        Some(Op::list(prefix(env).directory()))
    }

    pub(super) fn on_result(&mut self, env: &Env<'_>, result: Result<Reply, TierError>) -> Option<Op> {
        let next = match result {
            Ok(Reply::Names(keys)) => self.on_listed(env, Marks::parse(&keys)),
            Ok(_) => Ok(Some(Op::list(prefix(env).directory()))),
            // Another shard has created the same identity.
            Err(TierError::Conflict) => {
                self.due = env.now.after_ms(super::REVIEW_MS);
                Ok(None)
            }
            Err(error) => Err(error),
        };
        match next {
            Ok(Some(op)) => return Some(op),
            Ok(None) => self.backoff = Backoff::default(),
            Err(error) => {
                self.backoff.on_failure(env, None, "use the bucket", &error);
                self.due = env.now.mono;
            }
        }
        self.is_busy = false;
        None
    }

    fn on_listed(&mut self, env: &Env<'_>, found: Marks) -> Result<Option<Op>, TierError> {
        let me: NodeId = env.metadata.node().node;
        let must_sign = self.signs && !found.brokers.contains(&me.0);
        self.absent = &self.sought - &found.identities;
        self.to_create.take_if(|it| found.identities.contains(it));
        self.found = Some(found);
        let key = match (self.to_create, self.absent.first()) {
            (Some(id), _) => prefix(env).identity(id),
            (None, Some(id)) => return Err(TierError::WrongBucket(*id)),
            (None, None) if must_sign => prefix(env).broker(me),
            (None, None) => return Ok(None),
        };
        Ok(Some(Op::Create(key, vec![BufSlice::copy_of(b"ringfence\n")])))
    }
}

fn prefix(env: &Env<'_>) -> ClusterPrefix {
    ClusterPrefix(env.metadata.node().cluster)
}
