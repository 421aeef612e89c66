//! `ringfence cluster` on a terminal: problems first, and the partitions folded so that they do not push those away.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_client::ClusterView;
use ringfence_core::util::text::joined;
use ringfence_protocol::topic_name::is_internal_topic;

use super::text::{self, Row};
use crate::cli::followers;
use crate::cli::output::Table;
use ringfence_server::partition_state::{State, conditions};

/// Of unhealthy partitions and healthy topics together.
const MAX_ROWS: usize = 12;

/// `damage` is the rendered list of damaged ranges.
pub(super) fn cluster(view: &ClusterView, damage: &str, folds: bool) -> String {
    let rows = text::rows(view);
    let mut shown = problems(view, &rows) + damage;
    if shown.is_empty() {
        shown += "no problems found\n";
    }
    shown += &view.unclean_elections(|_| true).to_string();
    shown += "\n";
    shown += &text::headline(&view.info);
    shown += &text::brokers(view);
    shown += &text::notices(&view.info);
    if !folds || !followers::behind(&view.info).is_empty() {
        shown += &followers::text(&view.info);
    }
    shown + &if folds { folded(rows) } else { text::partitions(rows) }
}

fn problems(view: &ClusterView, rows: &[Row<'_>]) -> String {
    let (info, mut lines) = (&view.info, String::new());
    if info.controller.is_none() {
        lines += "there is no controller\n";
    }
    let behind = followers::behind(info);
    for node in view.nodes() {
        let problems = view.broker_problem_names(node);
        if !problems.is_empty() {
            lines += &format!("broker {node}: {}\n", problems.join(", "));
        } else if behind.contains(&node.0) {
            lines += &format!("broker {node}: behind its leaders\n");
        }
    }
    let mut states: Vec<_> = rows
        .iter()
        .flat_map(|row| conditions(row.0.clone(), row.2))
        .collect();
    states.sort_by_key(State::rank);
    for alike in states.chunk_by(|a, b| a.rank() == b.rank()) {
        let what = match alike[0] {
            State::Offline { .. } => "are offline",
            State::LeaderUnresponsive(_) => "have a leader that does not respond",
            State::Fenced(_) => "refuse writes",
            State::UnderReplicated { .. } => "are under-replicated",
            State::Unclean => "had an unclean election",
            State::Moving { .. } | State::Healthy => continue,
        };
        lines += &format!("{} partition(s) {what}\n", alike.len());
    }
    lines += &text::shortfall(info);
    lines += &text::listed_problems(view);
    lines += &text::metadata_problems(info);
    lines.extend(view.slow_broker().map(|slow| slow.describe() + "\n"));
    lines += &text::fenced_shards(info);
    lines.lines().flat_map(|line| ["PROBLEM: ", line, "\n"]).collect()
}

fn folded(rows: Vec<Row<'_>>) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let (internal, own): (Vec<_>, Vec<_>) = rows.into_iter().partition(|row| is_internal_topic(&row.1));
    let (healthy, mut unhealthy): (Vec<_>, Vec<_>) = own.into_iter().partition(|row| row.0 == State::Healthy);
    let (count, mut shown) = (unhealthy.len(), String::new());
    unhealthy.truncate(MAX_ROWS);
    if count > 0 {
        shown += &text::partitions(unhealthy);
    }
    if count > MAX_ROWS {
        shown += &format!("... {} more partition(s) are not ok\n", count - MAX_ROWS);
    }
    shown += &healthy_topics(&healthy, MAX_ROWS.saturating_sub(count));
    let mut by_state = BTreeMap::<_, usize>::new();
    for (state, ..) in internal {
        *by_state.entry((state.rank(), state.to_string())).or_default() += 1;
    }
    for ((_, state), count) in by_state {
        shown += &format!("{count} internal partition(s): {state}\n");
    }
    shown + "--all or --topic NAME lists each partition\n"
}

fn healthy_topics(rows: &[Row<'_>], max_rows: usize) -> String {
    let mut table = Table::new(&["TOPIC", "HEALTHY PARTITIONS", "LEADERS"]);
    let mut topics = rows.chunk_by(|a, b| a.1 == b.1);
    for topic in topics.by_ref().take(max_rows) {
        let leaders = BTreeSet::from_iter(topic.iter().filter_map(|row| row.2.leader));
        table.row(vec![
            topic[0].1.clone(),
            topic.len().to_string(),
            joined(&Vec::from_iter(leaders)),
        ]);
    }
    let shown = if table.is_empty() { String::new() } else { table.text() };
    match topics.flatten().count() {
        0 => shown,
        more => format!("{shown}... {more} more partition(s) are ok\n"),
    }
}
