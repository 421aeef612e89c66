//! Counts and truncates the records that clients have written into a copy.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use ringfence_client::Offset;
use ringfence_client::groups::Positions;
use ringfence_core::metadata::topic::command::MarkEdit;
use ringfence_core::mirror::{COPIED_OFFSET, Gap, GapKind, LogState, TailEdit, TailStep};
use ringfence_protocol::native::ElectionKind;

use super::copies::{Inventory, TopicCopy};
use super::offsets::{Committer, GroupOffsets};
use super::site::{self, Bound, Layout, SiteError};
use super::{Target, some_of};
use crate::cli::topic_command;

const LOOKUPS_AT_ONCE: usize = 32;
const PAUSE: Duration = Duration::from_millis(100);
/// An election is repeated after the first, and a truncation that makes no progress is given up after the second.
const ELECTION_PAUSE: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(60);
/// Overlapping transactions can reach back without end. After so many steps, the whole partition is copied again.
const MAX_STEPS_BACK: u32 = 8;

/// The partitions that have a tail by these ends, each with the tail's first offset and its length.
pub(super) fn lengths(copy: &TopicCopy, ends: &Positions) -> Vec<(u32, Offset, u64)> {
    let starts = copy.mark.tails.iter().flat_map(|it| it.starts());
    let found = starts.filter_map(|(index, start)| {
        let length = ends.get(&copy.at(index))?.cast_unsigned().checked_sub(start.0)?;
        (length > 0).then_some((index, start, length))
    });
    found.collect()
}

/// Such as `7 offset(s) (partition 0 from offset 12)`.
pub(super) fn describe(lengths: &[(u32, Offset, u64)]) -> String {
    let places = some_of(
        lengths
            .iter()
            .map(|(index, start, _)| format!("partition {index} from offset {start}")),
    );
    format!(
        "{} offset(s) ({places})",
        lengths.iter().map(|it| it.2).sum::<u64>()
    )
}

/// That of a reversed topic. A drill has its own.
pub(super) fn gap(copy: &TopicCopy, ends: &Positions) -> Option<Gap> {
    let (name, tails) = (
        &copy.name,
        copy.mark.tails.as_ref().filter(|it| it.drill.is_none())?,
    );
    let lengths = lengths(copy, ends);
    Some(match lengths.first() {
        _ if tails
            .starts()
            .any(|(index, _)| tails.condemned_from(index).is_some()) =>
        {
            Gap::new(
                GapKind::Diverged,
                format!(
                    "the truncation of '{name}' has not ended; unless it is running, repeat `ringfence mirror resync {name}`"
                ),
            )
        }
        Some((index, start, _)) => Gap::new(
            GapKind::Diverged,
            format!(
                "only this cluster has {} of '{name}', and those partitions are not copied until you decide. Save the records of each partition, as with \
                 `ringfence consume {name} --partition {index} --from {start} --json`, and then delete them with `ringfence mirror resync {name}`",
                describe(&lengths)
            ),
        ),
        None => Gap::new(
            GapKind::Stalled,
            format!("'{name}' is reversed, but not copied yet; check that `ringfence mirror run` is running"),
        ),
    })
}

pub(super) async fn edit(target: &Target, copy: &TopicCopy, edit: TailEdit) -> site::Result<()> {
    let edit = MarkEdit::Tails(copy.tail_edits, edit);
    Ok(topic_command::mark(&target.client, &copy.name, edit, None).await?)
}

/// What each partition with a tail needs, with the start of its log. Those whose leader does not tell are left out.
async fn steps(target: &Target, layout: &Layout, copy: &TopicCopy) -> Vec<(u32, Offset, TailStep)> {
    let Some(tails) = &copy.mark.tails else {
        return Vec::new();
    };
    // For its current leaders. Without them, no partition tells its end.
    _ = target.client.topic(&copy.name).await;
    let bounds = |bound| target.site.bounds(layout, [&copy.name].into_iter(), bound);
    let (starts, ends) = (bounds(Bound::Start).await, bounds(Bound::End).await);
    // No transaction is open where a drill begins.
    let stable = if tails.drill.is_some() { ends.clone() } else { bounds(Bound::Stable).await };
    let step = async |(index, tail): (u32, Offset)| {
        let [start, committed, stable] =
            [&starts, &ends, &stable].map(|it| Some(Offset(it.get(&copy.at(index))?.cast_unsigned())));
        let (start, committed) = (start?, committed?);
        let end = if committed > tail {
            committed
        } else {
            target
                .client
                .log_end(copy.partition(index), committed)
                .await
                .ok()?
        };
        let stable = if end > tail { end } else { Some(stable?).filter(|it| *it < committed).unwrap_or(end) };
        Some((
            index,
            start,
            tails.next_step(index, LogState { start, end, stable })?,
        ))
    };
    let found: Vec<_> = stream::iter(tails.starts())
        .map(step)
        .buffered(LOOKUPS_AT_ONCE)
        .collect()
        .await;
    found.into_iter().flatten().collect()
}

/// Lets the partitions of a reversed topic be copied that have no tail after all. Returns whether there were any.
pub(super) async fn release_empty(target: &Target, layout: &Layout, copy: &TopicCopy) -> site::Result<bool> {
    let steps = steps(target, layout, copy).await.into_iter();
    let empty = Vec::from_iter(
        steps
            .filter(|(.., it)| *it == TailStep::Release)
            .map(|(index, ..)| index),
    );
    if empty.is_empty() {
        return Ok(false);
    }
    edit(target, copy, TailEdit::Release(empty)).await.map(|()| true)
}

/// Condemns the tails of the partitions that `is_chosen`. That also ends the writes of a drill.
pub(super) async fn condemn(
    target: &Target,
    copy: &TopicCopy,
    is_chosen: impl Fn(u32) -> bool,
) -> site::Result<()> {
    let mut result = Ok(());
    // The running mirror may edit the tails meanwhile.
    for _ in 0..3 {
        let copy = current(target, copy).await?;
        let starts = copy
            .mark
            .tails
            .iter()
            .flat_map(|it| it.starts())
            .filter(|(index, _)| is_chosen(*index));
        let starts = Vec::from_iter(starts.map(|(index, start)| (index, start.0)));
        result = if starts.is_empty() {
            Ok(())
        } else {
            edit(target, &copy, TailEdit::Condemn(starts)).await
        };
        if result.is_ok() {
            break;
        }
    }
    result
}

/// The offsets that lie in condemned tails, each with where that begins.
pub(super) fn offsets_in_tails(offsets: &GroupOffsets, starts: &Positions) -> GroupOffsets {
    let beyond = offsets
        .all()
        .filter_map(|(group, at, offset)| Some((group, at, *starts.get(at).filter(|it| offset > **it)?)));
    beyond.collect()
}

/// Those groups would skip the records that take the tails' place.
pub(super) async fn rewind(
    target: &Target,
    offsets: &GroupOffsets,
    present: &GroupOffsets,
) -> site::Result<()> {
    let mut committer = Committer::new(&target.site);
    // The mirror would replace a copied offset with the source's, which may be from before the group moved.
    for (kind, is_own) in [(-1, true), (COPIED_OFFSET, false)] {
        let chosen = offsets
            .all()
            .filter(|(group, at, _)| present.set_aside(group, at).is_some() == is_own);
        committer.commit(&chosen.collect(), kind).await?;
    }
    Ok(())
}

async fn current(target: &Target, copy: &TopicCopy) -> site::Result<TopicCopy> {
    let found = Inventory::read_copy(&target.client, &copy.name)
        .await?
        .filter(|it| it.id == copy.id);
    found.ok_or_else(|| SiteError(format!("'{}' is no longer that copy", copy.name)))
}

/// Returns once the condemned tails are gone, and their partitions can be copied again.
pub(super) async fn truncate(target: &Target, copy: &TopicCopy) -> site::Result<()> {
    let (mut steps_back, mut elected) = (BTreeMap::<u32, u32>::new(), None::<Instant>);
    let (mut seen, mut failure) = ((copy.tail_edits, Instant::now()), None);
    loop {
        let copy = current(target, copy).await?;
        let is_condemned = |index: &u32| {
            copy.mark
                .tails
                .as_ref()
                .is_some_and(|it| it.condemned_from(*index).is_some())
        };
        let left = Vec::from_iter((0..copy.partitions).filter(is_condemned));
        if left.is_empty() {
            return Ok(());
        }
        if seen.0 != copy.tail_edits {
            (seen, elected) = (
                (copy.tail_edits, Instant::now()),
                elected.filter(|_| steps_back.is_empty()),
            );
        } else if seen.1.elapsed() > PATIENCE {
            return Err(unfinished(&copy, &left, failure));
        }
        let (mut to_elect, mut earlier, mut done) = (Vec::new(), Vec::new(), Vec::new());
        for (index, start, step) in steps(target, &target.site.layout().await?, &copy).await {
            match step {
                TailStep::Elect => to_elect.push(index),
                TailStep::Condemn(from) => {
                    let count = steps_back.entry(index).and_modify(|it| *it += 1).or_insert(1);
                    earlier.push((index, if *count > MAX_STEPS_BACK { start.0 } else { from.0 }));
                }
                TailStep::Release => done.push(index),
                TailStep::Decide(_) => {}
            }
        }
        if !to_elect.is_empty() && elected.is_none_or(|it| it.elapsed() > ELECTION_PAUSE) {
            failure = target
                .client
                .elect(ElectionKind::Truncating, &copy.name, to_elect)
                .await
                .err()
                .map(Into::into);
            elected = Some(Instant::now());
        }
        let change = if earlier.is_empty() {
            (!done.is_empty()).then_some(TailEdit::Release(done))
        } else {
            Some(TailEdit::Condemn(earlier))
        };
        match change {
            Some(change) => failure = edit(target, &copy, change).await.err(),
            None => tokio::time::sleep(PAUSE).await,
        }
    }
}

fn unfinished(copy: &TopicCopy, left: &[u32], failure: Option<SiteError>) -> SiteError {
    let cause = failure.map_or_else(
        || "each needs a leader of this release with enough in-sync replicas, and one with transactions reads its whole log first".to_owned(),
        |it| it.0,
    );
    SiteError(format!(
        "these partitions of '{}' are not truncated yet: {}; {cause}; see `ringfence cluster`, and repeat this command",
        copy.name,
        some_of(left)
    ))
}
