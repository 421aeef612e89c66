//! The producers of a run: each sends to all partitions over connections of its own and writes every fate down.
//!
//! The client library retries over restarts of the broker. What it gives up is unknown, never failed: an answer may
//! have been lost on the way, or a try of it may still be on its way.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfence_client::{Client, ClientConfig, ClientError, OutgoingRecord, Producer, ProducerConfig, Topic};
use ringfence_protocol::native::Acks;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::desk::Desk;
use super::event::Event;
use super::record::{self, Dice, Label};

/// Most records in a row to one partition, so that batches hold from one to many.
const ROW: u64 = 16;

/// What one producer does.
#[derive(Debug, Clone)]
pub(super) struct Task {
    pub(super) run: u64,
    pub(super) number: u32,
    pub(super) seed: u64,
    /// Records without a fate at most.
    pub(super) window: usize,
    /// Records per second; `None` for as many as the window allows.
    pub(super) rate: Option<f64>,
    /// Largest value.
    pub(super) record_bytes: usize,
    pub(super) delivery_timeout: Duration,
}

/// A connected producer.
pub(super) struct Sender {
    producer: Producer,
    topic: Topic,
    task: Task,
}

impl Sender {
    /// Connects; the broker must be there.
    pub(super) async fn connect(
        config: ClientConfig,
        topic: Topic,
        task: Task,
    ) -> Result<Sender, ClientError> {
        let client = Client::connect(config).await?;
        client.topic(&topic.name).await?;
        let config = ProducerConfig {
            acks: Acks::All,
            batch_bytes: 64 << 10,
            linger: Duration::from_millis(2),
            delivery_timeout: task.delivery_timeout,
            ..ProducerConfig::default()
        };
        let producer = Producer::new(&client, config).await?;
        Ok(Sender {
            producer,
            topic,
            task,
        })
    }

    /// Sends until the desk says stop; returns when every fate is written down.
    pub(super) async fn run(self, desk: Rc<Desk>) {
        let window = Arc::new(Semaphore::new(self.task.window));
        let mut dice = Dice::new(self.task.seed ^ u64::from(self.task.number).rotate_left(32));
        let mut next = vec![0u64; self.topic.partitions as usize];
        let mut pace = self.task.rate.map(Pace::new);
        'load: loop {
            let partition = dice.below(u64::from(self.topic.partitions)) as u32;
            for _ in 0..=dice.below(ROW) {
                let Some(permit) = permit(&desk, &window, pace.as_mut()).await else {
                    break 'load;
                };
                let number = &mut next[partition as usize];
                let label = Label {
                    producer: self.task.number,
                    partition,
                    number: *number,
                };
                *number += 1;
                self.send(&desk, label, permit).await;
            }
        }
        // Each delivery reports its own failure.
        let _ = self.producer.flush().await;
        // All permits are back when all fates are written down.
        let all = u32::try_from(self.task.window).unwrap_or(u32::MAX);
        let _ = window.acquire_many(all).await;
    }

    async fn send(&self, desk: &Rc<Desk>, label: Label, permit: OwnedSemaphorePermit) {
        let key = record::key(label);
        let value = record::value(self.task.run, label, self.task.record_bytes);
        let outgoing = OutgoingRecord {
            timestamp: wall_clock_ms(),
            key: Some(&key),
            value: Some(&value),
        };
        let digest = record::digest(outgoing.key, outgoing.value);
        let sent = desk.now();
        desk.log(&Event::Sent {
            at: sent,
            label,
            digest,
        });
        let delivery = self
            .producer
            .send(self.topic.partition(label.partition), outgoing)
            .await;
        let desk = Rc::clone(desk);
        tokio::task::spawn_local(async move {
            let fate = match delivery {
                Ok(delivery) => delivery.wait().await.map(|delivered| delivered.offset),
                Err(error) => Err(error),
            };
            let at = desk.now();
            let unknown = |why: String| Event::Unknown { at, label, why };
            let event = match fate {
                Ok(Some(offset)) => Event::Acked {
                    at,
                    label,
                    offset: offset.0,
                    latency: at - sent,
                },
                Ok(None) => unknown("acknowledged without an offset".into()),
                Err(error) => unknown(error.to_string()),
            };
            desk.log(&event);
            drop(permit);
        });
    }
}

/// Waits for the next record's turn; `None` when the load is to stop.
async fn permit(
    desk: &Desk,
    window: &Arc<Semaphore>,
    pace: Option<&mut Pace>,
) -> Option<OwnedSemaphorePermit> {
    let turn = async {
        if let Some(pace) = pace {
            pace.turn().await;
        }
        // It is never closed, so there is always a permit in the end.
        Arc::clone(window).acquire_owned().await.ok()
    };
    let permit = tokio::select! {
        permit = turn => permit,
        () = desk.until_stopped() => None,
    };
    permit.filter(|_| desk.take_one())
}

fn wall_clock_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(-1, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// Spreads records over time; what a stall delays is not made up for.
#[derive(Debug)]
struct Pace {
    step: Duration,
    due: Instant,
}

impl Pace {
    fn new(per_second: f64) -> Pace {
        Pace {
            step: Duration::from_secs_f64(1.0 / per_second),
            due: Instant::now(),
        }
    }

    async fn turn(&mut self) {
        let now = Instant::now();
        // Timers have a millisecond's grain: what is due within it goes at once, so that the rate is kept.
        if self.due > now + Duration::from_millis(1) {
            tokio::time::sleep_until(self.due.into()).await;
        }
        let late = now.checked_sub(Duration::from_millis(100)).unwrap_or(now);
        self.due = self.due.max(late) + self.step;
    }
}
