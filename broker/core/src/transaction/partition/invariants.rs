//! The invariants of one partition of the transactions topic.

use ringfence_protocol::native::transaction::InquiryRequest;

use super::{Effect, Held, StatePartition};
use crate::testing::invariants::{Checked, Within, ensure};
use crate::transaction::TransactionRequest;
use crate::transaction::entry::Entry;
use crate::transaction::usage::Footprint;

impl StatePartition {
    pub(in crate::transaction) fn check_invariants(&self) -> Checked {
        if self.loader.is_some() {
            return ensure(
                !self.log.has_unsent(),
                "nothing is written before the log is loaded",
            );
        }
        ensure(
            self.held.iter().is_sorted_by_key(|held| held.position),
            "effects wait in log order",
        )?;
        ensure(
            self.held
                .front()
                .is_none_or(|held| !self.log.is_committed(held.position)),
            "an effect waits only for uncommitted records",
        )?;
        self.entries.iter().try_for_each(|(id, entry)| {
            self.check_entry(id, entry)
                .within(format_args!("id {id}: {entry:?}"))
        })?;
        let footprints = self.entries.iter().map(|(id, entry)| Footprint::of(id, entry));
        ensure(
            self.entries.usage().is_sum_of(footprints),
            "the running totals are those of the ids",
        )
    }

    fn check_entry(&self, id: &str, entry: &Entry) -> Checked {
        entry.check_invariants()?;
        for producer_id in entry.producer_ids() {
            let inquiry = TransactionRequest::Inquire(InquiryRequest {
                producer_id,
                ..InquiryRequest::default()
            });
            ensure(
                &*self.entries.subject(&inquiry) == id,
                "an id is found by its producer ids",
            )?;
        }
        let is_ending = entry.state.is_ending();
        ensure(
            self.timers.is_set(id) != is_ending,
            "an id has a deadline unless its transaction is ending",
        )?;
        let is_own = |held: &&Held| matches!(&held.effect, Effect::WriteMarkers(own) if own == id);
        let held = self.held.iter().filter(is_own).count();
        let decisions = usize::from(is_ending) + usize::from(entry.previous().is_some());
        ensure(
            held + self.markers.decisions_of(id) == decisions,
            "each decision has its markers written once",
        )?;
        ensure(
            !is_ending || held > 0 || self.log.is_committed(entry.stored_at),
            "markers are written only for a committed decision",
        )
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::MonoTime;
    use ringfence_engine::types::{Now, ShardId};

    use super::*;
    use crate::coordinator::{Position, Producer, Term, Ticket};
    use crate::limits::budget::Budgets;
    use crate::metadata_cache::{MetadataCache, NodeInfo};
    use crate::settings::Config;
    use crate::testing::invariants::assert_each_breaks;
    use crate::transaction::Context;

    /// The transaction of `a` is aborted, and nothing is committed.
    fn deciding() -> StatePartition {
        let cx = &mut Context {
            now: Now::default(),
            earliest_ms: 0,
            metadata: &MetadataCache::new(NodeInfo::default()),
            config: Config::default().transactions,
            out: &mut Vec::new(),
        };
        let mut partition = StatePartition::new(Term::default(), &Budgets::default().transactions);
        partition.resume_after_load(cx);
        partition.on_producer_id(cx, 7);
        let init = TransactionRequest::Init {
            id: "a".into(),
            timeout_ms: 1_000,
            current: None,
        };
        let abort = TransactionRequest::End {
            id: "a".into(),
            producer: Producer { id: 7, epoch: 0 },
            is_commit: false,
            bumps_epoch: true,
        };
        for (call, request) in (0..).zip([init, abort]) {
            partition.handle(
                cx,
                Ticket {
                    home: ShardId(0),
                    call,
                },
                request,
            );
        }
        partition
    }

    #[test]
    fn each_check_can_fail() {
        assert_each_breaks(
            deciding,
            StatePartition::check_invariants,
            &[
                ("is loaded", |it| {
                    it.loader = StatePartition::new(it.term, it.entries.usage().budget()).loader;
                }),
                ("log order", |it| it.held.swap(0, 1)),
                ("uncommitted", |it| it.held[0].position = Position::default()),
                ("producer ids", |it| {
                    it.entries.get_mut("a").unwrap().producer.id = 8;
                }),
                ("deadline", |it| it.timers.set(&"a".into(), Some(MonoTime(1)))),
                ("running totals", |it| {
                    it.entries
                        .get_mut("a")
                        .unwrap()
                        .partitions
                        .insert(("t".into(), 0));
                }),
                ("written once", |it| it.held.clear()),
                ("committed decision", |it| {
                    it.held.clear();
                    it.write_markers("a".into(), it.entries.get("a").unwrap().decision());
                }),
            ],
        );
    }
}
