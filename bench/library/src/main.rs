//! Runs the same durable workloads on the embedded engine and on raft-engine, in turns, and prints the medians as a table.

mod systems;
mod workloads;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use serde_json::json;

use systems::Name;
use workloads::{Run, Workload};

#[derive(Debug, Parser)]
#[command(about)]
struct Args {
    /// A directory on the disk to measure, with 3 GB free. It gets a subdirectory, which is removed again.
    dir: PathBuf,
    /// The duration of each measurement of appends.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// `read` includes its `fill`.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "lone,threads,pipeline,logs,small,changes,tick,wide-tick,large,neighbour,read,new"
    )]
    workloads: Vec<Workload>,
    /// Also write every round's figures to this file.
    #[arg(long)]
    json: Option<PathBuf>,
    /// Run the workloads in this process.
    #[arg(long, hide = true)]
    system: Option<Name>,
}

struct Row {
    label: String,
    /// By system, then by round.
    figures: [Vec<f64>; 2],
}

fn name_of(value: impl ValueEnum) -> String {
    value.to_possible_value().unwrap().get_name().to_owned()
}

fn run_child(args: &Args, name: Name, workload: Workload, dir: &Path) -> String {
    let output = Command::new(std::env::current_exe().unwrap())
        .arg(dir)
        .args(["--system", &name_of(name), "--workloads", &name_of(workload)])
        .args(["--seconds", &args.seconds.to_string()])
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{workload:?} failed on {name:?}; its files are in {dir:?}"
    );
    String::from_utf8(output.stdout).unwrap()
}

fn measure(args: &Args, name: Name, workload: Workload, rows: &mut Vec<Row>) {
    let dir = args.dir.join(format!("library-bench-{}", std::process::id()));
    fs::create_dir(&dir).unwrap_or_else(|error| panic!("cannot create {dir:?}: {error}"));
    if workload == Workload::Read {
        run_child(args, name, Workload::Fill, &dir);
    }
    for line in run_child(args, name, workload, &dir).lines() {
        let (label, figure) = line.split_once('\t').unwrap();
        let at = rows.iter().position(|row| row.label == label).unwrap_or_else(|| {
            let (label, figures) = (label.to_owned(), Default::default());
            rows.push(Row { label, figures });
            rows.len() - 1
        });
        rows[at].figures[name as usize].push(figure.parse().unwrap());
    }
    fs::remove_dir_all(&dir).unwrap();
    // The next system must not pay for this deletion.
    rustix::fs::syncfs(File::open(&args.dir).unwrap()).unwrap();
}

fn median(figures: &[f64]) -> f64 {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

fn print(rows: &[Row]) {
    println!("| | Ringfence | raft-engine | Ratio |\n|---|--:|--:|--:|");
    for row in rows {
        let [ours, theirs] = row.figures.each_ref().map(|it| median(it));
        println!(
            "| {} | {ours:.0} | {theirs:.0} | {:.2} |",
            row.label,
            ours / theirs
        );
    }
}

fn save(args: &Args, rows: &[Row], path: &Path) {
    let row = |it: &Row| json!({"label": it.label, "ringfence": it.figures[0], "raft-engine": it.figures[1]});
    let results = json!({
        "kernel": fs::read_to_string("/proc/sys/kernel/osrelease").unwrap().trim(),
        "cores": std::thread::available_parallelism().unwrap(),
        "seconds": args.seconds,
        "rows": Vec::from_iter(rows.iter().map(row)),
    });
    fs::write(path, format!("{results:#}\n"))
        .unwrap_or_else(|error| panic!("cannot write {path:?}: {error}"));
}

fn main() {
    let args = Args::parse();
    if let Some(name) = args.system {
        let (dir, duration) = (&args.dir, Duration::from_secs(args.seconds));
        let run = Run { name, dir, duration };
        return args.workloads.iter().for_each(|workload| run.run(*workload));
    }
    let mut rows = Vec::new();
    for _ in 0..args.rounds {
        for workload in &args.workloads {
            for name in Name::value_variants() {
                measure(&args, *name, *workload, &mut rows);
            }
        }
    }
    print(&rows);
    if let Some(path) = &args.json {
        save(&args, &rows, path);
    }
}
