//! A follower drops what its leader has dropped only after it has found those records in the bucket that its own broker sees.

use super::bucket::{Prefix, TierError};
use super::context::{Backoff, Context, Io, Outcome, Phase};
use super::manifest::Manifest;
use super::register::{Progress, Register};
use crate::{MonoTime, Now, Offset};

/// A replica that is behind its leader's local start waits this long for a bucket that does not answer.
const PATIENCE_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct Follower {
    prefix: Prefix,
    register: Register<Manifest>,
    /// The leader's local start, and since when it is beyond `covered`.
    wanted: Offset,
    wanted_since: Now,
    /// What was wanted when the operation in flight began.
    sought: Option<Offset>,
    /// The bucket has all records below this that are not deleted.
    covered: Offset,
    next_load: MonoTime,
    backoff: Backoff,
}

impl Follower {
    pub(super) fn new(prefix: Prefix) -> Follower {
        Follower {
            prefix,
            register: Register::new(prefix.manifests()),
            wanted: Offset(0),
            wanted_since: Now::default(),
            sought: None,
            covered: Offset(0),
            next_load: MonoTime::ZERO,
            backoff: Backoff::default(),
        }
    }

    pub(super) fn prefix(&self) -> Prefix {
        self.prefix
    }

    pub(super) fn backoff(&self) -> &Backoff {
        &self.backoff
    }

    /// Returns how far the local start may rise now. The rest follows by itself.
    pub(super) fn want(&mut self, now: Now, start: Offset) -> Offset {
        if self.wanted <= self.covered {
            self.wanted_since = now;
        }
        self.wanted = start;
        start.min(self.covered)
    }

    /// An outage must not keep a replica out of the ISR. A wrong bucket does.
    pub(super) fn has_waited_in_vain(&self, now: Now) -> bool {
        self.wanted_since.instant().after_ms(PATIENCE_MS) <= now.instant()
            && self
                .backoff
                .error()
                .is_none_or(|it| matches!(it, TierError::Bucket(_)))
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Option<Io> {
        if self.sought.is_some()
            || !self.backoff.is_over(cx.env.now)
            || (cx.env.replicas).phase(self.prefix.id()) != Phase::Following
        {
            return None;
        }
        let next = self.plan(cx);
        self.enter(cx, self.wanted, next)
    }

    fn plan(&mut self, cx: &mut Context<'_>) -> Result<Option<Io>, TierError> {
        let (id, now) = (self.prefix.id(), cx.env.now);
        let behind = cx
            .env
            .store
            .view(id)
            .filter(|it| it.log_start < self.wanted.min(it.high_watermark));
        let Some((view, topic)) = behind.zip(cx.env.metadata.topic(id.topic)) else {
            self.backoff = Backoff::default();
            return Ok(None);
        };
        let state = topic.state.tier;
        // The end of tiering has deleted these records.
        if state.generation > self.prefix.topic.generation {
            self.covered = self.wanted;
        }
        if view.log_start < self.covered {
            return Ok(Some(Io::Record(
                id,
                None,
                self.covered.min(self.wanted).min(view.high_watermark),
            )));
        }
        if now.instant() < self.next_load
            || (state.generation, state.is_created) != (self.prefix.topic.generation, true)
            || !cx.identity.admits(id.topic)?
            || cx.gates.loads.admit(now).is_err()
        {
            return Ok(None);
        }
        self.next_load = now.instant().after_ms(cx.tuning.settle_ms);
        Ok(Some(Io::Bucket(self.register.load())))
    }

    pub(super) fn on_result(
        &mut self,
        cx: &mut Context<'_>,
        result: Result<Outcome, TierError>,
    ) -> Option<Io> {
        let sought = self.sought.take()?;
        let next = result.and_then(|outcome| match outcome {
            Outcome::Done => Ok(None),
            outcome => match self.register.on_reply(outcome.into_reply())? {
                Progress::Next(op) => Ok(Some(Io::Bucket(op))),
                Progress::Loaded(found) => self.on_loaded(cx, sought, &found.unwrap_or_default()),
                Progress::Confirmed(..) => unreachable!("a follower writes nothing"),
            },
        });
        self.enter(cx, sought, next)
    }

    fn on_loaded(
        &mut self,
        cx: &mut Context<'_>,
        sought: Offset,
        manifest: &Manifest,
    ) -> Result<Option<Io>, TierError> {
        cx.gates.loads.on_success();
        let id = self.prefix.id();
        let Some(span) = cx
            .env
            .store
            .remote_span(id)
            .filter(|it| it.generation == self.prefix.topic.generation)
        else {
            return Ok(None);
        };
        manifest.check_holds(self.prefix, span.start..sought)?;
        (self.covered, self.backoff) = (sought.max(Offset(manifest.end())), Backoff::default());
        // The manifest may be ahead of the last span that the leader has sent.
        Ok((span.end < sought).then(|| {
            let mut known = manifest.span(span);
            (known.start, known.end) = (known.start.min(sought.max(span.start)), known.end.min(sought));
            Io::Record(id, Some(known), Offset(0))
        }))
    }

    fn enter(
        &mut self,
        cx: &mut Context<'_>,
        sought: Offset,
        next: Result<Option<Io>, TierError>,
    ) -> Option<Io> {
        let id = self.prefix.id();
        let io = next.unwrap_or_else(|error| {
            // The log is being truncated, or its journal is full. The store reports what lasts.
            if let TierError::Local(_) = error {
                self.backoff.pause(cx.env.now);
                return None;
            }
            cx.gates.loads.on_failure(cx.env.now, &error);
            self.backoff.on_failure(
                &cx.env,
                Some(id.topic),
                format_args!("free the disk of partition {}", id.index),
                &error,
            );
            self.backoff.stretch(cx, &error);
            None
        })?;
        self.sought = Some(sought);
        Some(io)
    }
}
