//! Finds the key that was meant.

/// Whether two keys differ by at most two edits.
pub fn is_typo(typed: &str, key: &str) -> bool {
    strsim::osa_distance(typed, key) <= 2
}

/// The known key of which `typed` may be a misspelling.
pub fn nearest<'a>(typed: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let typed: String = typed
        .chars()
        .take(100)
        .collect::<String>()
        .to_lowercase()
        .replace(['_', '-'], ".");
    let (distance, key) = known.map(|key| (strsim::osa_distance(&typed, key), key)).min()?;
    (distance <= typed.len().div_ceil(3)).then_some(key)
}

/// ` (did you mean 'KEY'?)`, or nothing when no key is near.
pub fn suggestion<'a>(typed: &str, known: impl Iterator<Item = &'a str>) -> String {
    nearest(typed, known).map_or_else(String::new, |key| format!(" (did you mean '{key}'?)"))
}
