//! Client quotas: which apply to a user and client id, and the buckets that all shards of a broker share.

mod bucket;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

pub(crate) use bucket::Bucket;

/// Unused buckets are kept up to this number.
const MIN_SWEEP: usize = 1_024;

/// What a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    ProducedBytes,
    FetchedBytes,
    /// Nanoseconds of a shard's thread.
    RequestTime,
}

impl Resource {
    pub const ALL: [Resource; 3] = [
        Resource::ProducedBytes,
        Resource::FetchedBytes,
        Resource::RequestTime,
    ];

    pub fn key(self) -> &'static str {
        match self {
            Resource::ProducedBytes => "producer_byte_rate",
            Resource::FetchedBytes => "consumer_byte_rate",
            Resource::RequestTime => "request_percentage",
        }
    }

    fn per_second(self, limit: f64) -> f64 {
        if self == Resource::RequestTime { limit * 1e7 } else { limit }
    }
}

/// One half of an [`Entity`].
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Name {
    /// All of them together.
    #[default]
    Absent,
    /// Each one that has no quota of its own.
    Default,
    Exact(String),
}

impl Name {
    /// Who shares a quota with `actual`.
    fn shared_by(&self, actual: &str) -> Name {
        if *self == Name::Absent { Name::Absent } else { Name::Exact(actual.to_owned()) }
    }
}

/// To whom a quota applies.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entity {
    pub user: Name,
    pub client_id: Name,
}

/// By [`Resource::key`].
pub(crate) type Limits = BTreeMap<String, f64>;

/// By [`Resource`].
pub(crate) type Buckets = [Option<Arc<Bucket>>; 3];

#[derive(Debug, Default)]
pub struct Quotas {
    entries: RedBlackTreeMapSync<Entity, Limits>,
    /// Locked when a connection names its client, not per request.
    in_use: Mutex<InUse>,
}

#[derive(Debug, Default)]
struct InUse {
    buckets: BTreeMap<(Resource, Entity), Arc<Bucket>>,
    sweep_at_len: usize,
}

/// A clone is about to change, so it starts without buckets, which have the old rates.
impl Clone for Quotas {
    fn clone(&self) -> Quotas {
        Quotas {
            entries: self.entries.clone(),
            in_use: Mutex::default(),
        }
    }
}

impl Quotas {
    pub(crate) fn insert(&mut self, entity: Entity, limits: Limits) {
        self.entries.insert_mut(entity, limits);
    }

    pub(crate) fn remove(&mut self, entity: &Entity) {
        self.entries.remove_mut(entity);
    }

    pub fn entries(&self) -> &RedBlackTreeMapSync<Entity, Limits> {
        &self.entries
    }

    /// The buckets of a client; `None` if it has no quota.
    pub(crate) fn buckets(&self, now: u64, user: &str, client_id: &str) -> Option<Buckets> {
        if self.entries.is_empty() {
            return None;
        }
        // Kafka's order of precedence.
        let names = |name: &str| [Name::Exact(name.to_owned()), Name::Default, Name::Absent];
        let entities = names(user).into_iter().flat_map(|user| {
            names(client_id).map(|client_id| Entity {
                user: user.clone(),
                client_id,
            })
        });
        let matching: Vec<_> = entities
            .filter_map(|entity| self.entries.get_key_value(&entity))
            .collect();
        let buckets = Resource::ALL.map(|resource| {
            let (entity, limit) = matching
                .iter()
                .find_map(|(entity, limits)| Some((entity, limits.get(resource.key())?)))?;
            let sharers = Entity {
                user: entity.user.shared_by(user),
                client_id: entity.client_id.shared_by(client_id),
            };
            Some(self.bucket(now, (resource, sharers), resource.per_second(*limit)))
        });
        buckets.iter().any(Option::is_some).then_some(buckets)
    }

    fn bucket(&self, now: u64, key: (Resource, Entity), per_second: f64) -> Arc<Bucket> {
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        if in_use.buckets.len() >= in_use.sweep_at_len {
            // A debt outlives its connections, unless a client invents ids by the thousand.
            let mut room = 16 * MIN_SWEEP;
            in_use.buckets.retain(|_, bucket| {
                room = room.saturating_sub(1);
                Arc::strong_count(bucket) > 1 || (bucket.debt(now) > 0 && room > 0)
            });
            in_use.sweep_at_len = MIN_SWEEP.max(2 * in_use.buckets.len());
        }
        Arc::clone(
            in_use
                .buckets
                .entry(key)
                .or_insert_with(|| Arc::new(Bucket::new(per_second))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(quotas: &Quotas, user: &str, client: &str) -> Arc<Bucket> {
        quotas.buckets(0, user, client).unwrap()[0].take().unwrap()
    }

    #[test]
    fn the_most_specific_quota_applies_and_decides_who_shares_it() {
        let names = |name: &str| [Name::Absent, Name::Default, Name::Exact(name.into())];
        let weakest_first = names("u").into_iter().flat_map(|user| {
            names("c").map(|client_id| Entity {
                user: user.clone(),
                client_id,
            })
        });
        let mut entries = RedBlackTreeMapSync::default();
        for (rate, entity) in (1..).map(|rank| rank * 1_000).zip(weakest_first.skip(1)) {
            entries.insert_mut(
                entity.clone(),
                Limits::from([("producer_byte_rate".into(), f64::from(rate))]),
            );
            let quotas = Quotas {
                entries: entries.clone(),
                ..Quotas::default()
            };
            let own = bucket(&quotas, "u", "c");
            assert_eq!(own.portion(), rate / 4, "{entity:?}");
            assert_eq!(
                Arc::ptr_eq(&own, &bucket(&quotas, "u", "d")),
                entity.client_id == Name::Absent
            );
            assert_eq!(
                Arc::ptr_eq(&own, &bucket(&quotas, "v", "c")),
                entity.user == Name::Absent
            );
            assert!(quotas.buckets(0, "u", "c").unwrap()[1].is_none());
        }
    }
}
