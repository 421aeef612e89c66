//! The state of a producer table that is being rebuilt.

use crate::error::ReadError;
use crate::formats::batch::marker::Marker;
use crate::formats::batch::{self, BatchHeader};
use crate::formats::producers::ProducerTable;
use crate::formats::transactions::TransactionTable;
use crate::io::FileId;
use crate::partition::requests::ReadBytes;
use crate::types::{Now, Offset};

/// The operation that a rebuild is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Open { file: FileId },
    Read { file: FileId },
    Batches,
}

/// A rebuild of the producer table in progress.
#[derive(Debug)]
pub(crate) struct Rebuild {
    pub(crate) step: Step,
    pub(crate) table: ProducerTable,
    /// The new transaction table, if one is wanted and no batch was skipped. It needs the whole log.
    pub(crate) transactions: Option<TransactionTable>,
    /// The high watermark when the rebuild began.
    pub(crate) committed: Offset,
    /// The offset at which the rebuild started.
    pub(crate) first: Offset,
    /// Batches below this offset are in the table.
    pub(crate) next: Offset,
    /// The rebuild started at the log's first batch ever or from a valid `.producers` file, and skipped nothing. So a
    /// producer that is not in the table has no batch left in the log.
    pub(crate) complete: bool,
    /// The result of a read that completed while the previous one was still being processed.
    pub(crate) pending_read: Option<Result<ReadBytes, ReadError>>,
    pub(crate) is_processing: bool,
    /// Batches that were repaired during the rebuild, which may have skipped them.
    pub(crate) repaired_batches: Vec<BatchHeader>,
}

impl Rebuild {
    /// Whether an operation on a `.producers` file is in flight.
    #[must_use]
    pub(crate) fn is_in_file(&self) -> bool {
        self.step != Step::Batches
    }

    /// Records a repaired batch that the rebuild may already have skipped.
    pub(crate) fn missed(&mut self, header: BatchHeader) {
        self.repaired_batches.push(header);
    }

    /// Adds the batches of one read to the table. Damaged batches are skipped: no consumer can read them, so a
    /// producer's retry does not create a duplicate.
    pub(crate) fn apply_read(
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
        for (header, batch) in batch::batches(&bytes).map_while(Result::ok) {
            if header.base_offset >= self.next {
                self.table.record(&header, header.base_offset, now.wall_ms);
                if let Some(transactions) = &mut self.transactions {
                    transactions.record(&header, Marker::parse(batch), now.wall_ms);
                    transactions.settle(self.committed);
                }
            }
        }
        self.next = read.next;
        Ok(())
    }
}
