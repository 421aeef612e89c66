//! Lists, describes and aborts transactions.

use super::{GroupClient, Result, check, retry};
use crate::protocol::kafka::Api;
use crate::protocol::kafka::offsets::{InitProducerIdRequest, InitProducerIdResponse};
use crate::protocol::kafka::transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction, ListTransactionsRequest,
    ListTransactionsResponse, ListedTransaction,
};

impl GroupClient {
    /// The transactional ids that this client's brokers coordinate, sorted.
    pub(crate) async fn transactions(&mut self) -> Result<Vec<ListedTransaction>> {
        let (request, mut all) = (ListTransactionsRequest::default(), Vec::new());
        for broker in self.brokers.clone() {
            let listed = retry(async || {
                let header = Api::ListTransactions.header(0);
                let listed: ListTransactionsResponse = self.transport.call(&broker, header, &request).await?;
                check(listed.error, None).map(|()| listed.transactions)
            });
            all.extend(listed.await?);
        }
        all.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        Ok(all)
    }

    pub(crate) async fn describe_transaction(&mut self, id: &str) -> Result<DescribedTransaction> {
        let request = DescribeTransactionsRequest {
            transactional_ids: vec![id.to_owned()],
        };
        let verdict = |response: &DescribeTransactionsResponse| {
            (response.transactions.iter()).try_for_each(|described| check(described.error, None))
        };
        let response = self.call_coordinator(id, (Api::DescribeTransactions, 0), &request, verdict);
        Ok(response.await?.transactions.pop().unwrap_or_default())
    }

    /// Starts a new epoch, which aborts the open transaction and fences its producer.
    pub(crate) async fn fence_producer(&mut self, id: &str, timeout_ms: i32) -> Result<()> {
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
