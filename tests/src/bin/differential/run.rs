//! A run: one sequence of requests to both brokers, on topics of its own.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::compare::{Difference, differences};
use crate::connection::Request;
use crate::generate::{Generator, Versions};
use crate::intended::{Evidence, Exchange, INTENDED};
use crate::json::{find, int};
use crate::side::{Side, may_change_metadata, security_audit};

const STEPS: usize = 150;
/// How long records that were produced with `acks=0` may take to become visible.
const UNACKNOWLEDGED_LIMIT: Duration = Duration::from_secs(30);

/// What the runs so far have covered and found.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) runs: usize,
    pub(crate) requests: usize,
    pub(crate) violations: usize,
    pub(crate) versions: BTreeSet<(&'static str, i16)>,
    pub(crate) error_codes: BTreeSet<i64>,
    /// Reasons of the intended differences that were seen.
    pub(crate) intended: BTreeSet<&'static str>,
}

impl Tally {
    pub(crate) fn violation(&mut self, what: &str) {
        println!("violation: {what}");
        self.violations += 1;
    }
}

/// The brokers may hold different state now, so the rest of the run would only report consequences.
struct Diverged;

pub(crate) struct Runner<'a> {
    kafka: Side<'a>,
    ringfence: Side<'a>,
    verbose: bool,
    name: String,
    pub(crate) tally: Tally,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(kafka: Side<'a>, ringfence: Side<'a>, verbose: bool) -> Runner<'a> {
        Runner {
            kafka,
            ringfence,
            verbose,
            name: String::new(),
            tally: Tally::default(),
        }
    }

    /// Continues against another Ringfence broker.
    pub(crate) fn switch_to(&mut self, ringfence: Side<'a>) {
        self.ringfence = ringfence;
    }

    pub(crate) fn run_seed(&mut self, seed: u64, versions: &Versions) {
        let prefix = self.begin(format!("seed {seed}"));
        if let Err(Diverged) = self.steps(&mut Generator::new(seed, prefix), versions) {
            println!("{} ends early; replay it with --seed {seed}", self.name);
        }
        self.end();
    }

    /// Checks that each example of an intended difference has exactly the stated outcome.
    pub(crate) fn run_examples(&mut self) {
        for intended in INTENDED {
            let Evidence::Examples(examples) = intended.evidence else {
                continue;
            };
            let topic = self.begin("examples".to_owned());
            self.compare(&Request::new("Metadata", 1, json!({"Topics": [{"Name": topic}]})));
            for (request, expected) in examples(&topic) {
                let responses = [self.kafka.call(&request), self.ringfence.call(&request)];
                let found = json!(responses.each_ref().map(outcome));
                if found != expected {
                    self.tally.violation(&format!(
                        "{request}\n    error codes are {found}, listed as {expected}"
                    ));
                }
            }
            self.tally.intended.insert(intended.reason);
            self.end();
        }
    }

    /// Returns the prefix of the run's topics.
    pub(crate) fn begin(&mut self, name: String) -> String {
        let prefix = format!("d{}-{}-", std::process::id(), self.tally.runs);
        self.kafka.begin(&prefix);
        self.ringfence.begin(&prefix);
        self.name = name;
        prefix
    }

    fn end(&mut self) {
        self.kafka.end();
        self.ringfence.end();
        self.tally.runs += 1;
    }

    fn steps(&mut self, generator: &mut Generator, versions: &Versions) -> Result<(), Diverged> {
        for _ in 0..STEPS {
            let request = generator.request(versions);
            let (response, found) = self.compare(&request);
            generator.observe(&request, &response);
            self.report(&request, &found);
            if let Some(query) = security_audit(&request) {
                self.audit(&request, query, generator)?;
            }
            if may_change_metadata(&request) {
                self.audit(&request, Generator::all_metadata(), generator)?;
                self.audit(&request, generator.all_configs(), generator)?;
            }
            if may_change_metadata(&request) || matches!(request.api, "Produce" | "DeleteRecords" | "EndTxn")
            {
                self.audit(&request, generator.all_offsets(-1), generator)?;
                self.audit(&request, generator.all_offsets(-2), generator)?;
                // Whether two batches have the same append time must not be left to chance.
                std::thread::sleep(Duration::from_millis(2));
            }
        }
        let request = generator.all_records();
        let (_, found) = self.compare(&request);
        self.report(&request, &found);
        Ok(())
    }

    /// Compares the state that `cause` has left.
    fn audit(&mut self, cause: &Request, query: Request, generator: &mut Generator) -> Result<(), Diverged> {
        let started = Instant::now();
        loop {
            let (response, found) = self.compare(&query);
            if found.is_empty() {
                generator.observe_state(&query, &response);
                return Ok(());
            }
            if cause.body["Acks"] != 0 || started.elapsed() > UNACKNOWLEDGED_LIMIT {
                self.report(cause, &found);
                return Err(Diverged);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Kafka's response, and the unintended differences of Ringfence's.
    pub(crate) fn compare(&mut self, request: &Request) -> (Value, Vec<Difference>) {
        let (kafka, ringfence) = (self.kafka.call(request), self.ringfence.call(request));
        if self.verbose {
            println!("{request}\n    Kafka     {kafka}\n    Ringfence {ringfence}");
        }
        self.tally.versions.insert((request.api, request.version));
        let codes = find(&kafka, "ErrorCode").into_iter().filter_map(Value::as_i64);
        self.tally.error_codes.extend(codes.filter(|code| *code != 0));
        let mut found = differences(&kafka, &ringfence);
        let exchange = Exchange {
            request,
            kafka: &kafka,
            ringfence: &ringfence,
        };
        found.retain(|difference| {
            let intended = INTENDED
                .iter()
                .find(|intended| intended.explains(&exchange, difference));
            self.tally
                .intended
                .extend(intended.map(|intended| intended.reason));
            intended.is_none()
        });
        (kafka, found)
    }

    pub(crate) fn report(&mut self, request: &Request, found: &[Difference]) {
        self.tally.requests += 1;
        if !found.is_empty() {
            let lines: Vec<String> = found.iter().take(20).map(ToString::to_string).collect();
            self.tally
                .violation(&format!("{}: {request}\n    {}", self.name, lines.join("\n    ")));
        }
    }
}

/// The error of the whole request, or else the lowest code among its results.
fn outcome(response: &Value) -> Value {
    let mut codes = find(response, "ErrorCode");
    if response["ErrorCode"] == 0 {
        codes.remove(0);
    }
    codes
        .into_iter()
        .min_by_key(|code| int(code))
        .map_or(json!(0), Value::clone)
}
