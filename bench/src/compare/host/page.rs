//! The report as one HTML page, and its summary for the terminal.

use std::collections::BTreeSet;

use super::hardware::{Drive, Hardware};
use super::report::{Column, Kind, Report};
use crate::compare::chart::{self, Bar, COLORS, number};
use crate::compare::render::{self, Table, element, html_table, markdown_table};
use crate::compare::results::{Metric, Run, Spread};
use crate::compare::runner::MAX_STOLEN_CORES;
use crate::compare::workload::Workload;
use crate::kafka_load::measurement::KEEPS_UP;

/// A reason to read a result with care.
struct Caveat {
    mark: char,
    text: &'static str,
    applies: fn(&Column, &Run) -> bool,
}

const CAVEATS: [Caveat; 5] = [
    Caveat {
        mark: '*',
        text: "The load generator was the limit, so the system may be faster. Load it from other hosts.",
        applies: |_, run| run.load.generator.was_limit,
    },
    Caveat {
        mark: '†',
        text: "The run ended early, at its limit of bytes. Free space, or raise --max-bytes.",
        applies: |column, run| run.load.period.seconds < 0.99 * column.seconds,
    },
    Caveat {
        mark: '‡',
        text: "The offered rate was not reached, so latency grows with the length of the run.",
        applies: |_, run| {
            run.load
                .produce
                .iter()
                .filter_map(|it| it.share())
                .any(|share| share < KEEPS_UP)
        },
    },
    Caveat {
        mark: '§',
        text: "The hypervisor took over 1 % of a core, which can decide a p99.",
        applies: |_, run| run.usage.stolen_cores > MAX_STOLEN_CORES,
    },
    Caveat {
        mark: '!',
        text: "Some requests failed, and do not count. The JSON has their number.",
        applies: |_, run| run.load.produce.iter().any(|it| it.errors > 0),
    },
];

pub(super) fn html(report: &Report) -> String {
    let charts = String::from_iter(
        workloads(report)
            .into_iter()
            .map(|workload| bars(report, workload)),
    );
    let all = results(report, |workload| {
        [workload.metrics(), &[Metric::CpuPerGb, Metric::Memory]].concat()
    });
    let names: Vec<_> = report.hosts.iter().map(|host| host.name.as_str()).collect();
    let sections = [
        ("Failures", list(&report.failures)),
        ("Warnings", list(&report.warnings)),
        ("Summary", charts + &list(&caveats(report))),
        ("Results", html_table(&all)),
        ("Hardware", report.hosts.iter().map(hardware).collect()),
        ("Devices", per_drive(report, device)),
        ("What doctor would change", per_drive(report, advice)),
        ("Setup", list(&setup(report))),
    ];
    render::page(&format!("Ringfence benchmark on {}", names.join(", ")), &sections)
}

pub(super) fn summary(report: &Report) -> String {
    let table = markdown_table(results(report, |workload| workload.metrics()[..1].to_vec()));
    let failures = report.failures.iter().map(|failure| format!("Failed: {failure}"));
    [table]
        .into_iter()
        .chain(caveats(report))
        .chain(failures)
        .collect::<Vec<_>>()
        .join("\n")
}

fn workloads(report: &Report) -> BTreeSet<Workload> {
    report
        .systems
        .iter()
        .flat_map(|column| column.runs.keys().copied())
        .collect()
}

/// The median, and its text with range and marks.
fn cell(column: &Column, workload: Workload, metric: Metric) -> Option<(f64, String)> {
    if metric == Metric::Memory && !matches!(column.kind, Kind::Ringfence { .. }) {
        return None;
    }
    let runs = column.runs.get(&workload)?;
    let Spread { min, median, max } = Spread::of(runs.iter(), metric, 1)?;
    let mut text = number(median);
    if runs.len() > 1 {
        text += &format!(" ({}–{})", number(min), number(max));
    }
    let caveats = CAVEATS
        .iter()
        .filter(|caveat| runs.iter().any(|run| (caveat.applies)(column, run)));
    text.extend(caveats.flat_map(|caveat| [' ', caveat.mark]));
    Some((median, text))
}

fn caveats(report: &Report) -> Vec<String> {
    let is_used = |caveat: &&Caveat| {
        let mut columns = report.systems.iter();
        columns.any(|column| {
            column
                .runs
                .values()
                .flatten()
                .any(|run| (caveat.applies)(column, run))
        })
    };
    CAVEATS
        .iter()
        .filter(is_used)
        .map(|caveat| format!("{} {}", caveat.mark, caveat.text))
        .collect()
}

fn results(report: &Report, metrics: fn(Workload) -> Vec<Metric>) -> Table {
    let mut table = header(&["Workload", "Metric"]);
    table[0].extend(report.systems.iter().map(|column| column.title.clone()));
    for workload in workloads(report) {
        for metric in metrics(workload) {
            let cells = report
                .systems
                .iter()
                .map(|column| cell(column, workload, metric).unwrap_or_default().1);
            let row: Vec<_> = [workload.title(), metric.title().into()]
                .into_iter()
                .chain(cells)
                .collect();
            if row[2..].iter().any(|text| !text.is_empty()) {
                table.push(row);
            }
        }
    }
    table
}

fn bars(report: &Report, workload: Workload) -> String {
    let metric = workload.metrics()[0];
    let bar = |column: &Column| {
        let (value, text) = cell(column, workload, metric)?;
        let color = match column.kind {
            Kind::Ringfence { .. } => COLORS[0],
            Kind::Cluster { .. } => COLORS[1],
            Kind::Floor { .. } => COLORS[2],
        };
        Some(Bar {
            label: column.title.clone(),
            color,
            value,
            text,
        })
    };
    chart::labelled_bars(
        &workload.title(),
        metric,
        &report.systems.iter().filter_map(bar).collect::<Vec<_>>(),
    )
}

fn hardware(host: &Hardware) -> String {
    let gib = |bytes: u64| format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30));
    let mut lines = vec![
        format!(
            "{} × {}, of which {} are usable",
            host.cpus, host.cpu, host.usable_cpus
        ),
        format!("Memory: {}", host.memory_bytes.map_or("unknown".into(), gib)),
        format!("Linux {}", host.kernel),
    ];
    lines.extend(host.drives.iter().map(|drive| {
        let model = drive.model.as_deref().unwrap_or("unknown model");
        format!(
            "{}: {}, {model}, {}, {} free",
            drive.directory,
            drive.device,
            drive.file_system,
            gib(drive.free_bytes)
        )
    }));
    element("h3", &host.name) + &list(&lines)
}

fn per_drive(report: &Report, body: fn(&Drive) -> String) -> String {
    let mut html = String::new();
    for host in &report.hosts {
        for drive in &host.drives {
            html += &(element("h3", &format!("{}: {}", host.name, drive.directory)) + &body(drive));
        }
    }
    html
}

fn device(drive: &Drive) -> String {
    let mut table = header(&[
        "Operation",
        "KiB",
        "In flight",
        "MB/s",
        "IOPS",
        "p50 µs",
        "p99 µs",
    ]);
    table.extend(drive.results.iter().map(|result| {
        vec![
            result.operation.clone(),
            (result.bytes >> 10).to_string(),
            result.depth.to_string(),
            number(result.mb_per_s),
            number(result.mb_per_s * 1e6 / result.bytes as f64),
            result.p50_us.map(number).unwrap_or_default(),
            result.p99_us.map(number).unwrap_or_default(),
        ]
    }));
    html_table(&table)
}

fn advice(drive: &Drive) -> String {
    let mut table = header(&["Check", "Verdict", "Found", "Change"]);
    for finding in drive.doctor.iter().filter(|finding| finding.verdict != "ok") {
        let fix = finding.fix.clone().unwrap_or_default();
        table.push(vec![
            finding.check.clone(),
            finding.verdict.clone(),
            finding.found.clone(),
            fix,
        ]);
    }
    match table.len() {
        1 => element("p", "Nothing."),
        _ => html_table(&table),
    }
}

fn setup(report: &Report) -> Vec<String> {
    let mut lines = vec![
        "Producers use acks=all. At a fixed rate, latency counts from the intended send time.".to_owned(),
        "The systems ran one after the other. With several rounds, cells show the median and the range."
            .to_owned(),
        format!(
            "Saturating workloads have {} × their usual connections and partitions (--scale).",
            report.scale
        ),
    ];
    let describe = |column: &Column| {
        format!(
            "{}: {}. Runs of {} s.",
            column.title,
            system(&column.kind),
            column.seconds
        )
    };
    lines.extend(report.systems.iter().map(describe));
    lines
}

fn system(kind: &Kind) -> String {
    match kind {
        Kind::Floor { directory } => {
            format!("a minimal server of one thread that only syncs and stores requests, in {directory}")
        }
        Kind::Ringfence {
            version,
            shares_cores,
            memory_bytes,
            brokers,
            ..
        } => format!(
            "{version}, {}, with {} memory per shard; the generator {}",
            match brokers {
                1 => "one broker that syncs before it acknowledges".to_owned(),
                _ => format!("{brokers} brokers on the same drives that sync before they acknowledge"),
            },
            memory_bytes.map_or("the default".into(), |bytes| format!("{} MiB of", bytes >> 20)),
            if *shares_cores { "shares its cores" } else { "has other cores" }
        ),
        Kind::Cluster {
            address,
            brokers,
            replicas,
            topic_config,
            ..
        } => format!(
            "{address}, brokers: {brokers}, replication factor {replicas}, topic settings: [{}]; \
             its own settings decide whether it syncs before it acknowledges",
            topic_config.join(", ")
        ),
    }
}

fn header(titles: &[&str]) -> Table {
    vec![titles.iter().map(ToString::to_string).collect()]
}

fn list(items: &[String]) -> String {
    match items {
        [] => String::new(),
        _ => format!(
            "<ul>{}</ul>",
            String::from_iter(items.iter().map(|item| element("li", item)))
        ),
    }
}
