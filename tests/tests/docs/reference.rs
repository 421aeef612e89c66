//! The generated tables of settings and metrics.

use std::collections::BTreeSet;
use std::fs;

use ringfence_core::settings::{KEYS, TopicSettings};
use ringfence_tests::members::Members;
use ringfence_tests::process::wait_until;

use crate::repository;

/// One of each group of metrics that appears only after a first measurement.
const LATE_METRICS: [&str; 3] = ["follower_lag_bytes", "disk_free_bytes", "etcd_db_bytes"];

/// Exported only with some versions of etcd, so the page describes it outside the table.
const OPTIONAL_METRIC: &str = "etcd_quota_bytes ";

/// The test's brokers may have no samples of these, which need a group, an ISR change, a request, TLS, several drives or a slow broker, so their labels are given here.
const SPARSE_METRICS: [(&str, &[&str]); 17] = [
    ("broker_slow", &["node", "part"]),
    ("drive_free_bytes", &["drive", "path"]),
    ("drive_online", &["drive", "path"]),
    ("drive_total_bytes", &["drive", "path"]),
    ("group_lag_records", &["group", "topic"]),
    ("partition_isr_changes", &["partition", "topic"]),
    ("request_seconds", &["api", "protocol"]),
    (
        "shard_partition_bytes_per_second",
        &["partition", "shard", "topic"],
    ),
    ("share_delivery_limit_records", &["group", "topic"]),
    ("share_records_in_flight", &["group", "topic"]),
    ("share_redelivered_records", &["group", "topic"]),
    ("topic_errors", &["topic"]),
    ("topic_fetched_bytes", &["topic"]),
    ("topic_produced_bytes", &["topic"]),
    ("topic_requests", &["topic"]),
    ("topic_size_bytes", &["topic"]),
    ("tls_certificate_expiry_timestamp_seconds", &["listener"]),
];

fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

fn table(header: &[&str], rows: impl IntoIterator<Item = String>) -> String {
    let rows: String = rows.into_iter().collect();
    format!("{}|{}\n{rows}", row(header), "---|".repeat(header.len()))
}

fn setting(name: &str, default: Option<&str>, doc: &str) -> String {
    // Their nominal defaults stand for a rule.
    let default = match name {
        "min.insync.replicas" => return row(&[&format!("`{name}`"), "[`2` or `1`](#the-minimum-isr)", doc]),
        "default.replication.factor" | "offsets.topic.replication.factor" => Some("3"),
        _ => default,
    };
    let default = default.map(|value| format!("`{value}`")).unwrap_or_default();
    row(&[&format!("`{name}`"), &default, doc])
}

/// Compares a marked section of a page with `wanted`, or rewrites it if `UPDATE_DOCS` is set.
fn check_section(page: &str, section: &str, wanted: &str) {
    let path = repository().join(page);
    let text = fs::read_to_string(&path).expect("the page is readable");
    let (start, end) = (format!("<!-- generated: {section} -->\n"), "<!-- end -->");
    let (before, rest) = text.split_once(&start).expect("the section has a start marker");
    let (found, after) = rest.split_once(end).expect("the section has an end marker");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        let text = format!("{before}{start}\n{wanted}\n{end}{after}");
        // Other tests read the page meanwhile.
        let new = path.with_extension("new");
        fs::write(&new, text).expect("the directory is writable");
        return fs::rename(new, path).expect("the page can be replaced");
    }
    let (found, wanted) = (found.trim(), wanted.trim());
    assert!(
        found == wanted,
        "{page} is stale; run `UPDATE_DOCS=1 cargo test -p ringfence-tests --test docs`. First difference: {:#?}",
        found.lines().zip(wanted.lines()).find(|(old, new)| old != new)
    );
}

#[test]
fn the_configuration_page_is_current() {
    let (page, header) = (
        "docs/reference/configuration.md",
        ["Setting", "Default", "Description"],
    );
    let defaults = TopicSettings::default().describe();
    let topic = TopicSettings::docs().map(|(name, doc)| setting(name, Some(&defaults[name]), doc));
    check_section(page, "topic settings", &table(&header, topic));
    let broker = KEYS.iter().map(|key| {
        setting(
            key.name,
            key.default_value().as_deref(),
            &format!("{}{}", key.doc, if key.is_live() { " *Live.*" } else { "" }),
        )
    });
    check_section(page, "broker settings", &table(&header, broker));
}

/// The row for one family of an OpenMetrics page, given from its name in the HELP line on.
fn metric(family: &str) -> Option<String> {
    let mut lines = family.lines();
    let (name, help) = lines.next()?.split_once(' ')?;
    let (_, kind) = lines.next()?.rsplit_once(' ')?;
    let mut labels: BTreeSet<&str> = lines
        .filter_map(|sample| sample.split_once('{'))
        .flat_map(|(_, labels)| labels.split(','))
        .filter_map(|pair| Some(pair.split_once('=')?.0))
        .filter(|label| *label != "le")
        .collect();
    if let Some((_, known)) = SPARSE_METRICS.iter().find(|(sparse, _)| *sparse == name) {
        labels.extend(known.iter().copied());
    }
    let suffix = match kind {
        "counter" => "_total",
        "info" => "_info",
        _ => "",
    };
    let (name, labels) = (format!("`{name}{suffix}`"), Vec::from_iter(labels).join(", "));
    Some(row(&[&name, kind, &labels, help.trim_end_matches('.')]))
}

#[test]
fn the_metrics_page_is_current() {
    let Some(cluster) = Members::start("the_metrics_page_is_current", 2, |setup| {
        setup.args(&["--enable-fault-injection"])
    }) else {
        return;
    };
    cluster.wait_in_sync(cluster.create("replicated", 1, &[]), 1);
    let scrape = || -> String {
        cluster
            .brokers
            .iter()
            .map(|broker| broker.admin("/metrics"))
            .collect()
    };
    wait_until("all metrics are exported", || {
        let text = scrape();
        LATE_METRICS.iter().all(|name| text.contains(name))
    });
    let text = scrape();
    let families = text
        .split("# HELP ringfence_")
        .skip(1)
        .filter(|family| !family.starts_with(OPTIONAL_METRIC));
    let rows: BTreeSet<String> = families.map(|family| metric(family).expect(family)).collect();
    let header = ["Metric", "Type", "Labels", "Description"];
    check_section("docs/reference/metrics.md", "metrics", &table(&header, rows));
}
