//! Checks that a partition's objects exist, along the listings of a search for orphans. A manifest is no proof of that in a copied bucket.

use std::ops::Range;

use super::cache::Miss;
use super::manifest::{Entry, Manifest, Name};
use super::reader::Reader;

/// One check of a history.
#[derive(Debug, Default)]
struct Pass {
    /// The offsets that are left, and the number of the manifest that had them.
    left: Range<u64>,
    number: u64,
    /// The present listing has all objects that begin between these offsets, and perhaps some at either.
    after: Option<u64>,
    before: Option<u64>,
    has_listing: bool,
    missing: Option<Range<u64>>,
}

#[derive(Debug, Default)]
pub(super) struct Audit {
    pass: Option<Pass>,
    /// From the first to the last missing offset, as of the last complete pass.
    missing: Option<Range<u64>>,
    has_passed: bool,
}

impl Audit {
    pub(super) fn has_passed(&self) -> bool {
        self.has_passed
    }

    /// Those that are not deleted.
    pub(super) fn missing(&self, start: u64) -> Option<Range<u64>> {
        let missing = self.missing.as_ref()?;
        Some(missing.start.max(start)..missing.end).filter(|it| !it.is_empty())
    }

    /// The present listing is not checked yet.
    pub(super) fn awaits_download(&self) -> bool {
        self.pass.as_ref().is_some_and(|it| it.has_listing)
    }

    pub(super) fn begin(&mut self, manifest: &Manifest, number: u64) {
        self.pass = Some(Pass {
            left: manifest.start..manifest.end(),
            number,
            ..Pass::default()
        });
    }

    /// Further objects follow unless the listing `is_last`.
    pub(super) fn on_listed(&mut self, names: &[Name], is_last: bool) {
        if let Some(pass) = &mut self.pass {
            (pass.after, pass.has_listing) = (pass.before, true);
            pass.before = names.last().filter(|_| !is_last).map(|it| it.0);
        }
    }

    /// Looks for the records from `start` on among the listed `names`. Returns false while that needs a download.
    pub(super) fn check(&mut self, reader: &mut Reader<'_>, names: &[Name], start: u64) -> bool {
        let Some(pass) = self.pass.as_mut().filter(|it| it.has_listing) else {
            return true;
        };
        pass.left.start = pass.left.start.max(start);
        match pass.check(reader, names) {
            Err(Miss::Pending) => return false,
            // An unreadable page shows nothing, and is reported by itself.
            Err(Miss::Failed) => self.pass = None,
            Ok(()) if pass.before.is_some() => pass.has_listing = false,
            Ok(()) => {
                self.missing = self.pass.take().and_then(|it| it.missing);
                self.has_passed = self.missing.is_none();
            }
        }
        true
    }
}

impl Pass {
    fn check(&mut self, reader: &mut Reader<'_>, names: &[Name]) -> Result<(), Miss> {
        let is_listed = |entry: &Entry| {
            let from = names.partition_point(|it| it.0 < entry.first);
            let mut same = names[from..].iter().take_while(|it| it.0 == entry.first);
            same.any(|it| *it == entry.name())
        };
        let (after, before, number) = (self.after, self.before, self.number);
        let is_due = |entry: &Entry| before.is_none_or(|it| entry.first < it);
        let is_lost_page =
            |it: &Entry| after < Some(it.first) && is_due(it) && it.number <= number && !is_listed(it);
        while !self.left.is_empty()
            && let Some(entry) = reader.entry(self.left.start, is_lost_page)?
        {
            if !is_listed(&entry) {
                if !is_due(&entry) {
                    break;
                }
                self.missing.get_or_insert(entry.first..entry.next).end = entry.next;
            }
            self.left.start = entry.next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{Now, TopicId};

    use super::*;
    use crate::tier::{Cache, Caches, TopicPrefix};

    #[test]
    fn only_objects_that_no_listing_has_are_missing() {
        let entry = |first| Entry {
            first,
            next: first + 10,
            number: 1 + first,
            ..Entry::default()
        };
        let manifest = Manifest {
            entries: Vec::from([0, 10, 20, 30].map(entry)),
            ..Manifest::default()
        };
        let prefix = TopicPrefix {
            topic: TopicId::default(),
            generation: 0,
        };
        let mut reader = Reader {
            now: Now::default(),
            prefix: prefix.partition(0),
            manifest: &manifest,
            caches: &mut Caches {
                indexes: Cache::new(0),
                chunks: Cache::new(0),
            },
        };
        let cases: [(&[Name], &[Name], u64, _); 4] = [
            (&[(0, 1), (10, 11)], &[(20, 21), (30, 31)], 0, None),
            (&[(0, 1), (10, 10)], &[(10, 11), (20, 21), (30, 31)], 0, None),
            (&[(0, 1), (20, 21)], &[], 0, Some(10..40)),
            (&[(20, 21)], &[(30, 31)], 20, None),
        ];
        for (first, last, start, missing) in cases {
            let mut audit = Audit::default();
            audit.begin(&manifest, 40);
            for (names, is_last) in [(first, false), (last, true)] {
                audit.on_listed(names, is_last);
                assert!(audit.check(&mut reader, names, start));
            }
            assert_eq!(
                (audit.has_passed(), audit.missing(start)),
                (missing.is_none(), missing)
            );
        }
    }
}
