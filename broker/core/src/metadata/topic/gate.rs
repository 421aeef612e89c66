//! The gate that settings pass when a recovery, and not a command, brings them: recovery keeps more, never less.
//!
//! A value that would delete records which the replicas keep is replaced by one that keeps them. The change is stored with its
//! topic until an operator confirms or discards it. The resulting settings are ordinary ones, so every release obeys them.

use super::Topic;
use super::command::HeldDecision;
use crate::Canary;
use crate::settings::held::{Cause, HeldChange, Limits};
use crate::settings::tier::{DELETE_ON_DISABLE, ENABLE};
use crate::settings::{Aspect, TopicConfigError, TopicSettings, agreement};

/// The settings that end tiering together.
const TIERING: [&str; 2] = [ENABLE, DELETE_ON_DISABLE];

impl Topic {
    /// Holds back each value with which this topic, over `defaults`, would keep less than replicas that follow `kept`.
    pub(crate) fn keep_limits(&mut self, cause: Cause, defaults: &Limits, kept: &Limits) {
        if Canary::RecoveryAdoptsDeletions.is_on() {
            return;
        }
        for (key, value) in defaults.corrections(&self.config, kept) {
            self.hold(cause, key, value.as_deref());
        }
    }

    /// Holds back the end of the tiering that `kept` has, which would empty the bucket.
    pub(crate) fn keep_tiering(&mut self, cause: Cause, kept: &Topic) {
        if kept.is_tiered()
            && self.state.tier.generation > kept.state.tier.generation
            && !Canary::RecoveryAdoptsDeletions.is_on()
        {
            let wanted = std::mem::replace(&mut self.state.tier, kept.state.tier);
            self.held_mut(cause).tier.get_or_insert(wanted);
            for key in TIERING {
                self.hold(cause, key, kept.config.chosen(key));
            }
        }
    }

    /// Holds back the topic's deletion.
    pub(crate) fn keep_topic(&mut self, cause: Cause) {
        self.held_mut(cause).deletes_topic = true;
    }

    fn held_mut(&mut self, cause: Cause) -> &mut HeldChange {
        self.state
            .held
            .get_or_insert_with(|| Box::new(HeldChange::new(cause)))
    }

    fn hold(&mut self, cause: Cause, key: &str, kept: Option<&str>) {
        let wanted = self.config.chosen(key).map(str::to_owned);
        if wanted.as_deref() != kept {
            self.held_mut(cause)
                .settings
                .entry(key.to_owned())
                .or_insert(wanted);
            let result = self.put(key, kept);
            debug_assert!(result.is_ok(), "{key} had this value: {result:?}");
        }
    }

    /// Returns what is decided. A held deletion stays until the topic is deleted.
    pub(super) fn decide_held(
        &mut self,
        decision: &HeldDecision,
        defaults: &TopicSettings,
    ) -> Result<Vec<Aspect>, TopicConfigError> {
        if let HeldDecision::Keep(newer) = decision {
            let defaults = Limits::new(|key| Some(agreement::rule(key)?.get(defaults)));
            let kept = defaults.under(&self.config).with(newer);
            self.keep_limits(Cause::OutdatedBackup, &defaults, &kept);
        }
        let Some(held) = self.state.held.clone() else {
            return Ok(Vec::new());
        };
        match decision {
            HeldDecision::Confirm => {
                for (key, value) in &held.settings {
                    self.put(key, value.as_deref())?;
                }
                self.state.tier = held.tier.unwrap_or(self.state.tier);
                self.state.held = None;
                if held.deletes_topic {
                    self.keep_topic(held.cause);
                }
            }
            HeldDecision::Discard => self.state.held = None,
            HeldDecision::Keep(_) => {}
        }
        let settings = held.settings.into_keys().map(Aspect::Setting);
        Ok(settings.chain(held.tier.map(|_| Aspect::Tier)).collect())
    }

    /// An operator has chosen a setting, which ends its hold.
    pub(super) fn release(&mut self, key: &str) {
        let Some(held) = &mut self.state.held else { return };
        if key == ENABLE {
            held.settings.retain(|key, _| !TIERING.contains(&&**key));
            held.tier = None;
        }
        held.settings.remove(key);
        self.state
            .held
            .take_if(|it| it.settings.is_empty() && it.tier.is_none() && !it.deletes_topic);
    }
}

#[cfg(test)]
mod tests {
    use super::super::command::Alteration;
    use super::super::samples::{altered, rules, topic};
    use super::*;
    use crate::TopicId;

    fn gated(kept: &str, adopted: &str) -> Topic {
        let (defaults, kept, mut adopted) = (Limits::new(|_| None), topic(kept), topic(adopted));
        adopted.keep_limits(Cause::BrokerCopy, &defaults, &defaults.under(&kept.config));
        adopted.keep_tiering(Cause::BrokerCopy, &kept);
        adopted
    }

    fn after(topic: Topic, decision: &HeldDecision) -> Topic {
        altered(&topic, &Alteration::Held(topic.id, decision.clone()))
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
            assert_eq!(gated(kept, adopted), topic(adopted), "{adopted}");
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
            assert!(held.state.held.is_some(), "{adopted}");
            assert_eq!(after(held.clone(), &HeldDecision::Discard), topic(meanwhile));
            assert_eq!(after(held, &HeldDecision::Confirm), topic(adopted));
        }
    }

    #[test]
    fn a_change_on_purpose_ends_its_hold() {
        let mut held = gated("retention.ms=-1", "retention.ms=5 retention.bytes=5");
        held = altered(
            &held,
            &Alteration::of([("retention.ms", "9"), ("segment.ms", "9")], &[]),
        );
        assert_eq!(
            held.state
                .held
                .as_ref()
                .unwrap()
                .settings
                .keys()
                .collect::<Vec<_>>(),
            ["retention.bytes"]
        );
        held = altered(&held, &Alteration::of([], &["retention.bytes"]));
        assert_eq!(held.state.held, None);
    }

    #[test]
    fn only_the_longer_values_of_the_bucket_are_taken() {
        let newer = [("retention.ms", "-1"), ("retention.bytes", "5"), ("later", "1")];
        let keep = HeldDecision::Keep(
            newer
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        );
        let held = after(topic("retention.ms=7"), &keep);
        assert_eq!(after(held.clone(), &keep), held);
        assert_eq!(
            after(held.clone(), &HeldDecision::Discard),
            topic("retention.ms=-1")
        );
        assert_eq!(after(held, &HeldDecision::Confirm), topic("retention.ms=7"));
    }

    #[test]
    fn a_decision_names_its_topic_by_id() {
        let held = gated("retention.ms=-1", "retention.ms=5");
        let confirm = Alteration::Held(TopicId([4; 16]), HeldDecision::Confirm);
        assert_eq!(
            rules().alter(&held, &confirm),
            Err(TopicConfigError::OtherTopic.into())
        );
    }
}
