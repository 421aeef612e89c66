//! The settings that a copy takes from its source. A later change that would delete more is not followed.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::origin::Origin;

use super::parse::UNLIMITED;
use super::tier::Retention;
use super::{TopicConfig, TopicSettings};
use crate::Canary;
use crate::mirror::Source;

const RETENTION_MS: &str = "retention.ms";
pub const PROTECTION: &str = "deletion.protection";
/// Before Kafka 3.6 it is the only limit for timestamps, and until 4.0 it applies where the newer ones are unlimited.
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_BOUNDS: [&str; 2] = [
    "message.timestamp.before.max.ms",
    "message.timestamp.after.max.ms",
];
/// Redpanda turns these off with -1.
const MAY_BE_OFF: [&str; 2] = ["delete.retention.ms", "segment.ms"];

/// Which change of a setting deletes more.
#[derive(Clone, Copy)]
enum Tightens {
    /// -1 is the highest value.
    Lower,
    MorePolicies,
    Never,
}

/// A [`Source`] stores their values in this order, so new ones go last. Those that decide about deletion are followed first.
const FOLLOWED: [(&str, Tightens); 15] = [
    (RETENTION_MS, Tightens::Lower),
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
    (PROTECTION, Tightens::Never),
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

    /// As much of the source's `value` as a copy with the value `own` can take without deleting more.
    fn followed(self, own: &str, value: &str) -> Option<String> {
        match self {
            _ if !self.by(own, value) => Some(value.to_owned()),
            // From `delete` to `compact`, retention must end here too.
            Tightens::MorePolicies if self.by(value, own) => {
                Some(Vec::from_iter(&words(own) & &words(value)).join(","))
            }
            _ => None,
        }
    }
}

/// One setting that has changed at the source.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    pub key: &'static str,
    /// The copy's new value, unless it keeps its own.
    pub value: Option<String>,
    at: usize,
    seen: String,
}

impl Change {
    /// Notes the source's value. The mark must be stored together with `value`, or the copy's value would pass for an operator's choice.
    pub fn note_in(&self, source: &mut Source) {
        source
            .settings
            .resize(FOLLOWED.len().max(source.settings.len()), String::new());
        source.settings[self.at].clone_from(&self.seen);
    }
}

/// The effective settings of a topic at the source.
#[derive(Debug, Clone, Default)]
pub struct SourceSettings {
    values: BTreeMap<String, String>,
    defaults: BTreeSet<String>,
    is_retention_built_in: bool,
}

/// The followed settings as this cluster spells them, each with its origin.
fn translated(described: impl Iterator<Item = (String, String, i8)>) -> BTreeMap<String, (String, i8)> {
    let mut all = BTreeMap::from_iter(described.map(|(key, value, origin)| (key, (value, origin))));
    if let Some(difference) = all.remove(TIMESTAMP_DIFFERENCE) {
        for key in TIMESTAMP_BOUNDS {
            if all
                .get(key)
                .is_none_or(|(value, _)| value == UNLIMITED && difference.0 != UNLIMITED)
            {
                all.insert(key.to_owned(), difference.clone());
            }
        }
    }
    for key in MAY_BE_OFF {
        if let Some((value, _)) = all.get_mut(key).filter(|(value, _)| value.starts_with('-')) {
            UNLIMITED.clone_into(value);
        }
    }
    // A copy never loses its protection by itself.
    all.retain(|key, (value, _)| {
        FOLLOWED.iter().any(|(known, _)| known == key) && (key != PROTECTION || value == "true")
    });
    all
}

impl SourceSettings {
    /// Takes each setting's name, value and [`Origin`].
    pub fn new(described: impl Iterator<Item = (String, String, i8)>) -> SourceSettings {
        let mut settings = SourceSettings::default();
        for (key, (value, origin)) in translated(described) {
            // As a copy stores it, so that another spelling is no change.
            let config = TopicConfig::new([(&*key, &*value)]).ok();
            let stored = config.and_then(|it| it.chosen(&key).map(str::to_owned));
            settings.is_retention_built_in |= key == RETENTION_MS && origin == Origin::Default as i8;
            if origin > Origin::Topic as i8 {
                settings.defaults.insert(key.clone());
            }
            settings.values.insert(key, stored.unwrap_or(value));
        }
        settings
    }

    /// Those that the mirror last saw.
    pub fn seen(source: &Source) -> SourceSettings {
        let mut settings = SourceSettings {
            is_retention_built_in: source.built_in,
            ..SourceSettings::default()
        };
        for (at, ((key, _), value)) in FOLLOWED.iter().zip(&source.settings).enumerate() {
            if !value.is_empty() {
                settings.values.insert((*key).to_owned(), value.clone());
            }
            if source.defaults & 1 << at != 0 {
                settings.defaults.insert((*key).to_owned());
            }
        }
        settings
    }

    /// Those of a new copy. They include the source's defaults, because this cluster's could delete more.
    pub fn all(&self) -> &BTreeMap<String, String> {
        &self.values
    }

    /// For [`Source::settings`].
    pub fn values(&self) -> Vec<String> {
        FOLLOWED
            .map(|(key, _)| self.values.get(key).cloned().unwrap_or_default())
            .into()
    }

    /// Notes which are only defaults, unless an operator has chosen them for the copy.
    pub fn note_defaults(&self, source: &mut Source, is_chosen: impl Fn(&str) -> bool) {
        let keys = FOLLOWED.iter().map(|(key, _)| *key).enumerate();
        let defaults = keys.filter(|(_, key)| self.defaults.contains(*key) && !is_chosen(key));
        source.defaults = defaults.map(|(at, _)| 1 << at).sum();
        source.built_in = self.is_retention_built_in;
    }

    /// What has changed since `source` was noted, for a copy with the settings `own`. Each change stands by itself.
    pub fn changes(&self, source: &Source, own: &BTreeMap<String, String>) -> Vec<Change> {
        let changed = FOLLOWED.iter().enumerate().filter_map(|(at, (key, tightens))| {
            let seen = self
                .values
                .get(*key)
                .filter(|it| source.settings.get(at) != Some(it))?;
            Some(Change {
                key,
                value: tightens.followed(own.get(*key).map_or("", String::as_str), seen),
                at,
                seen: seen.clone(),
            })
        });
        changed.collect()
    }

    /// The settings of a topic with the effective ones `own` that becomes a copy. None deletes more than it has so far.
    pub fn over(&self, own: &SourceSettings) -> BTreeMap<String, String> {
        let chosen = FOLLOWED.iter().filter_map(|(key, tightens)| {
            let (theirs, own) = (self.values.get(*key)?, own.values.get(*key));
            let kept = own.map(|own| tightens.followed(own, theirs).unwrap_or_else(|| own.clone()));
            Some(((*key).to_owned(), kept.unwrap_or_else(|| theirs.clone())))
        });
        chosen.collect()
    }

    /// How long a compacted topic keeps its tombstones.
    pub fn tombstone_ms(&self) -> Option<i64> {
        let is_compacted = self.values.get("cleanup.policy")?.contains("compact");
        self.values
            .get("delete.retention.ms")
            .filter(|_| is_compacted)?
            .parse()
            .ok()
    }

    fn retention(&self) -> Retention {
        let deletes = self
            .values
            .get("cleanup.policy")
            .is_some_and(|it| it.contains("delete"));
        let limit = |key: &str| self.values.get(key).filter(|_| deletes)?.parse().ok();
        Retention {
            ms: limit(RETENTION_MS),
            bytes: limit("retention.bytes"),
        }
    }

    /// The settings by which the source deletes more than a copy with the settings `own`; as `KEY=VALUE`.
    pub fn tighter(&self, own: &BTreeMap<String, String>) -> Vec<String> {
        self.differing(|key, tightens, value| own.get(key).is_some_and(|it| tightens.by(it, value)))
    }

    /// Those by which it deletes less, or may do so because the copy has lost its own value.
    pub fn looser(&self, own: &BTreeMap<String, String>) -> Vec<String> {
        self.differing(|key, tightens, value| match own.get(key) {
            Some(own) => tightens.by(value, own),
            None => !matches!(tightens, Tightens::Never),
        })
    }

    fn differing(&self, differs: impl Fn(&str, Tightens, &str) -> bool) -> Vec<String> {
        let pairs = FOLLOWED.iter().filter_map(|(key, tightens)| {
            let value = self.values.get(*key).filter(|it| differs(key, *tightens, it))?;
            Some(format!("{key}={value}"))
        });
        pairs.collect()
    }
}

impl TopicConfig {
    /// The limits of a copy that apply whatever its source keeps: those that an operator has set below the source's.
    ///
    /// Any other would delete records that the source still has, because segments, clocks and rules differ there.
    pub(crate) fn retention_below(&self, source: &Source, settings: &TopicSettings) -> Retention {
        let (own, theirs) = (settings.retention(), SourceSettings::seen(source).retention());
        let below = |key: &str, own: Option<u64>, theirs: Option<u64>| {
            let is_below = self.is_chosen(key) && theirs.is_none_or(|it| own < Some(it));
            own.filter(|_| is_below || Canary::CopyExpiresByItself.is_on())
        };
        Retention {
            ms: below(RETENTION_MS, own.ms, theirs.ms),
            bytes: below("retention.bytes", own.bytes, theirs.bytes),
        }
    }

    /// At a promotion, the settings that were only the source's defaults begin to stand in for this cluster's.
    pub(crate) fn promote(&mut self, source: &Source) {
        let seen = SourceSettings::seen(source);
        for key in &seen.defaults {
            if self.chosen(key) == seen.values.get(key).map(String::as_str) {
                self.stand_in(key, key == RETENTION_MS && seen.is_retention_built_in);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::topic::Topic;
    use crate::metadata::topic::command::{Alteration, MarkEdit, SettingsEdit};
    use crate::metadata::topic::samples::{altered, stored};
    use crate::mirror::Mark;
    use crate::settings::Config;

    fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
        text.split(' ').filter_map(|it| it.split_once('='))
    }

    fn source(origin: Origin, text: &str) -> SourceSettings {
        SourceSettings::new(pairs(text).map(|(key, value)| (key.to_owned(), value.to_owned(), origin as i8)))
    }

    fn mark(settings: &SourceSettings) -> Mark {
        let mut mark = Mark::default();
        mark.source.settings = settings.values();
        settings.note_defaults(&mut mark.source, |_| false);
        mark
    }

    /// A new copy, after an operator has set `own`.
    fn copy(settings: &SourceSettings, own: &str) -> Topic {
        let all: Vec<_> = settings
            .all()
            .iter()
            .map(|(key, value)| (&**key, &**value))
            .collect();
        let mut topic = stored(&all);
        topic.state.mark = Some(Box::new(mark(settings)));
        altered(&topic, &Alteration::of(pairs(own), &[]))
    }

    fn promoted(copy: &Topic) -> Topic {
        let edit = SettingsEdit {
            mark: Some(MarkEdit::Promote(None)),
            ..SettingsEdit::default()
        };
        altered(copy, &Alteration::Settings(edit))
    }

    fn defaults(text: &str) -> TopicSettings {
        Config::of(
            &pairs(text)
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
        )
        .topic_defaults
    }

    /// The values that a copy of `before` takes.
    fn followed(before: &SourceSettings, after: &SourceSettings) -> Vec<String> {
        let changes = after.changes(&mark(before).source, before.all()).into_iter();
        changes
            .filter_map(|it| Some(format!("{}={}", it.key, it.value?)))
            .collect()
    }

    #[test]
    fn only_changes_that_keep_more_are_followed_and_those_about_deletion_first() {
        let of = |text| source(Origin::Topic, text);
        let before = of(
            "retention.ms=1000 retention.bytes=-1 cleanup.policy=compact,delete compression.type=producer",
        );
        let relaxed = of("retention.ms=-1 retention.bytes=-1 cleanup.policy=compact compression.type=lz4");
        let slip =
            of("retention.ms=1 retention.bytes=5 cleanup.policy=compact,delete compression.type=producer");
        assert_eq!(before.changes(&mark(&before).source, &BTreeMap::new()), []);
        assert_eq!(
            followed(&before, &relaxed),
            [
                "retention.ms=-1",
                "cleanup.policy=compact",
                "compression.type=lz4"
            ]
        );
        assert!(relaxed.tighter(relaxed.all()).is_empty());
        assert!(followed(&before, &slip).is_empty());
        assert_eq!(followed(&relaxed, &slip), ["compression.type=producer"]);
        assert_eq!(
            slip.tighter(before.all()),
            ["retention.ms=1", "retention.bytes=5"]
        );
    }

    #[test]
    fn other_sources_spell_some_settings_differently() {
        let [before, after] = TIMESTAMP_BOUNDS;
        let values = |text: &str, keys: [&str; 2]| {
            let all = source(Origin::Default, text).all().clone();
            TopicConfig::new(all.iter().map(|(key, value)| (&**key, &**value))).unwrap();
            keys.map(|it| all.get(it).cloned().unwrap_or_default())
        };
        assert_eq!(
            values("delete.retention.ms=-1 segment.ms=-1", MAY_BE_OFF),
            [UNLIMITED; 2]
        );
        assert_eq!(
            values(&format!("{TIMESTAMP_DIFFERENCE}={UNLIMITED}"), TIMESTAMP_BOUNDS),
            [UNLIMITED; 2]
        );
        let both = format!("{TIMESTAMP_DIFFERENCE}=5 {before}={UNLIMITED} {after}=7");
        assert_eq!(values(&both, TIMESTAMP_BOUNDS), ["5", "7"]);
        assert_eq!(values("deletion.protection=true", [PROTECTION; 2]), ["true"; 2]);
        assert_eq!(values("deletion.protection=false", [PROTECTION; 2]), [""; 2]);
    }

    #[test]
    fn retention_ends_when_the_source_compacts_instead() {
        let [before, after] =
            ["cleanup.policy=delete", "cleanup.policy=compact"].map(|it| source(Origin::Topic, it));
        assert_eq!(followed(&before, &after), ["cleanup.policy="]);
        assert!(
            !TopicConfig::new([("cleanup.policy", "")])
                .unwrap()
                .own_cleanup()
                .deletes
        );
        for own in [before.all(), &BTreeMap::new()] {
            assert_eq!(after.looser(own), ["cleanup.policy=compact"]);
        }
        assert!(after.looser(after.all()).is_empty());
    }

    #[test]
    fn brokers_apply_only_the_limits_that_an_operator_has_set_below_the_sources() {
        const LIMITED: &str = "retention.ms=1000 retention.bytes=500 cleanup.policy=delete";
        for (theirs, own, applied) in [
            (LIMITED, "", (None, None)),
            (LIMITED, "retention.ms=2000 retention.bytes=-1", (None, None)),
            (LIMITED, "retention.ms=999", (Some(999), None)),
            (LIMITED, "retention.bytes=499", (None, Some(499))),
            (
                "retention.ms=-1 cleanup.policy=delete",
                "retention.ms=5",
                (Some(5), None),
            ),
            (
                "retention.ms=5 cleanup.policy=compact",
                "cleanup.policy=delete",
                (Some(5), None),
            ),
            ("cleanup.policy=delete", "", (None, None)),
        ] {
            let mut copy = copy(&source(Origin::Topic, theirs), own);
            copy.follow(&defaults("log.retention.ms=1"));
            let log = copy.settings.log(None);
            assert_eq!(
                (log.retention_ms, log.retention_bytes),
                applied,
                "{theirs}; {own}"
            );
        }
    }

    #[test]
    fn a_default_of_the_source_stands_in_until_this_clusters_is_as_good() {
        const WEEK: &str = "retention.ms=604800000";
        for (origin, theirs, own, ours, stays) in [
            (Origin::Default, WEEK, "", "", false),
            (Origin::Default, WEEK, "", "log.retention.hours=168", true),
            (Origin::Default, WEEK, "", "log.retention.hours=169", false),
            (Origin::Broker, WEEK, "", "log.retention.hours=168", false),
            (Origin::Broker, WEEK, "", "log.retention.hours=1", true),
            (Origin::Broker, WEEK, "retention.ms=5", "", true),
            (Origin::Topic, WEEK, "", "log.retention.ms=-1", true),
            (Origin::DynamicCluster, "retention.ms=-1", "", "", true),
            (
                Origin::Broker,
                "cleanup.policy=compact",
                "",
                "log.cleanup.policy=",
                true,
            ),
            (
                Origin::Broker,
                "cleanup.policy=compact",
                "",
                "log.cleanup.policy=compact",
                false,
            ),
            (
                Origin::Default,
                "max.message.bytes=1048588",
                "",
                "message.max.bytes=2000000",
                false,
            ),
            (Origin::Default, "delete.retention.ms=9", "", "", false),
            (
                Origin::Default,
                "compression.type=producer",
                "",
                "compression.type=lz4",
                true,
            ),
        ] {
            let (mut copy, ours) = (copy(&source(origin, theirs), own), defaults(ours));
            copy.config.follow_defaults(&ours);
            assert_eq!(copy.config.overrides().count(), 1, "a copy keeps all");
            let mut config = promoted(&copy).config;
            config.follow_defaults(&ours);
            assert_eq!(
                config.overrides().count(),
                usize::from(stays),
                "{origin:?} {theirs}; {own}"
            );
        }
    }

    #[test]
    fn a_stand_in_counts_a_records_age_as_its_source_did_until_an_operator_chooses() {
        let (short, long) = (defaults("log.retention.hours=1"), defaults("log.retention.ms=-1"));
        for (origin, ages_from_append) in [(Origin::Default, true), (Origin::Broker, false)] {
            let topic = promoted(&copy(&source(origin, "retention.ms=604800000"), ""));
            assert_eq!(
                topic.config.over(&short).log(None).ages_from_append,
                ages_from_append
            );
            assert_eq!(topic.config.outdated_stand_ins(&long), ["retention.ms"]);
            let removed = altered(&topic, &Alteration::of([], &["retention.ms"]));
            assert_eq!(removed.config, TopicConfig::default());
            let config = altered(&topic, &Alteration::of(pairs("retention.ms=604800000"), &[])).config;
            assert!(
                config.outdated_stand_ins(&long).is_empty()
                    && !config.over(&short).log(None).ages_from_append
            );
        }
    }
}
