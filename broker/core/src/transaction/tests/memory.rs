//! `transaction.memory.bytes`, held against the allocator's count.

use super::rig::Rig;
use super::*;
use crate::settings::memory::StateKind;

const LIMIT: usize = 1 << 20;

impl Rig {
    fn begin(&mut self, id: &str, partitions: i32) -> Result<(), GroupError> {
        let producer = self.init(id)?;
        let partitions = (0..partitions).map(|index| ("t".repeat(249), index)).collect();
        self.call(TransactionRequest::Add {
            id: id.into(),
            producer,
            partitions,
        })
        .map(drop)
    }

    /// Creates ids of this length until one is refused, and returns their number.
    fn fill(&mut self, length: usize) -> usize {
        let mut refusals = (0..10_000).filter_map(|n| Some((n, self.init(&format!("{n:length$}")).err()?)));
        let (count, error) = refusals.next().expect("a refusal");
        assert_eq!(
            error,
            GroupError::INVALID_REQUEST.because(StateKind::Transactions.refusal())
        );
        count
    }

    fn assert_weighs_its_memory(mut self) {
        let used = self.coordinator.budget.used();
        let freed = allocation_counter::measure(|| self.coordinator.partitions.clear());
        let real = freed.bytes_current.unsigned_abs() as usize;
        assert!(
            (LIMIT / 8..=used).contains(&real) && used <= LIMIT,
            "{real} bytes weigh {used}"
        );
        assert_eq!(self.coordinator.budget.used(), 0);
    }
}

#[test]
fn ids_stop_at_the_limit_and_load_within_it() {
    for length in [4, 36, 360, 32_000] {
        let mut rig = Rig::new(LIMIT);
        let count = rig.fill(length);
        let (mut log, mut loaded) = (Some(rig.log.clone()), None);
        let load =
            allocation_counter::measure(|| loaded = log.take().map(|log| Rig::load(LIMIT, log, rig.end)));
        assert!(load.bytes_max < LIMIT as u64, "{load:?}");
        assert_eq!(loaded.unwrap().fill(length), count);
        rig.assert_weighs_its_memory();
    }
}

#[test]
fn large_transactions_wait_for_room_while_small_ones_run() {
    let mut rig = Rig::new(LIMIT);
    assert!(!rig.begin("first", 800).unwrap_err().is_transient());
    rig.begin("first", 760).unwrap();
    assert!(rig.begin("second", 700).unwrap_err().is_transient());
    rig.begin("small", 20).unwrap();
    assert_eq!(rig.coordinator.open_transactions(), 2);
    rig.pass(10_000);
    assert_eq!(rig.coordinator.open_transactions(), 0);
    rig.begin("second", 700).unwrap();
    rig.assert_weighs_its_memory();
}

#[test]
fn stored_ids_beyond_the_budget_load_and_work_until_they_expire() {
    let mut generous = Rig::new(4 * LIMIT);
    generous.init("old").unwrap();
    let count = generous.fill(3_000);
    let mut rig = Rig::load(LIMIT, generous.log, generous.end);
    assert_eq!(rig.fill(3_000), count);
    rig.begin("old", 20).unwrap();
    (0..3).for_each(|_| rig.pass(8 * 86_400_000));
    assert_eq!(rig.coordinator.budget.used(), 0);
    rig.init("new").unwrap();
}

#[test]
fn an_id_stays_for_the_longest_expiration_of_all_brokers() {
    const DAY_MS: u64 = 86_400_000;
    let mut rig = Rig::new(LIMIT);
    let agreed = crate::settings::lifetimes::Lifetimes::of(|_| Some(20 * DAY_MS));
    rig.metadata.set_lifetimes(agreed);
    rig.init("old").unwrap();
    rig.pass(19 * DAY_MS);
    assert_ne!(rig.coordinator.budget.used(), 0);
    rig.pass(2 * DAY_MS);
    assert_eq!(rig.coordinator.budget.used(), 0);
}

#[test]
fn a_transaction_does_not_wait_for_the_room_of_idle_ids() {
    let mut rig = Rig::new(LIMIT);
    rig.init("old").unwrap();
    rig.fill(3_000);
    assert!(!rig.begin("old", 100).unwrap_err().is_transient());
    rig.begin("old", 20).unwrap();
}
