//! The [gate](super::held) for a broker's own settings. Only a value that was given shortens what is kept, and never the absence of one.
//!
//! A value may also be absent from one source, so that a weaker one shows. A shorter value therefore counts only if it is new.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::agreement::{self, combine};
use super::deletion::limit_keys;
use super::forecast::meaning;
use super::held::{Cause, HeldChange};
use super::live::{Overrides, StoredSettings};
use super::{Config, KEYS, Key};
use crate::Canary;

/// A setting's name and value.
pub(super) type Entry = (String, String);

/// Whether a setting decides how long something is kept.
pub(super) fn is_limit(name: &str) -> bool {
    Key::find(name).is_some_and(|key| key.keeps.is_some()) || limit_keys().any(|key| key == meaning(name))
}

/// The spelling of a setting that takes precedence among these.
fn deciding(settings: &Overrides, name: &str) -> Option<Entry> {
    let mut spellings = KEYS.iter().filter(|key| key.meaning() == meaning(name));
    spellings.find_map(|key| Some((key.name.to_owned(), settings.get(key.name)?.clone())))
}

/// Whether `before` keeps anything by this setting that `after` does not.
fn keeps_more(name: &str, before: &Config, after: &Config) -> bool {
    if let Some(rule) = agreement::rule(meaning(name)) {
        let rank = rule.get(&after.topic_defaults);
        return combine(rule.key, [rule.get(&before.topic_defaults), rank]) != Some(rank);
    }
    let keeps = Key::find(name).and_then(|key| key.keeps);
    keeps.is_some_and(|keeps| keeps(before) > keeps(after))
}

/// The limits of a broker's file, environment and flags, from one reading to the next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GivenLimits {
    /// Those that apply.
    limits: Overrides,
    /// Those of all sources at the last reading, including the overruled ones.
    entries: BTreeSet<Entry>,
    /// The names among `limits` that are no longer given, and that an operator has decided to keep.
    accepted: BTreeSet<String>,
    /// All such names.
    #[serde(skip)]
    kept: BTreeSet<String>,
}

impl GivenLimits {
    /// The limits that apply although they are no longer given.
    pub fn kept(&self) -> Overrides {
        let kept = self.limits.iter().filter(|(name, _)| self.kept.contains(*name));
        kept.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// `read` with the kept limits.
    pub fn over(&self, read: &Config) -> Config {
        read.clone().with(&self.kept(), |_| true)
    }

    /// Takes a new reading.
    pub fn read(&mut self, read: &Config) {
        let (before, now) = (Config::of(&self.limits), read);
        let is_chosen =
            |name: &str| deciding(&read.given, name).is_some_and(|it| !self.entries.contains(&it));
        let mut limits: Overrides = self
            .limits
            .keys()
            .filter_map(|name| deciding(&self.limits, name))
            .collect();
        limits.retain(|name, _| {
            keeps_more(name, &before, now) && !is_chosen(name) && !Canary::AbsenceShortensRetention.is_on()
        });
        self.kept = limits.keys().cloned().collect();
        self.accepted.retain(|name| self.kept.contains(name));
        let given = read.given.keys().filter(|name| is_limit(name));
        let given: Vec<_> = given.filter_map(|name| deciding(&read.given, name)).collect();
        self.entries = read.limit_entries.iter().chain(&given).cloned().collect();
        let is_kept = |name: &str| self.kept.iter().any(|other| meaning(other) == meaning(name));
        limits.extend(given.into_iter().filter(|(name, _)| !is_kept(name)));
        self.limits = limits;
    }

    /// Forgets the kept values for which an operator has stored another. Returns whether there were any.
    pub fn yield_to(&mut self, stored: &StoredSettings, read: &Config) -> bool {
        self.release(read, |name| {
            stored
                .of_broker(read.node_id)
                .any(|layer| deciding(layer, name).is_some())
        })
    }

    /// Lets the reading apply where a change is held back.
    pub fn confirm(&mut self, read: &Config) {
        let accepted = self.accepted.clone();
        self.release(read, |name| !accepted.contains(name));
    }

    /// Ends the hold. The kept values stay until the configuration or a command gives others.
    pub fn discard(&mut self) {
        self.accepted = self.kept.clone();
    }

    fn release(&mut self, read: &Config, is_released: impl Fn(&str) -> bool) -> bool {
        let count = self.kept.len();
        self.limits
            .retain(|name, _| !self.kept.contains(name) || !is_released(name));
        self.read(read);
        self.kept.len() < count
    }

    /// The change to what `read` gives, with each setting under its finest spelling.
    pub fn held(&self, read: &Config) -> Option<HeldChange> {
        let change = |name: &String| {
            let key = Key::find(name)?;
            let value = deciding(&read.given, name).map(|(_, value)| match agreement::rule(key.meaning()) {
                Some(rule) => rule.show(&read.topic_defaults),
                None => value,
            });
            Some((key.finer_units().last().unwrap_or(key.name).to_owned(), value))
        };
        let held = HeldChange {
            settings: self.kept.difference(&self.accepted).filter_map(change).collect(),
            ..HeldChange::new(Cause::MissingSetting)
        };
        (!held.settings.is_empty()).then_some(held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Layer;
    use crate::settings::live::Scope;
    use ringfence_protocol::native::NodeId;

    fn settings(text: &str) -> Overrides {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    /// A slash begins a stronger source.
    fn config(text: &str) -> Config {
        let layers = format!("log.dirs=d {text}");
        let layers = layers
            .split('/')
            .map(|layer| Layer::flags(settings(layer).into_iter().collect()));
        Config::from_layers(&Vec::from_iter(layers)).unwrap()
    }

    fn restart(limits: &GivenLimits, text: &str) -> GivenLimits {
        let mut next: GivenLimits = serde_json::from_str(&serde_json::to_string(limits).unwrap()).unwrap();
        next.read(&config(text));
        next
    }

    #[test]
    fn only_a_new_value_shortens() {
        const FOREVER: &str = "log.retention.ms=-1";
        for (last, given, kept) in [
            (FOREVER, "", FOREVER),
            (FOREVER, "node.id=1 num.partitions=2", FOREVER),
            (
                "log.retention.hours=999 num.partitions=2",
                "",
                "log.retention.hours=999",
            ),
            ("log.cleanup.policy=compact", "", "log.cleanup.policy=compact"),
            (
                "offsets.retention.minutes=99999",
                "",
                "offsets.retention.minutes=99999",
            ),
            (
                "log.retention.ms=5 / log.retention.ms=-1",
                "log.retention.ms=5",
                FOREVER,
            ),
            (
                "log.retention.hours=1 log.retention.ms=-1",
                "log.retention.hours=1",
                FOREVER,
            ),
            (
                "log.retention.ms=5 / log.retention.hours=1",
                "log.retention.ms=5",
                "log.retention.hours=1",
            ),
            (
                "log.retention.bytes=5 / log.retention.bytes=-1",
                "log.retention.bytes=5",
                "log.retention.bytes=-1",
            ),
            (
                "remote.storage.delete.delay.ms=999999999",
                "",
                "remote.storage.delete.delay.ms=999999999",
            ),
            ("remote.storage.delete.delay.ms=0", "", ""),
            (FOREVER, "log.retention.hours=1", ""),
            (
                "log.retention.ms=5 / log.retention.ms=-1",
                "log.retention.ms=6",
                "",
            ),
            ("log.retention.hours=1 log.retention.bytes=5", "", ""),
        ] {
            let mut limits = restart(&GivenLimits::default(), last);
            for _restart in 0..2 {
                limits = restart(&limits, given);
                assert_eq!(limits.kept(), settings(kept), "{last}");
                let (applied, wanted) = (
                    limits.over(&config(given)),
                    config(if kept.is_empty() { given } else { last }),
                );
                assert_eq!(applied.topic_defaults, wanted.topic_defaults, "{last}");
                assert_eq!(applied.groups.retention_ms, wanted.groups.retention_ms);
            }
            assert!(kept.is_empty() || restart(&limits, last).held(&config(last)).is_none());
        }
    }

    fn holding() -> GivenLimits {
        let limits = restart(
            &GivenLimits::default(),
            "log.retention.hours=1 / log.retention.hours=720",
        );
        restart(&limits, "log.retention.hours=1")
    }

    #[test]
    fn a_confirmation_or_a_stored_value_ends_the_hold_for_good() {
        let (read, mut stored) = (config("log.retention.hours=1"), StoredSettings::default());
        let held = holding().held(&read).unwrap().settings;
        assert_eq!(
            Vec::from_iter(held),
            [("log.retention.ms".to_owned(), Some("3600000".to_owned()))]
        );
        let [mut confirmed, mut replaced] = [holding(), holding()];
        confirmed.confirm(&read);
        stored.set(Scope::Broker(NodeId(2)), settings("log.retention.ms=5"));
        assert!(!replaced.yield_to(&stored, &read));
        stored.set(Scope::Cluster, settings("log.retention.ms=5"));
        assert!(replaced.yield_to(&stored, &read));
        for limits in [confirmed, replaced] {
            assert_eq!(restart(&limits, "log.retention.hours=1").kept(), settings(""));
        }
    }

    #[test]
    fn a_discarded_change_keeps_the_value_until_another_is_given() {
        let mut limits = holding();
        limits.discard();
        limits = restart(&limits, "");
        limits.confirm(&config(""));
        assert_eq!(
            (limits.kept(), limits.held(&config(""))),
            (settings("log.retention.hours=720"), None)
        );
        for given in ["log.retention.hours=8760", "log.retention.hours=2"] {
            assert_eq!(restart(&limits, given).kept(), settings(""));
        }
    }

    #[test]
    fn the_record_of_0_6_0_is_read() {
        let limits = serde_json::from_str(r#"{"limits":{"log.retention.ms":"-1"}}"#).unwrap();
        assert_eq!(restart(&limits, "").kept(), settings("log.retention.ms=-1"));
    }
}
