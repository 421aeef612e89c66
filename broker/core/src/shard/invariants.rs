//! Checks the invariants of all state machines of a shard.

use super::Shard;
use crate::testing::invariants::{Checked, Within};

impl Shard {
    pub fn check_invariants(&self) -> Checked {
        for (id, partition) in self.partitions.iter() {
            if let Some(view) = self.store.view(*id) {
                let checked = partition.check_invariants(&view);
                checked.within(format_args!("partition {id}: {view:?}, {partition:?}"))?;
            }
        }
        self.groups.check_invariants()?;
        self.transactions.coordinator().check_invariants()
    }
}
