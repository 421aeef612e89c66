//! The console's view of the cluster. All viewers share it, so the shards' work does not grow with their number.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_client::broker_state::metric;
use ringfence_client::groups::{ClusterLags, GroupClient, Listing, Positions, address};
use ringfence_client::{Client, ClientConfig, ClusterView};
use ringfence_engine::io::uring::now;
use ringfence_engine::types::{ShardId, TopicId};
use ringfence_protocol::kafka::transactions::DescribedTransaction;
use ringfence_protocol::native::balance::BalanceStatus;
use ringfence_protocol::native::traffic::{Sort, Traffic, TrafficRequest};
use ringfence_protocol::native::{BrokerInfo, NodeId, PartitionStatus, ShardStatus, TopicSetting};
use ringfence_protocol::topic_name::TRANSACTIONS_TOPIC;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use super::OwnBroker;
use super::api::ApiError;

/// How long a broker may take to respond.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);
const MIN_AGE: Duration = Duration::from_secs(1);
/// Shards spend a few microseconds per partition on a snapshot; this keeps that below 1 % of their time.
const AGE_PER_PARTITION: Duration = Duration::from_micros(1000);
/// The same for consumer groups.
const AGE_PER_GROUP: Duration = Duration::from_millis(10);
/// How long the list of groups waits for coordinators that move or load.
const COORDINATOR_PATIENCE: Duration = Duration::from_secs(1);
const AGE_PER_TRANSACTION: Duration = Duration::from_millis(1);
const MAX_TRANSACTIONS_PER_BROKER: usize = 5000;
/// How long a page waits for a broker without which it can still be shown.
pub(super) const OPTIONAL_TIMEOUT: Duration = Duration::from_millis(750);
/// No rate is computed from counters older than this.
const MAX_RATE_INTERVAL: Duration = Duration::from_secs(120);
/// Rows of each kind per shard: more than a page, because a source may lead overall without leading on any shard.
pub(super) const TRAFFIC_ROWS: usize = 200;
/// Reads of whole topics at a time. They share the console's thread with all other pages.
const MAX_SCANS: usize = 4;

/// With the reasons why shards are missing from it.
type TrafficReport = (Traffic, Vec<String>);
type Shards = BTreeMap<(NodeId, ShardId), ShardStatus>;

pub(super) struct Snapshot {
    pub(super) client: Client,
    pub(super) view: ClusterView,
    pub(super) time_ms: i64,
    taken: Instant,
    names: HashMap<TopicId, String>,
    settings: RefCell<HashMap<String, Rc<[TopicSetting]>>>,
    stable_offsets: RefCell<HashMap<String, Rc<Positions>>>,
    /// The shards of the previous snapshot, and its age in seconds.
    earlier: Option<(Shards, f64)>,
}

impl Snapshot {
    fn new(client: Client, view: ClusterView, earlier: Option<&Snapshot>) -> Snapshot {
        let earlier = earlier
            .filter(|earlier| earlier.taken.elapsed() < MAX_RATE_INTERVAL)
            .map(|earlier| {
                let shards = earlier
                    .view
                    .info
                    .shards
                    .iter()
                    .map(|shard| ((shard.node, shard.shard), shard.clone()));
                (shards.collect(), earlier.taken.elapsed().as_secs_f64())
            });
        Snapshot {
            names: view
                .info
                .topics
                .iter()
                .map(|topic| (topic.id, topic.name.clone()))
                .collect(),
            settings: RefCell::default(),
            stable_offsets: RefCell::default(),
            client,
            view,
            time_ms: now().wall_ms,
            taken: Instant::now(),
            earlier,
        }
    }

    /// All partitions, with their topic names.
    pub(super) fn partitions(&self) -> impl Iterator<Item = (&str, &PartitionStatus)> {
        let partitions = self.view.info.partitions.iter();
        partitions.filter_map(|status| Some((self.names.get(&status.partition.topic)?.as_str(), status)))
    }

    /// The shards on which a metric is not zero, and its value.
    pub(super) fn nonzero(&self, name: &str) -> impl Iterator<Item = (&ShardStatus, u64)> {
        let shards = self.view.info.shards.iter();
        shards.filter_map(move |shard| Some((shard, metric(shard, name).filter(|value| *value > 0)?)))
    }

    /// A counter's rate per second; `None` for the first snapshot and after a broker restart.
    pub(super) fn rate(&self, shard: &ShardStatus, counter: &str) -> Option<f64> {
        let (shards, seconds) = self.earlier.as_ref()?;
        let before = metric(shards.get(&(shard.node, shard.shard))?, counter)?;
        Some((metric(shard, counter)?.checked_sub(before)? as f64 / seconds).round())
    }

    /// The response lists all partitions too, so it is requested once per snapshot.
    pub(super) async fn settings(&self, topic: &str) -> Result<Rc<[TopicSetting]>, ApiError> {
        if let Some(settings) = self.settings.borrow().get(topic) {
            return Ok(Rc::clone(settings));
        }
        let settings: Rc<[TopicSetting]> = self.client.describe_topic(topic).await?.settings.into();
        self.settings
            .borrow_mut()
            .insert(topic.to_owned(), Rc::clone(&settings));
        Ok(settings)
    }

    /// The last stable offsets that a topic's leaders report in time; `None` in a cluster without transactions.
    pub(super) async fn stable_offsets(&self, topic: &str) -> Option<Rc<Positions>> {
        self.names.values().find(|name| *name == TRANSACTIONS_TOPIC)?;
        if let Some(offsets) = self.stable_offsets.borrow().get(topic) {
            return Some(Rc::clone(offsets));
        }
        let (mut client, any) = (self.impatient_client(), (topic.to_owned(), 0));
        let found = tokio::time::timeout(REQUEST_TIMEOUT, client.stable_offsets([&any].into_iter())).await;
        let offsets = Rc::new(found.ok().and_then(Result::ok).unwrap_or_default());
        self.stable_offsets
            .borrow_mut()
            .insert(topic.to_owned(), Rc::clone(&offsets));
        Some(offsets)
    }

    pub(super) fn group_client(&self) -> GroupClient {
        let silent = self.view.silent.iter().map(|node| node.0.cast_signed());
        GroupClient::new(self.addresses(), self.client.transport()).without(silent.collect())
    }

    fn impatient_client(&self) -> GroupClient {
        GroupClient::new(
            self.addresses(),
            self.client.transport().with_timeout(OPTIONAL_TIMEOUT),
        )
    }

    fn responsive(&self) -> impl Iterator<Item = &BrokerInfo> {
        let brokers = self.view.info.brokers.iter();
        brokers.filter(|broker| !self.view.silent.contains(&broker.node))
    }

    fn addresses(&self) -> Vec<String> {
        self.responsive()
            .map(|broker| address(&broker.host, broker.port.into()))
            .collect()
    }

    pub(super) async fn traffic(&self, request: &TrafficRequest) -> Result<TrafficReport, ApiError> {
        let brokers: Vec<_> = self.responsive().cloned().collect();
        let (traffic, mut errors) = self.client.traffic(&brokers, request, OPTIONAL_TIMEOUT).await?;
        errors.extend(
            self.view
                .silent
                .iter()
                .map(|node| format!("broker {node} does not respond")),
        );
        Ok((traffic, errors))
    }
}

/// A value that one caller at a time loads. The loader also returns its time to live.
struct Cached<T>(Mutex<Option<(Instant, Rc<T>)>>);

impl<T> Cached<T> {
    /// The next loader still gets the value.
    async fn expire(&self) {
        if let Some((expires, _)) = self.0.lock().await.as_mut() {
            *expires = Instant::now();
        }
    }

    async fn get(
        &self,
        load: impl AsyncFnOnce(Option<&T>) -> Result<(T, Duration), ApiError>,
    ) -> Result<Rc<T>, ApiError> {
        let mut cached = self.0.lock().await;
        if let Some((_, value)) = cached.as_ref().filter(|(expires, _)| Instant::now() < *expires) {
            return Ok(Rc::clone(value));
        }
        let (value, age) = load(cached.as_ref().map(|(_, value)| &**value)).await?;
        Ok(Rc::clone(
            &cached
                .insert((Instant::now() + age.max(MIN_AGE), Rc::new(value)))
                .1,
        ))
    }
}

pub(super) struct Cluster {
    broker: OwnBroker,
    snapshot: Cached<Snapshot>,
    /// Valid while the brokers need not be asked again whether they respond.
    roll_call: Cached<()>,
    groups: Cached<ClusterLags>,
    transactions: Cached<Listing<DescribedTransaction>>,
    /// One for each [`Sort`].
    traffic: [Cached<TrafficReport>; 3],
    balance: Cached<Option<BalanceStatus>>,
    scans: Semaphore,
}

impl Cluster {
    pub(super) fn new(broker: OwnBroker) -> Cluster {
        Cluster {
            broker,
            snapshot: Cached(Mutex::default()),
            roll_call: Cached(Mutex::default()),
            groups: Cached(Mutex::default()),
            transactions: Cached(Mutex::default()),
            traffic: std::array::from_fn(|_| Cached(Mutex::default())),
            balance: Cached(Mutex::default()),
            scans: Semaphore::new(MAX_SCANS),
        }
    }

    pub(super) fn own_node(&self) -> u32 {
        self.broker.node
    }

    /// A new client has current metadata and certificates, and no connection to a broker that has frozen since.
    pub(super) async fn connect(&self) -> Result<Client, ApiError> {
        let config = ClientConfig {
            connect_timeout: REQUEST_TIMEOUT,
            retry_deadline: REQUEST_TIMEOUT,
            ..ClientConfig::of(ringfence_protocol::native::scenario::BROKER, &self.broker.address)
        };
        Ok(Client::connect_with(config, (self.broker.credentials)()).await?)
    }

    pub(super) async fn snapshot(&self) -> Result<Rc<Snapshot>, ApiError> {
        let load = async |earlier: Option<&Snapshot>| {
            let client = self.connect().await?;
            let view = client.cluster_view(REQUEST_TIMEOUT).await?;
            let age = AGE_PER_PARTITION.mul_f64(view.info.partitions.len() as f64);
            Ok((Snapshot::new(client, view, earlier), age))
        };
        self.snapshot.get(load).await
    }

    /// For the pages that call brokers live. The snapshot of a large cluster would outlast a broker's freeze by many seconds.
    ///
    /// A missed roll call only leads to a new snapshot, so it cannot accuse a broker that is busy or distant.
    pub(super) async fn checked_snapshot(&self) -> Result<Rc<Snapshot>, ApiError> {
        let call = async |_: Option<&()>| {
            let snapshot = self.snapshot().await?;
            let is_fresh = snapshot.taken.elapsed() < MIN_AGE;
            if !is_fresh
                && !snapshot
                    .client
                    .still_respond(&snapshot.view, REQUEST_TIMEOUT)
                    .await
            {
                self.snapshot.expire().await;
            }
            Ok(((), MIN_AGE))
        };
        self.roll_call.get(call).await?;
        self.snapshot().await
    }

    pub(super) fn begin_scan(&self) -> Result<SemaphorePermit<'_>, ApiError> {
        self.scans.try_acquire().map_err(|_| {
            ApiError::Unavailable(format!(
                "the console reads at most {MAX_SCANS} topics at a time; retry in a moment"
            ))
        })
    }

    pub(super) async fn traffic(&self, sort: Sort) -> Result<Rc<TrafficReport>, ApiError> {
        let request = TrafficRequest {
            limit: TRAFFIC_ROWS,
            sort,
            topic: None,
        };
        let load =
            async |_: Option<&TrafficReport>| Ok((self.snapshot().await?.traffic(&request).await?, MIN_AGE));
        self.traffic[sort as usize].get(load).await
    }

    pub(super) async fn balance(&self, snapshot: &Snapshot) -> Result<Rc<Option<BalanceStatus>>, ApiError> {
        let load = async |_: Option<&Option<BalanceStatus>>| {
            Ok((snapshot.client.balance_status(&snapshot.view).await, MIN_AGE))
        };
        self.balance.get(load).await
    }

    pub(super) async fn groups(&self) -> Result<Rc<ClusterLags>, ApiError> {
        let load = async |_: Option<&ClusterLags>| {
            let mut client = self.snapshot().await?.group_client();
            let lags = client.cluster_lags(COORDINATOR_PATIENCE).await?;
            let age = AGE_PER_GROUP.mul_f64(lags.groups.len() as f64);
            Ok((lags, age))
        };
        self.groups.get(load).await
    }

    pub(super) async fn transactions(&self) -> Result<Rc<Listing<DescribedTransaction>>, ApiError> {
        let load = async |_: Option<&Listing<DescribedTransaction>>| {
            let mut client = self.snapshot().await?.impatient_client();
            let open = client.open_transactions(MAX_TRANSACTIONS_PER_BROKER).await?;
            let age = AGE_PER_TRANSACTION.mul_f64(open.transactions.len() as f64);
            Ok((open, age))
        };
        self.transactions.get(load).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn loads(cached: &Cached<u32>) -> u32 {
        let load =
            async |earlier: Option<&u32>| Ok((earlier.map_or(1, |it| it + 1), Duration::from_secs(3600)));
        *cached.get(load).await.expect("a value")
    }

    #[tokio::test]
    async fn an_expired_value_is_loaded_again_at_once() {
        let cached = Cached(Mutex::default());
        assert_eq!([loads(&cached).await, loads(&cached).await], [1, 1]);
        cached.expire().await;
        assert_eq!(loads(&cached).await, 2);
    }
}
