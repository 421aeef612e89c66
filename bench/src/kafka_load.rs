//! `ringfence-bench load --kafka`: producers and consumers for any broker that speaks Kafka's protocol.

pub(crate) mod admin;
mod consumer;
pub(crate) mod endpoint;
pub(crate) mod measurement;
mod messages;
pub(crate) mod plan;
mod poller;
mod producer;
pub(crate) mod sink;
mod socket;
mod stream;
pub(crate) mod sweep;
mod versions;

use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::flags;
use crate::load::options::ScaleArgs;
use crate::load::result::LoadResult;
use crate::load::{AcksArg, LoadArgs, pairs};
use crate::subject::Outcome;
use admin::{Admin, Topic};
use plan::{Backlog, Plan, Producers};

/// In the order of Kafka's codec ids.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Compression {
    #[default]
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// The options that `load --kafka` adds to [`LoadArgs`].
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Kafka protocol")]
#[group(requires = "kafka")]
pub(crate) struct KafkaArgs {
    /// Load this Kafka-protocol broker. --producers counts connections, and --window also applies with --rate.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["bootstrap", "config", "pid"])]
    kafka: Option<String>,
    /// Topic to produce to, created if missing and kept; default: a temporary topic.
    #[arg(long)]
    topic: Option<String>,
    /// Replication factor of a new topic.
    #[arg(long, default_value_t = 1)]
    replicas: i16,
    /// Time under load before the measurement starts.
    #[arg(long, default_value_t = 1.0, value_parser = flags::seconds, conflicts_with = "bytes")]
    warm_up: f64,
    /// Consumers that share the partitions, follow the producers and measure end-to-end latency.
    #[arg(long, default_value_t = 0)]
    consumers: usize,
    /// Existing topic to read from its start, over and over; add --producers 0 to only read.
    #[arg(long, value_name = "TOPIC")]
    backlog_topic: Option<String>,
    /// Readers that share the partitions of --backlog-topic.
    #[arg(long, default_value_t = 1, requires = "backlog_topic")]
    backlog_readers: usize,
    /// Stop reading at the end of the backlog.
    #[arg(long, requires = "backlog_topic")]
    backlog_once: bool,
    /// Give records keys, and choose partitions by hash instead of in turn.
    #[arg(long)]
    keyed: bool,
    /// Batches in each request, for consecutive partitions of one leader, as a producer with keys sends them.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    batches_per_request: u16,
    /// Send producer ids and sequence numbers.
    #[arg(long)]
    idempotent: bool,
    /// Codec of the batches. Sizes are before compression, MB/s after.
    #[arg(long, value_enum, default_value_t)]
    compression: Compression,
    /// Measure saturation, then 10 % to 100 % of that rate, and report the knee.
    #[arg(long, conflicts_with_all = ["rate", "bytes"])]
    sweep: bool,
}

impl KafkaArgs {
    /// Whether `--kafka` is given.
    #[must_use]
    pub(crate) fn is_selected(&self) -> bool {
        self.kafka.is_some()
    }

    pub(crate) fn has_temporary_topic(&self) -> bool {
        self.is_selected() && self.topic.is_none()
    }

    fn request_shape(&self) -> String {
        format!(
            "Kafka protocol, {} per request, keyed={}, idempotent={}, compression={:?}",
            self.batches_per_request, self.keyed, self.idempotent, self.compression
        )
    }
}

pub(crate) fn run_scaled(load: &LoadArgs, args: &KafkaArgs, scale: &ScaleArgs) -> Outcome<()> {
    scale.warn_of_idle_threads(load);
    let Some(address) = &args.kafka else {
        return crate::load::run_scaled(load, scale);
    };
    validate(load, args)?;
    let admin = Admin::new(address)?;
    let backlog = args
        .backlog_topic
        .as_ref()
        .map(|name| admin.existing(name))
        .transpose()?;
    if load.producers == 0 {
        return measure(load, args, scale, None, backlog.as_ref());
    }
    let configs = pairs(&load.topic_config)?;
    let work = |topic: &Topic| measure(load, args, scale, Some(topic), backlog.as_ref());
    match &args.topic {
        Some(name) => work(&admin.create(name, load.partitions, args.replicas, &configs)?),
        None => admin.with_topic(load.partitions, args.replicas, &configs, work),
    }
}

fn validate(load: &LoadArgs, args: &KafkaArgs) -> Result<(), &'static str> {
    let needs_producers =
        args.backlog_topic.is_none() || args.sweep || args.consumers > 0 || load.bytes.is_some();
    if load.acks == AcksArg::None {
        Err("--kafka counts acknowledged batches only; use --acks all or --acks 1")
    } else if load.producers == 0 && needs_producers {
        Err("--producers 0 needs --backlog-topic, and excludes --sweep, --consumers and --bytes")
    } else if load.window == 0 || load.seconds <= 0.0 || args.backlog_readers == 0 {
        Err("--window, --seconds and --backlog-readers must be above 0")
    } else if load.rate.is_some_and(|rate| !(1e-3..=1e8).contains(&rate)) {
        Err("--rate must be between 0.001 and 100000000")
    } else if args.batches_per_request > 1
        && load.batch_bytes > (1 << 30) / usize::from(args.batches_per_request)
    {
        Err("a request holds at most 1 GiB; lower --batches-per-request or --batch-bytes")
    } else if args.idempotent && (load.window > 5 || load.acks != AcksArg::All) {
        Err("--idempotent needs --acks all and a --window of at most 5")
    } else {
        Ok(())
    }
}

fn measure(
    load: &LoadArgs,
    args: &KafkaArgs,
    scale: &ScaleArgs,
    topic: Option<&Topic>,
    backlog: Option<&Topic>,
) -> Outcome<()> {
    let producers = Producers {
        connections: load.producers,
        in_flight: load.window,
        record_bytes: load.record_bytes,
        batch_bytes: load.batch_bytes,
        width: args.batches_per_request.into(),
        rate: load.rate,
        bytes: load.bytes,
        max_bytes: None,
        leader_acks: load.acks == AcksArg::Leader,
        keyed: args.keyed,
        idempotent: args.idempotent,
        compression: args.compression,
    };
    let plan = Plan {
        topic,
        producers,
        consumers: args.consumers,
        backlog: backlog.map(|topic| Backlog {
            topic,
            readers: args.backlog_readers,
            once: args.backlog_once,
        }),
        warm_up: Duration::try_from_secs_f64(args.warm_up)?,
        length: Duration::try_from_secs_f64(load.seconds)?,
        threads: scale.threads(false)?,
        is_mergeable: !args.sweep,
    };
    if args.sweep {
        return print(&sweep::run(plan)?, load.json);
    }
    let run = plan.connect()?;
    scale.wait_for_start()?;
    print(&LoadResult::new(run()?, load, &args.request_shape()), load.json)
}

pub(crate) fn print(result: &(impl serde::Serialize + std::fmt::Display), json: bool) -> Outcome<()> {
    if json {
        println!("{}", serde_json::to_string_pretty(result)?);
    } else {
        println!("{result}");
    }
    Ok(())
}
