//! The responses that scenarios keep from their clients, for a time or for good.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::io::ConnId;

use super::Context;
use super::connections::Listener;
use crate::faults::scenario::{Armed, ArmedScenarios};
use crate::listener::call::Seq;
use crate::{BufSlice, MonoTime};

#[derive(Debug)]
struct Delayed {
    frame: Vec<BufSlice>,
    scenario: Arc<Armed>,
}

#[derive(Debug, Default)]
pub(super) struct Withheld {
    /// By the monotonic time at which they are sent.
    delayed: BTreeMap<(MonoTime, ConnId, Seq), Delayed>,
    /// Connections whose requests are dropped. A later one must not overtake the request that hangs.
    hung: BTreeMap<ConnId, Arc<Armed>>,
    /// Connections whose scenario has ended. Their clients have to start over.
    closing: Vec<ConnId>,
}

impl Withheld {
    pub(super) fn delay(
        &mut self,
        cx: &Context<'_>,
        (conn, seq): (ConnId, Seq),
        frame: Vec<BufSlice>,
        scenario: Arc<Armed>,
    ) {
        let is_armed = cx.metadata.scenarios().is_some_and(|it| it.has(&scenario));
        let due = cx.now.instant() + if is_armed { scenario.delay_ns() } else { 0 };
        self.delayed.insert((due, conn, seq), Delayed { frame, scenario });
    }

    pub(super) fn hang(
        &mut self,
        cx: &mut Context<'_>,
        listener: &mut Listener,
        (conn, seq): (ConnId, Seq),
        scenario: Arc<Armed>,
    ) {
        self.hung.retain(|conn, _| listener.peer(*conn).is_some());
        self.hung.insert(conn, scenario);
        listener.skip(cx.now, conn, seq, &mut cx.out.net);
    }

    #[inline]
    pub(super) fn is_hung(&self, conn: ConnId) -> bool {
        !self.hung.is_empty() && self.hung.contains_key(&conn)
    }

    /// Lets the next tick release what belongs to other scenarios than these.
    pub(super) fn keep_only(&mut self, scenarios: &ArmedScenarios) {
        for ((due, conn, seq), it) in std::mem::take(&mut self.delayed) {
            let due = if scenarios.has(&it.scenario) { due } else { MonoTime::ZERO };
            self.delayed.insert((due, conn, seq), it);
        }
        let ended = self.hung.iter().filter(|(_, it)| !scenarios.has(it));
        self.closing = ended.map(|(conn, _)| *conn).collect();
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        if self.closing.is_empty() {
            self.delayed.keys().next().map(|(due, ..)| *due)
        } else {
            Some(MonoTime::ZERO)
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>, listener: &mut Listener) {
        for conn in self.closing.drain(..) {
            self.hung.remove(&conn);
            listener.close(conn, false, &mut cx.out.net);
        }
        while let Some(entry) = self
            .delayed
            .first_entry()
            .filter(|it| it.key().0 <= cx.now.instant())
        {
            let ((_, conn, seq), it) = entry.remove_entry();
            listener.answer(cx.now, conn, seq, it.frame, &mut cx.out.net);
        }
    }
}
