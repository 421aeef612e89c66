//! Topics and rules for tests.

use std::sync::LazyLock;

use super::Topic;
use super::command::Alteration;
use super::rules::TopicRules;
use crate::TopicId;
use crate::settings::tier::TierSupport;
use crate::settings::{TopicConfig, TopicSettings, TopicState};

static DEFAULTS: LazyLock<TopicSettings> = LazyLock::new(TopicSettings::default);

/// With settings and state as a record spells them.
pub(crate) fn stored(pairs: &[(&str, &str)]) -> Topic {
    let mut pairs = pairs.to_vec();
    let state =
        TopicState::of_settings(|key| Some(pairs.extract_if(.., |it| it.0 == key).next()?.1.to_owned()));
    let config = TopicConfig::new(pairs).unwrap();
    let mut topic = Topic::new(TopicId::default(), "t".to_owned(), config, Vec::new());
    topic.state = state;
    topic.follow(&DEFAULTS);
    topic
}

/// The same from `KEY=VALUE` words.
pub(crate) fn topic(text: &str) -> Topic {
    let pairs: Vec<_> = text.split(' ').filter_map(|it| it.split_once('=')).collect();
    stored(&pairs)
}

/// Those of brokers with a bucket, and otherwise the built-in defaults.
pub(crate) fn rules() -> TopicRules<'static> {
    TopicRules {
        limits: Default::default(),
        defaults: &DEFAULTS,
        current_defaults: None,
        min_isr: None,
        tier: TierSupport {
            has_url: true,
            ..TierSupport::default()
        },
    }
}

pub(crate) fn altered(topic: &Topic, alteration: &Alteration) -> Topic {
    rules().alter(topic, alteration).unwrap().0
}
