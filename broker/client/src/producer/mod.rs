//! The producer: fills batches, sends them to the owning shards, and retries without duplicates or reordering.
//!
//! Each partition has a [`lane`] with the retry rules, and a task that executes its steps. Lanes of one shard share a
//! connection, so their requests are pipelined.

mod lane;
mod receipt;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::uring::now;
use ringfence_engine::types::{Offset, PartitionId};
use tokio::sync::Notify;

use self::lane::{Identity, Lane, LaneConfig, Outcome, Step, Ticket};
pub use self::receipt::Totals;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Acks, CurrentLeader, ProduceBatch, ProduceRequest, Request, Response};

use self::receipt::{BatchMemory, Receipt};
use super::{Bytes, Client, ClientError};
use crate::executor::spawn_local;

/// How a producer batches and retries.
#[derive(Debug, Clone)]
pub struct ProducerConfig {
    /// When a batch counts as acknowledged. With [`Acks::None`] nothing is retried, and "stored" means "sent".
    pub acks: Acks,
    /// A batch is closed before it exceeds this many bytes. A single record may be larger.
    pub batch_bytes: usize,
    /// How long a batch that is not full waits for more records.
    pub linger: Duration,
    /// A batch not acknowledged this long after its first record has failed.
    pub delivery_timeout: Duration,
    /// How long the broker may wait for replication before it responds with `RequestTimedOut`.
    pub request_timeout: Duration,
    /// Batches in flight per partition; at most 5, the number that brokers remember to detect duplicates.
    pub in_flight: usize,
    /// Bytes not yet acknowledged before [`Producer::send`] waits.
    pub buffer_bytes: usize,
}

impl Default for ProducerConfig {
    fn default() -> ProducerConfig {
        ProducerConfig {
            acks: Acks::All,
            batch_bytes: 256 << 10,
            linger: Duration::from_millis(5),
            delivery_timeout: Duration::from_secs(120),
            request_timeout: Duration::from_secs(30),
            in_flight: 5,
            buffer_bytes: 32 << 20,
        }
    }
}

/// Batches that a broker remembers per producer and partition.
const MAX_IN_FLIGHT: usize = 5;

/// A record to send. The default has neither key nor value, and the current time.
#[derive(Debug, Clone, Copy)]
pub struct OutgoingRecord<'a> {
    /// Milliseconds since 1970, or -1.
    pub timestamp: i64,
    /// The key.
    pub key: Option<&'a [u8]>,
    /// The value.
    pub value: Option<&'a [u8]>,
}

impl Default for OutgoingRecord<'_> {
    fn default() -> Self {
        OutgoingRecord {
            timestamp: now().wall_ms,
            key: None,
            value: None,
        }
    }
}

/// The bytes of a record's key, value and headers.
pub fn payload_bytes(record: &NewRecord<'_>) -> usize {
    let length = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
    let headers = record
        .headers
        .iter()
        .map(|(name, value)| name.len() + length(*value));
    length(record.key) + length(record.value) + headers.sum::<usize>()
}

/// An upper bound of a record's encoded size: lengths and deltas take at most 32 bytes, and 8 more for each header.
pub fn max_record_bytes(record: &NewRecord<'_>) -> usize {
    payload_bytes(record) + 32 + 8 * record.headers.len()
}

/// Where a record or batch was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivered {
    /// Its partition.
    pub partition: PartitionId,
    /// Its offset (for a batch, the base offset). `None` with [`Acks::None`], or if only the acknowledgement of a later
    /// batch proved that it is stored.
    pub offset: Option<Offset>,
    /// When the acknowledgement arrived.
    pub at: Instant,
}

/// The pending result of a record or batch.
#[derive(Debug, Clone)]
pub struct Delivery {
    partition: PartitionId,
    receipt: Rc<Receipt>,
    index: u32,
}

impl Delivery {
    /// Waits for the acknowledgement.
    ///
    /// # Errors
    /// The record is not stored, although with [`ClientError::InDoubt`] it may be. All later records of its partition
    /// that were submitted before the failure fail too.
    pub async fn wait(&self) -> Result<Delivered, ClientError> {
        let (result, at) = self.receipt.wait().await;
        let base = result?;
        Ok(Delivered {
            partition: self.partition,
            offset: base.map(|base| base.plus(u64::from(self.index))),
            at,
        })
    }
}

/// Sends records. Dropping it abandons unacknowledged records; call [`Producer::flush`] first.
pub struct Producer {
    shared: Rc<Shared>,
    lanes: RefCell<HashMap<PartitionId, Rc<LaneHandle>>>,
    lane_config: LaneConfig,
    identity: Option<Identity>,
}

struct Shared {
    client: Client,
    config: ProducerConfig,
    budget: Rc<BatchMemory>,
    closed: Cell<bool>,
}

struct LaneHandle {
    partition: PartitionId,
    lane: RefCell<Lane>,
    wake: Notify,
    /// Leader hints from brokers that no longer lead the partition.
    leaders: RefCell<Vec<CurrentLeader>>,
}

impl Producer {
    /// Creates a producer with its own producer id.
    pub async fn new(client: &Client, config: ProducerConfig) -> Result<Producer, ClientError> {
        let idempotent = config.acks != Acks::None;
        let identity = if idempotent { Some(identity(client).await?) } else { None };
        let lane_config = LaneConfig {
            in_flight: config.in_flight.clamp(1, MAX_IN_FLIGHT),
            batch_bytes: config.batch_bytes,
            linger: config.linger,
            delivery_timeout: config.delivery_timeout,
            idempotent,
            codec: 0,
        };
        Ok(Producer {
            shared: Rc::new(Shared {
                client: client.clone(),
                budget: Rc::new(BatchMemory::new(config.buffer_bytes)),
                config,
                closed: Cell::new(false),
            }),
            lanes: RefCell::default(),
            lane_config,
            identity,
        })
    }

    /// Compresses the batches with a codec, numbered as in their attributes. Call it before the first record.
    pub fn compressing(mut self, codec: u16) -> Producer {
        self.lane_config.codec = codec;
        self
    }

    /// Adds a record to the open batch of its partition; waits while the buffer is full. Records of a partition are
    /// stored in the order of these calls.
    pub async fn send(
        &self,
        partition: PartitionId,
        record: OutgoingRecord<'_>,
    ) -> Result<Delivery, ClientError> {
        let new = NewRecord {
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
            headers: &[],
        };
        self.send_record(partition, new).await
    }

    /// Like [`Producer::send`], with headers.
    pub async fn send_record(
        &self,
        partition: PartitionId,
        new: NewRecord<'_>,
    ) -> Result<Delivery, ClientError> {
        self.shared.budget.room().await;
        let (handle, size) = (self.lane(partition), max_record_bytes(&new));
        let pushed = handle
            .lane
            .borrow_mut()
            .push(Instant::now(), new, size, || Receipt::new(&self.shared.budget));
        handle.wake.notify_one();
        let (receipt, index) = pushed.map_err(|cause| ClientError::RecordTooLarge { size, cause })?;
        Ok(Delivery {
            partition,
            receipt,
            index,
        })
    }

    /// Sends a batch as it is, behind the records sent before; waits while the buffer is full. `None` for an empty one.
    #[doc(hidden)]
    pub async fn send_batch(&self, partition: PartitionId, batch: BatchBuilder) -> Option<Delivery> {
        if batch.count() == 0 {
            return None;
        }
        self.shared.budget.room().await;
        let handle = self.lane(partition);
        let receipt = Receipt::new(&self.shared.budget);
        receipt.grow(batch.count(), batch.size());
        handle
            .lane
            .borrow_mut()
            .push_batch(Instant::now(), batch, Rc::clone(&receipt));
        handle.wake.notify_one();
        Some(Delivery {
            partition,
            receipt,
            index: 0,
        })
    }

    /// Counts of submitted, acknowledged and failed records.
    #[must_use]
    pub fn totals(&self) -> Totals {
        self.shared.budget.totals()
    }

    /// The last error of a partition whose records have been unacknowledged for longer than `min_age`. They are still
    /// retried until their delivery timeout.
    #[must_use]
    pub fn obstacle(&self, min_age: Duration) -> Option<ClientError> {
        let before = Instant::now().checked_sub(min_age)?;
        let lanes = self.lanes.borrow();
        lanes
            .values()
            .find_map(|handle| handle.lane.borrow().obstacle(before).cloned())
    }

    /// Sends everything now and waits until it is acknowledged or has failed.
    ///
    /// # Errors
    /// That of the first record that has failed since the last call. The deliveries tell which records are stored.
    pub async fn flush(&self) -> Result<(), ClientError> {
        for handle in self.lanes.borrow().values() {
            handle.lane.borrow_mut().flush();
            handle.wake.notify_one();
        }
        self.shared.budget.all_settled().await;
        self.shared.budget.take_failure().map_or(Ok(()), Err)
    }

    fn lane(&self, partition: PartitionId) -> Rc<LaneHandle> {
        let mut lanes = self.lanes.borrow_mut();
        let handle = lanes.entry(partition).or_insert_with(|| {
            let handle = Rc::new(LaneHandle {
                partition,
                lane: RefCell::new(Lane::new(self.lane_config, self.identity)),
                wake: Notify::new(),
                leaders: RefCell::default(),
            });
            spawn_local(drive(Rc::clone(&self.shared), Rc::clone(&handle)));
            handle
        });
        Rc::clone(handle)
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.shared.closed.set(true);
        for handle in self.lanes.borrow().values() {
            handle.lane.borrow_mut().abandon();
            handle.wake.notify_one();
        }
    }
}

async fn identity(client: &Client) -> Result<Identity, ClientError> {
    let assigned = client.init_producer().await?;
    Ok(Identity {
        id: assigned.producer_id,
        epoch: assigned.producer_epoch,
    })
}

/// Executes the steps of a lane until the producer is dropped.
async fn drive(shared: Rc<Shared>, handle: Rc<LaneHandle>) {
    // The version of the topology that the last leader was taken from.
    let mut seen = 0;
    while !shared.closed.get() {
        let step = handle.lane.borrow_mut().step(Instant::now());
        match step {
            Step::Send { ticket, batch } => {
                seen = shared.client.topology().version();
                send(&shared, &handle, ticket, batch).await;
            }
            Step::Identify => match identity(&shared.client).await {
                Ok(identity) => handle.lane.borrow_mut().identify(identity),
                Err(error) => handle.lane.borrow_mut().postpone(error),
            },
            Step::Recover => match recover(&shared, &handle, &mut seen).await {
                Ok(()) => handle.lane.borrow_mut().resume(),
                Err(error) => handle.lane.borrow_mut().postpone(error),
            },
            Step::Wait(until) => wait(&handle.wake, until).await,
        }
    }
}

async fn wait(wake: &Notify, until: Option<Instant>) {
    match until {
        None => wake.notified().await,
        // After a wakeup or a timeout alike, the lane is stepped again.
        Some(until) => drop(tokio::time::timeout_at(until.into(), wake.notified()).await),
    }
}

/// Finds the leader and connects to it. Advances `seen`, so that the next attempt refreshes the metadata again: this
/// response may predate the election and still name the dead broker.
async fn recover(shared: &Shared, handle: &LaneHandle, seen: &mut u64) -> Result<(), ClientError> {
    // A newer leader hint makes the metadata request unnecessary.
    shared.client.learn_leaders(handle.leaders.take());
    shared.client.refresh_topology(*seen, &[]).await?;
    *seen = shared.client.topology().version();
    shared.client.leader_connection(handle.partition).await?;
    Ok(())
}

async fn send(shared: &Shared, handle: &Rc<LaneHandle>, ticket: Ticket, batch: Bytes) {
    let (leader, connection) = match shared.client.leader_connection(handle.partition).await {
        Ok(found) => found,
        Err(error) => {
            handle
                .lane
                .borrow_mut()
                .handle_outcome(ticket, Outcome::Retriable(error));
            return;
        }
    };
    let request = Request::Produce(ProduceRequest {
        acks: shared.config.acks,
        timeout_ms: u32::try_from(shared.config.request_timeout.as_millis()).unwrap_or(u32::MAX),
        batches: vec![ProduceBatch {
            partition: handle.partition,
            epoch: Some(leader.epoch),
            records: batch,
        }],
    });
    let handle = Rc::clone(handle);
    if shared.config.acks == Acks::None {
        let done = move |written: Result<(), ClientError>| {
            let outcome = written.map_or_else(Outcome::Refused, |()| Outcome::Stored(None));
            handle.lane.borrow_mut().handle_outcome(ticket, outcome);
            handle.wake.notify_one();
        };
        return connection.send_without_response(&request, Box::new(done));
    }
    connection.send(
        &request,
        Box::new(move |mut response| {
            if let Ok(Response::Produce(response)) = &mut response {
                handle.leaders.borrow_mut().append(&mut response.leaders);
            }
            let outcome = outcome(handle.partition, response);
            handle.lane.borrow_mut().handle_outcome(ticket, outcome);
            handle.wake.notify_one();
        }),
    );
}

/// Interprets the response to a produce request with one batch.
fn outcome(partition: PartitionId, response: Result<Response<Bytes>, ClientError>) -> Outcome {
    let produced = match response {
        Ok(Response::Produce(response)) => response.partitions,
        Ok(Response::Refused(refusal)) => return failed(refusal.into()),
        Ok(_) => Vec::new(),
        Err(error) => return Outcome::Retriable(error),
    };
    match produced.as_slice() {
        [one] if one.partition == partition => match one.error {
            None => Outcome::Stored(one.base_offset),
            Some(error) => failed(ClientError::refused(error, &one.message)),
        },
        // Whether the batch is stored is unknown; it can be sent again.
        _ => Outcome::Retriable(ClientError::refused(
            WireError::UnknownServerError,
            "the response does not match the request",
        )),
    }
}

fn failed(error: ClientError) -> Outcome {
    match error.wire() {
        Some(WireError::OutOfOrderSequenceNumber | WireError::UnknownProducerId) => Outcome::Gap(error),
        Some(wire) if wire.retriable() => Outcome::Retriable(error),
        _ => Outcome::Refused(error),
    }
}
