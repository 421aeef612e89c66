//! Decides the order and the sizes of the fetches from one broker of the source.
//!
//! A broker fills its response in the order of the request. Only the first partition with records may exceed the limits, or be
//! read from Kafka's bucket. So the one that has waited longest leads every other request. The other requests begin with the
//! partitions that keep up, so that those never wait for a backlog.

use ringfence_protocol::kafka::records::PartitionFetched;

use super::Position;

/// A fetch grows between these sizes while it is quick. The larger one fills 100 ms at 160 MB/s.
const MIN_BYTES: usize = 256 << 10;
const MAX_BYTES: usize = 16 << 20;
/// A consumer's default for a partition, which most batches fit.
const USUAL_BYTES: usize = 1 << 20;
const MIN_PARTITION_BYTES: usize = 64 << 10;
const QUICK_MS: i64 = 2_000;
/// Kafka applies a quota to about so much of the past.
const QUOTA_WINDOW_MS: f64 = 10_000.0;
/// Under a quota, a fetch asks for the bytes of so much time.
const THROTTLED_FETCH_MS: f64 = 500.0;

/// A partition's place in the line.
#[derive(Debug, Clone, Copy)]
pub struct Turn {
    /// When it last led a request, got records, or lacked none.
    served_ms: i64,
    /// The source had more when it last got records.
    has_backlog: bool,
    /// What the source is able to give at once.
    max_bytes: usize,
    /// What it has given last.
    last_bytes: usize,
}

impl Default for Turn {
    fn default() -> Turn {
        Turn {
            served_ms: 0,
            has_backlog: true,
            max_bytes: MAX_BYTES,
            last_bytes: 0,
        }
    }
}

impl Turn {
    pub fn served_ms(self) -> i64 {
        self.served_ms
    }

    /// Takes the response to a fetch of `asked` bytes at `at`. `end` is where its records end.
    /// Returns whether the source has withheld records that had room.
    pub fn on_fetched(
        &mut self,
        now_ms: i64,
        (at, asked, was_first): (Position, usize, bool),
        fetched: &PartitionFetched,
        end: Option<Position>,
    ) -> bool {
        let is_withheld = was_first && end == Some(at) && at.offset.0.cast_signed() < fetched.last_stable;
        let lags = |it: Position| it.offset.0.cast_signed() < fetched.last_stable;
        match end.filter(|it| it.offset > at.offset) {
            Some(end) => {
                (self.has_backlog, self.last_bytes) = (lags(end), fetched.records.len());
                self.max_bytes = (self.max_bytes + self.max_bytes / 4).min(MAX_BYTES);
            }
            None if !lags(at) || end.is_none() => self.has_backlog = false,
            // Kafka answers so if its bucket takes too long for that many bytes.
            None if was_first => self.max_bytes = (asked / 2).max(MIN_PARTITION_BYTES),
            None => return false,
        }
        self.served_ms = now_ms;
        is_withheld
    }
}

#[derive(Debug)]
pub struct FetchPlan {
    max_bytes: usize,
    begins_with_oldest: bool,
    /// The bytes of about the last quota window, and when they were counted.
    recent: (f64, i64),
    throttled_ms: Option<i64>,
}

impl Default for FetchPlan {
    fn default() -> FetchPlan {
        FetchPlan {
            max_bytes: USUAL_BYTES,
            begins_with_oldest: false,
            recent: (0.0, 0),
            throttled_ms: None,
        }
    }
}

impl FetchPlan {
    /// The limit of the next request.
    pub fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    /// Sorts the partitions of the next request, and returns the limit of each.
    pub fn arrange<T>(&mut self, parts: &mut [T], turn: impl Fn(&T) -> Turn) -> Vec<usize> {
        parts.sort_by_key(|it| (turn(it).has_backlog, turn(it).served_ms));
        self.begins_with_oldest = !self.begins_with_oldest;
        let oldest = (0..parts.len()).min_by_key(|at| turn(&parts[*at]).served_ms);
        if let Some(oldest) = oldest.filter(|_| self.begins_with_oldest) {
            parts[..=oldest].rotate_right(1);
        }
        let backlogs = parts.iter().filter(|it| turn(it).has_backlog).count();
        let share = (self.max_bytes / backlogs.max(1)).max(USUAL_BYTES);
        let limit = |it: Turn| share.max(it.last_bytes).min(it.max_bytes).min(self.max_bytes);
        parts.iter().map(|it| limit(turn(it))).collect()
    }

    pub fn on_response(&mut self, (asked_ms, now_ms): (i64, i64), bytes: usize, is_throttled: bool) {
        let (earlier, counted_ms) = self.recent;
        let weight = (-((now_ms - counted_ms).max(0) as f64) / QUOTA_WINDOW_MS).exp();
        self.recent = (earlier * weight + bytes as f64, now_ms);
        self.throttled_ms = is_throttled.then_some(now_ms).or(self.throttled_ms);
        let wanted = match self.throttled_ms {
            Some(ms) if ((now_ms - ms) as f64) < QUOTA_WINDOW_MS => {
                (self.recent.0 * THROTTLED_FETCH_MS / QUOTA_WINDOW_MS) as usize
            }
            _ if now_ms - asked_ms < QUICK_MS => self.max_bytes.max(4 * bytes),
            _ => self.max_bytes / 2,
        };
        self.max_bytes = wanted.clamp(MIN_BYTES, MAX_BYTES);
    }

    pub fn on_failure(&mut self) {
        self.max_bytes = MIN_BYTES;
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::kafka::wire::Records;

    use super::*;
    use crate::{BufSlice, Offset};

    /// A partition of a source that follows Kafka's rules. Each offset is a batch.
    #[derive(Clone, Default)]
    struct Log {
        turn: Turn,
        next: u64,
        end: u64,
        batch_bytes: usize,
        /// A larger read gets nothing.
        patience: Option<usize>,
    }

    fn log(end: u64, batch_bytes: usize) -> Log {
        Log {
            end,
            batch_bytes,
            ..Log::default()
        }
    }

    fn round(plan: &mut FetchPlan, logs: &mut [Log], now_ms: i64) {
        let mut order = Vec::from_iter(logs);
        let limits = plan.arrange(&mut order, |it| it.turn);
        let mut sent = 0;
        for (place, (log, asked)) in order.into_iter().zip(limits).enumerate() {
            let room = asked.min(plan.max_bytes().saturating_sub(sent));
            let fitting = (room / log.batch_bytes).max(usize::from(sent == 0));
            let count = (fitting as u64).min(log.end - log.next)
                * u64::from(log.patience.is_none_or(|it| asked <= it));
            let position = |offset| Position {
                offset: Offset(offset),
                epoch: None,
            };
            let fetched = PartitionFetched {
                last_stable: log.end.cast_signed(),
                records: Records(vec![BufSlice::copy_of(&vec![
                    0;
                    count as usize * log.batch_bytes
                ])]),
                ..PartitionFetched::default()
            };
            let asked = (position(log.next), asked, place == 0);
            log.next += count;
            log.turn
                .on_fetched(now_ms, asked, &fetched, Some(position(log.next)));
            sent += fetched.records.len();
        }
        plan.on_response((now_ms - 60, now_ms), sent, false);
    }

    #[test]
    fn a_batch_above_the_limit_is_not_starved_by_busy_partitions() {
        let (mut plan, mut logs) = (FetchPlan::default(), vec![log(0, 100); 50]);
        logs[31].batch_bytes = 20 << 20;
        for step in 1..=6 {
            (0..50)
                .filter(|it| *it != 31 || step == 3)
                .for_each(|it| logs[it].end += 1);
            round(&mut plan, &mut logs, step * 60);
        }
        assert_eq!(logs[31].next, 1);
    }

    #[test]
    fn every_backlog_gets_its_turn_and_none_holds_up_a_partition_that_keeps_up() {
        let (mut plan, mut logs) = (FetchPlan::default(), vec![log(1 << 20, 100_000); 40]);
        logs[39] = log(0, 100);
        for step in 1..=200 {
            logs[39].end += 1;
            plan.on_failure();
            round(&mut plan, &mut logs, step * 60);
            assert!(step < 50 || logs[39].end - logs[39].next <= 1, "{step}");
        }
        assert!(logs[..39].iter().all(|it| it.next >= 6));
    }

    #[test]
    fn a_fetch_shrinks_to_what_a_slow_bucket_gives() {
        let (mut plan, mut logs) = (FetchPlan::default(), [log(1 << 20, 100_000)]);
        logs[0].patience = Some(3 << 20);
        (1..=40).for_each(|step| round(&mut plan, &mut logs, step * 60));
        assert!(logs[0].next > 40 * 10, "{}", logs[0].next);
    }

    #[test]
    fn under_a_quota_a_fetch_asks_for_half_a_second_and_afterwards_it_grows_again() {
        let mut plan = FetchPlan::default();
        (1..=60).for_each(|second| plan.on_response((second * 1000 - 5, second * 1000), 2_000_000, true));
        assert!((900_000..1_200_000).contains(&plan.max_bytes()), "{plan:?}");
        (61..=75)
            .for_each(|second| plan.on_response((second * 1000 - 5, second * 1000), plan.max_bytes(), false));
        assert_eq!(plan.max_bytes(), MAX_BYTES);
    }
}
