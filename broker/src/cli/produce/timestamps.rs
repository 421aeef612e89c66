//! Warns of timestamps that are in the wrong unit, or that retention deletes at once.

use std::ops::Range;

use ringfence_core::settings::units;

use super::rules::TopicRules;
use crate::cli::damage::time;

/// As seconds, the years 1973 to 5138. As milliseconds, they end in 1973.
const SECONDS: Range<i64> = 100_000_000..100_000_000_000;
/// 1973 in microseconds, and 5138 in milliseconds.
const LEAST_MICROSECONDS: i64 = 100_000_000_000_000;

#[derive(PartialEq)]
enum Doubt {
    Seconds,
    TooFine,
    Expired,
}

/// Gives each kind of warning once.
#[derive(Default)]
pub(super) struct TimestampWarnings(Vec<Doubt>);

impl TimestampWarnings {
    /// The result continues the sentence "line N ...".
    pub(super) fn check(&mut self, timestamp: i64, rules: &TopicRules, now_ms: i64) -> Option<String> {
        let exceeded = rules
            .retention_ms
            .filter(|ms| (0..now_ms.saturating_sub(*ms)).contains(&timestamp));
        let (doubt, advice) = match timestamp {
            _ if rules.replaces_timestamps => return None,
            _ if SECONDS.contains(&timestamp) => {
                (Doubt::Seconds, "; it looks like seconds, so multiply it by 1000")
            }
            LEAST_MICROSECONDS.. => (
                Doubt::TooFine,
                "; it looks like microseconds or nanoseconds, so divide it",
            ),
            _ if exceeded.is_some() => (
                Doubt::Expired,
                "; raise retention.ms, or leave the timestamps out",
            ),
            _ => return None,
        };
        if self.0.contains(&doubt) {
            return None;
        }
        self.0.push(doubt);
        let fate = exceeded.map_or(String::new(), |ms| {
            let retention = units::readable("retention.ms", &ms.to_string());
            format!(", so the topic's retention of {retention} may delete the record within seconds")
        });
        let date = match timestamp {
            LEAST_MICROSECONDS.. => "thousands of years away".to_owned(),
            _ => time(timestamp),
        };
        Some(format!(
            "has the timestamp {timestamp}, which as milliseconds is {date}{fate}{advice}"
        ))
    }
}
