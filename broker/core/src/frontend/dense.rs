//! Fetch responses for native consumers that cannot read the sparse batches of a compacted log.
//!
//! Such batches are rewritten, one response at a time and within a budget per turn. A response without any is passed on.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Poll, ready};

use ringfence_engine::formats::batch::Densifier;
use ringfence_engine::io::ConnId;
use ringfence_protocol::native::{FetchResponse, FetchedPartition, Response};

use super::connections::Listener;
use super::operation::{Fetch, NativeCall};
use crate::limits::tuning::{Threshold, Tuning};
use crate::listener::call::Seq;
use crate::util::pieces::{headers, length};
use crate::{BufSlice, Offset};

/// The budget, in bytes, that setting up a decoder costs.
const BATCH_COST: usize = 2 << 10;

#[derive(Debug, Default)]
pub(super) struct DenseFetches {
    /// Fetches that have no response yet.
    requests: BTreeMap<(ConnId, Seq), Limits>,
    queue: VecDeque<Rewrite>,
}

#[derive(Debug)]
struct Limits {
    max_bytes: usize,
    /// Offset and size limit of each partition, in the order of request and response.
    partitions: Vec<(Offset, usize)>,
}

impl DenseFetches {
    /// Notes a consumer's fetch, unless it accepts sparse batches.
    pub(super) fn expect(&mut self, call: NativeCall, request: &Fetch) {
        if !request.reads_sparse_batches {
            let partitions = request.partitions.iter();
            let limits = Limits {
                max_bytes: request.max_bytes as usize,
                partitions: partitions.map(|it| (it.offset, it.max_bytes as usize)).collect(),
            };
            self.requests.insert((call.conn, call.seq), limits);
        }
    }

    /// Returns the response if it needs no rewriting. Otherwise queues it for [`Self::turn`] and charges its bytes to
    /// the connection.
    pub(super) fn pass(
        &mut self,
        listener: &mut Listener,
        call: NativeCall,
        response: Response<BufSlice>,
    ) -> Option<Response<BufSlice>> {
        match (self.requests.remove(&(call.conn, call.seq)), response) {
            (Some(limits), Response::Fetch(response)) if response.partitions.iter().any(has_sparse) => {
                let bytes = response.partitions.iter().map(|part| length(&part.records)).sum();
                listener.charge(call.conn, call.seq, bytes);
                self.queue.push_back(Rewrite::new(call, response, limits));
                None
            }
            (_, response) => Some(response),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    /// Does one turn's work, and returns the responses that are complete.
    pub(super) fn turn(&mut self, tuning: &Tuning) -> Vec<(NativeCall, Response<BufSlice>)> {
        let (mut budget, mut done) = (tuning.limit(Threshold::RewrittenBytes), Vec::new());
        while let Some(mut rewrite) = self.queue.pop_front() {
            if rewrite.advance(&mut budget).is_pending() {
                self.queue.push_front(rewrite);
                break;
            }
            done.push((rewrite.call, Response::Fetch(rewrite.response)));
        }
        tuning.count_if(Threshold::RewrittenBytes, !self.is_idle());
        done
    }
}

fn has_sparse(part: &FetchedPartition<BufSlice>) -> bool {
    headers(&part.records).any(|header| header.is_sparse())
}

#[derive(Debug)]
struct Rewrite {
    call: NativeCall,
    response: FetchResponse<BufSlice>,
    /// The partitions that are still to be rewritten.
    parts: VecDeque<Part>,
    /// What is left of the request's limit. The first partition exceeds it by a record if necessary.
    room: usize,
}

impl Rewrite {
    fn new(call: NativeCall, mut response: FetchResponse<BufSlice>, limits: Limits) -> Rewrite {
        let mut parts = VecDeque::new();
        let requested = response.partitions.iter_mut().zip(limits.partitions);
        for (index, (part, (from, room))) in requested.enumerate().filter(|(_, (part, _))| has_sparse(part)) {
            parts.push_back(Part {
                index,
                from,
                room,
                stored: std::mem::take(&mut part.records).into(),
                batch: None,
                out: Vec::new(),
            });
        }
        let unchanged: usize = response.partitions.iter().map(|part| length(&part.records)).sum();
        let room = limits.max_bytes.saturating_sub(unchanged).max(1);
        // Equal shares, or the first partitions would use up the others' budget.
        let share = room / parts.len().max(1);
        parts.iter_mut().for_each(|part| part.room = part.room.min(share));
        Rewrite {
            call,
            response,
            parts,
            room,
        }
    }

    fn advance(&mut self, budget: &mut usize) -> Poll<()> {
        while let Some(part) = self.parts.front_mut().filter(|_| self.room > 0) {
            ready!(part.advance(budget));
            self.room = self.room.saturating_sub(part.out.len());
            self.response.partitions[part.index].records = vec![BufSlice::copy_of(&part.out)];
            self.parts.pop_front();
        }
        Poll::Ready(())
    }
}

#[derive(Debug)]
struct Part {
    /// Its index in the response.
    index: usize,
    from: Offset,
    room: usize,
    /// Batches that are still to be read, split into pieces at any byte.
    stored: VecDeque<BufSlice>,
    /// The sparse batch in progress.
    batch: Option<(Densifier, BufSlice)>,
    out: Vec<u8>,
}

impl Part {
    /// A densifier stops early only at the size limit, so the output is contiguous.
    fn advance(&mut self, budget: &mut usize) -> Poll<()> {
        while self.out.len() < self.room.max(1) {
            if let Some((densifier, stored)) = &mut self.batch {
                // An unreadable batch is passed on unchanged, and the consumer reports it.
                let dense = ready!(densifier.advance(budget)).ok();
                self.out.extend_from_slice(dense.as_deref().unwrap_or(stored));
                self.batch = None;
                continue;
            }
            if *budget == 0 {
                return Poll::Pending;
            }
            let Some(header) = headers(self.stored.make_contiguous()).next() else {
                break;
            };
            let stored = self.take(header.size);
            *budget = budget.saturating_sub(stored.len() + BATCH_COST * usize::from(header.is_sparse()));
            let densify = || Densifier::new(stored.clone(), self.from, self.room - self.out.len()).ok();
            match header.is_sparse().then(densify).flatten() {
                Some(densifier) => self.batch = Some((densifier, stored)),
                None => self.out.extend_from_slice(&stored),
            }
        }
        Poll::Ready(())
    }

    /// The next `size` stored bytes in one piece.
    fn take(&mut self, size: usize) -> BufSlice {
        let mut joined = Vec::new();
        while let Some(piece) = self.stored.pop_front() {
            let wanted = size - joined.len();
            if piece.len() > wanted {
                self.stored.push_front(piece.slice(wanted..piece.len()));
            }
            if piece.len() >= size && joined.is_empty() {
                return piece.slice(0..size);
            }
            joined.extend_from_slice(&piece[..wanted.min(piece.len())]);
            if joined.len() == size {
                break;
            }
        }
        BufSlice::copy_of(&joined)
    }
}
