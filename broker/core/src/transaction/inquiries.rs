//! When a leader asks the coordinators about the transactions that are open in its logs.

use std::collections::BTreeMap;

use super::Participation;
use crate::{MonoTime, Now, Offset};

const INTERVAL_MS: u64 = 10_000;
/// For a transaction that the coordinator may not know, as after an election.
const FIRST_INTERVAL_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Inquiries {
    /// The time of the next inquiry, by participation and first offset.
    due: BTreeMap<(Participation, Offset), MonoTime>,
}

impl Inquiries {
    /// Takes all open transactions, and returns those to ask about now.
    pub(crate) fn update(
        &mut self,
        now: Now,
        open: impl Iterator<Item = (Participation, Offset)>,
        is_registered: impl Fn(Participation) -> bool,
    ) -> Vec<Participation> {
        let mut asked = Vec::new();
        let next = open.map(|transaction @ (key, _)| {
            let due = match self.due.get(&transaction) {
                Some(&due) if now.instant() < due => due,
                Some(_) => {
                    asked.push(key);
                    now.instant().after_ms(INTERVAL_MS)
                }
                None if is_registered(key) => now.instant().after_ms(INTERVAL_MS),
                None => now.instant().after_ms(FIRST_INTERVAL_MS),
            };
            (transaction, due)
        });
        self.due = next.collect();
        asked
    }
}
