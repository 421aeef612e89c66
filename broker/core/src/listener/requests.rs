//! From received bytes to dispatched request frames.

use ringfence_engine::io::buf::AppendBuf;
use ringfence_engine::io::{ConnId, NetOp};
use ringfence_protocol::native::FrameError;

use super::assembler::{Assembler, Step};
use super::backpressure::{fits, is_worth_waiting};
use super::connection::{Slot, Stage};
use super::{Incoming, Listener, WARNING_INTERVAL_MS};
use crate::listener::call::Seq;
use crate::settings::Limits;
use crate::stats::latency::Timer;
use crate::{BufSlice, MonoTime, Now};

/// The slowest tolerated sender: a frame's deadline is the base timeout plus one second per this many bytes.
const SLOWEST_BYTES_PER_SECOND: u64 = 1 << 20;

fn frame_deadline(now: Now, limits: &Limits, len: usize) -> MonoTime {
    let seconds = (len as u64).div_ceil(SLOWEST_BYTES_PER_SECOND);
    now.instant()
        .after_ms(limits.handshake_ms.saturating_add(seconds * 1000))
}

impl<S> Listener<S> {
    /// Handles bytes from the network, or those left over from a handover.
    pub(crate) fn received(&mut self, now: Now, id: ConnId, data: &[u8], net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        self.stats.received_bytes.add(data.len() as u64);
        conn.last_activity = now.instant();
        if conn.stage == Stage::Closing || conn.eof {
            return;
        }
        if conn.paused || conn.stage == Stage::Leaving || conn.assembler.has_backlog() {
            conn.assembler.keep(data);
            conn.held += data.len();
            conn.stop_reading(id, net);
            return self.hold_backlog(data.len(), net);
        }
        self.feed(now, id, data, net);
    }

    /// Takes back a buffer from [`Listener::lend_buffers`], with the received bytes appended.
    pub(crate) fn filled(&mut self, now: Now, id: ConnId, buf: AppendBuf, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.last_activity = now.instant();
        if conn.stage == Stage::Closing {
            return;
        }
        let (arrived, step) = conn.assembler.filled(buf);
        self.stats.received_bytes.add(arrived as u64);
        if let Step::Whole(frame) = step {
            self.complete(now, id, frame);
        }
        self.feed(now, id, &[], net);
    }

    /// Lets the driver read the rest of large frames directly into their buffers. Call it after all events of a turn,
    /// because a buffer that is lent out cannot take bytes from [`Listener::received`].
    pub(crate) fn lend_buffers(&mut self, net: &mut Vec<NetOp>) {
        for id in self.large.drain(..) {
            let Some(conn) = self.conns.get_mut(&id) else {
                continue;
            };
            if conn.stage != Stage::Open || conn.eof {
                continue;
            }
            if let Some((buf, len)) = conn.assembler.lend() {
                net.push(NetOp::Fill { conn: id, buf, len });
            }
        }
    }

    #[inline]
    fn complete(&mut self, now: Now, id: ConnId, frame: BufSlice) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.frame_deadline = None;
        conn.in_flight += 1;
        if conn.frames.is_empty() {
            self.runnable.push_back(id);
        }
        let timer = Timer::start(now.instant(), conn.assembler.protocol(), &frame);
        conn.frames.push_back((frame, timer));
        self.count(self.in_flight + 1);
    }

    /// Extracts frames from `data` until it is consumed or a limit is reached. The rest goes to the backlog.
    pub(super) fn feed(&mut self, now: Now, id: ConnId, mut data: &[u8], net: &mut Vec<NetOp>) {
        while let Some((step, is_starved)) = self.parse(now, id, &mut data) {
            match step {
                Step::More | Step::Announced { .. } => break,
                Step::Started { .. } => {}
                Step::Whole(frame) => {
                    self.complete(now, id, frame);
                    if data.is_empty()
                        && self
                            .conns
                            .get(&id)
                            .is_some_and(|conn| conn.may_read(&self.limits))
                    {
                        break;
                    }
                }
                Step::Blocked => return self.block(id, data, is_starved, net),
                Step::Garbage(error) => return self.refuse(now, id, error, net),
            }
        }
        self.arm(id);
    }

    /// Runs one step of a connection's assembler, and reserves the memory that it took. Also returns whether only the
    /// shard's budget stopped it.
    fn parse(&mut self, now: Now, id: ConnId, data: &mut &[u8]) -> Option<(Step, bool)> {
        let (free, in_progress) = (self.free_bytes(), self.held - self.backlog_bytes);
        let (limits, conn) = (&self.limits, self.conns.get_mut(&id)?);
        let at_request_limit = self.in_flight.saturating_sub(self.fetches) >= limits.max_requests;
        let (max_frame, _) = conn.request_limits(limits);
        // A first frame is small and must get through however busy the shard is.
        let greeting = matches!(conn.stage, Stage::Greeting { .. });
        let (deposit, is_new) = (conn.assembler.deposit(), conn.assembler.is_between_frames());
        let (free, address_room) =
            if is_worth_waiting(in_progress.saturating_sub(deposit), limits.max_shard_bytes) {
                (free, conn.address_room(limits))
            } else {
                (usize::MAX, usize::MAX)
            };
        let mut is_starved = false;
        let step = if conn.may_read(limits) {
            conn.assembler.feed(data, max_frame, |len| {
                let has_own = len
                    <= limits
                        .max_connection_bytes
                        .saturating_sub(conn.held.own() - deposit);
                // One request may be larger than the share.
                let is_over_share =
                    len.min(limits.max_shard_bytes / 4) > address_room.saturating_add(deposit);
                // Brokers need no room: the produces that hold it wait for their fetches and acknowledgements.
                let has_room = conn.is_broker
                    || (!at_request_limit
                        && !is_over_share
                        && fits(len, free.saturating_add(deposit), limits.max_shard_bytes));
                is_starved = has_own && !has_room;
                greeting || (has_own && has_room)
            })
        } else {
            Step::Blocked
        };
        let taken = match &step {
            Step::Started { len } => *len,
            Step::Whole(frame) if is_new => frame.len(),
            _ => conn.assembler.deposit(),
        };
        match step {
            Step::More if conn.assembler.wants_fill() => self.large.push(id),
            Step::Announced { len } | Step::Started { len } => {
                conn.frame_deadline
                    .get_or_insert_with(|| frame_deadline(now, limits, len));
            }
            // The wait for room is not the peer's fault.
            Step::Blocked if is_new => {
                conn.frame_deadline = None;
                self.backlog_bytes += conn.assembler.return_deposit();
            }
            _ => {}
        }
        if taken != deposit {
            conn.held += taken - deposit;
            self.hold(taken - deposit);
        }
        Some((step, is_starved))
    }

    #[cold]
    fn refuse(&mut self, now: Now, id: ConnId, error: FrameError, net: &mut Vec<NetOp>) {
        self.stats.malformed.add(1);
        // Log the reason, because the client sees only a disconnect. The rate limit keeps garbage from flooding the
        // log.
        if let Some(conn) = self
            .conns
            .get(&id)
            .filter(|_| self.malformed_muted_until <= now.instant())
        {
            self.malformed_muted_until = now.instant().after_ms(WARNING_INTERVAL_MS);
            let cause = match (conn.login_deadline, conn.expects_token) {
                (None, _) => "invalid request length, or above socket.request.max.bytes",
                (_, true) => "its token is too large; let the identity provider put fewer claims into it",
                (_, false) => {
                    "invalid request length, or too large before a login; check the client's security.protocol"
                }
            };
            tracing::warn!(peer = %conn.peer, %error, "closing a connection: {cause} (this message is rate-limited)");
        }
        match self.conns.get_mut(&id).filter(|conn| conn.in_flight > 0) {
            Some(conn) => {
                conn.assembler = Assembler::new(conn.assembler.protocol());
                self.end_of_input(id, net);
            }
            None => self.close(id, true, net),
        }
    }

    pub(crate) fn may_have_frames(&self) -> bool {
        !self.runnable.is_empty() || !self.deferred.is_empty()
    }

    fn next_runnable(&mut self) -> Option<ConnId> {
        if self.deferred.is_empty() || self.is_full_of_responses() {
            self.runnable.pop_front()
        } else {
            self.progress.on_advance();
            self.deferred.pop_front()
        }
    }

    /// Dispatches the next complete frame, round-robin over the connections.
    #[inline]
    pub(crate) fn next_frame(&mut self) -> Option<Incoming> {
        let is_full = self.is_full_of_responses();
        while let Some(id) = self.next_runnable() {
            let Some(conn) = self.conns.get_mut(&id) else {
                continue;
            };
            if conn.is_too_busy(&self.limits) || conn.muted_until.is_some() {
                // Stop serving a peer that does not read its responses, or it would exhaust the shard's budget.
                conn.dispatch_paused = true;
                continue;
            }
            if is_full && !conn.is_broker && matches!(conn.stage, Stage::Open | Stage::Closing) {
                // Small requests that were read together may each have a large response.
                self.deferred.push_back(id);
                continue;
            }
            let Some((frame, timer)) = conn.frames.pop_front() else {
                continue;
            };
            let seq = Seq(conn.first + conn.slots.len() as u64);
            if timer.is_some_and(|timer| !self.listings.admits(timer.api(), (id, seq))) {
                conn.frames.push_front((frame, timer));
                continue;
            }
            if !conn.frames.is_empty() {
                self.runnable.push_back(id);
            }
            conn.busy += frame.len();
            conn.slots.push_back(Slot::Waiting {
                reserved: frame.len(),
                timer,
                acknowledged: None,
            });
            return Some(Incoming {
                conn: id,
                seq,
                frame,
                greeted: matches!(conn.stage, Stage::Open),
                protocol: conn.assembler.protocol(),
            });
        }
        None
    }
}
