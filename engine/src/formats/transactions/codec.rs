//! The table's form at the end of a snapshot entry. A partition that has never had a transaction has none.

use std::collections::VecDeque;

use super::{EndedTransaction, Participant, TransactionTable};
use crate::formats::codec::{Put, Reader};
use crate::types::Offset;

const PARTICIPANT_BYTES: usize = 32;
const ENDED_BYTES: usize = 34;
const NOT_OPEN: u64 = u64::MAX;

impl TransactionTable {
    pub(crate) fn encode_into(&self, out: &mut Vec<u8>) {
        if *self == TransactionTable::default() {
            return;
        }
        out.put_u32(self.is_stale.into());
        out.put_u64(self.settled_to.0);
        out.put_u32(self.participants.len() as u32);
        for (id, participant) in self.participants() {
            out.put_i64(id);
            out.put(participant.epoch.to_le_bytes());
            out.put(participant.coordinator_epoch.to_le_bytes());
            out.put_u64(participant.open_since.map_or(NOT_OPEN, |first| first.0));
            out.put(participant.open_epoch.to_le_bytes());
            out.put_i64(participant.last_ms);
        }
        for list in [&self.unsettled, &self.aborted] {
            out.put_u32(list.len() as u32);
            for ended in list {
                out.put_i64(ended.producer_id);
                [ended.first, ended.marker, ended.floor]
                    .iter()
                    .for_each(|offset| out.put_u64(offset.0));
                out.put(ended.epoch.to_le_bytes());
            }
        }
    }

    /// Decodes all of `bytes`; `None` if they are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<TransactionTable> {
        let mut table = TransactionTable::default();
        if bytes.is_empty() {
            return Some(table);
        }
        let mut reader = Reader::new(bytes);
        table.is_stale = reader.u32().filter(|flags| *flags <= 1)? == 1;
        table.settled_to = Offset(reader.u64()?);
        for _ in 0..reader.count(PARTICIPANT_BYTES)? {
            let id = reader.i64()?;
            let participant = Participant {
                epoch: reader.i16()?,
                coordinator_epoch: reader.i32()?,
                open_since: Some(Offset(reader.u64()?)).filter(|first| first.0 != NOT_OPEN),
                open_epoch: reader.i16()?,
                last_ms: reader.i64()?,
            };
            table.open.extend(participant.open_since.map(|first| (first, id)));
            table.participants.insert(id, participant);
        }
        table.unsettled = decode_list(&mut reader)?;
        table.aborted = decode_list(&mut reader)?;
        reader.rest().is_empty().then_some(table)
    }
}

fn decode_list(reader: &mut Reader<'_>) -> Option<VecDeque<EndedTransaction>> {
    let count = reader.count(ENDED_BYTES)?;
    let decode = |_| {
        Some(EndedTransaction {
            producer_id: reader.i64()?,
            first: Offset(reader.u64()?),
            marker: Offset(reader.u64()?),
            floor: Offset(reader.u64()?),
            epoch: reader.i16()?,
        })
    };
    (0..count).map(decode).collect()
}
