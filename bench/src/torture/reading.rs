//! The readers of a run: consumers that follow every partition during the load, and the final read of everything.

use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_client::{
    Client, ClientConfig, ClientError, Consumer, ConsumerConfig, Fetched, StartAt, Topic,
};
use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_engine::types::{Offset, PartitionId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{TIMESTAMP_EARLIEST, TIMESTAMP_LATEST};

use super::desk::Desk;
use super::event::{Event, Found, Identity, Reader};
use super::record;

/// Pause before a reader connects again.
const PAUSE: Duration = Duration::from_millis(200);

/// Writes the records of a fetch down; the offset after the last.
fn log_records(desk: &Desk, run: u64, reader: Reader, fetched: &Fetched) -> Result<Offset, ClientError> {
    let damaged = |error: batch::BatchError| ClientError::Damaged {
        partition: fetched.partition,
        offset: fetched.from,
        cause: error.to_string(),
    };
    for found in batch::batches(&fetched.batches) {
        let (header, bytes) = found.map_err(damaged)?;
        for record in batch::records(bytes).map_err(damaged)? {
            let record = record.map_err(damaged)?;
            if record.offset < fetched.from {
                continue;
            }
            let partition = fetched.partition.index;
            desk.log(&Event::Read {
                at: desk.now(),
                reader,
                partition,
                offset: record.offset.0,
                found: found_in(run, partition, &header, &record),
            });
        }
    }
    Ok(fetched.next)
}

fn found_in(run: u64, partition: u32, header: &BatchHeader, record: &batch::Record<'_>) -> Found {
    let digest = record::digest(record.key, record.value);
    match record::label(run, partition, record.key, record.value) {
        Ok(label) => Found::Ours {
            producer: label.producer,
            number: label.number,
            digest,
            identity: identity(header, record.offset),
        },
        Err(why) => Found::Foreign {
            why,
            digest,
            bytes: record.value.map_or(0, <[u8]>::len) as u64,
        },
    }
}

/// The identity of a record in a batch; sequences wrap from `i32::MAX` to 0.
fn identity(header: &BatchHeader, offset: Offset) -> Identity {
    let place = offset.0.saturating_sub(header.base_offset.0);
    let sequence = match u64::try_from(header.base_sequence) {
        Ok(base) => ((base + place) % (1 << 31)) as i32,
        Err(_) => -1,
    };
    Identity {
        id: header.producer_id,
        epoch: header.producer_epoch,
        sequence,
    }
}

/// A consumer that follows all partitions from their first record until the desk says that it is over. It connects
/// again whatever happens, and goes on where it was.
pub(super) async fn follow(desk: Rc<Desk>, config: ClientConfig, topic: Topic, run: u64, number: u32) {
    let mut next = vec![Offset(0); topic.partitions as usize];
    let mut told = String::new();
    while !desk.is_over() {
        let failed = tokio::select! {
            failed = follow_once(&desk, &config, &topic, (run, Reader::Live(number)), &mut next) => failed,
            () = desk.until_over() => return,
        };
        if let Err(error) = failed {
            let text = format!("consumer {number}: {error}");
            // A broker that is down says the same many times.
            if text != told {
                desk.note(text.clone());
                told = text;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn follow_once(
    desk: &Desk,
    config: &ClientConfig,
    topic: &Topic,
    (run, reader): (u64, Reader),
    next: &mut [Offset],
) -> Result<(), ClientError> {
    let client = Client::connect(config.clone()).await?;
    client.topic(&topic.name).await?;
    let mut consumer = Consumer::new(&client, ConsumerConfig::default());
    for (index, offset) in (0..).zip(next.iter()) {
        consumer
            .assign(topic.partition(index), StartAt::Offset(*offset))
            .await?;
    }
    loop {
        let fetched = consumer.next().await?;
        let after = log_records(desk, run, reader, &fetched)?;
        if let Some(next) = next.get_mut(fetched.partition.index as usize) {
            *next = after;
        }
    }
}

/// The final read: every partition from offset 0 to its end.
pub(super) struct FinalRead<'a> {
    pub(super) desk: &'a Desk,
    pub(super) config: ClientConfig,
    pub(super) topic: &'a Topic,
    pub(super) run: u64,
    /// How long the broker may make no progress.
    pub(super) patience: Duration,
}

impl FinalRead<'_> {
    /// Reads everything; what cannot be read is written down as a problem.
    pub(super) async fn run(&self) {
        let mut since = Instant::now();
        let mut partition = 0;
        let mut next = Offset(0);
        while partition < self.topic.partitions {
            let before = (partition, next);
            let Err(error) = self.read_from(&mut partition, &mut next).await else {
                return;
            };
            if (partition, next) != before {
                since = Instant::now();
            }
            if since.elapsed() > self.patience {
                let text = format!(
                    "the final read stands at partition {partition} offset {next} for {} s: {error}",
                    self.patience.as_secs()
                );
                self.desk.problem(&text);
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn read_from(&self, partition: &mut u32, next: &mut Offset) -> Result<(), ClientError> {
        let client = Client::connect(self.config.clone()).await?;
        // By name: what users of the topic would find now.
        let topic = match client.topic(&self.topic.name).await {
            Ok(topic) => Some(topic),
            Err(ClientError::UnknownTopic(_)) => None,
            Err(error) => return Err(error),
        };
        if topic.as_ref().map(|topic| topic.id) != Some(self.topic.id) {
            self.desk
                .note("the broker has no such topic, or another one of this name");
        }
        while *partition < self.topic.partitions {
            match topic.as_ref().filter(|topic| *partition < topic.partitions) {
                Some(topic) => {
                    self.read_partition(&client, topic.partition(*partition), next)
                        .await?;
                }
                None => self.end(*partition, Offset(0), Offset(0)),
            }
            *partition += 1;
            *next = Offset(0);
        }
        Ok(())
    }

    fn end(&self, partition: u32, start: Offset, end: Offset) {
        self.desk.log(&Event::End {
            at: self.desk.now(),
            partition,
            start: start.0,
            end: end.0,
        });
    }

    async fn read_partition(
        &self,
        client: &Client,
        partition: PartitionId,
        next: &mut Offset,
    ) -> Result<(), ClientError> {
        let start = client
            .offset_for(partition, TIMESTAMP_EARLIEST)
            .await?
            .unwrap_or_default();
        let end = client
            .offset_for(partition, TIMESTAMP_LATEST)
            .await?
            .unwrap_or_default();
        *next = start.max(*next);
        while *next < end {
            match self.read_to(client, partition, next, end).await {
                Err(error) if error.wire() == Some(WireError::DamagedRange) => {
                    let to = self.behind_damage(client, partition, *next, end).await?;
                    self.desk.log(&Event::Refused {
                        at: self.desk.now(),
                        partition: partition.index,
                        from: next.0,
                        to: to.0,
                        why: error.to_string(),
                    });
                    *next = to;
                }
                other => other?,
            }
        }
        self.end(partition.index, start, end);
        Ok(())
    }

    async fn read_to(
        &self,
        client: &Client,
        partition: PartitionId,
        next: &mut Offset,
        end: Offset,
    ) -> Result<(), ClientError> {
        let mut consumer = Consumer::new(client, ConsumerConfig::default());
        consumer.assign(partition, StartAt::Offset(*next)).await?;
        while *next < end {
            let fetched = self.fetch(&mut consumer).await?;
            *next = log_records(self.desk, self.run, Reader::Final, &fetched)?;
        }
        Ok(())
    }

    /// The next batches; they are below the end, so a broker that is well has them at once.
    async fn fetch(&self, consumer: &mut Consumer) -> Result<Fetched, ClientError> {
        let fetched = tokio::time::timeout(self.patience, consumer.next()).await;
        fetched.unwrap_or_else(|_| Err(ClientError::refused(WireError::RequestTimedOut, "")))
    }

    /// Where records can be read again behind a damaged offset. Steps grow, then the place is narrowed down between
    /// the last refused offset and the first served one.
    async fn behind_damage(
        &self,
        client: &Client,
        partition: PartitionId,
        damaged: Offset,
        end: Offset,
    ) -> Result<Offset, ClientError> {
        let (mut refused, mut step) = (damaged, 1);
        let mut served = loop {
            let at = refused.plus(step).min(end);
            if at == end || self.serves(client, partition, at).await? {
                break at;
            }
            refused = at;
            step *= 2;
        };
        while served.0 - refused.0 > 1 {
            let middle = Offset(refused.0 + (served.0 - refused.0) / 2);
            if self.serves(client, partition, middle).await? {
                served = middle;
            } else {
                refused = middle;
            }
        }
        Ok(served)
    }

    async fn serves(&self, client: &Client, partition: PartitionId, at: Offset) -> Result<bool, ClientError> {
        let mut consumer = Consumer::new(client, ConsumerConfig::default());
        consumer.assign(partition, StartAt::Offset(at)).await?;
        match self.fetch(&mut consumer).await {
            Ok(_) => Ok(true),
            Err(error) if error.wire() == Some(WireError::DamagedRange) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
