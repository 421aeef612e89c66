//! A Kafka request or response as the tail of a native frame: SASL, ACLs, users and groups have one encoding on both ports.

use ringfence_engine::io::buf::BufSlice;

use super::frame::{PREFIX, seal};
use super::{ApiVersions, Header};

/// Not in [`super::Api`], which is exhaustive.
pub(crate) const API: ApiVersions = ApiVersions {
    api: 64,
    first: 1,
    last: 1,
};

pub(crate) fn is_envelope(header: &Header) -> bool {
    (header.api, header.version) == (API.api, API.last)
}

pub(crate) fn wrap(flags: u16, correlation: u64, mut kafka: Vec<BufSlice>) -> Vec<BufSlice> {
    let mut head = [0; PREFIX];
    (head[4], head[5]) = (API.last, API.api);
    head[6..8].copy_from_slice(&flags.to_le_bytes());
    seal(
        &mut head,
        correlation,
        kafka.iter().map(|piece| piece.len()).sum(),
    );
    kafka.insert(0, BufSlice::copy_of(&head));
    kafka
}
