//! What retention deletes as soon as a topic is restored.

use ringfence_core::settings::tier::Retention;
use ringfence_core::settings::{TopicConfig, TopicSettings};
use ringfence_core::tier::{Entry, Index, Manifest, Prefix, TierError, exceeds};

use super::requests::Requests;
use crate::cli::output::CliError;
use crate::cli::wall_clock_ms;

/// The limits of a topic with these settings.
pub(super) fn retention(settings: &[(String, String)]) -> Result<Retention, CliError> {
    let config = TopicConfig::new(settings.iter().map(|(key, value)| (&**key, &**value)))
        .map_err(|error| CliError::failed(error.to_string()))?;
    let log = config.over(&TopicSettings::default()).log(None);
    Ok(Retention {
        ms: log.retention_ms,
        bytes: log.retention_bytes,
    })
}

/// The first offset that stays. A page that cannot be read counts as expired.
pub(super) async fn first_retained(
    requests: &Requests,
    prefix: Prefix,
    manifest: &Manifest,
    retention: Retention,
) -> Result<u64, TierError> {
    let now_ms = wall_clock_ms();
    let is_kept = |it: &Entry| !exceeds(it, retention, manifest.end_position(), now_ms);
    let mut entries = manifest.entries.clone();
    while let Some(entry) = entries.iter().copied().find(is_kept) {
        if entry.level == 0 || (retention.ms, retention.bytes) == (None, None) {
            return Ok(entry.first.max(manifest.start));
        }
        let page = requests.get(prefix.object(entry.first, entry.number)).await?;
        match page.and_then(|it| serde_json::from_slice(&it).ok()) {
            Some(Index::Page(page)) if page.iter().any(is_kept) => entries = page,
            _ => return Ok(entry.next),
        }
    }
    Ok(manifest.end())
}
