//! Responses, which leave in request order.

use ringfence_engine::io::{ConnId, NetOp};

use super::Listener;
use super::connection::{Slot, Stage};
use crate::listener::call::Seq;
use crate::stats::stages::ProduceTimes;
use crate::{BufSlice, Now};

impl<S> Listener<S> {
    /// Queues the response to a request.
    pub(crate) fn answer(
        &mut self,
        now: Now,
        id: ConnId,
        seq: Seq,
        response: Vec<BufSlice>,
        net: &mut Vec<NetOp>,
    ) {
        let bytes = response.iter().map(|piece| piece.len()).sum();
        self.settle(now, id, seq, Some(response), bytes, net);
    }

    /// Sends a frame that answers no request. It counts like a response, but waits for none.
    pub(crate) fn push(&mut self, now: Now, id: ConnId, bufs: Vec<BufSlice>, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id).filter(|it| it.stage == Stage::Open) else {
            return;
        };
        let bytes = bufs.iter().map(|piece| piece.len()).sum();
        conn.add_unsent(now, bytes);
        conn.held += bytes;
        conn.busy += bytes;
        conn.response_bytes += bytes;
        self.response_bytes += bytes;
        if conn.armed > conn.hard_deadline() {
            self.arm(id);
        }
        self.hold(bytes);
        net.push(NetOp::Send { conn: id, bufs });
    }

    /// Completes a request that has no response.
    pub(crate) fn skip(&mut self, now: Now, id: ConnId, seq: Seq, net: &mut Vec<NetOp>) {
        self.settle(now, id, seq, None, 0, net);
    }

    fn settle(
        &mut self,
        now: Now,
        id: ConnId,
        seq: Seq,
        response: Option<Vec<BufSlice>>,
        bytes: usize,
        net: &mut Vec<NetOp>,
    ) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let Some(slot) = conn.slot_mut(seq) else {
            return;
        };
        let Slot::Waiting {
            reserved,
            timer,
            acknowledged,
        } = *slot
        else {
            return;
        };
        if let Some(timer) = timer {
            self.stats.request_latencies.record(timer, now.instant());
        }
        *slot = match response {
            Some(bufs) => Slot::Ready {
                bufs,
                bytes,
                acknowledged,
            },
            None => Slot::NoResponse,
        };
        conn.in_flight -= 1;
        conn.held += bytes;
        conn.held -= reserved;
        conn.busy = conn.busy - reserved + bytes;
        conn.response_bytes += bytes;
        self.response_bytes += bytes;
        conn.last_activity = now.instant();
        let ready = conn.take_ready(now);
        if conn.is_login_queued && conn.slots.is_empty() {
            conn.is_login_queued = false;
            conn.delay_login(now.instant(), &self.limits);
        }
        if !ready.is_empty() {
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
        self.listings.on_response((id, seq), &mut self.runnable);
        self.rebalances.on_response((id, seq));
        self.resume_dispatch(id);
        self.count(self.in_flight - 1);
        self.proceed(now, id, net);
    }

    /// Records the stages of a produce whose response comes next. The last stage ends when that is sent.
    #[inline]
    pub(crate) fn time_produce(&mut self, id: ConnId, seq: Seq, times: ProduceTimes) {
        let slot = self.conns.get_mut(&id).and_then(|conn| conn.slot_mut(seq));
        if let Some(Slot::Waiting {
            timer: Some(timer),
            acknowledged,
            ..
        }) = slot
        {
            self.stats.produce_stages.on_acknowledged(timer.started(), times);
            *acknowledged = Some(times.acknowledged);
        }
    }

    /// Records that `bytes` were sent to the peer.
    pub(crate) fn sent(&mut self, now: Now, id: ConnId, bytes: usize, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.sent += bytes as u64;
        while let Some(&(end, acknowledged)) = conn.unsent_produces.front()
            && end <= conn.sent
        {
            conn.unsent_produces.pop_front();
            self.stats.produce_stages.on_sent(acknowledged, now.instant());
        }
        let freed = bytes.min(conn.held.own());
        conn.unsent = (conn.unsent.0.saturating_sub(bytes), now.instant());
        conn.held -= freed;
        conn.busy = conn.busy.saturating_sub(freed);
        let of_responses = bytes.min(conn.response_bytes);
        conn.response_bytes -= of_responses;
        self.response_bytes -= of_responses;
        conn.last_activity = now.instant();
        self.resume_dispatch(id);
        self.stats.sent_bytes.add(bytes as u64);
        self.release(freed);
        self.proceed(now, id, net);
    }

    /// Resumes dispatch on a connection that is back within its budget.
    #[inline]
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
    #[inline]
    pub(crate) fn charge(&mut self, id: ConnId, seq: Seq, bytes: usize) {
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
