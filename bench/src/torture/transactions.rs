//! `torture --transactions`: runs the harness's transactional workload. Its events are notes in the history.

pub(super) mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ringfence_client::Credentials;
use ringfence_harness::kafka::CLIENT_ID;
use ringfence_harness::transactions::{self, Event, Router, Workers, Workload};
use ringfence_protocol::native::BrokerInfo;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{spawn_blocking, spawn_local};

use super::desk::Desk;
use super::marks::Marks;
use super::{Run, breaking};
use crate::subject::Outcome;

/// The first note of such a history.
const WORKLOAD: &str = "workload: transactions";
/// Begins the note of an event.
const PREFIX: &str = "txn: ";
/// Short, so that a paused broker wakes up to requests that were given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The event in a note, if it has one.
pub(super) fn parse_note(text: &str) -> Option<Event> {
    Event::parse(text.strip_prefix(PREFIX)?)
}

/// Finds the Kafka listeners, because native producers have no transactions.
pub(super) fn router(brokers: &[BrokerInfo]) -> Outcome<Router> {
    let listeners = brokers
        .iter()
        .filter(|it| it.kafka_port != 0)
        .map(|it| (it.kafka_host.clone(), it.kafka_port));
    let listeners = Vec::from_iter(listeners);
    if listeners.is_empty() {
        return Err("--transactions needs a Kafka listener; start the brokers with --kafka".into());
    }
    Ok(Router::new(listeners, Credentials::process_default()))
}

impl Run<'_> {
    pub(super) async fn run_transactions(&self, router: Router, marks: Marks) -> Outcome<()> {
        let (args, desk) = (self.args, &self.desk);
        desk.note(WORKLOAD);
        let (sender, events) = unbounded_channel();
        let workload = self.workload(router, sender);
        let recorder = spawn_local(record(Rc::clone(desk), events));
        let watch = spawn_local(self.watch(marks));
        let producers = workload.start_producers(0..args.producers);
        let readers = workload.start_readers(0..args.consumers);
        let disturbances = self.start_disturbances(CLIENT_ID);
        self.wait_for_the_end().await;
        self.join(producers).await?;
        for task in disturbances {
            task.await?;
        }
        tokio::time::sleep(Duration::from_secs_f64(args.quiet)).await;
        if let Some(command) = &args.final_command {
            breaking::run(desk, "final", 1, command).await;
        }
        self.join(readers).await?;
        let (reader, patience) = (args.consumers, Duration::from_secs_f64(args.ready_timeout));
        if let Err(error) = spawn_blocking(move || workload.drain(reader, patience)).await? {
            desk.problem(&format!("the final read failed: {error}"));
        }
        recorder.await?;
        watch.abort();
        Ok(desk.end()?)
    }

    fn workload(&self, mut router: Router, events: UnboundedSender<Event>) -> Workload {
        let args = self.args;
        router.retry_for = Duration::from_secs_f64(args.delivery_timeout);
        router.request_timeout = REQUEST_TIMEOUT;
        // The receiver goes first only when the run has failed.
        let log = move |event| _ = events.send(event);
        let mut workload = Workload::new(router, &self.topic.name, self.topic.partitions, log);
        workload.seed = self.header.seed;
        workload.record_bytes = args.record_bytes.into();
        workload.timeout = Duration::from_secs_f64(args.transaction_timeout);
        if args.rack_aware {
            let racks = self.brokers.iter().map(|broker| broker.rack.clone());
            workload.racks = Vec::from_iter(BTreeSet::from_iter(racks.filter(|rack| !rack.is_empty())));
        }
        if args.rate > 0.0 {
            let seconds = f64::from(args.producers) / args.rate;
            workload.interval = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        }
        workload
    }

    async fn join(&self, workers: Workers) -> Outcome<()> {
        if let Err(error) = spawn_blocking(|| workers.join()).await? {
            self.desk
                .problem(&format!("a transactional producer was refused: {error}"));
        }
        Ok(())
    }
}

/// Writes the events to the history, and counts their records, until the workload is dropped.
async fn record(desk: Rc<Desk>, mut events: UnboundedReceiver<Event>) {
    let (seen, mut sizes) = (&desk.seen, BTreeMap::new());
    while let Some(event) = events.recv().await {
        desk.note(format!("{PREFIX}{event}"));
        match event {
            Event::Begin(id, partitions) => {
                sizes.insert(id, partitions.len() as u64);
                for _ in partitions {
                    desk.take_one();
                    seen.sent.update(|count| count + 1);
                }
            }
            Event::End(id, outcome, _) => {
                let size = sizes.remove(&id).unwrap_or(0);
                match outcome {
                    transactions::Outcome::Committed => seen.acked.update(|count| count + size),
                    transactions::Outcome::Unknown => seen.unknown.update(|count| count + size),
                    _ => {}
                }
            }
            Event::Read { .. } => seen.read.update(|count| count + 1),
            _ => {}
        }
    }
}
