//! How much of each [lot](super::lots) one fetch takes, by Kafka's rules.

use std::ops::Range;

use super::window::Window;

/// The failed deliveries from which a lot is throttled: half the limit, but never the first two attempts.
fn throttled_from(delivery_limit: i32) -> i32 {
    ((delivery_limit + 1) / 2).max(2)
}

/// Records of one batch that are available, and have failed equally often.
pub(super) struct Candidates {
    pub(super) offsets: Range<u64>,
    pub(super) failed: i8,
    pub(super) batch_end: u64,
}

/// The lot that a fetch has reached in a partition. It outlasts a read.
#[derive(Debug, Default)]
pub(super) struct Pace {
    lot: Range<u64>,
    /// This fetch has begun it.
    is_new: bool,
    is_throttled: bool,
    taken: u64,
    /// Set by the first record that is throttled.
    most: Option<u64>,
}

impl Pace {
    pub(super) fn begins_lot(&self, offset: u64) -> bool {
        self.lot.start == offset
    }

    /// Returns the end of the candidates that the fetch takes. With `None` it has ended for this partition.
    /// A new lot ends with the batch that brings it to `lot_size`.
    pub(super) fn admit(
        &mut self,
        window: &mut Window,
        candidates: &Candidates,
        (lot_size, delivery_limit): (u64, i32),
    ) -> Option<u64> {
        let (first, threshold) = (candidates.offsets.start, throttled_from(delivery_limit));
        if !self.lot.contains(&first) {
            self.enter(window, first..candidates.batch_end, (lot_size, threshold))?;
        }
        if let Ok(excess) = u32::try_from(i32::from(candidates.failed) - threshold) {
            let part = (self.lot.end - self.lot.start).unbounded_shr(excess + 1).max(1);
            // As in Kafka, it limits nothing if the records before it have filled that part.
            self.most
                .get_or_insert(if part > self.taken { part } else { u64::MAX });
        }
        let left = self.most.map_or(u64::MAX, |most| most - self.taken);
        let count = (candidates.offsets.end.min(self.lot.end) - first).min(left);
        self.taken += count;
        (count > 0).then_some(first + count)
    }

    /// A throttled lot shares its fetch with no other.
    fn enter(
        &mut self,
        window: &mut Window,
        rest: Range<u64>,
        (lot_size, threshold): (u64, i32),
    ) -> Option<()> {
        let known = window.lots.containing(rest.start);
        let is_throttled = known
            .as_ref()
            .is_some_and(|lot| i32::from(window.most_failed(rest.start..lot.end)) >= threshold);
        if self.is_throttled || (is_throttled && self.taken > 0) {
            return None;
        }
        let open = Some(self.lot.start).filter(|start| self.is_new && rest.start - start < lot_size);
        *self = Pace {
            is_new: known.is_none(),
            lot: known.unwrap_or_else(|| window.lots.add(rest, open)),
            is_throttled,
            ..Pace::default()
        };
        Some(())
    }
}
