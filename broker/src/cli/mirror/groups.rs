//! Where each group would resume after a promotion, if it has committed in a copy too.
//!
//! A group has read all below the higher of its two offsets, so it resumes there. That is wrong only while it reads at both sites.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_client::groups::{Positions, TopicPartition};
use ringfence_core::mirror::Drill;

use super::offsets::GroupOffsets;
use super::some_of;

/// The selected groups of both clusters.
#[derive(Default)]
pub(super) struct Groups {
    /// `None` if the source cannot be read.
    pub(super) there: Option<GroupOffsets>,
    pub(super) here: GroupOffsets,
    /// The source's other groups with offsets in the copied topics.
    pub(super) unselected: Vec<String>,
    /// Its end undoes what the groups commit here, unless they had moved before.
    pub(super) drill: Option<Drill>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    /// It has left the source, or only ever read here.
    Moved,
    /// It has left the copy, and gone on at the source.
    Overtaken,
    /// It has members where its offset is the lower one.
    Split,
}

impl Groups {
    /// Each offset that was committed here, and stays.
    fn relations(&self) -> impl Iterator<Item = (&String, &TopicPartition, Relation)> {
        let stays = |group| self.drill.as_ref().is_none_or(|it| it.moved.contains(group));
        self.here.all().filter_map(move |(group, at, own)| {
            let copied = self.here.set_aside(group, at).filter(|_| stays(group))?;
            let theirs = self
                .there
                .as_ref()
                .and_then(|it| it.offset(group, at))
                .unwrap_or(copied);
            let is_there = self.there.as_ref().is_some_and(|it| it.active.contains(group));
            let relation = match theirs.cmp(&own) {
                std::cmp::Ordering::Greater if self.here.active.contains(group) => Relation::Split,
                std::cmp::Ordering::Greater => Relation::Overtaken,
                std::cmp::Ordering::Less if is_there && theirs >= 0 => Relation::Split,
                _ => Relation::Moved,
            };
            Some((group, at, relation))
        })
    }

    fn names(&self, wanted: Relation) -> Option<String> {
        let found = self.relations().filter(|(.., it)| *it == wanted);
        Some(some_of(BTreeSet::from_iter(found.map(|(group, ..)| group)))).filter(|it| !it.is_empty())
    }

    /// By topic, the groups that would repeat or skip records.
    pub(super) fn split(&self) -> BTreeMap<&String, String> {
        let mut by_topic = BTreeMap::<_, BTreeSet<_>>::new();
        for (group, (topic, _), _) in self.relations().filter(|(.., it)| *it == Relation::Split) {
            by_topic.entry(topic).or_default().insert(group);
        }
        let describe = |(topic, groups)| {
            let message = format!(
                "these groups have read '{topic}' in both clusters, and would repeat or skip records after a promotion: {}; \
                 stop their consumers in one cluster. If that is this one, also run `ringfence groups delete-offsets GROUP --topic {topic}`; \
                 if they are independent, give the mirror --exclude-groups",
                some_of(groups)
            );
            (topic, message)
        };
        by_topic.into_iter().map(describe).collect()
    }

    /// The offsets committed here that a promotion replaces with the source's, which apply up to `ends`.
    pub(super) fn overtaken(&self, ends: &Positions) -> GroupOffsets {
        let found = self.relations().filter(|(group, at, it)| {
            *it == Relation::Overtaken && self.here.offset(group, at) < ends.get(*at).copied()
        });
        found.map(|(group, at, _)| (group, at, 0)).collect()
    }

    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let moved = self.names(Relation::Moved);
        let moved = moved.map(|it| {
            format!("these groups have moved, and keep the offsets that were committed here: {it}; if those came from a test, remove them with `ringfence groups delete-offsets`")
        });
        let overtaken = self.names(Relation::Overtaken).map(|it| {
            format!("these groups have committed here, but have read further at the source, where a promotion takes their offsets from: {it}")
        });
        moved.into_iter().chain(overtaken)
    }

    /// A deletion of offsets at the source is not followed, because absence deletes nothing.
    pub(super) fn only_here(&self) -> Option<String> {
        let there = self.there.as_ref()?;
        let copied = self
            .here
            .all()
            .filter(|(group, at, _)| self.here.set_aside(group, at).is_none());
        let only_here = copied.filter(|(group, at, _)| there.offset(group, at).is_none());
        let groups = Some(some_of(BTreeSet::from_iter(only_here.map(|(group, ..)| group))))
            .filter(|it| !it.is_empty())?;
        Some(format!(
            "these groups have offsets here that the source lacks: {groups}; if those were deleted there, use `ringfence groups delete-offsets`"
        ))
    }

    /// The source's offsets that copies with these ends do not have yet.
    pub(super) fn uncopied(&self, ends: &Positions) -> GroupOffsets {
        self.there
            .as_ref()
            .map(|it| it.lacking(ends, &self.here))
            .unwrap_or_default()
    }
}
