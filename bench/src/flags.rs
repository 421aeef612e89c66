//! Parsers of flags with units.

pub(crate) use ringfence_core::settings::units::{duration, seconds, size};

/// A size in `UNIT` bytes within a range.
pub(crate) fn size_within<T: TryFrom<u128>, const UNIT: u128, const LEAST: u128, const MOST: u128>(
    text: &str,
) -> Result<T, String> {
    if (LEAST..=MOST).contains(&size::<u128, UNIT>(text)?) {
        size::<T, UNIT>(text)
    } else {
        Err(format!("expected {LEAST} to {MOST}"))
    }
}

pub(crate) fn positive_seconds(text: &str) -> Result<f64, String> {
    seconds(text)
        .ok()
        .filter(|seconds| *seconds > 0.0)
        .ok_or_else(|| "expected a number above 0, or a duration such as 90s".to_owned())
}

pub(crate) fn positive_minutes(text: &str) -> Result<f64, String> {
    Ok(positive_seconds(text)? / if text.parse::<f64>().is_ok() { 1.0 } else { 60.0 })
}

/// Megabytes per second, with or without `/s`.
pub(crate) fn bandwidth(text: &str) -> Result<u32, String> {
    size_within::<u32, 1_000_000, 1, { u32::MAX as u128 }>(text.strip_suffix("/s").unwrap_or(text))
}
