//! `compare --many-cores`: what one keyed request costs with the defaults of a larger host.

mod instructions;

use std::time::{Duration, Instant};
use std::{fs, io, thread};

use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, Setup};
use serde::Serialize;
use tempfile::TempDir;

use super::chart::number;
use super::render::markdown_table;
use super::{CompareArgs, usage};
use crate::host::Host;
use crate::kafka_load::admin::{Admin, Topic};
use crate::kafka_load::measurement::KEEPS_UP;
use crate::kafka_load::plan::{Plan, Producers};
use crate::subject::Outcome;
pub(super) use instructions::Counter;
use instructions::{Callgrind, Perf};

const CORES: [u16; 4] = [1, 8, 16, 64];
/// Requests per second.
const RATES: [f64; 2] = [100.0, 1000.0];
/// Low enough that requests do not overlap, although callgrind slows the broker about fiftyfold.
const CALLGRIND_RATE: f64 = 10.0;
const PARTITIONS: u32 = 128;
const BATCHES_PER_REQUEST: usize = 32;
/// For the writes that follow the last request, and for the shards to publish their metrics.
const SETTLE: Duration = Duration::from_millis(700);

#[derive(Serialize)]
struct Report {
    host: Host,
    instruction_counter: Counter,
    rows: Vec<Row>,
}

/// The counts are per request.
#[derive(Default, Serialize)]
struct Row {
    pretended_cores: u16,
    owners: u16,
    offered_per_s: f64,
    requests_per_s: f64,
    journal_writes: Option<f64>,
    device_bytes: Option<f64>,
    wake_ups: Option<f64>,
    instructions: Option<f64>,
}

pub(super) fn run(args: &CompareArgs, cores: &[u16]) -> Outcome<()> {
    let counter = Counter::choose(args.instructions)?;
    let mut report = Report {
        host: Host::of(&args.data_dir),
        instruction_counter: counter,
        rows: Vec::new(),
    };
    for &cores in if cores.is_empty() { &CORES } else { cores } {
        eprintln!("pretended cores: {cores}");
        let trial = Trial::start(args, cores, |setup| setup)?;
        for rate in RATES {
            report.rows.push(trial.count(rate, counter)?);
        }
        drop(trial);
        if counter == Counter::Callgrind {
            report
                .rows
                .push(Trial::start(args, cores, Callgrind::wrap)?.count_under_callgrind()?);
        }
        fs::write(
            args.out.join("many-cores.json"),
            serde_json::to_string_pretty(&report)?,
        )?;
        fs::write(args.out.join("many-cores.md"), report.markdown())?;
    }
    print!("{}", report.markdown());
    Ok(())
}

impl Report {
    fn markdown(&self) -> String {
        let titles = [
            "Pretended cores",
            "Owners",
            "Requests/s",
            "Journal writes",
            "Device bytes",
            "Wake-ups",
            "Instructions",
        ];
        let mut table = vec![titles.map(String::from).to_vec()];
        for row in &self.rows {
            let mark = if row.requests_per_s < KEEPS_UP * row.offered_per_s { " †" } else { "" };
            let rate = format!("{:.0} of {}{mark}", row.requests_per_s, row.offered_per_s);
            let mut cells = vec![row.pretended_cores.to_string(), row.owners.to_string(), rate];
            let counts = [
                row.journal_writes,
                row.device_bytes,
                row.wake_ups,
                row.instructions,
            ];
            cells.extend(counts.map(|count| count.map(number).unwrap_or_default()));
            table.push(cells);
        }
        format!(
            "{}\nPer request of 32 records of 200 B for 32 partitions. The cores are pretended: counts hold, times do not.\n\
             † marks a missed rate: requests then share work, so the counts are too low.\n\
             Instructions: {}.\n\n{}",
            self.host.lines().join("\n"),
            super::help(&self.instruction_counter),
            markdown_table(table)
        )
    }
}

/// One broker and its topic.
struct Trial {
    broker: Broker,
    topic: Topic,
    cores: u16,
    length: Duration,
    /// Last, so that it outlives the process.
    _dir: TempDir,
}

impl Trial {
    fn start(args: &CompareArgs, cores: u16, adapt: fn(Setup) -> Setup) -> Outcome<Trial> {
        let dir = tempfile::Builder::new()
            .prefix("ringfence-bench-")
            .tempdir_in(&args.data_dir)?;
        let setup = Setup::of(args.program()?, dir.path())
            .cores("")
            .pretend_cores(cores)
            .config("log.journal.bytes", "67108864");
        let broker = adapt(setup).start();
        let trial = Trial {
            topic: Admin::plaintext(broker.setup.kafka).create("keyed", PARTITIONS, 1, &[])?,
            broker,
            cores,
            length: Duration::try_from_secs_f64(args.seconds)?,
            _dir: dir,
        };
        trial.warm_up()?;
        Ok(trial)
    }

    /// Writes to every partition, which creates its files.
    fn warm_up(&self) -> io::Result<()> {
        let mut plan = self.plan(RATES[0]);
        plan.producers.bytes = Some(u64::from(PARTITIONS) << 10);
        plan.run()?;
        thread::sleep(SETTLE);
        Ok(())
    }

    fn plan(&self, rate: f64) -> Plan<'_> {
        Plan {
            topic: Some(&self.topic),
            producers: Producers {
                connections: 16,
                in_flight: 5,
                record_bytes: 200,
                batch_bytes: 200,
                width: BATCHES_PER_REQUEST,
                rate: Some(rate * BATCHES_PER_REQUEST as f64),
                ..Producers::default()
            },
            length: self.length,
            ..Plan::default()
        }
    }

    /// Connects, and returns the load. That returns the number of requests, and a row without counts.
    fn connect(&self, plan: &Plan<'_>) -> Outcome<impl FnOnce() -> Outcome<(f64, Row)>> {
        let owners = Native::connect(self.broker.setup.native, None)?.hello.shards;
        let (load, width) = (plan.connect()?, BATCHES_PER_REQUEST as f64);
        Ok(move || {
            let produced = load()?.produce.expect("the plan has a topic");
            // Unlike `batches`, this includes requests that were acknowledged after the end.
            let requests = produced.latency.count as f64 - produced.unsent as f64 / width;
            if produced.errors > 0 || requests == 0.0 {
                return Err(format!("the load failed: {produced}\n{}", self.broker.output()).into());
            }
            thread::sleep(SETTLE);
            let row = Row {
                pretended_cores: self.cores,
                owners,
                offered_per_s: produced.offered_per_s.expect("the plan has a rate") / width,
                requests_per_s: produced.batches_per_s / width,
                ..Row::default()
            };
            Ok((requests, row))
        })
    }

    fn count(&self, rate: f64, counter: Counter) -> Outcome<Row> {
        let (pid, plan) = (self.broker.pid(), self.plan(rate));
        let load = self.connect(&plan)?;
        let journal_writes = || self.broker.metric("ringfence_journal_frames_total");
        // The metrics are read first and last, because that is work for the broker too.
        let (writes, bytes, wake_ups) = (
            journal_writes(),
            usage::written_bytes(pid)?,
            usage::wake_ups(pid)?,
        );
        let perf = (counter == Counter::Perf)
            .then(|| Perf::attach(pid))
            .transpose()?;
        let (requests, row) = load()?;
        let per_request = |count: u64| count as f64 / requests;
        Ok(Row {
            instructions: perf.map(Perf::finish).transpose()?.map(per_request),
            wake_ups: Some(per_request(usage::wake_ups(pid)?.since(&wake_ups))),
            device_bytes: Some(per_request(usage::written_bytes(pid)? - bytes)),
            journal_writes: Some((journal_writes() - writes) / requests),
            ..row
        })
    }

    /// At so low a rate the shards' timers would weigh tenfold, so an idle broker's instructions are subtracted.
    fn count_under_callgrind(&self) -> Outcome<Row> {
        let mut callgrind = Callgrind::attach(&self.broker)?;
        // Valgrind translates all code again.
        self.warm_up()?;
        let plan = self.plan(CALLGRIND_RATE);
        let load = self.connect(&plan)?;
        callgrind.take()?;
        let start = Instant::now();
        let (requests, row) = load()?;
        let (loaded, middle) = (callgrind.take()?, Instant::now());
        thread::sleep(self.length / 2);
        let idle = callgrind.take()? as f64 * (middle - start).div_duration_f64(middle.elapsed());
        Ok(Row {
            instructions: Some((loaded as f64 - idle) / requests),
            ..row
        })
    }
}
