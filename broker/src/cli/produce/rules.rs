//! What a topic demands of its records.

use ringfence_client::{Client, max_record_bytes};
use ringfence_engine::formats::batch::{HEADER_BYTES, NewRecord};
use ringfence_engine::limits::MAX_BATCH_BYTES;
use ringfence_protocol::native::TopicDescription;

use crate::cli::output::CliError;
use crate::cli::preview::Endpoint;

pub(super) struct TopicRules {
    pub(super) max_batch_bytes: usize,
    pub(super) replaces_timestamps: bool,
    /// `None` if records do not expire by their timestamps alone.
    pub(super) retention_ms: Option<i64>,
    needs_keys: bool,
    max_before_ms: i64,
    max_after_ms: i64,
}

impl TopicRules {
    /// With `has_timestamps`, the input may bring its own.
    pub(super) async fn read(
        client: &Client,
        topic: &str,
        has_timestamps: bool,
    ) -> Result<TopicRules, CliError> {
        let mut rules = TopicRules::of(&client.describe_topic(topic).await?);
        if has_timestamps {
            // A user who may not ask gets the warning.
            let is_built_in = Endpoint::any(client).await?.has_built_in_retention(topic).await;
            rules.retention_ms.take_if(|_| is_built_in.unwrap_or(false));
        }
        Ok(rules)
    }

    fn of(topic: &TopicDescription) -> TopicRules {
        let value = |key: &str| {
            topic
                .settings
                .iter()
                .find(|it| it.key == key)
                .map_or("", |it| it.value.as_str())
        };
        TopicRules {
            max_batch_bytes: value("max.message.bytes").parse().unwrap_or(MAX_BATCH_BYTES),
            replaces_timestamps: value("message.timestamp.type") == "LogAppendTime",
            retention_ms: value("retention.ms")
                .parse()
                .ok()
                .filter(|ms| *ms >= 0 && value("cleanup.policy").contains("delete")),
            needs_keys: value("cleanup.policy").contains("compact"),
            max_before_ms: value("message.timestamp.before.max.ms")
                .parse()
                .unwrap_or(i64::MAX),
            max_after_ms: value("message.timestamp.after.max.ms")
                .parse()
                .unwrap_or(i64::MAX),
        }
    }

    /// Only a guess: the broker decides, by its own clock.
    pub(super) fn may_refuse(&self, record: &NewRecord<'_>, now_ms: i64) -> bool {
        let accepted = now_ms.saturating_sub(self.max_before_ms)..=now_ms.saturating_add(self.max_after_ms);
        (self.needs_keys && record.key.is_none())
            || !(self.replaces_timestamps || accepted.contains(&record.timestamp))
            || HEADER_BYTES + max_record_bytes(record) > self.max_batch_bytes
    }
}
