//! The options of `host`.

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum, value_parser};

use crate::compare::workload::Workload;
use crate::flags;

const EXAMPLES: &str = "Examples:
  ringfence-bench host --data-dir /mnt/nvme0,/mnt/nvme1
  ringfence-bench host --data-dir /mnt/nvme0 --cluster Kafka=localhost:9092 --topic-config flush.messages=1
  ringfence-bench host --cluster Ringfence=a1:9092 --cluster Redpanda=b1:9092 --replicas 3
  ringfence-bench host --data-dir /mnt/nvme0 --production --cores 4";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct HostArgs {
    /// An existing directory on each drive. Only a temporary directory inside it is written.
    #[arg(long, value_name = "DIR", value_delimiter = ',', required_unless_present_any = ["cluster", "render"])]
    pub(super) data_dir: Vec<PathBuf>,
    /// Core counts of the broker; default: 1, 2, 4 and so on. Multiples of the number of directories use them all,
    /// and other counts the first.
    #[arg(long, value_name = "N", value_delimiter = ',', requires = "data_dir")]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    pub(super) cores: Vec<u16>,
    /// The rows of `compare --production`: defaults of --only batches,batches-consumers,keyed-lz4 --seconds 30
    /// --replicas 3 --brokers 3 --tls.
    #[arg(long, conflicts_with = "render")]
    production: bool,
    /// Local brokers, each with --cores and a replica of every partition. More than one need etcd in PATH.
    #[arg(long, default_value_t = 1, requires = "data_dir", value_parser = value_parser!(u8).range(1..=9))]
    #[arg(default_value_if("production", "true", "3"))]
    pub(super) brokers: u8,
    /// Measure the local brokers again with TLS to their clients. For a --cluster, use --command-config.
    #[arg(long, requires = "data_dir", default_value_if("production", "true", "true"))]
    pub(super) tls: bool,
    /// Workloads, as in `compare`. Those with backlog readers run only on the brokers of --data-dir.
    #[arg(default_value_if("production", "true", "batches,batches-consumers,keyed-lz4"))]
    #[arg(long, value_name = "WORKLOAD", value_delimiter = ',', value_parser = portable_workload())]
    #[arg(default_value = "small,keyed,keyed-steady-consumers,medium,deep,beside-readers")]
    pub(super) only: Vec<Workload>,
    /// Length of a run, after half as long to warm up; default: what makes a round take about five minutes.
    #[arg(long, value_parser = run_seconds, default_value_if("production", "true", "30"))]
    pub(super) seconds: Option<f64>,
    /// Runs per workload and system.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    pub(super) rounds: u16,
    /// Multiplies the connections and partitions of saturating workloads, for all systems; default: a quarter of the
    /// largest core count.
    #[arg(long, value_parser = value_parser!(u16).range(1..=256))]
    pub(super) scale: Option<u16>,
    /// A run ends early after this many bytes per drive, or per broker of a cluster; default: a quarter of the free
    /// space, and 10GiB for a cluster.
    #[arg(long, value_parser = flags::size_within::<u64, 1, { 16 << 20 }, { 1 << 50 }>)]
    pub(super) max_bytes: Option<u64>,
    /// Ringfence's --memory-bytes; default: its own.
    #[arg(long, requires = "data_dir", value_parser = flags::size::<u64, 1>)]
    pub(super) memory_bytes: Option<u64>,
    /// The broker to measure; default: the one beside this program.
    #[arg(long, value_name = "PATH", requires = "data_dir")]
    pub(super) ringfence: Option<PathBuf>,
    /// A running Kafka-protocol cluster to saturate, on temporary topics; may be repeated.
    #[arg(long, value_name = "[NAME=]HOST:PORT")]
    pub(super) cluster: Vec<String>,
    /// Replication factor on those clusters.
    #[arg(long, default_value_t = 1, requires = "cluster", value_parser = value_parser!(i16).range(1..))]
    #[arg(default_value_if("production", "true", "3"))]
    pub(super) replicas: i16,
    /// Topic setting on those clusters, such as flush.messages=1; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", requires = "cluster")]
    pub(super) topic_config: Vec<String>,
    /// Directory for host.html and host.json; default: a new one here.
    #[arg(long, value_name = "DIR")]
    pub(super) out: Option<PathBuf>,
    /// Put these earlier results side by side instead of measuring.
    #[arg(long, value_name = "JSON", num_args = 1..)]
    #[arg(conflicts_with_all = ["data_dir", "cluster", "only", "seconds", "rounds", "scale", "max_bytes"])]
    pub(super) render: Vec<PathBuf>,
}

impl HostArgs {
    pub(crate) fn has_clusters(&self) -> bool {
        !self.cluster.is_empty()
    }
}

fn portable_workload() -> impl TypedValueParser<Value = Workload> {
    let portable = Workload::value_variants()
        .iter()
        .filter(|workload| workload.is_portable());
    PossibleValuesParser::new(portable.filter_map(Workload::to_possible_value))
        .try_map(|name| Workload::from_str(&name, false))
}

fn run_seconds(text: &str) -> Result<f64, &'static str> {
    flags::seconds(text)
        .ok()
        .filter(|seconds| (0.01..=86_400.0).contains(seconds))
        .ok_or("expected a duration from 10ms to 24h")
}
