//! The row of a topic setting.

use super::{TOPIC_KEYS, TopicSettings};
use crate::settings::deletion::Deletes;
use crate::settings::key::ValueType;

/// One setting of a topic.
#[derive(Debug)]
pub(in crate::settings) struct TopicKey {
    pub(in crate::settings) name: &'static str,
    pub(in crate::settings) value_type: ValueType,
    pub(in crate::settings) default: &'static str,
    pub(in crate::settings) deletes: Deletes,
    pub(in crate::settings) doc: &'static str,
    pub(in crate::settings) field: Field,
    /// A compaction setting. Its default is sent only for compacted topics, and it is described as it was stored.
    pub(in crate::settings) is_of_compaction: bool,
    /// It follows from other settings, so it is neither set nor shown.
    pub(in crate::settings) is_derived: bool,
    /// Turns a valid value into the text that is stored.
    pub(super) canonical: fn(&str) -> String,
}

/// Access to one field of [`TopicSettings`]; made by `field!`.
#[derive(Debug)]
pub(in crate::settings) struct Field {
    /// Set if brokers agree on the default.
    pub(in crate::settings) ranking: Option<Ranking>,
    pub(super) set: fn(&mut TopicSettings, &str) -> Result<(), String>,
    pub(super) show: fn(&TopicSettings) -> String,
}

/// A field as a number in a broker's profile. See [`crate::settings::agreement`].
#[derive(Debug, Clone, Copy)]
pub(in crate::settings) struct Ranking {
    pub(in crate::settings) position: u32,
    pub(in crate::settings) get: fn(&TopicSettings) -> u64,
    pub(in crate::settings) set: fn(&mut TopicSettings, u64),
}

/// `field!(PATH, PARSER)`, or `field!(PATH, PARSER, agreed = POSITION)` if brokers agree on the default.
macro_rules! field {
    ($part:ident $(.$name:tt)*, $parse:expr) => {
        Field {
            ranking: None,
            set: |values, text| {
                let parse: fn(&str) -> Result<_, String> = $parse;
                values.$part$(.$name)* = parse(text)?;
                Ok(())
            },
            show: |values| Show::show(&values.$part$(.$name)*),
        }
    };
    ($part:ident $(.$name:tt)*, $parse:expr, agreed = $position:literal) => {
        Field {
            ranking: Some(Ranking {
                position: $position,
                get: |values| Rank::rank(&values.$part$(.$name)*),
                set: |values, rank| values.$part$(.$name)* = Rank::of_rank(rank),
            }),
            ..field!($part$(.$name)*, $parse)
        }
    };
}
pub(super) use field;

pub(super) const fn key(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    deletes: Deletes,
    doc: &'static str,
    field: Field,
) -> TopicKey {
    TopicKey {
        name,
        value_type,
        default,
        deletes,
        doc,
        field,
        is_of_compaction: false,
        is_derived: false,
        canonical: str::to_owned,
    }
}

impl TopicKey {
    pub(super) const fn of_compaction(mut self) -> TopicKey {
        self.is_of_compaction = true;
        self
    }

    pub(super) const fn derived(mut self) -> TopicKey {
        self.is_derived = true;
        self
    }

    /// The settings that users know.
    pub(in crate::settings) fn visible() -> impl Iterator<Item = &'static TopicKey> {
        TOPIC_KEYS.iter().filter(|key| !key.is_derived)
    }

    /// Stores values as Kafka describes them, so that tools which compare settings find no drift.
    pub(super) const fn stored_as(mut self, canonical: fn(&str) -> String) -> TopicKey {
        self.canonical = canonical;
        self
    }

    /// For the broker's table, where a wrong name fails the build.
    pub(in crate::settings) const fn named(name: &str) -> &'static TopicKey {
        let mut at = 0;
        while !is_same(TOPIC_KEYS[at].name, name) {
            at += 1;
        }
        &TOPIC_KEYS[at]
    }

    pub(in crate::settings) fn find(name: &str) -> Option<&'static TopicKey> {
        TOPIC_KEYS.iter().find(|key| key.name == name)
    }

    /// Changes nothing if the text is refused.
    pub(in crate::settings) fn set(&self, values: &mut TopicSettings, text: &str) -> Result<(), String> {
        (self.field.set)(values, text)
    }

    pub(in crate::settings) fn show(&self, values: &TopicSettings) -> String {
        (self.field.show)(values)
    }
}

/// Compares names at compile time, where `==` is not available.
const fn is_same(left: &str, right: &str) -> bool {
    left.as_bytes().eq_ignore_ascii_case(right.as_bytes())
}
