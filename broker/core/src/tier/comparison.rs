//! Whether a leader's log and the bucket have the same records at the offsets that both have.
//!
//! Equal epochs do not prove that: a broker that comes from a backup uses an epoch twice. So the last common batch is compared, unless
//! the log is already known to agree that far.

use ringfence_engine::store::{ReadBytes, ReadRequest};

use super::cache::Miss;
use super::context::Env;
use super::reader::Reader;
use crate::util::pieces::headers;
use crate::{Canary, Offset};

pub(super) enum Verdict {
    Same,
    Different,
    /// For [`Comparison::on_read`].
    Read(ReadRequest),
}

/// A batch's base offset and CRC. `None` if it is unreadable or was given up, which leaves only the epochs to go by.
type Fingerprint = Option<(Offset, u32)>;

#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The local batch at an offset.
    local: Option<(Offset, Fingerprint)>,
}

impl Comparison {
    pub(super) fn on_read(&mut self, offset: Offset, read: Option<&ReadBytes>) {
        self.local = Some((offset, read.and_then(fingerprint)));
    }

    pub(super) fn judge(&self, env: &Env<'_>, reader: &mut Reader<'_>) -> Result<Verdict, Miss> {
        let (id, manifest, store) = (reader.prefix.id(), reader.manifest, env.store);
        let (view, span) = store.view(id).zip(store.remote_span(id)).ok_or(Miss::Pending)?;
        let end = view.log_end.min(Offset(manifest.end()));
        if end <= view.log_start.max(Offset(manifest.start)) {
            return Ok(Verdict::Same);
        }
        let last = Offset(end.0 - 1);
        // Offsets that were given up have lost their epoch.
        let is_lost = store.handle_of(id).is_some_and(|log| store.is_lost_at(log, last));
        let epochs = store.epoch_at(id, last).zip(manifest.epoch_at(last.0));
        Ok(match self.local.filter(|(offset, _)| *offset == last) {
            _ if is_lost => Verdict::Same,
            _ if epochs.is_some_and(|(own, remote)| own != remote) => Verdict::Different,
            _ if (end..=view.log_end).contains(&span.end) || Canary::EqualEpochsProveEqualLogs.is_on() => {
                Verdict::Same
            }
            None => Verdict::Read(ReadRequest {
                token: 0,
                partition: id,
                offset: last,
                limit: view.log_end,
                max_bytes: 1,
            }),
            Some((_, local)) => match local.zip(fingerprint(&reader.read(last, 1, end)?.read)) {
                Some((local, remote)) if local != remote => Verdict::Different,
                _ => Verdict::Same,
            },
        })
    }
}

fn fingerprint(read: &ReadBytes) -> Fingerprint {
    headers(&read.batches)
        .next()
        .filter(|it| !it.is_given_up())
        .map(|it| (it.base_offset, it.crc))
}
