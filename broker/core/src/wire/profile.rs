//! A broker's topic defaults and limits, from which the controller derives one set for the cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::settings::agreement::{EXTRAS, RULES};
use crate::settings::live::LiveSettings;
use crate::settings::{Config, TopicSettings};

/// It is stored in the broker's record, and is empty if that has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    #[serde(rename = "profile", default, skip_serializing_if = "BTreeMap::is_empty")]
    ranks: BTreeMap<String, u64>,
}

impl Profile {
    /// The largest batch that the broker can store.
    pub(crate) const MAX_BATCH_BYTES: &str = "journal.max.batch.bytes";
    pub(crate) fn new(defaults: &TopicSettings, max_batch_bytes: usize) -> Profile {
        let rules = RULES.iter().map(|rule| (rule.key, rule.get(defaults)));
        rules
            .chain([(Profile::MAX_BATCH_BYTES, max_batch_bytes as u64)])
            .collect()
    }

    /// Adds the [`EXTRAS`].
    pub(crate) fn with_extras(mut self, config: &Config) -> Profile {
        self.ranks.extend(
            EXTRAS
                .iter()
                .map(|extra| (extra.key.to_owned(), extra.get(config))),
        );
        self
    }

    pub(crate) fn of(live: &LiveSettings) -> Profile {
        Profile::new(&live.config().topic_defaults, live.max_batch_bytes()).with_extras(live.config())
    }

    pub(crate) fn get(&self, key: &str) -> Option<u64> {
        self.ranks.get(key).copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranks.is_empty()
    }
}

impl<'a> FromIterator<(&'a str, u64)> for Profile {
    fn from_iter<I: IntoIterator<Item = (&'a str, u64)>>(ranks: I) -> Profile {
        Profile {
            ranks: ranks
                .into_iter()
                .map(|(key, rank)| (key.to_owned(), rank))
                .collect(),
        }
    }
}
