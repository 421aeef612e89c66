//! The further topics of a wide run. They are judged like the main topic, but no record of theirs is ever deleted.

use ringfence_core::settings::goal::MIN_ISR;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{CreateTopic, Setting};

use super::Plan;

const RETENTION_BYTES: &str = "retention.bytes";
const MAX_PARTITIONS: u64 = 6;

/// Gives the main topic of a wide run its size, and returns the others.
pub(super) fn draw(plan: Plan, main: &mut CreateTopic) -> Vec<(TopicId, CreateTopic)> {
    if !plan.has_wide_produces() {
        return Vec::new();
    }
    let mut rng = Rng::new(plan.seed.rotate_left(11) ^ 0x51de);
    main.partitions = rng.between(2, MAX_PARTITIONS) as u32;
    // They inherit their minimum ISR, so that a changed default rewrites several topics.
    let mut settings = main.settings.clone();
    settings.retain(|it| it.key != MIN_ISR && it.key != RETENTION_BYTES);
    settings.push(Setting {
        key: RETENTION_BYTES.to_owned(),
        value: "-1".to_owned(),
    });
    let count = rng.between(1, 2) as u8;
    let topic = |number| {
        let topic = CreateTopic {
            name: format!("side-{number}"),
            partitions: rng.between(1, MAX_PARTITIONS) as u32,
            settings: settings.clone(),
            ..main.clone()
        };
        (TopicId([200 + number; 16]), topic)
    };
    (0..count).map(topic).collect()
}

pub(super) fn partitions_of(
    (topic, wanted): (TopicId, &CreateTopic),
) -> impl Iterator<Item = PartitionId> + use<> {
    (0..wanted.partitions).map(move |index| PartitionId { topic, index })
}
