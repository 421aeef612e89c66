//! The settings of a topic.
//!
//! A topic record stores only its overrides ([`TopicConfig`]). The broker's defaults fill in the rest, so a changed
//! default applies to every topic that does not override it.

mod config;
mod inherited;
mod key;
mod keys;
mod state;
pub(crate) mod stored;
mod value;
mod values;

pub use config::{TopicConfig, TopicConfigError};
pub use inherited::MAX_MESSAGE_BYTES;
pub(crate) use inherited::{Holder, Inheritance, Inherited, ValueSource};
pub(super) use key::{Ranking, TopicKey};
pub use keys::COMMIT_RULE;
pub(super) use keys::TOPIC_KEYS;
pub(crate) use keys::{CHOSEN_RETENTION, RECORD_LIMIT};
pub(crate) use state::Aspect;
pub use state::TopicState;
pub use values::{Durability, TopicSettings};
