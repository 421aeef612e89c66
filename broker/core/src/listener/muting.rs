//! A connection over its quota is muted: nothing of it is dispatched, and no further request is parsed.

use ringfence_engine::io::{ConnId, NetOp};

use super::connection::Slot;
use super::{Incoming, Listener};
use crate::{MonoTime, Now};

impl<S> Listener<S> {
    /// Mutes a connection until a monotonic time. Its responses are still sent.
    ///
    /// A peer that has stopped sending would only keep its place, so its last requests are served at once.
    pub(crate) fn mute(&mut self, id: ConnId, until: MonoTime) {
        if self
            .conns
            .get(&id)
            .is_some_and(|conn| !conn.eof && conn.muted_until < Some(until))
        {
            self.set_muted_until(id, until);
        }
    }

    /// Takes back the request that was just dispatched, and dispatches it again at a monotonic time. This wait outlasts the
    /// peer's input, or a client would escape its quota by closing early.
    pub(crate) fn postpone(&mut self, incoming: Incoming, until: MonoTime) {
        let Some(conn) = self.conns.get_mut(&incoming.conn) else {
            return;
        };
        let Some(Slot::Waiting { reserved, timer, .. }) = conn.slots.pop_back() else {
            unreachable!("a dispatched request has the last slot");
        };
        conn.busy -= reserved;
        conn.frames.push_front((incoming.frame, timer));
        (conn.dispatch_paused, conn.is_postponed) = (true, true);
        self.set_muted_until(incoming.conn, until);
    }

    /// Ends the wait of a connection whose peer has stopped sending, with the next tick.
    pub(super) fn shorten_mute(&mut self, id: ConnId) {
        if self
            .conns
            .get(&id)
            .is_some_and(|conn| conn.muted_until.is_some() && !conn.is_postponed)
        {
            self.set_muted_until(id, MonoTime::ZERO);
        }
    }

    fn set_muted_until(&mut self, id: ConnId, until: MonoTime) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        if let Some(earlier) = conn.muted_until.replace(until) {
            self.muted.remove(&(earlier, id));
        }
        conn.delay_login(until, &self.limits);
        self.muted.insert((until, id));
    }

    /// Resumes the connections that are muted until `due` or earlier.
    pub(crate) fn unmute(&mut self, now: Now, due: MonoTime, net: &mut Vec<NetOp>) {
        while self.muted.first().is_some_and(|(until, _)| *until <= due)
            && let Some((_, id)) = self.muted.pop_first()
        {
            if let Some(conn) = self.conns.get_mut(&id) {
                (conn.muted_until, conn.is_postponed) = (None, false);
                self.resume_dispatch(id);
                self.proceed(now, id, net);
            }
        }
    }
}
