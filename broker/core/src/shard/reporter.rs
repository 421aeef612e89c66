//! What a shard reports to the control thread about itself and its partitions.

use ringfence_engine::store::Store;
use ringfence_protocol::broker_report::BrokerReport;
use ringfence_protocol::native::{self, PartitionStatus, ShardStatus};

use super::partition::{Partition, Role};
use super::session::Authority;
use crate::host::space::UNREADABLE;
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::metadata::records::PartitionRecord;
use crate::metadata_cache::MetadataCache;
use crate::stats::stages::RecentStages;
use crate::stats::{METRICS, ShardStats};
use crate::tier::Tier;
use crate::work::in_doubt::SESSION_EXPIRED;
use crate::{NodeId, PartitionId, ShardId};

pub(super) struct Reporter<'a> {
    pub(super) id: ShardId,
    pub(super) is_owner: bool,
    pub(super) authority: Authority<'a>,
    pub(super) metadata: &'a MetadataCache,
    pub(super) store: &'a Store,
    pub(super) tier: &'a Tier,
    pub(super) stats: &'a ShardStats,
    pub(super) recent_stages: &'a RecentStages,
}

impl Reporter<'_> {
    pub(super) fn report(&self, token: u64, partitions: Vec<PartitionStatus>, out: &mut Outbox) {
        let metrics = METRICS
            .iter()
            .map(|metric| (metric.name.to_owned(), (metric.get)(self.stats)));
        let metrics = metrics
            .chain(self.recent_stages.figures())
            .chain(self.drive_figures())
            .map(|(name, value)| native::MetricValue { name, value });
        let figures = metrics.chain(self.tier.figures()).collect();
        let shard = ShardStatus {
            node: self.metadata.node().node,
            shard: self.id,
            fenced: self.refuses_writes(),
            figures,
        };
        let report = Box::new(BrokerReport {
            slow_broker: self.metadata.slow_broker(),
            followers: self.stats.followers.get().to_vec(),
            tiered_topics: self.tier.tiered_topics(self.id),
            restorable: self.tier.restorable(),
            ..BrokerReport::default()
        });
        out.send_event(ShardEvent::Report {
            token,
            shard,
            partitions,
            report,
        });
    }

    /// The reason why the shard rejects writes, or an empty string if it accepts them.
    fn refuses_writes(&self) -> String {
        let space = &self.metadata.node().space;
        let shortage = self
            .store
            .shortage()
            .map(|shortage| space.explain(self.id, shortage));
        let problem = match (self.store.fenced(), self.store.stalled()) {
            _ if !self.is_owner => String::new(),
            (Some(reason), _) => shortage.map_or(reason.to_string(), |cause| format!("{reason} ({cause})")),
            (None, Some(wait)) => {
                let seconds = wait.lasted(self.authority.now.mono) / 1_000_000_000;
                format!(
                    "{} for {seconds} s; writes resume when the stall ends",
                    wait.cause
                )
            }
            (None, None) if space.is_unreadable(self.id) => UNREADABLE.to_owned(),
            (None, None) => shortage.unwrap_or_default(),
        };
        if problem.is_empty() { problem } else { space.on_drive(self.id, problem) }
    }

    fn drive_figures(&self) -> impl Iterator<Item = (String, u64)> {
        let drive = self
            .metadata
            .node()
            .space
            .drive_of(self.id)
            .filter(|_| self.is_owner);
        let free = drive.and_then(|(_, drive)| drive.usage.get());
        let free = free.map(|(_, bytes)| ("drive_free_bytes".to_owned(), bytes));
        drive
            .map(|(number, _)| ("drive".to_owned(), number.into()))
            .into_iter()
            .chain(free)
            .chain(drive.map(|(_, it)| ("drive_online".to_owned(), u64::from(!it.has_failed()))))
    }

    pub(super) fn partition_status(&self, id: PartitionId, state: &Partition) -> PartitionStatus {
        let view = self.store.view(id);
        let leader = state.leader();
        let maybe_deposed = leader.is_some_and(|leader| self.authority.may_be_deposed(id, leader));
        let topic = self.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        let of_record =
            |ids: fn(&PartitionRecord) -> &[NodeId]| record.map_or_else(Vec::new, |it| ids(it).to_vec());
        PartitionStatus {
            partition: id,
            leader: match (state.role(), state.follower()) {
                (Role::Leading, _) => Some(self.metadata.node().node),
                (Role::Following, Some(follower)) => follower.leader(),
                _ => None,
            },
            leader_epoch: state.assigned_epoch(),
            partition_epoch: match (leader, state.follower()) {
                (Some(leader), _) => leader.partition_epoch(),
                (None, follower) => follower.map_or(0, |follower| follower.partition_epoch()),
            },
            shard: self.id,
            replicas: record.map_or_else(
                || vec![self.metadata.node().node],
                |record| record.replicas.clone(),
            ),
            isr: match leader {
                Some(leader) => leader.isr().to_vec(),
                None => of_record(|record| &record.isr),
            },
            eligible: record.iter().flat_map(|it| it.eligible.iter().copied()).collect(),
            unclean: record.is_some_and(|record| record.may_have_lost()),
            adding: of_record(|record| &record.adding),
            removing: of_record(|record| &record.removing),
            // A leader speaks for the whole log, so its local start must not stand in for an unknown one.
            log_start: view.and_then(|view| {
                let local = leader.is_none().then_some(view.log_start);
                state
                    .visible_start(self.tier, self.store, view.log_start)
                    .or(local)
            }),
            high_watermark: leader.map(|leader| leader.high_watermark()),
            durable_end: view.map(|view| view.durable_end),
            log_end: view.map(|view| view.log_end),
            bytes: view.map_or(0, |view| {
                self.store.bytes_between(id, view.log_start, view.log_end)
            }),
            fenced: match view.and_then(|view| view.fenced) {
                Some(reason) => reason.to_string(),
                None if maybe_deposed => SESSION_EXPIRED.to_owned(),
                None => String::new(),
            },
        }
    }
}
