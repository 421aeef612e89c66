//! Finds forks that leader epochs cannot show.
//!
//! A leader whose memory is rolled back, as by a resumed VM snapshot, writes other records at offsets that it has already
//! used in its epoch. They lie above its high watermark, and the rollback breaks its connections. So in each epoch and on
//! each connection, a follower first compares the batches above the lower of the two high watermarks. Until then it sends
//! only *probes*: fetches out of range, which return the leader's offsets and count as no progress.

use std::ops::Range;

use ringfence_engine::batch::BatchHeader;
use ringfence_engine::error::ReadError;
use ringfence_engine::io::DiskError;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::store::{PartitionView, ReadBytes};
use ringfence_engine::types::{Now, Offset};

use crate::core::frontend::fetch_plan::headers;
use crate::protocol::error::WireError;
use crate::protocol::native::FetchedPartition;

pub(super) const PROBE_OFFSET: Offset = Offset(i64::MAX as u64);
/// The limits of one step of a comparison.
pub(super) const PIECE_BYTES: usize = 256 << 10;
const PIECE_BATCHES: usize = 128;
/// A read from the leader is repeated after this long, because its connection may have closed.
const RETRY_MS: u64 = 250;

/// What a check needs next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Next {
    ReadOwn(Range<Offset>),
    ReadLeader { token: u64, from: Offset, bytes: u32 },
    Wait,
    Passed,
    ForksAt(Offset),
}

/// The token of the local read identifies both reads of a piece.
#[derive(Debug)]
enum Piece {
    Due,
    Own {
        token: u64,
    },
    Leader {
        token: u64,
        own: Vec<BatchHeader>,
        send_at: u64,
    },
}

/// One comparison of a follower's log with its leader's.
#[derive(Debug)]
pub(in crate::core::shard) struct ForkCheck {
    unchecked: Range<Offset>,
    /// The local log has accepted the leader's epoch, so it must be a prefix of the leader's.
    has_accepted: bool,
    /// From here on, a batch that the leader has compacted counts as different, because it cannot be compared. That is
    /// safe only for a log that lacks committed records anyway.
    distrusts_from: Option<Offset>,
    fork: Option<Offset>,
    piece: Piece,
}

impl ForkCheck {
    /// The local log `own` is known to be committed below `committed`. `probe` is the leader's response.
    pub(super) fn new<B>(own: &PartitionView, committed: Offset, probe: &FetchedPartition<B>) -> ForkCheck {
        let from = committed.min(probe.high_watermark.unwrap_or(committed));
        let from = from.max(own.log_start).max(probe.log_start.unwrap_or_default());
        let has_accepted = probe.epoch == Some(own.epoch);
        ForkCheck {
            unchecked: from..own.log_end.min(probe.log_end.unwrap_or_default()),
            has_accepted,
            distrusts_from: (!has_accepted && probe.high_watermark > Some(own.log_end)).then_some(committed),
            // By the next fetch, the leader could have filled these offsets again.
            fork: probe.log_end.filter(|end| has_accepted && *end < own.log_end),
            piece: Piece::Due,
        }
    }

    /// `token` is the one that a local read would get.
    pub(super) fn poll(&mut self, now: Now, token: u64) -> Next {
        match &mut self.piece {
            Piece::Due if self.unchecked.is_empty() => self.fork.map_or(Next::Passed, Next::ForksAt),
            Piece::Due => {
                self.piece = Piece::Own { token };
                Next::ReadOwn(self.unchecked.clone())
            }
            Piece::Leader { token, own, send_at } if *send_at <= now.mono => {
                *send_at = now.after_ms(RETRY_MS);
                Next::ReadLeader {
                    token: *token,
                    from: self.unchecked.start,
                    bytes: own.iter().map(|header| header.size as u32).sum(),
                }
            }
            Piece::Own { .. } | Piece::Leader { .. } => Next::Wait,
        }
    }

    /// Returns whether to poll at once. Unreadable batches are skipped, because their repair may need replication.
    pub(in crate::core::shard) fn on_own_read(
        &mut self,
        token: u64,
        result: Result<ReadBytes, ReadError>,
    ) -> bool {
        if !matches!(self.piece, Piece::Own { token: awaited } if awaited == token) {
            return false;
        }
        self.piece = Piece::Due;
        match result {
            Ok(read) => {
                let own = headers(&read.batches).take(PIECE_BATCHES).collect();
                self.piece = Piece::Leader {
                    token,
                    own,
                    send_at: 0,
                };
            }
            Err(ReadError::Busy | ReadError::Disk(DiskError::TooManyFiles)) => return false,
            Err(ReadError::Damaged { to, .. } | ReadError::OutOfRange { log_start: to, .. }) => {
                self.advance_to(Some(to));
            }
            Err(ReadError::Disk(_) | ReadError::UnknownPartition(_)) => self.advance_to(None),
        }
        true
    }

    /// Returns whether to poll at once.
    pub(super) fn on_leader_read(&mut self, token: u64, response: &FetchedPartition<BufSlice>) -> bool {
        let Piece::Leader {
            token: awaited, own, ..
        } = &self.piece
        else {
            return false;
        };
        if *awaited != token
            || matches!(
                response.error,
                Some(WireError::Overloaded | WireError::NotLeaderOrFollower)
            )
        {
            return false;
        }
        let leader: Vec<BatchHeader> = headers(&response.records).take(PIECE_BATCHES).collect();
        let conflict = own
            .iter()
            .find(|own| leader.iter().any(|other| self.conflicts(own, other)));
        let conflict = conflict.map(|header| header.base_offset);
        let ends = own.last().into_iter().chain(leader.last());
        let end = ends.map(|header| header.next_offset()).min();
        self.fork = conflict.or(self.fork);
        self.piece = Piece::Due;
        self.advance_to(end.filter(|_| conflict.is_none()));
        true
    }

    /// Without progress, the comparison ends.
    fn advance_to(&mut self, offset: Option<Offset>) {
        let offset = offset.filter(|offset| *offset > self.unchecked.start);
        self.unchecked.start = offset.unwrap_or(self.unchecked.end);
    }

    /// Whether two batches hold different records at the same offset, in a way that a fetch would not reveal.
    fn conflicts(&self, own: &BatchHeader, other: &BatchHeader) -> bool {
        let overlaps = own.base_offset < other.next_offset() && other.base_offset < own.next_offset();
        if !overlaps || own.count == 0 || other.is_given_up() {
            return false;
        }
        if own.leader_epoch != other.leader_epoch {
            return self.has_accepted && other.count > 0;
        }
        let is_whole = |it: &BatchHeader| it.count > it.last_offset_delta;
        if is_whole(own)
            && !is_whole(other)
            && self.distrusts_from.is_some_and(|from| from <= own.base_offset)
        {
            return true;
        }
        // Compaction changes a batch's CRC, but none of these fields.
        let identity = |it: &BatchHeader| {
            (
                it.base_offset,
                it.last_offset_delta,
                it.producer_id,
                it.base_sequence,
            )
        };
        (other.count > 0 && identity(own) != identity(other))
            || (is_whole(own) && is_whole(other) && own.crc != other.crc)
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{LeaderEpoch, PartitionId};

    use super::*;

    /// Offsets 10 and 11.
    fn batch(count: u32, crc: u32) -> BatchHeader {
        BatchHeader {
            base_offset: Offset(10),
            size: 100,
            leader_epoch: Some(LeaderEpoch(1)),
            crc,
            attributes: 0,
            last_offset_delta: 1,
            base_timestamp: 0,
            max_timestamp: 0,
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
            count,
        }
    }

    fn check(committed: u64, leader_high_watermark: u64) -> ForkCheck {
        let own = PartitionView {
            log_start: Offset(0),
            log_end: Offset(12),
            durable_end: Offset(12),
            high_watermark: Offset(committed),
            epoch: LeaderEpoch(1),
            fenced: None,
        };
        let probe = FetchedPartition::<BufSlice> {
            epoch: Some(LeaderEpoch(2)),
            high_watermark: Some(Offset(leader_high_watermark)),
            ..FetchedPartition::failed(PartitionId::default(), WireError::OffsetOutOfRange)
        };
        ForkCheck::new(&own, Offset(committed), &probe)
    }

    #[test]
    fn whole_batches_are_compared_by_their_crc() {
        assert!(!check(10, 50).conflicts(&batch(2, 7), &batch(2, 7)));
        assert!(check(10, 12).conflicts(&batch(2, 7), &batch(2, 8)));
    }

    #[test]
    fn a_compacted_batch_replaces_only_the_uncommitted_tail_of_an_incomplete_log() {
        for compacted in [batch(1, 8), batch(0, 8)] {
            let conflicts = [check(10, 50), check(12, 50), check(10, 12)]
                .map(|check| check.conflicts(&batch(2, 7), &compacted));
            assert_eq!(conflicts, [true, false, false]);
        }
    }
}
