//! Version negotiation with ApiVersions.

use ringfence_engine::io::buf::BufSlice;

use super::metadata::{
    ApiVersionRange, ApiVersionsResponse, FeaturesResponse, FinalizedFeature, SupportedFeature,
};
use super::wire::{DecodeError, Field, Reader};
use super::{Api, LENGTH, RequestHeader};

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

/// The supported API versions.
#[must_use]
pub fn api_versions() -> ApiVersionsResponse {
    ApiVersionsResponse {
        apis: Api::ALL.iter().copied().map(version_range).collect(),
        ..ApiVersionsResponse::default()
    }
}

/// The supported API versions and feature levels.
pub fn features() -> FeaturesResponse {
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
    FeaturesResponse {
        apis: api_versions().apis,
        supported: Some(supported.into()),
        finalized_epoch: Some(0),
        finalized: Some(finalized.into()),
        ..FeaturesResponse::default()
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
        throttle_ms: 0,
    })
}

/// The broker that a client believes it has reached (KIP-1242).
#[derive(Debug, Default)]
pub struct Addressee {
    pub cluster: Option<String>,
    pub node: Option<i32>,
}

impl Addressee {
    /// Reads it from the frame of an ApiVersions request.
    pub fn read(frame: &BufSlice, version: i16) -> Result<Addressee, DecodeError> {
        const FIRST_VERSION: i16 = 5;
        /// After the API key, version and correlation id.
        const CLIENT_ID: usize = LENGTH + 8;
        if version < FIRST_VERSION {
            return Ok(Addressee::default());
        }
        let mut input = Reader::new(frame, CLIENT_ID, Api::ApiVersions.shape(version));
        input.old_text()?;
        input.skip_tagged()?;
        let _software = (String::take(&mut input)?, String::take(&mut input)?);
        Ok(Addressee {
            cluster: Field::take(&mut input)?,
            node: Some(i32::take(&mut input)?).filter(|node| *node != -1),
        })
    }
}
