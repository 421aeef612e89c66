//! `ringfence-bench torture`: a load on a live broker that somebody breaks meanwhile, and proof of what it promised.
//!
//! Producers and consumers write everything they do and see into a [`history`]; a pure function, the [`judge`], says
//! afterwards whether a promise is broken, and the [`report`] quotes the lines that prove it. A history can be judged
//! again at any time, without the broker.

mod breaking;
mod desk;
pub(crate) mod event;
pub(crate) mod history;
pub(crate) mod judge;
mod marks;
mod operator;
mod producing;
mod reading;
pub(crate) mod record;
pub(crate) mod report;
mod stalls;
pub(crate) mod summary;
mod transactions;
pub(crate) mod violation;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use ringfence_client::{Client, ClientConfig, NewTopic, Topic, executor};
use ringfence_protocol::native::BrokerInfo;
use tokio::task::JoinHandle;

use crate::flags;
use crate::subject::Outcome;
use desk::Desk;
use event::Event;
use history::{Header, History};
use marks::Marks;
use operator::Operator;

/// The native clients' id.
const SOFTWARE: &str = concat!("ringfence-torture/", env!("CARGO_PKG_VERSION"));
/// With `--operator`.
const DEFAULT_RECOVERY_LIMIT: f64 = 10.0;
/// The records that a producer must be allowed to send within the recovery limit, so that its pauses are no stalls.
const RECORDS_PER_LIMIT: f64 = 50.0;

/// Options of `torture`.
#[derive(Debug, Clone, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:
  Ten minutes of load on a broker that you break by hand:
    ringfence-bench torture --bootstrap 10.0.0.5:9192 --minutes 10
    ringfence-bench torture mark \"pulled the plug\"      (in the same directory, whenever you do something)
    echo 'plug is back' >> torture.marks                (the same, from anything that can write a file)

  Kill a broker about every 20 seconds, start it again 2 seconds later, and once more before the final read:
    ringfence-bench torture --minutes 30 --break-every 20 --break-for 2 \\
      --break-command 'pkill -9 -x ringfence' \\
      --mend-command 'ringfence serve --data-dir ./data >>broker.log 2>&1 &' \\
      --final-command 'pkill -9 -x ringfence; ringfence serve --data-dir ./data >>broker.log 2>&1 &'

  A disk that stalls occasionally, on a broker under --enable-fault-injection:
    ringfence-bench torture --break-every 5 --break-command \\
      'ringfence fault add stall --class journal --operation write --stall-ms 800 --times 1'

  Transactions and read_committed consumers, over the Kafka protocol:
    ringfence-bench torture --transactions --minutes 10

  The same with consumers that read from followers, while an operator changes the cluster:
    ringfence-bench torture --transactions --rack-aware --operator drain,rebalance,settings,quotas

  Check a saved history again, without a broker:
    ringfence-bench torture check torture-1764600000.history

Exit status: 0 everything acknowledged was read back, in order, once; 3 a promise is broken; 4 no promise is broken, but \
acknowledged records are refused with a typed error; 1 the run could not be finished (no broker, no final read, a \
command failed), so it proves nothing; 2 wrong usage.

Put the history on a disk that you do not break. Commands must return: put a broker into the background."
)]
pub(crate) struct TortureArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Add a note to the history of the run in this directory
    Mark {
        /// What you did
        #[arg(required = true)]
        text: Vec<String>,
        /// The file that the run watches
        #[arg(long, default_value = "torture.marks")]
        marks: PathBuf,
    },
    /// Check a saved history again
    Check {
        /// The history
        file: PathBuf,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Clone, Args)]
struct RunArgs {
    /// Bootstrap brokers
    #[arg(
        long,
        visible_alias = "bootstrap-server",
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        default_value = "127.0.0.1:9192",
        env = "RINGFENCE_BOOTSTRAP"
    )]
    bootstrap: Vec<String>,
    /// Write in transactions and read only committed records, through the brokers' Kafka listeners
    #[arg(long, conflicts_with = "window")]
    transactions: bool,
    /// When the broker aborts an open transaction, in seconds
    #[arg(long, default_value_t = 10.0, requires = "transactions", value_parser = flags::positive_seconds)]
    transaction_timeout: f64,
    /// Give each consumer the rack of a broker, so that it reads from followers
    #[arg(long, requires = "transactions")]
    rack_aware: bool,
    /// Duration of the load
    #[arg(long, default_value_t = 1.0, value_parser = flags::positive_minutes)]
    minutes: f64,
    /// End the load after this many records, if that comes first
    #[arg(long)]
    records: Option<u64>,
    /// Total records per second; 0 for as many as --window allows
    #[arg(long, default_value_t = 5000.0, value_parser = not_negative)]
    rate: f64,
    /// Maximum unacknowledged records per producer
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    window: u32,
    /// Largest value of a record; each is from 32 bytes to this
    #[arg(long, default_value_t = 1024, value_parser = flags::size_within::<u32, 1, 32, 1_000_000>)]
    record_bytes: u32,
    /// Partitions of the topic
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    partitions: u32,
    /// Producers; each writes to all partitions over its own connections
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    producers: u32,
    /// Consumers that follow all partitions during the load
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    consumers: u32,
    /// Name of the topic, which must not exist; default: `torture-TIME`
    #[arg(long)]
    topic: Option<String>,
    /// Replication factor; 0 for the broker's default
    #[arg(long, default_value_t = 0)]
    replication: u16,
    /// Setting of the topic. Retention stays off: what it deletes would count as lost
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    topic_config: Vec<(String, String)>,
    /// Seed for the load and the fault schedule; default: from the clock
    #[arg(long)]
    seed: Option<u64>,
    /// How long a producer retries a record before its outcome counts as unknown, in seconds
    #[arg(long, default_value_t = 120.0, value_parser = flags::positive_seconds)]
    delivery_timeout: f64,
    /// Pause between the load and the final read, in seconds
    #[arg(long, default_value_t = 2.0, value_parser = flags::seconds)]
    quiet: f64,
    /// How long the final read waits for a broker that makes no progress, in seconds
    #[arg(long, default_value_t = 120.0, value_parser = flags::positive_seconds)]
    ready_timeout: f64,
    /// Shell command that causes a fault; run repeatedly
    #[arg(long, value_name = "COMMAND")]
    break_command: Option<String>,
    /// Shell command that fixes the fault
    #[arg(long, value_name = "COMMAND", requires = "break_command")]
    mend_command: Option<String>,
    /// Mean time until the next fault, in seconds
    #[arg(long, default_value_t = 20.0, value_parser = flags::positive_seconds)]
    break_every: f64,
    /// Mean duration of a fault, in seconds
    #[arg(long, default_value_t = 2.0, value_parser = flags::seconds)]
    break_for: f64,
    /// What an operator does and undoes during the load. This changes the whole cluster
    #[arg(long, value_name = "ACTION,...", value_delimiter = ',')]
    operator: Vec<operator::Action>,
    /// Mean time before each action, and before it is undone, in seconds; a decommission takes four times that
    #[arg(long, default_value_t = 5.0, requires = "operator", value_parser = flags::positive_seconds)]
    operate_every: f64,
    /// Shell command that starts a decommissioned broker again, unless it runs; its id is in RINGFENCE_TORTURE_NUMBER
    #[arg(long, value_name = "COMMAND", required_if_eq("operator", "decommission"))]
    rejoin_command: Option<String>,
    /// How long a client may wait outside the faults, in seconds; default: 10 with --operator, else unchecked
    #[arg(long, value_parser = flags::positive_seconds)]
    recovery_limit: Option<f64>,
    /// Shell command before the final read; restart the broker here to read from its disk
    #[arg(long, value_name = "COMMAND")]
    final_command: Option<String>,
    /// History file; never overwritten. Default: `torture-TIME.history`
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// File that marks are appended to
    #[arg(long, value_name = "FILE", default_value = "torture.marks")]
    marks: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[arg(skip)]
    command_config: Option<PathBuf>,
}

impl TortureArgs {
    /// Names the client properties with which the operator's commands log in.
    #[must_use]
    pub(crate) fn with_command_config(mut self, path: Option<PathBuf>) -> TortureArgs {
        self.run.command_config = path;
        self
    }
}

impl RunArgs {
    fn recovery_limit(&self) -> Option<Duration> {
        let default = (!self.operator.is_empty()).then_some(DEFAULT_RECOVERY_LIMIT);
        self.recovery_limit.or(default).map(Duration::from_secs_f64)
    }

    fn validate(&self) -> Result<(), String> {
        if !self.operator.is_empty() {
            operator::check_program()?;
        }
        let Some(limit) = self
            .recovery_limit()
            .filter(|_| self.transactions && self.rate > 0.0)
        else {
            return Ok(());
        };
        let least = (RECORDS_PER_LIMIT * f64::from(self.producers) / limit.as_secs_f64()).ceil();
        if self.rate >= least {
            Ok(())
        } else {
            Err(format!(
                "at this rate the producers' own pauses would count as stalls; use --rate {least} or more, or raise --recovery-limit"
            ))
        }
    }
}

fn number(text: &str, fits: impl Fn(f64) -> bool, what: &str) -> Result<f64, String> {
    let number = text
        .parse()
        .ok()
        .filter(|number: &f64| fits(*number) && *number <= 1e9);
    number.ok_or_else(|| format!("expected {what}"))
}

fn not_negative(text: &str) -> Result<f64, String> {
    number(text, |number| number >= 0.0, "0 or a number above")
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    if key.starts_with("retention.") {
        return Err("records that retention deletes would count as lost".into());
    }
    Ok((
        key.to_owned(),
        ringfence_core::settings::units::normalize(key, value)?,
    ))
}

/// Runs the command.
///
/// # Errors
/// When a run cannot be started or its history not be written or read: exit status 1.
pub(crate) fn run(args: &TortureArgs) -> Outcome<ExitCode> {
    match &args.action {
        Some(Action::Mark { text, marks }) => {
            let text = text.join(" ");
            let marked = marks::mark(marks, &text);
            marked.map_err(|error| {
                let path = marks.display();
                format!("cannot mark: {path}: {error}; is a run watching it? --marks names the file")
            })?;
            Ok(ExitCode::SUCCESS)
        }
        Some(Action::Check { file, json }) => print(file, *json),
        None => {
            let path = record(&args.run)?;
            print(&path, args.run.json)
        }
    }
}

fn print(path: &Path, json: bool) -> Outcome<ExitCode> {
    let report = report::check(path)?;
    if json {
        println!("{}", report.json());
    } else {
        print!("{}", report.text());
    }
    Ok(report.common.outcome.into())
}

/// Makes a history; its file.
fn record(args: &RunArgs) -> Outcome<PathBuf> {
    args.validate()?;
    let started_us = marks::wall_clock_us();
    let name = format!("torture-{}", started_us / 1_000_000);
    let path = args
        .history
        .clone()
        .unwrap_or_else(|| format!("{name}.history").into());
    let done = executor::run(async {
        let client = Client::connect(client_config(args)).await?;
        let brokers = client.cluster_info().await?.brokers;
        let router = if args.transactions { Some(transactions::router(&brokers)?) } else { None };
        if args.rack_aware && brokers.iter().all(|broker| broker.rack.is_empty()) {
            return Err("--rack-aware needs racks; start the brokers with --set broker.rack=NAME".into());
        }
        let topic = create_topic(args, &client, args.topic.clone().unwrap_or(name)).await?;
        let header = header(args, &topic, started_us);
        let history = History::create(&path, &header)?;
        let marks = Marks::watch(&args.marks)
            .map_err(|error| format!("file of marks {}: {error}", args.marks.display()))?;
        let records = args.records.unwrap_or(u64::MAX);
        let desk = Rc::new(Desk::new(history, Instant::now(), records));
        if let Some(limit) = args.recovery_limit() {
            desk.note(stalls::limit_note(limit));
        }
        let run = Run {
            args,
            brokers,
            desk,
            topic,
            header,
        };
        match router {
            Some(router) => run.run_transactions(router, marks).await?,
            None => run.run(marks).await?,
        }
        Ok(path.clone())
    });
    done?
}

fn client_config(args: &RunArgs) -> ClientConfig {
    ClientConfig {
        bootstrap: args.bootstrap.clone(),
        software: SOFTWARE.to_owned(),
        // Short, so that readers soon say what they wait for; whoever uses them tries again.
        retry_deadline: Duration::from_secs(10),
        ..ClientConfig::new("")
    }
}

async fn create_topic(args: &RunArgs, client: &Client, name: String) -> Outcome<Topic> {
    let new = NewTopic {
        name: name.clone(),
        partitions: args.partitions,
        replication_factor: args.replication,
        assignment: Vec::new(),
        settings: args
            .topic_config
            .iter()
            .cloned()
            .chain([("retention.ms".to_owned(), "-1".to_owned())])
            .collect(),
    };
    client.create_topic(new).await?;
    Ok(client.topic(&name).await?)
}

fn header(args: &RunArgs, topic: &Topic, started_us: u64) -> Header {
    let seed = args.seed.unwrap_or(started_us);
    let pairs = args.topic_config.iter();
    Header {
        // Two runs with the same seed have different records.
        run: record::Dice::new(started_us ^ u64::from(std::process::id()) << 44).roll(),
        seed,
        started_us,
        bootstrap: args.bootstrap.clone(),
        topic: topic.name.clone(),
        topic_id: topic.id.to_string(),
        topic_config: pairs.map(|(key, value)| format!("{key}={value}")).collect(),
        partitions: topic.partitions,
        producers: args.producers,
        consumers: args.consumers,
    }
}

/// One run with everything it shares.
struct Run<'a> {
    args: &'a RunArgs,
    brokers: Vec<BrokerInfo>,
    desk: Rc<Desk>,
    topic: Topic,
    header: Header,
}

impl Run<'_> {
    async fn run(&self, marks: Marks) -> Outcome<()> {
        let (args, desk) = (self.args, &self.desk);
        let senders = self.senders().await?;
        let watch = tokio::task::spawn_local(self.watch(marks));
        let load: Vec<_> = senders
            .into_iter()
            .map(|sender| tokio::task::spawn_local(sender.run(Rc::clone(desk))))
            .collect();
        let follow = |number| {
            let (desk, topic, run) = (Rc::clone(desk), self.topic.clone(), self.header.run);
            tokio::task::spawn_local(reading::follow(desk, client_config(args), topic, run, number))
        };
        let readers: Vec<_> = (0..args.consumers).map(follow).collect();
        let breaking = self.start_disturbances(SOFTWARE);
        self.wait_for_the_end().await;
        // What is broken is mended, then all fates are awaited.
        for task in breaking.into_iter().chain(load) {
            task.await?;
        }
        tokio::time::sleep(Duration::from_secs_f64(args.quiet)).await;
        if let Some(command) = &args.final_command {
            breaking::run(desk, "final", 1, command).await;
        }
        desk.set_over();
        for task in readers {
            task.await?;
        }
        self.final_read().await;
        watch.abort();
        desk.end()?;
        Ok(())
    }

    async fn senders(&self) -> Outcome<Vec<producing::Sender>> {
        let args = self.args;
        let mut senders = Vec::new();
        for number in 0..args.producers {
            let task = producing::Task {
                run: self.header.run,
                number,
                seed: self.header.seed,
                window: args.window as usize,
                rate: (args.rate > 0.0).then_some(args.rate / f64::from(args.producers)),
                record_bytes: args.record_bytes as usize,
                delivery_timeout: Duration::from_secs_f64(args.delivery_timeout),
            };
            let sender = producing::Sender::connect(client_config(args), self.topic.clone(), task);
            senders.push(sender.await?);
        }
        Ok(senders)
    }

    /// Starts the faults and the operator. `client_id` is that of the load.
    fn start_disturbances(&self, client_id: &str) -> Vec<JoinHandle<()>> {
        let args = self.args;
        let operator = Operator {
            bootstrap: args.bootstrap.join(","),
            command_config: args.command_config.clone(),
            brokers: self.brokers.iter().map(|broker| broker.node.0).collect(),
            topic: self.topic.name.clone(),
            fixed_settings: args.topic_config.iter().map(|(key, _)| key.clone()).collect(),
            client_id: client_id.to_owned(),
            rejoin_command: args.rejoin_command.clone(),
            every: Duration::from_secs_f64(args.operate_every),
            patience: Duration::from_secs_f64(args.ready_timeout),
            seed: self.header.seed,
        };
        let mut tasks = operator.start(&args.operator, &self.desk);
        let faults = self.plan().map(|plan| plan.run(Rc::clone(&self.desk)));
        tasks.extend(faults.map(tokio::task::spawn_local));
        tasks
    }

    fn plan(&self) -> Option<breaking::Plan> {
        let args = self.args;
        Some(breaking::Plan {
            break_command: args.break_command.clone()?,
            mend_command: args.mend_command.clone(),
            every: Duration::from_secs_f64(args.break_every),
            for_: Duration::from_secs_f64(args.break_for),
            least_pause: args
                .recovery_limit()
                .map_or(Duration::ZERO, |limit| limit.mul_f64(1.1)),
            seed: self.header.seed,
        })
    }

    /// Until the time is up, the records are sent, or Ctrl-C. Another Ctrl-C gives the run up.
    async fn wait_for_the_end(&self) {
        let length = Duration::from_secs_f64(self.args.minutes * 60.0);
        tokio::select! {
            () = tokio::time::sleep(length) => {}
            () = self.desk.until_stopped() => {}
            signal = tokio::signal::ctrl_c() => {
                if signal.is_ok() {
                    self.desk.note("Ctrl-C: the load ends here");
                    eprintln!("the load ends; what was acknowledged is read back now (Ctrl-C again gives up)");
                    tokio::task::spawn_local(give_up(Rc::clone(&self.desk)));
                }
            }
        }
        self.desk.stop();
    }

    async fn final_read(&self) {
        let read = reading::FinalRead {
            desk: &self.desk,
            config: client_config(self.args),
            topic: &self.topic,
            run: self.header.run,
            patience: Duration::from_secs_f64(self.args.ready_timeout),
        };
        read.run().await;
    }

    /// Takes marks and shows progress.
    fn watch(&self, mut marks: Marks) -> impl Future<Output = ()> + use<> {
        let (desk, started_us) = (Rc::clone(&self.desk), self.header.started_us);
        async move {
            let progress = progress();
            loop {
                tokio::time::sleep(marks::LOOK).await;
                match marks.look() {
                    Ok(seen) => seen
                        .into_iter()
                        .for_each(|seen| take_mark(&desk, started_us, seen)),
                    Err(error) => {
                        desk.problem(&format!("the file of marks cannot be read: {error}"));
                        return;
                    }
                }
                desk.flush();
                let seen = &desk.seen;
                progress.set_message(format!(
                    "{} sent, {} acknowledged, {} unknown, {} read",
                    seen.sent.get(),
                    seen.acked.get(),
                    seen.unknown.get(),
                    seen.read.get()
                ));
                progress.tick();
            }
        }
    }
}

/// Ends the process at the next Ctrl-C; the history stays, without its end.
async fn give_up(desk: Rc<Desk>) {
    if tokio::signal::ctrl_c().await.is_ok() {
        desk.problem("Ctrl-C: given up before the end");
        desk.flush();
        eprintln!("given up; `torture check` judges the history as far as it goes");
        std::process::exit(1);
    }
}

/// Writes a mark down at the time it names, where that is within the run.
fn take_mark(desk: &Desk, started_us: u64, seen: marks::Seen) {
    let now = desk.now();
    let told = seen.time.and_then(|time| time.checked_sub(started_us));
    desk.log(&Event::Mark {
        at: told.filter(|told| *told <= now).unwrap_or(now),
        text: seen.text,
    });
}

/// A line on a terminal; nothing in a pipe.
fn progress() -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {msg}") {
        bar.set_style(style);
    }
    bar
}
