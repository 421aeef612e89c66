//! Which changes of a topic's settings delete records.

use super::live::Overrides;
use super::topic::{TOPIC_KEYS, TopicKey};
use super::{TopicConfig, TopicConfigError, TopicSettings, agreement};

pub(crate) const TOPIC_DELETION: &str = "delete.topic.enable";

/// How a change of a setting can delete records that are stored already. Every topic setting declares it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletes {
    Never,
    /// A lower value expires more records.
    ByAge,
    BySize,
    /// It turns retention or compaction on.
    ByPolicy,
    /// A lower value lets the cleaner remove more, or begin earlier.
    ByCompaction,
    /// A lower value seals the active segment, which retention and compaction have spared.
    ByRolling,
    /// It decides whether new records expire by the object or by the segment.
    ByUploading,
    /// The same, and turning it off empties the bucket.
    ByTiering,
    /// It lets a replica that lacks records lead an offline partition.
    ByElection,
}

impl Deletes {
    pub(super) fn is_limit(self) -> bool {
        match self {
            Deletes::ByAge | Deletes::BySize | Deletes::ByPolicy | Deletes::ByCompaction => true,
            Deletes::Never
            | Deletes::ByRolling
            | Deletes::ByUploading
            | Deletes::ByTiering
            | Deletes::ByElection => false,
        }
    }
}

/// The topic settings whose change can delete records.
pub fn deleting_keys() -> impl Iterator<Item = &'static str> {
    TOPIC_KEYS
        .iter()
        .filter(|row| row.deletes != Deletes::Never)
        .map(|row| row.name)
}

/// Those of them that say what retention and compaction keep.
pub fn limit_keys() -> impl Iterator<Item = &'static str> {
    TOPIC_KEYS
        .iter()
        .filter(|row| row.deletes.is_limit())
        .map(|row| row.name)
}

/// The deletions that a change starts in one topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tightening {
    pub retention_ms: Option<u64>,
    pub retention_bytes: Option<u64>,
    /// Compaction may remove records or tombstones that it had to keep.
    pub compacts: bool,
    pub empties_bucket: bool,
    pub elects_unclean: bool,
    pub deletes_topic: bool,
    /// The topic's size includes what it has in the bucket.
    pub is_tiered: bool,
    /// Its leaders try to upload their newest records before they delete them.
    pub uploads_first: bool,
}

/// What a topic's values have its logs do.
struct Rules {
    retention_ms: Option<u64>,
    retention_bytes: Option<u64>,
    compacts: bool,
    is_tiered: bool,
    uploads: bool,
}

impl Rules {
    fn of(values: &Overrides) -> Result<Rules, TopicConfigError> {
        let config = TopicConfig::new(deleting_keys().filter_map(|key| Some((key, &**values.get(key)?))))?;
        let settings = config.over(&TopicSettings::default());
        let cleanup = settings.cleanup();
        Ok(Rules {
            retention_ms: settings.retention_ms.filter(|_| cleanup.deletes),
            retention_bytes: settings.retention_bytes.filter(|_| cleanup.deletes),
            compacts: cleanup.compacts,
            is_tiered: config.tier().is_enabled,
            uploads: config.tier().is_enabled && !config.tier().is_copy_disabled,
        })
    }
}

/// Whether a setting gets a value that keeps less.
fn is_lowered(row: &TopicKey, before: &Overrides, after: &Overrides) -> bool {
    let rank = |values: &Overrides| {
        agreement::rule(row.name)?.rank_of(values.get(row.name).map_or(row.default, String::as_str))
    };
    before.get(row.name) != after.get(row.name) && rank(after) < rank(before)
}

impl Tightening {
    /// `None` if the change of these values deletes nothing, whatever the topic holds.
    pub(super) fn between(
        before: &Overrides,
        after: &Overrides,
    ) -> Result<Option<Tightening>, TopicConfigError> {
        let (old, new, mut it) = (Rules::of(before)?, Rules::of(after)?, Tightening::default());
        let (mut by_age, mut by_size, mut by_compaction, mut by_all) = (false, false, false, false);
        for row in TOPIC_KEYS {
            let is_lowered = is_lowered(row, before, after);
            match row.deletes {
                Deletes::Never => {}
                Deletes::ByAge => by_age |= is_lowered,
                Deletes::BySize => by_size |= is_lowered,
                Deletes::ByPolicy => {
                    by_age |= old.retention_ms.is_none();
                    by_size |= old.retention_bytes.is_none();
                    by_compaction |= !old.compacts;
                }
                Deletes::ByCompaction => by_compaction |= is_lowered,
                Deletes::ByRolling => by_all |= is_lowered,
                Deletes::ByUploading => by_all |= old.uploads != new.uploads,
                Deletes::ByTiering => it.empties_bucket = old.is_tiered && !new.is_tiered,
                Deletes::ByElection => it.elects_unclean |= is_lowered,
            }
        }
        it.retention_ms = new.retention_ms.filter(|_| by_age || by_all);
        it.retention_bytes = new.retention_bytes.filter(|_| by_size || by_all);
        it.compacts = new.compacts && (by_compaction || by_all);
        Ok((it != Tightening::default()).then_some(Tightening {
            is_tiered: old.is_tiered,
            ..it
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Key;

    /// Otherwise one broker's file would decide what its replicas delete.
    #[test]
    fn brokers_agree_on_every_default_that_can_delete() {
        for key in deleting_keys().filter(|key| Key::defaults_of(key).next().is_some()) {
            assert!(agreement::rule(key).is_some(), "{key}");
        }
    }

    #[test]
    fn every_setting_that_can_delete_has_a_change_that_is_reported() {
        let samples = ["0", "1", "4096", "true", "false", "compact", "delete"];
        let values = |base: (&str, &str), key: &str, value: &str| {
            Overrides::from([base, (key, value)].map(|(key, value)| (key.into(), value.into())))
        };
        for row in TOPIC_KEYS {
            let bases = [
                ("cleanup.policy", "compact,delete"),
                ("remote.storage.enable", "true"),
            ];
            let is_reported = bases.into_iter().any(|base| {
                let all = || {
                    samples
                        .into_iter()
                        .chain([row.default])
                        .map(|value| values(base, row.name, value))
                };
                all().any(|old| all().any(|new| matches!(Tightening::between(&old, &new), Ok(Some(_)))))
            });
            assert_eq!(is_reported, row.deletes != Deletes::Never, "{}", row.name);
        }
    }
}
