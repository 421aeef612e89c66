//! Chooses the versions of the requests in which products differ.

use std::io;
use std::ops::RangeInclusive;

use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};

use super::stream::Stream;

/// These have the same request. Some releases of Redpanda end at 7.
pub(super) const PRODUCE: RangeInclusive<i16> = 7..=8;
/// Version 10 adds topic ids, which are needed only to find the files of a local broker.
pub(super) const METADATA: RangeInclusive<i16> = 7..=10;

/// The newest of `ours` that the broker supports.
pub(super) fn negotiate(stream: &mut Stream, api: ApiKey, ours: RangeInclusive<i16>) -> io::Result<i16> {
    let supported = stream.call(0, &ApiVersionsRequest::default())?.api_keys;
    // The floor's server lists nothing.
    let Some(theirs) = supported.iter().find(|entry| entry.api_key == api as i16) else {
        return Ok(*ours.end());
    };
    let theirs = theirs.min_version..=theirs.max_version;
    ours.clone().rfind(|version| theirs.contains(version)).ok_or_else(|| {
        io::Error::other(format!("the broker has {api:?} versions {theirs:?}, but the load needs one of {ours:?}; use a broker with the protocol of Kafka 2.4 to 4"))
    })
}
