//! From a history to a report: judged, summed up, with the lines that prove what was found.
//!
//! The file is read several times rather than held in memory: once for a survey, once per group of partitions that fits
//! into [`MEMORY`], once more for the lines to quote.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use serde::Serialize;

use super::event::Event;
use super::history::{self, Header, HistoryError};
use super::judge::{BYTES_PER_RECORD, Judge, Verdict};
use super::operator::Tally;
use super::stalls::{Recovery, Stalls};
use super::summary::{Adder, Mark, Summary, Survey};
use super::transactions::report::{self as transactional, Totals};
use crate::latency::Percentiles;

/// Bytes that judging may take at once, about; a single partition may take more.
const MEMORY: u64 = 2 << 30;

/// Marks in a report for people.
const SHOWN: usize = 20;

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Ending {
    /// Everything was read back and every promise held.
    Passed,
    /// A promise is broken.
    Violation,
    /// No promise is broken, but acknowledged records are refused with a typed error.
    Unreadable,
    /// No promise is broken as far as was looked, but the run could not be finished.
    Incomplete,
}

impl Ending {
    /// The exit status of the command.
    #[must_use]
    pub(crate) fn status(self) -> u8 {
        match self {
            Ending::Passed => 0,
            Ending::Incomplete => 1,
            // 2 is wrong usage.
            Ending::Violation => 3,
            Ending::Unreadable => 4,
        }
    }
}

impl From<Ending> for ExitCode {
    fn from(outcome: Ending) -> ExitCode {
        ExitCode::from(outcome.status())
    }
}

/// A line of the history.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Quote {
    /// Its number; the header is line 1.
    pub(crate) line: u64,
    /// As it stands in the file.
    pub(crate) raw: String,
    /// In words.
    pub(crate) text: String,
}

/// A broken promise.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Case {
    pub(crate) kind: &'static str,
    pub(crate) meaning: &'static str,
    /// How many there are.
    pub(crate) cases: u64,
    pub(crate) partition: u32,
    /// The one with the shortest proof, in words.
    pub(crate) what: String,
    /// The lines that prove it, and the marks between them.
    pub(crate) excerpt: Vec<Quote>,
}

/// What happened after a mark.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Fault {
    pub(crate) at_s: f64,
    pub(crate) text: String,
    /// Longest time without any acknowledgement. One that contains the mark counts whole, one that begins after it up to
    /// the next mark.
    pub(crate) silence_ms: f64,
    /// The same for the partition that has the longest.
    pub(crate) partition_silence_ms: f64,
    pub(crate) partition: u32,
}

/// The whole report.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Report {
    pub(crate) outcome: Ending,
    /// The file that proves it.
    pub(crate) history: String,
    pub(crate) run: Header,
    /// Length of the load.
    pub(crate) seconds: f64,
    pub(crate) sent: u64,
    pub(crate) acknowledged: u64,
    /// The producer was told of a failure, or nothing; stored or not.
    pub(crate) unknown: u64,
    pub(crate) unknown_stored: u64,
    /// What producers were told of unknown records, and how often. Of those not counted here nothing was told.
    pub(crate) reasons: BTreeMap<String, u64>,
    pub(crate) live_reads: u64,
    pub(crate) final_reads: u64,
    pub(crate) latency: Percentiles,
    /// The first is the start.
    pub(crate) faults: Vec<Fault>,
    pub(crate) violations: Vec<Case>,
    /// What kept the run from being finished.
    pub(crate) problems: Vec<String>,
}

/// The report on either workload.
#[derive(Debug, Serialize)]
pub(super) struct FullReport {
    #[serde(flatten)]
    pub(super) common: Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    transactions: Option<Totals>,
    #[serde(skip_serializing_if = "Tally::is_empty")]
    operator: Tally,
    #[serde(skip_serializing_if = "Option::is_none")]
    recovery: Option<Recovery>,
}

impl FullReport {
    pub(super) fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("numbers and strings can always be written as JSON")
    }

    pub(super) fn text(&self) -> String {
        let mut more = self.transactions.as_ref().map(Totals::text).unwrap_or_default();
        more += &self.operator.text();
        more.extend(self.recovery.as_ref().map(Recovery::text));
        self.common.text_with(&more)
    }
}

pub(super) fn check(path: &Path) -> Result<FullReport, HistoryError> {
    let (mut survey, mut is_transactional) = (None, false);
    let (mut operator, mut stalls) = (Tally::default(), Stalls::default());
    let scanned = history::scan(path, |header, line, event| {
        let survey = survey.get_or_insert_with(|| Survey::new(header.partitions));
        survey.take(line, &event);
        operator.take(&event);
        stalls.take(header, line, &event);
        is_transactional |= transactional::announces_workload(&event);
        Ok(())
    })?;
    let header = scanned.header;
    let mut survey = survey.unwrap_or_else(|| Survey::new(header.partitions));
    if !scanned.whole {
        let cut = "the history has no end: torture was killed, or the file was truncated";
        survey.problems.push(cut.into());
    }
    let (mut common, transactions) = if is_transactional {
        transactional::check(path, header, survey).map(|(common, totals)| (common, Some(totals)))?
    } else {
        (check_records(path, header, survey)?, None)
    };
    if let Some(case) = stall_case(path, &stalls)? {
        common.violations.push(case);
        common.outcome = Ending::Violation;
    }
    Ok(FullReport {
        common,
        transactions,
        operator,
        recovery: stalls.recovery(),
    })
}

fn check_records(path: &Path, header: Header, survey: Survey) -> Result<Report, HistoryError> {
    let (verdict, summary, marks) = judge(path, &header, &survey)?;
    let proofs = verdict.violations.iter().map(|(_, found)| &found.lines);
    let quotes = quotes(path, proofs, &marks)?;
    Ok(report(path, header, survey, verdict, summary, marks, &quotes))
}

fn stall_case(path: &Path, stalls: &Stalls) -> Result<Option<Case>, HistoryError> {
    let Some((cases, wait)) = stalls.violation() else {
        return Ok(None);
    };
    let quotes = quotes(path, [&wait.lines].into_iter(), &[])?;
    Ok(Some(Case {
        kind: "stalled",
        meaning: "clients did not proceed within the recovery limit",
        cases,
        partition: wait.partition,
        what: wait.what.clone(),
        excerpt: excerpt(&wait.lines, &[], &quotes),
    }))
}

fn judge(
    path: &Path,
    header: &Header,
    survey: &Survey,
) -> Result<(Verdict, Summary, Vec<Mark>), HistoryError> {
    let records: u64 = survey.sent.iter().sum();
    let passes = records.saturating_mul(BYTES_PER_RECORD).div_ceil(MEMORY).max(1);
    let passes = u32::try_from(passes)
        .unwrap_or(u32::MAX)
        .min(header.partitions.max(1));
    let mut verdict = Verdict::default();
    let mut adder = Adder::new(survey);
    for pass in 0..passes {
        let mut judge = Judge::new(header.partitions, header.producers, |partition| {
            partition % passes == pass
        });
        history::scan(path, |_, line, event| {
            if pass == 0 {
                adder.take(&event);
            }
            judge.take(line, &event)
        })?;
        verdict.add(judge.finish());
    }
    let (summary, marks) = adder.finish();
    Ok((verdict, summary, marks))
}

/// The lines that are quoted: proofs, and marks between the first and the last line of one.
pub(super) fn quotes<'a>(
    path: &Path,
    proofs: impl Iterator<Item = &'a Vec<u64>>,
    marks: &[Mark],
) -> Result<BTreeMap<u64, Quote>, HistoryError> {
    let mut wanted: BTreeMap<u64, Option<Quote>> = proofs.flatten().map(|line| (*line, None)).collect();
    if wanted.is_empty() {
        return Ok(BTreeMap::new());
    }
    wanted.extend(marks.iter().map(|mark| (mark.line, None)));
    history::scan(path, |_, line, event: Event| {
        if let Some(quote) = wanted.get_mut(&line) {
            *quote = Some(Quote {
                line,
                raw: event.line(),
                text: event.to_string(),
            });
        }
        Ok(())
    })?;
    let found = |(line, quote): (u64, Option<Quote>)| Some((line, quote?));
    Ok(wanted.into_iter().filter_map(found).collect())
}

pub(super) fn excerpt(lines: &[u64], marks: &[Mark], quotes: &BTreeMap<u64, Quote>) -> Vec<Quote> {
    let (Some(first), Some(last)) = (lines.first(), lines.last()) else {
        return Vec::new();
    };
    let between = marks.iter().map(|mark| mark.line);
    let between = between.filter(|line| (first..last).contains(&line));
    let mut all: Vec<u64> = lines.iter().copied().chain(between).collect();
    all.sort_unstable();
    all.iter().filter_map(|line| quotes.get(line).cloned()).collect()
}

pub(super) fn report(
    path: &Path,
    run: Header,
    survey: Survey,
    verdict: Verdict,
    summary: Summary,
    marks: Vec<Mark>,
    quotes: &BTreeMap<u64, Quote>,
) -> Report {
    let mut problems = survey.problems;
    if !verdict.unread.is_empty() {
        problems.push(format!(
            "partitions {:?} were not read to their end, so losses there cannot be detected",
            verdict.unread
        ));
    }
    if summary.acknowledged == 0 {
        problems.push("nothing was acknowledged, so nothing is proven".into());
    }
    let violations = verdict.violations.iter().map(|(cases, found)| Case {
        kind: found.kind.name(),
        meaning: found.kind.meaning(),
        cases,
        partition: found.partition,
        what: found.what.clone(),
        excerpt: excerpt(&found.lines, &marks, quotes),
    });
    let violations: Vec<Case> = violations.collect();
    let outcome = match (
        verdict.violations.any(),
        violations.is_empty(),
        problems.is_empty(),
    ) {
        (true, ..) => Ending::Violation,
        (false, false, _) => Ending::Unreadable,
        (false, true, false) => Ending::Incomplete,
        (false, true, true) => Ending::Passed,
    };
    Report {
        outcome,
        history: path.display().to_string(),
        run,
        seconds: survey.ended as f64 / 1e6,
        sent: summary.sent,
        acknowledged: summary.acknowledged,
        unknown: summary.sent - summary.acknowledged,
        unknown_stored: verdict.unknown_stored,
        reasons: summary.unknown,
        live_reads: summary.live_reads,
        final_reads: summary.final_reads,
        latency: summary.latencies.percentiles(),
        faults: marks.into_iter().map(fault).collect(),
        violations,
        problems,
    }
}

fn fault(mark: Mark) -> Fault {
    Fault {
        at_s: mark.at as f64 / 1e6,
        text: mark.text,
        silence_ms: mark.silence as f64 / 1e3,
        partition_silence_ms: mark.partition_silence as f64 / 1e3,
        partition: mark.partition,
    }
}

impl Report {
    /// `more` follows the counts of records.
    fn text_with(&self, more: &str) -> String {
        let run = &self.run;
        let verdict = match self.outcome {
            Ending::Passed => "passed: everything acknowledged was read back, in order, once",
            Ending::Violation => "VIOLATION: a promise is broken",
            Ending::Unreadable => {
                "UNREADABLE: no promise is broken, but acknowledged records are refused as damaged"
            }
            Ending::Incomplete => "INCOMPLETE: nothing wrong was seen, but the run proves nothing",
        };
        let mut text = format!("torture {verdict}\n\n");
        text += &format!(
            "load     {:.1} s; topic {}, {} partitions, {} producers, {} consumers, seed {}\n",
            self.seconds, run.topic, run.partitions, run.producers, run.consumers, run.seed
        );
        text += &format!(
            "records  {} sent, {} acknowledged, {} unknown ({} of them stored)\n",
            self.sent, self.acknowledged, self.unknown, self.unknown_stored
        );
        for (reason, count) in &self.reasons {
            text += &format!("         {count} unknown: {reason}\n");
        }
        text += more;
        text += &format!(
            "reads    {} by consumers, {} at the end\n",
            self.live_reads, self.final_reads
        );
        text += &format!("latency  {}\n", self.latency);
        text += &self.faults_text();
        for problem in &self.problems {
            text += &format!("\nproblem  {problem}\n");
        }
        for case in &self.violations {
            text += &format!(
                "\n{}: {} ({})\n  {}\n",
                case.kind, case.meaning, case.cases, case.what
            );
            for quote in &case.excerpt {
                text += &format!("    line {}  {}\n", quote.line, quote.text);
            }
        }
        text += &format!("\nhistory  {}\n", self.history);
        text
    }

    fn faults_text(&self) -> String {
        let mut text = String::from(
            "\nlongest time without acknowledgement at each mark: of all partitions, and of the worst one\n",
        );
        let shown = self.worst_faults();
        for fault in &shown {
            if fault.at_s > self.seconds {
                text += &format!(
                    "{:>12.3} s  after the load{:>40}  {}\n",
                    fault.at_s, "", fault.text
                );
                continue;
            }
            text += &format!(
                "{:>12.3} s  {:>10.1} ms  {:>10.1} ms (partition {})  {}\n",
                fault.at_s, fault.silence_ms, fault.partition_silence_ms, fault.partition, fault.text
            );
        }
        let more = self.faults.len() - shown.len();
        if more > 0 {
            text += &format!("{more} marks with shorter times are left out; --json has them\n");
        }
        text
    }

    /// The faults that a page has room for, in order of time: those with the longest silences.
    fn worst_faults(&self) -> Vec<&Fault> {
        let longer = |a: &&Fault, b: &&Fault| b.partition_silence_ms.total_cmp(&a.partition_silence_ms);
        let mut worst: Vec<&Fault> = self.faults.iter().collect();
        worst.sort_by(longer);
        worst.truncate(SHOWN);
        worst.sort_by(|a, b| a.at_s.total_cmp(&b.at_s));
        worst
    }
}
