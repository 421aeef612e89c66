//! A push: parts of open fetches, which a leader sends without a request. Only a follower that has announced a window gets one.
//!
//! It is a response frame with correlation 0. Its head has the spans, and then the parts, each a [`PartHeader`] and a fetched partition.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::Offset;

use super::frame::frame_head;
use super::replication::{PartHead, SpanUpdate};
use super::wire::{DecodeError, Reader, Wire, put_count};
use super::{Api, FLAG_RESPONSE, FetchedPartition, Frame, Header, ProtocolVersion, v1};

/// A follower numbers its requests from 1.
const CORRELATION: u64 = 0;
/// What a part with records takes of the window besides them, in every version. It covers a usual head.
const HEAD_BYTES: usize = 91;

/// Tells the fetches of one partition on one connection apart: the correlation of the request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Registration(pub u64);

/// A part's place in its fetch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct PartHeader {
    pub registration: Registration,
    /// The follower's log end before and after this part.
    pub first: Offset,
    pub next: Offset,
    /// The fetch ends with it.
    pub is_last: bool,
    /// What the follower reports once it has applied the part, as another fetch would: its log end, and its log starts.
    pub wants_position: bool,
    pub wants_starts: bool,
    /// No commit waits for it, and its credit returns as [`super::catch_up::CatchUpCredit`].
    pub is_catch_up: bool,
}

impl Wire for PartHeader {
    const MIN: usize = 25;

    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        self.registration.put(out);
        self.first.0.put(out);
        self.next.0.put(out);
        let flags = [
            self.is_last,
            self.wants_position,
            self.wants_starts,
            self.is_catch_up,
        ];
        out.push(
            flags
                .into_iter()
                .rev()
                .fold(0, |bits, flag| bits << 1 | u8::from(flag)),
        );
    }

    #[inline]
    fn take(input: &mut Reader<'_>) -> Result<PartHeader, DecodeError> {
        let registration = Registration::take(input)?;
        let (first, next, flags) = (Offset::take(input)?, Offset::take(input)?, u8::take(input)?);
        Ok(PartHeader {
            registration,
            first,
            next,
            is_last: flags & 1 != 0,
            wants_position: flags & 2 != 0,
            wants_starts: flags & 4 != 0,
            is_catch_up: flags & 8 != 0,
        })
    }
}

#[derive(Debug)]
pub struct PushedPart {
    pub header: PartHeader,
    pub fetched: FetchedPartition<BufSlice>,
}

impl PushedPart {
    #[inline]
    pub fn record_bytes(&self) -> usize {
        self.fetched.record_bytes()
    }

    /// What it takes of the window: its bytes, or nothing if it has no records.
    #[inline]
    pub fn credit(&self) -> usize {
        match self.record_bytes() {
            0 => 0,
            bytes => HEAD_BYTES + bytes,
        }
    }
}

/// What a push carries. The spans apply first.
#[derive(Debug, Default)]
pub struct Push {
    pub spans: Vec<SpanUpdate>,
    pub parts: Vec<PushedPart>,
}

#[inline]
pub fn is_push(header: &Header) -> bool {
    (header.correlation, header.flags) == (CORRELATION, FLAG_RESPONSE)
}

impl Push {
    /// Moves the content into a frame, without copying the records.
    pub fn encode(&mut self, protocol: ProtocolVersion) -> Vec<BufSlice> {
        let tail = self.parts.iter().map(PushedPart::record_bytes).sum();
        let api = if protocol == ProtocolVersion::V1 { v1::api_of_response(Api::Push) } else { Api::Push };
        let head = frame_head((api, protocol), FLAG_RESPONSE, CORRELATION, tail, |out| {
            out.reserve(2 * size_of::<u32>() + self.parts.len() * HEAD_BYTES);
            if protocol == ProtocolVersion::V1 {
                return v1::put_push(self, out);
            }
            self.spans.put(out);
            put_count::<PartHeader>(self.parts.len(), out);
            for part in &self.parts {
                part.header.put(out);
                PartHead::of(&part.fetched).put(out);
            }
        });
        let mut pieces = Vec::with_capacity(1 + self.parts.len());
        pieces.push(BufSlice::copy_of(&head));
        for part in &mut self.parts {
            pieces.append(&mut part.fetched.records);
        }
        self.spans.clear();
        self.parts.clear();
        pieces.retain(|piece| !piece.is_empty());
        pieces
    }
}

#[derive(Debug)]
pub enum Pushed {
    Span(SpanUpdate),
    Part(PushedPart),
}

/// Passes each item of a push to `apply`, up to the first that is invalid.
#[inline]
pub fn decode(frame: &Frame<BufSlice>, mut apply: impl FnMut(Pushed)) -> Result<(), DecodeError> {
    let (mut input, tail, mut at) = (Reader::new(frame.head()), frame.tail(), 0);
    let mismatch = |expected: usize| DecodeError::Records {
        expected: expected as u64,
        found: tail.len(),
    };
    let is_v1 = frame.header.protocol() == ProtocolVersion::V1;
    for _ in 0..if is_v1 { 0 } else { u32::take(&mut input)? } {
        apply(Pushed::Span(Wire::take(&mut input)?));
    }
    for _ in 0..u32::take(&mut input)? {
        let header = PartHeader::take(&mut input)?;
        let head = if is_v1 {
            v1::take_pushed_head(&mut input, |span| apply(Pushed::Span(span)))?
        } else {
            Some(PartHead::take(&mut input)?)
        };
        let Some(head) = head else { continue };
        let records = at..at + head.len as usize;
        at = records.end;
        if at > tail.len() {
            return Err(mismatch(at));
        }
        let fetched = head.with_records(|_| tail.slice(records));
        apply(Pushed::Part(PushedPart { header, fetched }));
    }
    input.finish()?;
    if at == tail.len() { Ok(()) } else { Err(mismatch(at)) }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::PartitionId;

    use super::*;
    use crate::error::WireError;
    use crate::native::frame::{PREFIX, seal};

    #[test]
    fn parts_keep_their_headers_and_records_and_a_wrong_tail_is_refused() {
        let header = |n: u64| PartHeader {
            registration: Registration(n),
            first: Offset(n + 1),
            next: Offset(n + 2),
            is_last: n == 0,
            wants_position: n == 1,
            wants_starts: n == 2,
            is_catch_up: n > 0,
        };
        let part = |n| PushedPart {
            header: header(n),
            fetched: FetchedPartition {
                records: vec![BufSlice::copy_of(&[n as u8]); n as usize],
                ..FetchedPartition::failed(PartitionId::default(), WireError::Overloaded)
            },
        };
        let mut update = SpanUpdate {
            partition: PartitionId::default(),
            span: Default::default(),
        };
        (update.span.generation, update.span.end) = (3, Offset(9));
        for (protocol, head_bytes) in [
            (ProtocolVersion::V1, 4 + 4 * HEAD_BYTES),
            (ProtocolVersion::V2, 8 + 57 + 3 * 80),
        ] {
            let mut push = Push {
                spans: vec![update.clone()],
                parts: (0..3).map(part).collect(),
            };
            let pieces = push.encode(protocol);
            let mut head = pieces[0].to_vec();
            let tail: Vec<_> = pieces[1..].iter().flat_map(|it| it.to_vec()).collect();
            assert_eq!((head.len(), tail.len()), (PREFIX + head_bytes, 3));
            let mut read = |tail: &[u8]| {
                seal(&mut head, CORRELATION, tail.len());
                let frame = Frame::open(BufSlice::copy_of(&[&head, tail].concat()), 1 << 10).unwrap();
                assert!(is_push(&frame.header));
                let (mut spans, mut parts) = (Vec::new(), Vec::new());
                decode(&frame, |it| match it {
                    Pushed::Span(span) => spans.push((parts.len(), span)),
                    Pushed::Part(it) => {
                        parts.push((it.header, it.fetched.records.first().map(|it| it.to_vec())));
                    }
                })
                .map(|()| (spans, parts))
            };
            let parts = vec![
                (header(0), None),
                (header(1), Some(vec![1])),
                (header(2), Some(vec![2, 2])),
            ];
            assert_eq!(read(&tail), Ok((vec![(0, update.clone())], parts)));
            assert!(read(&[0; 2]).is_err() && read(&[0; 4]).is_err());
        }
    }
}
