//! Kafka frames for simulated clients. They use the `kafka-protocol` crate, so that the broker's codec is not checked against itself.

use std::error::Error;

use kafka_protocol::messages::{RequestHeader, ResponseHeader, TopicName};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};

/// The frame of a request, with its length prefix. Fails if `version` cannot express the request.
pub(super) fn encode<R: Request>(
    correlation: i32,
    version: i16,
    request: &R,
) -> Result<Vec<u8>, Box<dyn Error>> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some(text("ringfence-tests")));
    let mut frame = vec![0; 4];
    header.encode(&mut frame, R::header_version(version))?;
    request.encode(&mut frame, version)?;
    let length = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame)
}

/// The correlation id and the response in a frame without its length prefix.
pub(super) fn decode<R: Request>(
    version: i16,
    mut frame: &[u8],
) -> Result<(i32, R::Response), Box<dyn Error>> {
    let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version))?;
    let response = R::Response::decode(&mut frame, version)?;
    match frame.len() {
        0 => Ok((header.correlation_id, response)),
        left => Err(format!("{left} bytes after the response").into()),
    }
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(super) fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}
