//! The row of a broker setting, and the type of a value.

use super::parse::times;
use super::topic::TopicKey;
use super::{Config, Draft, KEYS};

/// The type of a value, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueType {
    Boolean = 1,
    Text = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
    Password = 9,
}

/// How a value is parsed, and where it goes. An error states the allowed values.
#[derive(Debug, Clone, Copy)]
pub(super) enum Parser {
    /// Into a field of [`Config`].
    Field(fn(&mut Config, &str) -> Result<(), String>),
    /// Into a part that is combined with other settings once all layers are read.
    Part(fn(&mut Draft, &str) -> Result<(), String>),
    /// Into the default of a topic setting, after multiplying by the unit, if there is one.
    TopicDefault(&'static TopicKey, Option<i64>),
    /// Nowhere: `security.rs` and `listeners.rs` combine the text with that of other settings.
    Check(fn(&str) -> Result<(), String>),
}

/// The position of a setting in a broker's profile, and its value there. See [`super::agreement`].
pub(super) type Agreement = (u32, fn(&Config) -> u64);

/// One setting of a node.
#[derive(Debug)]
pub struct Key {
    /// Kafka's name where Kafka has the setting.
    pub name: &'static str,
    /// Meaning and unit, one line.
    pub doc: &'static str,
    pub(super) value_type: ValueType,
    /// `None` unless the default is a constant.
    pub(super) default: Option<&'static str>,
    pub(super) agreement: Option<Agreement>,
    /// For a limit that is no topic default: how long it keeps things. See [`super::kept`].
    pub(super) keeps: Option<fn(&Config) -> u64>,
    is_live: bool,
    /// Kafka takes numbers beyond these, and the nearer one applies instead.
    limits: (i64, i64),
    parser: Parser,
}

pub(super) const fn key(
    name: &'static str,
    value_type: ValueType,
    default: Option<&'static str>,
    doc: &'static str,
    parser: Parser,
) -> Key {
    Key {
        name,
        doc,
        value_type,
        default,
        agreement: None,
        keeps: None,
        is_live: matches!(parser, Parser::TopicDefault(..)),
        limits: (0, i64::MAX),
        parser,
    }
}

/// The broker's default of a topic setting, with the type, default and parser of that row. Of several for one topic
/// setting, the earlier row takes precedence.
pub(super) const fn topic_default(name: &'static str, topic_key: &str, doc: &'static str) -> Key {
    let of = TopicKey::named(topic_key);
    key(
        name,
        of.value_type,
        Some(of.default),
        doc,
        Parser::TopicDefault(of, None),
    )
}

impl Key {
    /// The default, where it is a constant.
    #[must_use]
    pub fn default_value(&self) -> Option<String> {
        self.default.map(str::to_owned)
    }

    /// For a [`topic_default`] in a coarser unit than the topic setting's.
    pub(super) const fn in_units_of(mut self, unit: i64) -> Key {
        let Parser::TopicDefault(of, _) = self.parser else {
            panic!("only the default of a topic setting has a unit");
        };
        self.parser = Parser::TopicDefault(of, Some(unit));
        self.value_type = ValueType::Int;
        self
    }

    /// For a [`topic_default`] with synonyms, of which Kafka states a default for only one.
    pub(super) const fn with_default(mut self, default: Option<&'static str>) -> Key {
        self.default = default;
        self
    }

    /// Makes all brokers use the largest value that any has.
    pub(super) const fn agreed(mut self, position: u32, value: fn(&Config) -> u64) -> Key {
        self.agreement = Some((position, value));
        self
    }

    /// Keeps its absence from lowering this value.
    pub(super) const fn keeping(mut self, value: fn(&Config) -> u64) -> Key {
        self.keeps = Some(value);
        self
    }

    /// Lets it change at run time, as every [`topic_default`] does. Its readers must follow [`super::live::LiveSettings`].
    pub(super) const fn live(mut self) -> Key {
        self.is_live = true;
        self
    }

    /// Takes the smaller numbers that Kafka allows, down to 0, as the parser's minimum.
    pub(super) const fn at_least(mut self, least: i64) -> Key {
        self.limits.0 = least;
        self
    }

    /// Takes the larger numbers that Kafka allows as the parser's maximum.
    pub(super) const fn at_most(mut self, most: i64) -> Key {
        self.limits.1 = most;
        self
    }

    /// Our value for a number of Kafka's that is out of our range.
    pub(super) fn nearest(&self, text: &str) -> Option<String> {
        let number: i64 = text.parse().ok()?;
        let nearest = match number {
            ..0 if matches!(self.meaning(), "retention.ms" | "retention.bytes") => -1,
            ..0 => number,
            _ => number.clamp(self.limits.0, self.limits.1),
        };
        (nearest != number).then(|| nearest.to_string())
    }

    /// Whether it can change without a restart.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.is_live
    }

    pub(super) fn find(name: &str) -> Option<&'static Key> {
        KEYS.iter().find(|key| key.name == name)
    }

    /// The topic setting of which this is the default.
    pub(super) fn topic_key(&self) -> Option<&'static str> {
        match self.parser {
            Parser::TopicDefault(of, _) => Some(of.name),
            _ => None,
        }
    }

    /// The name that all spellings of this setting share.
    pub(super) fn meaning(&self) -> &'static str {
        self.topic_key().unwrap_or(self.name)
    }

    /// The settings that give the default of a topic setting, in order of precedence.
    pub(super) fn defaults_of(topic_key: &str) -> impl DoubleEndedIterator<Item = &'static Key> {
        KEYS.iter().filter(move |key| key.topic_key() == Some(topic_key))
    }

    /// The synonyms that take precedence over this setting in Kafka, the coarsest first.
    pub(super) fn finer_units(&self) -> impl Iterator<Item = &'static str> {
        let synonyms = self.topic_key().into_iter().flat_map(Key::defaults_of);
        let names = synonyms.rev().map(|key| key.name);
        names.skip_while(move |name| *name != self.name).skip(1)
    }

    pub(super) fn set(&self, draft: &mut Draft, text: &str) -> Result<(), String> {
        match self.parser {
            Parser::Part(set) => set(draft, text),
            Parser::Check(check) => check(text),
            Parser::Field(_) | Parser::TopicDefault(..) => self.set_field(&mut draft.config, text),
        }
    }

    /// Does nothing for a setting that has no field in `settings`.
    pub(super) fn set_field(&self, settings: &mut Config, text: &str) -> Result<(), String> {
        match self.parser {
            Parser::Field(set) => set(settings, text),
            Parser::TopicDefault(of, None) => of.set(&mut settings.topic_defaults, text),
            Parser::TopicDefault(of, Some(unit)) => of.set(&mut settings.topic_defaults, &times(text, unit)?),
            Parser::Part(_) | Parser::Check(_) => Ok(()),
        }
    }
}
