//! Writes the results as JSON, Markdown, HTML and SVG.

use std::path::Path;
use std::{fs, io};

use super::chart::{self, escape, number};
use super::results::{Metric, Results, Row, System};
use super::targets;

const LOST: &str = "Kafka ahead";
const MISSED: &str = "MISSED";
const NOTES: [&str; 4] = [
    "Cells show the median, and the range over the rounds.",
    "At a fixed rate, latency counts from the intended send time.",
    "Unless caches are dropped, the backlog has just been read twice, so both systems serve it from memory.",
    "† marks runs in which JIT compilation took over 0.2 cores; they understate Kafka. Raise --jvm-warm-up.",
];
const RESOURCES: [Metric; 6] = [
    Metric::Cpu,
    Metric::Jit,
    Metric::Memory,
    Metric::DeviceRead,
    Metric::DeviceP99,
    Metric::Errors,
];

/// Shown for every row that has them.
const COSTS: [Metric; 6] = [
    Metric::DeviceBytes,
    Metric::CpuPerGb,
    Metric::FloorRecords,
    Metric::FloorRate,
    Metric::FloorP50,
    Metric::FloorP99,
];

/// The first line is the header.
pub(super) type Table = Vec<Vec<String>>;

pub(super) fn write(results: &Results, dir: &Path) -> io::Result<()> {
    fs::write(
        dir.join("comparison.json"),
        serde_json::to_string(results)? + "\n",
    )?;
    fs::write(dir.join("comparison.md"), markdown(results))?;
    fs::write(dir.join("comparison.html"), html(results))?;
    let summary = results.rows.chunk_by(|a, b| a.replicas == b.replicas).next();
    fs::write(
        dir.join("comparison.svg"),
        chart::bars(summary.unwrap_or_default()),
    )
}

pub(super) fn markdown(results: &Results) -> String {
    let [measured, targets] = [measured(results), verdicts(results)].map(markdown_table);
    let notes = String::from_iter(notes(results).map(|note| format!("- {note}\n")));
    format!("{measured}\n{targets}\n{notes}")
}

pub(super) fn markdown_table(mut table: Table) -> String {
    table.insert(1, vec!["---".into(); table[0].len()]);
    String::from_iter(table.iter().map(|cells| format!("| {} |\n", cells.join(" | "))))
}

pub(super) fn html(results: &Results) -> String {
    let resources = metrics(results, |_| RESOURCES.into(), |_, _| false);
    let sections = [
        (
            "Setup",
            format!(
                "<ul>{}</ul>",
                String::from_iter(notes(results).map(|note| element("li", note)))
            ),
        ),
        (
            "Summary",
            results
                .rows
                .chunk_by(|a, b| a.replicas == b.replicas)
                .map(chart::bars)
                .collect(),
        ),
        ("Results", html_table(&measured(results))),
        ("Targets", html_table(&verdicts(results))),
        (
            "Latency against rate",
            results.rows.iter().filter_map(chart::latency_by_rate).collect(),
        ),
        (
            "Latency percentiles",
            results.rows.iter().filter_map(chart::percentiles).collect(),
        ),
        ("Resources and errors", html_table(&resources)),
    ];
    page("Ringfence and Apache Kafka", &sections)
}

/// A page of headings and their HTML, without the empty sections.
pub(super) fn page(title: &str, sections: &[(&str, String)]) -> String {
    let body = String::from_iter(
        sections
            .iter()
            .filter(|(_, body)| !body.is_empty())
            .map(|(title, body)| element("h2", title) + body),
    );
    let (title, style) = (escape(title), include_str!("page.css"));
    format!(
        "<!doctype html>\n<html lang='en'><meta charset='utf-8'><meta name='viewport' content='width=device-width'>\n\
         <title>{title}</title><style>{style}</style><h1>{title}</h1>\n{body}</html>\n"
    )
}

fn notes(results: &Results) -> impl Iterator<Item = &str> {
    results
        .setup
        .iter()
        .map(String::as_str)
        .chain(NOTES)
        .chain(results.failures.iter().map(String::as_str))
}

fn measured(results: &Results) -> Table {
    metrics(
        results,
        |row| [row.workload.metrics(), &COSTS].concat(),
        Row::is_lost,
    )
}

fn metrics(results: &Results, select: fn(&Row) -> Vec<Metric>, is_lost: fn(&Row, Metric) -> bool) -> Table {
    let systems = System::shown(&results.rows);
    let line = |labels: [String; 3], cells: Vec<String>, remark: &str| {
        labels.into_iter().chain(cells).chain([remark.into()]).collect()
    };
    let mut table = vec![line(
        ["Workload", "Replicas", "Metric"].map(String::from),
        systems.iter().map(|system| system.title()).collect(),
        "",
    )];
    for row in &results.rows {
        for metric in select(row) {
            let cells = systems.iter().map(|&system| {
                let spread = row.spread(system, metric)?;
                Some(format!(
                    "{} ({}–{})",
                    number(spread.median),
                    number(spread.min),
                    number(spread.max)
                ))
            });
            let cells = Vec::from_iter(cells);
            if cells.iter().any(Option::is_some) {
                let labels = [row.title(), row.replicas.to_string(), metric.title().into()];
                table.push(line(
                    labels,
                    cells.into_iter().map(Option::unwrap_or_default).collect(),
                    if is_lost(row, metric) { LOST } else { "" },
                ));
            }
        }
    }
    table
}

fn verdicts(results: &Results) -> Table {
    let line = |workload: String, replicas: String, (name, ratio, target): targets::Check| {
        let verdict = if target.is_met_by(ratio?) { "met" } else { MISSED };
        Some(vec![
            workload,
            replicas,
            name.into(),
            number(ratio?),
            target.to_string(),
            verdict.into(),
        ])
    };
    let mut table = vec![
        ["Workload", "Replicas", "Ratio", "Measured", "Target", ""]
            .map(String::from)
            .into(),
    ];
    for row in &results.rows {
        table.extend(
            targets::of(results, row)
                .into_iter()
                .filter_map(|check| line(row.title(), row.replicas.to_string(), check)),
        );
    }
    table.extend(line("All".into(), String::new(), targets::memory(results)));
    table
}

pub(super) fn html_table(table: &Table) -> String {
    let lines = table.iter().enumerate().map(|(index, cells)| {
        let tag = if index == 0 { "th" } else { "td" };
        let behind = cells.iter().any(|cell| cell == LOST || cell == MISSED);
        let class = if behind { " class='behind'" } else { "" };
        format!(
            "<tr{class}>{}</tr>\n",
            String::from_iter(cells.iter().map(|cell| element(tag, cell)))
        )
    });
    format!("<table>{}</table>", String::from_iter(lines))
}

pub(super) fn element(tag: &str, text: &str) -> String {
    format!("<{tag}>{}</{tag}>", escape(text))
}
