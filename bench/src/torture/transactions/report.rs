//! The report on a transactional history. A record counts as acknowledged when its commit is.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ringfence_harness::transactions::{Checker, Event, Outcome, TransactionId};
use serde::Serialize;

use super::{PREFIX, WORKLOAD};
use crate::torture::event::Event as Line;
use crate::torture::history::{self, Header, HistoryError};
use crate::torture::judge::Verdict;
use crate::torture::report::{self, Case, Ending, Report};
use crate::torture::summary::{Adder, Mark, Survey};

/// Transactions by outcome.
#[derive(Debug, Serialize)]
pub(crate) struct Totals {
    committed: u64,
    aborted: u64,
    unknown: u64,
    /// How many ended with each error.
    errors: BTreeMap<String, u64>,
}

impl Totals {
    pub(crate) fn text(&self) -> String {
        let mut text = format!(
            "outcomes {} transactions committed, {} aborted, {} unknown\n",
            self.committed, self.aborted, self.unknown
        );
        for (error, count) in &self.errors {
            text += &format!("         {count} failed: {error}\n");
        }
        text
    }
}

pub(crate) fn announces_workload(line: &Line) -> bool {
    matches!(line, Line::Note { text, .. } if text == WORKLOAD)
}

/// What the checker does not count.
struct Figures {
    adder: Adder,
    /// With the start time and the partitions.
    open: BTreeMap<TransactionId, (u64, Vec<u32>)>,
    errors: BTreeMap<String, u64>,
    /// By reader.
    reads: BTreeMap<u32, u64>,
    unread: BTreeSet<u32>,
}

impl Figures {
    fn new(header: &Header, survey: &Survey) -> Figures {
        Figures {
            adder: Adder::new(survey),
            open: BTreeMap::new(),
            errors: BTreeMap::new(),
            reads: BTreeMap::new(),
            unread: (0..header.partitions).collect(),
        }
    }

    fn take(&mut self, at: u64, event: Event) {
        match event {
            Event::Begin(id, partitions) => _ = self.open.insert(id, (at, partitions)),
            Event::End(id, outcome, error) => self.end(at, id, outcome, error),
            Event::Read { reader, .. } => *self.reads.entry(reader).or_default() += 1,
            Event::Drained { partition, .. } => _ = self.unread.remove(&partition),
            _ => {}
        }
    }

    fn end(&mut self, at: u64, id: TransactionId, outcome: Outcome, error: String) {
        let (began, partitions) = self.open.remove(&id).unwrap_or_default();
        if outcome == Outcome::Committed {
            for partition in partitions {
                self.adder.acknowledge(at, partition, at.saturating_sub(began));
            }
        } else if !error.is_empty() {
            *self.errors.entry(error).or_default() += 1;
        }
    }
}

fn scan(path: &Path, figures: &mut Figures) -> Result<Checker, HistoryError> {
    let mut checker = Checker::default();
    history::scan(path, |_, number, line| {
        if let Line::Note { at, text } = line
            && let Some(text) = text.strip_prefix(PREFIX)
        {
            let event = Event::parse(text).ok_or("it is no event of a transaction")?;
            checker.take(number, &event).map_err(|error| error.to_string())?;
            figures.take(at, event);
        }
        Ok(())
    })?;
    Ok(checker)
}

fn cases(path: &Path, checker: &Checker, marks: &[Mark]) -> Result<Vec<Case>, HistoryError> {
    let violations = checker.violations();
    let quotes = report::quotes(path, violations.iter().map(|it| &it.lines), marks)?;
    let cases = violations.into_iter().map(|violation| {
        let (kind, meaning) = violation.anomaly.describe();
        Case {
            kind,
            meaning,
            cases: violation.cases,
            partition: violation.partition,
            what: violation.what,
            excerpt: report::excerpt(&violation.lines, marks, &quotes),
        }
    });
    Ok(cases.collect())
}

pub(crate) fn check(path: &Path, header: Header, survey: Survey) -> Result<(Report, Totals), HistoryError> {
    let mut figures = Figures::new(&header, &survey);
    let checker = scan(path, &mut figures)?;
    let (records, transactions) = (checker.records(), checker.transactions());
    let (mut summary, marks) = figures.adder.finish();
    summary.sent = summary.acknowledged + records.aborted + records.unknown;
    summary.final_reads = figures.reads.remove(&header.consumers).unwrap_or(0);
    summary.live_reads = figures.reads.values().sum();
    let verdict = Verdict {
        unread: Vec::from_iter(figures.unread),
        unknown_stored: records.unknown_read,
        ..Verdict::default()
    };
    let violations = cases(path, &checker, &marks)?;
    let mut report = report::report(path, header, survey, verdict, summary, marks, &BTreeMap::new());
    report.unknown = records.unknown;
    if !violations.is_empty() {
        (report.outcome, report.violations) = (Ending::Violation, violations);
    }
    let totals = Totals {
        committed: transactions.committed,
        aborted: transactions.aborted,
        unknown: transactions.unknown,
        errors: figures.errors,
    };
    Ok((report, totals))
}
