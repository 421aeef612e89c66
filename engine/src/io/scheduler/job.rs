//! An operation in the scheduler's hands. A large read goes to the device in pieces.

use super::IoClass;
use crate::io::buf::AppendBuf;
use crate::io::{DiskError, DiskOp, Done, OpId};

#[derive(Debug)]
pub(super) struct Job {
    pub(super) id: OpId,
    pub(super) class: IoClass,
    /// What is left to do.
    rest: Option<DiskOp>,
    /// The pieces read so far, and how long they should be with the one in flight.
    gathered: Option<(AppendBuf, usize)>,
}

impl Job {
    pub(super) fn new(id: OpId, class: IoClass, op: DiskOp) -> Job {
        Job {
            id,
            class,
            rest: Some(op),
            gathered: None,
        }
    }

    /// The next operation for the device, and the bytes that it counts for.
    pub(super) fn next_piece(&mut self, piece: usize) -> (DiskOp, usize) {
        match self.rest.take().expect("a queued job has something left") {
            DiskOp::Read { file, pos, len: left } => {
                // Reads are rounded out to blocks, and a sliver is not worth an operation.
                let len = if left > piece + piece / 8 { piece } else { left };
                if len < left {
                    self.gathered
                        .get_or_insert_with(|| (AppendBuf::with_capacity(left), 0));
                    self.rest = Some(DiskOp::Read {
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

    /// Takes the result of a piece; returns that of the whole operation after the last one.
    pub(super) fn absorb(&mut self, result: Result<Done, DiskError>) -> Option<Result<Done, DiskError>> {
        let (Ok(Done::Read(bytes)), Some((mut whole, expected))) = (&result, self.gathered.take()) else {
            return Some(result);
        };
        whole.append(bytes);
        if self.rest.is_none() || whole.len() < expected {
            return Some(Ok(Done::Read(whole.freeze())));
        }
        self.gathered = Some((whole, expected));
        None
    }
}
