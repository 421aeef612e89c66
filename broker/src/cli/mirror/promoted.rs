//! The writable topics that the source has too, and what only the source has of them.

use ringfence_client::groups::Positions;
use ringfence_core::mirror::{Gap, GapKind};

use super::copies::{Inventory, Writable};
use super::site::{Descriptions, Layout};
use super::some_of;

/// What has become of the source of a promoted topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Former {
    /// It has so many offsets beyond those that were copied.
    Writable(u64),
    /// It is a copy of the promoted topic now.
    Reversed,
    /// It has been promoted in turn, so the applications are there.
    Returned,
    Gone,
    Unknown,
}

impl Former {
    pub(super) fn label(self) -> &'static str {
        match self {
            Former::Writable(0) | Former::Gone | Former::Unknown => "promoted",
            Former::Writable(_) => GapKind::Promoted.label(),
            Former::Reversed => "promoted, and copied back",
            Former::Returned => "outdated",
        }
    }

    pub(super) fn only_at_source(self) -> Option<u64> {
        match self {
            Former::Writable(count) => Some(count),
            Former::Reversed | Former::Gone => Some(0),
            Former::Returned | Former::Unknown => None,
        }
    }
}

/// Both clusters, as far as their writable topics are concerned.
pub(super) struct Namesakes<'a> {
    pub(super) inventory: &'a Inventory,
    pub(super) layout: &'a Layout,
    pub(super) described: &'a Descriptions,
    pub(super) source_ends: &'a Positions,
}

impl Namesakes<'_> {
    /// `None` unless the topic was promoted from this source.
    pub(super) fn former(&self, name: &String, topic: &Writable) -> Option<Former> {
        let promotion = topic
            .promotion
            .as_ref()
            .filter(|it| it.source.cluster == self.layout.cluster)?;
        let Some(original) = self.layout.topics.get(name) else {
            return Some(Former::Gone);
        };
        let is_same = original.id.to_string() == promotion.source.topic;
        let later = self
            .descent(name, topic)
            .filter(|it| !is_same || it.turn.cast_unsigned() > promotion.turn);
        let beyond = |index: i32| {
            let copied = promotion.parting.ends.get(index as usize).filter(|_| is_same);
            let end = self.source_ends.get(&(name.clone(), index))?.cast_unsigned();
            Some(end.saturating_sub(copied.copied().unwrap_or(0)))
        };
        Some(match later {
            Some(lineage) if lineage.promoted_ms < 0 => Former::Reversed,
            Some(_) => Former::Returned,
            None => (original
                .partitions
                .iter()
                .map(|it| beyond(it.index))
                .sum::<Option<u64>>())
            .map_or(Former::Unknown, Former::Writable),
        })
    }

    /// Present if the source's topic is or was a copy of this one.
    fn descent(&self, name: &str, topic: &Writable) -> Option<&ringfence_protocol::kafka::topics::Lineage> {
        let lineage = self
            .described
            .get(name)?
            .as_ref()
            .ok()?
            .descent_from(&self.inventory.cluster)?;
        (lineage.topic == topic.id.to_string()).then_some(lineage)
    }

    /// Of the topics that should be protected.
    pub(super) fn gaps(&self, is_expected: impl Fn(&str) -> bool) -> Vec<Gap> {
        let (mut written, mut returned, mut unrelated) = (Vec::new(), Vec::new(), Vec::new());
        for (name, topic) in self
            .inventory
            .writable
            .iter()
            .filter(|(name, _)| is_expected(name))
        {
            match (self.former(name, topic), self.descent(name, topic)) {
                (Some(Former::Writable(count @ 1..)), _) => written.push(format!("{count} of '{name}'")),
                (Some(Former::Returned), _) => returned.push(name),
                (None, Some(lineage)) if lineage.promoted_ms >= 0 => returned.push(name),
                (None, None) if self.layout.topics.contains_key(name) => unrelated.push(name),
                _ => {}
            }
        }
        let gap = |kind, names: String, [before, after]: [&str; 2]| {
            (!names.is_empty()).then(|| Gap::new(kind, format!("{before}: {names}; {after}")))
        };
        let gaps = [
            gap(
                GapKind::Promoted,
                some_of(written),
                [
                    "the source has offsets that were not copied before the promotion, or written since",
                    "stop its producers, and read those records there. This ends once the mirror is reversed, or the source's topic is deleted",
                ],
            ),
            gap(
                GapKind::Topics,
                some_of(returned),
                [
                    "these topics have moved on to the source, and are outdated here",
                    "run the mirror with --reverse",
                ],
            ),
            gap(
                GapKind::Topics,
                some_of(unrelated),
                [
                    "these topics are writable here, and so do not get the records of the source",
                    "to copy them, stop their clients and delete them here, or else --exclude them",
                ],
            ),
        ];
        gaps.into_iter().flatten().collect()
    }
}
