//! What a topic's settings ask of one partition now.

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::store::PartitionView;

use super::bucket::{Prefix, TierError};
use super::context::Context;
use super::grace;
use super::manifest::{Entry, Manifest};
use crate::settings::Durability;
use crate::settings::tier::Retention;
use crate::{Canary, Offset, PartitionId};

/// The bounds of the time for which records wait for their object to fill.
const MIN_WAIT_MS: u64 = 1_000;
const MAX_WAIT_MS: u64 = 3_600_000;
const MAX_SKEW_MS: i64 = 3_600_000;

pub(super) struct Policy {
    pub(super) view: PartitionView,
    pub(super) span: RemoteSpan,
    /// See [`Env::directory`](super::Env::directory).
    pub(super) directory: u64,
    /// Records below this are committed, synced, and in no open transaction.
    pub(super) stable_end: Offset,
    pub(super) object_bytes: u64,
    pub(super) max_wait_ms: u64,
    pub(super) uploads: bool,
    pub(super) is_durable: bool,
    /// An object's age counts from its upload at the earliest.
    pub(super) ages_from_upload: bool,
    /// The settings are known to be current.
    pub(super) may_delete: bool,
    pub(super) grace_ms: u64,
    total: Retention,
    local: Retention,
    /// The estimated size of all committed records, counted like [`Entry::position`].
    end_position: u64,
    /// Its lower bound. An estimate that is too high would delete from the bucket early.
    least_end_position: u64,
    now_ms: i64,
}

impl Policy {
    pub(super) fn of(cx: &Context<'_>, id: PartitionId, manifest: &Manifest) -> Option<Policy> {
        let (env, tuning) = (&cx.env, cx.tuning);
        let (topic, view, broker) = (
            env.metadata.topic(id.topic)?,
            env.store.view(id)?,
            env.metadata.settings(),
        );
        let (config, settings) = (&topic.config, &topic.settings);
        let (local, uploads) = (
            config.local_retention(settings.retention(), &broker.tier),
            !config.tier().is_copy_disabled,
        );
        let may_delete =
            env.store.has_current_settings(env.now) && cx.rollback.deletion_hold(topic).is_none();
        let stable = if Canary::UploadPassesStableOffset.is_on() {
            Some(view.high_watermark)
        } else {
            env.store.stable_offset(id, view.high_watermark)
        };
        let estimate = env
            .store
            .bytes_between(id, Offset(manifest.end()), view.high_watermark);
        // These count as in the store's own retention.
        let only_local = if Canary::BucketTrustsEstimatedSize.is_on() {
            estimate
        } else {
            env.store.segment_bytes_from(id, Offset(manifest.end()))
        };
        Some(Policy {
            view,
            span: env.store.remote_span(id)?,
            directory: env.directory,
            stable_end: stable.unwrap_or_default().min(view.durable_end),
            object_bytes: tuning.object_bytes.min(settings.segment_bytes),
            max_wait_ms: settings
                .segment_ms
                .min(local.ms.unwrap_or(u64::MAX))
                .clamp(MIN_WAIT_MS, MAX_WAIT_MS),
            uploads,
            is_durable: settings.durability == Durability::Sync,
            ages_from_upload: !settings.has_chosen_retention,
            may_delete,
            grace_ms: grace::of_topic(env.metadata, topic),
            total: if may_delete { settings.enforced_retention() } else { Retention::default() },
            local: if may_delete && uploads { local } else { Retention::default() },
            end_position: manifest.end_position() + estimate,
            least_end_position: manifest.end_position() + only_local,
            now_ms: env.time.earliest(),
        })
    }

    /// The bucket must have all that has left the disk, and all that a leader has confirmed.
    pub(super) fn check_holds(&self, prefix: Prefix, manifest: &Manifest) -> Result<(), TierError> {
        let confirmed = if manifest.is_rebuilt || Canary::ConfirmedEndIsForgotten.is_on() {
            Offset(0)
        } else {
            self.span.end
        };
        // A replica that knows of no upload does not know the start either.
        let start = if self.span.end == Offset(0) {
            self.span.start.max(Offset(manifest.start))
        } else {
            self.span.start
        };
        manifest.check_holds(
            prefix,
            start..confirmed.max(self.view.log_start).max(Offset(manifest.start)),
        )
    }

    pub(super) fn has_expired(&self, entry: &Entry) -> bool {
        let surplus = if Canary::BucketKeepsTooLittle.is_on() { entry.bytes } else { 0 };
        exceeds(entry, self.total, self.least_end_position + surplus, self.now_ms)
    }

    pub(super) fn has_expired_locally(&self, entry: &Entry) -> bool {
        // Leaving the disk early loses nothing.
        let time = match entry.max_timestamp {
            ..0 => entry.time,
            stamped => stamped.min(entry.time),
        };
        exceeds(
            &Entry {
                time,
                max_timestamp: time,
                ..*entry
            },
            self.local,
            self.end_position,
            self.now_ms,
        )
    }
}

/// Whether retention deletes the entry's records, in a history that ends at this [`Entry::position`].
pub fn exceeds(entry: &Entry, retention: Retention, end_position: u64, now_ms: i64) -> bool {
    // As on a disk, records from the future age from their arrival. A long way between the two may be the uploader's wrong clock instead.
    let is_plausible = entry.max_timestamp.saturating_sub(entry.time) <= MAX_SKEW_MS;
    let time = if entry.max_timestamp > now_ms.saturating_add(if is_plausible { 0 } else { MAX_SKEW_MS }) {
        entry.time
    } else {
        entry.time.max(entry.max_timestamp)
    };
    let age = u64::try_from(now_ms.saturating_sub(time)).unwrap_or(0);
    retention.ms.is_some_and(|most| age > most)
        || retention
            .bytes
            .is_some_and(|most| end_position.saturating_sub(entry.position + entry.bytes) >= most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_of_the_uploader_or_the_producer_does_not_change_the_retention() {
        const DAY: i64 = 86_400_000;
        let week = Retention {
            ms: Some(7 * DAY as u64),
            bytes: None,
        };
        // The records were written on day 100.
        for (uploaded, stamped) in [(100, 100), (0, 100), (100, 900), (100, -1)] {
            let entry = Entry {
                time: uploaded * DAY,
                max_timestamp: stamped * DAY,
                ..Entry::default()
            };
            assert_eq!(
                [106, 108].map(|day| exceeds(&entry, week, 0, day * DAY)),
                [false, true],
                "{entry:?}"
            );
        }
    }
}
