//! Deletes a partition's objects that no manifest can ever name again.

use ringfence_engine::types::Now;

use super::bucket::{LISTING_KEYS, Op, Reply, parse_object};
use super::context::Backoff;
use super::reader::Reader;
use crate::canary::Mutant;
use crate::core::tuning::TierTuning;

#[derive(Debug, Default)]
pub(super) struct Orphans {
    garbage: Vec<String>,
    /// Listed keys that are yet to be looked up.
    listed: Vec<String>,
    /// Where the listing continues.
    after: Option<String>,
    sweep_at: Option<u64>,
    pub(super) backoff: Backoff,
}

impl Orphans {
    /// Keys that a confirmed manifest has dropped. A sweep finds those that there is no room for.
    pub(super) fn add(&mut self, keys: Vec<String>) {
        self.garbage.extend(keys);
        self.garbage.truncate(2 * LISTING_KEYS);
    }

    pub(super) fn sweep_by(&mut self, at: u64) {
        self.sweep_at = Some(self.sweep_at.map_or(at, |other| other.min(at)));
    }

    /// The reader's manifest must be confirmed as `number`. Objects with a higher one belong to a later leader.
    pub(super) fn poll(
        &mut self,
        reader: &mut Reader<'_>,
        number: u64,
        may_sweep: bool,
        tuning: TierTuning,
    ) -> Option<Op> {
        if !self.backoff.is_over(reader.now) {
            return None;
        }
        while let Some(key) = self.listed.last().filter(|_| may_sweep) {
            let is_orphan = match parse_object(key).filter(|(_, own)| *own <= number) {
                None => false,
                Some((first, own)) => match reader.entry(first, |it| it.number == own) {
                    Ok(entry) => entry.is_none_or(|it| it.number != own),
                    Err(_) => break,
                },
            };
            self.garbage.extend(
                self.listed
                    .pop()
                    .filter(|_| is_orphan && !Mutant::OrphansStay.is_on()),
            );
        }
        if !self.garbage.is_empty() {
            return Some(Op::Delete(std::mem::take(&mut self.garbage)));
        }
        let after =
            (may_sweep && self.listed.is_empty()).then(|| self.next_listing(reader.now, tuning))??;
        Some(Op::List {
            directory: reader.prefix.objects(),
            after,
        })
    }

    fn next_listing(&mut self, now: Now, tuning: TierTuning) -> Option<String> {
        if self.after.is_none() && self.sweep_at? <= now.mono {
            self.sweep_at = Some(now.after_ms(tuning.sweep_ms));
            return Some(String::new());
        }
        self.after.take()
    }

    pub(super) fn on_reply(&mut self, reply: Reply) {
        match reply {
            Reply::Names(keys) => (self.after, self.listed) = (keys.get(LISTING_KEYS - 1).cloned(), keys),
            _ => self.backoff = Backoff::default(),
        }
    }
}
