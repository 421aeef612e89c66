//! Settings that change at run time. A broker's stored ones override the cluster's, and both override its file.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::limits::MAX_BATCH_BYTES;
use ringfence_protocol::connection::spelling::suggestion;

use super::agreement::{EXTRAS, RULES};
use super::draft::check_message_size;
use super::goal::MIN_ISR;
use super::min_isr::MinIsrDefault;
use super::topic::CHOSEN_RETENTION;
use super::{Config, Draft, KEYS, Key, conflicts, foreign, inert, units};
use crate::NodeId;

const MAX_VALUE_BYTES: usize = 16 << 10;

/// Valid values by key.
pub type Overrides = BTreeMap<String, String>;

/// To whom stored settings apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Cluster,
    Broker(NodeId),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredSettings(BTreeMap<Scope, Overrides>);

impl StoredSettings {
    pub fn of(&self, scope: Scope) -> &Overrides {
        static NONE: Overrides = Overrides::new();
        self.0.get(&scope).unwrap_or(&NONE)
    }

    /// The layers that apply to a broker.
    pub(super) fn of_broker(&self, node: NodeId) -> impl Iterator<Item = &Overrides> {
        [Scope::Broker(node), Scope::Cluster]
            .into_iter()
            .map(|scope| self.of(scope))
    }

    pub(crate) fn set(&mut self, scope: Scope, settings: Overrides) {
        self.0.insert(scope, settings);
    }

    /// Those on which brokers [agree](super::agreement), as in their profiles.
    pub(crate) fn ranks(&self) -> BTreeMap<(Scope, &'static str), u64> {
        let mut ranks = BTreeMap::new();
        for (scope, overrides) in &self.0 {
            let values = Config::of(overrides);
            let rules = RULES
                .iter()
                .map(|rule| (rule.key, rule.get(&values.topic_defaults)));
            let all = rules.chain(EXTRAS.iter().map(|extra| (extra.key, extra.get(&values))));
            let set = all.filter(|(name, _)| match *name {
                CHOSEN_RETENTION => values.topic_defaults.has_chosen_retention,
                _ => rows(overrides).any(|(key, _)| key.meaning() == *name),
            });
            ranks.extend(set.map(|(name, rank)| ((*scope, name), rank)));
        }
        ranks
    }
}

/// The live settings among `overrides`, in the order in which milliseconds override hours.
fn rows(overrides: &Overrides) -> impl Iterator<Item = (&'static Key, &String)> {
    let live = KEYS.iter().rev().filter(|key| key.is_live());
    live.filter_map(|key| Some((key, overrides.get(key.name)?)))
}

/// Whether it can be set at run time, even if without effect.
pub fn is_live(name: &str) -> bool {
    has_live_row(name) || inert::of_broker(name).is_some()
}

fn has_live_row(name: &str) -> bool {
    Key::find(name).is_some_and(Key::is_live)
}

/// The other spellings of a setting that take precedence over this one.
pub(crate) fn finer_spellings(name: &str) -> impl Iterator<Item = &'static str> + use<> {
    Key::find(name).into_iter().flat_map(|key| key.finer_units())
}

pub fn is_topic_default(name: &str) -> bool {
    Key::find(name).and_then(Key::topic_key).is_some()
}

/// The text to store for a setting, or why it cannot be set at run time.
pub fn validate(name: &str, value: &str) -> Result<String, String> {
    let (value, invalid) = (value.trim(), |reason: String| {
        format!("invalid value of '{name}': {reason}")
    });
    match Key::find(foreign::canonical(name)) {
        _ if value.len() > MAX_VALUE_BYTES => {
            Err(invalid(format!("it is longer than {MAX_VALUE_BYTES} bytes")))
        }
        Some(key) if key.is_live() => {
            let nearest = key.nearest(value);
            let value = units::normalize(name, nearest.as_deref().unwrap_or(value)).map_err(invalid)?;
            let mut draft = Draft::default();
            key.set(&mut draft, &value).map_err(invalid)?;
            check_intent(key, &value).map_err(|why| invalid(why.to_owned()))?;
            Ok(value)
        }
        Some(_) => Err(format!(
            "'{name}' is read at startup: change the configuration file or flags, and restart the broker"
        )),
        None => match inert::of_broker(name) {
            Some(allowed) => foreign::check_keeps_nothing(name, value)
                .and_then(|()| allowed.canonical(value))
                .map_err(invalid),
            None => Err(why_unknown(name)),
        },
    }
}

/// Refuses values that a file may have, but that would not do what their user expects.
fn check_intent(key: &Key, value: &str) -> Result<(), &'static str> {
    match key.name {
        "replica.selector.class" if foreign::is_selector_plugin(value) => {
            Err("plugins are not supported; expected RackAwareReplicaSelector or LeaderSelector")
        }
        _ => Ok(()),
    }
}

/// The stored settings of one scope after a request. With `unset` as `None`, `set` replaces all of them.
///
/// A value removes the stored spellings that would take precedence over it.
pub(crate) fn changed<'a>(
    stored: &Overrides,
    set: impl IntoIterator<Item = (&'a str, &'a str)>,
    unset: Option<&[String]>,
) -> Result<Overrides, String> {
    let valid = set
        .into_iter()
        .map(|(name, value)| Ok((name.to_owned(), validate(name, value)?)));
    let set = valid.collect::<Result<Overrides, String>>()?;
    let alone = |name: &str| Config::of(&[(name.to_owned(), set[name].clone())].into()).topic_defaults;
    let mut settings = stored.clone();
    settings.retain(|name, _| unset.is_some_and(|unset| !unset.contains(name)));
    for (key, _) in rows(&set) {
        for finer in key.finer_units() {
            if set.contains_key(finer) && alone(finer) != alone(key.name) {
                return Err(format!(
                    "'{finer}' and '{}' are the same setting; give only one of them",
                    key.name
                ));
            }
            settings.remove(finer);
        }
    }
    settings.extend(set);
    Ok(settings)
}

fn why_unknown(name: &str) -> String {
    if foreign::is_of_kafka(name) {
        format!("Kafka's setting '{name}' has no effect here; leave it out")
    } else {
        format!(
            "unknown broker setting '{name}'{}",
            suggestion(name, KEYS.iter().map(|key| key.name))
        )
    }
}

/// `base` with the live settings among `overrides`.
pub(crate) fn overlay(base: &Config, overrides: &Overrides) -> Config {
    base.clone().with(overrides, Key::is_live)
}

/// One broker's settings at one time.
#[derive(Debug, Clone)]
pub struct LiveSettings {
    /// From its file, environment and flags.
    base: Config,
    stored: StoredSettings,
    config: Config,
    max_batch_bytes: usize,
    /// The defaults that depend on the host, as they were chosen at startup.
    host_defaults: Overrides,
}

/// What reading the file again has found.
#[derive(Debug)]
pub struct Reloaded {
    pub settings: LiveSettings,
    pub applied: Vec<String>,
    /// Stored settings override these.
    pub overridden: Vec<String>,
    pub need_restart: Vec<String>,
}

impl LiveSettings {
    /// `max_batch_bytes` is the largest batch that the broker's journal takes.
    pub fn new(base: Config, stored: StoredSettings, max_batch_bytes: usize) -> LiveSettings {
        let config = overlay(
            &overlay(&base, stored.of(Scope::Cluster)),
            stored.of(Scope::Broker(base.node_id)),
        );
        LiveSettings {
            base,
            stored,
            config,
            max_batch_bytes,
            host_defaults: Overrides::new(),
        }
    }

    /// For a component that learns of the stored settings later.
    pub fn of(base: Config) -> LiveSettings {
        LiveSettings::new(base, StoredSettings::default(), usize::MAX)
    }

    pub(crate) fn with_stored(&self, stored: StoredSettings) -> LiveSettings {
        LiveSettings::new(self.base.clone(), stored, self.max_batch_bytes).on_host(self.host_defaults.clone())
    }

    pub fn on_host(self, host_defaults: Overrides) -> LiveSettings {
        LiveSettings {
            host_defaults,
            ..self
        }
    }

    pub(super) fn host_defaults(&self) -> &Overrides {
        &self.host_defaults
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    pub fn stored(&self) -> &StoredSettings {
        &self.stored
    }

    pub(crate) fn min_isr(&self) -> MinIsrDefault {
        MinIsrDefault {
            replicas: self.config.topic_defaults.min_insync_replicas,
            is_stored: self.stored.of(Scope::Cluster).contains_key(MIN_ISR),
        }
    }

    pub(crate) fn max_batch_bytes(&self) -> usize {
        self.max_batch_bytes
    }

    /// The explicit settings, in order of precedence: the broker's stored ones, the cluster's, and its static ones.
    pub(super) fn layers(&self) -> [&Overrides; 3] {
        [
            self.stored.of(Scope::Broker(self.base.node_id)),
            self.stored.of(Scope::Cluster),
            &self.base.given,
        ]
    }

    /// Checks the rules between settings that a change from `before` could break.
    pub(crate) fn check(&self, before: &LiveSettings) -> Result<(), String> {
        // This broker's stored settings must not hide what the change means for the others.
        let scopes = self.stored.0.keys().copied();
        let mut scopes = scopes.chain([Scope::Cluster, Scope::Broker(self.base.node_id)]);
        scopes.try_for_each(|scope| self.check_scope(before, scope))
    }

    /// The settings of a broker that has this one's file, and the stored settings of `scope`.
    fn config_of(&self, scope: Scope) -> Config {
        overlay(
            &overlay(&self.base, self.stored.of(Scope::Cluster)),
            self.stored.of(scope),
        )
    }

    fn check_scope(&self, before: &LiveSettings, scope: Scope) -> Result<(), String> {
        let (old, new) = (before.config_of(scope), self.config_of(scope));
        let known = conflicts::of(&old);
        if let Some(conflict) = conflicts::of(&new).into_iter().find(|it| !known.contains(it)) {
            return Err(conflict);
        }
        let (bytes, most) = (new.topic_defaults.max_message_bytes, self.max_batch_bytes);
        if bytes <= old.topic_defaults.max_message_bytes {
            return Ok(());
        }
        // The largest value means as much as the journal takes.
        if bytes != MAX_BATCH_BYTES && bytes > most.max(before.base.topic_defaults.max_message_bytes) {
            return Err(format!(
                "message.max.bytes ({bytes}) is more than the journal takes ({most}); restart with a larger log.journal.bytes first"
            ));
        }
        check_message_size(&new).map_err(|error| error.to_string())
    }

    /// Takes the live settings from `fresh`, a new reading of file, environment and flags.
    pub fn reload(&self, fresh: &Config) -> Result<Reloaded, String> {
        let (old, new) = (&self.base.given, &fresh.given);
        let names: BTreeSet<&String> = old
            .keys()
            .chain(new.keys())
            .filter(|name| old.get(*name) != new.get(*name))
            .collect();
        let (changed, need_restart): (Vec<String>, _) =
            names.into_iter().cloned().partition(|name| has_live_row(name));
        let defaults = KEYS
            .iter()
            .filter_map(|key| Some((key.name.to_owned(), key.default_value()?)))
            .collect();
        let mut reset = overlay(&self.base, &defaults);
        reset.given.retain(|name, _| !has_live_row(name));
        reset.limit_entries.clone_from(&fresh.limit_entries);
        let settings = LiveSettings::new(overlay(&reset, new), self.stored.clone(), self.max_batch_bytes)
            .on_host(self.host_defaults.clone());
        settings.check(self)?;
        let (overridden, applied) = changed.into_iter().partition(|name| self.is_stored(name));
        Ok(Reloaded {
            settings,
            applied,
            overridden,
            need_restart,
        })
    }

    /// Whether a setting or a synonym is stored for this broker.
    fn is_stored(&self, name: &str) -> bool {
        let [own, cluster, _] = self.layers();
        rows(own)
            .chain(rows(cluster))
            .any(|(key, _)| Some(key.meaning()) == Key::find(name).map(Key::meaning))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Layer;

    fn overrides(text: &str) -> Overrides {
        text.split_whitespace()
            .map(|it| it.split_once('=').unwrap())
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    }

    fn file(text: &str) -> Config {
        Config::from_layers(&[Layer::flags(
            overrides(&format!("log.dirs=d {text}")).into_iter().collect(),
        )])
        .unwrap()
    }

    fn live(base: &str, cluster: &str, own: &str) -> LiveSettings {
        let scopes = [
            (Scope::Cluster, cluster),
            (Scope::Broker(NodeId(1)), own),
            (Scope::Broker(NodeId(2)), "log.retention.ms=9"),
        ];
        LiveSettings::new(
            file(base),
            StoredSettings(scopes.map(|(scope, text)| (scope, overrides(text))).into()),
            4 << 20,
        )
    }

    #[test]
    fn the_stronger_layer_wins_whatever_its_unit() {
        for (settings, expected) in [
            (live("log.retention.ms=5", "", ""), 5),
            (live("log.retention.ms=5", "log.retention.hours=1", ""), 3_600_000),
            (live("", "log.retention.hours=1 log.retention.ms=7", ""), 7),
            (live("", "log.retention.ms=7", "log.retention.minutes=1"), 60_000),
        ] {
            assert_eq!(settings.config().topic_defaults.retention_ms, Some(expected));
        }
    }

    #[test]
    fn a_reload_applies_resets_and_names_what_it_cannot() {
        let before = live(
            "fetch.max.bytes=5000 log.roll.ms=5 broker.rack=a",
            "log.retention.ms=7",
            "",
        );
        let found = before
            .reload(&file("num.partitions=4 broker.rack=b log.retention.hours=1"))
            .unwrap();
        assert_eq!(
            found.applied,
            ["fetch.max.bytes", "log.roll.ms", "num.partitions"]
        );
        assert_eq!(
            [found.overridden, found.need_restart],
            [["log.retention.hours"], ["broker.rack"]]
        );
        assert_eq!(
            format!("{:?}", found.settings.base),
            format!(
                "{:?}",
                file("num.partitions=4 broker.rack=a log.retention.hours=1")
            )
        );
        assert!(
            before
                .reload(&file("message.max.bytes=5000000"))
                .unwrap_err()
                .contains("journal")
        );
    }

    #[test]
    fn the_last_spelling_applies() {
        let after = |stored, set| {
            let set = overrides(set);
            changed(
                &overrides(stored),
                set.iter().map(|(key, value)| (&**key, &**value)),
                Some(&[]),
            )
        };
        for (stored, set) in [
            (
                "log.retention.ms=5 log.retention.minutes=1",
                "log.retention.hours=720",
            ),
            ("log.retention.ms=5", "log.retention.minutes=-1"),
            ("log.roll.ms=5", "log.roll.hours=1"),
            ("", "log.roll.ms=3600000 log.roll.hours=1"),
        ] {
            assert_eq!(after(stored, set), Ok(overrides(set)));
        }
        assert!(
            after("", "log.retention.ms=5 log.retention.hours=720")
                .unwrap_err()
                .contains("only one")
        );
    }

    #[test]
    fn a_change_may_not_add_a_conflict_on_any_broker() {
        for (base, own, cluster, cause) in [
            ("", "", "num.partitions=100001", "max.partitions.per.topic"),
            (
                "",
                "num.partitions=1",
                "num.partitions=100001",
                "max.partitions.per.topic",
            ),
            (
                "",
                "message.max.bytes=100",
                "message.max.bytes=5000000",
                "journal",
            ),
            ("", "", "max.connections.per.ip=0", "overrides"),
            (
                "log.cleaner.min.compaction.lag.ms=9",
                "",
                "log.cleaner.max.compaction.lag.ms=8",
                "is above",
            ),
        ] {
            let refused = live(base, cluster, own);
            assert!(
                refused.check(&live(base, "", own)).unwrap_err().contains(cause),
                "{cluster}"
            );
            // It may be stored already.
            assert_eq!(
                live(base, &format!("{cluster} log.level=info"), own).check(&refused),
                Ok(())
            );
        }
    }

    #[test]
    fn values_are_validated_and_normalized() {
        assert_eq!(validate("max.connections", "2147483647").unwrap(), "10000000");
        assert_eq!(validate("log.retention.ms", " 2h").unwrap(), "7200000");
        for (name, value, cause) in [
            ("log.retention.ms", "soon", "invalid value"),
            ("log.retention.hours", "9223372036854775807", "too large"),
            ("replica.selector.class", "com.example.Nearest", "plugins"),
            ("log.level", "loud", "a level is one of"),
            ("broker.rack", "a", "restart"),
            ("broker.id", "2", "restart"),
            ("log.preallocate", "yes", "true or false"),
            ("log.cleanup.policy", "compacted", "expected delete"),
            ("log.retention.mss", "1", "log.retention.ms'"),
        ] {
            assert!(validate(name, value).unwrap_err().contains(cause), "{name}");
        }
    }
}
