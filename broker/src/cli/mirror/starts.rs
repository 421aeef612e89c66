//! Compares where a copy and its source begin.

use ringfence_client::Offset;
use ringfence_client::groups::Positions;

use super::copies::TopicCopy;
use super::site::{Bound, Layout, Site};

/// The log starts of both clusters.
#[derive(Debug, Default)]
pub(super) struct Starts {
    pub(super) there: Positions,
    pub(super) here: Positions,
}

impl Starts {
    /// The copies go first. They expire what their source has deleted, which in the other order would look like a loss.
    pub(super) async fn read<'a>(
        (source, there): (&Site, &Layout),
        (target, here): (&Site, &Layout),
        copies: impl Iterator<Item = &'a TopicCopy> + Clone,
    ) -> Starts {
        // The offsets of a topic that was created again say nothing of its copy.
        let names = copies.filter(|it| it.original(there).is_ok()).map(|it| &it.name);
        let here = target.bounds(here, names.clone(), Bound::Start).await;
        let there = source.bounds(there, names, Bound::Start).await;
        Starts { there, here }
    }

    /// The starts of each partition at the source and here, unless one is unknown.
    pub(super) fn of(&self, copy: &TopicCopy) -> Option<Vec<(Offset, Offset)>> {
        let pair = |index: u32| {
            let at = (copy.name.clone(), index.cast_signed());
            let [there, here] =
                [&self.there, &self.here].map(|it| Some(Offset(it.get(&at)?.cast_unsigned())));
            there.zip(here)
        };
        (0..copy.partitions).map(pair).collect()
    }

    /// The offsets that the source has below the copy's start.
    pub(super) fn lacking(&self, copy: &TopicCopy) -> Option<u64> {
        let starts = (0..).zip(self.of(copy)?);
        // What had expired here before a reversal was the topic's to delete.
        let lacking =
            starts.map(|(index, (there, here))| here.0.saturating_sub(there.max(copy.mark.kept(index).0).0));
        Some(lacking.sum())
    }

    pub(super) fn describe_lacking(&self, copy: &TopicCopy) -> Option<String> {
        let (name, lacking) = (&copy.name, self.lacking(copy).filter(|it| *it > 0)?);
        let first = if copy.seen().looser(&copy.settings).is_empty() {
            ""
        } else {
            "give it the source's settings with `ringfence topics alter`, and "
        };
        Some(format!(
            "'{name}' has deleted {lacking} offset(s) that its source still has; {first}copy it again with `ringfence mirror resync`"
        ))
    }
}
