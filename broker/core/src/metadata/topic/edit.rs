//! Changes of a topic's settings, and what they mean for its state.

use super::Topic;
use super::command::SettingsEdit;
use crate::settings::goal::MIN_ISR;
use crate::settings::{Aspect, TopicConfigError};

impl Topic {
    /// Applies an operator's change. Returns what it names.
    pub(super) fn edit(&mut self, edit: &SettingsEdit) -> Result<Vec<Aspect>, TopicConfigError> {
        let mut named = match &edit.mark {
            Some(edit) => self.edit_mark(edit)?,
            None => Vec::new(),
        };
        let unset = edit.unset.iter().map(|key| (key, None));
        for (key, value) in unset.chain(edit.set.iter().map(|it| (&it.key, Some(&*it.value)))) {
            self.put(key, value)?;
            self.release(key);
            self.state.tier.stand_ins.remove(key);
            named.push(Aspect::Setting(key.clone()));
        }
        Ok(named)
    }

    /// Sets one key, or returns it to its default.
    pub(super) fn put(&mut self, key: &str, value: Option<&str>) -> Result<(), TopicConfigError> {
        match value {
            Some(value) => self.config.set(key, value)?,
            None => _ = self.config.unset(key)?,
        }
        if let Some(goal) = self.state.goal.as_mut().filter(|_| key == MIN_ISR) {
            goal.derives_min_isr = value.is_none();
        }
        Ok(())
    }

    /// Takes one aspect from another history of this topic.
    pub(crate) fn adopt(&mut self, aspect: &Aspect, other: &Topic) -> Result<(), TopicConfigError> {
        let (own, theirs) = (&mut self.state, &other.state);
        match (aspect, own.mark.as_mut().zip(theirs.mark.as_ref())) {
            (Aspect::Setting(key), _) => return self.put(key, other.config.chosen(key)),
            (Aspect::Tier, _) => own.tier = theirs.tier,
            (Aspect::ShareGroups, _) => own.has_share_groups = theirs.has_share_groups,
            // Tails are never taken back, because the logs have gone on since.
            (Aspect::Source, _) if theirs.tail_edits < own.tail_edits && theirs.mark.is_some() => {}
            (Aspect::Source, _) => {
                let is_same = own.tail_edits == theirs.tail_edits;
                let kept = own.mark.take().filter(|_| is_same);
                own.mark.clone_from(&theirs.mark);
                if let Some((mark, kept)) = own.mark.as_mut().zip(kept) {
                    (mark.progress, mark.report) = (kept.progress, kept.report);
                }
                own.promotion.clone_from(&theirs.promotion);
                own.tail_edits = own.tail_edits.max(theirs.tail_edits);
            }
            (Aspect::Progress, Some((own, theirs))) => {
                (own.progress, own.report) = (theirs.progress.clone(), theirs.report.clone());
            }
            (Aspect::Progress, None) => {}
        }
        Ok(())
    }
}
