//! The framing of lz4, as far as the library does not check or use it.

use std::io::{BufRead, Chain, Cursor, Read};
use std::ops::Deref;

use lz4_flex::frame::FrameDecoder;
use twox_hash::XxHash32;

use super::Input;

const MAGIC: [u8; 4] = 0x184D_2204u32.to_le_bytes();
const INDEPENDENT_BLOCKS: u8 = 0x20;
const BLOCK_CHECKSUMS: u8 = 0x10;
const CONTENT_SIZE: u8 = 0x08;
const CONTENT_CHECKSUM: u8 = 0x04;
const UNCOMPRESSED: u32 = 1 << 31;
const MIN_HEADER_BYTES: usize = 7;
/// The place of the byte that states the largest block, and its values from 64 KiB to 4 MiB.
const BLOCK_SIZE_AT: usize = 5;
const BLOCK_SIZES: [(u8, usize); 4] = [
    (0x40, 64 << 10),
    (0x50, 256 << 10),
    (0x60, 1 << 20),
    (0x70, 4 << 20),
];

/// It may read a header of ours in place of the frame's.
pub(in crate::formats::batch) type Frames<B> = FrameDecoder<Chain<Cursor<Vec<u8>>, Input<B>>>;

/// A complete frame with independent blocks.
struct Frame {
    header_bytes: usize,
    blocks: usize,
    bytes: usize,
}

impl Frame {
    fn parse(bytes: &[u8]) -> Option<Frame> {
        let flags = bytes
            .strip_prefix(&MAGIC)?
            .first()
            .filter(|flags| *flags & INDEPENDENT_BLOCKS != 0)?;
        let optional = |flag: u8, len: usize| if flags & flag == 0 { 0 } else { len };
        let header_bytes = MIN_HEADER_BYTES + optional(CONTENT_SIZE, 8);
        let (mut pos, mut blocks) = (header_bytes, 0);
        loop {
            let block = u32::from_le_bytes(*bytes.get(pos..)?.first_chunk()?) & !UNCOMPRESSED;
            pos += 4;
            if block == 0 {
                let bytes = pos + optional(CONTENT_CHECKSUM, 4);
                return Some(Frame {
                    header_bytes,
                    blocks,
                    bytes,
                });
            }
            pos += block as usize + optional(BLOCK_CHECKSUMS, 4);
            blocks += 1;
        }
    }
}

/// The length of the frame that starts `bytes`, if it is complete and its blocks are independent.
///
/// The library also decodes linked blocks, several frames and a frame without its end mark. Java consumers do not.
pub(in crate::formats::batch) fn frame_len(bytes: &[u8]) -> Option<usize> {
    Frame::parse(bytes).map(|it| it.bytes)
}

/// The library clears a buffer for the largest block that a frame states. Go's usual writer states 4 MiB however little it
/// compresses, so a frame of one block is first tried with the smaller sizes.
pub(super) fn open<B: Deref<Target = [u8]>>(mut input: Input<B>) -> Frames<B> {
    let start = input.pos;
    for header in smaller_headers(input.rest()).unwrap_or_default() {
        input.pos = start + header.len();
        let mut frames = FrameDecoder::new(Cursor::new(header).chain(input));
        if frames.fill_buf().is_ok() {
            return frames;
        }
        (_, input) = frames.into_inner().into_inner();
    }
    input.pos = start;
    FrameDecoder::new(Cursor::default().chain(input))
}

/// The frame's header with each size below its own that its block may have. A wrong header is left for the library to refuse.
fn smaller_headers(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let stated = *bytes.get(BLOCK_SIZE_AT)?;
    let smaller = &BLOCK_SIZES[..BLOCK_SIZES
        .iter()
        .position(|(code, _)| *code == stated)
        .filter(|it| *it > 0)?];
    let frame = Frame::parse(bytes).filter(|it| it.blocks == 1)?;
    let own = &bytes[..frame.header_bytes];
    let fitting = smaller.iter().filter(|(_, size)| *size >= frame.bytes);
    (with_block_size(own, stated) == own)
        .then(|| fitting.map(|(code, _)| with_block_size(own, *code)).collect())
}

fn with_block_size(header: &[u8], code: u8) -> Vec<u8> {
    let (mut header, last) = (header.to_vec(), header.len() - 1);
    header[BLOCK_SIZE_AT] = code;
    header[last] = XxHash32::oneshot(0, &header[MAGIC.len()..last]).to_le_bytes()[1];
    header
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};

    use super::*;

    fn frame(plain: &[u8], content_size: bool) -> Vec<u8> {
        let info = FrameInfo::new()
            .block_size(BlockSize::Max4MB)
            .content_checksum(true)
            .content_size(content_size.then_some(plain.len() as u64));
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(plain).expect("memory");
        encoder.finish().expect("memory")
    }

    /// With the size that the library was told.
    fn decode(batch: &[u8]) -> std::io::Result<(Vec<u8>, Option<u8>)> {
        let (mut frames, mut plain) = (open(Input { batch, pos: 0 }), Vec::new());
        frames.read_to_end(&mut plain)?;
        let (header, _) = frames.get_ref().get_ref();
        Ok((plain, header.get_ref().get(BLOCK_SIZE_AT).copied()))
    }

    #[test]
    fn a_block_gets_the_smallest_buffer_that_holds_it() {
        let sizes = [
            (300, Some(0x40)),
            (64 << 10, Some(0x40)),
            (70_000, Some(0x50)),
            (2 << 20, None),
            (5 << 20, None),
        ];
        for ((bytes, code), content_size) in sizes.into_iter().zip([true, false].into_iter().cycle()) {
            let plain = Vec::from_iter((0..bytes).map(|it: u32| (it / 100) as u8));
            assert!(
                decode(&frame(&plain, content_size)).expect("it is valid") == (plain, code),
                "{bytes}"
            );
        }
    }

    #[test]
    fn damage_is_still_found() {
        let good = frame(b"an order", false);
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            assert!(decode(&bad).is_err(), "byte {at}");
        }
    }
}
