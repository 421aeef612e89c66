//! Requests whose batches are started over several turns, because they have many or follow one that has.
//!
//! A request passes the queue only if none of its topics has a batch in it, which keeps each partition's order.

use std::collections::VecDeque;

use ringfence_engine::store::validation::Inspection;

use super::{Batches, Intake};
use crate::util::table::Map;
use crate::{Canary, MonoTime, TopicId};

/// A queue that never empties forgets the topics of past requests beyond this number.
const MAX_STALE_TOPICS: usize = 1 << 17;

#[derive(Debug)]
struct Queued {
    number: u64,
    intake: Intake,
    inspections: std::vec::IntoIter<Option<Inspection>>,
    deadline: MonoTime,
}

#[derive(Debug, Default)]
pub(super) struct IntakeQueue {
    requests: VecDeque<Queued>,
    /// The number of the last request that named each topic.
    topics: Map<TopicId, u64>,
}

impl IntakeQueue {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    #[cold]
    pub(super) fn holds_back(&self, batches: &Batches) -> bool {
        let mut last_requests = batches
            .iter()
            .filter_map(|(_, batch)| self.topics.get(&batch.partition.topic));
        self.requests
            .front()
            .is_some_and(|first| last_requests.any(|last| *last >= first.number))
            && !Canary::SlicedProduceIsOvertaken.is_on()
    }

    pub(super) fn push(&mut self, mut intake: Intake, deadline: MonoTime) {
        let number = self.requests.back().map_or(0, |last| last.number + 1);
        for run in intake
            .batches
            .as_slice()
            .chunk_by(|(_, a), (_, b)| a.partition.topic == b.partition.topic)
        {
            self.topics.insert(run[0].1.partition.topic, number);
        }
        self.requests.push_back(Queued {
            number,
            inspections: std::mem::take(&mut intake.inspections).into_iter(),
            intake,
            deadline,
        });
    }

    /// Takes up to `count` batches of the first request. Its last ones come with its deadline.
    pub(super) fn pop(&mut self, count: usize) -> Option<(Intake, Option<MonoTime>)> {
        let Queued {
            intake, inspections, ..
        } = self.requests.front_mut()?;
        let slice = Intake {
            batches: Vec::from_iter(intake.batches.by_ref().take(count)).into_iter(),
            inspections: inspections.take(count).collect(),
            writer: intake.writer.clone(),
            rules: None,
            run: intake.run.clone(),
            ..*intake
        };
        intake.part = intake.part.plus(slice.batches.len() as u32);
        if intake.batches.len() > 0 {
            return Some((slice, None));
        }
        let deadline = self.requests.pop_front().map(|it| it.deadline);
        if self.requests.is_empty() {
            self.topics = Map::default();
        } else if self.topics.len() > MAX_STALE_TOPICS {
            let first = self.requests[0].number;
            self.topics.retain(|_, last| *last >= first);
        }
        Some((slice, deadline))
    }
}
