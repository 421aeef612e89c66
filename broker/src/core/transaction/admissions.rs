//! A leader's gate for transactional writes, which keeps them in order with the markers.
//!
//! A producer's first write after a marker or an election waits until the coordinator has admitted it. So every open
//! transaction in the log is one that the coordinator will end. Admissions and markers can overtake each other on their
//! way, and their [`Stamp`]s restore the order: an admission from before the last marker is requested again, and a marker
//! from before the last admission is a late copy, which would end the wrong transaction.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringfence_engine::types::{LeaderEpoch, Now, PartitionId};

use super::{Stamp, TransactionRef};
use crate::canary::Mutant;
use crate::protocol::group_error::GroupError;
use crate::protocol::native::transaction::AdmissionRequest;

/// How long a marker is remembered here. The log has it by then.
const CLOSED_MS: u64 = 60_000;

/// A producer in a partition, during one leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Participation {
    pub(crate) partition: PartitionId,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) producer_id: i64,
}

/// A write that needs admission.
#[derive(Debug)]
pub(crate) struct Applicant<W> {
    pub(crate) transaction: Arc<TransactionRef>,
    pub(crate) producer_epoch: i16,
    pub(crate) write: W,
}

/// The shard must carry these out in order, and before anything else reaches the partition.
#[derive(Debug)]
pub(crate) enum Verdict<W> {
    Proceed(W),
    Refuse(W, GroupError),
    /// The result goes to [`Admissions::on_response`].
    Ask(AdmissionRequest),
}

#[derive(Debug)]
struct Gate<W> {
    /// The producer epoch that may write.
    open_for: Option<i16>,
    admitted: Stamp,
    closed: Stamp,
    forget_at: u64,
    /// While there are any, a request for the first is in flight.
    waiting: VecDeque<Applicant<W>>,
}

impl<W> Gate<W> {
    /// Decides the first applicants, and asks about the first one that it cannot decide.
    fn drain(&mut self, key: Participation, verdicts: &mut Vec<Verdict<W>>) {
        while let Some(applicant) = self.waiting.pop_front() {
            verdicts.push(match self.open_for {
                Some(epoch) if applicant.producer_epoch == epoch => Verdict::Proceed(applicant.write),
                Some(epoch) if applicant.producer_epoch < epoch => {
                    Verdict::Refuse(applicant.write, GroupError::PRODUCER_FENCED)
                }
                _ => {
                    verdicts.push(Verdict::Ask(request(key, &applicant)));
                    return self.waiting.push_front(applicant);
                }
            });
        }
    }
}

fn request<W>(key: Participation, applicant: &Applicant<W>) -> AdmissionRequest {
    AdmissionRequest {
        transactional_id: applicant.transaction.id.clone(),
        producer_id: key.producer_id,
        producer_epoch: applicant.producer_epoch,
        topic: key.partition.topic,
        index: key.partition.index.cast_signed(),
        adds: applicant.transaction.adds,
    }
}

#[derive(Debug)]
pub(crate) struct Admissions<W> {
    gates: BTreeMap<Participation, Gate<W>>,
    sweep_at: u64,
}

impl<W> Admissions<W> {
    pub(crate) fn new() -> Admissions<W> {
        Admissions {
            gates: BTreeMap::new(),
            sweep_at: 0,
        }
    }

    fn gate(&mut self, key: Participation) -> &mut Gate<W> {
        self.gates.entry(key).or_insert_with(|| Gate {
            open_for: None,
            admitted: Stamp::default(),
            closed: Stamp::default(),
            forget_at: 0,
            waiting: VecDeque::new(),
        })
    }

    pub(crate) fn submit(&mut self, key: Participation, applicant: Applicant<W>) -> Vec<Verdict<W>> {
        if Mutant::TransactionSkipsAdmission.is_on() && !applicant.transaction.adds {
            return vec![Verdict::Proceed(applicant.write)];
        }
        let (gate, mut verdicts) = (self.gate(key), Vec::new());
        gate.waiting.push_back(applicant);
        if gate.waiting.len() == 1 {
            gate.drain(key, &mut verdicts);
        }
        verdicts
    }

    /// Takes the coordinator's response. `fence` is the highest coordinator epoch in the producer's stored markers.
    pub(crate) fn on_response(
        &mut self,
        key: Participation,
        result: Result<Stamp, GroupError>,
        fence: i32,
    ) -> Vec<Verdict<W>> {
        let (gate, mut verdicts) = (self.gate(key), Vec::new());
        let epoch = gate.waiting.front().map(|first| first.producer_epoch);
        let newest = fence.max(gate.closed.coordinator_epoch);
        let is_current =
            |stamp: &Stamp| GroupError::NOT_COORDINATOR.unless(stamp.coordinator_epoch >= newest);
        match result.and_then(|stamp| is_current(&stamp).map(|()| stamp)) {
            Ok(stamp) if stamp < gate.closed => {}
            Ok(stamp) => (gate.open_for, gate.admitted) = (epoch, stamp.max(gate.admitted)),
            Err(error) => {
                let same = gate
                    .waiting
                    .iter()
                    .take_while(|it| Some(it.producer_epoch) == epoch);
                let refused = gate.waiting.drain(..same.count());
                verdicts.extend(refused.map(|it| Verdict::Refuse(it.write, error)));
            }
        }
        gate.drain(key, &mut verdicts);
        verdicts
    }

    /// Ends the producer's admission, and returns whether the marker must be written. An operator's has no stamp.
    pub(crate) fn close(&mut self, now: Now, key: Participation, stamp: Option<Stamp>) -> bool {
        let gate = self.gate(key);
        if stamp.is_some_and(|stamp| stamp < gate.admitted) {
            return false;
        }
        gate.closed = gate.closed.max(stamp.unwrap_or_default());
        (gate.open_for, gate.forget_at) = (None, now.after_ms(CLOSED_MS));
        true
    }

    /// Forgets old markers, and the admissions of leaderships that have ended.
    pub(crate) fn sweep(&mut self, now: Now, is_led: impl Fn(&Participation) -> bool) {
        if now.mono < self.sweep_at {
            return;
        }
        self.sweep_at = now.after_ms(CLOSED_MS);
        self.gates.retain(|key, gate| {
            !gate.waiting.is_empty()
                || ((gate.open_for.is_some() || now.mono < gate.forget_at) && is_led(key))
        });
    }
}
