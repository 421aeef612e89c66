//! How commands and leaders' reports change a topic's place in the bucket.

use super::Topic;
use crate::TopicId;
use crate::settings::TopicConfigError;
use crate::settings::tier::{ENABLE, Limits, TierState, TierSupport, refused};

impl Topic {
    /// Whether the bucket may hold records that the brokers lack.
    pub fn is_tiered(&self) -> bool {
        self.config.tier().is_enabled && self.state.tier.is_created
    }

    /// Whether it is tiered, has been, or has settings for that.
    pub(crate) fn needs_tiering(&self) -> bool {
        self.config.mentions_tiering() || self.state.tier != TierState::default()
    }

    /// The stand-ins for which this broker has a default that keeps as much.
    pub(crate) fn needless_stand_ins(&self, broker: TierSupport) -> Limits {
        self.config.needless(self.state.tier.stand_ins, broker)
    }

    /// Checks a new topic. Returns its id if it comes from the bucket.
    pub(super) fn begin_tier(
        &mut self,
        restored: Option<TierState>,
        broker: TierSupport,
    ) -> Result<Option<TopicId>, TopicConfigError> {
        self.config.check_tier(&self.name, &self.settings, Some(broker))?;
        let is_enabled = self.config.tier().is_enabled;
        let restored = restored.filter(|it| is_enabled && it.is_created && it.restored.is_some());
        self.state.tier = restored.unwrap_or_default();
        self.drop_needless_stand_ins(broker)?;
        Ok(self.state.tier.restored.map(|(id, _)| id))
    }

    /// Checks a change from `before`, and derives the state from it and from a leader's `report`.
    pub(super) fn change_tier(
        &mut self,
        before: &Topic,
        report: Option<TierState>,
        broker: TierSupport,
    ) -> Result<(), TopicConfigError> {
        let was_enabled = before.config.tier().is_enabled;
        if report.is_some_and(|it| self.state.tier.apply_report(self.id, it)) && !was_enabled {
            self.put(ENABLE, Some("true"))?;
        }
        if was_enabled && !self.config.tier().is_enabled {
            if !self.config.tier().deletes_on_disable {
                return refused(
                    ENABLE,
                    false,
                    "this deletes the records in the bucket; confirm it with remote.log.delete.on.disable=true, or only stop uploads with remote.log.copy.disable=true",
                );
            }
            self.state.tier.begin_generation(self.state.tier.generation + 1);
        }
        self.drop_needless_stand_ins(broker)?;
        self.config
            .check_tier(&self.name, &self.settings, (!was_enabled).then_some(broker))
    }

    fn drop_needless_stand_ins(&mut self, broker: TierSupport) -> Result<(), TopicConfigError> {
        for key in self.needless_stand_ins(broker).keys() {
            self.put(key, None)?;
            self.state.tier.stand_ins.remove(key);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::command::Alteration;
    use super::super::samples::{rules, topic};
    use super::*;
    use crate::settings::stored::{parse_tier, spell_tier};
    use crate::settings::tier::Retention;

    const ID: &str = "02020202020202020202020202020202";

    fn report(id: u8, state: &str) -> Alteration {
        Alteration::ReportTier(TopicId([id; 16]), parse_tier(&state.replace("ID", ID)).unwrap())
    }

    /// Whether it is tiered afterwards, and its state.
    fn after(is_enabled: bool, state: &str, alteration: &Alteration) -> Option<(bool, String)> {
        let before = topic(&format!(
            "{ENABLE}={is_enabled} remote.storage.state={}",
            state.replace("ID", ID)
        ));
        let (after, _) = rules().alter(&before, alteration).ok()?;
        Some((
            after.is_tiered(),
            spell_tier(after.state.tier, None).replace(ID, "ID"),
        ))
    }

    #[test]
    fn no_request_loses_or_forges_the_state() {
        let disable = Alteration::of([("remote.log.delete.on.disable", "true")], &[ENABLE]);
        let other_bucket = report(0, "2:true@@03030303030303030303030303030303");
        for (before, alteration, expected) in [
            ("2:false", report(0, "2:true"), Some("2:true")),
            ("2:false", report(1, "2:true"), Some("2:false")),
            ("2:true", report(1, "9:true"), Some("2:true")),
            ("2:true", Alteration::of([(ENABLE, "true")], &[]), Some("2:true")),
            (
                "2:true",
                Alteration::of([("remote.storage.state", "9:true")], &[]),
                None,
            ),
            ("2:true", report(0, "2:true@@ID"), Some("2:true@@ID")),
            ("2:true@@ID", other_bucket, Some("2:true@@ID")),
            ("2:true@@ID", disable.clone(), Some("3:false")),
            ("2:true", Alteration::of([], &[ENABLE]), None),
            ("2:true", disable, Some("3:false")),
        ] {
            let state = after(true, before, &alteration).map(|(_, state)| state);
            assert_eq!(state.as_deref(), expected, "{before} and {alteration:?}");
        }
    }

    #[test]
    fn a_report_brings_back_tiering_that_a_backup_lacks_but_none_that_has_ended() {
        for (is_enabled, before, reported, (is_tiered, state)) in [
            (false, "0:false", "0:true@@@0", (true, "0:true@@@0")),
            (true, "0:true@@ID@7", "1:true@@@0", (true, "1:true@@@0")),
            (true, "0:true@@ID@7", "0:true@@@3", (true, "0:true@@ID@7")),
            (true, "0:true@@ID@7", "0:true@@@8", (true, "0:true@@ID@8")),
            (false, "1:false", "0:true@@@0", (false, "1:false")),
        ] {
            let found = after(is_enabled, before, &report(0, reported));
            assert_eq!(found, Some((is_tiered, state.to_owned())));
        }
    }

    #[test]
    fn a_stand_in_yields_to_a_default_that_keeps_as_much_unless_it_was_chosen_since() {
        const KEY: &str = "retention.ms";
        let before = topic("remote.storage.enable=true retention.ms=30 remote.storage.state=0:true@@@@1");
        assert!(before.state.tier.stand_ins.has(KEY));
        for (ms, alteration, expected) in [
            (Some(29), Alteration::of([("segment.ms", "5")], &[]), Some("30")),
            (Some(30), Alteration::of([("segment.ms", "5")], &[]), None),
            (None, Alteration::ReportTier(before.id, before.state.tier), None),
            (None, Alteration::of([(KEY, "30")], &[]), Some("30")),
        ] {
            let mut rules = rules();
            rules.tier.retention = Retention { ms, bytes: None };
            let (after, _) = rules.alter(&before, &alteration).unwrap();
            assert_eq!(after.config.chosen(KEY), expected, "{ms:?} and {alteration:?}");
            assert_eq!(after.state.tier.stand_ins.has(KEY), ms == Some(29));
        }
    }
}
