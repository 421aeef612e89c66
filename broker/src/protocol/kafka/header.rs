//! The framing of requests and responses, for any API.

use ringfence_engine::io::buf::BufSlice;

use super::wire::{DecodeError, Field, Reader, Shape, Writer};
use super::{Api, LENGTH, RequestError};

#[derive(Debug, Clone)]
pub(crate) struct RequestHeader {
    pub(crate) api: Api,
    pub(crate) shape: Shape,
    pub(crate) correlation: i32,
    pub(crate) client: Option<String>,
}

impl Api {
    /// The header of a request in a version, without correlation and client id.
    pub(crate) fn header(self, version: i16) -> RequestHeader {
        RequestHeader {
            api: self,
            shape: self.shape(version),
            correlation: 0,
            client: None,
        }
    }
}

impl RequestHeader {
    /// The client id in a frame that includes its length; empty if it has none.
    pub(crate) fn peek_client(frame: &[u8]) -> &[u8] {
        let text = frame.get(LENGTH + 8..).and_then(|rest| rest.split_first_chunk());
        let text = text.and_then(|(len, rest)| rest.get(..usize::try_from(i16::from_be_bytes(*len)).ok()?));
        text.unwrap_or_default()
    }

    pub(super) fn take(input: &mut Reader<'_>) -> Result<RequestHeader, RequestError> {
        let (key, version, correlation) = (i16::take(input)?, i16::take(input)?, i32::take(input)?);
        let api = Api::from_key(key).ok_or(RequestError::UnknownApi(key))?;
        let (first, last) = api.versions();
        if !(first..=last).contains(&version) {
            return Err(RequestError::UnsupportedVersion {
                api,
                version,
                correlation,
            });
        }
        let header = RequestHeader {
            correlation,
            client: input.old_text()?,
            ..api.header(version)
        };
        if header.shape.flexible {
            input.skip_tagged()?;
        }
        Ok(header)
    }

    /// An ApiVersions response has no header tags, because a client must read it before it knows the supported
    /// versions.
    fn response_has_tags(&self) -> bool {
        self.shape.flexible && self.api != Api::ApiVersions
    }

    /// Encodes a request frame in pieces, as a client sends it.
    pub(crate) fn encode_request(&self, body: &dyn Field) -> Vec<BufSlice> {
        let mut out = Writer::new(self.shape);
        self.api.key().put(&mut out);
        self.shape.version.put(&mut out);
        self.correlation.put(&mut out);
        // The client id is never flexible.
        let name = self.client.as_deref().unwrap_or_default();
        (name.len() as i16).put(&mut out);
        out.put(name.as_bytes());
        if self.shape.flexible {
            out.varint(0);
        }
        body.put(&mut out);
        out.finish()
    }

    /// Encodes a response frame in pieces, without copying records.
    pub(crate) fn encode_response(&self, body: &dyn Field) -> Vec<BufSlice> {
        self.encode_throttled(body, None).0
    }

    /// The same with a throttle time. Also returns whether the response has an error.
    pub(crate) fn encode_throttled(
        &self,
        body: &dyn Field,
        throttle_ms: Option<i32>,
    ) -> (Vec<BufSlice>, bool) {
        let mut out = Writer::for_response(self.shape);
        out.throttle_ms = throttle_ms;
        self.encode_into(out, body)
    }

    /// Encodes the response to a request that was denied, with `code` instead. An API that reports no denials gets it everywhere.
    pub(crate) fn encode_failed(&self, body: &dyn Field, code: i16) -> Vec<BufSlice> {
        const DENIALS: &[i16] = &[29, 30, 31, 53];
        let mut out = Writer::for_response(self.shape);
        let replaces = if self.encode_throttled(body, None).1 {
            DENIALS
        } else {
            &[0]
        };
        out.injected = Some(super::wire::InjectedError { code, replaces });
        self.encode_into(out, body).0
    }

    #[inline]
    fn encode_into(&self, mut out: Writer, body: &dyn Field) -> (Vec<BufSlice>, bool) {
        self.correlation.put(&mut out);
        if self.response_has_tags() {
            out.varint(0);
        }
        body.put(&mut out);
        let has_error = out.has_error;
        (out.finish(), has_error)
    }

    /// Decodes the correlation id and body of a frame that includes its length.
    pub(crate) fn decode_response<T: Field>(&self, frame: &BufSlice) -> Result<(i32, T), DecodeError> {
        let mut input = Reader::new(frame, LENGTH, self.shape);
        let correlation = i32::take(&mut input)?;
        if self.response_has_tags() {
            input.skip_tagged()?;
        }
        Ok((correlation, T::take(&mut input)?))
    }
}
