//! The grammar of topic names.

use thiserror::Error;

/// Longest topic name, as in Kafka.
const MAX_TOPIC_NAME: usize = 249;

/// The internal topic that stores groups and their offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The internal topic that stores transactions.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// The name of KRaft's log, which Kafka lets nobody create. A topic that an earlier release has given it is an ordinary one.
pub const KRAFT_TOPIC: &str = "__cluster_metadata";

/// Kafka's internal topics, which users must not create.
const INTERNAL_TOPICS: [&str; 2] = [OFFSETS_TOPIC, TRANSACTIONS_TOPIC];

pub fn is_internal_topic(name: &str) -> bool {
    INTERNAL_TOPICS.contains(&name)
}

/// Why a topic name is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TopicNameError {
    #[error("a topic name has 1 to {MAX_TOPIC_NAME} characters, this one {0}")]
    Length(usize),
    #[error("'.' and '..' are not topic names")]
    Dots,
    #[error("a topic name holds only letters, digits, '.', '_' and '-'")]
    Character,
    #[error("'{0}' is reserved for Kafka's consumer groups and transactions")]
    Reserved(&'static str),
}

/// Checks `name` against Kafka's grammar: 1 to 249 of `[a-zA-Z0-9._-]`, not "." or "..".
///
/// # Errors
/// Which rule is broken.
pub fn check_topic_name(name: &str) -> Result<(), TopicNameError> {
    if name.is_empty() || name.len() > MAX_TOPIC_NAME {
        return Err(TopicNameError::Length(name.len()));
    }
    if name == "." || name == ".." {
        return Err(TopicNameError::Dots);
    }
    if !name
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'))
    {
        return Err(TopicNameError::Character);
    }
    match INTERNAL_TOPICS.iter().find(|reserved| **reserved == name) {
        Some(reserved) => Err(TopicNameError::Reserved(reserved)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn names_follow_kafkas_grammar() {
        for good in ["a", "A.b_c-9", "...", &"x".repeat(249)] {
            assert_eq!(check_topic_name(good), Ok(()), "{good}");
        }
        assert_eq!(check_topic_name(""), Err(TopicNameError::Length(0)));
        let reserved = check_topic_name("__consumer_offsets");
        assert_matches!(reserved, Err(TopicNameError::Reserved(_)));
        assert_eq!(
            check_topic_name(&"x".repeat(250)),
            Err(TopicNameError::Length(250))
        );
        for dots in [".", ".."] {
            assert_eq!(check_topic_name(dots), Err(TopicNameError::Dots));
        }
        for bad in ["a/b", "a b", "ä", "a\0", "a,b"] {
            assert_eq!(check_topic_name(bad), Err(TopicNameError::Character), "{bad}");
        }
    }
}
