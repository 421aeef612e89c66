//! Rules and scenarios as `ringfence fault` and the HTTP API show them.

use ringfence_core::faults::plan::DEFAULT_SEED;
use ringfence_engine::io::fault::CERTAIN;
use ringfence_protocol::native::scenario::ScenarioReport;
use ringfence_protocol::native::{FaultPlanInfo, FaultRule, FaultStatus};
use serde_json::{Value, json};

/// A broker that is down has no plan.
pub fn object(plan: Option<&FaultPlanInfo>, report: &ScenarioReport) -> Value {
    let mut object = json!(report);
    object["seed"] = plan.map_or(DEFAULT_SEED, |plan| plan.seed).into();
    object["rules"] = plan
        .iter()
        .flat_map(|plan| &plan.rules)
        .map(rule_object)
        .collect();
    object
}

pub fn cleared(rules: u32, report: &ScenarioReport) -> Value {
    let mut object = if report.scenarios.is_empty() && report.restarting.is_empty() {
        json!({})
    } else {
        json!(report)
    };
    object["cleared"] = rules.into();
    object
}

fn rule_object(status: &FaultStatus) -> Value {
    let rule = &status.rule;
    let word = |word: &str| match word {
        "" => Value::Null,
        word => json!(word),
    };
    let counts = status
        .counts
        .iter()
        .map(|count| json!({"shard": count.shard.0, "seen": count.seen, "fired": count.fired}));
    json!({
        "id": status.id,
        "effect": rule.effect,
        "class": word(&rule.class),
        "operation": word(&rule.operation),
        "path": word(&rule.path),
        "shard": rule.shard.map(|shard| shard.0),
        "after": rule.after,
        "probability": f64::from(rule.per_million) / f64::from(CERTAIN),
        "times": (rule.times > 0).then_some(rule.times),
        "stall_ms": (rule.stall_ms > 0).then_some(rule.stall_ms),
        "why_not_fired": why_unmatched(status),
        "counts": counts.collect::<Vec<_>>(),
    })
}

/// `None` once the rule has fired.
pub fn why_unmatched(FaultStatus { rule, counts, .. }: &FaultStatus) -> Option<&'static str> {
    let seen = counts.iter().map(|count| count.seen).max();
    counts.iter().all(|count| count.fired == 0).then(|| match seen {
        None => "the broker has no such shard",
        Some(0) => why_unseen(rule),
        Some(seen) if seen <= rule.after => "it is still skipping the operations of --after",
        Some(_) if rule.per_million < CERTAIN => "its probability has not come up yet",
        Some(_) => "an earlier rule or scenario hit those operations first",
    })
}

fn why_unseen(rule: &FaultRule) -> &'static str {
    match (rule.operation.as_str(), rule.class.as_str()) {
        ("read", "journal" | "checkpoint") => {
            "these files are read only at startup; load the rule with --fault-plan"
        }
        ("read", _) => {
            "recent records are served from memory; the scenario corrupt-record reads the next one from disk"
        }
        ("allocate", _) => {
            "segments are allocated ahead, by 64 KiB or more; the scenario disk-full hits the next record"
        }
        ("sync", "journal") => "each journal write is synced by itself; use the operation write",
        (_, "journal") if rule.path.starts_with("logs/") => {
            "all topics share the journal; leave the topic out, or use a scenario"
        }
        (_, class) if rule.path.starts_with("logs/") || matches!(class, "segment" | "index") => {
            "records are acknowledged from the shared journal, and reach a topic's own files later, in large pieces; the scenarios \
             disk-full, disk-failure and slow-disk hit a topic's next record"
        }
        ("sync-all", _) | (_, "checkpoint") => {
            "there has been no checkpoint yet; one follows a quarter of the journal, or a clean stop"
        }
        _ if !rule.path.is_empty() => {
            "no such operation had that text in its path; topics' directories are named by id, which --topic looks up"
        }
        _ => {
            "this broker has made no such operation since the rule was added; produce to a partition that it has"
        }
    }
}
