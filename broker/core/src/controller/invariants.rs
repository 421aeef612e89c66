//! The invariants of a controller.

use super::elections::unprompted_record;
use super::{Controller, StoredTopic, chunk_of};
use crate::metadata::records::{CHUNK, PartitionRecord};
use crate::settings::TopicSettings;
use crate::testing::invariants::{Checked, Within, ensure, is_distinct, is_subset};
use crate::{NodeId, PartitionId};

impl Controller {
    pub fn check_invariants(&self) -> Checked {
        if self.is_term_over {
            return Ok(());
        }
        self.check_term()?;
        self.elections.check_requests(|at| self.record(at).is_some())?;
        ensure(
            self.topic_weight(1) <= self.topic_weight_bound,
            "topics weigh no more than their bound",
        )?;
        ensure(
            self.names
                .values()
                .all(|id| self.topics.contains_key(id) || self.writes.new_topics().any(|new| new.id == *id))
                || self.restore.is_reconciling(),
            "each name belongs to a topic or to its creation",
        )?;
        self.topics.values().try_for_each(|stored| {
            self.check_topic(stored)
                .within(format_args!("topic {}", stored.topic.name))
        })
    }

    fn check_term(&self) -> Checked {
        ensure(
            self.metrics.illegal_transitions == 0,
            "no illegal transition is attempted",
        )?;
        if self.restore.is_reconciling() {
            return ensure(
                !self.has_taken_over(),
                "nothing is decided while a restore is reconciled",
            );
        }
        if !self.has_taken_over() || self.restore.withholds_metadata() {
            return ensure(
                self.sessions.has_sent_no_metadata(),
                "brokers get no metadata before the takeover, or from a backup",
            );
        }
        ensure(self.lineage.is_stored(), "the term is stored before the takeover")
    }

    fn check_topic(&self, stored: &StoredTopic) -> Checked {
        let topic = &stored.topic;
        ensure(
            self.names.get(&topic.name) == Some(&topic.id),
            "a topic is found by its name",
        )?;
        ensure(
            stored.chunks.len() == topic.partitions.len().div_ceil(CHUNK as usize),
            "each chunk has a version",
        )?;
        for (index, record) in (0..).zip(&topic.partitions) {
            let at = PartitionId {
                topic: topic.id,
                index,
            };
            check_record(record)
                .and_then(|()| self.check_decided(at, record, &topic.settings))
                .within(format_args!("partition {index}: {record:?}"))?;
        }
        Ok(())
    }

    /// Nothing recomputes a chunk that is not dirty, postponed or being written, so no decision may be left in it.
    fn check_decided(&self, at: PartitionId, record: &PartitionRecord, settings: &TopicSettings) -> Checked {
        let chunk = chunk_of(at);
        if !self.has_taken_over()
            || self.elections.is_dirty(chunk)
            || self.writes.is_writing(chunk)
            || self.elections.is_postponed(chunk)
        {
            return Ok(());
        }
        ensure(
            record.isr.iter().all(|node| self.brokers.is_alive(*node)),
            "ISR members are alive",
        )?;
        ensure(
            record.eligible.is_empty()
                || record.has_voters()
                || (record.isr.len() as u32) < record.min_isr(settings),
            "replicas are eligible only while the ISR is below its minimum",
        )?;
        if record.leader.is_some() {
            return Ok(());
        }
        let next = unprompted_record(record, at, settings, &self.brokers);
        ensure(next.leader.is_none(), "a replica that can lead is elected")?;
        self.elections
            .check_leaderless(at, record, settings, &self.brokers, self.restore.survey_floor())
    }
}

fn check_record(record: &PartitionRecord) -> Checked {
    let PartitionRecord {
        replicas,
        isr,
        adding,
        removing,
        dropping,
        ..
    } = record;
    let eligible = &record.eligible;
    ensure(is_distinct(replicas), "no node is listed twice")?;
    for nodes in [isr, eligible, adding, removing] {
        if nodes.is_empty() || nodes == replicas {
            continue;
        }
        ensure(is_distinct(nodes), "no node is listed twice")?;
        ensure(
            is_subset(nodes, replicas),
            "candidates and moving nodes are replicas",
        )?;
    }
    let is_disjoint = |some: &[NodeId], others: &[NodeId]| !some.iter().any(|node| others.contains(node));
    ensure(
        record.leader.is_none_or(|leader| isr.contains(&leader)),
        "the leader is in the ISR",
    )?;
    ensure(
        is_disjoint(eligible, isr),
        "an eligible replica is outside the ISR",
    )?;
    ensure(
        is_disjoint(adding, removing),
        "no replica is both added and removed",
    )?;
    ensure(
        is_disjoint(dropping, replicas),
        "only former replicas delete their copy",
    )
}
