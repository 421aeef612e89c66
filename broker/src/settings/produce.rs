//! Settings of the produce path, read from [`super::Config::given`].

use std::collections::BTreeMap;

use ringfence_engine::config::StoreConfig;

use super::keys::{number, truth};

/// `log.validate.compressed.batches`.
pub(crate) fn validates_compressed(given: &BTreeMap<String, String>) -> bool {
    given
        .get("log.validate.compressed.batches")
        .and_then(|text| truth(text).ok())
        .unwrap_or(true)
}

/// Applies `max.producers.per.partition` and `producer.id.expiration.ms`.
pub(crate) fn set_producer_limits(given: &BTreeMap<String, String>, store: &mut StoreConfig) {
    let get = |key| number(given.get(key)?, 0, u64::MAX).ok();
    if let Some(count) = get("max.producers.per.partition") {
        store.producers = count as usize;
    }
    if let Some(ms) = get("producer.id.expiration.ms") {
        store.producer_expiry_ms = ms;
    }
}
