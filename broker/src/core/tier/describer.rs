//! Keeps a topic's descriptor up to date. The leader of its first partition does that.

use super::bucket::{Op, Reply, TierError, TopicPrefix};
use super::context::{Backoff, Env, Output, Outputs};
use super::manifest::Descriptor;
use super::register::{Progress, Register};
use crate::core::metadata::topic::Topic;
use crate::core::tuning::TierTuning;
use crate::protocol::native::{AlterTopic, Setting};
use crate::settings::tier::{STATE, TierState};

const REPORT_RETRY_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct Describer {
    prefix: TopicPrefix,
    register: Register<Descriptor>,
    is_busy: bool,
    /// When the descriptor is next compared with the topic.
    due: u64,
    backoff: Backoff,
}

impl Describer {
    pub(super) fn new(prefix: TopicPrefix) -> Describer {
        Describer {
            prefix,
            register: Register::new(prefix.descriptors()),
            is_busy: false,
            due: 0,
            backoff: Backoff::default(),
        }
    }

    pub(super) fn generation(&self) -> u32 {
        self.prefix.generation
    }

    pub(super) fn has_failed(&self) -> bool {
        self.backoff.has_failed()
    }

    pub(super) fn on_topic_changed(&mut self) {
        self.due = 0;
    }

    pub(super) fn poll(&mut self, env: &Env<'_>, tuning: TierTuning) -> Option<Op> {
        let topic = env.metadata.topic(self.prefix.topic)?;
        // A deposed leader would bring back old settings.
        if self.is_busy
            || env.now.mono < self.due
            || !self.backoff.is_over(env.now)
            || !env.store.has_current_settings(env.now)
        {
            return None;
        }
        self.is_busy = true;
        self.due = env.now.after_ms(if topic.config.is_tiered() {
            tuning.sweep_ms
        } else {
            REPORT_RETRY_MS
        });
        Some(self.register.load())
    }

    pub(super) fn on_result(
        &mut self,
        env: &Env<'_>,
        result: Result<Reply, TierError>,
        outputs: &mut Outputs,
    ) -> Option<Op> {
        let topic = env.metadata.topic(self.prefix.topic)?;
        match result.and_then(|reply| self.on_reply(env, topic, reply)) {
            Ok(Some(op)) => return Some(op),
            Ok(None) => {
                self.backoff = Backoff::default();
                outputs.extend((!topic.config.is_tiered()).then(|| self.report(topic)));
            }
            Err(error) => {
                self.backoff
                    .on_failure(env, topic.id, "describe the topic", &error);
                self.due = 0;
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

    fn report(&self, topic: &Topic) -> Output {
        let state = TierState {
            generation: self.prefix.generation,
            ..topic.config.tier_state()
        };
        let set = vec![Setting {
            key: STATE.to_owned(),
            value: state.report(topic.id),
        }];
        Output::Alter(AlterTopic {
            name: topic.name.clone(),
            set,
            unset: Vec::new(),
        })
    }
}

fn describe(env: &Env<'_>, topic: &Topic) -> Descriptor {
    // The defaults of the cluster that restores it must not delete its records.
    let deletes = topic
        .config
        .cleanup(&env.metadata.settings().topic.options)
        .deletes;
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
            .collect(),
        ..Descriptor::default()
    }
}
