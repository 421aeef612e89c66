//! A Kafka request or response as the tail of a native frame: SASL, ACLs, users and groups have one encoding on both ports.

use ringfence_engine::io::buf::BufSlice;

use super::Api;
use super::frame::{PREFIX, seal};

pub fn wrap(flags: u16, correlation: u64, kafka: Vec<BufSlice>) -> Vec<BufSlice> {
    wrap_as(Api::Envelope, flags, correlation, kafka)
}

/// A frame that has only a tail.
pub(super) fn wrap_as(api: Api, flags: u16, correlation: u64, mut tail: Vec<BufSlice>) -> Vec<BufSlice> {
    let mut head = [0; PREFIX];
    (head[4], head[5]) = (api.version(), api.number());
    head[6..8].copy_from_slice(&flags.to_le_bytes());
    seal(&mut head, correlation, tail.iter().map(|piece| piece.len()).sum());
    tail.insert(0, BufSlice::copy_of(&head));
    tail
}
