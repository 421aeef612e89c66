//! The limits of one consumer fetch, applied to the whole request whichever shards own its partitions.
//!
//! A fetch runs in rounds; most need one. Each owner waits for its share of the bytes that `min_bytes` still lacks, so
//! one of them responds no later than when the sum is reached. `max_bytes` is spent in request order, and only the
//! first batch of the response may exceed a limit (KIP-74), together with the empty batches that compaction left before it.
//! A later round continues where the last one ended.

use ringfence_protocol::native::FetchPartition;
use smallvec::SmallVec;

use super::by_shard::ByShard;
use super::gather::Gathered;
use crate::util::pieces::{headers, length};
use crate::work::{FetchResult, WorkKind, add_aborted};
use crate::{BufSlice, MonoTime, NodeId, Offset, ShardId};

/// Extra rounds that pass budget which some shards left unused on to the others.
const MAX_REFILLS: u8 = 2;

/// Shards whose partitions come late in the request together read this fraction of `max_bytes` on speculation.
const SPECULATION: usize = 8;

/// An owner's list of parts begins with room for at most this many.
const RESERVED_PARTS: usize = 128;

/// What a fetch asks for, within the broker's limits.
#[derive(Debug, Clone, Copy)]
pub(super) struct FetchLimits {
    pub(super) min_bytes: usize,
    pub(super) max_bytes: usize,
    /// Monotonic nanoseconds at which the wait for `min_bytes` ends.
    pub(super) deadline: MonoTime,
    /// Reads end at the last stable offset.
    pub(super) is_committed: bool,
}

#[derive(Debug)]
pub(super) struct FetchPlan {
    limits: FetchLimits,
    nearby: Option<std::sync::Arc<[NodeId]>>,
    /// In the order in which they may spend `max_bytes`.
    requests: Vec<FetchPartition>,
    /// One for each request.
    shares: SmallVec<Share, 2>,
    /// One for each request once the first round has ended.
    results: Vec<(u32, FetchResult)>,
    /// Position in the request of the first part.
    rotation: usize,
    /// The bytes that each owner waits for; `None` after the first response of a round.
    awaited: Option<usize>,
    may_wait: bool,
    refills: u8,
}

#[derive(Debug)]
struct Share {
    owner: ShardId,
    /// The largest budget that was set aside for the partition.
    granted: u32,
}

/// A partition's request, and what it has read so far.
struct Part<'a> {
    request: &'a FetchPartition,
    result: Option<&'a FetchResult>,
    bytes: usize,
}

/// One owner's budget and partitions in a round.
type Round = ByShard<(usize, Vec<(u32, FetchPartition)>)>;

/// The work of a round, by owner.
type RoundWork = SmallVec<(ShardId, WorkKind), 1>;

impl FetchPlan {
    /// The partition at `rotation` (modulo their number) is served first.
    pub(super) fn new(
        limits: FetchLimits,
        mut partitions: Vec<FetchPartition>,
        rotation: usize,
        shards: u16,
    ) -> FetchPlan {
        let rotation = rotation % partitions.len().max(1);
        partitions.rotate_left(rotation);
        let share = |request: &FetchPartition| Share {
            owner: request.partition.shard(shards),
            granted: 0,
        };
        let shares: SmallVec<Share, 2> = partitions.iter().map(share).collect();
        let is_spread = shares.windows(2).any(|pair| pair[0].owner != pair[1].owner);
        FetchPlan {
            limits,
            nearby: None,
            requests: partitions,
            shares,
            results: Vec::new(),
            rotation,
            awaited: None,
            may_wait: true,
            refills: if is_spread { MAX_REFILLS } else { 0 },
        }
    }

    /// Names the brokers in the consumer's rack.
    #[inline]
    pub(super) fn near(self, nearby: Option<std::sync::Arc<[NodeId]>>) -> FetchPlan {
        FetchPlan { nearby, ..self }
    }

    pub(super) fn deadline(&self) -> MonoTime {
        self.limits.deadline
    }

    /// Makes the fetch respond with what it has, without waiting for `min_bytes`.
    pub(super) fn stop_waiting(&mut self) {
        self.may_wait = false;
    }

    /// Returns the next round's work, once all owners have responded; empty when the response is complete.
    pub(super) fn next_round(&mut self, now: MonoTime) -> RoundWork {
        let bytes: usize = self
            .results
            .iter()
            .map(|(_, result)| length(&result.fetched.records))
            .sum();
        let missing = self.limits.min_bytes.saturating_sub(bytes);
        let waits = self.may_wait && missing > 0 && now < self.limits.deadline;
        if self.results.is_empty() || (waits && !self.has_backlog()) {
            let round = self.allot(|_, _| true);
            return self.work(round, missing);
        }
        if self.refills == 0 {
            return RoundWork::new();
        }
        self.refills -= 1;
        let round = self.allot(|part, has_grown| has_grown && part.has_backlog());
        self.work(round, 0)
    }

    fn has_backlog(&self) -> bool {
        let mut parts = self.requests.iter().zip(&self.results);
        parts.any(|(request, (_, result))| Part::new(request, Some(result)).has_backlog())
    }

    /// Sets `max_bytes` aside for the parts that `reads` selects, as if each had a backlog. `reads` learns whether the
    /// part's budget has grown.
    fn allot(&mut self, reads: impl Fn(&Part<'_>, bool) -> bool) -> Round {
        let mut round = Round::default();
        let mut left = self.limits.max_bytes;
        for (index, (request, share)) in self.requests.iter().zip(&mut self.shares).enumerate() {
            let part = Part::new(request, self.results.get(index).map(|(_, result)| result));
            let budget = part.limit().min(left);
            let is_read = reads(&part, part.bytes.max(share.granted as usize) < budget);
            if is_read {
                share.granted = budget as u32;
                let (bytes, parts) = round.entry(share.owner);
                if parts.is_empty() {
                    *parts = Vec::with_capacity(self.requests.len().min(RESERVED_PARTS));
                }
                *bytes += budget.saturating_sub(part.bytes);
                parts.push((index as u32, part.remainder()));
            }
            // Budget left over because batches are not split is not worth another round.
            let is_spent = is_read || (part.bytes > 0 && part.has_backlog());
            left = left.saturating_sub(if is_spent { budget.max(part.bytes) } else { part.bytes });
        }
        round
    }

    fn work(&mut self, round: Round, missing: usize) -> RoundWork {
        let mut round = round.into_entries();
        let owners = round.len().max(1);
        let min_bytes = missing.div_ceil(owners);
        let least = (self.limits.max_bytes / SPECULATION / owners).max(min_bytes);
        self.awaited = (min_bytes > 0).then_some(min_bytes);
        let mut results = self.results.iter();
        let has_records = results.any(|(_, it)| headers(&it.fetched.records).any(|header| header.count > 0));
        let mut work = RoundWork::new();
        for (owner, (budget, parts)) in &mut round {
            let (max_bytes, parts) = (least.max(*budget), std::mem::take(parts));
            let kind = WorkKind::Fetch {
                reader: crate::work::Reader {
                    is_committed: self.limits.is_committed,
                    nearby: self.nearby.clone(),
                    has_records,
                },
                min_bytes,
                max_bytes,
                parts,
            };
            work.push((*owner, kind));
        }
        work
    }

    /// Records an owner's response. Returns whether the other owners must stop waiting.
    pub(super) fn take(&mut self, results: Vec<(u32, FetchResult)>) -> bool {
        let mut bytes = 0;
        for (_, result) in &results {
            self.may_wait &= is_readable(result);
            bytes += length(&result.fetched.records);
        }
        self.merge(results);
        let Some(awaited) = self.awaited.take() else {
            return false;
        };
        // An owner that responds with less cannot wait any longer.
        self.may_wait &= bytes >= awaited;
        true
    }

    fn merge(&mut self, results: Vec<(u32, FetchResult)>) {
        if self.results.len() == self.requests.len() {
            for (index, result) in results {
                extend(&mut self.results[index as usize].1, result);
            }
            return;
        }
        if self.results.is_empty() {
            self.results = results;
        } else {
            self.results.extend(results);
        }
        if self.results.len() == self.requests.len() && !self.results.is_sorted_by_key(|(index, _)| *index) {
            self.results.sort_by_cached_key(|(index, _)| *index);
        }
    }

    /// The partitions in request order, truncated to the limits.
    pub(super) fn finish(mut self) -> Gathered<FetchResult> {
        debug_assert_eq!(self.results.len(), self.requests.len());
        let (mut total, mut has_records) = (0, false);
        for (request, (_, result)) in self.requests.iter().zip(&mut self.results) {
            let part = Part::new(request, Some(&*result));
            let room = part.limit().min(self.limits.max_bytes.saturating_sub(total));
            let is_too_large = part.bytes > room;
            let had_backlog = is_too_large.then(|| part.has_backlog());
            if is_too_large {
                truncate(&mut result.fetched.records, room, !has_records);
            }
            if !has_records {
                has_records = headers(&result.fetched.records).any(|header| header.count > 0);
            } else if !result.fetched.records.is_empty()
                && headers(&result.fetched.records).all(|it| it.count == 0 && !it.is_given_up())
                && had_backlog.unwrap_or_else(|| Part::new(request, Some(&*result)).has_backlog())
            {
                // Its owner found no room for the record that follows.
                result.fetched.records.clear();
            }
            total += length(&result.fetched.records);
        }
        if self.rotation > 0 {
            self.results.rotate_right(self.rotation);
            (0..)
                .zip(&mut self.results)
                .for_each(|(index, result)| result.0 = index);
        }
        Gathered::new(self.results)
    }
}

impl<'a> Part<'a> {
    fn new(request: &'a FetchPartition, result: Option<&'a FetchResult>) -> Part<'a> {
        let bytes = result.map_or(0, |result| length(&result.fetched.records));
        Part {
            request,
            result,
            bytes,
        }
    }

    fn limit(&self) -> usize {
        self.request.max_bytes as usize
    }

    fn next_offset(&self) -> Offset {
        let last = self
            .result
            .and_then(|result| headers(&result.fetched.records).last());
        last.map_or(self.request.offset, |header| header.next_offset())
    }

    /// Whether a limit kept committed records out.
    fn has_backlog(&self) -> bool {
        let result = self.result.filter(|result| is_readable(result));
        result.is_some_and(|result| result.visible_end() > Some(self.next_offset()))
    }

    /// The request for what follows the records read so far, in the same leader epoch.
    fn remainder(&self) -> FetchPartition {
        match self.result.filter(|_| self.bytes > 0) {
            None => self.request.clone(),
            Some(result) => FetchPartition {
                epoch: result.fetched.epoch,
                offset: self.next_offset(),
                max_bytes: self.limit().saturating_sub(self.bytes) as u32,
                last_fetched_epoch: None,
                ..*self.request
            },
        }
    }
}

/// Continues a partition's result with that of a later round.
fn extend(earlier: &mut FetchResult, mut result: FetchResult) {
    if length(&earlier.fetched.records) > 0 {
        if !is_readable(&result) {
            // Clients ignore records that come with an error. Their next fetch gets the error instead.
            return;
        }
        result
            .fetched
            .records
            .splice(..0, earlier.fetched.records.drain(..));
        add_aborted(&mut result.stability.aborted, earlier.stability.aborted.drain(..));
    }
    *earlier = result;
}

fn is_readable(result: &FetchResult) -> bool {
    result.fetched.error.is_none()
        && result.fetched.outcome.divergence().is_none()
        && result.stability.preferred_replica.is_none()
}

#[inline]
/// Keeps the whole batches that fit into `room`, and with `keeps_first` at least the first one that has records.
///
/// It never keeps just the empty batches before that one: some clients do not advance past them.
fn truncate(pieces: &mut Vec<BufSlice>, room: usize, keeps_first: bool) {
    let ends = || {
        headers(pieces).scan(0, |end, header| {
            *end += header.size;
            Some((*end, header.count))
        })
    };
    let first = ends().find(|(_, count)| *count > 0).or_else(|| ends().next());
    let least = first.map_or(0, |(end, _)| end);
    let fitting = ends().map(|(end, _)| end).take_while(|end| *end <= room).last();
    let mut keep = match fitting {
        Some(end) if end >= least => end,
        _ if keeps_first => least,
        _ => 0,
    };
    pieces.retain_mut(|piece| {
        *piece = piece.slice(0..keep.min(piece.len()));
        keep -= piece.len();
        !piece.is_empty()
    });
}

#[cfg(test)]
mod tests {
    use ringfence_engine::formats::batch::{BatchBuilder, HEADER_BYTES, NewRecord, field};

    use super::*;

    /// The record counts of the batches that [`truncate`] keeps; `room` is in batches.
    fn kept(counts: &[u32], room: usize, keeps_first: bool) -> Vec<u32> {
        let mut builder = BatchBuilder::new();
        builder.push(NewRecord::default()).unwrap();
        let mut batch = builder.finish().unwrap();
        let mut pieces = Vec::new();
        for count in counts {
            batch[field::RECORD_COUNT..HEADER_BYTES].copy_from_slice(&count.to_be_bytes());
            pieces.push(BufSlice::copy_of(&batch));
        }
        truncate(&mut pieces, room * batch.len(), keeps_first);
        headers(&pieces).map(|header| header.count).collect()
    }

    #[test]
    fn a_response_is_never_truncated_to_empty_batches() {
        assert_eq!(kept(&[0, 0, 1, 0, 1], 1, true), [0, 0, 1]);
        assert_eq!(kept(&[0, 0, 1, 0, 1], 2, false), [0; 0]);
        assert_eq!(kept(&[0, 0, 1, 0, 1], 4, false), [0, 0, 1, 0]);
        assert_eq!(kept(&[0, 0, 0], 0, true), [0]);
        assert_eq!(kept(&[0, 0, 0], 2, false), [0, 0]);
    }
}
