//! What would be missing if the source were lost now. Commands, metrics, health and the console all show this.
//!
//! Whoever reaches both clusters makes a [`Report`]: a command for itself, and the running mirror for the brokers.

use std::collections::BTreeMap;

use ringfence_protocol::health::{Impact, Problem, Subject};
use serde::{Deserialize, Serialize};

use super::Mark;

/// Health does not mention a first catch-up that is shorter.
const LONG_CATCH_UP_MS: i64 = 120_000;
/// An open transaction is the cause of a stale copy once it has held records back for this long.
const HELD_BACK_MS: i64 = 30_000;

/// The most serious first. Each of those up to `CatchingUp` explains the later ones of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapKind {
    Stopped,
    Drill,
    /// It has records that its source lacks.
    Diverged,
    Stale,
    /// The mirror's attempts have failed for a while.
    Failing,
    Stalled,
    Unknown,
    CatchingUp,
    /// It has deleted records that its source has.
    Records,
    Offsets,
    Settings,
    /// Topics or partitions without a copy.
    Topics,
    /// The source of a promoted topic is still written to.
    Promoted,
    Acls,
    Quotas,
}

impl GapKind {
    pub const ALL: [GapKind; 15] = {
        use GapKind::*;
        [
            Stopped, Drill, Diverged, Stale, Failing, Stalled, Unknown, CatchingUp, Records, Offsets,
            Settings, Topics, Promoted, Acls, Quotas,
        ]
    };

    /// The state of a copy that has this gap.
    pub fn label(self) -> &'static str {
        match self {
            GapKind::Stopped => "stopped",
            GapKind::Drill => "drill",
            GapKind::Diverged => "diverged",
            GapKind::Stale => "stale",
            GapKind::Failing => "failing",
            GapKind::Stalled => "stalled",
            GapKind::Unknown => "unknown",
            GapKind::CatchingUp => "catching up",
            GapKind::Records => "lacks records",
            GapKind::Offsets => "lacks offsets",
            GapKind::Settings => "lacks settings",
            GapKind::Topics => "lacks partitions",
            GapKind::Promoted => "written after promotion",
            GapKind::Acls => "lacks ACLs",
            GapKind::Quotas => "lacks quotas",
        }
    }

    fn is_about_copying(self) -> bool {
        self <= GapKind::CatchingUp
    }
}

/// Something that is not protected, or not known to be.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Gap {
    pub kind: GapKind,
    /// The cause and the remedy.
    pub message: String,
}

impl Gap {
    pub fn new(kind: GapKind, message: impl Into<String>) -> Gap {
        let message = message.into();
        Gap { kind, message }
    }
}

/// What a mirror is told to copy. All but `access` are regular expressions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scope {
    pub topics: Vec<String>,
    pub exclude: Vec<String>,
    pub groups: Vec<String>,
    pub exclude_groups: Vec<String>,
    pub access: bool,
}

/// What concerns a whole mirror. The first of its copies has it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorReport {
    pub scope: Scope,
    /// It has reported again by then.
    pub due_ms: i64,
    pub gaps: Vec<Gap>,
    /// Its lasting errors, by the kind of gap that they cause.
    pub errors: Vec<Gap>,
}

/// What a comparison of a copy with its source has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// 0 if there was none.
    pub made_ms: i64,
    /// A running mirror has made another by then.
    pub due_ms: i64,
    /// The offsets that the source has beyond the copy.
    pub lag: Option<u64>,
    pub gaps: Vec<Gap>,
    /// The mirror's lasting errors with this copy, by the kind of gap that they cause.
    pub errors: Vec<Gap>,
    pub is_from_ringfence: bool,
    pub mirror: Option<MirrorReport>,
}

/// The verdict on one copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assessment {
    pub lag: Option<u64>,
    /// The most serious first.
    pub gaps: Vec<Gap>,
    /// An upper bound of the time since it was last complete.
    pub behind_ms: Option<i64>,
}

impl Assessment {
    /// Joins what the copy's mark says with what `found` has.
    pub fn of(name: &str, mark: &Mark, found: &Report, now_ms: i64) -> Assessment {
        let mut gaps = Vec::from_iter(of_mark(name, mark, found, now_ms));
        gaps.extend(found.gaps.iter().cloned());
        gaps.sort();
        gaps.dedup();
        if let Some(first) = gaps.first().map(|it| it.kind) {
            gaps.retain(|it| it.kind == first || !it.kind.is_about_copying());
        }
        let behind_ms = match found.lag {
            Some(0) if gaps.iter().all(|it| !it.kind.is_about_copying()) => Some(0),
            _ => mark.complete_ms().map(|ms| (now_ms - ms).max(0)),
        };
        Assessment {
            lag: found.lag,
            gaps,
            behind_ms,
        }
    }

    /// By what the mirror has reported last. Once that is overdue, its lag says nothing.
    pub fn reported(name: &str, mark: &Mark, now_ms: i64) -> Assessment {
        let mut assessment = Assessment::of(name, mark, &mark.report, now_ms);
        if mark.is_report_overdue(now_ms) {
            assessment.lag = None;
        }
        assessment
    }

    pub fn worst(&self) -> Option<GapKind> {
        self.gaps.first().map(|it| it.kind)
    }

    pub fn state(&self) -> &'static str {
        let without_gap = if self.lag == Some(0) { "complete" } else { "copying" };
        self.worst().map_or(without_gap, GapKind::label)
    }
}

fn of_mark(name: &str, mark: &Mark, found: &Report, now_ms: i64) -> impl Iterator<Item = Gap> {
    let progress = &mark.progress;
    let error = |kind| {
        found
            .errors
            .iter()
            .find(|it| it.kind == kind)
            .map(|it| &*it.message)
    };
    let detail = error(GapKind::Stopped)
        .map(|it| format!(" ({it})"))
        .unwrap_or_default();
    let stopped = progress.stopped.iter();
    let stopped = stopped.map(move |it| Gap::new(GapKind::Stopped, it.describe(name) + &detail));
    let failure = error(GapKind::Failing);
    let failing = failure.map(|it| {
        Gap::new(
            GapKind::Failing,
            format!("the mirror cannot copy '{name}', because {it}"),
        )
    });
    let drill = mark.drill().map(|it| {
        let is = if it.is_ending { "is still in a drill that has begun to end" } else { "is in a drill" };
        let message = format!(
            "'{name}' {is}, so its source's new records are not copied; run `ringfence mirror drill end`"
        );
        Gap::new(GapKind::Drill, message)
    });
    let stale = mark.is_stale(now_ms).then(|| {
        let is_held_back = progress.complete_ms.is_some_and(|it| progress.since_ms - it > HELD_BACK_MS);
        let cause = match failure {
            _ if mark.is_report_overdue(now_ms) => {
                "no mirror attends to it; check that `ringfence mirror run` is running, and that its --topics select it"
            }
            Some(failure) => failure,
            None if is_held_back => {
                "an open transaction at the source holds its later records back; end that transaction there"
            }
            None => "the mirror copies more slowly than the source grows; check its link, its CPU and the quotas",
        };
        let message = format!("the copy '{name}' has not been complete for minutes, because {cause}");
        Gap::new(GapKind::Stale, message)
    });
    let is_new = progress.catching_up || mark.complete_ms().is_none();
    let catching_up = (is_new && found.lag != Some(0)).then(|| {
        let message = format!("the copy '{name}' is still catching up; wait for `ringfence mirror run`");
        Gap::new(GapKind::CatchingUp, message)
    });
    stopped.chain([drill, stale, failing, catching_up].into_iter().flatten())
}

/// What health says of these copies, each with its name: one problem for each cause. It needs no running mirror.
pub fn problems(copies: &[(String, Mark)], now_ms: i64) -> Vec<Problem> {
    let mut by_kind = BTreeMap::<GapKind, (String, usize)>::new();
    for (name, mark) in copies {
        let is_young = now_ms - mark.progress.since_ms <= LONG_CATCH_UP_MS;
        let mut gaps = Assessment::reported(name, mark, now_ms).gaps.into_iter();
        if let Some(gap) = gaps.find(|it| !(it.kind == GapKind::CatchingUp && is_young)) {
            by_kind.entry(gap.kind).or_insert((gap.message, 0)).1 += 1;
        }
    }
    let of_copies = by_kind.into_values().map(|(message, count)| match count {
        1 => message,
        _ => format!("{message}; `ringfence mirror status` lists {count} copies in that state"),
    });
    let of_mirrors = mirror_gaps(copies.iter().map(|(_, mark)| mark), now_ms).into_iter();
    of_copies
        .chain(of_mirrors.map(|it| it.message))
        .map(|it| Problem::new(Subject::Mirror, Impact::Warning, &it))
        .collect()
}

/// What the running mirrors of these copies have reported about the rest of their scopes.
pub fn mirror_gaps<'a>(marks: impl Iterator<Item = &'a Mark>, now_ms: i64) -> Vec<Gap> {
    let current = marks
        .flat_map(|it| &it.report.mirror)
        .filter(|it| now_ms <= it.due_ms);
    let mut gaps = Vec::from_iter(current.flat_map(|it| it.gaps.clone()));
    gaps.sort();
    gaps.dedup();
    gaps
}
