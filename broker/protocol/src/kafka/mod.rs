//! Kafka's protocol: the messages, in exactly the versions that are served.
//!
//! A pure codec, like [`crate::native`]. [`Api`] lists the served APIs, [`decode_request`] decodes a request
//! frame, and [`RequestHeader::encode_response`] encodes its response.
//!
//! The messages are defined here because the available library allocates whatever a count on the wire claims, so four
//! bytes can abort the process, and copies records into every response. The tests use it as the reference.

mod api;
mod encoder;
pub mod error_names;
pub mod groups;
mod header;
pub mod metadata;
mod negotiation;
pub mod offsets;
pub mod records;
pub mod replicas;
#[cfg(any(test, feature = "samples"))]
#[path = "tests/samples.rs"]
pub mod samples;
pub mod security;
pub mod share;
mod spares;
#[cfg(test)]
pub(crate) mod tests;
pub mod topic_partitions;
pub mod topics;
pub mod transactions;
pub mod wire;

use ringfence_engine::io::buf::BufSlice;

use crate::native::FrameError;
pub use api::{Api, Request};
pub use encoder::ResponseEncoder;
pub use header::RequestHeader;
pub use negotiation::features;
use records::{FetchRequest, ProduceRequest};
pub use spares::Spares;
use wire::{DecodeError, Reader, Shape, overwritten};

/// Bytes of the length in front of a frame.
pub const LENGTH: usize = 4;

/// A frame holds at least api, version, correlation and an empty client id.
const MIN_FRAME_BYTES: i32 = 10;

/// Returns the length of the frame that begins with `start`, including its length field; `None` until that field is
/// complete.
///
/// # Errors
/// When the frame is longer than `max`, or too short to be valid.
pub fn frame_len(start: &[u8], max: usize) -> Result<Option<usize>, FrameError> {
    let Some(length) = start.first_chunk::<LENGTH>() else {
        return Ok(None);
    };
    let length = i32::from_be_bytes(*length);
    if length < MIN_FRAME_BYTES {
        return Err(FrameError::TooShort(length.cast_unsigned()));
    }
    let length = length.unsigned_abs() as usize + LENGTH;
    if length > max {
        Err(FrameError::TooLong {
            length: length as u64,
            max,
        })
    } else {
        Ok(Some(length))
    }
}

#[derive(Debug)]
pub struct DecodedRequest {
    pub header: RequestHeader,
    pub body: Request,
    /// The number of items in all its lists.
    pub items: usize,
}

/// Why a frame is not a supported request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("unknown API key {0}")]
    UnknownApi(i16),
    #[error("version {version} of {api:?} is not supported")]
    UnsupportedVersion {
        api: Api,
        version: i16,
        correlation: i32,
    },
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

impl RequestError {
    /// The response frame, which only ApiVersions has. Without one the connection is closed, as in Kafka.
    pub fn response(self) -> Option<Vec<BufSlice>> {
        match self {
            RequestError::UnsupportedVersion {
                api: Api::ApiVersions,
                correlation,
                ..
            } => Some(negotiation::refuse_version(correlation)),
            _ => None,
        }
    }
}

/// Decodes a request frame that includes its length.
pub fn decode_request(frame: &BufSlice) -> Result<DecodedRequest, RequestError> {
    decode_reusing(frame, &mut Spares::default(), wire::MAX_ITEMS)
}

/// Like [`decode_request`], in the memory of earlier requests.
#[inline]
pub fn decode_reusing(
    frame: &BufSlice,
    spares: &mut Spares,
    max_items: usize,
) -> Result<DecodedRequest, RequestError> {
    let mut input = Reader::new(frame, LENGTH, Shape::PLAIN);
    input.max_items = max_items;
    let header = RequestHeader::take(&mut input)?;
    input.shape = header.shape;
    let body = match header.api {
        Api::Produce => {
            let spare = ProduceRequest {
                topics: spares.produce_requests.take(),
                ..ProduceRequest::default()
            };
            Request::Produce(overwritten(spare, &mut input)?)
        }
        Api::Fetch => {
            let spare = FetchRequest {
                topics: spares.fetch_requests.take(),
                ..FetchRequest::default()
            };
            Request::Fetch(overwritten(spare, &mut input)?)
        }
        api => Request::take(api, &mut input)?,
    };
    Ok(DecodedRequest {
        header,
        body,
        items: input.items(),
    })
}
