//! The offsets from which MirrorMaker copies a promoted topic back to Kafka.

use ringfence_client::groups::Positions;

use super::offsets::{Committer, GroupOffsets};
use super::site::{self, Site};

/// They are stored as those of this consumer group.
pub(super) const GROUP: &str = "way-back";

pub(super) const STORED: &str =
    "the group 'way-back' has the promoted ends, from which MirrorMaker can copy back to Kafka";

pub(super) async fn store(target: &Site, ends: &Positions) -> site::Result<()> {
    let group = GROUP.to_owned();
    let offsets = GroupOffsets::from_iter(ends.iter().map(|(at, end)| (&group, at, *end)));
    Committer::new(target).commit(&offsets, -1).await
}

/// Stores those of `ends` that have expired, or were never stored. Returns whether there were any.
pub(super) async fn complete(target: &Site, mut ends: Positions) -> site::Result<bool> {
    if !ends.is_empty() {
        let stored = target.group_client().committed(GROUP).await;
        let stored = stored.map_err(|error| site::SiteError(error.to_string()))?;
        ends.retain(|at, _| !stored.contains_key(at));
    }
    store(target, &ends).await.map(|()| !ends.is_empty())
}
