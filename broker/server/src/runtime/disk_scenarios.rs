//! Turns fault scenarios into rules of a shard's injector, and makes the store meet them.
//!
//! A small record normally touches only the shared journal, and is read from memory. So while a scenario is armed,
//! each append first allocates space in its own segment, and a batch that is to be corrupt is read from its file.
//! A partition's first write then waits for its files too. Under a user's own rules it does not, and meets them later.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_core::faults::plan::MAX_STALL_MS;
use ringfence_core::faults::scenario::{Armed, ArmedScenarios};
use ringfence_core::mailbox::step::Outbox;
use ringfence_core::shard::Shard;
use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::uring::{Injector, Reactor};
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_engine::types::{Now, Offset, PartitionId};
use ringfence_protocol::native::scenario::Kind;

use super::leader_scenarios::LeaderScenarios;
use super::mailbox::Receipt;
use super::user_rules::UserRules;

/// The user's rules count up from 1.
const FIRST_RULE: u32 = 1 << 31;

#[derive(Default)]
pub(super) struct DiskScenarios {
    /// The number of the shard's drive.
    drive: u16,
    armed: Arc<ArmedScenarios>,
    /// By rule id: the faults that its scenario has counted.
    rules: BTreeMap<u32, u64>,
    /// Partitions with a corrupt segment, and its base until it has left memory.
    corrupted: BTreeMap<PartitionId, Option<Offset>>,
    /// Partitions whose damage a scrub since this time has to clear.
    healing: Vec<(PartitionId, i64)>,
    receipts: Vec<Receipt>,
    leaders: LeaderScenarios,
    user_rules: UserRules,
}

fn rule_id(armed: &Armed) -> u32 {
    FIRST_RULE | armed.id()
}

fn always(what: FaultKind) -> Fault {
    Fault::new(what, When::From(0))
}

/// The rule that a scenario needs now, apart from those for single segments.
fn rule(armed: &Armed) -> Option<Fault> {
    let stall = |ms: u32| always(FaultKind::Stall(u64::from(ms) * 1_000_000));
    let of_journal = |fault: Fault| fault.class(FileClass::Journal).kind(OpKind::Write);
    let path = armed.topic().map(|topic| match armed.scenario().partition {
        Some(index) => format!("logs/{}/", PartitionId { topic, index }.dir_name()),
        None => format!("logs/{topic}-"),
    });
    let of_segments = |fault: Fault| Fault {
        path: path.clone(),
        ..fault.class(FileClass::Segment)
    };
    Some(match (armed.kind(), &path) {
        (Kind::DiskFull, _) => {
            of_segments(always(FaultKind::Error(DiskError::NoSpace))).kind(OpKind::Allocate)
        }
        (Kind::SlowDisk, Some(_)) => of_segments(stall(armed.scenario().delay_ms?)).kind(OpKind::Allocate),
        (Kind::SlowDisk, None) => of_journal(stall(armed.scenario().delay_ms?)),
        (Kind::DiskFailure, Some(_)) => {
            of_segments(always(FaultKind::Error(DiskError::Io(libc::EIO)))).kind(OpKind::Allocate)
        }
        (Kind::DiskFailure, None) => of_journal(always(FaultKind::Error(DiskError::Io(libc::EIO)))),
        (Kind::PowerCut, _) if armed.fired() > 0 => of_journal(stall(MAX_STALL_MS)),
        _ => return None,
    })
}

impl DiskScenarios {
    pub(super) fn on_drive(drive: u16) -> DiskScenarios {
        DiskScenarios {
            drive,
            ..DiskScenarios::default()
        }
    }

    /// The receipt is dropped once the change has taken effect.
    pub(super) fn set(
        &mut self,
        now: Now,
        (armed, receipt): (Arc<ArmedScenarios>, Receipt),
        shard: &mut Shard,
        reactor: &mut Reactor,
    ) {
        if !armed.is_down {
            let has_ended = |id: &u32| armed.all.iter().all(|it| rule_id(it) != *id);
            for id in self.rules.keys().copied().filter(has_ended).collect::<Vec<_>>() {
                self.rules.remove(&id);
                // Otherwise the broker would go on handing its partitions over for some seconds.
                shard.forget_shortage(now);
                if let Some(injector) = reactor.injector() {
                    injector.remove(id);
                }
                reactor.end_stalls(id);
            }
        }
        if !armed.is_down && armed.all.iter().all(|it| it.kind() != Kind::CorruptRecord) {
            let since_ms = shard.store_mut().wall_time(now).steady() + 1;
            for at in std::mem::take(&mut self.corrupted).into_keys() {
                shard.release_reads(at);
                self.healing.push((at, since_ms));
            }
        }
        if armed.all.len() < self.armed.all.len() {
            shard.forget_slowness(now);
        }
        shard.set_scenarios(Arc::clone(&armed));
        self.leaders.set(&armed, shard);
        self.armed = armed;
        self.receipts.push(receipt);
    }

    /// Call it in each turn, before the shard's operations are submitted.
    pub(super) fn turn(&mut self, now: Now, shard: &mut Shard, injector: &mut Injector, out: &mut Outbox) {
        // First, because the end of a rule also ends what the scenarios have excused.
        let rules = injector.rules().iter().filter(|it| it.id < FIRST_RULE);
        let failing = self.user_rules.turn(now, rules, shard);
        let (scenarios, own) = (Arc::clone(&self.armed), self.drive);
        for armed in scenarios
            .all
            .iter()
            .filter(|it| !it.kind().hits_requests() && !it.kind().hits_broker())
            .filter(|it| it.scenario().drive.is_none_or(|drive| drive == own))
        {
            let covered: Vec<_> = shard.hosted().filter(|(at, _)| armed.covers(*at)).collect();
            if let Some(fault) = rule(armed) {
                if fault.kind == Some(OpKind::Allocate) {
                    covered
                        .iter()
                        .for_each(|(at, _)| shard.store_mut().forget_preallocation(*at));
                }
                if armed.fails_topic() {
                    covered
                        .iter()
                        .for_each(|(at, _)| _ = shard.store_mut().excuse_failures(*at));
                }
                self.keep_rule(armed, fault, injector);
            } else if armed.kind() == Kind::CorruptRecord {
                for (at, _) in covered
                    .into_iter()
                    .filter(|(_, is_internal)| armed.topic().is_some() || !is_internal)
                {
                    self.corrupt(armed, at, (shard, injector), out);
                }
            }
        }
        self.leaders.turn(shard, own, failing);
        let store = shard.store_mut();
        self.healing.retain(|(at, since_ms)| {
            store.scrub(*at, *since_ms).is_some_and(|scrub| !scrub.done) && !store.losses(*at).is_empty()
        });
        if self.healing.is_empty() {
            self.receipts.clear();
        }
    }

    fn keep_rule(&mut self, armed: &Armed, fault: Fault, injector: &mut Injector) {
        let id = rule_id(armed);
        let counted = self.rules.entry(id).or_insert_with(|| {
            injector.insert(id, fault);
            0
        });
        if let Some(rule) = injector
            .rules()
            .iter()
            .find(|rule| rule.id == id && !armed.kind().is_crash())
        {
            armed.count_faults(rule.fired - std::mem::replace(counted, rule.fired));
        }
    }

    /// Gives the next batch a segment of its own, whose reads flip a bit.
    fn corrupt(
        &mut self,
        armed: &Armed,
        at: PartitionId,
        (shard, injector): (&mut Shard, &mut Injector),
        out: &mut Outbox,
    ) {
        match self.corrupted.get(&at).copied() {
            None => {
                if let Some(base) = shard.store_mut().begin_segment(at, &mut out.disk) {
                    shard.hold_reads(at, base);
                    self.corrupted.insert(at, Some(base));
                }
            }
            Some(Some(base)) if shard.store_mut().evict_segment(at, base, &mut out.disk) => {
                let path = format!("logs/{}/{:020}.log", at.dir_name(), base.0);
                injector.insert(rule_id(armed), always(FaultKind::FlipOnRead).path(&path));
                self.rules.insert(rule_id(armed), 0);
                self.corrupted.insert(at, None);
                shard.release_reads(at);
                armed.count_faults(1);
            }
            Some(_) => {}
        }
    }
}
