//! Copies of another cluster's topics that keep their offsets: what brokers know of one, and the copier of a partition.
//!
//! Invariants:
//! 1. Every copied record has the source's offset, timestamp, key, value and headers. None is aborted or undecided.
//! 2. Only `Import` writes a copy, and it writes nothing else. What clients have written is a [tail](Tails), and no import follows it.
//! 3. The log is the only record of how far a copy has come. A crashed or duplicate process is harmless.
//! 4. The mirror never truncates by itself, hides a hole, or writes to the source. What it cannot copy stops that partition.
//! 5. No producer id or leader epoch of the source takes effect here.
//! 6. A copy's log start passes its source's only by an operator's command or setting.
//! 7. Once a promotion returns, every live broker refuses imports.

mod assessment;
mod convert;
mod copier;
mod lineage;
mod mark;
mod stop;
mod tails;
#[cfg(test)]
mod tests;
mod turns;

pub use assessment::{Assessment, Gap, GapKind, MirrorReport, Report, Scope, mirror_gaps, problems};
pub use convert::{Converted, Position, convert, unreadable};
pub use copier::{Copier, Outcome, Rules, Step};
pub use lineage::{Parting, Promotion, Reversal};
pub use mark::{Mark, Progress, REPORTS_UNTIL_STALE, Source, Stopped};
pub use stop::Stop;
pub use tails::{Drill, LogState, MAX_TRACKED_PARTITIONS, TailEdit, TailStep, Tails};
pub use turns::{FetchPlan, Turn};

use crate::{Canary, Offset};

/// In place of a commit's leader epoch, these say that a mirror copies the offset. It is then kept beside one that was
/// committed here, and it is read without an epoch.
///
/// The first applies only while the topic is a copy, so that a late one cannot undo the second, which a promotion sends.
pub const COPIED_OFFSET: i32 = i32::MIN + 1;
pub const FINAL_OFFSET: i32 = i32::MIN + 2;

/// The offset of a source's group in a copy that ends at `end`. Beyond that it would skip records after a promotion.
pub fn cap(offset: i64, end: Offset) -> i64 {
    if Canary::MirroredGroupPassesCopy.is_on() {
        offset
    } else {
        offset.min(end.0.cast_signed())
    }
}
