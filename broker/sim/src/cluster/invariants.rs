//! Decides when the state machines check [their invariants](ringfence_core::testing::invariants).
//!
//! A check costs more than most events, and broken state usually stays broken, so only a sample of events is followed by
//! one. The sample is counted, not drawn, which leaves a seed's trace as it is.

use ringfence_core::testing::invariants::{Checked, Within};
use ringfence_engine::types::ShardId;
use ringfence_protocol::native::NodeId;

use super::control::Control;
use super::round_trips::Case;
use super::{Host, Plan};
use crate::Violation;

/// One in this many turns or events is checked. It is prime, so that shards which take turns are all sampled.
const STRIDE: u64 = 17;

pub(super) struct Invariants {
    is_on: bool,
    stride: u64,
    turns: u64,
    events: u64,
}

impl Invariants {
    pub(super) fn new(plan: Plan) -> Invariants {
        Invariants {
            is_on: plan.checks_invariants(),
            // A check visits every partition.
            stride: STRIDE * Case::of(&plan).map_or(1, |it| u64::from(it.partitions / 16) | 1),
            turns: 0,
            events: 0,
        }
    }

    /// Checks a shard whose turn has ended.
    pub(super) fn after_turn(
        &mut self,
        now: u64,
        node: NodeId,
        host: &Host,
        shard: ShardId,
    ) -> Result<(), Violation> {
        self.turns += 1;
        let is_due = self.is_on && self.turns.is_multiple_of(self.stride);
        match &host.process {
            Some(process) if is_due => report(
                now,
                process
                    .shard(shard)
                    .check_invariants()
                    .within(format_args!("node {node}")),
            ),
            _ => Ok(()),
        }
    }

    /// Checks the controller. No commit is skipped, so every partition record is seen.
    pub(super) fn after_event(
        &mut self,
        now: u64,
        control: &Control,
        is_commit: bool,
    ) -> Result<(), Violation> {
        self.events += 1;
        let is_due = self.is_on && (is_commit || self.events.is_multiple_of(self.stride));
        match control.controller() {
            Some(controller) if is_due => report(
                now,
                controller.check_invariants().within(format_args!("controller")),
            ),
            _ => Ok(()),
        }
    }
}

fn report(now: u64, checked: Checked) -> Result<(), Violation> {
    checked.map_err(|broken| Violation(format!("at {} us: {broken}", now / 1_000)))
}
