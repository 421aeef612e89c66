//! Settings that are valid alone, but defeat each other.

use super::Config;
use super::services::Bounds;

/// A change at run time that adds one is refused. At startup they are warnings, so that the records stay accessible.
pub(super) fn of(config: &Config) -> Vec<String> {
    let mut found = among_groups(config);
    let (count, most) = (config.num_partitions, config.max_partitions_per_topic);
    if count > most {
        found.push(format!(
            "num.partitions ({count}) is above max.partitions.per.topic ({most}), so topics could not be created \
             with it; lower it, or restart with a higher limit"
        ));
    }
    let (min, max) = (config.topic_defaults.min_lag_ms, config.topic_defaults.max_lag_ms);
    if min > max {
        found.push(format!(
            "log.cleaner.min.compaction.lag.ms ({min}) is above log.cleaner.max.compaction.lag.ms ({max}); change one of them"
        ));
    }
    if config.max_connections_per_ip == Some(0) && config.max_connections_overrides.is_empty() {
        found.push(
            "max.connections.per.ip=0 admits no client; name the allowed ones in max.connections.per.ip.overrides".to_owned(),
        );
    }
    if !config.is_clustered()
        && let Some(key) = config.given.keys().find(|key| key.starts_with("etcd."))
    {
        found.push(format!(
            "{key} has no effect: this broker is a single node until metadata.store names an etcd"
        ));
    }
    found
}

/// Group settings that no member could meet.
fn among_groups(config: &Config) -> Vec<String> {
    let (groups, mut found) = (&config.groups, Vec::new());
    let classic = ["min", "max"].map(|end| format!("group.{end}.session.timeout.ms"));
    let ranges = super::group::GROUP_KEYS
        .iter()
        .filter_map(|key| key.bounds(groups));
    for (Bounds { min, max }, [least, most]) in ranges.chain([(groups.session_timeout_ms, classic)]) {
        if min > max {
            found.push(format!(
                "{least} ({min}) is above {most} ({max}), so every value is refused; change one of them"
            ));
        }
    }
    for (kind, timing) in groups.values(None).timings() {
        let (heartbeat, session) = (timing.heartbeat_interval_ms, timing.session_timeout_ms);
        let name = format!("group.{kind}.heartbeat.interval.ms");
        if heartbeat >= session && config.given.contains_key(&name) {
            found.push(format!(
                "{name} ({heartbeat}) must be below group.{kind}.session.timeout.ms ({session})"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use crate::settings::{Config, Layer, live};

    #[test]
    fn group_bounds_that_nobody_can_meet_are_reported_at_startup_and_refused_later() {
        for (key, value) in [
            ("group.min.session.timeout.ms", "1800001"),
            ("group.max.session.timeout.ms", "5999"),
            ("group.consumer.min.session.timeout.ms", "60001"),
            ("group.consumer.max.heartbeat.interval.ms", "4999"),
            ("group.consumer.heartbeat.interval.ms", "45000"),
        ] {
            let flags = vec![("log.dirs".into(), "d".into()), (key.into(), value.into())];
            let error = super::of(&Config::from_layers(&[Layer::flags(flags)]).unwrap()).concat();
            assert!(error.contains(&format!("{key} ({value})")), "{error}");
            assert!(live::changed(&live::Overrides::new(), [(key, value)], None).is_err());
        }
    }
}
