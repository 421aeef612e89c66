//! Changes of a copy's mark.

use super::Topic;
use super::command::MarkEdit;
use crate::mirror::{Mark, Parting, Promotion, Source, TailEdit};
use crate::settings::{Aspect, TopicConfigError};
use crate::{Offset, TopicId};

fn is_same_copy(one: &Source, other: &Source) -> bool {
    (&one.cluster, &one.topic, one.created_ms) == (&other.cluster, &other.topic, other.created_ms)
}

impl Topic {
    /// Returns what the edit names.
    pub(super) fn edit_mark(&mut self, edit: &MarkEdit) -> Result<Vec<Aspect>, TopicConfigError> {
        let edits = self.state.tail_edits;
        match (edit, &mut self.state.mark) {
            (MarkEdit::Source(source), Some(mark)) if is_same_copy(source, &mark.source) => {
                mark.source.clone_from(source);
                Ok(vec![Aspect::Source])
            }
            (MarkEdit::Progress(progress), Some(mark))
                if progress.created_ms == mark.source.created_ms && mark.tails.is_none() =>
            {
                mark.progress.clone_from(progress);
                Ok(vec![Aspect::Progress])
            }
            (MarkEdit::Report(seen, new), Some(mark))
                if *seen == edits && new.0.created_ms == mark.source.created_ms =>
            {
                (mark.progress, mark.report) = (**new).clone();
                Ok(vec![Aspect::Progress])
            }
            (MarkEdit::Tails(seen, edit), Some(_)) if *seen == edits => {
                self.edit_tails(edit).map(|()| vec![Aspect::Source])
            }
            (MarkEdit::Promote(parting), _) => {
                self.promote(parting.as_ref())?;
                Ok(vec![Aspect::Source, Aspect::Progress])
            }
            (MarkEdit::Reverse(id, mark), _) => {
                self.reverse(*id, mark)?;
                Ok(vec![Aspect::Source, Aspect::Progress])
            }
            _ => Err(TopicConfigError::NotThisCopy),
        }
    }

    fn edit_tails(&mut self, edit: &TailEdit) -> Result<(), TopicConfigError> {
        let can_truncate = self.can_truncate();
        let mark = self.state.mark.as_mut().ok_or(TopicConfigError::NotThisCopy)?;
        match (edit, &mut mark.tails) {
            (TailEdit::BeginDrill(_) | TailEdit::Condemn(_), _) if !can_truncate => {
                return Err(TopicConfigError::TailInBucket);
            }
            (TailEdit::BeginDrill(new), tails @ None) => *tails = Some(new.clone()),
            (TailEdit::Condemn(partitions), Some(tails)) => tails.condemn(partitions),
            (TailEdit::Release(partitions), Some(tails)) if !tails.takes_writes() => {
                if !tails.release(partitions) {
                    mark.tails = None;
                }
            }
            _ => return Err(TopicConfigError::NotThisCopy),
        }
        self.state.tail_edits += 1;
        Ok(())
    }

    fn promote(&mut self, parting: Option<&Parting>) -> Result<(), TopicConfigError> {
        if self.state.mark.as_ref().is_some_and(|it| it.drill().is_some()) {
            return Err(TopicConfigError::InDrill);
        }
        let Some(mark) = self.state.mark.take() else {
            return Ok(());
        };
        self.config.promote(&mark.source);
        self.state.promotion = parting.cloned().map(|parting| {
            let turn = mark.reversal.map_or(0, |it| it.turn);
            let source = Source {
                settings: Vec::new(),
                ..mark.source
            };
            Box::new(Promotion {
                source,
                parting,
                turn,
            })
        });
        Ok(())
    }

    fn reverse(&mut self, id: TopicId, new: &Mark) -> Result<(), TopicConfigError> {
        match &self.state.mark {
            _ if id != self.id => Err(TopicConfigError::NotThisCopy),
            Some(mark) if is_same_copy(&mark.source, &new.source) => Ok(()),
            Some(_) => Err(TopicConfigError::NotThisCopy),
            None => {
                (self.state.mark, self.state.promotion) = (Some(Box::new(new.clone())), None);
                self.state.tail_edits += 1;
                Ok(())
            }
        }
    }

    /// The bucket would bring a tail back.
    pub(crate) fn can_truncate(&self) -> bool {
        !self.config.tier().is_enabled && !self.state.tier.is_created
    }

    /// Where a partition's tail begins, if an operator has decided that it goes.
    pub(crate) fn condemned_from(&self, index: u32) -> Option<Offset> {
        let tails = self.state.mark.as_ref()?.tails.as_ref()?;
        tails.condemned_from(index).filter(|_| self.can_truncate())
    }
}
