//! Where a log would start if its topic's retention went by single records. A mirror expires its copies by this.

use ringfence_engine::store::Store;
use ringfence_protocol::native::TIMESTAMP_EARLIEST;

use crate::metadata::topic::Topic;
use crate::settings::tier::Retention;
use crate::tier::Tier;
use crate::{Now, Offset, PartitionId};

pub(super) struct Retained(Retention);

impl Retained {
    /// Nothing expires while the settings may be outdated.
    pub(super) fn of(now: Now, topic: Option<&Topic>, store: &Store, tier: &Tier) -> Retained {
        let current = topic.filter(|it| store.has_current_settings(now) && tier.deletion_hold(it).is_none());
        Retained(current.map(|it| it.settings.retention()).unwrap_or_default())
    }

    /// The timestamp whose lookup finds the first record that is young enough.
    pub(super) fn since(&self, now_ms: i64) -> i64 {
        let since = self.0.ms.map(|ms| now_ms.saturating_sub_unsigned(ms));
        since.filter(|it| *it > 0).unwrap_or(TIMESTAMP_EARLIEST)
    }

    /// The last offset from which the log still has `retention.bytes`, as far as that is known without reading it.
    pub(super) fn by_size(&self, at: PartitionId, store: &Store, tier: &Tier) -> Option<Offset> {
        let (limit, view) = (self.0.bytes?, store.view(at)?);
        let bytes_from = |offset| store.bytes_between(at, offset, view.high_watermark);
        if bytes_from(view.log_start) < limit {
            return tier.start_by_size(at, limit, bytes_from);
        }
        let (mut enough, mut beyond) = (view.log_start.0, view.high_watermark.0 + 1);
        while enough + 1 < beyond {
            let middle = enough.midpoint(beyond);
            if bytes_from(Offset(middle)) >= limit {
                enough = middle;
            } else {
                beyond = middle;
            }
        }
        Some(Offset(enough))
    }
}
