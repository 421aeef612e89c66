//! The fetches that wait for one queue. New records wake one at a time, because the first may take them all.

use std::collections::VecDeque;

use crate::MonoTime;
use crate::listener::call::CallRef;
use crate::share::context::Context;
use crate::share::message::SessionEvent;

#[derive(Debug, Clone, Copy)]
pub(super) enum Wait {
    /// For the coordinator's verdict at this time or later.
    Verdict(MonoTime),
    /// For records of at least so many bytes.
    Records(usize),
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    waiting: VecDeque<(CallRef, Wait)>,
    /// It was woken for records, and will either visit or leave.
    woken: Option<CallRef>,
}

fn wake(cx: &mut Context<'_>, request: CallRef) {
    cx.tell_session(request, SessionEvent::Woken(cx.shard));
}

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, request: CallRef, wait: Wait) {
        self.waiting.push_back((request, wait));
    }

    pub(super) fn remove(&mut self, request: CallRef) {
        self.woken.take_if(|woken| *woken == request);
        self.waiting.retain(|(waiting, _)| *waiting != request);
    }

    pub(super) fn wake_all(&mut self, cx: &mut Context<'_>, is_over: impl Fn(Wait) -> bool) {
        self.waiting.retain(|(request, wait)| {
            let is_over = is_over(*wait);
            if is_over {
                wake(cx, *request);
            }
            !is_over
        });
    }

    /// Wakes the first for which so many available bytes are enough.
    pub(super) fn wake_one(&mut self, cx: &mut Context<'_>, bytes: usize) {
        let is_enough = |(_, wait): &(CallRef, Wait)| matches!(wait, Wait::Records(least) if *least <= bytes);
        if self.woken.is_none()
            && let Some(at) = self.waiting.iter().position(is_enough)
            && let Some((request, _)) = self.waiting.remove(at)
        {
            self.woken = Some(request);
            wake(cx, request);
        }
    }
}
