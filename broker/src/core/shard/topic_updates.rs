//! Applies an update of many topics over several turns. A topic is never split, and later commands wait.

use std::collections::VecDeque;
use std::sync::Arc;

use ringfence_engine::types::LeaderEpoch;

use super::sweeps::PARTITIONS_PER_TURN;
use crate::core::message::Message;
use crate::core::metadata::topic::Topic;

#[derive(Debug)]
pub(super) struct TopicUpdate {
    pub(super) token: u64,
    pub(super) epoch: LeaderEpoch,
    pub(super) topics: VecDeque<Arc<Topic>>,
}

#[derive(Debug, Default)]
pub(super) struct TopicUpdates {
    rest: Option<TopicUpdate>,
    held: VecDeque<Message>,
}

impl TopicUpdates {
    /// Returns this turn's topics, and keeps the others.
    pub(super) fn slice(&mut self, mut update: TopicUpdate) -> VecDeque<Arc<Topic>> {
        debug_assert!(self.rest.is_none(), "later updates are held");
        let (mut slice, mut partitions) = (VecDeque::new(), 0);
        while partitions < PARTITIONS_PER_TURN
            && let Some(topic) = update.topics.pop_front()
        {
            partitions += topic.partitions.len();
            slice.push_back(topic);
        }
        self.rest = Some(update).filter(|it| !it.topics.is_empty());
        slice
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
