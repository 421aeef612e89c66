//! Converts the directory of an earlier release, which kept its logs as a broker does.
//!
//! A [`Store`] reads them, and they are copied into a new journal. Only then does `journal-set` get its new version, so after a
//! crash or on a full disk the directory is as it was, and the conversion begins again.

use std::collections::BTreeSet;
use std::task::Poll;

use super::change::{Change, Operation};
use super::storage::{Digest, Edit, LogNumber, Storage};
use super::{Batch, EngineError, Options};
use crate::config::StoreConfig;
use crate::error::{AppendError, FenceReason, ReadError};
use crate::formats::batch;
use crate::io::buf::BufSlice;
use crate::io::{Completion, Disk, DiskError, DiskGone, DiskOp, Done, FileId, OpId};
use crate::recovery::{RecoverError, open_set};
use crate::store::{LogSettings, Outbox, ReadRequest, Store, StoreEvent};
use crate::types::{LeaderEpoch, Now, Offset, Owner, PartitionId, TopicId};

pub(super) const LOGS: TopicId = TopicId(*b"ringfence-embed\0");
/// Up to release 0.6.0, the last record of this partition was the log's value.
pub(super) const VALUES: TopicId = TopicId(*b"ringfence-value\0");
/// In release 0.6.0, the rest of an interrupted truncation. Its one batch says what the log is to hold from an offset on: a record
/// whose key is that offset and whose value is the epoch, both in big endian, and then the records.
pub(super) const REWRITES: TopicId = TopicId(*b"ringfence-redo\0\0");
const READ_BYTES: usize = 4 << 20;
/// Keeps the store's files apart from those of the new journal.
const FIRST_FILE: u32 = 1 << 30;

/// The disk as the store sees it.
struct OldDisk<'a> {
    disk: &'a mut dyn Disk,
    open: BTreeSet<FileId>,
}

impl Disk for OldDisk<'_> {
    fn run(&mut self, mut ops: Vec<DiskOp>) -> Result<Vec<Result<Done, DiskError>>, DiskGone> {
        let mut shift = |op: &mut DiskOp| {
            let is_close = matches!(op, DiskOp::Close { .. });
            let file = op.file_mut()?;
            file.0 += FIRST_FILE;
            (!is_close || !self.open.remove(file)).then_some(*file)
        };
        let files = Vec::from_iter(ops.iter_mut().map(&mut shift));
        let results = self.disk.run(ops)?;
        let opened = files
            .into_iter()
            .zip(&results)
            .filter(|(_, it)| matches!(it, Ok(Done::Opened { .. })));
        self.open.extend(opened.filter_map(|(file, _)| file));
        Ok(results)
    }

    fn grain(&self) -> usize {
        self.disk.grain()
    }

    fn secret(&mut self) -> u128 {
        self.disk.secret()
    }
}

fn run_all(disk: &mut dyn Disk, ops: Vec<(OpId, DiskOp)>) -> Result<Vec<Completion>, RecoverError> {
    let (ids, ops): (Vec<_>, Vec<_>) = ops.into_iter().unzip();
    let results = ids.into_iter().zip(disk.run(ops)?);
    Ok(results.map(|(op, result)| Completion { op, result }).collect())
}

struct Conversion<'a> {
    old: OldDisk<'a>,
    store: Store,
    out: Outbox,
    new: &'a mut Storage,
    /// It stands still, except that it skips to the timers that something waits for.
    now: Now,
    accepts_loss: bool,
    has_damage: bool,
}

impl Conversion<'_> {
    fn read(
        &mut self,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<Result<Vec<u8>, ReadError>, RecoverError> {
        let request = ReadRequest {
            token: 0,
            partition,
            offset,
            limit: self.store.view(partition).map_or(offset, |it| it.log_end),
            max_bytes: READ_BYTES,
        };
        self.store.read(self.now, request, &mut self.out);
        loop {
            self.store.turn_end(self.now, &mut self.out);
            for event in std::mem::take(&mut self.out.events) {
                if let StoreEvent::Read { result, .. } = event {
                    return Ok(
                        result.map(|it| it.batches.iter().map(|it| &it[..]).collect::<Vec<_>>().concat())
                    );
                }
            }
            if self.out.ops.is_empty() {
                self.now.mono = self.store.next_wake().unwrap_or(0).max(self.now.after_ms(1));
                self.store.tick(self.now, &mut self.out);
            }
            for completion in run_all(&mut self.old, std::mem::take(&mut self.out.ops))? {
                self.store.handle(self.now, completion, &mut self.out);
            }
        }
    }

    /// Lets the new journal write what it has.
    fn flush(&mut self) -> Result<(), EngineError> {
        self.new.turn(self.now);
        while let Some(frame) = self.new.next_frame() {
            self.new.submit_frame(frame);
        }
        let ops = Vec::from_iter(self.new.take_ops());
        if ops.is_empty() {
            self.now.mono = self.now.after_ms(1);
        }
        for completion in run_all(self.old.disk, ops)? {
            self.new.complete(self.now, completion);
        }
        self.new.begin_turn();
        self.new.fence().map_or(Ok(()), |reason| Err(reason.into()))
    }

    fn apply(&mut self, log: LogNumber, operation: Operation) -> Result<(), EngineError> {
        let change = Change::of(log, operation);
        let demand = change.check(self.new.index())?;
        loop {
            if self.new.unsynced_bytes() < READ_BYTES
                && let Poll::Ready(room) = self.new.admit(self.now, demand)
            {
                room.map_err(AppendError::of_allocation)?;
                change.apply(self.new, drop);
                return Ok(());
            }
            self.flush()?;
        }
    }

    fn edit(&mut self, log: LogNumber, edit: Edit) -> Result<(), EngineError> {
        self.apply(log, Operation::Edit(edit))
    }

    fn end_and_epoch(&self, log: LogNumber) -> (Offset, LeaderEpoch) {
        let bounds = self.new.index().log(log).map(|it| it.bounds());
        bounds.map(|it| (it.end, it.epoch())).unwrap_or_default()
    }

    fn reach_epoch(&mut self, log: LogNumber, epoch: LeaderEpoch) -> Result<(), EngineError> {
        if epoch > self.end_and_epoch(log).1 {
            self.edit(log, Edit::StartEpoch(epoch))
        } else {
            Ok(())
        }
    }

    fn copy_batches(&mut self, log: LogNumber, bytes: &[u8]) -> Result<(), EngineError> {
        for found in batch::batches(bytes) {
            let (header, bytes) = found?;
            self.reach_epoch(log, header.leader_epoch.unwrap_or_default())?;
            // The log's start may lie inside its first batch.
            if header.base_offset < self.end_and_epoch(log).0 {
                self.edit(log, Edit::Reset(header.base_offset))?;
            }
            let batch = BufSlice::filled(bytes.len(), |copy| copy.copy_from_slice(bytes));
            self.apply(log, Operation::Append(batch, Some(header.base_offset)))?;
        }
        Ok(())
    }

    fn copy_records(&mut self, id: PartitionId, log: LogNumber) -> Result<(), EngineError> {
        let view = self.store.view(id).ok_or(EngineError::Deleted(log.0))?;
        let before = view
            .log_start
            .0
            .checked_sub(1)
            .and_then(|it| self.store.epoch_at(id, Offset(it)));
        self.edit(log, Edit::Create)?;
        self.reach_epoch(log, before.unwrap_or_default())?;
        self.edit(log, Edit::Reset(view.log_start))?;
        while let base = self.end_and_epoch(log).0
            && base < view.log_end
        {
            let next = match self.read(id, base)? {
                Ok(bytes) if !bytes.is_empty() => {
                    self.copy_batches(log, &bytes)?;
                    continue;
                }
                Err(ReadError::Damaged { to, .. }) => to.clamp(base.plus(1), view.log_end),
                Err(ReadError::Disk(DiskError::NotFound)) if self.accepts_loss => view.log_end,
                Err(ReadError::Disk(DiskError::NotFound)) => return Err(FenceReason::FilesMissing.into()),
                Err(error) => return Err(error.into()),
                Ok(_) => view.log_end,
            };
            self.has_damage = true;
            let digest = Digest::default();
            self.edit(log, Edit::Append { base, next, digest })?;
        }
        self.edit(log, Edit::Trim(view.log_start))?;
        self.reach_epoch(log, view.epoch)
    }

    fn is_damaged(&self, id: PartitionId) -> bool {
        self.store
            .view(id)
            .is_some_and(|it| it.fenced == Some(FenceReason::Damaged))
    }

    fn copy_value(&mut self, id: PartitionId, log: LogNumber) -> Result<(), EngineError> {
        let kept = self
            .store
            .find(id)
            .ok()
            .and_then(|it| it.value.as_deref().map(<[u8]>::to_vec));
        let id = PartitionId { topic: VALUES, ..id };
        let last = self
            .store
            .view(id)
            .and_then(|it| it.log_end.0.checked_sub(1).filter(|last| *last >= it.log_start.0));
        let found = match last.map(|it| self.read(id, Offset(it))).transpose()? {
            _ if self.is_damaged(id) => Err(()),
            Some(Err(ReadError::Damaged { .. })) => Err(()),
            Some(bytes) => {
                let bytes = bytes?;
                let record = batch::records(&bytes)?.last().transpose()?;
                Ok(record.map(|it| it.value.unwrap_or_default().to_vec()))
            }
            None => Ok(None),
        };
        self.has_damage |= found.is_err();
        match (found, kept) {
            (Ok(Some(value)), _) | (_, Some(value)) => self.apply(log, Operation::set_value(&value)?),
            (Err(()), None) => self.edit(log, Edit::SetLargeValue(Digest::default())),
            (Ok(None), None) => Ok(()),
        }
    }

    fn finish_rewrite(&mut self, id: PartitionId, log: LogNumber) -> Result<(), EngineError> {
        let id = PartitionId {
            topic: REWRITES,
            ..id
        };
        if self.store.view(id).is_none_or(|it| it.log_end == Offset(0)) {
            return Ok(());
        }
        let bytes = self.read(id, Offset(0))??;
        let records = batch::records(&bytes)?.collect::<Result<Vec<_>, _>>()?;
        let head = records.first().and_then(|head| {
            let from = u64::from_be_bytes(head.key?.try_into().ok()?);
            Some((
                Offset(from),
                LeaderEpoch(u32::from_be_bytes(head.value?.try_into().ok()?)),
            ))
        });
        let (from, to) = (Offset(0), Offset(records.len() as u64));
        let (from, epoch) = head.ok_or(ReadError::Damaged { from, to })?;
        let is_within = from <= self.end_and_epoch(log).0;
        self.edit(
            log,
            if is_within { Edit::Truncate(from) } else { Edit::Reset(from) },
        )?;
        self.reach_epoch(log, epoch)?;
        match &records[1..] {
            [] => Ok(()),
            records => self.apply(
                log,
                Operation::Append(Batch::of_records(records)?.0.bytes, Some(from)),
            ),
        }
    }

    fn copy_log(&mut self, id: PartitionId) -> Result<(), EngineError> {
        let log = LogNumber(id.index);
        self.copy_records(id, log)?;
        self.finish_rewrite(id, log)?;
        self.copy_value(id, log)?;
        self.has_damage |= self.is_damaged(id);
        if self.is_damaged(id) { self.edit(log, Edit::Fence) } else { Ok(()) }
    }

    fn copy_all(&mut self) -> Result<(), EngineError> {
        let mut ids = Vec::from_iter(self.store.partitions().map(|(id, _)| id));
        ids.sort_unstable();
        let settings = LogSettings {
            retention_ms: None,
            ..LogSettings::default()
        };
        ids.iter()
            .for_each(|id| self.store.create(*id, "log", settings.clone()));
        for id in ids.into_iter().filter(|id| id.topic == LOGS) {
            self.copy_log(id)
                .map_err(|error| EngineError::Upgrade(id.index, Box::new(error)))?;
        }
        while !self.new.close(self.now) {
            self.flush()?;
        }
        self.new.fence().map_or(Ok(()), |reason| Err(reason.into()))
    }
}

/// Copies all logs into `new`, and closes that. Returns whether some records or values were damaged.
pub(super) fn convert(
    disk: &mut dyn Disk,
    (owner, options): (Owner, &Options),
    new: &mut Storage,
    now: Now,
) -> Result<bool, EngineError> {
    let (mut old, config) = (
        OldDisk {
            disk,
            open: BTreeSet::new(),
        },
        options.old_store_config(owner),
    );
    let set = open_set(&mut old, &config, 1, now)?;
    let (generation, term) = (set.generation, set.term);
    let (store, _) = Store::recover(
        &mut old,
        StoreConfig {
            generation,
            term,
            ..config
        },
        now,
    )?;
    let mut conversion = Conversion {
        old,
        store,
        out: Outbox::default(),
        new,
        now,
        accepts_loss: options.settings().accepts_loss,
        has_damage: false,
    };
    let copied = conversion.copy_all();
    let Conversion {
        old, has_damage, new, ..
    } = conversion;
    let files = old.open.into_iter().chain(new.open_file_ids());
    old.disk
        .run(files.map(|file| DiskOp::Close { file }).collect())
        .map_err(RecoverError::from)?;
    copied.map(|()| has_damage)
}
