//! Brokers that are registered but not in session.
//!
//! Protocol version 1 lists only live brokers. A fenced one travels in that list with a shard count of 0, and only to
//! brokers that report a [stamp](super::stamp).

use crate::protocol::native::BrokerInfo;

pub(crate) fn mark(broker: &BrokerInfo) -> BrokerInfo {
    BrokerInfo {
        shards: 0,
        ..broker.clone()
    }
}

/// Splits a list into its live and its fenced brokers.
pub(crate) fn split(brokers: Vec<BrokerInfo>) -> (Vec<BrokerInfo>, Vec<BrokerInfo>) {
    brokers.into_iter().partition(|broker| broker.shards > 0)
}
