//! How long brokers keep what no topic setting covers. Whichever broker is in charge would delete by its own value, so the controller
//! sends all of them the longest that any has.

use serde::{Deserialize, Serialize};

pub(crate) const OFFSETS_RETENTION: &str = "offsets.retention.minutes";
pub(super) const PRODUCER_EXPIRATION: &str = "producer.id.expiration.ms";
pub(super) const TRANSACTIONAL_ID_EXPIRATION: &str = "transactional.id.expiration.ms";
pub(super) const MINUTE_MS: u64 = 60_000;

/// A broker keeps things for this long, or by its own setting if that is longer. All are 0 until a controller names them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lifetimes {
    pub(crate) offsets_ms: u64,
    pub(crate) producers_ms: u64,
    pub(crate) transactional_ids_ms: u64,
    /// The default of the bucket's grace period.
    pub(crate) grace_ms: u64,
}

impl Lifetimes {
    /// From the [agreed](super::agreement) value of each broker setting.
    pub(crate) fn of(agreed: impl Fn(&'static str) -> Option<u64>) -> Lifetimes {
        let value = |key| agreed(key).unwrap_or(0);
        Lifetimes {
            offsets_ms: value(OFFSETS_RETENTION).saturating_mul(MINUTE_MS),
            producers_ms: value(PRODUCER_EXPIRATION),
            transactional_ids_ms: value(TRANSACTIONAL_ID_EXPIRATION),
            grace_ms: value(super::tier::GRACE),
        }
    }
}
