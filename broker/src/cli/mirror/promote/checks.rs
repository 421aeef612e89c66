//! What stands in the way of a promotion. The command and its dry run both decide by this alone.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use ringfence_client::groups::Positions;
use ringfence_core::mirror::{Gap, GapKind};

use crate::cli::mirror::access::Differences;
use crate::cli::mirror::deleted::Deleted;
use crate::cli::mirror::offsets::GroupOffsets;
use crate::cli::mirror::selection::idle;
use crate::cli::mirror::site::{self, Bound};
use crate::cli::mirror::some_of;
use crate::cli::mirror::survey::{Subject, Survey};

/// The source must have been unchanged for this long.
const QUIET: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Objection {
    pub(super) check: &'static str,
    pub(super) message: String,
}

impl Objection {
    pub(super) fn new(check: &'static str, message: String) -> Objection {
        Objection { check, message }
    }
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", self.check, self.message)
    }
}

/// The check that a gap fails, if any. The lag is measured here, and ACLs have an option of their own.
fn check_of(gap: &Gap) -> Option<&'static str> {
    match gap.kind {
        GapKind::Stopped | GapKind::Drill | GapKind::Diverged | GapKind::Records => Some("records"),
        GapKind::Unknown => Some("source"),
        GapKind::Offsets => Some("groups"),
        GapKind::Topics => Some("topics"),
        GapKind::Stale | GapKind::Failing | GapKind::Stalled | GapKind::CatchingUp => None,
        GapKind::Settings | GapKind::Promoted | GapKind::Acls | GapKind::Quotas => None,
    }
}

/// What clients have done at the source until it had these ends and offsets.
fn changes_between(survey: &Survey<'_>, ends: &Positions, offsets: &GroupOffsets) -> Vec<Objection> {
    let (Ok(earlier), Some(earlier_offsets)) = (&survey.source, &survey.groups.there) else {
        return Vec::new();
    };
    let copies = survey
        .copies
        .iter()
        .filter(|it| it.original(&earlier.layout).is_ok());
    let has_grown = |at| {
        earlier
            .ends
            .get(&at)
            .zip(ends.get(&at))
            .is_some_and(|(before, after)| before != after)
    };
    let written = some_of(
        copies
            .filter(|copy| (0..copy.partitions).any(|it| has_grown(copy.at(it))))
            .map(|it| &it.name),
    );
    let committing = offsets
        .groups
        .iter()
        .filter(|(group, it)| earlier_offsets.groups.get(*group) != Some(it));
    let committing = some_of(committing.map(|(group, _)| group));
    let producers = (!written.is_empty()).then(|| {
        Objection::new(
            "producers",
            format!("the source is still written to: {written}; stop those producers"),
        )
    });
    let consumers = (!committing.is_empty()).then(|| {
        Objection::new(
            "consumers",
            format!("groups still commit at the source: {committing}; stop their consumers"),
        )
    });
    producers.into_iter().chain(consumers).collect()
}

pub(super) struct Checks<'a> {
    subject: Subject<'a>,
    pub(super) survey: Survey<'a>,
    pub(super) deleted: Deleted,
    /// What clients have done at the source just before the survey.
    changes: Vec<Objection>,
}

impl<'a> Checks<'a> {
    pub(super) async fn make(subject: Subject<'a>) -> site::Result<Checks<'a>> {
        let (first, ()) = tokio::join!(Survey::take(subject), tokio::time::sleep(QUIET));
        let (mut survey, mut changes, mut deleted) = (first?, Vec::new(), Deleted::default());
        if survey.source.is_ok() {
            let first = std::mem::replace(&mut survey, Survey::take(subject).await?);
            if let (Ok(reading), Some(offsets)) = (&survey.source, &survey.groups.there) {
                changes = changes_between(&first, &reading.ends, offsets);
                deleted = Deleted::find(
                    &subject.target.client,
                    survey.copies.iter().copied(),
                    &reading.starts,
                    &survey.ends,
                )
                .await;
            }
        }
        Ok(Checks {
            subject,
            survey,
            deleted,
            changes,
        })
    }

    /// What clients have done at the source since the checks.
    pub(super) async fn changes_since(&self) -> site::Result<Vec<Objection>> {
        let (survey, source) = (&self.survey, self.subject.source);
        if survey.source.is_err() {
            return Ok(Vec::new());
        }
        let layout = source.layout().await?;
        let names = survey
            .copies
            .iter()
            .filter(|it| it.original(&layout).is_ok())
            .map(|it| &it.name);
        let (ends, offsets) = tokio::join!(
            source.bounds(&layout, names, Bound::End),
            survey.offsets_there(&layout)
        );
        Ok(changes_between(survey, &ends, &offsets))
    }

    /// Those of the copies, as far as they have their source's records.
    pub(super) fn ends(&self, all: &Positions) -> Positions {
        let copies = self.survey.copies.iter();
        let ends = copies.flat_map(|copy| {
            (0..copy.partitions).filter_map(|index| {
                Some((copy.at(index), copy.shared_end(index, *all.get(&copy.at(index))?)))
            })
        });
        ends.collect()
    }

    pub(super) fn access(&self) -> Option<&Differences> {
        self.survey.source.as_ref().ok().map(|it| &it.access)
    }

    pub(super) fn is_from_ringfence(&self) -> bool {
        self.survey
            .reports(|_| Vec::new())
            .iter()
            .any(|it| it.is_from_ringfence)
    }

    /// Also those that a more serious one explains, because each is waived by itself.
    fn gaps(&self) -> BTreeSet<Gap> {
        let (survey, unknown) = (&self.survey, self.access().map_or(&[][..], |it| &it.unknown));
        let assessed = survey.assessments().into_iter().flat_map(|(_, it)| it.gaps);
        let found = survey
            .reports(|_| Vec::new())
            .into_iter()
            .flat_map(|it| it.gaps)
            .filter(|it| it.kind == GapKind::Unknown);
        let others = survey
            .gaps_as_reported()
            .into_iter()
            .filter(|it| !unknown.contains(&it.message));
        assessed.chain(found).chain(others).collect()
    }

    pub(super) fn objections(&self) -> Vec<Objection> {
        let survey = &self.survey;
        let gaps = self
            .gaps()
            .into_iter()
            .filter_map(|it| Some(Objection::new(check_of(&it)?, it.message)));
        let lags = survey.assessments().into_iter().filter_map(|(copy, it)| {
            let (name, lag) = (&copy.name, it.lag.filter(|it| *it > 0)?);
            Some(Objection::new(
                "lag",
                format!("'{name}' lacks {lag} offset(s) of its source; wait for `ringfence mirror run`"),
            ))
        });
        let open = survey
            .open_transactions()
            .map(|it| Objection::new("transactions", it));
        let all = self
            .changes
            .iter()
            .cloned()
            .chain(gaps)
            .chain(lags)
            .chain(open)
            .chain(self.groups_ahead())
            .chain(self.typos());
        all.collect()
    }

    fn typos(&self) -> Option<Objection> {
        let Subject {
            inventory, expected, ..
        } = self.subject;
        let names = inventory
            .all_copies()
            .map(|it| &it.name)
            .chain(inventory.writable.keys());
        let patterns = Some(some_of(idle(&expected.asked.topics, names))).filter(|it| !it.is_empty())?;
        let message =
            format!("these --topics match no topic here: {patterns}; correct them, or leave them out");
        Some(Objection::new("topics", message))
    }

    fn groups_ahead(&self) -> Option<Objection> {
        let (survey, reading) = (&self.survey, self.survey.source.as_ref().ok()?);
        let is_ahead = |(_, at, offset): &(_, &_, i64)| {
            survey
                .ends
                .get(*at)
                .is_some_and(|end| offset > end && Some(end) < reading.ends.get(*at))
        };
        let ahead = survey.groups.there.as_ref()?.all().filter(is_ahead);
        let groups =
            Some(some_of(BTreeSet::from_iter(ahead.map(|(group, ..)| group)))).filter(|it| !it.is_empty())?;
        let message =
            format!("these groups have read beyond the copies, and would resume at their ends: {groups}");
        Some(Objection::new("groups", message))
    }

    pub(super) fn notes(&self) -> Vec<String> {
        let survey = &self.survey;
        let active = survey
            .groups
            .there
            .as_ref()
            .map(|it| some_of(&it.active))
            .filter(|it| !it.is_empty());
        let members = active.map(|it| {
            format!("these groups still have members at the source, whose later commits are not copied: {it}")
        });
        let gaps = self
            .gaps()
            .into_iter()
            .filter(|it| matches!(it.kind, GapKind::Settings | GapKind::Promoted));
        let unselected = Some(some_of(&survey.groups.unselected)).filter(|it| !it.is_empty());
        let unselected =
            unselected.map(|it| format!("these groups are not selected, and get no offsets here: {it}"));
        let groups = members
            .into_iter()
            .chain(unselected)
            .chain(survey.groups.notes())
            .chain(survey.groups.only_here());
        groups
            .chain(gaps.map(|it| it.message))
            .chain(survey.settings_notes())
            .collect()
    }
}
