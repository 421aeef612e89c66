//! Tells when this broker has all metadata that the controller had at a given time.

use tokio::sync::watch;

/// What the response to a heartbeat carried.
#[derive(Debug, Clone, Copy)]
pub(super) enum Carried {
    LastPage,
    EarlierPage,
    Nothing,
}

#[derive(Debug, Default)]
pub(super) struct Freshness {
    /// When the last heartbeat that left nothing to fetch was sent, in monotonic nanoseconds.
    as_of: watch::Sender<u64>,
}

impl Freshness {
    /// `is_latest` is false if another heartbeat was sent since, which ends this one even if there are changes.
    pub(super) fn on_response(&self, sent_at: u64, carried: Carried, is_latest: bool) {
        if matches!(
            (carried, is_latest),
            (Carried::LastPage, _) | (Carried::Nothing, true)
        ) {
            self.as_of.send_replace(sent_at);
        }
    }

    /// Completes once the updates up to `time` are queued for the control loop.
    pub(super) async fn passed(&self, time: u64) {
        // Cannot fail: `self` has the sender.
        let _ = self.as_of.subscribe().wait_for(|as_of| *as_of > time).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn only_a_later_heartbeat_that_leaves_nothing_to_fetch_ends_the_wait() {
        for (sent_at, carried, is_latest, ends) in [
            (9, Carried::LastPage, true, false),
            (11, Carried::EarlierPage, true, false),
            (11, Carried::Nothing, false, false),
            (11, Carried::Nothing, true, true),
            (11, Carried::LastPage, false, true),
        ] {
            let (freshness, mut cx) = (Freshness::default(), Context::from_waker(Waker::noop()));
            let mut passed = pin!(freshness.passed(10));
            assert!(passed.as_mut().poll(&mut cx).is_pending());
            freshness.on_response(sent_at, carried, is_latest);
            assert_eq!(passed.poll(&mut cx).is_ready(), ends, "{sent_at} {carried:?}");
        }
    }
}
