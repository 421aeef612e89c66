//! The settings and the name of a topic.
//!
//! A topic record stores only its overrides ([`TopicConfig`]). The broker's defaults fill in the rest, so a changed
//! default applies to every topic that does not override it.

mod config;
mod inherited;
mod key;
mod keys;
mod name;
mod value;
mod values;

pub use config::{TopicConfig, TopicConfigError};
pub(crate) use inherited::{Holder, Inheritance, Inherited, MAX_MESSAGE_BYTES, ValueSource};
pub(super) use key::{Ranking, TopicKey};
pub(super) use keys::TOPIC_KEYS;
pub(crate) use keys::{CHOSEN_RETENTION, COMMIT_RULE, RECORD_LIMIT};
pub(crate) use name::{KRAFT_TOPIC, OFFSETS_TOPIC, TRANSACTIONS_TOPIC, is_internal_topic};
pub use name::{TopicNameError, check_topic_name};
pub use values::{Durability, TopicSettings};
pub(crate) use values::{TopicOptions, TopicValues};
