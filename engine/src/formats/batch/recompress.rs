//! Changes the codec of a batch through a fixed buffer, and can pause between two buffers.

use std::task::{Poll, ready};
use std::{fmt, io, mem};

use super::compression::seal;
use super::decoder::{Decoder, GZIP, ZSTD};
use super::encoder::Encoder;
use super::scheduler::WorkBytes;
use super::stream::CALL_COST;
use super::{BatchError, BatchHeader, HEADER_BYTES, attribute};
use crate::io::buf::BufSlice;

/// Also the size of a snappy block, as with Java producers.
const BUFFER_BYTES: usize = 32 << 10;

/// The codec that a batch should get, and the size that it may have then.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub(crate) codec: u16,
    pub(crate) max_bytes: usize,
}

impl Target {
    /// The budget cost of compressing `bytes`. Budgets count decompressed bytes, and compression is slower.
    pub(super) fn cost(codec: u16, bytes: usize) -> usize {
        match codec {
            GZIP => 8 * bytes,
            ZSTD => 3 * bytes,
            _ => bytes,
        }
    }
}

/// The records that are still to be read.
enum Source {
    Plain(BufSlice, usize),
    Compressed(Decoder<BufSlice>),
}

impl Source {
    /// Returns the bytes written, and whether they were the last.
    fn read(&mut self, out: &mut [u8], budget: &mut WorkBytes) -> io::Result<(usize, bool)> {
        match self {
            Source::Plain(batch, pos) => {
                let written = io::Read::read(&mut &batch[*pos..], out)?;
                *pos += written;
                Ok((written, *pos == batch.len()))
            }
            Source::Compressed(decoder) => {
                let progress = decoder.decode(out)?;
                budget.spend(CALL_COST + progress.read + progress.written);
                Ok((progress.written, progress.finished))
            }
        }
    }
}

/// Converts one batch to another codec. Its header keeps everything but codec, length and checksum.
pub(crate) struct Recompressor {
    header: BatchHeader,
    target: Target,
    source: Source,
    encoder: Encoder,
    buffer: Box<[u8]>,
    filled: usize,
}

impl Recompressor {
    /// `batch` has been validated, and its records take `expanded` bytes without compression.
    pub(crate) fn new(
        header: BatchHeader,
        batch: BufSlice,
        expanded: usize,
        target: Target,
    ) -> Result<Recompressor, BatchError> {
        let encoder = Encoder::new(target.codec, &batch[..HEADER_BYTES], expanded);
        Ok(Recompressor {
            header,
            target,
            source: match header.codec() {
                0 => Source::Plain(batch, HEADER_BYTES),
                codec => Source::Compressed(Decoder::new(codec, batch)?),
            },
            encoder: encoder.map_err(|_| BatchError::Codec(target.codec))?,
            buffer: vec![0; BUFFER_BYTES.min(expanded + 1)].into(),
            filled: 0,
        })
    }

    /// The new batch, or `None` as soon as it exceeds the target's size. Pending when `budget` is spent.
    pub(crate) fn advance(&mut self, budget: &mut WorkBytes) -> Poll<Result<Option<Vec<u8>>, BatchError>> {
        let Target { codec, max_bytes } = self.target;
        let mut is_last = false;
        while !is_last {
            is_last = ready!(self.fill(budget))?;
            let records = &self.buffer[..mem::take(&mut self.filled)];
            // A small batch pays for a whole buffer, which covers setting the codec up.
            budget.spend(Target::cost(codec, BUFFER_BYTES));
            self.encoder
                .write(records)
                .map_err(|_| BatchError::Packed(codec))?;
            if self.encoder.len() > max_bytes {
                return Poll::Ready(Ok(None));
            }
        }
        let encoder = mem::replace(&mut self.encoder, Encoder::Plain(Vec::new()));
        let mut batch = encoder.finish().map_err(|_| BatchError::Packed(codec))?;
        seal(&mut batch, self.header.attributes & !attribute::CODEC | codec);
        Poll::Ready(Ok((batch.len() <= max_bytes).then_some(batch)))
    }

    /// Fills the buffer; true when the records have ended.
    fn fill(&mut self, budget: &mut WorkBytes) -> Poll<Result<bool, BatchError>> {
        while self.filled < self.buffer.len() {
            if budget.is_spent() {
                return Poll::Pending;
            }
            let read = self.source.read(&mut self.buffer[self.filled..], budget);
            let (written, is_last) = read.map_err(|_| BatchError::Packed(self.header.codec()))?;
            self.filled += written;
            if is_last {
                return Poll::Ready(Ok(true));
            }
        }
        Poll::Ready(Ok(false))
    }
}

impl fmt::Debug for Recompressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recompressor")
            .field("target", &self.target)
            .finish_non_exhaustive()
    }
}
