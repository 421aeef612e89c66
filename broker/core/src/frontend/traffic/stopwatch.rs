//! Measures request time without a clock: a step of the shard lasts until the next one of its turn begins.

use std::sync::Arc;

use ringfence_engine::io::ConnId;

use super::Account;
use crate::limits::quota::Resource;

#[derive(Debug, Default)]
pub(crate) struct Stopwatch {
    began_at: u64,
    /// The requests and responses of the current step whose clients have a quota on their time.
    timed: Vec<(ConnId, Arc<Account>)>,
}

impl Stopwatch {
    pub(crate) fn time(&mut self, now: u64, conn: ConnId, account: &Arc<Account>) {
        if account.bucket(Resource::RequestTime).is_some() {
            self.began_at = now;
            self.timed.push((conn, Arc::clone(account)));
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.timed.is_empty()
    }

    /// Charges the step that has ended in equal shares, and returns who was charged.
    pub(crate) fn stop(&mut self, now: u64) -> Vec<(ConnId, Arc<Account>)> {
        let share = now.saturating_sub(self.began_at) / self.timed.len().max(1) as u64;
        self.timed
            .iter()
            .for_each(|(_, account)| account.charge(now, Resource::RequestTime, share));
        std::mem::take(&mut self.timed)
    }

    /// The shard may sleep before its next step.
    pub(crate) fn discard(&mut self) {
        self.timed.clear();
    }
}
