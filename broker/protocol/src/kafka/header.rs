//! The framing of requests and responses, for any API.

use ringfence_engine::io::buf::BufSlice;

use super::wire::{DecodeError, Field, InjectedError, Reader, Shape, Writer};
use super::{Api, LENGTH, RequestError};

#[derive(Debug, Clone)]
pub struct RequestHeader {
    pub api: Api,
    pub shape: Shape,
    pub correlation: i32,
    /// A decoded Produce or Fetch has none, because nothing needs a copy of it; see [`RequestHeader::peek_client`].
    pub client: Option<String>,
}

impl Api {
    /// The header of a request in a version, without correlation and client id.
    pub fn header(self, version: i16) -> RequestHeader {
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
    pub fn peek_client(frame: &[u8]) -> &[u8] {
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
        let client = input
            .old_str()?
            .filter(|_| !matches!(api, Api::Produce | Api::Fetch));
        let header = RequestHeader {
            correlation,
            client: client.map(str::to_owned),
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
    pub fn encode_request(&self, body: &dyn Field) -> Vec<BufSlice> {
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
    pub fn encode_response(&self, body: &dyn Field) -> Vec<BufSlice> {
        self.write_response(body, None).take_response()
    }

    /// Encodes the response to a request that was denied, with `code` instead. An API that reports no denials gets it everywhere.
    pub fn encode_failed(&self, body: &dyn Field, code: i16) -> Vec<BufSlice> {
        const DENIALS: &[i16] = &[29, 30, 31, 53];
        let replaces = if self.write_response(body, None).has_error { DENIALS } else { &[0] };
        self.write_response(body, Some(InjectedError { code, replaces }))
            .take_response()
    }

    fn write_response(&self, body: &dyn Field, injected: Option<InjectedError>) -> Writer {
        let mut out = Writer::new(self.shape);
        out.injected = injected;
        self.put_response(&mut out, body);
        out
    }

    #[inline]
    pub(super) fn put_response(&self, out: &mut Writer, body: &dyn Field) {
        self.correlation.put(out);
        if self.response_has_tags() {
            out.varint(0);
        }
        body.put(out);
    }

    /// Decodes the correlation id and body of a frame that includes its length.
    pub fn decode_response<T: Field>(&self, frame: &BufSlice) -> Result<(i32, T), DecodeError> {
        let mut input = Reader::new(frame, LENGTH, self.shape);
        let correlation = i32::take(&mut input)?;
        if self.response_has_tags() {
            input.skip_tagged()?;
        }
        Ok((correlation, T::take(&mut input)?))
    }
}
