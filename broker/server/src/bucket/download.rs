//! Receives an object piece by piece, so that it needs no memory beyond what the shard has reserved for it.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use crc32fast::Hasher;
use object_store::{GetResult, GetResultPayload};
use ringfence_core::tier::TierError;
use ringfence_engine::io::buf::{AppendBuf, BufSlice};
use tokio_stream::StreamExt;

use super::failure::tier_error;

const PIECE_BYTES: usize = 64 << 10;

pub(super) struct Download {
    bytes: Option<AppendBuf>,
    crc: Hasher,
}

impl Download {
    pub(super) fn kept(bytes: usize) -> Download {
        Download {
            bytes: Some(AppendBuf::with_capacity(bytes)),
            crc: Hasher::new(),
        }
    }

    pub(super) fn discarded() -> Download {
        Download {
            bytes: None,
            crc: Hasher::new(),
        }
    }

    /// Returns the bytes that are kept, and the CRC-32 of all.
    pub(super) async fn receive(
        mut self,
        GetResult { payload, range, .. }: GetResult,
    ) -> Result<(BufSlice, u32), TierError> {
        match payload {
            GetResultPayload::File(file, path) => {
                let read = tokio::task::spawn_blocking(move || self.read(&file, range))
                    .await
                    .unwrap_or_else(|error| Err(error.into()));
                self = read
                    .map_err(|error| TierError::Bucket(format!("cannot read {}: {error}", path.display())))?;
            }
            GetResultPayload::Stream(mut pieces) => {
                let mut left = range.end - range.start;
                while let Some(piece) = pieces.try_next().await.map_err(tier_error)? {
                    left = left
                        .checked_sub(piece.len() as u64)
                        .ok_or(TierError::Unsuitable("returns more bytes than it announces"))?;
                    self.push(&piece);
                }
            }
        }
        Ok((
            self.bytes.map_or_else(BufSlice::empty, AppendBuf::freeze),
            self.crc.finalize(),
        ))
    }

    fn read(mut self, file: &File, range: Range<u64>) -> io::Result<Download> {
        let mut piece = vec![0; PIECE_BYTES];
        for at in range.clone().step_by(PIECE_BYTES) {
            piece.truncate((range.end - at) as usize);
            file.read_exact_at(&mut piece, at)?;
            self.push(&piece);
        }
        Ok(self)
    }

    fn push(&mut self, piece: &[u8]) {
        self.crc.update(piece);
        if let Some(bytes) = &mut self.bytes {
            bytes.append(piece);
        }
    }
}
