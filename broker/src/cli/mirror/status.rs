//! `ringfence mirror status`: asks both clusters, so it needs no running mirror.

use std::time::Duration;

use clap::Args;
use ringfence_core::mirror::{Assessment, Gap, Stopped};
use serde_json::{Value, json};

use super::copies::{Inventory, TopicCopy};
use super::deleted::Deleted;
use super::promoted::Former;
use super::selection::Expectation;
use super::survey::{Subject, Survey};
use super::{Selection, SourceArgs, Target, some_of};
use crate::cli::Remote;
use crate::cli::output::{self, CliError, Table};

/// Show what would be missing if the source were lost now. Fails unless all that is selected is known to be protected
#[derive(Debug, Args)]
pub(super) struct Status {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    remote: Remote,
}

struct Row<'a> {
    copy: &'a TopicCopy,
    assessment: Assessment,
    /// The offsets that the source has below the copy's start.
    lacking: Option<u64>,
    stopped: Vec<Stopped>,
}

fn known(text: Option<impl ToString>) -> String {
    text.map_or_else(|| "unknown".to_owned(), |it| it.to_string())
}

impl Row<'_> {
    /// An upper bound, because the mirror reports only now and then.
    fn lag_seconds(&self) -> Option<u64> {
        self.assessment
            .behind_ms
            .map(|ms| ms.cast_unsigned().div_ceil(1000))
    }

    fn cells(&self) -> Vec<String> {
        let behind = self.lag_seconds().map(|seconds| match seconds {
            0 => "0s".to_owned(),
            _ => format!(
                "at most {}",
                humantime::format_duration(Duration::from_secs(seconds))
            ),
        });
        let (name, partitions) = (self.copy.name.clone(), self.copy.partitions.to_string());
        let state = self.assessment.state().to_owned();
        vec![name, partitions, state, known(self.assessment.lag), known(behind)]
    }

    fn value(&self) -> Value {
        let stop = |it: &Stopped| json!({"reason": it.stop, "count": it.count, "message": it.describe(&self.copy.name)});
        json!({
            "topic": self.copy.name,
            "partitions": self.copy.partitions,
            "state": self.assessment.state(),
            "lag": self.assessment.lag,
            "lacking": self.lacking,
            "lag_seconds": self.lag_seconds(),
            "stopped": self.stopped.iter().map(stop).collect::<Vec<_>>(),
            "gaps": self.assessment.gaps,
        })
    }
}

/// What is found about all sources.
#[derive(Default)]
pub(super) struct Findings<'a> {
    rows: Vec<Row<'a>>,
    promoted: Vec<(String, u32, Former)>,
    /// Those that concern no single copy.
    gaps: Vec<Gap>,
    notes: Vec<String>,
}

impl<'a> Findings<'a> {
    pub(super) async fn of(
        target: &Target,
        inventory: &'a Inventory,
        (selection, addresses): (&Selection, &SourceArgs),
    ) -> Result<Findings<'a>, CliError> {
        let mut all = Findings::default();
        for known in inventory.sources() {
            let (source, cluster) = (addresses.site_of(known), &known.cluster);
            let expected = Expectation::of_command(selection, inventory, cluster);
            let subject = Subject {
                source: &source,
                cluster,
                target,
                inventory,
                expected: &expected,
                has_moved: false,
            };
            let mut survey = Survey::take(subject).await?;
            survey.watch().await;
            let copies = inventory
                .copies
                .iter()
                .filter(|it| it.mark.source.cluster == *cluster);
            all.rows.extend(
                copies
                    .zip(survey.assessments())
                    .map(|(copy, (_, assessment))| Row {
                        copy,
                        assessment,
                        lacking: survey.lacking(copy),
                        stopped: copy.stopped(survey.source.as_ref().ok().map(|it| &it.layout)),
                    }),
            );
            let promoted = survey.promoted().into_iter();
            all.promoted
                .extend(promoted.map(|(name, partitions, former)| (name.clone(), partitions, former)));
            all.gaps.extend(survey.gaps_as_reported());
            all.notes.extend(notes(&survey, target, expected.access).await);
        }
        Ok(all)
    }

    /// The promoted topics whose source has been promoted in turn.
    pub(super) fn outdated(&self) -> impl Iterator<Item = &String> {
        let returned = self.promoted.iter().filter(|(.., it)| *it == Former::Returned);
        returned.map(|(name, ..)| name)
    }

    /// The messages of all gaps, each once.
    pub(super) fn messages(&self) -> Vec<&String> {
        let mut gaps = Vec::from_iter(
            self.rows
                .iter()
                .flat_map(|it| &it.assessment.gaps)
                .chain(&self.gaps),
        );
        gaps.sort();
        gaps.dedup();
        gaps.into_iter().map(|it| &it.message).collect()
    }

    fn text(&self) -> String {
        let mut table = Table::new(&["TOPIC", "PARTITIONS", "STATE", "LAG", "BEHIND"]);
        self.rows.iter().for_each(|it| table.row(it.cells()));
        for (name, partitions, former) in &self.promoted {
            let (state, lag) = (former.label().to_owned(), known(former.only_at_source()));
            table.row(vec![
                name.clone(),
                partitions.to_string(),
                state,
                lag,
                "-".to_owned(),
            ]);
        }
        let gaps = self
            .messages()
            .into_iter()
            .map(|it| format!("not protected: {it}\n"));
        table.text() + &String::from_iter(gaps.chain(self.notes.iter().map(|it| format!("{it}\n"))))
    }

    fn value(&self) -> Value {
        let promoted = self.promoted.iter().map(|(name, _, former)| {
            json!({"topic": name, "state": former.label(), "only_at_source": former.only_at_source()})
        });
        json!({
            "protected": self.verdict().is_ok(),
            "copies": self.rows.iter().map(Row::value).collect::<Vec<_>>(),
            "promoted": Vec::from_iter(promoted),
            "gaps": self.gaps,
            "notes": Vec::from_iter(self.messages().into_iter().chain(&self.notes)),
        })
    }

    fn verdict(&self) -> Result<(), CliError> {
        let troubled = self.rows.iter().filter(|it| it.assessment.worst().is_some());
        let (names, count) = (some_of(troubled.map(|it| &it.copy.name)), self.messages().len());
        let is_unknown = |(.., former): &(String, u32, Former)| *former == Former::Unknown;
        Err(CliError::failed(match count {
            0 if self.rows.is_empty() && self.promoted.is_empty() => {
                "no selected topic is a copy; `ringfence mirror run` makes copies, and after a failover needs --reverse".to_owned()
            }
            0 if self.rows.is_empty() && self.promoted.iter().all(is_unknown) => {
                "no selected topic is a copy, and the source of the promoted ones does not tell what it has".to_owned()
            }
            0 => return Ok(()),
            _ if names.is_empty() => format!("{count} problem(s) with the mirror; see above"),
            _ => format!("{count} problem(s) with the mirror, which concern {names}; see above"),
        }))
    }
}

/// What is no gap, because nothing selected would be missing.
async fn notes(survey: &Survey<'_>, target: &Target, follows_access: bool) -> Vec<String> {
    let mut notes = survey.selection_notes();
    match &survey.source {
        Ok(_) if survey.copies.is_empty() => {}
        Ok(reading) => {
            let deleted = Deleted::find(
                &target.client,
                survey.copies.iter().copied(),
                &reading.starts,
                &survey.ends,
            )
            .await;
            notes.extend(deleted.describe().map(|it| format!("{it}, which are still here")));
            notes.extend(survey.open_transactions());
            if follows_access {
                notes.extend(reading.access.notes.iter().cloned());
            } else {
                notes.extend(reading.access.of_acls().chain(reading.access.notes(true)));
            }
        }
        Err(error) if survey.copies.is_empty() => {
            notes.push(format!(
                "what the source of the promoted topics has received since is unknown: {error}"
            ));
        }
        Err(_) => {}
    }
    notes.extend(survey.groups.notes().chain(survey.settings_notes()));
    notes
}

impl Status {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let target = Target::connect(&self.remote).await?;
        let inventory = Inventory::read(&target.client, |it| self.selection.has(it)).await?;
        let found = Findings::of(&target, &inventory, (&self.selection, &self.source)).await?;
        if self.remote.json {
            output::json(&found.value())?;
        } else if !found.rows.is_empty() || !found.promoted.is_empty() {
            output::print(&found.text())?;
        }
        found.verdict()
    }
}
