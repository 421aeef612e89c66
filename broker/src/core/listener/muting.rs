//! A connection over its quota is muted: nothing of it is dispatched, and no further request is read.

use ringfence_engine::io::{ConnId, NetOp};
use ringfence_engine::types::Now;

use super::Listener;

impl<S> Listener<S> {
    /// Mutes a connection until a monotonic time. Its responses are still sent.
    pub(crate) fn mute(&mut self, id: ConnId, until: u64) {
        if let Some(conn) = self
            .conns
            .get_mut(&id)
            .filter(|conn| conn.muted_until < Some(until))
        {
            if let Some(earlier) = conn.muted_until.replace(until) {
                self.muted.remove(&(earlier, id));
            }
            self.muted.insert((until, id));
        }
    }

    /// Resumes the connections that are muted until `due` or earlier.
    pub(crate) fn unmute(&mut self, now: Now, due: u64, net: &mut Vec<NetOp>) {
        while self.muted.first().is_some_and(|(until, _)| *until <= due)
            && let Some((_, id)) = self.muted.pop_first()
        {
            if let Some(conn) = self.conns.get_mut(&id) {
                conn.muted_until = None;
                self.resume_dispatch(id);
                self.proceed(now, id, net);
            }
        }
    }
}
