//! Fault plans: read from TOML or the wire, checked, and turned into the engine's faults.
//!
//! A rule that can never fire, or that is ambiguous, is refused with an error that says what is allowed. The injection
//! itself is in the engine's `io/uring/inject.rs`.

use ringfence_engine::io::FileClass;
use ringfence_engine::io::fault::{CERTAIN, Effect, Fault, FaultError, OpKind, When};
use ringfence_protocol::native::FaultRule;
use serde::Deserialize;
use thiserror::Error;

use crate::ShardId;

/// The maximum number of rules in a plan.
pub const MAX_RULES: usize = 64;

/// Longest stall, in milliseconds: ten minutes.
pub const MAX_STALL_MS: u32 = 600_000;

/// The maximum length of a rule's path filter, in bytes.
const MAX_PATH: usize = 255;

/// The seed of a plan that sets none.
pub const DEFAULT_SEED: u64 = 1;

/// Why a rule is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RuleError {
    #[error(transparent)]
    Words(#[from] FaultError),
    #[error("the probability must be above 0 (at least 0.000001) and at most 1")]
    Probability,
    #[error("times must be at least 1; omit it for no limit")]
    Times,
    #[error("effect stall needs stall-ms, 1 to {MAX_STALL_MS}")]
    StallTime,
    #[error("stall-ms belongs to effect stall only")]
    NoStall,
    #[error("the path text is longer than {MAX_PATH} bytes")]
    Path,
}

/// Why a plan is refused.
#[derive(Debug, Error)]
pub enum PlanError {
    #[error("invalid TOML for a fault plan: {0}")]
    Syntax(#[from] toml::de::Error),
    #[error("fault {number} of the plan: {source}")]
    Rule { number: usize, source: RuleError },
    #[error("{0} faults are more than the {MAX_RULES} that a plan may have")]
    TooMany(usize),
}

/// A validated rule, in its external and its engine form.
#[derive(Debug, Clone)]
pub struct PlannedFault {
    /// The rule as the user wrote it.
    pub rule: FaultRule,
    /// The rule as the engine applies it.
    pub fault: Fault,
}

/// A seed and its rules.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Whether the plan sets its seed explicitly.
    pub seeded: bool,
    /// The seed of the shards' random streams.
    pub seed: u64,
    /// The rules, in evaluation order.
    pub faults: Vec<PlannedFault>,
}

/// No faults.
impl Default for Plan {
    fn default() -> Plan {
        Plan {
            seeded: false,
            seed: DEFAULT_SEED,
            faults: Vec::new(),
        }
    }
}

/// The file as written; `docs/reference/fault-injection.md` describes it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PlanFile {
    seed: Option<u64>,
    #[serde(default)]
    fault: Vec<RuleFile>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct RuleFile {
    effect: String,
    #[serde(default)]
    class: String,
    #[serde(default)]
    operation: String,
    #[serde(default)]
    path: String,
    shard: Option<u16>,
    #[serde(default)]
    after: u64,
    probability: Option<f64>,
    times: Option<u64>,
    #[serde(default, deserialize_with = "milliseconds")]
    stall_ms: Option<u32>,
}

impl RuleFile {
    pub fn into_rule(self) -> Result<FaultRule, RuleError> {
        Ok(FaultRule {
            effect: self.effect,
            class: self.class,
            operation: self.operation,
            path: self.path,
            shard: self.shard.map(ShardId),
            after: self.after,
            per_million: per_million(self.probability.unwrap_or(1.0))?,
            times: bound(self.times)?,
            stall_ms: self.stall_ms.unwrap_or(0),
        })
    }
}

/// Converts a probability to millionths.
///
/// # Errors
/// When it is not above 0 and at most 1.
pub fn per_million(probability: f64) -> Result<u32, RuleError> {
    let millionths = (probability * f64::from(CERTAIN)).round();
    if !(1.0..=f64::from(CERTAIN)).contains(&millionths) {
        return Err(RuleError::Probability);
    }
    Ok(millionths as u32)
}

/// Converts an optional limit on firings to its form in a rule, where 0 means unlimited.
///
/// # Errors
/// When the limit is `Some(0)`.
pub fn bound(times: Option<u64>) -> Result<u64, RuleError> {
    match times {
        Some(0) => Err(RuleError::Times),
        times => Ok(times.unwrap_or(0)),
    }
}

impl PlannedFault {
    /// Checks a rule.
    ///
    /// # Errors
    /// When the rule is invalid; the error says what is allowed.
    pub fn new(rule: FaultRule) -> Result<PlannedFault, RuleError> {
        let effect = Effect::from_name(&rule.effect)?;
        let named = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        let kind = named(&rule.operation)
            .map(|name| OpKind::from_name(&name))
            .transpose()?;
        let class = named(&rule.class)
            .map(|name| FileClass::from_name(&name))
            .transpose()?;
        match (effect, rule.stall_ms) {
            (Effect::Stall, 1..=MAX_STALL_MS) => {}
            (Effect::Stall, _) => return Err(RuleError::StallTime),
            (_, 0) => {}
            _ => return Err(RuleError::NoStall),
        }
        if !(1..=CERTAIN).contains(&rule.per_million) {
            return Err(RuleError::Probability);
        }
        if rule.path.len() > MAX_PATH {
            return Err(RuleError::Path);
        }
        let when = When::Chance {
            after: rule.after,
            per_million: rule.per_million,
        };
        let what = effect.kind(kind, u64::from(rule.stall_ms) * 1_000_000)?;
        let fault = Fault {
            kind,
            class,
            path: named(&rule.path),
            at_most: match rule.times {
                0 => u64::MAX,
                times => times,
            },
            ..Fault::new(what, when)
        };
        fault.check()?;
        Ok(PlannedFault { rule, fault })
    }
}

impl Plan {
    /// Reads a plan file.
    ///
    /// # Errors
    /// When the TOML or a rule is invalid; the error names the rule and says what is allowed.
    pub fn from_toml(text: &str) -> Result<Plan, PlanError> {
        let file: PlanFile = toml::from_str(text)?;
        if file.fault.len() > MAX_RULES {
            return Err(PlanError::TooMany(file.fault.len()));
        }
        let rules = file.fault.into_iter().map(RuleFile::into_rule);
        let faults = rules.enumerate().map(|(index, rule)| {
            rule.and_then(PlannedFault::new)
                .map_err(|source| PlanError::Rule {
                    number: index + 1,
                    source,
                })
        });
        Ok(Plan {
            seeded: file.seed.is_some(),
            seed: file.seed.unwrap_or(DEFAULT_SEED),
            faults: faults.collect::<Result<_, _>>()?,
        })
    }
}

/// Describes the rule in one line, for logs and command output.
#[must_use]
pub fn sentence(rule: &FaultRule) -> String {
    let any = |word: &str, any: &str| match word {
        "" => any.to_owned(),
        word => word.to_owned(),
    };
    let mut text = rule.effect.clone();
    if rule.stall_ms > 0 {
        text += &format!(" of {} ms", rule.stall_ms);
    }
    let writes = ["torn-write", "short-write", "lost-write"];
    let what = if writes.contains(&rule.effect.as_str()) { "write" } else { "any operation" };
    text += &format!(
        " on {} of {}",
        any(&rule.operation, what),
        any(&rule.class, "any file")
    );
    if !rule.path.is_empty() {
        text += &format!(" with '{}' in the path", rule.path);
    }
    if let Some(shard) = rule.shard {
        text += &format!(" on shard {shard}");
    }
    if rule.after > 0 {
        text += &format!(", after {}", rule.after);
    }
    if rule.per_million < CERTAIN {
        let probability = f64::from(rule.per_million) / f64::from(CERTAIN);
        text += &format!(", with probability {probability}");
    }
    match rule.times {
        0 => text,
        1 => text + ", at most once",
        times => text + &format!(", at most {times} times"),
    }
}

/// A number, or a duration with a unit.
fn milliseconds<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<u32>, D::Error> {
    let value = toml::Value::deserialize(input)?;
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    crate::settings::units::duration::<u32, 1000>(&text)
        .map(Some)
        .map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use ringfence_engine::io::fault::FaultKind;

    const PLAN: &str = r#"
        seed = 42

        [[fault]]
        effect = "torn-write"
        class = "journal"
        after = 100
        times = 1

        [[fault]]
        effect = "stall"
        operation = "sync-all"
        probability = 0.25
        stall-ms = 1500
        shard = 1

        [[fault]]
        effect = "bit-flip"
        operation = "read"
        path = "logs/"
    "#;

    #[test]
    fn a_plan_is_read_word_by_word() {
        let plan = Plan::from_toml(PLAN).unwrap();
        assert_eq!((plan.seeded, plan.seed, plan.faults.len()), (true, 42, 3));
        let [torn, stall, flip] = &plan.faults[..] else {
            panic!("{plan:?}")
        };
        assert_eq!(torn.fault.what, FaultKind::TornWrite);
        assert_eq!(
            (torn.fault.class, torn.fault.at_most),
            (Some(FileClass::Journal), 1)
        );
        let when = |after, per_million| When::Chance { after, per_million };
        assert_eq!(torn.fault.when, when(100, CERTAIN));
        assert_eq!(stall.fault.what, FaultKind::Stall(1_500_000_000));
        assert_eq!(stall.fault.when, when(0, 250_000));
        assert_eq!(
            (stall.rule.shard, stall.fault.at_most),
            (Some(ShardId(1)), u64::MAX)
        );
        assert_eq!(flip.fault.what, FaultKind::FlipOnRead);
        assert_eq!(flip.fault.path.as_deref(), Some("logs/"));
        assert_eq!(
            sentence(&torn.rule),
            "torn-write on write of journal, after 100, at most once"
        );
        assert_eq!(
            sentence(&stall.rule),
            "stall of 1500 ms on sync-all of any file on shard 1, with probability 0.25"
        );
        let empty = Plan::from_toml("").unwrap();
        assert_eq!(
            (empty.seeded, empty.seed, empty.faults.len()),
            (false, DEFAULT_SEED, 0)
        );
    }

    #[test]
    fn wrong_plans_are_refused_with_what_is_allowed() {
        for (rule, part) in [
            ("effect = 'explode'", "torn-write short-write eio"),
            ("effect = 'eio'\nclass = 'tape'", "journal checkpoint segment"),
            ("effect = 'eio'\noperation = 'scrub'", "open close write read"),
            ("effect = 'torn-write'\noperation = 'read'", "only to: write"),
            ("effect = 'bit-flip'", "write (wrong on the disk) or read"),
            ("effect = 'stall'", "stall-ms, 1 to 600000"),
            ("effect = 'stall'\nstall-ms = 600001", "stall-ms, 1 to 600000"),
            ("effect = 'eio'\nstall-ms = 5", "stall only"),
            ("effect = 'eio'\nprobability = 0.0", "above 0"),
            ("effect = 'eio'\nprobability = 1.5", "at most 1"),
            ("effect = 'eio'\nprobability = nan", "above 0"),
            ("effect = 'eio'\ntimes = 0", "at least 1"),
            (
                "effect = 'eio'\noperation = 'sync-all'\nclass = 'segment'",
                "leave the class out",
            ),
            ("effect = 'eio'\nafter = -1", "invalid value"),
            ("effect = 'eio'\nwhen = 3", "unknown field"),
        ] {
            let plan = format!("[[fault]]\neffect = 'eio'\n[[fault]]\n{rule}\n");
            let text = Plan::from_toml(&plan).unwrap_err().to_string();
            assert!(text.contains(part), "{rule}: {text}");
        }
        let text = Plan::from_toml("[[fault]]\neffect = 'eio'\n[[fault]]\neffect = 'x'")
            .unwrap_err()
            .to_string();
        assert!(
            text.starts_with("fault 2 of the plan: unknown effect 'x'"),
            "{text}"
        );
        let many = "[[fault]]\neffect = 'eio'\n".repeat(MAX_RULES + 1);
        assert_matches!(Plan::from_toml(&many), Err(PlanError::TooMany(65)));
    }
}
