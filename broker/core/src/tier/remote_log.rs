//! A leader's work on its partition in the bucket, one operation at a time.
//!
//! Invariant: nothing is uploaded or deleted, here or in the bucket, unless the manifest is *accepted*. It then has all that the replica
//! remembers of the bucket, the local log continues it, no later leader has written it, and this cluster holds the bucket. Reading needs only a loaded one.

use std::mem::{replace, take};
use std::ops::ControlFlow;

use ringfence_engine::store::{ReadBytes, ReadRequest};

use super::bucket::{Op, Prefix, Reply, TierError};
use super::cache::Miss;
use super::comparison::{Comparison, Verdict};
use super::context::{Backoff, Context, Io, Outcome, Output, Outputs, Phase};
use super::load::{Load, Loaded};
use super::manifest::{Entry, Manifest, Writer};
use super::orphans::Orphans;
use super::policy::Policy;
use super::reader::{Caches, Reader};
use super::register::{Progress, Register};
use super::retention::{self, Expiry};
use super::upload::{Staged, Upload};
use super::wait::{Reason, Wait};
use crate::limits::tuning::TierTuning;
use crate::settings::tier::TierState;
use crate::{Canary, LeaderEpoch, MonoTime, Now, Offset, PartitionId};

#[derive(Debug)]
enum Step {
    Idle,
    Loading(Box<Load>),
    Comparing(Offset),
    /// A manifest is written.
    Registering,
    Reading(Box<Upload>),
    Storing(Box<Staged>),
    ChangingLog,
    Sweeping,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BeforeWrite {
    Nothing,
    /// The last one failed, but may have taken effect.
    Load,
    /// The same manifest is written again. No request that is still on its way can then take effect, and object names are fresh.
    Fence,
}

type Next = Result<Option<(Step, Io)>, TierError>;

#[derive(Debug)]
pub(super) struct RemoteLog {
    prefix: Prefix,
    writer: Writer,
    register: Register<Manifest>,
    /// The last one that was loaded or confirmed.
    manifest: Option<Manifest>,
    is_accepted: bool,
    /// A takeover has discarded this broker's uploads, so the manifest may have another cluster's records at their offsets.
    is_of_successor: bool,
    /// `None` if it must be loaded again.
    loaded_at: Option<Now>,
    before_write: BeforeWrite,
    /// The shard's gate has admitted the next write.
    has_turn: bool,
    wait: Wait,
    step: Step,
    backoff: Backoff,
    comparison: Comparison,
    expiry: Expiry,
    orphans: Orphans,
    /// What the manifest in preparation no longer names.
    dropped: Vec<Entry>,
    /// Since when records wait for their upload.
    waiting_since: Option<Now>,
    /// Records below this do not wait, because a command is about to delete them.
    flush_to: Offset,
    /// Until then another upload is likely, whose manifest can carry a new start.
    streaming_until: MonoTime,
    /// A client waits for the new start.
    is_hurried: bool,
    awaits_room: bool,
}

impl RemoteLog {
    pub(super) fn new(
        now: Now,
        (prefix, epoch): (Prefix, LeaderEpoch),
        incarnation: u64,
        reason: Option<Reason>,
        tuning: TierTuning,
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
            is_accepted: false,
            is_of_successor: false,
            loaded_at: None,
            before_write: if reason == Some(Reason::Election) {
                BeforeWrite::Fence
            } else {
                BeforeWrite::Nothing
            },
            has_turn: false,
            wait: Wait::new(now, (prefix.id(), epoch), reason),
            step: Step::Idle,
            backoff: Backoff::default(),
            comparison: Comparison::default(),
            expiry: Expiry::default(),
            orphans: Orphans::new(now, prefix, tuning),
            dropped: Vec::new(),
            waiting_since: None,
            flush_to: Offset(0),
            streaming_until: MonoTime::ZERO,
            is_hurried: false,
            awaits_room: false,
        }
    }

    pub(super) fn id(&self) -> PartitionId {
        self.prefix.id()
    }

    pub(super) fn term(&self) -> (Prefix, LeaderEpoch) {
        (self.prefix, LeaderEpoch(self.writer.epoch))
    }

    fn miss(&self) -> Miss {
        if self.backoff.has_failed() { Miss::Failed } else { Miss::Pending }
    }

    pub(super) fn manifest(&self) -> Result<&Manifest, Miss> {
        let is_readable = self.is_accepted || !self.is_of_successor;
        self.manifest.as_ref().filter(|_| is_readable).ok_or(self.miss())
    }

    pub(super) fn accepted(&self) -> Result<&Manifest, Miss> {
        self.manifest
            .as_ref()
            .filter(|_| self.is_accepted)
            .ok_or(self.miss())
    }

    pub(super) fn reader<'a>(&'a self, now: Now, caches: &'a mut Caches) -> Result<Reader<'a>, Miss> {
        Ok(Reader {
            now,
            prefix: self.prefix,
            manifest: self.manifest()?,
            caches,
        })
    }

    pub(super) fn wait(&mut self) -> &mut Wait {
        &mut self.wait
    }

    pub(super) fn review_wait(&mut self, now: Now, outputs: &mut Outputs) {
        self.wait.review(now, self.backoff.has_failed(), outputs);
    }

    pub(super) fn backoffs(&self) -> [&Backoff; 2] {
        [&self.backoff, self.orphans.backoff()]
    }

    /// What the last sweep has found to be missing, unless it is deleted.
    pub(super) fn damage(&self) -> Option<TierError> {
        let missing = self.orphans.missing(self.manifest.as_ref()?.start)?;
        Some(TierError::Lacks(self.prefix.objects(), missing))
    }

    /// Of deleted records that are still in the bucket.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.accepted()
            .map_or(0, |it| self.orphans.grace().pending_bytes(it))
    }

    pub(super) fn has_failed(&self) -> bool {
        self.backoff.has_failed()
    }

    /// Whether the bucket is not this cluster's to write to.
    pub(super) fn is_shut_out(&self) -> bool {
        matches!(
            self.backoff.error(),
            Some(TierError::Displaced(_) | TierError::Foreign(_) | TierError::Deleted)
        )
    }

    pub(super) fn flush(&mut self, end: Offset) {
        self.flush_to = self.flush_to.max(end);
    }

    /// Whether its operation in flight holds an object in memory.
    pub(super) fn is_uploading(&self) -> bool {
        matches!(self.step, Step::Reading(_) | Step::Storing(_))
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.orphans.is_sweeping()
    }

    pub(super) fn take_awaits_room(&mut self) -> bool {
        take(&mut self.awaits_room)
    }

    /// A client waits for a manifest with the new start.
    pub(super) fn hurry(&mut self, now: Now) {
        (self.is_hurried, self.has_turn) = (true, true);
        self.backoff.hurry(now);
    }

    /// An earlier leader may have deleted it after the manifest was loaded.
    pub(super) fn on_missing_object(&mut self, now: Now, tuning: TierTuning) {
        self.loaded_at
            .take_if(|it| it.instant().after_ms(tuning.settle_ms) <= now.instant());
    }

    pub(super) fn close(mut self, outputs: &mut Outputs) {
        self.wait.release(outputs);
        outputs.push_back(Output::Wake(self.id()));
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Option<Io> {
        let phase = if self.wait.reason().is_some() { Phase::Waiting } else { Phase::Serving };
        if !matches!(self.step, Step::Idle)
            || !self.backoff.is_over(cx.env.now)
            || cx.env.replicas.phase(self.id()) != phase
        {
            return None;
        }
        let manifest = self.manifest.take();
        let next = self.plan(cx, manifest.as_ref());
        self.manifest = manifest;
        self.enter(cx, next)
    }

    pub(super) fn on_result(
        &mut self,
        cx: &mut Context<'_>,
        result: Result<Outcome, TierError>,
    ) -> Option<Io> {
        let now = cx.env.now;
        let next = match replace(&mut self.step, Step::Idle) {
            Step::Idle => unreachable!("no operation is in flight"),
            Step::Loading(load) => result
                .and_then(|it| self.on_loading(cx, load, it.into_reply()))
                .inspect_err(|it| cx.gates.loads.on_failure(now, it)),
            Step::Registering => result
                .and_then(|it| self.on_registering(cx, it.into_reply()))
                .inspect_err(|it| self.on_write_failed(cx, it)),
            Step::Storing(staged) => {
                let entry = staged.entry;
                result
                    .and_then(|it| self.on_stored(cx, staged, &it.into_reply()))
                    .inspect_err(|it| {
                        self.orphans.suspect(&entry);
                        self.on_write_failed(cx, it);
                    })
            }
            Step::Reading(upload) => match result {
                // Retention or a client has deleted the records meanwhile.
                Err(_)
                    if cx
                        .env
                        .store
                        .view(self.id())
                        .is_some_and(|it| upload.offsets().start < it.log_start.0) =>
                {
                    Ok(None)
                }
                result => result.and_then(|it| self.on_read(cx, upload, &it.into_read())),
            },
            Step::Comparing(offset) => {
                self.comparison
                    .on_read(offset, result.ok().map(Outcome::into_read).as_ref());
                Ok(None)
            }
            Step::Sweeping => {
                self.orphans
                    .on_result(cx, self.prefix, result.map(Outcome::into_reply));
                Ok(None)
            }
            Step::ChangingLog => result.map(|_| None),
        };
        self.enter(cx, next)
    }

    fn enter(&mut self, cx: &mut Context<'_>, next: Next) -> Option<Io> {
        let (step, io) = next.inspect_err(|error| self.on_error(cx, error)).ok()??;
        self.step = step;
        Some(io)
    }

    fn on_write_failed(&mut self, cx: &mut Context<'_>, error: &TierError) {
        self.before_write = BeforeWrite::Load;
        cx.gates.writes.on_failure(cx.env.now, error);
    }

    fn on_error(&mut self, cx: &mut Context<'_>, error: &TierError) {
        let PartitionId { topic, index } = self.id();
        if !error.is_outage() && !matches!(error, TierError::Local(_) | TierError::NotDurable) {
            (self.is_accepted, self.loaded_at) = (false, None);
        }
        // Its tiering may have ended and begun again since a snapshot.
        if *error == TierError::Deleted {
            self.wait.on_outdated();
        }
        self.has_turn = false;
        self.orphans.abandon_sweep(cx.env.now, cx.tuning);
        match error {
            // The previous leader's last requests have taken effect.
            TierError::Conflict if self.manifest.as_ref().is_some_and(|it| it.writer != self.writer) => {
                self.backoff.pause(cx.env.now);
            }
            _ => self.backoff.on_failure(
                &cx.env,
                Some(topic),
                format_args!("work on partition {index}"),
                error,
            ),
        }
        self.backoff.stretch(cx, error);
        self.review_wait(cx.env.now, cx.outputs);
        cx.outputs.push_back(Output::Wake(self.id()));
    }

    fn plan(&mut self, cx: &mut Context<'_>, manifest: Option<&Manifest>) -> Next {
        let is_own_bucket = cx.identity.admits(self.id().topic)?;
        if let Some(error) = cx.identity.displacement().filter(|_| self.is_accepted) {
            return Err(error);
        }
        let Some(manifest) = manifest.filter(|_| self.is_accepted || self.loaded_at.is_some()) else {
            return Ok(self.load(cx));
        };
        let Some(policy) = Policy::of(cx, self.id(), manifest) else {
            return Ok(None);
        };
        if !self.is_accepted {
            let next = match cx.identity.verify(cx.env.now) {
                Ok(true) => self.judge(cx, &policy, manifest)?,
                verdict => match cx.identity.displacement() {
                    Some(error) => return Err(self.only_read(cx, &policy, manifest, error)),
                    None => verdict.map(|_| None)?,
                },
            };
            if !self.is_accepted {
                return Ok(next);
            }
        }
        if self.wait.reason().is_some() {
            self.wait.end(cx.outputs);
            return Ok(None);
        }
        if !is_own_bucket {
            return Ok(None);
        }
        policy.check_holds(self.prefix, manifest)?;
        if policy.may_delete {
            let grace = self.orphans.grace_mut();
            grace.follow(cx.env.now, policy.grace_ms, policy.span.start.0);
        }
        if let Some(io) = self
            .expiry
            .next_record(&policy, &mut cx.reader(self.prefix, manifest))
        {
            return Ok(Some((Step::ChangingLog, io)));
        }
        match self.plan_deletion(cx, &policy, manifest) {
            Some(op) => Ok(Some((Step::Sweeping, Io::Bucket(op)))),
            None if self.loaded_at.is_none() => Ok(self.load(cx)),
            None => self.plan_write(cx, &policy, manifest),
        }
    }

    /// A copy of the cluster holds the bucket. Its later records are not this log's, and their offsets are not used again.
    fn only_read(
        &mut self,
        cx: &mut Context<'_>,
        policy: &Policy,
        manifest: &Manifest,
        error: TierError,
    ) -> TierError {
        let is_short = policy.view.log_end.0 < manifest.end();
        cx.outputs
            .extend(is_short.then_some(Output::Behind(self.id(), None)));
        if !is_short || self.wait.reason() != Some(Reason::Election) {
            self.wait.end(cx.outputs);
        }
        error
    }

    fn load(&mut self, cx: &mut Context<'_>) -> Option<(Step, Io)> {
        self.loaded_at = None;
        cx.gates
            .loads
            .admit(cx.env.now)
            .map_err(|cause| self.backoff.share(cause))
            .ok()?;
        let (load, op) = Load::begin(self.prefix);
        Some((Step::Loading(load), Io::Bucket(op)))
    }

    fn on_loading(&mut self, cx: &mut Context<'_>, mut load: Box<Load>, reply: Reply) -> Next {
        let Loaded {
            manifest,
            restores,
            is_new,
            missing,
        } = match load.on_reply(cx, &mut self.register, reply)? {
            ControlFlow::Continue(op) => return Ok(Some((Step::Loading(load), Io::Bucket(op)))),
            ControlFlow::Break(loaded) => loaded,
        };
        cx.gates.loads.on_success();
        if is_new || self.before_write == BeforeWrite::Load {
            self.before_write = BeforeWrite::Fence;
        }
        if self.manifest.as_ref() != Some(&manifest) {
            self.is_accepted = false;
            self.orphans.abandon_sweep(cx.env.now, cx.tuning);
            self.orphans.grace_mut().on_other_manifest(&manifest);
        }
        let (place, span) = (
            cx.identity.claimant().place(),
            cx.env.store.remote_span(self.id()).unwrap_or_default(),
        );
        self.is_of_successor = manifest
            .discarded
            .as_ref()
            .is_some_and(|it| it.is_of(place, span.end.0));
        (self.manifest, self.loaded_at, self.writer.restores) = (Some(manifest), Some(cx.env.now), restores);
        cx.outputs.push_back(Output::Wake(self.id()));
        missing.map_or(Ok(None), |it| {
            Err(TierError::Lacks(self.prefix.objects(), it.first..it.next))
        })
    }

    /// Accepts a loaded manifest, or works towards that.
    fn judge(&mut self, cx: &mut Context<'_>, policy: &Policy, manifest: &Manifest) -> Next {
        policy.check_holds(self.prefix, manifest)?;
        let is_fenced = self.register.number() > 0
            && !self.writer.may_succeed(manifest.writer)
            && !Canary::DeposedLeaderUploads.is_on();
        let (is_short, env) = (policy.view.log_end.0 < manifest.end(), cx.env);
        match self.wait.reason() {
            Some(Reason::Election) if is_fenced && env.metadata.is_clustered() => {
                return Err(TierError::Fenced(manifest.writer.epoch));
            }
            Some(_) if is_fenced || is_short => self.wait.on_outdated(),
            None if is_short => cx
                .outputs
                .push_back(Output::Behind(self.id(), Some(Offset(manifest.end())))),
            _ => {}
        }
        // The log is about to depend on the bucket's end, which an earlier leader must no longer move.
        if self.wait.reason() == Some(Reason::Election)
            && !is_fenced
            && self.before_write != BeforeWrite::Nothing
        {
            return Ok(self
                .take_turn(cx)
                .then(|| self.prepare_write(cx, manifest))
                .flatten());
        }
        match self.comparison.judge(&env, &mut cx.reader(self.prefix, manifest)) {
            Err(Miss::Pending) => Ok(None),
            Err(Miss::Failed) => Err(TierError::Bucket(
                "the newest object cannot be compared with the log".to_owned(),
            )),
            Ok(Verdict::Read(request)) => Ok(Some((Step::Comparing(request.offset), Io::Read(request)))),
            Ok(Verdict::Same) if !is_short && !is_fenced => {
                self.is_accepted = true;
                // One without a location shows no move, and is left to the daily sweep.
                if manifest.location.is_some() && !self.is_known_whole(cx, manifest) {
                    self.orphans.sweep_by(MonoTime::ZERO);
                }
                cx.outputs
                    .extend([Output::Current(self.id()), Output::Wake(self.id())]);
                Ok(None)
            }
            Ok(verdict) => self.reconcile(cx, manifest, matches!(verdict, Verdict::Same), is_short),
        }
    }

    /// Whether this bucket is known to have had all of the manifest's objects. One that was copied here may be incomplete.
    fn is_known_whole(&self, cx: &Context<'_>, manifest: &Manifest) -> bool {
        manifest.entries.is_empty() || manifest.location == Some(cx.location) || self.orphans.has_found_all()
    }

    /// Whether a sweep has found what the manifest should record, or each leader of a quiet partition would go through its history again.
    /// A write would end the protection of a rebuilt one.
    fn lacks_location(&self, cx: &Context<'_>, manifest: &Manifest) -> bool {
        self.orphans.has_found_all()
            && manifest.location != Some(cx.location)
            && !manifest.entries.is_empty()
            && !manifest.is_rebuilt
    }

    /// The bucket has gone on without this log. Records that only the log has are given up after an unclean election alone.
    fn reconcile(
        &mut self,
        cx: &mut Context<'_>,
        manifest: &Manifest,
        is_same: bool,
        is_short: bool,
    ) -> Next {
        let (id, end, later) = (self.id(), manifest.end(), manifest.writer.epoch);
        let may_continue = match self.wait.reason() {
            Some(Reason::Election) => true,
            reason => reason.is_some() && is_same && !cx.env.metadata.is_clustered(),
        };
        if !may_continue {
            cx.outputs
                .extend(is_short.then_some(Output::Behind(id, Some(Offset(end)))));
            self.wait.end(cx.outputs);
            return Err(if is_same { TierError::Fenced(later) } else { TierError::Diverged(end) });
        }
        if is_short || !is_same {
            tracing::warn!(partition = %id, offset = end, "the log lacks records that the bucket has; restarting it at the bucket's end");
            return Ok(Some((Step::ChangingLog, Io::Restart(id, Offset(end)))));
        }
        // A single node counts its starts, and the backup has set that count back.
        let report = cx.env.metadata.topic(id.topic).map(|topic| {
            Output::report(
                topic,
                TierState {
                    restored: Some((id.topic, later)),
                    ..topic.state.tier
                },
            )
        });
        cx.outputs.extend(report);
        self.backoff.pause(cx.env.now);
        Ok(None)
    }

    /// Returns nothing if it needs the manifest to be loaded again first.
    fn plan_deletion(&mut self, cx: &mut Context<'_>, policy: &Policy, manifest: &Manifest) -> Option<Op> {
        let (env, tuning, now) = (cx.env, cx.tuning, cx.env.now);
        // The load has shown that the topic still belongs to this cluster.
        let is_recent = now.instant() < self.loaded_at?.instant().after_ms(tuning.settle_ms);
        let begins_sweep = cx.may_sweep && self.orphans.is_sweep_due(now);
        let grace = self.orphans.grace();
        let expired = grace.expired(&env, manifest).filter(|_| policy.may_delete);
        let start = match cx.gates.writes.is_closed(now) {
            true if Canary::FullBucketIsFreedEarly.is_on() => grace.outlasted(),
            true => grace.outlasted().min(env.replicas.replicated_start(self.id()).0),
            false => 0,
        };
        let mut reader = cx.reader(self.prefix, manifest);
        if begins_sweep {
            self.orphans
                .begin_sweep(now, tuning, manifest, self.register.number());
        }
        let has_expired = expired.is_some() && self.orphans.backoff().is_over(now);
        if !is_recent && (begins_sweep || has_expired || self.orphans.freeable(&mut reader, start).is_some())
        {
            self.loaded_at = None;
            return None;
        }
        self.orphans.free(&mut reader, start);
        if self.before_write != BeforeWrite::Load {
            self.orphans
                .look_up(&mut reader, self.register.number(), policy.span);
        }
        if self.orphans.missing(manifest.start).is_some() {
            self.orphans
                .sweep_by(now.instant().after_ms(10 * tuning.settle_ms));
        }
        self.orphans
            .poll(cx, self.prefix, expired, now.instant() < self.streaming_until)
    }

    fn take_turn(&mut self, cx: &mut Context<'_>) -> bool {
        self.has_turn = self.has_turn
            || cx
                .gates
                .writes
                .admit(cx.env.now)
                .map_err(|cause| self.backoff.share(cause))
                .is_ok();
        self.has_turn
    }

    fn prepare_write(&mut self, cx: &mut Context<'_>, manifest: &Manifest) -> Option<(Step, Io)> {
        self.dropped.clear();
        match self.before_write {
            BeforeWrite::Load => self.load(cx),
            _ => Some(self.write(manifest.clone())),
        }
    }

    fn is_upload_due(&mut self, cx: &Context<'_>, policy: &Policy, end: Offset) -> bool {
        let now = cx.env.now;
        self.waiting_since =
            (policy.uploads && end < policy.stable_end).then(|| self.waiting_since.unwrap_or(now));
        self.waiting_since.is_some_and(|since| {
            end < self.flush_to
                || since.instant().after_ms(policy.max_wait_ms) <= now.instant()
                || cx.env.store.bytes_between(self.id(), end, policy.stable_end) >= policy.object_bytes
        })
    }

    fn plan_write(&mut self, cx: &mut Context<'_>, policy: &Policy, manifest: &Manifest) -> Next {
        let (shorter, dropped) =
            retention::shorten(&mut cx.reader(self.prefix, manifest), policy.span.start).unzip();
        let next = shorter.as_ref().unwrap_or(manifest);
        // Deleted entries leave first, which may need their page.
        let is_tidy = next.entries.first().is_none_or(|it| next.start < it.next);
        self.is_hurried &= shorter.is_some();
        let is_quiet = self.streaming_until <= cx.env.now.instant();
        let rewrites = (shorter.is_some() && (self.is_hurried || !is_tidy || is_quiet))
            || (is_quiet && self.lacks_location(cx, manifest));
        let surplus = next.surplus(cx.tuning.page_entries);
        let uploads = (self.is_upload_due(cx, policy, Offset(next.end())) || surplus.is_some()) && is_tidy;
        if !rewrites && !uploads && self.before_write == BeforeWrite::Nothing {
            (self.backoff, self.has_turn) = (Backoff::default(), false);
            return Ok(None);
        }
        if !self.take_turn(cx) {
            return Ok(None);
        }
        let mut next = next.clone();
        self.dropped = dropped.unwrap_or_default();
        self.orphans
            .grace()
            .release(&mut next, &mut self.dropped, cx.env.time.stamp());
        if self.is_known_whole(cx, manifest) {
            next.location = Some(cx.location);
        }
        Ok(match surplus {
            _ if self.before_write != BeforeWrite::Nothing => self.prepare_write(cx, manifest),
            _ if rewrites => Some(self.write(next)),
            _ if !policy.is_durable => return Err(TierError::NotDurable),
            _ if !cx.may_upload => {
                (self.awaits_room, self.has_turn) = (true, false);
                None
            }
            Some(moved) => Some(self.store(Staged::page(&next, moved, self.register.number() + 1))),
            None => Some(self.read(cx, policy, Box::new(Upload::after(&next)))),
        })
    }

    fn write(&mut self, manifest: Manifest) -> (Step, Io) {
        let is_rebuilt = manifest.is_rebuilt && self.before_write != BeforeWrite::Nothing;
        (
            Step::Registering,
            Io::Bucket(self.register.write(Manifest {
                writer: self.writer,
                is_rebuilt,
                ..manifest
            })),
        )
    }

    fn on_registering(&mut self, cx: &mut Context<'_>, reply: Reply) -> Next {
        let (manifest, obsolete) = match self.register.on_reply(reply)? {
            Progress::Next(op) => return Ok(Some((Step::Registering, Io::Bucket(op)))),
            Progress::Confirmed(manifest, obsolete) => (manifest, obsolete),
            Progress::Loaded(_) => unreachable!("it was written"),
        };
        self.orphans.add(&take(&mut self.dropped), obsolete);
        // The small write that fences older leaders does not end the backoff: a nearly full bucket would still refuse the upload.
        if replace(&mut self.before_write, BeforeWrite::Nothing) == BeforeWrite::Nothing
            || self.waiting_since.is_none()
        {
            (self.backoff, self.has_turn) = (Backoff::default(), false);
            cx.gates.writes.on_success();
        }
        if self.manifest.as_ref().map(Manifest::end) < Some(manifest.end()) {
            (self.waiting_since, self.streaming_until) =
                (None, cx.env.now.instant().after_ms(cx.tuning.settle_ms));
        }
        self.manifest = Some(manifest);
        cx.outputs.push_back(Output::Wake(self.id()));
        Ok(None)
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
            .and_then(|it| Policy::of(cx, self.id(), it));
        // A repair during the read may have made the transactions unknown, and a deletion makes the store forget them.
        let Some(policy) =
            policy.filter(|it| read.next <= it.stable_end && it.view.log_start.0 <= upload.offsets().start)
        else {
            return Ok(None);
        };
        let has_read = read.next.0 > upload.offsets().end;
        let fits = upload.bytes() == 0
            || upload.bytes() + crate::util::pieces::length(&read.batches) as u64 <= policy.object_bytes;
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
            &policy,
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
            Reply::Checksum(crc) if *crc != staged.crc && !Canary::UploadIsNotVerified.is_on() => {
                Err(TierError::Corrupt(key))
            }
            Reply::Checksum(_) => {
                cx.env
                    .stats
                    .remote_uploaded_bytes
                    .add(staged.entry.index_range().end);
                Ok(Some(self.write(staged.manifest)))
            }
            _ => Ok(Some((Step::Storing(staged), Io::Bucket(Op::Checksum(key))))),
        }
    }
}
