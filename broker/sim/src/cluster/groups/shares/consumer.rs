//! A share consumer of one partition. It accepts, rejects, releases, renews and abandons records.

use ringfence_engine::formats::batch;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::share::{
    AcknowledgedPartition, AcknowledgedTopic, AcknowledgementBatch, ShareFetchRequest, ShareFetchResponse,
    ShareFetchedPartition,
};

use super::deliveries::{Deliveries, Moment};
use super::{Feeder, GROUP, decode, encode};
use crate::Violation;
use crate::cluster::groups::ledger::TOPIC_ID;
use crate::cluster::groups::members::{Next, Owners};
use crate::cluster::groups::writer::is_retriable;

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;
const CLOSE: i32 = -1;
/// Records at multiples of this are always released, and so reach the delivery limit.
const POISON_EVERY: i64 = 61;

#[derive(Debug, Default)]
pub(in crate::cluster::groups) struct ShareConsumer {
    index: u32,
    /// It is the member id too, so that no late request meets a later session.
    session: u64,
    epoch: i32,
    held: std::collections::BTreeSet<i64>,
    /// What the request in flight accepts or rejects.
    finishing: Vec<i64>,
    sent: Moment,
}

impl ShareConsumer {
    pub(super) fn new(index: u32) -> ShareConsumer {
        ShareConsumer {
            index,
            ..ShareConsumer::default()
        }
    }

    pub(in crate::cluster::groups) fn target(&self) -> PartitionId {
        PartitionId {
            topic: TOPIC_ID,
            index: self.index,
        }
    }

    pub(in crate::cluster::groups) fn end_session(&mut self, seen: &mut Deliveries) {
        seen.on_session_end(self.session);
        *self = ShareConsumer::new(self.index);
    }

    pub(in crate::cluster::groups) fn request(&mut self, rng: &mut Rng, seen: &mut Deliveries) -> Vec<u8> {
        if self.epoch == 0 {
            self.session = seen.new_session();
        } else if !seen.is_draining && rng.odds(1, 20) {
            self.epoch = CLOSE;
            seen.on_session_end(self.session);
        }
        self.sent = seen.moment;
        let renews = !self.held.is_empty() && rng.odds(1, 10);
        let part = AcknowledgedPartition {
            index: self.index.cast_signed(),
            batches: self.acknowledge(rng, seen, renews),
        };
        let mut request = ShareFetchRequest {
            group: Some(GROUP.to_owned()),
            member: Some(self.session.to_string()),
            session_epoch: self.epoch,
            renews,
            topics: vec![AcknowledgedTopic {
                id: TOPIC_ID,
                partitions: vec![part],
            }],
            ..ShareFetchRequest::default()
        };
        if !renews {
            (request.max_wait_ms, request.min_bytes) = (*rng.pick(&[0, 300, 300]), *rng.pick(&[1, 1, 600]));
            (request.max_records, request.max_bytes) =
                (*rng.pick(&[1, 5, 500]), *rng.pick(&[1, 1_500, 1 << 20]));
            request.batch_size = request.max_records.min(20);
            request.acquire_mode = rng.below(2) as i8;
        }
        encode(Api::ShareFetch, &request)
    }

    fn acknowledge(
        &mut self,
        rng: &mut Rng,
        seen: &mut Deliveries,
        renews: bool,
    ) -> Vec<AcknowledgementBatch> {
        // No later fault and no closed session releases these locks, so they must expire.
        if seen.is_draining
            && !self.held.is_empty()
            && !std::mem::replace(&mut seen.has_abandoned_locks, true)
        {
            self.held.clear();
        }
        let batches = std::mem::take(&mut self.held).into_iter().filter_map(|offset| {
            let code = match rng.below(if seen.is_draining { 1 } else { 16 }) {
                _ if renews => RENEW,
                _ if offset % POISON_EVERY == 0 => RELEASE,
                1 => return None,
                2 | 3 => RELEASE,
                4 => REJECT,
                _ => ACCEPT,
            };
            match code {
                RENEW => _ = self.held.insert(offset),
                _ => seen.on_unlock((self.index, offset), self.session, code != RELEASE),
            }
            self.finishing
                .extend(matches!(code, ACCEPT | REJECT).then_some(offset));
            Some(AcknowledgementBatch {
                first: offset,
                last: offset,
                types: vec![code],
            })
        });
        batches.collect()
    }

    pub(in crate::cluster::groups) fn receive(
        &mut self,
        frame: &[u8],
        owners: &mut Owners,
    ) -> Result<Next, Violation> {
        let response: ShareFetchResponse = decode(Api::ShareFetch, frame)?;
        let finishing = std::mem::take(&mut self.finishing);
        let mut error = response.error;
        for part in response.topics.iter().flat_map(|topic| &topic.partitions) {
            self.read(part, owners)?;
            for offset in finishing.iter().filter(|_| part.acknowledge_error == 0) {
                owners
                    .deliveries
                    .on_confirmation((self.index, *offset), self.session);
            }
            error = part.error;
        }
        self.epoch += 1;
        // The group may not exist yet, and a broker that stops ends its sessions.
        let expected = [
            WireError::UnknownServerError.code(),
            WireError::UnknownTopicId.code(),
            GroupError::SHARE_SESSION_NOT_FOUND.code,
        ];
        let is_rot = owners.ledger.has_rot && error == WireError::CorruptMessage.code();
        match error {
            0 if self.epoch > 0 => Ok(Next::Served),
            _ if error == 0 || is_retriable(error) || expected.contains(&error) || is_rot => {
                Ok(Next::FindCoordinator)
            }
            _ => Err(Violation(format!("a share fetch fails with error {error}"))),
        }
    }

    fn read(&mut self, part: &ShareFetchedPartition, owners: &mut Owners) -> Result<(), Violation> {
        let malformed = |error| Violation(format!("a malformed batch: {error}"));
        let bytes: Vec<_> = part
            .records
            .0
            .iter()
            .flat_map(|piece| piece.iter().copied())
            .collect();
        let mut sent = Vec::new();
        for found in batch::batches(&bytes) {
            let (header, bytes) = found.map_err(malformed)?;
            sent.push(header.base_offset.0..header.next_offset().0);
            if header.is_marker() {
                continue;
            }
            for record in batch::records(bytes).map_err(malformed)? {
                let record = record.map_err(malformed)?;
                if record.value != Some(Feeder::VALUE) {
                    owners
                        .ledger
                        .on_read(record.key.unwrap_or_default(), record.value.unwrap_or_default())?;
                }
            }
        }
        for acquired in &part.acquired {
            for offset in acquired.first..=acquired.last {
                if !sent.iter().any(|it| it.contains(&offset.cast_unsigned())) {
                    return Err(Violation(format!(
                        "offset {offset} is acquired without its batch"
                    )));
                }
                self.held.insert(offset);
                owners.deliveries.on_delivery(
                    (self.index, offset),
                    acquired.delivery_count,
                    (self.session, self.sent),
                )?;
            }
        }
        Ok(())
    }
}
