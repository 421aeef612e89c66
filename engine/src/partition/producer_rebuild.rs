//! The state of a producer table that is being rebuilt.

use crate::error::ReadError;
use crate::formats::batch::{self, BatchHeader};
use crate::formats::producers::ProducerTable;
use crate::io::FileId;
use crate::partition::requests::ReadBytes;
use crate::types::{Now, Offset};

/// What a rebuild waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Open { file: FileId },
    Read { file: FileId },
    Batches,
}

/// A rebuild under way.
#[derive(Debug)]
pub struct Rebuild {
    pub(crate) step: Step,
    pub(crate) table: ProducerTable,
    /// Where it began.
    pub(crate) first: Offset,
    /// Batches below are in the table.
    pub(crate) next: Offset,
    /// It begins at the log's first batch ever or with a good file, and passed over nothing: who is not in it wrote
    /// nothing that is left.
    pub(crate) complete: bool,
    /// What the last read brought, when it was answered while the one before was still being taken in.
    pub(crate) arrived: Option<Result<ReadBytes, ReadError>>,
    pub(crate) taking: bool,
    /// Batches that were restored meanwhile: it may have passed over them.
    pub(crate) late: Vec<BatchHeader>,
}

impl Rebuild {
    /// Whether an operation on a file of it is in flight.
    #[must_use]
    pub fn is_in_file(&self) -> bool {
        self.step != Step::Batches
    }

    /// A batch was restored, perhaps where this had passed.
    pub fn missed(&mut self, header: BatchHeader) {
        self.late.push(header);
    }

    /// Enters the batches of one read. Damaged ones are passed over: nobody can read them, so nobody's retry of them is
    /// a second copy.
    pub(crate) fn take_in(
        &mut self,
        now: Now,
        result: Result<ReadBytes, ReadError>,
    ) -> Result<(), ReadError> {
        let read = match result {
            Ok(read) if read.next > self.next => read,
            Ok(_) => return Err(ReadError::Busy),
            Err(ReadError::Damaged { to, .. }) => {
                self.next = to.max(self.next.plus(1));
                self.complete = false;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let bytes: Vec<u8> = read.batches.iter().flat_map(|b| b.iter().copied()).collect();
        for (header, _) in batch::batches(&bytes).map_while(Result::ok) {
            if header.base_offset >= self.next {
                self.table.record(&header, header.base_offset, now.wall_ms);
            }
        }
        self.next = read.next;
        Ok(())
    }
}
