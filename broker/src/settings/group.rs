//! The settings that a consumer group can have of its own. One row each.

use std::collections::BTreeMap;

use super::GroupConfig;
use super::broker::Bounds;
use super::parse::number;

/// One setting. Its default is the broker setting with the prefix `group.`.
pub(super) struct GroupKey {
    pub(super) name: &'static str,
    pub(super) broker_key: &'static str,
    /// The broker settings that bound it, for messages.
    bounded_by: &'static str,
    bounds: fn(&GroupConfig) -> Bounds,
    field: fn(&mut ConsumerTiming) -> &mut i32,
}

pub(super) const GROUP_KEYS: [GroupKey; 2] = [
    GroupKey {
        name: "consumer.heartbeat.interval.ms",
        broker_key: "group.consumer.heartbeat.interval.ms",
        bounded_by: "group.consumer.min.heartbeat.interval.ms and group.consumer.max.heartbeat.interval.ms",
        bounds: |config| config.consumer_heartbeat_bounds,
        field: |timing| &mut timing.heartbeat_interval_ms,
    },
    GroupKey {
        name: "consumer.session.timeout.ms",
        broker_key: "group.consumer.session.timeout.ms",
        bounded_by: "group.consumer.min.session.timeout.ms and group.consumer.max.session.timeout.ms",
        bounds: |config| config.consumer_session_bounds,
        field: |timing| &mut timing.session_timeout_ms,
    },
];

/// The values that apply to the KIP-848 members of a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ConsumerTiming {
    pub(crate) session_timeout_ms: i32,
    pub(crate) heartbeat_interval_ms: i32,
}

/// The settings of one group, by name. Names of a later release are kept, and have no effect.
pub(crate) type GroupOverrides = BTreeMap<String, String>;

pub(crate) fn is_group_setting(name: &str) -> bool {
    GROUP_KEYS.iter().any(|key| key.name == name)
}

impl GroupKey {
    fn parse(&self, config: &GroupConfig, text: &str) -> Result<i32, String> {
        let Bounds { min, max } = (self.bounds)(config);
        number(text.trim(), min.unsigned_abs().into(), max.unsigned_abs().into()).map_err(|_| {
            let Self { name, bounded_by, .. } = self;
            format!(
                "{name} must be a number between {min} and {max}; the brokers' {bounded_by} set that range"
            )
        })
    }
}

impl GroupConfig {
    /// The values for a group. Its settings apply even if the bounds have narrowed since they were set.
    pub(crate) fn timing(&self, overrides: Option<&GroupOverrides>) -> ConsumerTiming {
        let mut timing = self.consumer;
        for key in &GROUP_KEYS {
            if let Some(value) = overrides.and_then(|own| own.get(key.name)?.trim().parse().ok()) {
                *(key.field)(&mut timing) = value;
            }
        }
        timing
    }

    /// Checks one setting that a group is to get.
    pub(crate) fn check_override(&self, name: &str, value: &str) -> Result<(), String> {
        let key = GROUP_KEYS.iter().find(|key| key.name == name).ok_or_else(|| {
            let known = GROUP_KEYS.map(|key| key.name).join(" and ");
            format!("'{name}' is not a setting of groups, which have {known}")
        })?;
        key.parse(self, value).map(drop)
    }

    /// Checks that a group's settings fit together.
    pub(crate) fn check_overrides(&self, overrides: &GroupOverrides) -> Result<(), String> {
        let ConsumerTiming {
            session_timeout_ms: session,
            heartbeat_interval_ms: heartbeat,
        } = self.timing(Some(overrides));
        match overrides.is_empty() || heartbeat < session {
            true => Ok(()),
            false => Err(format!(
                "consumer.session.timeout.ms ({session}) must be above consumer.heartbeat.interval.ms ({heartbeat})"
            )),
        }
    }
}
