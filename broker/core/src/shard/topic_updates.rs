//! Applies a large update of topics over several turns. Later commands wait.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::mailbox::Message;
use crate::metadata::topic::Topic;
use crate::{LeaderEpoch, PartitionId};

#[derive(Debug)]
pub(super) struct TopicUpdate {
    pub(super) token: u64,
    pub(super) epoch: LeaderEpoch,
    pub(super) topics: VecDeque<Arc<Topic>>,
    /// The topic that is partly applied.
    pub(super) current: Option<TopicDelta>,
}

#[derive(Debug)]
pub(super) struct TopicDelta {
    pub(super) before: Option<Arc<Topic>>,
    pub(super) after: Arc<Topic>,
    /// The shard's partitions whose change is still to be applied.
    pub(super) left: std::vec::IntoIter<PartitionId>,
}

impl TopicDelta {
    /// The new topic with the old records of the partitions that are left. A leader must never see the ISR of a later epoch.
    pub(super) fn interim(&self) -> Arc<Topic> {
        let mut topic = Arc::clone(&self.after);
        for at in self.left.as_slice().iter().map(|id| id.index as usize) {
            let old = self.before.as_ref().and_then(|it| it.partitions.get(at));
            if let Some(old) = old.filter(|old| !old.is_same(&topic.partitions[at])) {
                Arc::make_mut(&mut topic).partitions[at] = old.clone();
            }
        }
        topic
    }
}

#[derive(Debug, Default)]
pub(super) struct TopicUpdates {
    rest: Option<TopicUpdate>,
    held: VecDeque<Message>,
}

impl TopicUpdates {
    /// Keeps what a turn has left over.
    pub(super) fn keep(&mut self, update: TopicUpdate) {
        debug_assert!(self.rest.is_none(), "later updates are held");
        self.rest = Some(update).filter(|it| it.current.is_some() || !it.topics.is_empty());
    }

    pub(super) fn is_applying(&self) -> bool {
        self.rest.is_some()
    }

    pub(super) fn take_rest(&mut self) -> Option<TopicUpdate> {
        self.rest.take()
    }

    pub(super) fn hold(&mut self, message: Message) {
        self.held.push_back(message);
    }

    pub(super) fn release(&mut self) -> Option<Message> {
        self.rest.is_none().then(|| self.held.pop_front())?
    }
}
