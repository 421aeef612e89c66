//! Sizes and durations as people type them: `64MiB`, `7d`. A bare number is in the unit that the flag or setting names.

use std::time::Duration;

/// Whether the text is a number followed by something that should be a unit.
fn has_unit(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_digit()) && text.ends_with(char::is_alphabetic)
}

fn whole<T: TryFrom<u128>>(amount: u128, unit: u128, name: impl std::fmt::Display) -> Result<T, String> {
    if !amount.is_multiple_of(unit) {
        return Err(format!("expected a multiple of {name}"));
    }
    T::try_from(amount / unit).map_err(|_| "the number is too large".to_owned())
}

/// A size, counted in `UNIT` bytes.
///
/// # Errors
/// What is expected instead.
pub fn size<T: TryFrom<u128>, const UNIT: u128>(text: &str) -> Result<T, String> {
    let bytes = if has_unit(text) {
        parse_size::parse_size(text).ok().map(u128::from)
    } else {
        text.parse::<u64>().ok().map(|count| u128::from(count) * UNIT)
    };
    whole(
        bytes.ok_or("expected a whole number, or a size such as 64MiB or 2GB")?,
        UNIT,
        format_args!("{UNIT} bytes"),
    )
}

/// Bytes per second, with or without `/s`.
pub fn rate(text: &str) -> Result<u64, String> {
    size::<u64, 1>(text.strip_suffix("/s").unwrap_or(text).trim_end())
        .map_err(|_| "expected a whole number of bytes per second, or a rate such as 50MB/s".to_owned())
}

/// A percentage, with or without `%`.
pub fn percent(text: &str) -> Result<f64, String> {
    let number = text.strip_suffix('%').unwrap_or(text).trim_end().parse();
    number.map_err(|_| "expected a percentage such as 20 or 20%".to_owned())
}

/// A share of one, as a number or a percentage.
pub fn fraction(text: &str) -> Result<f64, String> {
    let number = percent(text).map_err(|_| "expected a share such as 0.2 or 20%")?;
    Ok(if text.ends_with('%') { number / 100.0 } else { number })
}

/// A duration, counted in `MICROS` microseconds.
///
/// # Errors
/// What is expected instead.
pub fn duration<T: TryFrom<u128>, const MICROS: u64>(text: &str) -> Result<T, String> {
    let unit = Duration::from_micros(MICROS);
    let nanos = match text.parse::<u64>() {
        Ok(count) => u128::from(count) * unit.as_nanos(),
        Err(_) => with_unit(text)?.as_nanos(),
    };
    whole(nanos, unit.as_nanos(), humantime::format_duration(unit))
}

/// A duration in seconds, with fractions.
///
/// # Errors
/// What is expected instead.
pub fn seconds(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(seconds) if Duration::try_from_secs_f64(seconds).is_ok() => Ok(seconds),
        _ => Ok(with_unit(text)?.as_secs_f64()),
    }
}

fn with_unit(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .map_err(|_| "expected a whole number, or a duration such as 500ms, 30s, 12h or 7d".to_owned())
}

/// The value of a setting without its unit. Only numbers are stored, because Kafka's tools read them.
///
/// # Errors
/// When the unit does not fit the setting.
pub fn normalize(key: &str, value: &str) -> Result<String, String> {
    let convert = match key.rsplit('.').next() {
        Some("ratio") if value.trim().ends_with('%') => return Ok(fraction(value.trim())?.to_string()),
        _ if !has_unit(value.trim()) => return Ok(value.to_owned()),
        Some("us") => duration::<u64, 1>,
        Some("ms") => duration::<u64, 1000>,
        Some("seconds") => duration::<u64, 1_000_000>,
        Some("minutes") => duration::<u64, 60_000_000>,
        Some("hours") => duration::<u64, 3_600_000_000>,
        _ if key.ends_with(".throttled.rate") || key.ends_with(".bytes.per.second") => rate,
        _ if key.contains(".bytes") || key.ends_with(".buffer.size") => size::<u64, 1>,
        _ => return Ok(value.to_owned()),
    };
    Ok(convert(value.trim())?.to_string())
}

/// The value of a setting for people: with its unit, and exact.
pub fn readable(key: &str, value: &str) -> String {
    let (is_time, is_size) = (key.ends_with(".ms"), key.ends_with(".bytes"));
    let units: &[(i64, &str)] = if is_time {
        &[
            (86_400_000, "day"),
            (3_600_000, "hour"),
            (60_000, "minute"),
            (1_000, "second"),
        ]
    } else {
        &[
            (1 << 40, "TiB"),
            (1 << 30, "GiB"),
            (1 << 20, "MiB"),
            (1 << 10, "KiB"),
        ]
    };
    let amount = match value.trim().parse().ok().filter(|_| is_time || is_size) {
        None => return value.to_owned(),
        Some(-1 | i64::MAX) => return "unlimited".to_owned(),
        Some(amount) => amount,
    };
    let exact = format!("{amount} {}", if is_time { "ms" } else { "bytes" });
    let Some((unit, name)) = units.iter().find(|(unit, _)| amount >= *unit) else {
        return exact;
    };
    let (count, decimals) = (amount as f64 / *unit as f64, usize::from(amount % unit != 0));
    let plural = if is_time && amount > *unit { "s" } else { "" };
    format!("{count:.decimals$} {name}{plural} ({exact})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_become_the_number_that_the_key_names() {
        for (key, typed, stored) in [
            ("retention.ms", "7d", "604800000"),
            ("retention.ms", "1h 30m", "5400000"),
            ("retention.ms", "-1", "-1"),
            ("log.retention.hours", "2d", "48"),
            ("log.linger.us", "1ms", "1000"),
            ("segment.bytes", "1.5 GiB", "1610612736"),
            ("log.scrub.bytes.per.second", "2mb", "2000000"),
            ("balance.throttled.rate", "50MB/s", "50000000"),
            ("log.scrub.bytes.per.second", "100/s", "100"),
            ("min.cleanable.dirty.ratio", "20%", "0.2"),
            ("broker.rack", "1d", "1d"),
        ] {
            assert_eq!(normalize(key, typed).as_deref(), Ok(stored));
        }
        for (key, typed) in [
            ("retention.ms", "7GiB"),
            ("segment.bytes", "7d"),
            ("segment.bytes", "7MB/s"),
            ("log.retention.hours", "30m"),
            ("segment.bytes", "99999EiB"),
        ] {
            assert!(normalize(key, typed).is_err(), "{key}={typed}");
        }
    }
}
