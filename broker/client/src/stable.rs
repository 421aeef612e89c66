//! Last stable offsets, where a committed read ends. Only Kafka's ListOffsets has them.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Instant;

use ringfence_engine::types::{Offset, PartitionId, TopicId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::offsets::{
    ListOffsetsRequest, ListOffsetsResponse, PartitionTime, TopicTimes,
};
use ringfence_protocol::native::{Isolation, NodeId, TIMESTAMP_LATEST};
use tokio::sync::Mutex;

use super::transport::Transport;
use super::{Client, ClientError};

/// Concurrent lookups at one leader share a request, and none waits for another leader.
pub struct StableOffsets {
    client: Client,
    leaders: RefCell<HashMap<NodeId, Rc<Mutex<AtLeader>>>>,
}

struct AtLeader {
    transport: Transport,
    last: Option<Inquiry>,
}

/// A request for all partitions of a topic that one broker leads.
struct Inquiry {
    topic: TopicId,
    sent_at: Instant,
    response: Result<ListOffsetsResponse, ClientError>,
}

impl StableOffsets {
    pub fn new(client: &Client) -> StableOffsets {
        StableOffsets {
            client: client.clone(),
            leaders: RefCell::default(),
        }
    }

    pub async fn get(&self, partition: PartitionId) -> Result<Offset, ClientError> {
        self.client.retry_at_leader(|| self.attempt(partition)).await
    }

    async fn attempt(&self, partition: PartitionId) -> Result<Offset, ClientError> {
        let began = Instant::now();
        let leader = self.client.topology().leader(partition);
        let node = leader.ok_or(ClientError::NoLeader(partition))?.node;
        let leader = self.at(node);
        let mut leader = leader.lock().await;
        let is_fresh = |it: &Inquiry| it.topic == partition.topic && it.sent_at >= began;
        let inquiry = match leader.last.take().filter(is_fresh) {
            Some(inquiry) => inquiry,
            None => Inquiry {
                topic: partition.topic,
                sent_at: Instant::now(),
                response: self.request(&mut leader.transport, node, partition).await,
            },
        };
        leader.last.insert(inquiry).offset_of(partition)
    }

    fn at(&self, node: NodeId) -> Rc<Mutex<AtLeader>> {
        let new = || {
            Rc::new(Mutex::new(AtLeader {
                transport: self.client.transport(),
                last: None,
            }))
        };
        Rc::clone(self.leaders.borrow_mut().entry(node).or_insert_with(new))
    }

    async fn request(
        &self,
        transport: &mut Transport,
        node: NodeId,
        partition: PartitionId,
    ) -> Result<ListOffsetsResponse, ClientError> {
        let address = self.client.topology().address(node);
        let address = address.ok_or(ClientError::UnknownNode(node))?;
        let led = self.client.topology().led_by(node, partition.topic);
        let (name, indexes) = led.ok_or(ClientError::NoLeader(partition))?;
        let partitions = indexes.into_iter().map(|index| PartitionTime {
            index: index.cast_signed(),
            current_epoch: -1,
            timestamp: TIMESTAMP_LATEST,
        });
        let request = ListOffsetsRequest {
            isolation: Isolation::Committed as i8,
            topics: vec![TopicTimes {
                name,
                partitions: partitions.collect(),
            }],
            ..ListOffsetsRequest::default()
        };
        transport
            .call(&address, Api::ListOffsets.header(6), &request)
            .await
    }
}

impl Inquiry {
    fn offset_of(&self, partition: PartitionId) -> Result<Offset, ClientError> {
        let response = self.response.as_ref().map_err(Clone::clone)?;
        let mut found = response.topics.iter().flat_map(|topic| &topic.partitions);
        let found = found.find(|it| it.index == partition.index.cast_signed());
        let found = found.ok_or(ClientError::NoLeader(partition))?;
        if found.error == 0 {
            return Ok(Offset(found.offset.cast_unsigned()));
        }
        Err(match WireError::from_code(found.error) {
            // A broker may not know a new topic yet.
            Some(WireError::UnknownTopicOrPartition) => ClientError::NoLeader(partition),
            Some(error @ WireError::OffsetNotAvailable) => ClientError::refused(
                error,
                "its leader cannot tell yet which transactions are committed; `ringfence cluster` shows whether it is damaged",
            ),
            error => ClientError::refused(error.unwrap_or(WireError::UnknownServerError), ""),
        })
    }
}
