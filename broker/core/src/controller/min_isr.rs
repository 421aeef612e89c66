//! Keeps the `min.insync.replicas` that topics inherit in step with the default and with their replicas.
//!
//! The value in force is part of the topic's record, and changes like a chosen one. Eligible replicas are complete only
//! while the leader and every later controller use the same minimum, so it cannot be derived in memory.

use crate::Canary;
use crate::metadata::topic::Topic;
use crate::settings::goal::MIN_ISR;
use crate::settings::min_isr::MinIsrDefault;

/// The value to store, if the topic's record lacks it.
pub(super) fn due(topic: &Topic, default: MinIsrDefault, may_lower: bool) -> Option<u32> {
    if topic.config.is_chosen(MIN_ISR) || Canary::MinIsrIgnoresDefault.is_on() {
        return None;
    }
    let (due, current) = (topic.derived_min_isr(default), topic.settings.min_insync_replicas);
    let is_stored = topic.config.inherited().contains_key(MIN_ISR);
    (!is_stored || due > current || (due < current && may_lower)).then_some(due)
}
