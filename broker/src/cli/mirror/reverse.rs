//! `ringfence mirror run --reverse`: makes this cluster's topics copies of the topics that were promoted from them.

mod parting;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use ringfence_client::PartitionId;
use ringfence_client::groups::Positions;
use ringfence_core::metadata::topic::command::{Alteration, MarkEdit, SettingsEdit};
use ringfence_core::mirror::{MAX_TRACKED_PARTITIONS, Mark, Reversal, Tails};
use ringfence_protocol::kafka::topics::Lineage;
use ringfence_protocol::native::Setting;

use super::copies::{Inventory, Writable};
use super::offsets::{Committer, GroupOffsets};
use super::partition::Shared;
use super::run::Choices;
use super::site::{self, Bound, Described, Layout, SiteError};
use super::topics::new_mark;
use super::{Target, some_of};
use crate::cli::topic_command;

/// The topics must have been unchanged for this long.
const QUIET: Duration = Duration::from_secs(1);
const TOPICS_AT_ONCE: usize = 16;
const PARTITIONS_AT_ONCE: usize = 4;

/// What makes one topic a copy.
pub(super) struct Turnabout {
    edit: SettingsEdit,
    /// The offsets that only this cluster has.
    pub(super) only_here: u64,
}

/// Why a topic is not reversed.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Refusal {
    /// Its applications are here, as when only other topics have failed over. It holds up none of those.
    #[error("{0}")]
    IsNewer(&'static str),
    #[error(transparent)]
    Obstacle(#[from] SiteError),
}

/// The selected topics that are writable here, and that the source has.
pub(super) struct Reversals {
    pub(super) topics: BTreeMap<String, Result<Turnabout, Refusal>>,
    /// The offsets that a group has passed or replaced at the source. It must not resume at them.
    outdated: GroupOffsets,
}

/// One of those topics in both clusters.
struct Pair<'a> {
    name: &'a String,
    here: (&'a Writable, &'a Described),
    there: (&'a Layout, &'a Described),
    /// The starts, the ends and the stable offsets here.
    bounds: [&'a Positions; 3],
}

impl Reversals {
    pub(super) async fn plan(
        (shared, choices): (&Shared, &Choices),
        layout: &Layout,
        inventory: &Inventory,
    ) -> site::Result<Reversals> {
        let (source, target) = (&shared.source, &shared.target.site);
        let names = Vec::from_iter(
            inventory
                .writable
                .keys()
                .filter(|it| layout.topics.contains_key(*it)),
        );
        let (own_layout, set) = (
            target.layout().await?,
            BTreeSet::from_iter(names.iter().map(|it| (*it).clone())),
        );
        let bounds = |bound| target.bounds(&own_layout, set.iter(), bound);
        let earlier = bounds(Bound::End).await;
        let (theirs, ours, offsets, own_offsets, ()) = tokio::join!(
            source.describe(&names),
            target.describe(&names),
            GroupOffsets::read(source, layout, &set),
            GroupOffsets::read(target, &own_layout, &set),
            tokio::time::sleep(if names.is_empty() { Duration::ZERO } else { QUIET })
        );
        if let Some(error) = offsets.error.as_ref().or(own_offsets.error.as_ref()) {
            return Err(SiteError(format!("the groups' offsets are unknown: {error}")));
        }
        let own_offsets = own_offsets.only(|it| choices.selection.has_group(it));
        let (theirs, ours, starts, ends) = (
            theirs?,
            ours?,
            bounds(Bound::Start).await,
            bounds(Bound::End).await,
        );
        let stable = bounds(Bound::Stable).await;
        let plan = async |name: &String| {
            let described = |all: &site::Descriptions| {
                all.get(name)
                    .cloned()
                    .unwrap_or_else(|| Err(SiteError("it is not described".to_owned())))
            };
            let pair = Pair {
                name,
                here: (&inventory.writable[name], &described(&ours)?),
                there: (layout, &described(&theirs)?),
                bounds: [&starts, &ends, &stable],
            };
            let lineage = pair.lineage(&inventory.cluster)?;
            pair.check_unused(&earlier, &own_offsets)?;
            Ok(pair.plan((shared, choices), lineage).await?)
        };
        let plans = stream::iter(&names).map(async |name| ((*name).clone(), plan(name).await));
        let topics: BTreeMap<_, _> = plans.buffered(TOPICS_AT_ONCE).collect().await;
        let outdated = own_offsets.all().filter(|(group, at, own)| {
            let is_replaced =
                offsets.set_aside(group, at).is_some() || offsets.offset(group, at) >= Some(*own);
            is_replaced && topics[&at.0].is_ok()
        });
        let outdated = outdated.collect();
        if topics.values().any(Result::is_ok) {
            shared.target.require_upgraded().await?;
        }
        Ok(Reversals { topics, outdated })
    }

    /// Changes nothing while any topic has an obstacle. Returns a line about each.
    pub(super) async fn carry_out(self, target: &Target) -> site::Result<Vec<String>> {
        let (mut obstacles, mut lines) = (String::new(), Vec::new());
        for (name, refusal) in self
            .topics
            .iter()
            .filter_map(|(name, it)| Some((name, it.as_ref().err()?)))
        {
            match refusal {
                Refusal::IsNewer(why) => lines.push(format!("'{name}' is not reversed: {why}")),
                Refusal::Obstacle(error) => obstacles.push_str(&format!("\n- {name}: {error}")),
            }
        }
        if !obstacles.is_empty() {
            return Err(SiteError(format!("nothing was reversed:{obstacles}")));
        }
        let turnabouts = self
            .topics
            .into_iter()
            .filter_map(|(name, it)| Some((name, it.ok()?)));
        let reversed = stream::iter(turnabouts).map(async |(name, it)| {
            let altered = topic_command::alter(&target.client, &name, Alteration::Settings(it.edit)).await;
            altered.map_err(|error| {
                SiteError(format!(
                    "'{name}' may not be reversed: {error}; repeat this command"
                ))
            })?;
            Ok(format!(
                "'{name}' is a read-only copy now; {} offset(s) of it exist only here",
                it.only_here
            ))
        });
        let reversed: site::Result<Vec<_>> = reversed.buffered(TOPICS_AT_ONCE).try_collect().await;
        lines.extend(reversed?);
        // If this is left undone, a promotion takes the higher offset.
        Committer::new(&target.site).delete(&self.outdated).await?;
        Ok(lines)
    }
}

impl Pair<'_> {
    /// That of the source's topic, if it is the later one of the two.
    fn lineage(&self, cluster: &str) -> Result<&Lineage, Refusal> {
        let ((topic, _), (layout, described)) = (self.here, self.there);
        let lineage = described
            .descent_from(cluster)
            .filter(|it| it.topic == topic.id.to_string());
        let original = layout.topics[self.name].id.to_string();
        let own = topic.promotion.as_ref().filter(|it| it.source.topic == original);
        Err(match (lineage, own) {
            (Some(theirs), own) if own.is_none_or(|it| it.turn < theirs.turn.cast_unsigned()) => match theirs.promoted_ms {
                0.. => return Ok(theirs),
                _ => Refusal::IsNewer("the source's topic is a copy of this one, and has not been promoted"),
            },
            (_, Some(_)) => Refusal::IsNewer("it was promoted from the source's topic, and so is the newer one; --reverse belongs to the other cluster"),
            _ => Refusal::Obstacle(SiteError(
                "the source's topic of that name does not descend from this one, or was promoted by 0.7.0; --exclude it, or save its records and delete it here".to_owned(),
            )),
        })
    }

    fn places(&self) -> impl Iterator<Item = (String, i32)> {
        (0..self.here.0.partitions).map(|index| (self.name.clone(), index.cast_signed()))
    }

    fn check_unused(&self, earlier: &Positions, offsets: &GroupOffsets) -> site::Result<()> {
        if self
            .places()
            .any(|at| earlier.get(&at) != self.bounds[1].get(&at))
        {
            return Err(SiteError(
                "it is still written to here; stop those producers".to_owned(),
            ));
        }
        // A copy takes no marker.
        if self
            .places()
            .any(|at| self.bounds[2].get(&at) != self.bounds[1].get(&at))
        {
            return Err(SiteError(
                "a transaction is open in it here; wait for its timeout, or use `ringfence transactions abort`".to_owned(),
            ));
        }
        let reads = |group: &&String| offsets.groups[*group].keys().any(|(topic, _)| topic == self.name);
        match some_of(offsets.active.iter().filter(reads)) {
            groups if groups.is_empty() => Ok(()),
            groups => Err(SiteError(format!(
                "these groups have members here: {groups}; stop those consumers, or name the groups with --exclude-groups"
            ))),
        }
    }

    async fn plan(
        &self,
        (shared, choices): (&Shared, &Choices),
        lineage: &Lineage,
    ) -> site::Result<Turnabout> {
        let ((topic, own), (layout, theirs)) = (self.here, self.there);
        let original = &layout.topics[self.name];
        let (count, their_count) = (topic.partitions as usize, original.partitions.len());
        if count > their_count {
            return Err(SiteError(format!(
                "it has {count} partitions here and {their_count} at the source; add them there with `ringfence topics add-partitions`"
            )));
        }
        if count > MAX_TRACKED_PARTITIONS {
            return Err(SiteError(format!(
                "it has more than {MAX_TRACKED_PARTITIONS} partitions; to copy it whole, save its records and delete it here"
            )));
        }
        let bounds = self
            .places()
            .map(|at| Some((*self.bounds[0].get(&at)?, *self.bounds[1].get(&at)?)));
        let bounds: Vec<_> = (bounds.collect::<Option<_>>())
            .ok_or_else(|| SiteError("a partition has no leader here; see `ringfence cluster`".to_owned()))?;
        // For its leaders.
        shared.target.client.topic(self.name).await?;
        let partings = stream::iter((0..).zip(&bounds)).map(|(index, span)| {
            let promoted_at = lineage.ends.get(index as usize).copied().unwrap_or(0);
            let here = PartitionId {
                topic: topic.id,
                index,
            };
            parting::find(shared, (layout, original), (here, *span), promoted_at)
        });
        let partings: Vec<_> = partings.buffered(PARTITIONS_AT_ONCE).try_collect().await?;
        let parted = |index: usize| partings[index];
        let kept = bounds.iter().enumerate().map(|(index, (start, _))| {
            (
                (*start).min(parted(index)).cast_unsigned(),
                parted(index).cast_unsigned(),
            )
        });
        let reversal = Reversal {
            turn: lineage.turn.cast_unsigned() + 1,
            kept: kept.collect(),
        };
        let mut mark = Mark {
            tails: Some(Tails::new(reversal.kept.iter().map(|it| it.1), None)),
            reversal: Some(reversal),
            ..new_mark((shared, choices), layout, original, &theirs.settings)
        };
        (mark.progress.since_ms, mark.progress.caught_up) = (lineage.promoted_ms, topic.partitions);
        let mut settings = theirs.settings.over(&own.settings);
        settings.extend(choices.config.iter().cloned());
        let beyond = bounds
            .iter()
            .enumerate()
            .map(|(index, (start, end))| (end - parted(index).max(*start)).cast_unsigned());
        Ok(Turnabout {
            only_here: beyond.sum(),
            edit: SettingsEdit {
                set: settings
                    .into_iter()
                    .map(|(key, value)| Setting { key, value })
                    .collect(),
                unset: Vec::new(),
                mark: Some(MarkEdit::Reverse(topic.id, Box::new(mark))),
            },
        })
    }
}
