//! Keeps a topic's descriptor up to date. The leader of its first partition does that.

use super::bucket::{Op, Reply, TierError, TopicPrefix};
use super::context::{Backoff, Context, Env, Output};
use super::manifest::Descriptor;
use super::register::{Progress, Register};
use crate::core::metadata::topic::Topic;
use crate::ordered::CollectTree;

use crate::settings::tier::{STATE, TierState};

const REPORT_RETRY_MS: u64 = 1_000;
/// A controller of 0.4.0 ignores the identity, for as long as the upgrade takes.
const MAX_REPORT_RETRY_MS: u64 = 60_000;

#[derive(Debug)]
pub(super) struct Describer {
    prefix: TopicPrefix,
    register: Register<Descriptor>,
    is_busy: bool,
    /// When the descriptor is next compared with the topic.
    due: u64,
    /// The last look has found it in the bucket.
    is_found: bool,
    /// When the bucket's identity is next reported, and the pause after that.
    report_at: u64,
    report_pause_ms: u64,
    backoff: Backoff,
}

impl Describer {
    pub(super) fn new(prefix: TopicPrefix) -> Describer {
        Describer {
            prefix,
            register: Register::new(prefix.descriptors()),
            is_busy: false,
            due: 0,
            is_found: false,
            report_at: 0,
            report_pause_ms: REPORT_RETRY_MS,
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
        self.due = 0;
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Option<Op> {
        let (env, tuning) = (cx.env, cx.tuning);
        let topic = env.metadata.topic(self.prefix.topic)?;
        self.record_identity(cx, topic);
        // A deposed leader would bring back old settings.
        if self.is_busy
            || env.now.mono < self.due
            || !self.backoff.is_over(env.now)
            || !env.store.has_current_settings(env.now)
        {
            return None;
        }
        if !topic.config.is_tiered() {
            let is_admitted = cx
                .identity
                .admits_new(&env, topic)
                .map_err(|error| self.on_error(&env, &error));
            is_admitted.ok()?.then_some(())?;
        }
        if self.backoff.has_failed() {
            cx.gates.writes.admit(env.now).ok()?;
        }
        self.is_busy = true;
        self.due = env.now.after_ms(if topic.config.is_tiered() {
            tuning.sweep_ms
        } else {
            REPORT_RETRY_MS
        });
        Some(self.register.load())
    }

    /// This also migrates the topics and buckets of 0.4.0.
    fn record_identity(&mut self, cx: &mut Context<'_>, topic: &Topic) {
        let state = topic.config.tier_state();
        if !self.is_found || !state.is_created {
            return;
        }
        let bucket = cx.identity.confirm(topic.id);
        // Only a fresh look at the descriptor may mark a bucket, which can be unmounted later.
        self.is_found = bucket.is_none() || bucket != state.bucket;
        if bucket.is_some() && state.bucket.is_none() && self.report_at <= cx.env.now.mono {
            self.report_at = cx.env.now.after_ms(self.report_pause_ms);
            self.report_pause_ms = (2 * self.report_pause_ms).min(MAX_REPORT_RETRY_MS);
            cx.outputs
                .push_back(Output::report(topic, TierState { bucket, ..state }));
        }
    }

    fn on_error(&mut self, env: &Env<'_>, error: &TierError) {
        self.backoff
            .on_failure(env, Some(self.prefix.topic), "describe the topic", error);
        (self.due, self.is_found) = (0, false);
    }

    pub(super) fn on_result(&mut self, cx: &mut Context<'_>, result: Result<Reply, TierError>) -> Option<Op> {
        let topic = cx.env.metadata.topic(self.prefix.topic)?;
        match result.and_then(|reply| self.on_reply(&cx.env, topic, reply)) {
            Ok(Some(op)) => return Some(op),
            Ok(None) => {
                (self.backoff, self.is_found) = (Backoff::default(), true);
                let state = TierState {
                    generation: self.prefix.generation,
                    ..topic.config.tier_state()
                };
                cx.outputs
                    .extend((!topic.config.is_tiered()).then(|| Output::report(topic, state)));
            }
            Err(error) => {
                cx.gates.writes.on_failure(cx.env.now, &error);
                self.on_error(&cx.env, &error);
            }
        }
        self.is_busy = false;
        None
    }

    fn on_reply(&mut self, env: &Env<'_>, topic: &Topic, reply: Reply) -> Result<Option<Op>, TierError> {
        let found = match self.register.on_reply(reply)? {
            Progress::Next(op) => return Ok(Some(op)),
            // Earlier versions stay until the topic is deleted.
            Progress::Confirmed(..) => return Ok(None),
            Progress::Loaded(found) => found,
        };
        let cluster = env.metadata.node().cluster;
        match &found {
            Some(found) if found.name == topic.name => found.check_owner(cluster)?,
            None if !topic.config.is_tiered() => {}
            _ => return Err(TierError::Missing(self.prefix.descriptors())),
        }
        let wanted = Descriptor {
            cluster: cluster.to_string(),
            restores: found.as_ref().map_or(0, |it| it.restores),
            ..describe(env, topic)
        };
        Ok((found.as_ref() != Some(&wanted)).then(|| self.register.write(wanted)))
    }
}

fn describe(env: &Env<'_>, topic: &Topic) -> Descriptor {
    // The defaults of the cluster that restores it must not delete its records.
    let deletes = topic.config.cleanup(env.topic_defaults).deletes;
    let limit = |limit: Option<u64>| limit.filter(|_| deletes).map_or(-1, u64::cast_signed).to_string();
    let retention = [
        ("retention.ms", limit(topic.settings.retention_ms)),
        ("retention.bytes", limit(topic.settings.retention_bytes)),
    ];
    let own = topic
        .config
        .overrides()
        .filter(|(key, _)| *key != STATE)
        .map(|(key, value)| (key, value.to_owned()));
    Descriptor {
        name: topic.name.clone(),
        partitions: topic.partitions.len() as u32,
        replication_factor: topic.max_replica_count(),
        settings: own
            .chain(retention)
            .map(|(key, value)| (key.to_owned(), value))
            .collect_tree(),
        ..Descriptor::default()
    }
}
