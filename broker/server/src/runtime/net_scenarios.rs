//! Carries out the fault scenarios that delay what a shard sends, or pause its thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ringfence_core::faults::scenario::{Armed, ArmedScenarios};
use ringfence_core::shard::Shard;
use ringfence_engine::io::NetOp;
use ringfence_engine::types::Now;
use ringfence_protocol::native::scenario::Kind;

#[derive(Default)]
pub(super) struct NetScenarios {
    slow: Option<Arc<Armed>>,
    partition: Option<Arc<Armed>>,
    pause: Option<Arc<Armed>>,
    /// In the order of submission, each with the time at which it leaves.
    delayed: VecDeque<(u64, NetOp)>,
    /// Sends to other brokers. As TCP would, they arrive when the partition ends.
    cut: Vec<NetOp>,
    /// An operation may have to wait.
    is_active: bool,
}

/// Whether an operation must not overtake the sends before it.
fn is_ordered(op: &NetOp) -> bool {
    matches!(
        op,
        NetOp::Send { .. } | NetOp::Close { abort: false, .. } | NetOp::Release { .. }
    )
}

fn is_for_peer(shard: &Shard, op: &NetOp) -> bool {
    matches!(op, NetOp::Send { conn, .. } if shard.is_peer(*conn))
}

impl NetScenarios {
    pub(super) fn set(&mut self, armed: &ArmedScenarios) {
        let last = |kind| armed.all.iter().rfind(|it| it.kind() == kind).cloned();
        self.slow = last(Kind::SlowNetwork);
        self.partition = last(Kind::PartitionNetwork);
        self.pause = last(Kind::PauseBroker);
        self.is_active = true;
    }

    /// The earlier of `wake` and this component's next deadline.
    #[inline]
    pub(super) fn wake(&self, wake: Option<u64>, now: impl Fn() -> Now) -> Option<u64> {
        if !self.is_active {
            return wake;
        }
        let pause = self
            .pause
            .as_ref()
            .map(|armed| armed.next_pause(now().mono).start);
        let send = self.delayed.front().map(|(due, _)| *due);
        [wake, pause, send].into_iter().flatten().min()
    }

    /// Blocks the thread during a pause.
    #[inline]
    pub(super) fn pause(&self, now: impl Fn() -> Now) {
        if let Some(armed) = &self.pause {
            std::thread::sleep(Duration::from_nanos(armed.pause_left(now().mono)));
        }
    }

    /// Replaces a turn's operations with those that are due.
    #[inline]
    pub(super) fn filter(&mut self, now: Now, shard: &Shard, ops: &mut Vec<NetOp>) {
        if self.is_active {
            self.delay(now, ops);
            self.cut_off(shard, ops);
            self.is_active = self.slow.is_some() || self.partition.is_some() || self.pause.is_some();
        }
    }

    fn delay(&mut self, now: Now, ops: &mut Vec<NetOp>) {
        let due = now.mono + self.slow.as_ref().map_or(0, |armed| armed.delay_ns());
        let before = self.delayed.len();
        self.delayed
            .extend(ops.extract_if(.., |op| is_ordered(op)).map(|op| (due, op)));
        let leaving = match &self.slow {
            Some(armed) => {
                armed.count_faults((self.delayed.len() - before) as u64);
                self.delayed
                    .iter()
                    .take_while(|(due, _)| *due <= now.mono)
                    .count()
            }
            None => self.delayed.len(),
        };
        ops.extend(self.delayed.drain(..leaving).map(|(_, op)| op));
    }

    fn cut_off(&mut self, shard: &Shard, ops: &mut Vec<NetOp>) {
        // Those of closed connections would pin their buffers.
        self.cut.retain(|op| is_for_peer(shard, op));
        let Some(armed) = &self.partition else {
            ops.splice(..0, self.cut.drain(..));
            return;
        };
        let before = self.cut.len();
        self.cut.extend(ops.extract_if(.., |op| is_for_peer(shard, op)));
        armed.count_faults((self.cut.len() - before) as u64);
    }
}
