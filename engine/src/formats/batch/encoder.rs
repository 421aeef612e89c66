//! Incremental compression of a batch's records at the codec's default level, framed as Java producers frame them.

use std::io::{self, ErrorKind, Write};

use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
#[cfg(any(test, feature = "zstd"))]
use zstd_safe::{CCtx, InBuffer, OutBuffer};

#[cfg(any(test, feature = "zstd"))]
use super::decoder::ZSTD;
use super::decoder::{GZIP, LZ4, SNAPPY, XERIAL};

/// The format's version, and the oldest one that can read it.
const XERIAL_VERSIONS: [u8; 8] = [0, 0, 0, 1, 0, 0, 0, 1];

/// Appends compressed records to a batch header.
pub(super) enum Encoder {
    Plain(Vec<u8>),
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Snappy(Vec<u8>, Box<snap::raw::Encoder>),
    Lz4(Box<FrameEncoder<Vec<u8>>>),
    #[cfg(any(test, feature = "zstd"))]
    Zstd(Vec<u8>, CCtx<'static>),
}

impl Encoder {
    /// Exactly `total` bytes of records must follow: zstd sizes its tables by that, and states it in the frame.
    #[cfg_attr(not(any(test, feature = "zstd")), expect(unused_variables))]
    pub(super) fn new(codec: u16, header: &[u8], total: usize) -> io::Result<Encoder> {
        let out = header.to_vec();
        Ok(match codec {
            0 => Encoder::Plain(out),
            GZIP => Encoder::Gzip(Box::new(GzEncoder::new(out, flate2::Compression::default()))),
            SNAPPY => Encoder::Snappy(
                [header, XERIAL, &XERIAL_VERSIONS].concat(),
                Box::new(snap::raw::Encoder::new()),
            ),
            LZ4 => {
                let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
                Encoder::Lz4(Box::new(FrameEncoder::with_frame_info(frame, out)))
            }
            #[cfg(any(test, feature = "zstd"))]
            ZSTD => {
                let mut state = CCtx::create();
                state
                    .set_pledged_src_size(Some(total as u64))
                    .map_err(zstd_error)?;
                Encoder::Zstd(out, state)
            }
            _ => return Err(ErrorKind::Unsupported.into()),
        })
    }

    /// With snappy, each call makes one block.
    pub(super) fn write(&mut self, records: &[u8]) -> io::Result<()> {
        match self {
            Encoder::Plain(out) => out.extend_from_slice(records),
            Encoder::Gzip(state) => state.write_all(records)?,
            Encoder::Lz4(state) => state.write_all(records)?,
            Encoder::Snappy(..) if records.is_empty() => {}
            Encoder::Snappy(out, state) => {
                let block = state.compress_vec(records)?;
                out.extend((block.len() as u32).to_be_bytes());
                out.extend(block);
            }
            #[cfg(any(test, feature = "zstd"))]
            Encoder::Zstd(out, state) => {
                let mut input = InBuffer::around(records);
                while input.pos() < records.len() {
                    state
                        .compress_stream(&mut spare(out), &mut input)
                        .map_err(zstd_error)?;
                }
            }
        }
        Ok(())
    }

    /// The size of the batch so far, without what the codec holds back.
    pub(super) fn len(&self) -> usize {
        match self {
            Encoder::Plain(out) | Encoder::Snappy(out, _) => out.len(),
            #[cfg(any(test, feature = "zstd"))]
            Encoder::Zstd(out, _) => out.len(),
            Encoder::Gzip(state) => state.get_ref().len(),
            Encoder::Lz4(state) => state.get_ref().len(),
        }
    }

    pub(super) fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Plain(out) | Encoder::Snappy(out, _) => Ok(out),
            Encoder::Gzip(state) => state.finish(),
            Encoder::Lz4(state) => Ok(state.finish()?),
            #[cfg(any(test, feature = "zstd"))]
            Encoder::Zstd(mut out, mut state) => {
                while state.end_stream(&mut spare(&mut out)).map_err(zstd_error)? > 0 {}
                Ok(out)
            }
        }
    }
}

/// The spare capacity of `out`. Writing to it extends `out`.
#[cfg(any(test, feature = "zstd"))]
fn spare(out: &mut Vec<u8>) -> OutBuffer<'_, Vec<u8>> {
    out.reserve(16 << 10);
    let end = out.len();
    OutBuffer::around_pos(out, end)
}

#[cfg(any(test, feature = "zstd"))]
fn zstd_error(code: zstd_safe::ErrorCode) -> io::Error {
    io::Error::other(zstd_safe::get_error_name(code))
}
