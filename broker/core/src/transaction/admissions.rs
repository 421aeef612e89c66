//! A leader's gate for transactional writes, which keeps them in order with the markers.
//!
//! A producer's first write after a marker or an election waits until the coordinator has admitted it. Admissions and
//! markers can overtake each other on their way, and their [`Stamp`]s restore the order: an admission from before the last
//! marker is requested again, and a marker from before the last admission is a late copy.
//!
//! With KIP-890 an admission is *provisional* until the coordinator has stored it, so the log can hold a transaction that
//! no coordinator knows. The gate therefore never lets batches or a commit join an open transaction of another epoch.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_protocol::native::transaction::{AdmissionRequest, MarkerRequest};

use super::{Stamp, TransactionRef};
use crate::{Canary, GroupError, LeaderEpoch, MonoTime, Now, PartitionId};

/// How long a marker is remembered here. The log has it by then.
const CLOSED_MS: u64 = 60_000;

/// A producer in a partition, during one leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Participation {
    pub(crate) partition: PartitionId,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) producer_id: i64,
}

/// What a partition's log has of a producer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProducerLog {
    /// The highest epochs in its batches and markers.
    pub(crate) producer_epoch: i16,
    pub(crate) coordinator_epoch: i32,
    pub(crate) open: Option<OpenTransaction>,
    /// `open` may be wrong: writes are on their way to the log, or it is being read again.
    pub(crate) is_changing: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenTransaction {
    pub(crate) epoch: i16,
    /// It begins below the high watermark, and so the producer's earlier markers are committed.
    pub(crate) is_replicated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarkerVerdict {
    /// Readers need not wait for a final marker, even if the disk has no room for it.
    Write {
        marker: Marker,
        is_final: bool,
    },
    AlreadyCommitted,
    Retry,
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
    /// With a request, the acknowledgement must wait for its result, which goes to [`Admissions::on_registration`].
    Proceed(W, Option<AdmissionRequest>),
    Refuse(W, GroupError),
    /// The result goes to [`Admissions::on_response`].
    Ask(AdmissionRequest),
    /// An earlier transaction is open, and no marker will come.
    Inquire,
}

#[derive(Debug)]
struct Gate<W> {
    /// The producer epoch that may write.
    open_for: Option<i16>,
    is_registered: bool,
    /// The request in flight is for a provisional admission.
    asks_provisionally: bool,
    admitted: Stamp,
    closed: Stamp,
    forget_at: MonoTime,
    /// While there are any, a request for the first is in flight.
    waiting: VecDeque<Applicant<W>>,
}

impl<W> Gate<W> {
    /// Decides the first applicants, and asks about the first one that it cannot decide.
    fn drain(&mut self, key: Participation, verdicts: &mut Vec<Verdict<W>>) {
        while let Some(applicant) = self.waiting.pop_front() {
            verdicts.push(match self.open_for {
                Some(epoch) if applicant.producer_epoch == epoch => {
                    let waits = !self.is_registered && !Canary::AckBeforeRegistration.is_on();
                    let registration = waits.then(|| request(key, &applicant));
                    Verdict::Proceed(applicant.write, registration)
                }
                Some(epoch) if applicant.producer_epoch < epoch => {
                    Verdict::Refuse(applicant.write, GroupError::PRODUCER_FENCED)
                }
                _ => {
                    let is_provisional = applicant.transaction.adds;
                    self.waiting.push_front(applicant);
                    return verdicts.extend(self.ask(key, is_provisional));
                }
            });
        }
    }

    fn ask(&mut self, key: Participation, is_provisional: bool) -> Option<Verdict<W>> {
        self.asks_provisionally = is_provisional;
        Some(Verdict::Ask(AdmissionRequest {
            awaits_registration: !is_provisional,
            awaits_markers: !is_provisional,
            ..request(key, self.waiting.front()?)
        }))
    }

    /// Refuses the first applicants that have this epoch.
    fn refuse(&mut self, epoch: i16, error: GroupError, verdicts: &mut Vec<Verdict<W>>) {
        let same = self.waiting.iter().take_while(|it| it.producer_epoch == epoch);
        let refused = self.waiting.drain(..same.count());
        verdicts.extend(refused.map(|it| Verdict::Refuse(it.write, error)));
    }

    fn close(&mut self, now: Now) {
        (self.open_for, self.is_registered, self.forget_at) =
            (None, false, now.instant().after_ms(CLOSED_MS));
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
        awaits_registration: true,
        awaits_markers: false,
    }
}

#[derive(Debug)]
pub(crate) struct Admissions<W> {
    gates: BTreeMap<Participation, Gate<W>>,
    sweep_at: MonoTime,
}

impl<W> Admissions<W> {
    pub(crate) fn new() -> Admissions<W> {
        Admissions {
            gates: BTreeMap::new(),
            sweep_at: MonoTime::ZERO,
        }
    }

    fn gate(&mut self, key: Participation) -> &mut Gate<W> {
        self.gates.entry(key).or_insert_with(|| Gate {
            open_for: None,
            is_registered: false,
            asks_provisionally: false,
            admitted: Stamp::default(),
            closed: Stamp::default(),
            forget_at: MonoTime::ZERO,
            waiting: VecDeque::new(),
        })
    }

    pub(crate) fn submit(&mut self, key: Participation, applicant: Applicant<W>) -> Vec<Verdict<W>> {
        if Canary::TransactionSkipsAdmission.is_on() && !applicant.transaction.adds {
            return vec![Verdict::Proceed(applicant.write, None)];
        }
        let (gate, mut verdicts) = (self.gate(key), Vec::new());
        gate.waiting.push_back(applicant);
        if gate.waiting.len() == 1 {
            gate.drain(key, &mut verdicts);
        }
        verdicts
    }

    /// Takes the coordinator's response.
    pub(crate) fn on_response(
        &mut self,
        key: Participation,
        result: Result<Stamp, GroupError>,
        log: ProducerLog,
    ) -> Vec<Verdict<W>> {
        let (gate, mut verdicts) = (self.gate(key), Vec::new());
        let Some(epoch) = gate.waiting.front().map(|first| first.producer_epoch) else {
            return verdicts;
        };
        let newest = log.coordinator_epoch.max(gate.closed.coordinator_epoch);
        let has_other = log.open.is_some_and(|open| open.epoch != epoch);
        match result {
            Err(error) => gate.refuse(epoch, error, &mut verdicts),
            Ok(stamp) if stamp.coordinator_epoch < newest => {
                gate.refuse(epoch, GroupError::NOT_COORDINATOR, &mut verdicts);
            }
            Ok(stamp) if stamp < gate.closed => {}
            Ok(_) if epoch < log.producer_epoch => {
                gate.refuse(epoch, GroupError::PRODUCER_FENCED, &mut verdicts);
            }
            Ok(stamp) if !has_other && !log.is_changing => {
                (gate.open_for, gate.admitted) = (Some(epoch), stamp.max(gate.admitted));
                gate.is_registered = !gate.asks_provisionally;
            }
            Ok(_) if gate.asks_provisionally => return Vec::from_iter(gate.ask(key, false)),
            Ok(_) => {
                gate.refuse(epoch, GroupError::CONCURRENT_TRANSACTIONS, &mut verdicts);
                verdicts.extend(has_other.then_some(Verdict::Inquire));
            }
        }
        gate.drain(key, &mut verdicts);
        verdicts
    }

    pub(crate) fn on_registration(&mut self, now: Now, key: Participation, epoch: i16, is_stored: bool) {
        match self
            .gates
            .get_mut(&key)
            .filter(|gate| gate.open_for == Some(epoch))
        {
            Some(gate) if is_stored => gate.is_registered = true,
            Some(gate) => gate.close(now),
            None => {}
        }
    }

    pub(crate) fn is_open(&self, key: Participation) -> bool {
        self.gates.get(&key).is_some_and(|gate| gate.open_for.is_some())
    }

    pub(crate) fn is_registered(&self, key: Participation) -> bool {
        self.gates.get(&key).is_some_and(|gate| gate.is_registered)
    }

    /// Ends the producer's admission, unless the marker is late.
    pub(crate) fn on_marker(
        &mut self,
        now: Now,
        key: Participation,
        request: &MarkerRequest,
        log: ProducerLog,
    ) -> MarkerVerdict {
        let gate = self.gate(key);
        let (own, open) = (Some(request.batch_epoch), log.open.map(|open| open.epoch));
        let is_late = (request.stamp < gate.admitted || gate.open_for.max(open) > own)
            && !Canary::LateMarkerEndsNext.is_on();
        if !is_late {
            gate.closed = gate.closed.max(request.stamp);
            gate.close(now);
        }
        let mut marker = super::marker_of(request);
        match log.open {
            _ if log.is_changing => return MarkerVerdict::Retry,
            Some(next) if is_late && next.is_replicated => return MarkerVerdict::AlreadyCommitted,
            Some(_) if is_late => return MarkerVerdict::Retry,
            // Markers arrive in order, so no coordinator knows that one.
            Some(_) if open < own => marker.is_commit = false,
            _ => {}
        }
        let is_final = marker.is_commit && request.is_epoch_unique && open == own;
        MarkerVerdict::Write { marker, is_final }
    }

    /// Forgets old markers, and the admissions of leaderships that have ended.
    pub(crate) fn sweep(&mut self, now: Now, is_led: impl Fn(&Participation) -> bool) {
        if now.instant() < self.sweep_at {
            return;
        }
        self.sweep_at = now.instant().after_ms(CLOSED_MS);
        self.gates.retain(|key, gate| {
            !gate.waiting.is_empty()
                || ((gate.open_for.is_some() || now.instant() < gate.forget_at) && is_led(key))
        });
    }
}
