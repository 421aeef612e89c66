//! Deletes a partition's objects that no manifest can ever name again.

use std::mem::take;

use ringfence_engine::tiering::RemoteSpan;
use ringfence_engine::types::Now;

use super::bucket::{LISTING_KEYS, Op, Prefix, Reply, TierError, parse_object};
use super::context::{Backoff, Context};
use super::manifest::{Entry, Name};
use super::reader::Reader;
use crate::canary::Mutant;
use crate::core::tuning::TierTuning;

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
    sweep_at: u64,
    /// Deleted records below this have left the bucket ahead of their manifest.
    freed: u64,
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
            sweep_at: now.after_ms(least + draw % (tuning.sweep_ms - least)),
            ..Orphans::default()
        }
    }

    pub(super) fn backoff(&self) -> &Backoff {
        &self.backoff
    }

    /// What a confirmed manifest has dropped.
    pub(super) fn add(&mut self, dropped: &[Entry], versions: Vec<u64>) {
        self.versions = versions;
        match self.garbage.len() < MAX_GARBAGE {
            true => self.garbage.extend(dropped.iter().map(Entry::name)),
            false if dropped.is_empty() => {}
            false => self.sweep_at = 0,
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
        !self.is_sweeping && self.sweep_at <= now.mono && self.garbage.is_empty() && self.backoff.is_over(now)
    }

    pub(super) fn begin_sweep(&mut self, now: Now, tuning: TierTuning) {
        (self.is_sweeping, self.after, self.sweep_at) =
            (true, Some(String::new()), now.after_ms(tuning.sweep_ms));
    }

    /// Leaves the shard's sweep to another partition.
    pub(super) fn abandon_sweep(&mut self, now: Now, tuning: TierTuning) {
        if take(&mut self.is_sweeping) {
            (self.suspects, self.after, self.sweep_at) =
                (Vec::new(), None, now.after_ms(tuning.sweep_ms / 24));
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
        let oldest = manifest.entries.first().map_or(manifest.start, |it| it.first);
        while let Some(&(first, own)) = self.suspects.last().filter(|_| self.garbage.len() < MAX_GARBAGE) {
            let is_orphan = match first < manifest.end()
                && if first < oldest {
                    !manifest.is_rebuilt && !span.is_start_inherited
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
                    .filter(|_| is_orphan && !Mutant::OrphansStay.is_on()),
            );
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>, prefix: Prefix, is_uploading: bool) -> Option<Op> {
        if !self.backoff.is_over(cx.env.now) {
            return None;
        }
        let least = if is_uploading { BATCH } else { 1 };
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
        if !self.suspects.is_empty() {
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
        match result {
            Ok(Reply::Names(keys)) => {
                self.after = keys.get(LISTING_KEYS - 1).cloned();
                self.suspects = keys.iter().filter_map(|it| parse_object(it)).collect();
                self.backoff = Backoff::default();
            }
            Ok(_) => {
                (self.garbage, self.versions, self.backoff) = Default::default();
                cx.gates.deletions.on_success();
            }
            Err(error) => {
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
    use crate::core::tier::{Cache, Caches, Manifest, TopicPrefix};

    #[test]
    fn a_sweep_keeps_objects_below_the_start_until_they_are_deleted_on_purpose() {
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
        for (span, garbage) in [(RemoteSpan::default(), 0), (trimmed, 1)] {
            let mut orphans = Orphans {
                suspects: vec![(0, 2)],
                is_sweeping: true,
                ..Orphans::default()
            };
            orphans.look_up(&mut reader, 3, manifest.span(span));
            assert_eq!((orphans.suspects.len(), orphans.garbage.len()), (0, garbage));
        }
    }
}
