//! The settings that a group can have of its own. One row each.

use std::collections::BTreeMap;

use super::key::ValueType;
use super::parse::{put, truth};
use super::services::Bounds;
use super::share::{OffsetReset, ShareSettings, reads_committed};
use super::{GroupConfig, inert};

pub(super) struct GroupKey {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
}

pub(super) enum Kind {
    /// For `KIND.NAME`, the brokers' `group.KIND.NAME` is the default. `group.KIND.min.NAME` and `.max.` are the bounds.
    Number {
        bounds: fn(&GroupConfig) -> Bounds,
        field: fn(&mut GroupValues) -> &mut i32,
    },
    /// It has no broker setting.
    Choice {
        value_type: ValueType,
        default: &'static str,
        doc: &'static str,
        set: fn(&mut GroupValues, &str) -> Result<(), String>,
    },
}

const fn number(
    name: &'static str,
    bounds: fn(&GroupConfig) -> Bounds,
    field: fn(&mut GroupValues) -> &mut i32,
) -> GroupKey {
    GroupKey {
        name,
        kind: Kind::Number { bounds, field },
    }
}

const fn choice(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    doc: &'static str,
    set: fn(&mut GroupValues, &str) -> Result<(), String>,
) -> GroupKey {
    GroupKey {
        name,
        kind: Kind::Choice {
            value_type,
            default,
            doc,
            set,
        },
    }
}

#[rustfmt::skip]
pub(super) const GROUP_KEYS: &[GroupKey] = &[
    number("consumer.heartbeat.interval.ms", |c| c.consumer_heartbeat_bounds, |v| &mut v.consumer.heartbeat_interval_ms),
    number("consumer.session.timeout.ms", |c| c.consumer_session_bounds, |v| &mut v.consumer.session_timeout_ms),
    number("share.heartbeat.interval.ms", |c| c.share_bounds.heartbeat, |v| &mut v.share.timing.heartbeat_interval_ms),
    number("share.session.timeout.ms", |c| c.share_bounds.session, |v| &mut v.share.timing.session_timeout_ms),
    number("share.record.lock.duration.ms", |c| c.share_bounds.lock_ms, |v| &mut v.share.lock_ms),
    number("share.delivery.count.limit", |c| c.share_bounds.delivery_limit, |v| &mut v.share.delivery_limit),
    number("share.partition.max.record.locks", |c| c.share_bounds.max_locks, |v| &mut v.share.max_locks),
    choice("share.auto.offset.reset", ValueType::Text, "latest",
        "Where a share group begins in a partition: latest, earliest, or by_duration:PT1H.",
        |v, text| put(&mut v.share.reset, OffsetReset::parse(text)?)),
    choice("share.isolation.level", ValueType::Text, "read_uncommitted",
        "With read_committed, a share group gets no record of an open or aborted transaction.",
        |v, text| put(&mut v.share.reads_committed, reads_committed(text)?)),
    choice("share.renew.acknowledge.enable", ValueType::Boolean, "true",
        "Whether the members of a share group may renew their locks.",
        |v, text| put(&mut v.share.refuses_renewal, !truth(text)?)),
];

/// The values that apply to one group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GroupValues {
    pub(crate) consumer: ConsumerTiming,
    pub(crate) share: ShareSettings,
}

/// For the members of a KIP-848 or share group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ConsumerTiming {
    pub(crate) session_timeout_ms: i32,
    pub(crate) heartbeat_interval_ms: i32,
}

/// The settings of one group, by name. Names of a later release are kept, and have no effect.
pub(crate) type GroupOverrides = BTreeMap<String, String>;

pub fn is_group_setting(name: &str) -> bool {
    GROUP_KEYS.iter().any(|key| key.name == name) || inert::of_group(name).is_some()
}

impl GroupKey {
    /// The range of a number, and the broker settings at its ends.
    pub(super) fn bounds(&self, config: &GroupConfig) -> Option<(Bounds, [String; 2])> {
        let Kind::Number { bounds, .. } = self.kind else {
            return None;
        };
        let (kind, rest) = self.name.split_once('.')?;
        Some((
            bounds(config),
            ["min", "max"].map(|end| format!("group.{kind}.{end}.{rest}")),
        ))
    }

    fn set(&self, values: &mut GroupValues, text: &str) -> Result<(), String> {
        match self.kind {
            Kind::Number { field, .. } => put(field(values), text.parse().map_err(|_| "expected a number")?),
            Kind::Choice { set, .. } => set(values, text),
        }
    }

    fn check(&self, config: &GroupConfig, text: &str) -> Result<(), String> {
        let name = self.name;
        if let Kind::Number { field, .. } = self.kind
            && text.parse::<i32>() == Ok(*field(&mut config.values(None)))
        {
            // The brokers' default may lie outside the bounds.
            return Ok(());
        }
        match self.bounds(config) {
            Some((bounds, [least, most])) if !text.parse().is_ok_and(|it| bounds.contains(&it)) => {
                Err(format!(
                    "{name} must be a number between {} and {}; the brokers' {least} and {most} set that range",
                    bounds.min, bounds.max
                ))
            }
            _ => self
                .set(&mut config.values(None), text)
                .map_err(|why| format!("{name}: {why}")),
        }
    }
}

impl GroupValues {
    /// Each with the prefix of its settings.
    pub(super) fn timings(&self) -> [(&'static str, ConsumerTiming); 2] {
        [("consumer", self.consumer), ("share", self.share.timing)]
    }
}

impl GroupConfig {
    /// The values for a group. Its settings apply even if the bounds have narrowed since they were set.
    pub(crate) fn values(&self, overrides: Option<&GroupOverrides>) -> GroupValues {
        let mut values = GroupValues {
            consumer: self.consumer,
            share: self.share,
        };
        for (name, text) in overrides.into_iter().flatten() {
            if let Some(key) = GROUP_KEYS.iter().find(|key| key.name == name) {
                // Only a value of a later release can fail.
                let _ = key.set(&mut values, text.trim());
            }
        }
        values
    }

    /// Checks one setting that a group is to get.
    pub(crate) fn check_override(&self, name: &str, value: &str) -> Result<(), String> {
        let key = GROUP_KEYS.iter().find(|key| key.name == name);
        match (key, inert::of_group(name).map(|it| it.canonical(value.trim()))) {
            (Some(key), _) => key.check(self, value.trim()),
            (_, Some(Ok(_))) => Ok(()),
            _ if name.starts_with("errors.deadletterqueue.") => Err(format!(
                "'{name}': dead-letter queues are not supported; let consumers produce the records that they reject"
            )),
            (_, Some(Err(why))) => Err(format!("{name}: {why}")),
            (None, None) => Err(format!(
                "'{name}' is not a setting of groups, which have {}",
                GROUP_KEYS
                    .iter()
                    .map(|key| key.name)
                    .collect::<Vec<_>>()
                    .join(", ")
            )),
        }
    }

    /// Checks that a group's settings fit together.
    pub(crate) fn check_overrides(&self, overrides: &GroupOverrides) -> Result<(), String> {
        for (kind, timing) in self.values(Some(overrides)).timings() {
            let (session, heartbeat) = (timing.session_timeout_ms, timing.heartbeat_interval_ms);
            if heartbeat >= session && overrides.keys().any(|name| name.starts_with(kind)) {
                return Err(format!(
                    "{kind}.session.timeout.ms ({session}) must be above {kind}.heartbeat.interval.ms ({heartbeat})"
                ));
            }
        }
        Ok(())
    }
}
