//! Compresses and decompresses whole batches, for clients and tools. The broker works in slices instead.

use std::borrow::Cow;
use std::io;

use super::decoder::{Decoder, LZ4, SNAPPY, ZSTD, lz4};
use super::encoder::Encoder;
use super::{BatchError, BatchHeader, HEADER_BYTES, LENGTH_OVERHEAD, attribute, batch_crc, field, put};

/// Output per call of the decoder.
const STEP: usize = 32 << 10;

/// Decompresses a batch. The CRC stays that of the compressed batch. An uncompressed batch is returned unchanged.
///
/// # Errors
/// When the bytes are not exactly one batch, the compressed data is damaged, or the records exceed `max_bytes` bytes.
pub fn plain(batch: &[u8], max_bytes: usize) -> Result<Cow<'_, [u8]>, BatchError> {
    let header = BatchHeader::parse(batch)?;
    if header.size < batch.len() {
        return Err(BatchError::TrailingBytes(batch.len() - header.size));
    }
    let codec = header.codec();
    if codec == 0 {
        return Ok(Cow::Borrowed(batch));
    }
    let mut decoder = Decoder::new(codec, batch)?;
    let mut out = batch[..HEADER_BYTES].to_vec();
    let mut piece = [0; STEP];
    loop {
        let progress = decoder
            .decode(&mut piece)
            .map_err(|_| BatchError::Packed(codec))?;
        if out.len() - HEADER_BYTES + progress.written > max_bytes {
            return Err(BatchError::Packed(codec));
        }
        out.extend_from_slice(&piece[..progress.written]);
        if progress.finished {
            relabel(&mut out, header.attributes & !attribute::CODEC);
            return Ok(Cow::Owned(out));
        }
    }
}

/// Compresses everything after the header of an uncompressed batch with `codec` (see [`attribute::CODEC`]) at its
/// default level. The records are not checked.
///
/// # Errors
/// When `batch` does not start with an uncompressed batch, or the codec is unknown.
pub fn compress(batch: &[u8], codec: u16) -> Result<Vec<u8>, BatchError> {
    let header = BatchHeader::parse(batch)?;
    if header.codec() != 0 {
        return Err(BatchError::Compressed(header.codec()));
    }
    let (head, records) = batch.split_at(HEADER_BYTES);
    let encoded = match codec {
        SNAPPY => bare_snappy(head, records),
        0..=ZSTD => Encoder::new(codec, head, records.len()).and_then(|mut encoder| {
            encoder.write(records)?;
            encoder.finish()
        }),
        other => return Err(BatchError::Codec(other)),
    };
    let mut out = encoded.map_err(|_| BatchError::Packed(codec))?;
    seal(&mut out, header.attributes | codec);
    Ok(out)
}

/// One block without framing, as librdkafka writes it.
fn bare_snappy(head: &[u8], records: &[u8]) -> io::Result<Vec<u8>> {
    Ok([head, &snap::raw::Encoder::new().compress_vec(records)?].concat())
}

/// Refuses framing that the decoder tolerates but consumers do not.
pub(crate) fn check_framing(header: &BatchHeader, batch: &[u8]) -> Result<(), BatchError> {
    let body = &batch[HEADER_BYTES..];
    if header.codec() == LZ4 && lz4::frame_len(body) != Some(body.len()) {
        return Err(BatchError::Packed(LZ4));
    }
    Ok(())
}

/// Writes the length and attributes of a batch whose body was replaced.
fn relabel(batch: &mut [u8], attributes: u16) {
    let len = (batch.len() - LENGTH_OVERHEAD) as u32;
    put(batch, field::BATCH_LENGTH, len.to_be_bytes());
    put(batch, field::ATTRIBUTES, attributes.to_be_bytes());
}

/// Writes the length, attributes and CRC of a batch whose body was replaced.
pub(super) fn seal(batch: &mut [u8], attributes: u16) {
    relabel(batch, attributes);
    let crc = batch_crc(batch);
    put(batch, field::CRC, crc.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::super::decoder::XERIAL;
    use super::super::{BatchBuilder, NewRecord, batches, records};
    use super::*;

    const MAX_BYTES: usize = 1 << 20;

    fn batch() -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        for i in 0..50i64 {
            let value = vec![i as u8; 300];
            let record = NewRecord {
                timestamp: 1_000 + i,
                key: Some(&i.to_be_bytes()),
                value: Some(&value),
                headers: &[],
            };
            builder.push(record).expect("it is short");
        }
        builder.finish().expect("records")
    }

    /// The batch with these bytes for its records.
    fn packed(codec: u16, body: &[u8]) -> Vec<u8> {
        let mut packed = [&batch()[..HEADER_BYTES], body].concat();
        let len = (packed.len() - field::LEADER_EPOCH) as u32;
        packed[field::BATCH_LENGTH..][..4].copy_from_slice(&len.to_be_bytes());
        packed[field::ATTRIBUTES..][..2].copy_from_slice(&codec.to_be_bytes());
        packed
    }

    /// The compressed records as each kind of producer would send them.
    fn bodies() -> Vec<(u16, Vec<u8>)> {
        let batch = batch();
        let body = &batch[HEADER_BYTES..];
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        gzip.write_all(body).expect("memory");
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        lz4.write_all(body).expect("memory");
        let bare = |bytes: &[u8]| snap::raw::Encoder::new().compress_vec(bytes).expect("short");
        let mut xerial = [XERIAL, &[0, 0, 0, 1, 0, 0, 0, 1]].concat();
        for piece in body.chunks(4_000) {
            let block = bare(piece);
            xerial.extend((block.len() as u32).to_be_bytes());
            xerial.extend(block);
        }
        let zstd = compress(&batch, ZSTD).expect("memory").split_off(HEADER_BYTES);
        vec![
            (1, gzip.finish().expect("memory")),
            (2, bare(body)),
            (2, xerial),
            (3, lz4.finish().expect("memory")),
            (4, zstd),
        ]
    }

    #[test]
    fn every_codec_gives_its_records_back() {
        let batch = batch();
        let wanted: Vec<_> = records(&batch).expect("records").map(Result::unwrap).collect();
        assert_eq!(plain(&batch, 0).expect("it is plain"), batch);
        for (codec, body) in bodies() {
            let packed = packed(codec, &body);
            assert_eq!(records(&packed).map(drop), Err(BatchError::Compressed(codec)));
            let opened = plain(&packed, MAX_BYTES).expect("it opens");
            assert_eq!(batches(&opened).count(), 1);
            let found: Vec<_> = records(&opened).expect("records").map(Result::unwrap).collect();
            assert_eq!(found, wanted, "codec {codec}");
            let len = batch.len() - HEADER_BYTES;
            assert!(plain(&packed, len).is_ok());
            assert_eq!(plain(&packed, len - 1), Err(BatchError::Packed(codec)));
        }
    }

    #[test]
    fn damaged_bytes_are_refused_or_harmless() {
        for (codec, body) in bodies() {
            for cut in [0, 1, 5, body.len() / 2] {
                let found = plain(&packed(codec, &body[..cut]), MAX_BYTES).map(drop);
                assert!(cut == 0 || found.is_err(), "codec {codec} cut at {cut}");
            }
            for at in (0..body.len()).step_by(3) {
                let mut bad = body.clone();
                bad[at] ^= 0x41;
                if let Ok(opened) = plain(&packed(codec, &bad), MAX_BYTES) {
                    assert!(opened.len() <= MAX_BYTES + HEADER_BYTES);
                }
            }
        }
        assert_eq!(plain(&packed(5, b"x"), MAX_BYTES), Err(BatchError::Codec(5)));
    }
}
