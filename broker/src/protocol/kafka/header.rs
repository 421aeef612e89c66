//! The framing of requests and responses, for any API.

use ringfence_engine::io::buf::BufSlice;

use super::wire::{DecodeError, Field, Reader, Shape, Writer};
use super::{Api, Header, LENGTH};

#[derive(Debug, Clone)]
pub(crate) struct RequestHeader {
    pub(crate) key: i16,
    pub(crate) shape: Shape,
    pub(crate) correlation: i32,
    pub(crate) client: Option<String>,
}

impl From<Header> for RequestHeader {
    fn from(header: Header) -> RequestHeader {
        RequestHeader {
            correlation: header.correlation,
            client: header.client,
            ..header.api.header(header.version)
        }
    }
}

impl RequestHeader {
    /// An ApiVersions response has no header tags, because a client must read it before it knows the supported
    /// versions.
    fn response_has_tags(&self) -> bool {
        self.shape.flexible && self.key != Api::ApiVersions as i16
    }

    pub(crate) fn request(&self, body: &dyn Field) -> Vec<BufSlice> {
        let mut out = Writer::new(self.shape);
        self.key.put(&mut out);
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

    pub(crate) fn response(&self, body: &dyn Field) -> Vec<BufSlice> {
        let mut out = Writer::new(self.shape);
        self.correlation.put(&mut out);
        if self.response_has_tags() {
            out.varint(0);
        }
        body.put(&mut out);
        out.finish()
    }

    /// Decodes the correlation id and body of a frame that includes its length.
    pub(crate) fn read_response<T: Field>(&self, frame: &BufSlice) -> Result<(i32, T), DecodeError> {
        let mut input = Reader::new(frame, LENGTH, self.shape);
        let correlation = i32::take(&mut input)?;
        if self.response_has_tags() {
            input.skip_tagged()?;
        }
        Ok((correlation, T::take(&mut input)?))
    }
}
