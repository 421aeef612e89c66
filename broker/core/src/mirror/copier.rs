//! Copies one partition. Its driver fetches at [`Copier::position`], and meanwhile carries out one [`Step`] at a time.
//!
//! A failed step discards all that was fetched after it, and the copier reads the copy's end again.

use std::collections::VecDeque;

use ringfence_engine::formats::batch::BatchHeader;
use ringfence_engine::formats::batch::import::{Origin, push_fillers};
use ringfence_protocol::kafka::error_names;
use ringfence_protocol::kafka::records::PartitionFetched;

use super::{Position, Progress, Stop, convert};
use crate::{Canary, LeaderEpoch, Offset, WireError};

const RETRY_MS: i64 = 200;
/// A stop that is not final is checked again after this long.
const RECHECK_MS: i64 = 3_000;
/// The source's end is unknown if it has not been heard of for this long.
const SILENCE_MS: i64 = 15_000;
/// Failures that last this long are reported.
const PATIENCE_MS: i64 = 10_000;
/// Records that only the copy has are checked for expiry at least this often, and more often soon after the source has deleted.
const EXPIRY_CHECK_MS: i64 = 300_000;
const LEAST_EXPIRY_PAUSE_MS: i64 = 1_000;

const OUT_OF_RANGE: &str = "the source refuses an offset that lies within its log";

#[derive(Debug, Clone, Copy, Default)]
pub struct Rules {
    /// The copy's log start follows the source's.
    pub follows_deletes: bool,
    /// `delete.retention.ms` of a compacted source.
    pub tombstone_ms: Option<i64>,
    /// The batches below this were not imported, and so do not tell an epoch of the source.
    pub imported_from: Offset,
    /// The partition has a [tail](super::Tails), so nothing is done.
    pub has_tail: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Read the copy's bounds and last batch, for [`Outcome::Loaded`].
    Load,
    /// Read the source's bounds, for [`Outcome::Bounds`].
    FindBounds,
    /// Look up the first offset that the copy's retention keeps, for [`Outcome::Retained`].
    FindRetained,
    Import(Vec<u8>),
    /// Delete the copy's records below this offset.
    Trim(Offset),
}

#[derive(Debug)]
pub enum Outcome {
    Loaded {
        start: Offset,
        end: Offset,
        last: Option<BatchHeader>,
    },
    Bounds {
        start: Offset,
        end: Offset,
    },
    /// `None` if the lookup failed.
    Retained(Option<Offset>),
    Done,
    /// With the cause.
    Failed(String),
    /// By this cluster, for a cause that needs an operator.
    Refused(String),
}

#[derive(Debug)]
pub struct Copier {
    rules: Rules,
    /// After all that is fetched. `None` until the copy is loaded.
    position: Option<Position>,
    /// The copy's log start once the steps are done, and its acknowledged end.
    start: Offset,
    copied: Offset,
    /// Each with the copy's end after it.
    steps: VecDeque<(Step, Offset)>,
    running: Option<Offset>,
    queued_bytes: usize,
    importing_bytes: usize,
    is_out_of_range: bool,
    /// It takes effect once the steps are done. If one fails, another process may have copied other records.
    pending_stop: Option<(Stop, String)>,
    stop: Option<(Stop, String)>,
    resume_ms: i64,
    has_failed: bool,
    /// The copy is complete as of this time once it reaches this offset.
    goal: Option<(i64, Offset)>,
    /// See [`Progress::since_ms`].
    since_ms: i64,
    /// The same two with the records behind open transactions.
    full_goal: Option<(i64, Offset)>,
    complete_ms: i64,
    /// From when to when all attempts have failed, and the latest cause.
    failure: Option<(std::ops::Range<i64>, String)>,
    /// When the first records of an empty copy were fetched, and where. It counts once they are stored: another process may
    /// have stored older ones.
    first_fetch: Option<(i64, Offset)>,
    has_caught_up: bool,
    has_advanced: bool,
    /// The source's high watermark, and when it was asked for.
    source_end: Option<(i64, Offset)>,
    expiry: Expiry,
}

/// A record expires once the source has deleted it, and the copy's retention does not keep it either.
#[derive(Debug, Default)]
struct Expiry {
    source_start: Offset,
    moved_ms: i64,
    due_ms: i64,
}

impl Expiry {
    /// Returns whether a check is due.
    fn on_source_start(&mut self, now_ms: i64, start: Offset) -> bool {
        if std::mem::replace(&mut self.source_start, start) != start {
            self.moved_ms = now_ms;
            self.due_ms = self.due_ms.min(now_ms + LEAST_EXPIRY_PAUSE_MS);
        }
        let is_due = self.due_ms <= now_ms;
        if is_due {
            self.due_ms = now_ms + (now_ms - self.moved_ms).clamp(LEAST_EXPIRY_PAUSE_MS, EXPIRY_CHECK_MS);
        }
        is_due
    }
}

impl Copier {
    pub fn new(index: u32, progress: &Progress, rules: Rules) -> Copier {
        let mut stopped = progress.stopped.iter();
        let stopped = stopped.find(|it| it.stop.is_final() && it.covers(index));
        Copier {
            rules,
            position: None,
            start: Offset(0),
            copied: Offset(0),
            steps: VecDeque::new(),
            running: None,
            queued_bytes: 0,
            importing_bytes: 0,
            is_out_of_range: false,
            pending_stop: None,
            stop: stopped.map(|it| (it.stop, String::new())),
            resume_ms: 0,
            has_failed: false,
            goal: None,
            since_ms: progress.since_ms,
            full_goal: None,
            complete_ms: progress.complete_ms.unwrap_or(progress.since_ms),
            failure: None,
            first_fetch: None,
            has_caught_up: index < progress.caught_up,
            has_advanced: false,
            source_end: None,
            expiry: Expiry::default(),
        }
    }

    /// A limit for tombstones that the copy has exceeded stays until it is complete again, because they may be gone already.
    pub fn set_rules(&mut self, now_ms: i64, rules: Rules) {
        let exceeded = self.rules.tombstone_ms.filter(|it| now_ms - self.since_ms > *it);
        self.rules = Rules {
            tombstone_ms: exceeded.into_iter().chain(rules.tombstone_ms).min(),
            ..rules
        };
    }

    /// With its details, if there are any.
    pub fn stop(&self) -> Option<(Stop, &str)> {
        self.stop.as_ref().map(|(stop, detail)| (*stop, &**detail))
    }

    pub fn since_ms(&self) -> i64 {
        self.since_ms
    }

    /// See [`Progress::complete_ms`].
    pub fn complete_ms(&self) -> i64 {
        self.complete_ms
    }

    /// Notes why an attempt from `began_ms` to `now_ms` has fetched or stored no records.
    pub fn on_failure(&mut self, (began_ms, now_ms): (i64, i64), cause: String) {
        let first_ms = self.failure.as_ref().map_or(began_ms, |(times, _)| times.start);
        self.failure = Some((first_ms..now_ms, cause));
    }

    /// Why nothing has been copied for a while, although the partition has not stopped.
    pub fn lasting_failure(&self) -> Option<&str> {
        let (times, cause) = self.failure.as_ref().filter(|_| self.stop.is_none())?;
        (times.end - times.start >= PATIENCE_MS).then_some(cause)
    }

    pub fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    /// Whether it has copied anything, or found the copy complete. Until then a stop of an earlier process may still hold.
    pub fn has_advanced(&self) -> bool {
        self.has_advanced
    }

    /// The bytes that are fetched and not imported yet.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes + self.importing_bytes
    }

    /// Whether a large fetch would probably be wasted.
    pub fn is_in_trouble(&self) -> bool {
        self.has_failed || self.stop.is_some()
    }

    /// The offsets that the source has beyond the copy, if that is known.
    pub fn lag(&self, now_ms: i64) -> Option<u64> {
        let (_, end) = self.source_end.filter(|(ms, _)| now_ms - ms < SILENCE_MS)?;
        self.stop.is_none().then(|| end.0.saturating_sub(self.copied.0))
    }

    /// Where to fetch, unless that has to wait.
    pub fn position(&self, now_ms: i64) -> Option<Position> {
        let waits = self.is_out_of_range || self.pending_stop.is_some() || now_ms < self.resume_ms;
        self.position.filter(|_| !waits).map(|it| Position {
            epoch: it.epoch.filter(|_| !Canary::MirrorSendsNoEpoch.is_on()),
            ..it
        })
    }

    /// Whether its driver has more to do than to fetch.
    pub fn has_work(&self) -> bool {
        !self.steps.is_empty() || self.position.is_none()
    }

    /// After all that is fetched.
    pub fn fetched(&self) -> Option<Position> {
        self.position
    }

    pub fn next_step(&mut self, now_ms: i64) -> Option<Step> {
        if self.running.is_some() || self.rules.has_tail {
            return None;
        }
        let is_final = self.stop.as_ref().is_some_and(|(stop, _)| stop.is_final());
        let loads = self.position.is_none() && !is_final && self.resume_ms <= now_ms;
        let (step, end) = (self.steps.pop_front()).or(loads.then_some((Step::Load, self.copied)))?;
        if let Step::Import(run) = &step {
            self.queued_bytes -= run.len();
            self.importing_bytes = run.len();
        }
        self.running = Some(end);
        Some(step)
    }

    pub fn on_step(&mut self, now_ms: i64, outcome: Outcome) {
        let end = self.running.take().expect("a step is running");
        self.importing_bytes = 0;
        match outcome {
            Outcome::Loaded { start, end, last } => self.on_loaded(start, end, last),
            Outcome::Bounds { start, end } => self.on_bounds(now_ms, start, end),
            Outcome::Retained(first) => self.on_retained(first),
            Outcome::Done => {
                self.copied = end;
                self.advance();
            }
            Outcome::Failed(cause) => {
                self.on_failure((now_ms, now_ms), cause);
                self.unload(now_ms + RETRY_MS);
            }
            Outcome::Refused(cause) => {
                self.unload(now_ms + RECHECK_MS);
                self.stop = Some((Stop::Refused, cause));
            }
        }
        self.settle(now_ms);
    }

    /// The copy was seen to end here. After an unclean election that is earlier than it was, and the source refills it.
    pub fn on_copy_end(&mut self, end: Offset) {
        if end < self.copied && self.is_idle() {
            self.unload(0);
        }
    }

    /// Takes the response to a fetch at `at`, which was sent at `asked_ms` to the source's leader of `epoch`.
    /// Returns whether that leader may have changed.
    pub fn on_fetched(
        &mut self,
        (asked_ms, now_ms): (i64, i64),
        (at, epoch): (Position, LeaderEpoch),
        fetched: &PartitionFetched,
    ) -> bool {
        if self.position(now_ms) != Some(at) {
            return false;
        }
        let has_moved = WireError::from_code(fetched.error).is_some_and(is_about_leader);
        let divergence = fetched.diverging.as_ref().filter(|it| it.end >= 0);
        match (fetched.error, divergence) {
            (code, _) if has_moved => {
                self.on_failure(
                    (asked_ms, now_ms),
                    format!("the source answers {}", error_names::name(code)),
                );
                self.resume_ms = now_ms + RETRY_MS;
            }
            _ if at.epoch > Some(epoch) => self.pending_stop = Some((Stop::OlderSource, String::new())),
            (0, Some(it)) => self.diverge(format!("they differ from offset {} on at the latest", it.end)),
            (0, None) => self.on_records((asked_ms, now_ms), at, fetched),
            (code, _) if code == WireError::OffsetOutOfRange.code() => {
                self.is_out_of_range = true;
                self.steps.push_back((Step::FindBounds, at.offset));
            }
            (code, _) => {
                let detail = format!("offset {}: {}", at.offset, error_names::name(code));
                self.pending_stop = Some((Stop::Unreadable, detail));
            }
        }
        self.settle(now_ms);
        has_moved
    }

    fn on_records(&mut self, (asked_ms, now_ms): (i64, i64), at: Position, fetched: &PartitionFetched) {
        let offset = |number: i64| Offset(number.max(0).cast_unsigned());
        let (source_start, converted) = (offset(fetched.log_start), convert(at, fetched));
        if converted.was_split && at.epoch.is_none() && source_start < at.offset {
            return self.diverge(format!(
                "the source has no batch that begins at offset {}",
                at.offset
            ));
        }
        if self.start == at.offset {
            // No tombstone can concern a copy without records.
            self.first_fetch = Some((asked_ms, at.offset));
        }
        let since_ms = self.first_fetch.map_or(self.since_ms, |(ms, _)| ms);
        if converted.has_gaps
            && self.rules.tombstone_ms.is_some_and(|it| now_ms - since_ms > it)
            && self.start < at.offset
            && !Canary::MirrorMissesTombstones.is_on()
        {
            self.pending_stop = Some((Stop::MissedTombstones, String::new()));
            return;
        }
        self.source_end = Some((asked_ms, offset(fetched.high_watermark)));
        self.goal.get_or_insert((asked_ms, offset(fetched.last_stable)));
        self.full_goal
            .get_or_insert((asked_ms, offset(fetched.high_watermark)));
        converted.runs.into_iter().for_each(|run| self.import(run));
        self.position = Some(converted.end);
        if self.start < source_start {
            if self.rules.follows_deletes {
                self.trim(source_start.min(converted.end.offset));
            } else if self.expiry.on_source_start(now_ms, source_start) {
                self.steps.push_back((Step::FindRetained, converted.end.offset));
            }
        }
        let detail = |error| format!("offset {}: {}", converted.end.offset, super::unreadable(&error));
        self.pending_stop = converted.error.map(|it| (Stop::Unreadable, detail(it)));
    }

    fn on_loaded(&mut self, start: Offset, end: Offset, last: Option<BatchHeader>) {
        (self.start, self.copied) = (start, end);
        let origin = last
            .as_ref()
            .filter(|_| end > self.rules.imported_from)
            .map(Origin::of);
        let epoch = match origin {
            Some(Origin::Epoch(epoch)) => epoch,
            Some(Origin::BelowStart) | None => None,
        };
        self.position = Some(Position { offset: end, epoch });
        if origin == Some(Origin::BelowStart) {
            self.trim(end);
        }
    }

    fn on_bounds(&mut self, now_ms: i64, start: Offset, end: Offset) {
        self.is_out_of_range = false;
        let next = self.copied;
        if next > end {
            self.diverge(format!("the source ends at offset {end}, and the copy at {next}"));
        } else if next >= start {
            // Another leader has answered.
            self.on_failure((now_ms, now_ms), OUT_OF_RANGE.to_owned());
            self.resume_ms = now_ms + RETRY_MS;
        } else if self.has_caught_up && !self.rules.follows_deletes {
            let detail = format!("offsets {next} to {}", start.0 - 1);
            self.pending_stop = Some((Stop::MissedRecords, detail));
        } else {
            // If the process ends between the two steps, the next one finds these fillers last.
            let mut fillers = Vec::new();
            push_fillers(next..start, Origin::BelowStart, &mut fillers);
            self.import(fillers);
            self.position = Some(Position {
                offset: start,
                epoch: None,
            });
            self.trim(start);
        }
    }

    fn on_retained(&mut self, first: Option<Offset>) {
        let deleted = if Canary::MirrorExpiresBeyondSource.is_on() {
            self.copied
        } else {
            self.expiry.source_start.min(self.copied)
        };
        if let Some(start) = first.map(|it| it.min(deleted)).filter(|it| *it > self.start) {
            self.trim(start);
        }
    }

    fn import(&mut self, run: Vec<u8>) {
        let batches = ringfence_engine::formats::batch::batches(&run).flatten();
        let end = batches.last().expect("a run has a batch").0.next_offset();
        self.queued_bytes += run.len();
        self.steps.push_back((Step::Import(run), end));
    }

    fn trim(&mut self, start: Offset) {
        let end = self.position.expect("the copy is loaded").offset;
        self.start = start;
        self.steps.push_back((Step::Trim(start), end));
    }

    fn advance(&mut self) {
        (self.has_advanced, self.has_failed, self.stop) = (true, false, None);
        self.failure = None;
    }

    fn diverge(&mut self, detail: String) {
        self.pending_stop = Some((Stop::Diverged, detail));
    }

    fn unload(&mut self, resume_ms: i64) {
        self.steps.clear();
        (self.position, self.pending_stop, self.goal, self.full_goal) = (None, None, None, None);
        (self.queued_bytes, self.is_out_of_range, self.first_fetch) = (0, false, None);
        (self.resume_ms, self.has_failed) = (resume_ms, true);
    }

    fn is_idle(&self) -> bool {
        self.steps.is_empty() && self.running.is_none()
    }

    fn settle(&mut self, now_ms: i64) {
        if let Some((asked_ms, _)) = self.first_fetch.take_if(|(_, offset)| *offset < self.copied) {
            (self.since_ms, self.complete_ms) = (asked_ms, asked_ms);
        }
        if let Some((asked_ms, _)) = self.full_goal.take_if(|(_, end)| *end <= self.copied) {
            self.complete_ms = asked_ms;
        }
        if let Some((asked_ms, _)) = self.goal.take_if(|(_, end)| *end <= self.copied) {
            (self.since_ms, self.has_caught_up) = (asked_ms, true);
            self.advance();
        }
        if self.is_idle()
            && let Some(stop) = self.pending_stop.take()
        {
            self.unload(now_ms + RECHECK_MS);
            self.stop = Some(stop);
        }
    }
}

/// Whether new metadata of the source may cure the error.
fn is_about_leader(error: WireError) -> bool {
    error.retriable() && error != WireError::CorruptMessage
}
