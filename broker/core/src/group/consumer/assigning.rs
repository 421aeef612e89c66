//! A target assignment in progress. It works on a copy of its inputs, so members may come and go meanwhile.

use std::task::{Poll, ready};

use super::member::Partitions;
use crate::PartitionId;
use crate::group::assignor::{Assignor, Subscriptions};
use crate::group::sliced::{Sliced, StepBudget};

/// Storing a member's target takes about as long as this many steps, and one more for each partition.
const STORE_STEPS: usize = 20;

/// Member ids, each with its target.
type Targets = Vec<(String, Partitions)>;

/// What an assignment is computed from. Members are named by their position in `members`.
pub(super) struct Inputs {
    pub(super) assignor: Assignor,
    pub(super) members: Vec<String>,
    pub(super) topics: Subscriptions,
    pub(super) previous: Vec<(PartitionId, usize)>,
}

#[derive(Debug)]
enum Stage {
    Computing(Sliced<Targets>),
    Storing(std::vec::IntoIter<(String, Partitions)>),
}

#[derive(Debug)]
pub(super) struct Assigning {
    epoch: i32,
    budget: StepBudget,
    stage: Stage,
}

impl Assigning {
    pub(super) fn new(epoch: i32, inputs: Inputs) -> Assigning {
        let budget = StepBudget::default();
        let stage = Stage::Computing(Sliced::new(compute(inputs, budget.clone())));
        Assigning { epoch, budget, stage }
    }

    /// Does one slice of work, and passes finished targets to `store`. After the last, returns the group epoch that
    /// the assignment is for.
    pub(super) fn advance(&mut self, steps: usize, mut store: impl FnMut(String, Partitions)) -> Poll<i32> {
        self.budget.refill(steps);
        loop {
            match &mut self.stage {
                Stage::Computing(work) => self.stage = Stage::Storing(ready!(work.resume()).into_iter()),
                Stage::Storing(targets) => {
                    let Some((id, target)) = targets.next() else {
                        return Poll::Ready(self.epoch);
                    };
                    let may_continue = self.budget.take(STORE_STEPS + target.len());
                    store(id, target);
                    if !may_continue {
                        return Poll::Pending;
                    }
                }
            }
        }
    }
}

async fn compute(inputs: Inputs, budget: StepBudget) -> Targets {
    let Inputs {
        assignor,
        members,
        topics,
        previous,
    } = inputs;
    let owners = assignor.assign(members.len(), &topics, previous, &budget).await;
    let mut targets: Targets = members.into_iter().map(|id| (id, Partitions::new())).collect();
    for (at, member) in owners {
        budget.spend(1).await;
        targets[member].1.insert(at);
    }
    targets
}
