//! Keeps a topic's descriptor up to date. The leader of its first partition does that.
//!
//! The descriptor gets new settings only under a *revision* that the metadata has recorded first. A descriptor with a higher one
//! therefore shows that the metadata comes from a backup.

use super::bucket::{Op, Reply, TierError, TopicPrefix};
use super::context::{Backoff, Context, Env, Output};
use super::manifest::{Descriptor, Settings};
use super::register::{Progress, Register};
use super::rollback;
use crate::MonoTime;
use crate::metadata::topic::Topic;
use crate::settings::tier::{Limits, TierState, TierSupport};

pub(super) const REPORT_RETRY_MS: u64 = 1_000;
const MAX_REPORT_RETRY_MS: u64 = 60_000;
/// The controller may still have a shorter default.
const STAND_IN_RETRY_MS: u64 = 10_000;
pub(super) const FIRST_REVISION: u32 = 1;

#[derive(Debug)]
pub(super) struct Describer {
    prefix: TopicPrefix,
    register: Register<Descriptor>,
    is_busy: bool,
    /// When the descriptor is next compared with the topic.
    due: MonoTime,
    /// The revision that was requested for these settings.
    reserved: Option<(u32, Settings)>,
    /// Until the next look, while the metadata lacks what was reported.
    pause_ms: u64,
    /// When the topic's [stand-ins](TierState::stand_ins) may next be reported as needless.
    stand_ins_due: MonoTime,
    backoff: Backoff,
}

impl Describer {
    pub(super) fn new(prefix: TopicPrefix) -> Describer {
        Describer {
            prefix,
            register: Register::keeping_versions(prefix.descriptors()),
            is_busy: false,
            due: MonoTime::ZERO,
            reserved: None,
            pause_ms: REPORT_RETRY_MS,
            stand_ins_due: MonoTime::ZERO,
            backoff: Backoff::default(),
        }
    }

    pub(super) fn generation(&self) -> u32 {
        self.prefix.generation
    }

    pub(super) fn backoff(&self) -> &Backoff {
        &self.backoff
    }

    pub(super) fn on_topic_changed(&mut self) {
        (self.due, self.pause_ms) = (MonoTime::ZERO, REPORT_RETRY_MS);
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Option<Op> {
        let env = cx.env;
        let topic = env.metadata.topic(self.prefix.topic)?;
        self.review_stand_ins(cx, topic);
        // The other cluster may change the descriptor before this one holds the bucket again.
        if cx.identity.displacement().is_some() {
            self.due = MonoTime::ZERO;
        }
        // A deposed leader would bring back old settings.
        if self.is_busy
            || env.now.instant() < self.due
            || !self.backoff.is_over(env.now)
            || !env.store.has_current_settings(env.now)
        {
            return None;
        }
        let may_look = may_look(cx, topic).map_err(|error| self.on_error(&env, &error));
        may_look.ok()?.then_some(())?;
        if self.backoff.has_failed() {
            cx.gates.writes.admit(env.now).ok()?;
        }
        (self.is_busy, self.due) = (true, env.now.instant().after_ms(cx.tuning.sweep_ms));
        Some(self.register.load())
    }

    /// Any change of the topic drops those that the defaults have made needless, and so does a report.
    fn review_stand_ins(&mut self, cx: &mut Context<'_>, topic: &Topic) {
        let (state, broker) = (topic.state.tier, || TierSupport::of(cx.env.metadata.settings()));
        if state.stand_ins != Limits::default()
            && self.stand_ins_due <= cx.env.now.instant()
            && topic.needless_stand_ins(broker()) != Limits::default()
        {
            self.stand_ins_due = cx.env.now.instant().after_ms(STAND_IN_RETRY_MS);
            cx.outputs.push_back(Output::report(topic, state));
        }
    }

    fn on_error(&mut self, env: &Env<'_>, error: &TierError) {
        self.backoff
            .on_failure(env, Some(self.prefix.topic), "describe the topic", error);
        self.due = MonoTime::ZERO;
    }

    pub(super) fn on_result(&mut self, cx: &mut Context<'_>, result: Result<Reply, TierError>) -> Option<Op> {
        let topic = cx.env.metadata.topic(self.prefix.topic)?;
        match result.and_then(|reply| self.on_reply(cx, topic, reply)) {
            Ok(Some(op)) => return Some(op),
            Ok(None) => self.backoff = Backoff::default(),
            Err(error) => {
                cx.gates.writes.on_failure(cx.env.now, &error);
                self.on_error(&cx.env, &error);
            }
        }
        self.is_busy = false;
        None
    }

    fn on_reply(
        &mut self,
        cx: &mut Context<'_>,
        topic: &Topic,
        reply: Reply,
    ) -> Result<Option<Op>, TierError> {
        let (cluster, is_tiered) = (cx.env.cluster(), topic.is_tiered());
        match self.register.on_reply(reply)? {
            Progress::Next(op) => Ok(Some(op)),
            // Earlier versions stay until the topic is deleted.
            Progress::Confirmed(..) if is_tiered => Ok(None),
            Progress::Loaded(None) if is_tiered => Err(TierError::Missing(self.prefix.descriptors())),
            Progress::Loaded(None) => Ok(Some(self.register.write(Descriptor {
                cluster: cluster.to_string(),
                revision: FIRST_REVISION,
                ..describe(topic)
            }))),
            Progress::Loaded(Some(found)) | Progress::Confirmed(found, _) => {
                found.check_owner(cluster)?;
                if is_tiered {
                    return self.update(cx, topic, &found);
                }
                // A later revision is from after a backup, and must still show as that.
                let state = TierState {
                    generation: self.prefix.generation,
                    revision: Some(found.revision.min(FIRST_REVISION)),
                    ..topic.state.tier
                };
                self.request(cx, [Output::report(topic, state)]);
                Ok(None)
            }
        }
    }

    /// Asks for a change of the metadata, and looks again later.
    fn request(&mut self, cx: &mut Context<'_>, changes: impl IntoIterator<Item = Output>) {
        cx.outputs.extend(changes);
        self.due = self.due.min(cx.env.now.instant().after_ms(self.pause_ms));
        self.pause_ms = (2 * self.pause_ms).min(MAX_REPORT_RETRY_MS);
    }

    fn update(
        &mut self,
        cx: &mut Context<'_>,
        topic: &Topic,
        found: &Descriptor,
    ) -> Result<Option<Op>, TierError> {
        let (env, state) = (cx.env, topic.state.tier);
        cx.identity.on_descriptor(topic.id);
        if cx.rollback.on_descriptor(&env, self.prefix, found, cx.outputs) {
            self.request(cx, rollback::requests_to_keep(&env, topic, found));
            return Ok(None);
        }
        let own = describe(topic);
        let revision = self.revision_for(&own.settings, state, found);
        let is_recorded = state.revision >= Some(revision);
        // This also migrates the topics and buckets of earlier releases.
        if !is_recorded || state.bucket.is_none() {
            let (bucket, revision) = (cx.identity.of_topic(topic.id), Some(revision));
            let report = Output::report(
                topic,
                TierState {
                    bucket,
                    revision,
                    ..state
                },
            );
            self.request(cx, (!is_recorded || bucket.is_some()).then_some(report));
        }
        if !is_recorded {
            return Ok(None);
        }
        let wanted = Descriptor {
            cluster: found.cluster.clone(),
            restores: found.restores,
            revision,
            partitions: own.partitions.max(found.partitions),
            ..own
        };
        match wanted == *found {
            false => Ok(Some(self.register.write(wanted))),
            true if topic.partitions.len() < found.partitions as usize => {
                Err(TierError::MorePartitions(topic.name.clone(), found.partitions))
            }
            true => Ok(None),
        }
    }

    /// A backup may have any revision that is recorded already, so other settings need a new one.
    fn revision_for(&mut self, settings: &Settings, state: TierState, found: &Descriptor) -> u32 {
        if *settings == found.settings {
            return found.revision;
        }
        self.reserved
            .take_if(|(revision, reserved)| *revision <= found.revision || reserved != settings);
        let next = found.revision.max(state.revision.unwrap_or(0)).saturating_add(1);
        self.reserved.get_or_insert_with(|| (next, settings.clone())).0
    }
}

fn may_look(cx: &mut Context<'_>, topic: &Topic) -> Result<bool, TierError> {
    match (cx.identity.verify(cx.env.now), topic.is_tiered()) {
        (Ok(true), false) => cx.identity.admits_new(&cx.env, topic),
        // The descriptor gives a copy of the bucket the identity that it lacks.
        (Err(TierError::WrongBucket(_)), true) => Ok(true),
        (verdict, _) => verdict,
    }
}

pub(super) fn describe(topic: &Topic) -> Descriptor {
    // The defaults of the cluster that restores it must not delete its records.
    let deletes = topic.settings.cleanup().deletes;
    let limit = |limit: Option<u64>| limit.filter(|_| deletes).map_or(-1, u64::cast_signed).to_string();
    let retention = [
        ("retention.ms", limit(topic.settings.retention_ms)),
        ("retention.bytes", limit(topic.settings.retention_bytes)),
    ];
    let own = topic
        .config
        .overrides()
        .map(|(key, value)| (key, value.to_owned()));
    let stand_ins = topic.state.tier.stand_ins;
    let defaults = Limits::such_that(|key| !topic.config.is_chosen(key) || stand_ins.has(key));
    Descriptor {
        defaults: defaults.keys().map(str::to_owned).collect(),
        name: topic.name.clone(),
        partitions: topic.partitions.len() as u32,
        replication_factor: topic.max_replica_count(),
        settings: own
            .chain(retention)
            .map(|(key, value)| (key.to_owned(), value))
            .collect(),
        ..Descriptor::default()
    }
}
