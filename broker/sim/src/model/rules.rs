//! The properties of the replication model: invariants, and states that the search must reach.
//!
//! The first three are those of Kafka's published TLA+ specification (hachikuji/kafka-specification).

use std::sync::atomic::Ordering;

use ringfence_core::replica::follower::Stage;
use ringfence_engine::types::LeaderEpoch;
use ringfence_protocol::native::NodeId;
use stateright::Property;

use super::replica::Replica;
use super::{Replication, State};

/// The leader in the controller's record, if any, is in the ISR.
pub const LEADER_IN_ISR: &str = "LeaderInIsr";
/// The records below a leader's high watermark are synced on every member of its own ISR, even if it is deposed.
pub const WEAK_ISR: &str = "WeakIsr";
/// The same holds for every member of the controller's ISR.
pub const STRONG_ISR: &str = "StrongIsr";
/// No high watermark exceeds its log end, and the records below it are the committed ones.
pub const VALID_WATERMARK: &str = "ValidHighWatermark";
/// Every record that was ever committed is synced, unchanged, on each replica that a clean election may choose.
pub const NOTHING_LOST: &str = "NothingLost";
/// An epoch has one leader, which begins it once.
pub const ONE_LEADER: &str = "OneLeaderPerEpoch";
/// No ISR member is told to truncate committed records.
pub const NOBODY_STOPS: &str = "NobodyStops";
/// Must hold in some state: records of two epochs are committed.
pub const TWO_EPOCHS: &str = "two epochs are committed";
/// Must hold in some state: a follower truncated its log where its leader said.
pub const TRUNCATED: &str = "a log is cut";
/// Must hold in some state: an ISR of one replica expanded again.
pub const ISR_EXPANDED: &str = "a set of one grows";

/// Returns all properties.
#[must_use]
pub(super) fn all() -> Vec<Property<Replication>> {
    vec![
        Property::always(LEADER_IN_ISR, |_, state: &State| {
            let record = &state.controller.record;
            record.leader.is_none_or(|leader| record.isr.contains(&leader))
        }),
        Property::always(WEAK_ISR, |_, state: &State| {
            leaders(state).all(|(replica, isr)| have(state, isr, below_watermark(replica)))
        }),
        Property::always(STRONG_ISR, |_, state: &State| {
            let isr = &state.controller.record.isr;
            leaders(state).all(|(replica, _)| have(state, isr, below_watermark(replica)))
        }),
        Property::always(VALID_WATERMARK, |_, state: &State| {
            state.replicas.iter().all(|replica| {
                let visible = replica.high_watermark().0 as usize;
                visible <= replica.log.records().len()
                    && state.committed.starts_with(below_watermark(replica))
            })
        }),
        Property::always(NOTHING_LOST, |_, state: &State| {
            let record = &state.controller.record;
            have(state, &record.isr, &state.committed) && have(state, &record.eligible, &state.committed)
        }),
        Property::always(ONE_LEADER, |_, state: &State| {
            let mut epochs: Vec<LeaderEpoch> = state
                .replicas
                .iter()
                .filter_map(|replica| Some(replica.leader()?.epoch()))
                .collect();
            let count = epochs.len();
            epochs.sort_unstable();
            epochs.dedup();
            epochs.len() == count && !state.epoch_twice
        }),
        Property::always(NOBODY_STOPS, |_, state: &State| {
            let stopped = |replica: &Replica| {
                replica
                    .follower()
                    .is_some_and(|own| own.stage() == Stage::Stopped)
            };
            !state.replicas.iter().any(|replica| stopped(replica))
        }),
        Property::sometimes(TWO_EPOCHS, |_, state: &State| {
            state.committed.first() != state.committed.last()
        }),
        Property::sometimes(TRUNCATED, |model: &Replication, _| {
            model.truncated.load(Ordering::Relaxed)
        }),
        Property::sometimes(ISR_EXPANDED, |model: &Replication, _| {
            model.grown.load(Ordering::Relaxed)
        }),
    ]
}

fn leaders(state: &State) -> impl Iterator<Item = (&Replica, &[NodeId])> {
    state
        .replicas
        .iter()
        .filter_map(|replica| Some((&**replica, replica.leader()?.isr())))
}

fn below_watermark(replica: &Replica) -> &[LeaderEpoch] {
    let records = replica.log.records();
    &records[..records.len().min(replica.high_watermark().0 as usize)]
}

fn have(state: &State, nodes: &[NodeId], records: &[LeaderEpoch]) -> bool {
    nodes
        .iter()
        .all(|node| state.replica(*node).log.synced().starts_with(records))
}
