//! Encodes one response after another in the same memory.

use ringfence_engine::io::buf::{AppendBuf, BufSlice};

use super::RequestHeader;
use super::wire::{Field, Shape, Writer};

/// Small responses share a buffer of this size. No buffer is smaller, so an unsent response holds no more memory than
/// it would alone.
const SHARED_BYTES: usize = 4 << 10;
/// A writer that has grown beyond this is not kept.
const MAX_WRITER_BYTES: usize = 32 << 10;

#[derive(Debug)]
pub struct ResponseEncoder {
    out: Writer,
    shared: Option<AppendBuf>,
}

impl Default for ResponseEncoder {
    fn default() -> ResponseEncoder {
        ResponseEncoder {
            out: Writer::new(Shape::PLAIN),
            shared: None,
        }
    }
}

impl ResponseEncoder {
    /// Returns the frame in pieces, and whether the response has an error. Records are not copied.
    pub fn encode(
        &mut self,
        header: &RequestHeader,
        body: &dyn Field,
        throttle_ms: Option<i32>,
    ) -> (Vec<BufSlice>, bool) {
        let out = &mut self.out;
        (out.shape, out.throttle_ms, out.has_error) = (header.shape, throttle_ms, false);
        header.put_response(out, body);
        let (needed, has_error) = (out.written(), out.has_error);
        let frame = match &mut self.shared {
            Some(shared) if needed <= shared.remaining() => out.take_frame(shared),
            full if needed <= SHARED_BYTES => {
                out.take_frame(full.insert(AppendBuf::with_capacity(SHARED_BYTES)))
            }
            _ => out.take_response(),
        };
        if out.allocated() > MAX_WRITER_BYTES {
            *out = Writer::new(Shape::PLAIN);
        }
        (frame, has_error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::Api;
    use crate::kafka::records::FetchResponse;
    use crate::kafka::samples::{Sample, Source};

    #[test]
    fn responses_that_share_a_buffer_keep_their_own_bytes() {
        let bytes = |frame: Vec<BufSlice>| frame.iter().flat_map(|piece| piece.to_vec()).collect::<Vec<_>>();
        let mut encoder = ResponseEncoder::default();
        let frames: Vec<_> = (4..=18)
            .cycle()
            .zip(0..200)
            .map(|(version, seed)| {
                let (header, body) = (
                    Api::Fetch.header(version),
                    FetchResponse::sample(&mut Source::new(seed)),
                );
                (
                    encoder.encode(&header, &body, None).0,
                    header.encode_response(&body),
                )
            })
            .collect();
        for (shared, alone) in frames {
            assert_eq!(bytes(shared), bytes(alone));
        }
    }
}
