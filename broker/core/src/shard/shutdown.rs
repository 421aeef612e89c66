//! Shutdown: finish the requests in progress, then stop the store and close the connections.

use ringfence_protocol::native::Acks;

use super::Shard;
use super::partitions::Partitions;
use crate::Now;
use crate::mailbox::step::Outbox;
use crate::metadata::shutdown::StoppedLogs;
use crate::metadata_cache::MetadataCache;

/// Milliseconds that clients get to read their last responses during shutdown.
const SHUTDOWN_TIMEOUT_MS: u64 = 5_000;

/// The shard's shutdown progress, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RunState {
    /// Serving.
    Running,
    /// New requests are rejected while those in progress finish.
    Draining,
    /// The store is finishing its work.
    Stopping,
}

/// Names the records that a successor may lack, because the stop did not wait for their handover.
fn report_unreplicated(partitions: &Partitions, metadata: &MetadataCache) {
    for (id, state) in partitions.iter() {
        let (Some(leader), Some(topic)) = (state.leader(), metadata.topic(id.topic)) else {
            continue;
        };
        let (from, to) = (
            leader.isr_end().max(leader.high_watermark()),
            leader.acknowledged(Acks::Leader),
        );
        if from < to {
            tracing::warn!(
                topic = %topic.name,
                partition = id.index,
                from_offset = from.0,
                records = to.0 - from.0,
                "stopping before the followers have these records; those written with acks=1 are lost if a follower is elected"
            );
        }
    }
}

impl Shard {
    pub(super) fn begin_stop(&mut self, now: Now, out: &mut Outbox) {
        if self.run_state != RunState::Running {
            return;
        }
        self.run_state = RunState::Draining;
        self.frontend.begin_stop(out);
        report_unreplicated(&self.partitions, &self.metadata);
        for call in self.fetches.calls() {
            self.complete_fetch_now(now, call, out);
        }
    }

    /// Ends draining once no request is in progress, then stops the store and closes the connections.
    pub(super) fn proceed_to_stop(&mut self, now: Now, out: &mut Outbox) {
        if self.run_state == RunState::Draining
            && self.tasks.len() == 0
            && self.repairs.is_idle()
            && self.fetches.is_empty()
            && self.produces.is_idle()
            && self.frontend.is_idle()
        {
            self.run_state = RunState::Stopping;
            self.store.begin_stop();
            self.abort_at = now.instant().after_ms(SHUTDOWN_TIMEOUT_MS);
            self.frontend.close_all(false, out);
        }
    }

    /// Whether new requests are rejected because the process is shutting down.
    pub(super) fn is_stopping(&self) -> bool {
        self.run_state != RunState::Running
    }

    /// What a clean shutdown records about this shard's logs.
    pub fn stopped_logs(&self) -> StoppedLogs {
        StoppedLogs::of(&self.store)
    }

    /// Whether shutdown is complete: all accepted records are durable and all responses are sent.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.run_state == RunState::Stopping && self.store.is_stopped() && !self.frontend.has_connections()
    }
}
