//! Version negotiation with ApiVersions.

use ringfence_engine::io::buf::BufSlice;

use super::metadata::{ApiVersionRange, ApiVersionsResponse, FinalizedFeature, SupportedFeature};
use super::{Api, RequestHeader};

const UNSUPPORTED_VERSION: i16 = 35;

/// Kafka's features that apply here, each with its level, which is fixed. Level 1 of `group.version` is KIP-848, and
/// level 2 of `transaction.version` is KIP-890. Level 1 of `share.version` is KIP-932 without dead-letter queues.
const FEATURES: [(&str, i16); 3] = [
    ("group.version", 1),
    ("share.version", 1),
    ("transaction.version", 2),
];

fn version_range(api: Api) -> ApiVersionRange {
    let (first, last) = api.versions();
    ApiVersionRange {
        api: api.key(),
        first,
        last,
    }
}

/// The supported API versions and feature levels.
pub fn features() -> ApiVersionsResponse {
    let supported = FEATURES.map(|(name, level)| SupportedFeature {
        name: name.to_owned(),
        min: level,
        max: level,
    });
    let finalized = FEATURES.map(|(name, level)| FinalizedFeature {
        name: name.to_owned(),
        max: level,
        min: level,
    });
    ApiVersionsResponse {
        apis: Api::ALL.iter().copied().map(version_range).collect(),
        supported: Some(supported.into()),
        finalized_epoch: Some(0),
        finalized: Some(finalized.into()),
        ..ApiVersionsResponse::default()
    }
}

/// The response to an ApiVersions request in an unsupported version. It is in version 0, which every client can read
/// (KIP-511).
pub(super) fn refuse_version(correlation: i32) -> Vec<BufSlice> {
    let header = RequestHeader {
        correlation,
        ..Api::ApiVersions.header(0)
    };
    header.encode_response(&ApiVersionsResponse {
        error: UNSUPPORTED_VERSION,
        apis: vec![version_range(Api::ApiVersions)],
        ..ApiVersionsResponse::default()
    })
}
