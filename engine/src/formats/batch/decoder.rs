//! Incremental decompression of a batch's records.
//!
//! A decoder holds one codec window or block: 32 KiB for gzip, a block of up to 4 MiB for lz4, a window of up to 128 MiB
//! for zstd (touched only as far as the output reaches), and one block for snappy. Unframed snappy is a single block of
//! at most 22 times the batch.

pub(super) mod lz4;

use std::io::{self, ErrorKind, Read};
use std::ops::Deref;

use flate2::{Decompress, FlushDecompress, Status};
#[cfg(any(test, feature = "zstd"))]
use zstd_safe::{DCtx, InBuffer, OutBuffer};

use super::{BatchError, HEADER_BYTES};

pub(super) const GZIP: u16 = 1;
pub(super) const SNAPPY: u16 = 2;
pub(super) const LZ4: u16 = 3;
pub(super) const ZSTD: u16 = 4;

/// Starts the framed snappy of Java producers: blocks with a length prefix. Other clients write one bare block.
pub(super) const XERIAL: &[u8] = b"\x82SNAPPY\0";
/// The magic and two version numbers.
const XERIAL_HEADER_BYTES: usize = 16;
/// Snappy's largest expansion: three bytes copy 64.
const SNAPPY_RATIO: usize = 22;
const GZIP_WINDOW_BITS: u8 = 15;
/// Input per call, so that a stream of empty blocks cannot keep one call busy.
const INPUT_STEP: usize = 64 << 10;

/// What one call of [`Decoder::decode`] did.
pub(super) struct Progress {
    pub(super) read: usize,
    pub(super) written: usize,
    pub(super) finished: bool,
}

/// Decompresses the records of the batch `B`.
pub(super) enum Decoder<B: Deref<Target = [u8]>> {
    Gzip(Input<B>, Decompress),
    Snappy(Input<B>, Snappy),
    Lz4(Box<lz4::Frames<B>>),
    #[cfg(any(test, feature = "zstd"))]
    Zstd(Input<B>, DCtx<'static>),
}

impl<B: Deref<Target = [u8]>> Decoder<B> {
    /// `batch` is exactly one batch, header included.
    pub(super) fn new(codec: u16, batch: B) -> Result<Self, BatchError> {
        let input = Input {
            batch,
            pos: HEADER_BYTES,
        };
        Ok(match codec {
            GZIP => Decoder::Gzip(input, Decompress::new_gzip(GZIP_WINDOW_BITS)),
            SNAPPY => Decoder::Snappy(input, Snappy::default()),
            LZ4 => Decoder::Lz4(Box::new(lz4::open(input))),
            #[cfg(any(test, feature = "zstd"))]
            ZSTD => Decoder::Zstd(input, DCtx::create()),
            other => return Err(BatchError::Codec(other)),
        })
    }

    /// Writes the next bytes to `out`, which is not empty. Must not be called after the stream has finished.
    pub(super) fn decode(&mut self, out: &mut [u8]) -> io::Result<Progress> {
        let before = self.input_left();
        let (written, at_boundary) = match self {
            Decoder::Gzip(input, state) => gzip(input, state, out)?,
            Decoder::Snappy(input, state) => state.decode(input, out)?,
            Decoder::Lz4(frames) => frames.read(out).map(|written| (written, written == 0))?,
            #[cfg(any(test, feature = "zstd"))]
            Decoder::Zstd(input, state) => zstd(input, state, out)?,
        };
        let left = self.input_left();
        let (read, finished) = (before - left, at_boundary && left == 0);
        if read + written == 0 && !at_boundary {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(Progress {
            read,
            written,
            finished,
        })
    }

    fn input_left(&self) -> usize {
        match self {
            Decoder::Gzip(input, _) | Decoder::Snappy(input, _) => input.rest().len(),
            #[cfg(any(test, feature = "zstd"))]
            Decoder::Zstd(input, _) => input.rest().len(),
            Decoder::Lz4(frames) => frames.get_ref().get_ref().1.rest().len(),
        }
    }
}

/// The unread part of a batch.
pub(super) struct Input<B> {
    batch: B,
    pos: usize,
}

impl<B: Deref<Target = [u8]>> Input<B> {
    fn rest(&self) -> &[u8] {
        &self.batch[self.pos..]
    }

    fn step(&self) -> &[u8] {
        let rest = self.rest();
        &rest[..rest.len().min(INPUT_STEP)]
    }

    fn consume(&mut self, len: usize) -> io::Result<&[u8]> {
        let bytes = self.batch[self.pos..]
            .get(..len)
            .ok_or(ErrorKind::UnexpectedEof)?;
        self.pos += len;
        Ok(bytes)
    }
}

impl<B: Deref<Target = [u8]>> Read for Input<B> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.rest().read(out)?;
        self.pos += count;
        Ok(count)
    }
}

/// Returns the bytes written and whether a gzip member ended.
fn gzip(
    input: &mut Input<impl Deref<Target = [u8]>>,
    state: &mut Decompress,
    out: &mut [u8],
) -> io::Result<(usize, bool)> {
    let (total_in, total_out) = (state.total_in(), state.total_out());
    let ended = state.decompress(input.step(), out, FlushDecompress::None)? == Status::StreamEnd;
    input.pos += (state.total_in() - total_in) as usize;
    let written = (state.total_out() - total_out) as usize;
    if ended && !input.rest().is_empty() {
        *state = Decompress::new_gzip(GZIP_WINDOW_BITS);
    }
    Ok((written, ended))
}

/// Returns the bytes written and whether a zstd frame ended.
#[cfg(any(test, feature = "zstd"))]
fn zstd(
    input: &mut Input<impl Deref<Target = [u8]>>,
    state: &mut DCtx<'_>,
    out: &mut [u8],
) -> io::Result<(usize, bool)> {
    let (mut from, mut to) = (InBuffer::around(input.step()), OutBuffer::around(out));
    let wanted = state
        .decompress_stream(&mut to, &mut from)
        .map_err(|_| ErrorKind::InvalidData)?;
    input.pos += from.pos();
    Ok((to.pos(), wanted == 0))
}

/// The current snappy block.
#[derive(Default)]
pub(super) struct Snappy {
    framed: bool,
    block: io::Cursor<Vec<u8>>,
}

impl Snappy {
    /// Returns the bytes written and whether a block ended.
    fn decode(
        &mut self,
        input: &mut Input<impl Deref<Target = [u8]>>,
        out: &mut [u8],
    ) -> io::Result<(usize, bool)> {
        if self.is_drained() {
            self.next_block(input)?;
        }
        Ok((self.block.read(out)?, self.is_drained()))
    }

    fn is_drained(&self) -> bool {
        self.block.position() == self.block.get_ref().len() as u64
    }

    fn next_block(&mut self, input: &mut Input<impl Deref<Target = [u8]>>) -> io::Result<()> {
        if input.rest().starts_with(XERIAL) {
            self.framed = true;
            return input.consume(XERIAL_HEADER_BYTES).map(drop);
        }
        let mut len = input.rest().len();
        if self.framed {
            let mut prefix = [0; 4];
            input.read_exact(&mut prefix)?;
            len = u32::from_be_bytes(prefix) as usize;
        }
        let compressed = input.consume(len)?;
        let expanded = snap::raw::decompress_len(compressed)?;
        if expanded > len * SNAPPY_RATIO {
            return Err(ErrorKind::InvalidData.into());
        }
        self.block.set_position(0);
        self.block.get_mut().resize(expanded, 0);
        snap::raw::Decoder::new().decompress(compressed, self.block.get_mut())?;
        Ok(())
    }
}
