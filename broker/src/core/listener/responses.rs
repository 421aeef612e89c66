//! Responses, which leave in request order.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::{ConnId, NetOp};
use ringfence_engine::types::Now;

use super::Listener;
use super::connection::Slot;
use crate::core::call::Seq;

impl<S> Listener<S> {
    /// Queues the response to a request.
    pub fn answer(&mut self, now: Now, id: ConnId, seq: Seq, response: Vec<BufSlice>, net: &mut Vec<NetOp>) {
        let bytes = response.iter().map(|piece| piece.len()).sum();
        self.settle(now, id, seq, Slot::Ready(response), bytes, net);
    }

    /// Completes a request that has no response.
    pub fn skip(&mut self, now: Now, id: ConnId, seq: Seq, net: &mut Vec<NetOp>) {
        self.settle(now, id, seq, Slot::NoResponse, 0, net);
    }

    fn settle(&mut self, now: Now, id: ConnId, seq: Seq, with: Slot, bytes: usize, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let Some(slot) = conn.slot_mut(seq) else {
            return;
        };
        let Slot::Waiting { reserved, timer } = *slot else {
            return;
        };
        if let Some(timer) = timer {
            self.stats.request_latencies.record(timer, now.mono);
        }
        *slot = with;
        conn.in_flight -= 1;
        conn.held += bytes;
        conn.held -= reserved;
        conn.busy = conn.busy - reserved + bytes;
        conn.response_bytes += bytes;
        self.response_bytes += bytes;
        conn.last_activity = now.mono;
        let mut ready = Vec::new();
        while let Some(Slot::Ready(_) | Slot::NoResponse) = conn.slots.front() {
            conn.first += 1;
            match conn.slots.pop_front() {
                Some(Slot::Ready(bufs)) if ready.is_empty() => ready = bufs,
                Some(Slot::Ready(bufs)) => ready.extend(bufs),
                _ => {}
            }
        }
        if !ready.is_empty() {
            let (before, since) = conn.unsent;
            conn.unsent = (
                before + ready.iter().map(|piece| piece.len()).sum::<usize>(),
                if before == 0 { now.mono } else { since },
            );
            if conn.armed > conn.hard_deadline() {
                self.arm(id);
            }
            net.push(NetOp::Send {
                conn: id,
                bufs: ready,
            });
        }
        self.hold(bytes);
        self.release(reserved);
        self.resume_dispatch(id);
        self.count(self.in_flight - 1);
        self.proceed(now, id, net);
    }

    /// Records that `bytes` were sent to the peer.
    pub fn sent(&mut self, now: Now, id: ConnId, bytes: usize, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let freed = bytes.min(conn.held.own());
        conn.unsent = (conn.unsent.0.saturating_sub(bytes), now.mono);
        conn.held -= freed;
        conn.busy = conn.busy.saturating_sub(freed);
        let of_responses = bytes.min(conn.response_bytes);
        conn.response_bytes -= of_responses;
        self.response_bytes -= of_responses;
        conn.last_activity = now.mono;
        self.resume_dispatch(id);
        self.stats.sent_bytes.add(bytes as u64);
        self.release(freed);
        self.proceed(now, id, net);
    }

    /// Resumes dispatch on a connection that is back within its budget.
    pub(super) fn resume_dispatch(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id)
            && conn.dispatch_paused
            && !conn.is_too_busy(&self.limits)
        {
            conn.dispatch_paused = false;
            self.runnable.push_back(id);
        }
    }

    /// Charges a request in progress for memory beyond its frame.
    pub fn charge(&mut self, id: ConnId, seq: Seq, bytes: usize) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        if let Some(Slot::Waiting { reserved, .. }) = conn.slot_mut(seq) {
            *reserved += bytes;
            conn.held += bytes;
            conn.busy += bytes;
            self.hold(bytes);
        }
    }
}
