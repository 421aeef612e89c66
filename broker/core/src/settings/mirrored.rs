//! The settings that a copy takes from its source. A later change that would delete more is not followed.

use std::collections::{BTreeMap, BTreeSet};

use super::TopicConfig;

/// Which change of a setting deletes more.
#[derive(Clone, Copy)]
enum Tightens {
    /// -1 is the highest value.
    Lower,
    MorePolicies,
    Never,
}

/// A [`Source`](crate::mirror::Source) stores their values in this order, so new ones go last.
const FOLLOWED: [(&str, Tightens); 14] = [
    ("retention.ms", Tightens::Lower),
    ("retention.bytes", Tightens::Lower),
    ("cleanup.policy", Tightens::MorePolicies),
    ("delete.retention.ms", Tightens::Lower),
    ("min.compaction.lag.ms", Tightens::Lower),
    ("max.compaction.lag.ms", Tightens::Lower),
    ("min.cleanable.dirty.ratio", Tightens::Lower),
    ("segment.bytes", Tightens::Lower),
    ("segment.ms", Tightens::Lower),
    ("max.message.bytes", Tightens::Never),
    ("message.timestamp.type", Tightens::Never),
    ("message.timestamp.before.max.ms", Tightens::Never),
    ("message.timestamp.after.max.ms", Tightens::Never),
    ("compression.type", Tightens::Never),
];

fn words(list: &str) -> BTreeSet<&str> {
    list.split_terminator(',').map(str::trim).collect()
}

impl Tightens {
    fn by(self, from: &str, to: &str) -> bool {
        let number = |text: &str| {
            text.parse()
                .map(|it: f64| if it < 0.0 { f64::INFINITY } else { it })
                .ok()
        };
        match self {
            Tightens::Lower => number(from).is_none() || number(to) < number(from),
            Tightens::MorePolicies => !words(to).is_subset(&words(from)),
            Tightens::Never => false,
        }
    }
}

/// The effective settings of a topic at the source.
#[derive(Debug, Clone, Default)]
pub struct SourceSettings(BTreeMap<String, String>);

impl SourceSettings {
    pub fn new(described: impl Iterator<Item = (String, String)>) -> SourceSettings {
        // As a copy stores them, so that another spelling is no change.
        let stored = |(key, value): (String, String)| {
            let config = TopicConfig::new([(&*key, &*value)]).ok();
            let stored = config.and_then(|it| it.overrides().next().map(|(_, it)| it.to_owned()));
            (key, stored.unwrap_or(value))
        };
        let followed = described.filter(|(key, _)| FOLLOWED.iter().any(|(known, _)| known == key));
        SourceSettings(followed.map(stored).collect())
    }

    /// Those of a new copy. They include the source's defaults, because this cluster's could delete more.
    pub fn all(&self) -> BTreeMap<String, String> {
        self.0.clone()
    }

    /// The inverse of [`SourceSettings::values`].
    pub fn of_values(values: &[String]) -> SourceSettings {
        let pairs = FOLLOWED.iter().zip(values).filter(|(_, value)| !value.is_empty());
        SourceSettings(
            pairs
                .map(|((key, _), value)| ((*key).to_owned(), value.clone()))
                .collect(),
        )
    }

    pub fn values(&self) -> Vec<String> {
        Vec::from_iter(FOLLOWED.map(|(key, _)| self.0.get(key).cloned().unwrap_or_default()))
    }

    /// What has changed since the values `seen`, and does not make a copy with the settings `own` delete more.
    pub fn changes(&self, seen: &[String], own: &BTreeMap<String, String>) -> Vec<(String, String)> {
        let changed = (FOLLOWED.iter().enumerate()).filter_map(|(at, (key, tightens))| {
            let value = self.0.get(*key).filter(|it| seen.get(at) != Some(it))?;
            let own = own.get(*key).map_or("", String::as_str);
            let followed = match tightens {
                _ if !tightens.by(own, value) => value.clone(),
                // From `delete` to `compact`, retention must end here too.
                Tightens::MorePolicies if tightens.by(value, own) => {
                    Vec::from_iter(&words(own) & &words(value)).join(",")
                }
                _ => return None,
            };
            Some(((*key).to_owned(), followed))
        });
        changed.collect()
    }

    /// How long a compacted topic keeps its tombstones.
    pub fn tombstone_ms(&self) -> Option<i64> {
        let is_compacted = self.0.get("cleanup.policy")?.contains("compact");
        self.0
            .get("delete.retention.ms")
            .filter(|_| is_compacted)?
            .parse()
            .ok()
    }
}

/// The settings by which the source, with the values `seen`, deletes more than its copy; as `KEY=VALUE`.
pub fn tighter(seen: &[String], own: &BTreeMap<String, String>) -> Vec<String> {
    differing(seen, |key, tightens, value| {
        own.get(key).is_some_and(|it| tightens.by(it, value))
    })
}

/// Those by which it deletes less, or may do so because the copy has lost its own value.
pub fn looser(seen: &[String], own: &BTreeMap<String, String>) -> Vec<String> {
    differing(seen, |key, tightens, value| match own.get(key) {
        Some(own) => tightens.by(value, own),
        None => !matches!(tightens, Tightens::Never),
    })
}

fn differing(seen: &[String], differs: impl Fn(&str, Tightens, &str) -> bool) -> Vec<String> {
    let pairs = FOLLOWED
        .iter()
        .zip(seen)
        .filter(|((key, tightens), value)| !value.is_empty() && differs(key, *tightens, value));
    pairs.map(|((key, _), value)| format!("{key}={value}")).collect()
}
