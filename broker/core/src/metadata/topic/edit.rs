//! Changes of a topic's settings, and what they mean for its state.

use super::Topic;
use super::command::{MarkEdit, SettingsEdit};
use crate::mirror::Source;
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

    fn edit_mark(&mut self, edit: &MarkEdit) -> Result<Vec<Aspect>, TopicConfigError> {
        let identity = |it: &Source| (it.cluster.clone(), it.topic.clone(), it.created_ms);
        match (edit, &mut self.state.mark) {
            (MarkEdit::Source(source), Some(mark)) if identity(source) == identity(&mark.source) => {
                mark.source.clone_from(source);
                Ok(vec![Aspect::Source])
            }
            (MarkEdit::Progress(progress), Some(mark)) if progress.created_ms == mark.source.created_ms => {
                mark.progress.clone_from(progress);
                Ok(vec![Aspect::Progress])
            }
            (MarkEdit::Promote, mark) => {
                if let Some(mark) = mark.take() {
                    self.config.promote(&mark.source);
                }
                Ok(vec![Aspect::Source, Aspect::Progress])
            }
            _ => Err(TopicConfigError::NotThisCopy),
        }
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
            (Aspect::Source, Some((own, theirs))) => own.source.clone_from(&theirs.source),
            (Aspect::Source, None) => own.mark.clone_from(&theirs.mark),
            (Aspect::Progress, Some((own, theirs))) => own.progress.clone_from(&theirs.progress),
            (Aspect::Progress, None) => {}
        }
        Ok(())
    }
}
