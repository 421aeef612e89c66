//! A scheduled operation. A read that is larger than the window is issued in pieces.

use super::{IoClass, MAX_WRITE, SYNC_COST};
use crate::io::buf::AppendBuf;
use crate::io::{DiskError, DiskOp, Done, OpId};

type Outcome = Result<Done, DiskError>;

#[derive(Debug)]
pub(super) struct Job {
    pub(super) id: OpId,
    pub(super) class: IoClass,
    /// The part of the operation that is not issued yet.
    pub(super) remaining: Option<DiskOp>,
    /// The bytes read so far, and their expected length once the piece in flight completes.
    pub(super) gathered: Option<(AppendBuf, usize)>,
}

impl Job {
    /// Returns the next operation for the device, and its cost in bytes.
    pub(super) fn next_piece(&mut self, piece: u64) -> (DiskOp, u64) {
        let mut op = self.remaining.take().expect("a queued job has something left");
        let cost = match &mut op {
            DiskOp::Read { file, pos, len } => {
                // Allow some excess: reads are rounded to blocks, and a small remainder is not worth another operation.
                if *len as u64 > piece + piece / 8 {
                    self.gathered
                        .get_or_insert_with(|| (AppendBuf::with_capacity(*len), 0));
                    let left = std::mem::replace(len, piece as usize) - piece as usize;
                    let (file, pos, len) = (*file, *pos + piece, left);
                    self.remaining = Some(DiskOp::Read { file, pos, len });
                }
                self.gathered.iter_mut().for_each(|it| it.1 += *len);
                piece.min(*len as u64)
            }
            DiskOp::Write { bufs, .. } => bufs.iter().map(|buf| buf.len() as u64).sum(),
            DiskOp::Resize { .. } => piece.min(MAX_WRITE),
            _ => piece.min(SYNC_COST),
        };
        (op, cost)
    }

    /// Records the result of a piece. After the last piece, returns the result of the whole operation.
    pub(super) fn complete_piece(&mut self, result: Outcome) -> Option<Outcome> {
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
