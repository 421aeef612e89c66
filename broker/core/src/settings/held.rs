//! The gate that settings pass when a recovery, and not a command, brings them: recovery keeps more, never less.
//!
//! A value that would delete records which the replicas keep is replaced by one that keeps them. The change is stored with its
//! topic until an operator confirms or discards it. The resulting settings are ordinary ones, so every release obeys them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::agreement::{self, Rule, combine};
use super::compaction::POLICY;
use super::deletion::Deletes;
use super::live::Overrides;
use super::tier::{DELETE_ON_DISABLE, ENABLE, STATE};
use super::topic::TOPIC_KEYS;
use super::{TopicConfig, TopicConfigError, TopicSettings};
use crate::{Canary, TopicId};

/// The keys with which an AlterTopic request carries a [`HoldRequest`]. Each value begins with the topic's id.
pub const CONFIRM: &str = "recovery.confirm";
pub const DISCARD: &str = "recovery.discard";
pub(crate) const KEEP: &str = "recovery.keep";
/// The settings that end tiering together.
const TIERING: [&str; 3] = [ENABLE, STATE, DELETE_ON_DISABLE];

/// Where a held change came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// One broker's copy of the metadata, which the other brokers do not bear out.
    BrokerCopy,
    /// Metadata from a backup, where the bucket has newer settings.
    OutdatedBackup,
    /// A default that a broker's configuration no longer gives.
    #[serde(alias = "missing_file")]
    MissingSetting,
}

impl Cause {
    /// Completes "It comes from".
    pub fn origin(self) -> &'static str {
        match self {
            Cause::BrokerCopy => {
                "a broker's copy of the metadata, which may belong to a clone of this cluster"
            }
            Cause::OutdatedBackup => "a backup that is older than the settings in the bucket",
            Cause::MissingSetting => {
                "a setting that the configuration file, the environment or the flags no longer give"
            }
        }
    }
}

/// What a recovery would have done to a topic or to a broker's defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldChange {
    pub cause: Cause,
    /// `None` returns a setting to its default.
    #[serde(default)]
    pub settings: BTreeMap<String, Option<String>>,
    #[serde(default)]
    pub deletes_topic: bool,
}

impl HeldChange {
    pub(crate) fn new(cause: Cause) -> HeldChange {
        HeldChange {
            cause,
            settings: BTreeMap::new(),
            deletes_topic: false,
        }
    }
}

/// The values that decide what a topic's replicas delete, as [ranks](super::agreement).
#[derive(Debug, Clone, Default)]
pub(crate) struct Limits(BTreeMap<&'static str, u64>);

fn rules() -> impl Iterator<Item = (Rule, Deletes)> {
    let rows = TOPIC_KEYS.iter();
    rows.filter(|row| row.deletes.is_limit() || row.deletes == Deletes::ByElection)
        .filter_map(|row| Some((agreement::rule(row.name)?, row.deletes)))
}

impl Limits {
    /// Built-in defaults fill in what `rank` lacks.
    pub(crate) fn new(rank: impl Fn(&'static str) -> Option<u64>) -> Limits {
        let built_in = TopicSettings::default();
        let mut limits = Limits::default();
        for (rule, _) in rules() {
            limits
                .0
                .insert(rule.key, rank(rule.key).unwrap_or_else(|| rule.get(&built_in)));
        }
        limits
    }

    /// These defaults, with a topic's overrides.
    pub(crate) fn under(&self, config: &TopicConfig) -> Limits {
        let mut limits = self.clone();
        limits.read(config.overrides());
        limits
    }

    fn read<'a>(&mut self, values: impl Iterator<Item = (&'a str, &'a str)>) {
        for (key, value) in values {
            if let Some((own, rule)) = self.0.get_mut(key).zip(agreement::rule(key)) {
                *own = rule.rank_of(value).unwrap_or(*own);
            }
        }
    }

    /// Whether a setting of this kind has an effect under the cleanup policy.
    fn is_in_use(&self, deletes: Deletes) -> bool {
        let policy = agreement::rule(POLICY).map(|rule| rule.show_rank(self.0[POLICY]));
        let has = |word| policy.as_ref().is_none_or(|it| it.contains(word));
        match deletes {
            Deletes::ByAge | Deletes::BySize => has("delete"),
            Deletes::ByCompaction => has("compact"),
            _ => true,
        }
    }
}

/// What an operator or a leader asks of the gate.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HoldRequest {
    Confirm,
    Discard,
    /// The bucket has these newer settings.
    Keep(Overrides),
}

impl HoldRequest {
    pub(crate) fn is_key(key: &str) -> bool {
        [CONFIRM, DISCARD, KEEP].contains(&key)
    }

    /// `None` if these are ordinary settings.
    pub(crate) fn parse(set: &[(&str, &str)], id: TopicId) -> Result<Option<HoldRequest>, TopicConfigError> {
        let Some(&(key, value)) = set.iter().find(|(key, _)| HoldRequest::is_key(key)) else {
            return Ok(None);
        };
        let (named, rest) = value.split_once(' ').unwrap_or((value, ""));
        let request = match key {
            _ if set.len() > 1 => Err("it cannot be combined with other settings"),
            _ if TopicId::parse(named) != Some(id) => {
                Err("expected this topic's id; use `ringfence recovery`")
            }
            CONFIRM => Ok(HoldRequest::Confirm),
            DISCARD => Ok(HoldRequest::Discard),
            _ => serde_json::from_str(rest)
                .map(HoldRequest::Keep)
                .map_err(|_| "expected settings as a JSON object"),
        };
        request.map(Some).map_err(|reason| TopicConfigError::BadValue {
            key: key.to_owned(),
            value: value.to_owned(),
            reason: reason.to_owned(),
        })
    }
}

impl TopicConfig {
    /// Holds back each value with which this topic, over `defaults`, would keep less than replicas that follow `kept`.
    pub(crate) fn keep_limits(&mut self, cause: Cause, defaults: &Limits, kept: &Limits) {
        if Canary::RecoveryAdoptsDeletions.is_on() {
            return;
        }
        let own = defaults.under(self);
        for (rule, _) in rules().filter(|(_, deletes)| own.is_in_use(*deletes)) {
            let ranks = [own.0[rule.key], kept.0[rule.key]];
            if let Some(rank) = combine(rule.key, ranks).filter(|rank| *rank != ranks[0]) {
                // A value of its own would keep the topic from following later changes of the default.
                let value = (rank != defaults.0[rule.key]).then(|| rule.show_rank(rank));
                self.hold(cause, rule.key, value.as_deref());
            }
        }
    }

    /// Holds back the end of the tiering that `kept` has, which would empty the bucket.
    pub(crate) fn keep_tiering(&mut self, cause: Cause, kept: &TopicConfig) {
        if kept.is_tiered()
            && self.tier_state().generation > kept.tier_state().generation
            && !Canary::RecoveryAdoptsDeletions.is_on()
        {
            for key in TIERING {
                self.hold(cause, key, kept.chosen(key));
            }
        }
    }

    /// Holds back the topic's deletion.
    pub(crate) fn keep_topic(&mut self, cause: Cause) {
        self.held_mut(cause).deletes_topic = true;
    }

    pub(crate) fn chosen(&self, key: &str) -> Option<&str> {
        self.overrides()
            .find_map(|(name, value)| (name == key).then_some(value))
    }

    fn held_mut(&mut self, cause: Cause) -> &mut HeldChange {
        self.held.get_or_insert_with(|| Box::new(HeldChange::new(cause)))
    }

    fn hold(&mut self, cause: Cause, key: &str, kept: Option<&str>) {
        let wanted = self.chosen(key).map(str::to_owned);
        if wanted.as_deref() != kept {
            self.held_mut(cause)
                .settings
                .entry(key.to_owned())
                .or_insert(wanted);
            let result = self.put(key, kept);
            debug_assert!(result.is_ok(), "{key} had this value: {result:?}");
        }
    }

    fn put(&mut self, key: &str, value: Option<&str>) -> Result<(), TopicConfigError> {
        match value {
            Some(value) => self.set(key, value),
            None => self.unset(key).map(drop),
        }
    }

    /// Serves a request, and returns the settings that it has decided. A held deletion stays until the topic is deleted.
    pub(crate) fn serve_hold_request(
        &mut self,
        request: &HoldRequest,
        defaults: &TopicSettings,
    ) -> Result<Vec<String>, TopicConfigError> {
        if let HoldRequest::Keep(newer) = request {
            let defaults = Limits::new(|key| Some(agreement::rule(key)?.get(defaults)));
            let mut kept = defaults.under(self);
            kept.read(newer.iter().map(|(key, value)| (&**key, &**value)));
            self.keep_limits(Cause::OutdatedBackup, &defaults, &kept);
        }
        let Some(held) = self.held.clone() else {
            return Ok(Vec::new());
        };
        match request {
            HoldRequest::Confirm => {
                for (key, value) in &held.settings {
                    self.put(key, value.as_deref())?;
                }
                self.held = held.deletes_topic.then(|| {
                    Box::new(HeldChange {
                        settings: BTreeMap::new(),
                        ..*held
                    })
                });
            }
            HoldRequest::Discard => self.held = None,
            HoldRequest::Keep(_) => {}
        }
        Ok(held.settings.into_keys().collect())
    }

    /// An operator has chosen a setting, which ends its hold.
    pub(super) fn release(&mut self, key: &str) {
        let Some(held) = &mut self.held else { return };
        match key {
            // Leaders report the state, and that decides nothing.
            STATE => {}
            ENABLE => held.settings.retain(|key, _| !TIERING.contains(&&**key)),
            _ => drop(held.settings.remove(key)),
        }
        self.held
            .take_if(|it| it.settings.is_empty() && !it.deletes_topic);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: TopicId = TopicId([3; 16]);

    fn config(text: &str) -> TopicConfig {
        TopicConfig::new(text.split(' ').filter_map(|pair| pair.split_once('='))).unwrap()
    }

    fn gated(kept: &str, adopted: &str) -> TopicConfig {
        let (defaults, kept, mut adopted) = (Limits::new(|_| None), config(kept), config(adopted));
        adopted.keep_limits(Cause::BrokerCopy, &defaults, &defaults.under(&kept));
        adopted.keep_tiering(Cause::BrokerCopy, &kept);
        adopted
    }

    fn after(mut config: TopicConfig, request: &HoldRequest) -> TopicConfig {
        config
            .serve_hold_request(request, &TopicSettings::default())
            .unwrap();
        config
    }

    #[test]
    fn what_keeps_as_much_passes() {
        for (kept, adopted) in [
            ("retention.ms=1000", "retention.ms=2000 segment.ms=5"),
            ("retention.ms=1000 retention.bytes=5", ""),
            ("min.compaction.lag.ms=9", "min.compaction.lag.ms=1"),
            ("cleanup.policy=compact,delete", "cleanup.policy=compact"),
            ("cleanup.policy=compact retention.ms=-1", "cleanup.policy=compact"),
        ] {
            assert_eq!(gated(kept, adopted), config(adopted), "{adopted}");
        }
    }

    #[test]
    fn what_deletes_more_waits_for_a_confirmation() {
        let tiered = "remote.storage.enable=true remote.storage.state=0:true";
        for (kept, adopted, meanwhile) in [
            ("retention.ms=-1", "retention.ms=5", "retention.ms=-1"),
            ("retention.ms=-1", "", "retention.ms=-1"),
            ("", "retention.bytes=5 segment.ms=7", "segment.ms=7"),
            ("", "cleanup.policy=compact", "cleanup.policy="),
            (
                "cleanup.policy=compact",
                "cleanup.policy=compact delete.retention.ms=1",
                "cleanup.policy=compact",
            ),
            ("", "unclean.leader.election.enable=true", ""),
            (
                tiered,
                "remote.log.delete.on.disable=true remote.storage.state=1:false",
                tiered,
            ),
        ] {
            let held = gated(kept, adopted);
            assert!(held.held.is_some(), "{adopted}");
            assert_eq!(after(held.clone(), &HoldRequest::Discard), config(meanwhile));
            assert_eq!(after(held, &HoldRequest::Confirm), config(adopted));
        }
    }

    #[test]
    fn a_change_on_purpose_ends_its_hold() {
        let mut held = gated("retention.ms=-1", "retention.ms=5 retention.bytes=5");
        held.alter([("retention.ms", "9"), ("segment.ms", "9")], [])
            .unwrap();
        assert_eq!(
            Vec::from_iter(held.held.as_ref().unwrap().settings.keys()),
            ["retention.bytes"]
        );
        held.alter([], ["retention.bytes"]).unwrap();
        assert_eq!(held.held, None);
    }

    #[test]
    fn only_the_longer_values_of_the_bucket_are_taken() {
        let value = format!(r#"{ID} {{"retention.ms":"-1","retention.bytes":"5","later":"1"}}"#);
        let request = HoldRequest::parse(&[(KEEP, &value)], ID).unwrap().unwrap();
        let held = after(config("retention.ms=7"), &request);
        assert_eq!(after(held.clone(), &request), held);
        assert_eq!(
            after(held.clone(), &HoldRequest::Discard),
            config("retention.ms=-1")
        );
        assert_eq!(after(held, &HoldRequest::Confirm), config("retention.ms=7"));
    }

    #[test]
    fn a_request_names_its_topic_by_id() {
        let id = ID.to_string();
        assert_eq!(
            HoldRequest::parse(&[(CONFIRM, &id)], ID),
            Ok(Some(HoldRequest::Confirm))
        );
        assert_eq!(HoldRequest::parse(&[("retention.ms", "1")], ID), Ok(None));
        assert!(HoldRequest::parse(&[(CONFIRM, &id)], TopicId([4; 16])).is_err());
        assert!(HoldRequest::parse(&[(CONFIRM, &id), ("retention.ms", "1")], ID).is_err());
        assert!(HoldRequest::parse(&[(KEEP, &id)], ID).is_err());
    }
}
