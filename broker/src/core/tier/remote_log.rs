//! A leader's work on its partition in the bucket, one operation at a time.
//!
//! Invariant: records are served or deleted, here or in the bucket, only by a manifest that this leader has confirmed. It begins by
//! writing the manifest that it has found once more, which fences all earlier leaders. After an error it begins again.

use std::mem::{replace, take};

use ringfence_engine::store::{ReadBytes, ReadRequest};
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId};

use super::bucket::{Op, Prefix, Reply, TierError};
use super::cache::Miss;
use super::context::{Backoff, Deletion, Env, Io, Outcome, Output, Outputs, Phase};
use super::manifest::{Descriptor, Entry, Index, Manifest, Writer};
use super::orphans::Orphans;
use super::policy::Policy;
use super::reader::{Caches, Reader};
use super::register::{Progress, Register};
use super::upload::{Staged, Upload};
use crate::canary::Mutant;
use crate::core::tuning::TierTuning;

pub(super) struct Context<'a> {
    pub(super) env: Env<'a>,
    pub(super) tuning: TierTuning,
    pub(super) caches: &'a mut Caches,
    pub(super) outputs: &'a mut Outputs,
    /// The budget has room for another object.
    pub(super) may_upload: bool,
}

#[derive(Debug)]
enum Step {
    Idle,
    Describing(Box<Register<Descriptor>>),
    /// The manifest is loaded or written. The one that is written drops these objects.
    Registering(Vec<Entry>),
    Reading(Box<Upload>),
    Storing(Box<Staged>),
    ChangingLog,
    Sweeping,
}

type Next = Result<Option<(Step, Io)>, TierError>;

#[derive(Debug)]
pub(super) struct RemoteLog {
    prefix: Prefix,
    writer: Writer,
    register: Register<Manifest>,
    /// The last one that this leader has confirmed.
    manifest: Option<Manifest>,
    /// No write has failed since.
    is_current: bool,
    /// The local log may lack what the bucket has, so the leader serves nothing yet.
    is_unverified: bool,
    step: Step,
    backoff: Backoff,
    orphans: Orphans,
    deletions: Vec<Deletion>,
    /// The object at the local start, which may be on a page.
    oldest_local: Option<Entry>,
    /// Since when records wait for their upload.
    waiting_since: Option<Now>,
    awaits_room: bool,
}

impl RemoteLog {
    pub(super) fn new(
        prefix: Prefix,
        epoch: LeaderEpoch,
        incarnation: u64,
        is_unverified: bool,
    ) -> RemoteLog {
        RemoteLog {
            prefix,
            writer: Writer {
                restores: 0,
                epoch: epoch.0,
                incarnation,
            },
            register: Register::new(prefix.manifests()),
            manifest: None,
            is_current: false,
            is_unverified,
            step: Step::Idle,
            backoff: Backoff::default(),
            orphans: Orphans::default(),
            deletions: Vec::new(),
            oldest_local: None,
            waiting_since: None,
            awaits_room: false,
        }
    }

    fn id(&self) -> PartitionId {
        self.prefix.id()
    }

    pub(super) fn term(&self) -> (Prefix, LeaderEpoch) {
        (self.prefix, LeaderEpoch(self.writer.epoch))
    }

    pub(super) fn manifest(&self) -> Result<&Manifest, Miss> {
        self.manifest.as_ref().ok_or(if self.backoff.has_failed() {
            Miss::Failed
        } else {
            Miss::Pending
        })
    }

    pub(super) fn reader<'a>(&'a self, now: Now, caches: &'a mut Caches) -> Result<Reader<'a>, Miss> {
        Ok(Reader {
            now,
            prefix: self.prefix,
            manifest: self.manifest()?,
            caches,
        })
    }

    pub(super) fn is_unverified(&self) -> bool {
        self.is_unverified
    }

    pub(super) fn has_failed(&self) -> bool {
        self.backoff.has_failed()
    }

    /// Whether its operation in flight holds an object in memory.
    pub(super) fn is_uploading(&self) -> bool {
        matches!(self.step, Step::Reading(_) | Step::Storing(_))
    }

    pub(super) fn take_awaits_room(&mut self) -> bool {
        take(&mut self.awaits_room)
    }

    pub(super) fn delete(&mut self, now: Now, deletion: Deletion) {
        self.deletions.retain(|it| now.mono < it.deadline);
        self.deletions.push(deletion);
        // Its client should not wait out a long backoff.
        self.backoff.hurry(now);
    }

    pub(super) fn close(self, outputs: &mut Outputs) {
        outputs.extend(
            self.deletions
                .iter()
                .map(|it| Output::Deleted(self.id(), *it, false)),
        );
        outputs.push_back(Output::Wake(self.id()));
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Option<Io> {
        let phase = if self.is_unverified {
            Phase::Waiting
        } else {
            Phase::Serving
        };
        if !matches!(self.step, Step::Idle)
            || !self.backoff.is_over(cx.env.now)
            || (cx.env.phase)(self.id()) != phase
        {
            return None;
        }
        let next = self.plan(cx);
        self.enter(cx, next)
    }

    pub(super) fn on_result(
        &mut self,
        cx: &mut Context<'_>,
        result: Result<Outcome, TierError>,
    ) -> Option<Io> {
        let next = match (replace(&mut self.step, Step::Idle), result) {
            // Uploads go on without the right to delete.
            (Step::Sweeping, Err(error)) => {
                self.orphans
                    .backoff
                    .on_failure(&cx.env, self.id().topic, "delete old objects", &error);
                self.orphans.sweep_by(cx.env.now.after_ms(cx.tuning.settle_ms));
                Ok(None)
            }
            (_, Err(error)) => Err(error),
            (Step::Describing(register), Ok(Outcome::Bucket(reply))) => {
                self.on_descriptor(cx, register, reply)
            }
            (Step::Registering(dropped), Ok(Outcome::Bucket(reply))) => self.on_manifest(cx, dropped, reply),
            (Step::Reading(upload), Ok(Outcome::Read(read))) => self.on_read(cx, upload, &read),
            (Step::Storing(staged), Ok(Outcome::Bucket(reply))) => self.on_stored(cx, staged, &reply),
            (Step::Sweeping, Ok(Outcome::Bucket(reply))) => {
                self.orphans.on_reply(reply);
                Ok(None)
            }
            (Step::ChangingLog, Ok(Outcome::Done)) => Ok(None),
            (step, Ok(outcome)) => unreachable!("{outcome:?} in {step:?}"),
        };
        self.enter(cx, next)
    }

    fn enter(&mut self, cx: &mut Context<'_>, next: Next) -> Option<Io> {
        let (step, io) = next.inspect_err(|error| self.on_error(cx, error)).ok()??;
        self.step = step;
        Some(io)
    }

    fn on_error(&mut self, cx: &mut Context<'_>, error: &TierError) {
        let PartitionId { topic, index } = self.id();
        self.is_current &= matches!(
            error,
            TierError::Local(_) | TierError::Gap(..) | TierError::NotDurable
        );
        self.backoff
            .on_failure(&cx.env, topic, format_args!("work on partition {index}"), error);
        cx.outputs.push_back(Output::Wake(self.id()));
    }

    fn plan(&mut self, cx: &mut Context<'_>) -> Next {
        let Some(manifest) = self.manifest.take_if(|_| self.is_current) else {
            let mut register = Box::new(Register::new(self.prefix.topic.descriptors()));
            let op = register.load();
            return Ok(Some((Step::Describing(register), Io::Bucket(op))));
        };
        let next = match Policy::of(&cx.env, cx.tuning, self.id(), &manifest) {
            None => Ok(None),
            Some(_) if self.is_unverified => Ok(self.verify(cx, &manifest)),
            Some(policy) => self.plan_with(cx, &policy, &manifest),
        };
        self.manifest = Some(manifest);
        next
    }

    fn plan_with(&mut self, cx: &mut Context<'_>, policy: &Policy, manifest: &Manifest) -> Next {
        let (id, number) = (self.id(), self.register.number());
        let deleted = self.deletions.extract_if(.., |it| it.before.0 <= manifest.start);
        cx.outputs.extend(deleted.map(|it| Output::Deleted(id, it, true)));
        let mut reader = Reader {
            now: cx.env.now,
            prefix: self.prefix,
            manifest,
            caches: cx.caches,
        };
        // The objects beyond a gap may be all that is left of it.
        let has_gap = manifest.end() < policy.view.log_start.0;
        if let Some(op) = self.orphans.poll(&mut reader, number, !has_gap, cx.tuning) {
            return Ok(Some((Step::Sweeping, Io::Bucket(op))));
        }
        if let Some((next, dropped)) = self.shortened(policy, &mut reader) {
            return Ok(Some(self.write(next, dropped)));
        }
        if let Some(start) = self.new_local_start(policy, &mut reader) {
            return Ok(Some((Step::ChangingLog, Io::RaiseStart(id, start))));
        }
        if has_gap {
            return Err(TierError::Gap(manifest.end(), policy.view.log_start.0));
        }
        // Deleted entries leave first, which may need their page.
        if manifest
            .entries
            .first()
            .is_some_and(|it| it.next <= manifest.start)
        {
            return Ok(None);
        }
        self.plan_upload(cx, policy, manifest)
    }

    fn plan_upload(&mut self, cx: &Context<'_>, policy: &Policy, manifest: &Manifest) -> Next {
        let (now, end) = (cx.env.now, Offset(manifest.end()));
        self.waiting_since =
            (policy.uploads && end < policy.stable_end).then(|| self.waiting_since.unwrap_or(now));
        let is_due = self.waiting_since.is_some_and(|since| {
            since.after_ms(policy.max_wait_ms) <= now.mono
                || cx.env.store.bytes_between(self.id(), end, policy.stable_end) >= policy.object_bytes
        });
        match manifest.surplus(cx.tuning.page_entries) {
            None if !is_due => self.backoff = Backoff::default(),
            _ if !policy.is_durable => return Err(TierError::NotDurable),
            _ if !cx.may_upload => self.awaits_room = true,
            Some(moved) => {
                return Ok(Some(self.store(Staged::page(
                    manifest,
                    moved,
                    self.register.number() + 1,
                ))));
            }
            None => return Ok(Some(self.read(cx, policy, Box::new(Upload::after(manifest))))),
        }
        Ok(None)
    }

    /// Whether the local log has, or has had, the records that the bucket ends with.
    fn continues(&self, env: &Env<'_>, manifest: &Manifest) -> bool {
        let (Some(view), Some(last)) = (
            env.store.view(self.id()),
            manifest.end().checked_sub(1).map(Offset),
        ) else {
            return true;
        };
        let own = env
            .store
            .epoch_at(self.id(), last)
            .filter(|_| last >= view.log_start);
        // Offsets that were given up have lost their epoch.
        let is_lost = env
            .store
            .handle_of(self.id())
            .is_some_and(|log| env.store.is_lost_at(log, last));
        last < view.log_end
            && (is_lost
                || own
                    .zip(manifest.epoch_at(last.0))
                    .is_none_or(|(own, remote)| own == remote))
    }

    /// The bucket wins over a log that an unclean election or a restore has left.
    fn verify(&mut self, cx: &mut Context<'_>, manifest: &Manifest) -> Option<(Step, Io)> {
        if self.continues(&cx.env, manifest) {
            self.is_unverified = false;
            cx.outputs.push_back(Output::Verified(self.id(), self.term().1));
            return None;
        }
        tracing::warn!(partition = %self.id(), offset = manifest.end(), "the log lacks records that the bucket has; restarting it at the bucket's end");
        Some((Step::ChangingLog, Io::Restart(self.id(), Offset(manifest.end()))))
    }

    /// The next manifest that retention or a deletion asks for, and the objects that it drops.
    fn shortened(&self, policy: &Policy, reader: &mut Reader<'_>) -> Option<(Manifest, Vec<Entry>)> {
        let (manifest, first) = (reader.manifest, reader.manifest.entries.first());
        let expired = manifest
            .entries
            .iter()
            .take_while(|it| policy.has_expired(it))
            .map(|it| it.next);
        let requested = self.deletions.iter().map(|it| it.before.0);
        let start = expired
            .chain(requested)
            .chain(first.is_none().then_some(policy.view.log_start.0))
            .fold(manifest.start, u64::max);
        let page = first
            .filter(|it| it.level > 0)
            .and_then(|it| reader.index(it).ok());
        if start == manifest.start && page.is_none() {
            return None;
        }
        let (mut next, mut dropped) = (manifest.clone(), Vec::new());
        if let Some(Index::Page(entries)) = page.as_deref() {
            dropped.extend(next.entries.splice(..1, entries.iter().copied()));
        }
        dropped.extend(next.raise_start(start));
        Some((next, dropped))
    }

    fn new_local_start(&mut self, policy: &Policy, reader: &mut Reader<'_>) -> Option<Offset> {
        let (view, has_expired) = (policy.view, |it: &Entry| policy.has_expired_locally(it));
        let mut start = view.log_start.0.max(reader.manifest.start);
        loop {
            self.oldest_local = self
                .oldest_local
                .filter(|it| it.level == 0 && start < it.next)
                .or_else(|| reader.entry(start, has_expired).ok()?);
            match self
                .oldest_local
                .filter(|it| has_expired(it) && it.next <= view.high_watermark.0)
            {
                Some(entry) => start = entry.next,
                None => {
                    return Some(Offset(start))
                        .filter(|it| view.log_start < *it && *it <= view.high_watermark);
                }
            }
        }
    }

    fn write(&mut self, manifest: Manifest, dropped: Vec<Entry>) -> (Step, Io) {
        (
            Step::Registering(dropped),
            Io::Bucket(self.register.write(Manifest {
                writer: self.writer,
                ..manifest
            })),
        )
    }

    fn on_descriptor(
        &mut self,
        cx: &Context<'_>,
        mut register: Box<Register<Descriptor>>,
        reply: Reply,
    ) -> Next {
        let name = cx.env.metadata.topic(self.id().topic).map(|it| &it.name);
        match register.on_reply(reply)? {
            Progress::Next(op) => Ok(Some((Step::Describing(register), Io::Bucket(op)))),
            Progress::Loaded(Some(descriptor)) if Some(&descriptor.name) == name => {
                descriptor.check_owner(cx.env.metadata.node().cluster)?;
                self.writer.restores = descriptor.restores;
                Ok(Some((
                    Step::Registering(Vec::new()),
                    Io::Bucket(self.register.load()),
                )))
            }
            _ => Err(TierError::Missing(self.prefix.topic.descriptors())),
        }
    }

    fn on_manifest(&mut self, cx: &mut Context<'_>, dropped: Vec<Entry>, reply: Reply) -> Next {
        match self.register.on_reply(reply)? {
            Progress::Next(op) => Ok(Some((Step::Registering(dropped), Io::Bucket(op)))),
            Progress::Loaded(Some(found))
                if !self.writer.may_succeed(found.writer) && !Mutant::DeposedLeaderUploads.is_on() =>
            {
                Err(TierError::Fenced(found.writer.epoch))
            }
            Progress::Loaded(Some(found)) if !self.is_unverified && !self.continues(&cx.env, &found) => {
                Err(TierError::Diverged(found.end()))
            }
            Progress::Loaded(found) => Ok(Some(self.write(found.unwrap_or_default(), dropped))),
            Progress::Confirmed(manifest, mut obsolete) => {
                obsolete.extend(dropped.iter().map(|it| self.prefix.object(it.first, it.number)));
                self.orphans.add(obsolete);
                match replace(&mut self.is_current, true) {
                    true => self.backoff = Backoff::default(),
                    false => self.orphans.sweep_by(cx.env.now.after_ms(cx.tuning.settle_ms)),
                }
                if self.manifest.as_ref().map(Manifest::end) < Some(manifest.end()) {
                    self.waiting_since = None;
                }
                self.manifest = Some(manifest);
                cx.outputs.push_back(Output::Wake(self.id()));
                Ok(None)
            }
        }
    }

    fn read(&self, cx: &Context<'_>, policy: &Policy, upload: Box<Upload>) -> (Step, Io) {
        let max_bytes = cx.tuning.chunk_bytes.min(policy.object_bytes - upload.bytes()) as usize;
        let request = ReadRequest {
            token: 0,
            partition: self.id(),
            offset: Offset(upload.offsets().end),
            limit: policy.stable_end,
            max_bytes,
        };
        (Step::Reading(upload), Io::Read(request))
    }

    fn on_read(&self, cx: &Context<'_>, mut upload: Box<Upload>, read: &ReadBytes) -> Next {
        let policy = self
            .manifest
            .as_ref()
            .and_then(|it| Policy::of(&cx.env, cx.tuning, self.id(), it));
        // A repair during the read may have made the transactions unknown, and a deletion makes the store forget them.
        let Some(policy) =
            policy.filter(|it| read.next <= it.stable_end && it.view.log_start.0 <= upload.offsets().start)
        else {
            return Ok(None);
        };
        let has_read = read.next.0 > upload.offsets().end;
        let fits = upload.bytes() == 0
            || upload.bytes() + crate::core::pieces::length(&read.batches) as u64 <= policy.object_bytes;
        if has_read && fits {
            upload.push(read, cx.tuning.chunk_bytes);
            if read.next < policy.stable_end && upload.bytes() < policy.object_bytes / 16 * 15 {
                return Ok(Some(self.read(cx, &policy, upload)));
            }
        }
        let offsets = upload.offsets();
        if offsets.is_empty() {
            return Err(TierError::Local(format!(
                "it has no whole batch at offset {}",
                offsets.start
            )));
        }
        let aborted = cx
            .env
            .store
            .aborted(self.id(), Offset(offsets.start)..Offset(offsets.end));
        Ok(Some(self.store(upload.finish(
            self.register.number() + 1,
            cx.env.time.stamp(),
            aborted,
        ))))
    }

    fn store(&self, mut staged: Staged) -> (Step, Io) {
        let op = Op::Create(
            self.prefix.object(staged.entry.first, staged.entry.number),
            take(&mut staged.pieces),
        );
        (Step::Storing(Box::new(staged)), Io::Bucket(op))
    }

    fn on_stored(&mut self, cx: &Context<'_>, staged: Box<Staged>, reply: &Reply) -> Next {
        let key = self.prefix.object(staged.entry.first, staged.entry.number);
        match reply {
            Reply::Checksum(crc) if *crc != staged.crc && !Mutant::UploadIsNotVerified.is_on() => {
                Err(TierError::Corrupt(key))
            }
            Reply::Checksum(_) => {
                cx.env
                    .stats
                    .remote_uploaded_bytes
                    .add(staged.entry.index_range().end);
                Ok(Some(self.write(staged.manifest, Vec::new())))
            }
            _ => Ok(Some((Step::Storing(staged), Io::Bucket(Op::Checksum(key))))),
        }
    }
}
