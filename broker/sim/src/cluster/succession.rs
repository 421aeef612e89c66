//! The scenario of two elections in quick succession, on slow journals.

use ringfence_engine::io::fault::{Fault, FaultKind, When};
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{ElectRequest, ElectionKind, Move, NodeId, ReassignRequest, Request};

use super::{CONVERGENCE_NS, Cluster, MS, SECOND};
use crate::Violation;

impl Cluster {
    /// The first successor rejects fetches until its epoch is durable, and never learns of the second election.
    /// It then offers older records to the second successor, whose own epoch is still being written.
    pub(super) fn elect_in_backoff(&mut self) -> Result<(), Violation> {
        let at = PartitionId {
            topic: self.topic,
            index: 0,
        };
        let [old, first, second] = self.await_replicas(at)?;
        self.network.fail_link(old, second);
        self.run_for(100 * MS)?;
        // It parks them for a second before that.
        self.stall_journal(first, SECOND + 400 * MS);
        self.elect(at, [first, second, old])?;
        self.run_for(SECOND + 50 * MS)?;
        self.isolated.insert(first);
        self.stall_journal(second, 700 * MS);
        let epoch = self.elect(at, [second, first, old])?;
        self.watch_epoch(at, second, epoch)?;
        self.isolated.clear();
        self.network.heal(self.now);
        self.run_for(SECOND)
    }

    /// Waits for a full ISR, and returns its members with the leader first.
    pub(super) fn await_replicas(&mut self, at: PartitionId) -> Result<[NodeId; 3], Violation> {
        self.wait(CONVERGENCE_NS, |cluster| cluster.has_in_sync(3))?;
        let members = self.record(at).and_then(|mut record| {
            record.isr.sort_by_key(|node| record.leader != Some(*node));
            record.isr.try_into().ok()
        });
        members.ok_or_else(|| Violation(format!("{at}: the ISR does not fill up")))
    }

    /// Delays the node's next journal write.
    pub(super) fn stall_journal(&mut self, node: NodeId, nanos: u64) {
        self.inject_journal_fault(node, Fault::new(FaultKind::Stall(nanos), When::Nth(0)));
    }

    /// Reorders the replicas and elects the first. Returns the newest leader epoch.
    fn elect(&mut self, at: PartitionId, replicas: [NodeId; 3]) -> Result<u32, Violation> {
        let topic = self.wanted.name.clone();
        let moves = vec![Move {
            partition: at.index,
            replicas: replicas.to_vec(),
        }];
        let reorder = Request::Reassign(ReassignRequest {
            topic: topic.clone(),
            moves,
        });
        let elect = Request::Elect(ElectRequest {
            kind: ElectionKind::Preferred,
            topic,
            partitions: vec![at.index],
        });
        for request in [reorder, elect] {
            self.control
                .administer(self.now_at(NodeId(0)), request, TopicId::default());
            self.control.stop_waiting_for_handovers(self.now_at(NodeId(0)));
            self.flush_controller();
            self.run_for(40 * MS)?;
        }
        Ok(self.record(at).map_or(0, |record| record.leader_epoch))
    }

    /// Checks for a second that `node` keeps `epoch` in its log for as long as it leads that epoch.
    fn watch_epoch(&mut self, at: PartitionId, node: NodeId, epoch: u32) -> Result<(), Violation> {
        let mut has_begun = false;
        for _ in 0..1_000 {
            self.run_for(MS)?;
            let leads = self
                .record(at)
                .is_some_and(|it| (it.leader, it.leader_epoch) == (Some(node), epoch));
            let view = self.process(node).and_then(|process| process.view(at));
            let has_epoch = view.is_some_and(|view| view.epoch.0 == epoch);
            if leads && has_begun && !has_epoch {
                return Err(Violation(format!(
                    "{at}: node {node} leads epoch {epoch}, and has truncated it"
                )));
            }
            has_begun |= has_epoch;
        }
        Ok(())
    }
}
