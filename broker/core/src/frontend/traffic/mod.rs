//! Counts a shard's requests by topic, client and connection.

mod account;
mod report;
mod stopwatch;

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

use crate::TopicId;
use crate::metadata_cache::MetadataCache;
use crate::security::Caller;
use crate::security::acl::MAX_TEXT_BYTES;
use crate::stats::ShardStats;
use crate::stats::meter::{Count, Meter};
pub(crate) use account::Account;
pub(crate) use stopwatch::Stopwatch;

/// Clients without a connection are remembered up to this number, and for this long.
const MAX_IDLE_CLIENTS: usize = 1_000;
const IDLE_NS: u64 = 300_000_000_000;
/// Longer client ids are cut here, beyond any name that can have a quota.
const MAX_ID_BYTES: usize = MAX_TEXT_BYTES + 1;

/// A user with a client id.
#[derive(Debug)]
struct Client {
    user: String,
    id: Vec<u8>,
    meter: Meter,
}

#[derive(Debug)]
pub(crate) struct Accounting {
    clients: BTreeMap<(String, Vec<u8>), Arc<Client>>,
    sweep_at_len: usize,
    /// The same meters as in `stats`, without its lock.
    topics: foldhash::HashMap<TopicId, Arc<Meter>>,
    stats: Arc<ShardStats>,
}

impl Accounting {
    pub(crate) fn new(stats: Arc<ShardStats>) -> Accounting {
        Accounting {
            clients: BTreeMap::new(),
            sweep_at_len: 0,
            topics: foldhash::HashMap::default(),
            stats,
        }
    }

    /// The account of a connection's request. `slot` keeps it for the next.
    #[inline]
    pub(crate) fn account<'a>(
        &mut self,
        now: u64,
        metadata: &MetadataCache,
        slot: &'a mut Option<Arc<Account>>,
        (caller, client_id): (&Arc<Caller>, &[u8]),
    ) -> &'a Arc<Account> {
        let id = &client_id[..client_id.len().min(MAX_ID_BYTES)];
        let outdated = slot.take_if(|it| {
            it.security_version != metadata.security_version()
                || !Arc::ptr_eq(&it.caller, caller)
                || it.client.id != id
        });
        slot.get_or_insert_with(|| self.open(now, metadata, outdated.as_deref(), (caller, id)))
    }

    #[cold]
    fn open(
        &mut self,
        now: u64,
        metadata: &MetadataCache,
        earlier: Option<&Account>,
        (caller, id): (&Arc<Caller>, &[u8]),
    ) -> Arc<Account> {
        if self.clients.len() >= self.sweep_at_len {
            self.sweep(now);
        }
        let user = caller
            .principal
            .strip_prefix("User:")
            .unwrap_or(&caller.principal);
        let new = |(user, id): &(String, Vec<u8>)| {
            Arc::new(Client {
                user: user.clone(),
                id: id.clone(),
                meter: Meter::default(),
            })
        };
        let security = metadata.security().filter(|_| !caller.is_broker);
        Arc::new(Account {
            client: Arc::clone(
                self.clients
                    .entry((user.to_owned(), id.to_vec()))
                    .or_insert_with_key(new),
            ),
            connection: earlier.map(|it| Arc::clone(&it.connection)).unwrap_or_default(),
            caller: Arc::clone(caller),
            security_version: metadata.security_version(),
            buckets: security.and_then(|it| it.quotas().buckets(now, user, &String::from_utf8_lossy(id))),
            wait_until: Default::default(),
            paid_at: Default::default(),
        })
    }

    /// Forgets clients without a connection, but for the recent ones with the most bytes.
    fn sweep(&mut self, now: u64) {
        let is_idle = |client: &Arc<Client>| Arc::strong_count(client) == 1;
        self.clients
            .retain(|_, client| !is_idle(client) || now < client.meter.active_at() + IDLE_NS);
        let bytes = |client: &Arc<Client>| client.meter.total().bytes_in + client.meter.total().bytes_out;
        let mut sizes: Vec<u64> = self
            .clients
            .values()
            .filter(|client| is_idle(client))
            .map(bytes)
            .collect();
        if let Some(excess) = sizes.len().checked_sub(MAX_IDLE_CLIENTS + 1) {
            let least = *sizes.select_nth_unstable(excess).1;
            self.clients
                .retain(|_, client| !is_idle(client) || bytes(client) > least);
        }
        self.sweep_at_len = self.clients.len() + MAX_IDLE_CLIENTS;
    }

    /// Counts the parts of one request. `amounts` gets those of a topic.
    #[inline]
    pub(crate) fn count_topics<T, const N: usize>(
        &mut self,
        (now, metadata): (u64, &MetadataCache),
        parts: &[T],
        topic: impl Fn(&T) -> TopicId,
        amounts: impl Fn(&[T]) -> [(Count, u64); N],
    ) {
        for run in parts.chunk_by(|a, b| topic(a) == topic(b)) {
            let id = topic(&run[0]);
            if let Some(meter) = self.topics.get(&id) {
                meter.add(now, amounts(run));
            } else if let Some(meter) = self.add_topic(metadata, id) {
                meter.add(now, amounts(run));
            }
        }
    }

    #[cold]
    fn add_topic(&mut self, metadata: &MetadataCache, id: TopicId) -> Option<&Meter> {
        let name = metadata.topic(id)?.name.clone();
        let meter = self.topics.entry(id).or_default();
        self.stats
            .topics
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(id, (name, Arc::clone(meter)));
        Some(meter)
    }

    pub(crate) fn topic_deleted(&mut self, id: TopicId) {
        self.topics.remove(&id);
        self.stats
            .topics
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&id);
    }
}
