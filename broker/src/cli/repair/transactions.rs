//! Prints the transactions that cross lost ranges.

use std::ops::Range;

use serde_json::{Value, json};

use super::crossing::Outcome;
use super::survey::Survey;
use crate::cli::groups::printable;
use crate::cli::output::{CliError, Table, line, or_dash};

pub(super) fn print(survey: &Survey) -> Result<(), CliError> {
    let offsets = |range: Option<&Range<u64>>| or_dash(range.map(|range| format!("{range:?}")));
    let mut table = Table::new(&[
        "LOST",
        "PRODUCER ID",
        "TRANSACTIONAL ID",
        "RECORDS BEFORE",
        "RECORDS AFTER",
        "OUTCOME",
    ]);
    for (lost, crossing) in &survey.crossings {
        table.row(vec![
            if lost.is_empty() { format!("{}..", lost.start) } else { offsets(Some(lost)) },
            crossing.producer_id.to_string(),
            or_dash(
                survey
                    .transactional_ids
                    .get(&crossing.producer_id)
                    .map(|id| printable(id)),
            ),
            offsets(crossing.before.as_ref()),
            offsets(crossing.after.as_ref()),
            describe(crossing.outcome),
        ]);
    }
    if !table.is_empty() {
        line("These transactions may have records or their marker among the lost offsets:")?;
        table.print()?;
        line(
            "One that commits may be visible in part; `ringfence transactions abort` prevents that for an open one.\n\
             One without its marker may hang, or take the outcome of its producer's next transaction.",
        )?;
    } else if !survey.unknown.is_empty() {
        line("No transaction was found that crosses the lost offsets.")?;
    }
    survey
        .unknown
        .iter()
        .try_for_each(|what| line(&format!("Not known: {what}")))
}

fn decision(is_commit: bool) -> &'static str {
    if is_commit { "committed" } else { "aborted" }
}

fn describe(outcome: Outcome) -> String {
    match outcome {
        Outcome::Ended {
            is_commit,
            marker,
            is_certain,
        } => {
            let doubt = if is_certain { "" } else { ", unless an earlier marker is lost" };
            format!("{} at {marker}{doubt}", decision(is_commit))
        }
        Outcome::Open { since } => format!("open since {since}"),
        Outcome::MarkerLost => "unknown: its marker is lost".to_owned(),
        Outcome::MarkerNotFound => "unknown: no marker in what was read".to_owned(),
    }
}

pub(super) fn object(survey: &Survey) -> Value {
    let offsets = |range: &Range<u64>| json!({"from": range.start, "to": range.end});
    let crossing = survey.crossings.iter().map(|(lost, crossing)| {
        let (outcome, next_marker) = match crossing.outcome {
            Outcome::Ended {
                is_commit,
                marker,
                is_certain,
            } => (
                if is_certain { decision(is_commit) } else { "unknown" },
                json!({"offset": marker, "commit": is_commit}),
            ),
            Outcome::Open { .. } => ("open", Value::Null),
            Outcome::MarkerLost | Outcome::MarkerNotFound => ("unknown", Value::Null),
        };
        json!({
            "lost": offsets(lost),
            "producer_id": crossing.producer_id,
            "transactional_id": survey.transactional_ids.get(&crossing.producer_id),
            "before": crossing.before.as_ref().map(offsets),
            "after": crossing.after.as_ref().map(offsets),
            "outcome": outcome,
            "next_marker": next_marker,
            "text": describe(crossing.outcome),
        })
    });
    json!({"crossing": Vec::from_iter(crossing), "unknown": survey.unknown})
}
