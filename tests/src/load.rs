//! A load that never rests: an idempotent producer of the client library that writes to every partition of a topic, again and again,
//! whatever happens to the brokers meanwhile.
//!
//! It goes in rounds: a round hands [`RECORDS`] records to each partition and ends when all are acknowledged. The value of a record is its
//! place, so whoever reads the partition sees what is missing, doubled, or out of order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringfence_client::{Client, ClientConfig, OutgoingRecord, Producer, ProducerConfig, executor};
use ringfence_engine::types::PartitionId;

use crate::batch;
use crate::members::Members;
use crate::process::wait_until;

/// Records of a round in each partition.
pub const RECORDS: u64 = 10;

#[derive(Debug, Default)]
struct State {
    is_over: AtomicBool,
    rounds: AtomicU64,
}

/// The load, on a thread of its own.
#[derive(Debug)]
pub struct Load {
    state: Arc<State>,
    thread: JoinHandle<()>,
}

impl Load {
    /// Begins to write to an empty topic.
    #[must_use]
    pub fn start(cluster: &Members, topic: &str) -> Load {
        let state = Arc::new(State::default());
        let addresses = cluster.brokers.iter();
        let addresses: Vec<String> = addresses.map(|broker| broker.setup.native.to_string()).collect();
        let (topic, shared) = (topic.to_owned(), Arc::clone(&state));
        let thread = thread::spawn(move || {
            executor::run(write(&addresses.join(","), &topic, &shared)).expect("a runtime");
        });
        Load { state, thread }
    }

    /// Waits until so many more rounds were acknowledged.
    ///
    /// # Panics
    /// When a record was refused.
    pub fn wait_rounds(&self, more: u64) {
        let goal = self.state.rounds.load(Ordering::Relaxed) + more;
        let has_failed = || self.thread.is_finished();
        wait_until("acknowledgements", || {
            self.state.rounds.load(Ordering::Relaxed) >= goal || has_failed()
        });
        assert!(!has_failed(), "a record was refused");
    }

    /// Ends it, and checks that the partitions have what was acknowledged and nothing else.
    ///
    /// # Panics
    /// When a record was refused, is missing, or is there twice.
    pub fn end(self, cluster: &Members, partitions: &[PartitionId]) {
        self.state.is_over.store(true, Ordering::Relaxed);
        if let Err(panic) = self.thread.join() {
            std::panic::resume_unwind(panic);
        }
        let records = self.state.rounds.load(Ordering::Relaxed) * RECORDS;
        for partition in partitions {
            let found = batch::records(&cluster.read(*partition));
            let values = found
                .iter()
                .map(|record| record.value.as_deref().unwrap_or_default());
            let places: Vec<String> = values
                .map(|value| String::from_utf8_lossy(value).into_owned())
                .collect();
            let expected: Vec<String> = (0..records).map(|place| place.to_string()).collect();
            let wrong = places
                .iter()
                .zip(&expected)
                .position(|(found, expected)| found != expected);
            assert_eq!((places.len(), wrong), (expected.len(), None), "{partition}");
        }
    }
}

async fn write(bootstrap: &str, topic: &str, state: &State) {
    let client = Client::connect(ClientConfig::new(bootstrap))
        .await
        .expect("a broker answers");
    let topic = client.topic(topic).await.expect("the topic is there");
    let config = ProducerConfig {
        linger: Duration::ZERO,
        ..ProducerConfig::default()
    };
    let producer = Producer::new(&client, config).await.expect("a producer id");
    while !state.is_over.load(Ordering::Relaxed) {
        let first = state.rounds.load(Ordering::Relaxed) * RECORDS;
        let mut deliveries = Vec::new();
        for place in first..first + RECORDS {
            let value = place.to_string();
            for index in 0..topic.partitions {
                let record = OutgoingRecord {
                    timestamp: 1_700_000_000_000,
                    key: None,
                    value: Some(value.as_bytes()),
                };
                let delivery = producer.send(topic.partition(index), record).await;
                deliveries.push(delivery.expect("a small record fits"));
            }
        }
        for delivery in deliveries {
            delivery.wait().await.expect("no produce fails");
        }
        state.rounds.fetch_add(1, Ordering::Relaxed);
    }
}
