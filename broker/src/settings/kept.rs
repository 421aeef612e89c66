//! The [gate](super::held) for a broker's own defaults. The absence of its configuration file shortens no retention.

use super::agreement::{self, combine};
use super::deletion::limit_keys;
use super::forecast::meaning;
use super::held::{Cause, HeldChange};
use super::live::{Overrides, StoredSettings};
use super::{BrokerSettings, Key};
use crate::ordered::CollectTree;

/// The defaults that decide what is deleted, as the broker's file, environment and flags last gave them.
#[derive(Debug, Default)]
pub(crate) struct GivenLimits {
    last: Overrides,
    /// Those of them that are no longer given, and still apply.
    kept: Overrides,
}

fn has_spelling(settings: &Overrides, name: &str) -> bool {
    settings.keys().any(|other| meaning(other) == meaning(name))
}

impl GivenLimits {
    pub(crate) fn new(last: Overrides) -> GivenLimits {
        GivenLimits {
            last,
            kept: Overrides::new(),
        }
    }

    /// What the next start must remember.
    pub(crate) fn last(&self) -> &Overrides {
        &self.last
    }

    /// To be added to the given settings.
    pub(crate) fn kept(&self) -> &Overrides {
        &self.kept
    }

    /// Takes a new reading. A line that is missing from a file with other settings was removed on purpose.
    pub(crate) fn read(&mut self, given: &Overrides, has_file_settings: bool) {
        let (before, now) = (BrokerSettings::of(&self.last), BrokerSettings::of(given));
        let keeps_more = |name: &str| {
            agreement::rule(meaning(name)).is_some_and(|rule| {
                let rank = rule.get(&now.topic);
                combine(rule.key, [rule.get(&before.topic), rank]) != Some(rank)
            })
        };
        self.kept = self.last.clone();
        self.kept
            .retain(|name, _| !has_file_settings && !has_spelling(given, name) && keeps_more(name));
        let limits = given
            .iter()
            .filter(|(name, _)| limit_keys().any(|key| key == meaning(name)));
        let all = limits.chain(&self.kept);
        self.last = all
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect_tree();
    }

    /// Forgets the kept values for which an operator has stored another. Returns whether there were any.
    pub(crate) fn yield_to(&mut self, stored: &StoredSettings, node: u32) -> bool {
        let is_stored = |name: &str| stored.of_broker(node).any(|layer| has_spelling(layer, name));
        let count = self.kept.len();
        self.last
            .retain(|name, _| !self.kept.contains_key(name) || !is_stored(name));
        self.kept.retain(|name, _| !is_stored(name));
        self.kept.len() < count
    }

    /// The return of the kept values to their defaults, each under its name in milliseconds.
    pub(crate) fn held(&self) -> Option<HeldChange> {
        let finest = |name: &String| {
            let key = Key::find(name)?;
            Some(key.finer_units().last().unwrap_or(key.name).to_owned())
        };
        (!self.kept.is_empty()).then(|| HeldChange {
            settings: self
                .kept
                .keys()
                .filter_map(finest)
                .map(|name| (name, None))
                .collect_tree(),
            ..HeldChange::new(Cause::MissingFile)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::live::Scope;

    fn settings(text: &str) -> Overrides {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    #[test]
    fn only_a_longer_limit_that_leaves_with_its_file_is_kept() {
        for (last, given, has_file_settings, kept) in [
            ("log.retention.ms=-1", "", false, "log.retention.ms=-1"),
            (
                "log.retention.hours=999 num.partitions=2",
                "node.id=1",
                false,
                "log.retention.hours=999",
            ),
            (
                "log.cleanup.policy=compact",
                "",
                false,
                "log.cleanup.policy=compact",
            ),
            ("log.retention.ms=-1", "node.id=1", true, ""),
            ("log.retention.ms=-1", "log.retention.hours=1", false, ""),
            ("log.retention.hours=1 log.retention.bytes=5", "", false, ""),
        ] {
            let mut limits = GivenLimits::default();
            limits.read(&settings(last), true);
            for _restart in 0..2 {
                limits = GivenLimits::new(limits.last().clone());
                limits.read(&settings(given), has_file_settings);
                assert_eq!(*limits.kept(), settings(kept), "{last}");
            }
            limits.read(&settings(last), true);
            assert_eq!(limits.held(), None);
        }
    }

    #[test]
    fn a_stored_value_ends_the_hold_for_good() {
        let mut limits = GivenLimits::new(settings("log.retention.hours=999"));
        limits.read(&Overrides::new(), false);
        assert_eq!(
            Vec::from_iter(limits.held().unwrap().settings.keys()),
            ["log.retention.ms"]
        );
        let mut stored = StoredSettings::default();
        stored.set(Scope::Broker(2), settings("log.retention.ms=5"));
        assert!(!limits.yield_to(&stored, 1));
        assert!(limits.yield_to(&stored, 2));
        limits.read(&Overrides::new(), false);
        assert_eq!(limits.held(), None);
    }
}
