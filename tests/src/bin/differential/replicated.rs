//! The comparison on three brokers: requests go to leaders, followers and brokers without a replica, first with all
//! brokers up and then with the third stopped.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::compare::Difference;
use crate::connection::Request;
use crate::generate::{Generator, Versions};
use crate::run::Runner;

/// Requests before the stop, and after it.
const STEPS: usize = 400;
/// How long followers, and the metadata of each broker, may take to catch up.
const SETTLE_LIMIT: Duration = Duration::from_secs(20);
/// A run ends after this many differences, because each one takes that long.
const MAX_VIOLATIONS: usize = 8;
/// From the next version on, Kafka's followers serve consumers too (KIP-392), and Ringfence's do not.
const LAST_LEADER_ONLY_FETCH: i16 = 10;
pub(crate) const BROKERS: usize = 3;

/// Name, `min.insync.replicas`, and the replicas of each partition. Without broker 3, `a` keeps enough replicas, `b` does not,
/// and one partition of `c` has no leader.
const TOPICS: [(&str, u32, &[&[u32]]); 3] = [
    ("a", 2, &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]),
    ("b", 2, &[&[2, 3], &[3, 1]]),
    ("c", 1, &[&[3], &[2]]),
];

fn creation(prefix: &str) -> Request {
    let topics = TOPICS.map(|(name, min_isr, partitions)| {
        let assignments = partitions.iter().enumerate();
        let assignments =
            assignments.map(|(index, nodes)| json!({"PartitionIndex": index, "BrokerIds": nodes}));
        json!({
            "Name": format!("{prefix}{name}"),
            "NumPartitions": -1,
            "ReplicationFactor": -1,
            "Assignments": assignments.collect::<Value>(),
            "Configs": [{"Name": "min.insync.replicas", "Value": min_isr.to_string()}],
        })
    });
    Request::new("CreateTopics", 7, json!({"Topics": topics, "timeoutMs": 60_000}))
}

fn writes(request: &Request) -> bool {
    matches!(request.api, "Produce" | "DeleteRecords" | "InitProducerId")
}

pub(crate) struct Replicated<'r, 'a> {
    runner: &'r mut Runner<'a>,
    generator: Generator,
    /// The brokers that are up are those below this index.
    live: usize,
}

impl<'r, 'a> Replicated<'r, 'a> {
    /// `stop` stops the last broker of both clusters.
    pub(crate) fn run(runner: &'r mut Runner<'a>, seed: u64, versions: &Versions, stop: impl FnOnce()) {
        let mut versions = versions.clone();
        versions.insert(
            "Fetch".to_owned(),
            *versions["Fetch"].start()..=LAST_LEADER_ONLY_FETCH,
        );
        let prefix = runner.begin(format!("three brokers, seed {seed}"));
        let create = creation(&prefix);
        let (response, found) = runner.compare(&create);
        runner.report(&create, &found);
        let mut generator = Generator::replicated(seed, prefix);
        generator.observe(&create, &response);
        let live = BROKERS;
        let mut run = Replicated {
            runner,
            generator,
            live,
        };
        run.steps(&versions);
        stop();
        run.live -= 1;
        run.generator.broker_stopped();
        run.steps(&versions);
        run.runner.tally.runs += 1;
    }

    fn steps(&mut self, versions: &Versions) {
        self.audit(&Generator::all_metadata());
        self.audit_offsets();
        for _ in 0..STEPS {
            if self.runner.tally.violations >= MAX_VIOLATIONS {
                return;
            }
            let broker = self.generator.broker(self.live);
            let request = self.generator.request(versions).sent_to(broker);
            let (response, found) =
                if writes(&request) { self.runner.compare(&request) } else { self.settle(&request) };
            self.generator.observe(&request, &response);
            self.runner.report(&request, &found);
            if writes(&request) {
                self.audit_offsets();
            }
        }
        self.audit(&Request {
            version: LAST_LEADER_ONLY_FETCH,
            ..self.generator.all_records()
        });
    }

    /// Repeats a request that changes nothing until the clusters agree on it.
    fn settle(&mut self, request: &Request) -> (Value, Vec<Difference>) {
        let started = Instant::now();
        loop {
            let (response, found) = self.runner.compare(request);
            if found.is_empty() || started.elapsed() > SETTLE_LIMIT {
                return (response, found);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn audit_offsets(&mut self) {
        for timestamp in [-1, -2] {
            self.audit(&self.generator.all_offsets(timestamp));
        }
    }

    /// Compares the state on each live broker.
    fn audit(&mut self, query: &Request) {
        for broker in 0..self.live {
            let query = query.clone().sent_to(broker);
            let (response, found) = self.settle(&query);
            self.runner.report(&query, &found);
            self.generator.observe_state(&query, &response);
        }
    }
}
