//! A push: parts of open fetches, which a leader sends without a request. Only a follower that has announced a window gets one.
//!
//! It is a Fetch response frame with correlation 0. Its head is a list of parts, each a [`PartHeader`] and a fetched partition.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::Offset;

use super::fetch::FetchedHead;
use super::frame::frame_head;
use super::wire::{DecodeError, Reader, Wire, put_count};
use super::{Api, FLAG_RESPONSE, FetchedPartition, Frame, Header};

/// A follower numbers its requests from 1.
const CORRELATION: u64 = 0;
const HEAD_BYTES: usize = PartHeader::MIN + FetchedHead::MIN;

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
        self.registration.0.put(out);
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
        let registration = Registration(u64::take(input)?);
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
        self.fetched.records.iter().map(|piece| piece.len()).sum()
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

#[inline]
pub fn is_push(header: &Header) -> bool {
    (header.correlation, header.api, header.flags) == (CORRELATION, Api::Fetch.number(), FLAG_RESPONSE)
}

/// Moves the parts into a frame, without copying their records.
pub fn encode(parts: &mut Vec<PushedPart>) -> Vec<BufSlice> {
    let tail = parts.iter().map(PushedPart::record_bytes).sum();
    let head = frame_head(Api::Fetch, FLAG_RESPONSE, CORRELATION, tail, |out| {
        out.reserve(size_of::<u32>() + parts.len() * HEAD_BYTES);
        put_count::<PartHeader>(parts.len(), out);
        for part in parts.iter() {
            part.header.put(out);
            FetchedHead::of(&part.fetched).put(out);
        }
    });
    let mut pieces = Vec::with_capacity(1 + parts.len());
    pieces.push(BufSlice::copy_of(&head));
    for part in parts.iter_mut() {
        pieces.append(&mut part.fetched.records);
    }
    parts.clear();
    pieces.retain(|piece| !piece.is_empty());
    pieces
}

/// Passes each part of a push to `apply`, up to the first that is invalid.
#[inline]
pub fn decode(frame: &Frame<BufSlice>, mut apply: impl FnMut(PushedPart)) -> Result<(), DecodeError> {
    let (mut input, tail, mut at) = (Reader::new(frame.head()), frame.tail(), 0);
    let mismatch = |expected: usize| DecodeError::Records {
        expected: expected as u64,
        found: tail.len(),
    };
    for _ in 0..u32::take(&mut input)? {
        let (header, head) = (PartHeader::take(&mut input)?, FetchedHead::take(&mut input)?);
        let records = at..at + head.len as usize;
        at = records.end;
        if at > tail.len() {
            return Err(mismatch(at));
        }
        apply(PushedPart {
            header,
            fetched: head.with_records(|_| tail.slice(records)),
        });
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
        let mut parts: Vec<_> = (0..3)
            .map(|n| PushedPart {
                header: header(n),
                fetched: FetchedPartition {
                    records: vec![BufSlice::copy_of(&[n as u8]); n as usize],
                    ..FetchedPartition::failed(PartitionId::default(), WireError::Overloaded)
                },
            })
            .collect();

        let pieces = encode(&mut parts);
        let mut head = pieces[0].to_vec();
        let tail: Vec<_> = pieces[1..].iter().flat_map(|it| it.to_vec()).collect();
        assert_eq!(head.len() + tail.len(), PREFIX + 4 + 3 * HEAD_BYTES + 3);
        let mut read = |tail: &[u8]| {
            seal(&mut head, CORRELATION, tail.len());
            let frame = Frame::open(BufSlice::copy_of(&[&head, tail].concat()), 1 << 10).unwrap();
            assert!(is_push(&frame.header));
            let mut parts = Vec::new();
            decode(&frame, |it| {
                parts.push((it.header, it.fetched.records.first().map(|it| it.to_vec())));
            })
            .map(|()| parts)
        };
        assert_eq!(
            read(&tail),
            Ok(vec![
                (header(0), None),
                (header(1), Some(vec![1])),
                (header(2), Some(vec![2, 2]))
            ])
        );
        assert!(read(&[0; 2]).is_err() && read(&[0; 4]).is_err());
    }
}
