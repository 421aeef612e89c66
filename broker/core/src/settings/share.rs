//! The values of a share group's settings.

use super::group::ConsumerTiming;
use super::services::Bounds;

/// The highest that any setting allows.
pub(crate) const MAX_LOCKS: u64 = 10_000;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ShareSettings {
    pub(crate) timing: ConsumerTiming,
    pub(crate) lock_ms: i32,
    pub(crate) delivery_limit: i32,
    pub(crate) max_locks: i32,
    pub(crate) reset: OffsetReset,
    pub(crate) reads_committed: bool,
    pub(crate) refuses_renewal: bool,
}

/// What a group's own settings may be.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ShareBounds {
    pub(super) heartbeat: Bounds,
    pub(super) session: Bounds,
    pub(super) lock_ms: Bounds,
    pub(super) delivery_limit: Bounds,
    pub(super) max_locks: Bounds,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OffsetReset {
    #[default]
    Latest,
    Earliest,
    /// The first record of the last so many milliseconds.
    ByDuration(i64),
}

impl OffsetReset {
    pub(super) fn parse(text: &str) -> Result<OffsetReset, &'static str> {
        match text {
            "latest" => Ok(OffsetReset::Latest),
            "earliest" => Ok(OffsetReset::Earliest),
            _ => (text.strip_prefix("by_duration:").and_then(duration_ms))
                .map(OffsetReset::ByDuration)
                .ok_or("expected latest, earliest, or by_duration: and a duration such as P1DT2H30M"),
        }
    }
}

/// The part of ISO 8601 that Kafka takes: `PnDTnHnMn.nS`.
fn duration_ms(text: &str) -> Option<i64> {
    const FORM: &str = r"^P(?:([0-9]+)D)?(?:T(?:([0-9]+)H)?(?:([0-9]+)M)?(?:([0-9]+(?:\.[0-9]*)?)S)?)?$";
    static PATTERN: std::sync::LazyLock<regex_lite::Regex> =
        std::sync::LazyLock::new(|| regex_lite::Regex::new(FORM).expect("the pattern is valid"));
    let text = text.to_ascii_uppercase();
    let parts = PATTERN.captures(&text).filter(|_| !text.ends_with(['P', 'T']))?;
    let parts = parts.iter().skip(1).zip([86_400e3, 3_600e3, 60e3, 1e3]);
    let each = parts.filter_map(|(part, unit)| Some(part?.as_str().parse::<f64>().ok()? * unit));
    Some(each.sum::<f64>() as i64)
}

pub(super) fn reads_committed(text: &str) -> Result<bool, &'static str> {
    match text {
        "read_committed" => Ok(true),
        "read_uncommitted" => Ok(false),
        _ => Err("expected read_committed or read_uncommitted"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_days_hours_minutes_and_seconds() {
        assert_eq!(duration_ms("P1DT2H3M4.5S"), Some(93_784_500));
        assert_eq!(duration_ms("pt0s"), Some(0));
        for bad in ["", "P", "PT", "P1DT", "P1M", "-PT1H", "PT1M1H", "1h"] {
            assert_eq!(duration_ms(bad), None, "{bad}");
        }
    }
}
