//! Producers that commit, abort and abandon random transactions, and readers that follow them.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ringfence_engine::io::sim::Rng;

use super::consumer::Consumer;
use super::event::{Event, Outcome, RecordId, TransactionId};
use super::producer::{Producer, Protocol};
use super::router::{BACKOFF, Error, Router};

const MAX_RECORDS: u64 = 6;
/// The timeout of a transaction whose commit races with it.
const SHORT_TIMEOUT: Duration = Duration::from_millis(50);

/// A load on one topic that nothing else writes to.
#[derive(Clone)]
pub struct Workload {
    /// Seeds the producers' choices.
    pub seed: u64,
    /// The largest value.
    pub record_bytes: u64,
    /// The least time per record of one producer.
    pub interval: Duration,
    /// `transaction.timeout.ms`.
    pub timeout: Duration,
    /// The readers' `client.rack`, in turn. The final read has none.
    pub racks: Vec<String>,
    router: Router,
    topic: String,
    partitions: u32,
    log: Arc<dyn Fn(Event) + Send + Sync>,
}

impl fmt::Debug for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Workload")
            .field("topic", &self.topic)
            .finish_non_exhaustive()
    }
}

/// Running producers or readers. They stop when this is dropped.
#[derive(Debug, Default)]
pub struct Workers {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<(), Error>>>,
}

impl Workers {
    /// Lets each finish its transaction, and begin no other.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops them and waits.
    ///
    /// # Errors
    /// When a producer was refused an epoch for good.
    pub fn join(mut self) -> Result<(), Error> {
        self.stop();
        let results = self
            .threads
            .drain(..)
            .map(|it| it.join().expect("a worker does not panic"));
        Vec::from_iter(results).into_iter().collect()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop();
    }
}

/// How a producer means to end a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intent {
    Commit,
    Abort,
    /// Leaves it to the next epoch or the timeout.
    Abandon,
    CommitAtTimeout,
}

impl Intent {
    fn draw(rng: &mut Rng) -> Intent {
        match rng.below(50) {
            0 => Intent::CommitAtTimeout,
            1..4 => Intent::Abandon,
            4..14 => Intent::Abort,
            _ => Intent::Commit,
        }
    }
}

impl Workload {
    /// `log` is called from all threads, and must keep the order of its calls.
    pub fn new(
        router: Router,
        topic: &str,
        partitions: u32,
        log: impl Fn(Event) + Send + Sync + 'static,
    ) -> Workload {
        Workload {
            seed: 1,
            record_bytes: 1024,
            interval: Duration::ZERO,
            timeout: Duration::from_secs(10),
            racks: Vec::new(),
            router,
            topic: topic.to_owned(),
            partitions,
            log: Arc::new(log),
        }
    }

    /// Starts producers with numbers that were not used before. The even ones use the older protocol.
    #[must_use]
    pub fn start_producers(&self, numbers: Range<u32>) -> Workers {
        self.start(numbers, Workload::produce)
    }

    /// Starts readers with numbers that were not used before.
    #[must_use]
    pub fn start_readers(&self, numbers: Range<u32>) -> Workers {
        self.start(numbers, |workload, reader, stop| {
            workload.follow(reader, stop);
            Ok(())
        })
    }

    fn start(
        &self,
        numbers: Range<u32>,
        work: fn(&Workload, u32, &AtomicBool) -> Result<(), Error>,
    ) -> Workers {
        let mut workers = Workers::default();
        for number in numbers {
            let (workload, stop) = (self.clone(), Arc::clone(&workers.stop));
            workers
                .threads
                .push(thread::spawn(move || work(&workload, number, &stop)));
        }
        workers
    }

    fn produce(&self, number: u32, stop: &AtomicBool) -> Result<(), Error> {
        let protocol = [Protocol::V1, Protocol::V2][number as usize % 2];
        let mut producer = Producer::new(self.router.clone(), &format!("{}-{number}", self.topic), protocol);
        let mut rng = Rng::new(self.seed ^ (u64::from(number) << 32));
        let mut id = TransactionId {
            producer: number,
            number: 0,
        };
        let mut last_timeout = self.timeout;
        while !stop.load(Ordering::Relaxed) {
            let (started, intent) = (Instant::now(), Intent::draw(&mut rng));
            let timeout = if intent == Intent::CommitAtTimeout { SHORT_TIMEOUT } else { self.timeout };
            if (producer.needs_epoch() || timeout != last_timeout) && !try_init(&mut producer, timeout)? {
                continue;
            }
            last_timeout = timeout;
            let due = self
                .interval
                .saturating_mul(self.transact(&mut producer, id, intent, &mut rng));
            id.number += 1;
            while started.elapsed() < due && !stop.load(Ordering::Relaxed) {
                thread::sleep(due.saturating_sub(started.elapsed()).min(BACKOFF));
            }
        }
        Ok(())
    }

    /// Returns the number of records.
    fn transact(&self, producer: &mut Producer, id: TransactionId, intent: Intent, rng: &mut Rng) -> u32 {
        // Retries can cause duplicates; without them, outcomes stay unknown.
        producer.router.retry_for = if rng.odds(1, 3) { Duration::ZERO } else { self.router.retry_for };
        let count = rng.between(1, MAX_RECORDS) as u32;
        let partitions: Vec<_> = (0..count)
            .map(|_| rng.below(self.partitions.into()) as u32)
            .collect();
        (self.log)(Event::Begin(id, partitions.clone()));
        let started = Instant::now();
        let (outcome, error) = match (self.write(producer, id, &partitions), intent) {
            (Err(error), _) => (Outcome::Aborted, Some(error)),
            (Ok(()), Intent::Abandon) => (Outcome::Aborted, None),
            (Ok(()), Intent::Abort) => (Outcome::Aborted, producer.abort().err()),
            (Ok(()), Intent::Commit) => self.commit(producer, id),
            (Ok(()), Intent::CommitAtTimeout) => {
                let due = SHORT_TIMEOUT * rng.between(90, 110) as u32 / 100;
                thread::sleep(due.saturating_sub(started.elapsed()));
                self.commit(producer, id)
            }
        };
        (self.log)(Event::End(
            id,
            outcome,
            error.map(|it| it.to_string()).unwrap_or_default(),
        ));
        count
    }

    fn write(
        &self,
        producer: &mut Producer,
        transaction: TransactionId,
        partitions: &[u32],
    ) -> Result<(), Error> {
        for (index, partition) in partitions.iter().enumerate() {
            let id = RecordId { transaction, index };
            let offset = producer.send(&self.topic, *partition, &self.value(id))?;
            (self.log)(Event::Written(id, offset));
        }
        Ok(())
    }

    fn commit(&self, producer: &mut Producer, id: TransactionId) -> (Outcome, Option<Error>) {
        (self.log)(Event::Commit(id));
        match producer.commit() {
            Ok(()) => (Outcome::Committed, None),
            Err(error) if producer.reports_abort(&error) => (Outcome::Aborted, Some(error)),
            Err(error) => (Outcome::Unknown, Some(error)),
        }
    }

    /// The id, repeated a number of times that depends on it, so that a reader can check every byte.
    fn value(&self, id: RecordId) -> String {
        let word = format!("{id} ");
        let bytes =
            Rng::new(id.transaction.number.rotate_left(8) ^ id.index as u64).between(0, self.record_bytes);
        word.repeat((bytes as usize / word.len()).max(1))
    }

    fn consumer(&self, retry_for: Duration) -> Consumer {
        let mut router = self.router.clone();
        router.retry_for = retry_for;
        Consumer::new(router, &self.topic)
    }

    fn follow(&self, reader: u32, stop: &AtomicBool) {
        let mut consumer = self.consumer(Duration::ZERO);
        if let Some(rack) = self.racks.iter().cycle().nth(reader as usize) {
            consumer.set_rack(rack);
        }
        let mut positions = vec![0; self.partitions as usize];
        for partition in (0..self.partitions)
            .cycle()
            .take_while(|_| !stop.load(Ordering::Relaxed))
        {
            // An error that outlasts the faults fails `drain`.
            if self
                .read(
                    &mut consumer,
                    reader,
                    partition,
                    &mut positions[partition as usize],
                )
                .is_err()
            {
                thread::sleep(BACKOFF);
            }
        }
    }

    fn read(
        &self,
        consumer: &mut Consumer,
        reader: u32,
        partition: u32,
        position: &mut i64,
    ) -> Result<(), Error> {
        for (offset, value) in consumer.poll(partition, position)? {
            let named = value.split(' ').next().and_then(RecordId::parse);
            let record = named.filter(|id| self.value(*id) == value);
            (self.log)(Event::Read {
                reader,
                partition,
                offset,
                record,
            });
        }
        Ok(())
    }

    /// Reads everything as a new reader, after the producers were joined. An open transaction gets its timeout and
    /// `patience` to end.
    ///
    /// # Errors
    /// When a partition is not served for `patience`.
    pub fn drain(&self, reader: u32, patience: Duration) -> Result<(), Error> {
        let mut consumer = self.consumer(patience);
        for partition in 0..self.partitions {
            let Range {
                start: mut position,
                end,
            } = consumer.offsets(partition)?;
            let mut advanced = Instant::now();
            while position < end && advanced.elapsed() < self.timeout + patience {
                let before = position;
                self.read(&mut consumer, reader, partition, &mut position)?;
                if position > before {
                    advanced = Instant::now();
                }
            }
            (self.log)(Event::Drained {
                reader,
                partition,
                position,
                end,
            });
        }
        Ok(())
    }
}

/// Whether the producer has a new epoch. It gives up soon, so that the load can stop while the broker is down.
fn try_init(producer: &mut Producer, timeout: Duration) -> Result<bool, Error> {
    producer.router.retry_for = 10 * BACKOFF;
    match producer.init(timeout) {
        Err(error) if error.is_retriable() => Ok(false),
        result => result.map(|()| true),
    }
}
