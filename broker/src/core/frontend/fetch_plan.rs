//! The limits of one consumer fetch, applied to the whole request whichever shards own its partitions.
//!
//! A fetch runs in rounds; most need one. Each owner waits for its share of the bytes that `min_bytes` still lacks, so
//! one of them responds no later than when the sum is reached. `max_bytes` is spent in request order, and only the
//! first batch of the response may exceed a limit (KIP-74), together with the empty batches that compaction left before it.
//! A later round continues where the last one ended.

use ringfence_engine::batch::{self, BatchHeader, HEADER_BYTES};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Offset, ShardId};
use smallvec::SmallVec;

use super::by_shard::ByShard;
use crate::core::work::{FetchResult, WorkKind};
use crate::protocol::native::FetchPartition;

/// Extra rounds that pass budget which some shards left unused on to the others.
const MAX_REFILLS: u8 = 2;

/// Shards whose partitions come late in the request together read this fraction of `max_bytes` on speculation.
const SPECULATION: usize = 8;

/// What a fetch asks for, within the broker's limits.
#[derive(Debug, Clone, Copy)]
pub(super) struct FetchLimits {
    pub(super) min_bytes: usize,
    pub(super) max_bytes: usize,
    /// Monotonic nanoseconds at which the wait for `min_bytes` ends.
    pub(super) deadline: u64,
    /// Reads end at the last stable offset.
    pub(super) is_committed: bool,
}

#[derive(Debug)]
pub(super) struct FetchPlan {
    limits: FetchLimits,
    nearby: Option<std::sync::Arc<[u32]>>,
    /// In the order in which they may spend `max_bytes`.
    parts: Vec<Part>,
    /// Position in the request of the first part.
    rotation: usize,
    /// The bytes that each owner waits for; `None` after the first response of a round.
    awaited: Option<usize>,
    may_wait: bool,
    refills: u8,
}

#[derive(Debug)]
struct Part {
    request: FetchPartition,
    owner: ShardId,
    result: Option<FetchResult>,
    bytes: usize,
    /// The largest budget that was set aside for it.
    granted: usize,
}

/// One owner's budget and partitions in a round.
type Round = ByShard<(usize, Vec<(u32, FetchPartition)>)>;

/// The work of a round, by owner.
type RoundWork = SmallVec<[(ShardId, WorkKind); 1]>;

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
        let parts: Vec<Part> = partitions
            .into_iter()
            .map(|request| Part::new(request, shards))
            .collect();
        let is_spread = parts.iter().any(|part| part.owner != parts[0].owner);
        FetchPlan {
            limits,
            nearby: None,
            parts,
            rotation,
            awaited: None,
            may_wait: true,
            refills: if is_spread { MAX_REFILLS } else { 0 },
        }
    }

    /// Names the brokers in the consumer's rack.
    pub(super) fn near(self, nearby: Option<std::sync::Arc<[u32]>>) -> FetchPlan {
        FetchPlan { nearby, ..self }
    }

    pub(super) fn deadline(&self) -> u64 {
        self.limits.deadline
    }

    /// Makes the fetch respond with what it has, without waiting for `min_bytes`.
    pub(super) fn stop_waiting(&mut self) {
        self.may_wait = false;
    }

    /// Returns the next round's work, once all owners have responded; empty when the response is complete.
    pub(super) fn next_round(&mut self, now: u64) -> RoundWork {
        let bytes: usize = self.parts.iter().map(|part| part.bytes).sum();
        let missing = self.limits.min_bytes.saturating_sub(bytes);
        let is_first = self.parts.iter().all(|part| part.result.is_none());
        let waits = self.may_wait && missing > 0 && now < self.limits.deadline;
        if is_first || (waits && !self.parts.iter().any(Part::has_backlog)) {
            let round = self.allot(|_, _| true);
            return self.work(round, missing);
        }
        if self.refills == 0 {
            return RoundWork::new();
        }
        self.refills -= 1;
        let round = self.allot(|part, budget| part.granted.max(part.bytes) < budget && part.has_backlog());
        self.work(round, 0)
    }

    /// Sets `max_bytes` aside for the parts that `reads` selects, as if each had a backlog.
    fn allot(&mut self, reads: impl Fn(&Part, usize) -> bool) -> Round {
        let mut round = Round::default();
        let mut left = self.limits.max_bytes;
        for (index, part) in (0u32..).zip(&mut self.parts) {
            let budget = part.limit().min(left);
            let is_read = reads(part, budget);
            if is_read {
                part.granted = budget;
                let (bytes, parts) = round.entry(part.owner);
                *bytes += budget.saturating_sub(part.bytes);
                parts.push((index, part.remainder()));
            }
            // Budget left over because batches are not split is not worth another round.
            let is_spent = is_read || (part.bytes > 0 && part.has_backlog());
            left = left.saturating_sub(if is_spent {
                budget.max(part.bytes)
            } else {
                part.bytes
            });
        }
        round
    }

    fn work(&mut self, round: Round, missing: usize) -> RoundWork {
        let round = round.into_entries();
        let owners = round.len().max(1);
        let min_bytes = missing.div_ceil(owners);
        let least = (self.limits.max_bytes / SPECULATION / owners).max(min_bytes);
        self.awaited = (min_bytes > 0).then_some(min_bytes);
        let work = round.into_iter().map(|(owner, (budget, parts))| {
            let max_bytes = budget.max(least);
            let kind = match self.limits.is_committed || self.nearby.is_some() {
                true => WorkKind::FetchAs {
                    reader: crate::core::work::Reader {
                        is_committed: self.limits.is_committed,
                        nearby: self.nearby.clone(),
                    },
                    min_bytes,
                    max_bytes,
                    parts,
                },
                false => WorkKind::Fetch {
                    min_bytes,
                    max_bytes,
                    parts,
                },
            };
            (owner, kind)
        });
        work.collect()
    }

    /// Records an owner's response. Returns whether the other owners must stop waiting.
    pub(super) fn take(&mut self, results: Vec<(u32, FetchResult)>) -> bool {
        let mut bytes = 0;
        for (index, result) in results {
            self.may_wait &= is_readable(&result);
            bytes += length(&result.records);
            if let Some(part) = self.parts.get_mut(index as usize) {
                part.extend(result);
            }
        }
        let Some(awaited) = self.awaited.take() else {
            return false;
        };
        // An owner that responds with less cannot wait any longer.
        self.may_wait &= bytes >= awaited;
        true
    }

    /// The partitions in request order, truncated to the limits.
    pub(super) fn finish(self) -> Vec<FetchResult> {
        let (mut total, mut has_records) = (0, false);
        let mut results = Vec::with_capacity(self.parts.len());
        for part in self.parts {
            let room = part.limit().min(self.limits.max_bytes.saturating_sub(total));
            let has_backlog = part.has_backlog();
            let Some(mut result) = part.result else { continue };
            if part.bytes > room {
                truncate(&mut result.records, room, !has_records);
            }
            if !has_records {
                has_records = headers(&result.records).any(|header| header.count > 0);
            } else if has_backlog && headers(&result.records).all(|it| it.count == 0 && !it.is_given_up()) {
                // Its owner found no room for the record that follows.
                result.records.clear();
            }
            total += length(&result.records);
            results.push(result);
        }
        let rotation = self.rotation.min(results.len());
        results.rotate_right(rotation);
        results
    }
}

impl Part {
    fn new(request: FetchPartition, shards: u16) -> Part {
        Part {
            owner: request.partition.shard(shards),
            request,
            result: None,
            bytes: 0,
            granted: 0,
        }
    }

    fn limit(&self) -> usize {
        self.request.max_bytes as usize
    }

    fn next_offset(&self) -> Offset {
        let last = self
            .result
            .as_ref()
            .and_then(|result| headers(&result.records).last());
        last.map_or(self.request.offset, |header| header.next_offset())
    }

    /// Whether a limit kept committed records out.
    fn has_backlog(&self) -> bool {
        let result = self.result.as_ref().filter(|result| is_readable(result));
        result.is_some_and(|result| result.visible_end() > Some(self.next_offset()))
    }

    /// The request for what follows the records read so far, in the same leader epoch.
    fn remainder(&self) -> FetchPartition {
        match self.result.as_ref().filter(|_| self.bytes > 0) {
            None => self.request.clone(),
            Some(result) => FetchPartition {
                epoch: result.epoch,
                offset: self.next_offset(),
                max_bytes: self.limit().saturating_sub(self.bytes) as u32,
                last_fetched_epoch: None,
                ..self.request
            },
        }
    }

    fn extend(&mut self, mut result: FetchResult) {
        if let Some(earlier) = self.result.as_mut().filter(|_| self.bytes > 0) {
            if !is_readable(&result) {
                // Clients ignore records that come with an error. Their next fetch gets the error instead.
                return;
            }
            result.records.splice(..0, earlier.records.drain(..));
            result.extra.add_aborted(earlier.extra.aborted.drain(..));
        }
        self.bytes = length(&result.records);
        self.result = Some(result);
    }
}

fn is_readable(result: &FetchResult) -> bool {
    result.error.is_none() && result.diverging_epoch.is_none() && result.extra.preferred_replica.is_none()
}

pub(crate) fn length(pieces: &[BufSlice]) -> usize {
    pieces.iter().map(|piece| piece.len()).sum()
}

/// The headers of batches that are split into pieces at any byte.
pub(crate) fn headers(mut pieces: &[BufSlice]) -> impl Iterator<Item = BatchHeader> {
    let mut skip = 0;
    std::iter::from_fn(move || {
        while skip >= pieces.first()?.len() {
            skip -= pieces[0].len();
            pieces = &pieces[1..];
        }
        let header = batch::peek(&pieces[0][skip..]).or_else(|| {
            let bytes = pieces.iter().flat_map(|piece| piece.iter().copied());
            batch::peek(&bytes.skip(skip).take(HEADER_BYTES).collect::<Vec<u8>>())
        })?;
        skip += header.size;
        Some(header)
    })
}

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
    use ringfence_engine::batch::{BatchBuilder, NewRecord, field};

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
