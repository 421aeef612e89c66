//! Where a tiered log should start, for its clients and on the disks.
//!
//! A new start is recorded on the replicas first. The manifest follows, so retention needs no write to the bucket.

use super::context::Io;
use super::manifest::{Entry, Index, Manifest};
use super::policy::Policy;
use super::reader::Reader;
use crate::Offset;

/// The objects at the two starts, which may be on pages.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    oldest: Option<Entry>,
    oldest_local: Option<Entry>,
}

impl Expiry {
    /// What the replica has to record, for a new manifest or for retention.
    pub(super) fn next_record(&mut self, policy: &Policy, reader: &mut Reader<'_>) -> Option<Io> {
        let (view, mut span) = (policy.view, reader.manifest.span(policy.span));
        let is_committed = |it: &Entry| it.next <= view.high_watermark.0;
        span.directory = policy.directory;
        let start = skip(&mut self.oldest, reader, span.start, &|it| {
            policy.has_expired(it) && is_committed(it)
        });
        span.delete_below(start);
        let from = view.log_start.max(span.start.min(view.high_watermark));
        let local = skip(&mut self.oldest_local, reader, from, &|it| {
            policy.has_expired_locally(it) && is_committed(it)
        });
        ((span, local) != (policy.span, view.log_start))
            .then(|| Io::Record(reader.prefix.id(), Some(span), local))
    }
}

fn skip(
    oldest: &mut Option<Entry>,
    reader: &mut Reader<'_>,
    Offset(mut start): Offset,
    has_expired: &dyn Fn(&Entry) -> bool,
) -> Offset {
    loop {
        *oldest = oldest
            .filter(|it| {
                it.level == 0 && (it.first..it.next).contains(&start) && it.next <= reader.manifest.end()
            })
            .or_else(|| reader.entry(start, has_expired).ok()?);
        match oldest.filter(has_expired) {
            Some(entry) => start = entry.next,
            None => return Offset(start),
        }
    }
}

/// The next manifest on the way to `start`, and the objects that it drops.
pub(super) fn shorten(reader: &mut Reader<'_>, start: Offset) -> Option<(Manifest, Vec<Entry>)> {
    let manifest = reader.manifest;
    let page = manifest
        .entries
        .first()
        .filter(|it| it.level > 0)
        .and_then(|it| reader.index(it).ok());
    if start.0 <= manifest.start && page.is_none() {
        return None;
    }
    let (mut next, mut dropped) = (manifest.clone(), Vec::new());
    if let Some(Index::Page(entries)) = page.as_deref() {
        dropped.extend(next.entries.splice(..1, entries.iter().copied()));
    }
    dropped.extend(next.raise_start(start.0));
    Some((next, dropped))
}
