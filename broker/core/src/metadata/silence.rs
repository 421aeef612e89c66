//! What brokers and the controller share about a host that has gone silent without closing its connections.
//!
//! It takes two *witnesses*, each of which hears all its other peers, and missing heartbeats as well. So neither one broken link nor a
//! broker that was cut off or paused itself is enough. The witnesses report a broker to the controller, and the controller to the store.

use std::collections::BTreeSet;

use ringfence_protocol::native::ControllerEpoch;
use serde::{Deserialize, Serialize};

use super::records::{decode, encode};
use super::slowness::WITNESSES;
use super::{Transaction, Versioned};
use crate::{Canary, NodeId};

/// The key under which brokers list themselves as witnesses against the controller.
pub const SILENT_CONTROLLER: &str = "controller-silent";

/// The only peer that does not respond to pings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilentPeer {
    pub(crate) node: NodeId,
    /// Its distance and its recent delays explain a gap between two heartbeats of up to this.
    pub(crate) patience_ns: u64,
}

/// A controller, in one of its terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    pub node: NodeId,
    pub epoch: ControllerEpoch,
}

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    node: NodeId,
    epoch: u32,
    witnesses: BTreeSet<NodeId>,
}

impl Record {
    /// No controller is deposed by a damaged record, and the next witness replaces it.
    fn of(found: &Versioned) -> Option<Record> {
        decode(SILENT_CONTROLLER, &found.value).ok()
    }

    /// From then on it stays as it is, for the next controller.
    fn is_decided(&self) -> bool {
        self.witnesses.len() >= WITNESSES - usize::from(Canary::OneWitnessDeposes.is_on())
    }
}

/// The broker of the controller that preceded `epoch`, if witnesses have cut its lease short.
pub(crate) fn deposed_before(epoch: ControllerEpoch, found: &Versioned) -> Option<NodeId> {
    let record = Record::of(found).filter(Record::is_decided)?;
    (record.epoch + 1 == epoch.0).then_some(record.node)
}

/// What a witness has to say about a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Testimony {
    pub witness: NodeId,
    pub suspect: Suspect,
    /// Otherwise the witness takes back what it said.
    pub is_silent: bool,
}

/// What the driver must do for a [`Testimony`].
#[derive(Debug)]
pub enum Step {
    /// Commit this, and ask again whatever the outcome.
    Commit(Transaction),
    /// End the suspect's lease.
    Depose,
    Done,
}

impl Testimony {
    /// `found` is what the store has under [`SILENT_CONTROLLER`].
    pub fn next_step(self, found: Option<&Versioned>) -> Step {
        let (node, epoch) = (self.suspect.node, self.suspect.epoch.0);
        let stored = found.and_then(Record::of).filter(|it| it.epoch >= epoch);
        let mut record = stored.unwrap_or(Record {
            node,
            epoch,
            witnesses: BTreeSet::new(),
        });
        let is_changed = match self.is_silent {
            _ if record.epoch > epoch => false,
            true if record.is_decided() => return Step::Depose,
            true => record.witnesses.insert(self.witness),
            false => !record.is_decided() && record.witnesses.remove(&self.witness),
        };
        if !is_changed {
            return Step::Done;
        }
        let mut transaction = Transaction::default();
        transaction.guard(SILENT_CONTROLLER, found.map(|it| it.version).unwrap_or_default());
        transaction.put(SILENT_CONTROLLER, encode(record));
        Step::Commit(transaction)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::MetadataStore;
    use crate::metadata::memory::Memory;

    /// Each testimony is a witness, an epoch of broker 9, and whether that is silent. Returns the epochs that are deposed, and whom the
    /// controller of epoch 6 takes for deposed.
    fn after(testimonies: &[(u32, u32, bool)]) -> (Vec<u32>, Option<NodeId>) {
        let (mut store, mut deposed) = (Memory::default(), Vec::new());
        for &(witness, epoch, is_silent) in testimonies {
            let testimony = Testimony {
                witness: NodeId(witness),
                suspect: Suspect {
                    node: NodeId(9),
                    epoch: ControllerEpoch(epoch),
                },
                is_silent,
            };
            loop {
                match testimony.next_step(store.read(SILENT_CONTROLLER).unwrap().as_ref()) {
                    Step::Commit(transaction) => _ = store.commit(transaction).unwrap(),
                    Step::Depose => break deposed.push(epoch),
                    Step::Done => break,
                }
            }
        }
        let found = store.read(SILENT_CONTROLLER).unwrap().unwrap();
        (deposed, deposed_before(ControllerEpoch(6), &found))
    }

    #[test]
    fn it_takes_two_witnesses_at_once_and_in_one_term() {
        assert_eq!(after(&[(1, 5, true), (2, 5, true)]), (vec![5], Some(NodeId(9))));
        for testimonies in [
            &[(1, 5, true), (1, 5, true)][..],
            &[(1, 5, true), (1, 5, false), (2, 5, true)],
            &[(1, 4, true), (2, 5, true)],
            &[(1, 5, true), (2, 4, true), (3, 4, true)],
        ] {
            assert_eq!(after(testimonies), (vec![], None), "{testimonies:?}");
        }
    }

    #[test]
    fn only_the_next_controller_learns_of_it_even_if_the_witnesses_withdraw() {
        let withdrawn = [(1, 5, true), (2, 5, true), (1, 5, false), (2, 5, false)];
        assert_eq!(after(&withdrawn), (vec![5], Some(NodeId(9))));
        assert_eq!(after(&[(1, 4, true), (2, 4, true)]), (vec![4], None));
    }
}
