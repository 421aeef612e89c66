//! Deletes a partition's objects that no manifest names: released ones after their grace period, and those of failed uploads.

use std::mem::take;
use std::ops::Range;

use ringfence_engine::formats::remote_span::RemoteSpan;

use super::audit::Audit;
use super::bucket::{LISTING_KEYS, Op, Prefix, Reply, TierError, parse_object};
use super::context::{Backoff, Context};
use super::grace::{Grace, Release};
use super::manifest::{Entry, Manifest, Name};
use super::reader::Reader;
use crate::limits::tuning::TierTuning;
use crate::{Canary, MonoTime, Now};

/// A sweep finds the garbage that there is no room for.
const MAX_GARBAGE: usize = 128;
/// While uploads go on, garbage waits until there is so much.
const BATCH: usize = 16;

/// A shard runs one sweep at a time, which holds one listing.
pub(super) const SWEEP_BYTES: usize = LISTING_KEYS * size_of::<Name>();

#[derive(Debug, Default)]
pub(super) struct Orphans {
    garbage: Vec<Name>,
    /// The numbers of obsolete manifests.
    versions: Vec<u64>,
    /// Objects that are yet to be looked up: listed ones, or that of a failed upload.
    suspects: Vec<Name>,
    /// Where the sweep continues.
    after: Option<String>,
    is_sweeping: bool,
    sweep_at: MonoTime,
    /// Deleted records below this have left the bucket ahead of their manifest.
    freed: u64,
    grace: Grace,
    /// The release whose objects are being listed.
    expiring: Option<Release>,
    audit: Audit,
    backoff: Backoff,
}

impl Orphans {
    /// The first sweeps are spread over most of a period, so that a failover causes none.
    pub(super) fn new(now: Now, prefix: Prefix, tuning: TierTuning) -> Orphans {
        let draw = u64::from(crc32fast::hash(
            format!("{}{}", prefix.objects(), now.mono).as_bytes(),
        ));
        let least = tuning.sweep_ms / 24;
        Orphans {
            sweep_at: now.instant().after_ms(least + draw % (tuning.sweep_ms - least)),
            ..Orphans::default()
        }
    }

    pub(super) fn backoff(&self) -> &Backoff {
        &self.backoff
    }

    pub(super) fn grace(&self) -> &Grace {
        &self.grace
    }

    pub(super) fn grace_mut(&mut self) -> &mut Grace {
        &mut self.grace
    }

    /// Whether a sweep of this leader has found all objects.
    pub(super) fn has_found_all(&self) -> bool {
        self.audit.has_passed()
    }

    /// The offsets from `start` on whose objects the last sweep did not find.
    pub(super) fn missing(&self, start: u64) -> Option<Range<u64>> {
        self.audit.missing(start)
    }

    pub(super) fn sweep_by(&mut self, mono: MonoTime) {
        self.sweep_at = self.sweep_at.min(mono);
    }

    /// What a confirmed manifest has dropped, and need not be kept.
    pub(super) fn add(&mut self, dropped: &[Entry], versions: Vec<u64>) {
        self.versions = versions;
        match self.garbage.len() < MAX_GARBAGE {
            true => self.garbage.extend(dropped.iter().map(Entry::name)),
            false if dropped.is_empty() => {}
            false => self.sweep_at = MonoTime::ZERO,
        }
    }

    pub(super) fn suspect(&mut self, entry: &Entry) {
        self.suspects
            .extend((self.suspects.len() < BATCH).then_some(entry.name()));
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.is_sweeping
    }

    pub(super) fn is_sweep_due(&self, now: Now) -> bool {
        !self.is_sweeping
            && self.sweep_at <= now.instant()
            && self.garbage.is_empty()
            && self.backoff.is_over(now)
    }

    /// The manifest is stored as `number`.
    pub(super) fn begin_sweep(&mut self, now: Now, tuning: TierTuning, manifest: &Manifest, number: u64) {
        self.audit.begin(manifest, number);
        (self.is_sweeping, self.after, self.sweep_at) =
            (true, Some(String::new()), now.instant().after_ms(tuning.sweep_ms));
    }

    /// Leaves the shard's sweep to another partition.
    pub(super) fn abandon_sweep(&mut self, now: Now, tuning: TierTuning) {
        if take(&mut self.is_sweeping) {
            (self.suspects, self.after, self.sweep_at) =
                (Vec::new(), None, now.instant().after_ms(tuning.sweep_ms / 24));
        }
    }

    /// The first object that the manifest names and that has only records below `start`.
    pub(super) fn freeable(&self, reader: &mut Reader<'_>, start: u64) -> Option<Entry> {
        let found = (self.freed < start && self.garbage.len() < MAX_GARBAGE)
            .then(|| reader.entry(self.freed, |_| false))?;
        found.ok()?.filter(|it| it.next <= start)
    }

    /// A full bucket takes no manifest until these are gone. Their pages stay, because the manifest needs them to get shorter.
    pub(super) fn free(&mut self, reader: &mut Reader<'_>, start: u64) {
        while let Some(entry) = self.freeable(reader, start) {
            self.garbage.push(entry.name());
            self.freed = entry.next;
        }
    }

    /// The reader's manifest must be stored as `number`. Objects with a higher one may yet be added, and those beyond its end
    /// may be all that is left of their records. So may those below an inherited start.
    pub(super) fn look_up(&mut self, reader: &mut Reader<'_>, number: u64, span: RemoteSpan) {
        let (manifest, is_sweeping) = (reader.manifest, self.is_sweeping);
        if is_sweeping && !self.audit.check(reader, &self.suspects, span.start.0) {
            return;
        }
        let (oldest, unprotected) = (manifest.oldest(), self.grace.unprotected_below(manifest));
        while let Some(&(first, own)) = self.suspects.last().filter(|_| self.garbage.len() < MAX_GARBAGE) {
            let is_orphan = match first < manifest.end()
                && if first < oldest {
                    !manifest.is_rebuilt && !span.is_start_inherited && first < unprotected
                } else {
                    own <= number
                } {
                false if is_sweeping => false,
                false => return,
                true => match reader.entry(first, |it| it.number == own || first < it.first) {
                    Ok(entry) => entry.is_none_or(|it| !it.is_gap() && it.name() != (first, own)),
                    Err(super::Miss::Failed) => false,
                    Err(super::Miss::Pending) => return,
                },
            };
            self.garbage.extend(
                self.suspects
                    .pop()
                    .filter(|_| is_orphan && !Canary::OrphansStay.is_on()),
            );
        }
    }

    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        prefix: Prefix,
        expired: Option<Release>,
        is_uploading: bool,
    ) -> Option<Op> {
        if !self.backoff.is_over(cx.env.now) {
            return None;
        }
        let least = if is_uploading && expired.is_none() { BATCH } else { 1 };
        if self.garbage.len() >= least || self.versions.len() >= BATCH {
            cx.gates.deletions.admit(cx.env.now).ok()?;
            let objects = self
                .garbage
                .iter()
                .map(|(first, number)| prefix.object(*first, *number));
            let versions = self
                .versions
                .iter()
                .map(|it| super::register::key(&prefix.manifests(), *it));
            return Some(Op::Delete(objects.chain(versions).collect()));
        }
        if let Some(release) = expired {
            self.expiring = expired;
            return Some(Op::List {
                directory: prefix.objects(),
                after: prefix.object(release.first, 0),
            });
        }
        if !self.suspects.is_empty() || (self.is_sweeping && self.audit.awaits_download()) {
            return None;
        }
        (self.suspects, self.is_sweeping) = (Vec::new(), self.after.is_some());
        Some(Op::List {
            directory: prefix.objects(),
            after: self.after.take()?,
        })
    }

    /// Uploads go on without the right to delete.
    pub(super) fn on_result(
        &mut self,
        cx: &mut Context<'_>,
        prefix: Prefix,
        result: Result<Reply, TierError>,
    ) {
        match (result, self.expiring.take()) {
            (Ok(Reply::Names(keys)), Some(release)) => {
                let names = keys.iter().filter_map(|it| parse_object(it));
                self.garbage
                    .extend(names.filter(|it| it.0 < release.next).take(MAX_GARBAGE));
                if self.garbage.is_empty() {
                    self.grace.on_removed(release);
                }
                self.backoff = Backoff::default();
            }
            (Ok(Reply::Names(keys)), None) => {
                self.after = keys.get(LISTING_KEYS - 1).cloned();
                self.suspects = keys.iter().filter_map(|it| parse_object(it)).collect();
                self.audit.on_listed(&self.suspects, self.after.is_none());
                self.backoff = Backoff::default();
            }
            (Ok(_), _) => {
                (self.garbage, self.versions, self.backoff) = Default::default();
                cx.gates.deletions.on_success();
            }
            (Err(error), _) => {
                self.backoff
                    .on_failure(&cx.env, Some(prefix.id().topic), "delete old objects", &error);
                cx.gates.deletions.on_failure(cx.env.now, &error);
                self.abandon_sweep(cx.env.now, cx.tuning);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{Offset, TopicId};

    use super::*;
    use crate::tier::{Cache, Caches, TopicPrefix};

    #[test]
    fn a_sweep_keeps_objects_below_the_start_until_they_are_deleted_on_purpose_and_past_their_grace() {
        let manifest = Manifest {
            start: 50,
            ..Manifest::default()
        };
        let mut reader = Reader {
            now: Now::default(),
            prefix: TopicPrefix {
                topic: TopicId::default(),
                generation: 0,
            }
            .partition(0),
            manifest: &manifest,
            caches: &mut Caches {
                indexes: Cache::new(0),
                chunks: Cache::new(0),
            },
        };
        let mut trimmed = RemoteSpan::default();
        trimmed.delete_below(Offset(50));
        for (span, grace_ms, garbage) in [(RemoteSpan::default(), 0, 0), (trimmed, 1, 0), (trimmed, 0, 1)] {
            let mut orphans = Orphans {
                suspects: vec![(0, 2)],
                is_sweeping: true,
                ..Orphans::default()
            };
            orphans.grace.follow(Now::default(), grace_ms, 50);
            orphans.look_up(&mut reader, 3, manifest.span(span));
            assert_eq!((orphans.suspects.len(), orphans.garbage.len()), (0, garbage));
        }
    }
}
