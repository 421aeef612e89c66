//! Lists, describes and aborts transactions.
//!
//! Only an abort sends FindCoordinator. That request creates the transactions topic.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringfence_protocol::error::WireError;
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::offsets::{InitProducerIdRequest, InitProducerIdResponse};
use ringfence_protocol::kafka::transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction, ListTransactionsRequest,
    ListTransactionsResponse, ListedTransaction,
};
use ringfence_protocol::topic_name::TRANSACTIONS_TOPIC;

use super::{CHUNK, GroupClient, RETRY_PAUSE, Result, address, check, check_each, retry_for};

pub const ONGOING: &str = "Ongoing";
/// The states of a transaction that has not ended in all its partitions.
const OPEN_STATES: [&str; 3] = [ONGOING, "PrepareCommit", "PrepareAbort"];
/// Outlasts a failover.
const PATIENCE: Duration = Duration::from_secs(5);
const NO_COORDINATOR: GroupError = GroupError::NOT_AVAILABLE.because(
    "no broker coordinates this transactional id now; `ringfence cluster` shows whether one is down",
);

/// What the available coordinators know.
#[derive(Debug)]
pub struct Listing<T> {
    pub transactions: Vec<T>,
    /// Why others may be missing.
    pub errors: Vec<String>,
}

struct Coordinators {
    addresses: Vec<String>,
    /// Partitions of the transactions topic without a leader.
    offline: usize,
}

pub fn only_open() -> ListTransactionsRequest {
    ListTransactionsRequest {
        states: OPEN_STATES.map(str::to_owned).into(),
        ..ListTransactionsRequest::default()
    }
}

fn refusal<T>(error: GroupError) -> Result<T> {
    Err(super::GroupClientError::Refused {
        code: error.code,
        message: error.message.to_owned(),
    })
}

impl GroupClient {
    /// `None` before the first transactional producer. For a user who may not describe the topic, any broker may be one.
    async fn coordinators(&mut self) -> Result<Option<Coordinators>> {
        let mut metadata = self.metadata([TRANSACTIONS_TOPIC]).await?;
        let topic = metadata.topics.pop().unwrap_or_default();
        if topic.error == WireError::UnknownTopicOrPartition.code() {
            return Ok(None);
        }
        let leaders = || topic.partitions.iter().map(|partition| partition.leader);
        let mut brokers = metadata.brokers;
        brokers.retain(|broker| topic.error != 0 || leaders().any(|node| node == broker.node));
        Ok(Some(Coordinators {
            addresses: brokers
                .iter()
                .map(|broker| address(&broker.host, broker.port))
                .collect(),
            offline: leaders()
                .filter(|node| brokers.iter().all(|broker| broker.node != *node))
                .count(),
        }))
    }

    /// Whether it is certain that the cluster has never had a transactional producer.
    pub async fn has_no_transactions(&mut self) -> bool {
        matches!(self.coordinators().await, Ok(None))
    }

    /// The transactional ids that match, sorted. Waits a little for coordinators that are unavailable.
    pub async fn transactions(
        &mut self,
        filter: &ListTransactionsRequest,
    ) -> Result<Listing<ListedTransaction>> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let listing = self.ask_coordinators(async |client, broker| client.list_at(broker, filter).await);
            let mut listing = listing.await?;
            if listing.errors.is_empty() || Instant::now() >= deadline {
                listing.transactions = by_id(listing.transactions, |listed| &listed.transactional_id);
                return Ok(listing);
            }
            tokio::time::sleep(10 * RETRY_PAUSE).await;
        }
    }

    /// Up to `limit` open transactions of each coordinator, oldest first.
    pub async fn open_transactions(&mut self, limit: usize) -> Result<Listing<DescribedTransaction>> {
        let mut has_more = false;
        let listing = self.ask_coordinators(async |client, broker| {
            let (listed, mut all) = (client.list_at(broker, &only_open()).await?, Vec::new());
            has_more |= listed.len() > limit;
            for chunk in listed[..listed.len().min(limit)].chunks(CHUNK) {
                let ids = chunk.iter().map(|listed| listed.transactional_id.clone());
                all.extend(client.describe_at(broker, ids.collect()).await?);
            }
            // Some have ended since they were listed.
            all.retain(|described| OPEN_STATES.contains(&&*described.state));
            Ok(all)
        });
        let mut listing = listing.await?;
        listing.transactions = by_id(listing.transactions, |described| &described.transactional_id);
        listing.transactions.sort_by_key(|described| described.started_ms);
        listing.errors.extend(has_more.then(|| {
            format!(
                "a broker has over {limit} open transactions; `ringfence transactions list --open` shows all"
            )
        }));
        Ok(listing)
    }

    async fn ask_coordinators<T>(
        &mut self,
        mut ask: impl AsyncFnMut(&mut GroupClient, &str) -> Result<Vec<T>>,
    ) -> Result<Listing<T>> {
        let (mut transactions, mut errors) = (Vec::new(), Vec::new());
        if let Some(Coordinators { addresses, offline }) = self.coordinators().await? {
            errors.extend((offline > 0).then(|| {
                format!("{offline} partition(s) of {TRANSACTIONS_TOPIC} have no leader; `ringfence cluster` shows why")
            }));
            for broker in addresses {
                match ask(self, &broker).await {
                    Ok(found) => transactions.extend(found),
                    Err(error) => errors.push(error.to_string()),
                }
            }
        }
        Ok(Listing { transactions, errors })
    }

    async fn list_at(
        &mut self,
        broker: &str,
        filter: &ListTransactionsRequest,
    ) -> Result<Vec<ListedTransaction>> {
        let header = Api::ListTransactions.header(0);
        let listed: ListTransactionsResponse = self.transport.call(broker, header, filter).await?;
        check(listed.error, None).map(|()| listed.transactions)
    }

    async fn describe_at(
        &mut self,
        broker: &str,
        transactional_ids: Vec<String>,
    ) -> Result<Vec<DescribedTransaction>> {
        let header = Api::DescribeTransactions.header(0);
        let request = DescribeTransactionsRequest { transactional_ids };
        let response: DescribeTransactionsResponse = self.transport.call(broker, header, &request).await?;
        check_each(&response.transactions, |it| it.error)?;
        Ok(response.transactions)
    }

    pub async fn describe_transaction(&mut self, id: &str) -> Result<DescribedTransaction> {
        let attempt = async || {
            let Some(coordinators) = self.coordinators().await? else {
                return refusal(GroupError::TRANSACTIONAL_ID_NOT_FOUND);
            };
            for broker in coordinators.addresses {
                match self.describe_at(&broker, vec![id.to_owned()]).await {
                    Err(error) if error.is_retriable() => {}
                    result => return Ok(result?.pop().unwrap_or_default()),
                }
            }
            refusal(NO_COORDINATOR)
        };
        retry_for(PATIENCE, attempt).await
    }

    /// Starts a new epoch, which aborts the open transaction and fences its producer.
    pub async fn fence_producer(&mut self, id: &str, timeout_ms: i32) -> Result<()> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.to_owned()),
            transaction_timeout_ms: timeout_ms,
            ..InitProducerIdRequest::default()
        };
        let verdict = |response: &InitProducerIdResponse| check(response.error, None);
        self.call_coordinator(id, (Api::InitProducerId, 4), &request, verdict)
            .await
            .map(drop)
    }
}

/// Sorts, and keeps one item per id: during a failover two brokers may report the same.
fn by_id<T>(items: Vec<T>, id: impl Fn(&T) -> &String) -> Vec<T> {
    let unique = BTreeMap::from_iter(items.into_iter().map(|item| (id(&item).clone(), item)));
    unique.into_values().collect()
}
