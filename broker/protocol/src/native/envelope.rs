//! A Kafka request or response as the tail of a native frame: SASL, ACLs, users and groups have one encoding on both ports.

use ringfence_engine::io::buf::BufSlice;

use super::frame::{PREFIX, seal};
use super::{ApiVersions, Header};

/// Not in [`super::Api`], which is exhaustive.
pub const API: ApiVersions = ApiVersions {
    api: 64,
    first: 1,
    last: 1,
};

pub fn is_envelope(header: &Header) -> bool {
    (header.api, header.version) == (API.api, API.last)
}

pub fn wrap(flags: u16, correlation: u64, kafka: Vec<BufSlice>) -> Vec<BufSlice> {
    wrap_as(&API, flags, correlation, kafka)
}

/// A frame that has only a tail.
pub(super) fn wrap_as(
    api: &ApiVersions,
    flags: u16,
    correlation: u64,
    mut tail: Vec<BufSlice>,
) -> Vec<BufSlice> {
    let mut head = [0; PREFIX];
    (head[4], head[5]) = (api.last, api.api);
    head[6..8].copy_from_slice(&flags.to_le_bytes());
    seal(&mut head, correlation, tail.iter().map(|piece| piece.len()).sum());
    tail.insert(0, BufSlice::copy_of(&head));
    tail
}
