//! `ringfence-bench report`: every figure the project has set itself, measured in one go and written down.

mod busy;
mod catch_up;
mod controller;
mod crowd;
mod disturbance;
mod groups;
mod kafka;
mod operations;
mod parked;
mod partitions;
mod reading;
mod replication;
mod restart;
mod take_over;
mod throughput;

use std::path::{Path, PathBuf};

use clap::Args;
use ringfence_harness::members::{self, Members};

use crate::figure::{Figure, Figures, Report};
use crate::host::{Host, cpus};
use crate::log::{self, LogArgs};
use crate::subject::{Outcome, program, unpin};

/// Options of `report`.
#[derive(Debug, Clone, Args)]
pub struct ReportArgs {
    /// Directory on the device to measure; needs about 40 GiB for a while.
    #[arg(long, default_value = ".")]
    pub data_dir: PathBuf,
    /// Where the report goes: NAME.md and NAME.json.
    #[arg(long, default_value = "bench/results/report")]
    pub out: PathBuf,
    /// Only the groups whose name contains this, or one of several texts separated by commas.
    #[arg(long)]
    pub only: Option<String>,
    /// Smoke test with a tenth of the bytes; do not quote its results.
    #[arg(long)]
    pub quick: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// What the groups of figures share.
pub(crate) struct Plan {
    pub(crate) dir: PathBuf,
    quick: bool,
}

impl Plan {
    /// `amount`, or a tenth of it in a quick run.
    pub(crate) fn scaled(&self, amount: u64) -> u64 {
        if self.quick { amount.div_ceil(10) } else { amount }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }
}

/// Why there is no cluster to measure.
const NO_ETCD: &str = "a cluster needs etcd in PATH; on Debian it is in the package etcd-server";

/// Three brokers of one shard each, spread over the cores, with these settings.
fn cluster(plan: &Plan, settings: &[(&str, String)]) -> Outcome<Members> {
    unpin()?;
    let folder = || {
        tempfile::Builder::new()
            .prefix("ringfence-bench-")
            .tempdir_in(plan.dir())
    };
    let folders = (0..3).map(|_| folder()).collect::<Result<_, _>>()?;
    let cluster = Members::of("report", &program()?, folders, |node, setup| {
        let core = node as usize % cpus();
        let setup = setup
            .cores(&format!("{core}-{core}"))
            .config("replica.lag.time.max.ms", "10000");
        let pairs = settings.iter();
        pairs.fold(setup, |setup, (key, value)| setup.config(key, value))
    });
    cluster.ok_or_else(|| NO_ETCD.into())
}

/// The figures of a group whose brokers need a network namespace each: this program measures them in another run of itself.
fn apart(plan: &Plan, name: &str, group: Group) -> Outcome<Vec<Figure>> {
    let folder = tempfile::tempdir_in(plan.dir())?;
    let out = folder.path().join(name);
    let (data, out) = (plan.dir().display().to_string(), out.display().to_string());
    let mut args = vec!["report", "--only", name, "--data-dir", &data, "--out", &out];
    args.extend(plan.quick.then_some("--quick"));
    if members::apart(name, &args) {
        return group(plan);
    }
    let figures = Path::new(&out).with_extension("json");
    if !figures.exists() {
        // It was said why.
        return Ok(Vec::new());
    }
    let report: Figures = serde_json::from_slice(&std::fs::read(figures)?)?;
    Ok(report.figures)
}

type Group = fn(&Plan) -> Outcome<Vec<Figure>>;

const GROUPS: [(&str, Group); 26] = [
    ("engine", engine),
    ("throughput", throughput::saturated),
    ("kafka", kafka::figures),
    ("kafka-reading", reading::figures),
    ("kafka-client", kafka::client),
    ("kafka-garbage", kafka::garbage),
    ("groups", groups::figures),
    ("crowd", crowd::figures),
    ("parked", parked::figures),
    ("latency", throughput::low_rate),
    ("partitions", partitions::many_against_few),
    ("memory", partitions::idle),
    ("disturbance", disturbance::figures),
    ("restart", restart::figures),
    ("replication", replication::figures),
    ("controller", controller::figures),
    ("take-over", take_over::figures),
    ("rolling-restart", controller::rolling),
    ("catch-up", catch_up::figures),
    ("idle-replicas", catch_up::idle),
    ("operations-join", operations::balancing::join),
    ("operations-quotas", operations::quotas::figures),
    ("operations-planning", operations::balancing::planning),
    ("dev", operations::dev::figures),
    ("link", |plan| apart(plan, "link", catch_up::link)),
    ("power", |plan| apart(plan, "power", controller::power)),
];

/// Runs the command.
///
/// # Errors
/// When a measurement cannot be made; figures that miss their targets are no error.
pub fn run(args: &ReportArgs) -> Outcome<()> {
    let plan = Plan {
        dir: args.data_dir.clone(),
        quick: args.quick,
    };
    let mut report = Report {
        host: Host::of(&args.data_dir),
        figures: Vec::new(),
    };
    let parts = Vec::from_iter(args.only.as_deref().unwrap_or_default().split(','));
    let names = GROUPS.map(|(name, _)| name);
    if let Some(part) = parts
        .iter()
        .find(|part| !names.iter().any(|name| name.contains(**part)))
    {
        return Err(format!(
            "no group is named like {part:?}; choose from {}",
            names.join(", ")
        )
        .into());
    }
    let wanted = |name: &str| parts.iter().any(|part| name.contains(part));
    for (name, group) in GROUPS.iter().filter(|(name, _)| wanted(name)) {
        eprintln!("measuring: {name}");
        report.figures.extend(group(&plan)?);
        // Written after every group, so that an interrupted run keeps what it has.
        write(&args.out, &report, args.quick)?;
    }
    if !members::is_apart() {
        report.print(args.json);
    }
    Ok(())
}

fn write(out: &Path, report: &Report, quick: bool) -> Outcome<()> {
    if let Some(parent) = out.parent() {
        std::fs::create_dir_all(parent)?;
    }
    let title = if quick {
        "Ringfence figures (quick run, not for quoting)"
    } else {
        "Ringfence figures"
    };
    std::fs::write(out.with_extension("md"), report.markdown(title))?;
    std::fs::write(out.with_extension("json"), report.json())?;
    Ok(())
}

fn engine(plan: &Plan) -> Outcome<Vec<Figure>> {
    log::figures(&LogArgs {
        data_dir: plan.dir.clone(),
        only: Vec::new(),
        batch_kib: vec![1, 4],
        laps: plan.scaled(10),
        json: false,
    })
}
