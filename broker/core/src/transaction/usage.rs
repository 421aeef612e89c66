//! Running totals over the transactional ids of one partition, and the admission of what adds to their memory.

use super::entry::{Entry, State};
use super::request::NamedPartition;
use crate::limits::budget::{Budget, Charge, Owner};
use crate::settings::memory::StateKind;
use crate::{GroupError, Now};

/// A partition of a transaction, with the longest topic name and while its marker is on its way.
const PARTITION_BYTES: usize = 1_024;

const NO_ROOM: GroupError = GroupError::INVALID_REQUEST.because(StateKind::Transactions.refusal());
/// Clients retry after it, and room returns as transactions end.
const NO_ROOM_YET: GroupError = GroupError::LOAD_IN_PROGRESS.because(StateKind::Transactions.refusal());

/// The nodes of a map may be half empty. The id is kept once, but a listing copies it twice.
fn id_bytes(id: &str) -> usize {
    2 * size_of::<Entry>() + 256 + 3 * id.len()
}

fn partition_bytes(entry: &Entry) -> usize {
    PARTITION_BYTES * (entry.partitions.len() + entry.previous().map_or(0, |it| it.partitions.len()))
}

/// What one id adds to the totals.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Footprint {
    id_bytes: usize,
    partition_bytes: usize,
    is_open: bool,
}

impl Footprint {
    pub(super) fn of(id: &str, entry: &Entry) -> Footprint {
        Footprint {
            id_bytes: id_bytes(id),
            partition_bytes: partition_bytes(entry),
            is_open: !entry.state.is_idle(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Usage {
    ids: Charge,
    partitions: Charge,
    open: usize,
}

impl Usage {
    pub(super) fn new(budget: &Budget) -> Usage {
        Usage {
            ids: Charge::new(budget),
            partitions: Charge::short_lived(budget),
            open: 0,
        }
    }

    pub(super) fn budget(&self) -> &Budget {
        self.ids.budget()
    }

    pub(super) fn open_transactions(&self) -> usize {
        self.open
    }

    pub(super) fn replace(&mut self, before: Option<Footprint>, after: Option<Footprint>) {
        let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
        self.ids.replace(before.id_bytes, after.id_bytes);
        self.partitions
            .replace(before.partition_bytes, after.partition_bytes);
        self.open = self.open + usize::from(after.is_open) - usize::from(before.is_open);
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn is_sum_of(&self, all: impl Iterator<Item = Footprint>) -> bool {
        let sum = all.fold((0, 0), |(bytes, open), it| {
            (
                bytes + it.id_bytes + it.partition_bytes,
                open + usize::from(it.is_open),
            )
        });
        sum == (self.ids.bytes() + self.partitions.bytes(), self.open)
    }

    pub(super) fn admit_id(&self, now: Now, id: &str) -> Result<(), GroupError> {
        NO_ROOM.unless(self.budget().admits(now, Owner::New, id_bytes(id)))
    }

    pub(super) fn admit_partitions(
        &self,
        now: Now,
        entry: &Entry,
        partitions: &[NamedPartition],
    ) -> Result<(), GroupError> {
        let is_new = |at: &&NamedPartition| entry.state != State::Ongoing || !entry.partitions.contains(*at);
        let growth = PARTITION_BYTES * partitions.iter().filter(is_new).count();
        let own = partition_bytes(entry) + growth;
        let may_fit_later =
            entry.state.is_ending() || entry.previous().is_some() || self.budget().could_admit_soon(own);
        let error = if may_fit_later { NO_ROOM_YET } else { NO_ROOM };
        error.unless(self.budget().admits(now, Owner::Existing(own), growth))
    }
}
