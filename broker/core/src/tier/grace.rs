//! How long the bucket keeps the objects of deleted records, so that a mistake can be undone.

use serde::{Deserialize, Serialize};

use super::context::Env;
use super::manifest::{Descriptor, Entry, Manifest};
use crate::metadata::topic::Topic;
use crate::metadata_cache::MetadataCache;
use crate::{Canary, Now};

/// Releases within the same part of the grace period are merged, so an object stays that much longer at most.
const PARTS: u64 = 24;
const MAX_RELEASES: usize = 32;

pub(crate) fn of_topic(metadata: &MetadataCache, topic: &Topic) -> u64 {
    metadata.grace_ms(|key| topic.config.chosen(key))
}

pub(super) fn of_descriptor(metadata: &MetadataCache, descriptor: &Descriptor) -> u64 {
    let own = |key: &str| descriptor.settings.get(key).map(String::as_str);
    metadata.grace_ms(own)
}

/// The time since a release that any broker has stamped. It is 0 while the stamp lies in the future.
pub(super) fn age_ms(env: &Env<'_>, released_ms: i64) -> u64 {
    u64::try_from(env.time.earliest().saturating_sub(released_ms)).unwrap_or(0)
}

pub(super) fn elapsed_ms(since: Now, now: Now) -> u64 {
    now.instant().since(since.instant()) / 1_000_000
}

/// Objects that a manifest has dropped, and that may still exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Release {
    pub(super) first: u64,
    pub(super) next: u64,
    pub(super) bytes: u64,
    /// When the last of them was dropped.
    pub(super) released_ms: i64,
}

impl Release {
    fn merge(&mut self, later: Release) {
        (self.next, self.bytes) = (later.next, self.bytes + later.bytes);
        self.released_ms = self.released_ms.max(later.released_ms);
    }
}

/// A leader's view of the releases of its partition.
#[derive(Debug, Default)]
pub(super) struct Grace {
    /// As of when the topic's settings were last known to be current.
    period_ms: Option<u64>,
    /// This leader has seen the records below this deleted for a whole period. That needs neither a manifest nor a right clock.
    outlasted: u64,
    /// A later log start, and since when it is known.
    timed: Option<(u64, Now)>,
    /// The objects of the releases below this are gone.
    removed_below: u64,
}

impl Grace {
    pub(super) fn outlasted(&self) -> u64 {
        self.outlasted
    }

    pub(super) fn follow(&mut self, now: Now, period_ms: u64, start: u64) {
        self.period_ms = Some(period_ms);
        // An inherited start falls when earlier objects arrive.
        self.timed.take_if(|(timed, _)| start < *timed);
        self.outlasted = self.outlasted.min(start);
        if self.outlasted < start {
            self.timed.get_or_insert((start, now));
        }
        let is_over = |(_, since): &mut (u64, Now)| period_ms <= elapsed_ms(*since, now);
        if let Some((timed, _)) = self.timed.take_if(is_over) {
            self.outlasted = if period_ms == 0 { start } else { timed };
        }
    }

    /// An operator may have given the manifest a lower start.
    pub(super) fn on_other_manifest(&mut self, manifest: &Manifest) {
        self.removed_below = self.removed_below.min(manifest.oldest());
    }

    fn pending<'a>(&self, manifest: &'a Manifest) -> impl Iterator<Item = &'a Release> + use<'a> {
        let removed_below = self.removed_below;
        manifest.released.iter().filter(move |it| removed_below < it.next)
    }

    pub(super) fn pending_bytes(&self, manifest: &Manifest) -> u64 {
        self.pending(manifest).map(|it| it.bytes).sum()
    }

    /// A search for orphans may delete objects below this. An earlier release or a rebuild may have lost the record of others.
    pub(super) fn unprotected_below(&self, manifest: &Manifest) -> u64 {
        self.pending(manifest)
            .map(|it| it.first)
            .fold(self.outlasted, u64::min)
    }

    /// The oldest release, if its grace period is over.
    pub(super) fn expired(&self, env: &Env<'_>, manifest: &Manifest) -> Option<Release> {
        let oldest = self.pending(manifest).next().copied();
        oldest.filter(|it| {
            it.next <= self.outlasted || self.period_ms.is_some_and(|ms| ms <= age_ms(env, it.released_ms))
        })
    }

    pub(super) fn on_removed(&mut self, release: Release) {
        self.removed_below = release.next;
    }

    /// Records in `next` the objects that it has `dropped`. Leaves those in the list that may be deleted at once.
    pub(super) fn release(&self, next: &mut Manifest, dropped: &mut Vec<Entry>, now_ms: i64) {
        next.released.retain(|it| self.removed_below < it.next);
        if Canary::ReleasedObjectsGoAtOnce.is_on() {
            return;
        }
        // A page stays with the first of its objects. It saves a restore the download of all of them.
        let start = next.start;
        let is_kept =
            |it: &mut Entry| self.outlasted < it.next && it.first < start && self.period_ms != Some(0);
        for entry in dropped.extract_if(.., is_kept).filter(|it| it.level == 0) {
            self.add(
                &mut next.released,
                Release {
                    first: entry.first,
                    next: entry.next,
                    bytes: entry.bytes,
                    released_ms: now_ms,
                },
            );
        }
    }

    fn add(&self, releases: &mut Vec<Release>, release: Release) {
        let part =
            |it: &Release| it.released_ms.cast_unsigned() / (self.period_ms.unwrap_or(0) / PARTS).max(1);
        match releases.last_mut().filter(|last| part(last) == part(&release)) {
            Some(last) => last.merge(release),
            None => releases.push(release),
        }
        // Deletions may be refused for a long time.
        if releases.len() > MAX_RELEASES {
            let second = releases.remove(1);
            releases[0].merge(second);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn at(ms: u64) -> Now {
        Now {
            mono: ms * 1_000_000,
            wall_ms: 0,
        }
    }

    #[test]
    fn steady_retention_keeps_the_manifest_small_and_backdates_no_object() {
        let (mut grace, mut manifest) = (Grace::default(), Manifest::default());
        grace.follow(at(0), 24 * HOUR_MS, 0);
        for first in 0..10_000 {
            let mut dropped = vec![Entry {
                first,
                next: first + 1,
                bytes: 10,
                ..Entry::default()
            }];
            manifest.start = first + 1;
            grace.release(&mut manifest, &mut dropped, 60_000 * first.cast_signed());
            assert_eq!(dropped, []);
        }
        assert_eq!(manifest.released.len(), MAX_RELEASES);
        assert_eq!(grace.pending_bytes(&manifest), 100_000);
        assert!(manifest.released.is_sorted_by(|a, b| a.next == b.first));
        for release in &manifest.released {
            assert_eq!(release.released_ms, 60_000 * (release.next - 1).cast_signed());
        }
    }

    #[test]
    fn a_leader_times_each_start_from_when_it_saw_it() {
        let mut grace = Grace::default();
        for (ms, period_ms, start, outlasted) in [
            (0, 100, 10, 0),
            (99, 100, 20, 0),
            (100, 100, 20, 10),
            (101, 100, 20, 10),
            (201, 100, 30, 20),
            (202, 0, 40, 40),
            (203, 100, 5, 5),
        ] {
            grace.follow(at(ms), period_ms, start);
            assert_eq!(grace.outlasted(), outlasted, "at {ms} ms");
        }
    }
}
