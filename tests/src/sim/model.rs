//! The in-memory model: what a partition must contain, and which states a crash may leave.
//!
//! A partition is a list of changes in the order in which they were accepted. A prefix is acknowledged and must survive
//! a crash; any prefix of the rest may survive. The log start is tracked separately, because retention also moves it.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfence_engine::store::LogSettings;
use ringfence_engine::types::PartitionId;

use super::Violation;

/// Identity of a batch of an idempotent producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sequence {
    /// Producer id.
    pub id: i64,
    /// Epoch of the id.
    pub epoch: i16,
    /// Sequence of the first record.
    pub first: i32,
    /// Sequence of the last record.
    pub last: i32,
}

/// One batch as the store must serve it.
#[derive(Debug, Clone)]
pub(super) struct Batch {
    /// Offset of the first record.
    pub base: u64,
    /// Offset after the last record.
    pub end: u64,
    /// The bytes, with base offset and leader epoch assigned.
    pub bytes: Arc<[u8]>,
    /// Timestamp of all its records.
    pub time: i64,
    /// The producer identity, if the producer is idempotent.
    pub sequence: Option<Sequence>,
}

/// One change to a partition.
#[derive(Debug, Clone)]
pub(super) enum Change {
    Append(Batch),
    Epoch(u32),
    Truncate(u64),
    /// Damaged offsets are given up.
    GiveUp {
        from: u64,
        to: u64,
    },
    /// The lost records from `end` on are given up; `epoch` is the partition's epoch at that time.
    AcceptLoss {
        end: u64,
        epoch: u32,
    },
    Drop,
}

/// Content of a partition after some changes.
#[derive(Debug, Clone, Default)]
pub(super) struct State {
    /// All batches since the partition was created, including those below the log start.
    pub batches: Vec<Batch>,
    /// Epochs and their start offsets, both increasing.
    pub epochs: Vec<(u32, u64)>,
    /// Next offset.
    pub end: u64,
    /// The partition is deleted.
    pub dropped: bool,
    /// The log was truncated, so the store may have lost producer state.
    pub truncated: bool,
    /// Ranges that were given up, and are served as gaps.
    gaps: Vec<(u64, u64)>,
}

impl State {
    fn apply(&mut self, change: &Change) {
        match change {
            Change::Append(batch) => {
                self.end = batch.end;
                self.batches.push(batch.clone());
            }
            Change::Epoch(epoch) => {
                // An epoch without records is replaced by the next one at the same offset.
                self.epochs.retain(|(_, start)| *start < self.end);
                self.epochs.push((*epoch, self.end));
            }
            Change::Truncate(offset) => {
                self.batches.retain(|batch| batch.base < *offset);
                self.epochs.retain(|(_, start)| start < offset);
                self.end = self.batches.last().map_or(*offset, |batch| batch.end);
                self.truncated = true;
                self.truncate_gaps();
            }
            Change::GiveUp { from, to } => self.gaps.push((*from, *to)),
            Change::AcceptLoss { end, epoch } => {
                self.batches.retain(|batch| batch.base < *end);
                self.epochs.retain(|(known, _)| known < epoch);
                self.epochs.push((*epoch, *end));
                self.end = *end;
                self.truncate_gaps();
            }
            Change::Drop => self.dropped = true,
        }
    }

    fn truncate_gaps(&mut self) {
        let end = self.end;
        self.gaps.iter_mut().for_each(|(_, to)| *to = end.min(*to));
        self.gaps.retain(|(from, to)| from < to);
    }

    /// The range given up that holds `offset`.
    fn gap_at(&self, offset: u64) -> Option<(u64, u64)> {
        let mut gaps = self.gaps.iter().copied();
        gaps.find(|(from, to)| (*from..*to).contains(&offset))
    }

    /// The current leader epoch; 0 before the first.
    #[must_use]
    pub(super) fn epoch(&self) -> u32 {
        self.epochs.last().map_or(0, |(epoch, _)| *epoch)
    }

    #[must_use]
    pub(super) fn batch_at(&self, offset: u64) -> Option<&Batch> {
        let index = self.batches.partition_point(|batch| batch.end <= offset);
        self.batches.get(index).filter(|batch| batch.base <= offset)
    }

    #[must_use]
    pub(super) fn batch_of(&self, sequence: Sequence) -> Option<&Batch> {
        let mut batches = self.batches.iter().rev();
        batches.find(|batch| batch.sequence == Some(sequence))
    }

    #[must_use]
    pub(super) fn newest_of(&self, id: i64) -> Option<Sequence> {
        let sequences = self.batches.iter().rev().filter_map(|batch| batch.sequence);
        sequences.into_iter().find(|sequence| sequence.id == id)
    }
}

/// A change that is accepted and not acknowledged.
#[derive(Debug, Clone)]
struct Pending {
    change: Change,
    /// The token of the command whose completion acknowledges the change. Appends are acknowledged by the durable end.
    token: Option<u64>,
}

/// The observed state of a partition in a reopened store.
#[derive(Debug, Clone, Default)]
pub(super) struct Observed {
    /// The log start right after recovery; retention may raise it during the check.
    pub first_start: u64,
    /// Log start that was known before the restart.
    pub known_start: u64,
    pub log_start: u64,
    pub log_end: u64,
    pub epoch: u32,
    /// Batches served from `log_start` on.
    pub batches: Vec<(u64, Arc<[u8]>)>,
    /// Ranges whose reads failed with a typed error.
    pub refused: Vec<(u64, u64)>,
    /// Ranges without records.
    pub gaps: Vec<(u64, u64)>,
    /// The store reported the partition as damaged.
    pub fenced: bool,
    /// The journal is corrupt, and may have lost a command that gave up a range.
    pub may_forget_orders: bool,
    /// The ranges that the store lists as given up. Behind damage, reads cannot tell them from damaged ones.
    pub given_up: Vec<std::ops::Range<u64>>,
}

#[derive(Debug, Clone)]
pub(super) struct Partition {
    pub id: PartitionId,
    pub name: String,
    pub settings: LogSettings,
    certain: State,
    pending: Vec<Pending>,
    /// With every pending change applied.
    pub state: State,
    /// Highest log start that the store reported.
    pub start_known: u64,
    /// Highest log start that was asked for.
    pub start_requested: u64,
    /// Highest durable end since the last truncation.
    pub durable: u64,
    /// Batches truncated in this incarnation, which reads in flight may still return.
    pub truncated_batches: Vec<Batch>,
    /// The store reported a fence: the partition may refuse requests, but never return wrong bytes.
    pub fence_seen: bool,
    /// Damage may destroy timestamps. Such a segment expires together with the next one.
    pub may_lose_times: bool,
    /// Damage destroyed some records, and with them their producer state.
    pub damaged: bool,
}

impl Partition {
    #[must_use]
    pub(super) fn new(id: PartitionId, name: &str, settings: LogSettings) -> Partition {
        Partition {
            id,
            name: name.to_owned(),
            settings,
            certain: State::default(),
            pending: Vec::new(),
            state: State::default(),
            start_known: 0,
            start_requested: 0,
            durable: 0,
            truncated_batches: Vec::new(),
            fence_seen: false,
            may_lose_times: false,
            damaged: false,
        }
    }

    /// Records an accepted change; the completion of `token` will acknowledge it.
    pub(super) fn accept(&mut self, change: Change, token: Option<u64>) {
        if let Change::Truncate(offset) = change {
            let removed = self.state.batches.iter().filter(|batch| batch.base >= offset);
            self.truncated_batches.extend(removed.cloned());
            // A truncation below the log start lowers the log start too.
            self.start_known = self.start_known.min(offset);
        }
        self.damaged |= matches!(change, Change::GiveUp { .. } | Change::AcceptLoss { .. });
        self.state.apply(&change);
        self.pending.push(Pending { change, token });
    }

    /// Removes the change of a command that the store refused.
    pub(super) fn refuse(&mut self, token: u64) {
        self.pending.retain(|pending| pending.token != Some(token));
        self.state = self.certain.clone();
        self.pending
            .iter()
            .for_each(|pending| self.state.apply(&pending.change));
    }

    /// Makes all changes up to the one of `token` certain.
    pub(super) fn acknowledge(&mut self, token: u64) {
        let index = self.pending.iter().position(|p| p.token == Some(token));
        self.settle(index.map_or(0, |index| index + 1));
    }

    /// The durable end moved to `end`.
    pub(super) fn durable_to(&mut self, end: u64) -> Result<(), Violation> {
        if end < self.durable {
            let was = self.durable;
            return self.violation(format!("durable end moved back from {was} to {end}"));
        }
        // Until a truncation completes, batches above its offset may still become durable, and later appends cannot.
        let is_truncation = |p: &Pending| matches!(p.change, Change::Truncate(_));
        let truncation = self.pending.iter().position(is_truncation);
        let before = &self.pending[..truncation.unwrap_or(self.pending.len())];
        let end_of = |p: &Pending| match &p.change {
            Change::Append(batch) => Some(batch.end),
            _ => None,
        };
        let known = before.iter().rev().find_map(end_of).unwrap_or(self.certain.end);
        if end > known.max(self.state.end) {
            return self.violation(format!("durable end {end} is beyond the log end {known}"));
        }
        self.durable = end;
        let covered = before.iter().rposition(|p| end_of(p).is_some_and(|e| e <= end));
        self.settle(covered.map_or(0, |index| index + 1));
        Ok(())
    }

    fn settle(&mut self, count: usize) {
        for pending in self.pending.drain(..count) {
            self.certain.apply(&pending.change);
            if let Change::Truncate(offset) = pending.change {
                self.durable = self.durable.min(offset);
            }
        }
    }

    /// Returns the end of the offsets that survive any crash.
    #[cfg(test)]
    pub(super) fn certain_end(&self) -> u64 {
        self.certain.end
    }

    /// The range that holds `offset` and is given up for certain.
    pub(super) fn gap_at(&self, offset: u64) -> Option<(u64, u64)> {
        self.certain.gap_at(offset)
    }

    /// Whether everything accepted is acknowledged.
    #[must_use]
    pub(super) fn is_settled(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns whether the batches of a producer that the store must remember all lie above the log start. If none lies
    /// there, the store cannot know what was below.
    #[must_use]
    pub(super) fn holds_last_batches_of(&self, id: i64) -> bool {
        let start = self.start_known.max(self.start_requested);
        let own = self.state.batches.iter().rev();
        let own = own.filter(|batch| batch.sequence.is_some_and(|s| s.id == id));
        let mut own = own.take(5).map(|batch| batch.base >= start).peekable();
        start == 0 || (own.peek().is_some() && own.all(|above| above))
    }

    /// Returns whether the store may have lost a producer's state, so that it refuses the next batch or a retry until
    /// the producer bumps its epoch.
    ///
    /// A truncation rebuilds the producer table from the log, which omits damaged batches and those below the log
    /// start. A corrupt journal frame also loses state if its offsets are below the log start: the log is then
    /// undamaged, but only the frame named the producers.
    #[must_use]
    pub(super) fn may_forget(&self, id: i64, may_damage: bool, rotted: bool) -> bool {
        let in_log = self.holds_last_batches_of(id);
        self.damaged || (self.state.truncated && may_damage) || ((self.state.truncated || rotted) && !in_log)
    }

    /// Returns whether a batch continues its producer's sequence in the log.
    #[must_use]
    pub(super) fn is_next(&self, sequence: Sequence) -> bool {
        match self.state.newest_of(sequence.id) {
            Some(newest) if newest.epoch == sequence.epoch => sequence.first == newest.last + 1,
            Some(newest) => sequence.epoch > newest.epoch && sequence.first == 0,
            None => sequence.first == 0,
        }
    }

    /// Whether producer `id` is new to the log and `limit` others have written to it.
    #[must_use]
    pub(super) fn is_full_for(&self, id: i64, limit: usize) -> bool {
        let known: BTreeSet<i64> = self
            .state
            .batches
            .iter()
            .filter_map(|batch| Some(batch.sequence?.id))
            .collect();
        known.len() >= limit && !known.contains(&id)
    }

    #[must_use]
    pub(super) fn is_dropping(&self) -> bool {
        self.state.dropped
    }

    /// Checks and records a log start that the store reported.
    pub(super) fn log_start_moved(&mut self, start: u64, wall_ms: i64) -> Result<(), Violation> {
        if start < self.start_known {
            let was = self.start_known;
            return self.violation(format!("log start moved back from {was} to {start}"));
        }
        self.check_retention(start, wall_ms)?;
        self.start_known = start;
        Ok(())
    }

    /// Checks that every record between the known log start and `start` was deleted by request or by retention.
    pub(super) fn check_retention(&self, start: u64, wall_ms: i64) -> Result<(), Violation> {
        let from = self.start_known.max(self.start_requested);
        if start <= from {
            return Ok(());
        }
        // After a crash, retention may run before the check that decides whether a pending truncation happened.
        let undecided = self
            .pending
            .iter()
            .any(|p| matches!(p.change, Change::Truncate(_)));
        let end = if undecided { self.state.end.max(self.certain.end) } else { self.state.end };
        if start > end {
            return self.violation(format!("log start {start} is beyond the log end {end}"));
        }
        let (mut kept, mut old_behind) = (0, false);
        for batch in self.state.batches.iter().rev().take_while(|b| b.base >= from) {
            let age = wall_ms.saturating_sub(batch.time);
            let too_old = self
                .settings
                .retention_ms
                .is_some_and(|limit| age >= limit as i64);
            old_behind |= too_old;
            let too_old = too_old || (old_behind && self.may_lose_times);
            let too_much = self.settings.retention_bytes.is_some_and(|limit| kept >= limit);
            if batch.base < start && !too_old && !too_much && !self.state.truncated {
                let base = batch.base;
                return self.violation(format!(
                    "log start {start} ({from} was asked for): retention took offset {base} at age {age} ms with {kept} \
                     bytes behind it"
                ));
            }
            kept += batch.bytes.len() as u64;
        }
        Ok(())
    }

    /// Checks that some prefix of the unacknowledged changes explains the state of a reopened store, and makes that
    /// state certain.
    pub(super) fn adopt(&mut self, seen: &Observed, lenient: bool, wall_ms: i64) -> Result<(), Violation> {
        let mut reasons = Vec::new();
        for count in (0..=self.pending.len()).rev() {
            let mut state = self.certain.clone();
            self.pending[..count].iter().for_each(|p| state.apply(&p.change));
            match explains(&state, seen, lenient) {
                Ok(()) => return self.take_over(state, seen, wall_ms),
                Err(why) => reasons.push(why),
            }
        }
        let pending = self.pending.len();
        self.violation(format!(
            "after reopening: start {} end {} epoch {}, explained by no prefix of {pending} unacknowledged changes; with \
             all of them: {}; with none: {}",
            seen.log_start,
            seen.log_end,
            seen.epoch,
            reasons.first().map_or("", String::as_str),
            reasons.last().map_or("", String::as_str),
        ))
    }

    fn take_over(&mut self, state: State, seen: &Observed, wall_ms: i64) -> Result<(), Violation> {
        let start = seen.first_start;
        let known = seen.known_start;
        if start < known.min(state.end) {
            return self.violation(format!("log start {start} after reopening, {known} was known"));
        }
        self.damaged |= seen.fenced || !seen.refused.is_empty();
        self.certain = state.clone();
        self.state = state;
        self.pending.clear();
        self.truncated_batches.clear();
        self.check_retention(start, wall_ms)?;
        self.start_known = self.start_known.min(seen.log_start).max(start);
        self.start_requested = seen.log_start;
        self.durable = seen.log_end;
        Ok(())
    }

    pub(super) fn violation<T>(&self, what: String) -> Result<T, Violation> {
        let trail: Vec<String> = self.pending.iter().map(|p| short(&p.change)).collect();
        Err(Violation(format!(
            "{} ({}): {what} [certain end {}, epochs {:?}; pending {}]",
            self.id,
            self.name,
            self.certain.end,
            self.certain.epochs,
            trail.join(" ")
        )))
    }
}

fn short(change: &Change) -> String {
    match change {
        Change::Append(batch) => format!("+{}..{}", batch.base, batch.end),
        Change::Epoch(epoch) => format!("e{epoch}"),
        Change::Truncate(offset) => format!("cut@{offset}"),
        Change::GiveUp { from, to } => format!("-{from}..{to}"),
        Change::AcceptLoss { end, .. } => format!("lost@{end}"),
        Change::Drop => "drop".to_owned(),
    }
}

/// Returns the first offset from `next` on that is in no refused range or gap.
fn behind_refused(seen: &Observed, mut next: u64) -> u64 {
    let holes = seen.refused.iter().chain(&seen.gaps);
    while let Some((_, to)) = holes.clone().find(|(from, to)| *from <= next && next < *to) {
        next = *to;
    }
    next
}

/// Checks that `state` explains the observation, and otherwise returns why not.
fn explains(state: &State, seen: &Observed, lenient: bool) -> Result<(), String> {
    if state.dropped {
        return Err("it was dropped".to_owned());
    }
    let damaged = lenient && (seen.fenced || !seen.refused.is_empty());
    if seen.log_end != state.end && !(damaged && seen.fenced) {
        return Err(format!("log end {} instead of {}", seen.log_end, state.end));
    }
    // A truncation may empty an epoch table whose older entries were removed by the log start or the table's size
    // limit. The next leader begins a new entry.
    let emptied = state.truncated && seen.epoch == 0;
    if seen.epoch != state.epoch() && !damaged && !emptied {
        return Err(format!("epoch {} instead of {}", seen.epoch, state.epoch()));
    }
    explains_gaps(state, seen)?;
    let mut next = seen.log_start;
    for (base, bytes) in &seen.batches {
        next = behind_refused(seen, next);
        let Some(batch) = state.batch_at(*base).filter(|batch| batch.base == *base) else {
            return Err(format!("no batch begins at {base}"));
        };
        if batch.bytes != *bytes {
            return Err(format!("bytes of the batch at {base} differ"));
        }
        if *base > next {
            return Err(format!("a hole before offset {base}"));
        }
        next = batch.end;
    }
    if behind_refused(seen, next) < seen.log_end {
        return Err(format!("nothing served at {next} below the end {}", seen.log_end));
    }
    Ok(())
}

/// Checks that gaps appear exactly where a range was given up.
fn explains_gaps(state: &State, seen: &Observed) -> Result<(), String> {
    let is_one = |(from, to): &&(u64, u64)| state.gap_at(*from).is_some_and(|(_, end)| *to <= end);
    if let Some((from, to)) = seen.gaps.iter().find(|gap| !is_one(gap)) {
        return Err(format!("a gap {from}..{to} that nobody ordered"));
    }
    let served = seen.batches.iter().map(|(base, _)| base);
    // A gap is served with the epoch of the preceding batch, which damage may hide.
    let is_behind_damage = |from: u64| {
        let gap = state.gap_at(from);
        gap.is_some_and(|(start, _)| seen.refused.iter().any(|(_, to)| *to == start))
            && seen.given_up.iter().any(|range| range.contains(&from))
    };
    let refused = seen.refused.iter().map(|(from, _)| from);
    let refused = refused.filter(|from| !is_behind_damage(**from));
    let back = served.chain(refused).find(|at| state.gap_at(**at).is_some());
    match back {
        Some(at) if !seen.may_forget_orders => Err(format!("offset {at} was given up and is back")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::formats::batch::TimestampType;
    use ringfence_engine::types::TopicId;

    use super::*;

    fn partition() -> Partition {
        let settings = LogSettings {
            segment_bytes: 1 << 20,
            segment_ms: u64::MAX,
            retention_bytes: None,
            retention_ms: None,
            max_message_bytes: 1 << 20,
            ages_from_append: false,
            timestamp_type: TimestampType::CreateTime,
            memory: false,
        };
        let id = PartitionId {
            topic: TopicId([1; 16]),
            index: 0,
        };
        Partition::new(id, "t", settings)
    }

    fn append(base: u64, end: u64, byte: u8) -> Change {
        Change::Append(Batch {
            base,
            end,
            bytes: Arc::from([byte; 4].as_slice()),
            time: 0,
            sequence: None,
        })
    }

    fn observed(end: u64, epoch: u32, batches: &[(u64, u8)]) -> Observed {
        Observed {
            first_start: 0,
            log_end: end,
            epoch,
            batches: batches
                .iter()
                .map(|(base, byte)| (*base, Arc::from([*byte; 4].as_slice())))
                .collect(),
            ..Observed::default()
        }
    }

    /// Epoch 1, then batches 0..2 and 2..3, the first of them durable.
    fn two_batches() -> Partition {
        let mut p = partition();
        p.accept(Change::Epoch(1), Some(1));
        p.accept(append(0, 2, b'a'), None);
        p.accept(append(2, 3, b'b'), None);
        p.durable_to(2).unwrap();
        p
    }

    #[test]
    fn an_unacknowledged_suffix_may_go_and_nothing_else() {
        let check = |seen: Observed, fine: bool| {
            assert_eq!(two_batches().adopt(&seen, false, 0).is_ok(), fine, "{seen:?}");
        };
        check(observed(3, 1, &[(0, b'a'), (2, b'b')]), true);
        check(observed(2, 1, &[(0, b'a')]), true);
        check(observed(0, 1, &[]), false);
        check(observed(2, 0, &[(0, b'a')]), false);
        check(observed(2, 1, &[(0, b'x')]), false);
        check(observed(3, 1, &[(2, b'b')]), false);
        check(observed(3, 1, &[(0, b'a')]), false);
    }

    #[test]
    fn what_a_reopened_store_showed_is_certain_from_then_on() {
        let mut p = two_batches();
        p.adopt(&observed(3, 1, &[(0, b'a'), (2, b'b')]), false, 0)
            .unwrap();
        assert!(p.adopt(&observed(2, 1, &[(0, b'a')]), false, 0).is_err());
    }

    #[test]
    fn a_durable_end_before_a_truncation_says_nothing_about_bytes_after_it() {
        let mut p = two_batches();
        p.accept(Change::Truncate(2), Some(2));
        p.accept(append(2, 3, b'c'), None);
        p.acknowledge(2);
        assert_eq!(p.certain_end(), 2);
        assert!(p.clone().adopt(&observed(2, 1, &[(0, b'a')]), false, 0).is_ok());
        p.durable_to(3).unwrap();
        assert!(p.clone().adopt(&observed(2, 1, &[(0, b'a')]), false, 0).is_err());
        let removed = observed(3, 1, &[(0, b'a'), (2, b'b')]);
        assert!(
            p.adopt(&removed, false, 0).is_err(),
            "the cut batch must not be back"
        );
    }

    #[test]
    fn refused_commands_never_happened_and_ends_never_move_back() {
        let mut p = two_batches();
        p.accept(Change::Truncate(0), Some(9));
        p.refuse(9);
        assert_eq!(p.state.end, 3);
        p.durable_to(3).unwrap();
        assert!(p.durable_to(2).is_err() && p.durable_to(4).is_err());
    }

    #[test]
    fn retention_must_have_a_reason() {
        let p = two_batches();
        assert!(p.clone().log_start_moved(2, 0).is_err());
        let mut by_time = p.clone();
        by_time.settings.retention_ms = Some(100);
        assert!(by_time.clone().log_start_moved(2, 99).is_err());
        by_time.log_start_moved(2, 100).unwrap();
        assert!(by_time.log_start_moved(0, 100).is_err(), "it never moves back");
        let mut by_size = p.clone();
        by_size.settings.retention_bytes = Some(5);
        assert!(
            by_size.clone().log_start_moved(2, 0).is_err(),
            "4 bytes would be left"
        );
        by_size.settings.retention_bytes = Some(4);
        by_size.log_start_moved(2, 0).unwrap();
        let mut asked = p;
        asked.start_requested = 2;
        asked.log_start_moved(2, 0).unwrap();
    }

    #[test]
    fn damage_excuses_refusals_but_never_wrong_bytes() {
        let refused = |fenced, refused: &[(u64, u64)], batches: &[(u64, u8)]| Observed {
            refused: refused.to_vec(),
            fenced,
            ..observed(3, 1, batches)
        };
        let p = two_batches();
        assert!(
            p.clone()
                .adopt(&refused(false, &[(0, 2)], &[(2, b'b')]), true, 0)
                .is_ok()
        );
        assert!(
            p.clone()
                .adopt(&refused(false, &[(0, 2)], &[(2, b'x')]), true, 0)
                .is_err()
        );
        assert!(p.clone().adopt(&refused(false, &[(0, 1)], &[]), true, 0).is_err());
        assert!(
            p.clone()
                .adopt(&refused(false, &[], &[(2, b'b')]), true, 0)
                .is_err()
        );
    }
}
