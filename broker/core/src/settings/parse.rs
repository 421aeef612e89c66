//! Parsers of values. An error states the allowed values.

use std::path::PathBuf;
use std::str::FromStr;

use ringfence_engine::io::uring::Driver;

use super::{Cores, MetadataChoice};

/// The largest values of Kafka's types.
pub(super) const INT_MAX: u64 = i32::MAX as u64;
pub(super) const LONG_MAX: u64 = i64::MAX as u64;
pub(super) const UNLIMITED: &str = "9223372036854775807";

/// Stores a value; the last step of every setting.
pub(super) fn put<T>(slot: &mut T, value: T) -> Result<(), String> {
    *slot = value;
    Ok(())
}

/// Reads a whole number within `min..=max`.
pub(super) fn number<T: TryFrom<u64>>(text: &str, min: u64, max: u64) -> Result<T, String> {
    let value = u64::from_str(text).map_err(|_| "expected a whole number".to_owned())?;
    let fitting = T::try_from(value).ok().filter(|_| (min..=max).contains(&value));
    fitting.ok_or_else(|| format!("expected a number between {min} and {max}"))
}

/// Stores a whole number, then checks its range: a program may put any number into `Config::given`, and that applies.
pub(super) fn put_number<T: TryFrom<u64>>(
    slot: &mut T,
    text: &str,
    min: u64,
    max: u64,
) -> Result<(), String> {
    if let Ok(value) = number(text, 0, u64::MAX) {
        *slot = value;
    }
    number::<T>(text, min, max).map(drop)
}

/// `None` leaves the size to the kernel.
pub(super) fn socket_buffer(text: &str) -> Result<Option<usize>, String> {
    match text.parse::<i32>() {
        Ok(-1 | 0) => Ok(None),
        Ok(bytes @ 4096..) => Ok(usize::try_from(bytes).ok()),
        _ => Err(format!(
            "expected -1 for the kernel's choice, or a number between 4096 and {}",
            i32::MAX
        )),
    }
}

/// Converts a number to a smaller unit; -1 stays -1.
pub(super) fn times(text: &str, factor: i64) -> Result<String, String> {
    let value = i64::from_str(text).map_err(|_| "expected a whole number".to_owned())?;
    if value == -1 {
        return Ok("-1".to_owned());
    }
    let scaled = value.checked_mul(factor).ok_or("the number is too large")?;
    Ok(scaled.to_string())
}

pub(super) fn non_empty(text: &str) -> Result<(), String> {
    (!text.is_empty())
        .then_some(())
        .ok_or_else(|| "expected a value; leave the setting out instead".to_owned())
}

/// Refuses the syntax of a shell, a template or another file format. The broker would start empty in a directory of that name.
pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    let follows = |before: fn(char) -> bool, marks: &[char]| {
        let mut found = text.match_indices(marks);
        found.any(|(at, _)| text[..at].chars().next_back().is_none_or(before))
    };
    let syntax = if text.contains(['"', '\u{201c}', '\u{201d}']) || text.starts_with(['\'', '\u{2018}', '['])
    {
        "quotes or brackets"
    } else if text.starts_with('~') {
        "~"
    } else if text.contains("${") || text.contains("$(") || follows(|it| it == '/', &['$']) {
        "variable"
    } else if follows(char::is_whitespace, &['#', ';']) {
        "comment"
    } else if text.contains(char::is_control) {
        "control character"
    } else {
        return Ok(PathBuf::from(text));
    };
    Err(format!(
        "the {syntax} would be taken literally; write the plain path. If a broker has run with this value, its data is in a directory \
         of exactly that name, so move that there first"
    ))
}

pub(super) fn directory(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() || text.contains(',') {
        return Err("expected one directory".to_owned());
    }
    path(text)
}

/// The width of the sets of drives that brokers exchange.
const MAX_DRIVES: usize = 32;

pub(super) fn directories(text: &str) -> Result<Vec<PathBuf>, String> {
    let names = text.split(',').map(str::trim).filter(|it| !it.is_empty());
    let dirs = names.map(path).collect::<Result<Vec<_>, _>>()?;
    if !(1..=MAX_DRIVES).contains(&dirs.len()) {
        return Err(format!(
            "expected 1 to {MAX_DRIVES} directories, separated by commas"
        ));
    }
    match dirs
        .iter()
        .enumerate()
        .find(|(at, dir)| dirs[..*at].contains(dir))
    {
        Some((_, dir)) => Err(format!("{} is listed twice; name each drive once", dir.display())),
        None => Ok(dirs),
    }
}

pub(super) fn metadata(text: &str) -> Result<MetadataChoice, String> {
    match text {
        "embedded" => Ok(MetadataChoice::Embedded),
        _ => match text.parse() {
            Ok(etcd) => Ok(MetadataChoice::Etcd(etcd)),
            Err(_) if text.contains('@') => {
                Err("credentials belong in etcd.username and etcd.password".to_owned())
            }
            Err(error) => Err(format!("expected 'embedded' or the address of etcd: {error}")),
        },
    }
}

pub(super) fn truth(text: &str) -> Result<bool, String> {
    text.to_ascii_lowercase()
        .parse()
        .map_err(|_| "expected true or false".to_owned())
}

pub(super) fn cores(text: &str) -> Result<Cores, String> {
    let core = |text: &str| number::<u16>(text, 0, 1023);
    if !text.contains([',', '-']) {
        return match core(text)? {
            0 => Err("expected at least 1 core".to_owned()),
            count => Ok(Cores::Count(count)),
        };
    }
    let mut list = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (core(first.trim())?, core(last.trim())?);
        if first > last {
            return Err(format!("'{part}' is not a range of cores"));
        }
        list.extend(first..=last);
    }
    let mut sorted = list.clone();
    sorted.sort_unstable();
    sorted.dedup();
    match list.len() {
        0 => Err("expected at least 1 core".to_owned()),
        n if n != sorted.len() => Err("a core is named twice".to_owned()),
        _ => Ok(Cores::List(list)),
    }
}

pub(super) fn io_driver(text: &str) -> Result<Driver, String> {
    match text {
        "io_uring" | "io-uring" => Ok(Driver::IoUring),
        "portable" => Ok(Driver::Portable),
        _ => Err("expected io_uring or portable".to_owned()),
    }
}

/// Kafka's class names, with or without their package.
pub(super) fn selects_by_rack(text: &str) -> Result<bool, String> {
    match text.rsplit('.').next() {
        Some("LeaderSelector" | "") => Ok(false),
        Some("RackAwareReplicaSelector") => Ok(true),
        // A plugin in a file from Kafka.
        _ if text.contains('.') => Ok(false),
        _ => Err("expected RackAwareReplicaSelector or LeaderSelector".to_owned()),
    }
}
