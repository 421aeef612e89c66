//! A scheduled operation. A large read is issued in pieces.

use super::IoClass;
use crate::io::buf::AppendBuf;
use crate::io::{DiskError, DiskOp, Done, OpId};

#[derive(Debug)]
pub(super) struct Job {
    pub(super) id: OpId,
    pub(super) class: IoClass,
    /// The part of the operation that is not issued yet.
    remaining: Option<DiskOp>,
    /// The bytes read so far, and their expected length once the piece in flight completes.
    gathered: Option<(AppendBuf, usize)>,
}

impl Job {
    pub(super) fn new(id: OpId, class: IoClass, op: DiskOp) -> Job {
        Job {
            id,
            class,
            remaining: Some(op),
            gathered: None,
        }
    }

    /// Returns the next operation for the device, and its cost in bytes.
    pub(super) fn next_piece(&mut self, piece: usize) -> (DiskOp, usize) {
        match self.remaining.take().expect("a queued job has something left") {
            DiskOp::Read { file, pos, len: left } => {
                // Allow some excess: reads are rounded to blocks, and a small remainder is not worth another operation.
                let len = if left > piece + piece / 8 { piece } else { left };
                if len < left {
                    self.gathered
                        .get_or_insert_with(|| (AppendBuf::with_capacity(left), 0));
                    self.remaining = Some(DiskOp::Read {
                        file,
                        pos: pos + len as u64,
                        len: left - len,
                    });
                }
                if let Some((_, expected)) = &mut self.gathered {
                    *expected += len;
                }
                (DiskOp::Read { file, pos, len }, len)
            }
            DiskOp::Write {
                file,
                pos,
                bufs,
                sync,
            } => {
                let len = bufs.iter().map(|buf| buf.len()).sum();
                (
                    DiskOp::Write {
                        file,
                        pos,
                        bufs,
                        sync,
                    },
                    len,
                )
            }
            op @ DiskOp::Resize { .. } => (op, piece),
            op => (op, piece / 8),
        }
    }

    /// Records the result of a piece. After the last piece, returns the result of the whole operation.
    pub(super) fn complete_piece(
        &mut self,
        result: Result<Done, DiskError>,
    ) -> Option<Result<Done, DiskError>> {
        let (Ok(Done::Read(bytes)), Some((mut whole, expected))) = (&result, self.gathered.take()) else {
            return Some(result);
        };
        whole.append(bytes);
        if self.remaining.is_none() || whole.len() < expected {
            return Some(Ok(Done::Read(whole.freeze())));
        }
        self.gathered = Some((whole, expected));
        None
    }
}
