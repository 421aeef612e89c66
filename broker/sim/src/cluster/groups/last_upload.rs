//! A tiered topic is deleted while an abandoned transaction holds back its uploads.

use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{DeleteTopic, Request};

use super::members::Member;
use super::writer::Writer;
use super::{Client, GroupRun, ledger};
use crate::Violation;
use crate::cluster::{CONVERGENCE_NS, tiering};

impl GroupRun<'_> {
    /// The bucket must get every record all the same.
    pub(super) fn delete_behind_transaction(&mut self) -> Result<(), Violation> {
        self.abandon_transaction()?;
        let end_of = |index| {
            let id = PartitionId {
                topic: ledger::TOPIC_ID,
                index,
            };
            let view = self.cluster.leader_view(id).expect("it has just served");
            (id, view.high_watermark.0)
        };
        let ends: Vec<_> = (0..ledger::PARTITIONS).map(end_of).collect();
        let deletion = DeleteTopic {
            name: ledger::TOPIC.to_owned(),
            id: ledger::TOPIC_ID,
        };
        self.administer(Request::DeleteTopic(deletion), TopicId::default());
        if !self
            .cluster
            .wait(CONVERGENCE_NS, |it| it.record(ends[0].0).is_none())?
        {
            return Err(Violation("the topic is not deleted".to_owned()));
        }
        ends.into_iter()
            .try_for_each(|(id, end)| tiering::mistakes::check_restorable(self.cluster, id, end))
    }

    /// A producer writes to all partitions, and dies.
    fn abandon_transaction(&mut self) -> Result<(), Violation> {
        (0..self.clients.len()).for_each(|number| self.disconnect(number, 0));
        self.owners.ledger.is_closing = false;
        self.clients = vec![Client::new(Member::Writer(Writer::patient(
            self.cluster.plan.seed,
        )))];
        self.run_until(
            "write",
            |member| matches!(member, Member::Writer(own) if own.has_written()),
        )?;
        self.disconnect(0, 0);
        self.clients.clear();
        Ok(())
    }
}
